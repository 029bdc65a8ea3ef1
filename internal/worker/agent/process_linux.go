package agent

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	getTermiosRequest = unix.TCGETS
	setTermiosRequest = unix.TCSETSW
)

// processAttributes puts the program into its own process group. The kernel also kills the program when the agent ends,
// because the program can't work without it.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// programInput returns the input for the program, which is in. If in is a terminal and the program reads from it, the
// agent moves the program to the foreground.
func programInput(in io.Reader) io.Reader { return in }

// hasProcesses reports whether a process of the group still runs. Zombies don't count, because the first process of a
// container may never remove them.
func (g processGroup) hasProcesses() bool {
	if syscall.Kill(-int(g), 0) != nil {
		return false
	}
	files, _ := filepath.Glob("/proc/[0-9]*/stat") // the pattern is valid
	return slices.ContainsFunc(files, func(file string) bool {
		stat, _ := os.ReadFile(file) // empty if the process has disappeared
		// After the name in parentheses follow the state, the parent and the group.
		fields := strings.Fields(string(stat[bytes.LastIndexByte(stat, ')')+1:]))
		return len(fields) > 2 && fields[0] != "Z" && fields[2] == strconv.Itoa(int(g))
	})
}

// siginfo has the layout of siginfo_t, which waitid fills for a child process.
type siginfo struct {
	_      [3]int32
	_      [0]uintptr // aligns the following fields like a pointer
	pid    int32
	_      uint32
	status int32
	_      [104]byte
}

func waitForChild(kind, id, options int) (siginfo, error) {
	for {
		var c siginfo
		err := unix.Waitid(kind, id, (*unix.Siginfo)(unsafe.Pointer(&c)), options, nil) //nolint:gosec // waitid fills c through this pointer
		if !errors.Is(err, unix.EINTR) {
			return c, err
		}
	}
}

// watchSuspensions sends a signal to the channel suspended each time this signal has suspended the program. It returns when
// the program has ended.
func (p *process) watchSuspensions() {
	for {
		c, err := waitForChild(unix.P_PID, p.cmd.Process.Pid, unix.WSTOPPED)
		if err != nil {
			return
		}
		select {
		case p.suspended <- syscall.Signal(c.status):
		case <-p.ended:
			return
		}
	}
}

// adoptsOrphans reports whether this process becomes the parent of processes whose own parents have ended. The first
// process of a container does, and any process after PR_SET_CHILD_SUBREAPER.
func adoptsOrphans() bool {
	var set int32
	_ = unix.Prctl(unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&set)), 0, 0, 0) //nolint:gosec // prctl writes the answer to this pointer
	return set != 0 || os.Getpid() == 1
}

// run removes ended child processes until done is closed. It does not touch the program, because another goroutine
// waits for its exit code.
func (r *reaper) run(done <-chan struct{}) {
	deaths := make(chan os.Signal, 1)
	signal.Notify(deaths, syscall.SIGCHLD)
	defer signal.Stop(deaths)
	for {
		var soon <-chan time.Time
		if r.removeEndedChildren() { // the program has ended: try again soon, because the kernel reports no other child until the program's exit code has been read
			const moment = 10 * time.Millisecond
			soon = time.After(moment)
		}
		select {
		case <-done:
			return
		case <-deaths:
		case <-soon:
		}
	}
}

// removeEndedChildren removes ended child processes. If it reaches the program itself, it stops and returns true, because
// another goroutine reads the program's exit code.
func (r *reaper) removeEndedChildren() (program bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for {
		c, err := waitForChild(unix.P_ALL, 0, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT)
		if err != nil || c.pid == 0 {
			return false
		}
		if int(c.pid) == r.program {
			return true
		}
		_, _ = waitForChild(unix.P_PID, int(c.pid), unix.WEXITED|unix.WNOHANG)
	}
}
