package agentdev

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"
)

// ExplainStartError adds advice to the error of a program that can't be started. It also returns the exit code that a shell
// would return.
func ExplainStartError(program string, err error) (int, error) {
	const notRunnable, notFound = 126, 127
	code, hint := notRunnable, ""
	switch {
	case errors.Is(err, exec.ErrNotFound), errors.Is(err, fs.ErrNotExist):
		code = notFound
		if _, err := os.Stat(program); err == nil {
			hint = "; the file exists, but the interpreter in its first line or its loader does not"
		}
	case errors.Is(err, syscall.ENOEXEC):
		hint = "; a script needs a first line such as #!/bin/sh; or run it with its interpreter: -- sh " + program
	case errors.Is(err, fs.ErrPermission):
		hint = "; make it executable with `chmod +x " + program + "`"
	}
	return code, fmt.Errorf("CMD is %q: could not run the program: %w%s", program, err, hint)
}
