package sim

import (
	"cmp"
	"maps"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file reports traffic at the ports of the stored class, as nodes do, and checks what the cluster makes of it. It sends no
// requests; the lab does that. The check follows the reports in the log, and doesn't read those that the state machine has stored.

const (
	trafficLease = 30 * time.Second
	// longestGrace is short enough for many keys to leave during one scenario.
	longestGrace = 3 * time.Second
	// firstSeedWithPorts is higher than all seeds of random scenarios in testdata/bug-seeds.txt, whose scripts must not change.
	firstSeedWithPorts = 60
)

func trafficPlans() []Named {
	const s = time.Second
	return []Named{{"traffic-during-drains", []Step{
		{At: s, For: 20 * s, Operation: UseLiveClass},
		{At: s, For: 20 * s, Operation: UsePorts},
		{At: 4 * s, For: 5 * s, Operation: Drain, Targets: []string{"w2"}, Amount: 3 * s},
		{At: 8 * s, For: 2 * s, Operation: CrashLeader},
		{At: 12 * s, For: s, Operation: WorkerHandOver, Targets: []string{"w3"}},
		{At: 15 * s, For: 3 * s, Operation: WorkerCrash, Targets: []string{"w1"}},
	}}, {"requests-hold-keys", []Step{{At: s, For: 30 * s, Operation: ProbePorts}}}}
}

// addPorts declares ports in a third of the scenarios with a stored class. Older builds would refuse the workers.
func (d randomizer) addPorts(p *Plan) {
	if p.storesClass() && p.Seed >= firstSeedWithPorts && p.OldLevel == 0 && d.chance(0.33) {
		p.Steps = append(p.Steps, Step{At: time.Second, For: p.Length - 2*time.Second, Operation: UsePorts})
	}
}

func (p *Plan) hasPorts() bool {
	return slices.ContainsFunc(p.Steps, func(s Step) bool { return s.Operation == UsePorts || s.Operation == ProbePorts })
}

// usePorts reports requests for bound keys for the given time. Some requests outlast their key, and some reports get lost.
func (w *world) usePorts(host string, length time.Duration) {
	for end := time.Now().Add(length); time.Now().Before(end) && sleep(w.ctx, w.drawDurationBetween(0, 1200*time.Millisecond)) == nil; {
		bound := boundKeys(w.observer.latest().view)
		if len(bound) == 0 {
			continue
		}
		b, node, grace := bound[w.randomIndex(len(bound))], w.anyNode(), w.drawDurationBetween(0, longestGrace)
		report := func(now limpetv1.KeyTraffic_State) { w.reportTraffic(host, node, b, now, grace) }
		w.background.Go(func() {
			for _, now := range []limpetv1.KeyTraffic_State{limpetv1.KeyTraffic_STATE_ACTIVE, limpetv1.KeyTraffic_STATE_QUIET} {
				if report(now); w.chance(0.2) {
					w.releaseStickyKey(host, b.ID.Key())
				}
				if sleep(w.ctx, w.drawDurationBetween(0, longestGrace)) != nil {
					return
				}
			}
			report(limpetv1.KeyTraffic_STATE_NONE)
		})
	}
}

func (w *world) reportTraffic(host, node string, b *state.Binding, now limpetv1.KeyTraffic_State, grace time.Duration) {
	w.proposeForOperator(host, history.OpReportTraffic, &limpetv1.Command{Kind: &limpetv1.Command_ReportTraffic{ReportTraffic: &limpetv1.ReportTraffic{
		Node: node, Keys: []*limpetv1.KeyTraffic{{TenantId: tenant, Space: keySpace, Key: b.ID.Key(), Fence: b.Fence, State: now, GraceMs: grace.Milliseconds()}},
	}}})
}

// probePorts fails the scenario if an open request lets a call reach the instance of a deleted key, or if a key is displaced while
// callers wait for its server. It needs one worker with room for one key.
func (w *world) probePorts(host string, length time.Duration) {
	const key = "site"
	// call returns the key's binding after a call has ended.
	call := func(key string) *state.Binding {
		_ = w.clients.waitForResult(w.ctx, host, w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key}))
		b, isBound := w.observer.latest().view.Binding(storedKeyID(key))
		if !isBound {
			w.fail("the key %s has no worker after its call, so the probe would test nothing", key)
			return &state.Binding{ID: storedKeyID(key)}
		}
		return b
	}
	if !w.registerForProbe(host, length) {
		return
	}
	old := call(key)
	w.reportTraffic(host, "n1", old, limpetv1.KeyTraffic_STATE_ACTIVE, longestGrace)
	w.deleteKey(host, key)
	b := call(key)
	if b.Since == old.Since {
		w.fail("a call has reached the instance that the key %s had before its deletion", key)
		return
	}

	w.reportTraffic(host, "n1", b, limpetv1.KeyTraffic_STATE_STARTING, longestGrace)
	w.background.Go(func() { call("other") })
	if sleep(w.ctx, roomPatience+2*time.Second) != nil {
		return
	}
	if now, isBound := w.observer.latest().view.Binding(b.ID); !isBound || now.End != 0 {
		w.fail("the key %s was displaced while callers waited for its server", key)
	}
	w.reportTraffic(host, "n1", b, limpetv1.KeyTraffic_STATE_NONE, 0)
}

// seenTraffic contains the reports that protect one instance.
type seenTraffic struct {
	byNode map[string]seenReport
	// mayLeaveSince is the earliest time from which the graces can count, or 0.
	mayLeaveSince state.Instant
}

type seenReport struct {
	isActive bool
	until    state.Instant
	grace    time.Duration
}

