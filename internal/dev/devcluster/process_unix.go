//go:build unix

package devcluster

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
)

// The signals that freeze and thaw a process.
const (
	freezeSignal = syscall.SIGSTOP
	thawSignal   = syscall.SIGCONT
)

// commandLine returns the arguments of a process, with a zero byte after each, and whether the process exists. The
// arguments are unknown on systems without /proc. A process of another user counts as missing, unless this process is
// root.
func commandLine(pid int) (args string, known, exists bool) {
	if syscall.Kill(pid, 0) != nil {
		return "", false, false
	}
	text, err := os.ReadFile(filepath.Join("/proc", strconv.Itoa(pid), "cmdline"))
	if errors.Is(err, syscall.ESRCH) { // the process has disappeared while its file was opened or read
		return "", false, false
	}
	if errors.Is(err, os.ErrNotExist) {
		_, err := os.Stat("/proc/self")
		return "", false, err != nil
	}
	return string(text), err == nil, true
}

// sendSignal sends a signal to a process. It is no error if the process has ended.
func sendSignal(pid int, s syscall.Signal) error {
	if err := syscall.Kill(pid, s); !errors.Is(err, syscall.ESRCH) {
		return err
	}
	return nil
}

// signalGroup sends a signal to the process group of a process.
func signalGroup(pid int, s syscall.Signal) error { return sendSignal(-pid, s) }
