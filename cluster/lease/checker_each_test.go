package lease

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Several nodes can report the same worker, in any order. The latest heartbeat counts.
func TestOlderHeartbeatIsIgnored(t *testing.T) {
	now := time.Unix(1e9, 0)
	checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
	checker.recordHeartbeatBatch("node-1", Batch{"w": time.Second}, now)
	checker.recordHeartbeatBatch("node-2", Batch{"w": 10 * time.Second}, now)
	if got := now.Sub(checker.lastHeartbeat("w")); got != time.Second {
		t.Errorf("leader: got a heartbeat %v ago, want 1s", got)
	}
	var h Heartbeats
	h.Record("w", now)
	h.Record("w", now.Add(-10*time.Second)) // a batch that couldn't be reported is added again
	if got := h.takeAll()["w"]; !got.Equal(now) {
		t.Errorf("node: got a heartbeat %v ago, want 0s", now.Sub(got))
	}
}

// Two changes of a lease can have the same time. Each change must restart the lease's timeouts.
func TestAnyChangeOfLeaseRestartsTimeouts(t *testing.T) {
	for name, change := range map[string]func(l *state.Lease){
		"state":   func(l *state.Lease) { l.State = state.LeaseSuspect },
		"epoch":   func(l *state.Lease) { l.Epoch++ },
		"session": func(l *state.Lease) { l.Session = "t" },
		"moment":  func(l *state.Lease) { l.Since++ },
	} {
		now := time.Unix(1e9, 0)
		checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
		w := &state.Worker{ID: "w", Lease: state.Lease{State: state.LeaseLive, Epoch: 1, Session: "s", Node: "node-1", Since: 1}}
		checker.trackLease(w, now)
		if t2 := checker.trackLease(w, now.Add(time.Second)); !t2.seenAt.Equal(now) {
			t.Errorf("the timeout restarted without a change")
		}
		change(&w.Lease)
		if t2 := checker.trackLease(w, now.Add(time.Minute)); !t2.seenAt.Equal(now.Add(time.Minute)) {
			t.Errorf("the timeout didn't restart after a change of the %s", name)
		}
	}
}

// A single check must handle all workers, even if it ends the leases of some, and must forget deleted workers.
func TestCheckHandlesEachWorker(t *testing.T) {
	b := newSimulation()
	b.gossip = NodeLeft
	worker := func(i int, in state.LeaseState, node state.NodeID) *state.Worker {
		return &state.Worker{ID: clustertest.WorkerID(i), Lease: state.Lease{State: in, Epoch: 1, Session: "s", Node: node}}
	}
	all := []*state.Worker{worker(1, state.LeaseLost, "node-2"), worker(2, state.LeaseLive, "node-2"), worker(3, state.LeaseLive, "node-1"), worker(4, state.LeaseLive, "node-1")}
	b.checker.checkLeases(b.began, slices.Values(all), fixedGossip(NodeAlive))
	cmds, _ := b.checker.checkLeases(b.began.Add(ttl), slices.Values(all), b)
	if len(cmds) != 3 || cmds[0].GetSuspectSessions().GetNode() != "node-2" || cmds[1].GetLoseLease().GetWorkerId() != string(all[2].ID) || cmds[2].GetLoseLease().GetWorkerId() != string(all[3].ID) {
		t.Errorf("got commands %v, want the sessions of node-2 and the two silent workers of node-1", cmds)
	}
	b.checker.checkLeases(b.began.Add(ttl), slices.Values(all[:0]), b)
	if len(b.checker.leases) != 0 {
		t.Errorf("got %d leases of deleted workers, want 0", len(b.checker.leases))
	}
}

// If a heartbeat arrives after a probe found the process gone, the worker is alive and must keep its lease. The lease
// can still exist then, because the command that ends it may have been lost.
func TestHeartbeatOutweighsProbe(t *testing.T) {
	now := time.Unix(1e9, 0)
	checker := newChecker(Config{TTL: ttl, Grace: grace}, "node-1", now, 0)
	w := &state.Worker{ID: "w", Lease: state.Lease{State: state.LeaseLive, Epoch: 1, Session: "s", Node: "node-1"}}
	lease := checker.trackLease(w, now)
	lease.probedAt = now.Add(time.Second)
	nobody := cause.Because(cause.ProcessAnswersNobody, "3")
	checker.recordProbe(probeResult{"w", lease, lease.probedAt, Gone, &nobody})
	if why, _ := checker.leaseLossCause(lease, checker.lastHeartbeat("w"), now.Add(2*time.Second)); why != cause.ProcessGone {
		t.Errorf("before the heartbeat: got cause %d, want %d", why, cause.ProcessGone)
	}
	checker.recordHeartbeatBatch("node-1", Batch{"w": 0}, now.Add(3*time.Second))
	if why, _ := checker.leaseLossCause(lease, checker.lastHeartbeat("w"), now.Add(4*time.Second)); why != cause.LeaseNone {
		t.Errorf("after the heartbeat: got cause %d, want none", why)
	}
}
