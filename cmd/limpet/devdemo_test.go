package main

import (
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The test kills the leader and a worker. The runs of the demo notice if this loses any data.
func TestDemoLosesNoData(t *testing.T) {
	t.Parallel()
	cmd := exec.CommandContext(t.Context(), os.Args[0], "dev", "--demo", "--check", "--demo-runs", "8", "--demo-step", "100ms",
		"--base-port", strconv.Itoa(testkit.FreePorts(t)))
	cmd.Dir, cmd.Env = t.TempDir(), append(os.Environ(), raftTimeout(3))
	raw, err := cmd.CombinedOutput()
	out := string(raw)
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, want := range []string{
		`killed the leader, node-\d; node-\d became leader`, `started node-\d again; killed the worker gpu-\d`, `SOFT runs of gpu-\d moved`,
		`0 failed, 0 still running`, `steps completed +[1-9]\d+\n`, `steps duplicated +0\n`, `steps lost +0\n`, `pins moved, HARD +0\n`, `pins moved, SOFT +[1-9]`, `no step was lost or duplicated, and no HARD run moved`,
		`all conversations stayed warm`, `replaced the worker chat-\d`, `12 conversations with \d+ messages: [1-9]\d* moved with their history`,
		`stopped; deleted \S+/limpet-demo-\d+ `,
	} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("the report lacks %q:\n%s", want, out)
		}
	}
	if left, err := os.ReadDir(cmd.Dir); err != nil || len(left) > 0 {
		t.Errorf("the demo left %v behind, %v", left, err)
	}
}

func TestDemoReportsInvalidFlags(t *testing.T) {
	checkWording := testkit.RecordedWording(t)
	t.Chdir(t.TempDir())
	for _, c := range []struct {
		args string
		code int
		want string
	}{
		{"dev --check", exitUsage, "--demo"},
		{"dev --demo --demo-runs 0", exitUsage, "--demo-runs is 0"},
		{"dev --demo --demo-step 0s", exitUsage, "--demo-step is 0s"},
		{"dev --nodes 2", exitUsage, "--nodes is 2"},
		{"lab kill leader", exitNotFound, "--data-dir"},
	} {
		code, _, errs := runCLI(t, strings.Fields(c.args)...)
		checkWording(c.args, errs)
		if code != c.code || !strings.Contains(errs, c.want) {
			t.Errorf("%s: exit %d with %q", c.args, code, errs)
		}
	}
}
