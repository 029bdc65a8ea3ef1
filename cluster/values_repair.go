package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/cluster/valuestore"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file decides what a node does about damaged values. valuestore/repair.go has the mechanics.
//
// The node's log is sound, so it keeps voting and stays a candidate: it may be the only node that can win an election. Two
// goroutines run until the damage is gone. One repairs the values, which can take long. The other sends the leadership, the
// callers and the workers to other nodes meanwhile, but only while one of them is intact. Otherwise, one bug that spoils the
// same value everywhere would make all nodes refuse all calls.

const (
	// fileCheckInterval is the time between two searches for files that have disappeared.
	fileCheckInterval = 10 * time.Second
	// peerCheckInterval is the time between two requests for the status of the other nodes, while this node is damaged.
	peerCheckInterval = time.Second
	// handOverPause follows a failed transfer of the leadership, because the cluster commits nothing during an attempt.
	handOverPause = 10 * time.Second
	// maxRepairPause limits the pause after a failed step of a repair, which doubles from peerCheckInterval on.
	maxRepairPause = time.Minute
	// verifyInterval is how often a node without an intact peer looks whether its damage is still there. A wrong value
	// disappears when its key is overwritten or deleted.
	verifyInterval = time.Hour
	// maxPeerLag is how many entries a node may be behind this one to count as current.
	maxPeerLag = 250
)

// repairStatus is what other goroutines see of a repair.
type repairStatus struct {
	damaged           chan struct{} // capacity 1; signals that the store has found damage
	problem           atomic.Pointer[error]
	hasIntactMajority atomic.Bool // whether the other voters were a majority of intact nodes at the latest survey
	isServedElsewhere atomic.Bool
	finished          atomic.Int64 // a repair can be too quick for monitoring to see the damage
	finishedAt        atomic.Pointer[time.Time]
}

// hasFinishedLately reports whether operators should still be told of the latest repair.
func (r *repairStatus) hasFinishedLately() bool {
	const duration = 15 * time.Minute // like the alert LimpetStoredStateDamaged
	at := r.finishedAt.Load()
	return at != nil && time.Since(*at) < duration
}

// latestProblem returns why the latest step of the running repair has failed, with advice, or "".
func (r *repairStatus) latestProblem() string {
	problem := r.problem.Load()
	if problem == nil {
		return ""
	}
	text := strings.ReplaceAll((*problem).Error(), "\n", "; ")
	// The problem stays during the whole next attempt, and other nodes can fail meanwhile. An empty node can't vote, so the
	// others must be a majority without it.
	switch {
	case !errors.Is(*problem, errNoCopy):
		return text
	case r.hasIntactMajority.Load():
		return text + "; while the other nodes are an intact majority, you can also start this node with an empty data directory"
	}
	return text + "; keep this node and its data directory, because the cluster needs its vote"
}

// watchValues searches for missing files, and repairs all damage that the store finds, until ctx ends.
func (n *Node) watchValues(ctx context.Context) {
	tick := time.NewTicker(fileCheckInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			n.values.FindMissingFiles(ctx)
			n.replaceMissingSnapshot(ctx)
		case <-n.repair.damaged:
			if severity, _ := n.values.Damage(); severity == valuestore.Intact { // the signal is from a finding during the previous repair
				continue
			}
			whileDamaged, end := context.WithCancel(ctx)
			var helper sync.WaitGroup
			helper.Go(func() { n.leaveWorkToIntactNodes(whileDamaged) })
			n.repairValues(ctx)
			n.repair.finished.Add(1)
			n.repair.finishedAt.Store(new(time.Now()))
			end()
			helper.Wait()
		}
	}
}

// replaceMissingSnapshot takes a snapshot if the latest one has disappeared or is damaged. Starts and transfers need it.
func (n *Node) replaceMissingSnapshot(ctx context.Context) {
	if !n.group.LacksLatestSnapshot() {
		return
	}
	n.log.Warn("the latest snapshot is missing or unreadable, taking a new one")
	if err := n.saveSnapshotNow(ctx); err != nil && ctx.Err() == nil {
		n.log.Warn("failed to take a snapshot, retrying", "error", err)
	}
}

// saveSnapshotNow takes a snapshot, even if the node has applied nothing since its start. Raft needs a new entry then.
func (n *Node) saveSnapshotNow(ctx context.Context) error {
	_, err := n.group.TakeSnapshot(ctx)
	for errors.Is(err, raft.ErrLeadershipTransferInProgress) && ctx.Err() == nil { // a short repair ends during its own handover
		sleep(ctx, leadingCheckInterval)
		_, err = n.group.TakeSnapshot(ctx)
	}
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		if _, err = n.addEmptyEntry(ctx); err == nil {
			_, err = n.group.TakeSnapshot(ctx)
		}
	}
	return err
}