// checkTraffic fails the scenario if the log entry has closed a key in use, or has freed a key or deferred its calls while its
// requests were in their grace.
func (d *entryDiff) checkTraffic() {
	var reports []*limpetv1.ReportTraffic
	for _, c := range d.entry.Commands {
		if r := c.GetReportTraffic(); r != nil && !fsm.WasApplied(d.before, c) {
			reports = append(reports, r)
			if seen := d.previous.traffic[reportedKey(r)]; seen != nil {
				delete(seen.byNode, r.GetNode())
			}
		}
	}
	for _, id := range slices.Sorted(maps.Keys(d.previous.traffic)) {
		if !d.checkTrafficOf(id, d.previous.traffic[id]) {
			delete(d.previous.traffic, id)
		}
	}
	for _, r := range reports {
		d.noteReport(r)
	}
}

func reportedKey(r *limpetv1.ReportTraffic) state.KeyID {
	return state.NewKeyID(tenant, keySpace, r.GetKeys()[0].GetKey())
}

// noteReport remembers a report about a key that was open during the whole entry, on a worker that isn't draining.
func (d *entryDiff) noteReport(r *limpetv1.ReportTraffic) {
	id, k := reportedKey(r), r.GetKeys()[0]
	if seen := d.previous.traffic[id]; seen != nil {
		delete(seen.byNode, r.GetNode())
	}
	for _, v := range []state.View{d.before, d.view} {
		b, ok := v.Binding(id)
		if !ok || b.Fence != k.GetFence() || b.End != 0 || !d.keepsInstances(b) || v.MustWorker(b.Worker).Mode == state.ModeDraining {
			return
		}
	}
	if k.GetState() == limpetv1.KeyTraffic_STATE_NONE {
		return
	}
	if d.previous.traffic == nil {
		d.previous.traffic = map[state.KeyID]*seenTraffic{}
	}
	d.previous.traffic[id] = cmp.Or(d.previous.traffic[id], &seenTraffic{byNode: map[string]seenReport{}})
	d.previous.traffic[id].byNode[r.GetNode()] = seenReport{
		k.GetState() != limpetv1.KeyTraffic_STATE_QUIET, d.view.Now().Add(trafficLease), time.Duration(k.GetGraceMs()) * time.Millisecond,
	}
}

// keepsInstances reports whether the process that has got a binding has had a lease during the whole entry.
func (d *entryDiff) keepsInstances(b *state.Binding) bool {
	old, hadWorker := d.before.Worker(b.Worker)
	w, hasWorker := d.view.Worker(b.Worker)
	return hadWorker && hasWorker && old.Lease.State != state.LeaseLost && w.Lease.State != state.LeaseLost && old.Lease.Epoch == w.Lease.Epoch &&
		w.Process == b.Process && b.Era == d.view.Era()
}

// checkTrafficOf checks one key. It returns false if no report protects the key any more.
func (d *entryDiff) checkTrafficOf(id state.KeyID, seen *seenTraffic) bool {
	old, wasBound := d.before.Binding(id)
	b, isBound := d.view.Binding(id)
	if isBound = isBound && wasBound && b.Since == old.Since; !wasBound || d.refusedKeys[id] || !d.keepsInstances(old) || (isBound && b.Fence != old.Fence) {
		return false
	}
	now, w := d.view.Now(), d.view.MustWorker(old.Worker)
	if mayLeave := !isBound || b.End != 0 || w.Mode == state.ModeDraining; mayLeave && seen.mayLeaveSince == 0 {
		seen.mayLeaveSince = now
	}
	isPastIdleTime := old.IdleSince != 0 && now >= old.IdleSince.Add(cmp.Or(keyOptionsOf(d.view, w.ID).idle, keyTTL))
	for _, node := range slices.Sorted(maps.Keys(seen.byNode)) {
		r := seen.byNode[node]
		if old.End == 0 && isBound && r.isActive && now < r.until && (b.End == state.KeyIdle || b.End == state.KeyEvicted) && seen.mayLeaveSince == now {
			d.observer.fail("entry %d: the key %s leaves as %s, although %s has active traffic", d.index, id.Name(), b.End, node)
		}
		if w.DrainBy != 0 {
			r.grace = min(r.grace, w.DrainBy.Sub(seen.mayLeaveSince)/2)
		}
		switch isGraceOver := seen.mayLeaveSince != 0 && now >= seen.mayLeaveSince.Add(r.grace); {
		case isGraceOver || now >= r.until || (!r.isActive && isPastIdleTime):
			delete(seen.byNode, node)
		case !isBound || b.FreeRun != "":
			d.observer.fail("entry %d: the key %s is freed %v into the grace of %v at %s", d.index, id.Name(), now.Sub(seen.mayLeaveSince), r.grace, node)
		case d.view.Has(feature.CallsInGrace) && b.End != state.KeyMoved && !b.HasFailedLoad && !b.IsRetired && d.view.OldestKeyRun(id, state.KeyDeferred) != nil:
			d.observer.fail("entry %d: the key %s defers a call, for which the open request at %s may wait", d.index, id.Name(), node)
		}
	}
	return isBound && len(seen.byNode) > 0
}

// awaitsRequests reports whether a closing key still runs calls for its open requests.
func awaitsRequests(v state.View, b *state.Binding) bool { return b.End != 0 && v.AdmitsRunsInGrace(b) }

// trafficDeadline returns the time by which a binding must have stopped waiting for traffic, or 0.
func trafficDeadline(v state.View, b *state.Binding) (end state.Instant) {
	if b.Traffic == nil {
		return 0
	}
	for _, n := range b.Traffic.Nodes {
		end = min(cmp.Or(end, n.Until), n.Until)
	}
	if b.Phase == state.BindingFinishing && v.OldestKeyRun(b.ID, state.KeyStaying) == nil {
		return min(end, b.LeavingSince.Add(longestGrace))
	}
	return end
}
