package lease

import (
	"context"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// RestartedNode is a node after a restart. The state may still contain the worker sessions that the node had before.
type RestartedNode interface {
	// Name returns the name of the node.
	Name() state.NodeID
	// Incarnation returns the prefix of the session ids since the restart.
	Incarnation() string
	// Barrier waits until View includes all committed entries.
	Barrier(ctx context.Context) error
	// View returns the current state of this node.
	View() state.View
	// Propose proposes a command and waits for its result.
	Propose(ctx context.Context, cmd fsm.Command) (fsm.Result, error)
}

// oldSessionsCheckInterval is the pause between two checks for worker sessions from before this node's restart.
const oldSessionsCheckInterval = 2 * time.Second

// maxEntryAgeAtStart is the age of the latest entry from which a node that has started asks for a new one.
const maxEntryAgeAtStart = 5 * time.Second

// SuspectOldSessions records that the worker sessions from before this node's restart have ended. It checks for such
// sessions until ctx ends. The workers are probably still running, so their leases become suspect and aren't lost yet.
//
// If the latest entry is old, the first check proposes its command even without such sessions. A node that has restarted
// can't tell the age of an entry, so it needs a new one to know the leader's time.
func SuspectOldSessions(ctx context.Context, node RestartedNode, log hclog.Logger) {
	isFirstCheck := true
	for pause := time.Duration(0); ; pause = oldSessionsCheckInterval {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		if node.Barrier(ctx) != nil {
			continue
		}
		wall := node.View().Wall()
		needsEntry := isFirstCheck && wall > 0 && time.Since(time.Unix(0, wall)) > maxEntryAgeAtStart
		isFirstCheck = false
		if !needsEntry && !hasOldSession(node) {
			continue
		}
		cmd := fsm.ForLevel(node.View(), newSuspectSessionsCommand(node.Name(), cause.NodeRestarted, node.Incarnation()))
		if _, err := node.Propose(ctx, cmd); err != nil && ctx.Err() == nil {
			log.Warn("failed to close worker sessions from before the restart", "error", err)
		}
	}
}

func hasOldSession(node RestartedNode) bool {
	for w := range node.View().Workers() {
		isConnectedHere := w.Lease.State == state.LeaseLive && w.Lease.Node == node.Name()
		if isConnectedHere && !strings.HasPrefix(string(w.Lease.Session), node.Incarnation()) {
			return true
		}
		if w.Steps.IsOpenAt(node.Name()) && !strings.HasPrefix(string(w.Steps.Session), node.Incarnation()) {
			return true
		}
	}
	return false
}
