package lease

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The clock of a lease is the time for which leaders have listened for its worker in vain. If each leader began at zero,
// frequent elections would keep the lease of a dead worker for ever. So from level 9 on, a new leader continues the clocks.
//
//	old leader --its clocks, twice a second--> a Copy on each node --+
//	                                                                 +--clock report--> new leader
//	workers ----------heartbeats----------> Heartbeats on each node -+
//
// This file has the rules, and copy.go the messages. The heartbeats are part of the clock report because the latest ones are in
// no copy yet.
//
// # Invariants
//
//   - Clocks count cluster time, so they stand still while there is no leader.
//   - In doubt, a clock begins with the leadership. This is the case without a recent copy, as after a restart of all nodes
//     or a long time without a majority, when workers need time to return. It is also the case if the lease has changed
//     since the copy. If copies differ, the shortest silence counts.
//   - A continued clock ends no lease before the nodes have had time for their clock report, and no live lease before the
//     worker's own node has reported a copy.
//   - A node that has died may have been the only one to know a heartbeat. So its workers count as heard at its death.
//     While the leader is new, this adds at most usualSilence, or a third of a longer TTL. So a worker that has missed no
//     heartbeat gets a whole TTL, but a frozen worker doesn't get a second lease.
//   - Heartbeats can also go to another node than the stream. So unless all nodes have reported a copy, every worker gets
//     up to usualSilence more, in which it can send its next heartbeat.

const (
	// maxCopyAge limits the real time between the last update of a copy and its clock report.
	maxCopyAge = 5 * time.Second
	// maxCopyLag limits the cluster time between a copy and the start of the next leadership. Heartbeats that the old leader
	// has received in this time may be lost with it.
	maxCopyLag = 2 * time.Second
	// clockReportTime is how long a new leader waits for the clock reports of the nodes.
	clockReportTime = nodeSilenceTimeout
	// usualSilence is the age that a healthy worker's latest heartbeat can have in a copy. SDKs send one every four seconds.
	usualSilence = 5 * time.Second
)

// clock says since when a worker counts as silent. It applies only to the lease that last changed at leaseSince.
type clock struct{ leaseSince, silentSince state.Instant }

// clocks contains the clocks of all workers that had a lease at the time readAt.
type clocks struct {
	readAt   state.Instant
	byWorker map[state.WorkerID]clock
}

// inheritance contains the clock reports that a leader has received.
type inheritance struct {
	nodes  map[state.NodeID]bool // the nodes that have reported a recent copy, and so have not just restarted
	clocks map[state.WorkerID]clock
	// withoutLeader is the time between the end of the previous leadership and the start of this one.
	withoutLeader time.Duration
}

// recordClockReport records the recent heartbeats of a node, and adopts its copy of the clocks unless that is too old.
func (c *checker) recordClockReport(node state.NodeID, answer *limpetv1.LeaseClocksAnswer, now time.Time) {
	c.recordHeartbeatBatch(node, ReadBatch(answer.GetHeartbeats()), now)
	c.mu.Lock()
	defer c.mu.Unlock()
	age := time.Duration(answer.GetCopyAgeMillis()) * time.Millisecond
	lag := c.beganInCluster.Sub(state.Instant(answer.GetCopy().GetReadAt()))
	if answer.GetCopy() == nil || age > maxCopyAge || lag > maxCopyLag {
		return
	}
	c.inherited.nodes[node] = true
	c.inherited.withoutLeader = max(c.inherited.withoutLeader, age-now.Sub(c.began)-max(0, lag))
	for _, sent := range answer.GetCopy().GetClocks() {
		id, next := readClock(sent)
		// A leader that has just restarted continues from the last entry, so its cluster time can be earlier than the copy's.
		next.silentSince = next.silentSince.Add(min(0, lag))
		if known, ok := c.inherited.clocks[id]; ok {
			next = clock{max(known.leaseSince, next.leaseSince), max(known.silentSince, next.silentSince)}
		}
		c.inherited.clocks[id] = next
	}
}

// canContinueClock reports whether a new leader knows enough to end a lease because its worker has been silent for the
// given time.
func (c *checker) canContinueClock(lease *trackedLease, silent time.Duration, now time.Time) bool {
	if c.timeUntilSilenceCounts(now) > 0 {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	mayLackHeartbeats := len(c.inherited.nodes) < c.nodeCount && now.Sub(c.began) < usualSilence
	if mayLackHeartbeats && silent < c.cfg.TTL+usualSilence {
		return false
	}
	return lease.state != state.LeaseLive || c.inherited.nodes[lease.node]
}

// timeUntilSilenceCounts returns how long silent workers will still keep their leases because the leadership is new.
func (c *checker) timeUntilSilenceCounts(now time.Time) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	wait := c.cfg.TTL
	if len(c.inherited.clocks) > 0 {
		wait = min(wait, clockReportTime)
	}
	return max(0, wait-now.Sub(c.began))
}

// silentSince returns since when the worker of a lease counts as silent. heardAt is the time of its latest heartbeat. A result
// before the start of the leadership leaves out the time without a leader.
func (c *checker) silentSince(lease *trackedLease, heardAt time.Time) time.Time {
	c.mu.Lock()
	inherited, hasClock := c.inherited.clocks[lease.worker]
	withoutLeader := c.inherited.withoutLeader
	c.mu.Unlock()
	since := lease.seenAt
	switch {
	case hasClock && inherited.leaseSince == lease.stateSince:
		since = c.began.Add(inherited.silentSince.Sub(c.beganInCluster))
	case lease.cause == cause.NodeGone:
		// The node's death was noticed late. The worker has had no node since the node sent its last report.
		since = earlierTime(since, laterTime(c.lastBatchTime(lease.node), lease.liveSince))
	}
	if hasClock && lease.whileLive != nil {
		since = earlierTime(since, c.silentSince(lease.whileLive, heardAt).Add(max(usualSilence, c.cfg.TTL/3)))
	}
	if heardAt.Before(c.began) {
		heardAt = earlierTime(heardAt.Add(withoutLeader), c.began)
	}
	return laterTime(since, heardAt)
}

// readClocks returns the clocks of the leases that the last check has seen.
func (c *checker) readClocks(now time.Time) clocks {
	inCluster := func(t time.Time) state.Instant { return c.beganInCluster.Add(t.Sub(c.began)) }
	out := clocks{readAt: inCluster(now), byWorker: make(map[state.WorkerID]clock, len(c.leases))}
	for id, lease := range c.leases {
		if lease.state != state.LeaseLost {
			out.byWorker[id] = clock{lease.stateSince, inCluster(c.silentSince(lease, c.lastHeartbeat(id)))}
		}
	}
	return out
}

func laterTime(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func earlierTime(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}
