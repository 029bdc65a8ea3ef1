package cluster

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/limpet-dev/limpet/cluster/backup"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// saveTimeout limits how long SaveSnapshot waits until the node has applied all committed entries. It is longer than the
// wait of other reads, so that an election doesn't make an automatic backup fail.
const saveTimeout = 15 * time.Second

// restoreTimeout limits the time for replacing the state of all nodes.
const restoreTimeout = 10 * time.Minute

// SaveSnapshot writes the whole state to w, including everything that was committed before the call. It works on every
// node, and the node continues to apply entries meanwhile.
func (n *Node) SaveSnapshot(ctx context.Context, w io.Writer) (clusterapi.Snapshot, error) {
	current, cancel := context.WithTimeout(ctx, saveTimeout)
	defer cancel()
	if err := n.Barrier(current); err != nil {
		return clusterapi.Snapshot{}, err
	}
	return backup.Write(w, n.View(), n.Wall())
}

// ReceiveSnapshot stores a backup for RestoreSnapshot. The node keeps only the latest backup.
func (n *Node) ReceiveSnapshot(from io.Reader) (clusterapi.Snapshot, error) {
	b, err := backup.Receive(n.cfg.DataDir, from)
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
	return n.replaceState(ctx, func(now state.View) (state.View, error) { return recovery.NewRestoredState(b, now, r) })
}
