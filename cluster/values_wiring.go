package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/erasure"
	"github.com/limpet-dev/limpet/cluster/history"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// openValues opens the values of stored keys.
func (n *Node) openValues(snapshots raft.SnapshotStore) (err error) {
	n.values, err = valuestore.Open(valuestore.Config{
		Dir: n.cfg.DataDir, FS: n.cfg.ValuesFS, Disk: n.cfg.Disk, Fatal: n.fatal, Log: n.log.Named("state"),
		HasPeers: len(n.cfg.Join) > 0, Stalled: func() { wake(n.valuesStalled) }, Damaged: func() { wake(n.repair.damaged) },
	}, snapshots)
	return err
}

// wake sends a signal to a channel with the capacity 1, unless a signal is already waiting.
func wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// stepDownAtStalls hands the leadership over when this node can't apply entries or load keys because its disk stalls, until ctx ends.
func (n *Node) stepDownAtStalls(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.valuesStalled:
		}
		if n.group.Raft().State() == raft.Leader && member.CountVoters(n.nodes.Servers()) > 1 {
			n.log.Warn("the disk takes no more stored state, handing the leadership over")
			n.handOverLeadership(ctx)
		}
	}
}

// ReadValues implements [clusterapi.Backend].
func (n *Node) ReadValues(ctx context.Context) (clusterapi.ValueReader, error) {
	r, err := n.values.Read(ctx)
	if err != nil {
		return nil, err
	}
	return r, nil
}

// errLogIsGone ends a transfer after which the other node would need a newer snapshot anyway.
const errLogIsGone = clusterapi.SentinelError("the log after the snapshot was deleted during the transfer; if this repeats, reduce the load or lengthen the setting erase-within")

// sendValuesOfSnapshot sends a node the values that a snapshot with the given index needs. It returns the whole snapshot.
func (n *Node) sendValuesOfSnapshot(ctx context.Context, to raft.ServerAddress, index uint64, snapshot io.Reader) (io.Reader, error) {
	id, whole, err := valuestore.PeekValuesID(snapshot)
	if err != nil || id.IsZero() {
		return whole, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer cancel(nil)
	watcher.Go(func() {
		for range awake.Ticks(ctx, time.Second) {
			if !n.canContinueAfter(index) {
				cancel(errLogIsGone)
			}
		}
	})
	return whole, n.sendValues(ctx, to, id)
}

// canContinueAfter reports whether Raft can send the entries that follow a snapshot with the given index. It needs the term of
// that index, from the log or from the latest snapshot. After an error, the result is true.
func (n *Node) canContinueAfter(index uint64) bool {
	if first, err := n.storage.Logs.FirstIndex(); err != nil || first <= index {
		return true
	}
	kept, err := n.storage.Snapshots.List()
	return err != nil || len(kept) == 0 || kept[0].Index <= index
}

// sendValues sends the values id to a node, unless it has them. to must come from [peer.Target].
func (n *Node) sendValues(ctx context.Context, to raft.ServerAddress, id state.ValuesID) error {
	release, _ := n.values.Hold(id)
	defer release()
	conn, err := n.peerPort.DialValues(ctx, to)
	if err == nil {
		err = n.values.Send(ctx, conn, id)
	}
	if err != nil {
		return fmt.Errorf("send the stored state to %s: %w", to, err)
	}
	return nil
}

// renewReceivedAfter is how often a restore repeats a finished transfer, which sends no rows. A node deletes received values after
// an hour, and the slowest node can need hours longer for a large store.
const renewReceivedAfter = 15 * time.Minute

// sendValuesToVoters sends the values id to all other voters. It waits for all that answer, and returns an
// error unless a majority has the values then.
func (n *Node) sendValuesToVoters(ctx context.Context, id state.ValuesID) error {
	if id.IsZero() {
		return nil
	}
	others := slices.DeleteFunc(n.nodes.Others(), func(s raft.Server) bool { return s.Suffrage != raft.Voter })
	errs := make([]error, len(others))
	waiting, stopWaiting := context.WithCancel(ctx)
	var all, renewals sync.WaitGroup
	for i, s := range others {
		all.Go(func() {
			if errs[i] = n.sendValues(ctx, n.raftTarget(s.ID, s.Address), id); errs[i] != nil {
				return
			}
			renewals.Go(func() {
				for range awake.Ticks(waiting, renewReceivedAfter) {
					_ = n.sendValues(waiting, n.raftTarget(s.ID, s.Address), id) // the next try is still in time
				}
			})
		})
	}
	all.Wait()
	stopWaiting()
	renewals.Wait()
	errs = slices.DeleteFunc(errs, func(err error) bool { return err == nil })
	if len(errs) > len(others)/2 {
		return errors.Join(errs...)
	}
	for _, err := range errs {
		n.log.Warn("a node gets the stored state of the backup only after the restore", "error", err)
	}
	return nil
}

// raftTarget returns the name and the current address of a server, for the peer port.
func (n *Node) raftTarget(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	return peer.Target(id, n.movedAddresses.Of(id, configured))
}

// openEraser reads when this node has last erased deleted state.
func (n *Node) openEraser() (err error) {
	n.eraser, err = erasure.Open(erasure.Config{
		Stable: n.storage.Stable, Values: n.values, View: n.View, AddEntry: n.addEmptyEntry,
		TakeSnapshot: n.group.TakeSnapshot, Snapshots: n.cfg.Raft.SnapshotRetain, EraseLog: n.storage.Erase, Log: n.log.Named("state"),
		DiskSpace: n.DiskSpace, DescribeDiskUse: func() string { return logstore.DescribeDiskUse(n.cfg.DataDir, history.Folder) },
		Name: n.cfg.Name, IsLeader: n.Leading, AskTurns: n.askErasureTurns,
		Offset: rand.Float64(), //nolint:gosec // the offset needs no secure source
	})
	return err
}

// askErasureTurns returns the turns of the other nodes that answer within a second.
func (n *Node) askErasureTurns(ctx context.Context) []erasure.Turn {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	others := n.nodes.Others()
	turns := make([]erasure.Turn, len(others))
	var all sync.WaitGroup
	for i, s := range others {
		if m, isKnown := n.nodes.Member(string(s.ID)); isKnown && m.State != member.Alive { // each slice would wait for the timeout
			continue
		}
		all.Go(func() {
			request := &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ErasureTurnRequest{ErasureTurnRequest: &limpetv1.ErasureTurnRequest{}}}
			if f, _, err := n.peerCalls.Ask(ctx, string(s.ID), n.nodes.PeerAddrOf(s), request); err == nil {
				a := f.GetErasureTurnAnswer()
				turns[i] = erasure.Turn{Node: string(s.ID), IsWorking: a.GetIsWorking(), IsWaiting: a.GetIsWaiting(), IsLeader: a.GetIsLeader()}
			}
		})
	}
	all.Wait()
	return turns
}

