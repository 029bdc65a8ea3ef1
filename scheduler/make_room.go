package scheduler

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file evicts keys from full workers, so that a waiting key gets room. Room is a place of max_keys, and for a class with a
// resource also an amount. plan_room.go finds the best way to make room on each worker; this file picks one of these plans, and
// carries it out.
//
// A plan counts on the keys that are already closing, so each waiting key must know which of that room is its own. A key with an amount
// has a reservation in the state for that (fsm/class_resource.go). Places are all alike and need no record: each pass hands them out
// again, in the order of the queue.

// maxEvictionsAtOnce limits the keys of one cohort for which a pass makes room.
const maxEvictionsAtOnce = 256

// roomSearch contains the plans for the waiting keys of one cohort.
type roomSearch struct {
	task *state.TaskRun // the first of the cohort
	key  state.KeyID    // of task
	// waited is how long the key that is being served has waited for room. Only calls count their wait, so keys that only workflows
	// use never evict a busy key.
	waited time.Duration
	// hasRoomElsewhere is true if a worker without a free slot has room.
	hasRoomElsewhere bool
	plans            []roomPlan // one for each full worker
	// promised counts the places on each worker that earlier keys of the cohort will take. It is never iterated.
	promised map[state.WorkerID]int
}

func (s *roomSearch) isOverdue() bool { return s.waited >= fsm.RoomPatience }

// makeRoomForOverdueCalls makes room for the cohorts whose first call has waited for fsm.RoomPatience. It must run before the pass
// assigns any call. Otherwise, a key with many older calls would always have a running one.
func (d *decider) makeRoomForOverdueCalls(cohorts cohortQueue) {
	for _, head := range cohorts {
		if d.view.CountBindings() == 0 || d.remainingSteps <= 0 || d.reachedMaxAssignments() {
			return
		}
		if t, ok := d.view.TaskRun(head.Task); ok && t.IsAssignable() {
			if waited := fsm.WaitForRoom(d.view, t); waited >= fsm.RoomPatience {
				d.makeRoom(t, waited)
			}
		}
	}
}

// makeRoom makes room for the key of t, which is the first task run of its cohort, and then for the keys behind it. If waited is 0, only
// idle keys leave. It returns true if a key is gone at once, because its worker has no free workflow.
func (d *decider) makeRoom(t *state.TaskRun, waited time.Duration) (isKeyGone bool) {
	if d.hasNewReservation(t) {
		return false
	}
	s := &roomSearch{task: t, key: d.view.MustRun(t.Run).Sticky.ID, waited: waited, promised: map[state.WorkerID]int{}}
	d.planAllWorkers(s)
	var waits []time.Duration // of the first keys in the cohort
	for served := 0; served < maxEvictionsAtOnce; {
		plan := d.choosePlan(s)
		if plan == nil {
			break
		}
		if plan.needed.Amount > 0 {
			if served == 0 { // otherwise, the key of t gets a place on a worker without the resource
				d.reserve(t, plan)
			}
			break
		}
		if served > 0 && len(plan.evictions) > 0 { // a further key must be waiting, and for long enough
			if served >= len(waits) {
				waits = d.waitsOfKeys(t, 2*served)
			}
			if served >= len(waits) {
				break
			}
			if next := waits[served]; next < min(s.waited.Truncate(fsm.RoomPatience), 2*fsm.RoomPatience) {
				s.waited = next
				d.planAllWorkers(s)
				continue
			}
		}
		for _, b := range plan.evictions {
			if !d.evict(t, b) {
				_, isBound := d.view.Binding(b.ID)
				return !isBound
			}
			d.spend(len(s.plans)) // for the next choice
		}
		served += plan.places
		s.promised[plan.worker.ID] += plan.places
		*plan = d.planRoom(s, plan.worker)
	}
	return false
}

