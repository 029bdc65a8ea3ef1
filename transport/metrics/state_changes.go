package metrics

import (
	"context"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// observeInterval is how often the replicated state is checked for changes.
	observeInterval = time.Second
	// checksPerMethodSearch is the number of these checks after which new methods of classes get their series.
	checksPerMethodSearch = 10
	// invariantCheckBatch is how many task runs each check searches for broken invariants. This takes about a
	// millisecond.
	invariantCheckBatch = 2000
	// maxChangeAge is the age above which a change is not counted. A node that was frozen or cut off applies old changes
	// when it returns. The other nodes have counted them in time, and alerts must not fire for them again.
	maxChangeAge = time.Minute
	// dropWarningInterval is the shortest time between two warnings about the dropped events of a tenant.
	dropWarningInterval = 10 * time.Minute
)

// unobservedLossCause is the label for lost leases whose cause is unknown, because they were renewed before the next
// check of the state.
const unobservedLossCause = "UNSEEN"

// stateObserver counts changes in the replicated state. It compares the state with an earlier one at regular intervals,
// so the processing of commands doesn't become slower.
type stateObserver struct {
	leaseChanges      *prometheus.CounterVec
	workerLosses      *prometheus.CounterVec
	invariantBreaches *prometheus.CounterVec
	droppedEvents     prometheus.Counter
	lastDrops         map[state.TenantID]knownDrops
	lastLeases        map[state.WorkerID]knownLease
	comparisonCount   int
	lastSeq           state.Seq
	lastEra           int64
	invariantCursor   state.BreachCursor
	invariantRound    invariantRound
}

// invariantRound lets the search for broken invariants rest after it has covered a state that doesn't change, for example
// while all durable tasks sleep.
type invariantRound struct {
	stamp  state.Stamp // identifies the state
	checks int         // number of checks of this state since the last one that found a breach
}

// takeCheck reports whether the state needs another check, and counts this check.
func (r *invariantRound) takeCheck(stamp state.Stamp, counts state.Counts) bool {
	if stamp != r.stamp {
		*r = invariantRound{stamp: stamp}
	}
	// Add two checks for the partial batches at the end of the list and at the end of the round.
	if r.checks >= (counts.TaskRuns+counts.Workers)/invariantCheckBatch+2 {
		return false
	}
	r.checks++
	return true
}

// knownLease is the state of a worker's lease when the stateObserver last looked at it.
type knownLease struct {
	epoch          int64
	state          state.LeaseState
	since          state.Instant
	lastComparison int // the value of comparisonCount when the worker was last seen; older entries are deleted
}

func (m *Metrics) newStateObserver() *stateObserver {
	f := &stateObserver{
		leaseChanges:      m.newCounterVec("limpet_lease_changes_total", "Worker leases that became live, suspect or lost, by cause.", "cause", "lease"),
		workerLosses:      m.newCounterVec("limpet_workers_lost_total", "Workers that lost their lease without having stopped or drained, by cause.", "cause"),
		droppedEvents:     m.newCounterVec("limpet_scoped_events_dropped_total", "Events with a scope that were dropped for lack of room. Durable tasks can't look back for them.").WithLabelValues(),
		invariantBreaches: m.newCounterVec("limpet_invariant_breaches_total", "Broken invariants that this node found in its own state. Each is a bug.", "invariant"),
	}
	for c := cause.Registered; c <= cause.DrainDeadline; c++ {
		f.leaseChanges.WithLabelValues(c.String(), state.LeaseSuspect.String())
		f.leaseChanges.WithLabelValues(c.String(), state.LeaseLost.String())
		f.workerLosses.WithLabelValues(c.String())
	}
	f.workerLosses.WithLabelValues(unobservedLossCause)
	f.leaseChanges.WithLabelValues(unobservedLossCause, state.LeaseLost.String())
	f.leaseChanges.WithLabelValues(cause.LeaseNone.String(), state.LeaseLive.String())
	for _, name := range state.Invariants() {
		f.invariantBreaches.WithLabelValues(name)
	}
	return f
}

