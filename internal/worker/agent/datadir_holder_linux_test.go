package agent

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// A process that has ended keeps its PID until its parent has read the exit code. It must count as ended nevertheless.
func TestTheStartOfAProcessAndItsEnd(t *testing.T) {
	if ticks, exists := processStart(os.Getpid()); ticks == 0 || !exists {
		t.Errorf("startOf(this process) = %d, %v; want a start time and true", ticks, exists)
	}
	child := exec.CommandContext(t.Context(), "true")
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	for began := time.Now(); time.Since(began) < eventTimeout; time.Sleep(time.Millisecond) {
		if _, exists := processStart(child.Process.Pid); !exists {
			break
		}
	}
	if _, exists := processStart(child.Process.Pid); exists {
		t.Error("a process that has ended is reported as running")
	}
	if err := child.Wait(); err != nil {
		t.Error(err)
	}
	if ticks, exists := processStart(child.Process.Pid); exists {
		t.Errorf("a process that no longer exists has the start time %d, want no such process", ticks)
	}
}

// TestStartRecordIdentifiesProcess checks the file with which a later agent finds out whether this agent is still
// running.
func TestStartRecordIdentifiesProcess(t *testing.T) {
	t.Chdir(t.TempDir())
	p := openTestDir(t, "data", "gpu-1")
	defer func() { _ = p.close() }()
	if err := p.recordHolder("127.0.0.1:9"); err != nil {
		t.Fatal(err)
	}
	raw, err := os.ReadFile("data/life")
	if err != nil {
		t.Fatal(err)
	}
	var got startRecord
	if err := json.Unmarshal(raw, &got); err != nil {
		t.Fatal(err)
	}
	var lock syscall.Stat_t
	dir, err := filepath.Abs("data")
	if err == nil {
		err = syscall.Stat("data/lock", &lock)
	}
	if err != nil {
		t.Fatal(err)
	}
	want := holder{
		Machine: readID("/etc/machine-id"), Boot: readID("/proc/sys/kernel/random/boot_id"), PID: os.Getpid(), Lock: fmt.Sprintf("%d:%d", lock.Dev, lock.Ino),
		Identity: "gpu-1", Dir: dir, Endpoint: "127.0.0.1:9",
	}
	want.Start, _ = processStart(want.PID)
	want.Host, _ = os.Hostname()
	want.Space, _ = os.Readlink("/proc/self/ns/pid")
	if got.Agent != want {
		t.Errorf("the file contains %+v, want %+v", got.Agent, want)
	}
}
