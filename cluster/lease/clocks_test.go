package lease

import (
	"maps"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// copyClocks returns a copy of the leader's clocks as they are now.
func (b *simulation) copyClocks() *Copy {
	c := &Copy{}
	c.update(0, b.checker.readClocks(b.now()).encodeChanges(clocks{}), b.now())
	return c
}

// reportClocks gives the leader the copy of a node, and the worker's heartbeats at these times.
func (b *simulation) reportClocks(node state.NodeID, c *Copy, heartbeats ...time.Duration) {
	var h Heartbeats
	for _, at := range heartbeats {
		h.Record("w", b.began.Add(at))
	}
	b.checker.recordClockReport(node, c.Answer(&limpetv1.LeaseClocksRequest{}, &h, b.now()), b.now())
}

// continueAt is like electLeaderAt, but the new leader gets a copy of the clocks from the given node.
func (b *simulation) continueAt(at, pause time.Duration, from state.NodeID) {
	b.advanceTo(at)
	c := b.copyClocks()
	b.electLeaderAt(at, pause)
	b.reportClocks(from, c)
}

// In each story, the worker has a stream to node-2, and its last regular heartbeat comes at 20 s.
func TestNewLeadersContinueTheClockOfALease(t *testing.T) {
	const s = time.Second
	endStream := func(b *simulation, why cause.Code) { b.setLease(state.LeaseSuspect, new(cause.Because(why))) }
	continueWithoutANodeAt := func(b *simulation, at time.Duration) {
		b.continueAt(at, 0, "node-2")
		b.checker.nodeCount = 2
	}
	nodeDiesWithLeaderAt := func(b *simulation, at time.Duration) {
		b.continueAt(at, 0, "node-3")
		b.nodeSilent, b.gossip = true, NodeDead
	}
	for _, c := range []struct {
		name  string
		story func(b *simulation)
		at    time.Duration
	}{
		{"one election", func(b *simulation) { b.continueAt(26*s, 0, "node-2") }, 35 * s},
		{"leaders that last a second", func(b *simulation) {
			for at := 21 * s; at < 33*s; at += s {
				b.continueAt(at, 0, "node-2")
			}
		}, 35 * s},
		{"the time without a leader doesn't count", func(b *simulation) { b.continueAt(26*s, maxCopyAge, "node-2") }, 35*s + maxCopyAge},
		{"a longer outage restarts the clock", func(b *simulation) { b.continueAt(26*s, 6*s, "node-2") }, 32*s + ttl},
		{"nodes that have restarted have no copy", func(b *simulation) {
			b.electLeaderAt(26*s, 0)
			b.reportClocks("node-2", &Copy{})
		}, 26*s + ttl},
		{"the leader waits for the clock reports", func(b *simulation) { b.continueAt(34*s, 0, "node-2") }, 34*s + clockReportTime},
		{"the worker's node makes no clock report", func(b *simulation) { b.continueAt(26*s, 0, "node-3") }, 26*s + ttl},
		{"a heartbeat that is in no copy", func(b *simulation) {
			b.continueAt(26*s, 2*s, "node-2")
			b.reportClocks("node-3", &Copy{}, 25*s)
		}, 25*s + 2*s + ttl},
		{"a heartbeat during the election", func(b *simulation) {
			b.continueAt(26*s, 2*s, "node-2")
			b.reportClocks("node-3", &Copy{}, 27*s)
		}, 28*s + ttl},
		{"a copy that has missed updates", func(b *simulation) {
			old := b.copyClocks()
			b.electLeaderAt(23*s, 0)
			b.reportClocks("node-2", old)
		}, 23*s + ttl},
		{"an older copy arrives last", func(b *simulation) {
			old := b.copyClocks()
			b.advanceTo(21 * s)
			b.recordHeartbeat(0)
			b.continueAt(22*s, 0, "node-3")
			b.reportClocks("node-2", old)
		}, 21*s + ttl},
		{"a new stream since the copy", func(b *simulation) {
			b.advanceTo(30 * s)
			old := b.copyClocks()
			b.attach("t")
			b.electLeaderAt(31*s, 0)
			b.reportClocks("node-2", old)
		}, 31*s + ttl},
		{"the new leader's cluster time is behind the copy", func(b *simulation) {
			b.advanceTo(26 * s)
			old := b.copyClocks()
			b.withoutLeader = 10 * s
			b.electLeaderAt(26*s, 0)
			b.reportClocks("node-2", old)
		}, 35 * s},
		{"a punctual worker counts as heard at its node's death", func(b *simulation) { nodeDiesWithLeaderAt(b, 24*s) }, 24*s + ttl},
		{"an overdue worker gets no second lease at its node's death", func(b *simulation) { nodeDiesWithLeaderAt(b, 34*s) }, 40 * s},
		{"the node's death counts once", func(b *simulation) {
			nodeDiesWithLeaderAt(b, 26*s)
			b.continueAt(32*s, 0, "node-3")
		}, 40 * s},
		{"a stream that breaks under the new leader gets the grace time", func(b *simulation) {
			b.continueAt(21*s, 0, "node-2")
			b.advanceTo(23 * s)
			endStream(b, cause.StreamBroke)
		}, 23*s + grace},
		{"a stream that broke during the election gets the TTL", func(b *simulation) {
			b.continueAt(21*s, 0, "node-2")
			endStream(b, cause.StreamBroke)
		}, 21*s + ttl},
		{"the worker's node has restarted", func(b *simulation) {
			b.continueAt(34*s, 0, "node-3")
			b.reportClocks("node-2", &Copy{})
		}, 34*s + ttl},
		{"another node may have died with a heartbeat", func(b *simulation) { continueWithoutANodeAt(b, 34*s) }, 34*s + usualSilence},
		{"nodes that keep dying add that time once", func(b *simulation) {
			continueWithoutANodeAt(b, 34*s)
			continueWithoutANodeAt(b, 37*s)
		}, 35*s + usualSilence},
		{"only the dead leader knew that the worker has outlived its companion", func(b *simulation) {
			b.joinGossip(Gone)
			b.worker.HasCompanion, b.processGone, b.processGoneAt = true, true, 5*s
			nodeDiesWithLeaderAt(b, 21*s)
		}, 21*s + ttl},
		{"a stream that its node ends gets the leader's first TTL", func(b *simulation) {
			b.continueAt(21*s, 0, "node-2")
			b.advanceTo(23 * s)
			endStream(b, cause.StreamEndedBy)
		}, 21*s + ttl},
		{"a stream that broke under the old leader gets the TTL", func(b *simulation) {
			endStream(b, cause.StreamBroke)
			b.continueAt(23*s, 0, "node-2")
		}, 35 * s},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newSimulation()
			b.sendHeartbeatsUntil(20 * s)
			c.story(b)
			b.expectLossAt(t, c.at)
		})
	}
}