func (n *Node) answerErasureTurn() *limpetv1.ErasureTurnAnswer {
	t := n.eraser.Turn()
	return &limpetv1.ErasureTurnAnswer{IsWorking: t.IsWorking, IsWaiting: t.IsWaiting, IsLeader: t.IsLeader}
}

// addEmptyEntry commits a command that the leaders of all releases accept and ignore: a raise to the current level. It returns
// the index that this node has applied afterwards.
func (n *Node) addEmptyEntry(ctx context.Context) (index uint64, err error) {
	const patience = time.Minute
	res, err := n.ProposeWithin(ctx, patience, &limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(n.View().Level())}}})
	if err == nil && res.Refusal != nil {
		err = res.Refusal
	}
	return n.group.Raft().AppliedIndex(), err
}

// Storage describes the files in which this node keeps stored state.
func (n *Node) Storage() *limpetv1.NodeStorage {
	stats := n.values.Stats()
	out := &limpetv1.NodeStorage{
		DiskBytes: stats.DiskBytes, ReceivedBytes: stats.ReceivedBytes, ExpectedBytes: stats.ExpectedBytes,
		SetAside: n.storage.SetAsideFolders(), ErasureProblem: n.eraser.Problem(), Repairs: n.repair.finished.Load(),
		WasRepairedLately: n.repair.hasFinishedLately(),
	}
	if severity, damage := n.values.Damage(); severity != valuestore.Intact {
		out.HasWrongValues, out.Damage, out.RepairProblem = true, damage, n.repair.latestProblem()
	}
	if n.cfg.BackupProblem != nil {
		out.BackupProblem = n.cfg.BackupProblem()
	}
	var until time.Time
	if until, out.IsErasureOverdue = n.eraser.Status(); !until.IsZero() {
		out.ErasedUntilMs = until.UnixMilli()
	}
	return out
}
