package group

import (
	"context"
	"reflect"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Await waits until future has a result or ctx ends. Raft may never complete a future that it accepted just before its
// shutdown. After ctx has ended, the future has no usable result.
func Await(ctx context.Context, future raft.Future) error {
	abandoned := make(chan struct{})
	setShutdownChannel(future, abandoned)
	answer := make(chan error, 1)
	go func() { answer <- future.Error() }()
	select {
	case err := <-answer:
		return err
	case <-ctx.Done():
		close(abandoned)
		return context.Cause(ctx)
	}
}

// setShutdownChannel makes future.Error return when stop is closed, so that no goroutine waits for it forever. Raft's
// futures have an exported field for this purpose, but Raft sets it only in a few, and their types aren't exported.
func setShutdownChannel(future raft.Future, stop chan struct{}) {
	v := reflect.Indirect(reflect.ValueOf(future))
	if v.Kind() != reflect.Struct {
		return
	}
	if field := v.FieldByName("ShutdownCh"); field.CanSet() && field.IsNil() {
		field.Set(reflect.ValueOf(stop))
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