func (b *simulation) expectLossAt(t *testing.T, at time.Duration) {
	t.Helper()
	if b.advanceTo(at + justBefore); b.worker.Lease.State == state.LeaseLost {
		t.Fatalf("the lease has ended before %v: %v", at, b.reason)
	}
	if b.advanceTo(at); b.worker.Lease.State != state.LeaseLost {
		t.Fatalf("the lease has not ended at %v", at)
	}
}

func TestSilenceOfACompanionCountsUnlessItsWorkerHasOutlivedIt(t *testing.T) {
	const lastHeartbeat = 20 * time.Second
	for goneAt, want := range map[time.Duration]time.Duration{lastHeartbeat + 1: lastHeartbeat + grace, lastHeartbeat - 1: lastHeartbeat + ttl} {
		b := newSimulation()
		b.joinGossip(Gone)
		b.worker.HasCompanion = true
		b.sendHeartbeatsUntil(lastHeartbeat)
		b.processGone, b.processGoneAt = true, goneAt
		b.expectLossAt(t, want)
	}
}

func TestCopyAppliesOnlyChangesOfItsOwnClocks(t *testing.T) {
	first := clocks{1, map[state.WorkerID]clock{"same": {1, 1}, "heard": {1, 1}, "lost": {1, 1}}}
	second := clocks{2, map[state.WorkerID]clock{"same": {1, 1}, "heard": {1, 2}, "new": {2, 2}}}
	changes := second.encodeChanges(first)
	if got := len(changes.GetClocks()); got != 3 {
		t.Errorf("got %d changes, want 3", got)
	}
	var c Copy
	if c.update(first.readAt, changes, time.Time{}) {
		t.Error("an empty copy has accepted changes")
	}
	c.update(0, first.encodeChanges(clocks{}), time.Time{})
	if !c.update(first.readAt, changes, time.Time{}) || !maps.Equal(c.clocks.byWorker, second.byWorker) {
		t.Errorf("after the changes: got %v, want %v", c.clocks, second)
	}
	if !c.update(0, first.encodeChanges(clocks{}), time.Time{}) || !maps.Equal(c.clocks.byWorker, first.byWorker) {
		t.Errorf("after a replacement: got %v, want %v", c.clocks, first)
	}
}

func TestNodeRemembersReportedHeartbeatsForAWhile(t *testing.T) {
	var h Heartbeats
	now := time.Now()
	h.Record("recent", now.Add(-time.Second))
	h.Record("old", now.Add(-keepHeartbeatsFor-time.Second))
	h.takeAll()
	if got := h.recent(now); !maps.Equal(got, Batch{"recent": time.Second}) {
		t.Errorf("got %v, want only the recent heartbeat", got)
	}
}
