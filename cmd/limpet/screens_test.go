package main

import (
	"bytes"
	"flag"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/limpet-dev/limpet/internal/dev/devcluster"
)

var rewriteScreens = flag.Bool("rewrite-screens", false, "write what commands print into testdata/screens.txt")

// uniqueValue returns a value by which the output shows which field it comes from: the name of the field, or a number
// that is derived from the name. Only booleans and enumerations have the same value in all fields.
func uniqueValue(f protoreflect.FieldDescriptor) any {
	const many = 9000
	n := 1000 + int(crc32.ChecksumIEEE([]byte(f.FullName()))%many)
	if f.Name() == "refused" { // a part of the failed calls
		n /= 10
	}
	if f.FullName() == "limpet.v1.ListInfo.length" { // an export reads all items
		n = 2
	}
	switch f.Kind() {
	case protoreflect.StringKind:
		return string(f.Name())
	case protoreflect.BytesKind:
		return []byte(f.Name())
	case protoreflect.BoolKind:
		return f.Name() != "frees_key" // commands for several runs leave free runs out
	case protoreflect.MessageKind:
		return ""
	case protoreflect.EnumKind:
		return protoreflect.EnumNumber(1)
	case protoreflect.DoubleKind:
		return float64(n)
	case protoreflect.Int32Kind:
		return int32(n)
	case protoreflect.Uint32Kind:
		return uint32(n)
	case protoreflect.Uint64Kind:
		return uint64(n)
	case protoreflect.Int64Kind:
		if name := string(f.Name()); strings.HasSuffix(name, "_ms") && !slices.Contains([]string{"oldest_ms", "waits_ms", "within_ms"}, name) { // a time in the recent past
			return time.Now().Add(-time.Duration(n) * time.Second).UnixMilli()
		}
		return int64(n)
	default:
		return nil
	}
}

// isOnlyForClasses reports whether a field makes commands use the words of classes. Screens appear with and without these fields.
func isOnlyForClasses(f protoreflect.FieldDescriptor) bool {
	return slices.Contains([]protoreflect.FullName{
		"Explanation.class_name", "Explanation.method", "ExplainedReason.label", "WaitingGroup.label", "WaitingGroup.subject", "WaitingTask.label",
		"RunInfo.refusal", "ListFailuresResponse.total_refused",
		"RunInfo.call", "RunInfo.waits_label", "RunInfo.waits_behind", "TaskRunInfo.why_label", "PinInfo.why_label", "WorkflowInfo.class_name",
	}, f.FullName()[len("limpet.v1."):])
}

// If all fields had the same value, the test would not notice a column that shows the wrong field.
func TestEachPlaceOnTheScreenHasItsOwnValue(t *testing.T) {
	name, err := filepath.Abs("testdata/screens.txt")
	if err != nil {
		t.Fatal(err)
	}
	hideClusters(t) // changes the current directory
	t.Setenv("LIMPET_TOKEN", "x")
	var got strings.Builder
	synctest.Test(t, func(t *testing.T) { // the time must not change, because the output contains ages
		n, before, workerMode := &fakeNode{}, "", "mode"
		at := n.start(t)
		show := func(line []string, format string, truth bool) {
			n.value = func(f protoreflect.FieldDescriptor) any {
				if f.Kind() == protoreflect.BoolKind {
					return truth
				}
				if !truth && isOnlyForClasses(f) {
					return nil
				}
				if f.FullName() == "limpet.v1.WorkerInfo.mode" {
					return workerMode
				}
				return uniqueValue(f)
			}
			code, out, errs := runCLI(t, append(slices.Clip(line), "-o", format, "--addr", at)...)
			const long = 600 // longer output for programs only repeats the response of the node, so it is left out
			if out+errs == before || (format != "wide" && len(out) > long) {
				return
			}
			before = out + errs
			fmt.Fprintf(&got, "$ limpet %s -o %s   # if all is %t\n%s%s(%d)\n\n", strings.Join(line, " "), format, truth, out, errs, code)
		}
		root := newRoot(stdio{strings.NewReader(""), &bytes.Buffer{}, &bytes.Buffer{}})
		for _, group := range []string{"run", "workflow", "schedule", "filter", "webhook", "rate-limit", "topic", "worker", "pin", "key", "explain", "plan", "cluster", "check", "audit", "tenant", "token", "events", "class", "disk"} {
			cmd, _, err := root.Find([]string{group})
			if err != nil {
				t.Fatal(err)
			}
			for _, line := range commandLinesOf(cmd) {
				if !slices.Contains(line, "--wait") {
					show(line, "wide", true)
					show(line, "wide", false)
					show(line, "jsonl", true)
				}
			}
		}
		show([]string{"explain", "RUN"}, "wide", true)
		show([]string{"explain", "RUN"}, "wide", false)
		show([]string{"explain", "RUN", "--kind", "worker"}, "wide", true)
		show([]string{"run", "get", "RUN", "--events"}, "wide", true)
		show([]string{"key", "get", "CLASS/KEY", "--list", "name", "--limit", "1"}, "wide", true)
		workerMode = "draining" // only this mode shows the progress of a drain
		show([]string{"worker", "get", "DRAINING"}, "wide", true)
		show([]string{"worker", "get", "DRAINING"}, "wide", false)
	})
	got.WriteString(devScreens(t))
	if *rewriteScreens {
		if err := os.WriteFile(name, []byte(got.String()), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if want, err := os.ReadFile(name); err != nil || string(want) != got.String() {
		t.Errorf("%s differs from the output of the commands (%v); run go test ./cmd/limpet -run EachPlaceOnTheScreen -rewrite-screens, and look at what has changed", name, err)
	}
}

// devScreens returns the start messages of `limpet dev` for two development clusters, and the output of some `limpet
// lab` commands.
func devScreens(t *testing.T) string {
	t.Helper()
	var out bytes.Buffer
	if err := os.Mkdir(devcluster.DefaultDir, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(devcluster.DefaultDir, "dev.json"), []byte(`{"base_port":7077,"nodes":3,"workers":["gpu-1"]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	here, err := devcluster.Load(devcluster.DefaultDir)
	if err != nil {
		t.Fatal(err)
	}
	(&devCommand{io: stdio{nil, &out, &out}, cluster: *here, demo: true}).printBanner([]string{"a note"}, "node-2", "LINK")
	(&devCommand{io: stdio{nil, &out, &out}, cluster: *here, program: devProgram{command: []string{"python"}}}).printBanner(nil, "node-2", "LINK")
	(&devCommand{io: stdio{nil, &out, &out}, cluster: devcluster.Cluster{Dir: "/elsewhere", Base: 8000, Nodes: 1, TLS: devcluster.WithTLS}, hasDataDir: true}).printBanner(nil, "node-1", "")
	for _, line := range []string{"lab status", "lab status -o jsonl", "lab kill node-1", "lab thaw gpu-1", "lab freeze node-4"} {
		code, text, errs := runCLI(t, strings.Fields(line)...)
		fmt.Fprintf(&out, "\n$ limpet %s\n%s%s(%d)\n", line, text, errs, code)
	}
	return strings.NewReplacer(filepath.Dir(here.Dir), "HERE", "limpet "+version(), "limpet VERSION").Replace(out.String())
}
