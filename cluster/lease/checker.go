package lease

import (
	"iter"
	"slices"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// proposeRetryPause is the pause before the checker proposes a command again that had no effect.
const proposeRetryPause = 2 * time.Second

// checker decides on the leader when a worker has lost its lease. Heartbeats are too frequent for the log, so only the
// leader collects them, in memory, and only its conclusions become commands. The state machine stores the leases, and
// alone changes them (fsm/worker_lease.go). Each leadership has a new checker.
//
//	worker --heartbeat--> its node --Batch--> checker --LoseLease, SuspectSessions--> log
//	                                           ^   ^
//	        gossip about nodes and workers ----+   +---- probes: all nodes ping the worker's process
//
// # Steps
//
// Every node sends the heartbeats of its workers to the leader in batches ([Heartbeats]). [Watch.Run] calls checkLeases
// at each [Tick], when a worker loses its stream, and when a probe ends. For each worker that has a lease, checkLeases
// does the following:
//
//  1. If the worker has a stream to a node that is absent, it proposes to mark all sessions of that node as suspect,
//     and skips the other steps. A node is absent if it has left, or if it is dead or unknown in gossip and has also
//     stopped sending batches. Living nodes send batches even if these are empty.
//  2. It asks for a probe if the worker has no stream, or if the worker is silent and gossip reports it as gone.
//  3. It proposes the loss of the lease if a row of the following table applies.
//
// # When a lease ends
//
//	a probe found the process gone, and no heartbeat came since    at once
//	the worker has a stream                                        TTL without a heartbeat
//	its stream has ended, and no heartbeat came since              Grace
//	its stream has ended, but a heartbeat came since               TTL without a heartbeat
//	its node is gone, or it never had a stream                     TTL without a heartbeat
//	it has no stream, even if it sends heartbeats                  2 * TTL, with the time under earlier leaders
//
// # Invariants
//
//   - A new leader continues to count the silence of workers; see clocks.go. If it can't, only the first and the last row
//     of the table apply in its first TTL, because it has no earlier heartbeats. A leadership also starts again after a pause
//     of the proposals, such as for raising the level.
//   - In the first TTL, Grace applies only to streams that break after clockReportTime. Nodes end streams themselves when
//     they stop or have no leader, and those workers need time to return.
//   - The last row needs no heartbeats, so it ends the lease of a dead worker even if no leader lasts for a TTL. The
//     time under earlier leaders is cluster time, which stands still while a worker has no leader to connect to. Each
//     leader still waits for Grace, so that workers can return after an outage.
//   - Gossip can be wrong, so it never ends a lease on its own. A probe ends a lease only if the process has said
//     goodbye, or if no living node can reach it; see [probe]. A companion can die or become unreachable alone, so its
//     silence doesn't count if its worker has sent a heartbeat since gossip reported that, or if the report is older
//     than the leadership.
//   - The result of a probe applies to the lease as it was when the probe started. A change of the lease or a later
//     heartbeat outweighs it.
//   - If a command has no effect, a later check proposes it again. So a lost command causes a delay of two seconds.
//   - The checker never waits for the network. Up to maxProbes probes run in the background, and other suspect workers
//     are probed after a later check.
//   - The checker reads no clock. Callers pass the time of a clock that excludes pauses of the process, because a
//     paused leader has received no heartbeats, although the workers may be alive.
//
// # Goroutines and locks
//
// The goroutine of Watch.Run makes all checks, and owns leases and suspectProposedAt. Probes return their results to it
// through a channel. mu protects lastHeartbeats, lastBatches and inherited, which arrive on other goroutines. Watch.mu
// protects the list of changed workers, to which the state machine adds while it holds its own lock. No other lock is
// taken while one of these two is held.
type checker struct {
	cfg     Config
	ownName state.NodeID
	began   time.Time // start of the leadership
	// beganInCluster is the cluster time at the start of the leadership.
	beganInCluster state.Instant

	mu             sync.Mutex
	lastHeartbeats map[state.WorkerID]time.Time // latest heartbeat of each worker
	lastBatches    map[state.NodeID]time.Time   // time of each node's latest batch of heartbeats
	inherited      inheritance

	// The fields below are used only by the goroutine that calls checkLeases.
	leases    map[state.WorkerID]*trackedLease
	nodeCount int // number of nodes that are asked for their clocks
	// suspectProposedAt is when the checker last proposed to record that a node's worker sessions have ended.
	suspectProposedAt map[state.NodeID]time.Time
}

// trackedLease describes the lease of a worker since the lease last changed. After the next change, the checker creates
// a new trackedLease.
type trackedLease struct {
	worker         state.WorkerID
	state          state.LeaseState
	epoch          int64
	session        state.SessionID
	stateSince     state.Instant
	node           state.NodeID
	cause          cause.Lease
	reason         *cause.Reason
	seenAt         time.Time     // when the checker first saw this state
	lossProposedAt time.Time     // when the loss of the lease was last proposed
	probedAt       time.Time     // when the worker's process was last probed
	goneReason     *cause.Reason // why the worker's process is gone, if a probe has found that; nil otherwise
	// liveSince is when the checker first saw the stream that has now ended. It is zero if it has seen none.
	liveSince time.Time
	// whileLive is the lease before its stream ended, if that happened in the first TTL of the leadership.
	whileLive *trackedLease
	// seenInCurrentCheck is true if the running check has found the worker. Workers that it doesn't find were deleted.
	seenInCurrentCheck bool
}

// probeCandidate is a worker whose process all nodes should ping, to find out whether it is alive.
type probeCandidate struct {
	worker state.WorkerID
	member string // name of the process in gossip
	lease  *trackedLease
}

func newChecker(cfg Config, self state.NodeID, now time.Time, clusterTime state.Instant) *checker {
	return &checker{
		cfg: cfg, ownName: self, began: now, beganInCluster: clusterTime,
		lastHeartbeats: map[state.WorkerID]time.Time{}, lastBatches: map[state.NodeID]time.Time{},
		inherited: inheritance{nodes: map[state.NodeID]bool{}, clocks: map[state.WorkerID]clock{}},
		leases:    map[state.WorkerID]*trackedLease{}, suspectProposedAt: map[state.NodeID]time.Time{},
	}
}

// recordHeartbeatBatch records the heartbeats that a node has reported. It subtracts the age of each heartbeat from
// now. Otherwise, a heartbeat from before the end of a worker's stream would seem to come after it.
func (c *checker) recordHeartbeatBatch(node state.NodeID, batch Batch, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastBatches[node] = now
	for worker, age := range batch {
		if at := now.Add(-max(0, age)); at.After(c.lastHeartbeats[worker]) {
			c.lastHeartbeats[worker] = at
		}
	}
}

// lastBatchTime returns when a node sent its latest batch, or when the leadership started if that was later.
func (c *checker) lastBatchTime(node state.NodeID) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return laterTime(c.lastBatches[node], c.began)
}

