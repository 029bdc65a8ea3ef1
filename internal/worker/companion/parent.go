package companion

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync/atomic"
	"syscall"
)

// watchParent returns a function that reports whether the process pid has ended. It refuses any process but the parent,
// because the end of a wrapper would look like the end of the worker. For a detached companion, detach has checked that.
func watchParent(pid int) (hasEnded func() bool, err error) {
	if isDetached() {
		return watchProcess(pid), nil
	}
	if parent := os.Getppid(); parent != pid {
		return nil, fmt.Errorf("its parent is process %d, not the worker (%d); set LIMPET_BIN to the program limpet itself, not to a wrapper", parent, pid)
	}
	if !keepsParentID {
		return func() bool { return os.Getppid() != pid }, nil
	}
	process, err := os.FindProcess(pid)
	if err != nil {
		return nil, fmt.Errorf("open the process of the worker: %w", err)
	}
	var ended atomic.Bool
	go func() {
		_, err := process.Wait()
		ended.Store(err == nil)
	}()
	return ended.Load, nil
}

// isGone reports whether no process has this ID. A process of another user, and a zombie, still count.
// So if the worker's parent doesn't collect it, the nodes notice its end only by its silence.
func isGone(pid int) bool {
	process, err := os.FindProcess(pid)
	if err != nil {
		return false
	}
	defer process.Release() //nolint:errcheck // it fails only on Windows, where no companion is detached
	return errors.Is(process.Signal(syscall.Signal(0)), os.ErrProcessDone)
}

// keepsParentID is true where Getppid still returns a parent that has ended. There, Wait works with the handle of any process.
const keepsParentID = runtime.GOOS == "windows"
