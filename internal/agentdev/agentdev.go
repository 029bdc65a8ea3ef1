// Package agentdev contains the parts of the agent that `limpet dev` needs. They are here because each name that client/agent
// exports must stay in all later releases.
package agentdev

import (
	"context"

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
	// OnAttempt is called before the program gets a task, and when the attempt is reported as ended or is cancelled.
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
