package companion

import (
	"os"
	"strconv"
)

const (
	// detachVariable contains the ID of a worker that must have no child process, because it may wait for all its children.
	detachVariable = "LIMPET_COMPANION_DETACH_FROM"
	// detachedVariable is set for the process that detach starts.
	detachedVariable = "LIMPET_COMPANION_IS_DETACHED"
)

// detach starts a copy of this process with the same input and output, if the worker has asked for that. It reports whether
// the copy has started. Then this process must exit, so that the operating system adopts the copy.
func detach() bool {
	if os.Getenv(detachVariable) != strconv.Itoa(os.Getppid()) || isDetached() {
		return false
	}
	program, err := os.Executable()
	if err != nil {
		return false
	}
	// The library can't get the exit status of the copy. It tells a failure from a kill by the error in the output.
	files := []*os.File{os.Stdin, os.Stdout, os.Stdout}
	attributes := &os.ProcAttr{Env: append(os.Environ(), detachedVariable+"=1"), Files: files}
	_, err = os.StartProcess(program, os.Args, attributes) //nolint:gosec // the program starts itself
	return err == nil
}

func isDetached() bool { return os.Getenv(detachedVariable) != "" }