// CountStateChanges counts changes of leases and broken invariants in the node's state until ctx ends. It must be called
// only once.
//
// A node applies its log again after each start, so counting begins when catchUp returns. That function must wait until
// the node has applied all committed entries, and may fail only if ctx ends or the node stops.
func (m *Metrics) CountStateChanges(ctx context.Context, node interface{ View() state.View }, catchUp func(context.Context) error, log hclog.Logger) {
	if catchUp(ctx) != nil {
		return
	}
	m.keys.addBoundSpaces(node.View())
	m.hasCaughtUp.Store(true)
	tick := time.NewTicker(observeInterval)
	defer tick.Stop()
	for checks := 0; ; checks++ {
		if checks%checksPerMethodSearch == 0 {
			m.methods.addServedMethods(node.View())
			m.keys.addClassesWithFolders(node.View())
		}
		m.stateObserver.update(node.View(), time.Now(), log)
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func (f *stateObserver) update(v state.View, wall time.Time, log hclog.Logger) {
	if v.Era() != f.lastEra { // a backup has replaced the state, and its differences are no changes of leases
		f.lastEra, f.lastLeases, f.lastDrops = v.Era(), nil, nil
	}
	if f.lastLeases == nil || v.Seq() != f.lastSeq {
		f.lastSeq = v.Seq()
		f.countLeaseChanges(v, wall)
		f.countDroppedEvents(v, wall, log)
	}
	if !f.invariantRound.takeCheck(v.Stamp(), v.Counts()) {
		return
	}
	found, next := v.Breaches(f.invariantCursor, invariantCheckBatch)
	f.invariantCursor = next
	for _, b := range found {
		f.invariantRound.checks = 0 // the alert lasts only while the counter grows
		f.invariantBreaches.WithLabelValues(b.Invariant).Inc()
		log.Error("the state breaks an invariant: this is a bug, please report it with the file from `limpet debug bundle`", "invariant", b.Invariant, "what", b.Text)
	}
}

// knownDrops is the number of a tenant's dropped events at the last comparison, and the time of the last warning.
type knownDrops struct {
	count  int64
	warned time.Time
}

// countDroppedEvents counts the events with a scope that were dropped since the last comparison, and warns about them. The
// first comparison only stores their number.
func (f *stateObserver) countDroppedEvents(v state.View, wall time.Time, log hclog.Logger) {
	all := map[state.TenantID]knownDrops{}
	for _, t := range v.Tenants() {
		if t.EventDrops == nil {
			continue
		}
		known := f.lastDrops[t.ID]
		if more := t.EventDrops.Count - known.count; f.lastDrops != nil && more > 0 {
			f.droppedEvents.Add(float64(more))
			if wall.Sub(known.warned) >= dropWarningInterval {
				last := t.EventDrops.Marks[len(t.EventDrops.Marks)-1]
				log.Warn("the room for events with a scope is full, so old ones are dropped; durable tasks that read their events later than this age can miss them or fail",
					"tenant", t.Name, "key", last.Key, "age", wall.Sub(time.Unix(0, last.Wall)).Round(time.Second))
				known.warned = wall
			}
		}
		known.count = t.EventDrops.Count
		all[t.ID] = known
	}
	f.lastDrops = all
}

// countLeaseChanges counts the leases that have changed since the last comparison. The first comparison only stores them.
func (f *stateObserver) countLeaseChanges(v state.View, wall time.Time) {
	first := f.lastLeases == nil
	if first {
		f.lastLeases = map[state.WorkerID]knownLease{}
	}
	f.comparisonCount++
	for w := range v.Workers() {
		old, had := f.lastLeases[w.ID]
		now := knownLease{w.Lease.Epoch, w.Lease.State, w.Lease.Since, f.comparisonCount}
		f.lastLeases[w.ID] = now
		isUnchanged := had && old.epoch == now.epoch && old.state == now.state && old.since == now.since
		if first || isUnchanged {
			continue
		}
		if wall.Sub(time.Unix(0, w.Lease.SinceWall)) > maxChangeAge {
			continue
		}
		if !had {
			old.epoch = 1 // the first epoch of a new worker
		}
		// A lease gets a new epoch after each loss, so the difference is the number of losses since the previous check. If
		// that check has already counted the latest loss, subtract one.
		missed := now.epoch - old.epoch
		if old.state == state.LeaseLost && missed > 0 {
			missed--
		}
		f.leaseChanges.WithLabelValues(unobservedLossCause, state.LeaseLost.String()).Add(float64(max(0, missed)))
		f.workerLosses.WithLabelValues(unobservedLossCause).Add(float64(max(0, missed)))
		f.leaseChanges.WithLabelValues(w.Lease.Cause.String(), w.Lease.State.String()).Inc()
		if w.Status() == state.WorkerLost {
			why := w.Lease.Cause
			if w.DiedAfterUnsubscribing() {
				why = cause.ProcessExited
			}
			f.workerLosses.WithLabelValues(why.String()).Inc()
		}
	}
	for id, old := range f.lastLeases {
		if old.lastComparison != f.comparisonCount {
			delete(f.lastLeases, id)
		}
	}
}
