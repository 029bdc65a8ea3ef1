package documents

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// TestFrozenWorkerCannotOverwriteTheRow runs the program of docs/workflows/sticky-keys.md that fences a SQL row. A worker is frozen
// just before it saves a conversation, and wakes after another worker has continued this conversation.
func TestFrozenWorkerCannotOverwriteTheRow(t *testing.T) {
	t.Parallel()
	repository, err := filepath.Abs(root)
	if err != nil {
		t.Fatal(err)
	}
	python := filepath.Join(repository, ".cache/venv/bin/python")
	if _, err := os.Stat(python); err != nil {
		t.Skip("needs the SDK that `scripts/sdk-test.sh --set-up` installs")
	}
	dir := scriptDir{t: t, path: t.TempDir()}
	program, err := testkit.BuildProgram(t.Context(), dir.path)
	if err != nil {
		t.Fatal(err)
	}
	dir.env = append(environmentWithoutSettings(), "limpet="+program, "python="+python, "repository="+repository,
		"PYTHONPATH="+filepath.Join(repository, "examples/python"), "PYTHONDONTWRITEBYTECODE=1")
	const startPython = `set -a; . ./.limpet-dev/env; exec "$python" `
	say := func(text, flags string) {
		dir.run(`"$limpet" run trigger say --input '{"chat": "17", "text": "` + text + `"}' ` + flags)
	}

	dir.start("cluster", syscall.SIGINT, `exec "$limpet" dev --data-dir .limpet-dev --nodes 1 --base-port `+strconv.Itoa(testkit.FreePorts(t)))
	dir.await(`[ -s .limpet-dev/env ] && "$limpet" cluster status`)
	old := dir.start("old", syscall.SIGKILL, startPython+`"$repository/tests/documents/testdata/slow_save.py"`)
	dir.await(`"$limpet" worker list --lease live | grep ' old '`)
	say("one", "--wait")
	dir.start("new", syscall.SIGKILL, startPython+`-m fenced worker new`)
	dir.await(`"$limpet" worker list --lease live | grep ' new '`)
	say("two", "")
	dir.await(`[ -e paused ]`)

	signalGroup(t, old, syscall.SIGSTOP)
	dir.run(`"$limpet" worker drain old --deadline 1s`) // ends the lease sooner than missing heartbeats would
	say("three", "--wait")
	dir.run(`touch continue`)
	signalGroup(t, old, syscall.SIGCONT)
	dir.await(`[ -e saved ] || [ -e rejected ]`)

	const want = `["one", "two", "three"]`
	if got := dir.run(`"$python" -c 'import sqlite3; print(*sqlite3.connect("chats.db").execute("SELECT lines FROM chats").fetchone())'`); got != want {
		t.Errorf("the row is %s, want %s", got, want)
	}
	dir.run(`[ -e rejected ]`)
}

// signalGroup sends a signal to all processes of a group. A worker of the Python SDK has several.
func signalGroup(t *testing.T, leader int, signal syscall.Signal) {
	t.Helper()
	if err := syscall.Kill(-leader, signal); err != nil {
		t.Fatal(err)
	}
}

// scriptDir runs shell scripts in a directory.
type scriptDir struct {
	t    *testing.T
	path string
	env  []string
}

func (d scriptDir) command(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-ec", script)
	cmd.Dir, cmd.Env = d.path, d.env
	return cmd
}

// run returns the output of a script, and ends the test if the script fails.
func (d scriptDir) run(script string) string {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), testkit.Patience)
	defer cancel()
	out, err := d.command(ctx, script).CombinedOutput()
	if err != nil {
		d.t.Fatalf("%s: %v\n%s", script, err, out)
	}
	return strings.TrimSpace(string(out))
}

// await repeats a script until it succeeds.
func (d scriptDir) await(script string) {
	d.t.Helper()
	testkit.WaitFor(d.t, script, func() bool { return d.command(d.t.Context(), script).Run() == nil })
}

// start starts a script in a new process group, and returns its ID. At the end of the test, the group gets the signal
// stop. If the test has failed, it shows the output of the script.
func (d scriptDir) start(name string, stop syscall.Signal, script string) (pid int) {
	d.t.Helper()
	ctx, cancel := context.WithCancel(context.Background())
	cmd := d.command(ctx, "exec > "+name+".log 2>&1; "+script)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: stop}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, stop) }
	cmd.WaitDelay = 20 * time.Second
	if err := cmd.Start(); err != nil {
		d.t.Fatal(err)
	}
	d.t.Cleanup(func() {
		cancel()
		_ = cmd.Wait()
		if d.t.Failed() {
			output, _ := os.ReadFile(filepath.Join(d.path, name+".log"))
			d.t.Logf("output of %s:\n%s", name, output)
		}
	})
	return cmd.Process.Pid
}
