package group

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// errProposalsPaused is the error with which the leader's duties end while proposals are paused, for example to replace
// the state.
const errProposalsPaused = clusterapi.SentinelError("the leader's proposals are paused")

// Replace replaces the replicated state with the result of next, which gets the current state. The new state must not
// be older, because the other servers would refuse it. This node must be the leader and the only voter, see
// cluster/recovery/DESIGN.md, and the caller must have paused the proposals. dir is a directory for a temporary file
// with the new state.
func (g *Group) Replace(ctx context.Context, dir string, next func(now state.View) (state.View, error)) error {
	if err := Await(ctx, g.raft.Barrier(0)); err != nil {
		return fmt.Errorf("%w: apply committed log entries: %w", clusterapi.ErrUnavailable, err)
	}
	for _, s := range g.Configuration().Servers() {
		if s.Suffrage == raft.Voter && s.ID != raft.ServerID(g.cfg.Name) {
			return fmt.Errorf("server %q can vote: the leader can replace the state only while no other server can vote", s.ID)
		}
	}
	view, err := next(g.View())
	if err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, "state-*.part")
	if err != nil {
		return fmt.Errorf("write the new state: %w", err)
	}
	defer func() { _ = f.Close() }()
	_ = os.Remove(f.Name()) // the file is deleted when the process closes it or ends
	out := compress.Snapshot(f)
	if err := errors.Join(view.WriteSnapshot(out), out.Close()); err != nil {
		return err
	}
	size, err := f.Seek(0, io.SeekCurrent)
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return fmt.Errorf("read the new state: %w", err)
	}
	if err := g.raft.Restore(&raft.SnapshotMeta{Version: raft.SnapshotVersionMax, Size: size}, f, 0); err != nil {
		return fmt.Errorf("%w: replace the state: %w", clusterapi.ErrUnavailable, err)
	}
	g.log.Warn("replaced the state of the cluster", "seq", g.View().Seq(), "bytes", size)
	return nil
}

// PauseProposals ends the leader's duties, and prevents new ones until resume is called. So the leader proposes
// nothing, but Raft keeps this node as the leader.
func (g *Group) PauseProposals(ctx context.Context) (resume func(), err error) {
	for {
		l := g.currentLeadership.Load()
		if l == nil && g.raft.State() != raft.Leader {
			return nil, clusterapi.ErrNotLeader
		}
		if l != nil {
			l.end(errProposalsPaused)
		}
		select {
		case g.dutiesLock <- struct{}{}:
			return func() { <-g.dutiesLock }, nil
		case <-time.After(dutiesRetryPause): // new duties may have started in the meantime, so end them too
		case <-ctx.Done():
			return nil, fmt.Errorf("%w: %w", clusterapi.ErrUnavailable, context.Cause(ctx))
		}
	}
}