// lastHeartbeat returns the time of a worker's latest heartbeat, or the zero time if there was none.
func (c *checker) lastHeartbeat(worker state.WorkerID) time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.lastHeartbeats[worker]
}

// checkLeases compares all leases with the heartbeats. It returns commands to propose, and workers to probe. If a
// command has no effect, a later check returns it again.
func (c *checker) checkLeases(
	now time.Time, workers iter.Seq[*state.Worker], gossip Gossip,
) (cmds []fsm.Command, suspects []probeCandidate) {
	// absentNodes records whether each node is absent, for the nodes checked so far.
	absentNodes := map[state.NodeID]bool{}
	checkNode := func(node state.NodeID) (isAbsent bool) {
		isAbsent, isChecked := absentNodes[node]
		if isChecked {
			return isAbsent
		}
		code, isAbsent := c.isAbsent(node, gossip.NodeState(node), now)
		absentNodes[node] = isAbsent
		if isAbsent && now.Sub(c.suspectProposedAt[node]) >= proposeRetryPause {
			c.suspectProposedAt[node] = now
			cmds = append(cmds, newSuspectSessionsCommand(node, code, ""))
		}
		return isAbsent
	}
	for w := range workers {
		lease := c.trackLease(w, now)
		if w.Lease.State == state.LeaseLost {
			continue
		}
		// The worker's two streams can lead to different nodes.
		if w.Steps.IsOpenAt(w.Steps.Node) {
			checkNode(w.Steps.Node)
		}
		if w.Lease.State == state.LeaseLive && checkNode(w.Lease.Node) {
			// The proposed command records that the worker's session has ended.
			continue
		}
		heardAt := c.lastHeartbeat(w.ID)
		if c.mayHaveOutlivedCompanion(w, heardAt, now, gossip) {
			lease.goneReason = nil
		} else if c.shouldProbe(w, lease, heardAt, now, gossip) {
			suspects = append(suspects, probeCandidate{w.ID, w.Member, lease})
		}
		loss, reason := c.leaseLossCause(lease, heardAt, now)
		if loss == cause.LeaseNone || now.Sub(lease.lossProposedAt) < proposeRetryPause {
			continue
		}
		lease.lossProposedAt = now
		cmds = append(cmds, newLoseLeaseCommand(w, loss, reason, now.Sub(c.silentSince(lease, heardAt))))
	}
	c.removeDeleted()
	// Otherwise, repeated probes of unreachable processes could use all slots.
	slices.SortStableFunc(suspects, func(a, b probeCandidate) int { return a.lease.probedAt.Compare(b.lease.probedAt) })
	return cmds, suspects
}

