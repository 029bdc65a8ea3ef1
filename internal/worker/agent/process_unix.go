//go:build unix

package agent

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
)

// processGroup is the number of the process group that contains the program and all processes that it starts.
type processGroup int

func (p *process) initGroup() { p.group = processGroup(p.cmd.Process.Pid) }

// signal sends s to the program and all processes that it started.
func (p *process) signal(s syscall.Signal) error {
	if err := syscall.Kill(-int(p.group), s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("send %v to process group %d: %w", s, p.group, err)
	}
	return nil
}

// guard starts a shell that kills the group when this process dies, which closes the shell's input. The kernel kills at
// most the first process of the program then. The caller must call dismiss as soon as the group has ended.
func (g processGroup) guard() (dismiss func()) {
	cmd := exec.Command("/bin/sh", "-c", fmt.Sprintf("read -r _; kill -s KILL -- -%d", g)) //nolint:noctx // it must outlive this process
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}                                  // signals from the terminal must not end it
	if _, err := cmd.StdinPipe(); err != nil || cmd.Start() != nil {
		return func() {} // the program also works without a guard
	}
	return func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
	}
}

// resume continues a suspended program, so that it can handle a signal.
func (p *process) resume() { _ = p.signal(syscall.SIGCONT) }

// signalThatEnded returns the signal that ended a process. The result ok is false if the process ended by itself.
func signalThatEnded(state *os.ProcessState) (by syscall.Signal, ok bool) {
	status, ok := state.Sys().(syscall.WaitStatus)
	return status.Signal(), ok && status.Signaled()
}

// lockFile locks a file until it is closed. It returns an error if another process has locked the file.
func lockFile(f *os.File) error { return syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) }
