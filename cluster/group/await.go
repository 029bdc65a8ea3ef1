package group

import (
	"context"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Await waits until future has a result or ctx ends. Raft may never complete a future that it accepted just before its
// shutdown.
func Await(ctx context.Context, future raft.Future) error {
	answer := make(chan error, 1)
	go func() { answer <- future.Error() }()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// raftLog implements propose.Log with Raft's log.
type raftLog struct{ raft *raft.Raft }

// Append implements propose.Log.
func (l raftLog) Append(data []byte) propose.Pending { return pendingEntry{l.raft.Apply(data, 0)} }

// pendingEntry is a log entry that Raft hasn't committed yet.
type pendingEntry struct{ raft.ApplyFuture }

// Wait implements propose.Pending.
func (p pendingEntry) Wait(ctx context.Context) error { return Await(ctx, p.ApplyFuture) }

// LastSeq implements propose.Pending. The state machine returns [fsm.Outcome.LastSeq] as its response to each entry.
func (p pendingEntry) LastSeq() (seq state.Seq, ok bool) {
	seq, ok = p.Response().(state.Seq)
	return seq, ok
}
