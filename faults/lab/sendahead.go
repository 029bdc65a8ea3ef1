package lab

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore/journal"
)

// A leader with a slow disk sends an entry to its followers while it writes the entry. This file interrupts such writes.
// A stalled disk waits before the write, so SIGKILL loses the entry like a power loss.

const (
	slightlySlowDisk = diskSlow + "5ms"
	// reactionTime is enough for a node to notice a new fault of its disk, or to apply an entry.
	reactionTime = 200 * time.Millisecond
)

// interruptedWrite is one round of the scenario writes-interrupted.
type interruptedWrite struct {
	lab                     *Lab
	client                  *client
	leader, receiver, third *node
	entry                   raft.Log // the receiver has stored it during the leader's write
	triggers                sync.WaitGroup
}

// interruptWrites runs without other clients. So the log stays too short for a snapshot, which would empty the files that
// readRecentLog reads, and could repair a wrong state.
func interruptWrites(ctx context.Context, l *Lab) error {
	if len(l.nodes) != 3 {
		return fmt.Errorf("the scenario needs 3 nodes, and the cluster has %d", len(l.nodes))
	}
	c, err := l.newScenarioClient()
	if err != nil {
		return err
	}
	w := &interruptedWrite{lab: l, client: c}
	defer w.triggers.Wait()
	for _, round := range []struct {
		name string
		run  func(context.Context) error
	}{
		{"power loss of the leader", func(ctx context.Context) error { return w.loseEntry(ctx, w.killLeader) }},
		{"failed write", func(ctx context.Context) error { return w.loseEntry(ctx, w.failWrite) }},
		{"power loss of all nodes", w.killAllNodes},
		{"hand-over", w.handOver},
		{"election", w.cutOffLeader},
	} {
		if err := w.prepare(ctx); err != nil {
			return fmt.Errorf("before the %s: %w", round.name, err)
		}
		err := l.withFault(ctx, diskStalls, w.leader.name, func() (func(), error) { return w.repairNodes, nil }, func() error { return round.run(ctx) })
		if err != nil {
			return fmt.Errorf("%s: %w", round.name, err)
		}
		l.logf("%s during the write of entry %d in term %d", round.name, w.entry.Index, w.entry.Term)
	}
	return nil
}

// repairNodes makes all disks slightly slow, and starts the nodes that aren't running.
func (w *interruptedWrite) repairNodes() {
	for _, n := range w.lab.nodes {
		_ = writeFile(n.diskFile(), slightlySlowDisk) // after an error, the next round misses its case
		w.lab.startNodeOrLog(n)
	}
}

// prepare waits until the followers are up to date and the leader has made slow writes, and assigns the roles.
func (w *interruptedWrite) prepare(ctx context.Context) (err error) {
	w.repairNodes()
	w.triggers.Wait()
	if err := w.lab.awaitFollowers(ctx); err != nil {
		return err
	}
	if _, err := w.client.runOnce(ctx, flowSingleTask, input{Ms: 100}); err != nil {
		return err
	}
	if w.leader, err = w.lab.leader(ctx); err != nil {
		return err
	}
	followers := w.lab.followers(w.leader)
	w.receiver, w.third = followers[0], followers[1]
	return nil
}

// awaitFollowers waits until all nodes answer, are healthy, and have applied the same entries.
func (l *Lab) awaitFollowers(ctx context.Context) error {
	const patience = 30 * time.Second
	return waitUntil(ctx, patience, "the followers to catch up", func() bool {
		one, cancel := context.WithTimeout(l.asAdmin(ctx), 2*time.Second)
		defer cancel()
		status, err := l.nodes[0].admin().GetClusterStatus(one, &limpetv1.GetClusterStatusRequest{WithoutHashes: true})
		nodes := status.GetNodes()
		return err == nil && !slices.ContainsFunc(nodes, func(n *limpetv1.NodeInfo) bool {
			return !n.GetHealthy() || n.GetApplied() != nodes[0].GetApplied()
		})
	})
}

// stallWrite stalls the leader's disk, starts a run, and waits until the receiver's disk has an entry that the leader's lacks.
func (w *interruptedWrite) stallWrite(ctx context.Context) error {
	const patience = 5 * time.Second
	if err := errors.Join(writeFile(w.leader.diskFile(), diskStall), sleep(ctx, reactionTime)); err != nil {
		return err
	}
	w.triggers.Go(func() { w.client.trigger(ctx, flowSingleTask, input{Ms: 1}) })
	var readErr error
	err := waitUntil(ctx, patience, w.receiver.name+" to store an entry before the leader "+w.leader.name, func() bool {
		received, receiverErr := w.receiver.readRecentLog()
		written, leaderErr := w.leader.readRecentLog()
		if readErr = errors.Join(receiverErr, leaderErr); readErr != nil {
			return false
		}
		last, _ := written.LastIndex() // a store in memory returns no error
		return received.GetLog(last+1, &w.entry) == nil && w.entry.Type == raft.LogCommand
	})
	return errors.Join(err, readErr, sleep(ctx, reactionTime))
}

