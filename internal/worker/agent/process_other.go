//go:build unix && !linux

package agent

import (
	"io"
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"
)

const (
	getTermiosRequest = unix.TIOCGETA
	setTermiosRequest = unix.TIOCSETAW
)

// processAttributes puts the program into its own process group. This system can't kill the program when the agent
// ends, but the program then can't connect any more.
func processAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// programInput returns no input if in is a terminal. On this system, the agent does not notice when the kernel suspends
// a program that reads from the terminal. A program that opens the terminal itself gets an error, because it ignores
// the signals that would suspend it.
func programInput(in io.Reader) io.Reader {
	if f, ok := in.(*os.File); ok {
		if _, err := unix.IoctlGetTermios(int(f.Fd()), getTermiosRequest); err == nil {
			signal.Ignore(syscall.SIGTTIN, syscall.SIGTTOU)
			return nil
		}
	}
	return in
}

// watchSuspensions does nothing on this system. Waiting for a suspended program could consume the exit code, for which
// another goroutine waits.
func (*process) watchSuspensions() {}

// hasProcesses reports whether a process of the group still runs.
func (g processGroup) hasProcesses() bool { return syscall.Kill(-int(g), 0) == nil }

func adoptsOrphans() bool { return false }

func (*reaper) run(<-chan struct{}) {}
