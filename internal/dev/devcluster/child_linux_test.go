package devcluster

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// runOnEndingThread calls f on a thread that ends afterwards, and waits until the thread has ended.
func runOnEndingThread(t *testing.T, f func()) {
	t.Helper()
	thread := make(chan int)
	go func() {
		runtime.LockOSThread() // never unlocked: the thread ends with the goroutine
		if syscall.Gettid() == os.Getpid() {
			// Go never ends the main thread. Keep it locked, so that the next goroutine gets another thread.
			defer runtime.UnlockOSThread()
			runOnEndingThread(t, f)
			close(thread)
			return
		}
		f()
		thread <- syscall.Gettid()
	}()
	if id, ok := <-thread; ok {
		testkit.WaitFor(t, "the end of the thread", func() bool {
			_, err := os.Stat("/proc/self/task/" + strconv.Itoa(id))
			return err != nil
		})
	}
}

// Any thread can end while this process continues, for example after package agent has used it.
func TestChildOutlivesTheThreadOfItsCaller(t *testing.T) {
	c := Command{Name: "child", Args: []string{"sleep", "600"}, Log: filepath.Join(t.TempDir(), "log")}
	var p *Process
	var err error
	runOnEndingThread(t, func() { p, err = c.Start() })
	if err != nil {
		t.Fatal(err)
	}
	p.Kill() // an earlier SIGTERM would have decided the status already
	if status, _ := p.cmd.ProcessState.Sys().(syscall.WaitStatus); status.Signal() != syscall.SIGKILL {
		t.Errorf("the child has ended with %q, want SIGKILL", p.describeEnd())
	}
}

// A process can disappear between two system calls of isRunningWith. If it then counted as running again,
// [Cluster.Restart] would try to kill it a second time, and fail.
func TestEndedProcessNeverCountsAsRunning(t *testing.T) {
	for range 100 {
		cmd := exec.CommandContext(t.Context(), "true")
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		pid, removed := cmd.Process.Pid, make(chan error, 1)
		go func() { removed <- cmd.Wait() }()
		for len(removed) == 0 {
			if isRunningWith(pid, "not in the command line") {
				t.Fatalf("process %d counts as running, although its command line doesn't contain the mark", pid)
			}
		}
		if err := <-removed; err != nil {
			t.Fatal(err)
		}
	}
}

const endMainThreadVariable = "DEVCLUSTER_TEST_END_MAIN_THREAD"

// With the variable, the test program looks like a killed node of which one thread still waits for the disk.
func init() { //nolint:gochecknoinits // only init is sure to run on the main thread
	if os.Getenv(endMainThreadVariable) != "" {
		_, _, _ = syscall.Syscall(syscall.SYS_EXIT, 0, 0, 0)
	}
}

func TestAwaitEndWaitsForAllThreads(t *testing.T) {
	d := &Cluster{Dir: t.TempDir()}
	c := Command{Name: "child", Args: []string{os.Args[0]}, Env: []string{endMainThreadVariable + "=1"}, Log: d.Path("log")}
	spec := processSpec{name: c.Name, command: c, commandMark: os.Args[0]}
	p, err := d.spawn(spec, false)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Kill()
	testkit.WaitFor(t, "the end of the main thread", func() bool { return statFields(p.PID())[0] == "Z" })
	cancelled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := d.awaitEnd(cancelled, spec); !errors.Is(err, context.Canceled) {
		t.Errorf("with threads left, awaitEnd returns %v, want it to wait", err)
	}
	p.Kill()
	if err := d.awaitEnd(cancelled, spec); err != nil {
		t.Errorf("after the end of the process, awaitEnd returns %v, want nil", err)
	}
}