// loseEntry lets only the receiver store an entry, and calls interrupt. The other two nodes must then replace the entry and
// complete a run while the receiver is cut off.
func (w *interruptedWrite) loseEntry(ctx context.Context, interrupt func(context.Context) error) error {
	w.third.kill() // after a cut, TCP would deliver the entry later
	if err := w.stallWrite(ctx); err != nil {
		return err
	}
	defer w.isolate(w.receiver)()
	if err := interrupt(ctx); err != nil {
		return err
	}
	w.repairNodes()
	if err := w.awaitEntry(ctx, w.leader, "to replace", func(term uint64) bool { return term > w.entry.Term }); err != nil {
		return err
	}
	_, err := w.client.runOnce(ctx, flowSingleTask, input{Ms: 1})
	return err
}

func (w *interruptedWrite) killLeader(context.Context) error {
	w.leader.kill()
	return nil
}

// failWrite lets the stalled write fail, and waits until the leader has noticed that.
func (w *interruptedWrite) failWrite(ctx context.Context) error {
	const patience = 20 * time.Second
	if err := writeFile(w.leader.diskFile(), diskError); err != nil {
		return err
	}
	return waitUntil(ctx, patience, "the write of "+w.leader.name+" to fail", func() bool {
		one, cancel := context.WithTimeout(w.lab.asAdmin(ctx), 2*time.Second)
		defer cancel()
		status, _ := w.leader.admin().GetClusterStatus(one, &limpetv1.GetClusterStatusRequest{WithoutHashes: true}) // nil after an error
		return !w.leader.isRunning() || slices.ContainsFunc(status.GetNodes(), (*limpetv1.NodeInfo).GetDiskFails)
	})
}

func (w *interruptedWrite) killAllNodes(ctx context.Context) error {
	if err := errors.Join(writeFile(w.third.diskFile(), diskStall), w.stallWrite(ctx)); err != nil {
		return err
	}
	var kills sync.WaitGroup
	for _, n := range w.lab.nodes {
		kills.Go(n.kill)
	}
	kills.Wait()
	return nil
}

// handOver asks for another leader during the write, and then lets the write succeed.
func (w *interruptedWrite) handOver(ctx context.Context) error {
	if err := w.stallWrite(ctx); err != nil {
		return err
	}
	defer time.AfterFunc(reactionTime, w.repairNodes).Stop()
	if _, err := w.leader.admin().TransferLeadership(w.lab.asAdmin(ctx), &limpetv1.TransferLeadershipRequest{}); err != nil {
		return fmt.Errorf("transfer the leadership: %w", err)
	}
	return w.awaitNextLeaderWithEntry(ctx)
}

// cutOffLeader makes the followers elect a leader during the write. They must keep the entry.
func (w *interruptedWrite) cutOffLeader(ctx context.Context) error {
	if err := w.stallWrite(ctx); err != nil {
		return err
	}
	defer w.isolate(w.leader)()
	return w.awaitNextLeaderWithEntry(ctx)
}

func (w *interruptedWrite) awaitNextLeaderWithEntry(ctx context.Context) error {
	if err := w.lab.awaitOtherLeader(ctx, w.leader); err != nil {
		return err
	}
	return w.awaitEntry(ctx, w.third, "to store", func(term uint64) bool { return term == w.entry.Term })
}

// isolate cuts a node off from the other nodes, but not from workers and clients.
func (w *interruptedWrite) isolate(n *node) (reconnect func()) {
	return w.lab.links.disconnect([]string{n.name}, []string{w.leader.name, w.receiver.name, w.third.name}, false)
}

// awaitEntry waits until a node's log has an entry with an expected term at the index of the interrupted write.
func (w *interruptedWrite) awaitEntry(ctx context.Context, n *node, verb string, isExpected func(term uint64) bool) error {
	const patience = 20 * time.Second
	return waitUntil(ctx, patience, fmt.Sprintf("%s %s entry %d", n.name, verb, w.entry.Index), func() bool {
		var found raft.Log
		log, err := n.readRecentLog()
		return err == nil && log.GetLog(w.entry.Index, &found) == nil && isExpected(found.Term)
	})
}

// readRecentLog returns the entries in the journal of a node's Raft log. It may fail while the node writes.
func (n *node) readRecentLog() (raft.LogStore, error) {
	var files [journal.Files]journal.File
	var size int64
	for i := range files {
		f, err := os.Open(filepath.Join(n.dir, fmt.Sprintf("raft.journal.%d", i)))
		if err != nil {
			return nil, err
		}
		defer func() { _ = f.Close() }()
		info, err := f.Stat()
		if err != nil {
			return nil, err
		}
		files[i], size = readOnlyFile{f}, info.Size()
	}
	log := raft.NewInmemStore()
	_, err := journal.New(files, size, log)
	return log, err
}

// readOnlyFile ignores writes, because journal.New empties the files that it has read.
type readOnlyFile struct{ *os.File }

// WriteAt implements io.WriterAt.
func (readOnlyFile) WriteAt(p []byte, _ int64) (int, error) { return len(p), nil }

// Sync implements [journal.File].
func (readOnlyFile) Sync() error { return nil }
