package cluster

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// saveTimeout limits how long SaveSnapshot waits until the node has applied all committed entries. It is longer than the
// wait of other reads, so that an election doesn't make an automatic backup fail.
const saveTimeout = 15 * time.Second

// restoreTimeout limits the pause in which the state of all nodes is replaced. The stored values travel before it, and only
// their progress has a limit.
const restoreTimeout = 10 * time.Minute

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
	return backup.Write(w, r.View(), r.WriteValues, n.Wall())
}

// ReceiveSnapshot stores a backup for RestoreSnapshot. The node keeps only the latest backup.
func (n *Node) ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error) {
	b, err := backup.Receive(n.cfg.DataDir, logstore.ReadWhileRoom(from, n.cfg.DataDir))
	if err != nil {
		return clusterapi.Snapshot{}, err
	}
	n.setReceivedBackup(b)
	return b.Snapshot, nil
}

// setReceivedBackup stores a received backup for RestoreSnapshot, and closes the previous one. b may be nil.
func (n *Node) setReceivedBackup(b *backup.File) {
	if before := n.receivedBackup.Swap(b); before != nil {
		_ = before.Close()
	}
}

// RestoreSnapshot replaces the state of the whole cluster with a backup that this node has received. This node must be
// the leader. If the restore is refused and nothing has changed, the error wraps [ErrRefused] and gives the reason. The
// node deletes the backup even if the restore fails, because clients upload it again before each attempt, and it can
// need much disk space.
func (n *Node) RestoreSnapshot(ctx context.Context, r clusterapi.Restore) error {
	b := n.receivedBackup.Swap(nil) // from now on, no other goroutine can use or close the backup
	if b == nil {
		return fmt.Errorf("%w: no backup was uploaded to this node", ErrRefused)
	}
	defer func() { _ = b.Close() }()
	if !n.Leading() {
		return clusterapi.ErrNotLeader
	}
	if err := recovery.CheckRestore(b, n.View(), n.nodes.Levels(), r); err != nil {
		return err
	}
	preview, err := recovery.NewRestoredState(b, n.View(), r)
	if err != nil {
		return err
	}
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
	return err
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
