package main

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/bench"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// TestMain lets the test binary run as `limpet`, because `limpet bench` and `limpet dev` start their own binary as
// nodes and workers.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && (os.Args[1] == "server" || os.Args[1] == "bench" || os.Args[1] == "dev" || os.Args[1] == "snapshot" || os.Args[1] == "agent") {
		main()
	}
	home, err := os.MkdirTemp("", "limpet-test")
	if err == nil {
		err = os.Setenv("XDG_CONFIG_HOME", home) // the contexts of the user must not affect the tests
	}
	if err != nil {
		panic(err)
	}
	time.Local = time.UTC // commands print times in the local time zone; set it before other goroutines read it
	testkit.SetParallel(6)
	code := m.Run()
	_ = os.RemoveAll(home)
	os.Exit(code)
}

func TestBenchWithSelfCluster(t *testing.T) {
	t.Parallel()
	for flags, params := range map[string]string{
		"":                          "<nil> <nil> none",
		"--keys 5":                  "5 go hard",
		"--keys 5 --client hatchet": "5 hatchet hard",
	} {
		r := benchSelfCluster(t, strings.Fields(flags))
		if got := fmt.Sprintf("%v %v %v", r.Params["keys"], r.Params["client"], r.Params["sticky"]); got != params {
			t.Errorf("%q: got the keys, client and strategy %q, want %q", flags, got, params)
		}
	}
}

// benchSelfCluster measures 100 runs on a new cluster, and checks the figures.
func benchSelfCluster(t *testing.T, flags []string) bench.Result {
	t.Helper()
	dir := t.TempDir()
	var out, errs strings.Builder
	cmd := exec.CommandContext(t.Context(), os.Args[0], "bench", "throughput", "--self-cluster", "3", "--dir", dir,
		"--runs", "100", "--outstanding", "10", "--warmup", "0s", "--payload", "100", "--csv", dir+"/figures.csv", "-o", "json")
	cmd.Args = append(cmd.Args, flags...)
	cmd.Stdout, cmd.Stderr, cmd.Env = &out, &errs, append(os.Environ(), raftTimeout(3))
	if err := cmd.Run(); err != nil {
		t.Fatalf("%v: %s", err, errs.String())
	}
	var r bench.Result
	if err := json.Unmarshal([]byte(out.String()), &r); err != nil {
		t.Fatalf("%v in %s", err, out.String())
	}
	if r.Runs != 100 || r.Failed != 0 || r.RunsPerSecond <= 0 || r.P50 <= 0 || r.NodesCPU <= 0 || len(r.NodesRSS) != 3 {
		t.Errorf("got the result %s, want 100 completed runs with all measurements", out.String())
	}
	left, err := os.ReadDir(dir)
	if err != nil || len(left) != 1 || left[0].Name() != "figures.csv" {
		t.Errorf("the directory contains %v, %v, want only figures.csv", left, err)
	}
	return r
}

func TestBenchReportsInvalidFlags(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	t.Chdir(t.TempDir())
	for _, c := range []struct{ line, want string }{
		{"throughput --self-cluster 2", `--self-cluster is "2"`},
		{"throughput --target here", `--target is "here"`},
		{"throughput --target a:1 --self-cluster 3", `--target is "a:1"`},
		{"throughput --outstanding 0 --target a:1", `--outstanding is "0"`},
		{"bulk --batch 0 --target a:1 --token x", `--batch is "0"`},
		{"dag --sticky firm", `--sticky is "firm"`},
		{"failover --target a:1 --token x", `--self-cluster is "0"`},
		{"sleep --kill --target a:1 --token x", `--kill is "true"`},
		{"sleep --sleep 5s --target a:1 --token x", `--sleep is "5s"`},
		{"throughput --compare a:1", "--compare"},
		{"throughput more", `"more"`},
		{"throughput --compare a:1 b:1 --rounds 0", `--rounds is "0"`},
		{"throughput --compare a:1 b:1 --restart", `--restart is "true"`},
		{"throughput --loads 16,1 --target a:1 --token x", `--loads is "[16 1]"`},
		{"throughput --keys -1 --target a:1", `--keys is "-1"`},
		{"throughput --keys 5 --sticky none --target a:1", `--sticky is "none"`},
		{"throughput --client rust --target a:1 --token x", `--client is "rust"`},
		{"throughput --keys 5 --target stub", `--target is "stub"`},
		{"throughput --client go --target stub", `--target is "stub"`},
		{"throughput --keys 5 --gzip --target a:1 --token x", `--client is "go"`},
		{"ceiling --command 0", `--command is "0"`},
		{"throughput --target a:1 --token x -o xml", `--output is "xml"`},
	} {
		code, _, errs := runCLI(t, append([]string{"bench"}, strings.Fields(c.line)...)...)
		checkWording(c.line, errs)
		if code != exitUsage || !strings.Contains(errs, c.want) {
			t.Errorf("%s: exit %d with %q, want %d with %q", c.line, code, errs, exitUsage, c.want)
		}
	}
}