// repairValues returns when the values are intact, or ctx has ended.
func (n *Node) repairValues(ctx context.Context) {
	defer n.repair.problem.Store(nil)
	pause, verifiedAt, logged := peerCheckInterval, time.Now(), ""
	for failures := 0; ctx.Err() == nil; {
		var err error
		severity, _ := n.values.Damage()
		switch {
		case severity == valuestore.Intact:
			return
		case severity == valuestore.Mended:
			if err = n.saveSnapshotNow(ctx); err != nil {
				err = fmt.Errorf("the values are repaired, but the snapshot of them has failed: %w", err)
				break
			}
			n.values.FinishRepair()
		case severity == valuestore.Suspected, time.Since(verifiedAt) >= verifyInterval:
			err, verifiedAt = n.values.Verify(ctx), time.Now()
			if now, _ := n.values.Damage(); now > valuestore.Suspected {
				continue
			}
		default:
			err = n.fetchValues(ctx, failures)
		}
		if now, _ := n.values.Damage(); err == nil || now == valuestore.Intact || ctx.Err() != nil { // a snapshot of the leader repairs too
			n.repair.problem.Store(nil)
			pause = peerCheckInterval
			continue
		}
		n.repair.problem.Store(&err)
		if problem := n.repair.latestProblem(); problem != logged {
			n.log.Error("failed to repair the stored state, retrying", "error", problem)
			logged = problem
		}
		if errors.Is(err, errNoSource) { // waiting for a node costs nothing
			pause = peerCheckInterval
		}
		sleep(ctx, pause)
		failures, pause = failures+1, min(2*pause, maxRepairPause)
	}
}

const (
	errNoSource = clusterapi.SentinelError("no other node can send intact stored state")
	// errNoCopy marks the problems to which latestProblem adds whether an empty data directory is safe.
	errNoCopy = clusterapi.SentinelError("an intact node has sent no copy")
)

// fetchValues replaces this node's values with a copy from another node. Each attempt asks the next intact node. The error names
// the operator's next step.
func (n *Node) fetchValues(ctx context.Context, attempt int) error {
	peers := n.surveyPeers(ctx)
	if len(peers.intact) == 0 {
		return fmt.Errorf("%w%s; keep this node's data directory; if no intact node can return, save what is readable with `limpet snapshot save` or "+
			"`limpet key export`, then restart this node, and restore a backup if the damage stays", errNoSource, peers.obstacles)
	}
	if old := n.repair.problem.Load(); old != nil && errors.Is(*old, errNoSource) { // the copy can take hours
		n.repair.problem.Store(nil)
	}
	source := peers.intact[attempt%len(peers.intact)]
	n.log.Info("copying the stored state from another node", "from", source.Name)
	conn, err := n.peerPort.DialRepair(ctx, peer.Target(raft.ServerID(source.Name), raft.ServerAddress(source.PeerAddr)))
	if err == nil {
		err = n.values.Fetch(ctx, conn, n.group.AwaitApplied)
	}
	if err != nil {
		n.surveyPeers(ctx) // the source may have crashed, or have found damage of its own
		return clusterapi.Mark(fmt.Errorf("copy the stored state from %s: %w; this node tries again", source.Name, err), errNoCopy)
	}
	return nil
}

// serveRepair sends this node's values to a damaged node.
func (n *Node) serveRepair(conn net.Conn, from string) {
	n.values.ServeFetch(n.ctx, conn, from, n.group.AwaitApplied)
}

// peerSurvey describes the other voters.
type peerSurvey struct {
	intact    []clusterapi.NodeStatus // the voters that are current, and know of no damage
	obstacles string                  // why the remaining voters aren't intact, in parentheses; may be ""
}

// surveyPeers asks the other voters for their status, and updates hasIntactMajority.
func (n *Node) surveyPeers(ctx context.Context) (out peerSurvey) {
	applied, voters := n.group.Raft().AppliedIndex(), 0
	var obstacles []string
	for _, s := range n.QuickStatus(ctx) {
		if !s.Voter {
			continue
		}
		voters++
		switch {
		case s.Name == n.Name():
		case s.Error != "":
			obstacles = append(obstacles, string(s.Name)+" doesn't answer")
		case s.Storage.GetHasWrongValues():
			obstacles = append(obstacles, string(s.Name)+" is damaged too")
		case s.State == clusterapi.StateAbstaining || s.Applied+maxPeerLag < applied:
			obstacles = append(obstacles, string(s.Name)+" hasn't caught up")
		default:
			out.intact = append(out.intact, s)
		}
	}
	if len(obstacles) > 0 {
		out.obstacles = " (" + strings.Join(obstacles, ", ") + ")"
	}
	n.repair.hasIntactMajority.Store(2*len(out.intact) > voters)
	return out
}

// leaveWorkToIntactNodes hands the leadership over and turns callers away while another node is intact, until ctx ends.
func (n *Node) leaveWorkToIntactNodes(ctx context.Context) {
	defer n.setServedElsewhere(false)
	var failedAt time.Time
	for ; ctx.Err() == nil; sleep(ctx, peerCheckInterval) {
		intact := n.surveyPeers(ctx).intact
		if ctx.Err() != nil {
			return
		}
		if n.setServedElsewhere(len(intact) > 0); len(intact) == 0 || n.group.Raft().State() != raft.Leader || time.Since(failedAt) < handOverPause {
			continue
		}
		n.log.Warn("the stored state is damaged, handing the leadership over")
		if err := n.group.HandOverTo(ctx, func(id raft.ServerID) bool {
			return slices.ContainsFunc(intact, func(s clusterapi.NodeStatus) bool { return string(s.Name) == string(id) })
		}); err != nil && ctx.Err() == nil {
			failedAt = time.Now()
			n.log.Warn("failed to transfer leadership, retrying", "error", err)
		}
	}
}

func (n *Node) setServedElsewhere(isServed bool) {
	if was := n.repair.isServedElsewhere.Swap(isServed); (was || isServed) && n.cfg.OnRepairing != nil {
		n.cfg.OnRepairing(isServed) // also without a change, because the host may not have been ready for the first call
	}
}

// sleep waits for d, or until ctx ends.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