// trackLease returns the trackedLease of a worker. If the worker's lease has changed, it creates a new one.
func (c *checker) trackLease(w *state.Worker, now time.Time) *trackedLease {
	lease := c.leases[w.ID]
	if lease == nil || !lease.describes(&w.Lease) {
		earlier := lease
		lease = &trackedLease{
			worker: w.ID, state: w.Lease.State, epoch: w.Lease.Epoch, session: w.Lease.Session, stateSince: w.Lease.Since,
			node: w.Lease.Node, cause: w.Lease.Cause, reason: w.Lease.Because(), seenAt: now,
		}
		wasLive := earlier != nil && earlier.state == state.LeaseLive && earlier.session == lease.session
		if wasLive && lease.state == state.LeaseSuspect {
			lease.liveSince = earlier.seenAt
			if now.Sub(c.began) < c.cfg.TTL {
				lease.whileLive = earlier
			}
		}
		c.leases[w.ID] = lease
	}
	lease.seenInCurrentCheck = true
	return lease
}

// describes reports whether the lease is unchanged since t was created.
func (t *trackedLease) describes(lease *state.Lease) bool {
	return t.state == lease.State && t.epoch == lease.Epoch && t.session == lease.Session && t.stateSince == lease.Since
}

// removeDeleted forgets workers that no longer exist.
func (c *checker) removeDeleted() {
	for id, lease := range c.leases {
		if !lease.seenInCurrentCheck {
			delete(c.leases, id)
			c.mu.Lock()
			delete(c.lastHeartbeats, id)
			c.mu.Unlock()
			continue
		}
		lease.seenInCurrentCheck = false
	}
}

