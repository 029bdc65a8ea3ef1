package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file judges when leases end, by the true times of heartbeats, elections and outages.

const (
	// longOutage is a time without a leader after which workers must get a whole TTL to return.
	longOutage = 7 * time.Second
	// reportTime is the time that a heartbeat needs from its node to the leader, and from there to all nodes.
	reportTime = 1500 * time.Millisecond
)

// leaseHistory contains the observer's facts about leases. The observer's lock protects it.
type leaseHistory struct {
	heartbeats map[[2]string]time.Duration // {node, worker} -> time of the latest heartbeat
	nodeSeenAt map[string]time.Duration    // node -> latest time at which it was seen running
	startedAt  map[string]time.Duration    // node -> start of its latest process
	ledAt      time.Duration               // latest time at which a leader was seen
	// outageAt is the latest time at which no node was running, or at which there had been no leader for longOutage.
	// listeningSince is the start of the first term after it.
	outageAt, listeningSince time.Duration
	// sharesHeartbeats is true if no fault of the plan keeps running nodes from reporting heartbeats.
	sharesHeartbeats bool
}

func newLeaseHistory() leaseHistory {
	return leaseHistory{heartbeats: map[[2]string]time.Duration{}, nodeSeenAt: map[string]time.Duration{}, startedAt: map[string]time.Duration{}}
}

// onlyStopsProcesses reports whether the networks and disks of the nodes work during the whole plan.
func (p *Plan) onlyStopsProcesses() bool {
	return !slices.ContainsFunc(p.Steps, func(s Step) bool {
		return !isCall(s.Operation) && !slices.Contains([]Operation{TransferLeader, CrashLeader, CrashAll, Crash, WorkerCrash, WorkerFreeze}, s.Operation)
	})
}

// recordHeartbeat records that a node received a heartbeat of a worker.
func (t *observer) recordHeartbeat(node, worker string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.heartbeats[[2]string{node, worker}] = t.rec.Since(time.Now())
}

// lastSignOfLife returns the time of a worker's latest heartbeat, or of the latest change of its lease if that was later.
func (t *observer) lastSignOfLife(worker state.WorkerID) time.Duration {
	latest := t.leaseChanges[string(worker)]
	for node := range t.startedAt {
		latest = max(latest, t.heartbeats[[2]string{node, string(worker)}])
	}
	return latest
}

// checkSilentWorkers notes which nodes run and lead. It fails the scenario if a worker keeps its lease although it has been
// silent for much longer than a TTL, however many leaders there have been.
func (w *world) checkSilentWorkers(v state.View, now time.Duration) {
	w.mu.Lock()
	running := maps.Clone(w.processes)
	w.mu.Unlock()
	maps.DeleteFunc(running, func(_ string, p *nodeProcess) bool { return p == nil })
	t := w.observer
	t.mu.Lock()
	defer t.mu.Unlock()
	for name, p := range running {
		t.nodeSeenAt[name] = now
		if p.node.Leading() {
			t.ledAt, t.listeningSince = now, max(t.listeningSince, t.outageAt+1) // its term may have begun during the outage
		}
	}
	if len(running) == 0 || now-t.ledAt > longOutage {
		t.outageAt = now
	}
	keepsMajority := !slices.ContainsFunc(w.plan.Steps, func(s Step) bool { return s.Operation == Crash || s.Operation == CrashAll })
	if !t.sharesHeartbeats || !keepsMajority || w.plan.OldLevel != 0 {
		return
	}
	for worker := range v.Workers() {
		if silent := now - t.lastSignOfLife(worker.ID); worker.Lease.State != state.LeaseLost && silent > 2*t.lease.TTL+longOutage {
			t.fail("worker %s still has its lease after %v without a heartbeat", worker.ID, silent)
		}
	}
}

// recordLossDeadlines records deadlines for a lease that ended because of missing heartbeats. Such a lease may end only after
// the TTL without a heartbeat, or after the shorter grace time if the worker's stream has ended. Leaders must have listened
// for this time since the last outage. Below level 9, each leader must listen for the TTL itself. If the worker has had no
// stream for twice the TTL, a leader only waits for the grace time.
func (d *entryDiff) recordLossDeadlines(old, w *state.Worker) {
	t, why := d.observer, w.Lease.Cause
	if !why.MissedHeartbeats() {
		return
	}
	require := func(what string, since, limit time.Duration) {
		d.recordDeadline(history.Event{
			Kind: history.DeadlineExpired, Worker: string(w.ID), Cause: "the loss of a lease " + what + " (" + why.String() + ")",
			Detail: say.Lease(w.Lease.Because()), Since: since, Limit: limit, Due: d.lossDue(w),
		})
	}
	silence := t.lease.TTL
	if why == cause.SilentAfterStream {
		silence = t.lease.Grace
	}
	switch {
	case why == cause.NoStream:
		require("after an election", t.termStarts[d.term], t.lease.Grace)
		require("without a stream", t.timesByInstant[old.Lease.Since], 2*t.lease.TTL) // since 0 if it is from before a restore
		return
	case !d.view.Has(feature.ContinuedLeaseClocks) || t.listeningSince == t.termStarts[d.term]:
		require("after an election", t.termStarts[d.term], t.lease.TTL)
	default:
		require("after an outage", t.listeningSince, silence)
	}
	if t.slowUntil > d.at-3*t.lease.TTL {
		return
	}
	for node, startedAt := range t.startedAt {
		heard, ok := t.heartbeats[[2]string{node, string(w.ID)}]
		// The leader may have decided before it got the newest heartbeat, and a node may have died before it reported one.
		isKnown := node == d.proposer || (t.sharesHeartbeats && t.nodeSeenAt[node] > heard+reportTime)
		if ok && isKnown && heard >= startedAt && heard <= d.at-time.Second {
			require("by silence", heard, silence)
		}
	}
}

// lossDue returns the time by which a leader must have ended the lease of a silent worker, even if it could not continue the
// clocks of the previous one. A leader may start its duties again without an election, for example before the level rises.
func (d *entryDiff) lossDue(w *state.Worker) time.Duration {
	changedAt, began, ttl := d.observer.leaseChanges[string(w.ID)], d.observer.dutiesStart, d.observer.lease.TTL
	if w.Lease.Cause == cause.NoStream {
		return max(changedAt, began) + 2*ttl
	}
	if w.Lease.Cause == cause.SilentAfterStream {
		return max(changedAt+d.observer.lease.Grace, began+ttl)
	}
	return max(d.observer.lastSignOfLife(w.ID), began) + ttl
}

// checkCallsOfLostWorkers fails the scenario if a call of a stored class waits for a lost worker, without a policy that says so.
func (w *world) checkCallsOfLostWorkers(v state.View) {
	if w.plan.OldLevel != 0 {
		return
	}
	for r := range v.Runs(false) {
		pin, isPinned := v.Pin(r.ID)
		if !isPinned || !r.UsesKey() || !v.MustVersion(r.Version).Stored || v.ChosenOnLost(r) != 0 {
			continue
		}
		if home, ok := v.Worker(pin.Worker); ok && home.Lease.State == state.LeaseLost && v.MustTaskRun(r.Tasks[0]).Status == state.Queued {
			w.fail("the call %s of the stored key %s waits for the lost worker %s", r.ID, r.Sticky.ID.Name(), home.ID)
		}
	}
}
