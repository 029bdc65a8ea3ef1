package main

import (
	"os/exec"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestKeysCanBeCopiedFromTheListIntoAShell(t *testing.T) {
	hideClusters(t)
	t.Setenv("LIMPET_TOKEN", "x")
	for _, key := range []string{"chat/17", "chat/ a ", "chat/a\nb", "chat/a\n\n", "chat/it's\t$HOME"} {
		n := &fakeNode{value: func(f protoreflect.FieldDescriptor) any {
			if f.FullName() == "limpet.v1.StickyKeyInfo.name" {
				return key
			}
			return uniqueValue(f)
		}}
		out := runSuccessfully(t, "key", "list", "--no-headers", "--limit", "1", "--addr", n.start(t))
		cell, _, _ := strings.Cut(out, "  state  ")
		if got, err := exec.CommandContext(t.Context(), "bash", "-c", "printf %s "+cell).Output(); err != nil || string(got) != key {
			t.Errorf("%q is listed as %s, which the shell reads as %q (%v)", key, cell, got, err)
		}
	}
}

func TestBulkActionsLeaveFreeRunsAlone(t *testing.T) {
	hideClusters(t)
	t.Setenv("LIMPET_TOKEN", "x")
	for _, line := range []string{"run cancel --key chat/17", "run cancel --workflow forget", "run cancel --status queued"} {
		var calls []string
		n := &fakeNode{onCall: func(method string, _ proto.Message) { calls = append(calls, method) }}
		n.value = func(f protoreflect.FieldDescriptor) any {
			if f.Name() == "frees_key" {
				return true
			}
			return uniqueValue(f)
		}
		runSuccessfully(t, append(strings.Fields(line), "--yes", "--addr", n.start(t))...)
		if slices.Contains(calls, "CancelRun") {
			t.Errorf("%s makes the calls %s", line, calls)
		}
	}
}

func TestCompletionAsksForKeysWithThePrefix(t *testing.T) {
	hideClusters(t)
	t.Setenv("LIMPET_TOKEN", "x")
	for _, c := range []struct {
		line, name string
		isOffered  bool
	}{
		{"key get chat/z", "chat/zoe", true},
		{"key logs chat/1", "chat/17", true},
		{"key release ch", "chat/17", true},
		{"run list --key chat/17", "chat/17", true},
		{"key list --space ch", "chat", true},
		{"key get chat/a", "chat/a\nb", false},
		{"run release-key --key ch", "chat/17", false},
	} {
		words := strings.Fields(c.line)
		n := &fakeNode{text: c.name, onCall: func(_ string, request proto.Message) {
			if r, ok := request.(*limpetv1.ListStickyKeysRequest); ok && r.GetPrefix() != words[len(words)-1] {
				t.Errorf("%s: got the request %v", c.line, r)
			}
		}}
		t.Setenv("LIMPET_ADDR", n.start(t))
		if _, out, _ := runCLI(t, append([]string{"__complete"}, words...)...); strings.HasPrefix(out, "chat") != c.isOffered || (c.isOffered && !strings.HasPrefix(out, c.name+"\t")) {
			t.Errorf("%s completes to %q", c.line, out)
		}
	}
}