// hasNewReservation reports whether the key of t has reserved room less than fsm.RoomPatience ago, and closing keys will leave enough.
// Such a plan stays as it is, so that these keys don't leave in vain.
func (d *decider) hasNewReservation(t *state.TaskRun) bool {
	need := d.needOf(t)
	if need == nil || d.view.Now().Sub(need.ReservedAt) >= fsm.RoomPatience {
		return false
	}
	w, isReserved := d.view.Worker(need.Worker)
	return isReserved && w.Resource(need.ID.Space()) != nil && d.view.RoomFor(w, need.ID).Later.Covers(d.view.RoomNeededOn(w, need.ID))
}

// planAllWorkers plans for the preferred workers that are full. If one of the preferred workers has room, the key only waits for a slot
// or for its turn, and needs no plan. But a long call can hold that slot for hours, so an overdue call then plans for the workers with a slot.
func (d *decider) planAllWorkers(s *roomSearch) {
	run, t := d.view.MustRun(s.task.Run), s.task
	isEnough := func(w *state.Worker) bool { return !s.isOverdue() || d.hasSlot(w, t) }
	s.plans = nil
	var workers []*state.Worker
	hasRoom := map[*state.Worker]bool{} // never iterated
	for w := range d.view.ServingWorkers(t.Tenant) {
		if d.spend(1 + len(w.Labels)); !d.suitsRun(w, run, t) {
			continue
		}
		if workers = append(workers, w); d.view.HasRoomFor(w, s.key) {
			if hasRoom[w] = true; isEnough(w) && !d.mayBeAvoided(w, run) { // in a cluster without free slots, each pass ends here
				return
			}
		}
	}
	workers = d.withoutAvoidedWorkers(workers, run, t)
	if slices.ContainsFunc(workers, func(w *state.Worker) bool { return hasRoom[w] && isEnough(w) }) {
		return
	}
	if s.hasRoomElsewhere = slices.ContainsFunc(workers, func(w *state.Worker) bool { return hasRoom[w] }); s.hasRoomElsewhere {
		workers = slices.DeleteFunc(workers, func(w *state.Worker) bool { return hasRoom[w] || !d.hasSlotSoon(w, t) })
	}
	s.plans = make([]roomPlan, len(workers))
	for i, w := range workers {
		s.plans[i] = d.planRoom(s, w)
	}
}

// choosePlan returns the best plan of a search, or nil. A reservation moves only to a faster plan.
func (d *decider) choosePlan(s *roomSearch) *roomPlan {
	best := s.bestPlan(func(*roomPlan) bool { return true })
	if need := d.view.KeyNeed(s.key); need != nil {
		if own := s.bestPlan(func(p *roomPlan) bool { return p.worker.ID == need.Worker }); own != nil && !best.isFasterThan(own) {
			best = own
		}
	}
	if waitsForSlot := s.hasRoomElsewhere || (s.isOverdue() && best != nil && best.isOnItsWay() && best.lacksSlot); !waitsForSlot {
		return best
	}
	// Further room helps only if it comes with a slot, and without a wait for calls.
	isInCall := func(b *state.Binding) bool { return !fsm.IsBetweenCalls(d.view, b.ID) }
	faster := s.bestPlan(func(p *roomPlan) bool {
		if len(p.evictions) == 0 {
			return p.isOnItsWay() && !p.lacksSlot
		}
		return d.hasSlot(p.worker, s.task) && !slices.ContainsFunc(p.evictions, isInCall) && d.servesMuchLaterWork(p.worker, s.task)
	})
	if faster != nil || s.hasRoomElsewhere {
		return faster
	}
	return best
}

// bestPlan returns the best plan that passes a test, or nil.
func (s *roomSearch) bestPlan(accepts func(*roomPlan) bool) (best *roomPlan) {
	for i := range s.plans {
		if p := &s.plans[i]; p.delay != forever && (best == nil || p.isBetterThan(best)) && accepts(p) {
			best = p
		}
	}
	return best
}

