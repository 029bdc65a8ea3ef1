package agent

import (
	"context"
	"io"
	"log/slog"
	"math"
	"os"
	"sync"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/windows"
)

// processGroup is a job object, which contains the program and all processes that it starts. Windows ends them when the
// last handle of the job is closed, so they end with the agent.
type processGroup struct{ job windows.Handle }

// processAttributes puts the program into a process group of its own, so that Ctrl-C reaches only the agent.
func processAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: windows.CREATE_NEW_PROCESS_GROUP}
}

func programInput(in io.Reader) io.Reader { return in }

// initGroup adds the program to a new job, which stays open until the agent ends. Without a job, signal ends only the
// program itself.
func (p *process) initGroup() {
	job, err := windows.CreateJobObject(nil, nil)
	if err != nil {
		return
	}
	limits := windows.JOBOBJECT_EXTENDED_LIMIT_INFORMATION{
		BasicLimitInformation: windows.JOBOBJECT_BASIC_LIMIT_INFORMATION{LimitFlags: windows.JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE},
	}
	_, err = windows.SetInformationJobObject(job, windows.JobObjectExtendedLimitInformation, uintptr(unsafe.Pointer(&limits)), uint32(unsafe.Sizeof(limits)))
	var assigned error
	if err == nil {
		err = p.cmd.Process.WithHandle(func(program uintptr) { assigned = windows.AssignProcessToJobObject(job, windows.Handle(program)) })
	}
	if err != nil || assigned != nil {
		_ = windows.CloseHandle(job)
		return
	}
	p.group.job = job
}

// signal kills the program and all processes that it started if s is SIGKILL. For all other signals, it sends
// Ctrl-Break to the program, which asks it to end.
func (p *process) signal(s syscall.Signal) error {
	if s != syscall.SIGKILL {
		return windows.GenerateConsoleCtrlEvent(windows.CTRL_BREAK_EVENT, uint32(p.cmd.Process.Pid))
	}
	if p.group.job == 0 {
		return p.cmd.Process.Kill()
	}
	return windows.TerminateJobObject(p.group.job, 1)
}

func (*process) resume() {}

// hasProcesses reports whether a process of the job still runs.
func (g processGroup) hasProcesses() bool {
	var accounting struct { // JOBOBJECT_BASIC_ACCOUNTING_INFORMATION
		_               [4]int64
		_, _            uint32
		activeProcesses uint32
		_               uint32
	}
	err := windows.QueryInformationJobObject(g.job, windows.JobObjectBasicAccountingInformation, uintptr(unsafe.Pointer(&accounting)), uint32(unsafe.Sizeof(accounting)), nil)
	return g.job != 0 && err == nil && accounting.activeProcesses > 0
}

// guard does nothing, because the job ends with the agent.
func (processGroup) guard() (dismiss func()) { return func() {} }

// signalThatEnded returns SIGINT for a program that ended because of Ctrl-C or Ctrl-Break.
func signalThatEnded(state *os.ProcessState) (by syscall.Signal, ok bool) {
	return syscall.SIGINT, uint32(state.ExitCode()) == uint32(windows.STATUS_CONTROL_C_EXIT)
}

// lockFile locks a file until it is closed. It returns an error if another process has locked the file. Other processes
// can't read a locked part, so it locks a byte behind the content.
func lockFile(f *os.File) error {
	return windows.LockFileEx(windows.Handle(f.Fd()), windows.LOCKFILE_EXCLUSIVE_LOCK|windows.LOCKFILE_FAIL_IMMEDIATELY, 0, 1, 0, &windows.Overlapped{OffsetHigh: math.MaxInt32})
}

// Most functions below do nothing, because Windows has no signals that an agent could forward, no terminals with a
// foreground, and no processes that get a new parent.

type terminal struct{ programInForeground bool }

func openTerminal(*slog.Logger) *terminal        { return &terminal{} }
func (*terminal) close()                         {}
func (*terminal) prepareStart() (started func()) { return func() {} }
func (*terminal) moveAgentToForeground(bool)     {}

type reaper struct {
	mu      sync.Mutex
	program int
}

func (*reaper) run(<-chan struct{}) {}
func adoptsOrphans() bool           { return false }
func (*process) watchSuspensions()  {}

// signalsToForward returns a signal that Windows never sends, because [signal.Notify] without signals would select all
// of them.
func signalsToForward() []os.Signal { return []os.Signal{syscall.SIGHUP} }

func (*Agent) handleProgramSignals(p *process) { <-p.ended }
func (*Agent) wasAskedToEnd(*process) bool     { return false }

// pauseBeforeRestart waits before the program is restarted. It returns false if the agent should end instead.
func (a *Agent) pauseBeforeRestart(ctx context.Context, wait time.Duration) bool {
	select {
	case <-ctx.Done():
		return false
	case <-a.cfg.Signals:
		return false
	case <-time.After(wait):
		return true
	}
}
