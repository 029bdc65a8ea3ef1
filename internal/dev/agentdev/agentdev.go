// Package agentdev contains the parts of the agent that `limpet dev` needs.
package agentdev

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"syscall"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Mode adapts an agent to `limpet dev`, where a person waits for each restart, and programs often run below a
// launcher such as `go run` or `npx`. The agent then notices the end of a drain sooner, gives all processes of the program
// the time to exit, and makes sure that they end even if the agent is killed.
//
// All functions must be set. They can be called from any goroutine, and must not block.
type Mode struct {
	// Env replaces the agent's own environment as the basis of the program's.
	Env []string
	// OnServing is called when a worker of the program can get tasks, and again after each reconnection.
	OnServing func(workerName string)
	// OnAttempt is called before the program gets a task, and when the attempt is reported as ended, is cancelled,
	// or is refused its resource.
	OnAttempt func(taskRun string, isRunning bool)
	// OnDraining is called repeatedly while a drain waits.
	OnDraining func(*limpetv1.DrainInfo)
	// OnDrained is called when the drain is over, just before the program is asked to exit.
	OnDrained func()
	// OnExit is called when the program has exited, with a text such as "ended with status 1".
	OnExit func(how string)
}

type modeKey struct{}

// WithMode returns a context with which agent.Run uses the mode.
func WithMode(ctx context.Context, m *Mode) context.Context {
	return context.WithValue(ctx, modeKey{}, m)
}

// ModeOf returns the mode of a context, or nil for an ordinary agent.
func ModeOf(ctx context.Context) *Mode {
	m, _ := ctx.Value(modeKey{}).(*Mode)
	return m
}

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