// servesMuchLaterWork reports whether a worker's free slots would stay unused, or go to work that came fsm.RoomPatience after t.
// Otherwise, all work waits long, and t should wait for its turn at a worker that has room. Room on this worker wouldn't start t sooner,
// so t would go on to make room on every other one.
func (d *decider) servesMuchLaterWork(w *state.Worker, t *state.TaskRun) bool {
	run, waited := d.view.MustRun(t.Run), fsm.WaitForRoom(d.view, t)
	isRival := func(other *state.TaskRun) bool {
		d.spend(1)
		isMuchLater := waited-d.view.Now().Sub(other.QueuedAt) >= fsm.RoomPatience && d.view.MustRun(other.Run).Priority <= run.Priority
		return !isMuchLater && other.Tenant == t.Tenant && d.hasSlot(w, other)
	}
	for pinned := range d.firstOfEachKind(w.ID, true) {
		if isRival(pinned) {
			return false
		}
	}
	head, ok := d.view.NextServedCohort(state.QueueHead{})
	for examined := 0; ok && head.Task != t.ID && examined < state.LongQueue; examined++ {
		earlier := d.view.MustTaskRun(head.Task)
		r := d.view.MustRun(earlier.Run)
		if hasRoom := !r.UsesKey() || d.view.HasRoomFor(w, r.Sticky.ID); hasRoom && r.SuitsDisk(w) && isRival(earlier) {
			return false
		}
		head, ok = d.view.NextServedCohort(head)
	}
	return true
}

// reserve carries out a plan for an amount: it reserves the worker for the key of t, and evicts the plan's keys.
//
// A new reservation moves only for a plan that makes enough room, and then stays; see hasNewReservation. Otherwise, two calls of a key,
// whose callers give them different plans, would move it back and forth without end.
func (d *decider) reserve(t *state.TaskRun, plan *roomPlan) {
	need := d.needOf(t)
	mustStay := plan.delay == forProtection && need.Worker != "" && d.view.Now().Sub(need.ReservedAt) < fsm.RoomPatience
	if isDone := plan.worker.ID == need.Worker && len(plan.evictions) == 0; isDone || mustStay || d.reachedMaxAssignments() {
		return
	}
	if d.tryCommand(fsm.NewReservation(t, plan.worker.ID, plan.evictions[:min(len(plan.evictions), fsm.MaxEvictions)])) {
		d.incomplete = true                     // the key has left its cohort, whose next key needs room too
		d.assignParked(plan.worker.ID, true, 0) // the free runs
	}
}

// evict makes a key leave its place for the task run t, and reports whether this pass should evict further keys. It shouldn't after a free
// run has found no slot: queued free runs get slots before new keys, which would wait for them all.
func (d *decider) evict(t *state.TaskRun, b *state.Binding) bool {
	if d.reachedMaxAssignments() || !d.tryCommand(fsm.NewEviction(t, b.ID)) {
		return false
	}
	d.incomplete = true // the free run may need a visit to its worker, and the calls of a key that is gone have joined a cohort
	b, isBound := d.view.Binding(b.ID)
	if !isBound || d.isExhausted() {
		return false
	}
	if b.Phase == state.BindingFinishing {
		return true
	}
	d.assignParked(b.Worker, true, 0)
	return d.hasBegunFreeRun(b)
}

// waitsOfKeys returns how long each of the first keys in the cohort of t has waited for room, for up to limit different keys.
func (d *decider) waitsOfKeys(t *state.TaskRun, limit int) (waits []time.Duration) {
	isSeen, examined := map[state.KeyID]bool{}, 0
	for waiter := range d.view.Waiters(d.view.CohortOf(t)) {
		if id := d.view.MustRun(waiter.Run).Sticky.ID; !isSeen[id] {
			isSeen[id], waits = true, append(waits, fsm.WaitForRoom(d.view, waiter))
		}
		if examined++; len(waits) == limit || examined == 4*maxEvictionsAtOnce {
			break
		}
	}
	d.spend(examined)
	return waits
}
