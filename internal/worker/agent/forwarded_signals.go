//go:build unix

package agent

import (
	"context"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// reaper removes ended processes that the agent did not start. The first process of a container becomes the parent of
// all processes there whose own parents have ended.
type reaper struct {
	mu      sync.Mutex // locked while the program starts, so that run knows its process id before it looks for ended processes
	program int
}

// signalsToForward returns the signals that the agent forwards to its program, as a shell or an init process does. It
// includes SIGTSTP, which suspends the agent and the program. [Config.Signals] receives the signals that stop the
// agent. If the agent was started with nohup, the agent and its program ignore SIGHUP.
func signalsToForward() []os.Signal {
	const last = 64
	var list []os.Signal
	for s := syscall.Signal(1); s <= last; s++ {
		switch s {
		case syscall.SIGILL, syscall.SIGTRAP, syscall.SIGABRT, syscall.SIGBUS, syscall.SIGFPE, syscall.SIGSEGV, syscall.SIGSYS: // not forwarded, because they report faults of the agent itself
		case syscall.SIGKILL, syscall.SIGSTOP: // can't be caught
		case syscall.SIGCHLD, syscall.SIGURG, syscall.SIGPIPE, syscall.SIGPROF: // not forwarded, because the agent itself or the Go runtime uses them
		case syscall.SIGINT, syscall.SIGTERM: // not forwarded, because they start a drain
		case syscall.SIGCONT, syscall.SIGTTIN, syscall.SIGTTOU: // not forwarded, because they concern only the agent's own use of the terminal
		default:
			if !signal.Ignored(s) {
				list = append(list, s)
			}
		}
	}
	return list
}

// handleProgramSignals forwards signals to the program and gives it access to the terminal, until the program ends. It
// also runs while the program is drained or stopped, because the program may still ask the user a question.
func (a *Agent) handleProgramSignals(p *process) {
	var again <-chan time.Time
	var halt syscall.Signal
	for {
		select {
		case <-p.ended:
			return
		case s := <-a.caughtSignals:
			if s, ok := s.(syscall.Signal); ok {
				a.forwardSignal(p, s)
			}
		case halt = <-p.suspended:
			again = a.handleSuspended(p, halt)
		case <-again:
			again = a.handleSuspended(p, halt)
		}
	}
}

func (a *Agent) forwardSignal(p *process, s syscall.Signal) {
	if s == syscall.SIGHUP && a.dev != nil {
		return // when the terminal is closed, `limpet dev` stops the program with a hand-over
	}
	switch s {
	case syscall.SIGTSTP: // Ctrl-Z
		_ = p.signal(s)
		suspendAgent()
		_ = p.signal(syscall.SIGCONT)
	case syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGWINCH: // terminals send these signals to a whole process group
		p.forwardedSignals = append(p.forwardedSignals, s)
		_ = p.signal(s)
	default:
		p.forwardedSignals = append(p.forwardedSignals, s)
		_ = p.cmd.Process.Signal(s)
	}
}

// handleSuspended reacts to a suspended program as a shell does. If the program needs the terminal but can't have it
// yet, the returned channel receives a value when the agent should call handleSuspended again.
func (a *Agent) handleSuspended(p *process, by syscall.Signal) (again <-chan time.Time) {
	const soon = 200 * time.Millisecond
	switch {
	case by == syscall.SIGTTIN || by == syscall.SIGTTOU:
		if !a.terminal.moveProgramToForeground(p) {
			return time.After(soon)
		}
	case by == syscall.SIGTSTP && a.terminal.programInForeground: // Ctrl-Z
		a.terminal.moveAgentToForeground(true)
		// Only the program received the signal. The shell knows the agent's process group as the job, so suspend this
		// group too. The agent catches the signal and forwards it.
		_ = syscall.Kill(0, syscall.SIGTSTP)
	}
	return nil
}

// suspendAgent stops this process until a shell continues it. It does nothing if the agent is in the process group of the
// session leader, because no shell would continue the agent there.
func suspendAgent() {
	if session, err := unix.Getsid(0); err == nil && session != unix.Getpgrp() {
		_ = syscall.Kill(os.Getpid(), syscall.SIGSTOP)
	}
}

// pauseBeforeRestart waits before the program is restarted. It returns false if the agent should end instead.
func (a *Agent) pauseBeforeRestart(ctx context.Context, wait time.Duration) bool {
	over := time.After(wait)
	for {
		select {
		case <-ctx.Done():
			return false
		case <-a.cfg.Signals:
			return false
		case s := <-a.caughtSignals:
			switch s {
			case syscall.SIGHUP, syscall.SIGQUIT: // don't restart the program, because these signals usually mean that it should end
				return false
			case syscall.SIGTSTP:
				suspendAgent()
			}
		case <-over:
			return true
		}
	}
}

// wasAskedToEnd reports whether the program ended because of a signal that was meant to end it. The agent has forwarded
// this signal, or the user has pressed a key such as Ctrl-C while the program had the terminal. Such a program is not
// restarted.
func (a *Agent) wasAskedToEnd(p *process) bool {
	by := syscall.Signal(p.exitCode - signalExitBase)
	return slices.Contains(p.forwardedSignals, by) || a.terminal.programInForeground && (by == syscall.SIGINT || by == syscall.SIGQUIT || by == syscall.SIGHUP)
}