// shouldProbe reports whether to probe a worker's process. This is the case if its stream has ended, or if gossip
// reports it as dead and it sends no heartbeats.
func (c *checker) shouldProbe(w *state.Worker, lease *trackedLease, heardAt, now time.Time, gossip Gossip) bool {
	wasProbedRecently := !lease.probedAt.IsZero() && now.Sub(lease.probedAt) < probeRetryPause
	if w.Member == "" || lease.goneReason != nil || wasProbedRecently {
		return false
	}
	if lease.state != state.LeaseLive {
		return true
	}
	if now.Sub(laterTime(heardAt, lease.seenAt)) < c.cfg.Grace {
		return false
	}
	_, isGone := gossip.GoneFor(w.Member)
	return isGone
}

// mayHaveOutlivedCompanion reports whether gossip says that a worker's companion is gone, and the worker has been heard since.
// An earlier leader may have been the only one to hear it.
func (c *checker) mayHaveOutlivedCompanion(w *state.Worker, heardAt, now time.Time, gossip Gossip) bool {
	if !w.HasCompanion {
		return false
	}
	goneFor, isGone := gossip.GoneFor(w.Member)
	return isGone && laterTime(heardAt, c.began).After(now.Add(-goneFor))
}

// recordProbe records that a probe has found a process gone. It ignores the result if the lease has changed or a
// heartbeat has arrived since the probe started.
func (c *checker) recordProbe(r probeResult) {
	if r.finding != Gone || c.leases[r.worker] != r.lease || c.lastHeartbeat(r.worker).After(r.startedAt) {
		return
	}
	r.lease.goneReason = r.reason
}

func newLoseLeaseCommand(w *state.Worker, loss cause.Lease, reason cause.Reason, silence time.Duration) fsm.Command {
	c := &limpetv1.LoseLease{
		WorkerId: string(w.ID), Epoch: w.Lease.Epoch, Session: string(w.Lease.Session),
		Cause: limpetv1.LeaseCause(loss), Why: fsm.ReasonToProto(reason),
	}
	if w.Disk != "" {
		c.SilentMs = silence.Milliseconds()
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: c}}
}

func newSuspectSessionsCommand(node state.NodeID, code cause.Code, keepPrefix string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{SuspectSessions: &limpetv1.SuspectSessions{
		Node: string(node), KeepPrefix: keepPrefix, Why: fsm.ReasonToProto(cause.Because(code, string(node))),
	}}}
}

// leaseLossCause returns why a worker has lost its lease, with an explanation, or [cause.LeaseNone] if it hasn't.
// heardAt is the time of the worker's latest heartbeat.
func (c *checker) leaseLossCause(lease *trackedLease, heardAt, now time.Time) (loss cause.Lease, reason cause.Reason) {
	if lease.goneReason != nil && !heardAt.After(lease.probedAt) {
		earlierReason := cause.Because(cause.SilentNow)
		if lease.state != state.LeaseLive {
			earlierReason = lease.streamEndReason()
		}
		return cause.ProcessGone, lease.goneReason.From(earlierReason)
	}
	underEarlierLeaders := max(0, c.beganInCluster.Sub(lease.stateSince))
	hasNoStreamForLong := lease.state == state.LeaseSuspect && underEarlierLeaders+now.Sub(lease.seenAt) >= 2*c.cfg.TTL
	if hasNoStreamForLong && now.Sub(c.began) >= c.cfg.Grace {
		return cause.NoStream, cause.Because(cause.NoStreamFor, (2 * c.cfg.TTL).String())
	}
	silent := now.Sub(c.silentSince(lease, heardAt))
	if now.Sub(c.began) < c.cfg.TTL && !c.canContinueClock(lease, silent, now) {
		return cause.LeaseNone, reason
	}
	switch lease.state {
	case state.LeaseLive:
		if silent >= c.cfg.TTL {
			return cause.Silent, cause.Because(cause.SilentFor, c.cfg.TTL.String())
		}
	case state.LeaseSuspect:
		return c.leaseLossWithoutStream(lease, heardAt, silent, now)
	case state.LeaseLost:
	}
	return cause.LeaseNone, reason
}

