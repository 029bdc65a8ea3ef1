//go:build unix

package agent

import (
	"log/slog"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

// terminal is the controlling terminal of the agent. Only one process group at a time can read from a terminal: the
// foreground group. The program has its own group, so the kernel suspends it when it reads. The agent then moves the
// program to the foreground, as a shell does.
//
// A program that does not read stays in the background. Ctrl-C therefore reaches the agent, which drains the workers.
type terminal struct {
	fd                  int // the terminal's file descriptor, or -1 if the agent has no terminal
	log                 *slog.Logger
	programInForeground bool
	hasWarned           bool // the log contains a warning that the agent is in the background
	ignoresSIGTTOU      bool
	// savedModes contains the settings of the terminal before the program got it.
	savedModes *unix.Termios
}

func openTerminal(log *slog.Logger) *terminal {
	fd, err := unix.Open("/dev/tty", unix.O_RDWR|unix.O_NOCTTY|unix.O_CLOEXEC, 0)
	if err != nil {
		fd = -1
	}
	return &terminal{fd: fd, log: log}
}

func (t *terminal) close() {
	if t.fd >= 0 {
		_ = unix.Close(t.fd)
	}
}

// prepareStart must be called before the program starts, and the returned function afterwards. In between, the agent
// handles SIGTTOU instead of ignoring it, because a program inherits ignored signals.
func (t *terminal) prepareStart() (started func()) {
	if !t.ignoresSIGTTOU {
		return func() {}
	}
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTTOU)
	return func() { signal.Ignore(syscall.SIGTTOU) }
}

// isInForeground reports whether the agent or its program can use the terminal. After the agent has given the terminal
// to the program, the program may have passed it on to one of its own jobs. So any foreground group counts then, except
// for the shell, which may have taken the terminal back.
func (t *terminal) isInForeground() bool {
	front, err := unix.IoctlGetInt(t.fd, unix.TIOCGPGRP)
	if err != nil {
		return false
	}
	shell, err := unix.Getsid(0)
	return front == unix.Getpgrp() || t.programInForeground && err == nil && front != shell
}

// moveProgramToForeground moves the program to the foreground and continues it. It returns false if the agent itself is
// in the background. The caller can then try again later.
func (t *terminal) moveProgramToForeground(p *process) bool {
	if t.fd < 0 {
		return true // there is no terminal, so the program was suspended for another reason
	}
	if _, err := unix.IoctlGetInt(t.fd, unix.TIOCGPGRP); err != nil { // the terminal is closed, so the program will read the end of the file
		_ = p.signal(syscall.SIGCONT)
		return true
	}
	if !t.isInForeground() {
		if !t.hasWarned {
			t.log.Warn("the program is waiting for the terminal, but this agent runs in the background: bring it to the foreground (fg), or start it with </dev/null")
			t.hasWarned = true
		}
		return false
	}
	if !t.programInForeground {
		t.savedModes, _ = unix.IoctlGetTermios(t.fd, getTermiosRequest)
	}
	// In the background, the agent can only take the terminal back if it ignores SIGTTOU. The same applies to output if
	// the terminal has the setting tostop.
	signal.Ignore(syscall.SIGTTOU)
	t.ignoresSIGTTOU = true
	if err := unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, p.cmd.Process.Pid); err != nil {
		t.log.Warn("the program is waiting for the terminal, but cannot get it: start this agent with </dev/null", "error", err)
		return true
	}
	t.programInForeground = true
	_ = p.signal(syscall.SIGCONT)
	return true
}

// moveAgentToForeground moves the agent to the foreground. If restore is true, it also restores the settings of the
// terminal, because a killed or suspended program may have changed them.
func (t *terminal) moveAgentToForeground(restore bool) {
	if !t.programInForeground {
		return
	}
	if t.isInForeground() {
		_ = unix.IoctlSetPointerInt(t.fd, unix.TIOCSPGRP, unix.Getpgrp())
		if restore && t.savedModes != nil {
			_ = unix.IoctlSetTermios(t.fd, setTermiosRequest, t.savedModes)
		}
	}
	t.programInForeground = false
}
