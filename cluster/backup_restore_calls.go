package cluster

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// saveTimeout limits how long SaveSnapshot waits until the node has applied all committed entries. It is longer than the
// wait of other reads, so that an election doesn't make an automatic backup fail.
const saveTimeout = 15 * time.Second

// restoreTimeout limits the pause in which the state of all nodes is replaced. The stored values travel before it, and only
// their progress has a limit.
const restoreTimeout = 10 * time.Minute

// keepUploadFor is how long an uploaded backup waits for its restore. Clients start it at once, unless they were killed.
const keepUploadFor = time.Minute

// dropTimeout limits the wait for the other nodes after a failed restore. A node that misses the request deletes the
// backup's values after an hour.
const dropTimeout = 10 * time.Second

// SaveSnapshot writes the whole state to w, including everything that was committed before the call. It works on every
// node without a damaged file, and the node continues to apply entries meanwhile.
func (n *Node) SaveSnapshot(ctx context.Context, w io.Writer) (clusterapi.Snapshot, error) {
	current, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	if err := n.Barrier(current); err != nil {
		return clusterapi.Snapshot{}, err
	}
	r, err := n.values.Read(current)
	if err != nil {
		return clusterapi.Snapshot{}, err
	}
	defer r.Close()
	n.runningBackups.Add(1)
	defer n.runningBackups.Add(-1)
	return backup.Write(w, r.View(), r.WriteValues, n.Wall())
}

// receivedBackup is an upload that waits for its restore. Its file has no name, so only this node can free it.
type receivedBackup struct {
	*backup.File

	allowErasure func()
}

func (b *receivedBackup) discard() {
	_ = b.Close()
	b.allowErasure()
}

// ReceiveSnapshot stores a backup for RestoreSnapshot. The node keeps only the latest backup, and for at most keepUploadFor.
func (n *Node) ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error) {
	allowErasure := n.values.DelayErasure() // the backup can contain keys that are deleted from now on
	file, err := backup.Receive(n.cfg.DataDir, logstore.ReadWhileRoom(from, n.cfg.DataDir))
	if err != nil {
		allowErasure()
		return clusterapi.Snapshot{}, err
	}
	b := &receivedBackup{file, allowErasure}
	n.setReceivedBackup(b)
	time.AfterFunc(keepUploadFor, func() {
		if n.receivedBackup.CompareAndSwap(b, nil) {
			b.discard()
			n.log.Warn("deleted an uploaded backup, because its restore was not started")
		}
	})
	return b.Snapshot, nil
}

// setReceivedBackup stores a received backup for RestoreSnapshot, and deletes the previous one. b may be nil.
func (n *Node) setReceivedBackup(b *receivedBackup) {
	if before := n.receivedBackup.Swap(b); before != nil {
		before.discard()
	}
}

// RestoreSnapshot replaces the state of the whole cluster with a backup that this node has received. This node must be
// the leader. If the restore is refused and nothing has changed, the error wraps [ErrRefused] and gives the reason. The
// node deletes the backup even if the restore fails, because clients upload it again before each attempt, and it can
// need much disk space.
func (n *Node) RestoreSnapshot(ctx context.Context, r clusterapi.Restore) error {
	b := n.receivedBackup.Swap(nil) // from now on, no other goroutine can use or close the backup
	if b == nil {
		return fmt.Errorf("%w: no backup was uploaded to this node in the last %s; run the command again", ErrRefused, keepUploadFor)
	}
	defer b.discard()
	if !n.Leading() {
		return clusterapi.ErrNotLeader
	}
	if n.isRestoring.Swap(true) { // each restore deletes the checkpoints of the other
		return fmt.Errorf("%w: another restore is running, or is deleting its files; run the command again when it has ended", ErrRefused)
	}
	defer n.isRestoring.Store(false)
	if err := recovery.CheckRestore(b.File, n.View(), n.nodes.Levels(), r); err != nil {
		return err
	}
	preview, err := recovery.NewRestoredState(b.File, n.View(), r)
	if err != nil {
		return err
	}
	err = n.restore(ctx, b.File, preview, r)
	n.values.DropReceived()
	if err != nil && !preview.View.ValuesID().IsZero() {
		n.dropValuesAtVoters(ctx)
	}
	return err
}

// restore spreads the values of preview, which is the state of b as it would be restored now, and then replaces the state.
func (n *Node) restore(ctx context.Context, b *backup.File, preview recovery.RestoredState, r clusterapi.Restore) error {
	release, _ := n.values.Hold(preview.View.ValuesID())
	defer release()
	if err := n.spreadValues(ctx, b, preview); err != nil {
		return fmt.Errorf("%w: prepare the stored state of the backup: %w; the cluster is unchanged", ErrRefused, err)
	}
	return n.replaceState(ctx, func(now state.View) (state.View, error) {
		restored, err := recovery.NewRestoredState(b, now, r)
		if err != nil {
			return state.View{}, err
		}
		// This has work only if the level has risen in the meantime.
		return restored.View, n.values.Derive(restored.SavedValues, restored.Writes, restored.View.ValuesID())
	})
}

// spreadValues copies the values of a restored state to a majority of the nodes. The cluster keeps working meanwhile.
func (n *Node) spreadValues(ctx context.Context, b *backup.File, restored recovery.RestoredState) error {
	saved, id := restored.SavedValues, restored.View.ValuesID()
	err := b.Values(saved, func(stream io.Reader) error { return n.values.Receive(saved, contextReader{ctx, stream}) })
	if err == nil {
		err = n.values.Derive(saved, restored.Writes, id)
	}
	if err == nil {
		err = n.sendValuesToVoters(ctx, id)
	}
	// A cancellation must end the restore even if it has only stopped the transfer to a minority.
	return cmp.Or(err, context.Cause(ctx))
}

// dropValuesAtVoters asks the other voters to delete the values that spreadValues has sent, even if ctx has ended.
func (n *Node) dropValuesAtVoters(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), dropTimeout)
	defer cancel()
	var all sync.WaitGroup
	for _, s := range n.nodes.Others() {
		if s.Suffrage != raft.Voter { // it may be waiting for a snapshot with which it catches up
			continue
		}
		all.Go(func() {
			conn, err := n.peerPort.DialValues(ctx, n.raftTarget(s.ID, s.Address))
			if err == nil {
				err = valuestore.SendDrop(ctx, conn)
			}
			if err != nil {
				n.log.Warn("a node may keep the stored state of the failed restore for an hour", "node", s.ID, "error", err)
			}
		})
	}
	all.Wait()
}

// contextReader is a reader that fails when its context ends.
type contextReader struct {
	ctx    context.Context //nolint:containedctx // io.Reader has no parameter for it
	reader io.Reader
}

// Read implements io.Reader.
func (r contextReader) Read(p []byte) (int, error) {
	if err := context.Cause(r.ctx); err != nil {
		return 0, err
	}
	return r.reader.Read(p)
}