// leaseLossWithoutStream does the same as leaseLossCause, for a worker without a stream. silent is the time since the
// worker's last heartbeat, or since its stream ended if that was later.
func (c *checker) leaseLossWithoutStream(
	lease *trackedLease, heardAt time.Time, silent time.Duration, now time.Time,
) (loss cause.Lease, reason cause.Reason) {
	ttl, grace := c.cfg.TTL, c.cfg.Grace
	// The first entries of a leader contain the streams that broke while there was none.
	brokeUnderThisLeader := lease.stateSince >= c.beganInCluster.Add(clockReportTime) && lease.streamEndReason().Code == cause.StreamBroke
	mayBeDueToElection := now.Sub(c.began) < ttl && !brokeUnderThisLeader
	switch {
	case lease.session == "" && silent >= ttl:
		return cause.Silent, cause.Because(cause.NeverAttached, ttl.String())
	case lease.session == "" || heardAt.After(lease.seenAt) || lease.cause == cause.NodeGone || mayBeDueToElection:
		if silent >= ttl {
			return cause.Silent, cause.Because(cause.SilentEverywhere, ttl.String()).From(lease.streamEndReason())
		}
	case now.Sub(lease.seenAt) >= grace:
		reason = cause.Because(cause.SilentSinceStream, grace.String())
		return cause.SilentAfterStream, reason.From(lease.streamEndReason())
	}
	return cause.LeaseNone, reason
}

// streamEndReason returns why the worker has no stream.
func (t *trackedLease) streamEndReason() cause.Reason {
	if t.reason == nil {
		return cause.StreamEnded.Because()
	}
	return *t.reason
}

// Gossip reports the state of nodes and workers. It can be wrong, so it never ends a lease on its own.
type Gossip interface {
	// NodeState returns the state of a node.
	NodeState(name state.NodeID) NodeState
	// GoneFor reports whether the process of a worker is dead or has left, and for how long this has been known. member is
	// its name in gossip.
	GoneFor(member string) (d time.Duration, isGone bool)
}

// NodeState is the state of a node according to gossip.
type NodeState uint8

// States of a node.
const (
	NodeUnknown NodeState = iota // gossip has never named the node
	NodeAlive
	NodeDead
	NodeLeft // the node announced that it leaves
)

const (
	// nodeSilenceTimeout is how long a node must have reported no heartbeats of its workers before the checker believes
	// gossip that the node is dead.
	nodeSilenceTimeout = 1500 * time.Millisecond
	// unknownNodeTimeout is how long a new leader waits for a node with worker sessions to appear in gossip. After
	// that, the sessions can end because the node isn't in the cluster.
	unknownNodeTimeout = 5 * time.Second
)

// isAbsent reports whether the sessions of a node have ended because the node is dead or has left, and returns the
// reason. reported is the node's state in gossip. A node counts as dead only if it also reports no heartbeats.
func (c *checker) isAbsent(node state.NodeID, reported NodeState, now time.Time) (code cause.Code, absent bool) {
	if node == c.ownName {
		return "", false
	}
	switch reported {
	case NodeAlive:
		return "", false
	case NodeLeft:
		return cause.NodeLeft, true
	case NodeDead:
		code = cause.NodeDead
	case NodeUnknown:
		if now.Sub(c.began) < unknownNodeTimeout {
			return "", false
		}
		code = cause.NodeNotInCluster
	}
	return code, c.isSilent(node, now)
}

// isSilent reports whether a node has reported no heartbeats for so long that it may be dead. A living node sends
// reports even if it has no workers.
func (c *checker) isSilent(node state.NodeID, now time.Time) bool {
	return now.Sub(c.lastBatchTime(node)) >= nodeSilenceTimeout
}

// isMissing reports whether another node has sent nothing to this new leader, like a previous leader that has died.
func (c *checker) isMissing(node state.NodeID, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return node != c.ownName && c.lastBatches[node].IsZero() && now.Sub(c.began) < unknownNodeTimeout
}
