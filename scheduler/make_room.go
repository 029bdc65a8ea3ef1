package scheduler

import (
	"cmp"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file chooses the keys that leave a worker at its max, so that a waiting key gets room. The longer a key has waited, the more
// it may cause:
//
//	at once                   The key that has been idle longest is evicted, unless another worker has room.
//	after fsm.RoomPatience    Without an idle key, the busy key that was held longest is displaced; see fsm/class_displace.go.
//	after twice that time     A key is displaced between two of its calls, even if another key is closing.
//
// Room can exist or be on its way, and still not come for hours: a long call can hold the slots of a worker with room, the slot that a
// free run needs, or a displaced key itself. So an overdue call also makes room on the workers that have a free slot now, and counts
// only the room that will come soon.
//
// A close can hang too. After fsm.RoomPatience its room no longer counts, and another key leaves, if possible on another worker.
//
// Only calls become overdue, so keys that only workflows use never leave with unfinished runs. make_room_by_amount.go takes the same
// steps for a key that needs an amount of a resource.

const (
	// maxEvictionsAtOnce limits the keys that close at the same time for the task runs of one cohort.
	maxEvictionsAtOnce = 256
	// maxExaminedBusyKeys limits the search for keys to displace. The workers share it, but each gets minExaminedBusyKeys. The
	// keys that were idle least recently come first.
	maxExaminedBusyKeys = 4096
	minExaminedBusyKeys = 16
	// slowClosesUntilStalled is the number of slow closes from which no further key leaves a worker in their place. Probably all its
	// closes are slow then, and each one takes a slot and blocks the calls of its key.
	slowClosesUntilStalled = 2
)

// makeRoomForKey is called when the first task run of a cohort has found no worker for its key. If all suitable workers
// are at their max, it evicts the keys that have been idle longest, but no more than keys wait in the cohort. It returns
// true if a key is gone at once, because its worker has no free workflow.
func (d *decider) makeRoomForKey(t *state.TaskRun) bool {
	if d.needsAmount(t) {
		d.reserveRoom(t)
		return false
	}
	full := d.findFullWorkers(t)
	return len(full.evicting) > 0 && d.evictForCohort(t, full.evicting, full.closing)
}

// isOverdue reports whether t is a call that has waited long enough to displace busy keys.
func (d *decider) isOverdue(t *state.TaskRun) bool {
	return fsm.WaitForRoom(d.view, t) >= fsm.RoomPatience
}

// hasSlot reports whether a worker could start t now, apart from the rules for its key.
func (d *decider) hasSlot(w *state.Worker, t *state.TaskRun) bool {
	return fsm.RejectReason(d.view, w, t) == ""
}

// hasSlotSoon reports whether a worker has a free slot for t, or will have one after a free run that has begun and isn't slow.
func (d *decider) hasSlotSoon(w *state.Worker, t *state.TaskRun) bool {
	if d.hasSlot(w, t) {
		return true
	}
	for b := range d.view.BindingsOn(w.ID, state.BindingFreeing) {
		if d.spend(1); !d.view.IsSlowToClose(b) && d.view.MustTaskRun(d.view.MustRun(b.FreeRun).Tasks[0]).Status.Held() {
			return true
		}
	}
	return false
}

// countSlowCloses counts the keys of a space on a worker that are slow to close.
func (d *decider) countSlowCloses(w *state.Worker, space string) (n int) {
	for b := range d.view.BindingsInPhase(w.ID, state.BindingFreeing, space) {
		if d.spend(1); d.view.IsSlowToClose(b) {
			n++
		}
	}
	return n
}

// workersWithoutRoom returns the preferred workers that lack room for the key of t. It returns none if t only waits for a slot, or for its
// turn. An overdue call doesn't wait for a slot of a worker with room; hasRoomElsewhere is true if there is such a worker.
func (d *decider) workersWithoutRoom(t *state.TaskRun) (full []*state.Worker, hasRoomElsewhere bool) {
	run, isOverdue := d.view.MustRun(t.Run), d.isOverdue(t)
	var suitable []*state.Worker
	hasRoom := map[state.WorkerID]bool{} // never iterated
	waitsForTurn := func(w *state.Worker) bool { return hasRoom[w.ID] && (!isOverdue || d.hasSlot(w, t)) }
	for w := range d.view.ServingWorkers(t.Tenant) {
		if d.spend(1 + len(w.Labels)); !d.suitsRun(w, run, t) {
			continue
		}
		if suitable = append(suitable, w); d.view.HasRoomFor(w, run.Sticky.ID) {
			hasRoom[w.ID] = true
		}
		if waitsForTurn(w) && !d.mayBeAvoided(w, run) { // in a cluster without free slots, each pass comes here
			return nil, false
		}
	}
	for _, w := range d.withoutAvoidedWorkers(suitable, run, t) {
		switch {
		case !hasRoom[w.ID]:
			full = append(full, w)
		case waitsForTurn(w):
			return nil, false
		default:
			hasRoomElsewhere = true
		}
	}
	return full, hasRoomElsewhere
}

// fullWorkers describes the workers that could take a waiting key if they had room.
type fullWorkers struct {
	space string // of the waiting key
	// evicting contains the workers on which keys should make room. withSlot contains those among them that have a free slot.
	evicting, withSlot []state.WorkerID
	// closing is the room that closing keys will leave. finishing counts the closing keys that still wait for a started run.
	// closingSoon is the room that waits for neither a call nor a slot. withSlot, finishing and closingSoon are set only for overdue calls.
	closing, finishing, closingSoon int
}

func (d *decider) findFullWorkers(t *state.TaskRun) (full fullWorkers) {
	space := d.view.MustRun(t.Run).Sticky.ID.Space()
	if d.view.CountKeysOf(t.Tenant, space) == 0 {
		return fullWorkers{}
	}
	full.space = space
	workers, hasRoomElsewhere := d.workersWithoutRoom(t)
	isOverdue := d.isOverdue(t)
	isStalled := func(w *state.Worker) bool { return d.countSlowCloses(w, space) >= slowClosesUntilStalled }
	if slices.ContainsFunc(workers, func(w *state.Worker) bool { return !w.Class(space).NeverEvicts && !isStalled(w) }) {
		workers = slices.DeleteFunc(workers, isStalled)
	}
	for _, w := range workers {
		if !w.Class(space).NeverEvicts {
			if full.evicting = append(full.evicting, w.ID); isOverdue && d.hasSlot(w, t) {
				full.withSlot = append(full.withSlot, w.ID)
			}
		}
		room := d.roomAfterClosing(w, space)
		if slow := d.countSlowCloses(w, space); slow < slowClosesUntilStalled {
			room = max(0, room-slow)
		}
		if full.closing += room; !isOverdue {
			continue
		}
		full.finishing += d.view.CountInPhase(w.ID, state.BindingFinishing, space) - d.countKeysInGrace(w, space)
		if full.closingSoon += d.countKeysAwaitingSharedCalls(w, space); d.hasSlotSoon(w, t) {
			full.closingSoon += room
		}
	}
	if hasRoomElsewhere {
		full.withSlot = slices.DeleteFunc(full.withSlot, func(id state.WorkerID) bool { return !d.servesMuchLaterWork(id, t) })
		full.evicting = full.withSlot
	}
	return full
}

// countKeysAwaitingSharedCalls counts the closing keys of a worker that wait only for the short grace of shared calls.
func (d *decider) countKeysAwaitingSharedCalls(w *state.Worker, space string) (n int) {
	for b := range d.view.BindingsInPhase(w.ID, state.BindingFinishing, space) {
		if d.spend(1); b.SharedUntil != 0 {
			n++
		}
	}
	return n
}

// servesMuchLaterWork reports whether a worker's free slots would stay unused, or go to work that came fsm.RoomPatience after t.
// Otherwise, all work waits long, and t should wait for its turn at a worker that has room. Room on this worker wouldn't start t sooner,
// so t would go on to make room on every other one.
func (d *decider) servesMuchLaterWork(id state.WorkerID, t *state.TaskRun) bool {
	w, run, waited := d.view.MustWorker(id), d.view.MustRun(t.Run), fsm.WaitForRoom(d.view, t)
	isRival := func(other *state.TaskRun) bool {
		d.spend(1)
		isMuchLater := waited-d.view.Now().Sub(other.QueuedAt) >= fsm.RoomPatience && d.view.MustRun(other.Run).Priority <= run.Priority
		return !isMuchLater && other.Tenant == t.Tenant && fsm.RejectReason(d.view, w, other) == ""
	}
	for pinned := range d.firstOfEachKind(id, true) {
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

// makeRoomForOverdueCalls makes room for the cohorts whose first call has waited for fsm.RoomPatience. It must run before the pass
// assigns any call. Otherwise, a key with many older calls would always have a running one.
func (d *decider) makeRoomForOverdueCalls(cohorts cohortQueue) {
	if d.view.CountBindings() == 0 {
		return
	}
	for _, head := range cohorts {
		if d.remainingSteps <= 0 || d.reachedMaxAssignments() {
			return
		}
		t, ok := d.view.TaskRun(head.Task)
		if !ok || !t.IsAssignable() || !d.isOverdue(t) {
			continue
		}
		if d.needsAmount(t) {
			d.reserveRoom(t)
			continue
		}
		full := d.findFullWorkers(t)
		if d.longestIdleKey(full.withSlot, full.space) != nil {
			d.evictForCohort(t, full.withSlot, full.closingSoon)
		} else if len(full.evicting) > 0 {
			d.displaceForCohort(t, full)
		}
	}
}

// displaceForCohort displaces a busy key for each overdue key in the cohort of t, unless a closing key will leave room for it.
func (d *decider) displaceForCohort(t *state.TaskRun, full fullWorkers) {
	missing := 0
	if d.longestIdleKey(full.evicting, full.space) == nil {
		missing = d.countWaitingKeys(t, fsm.RoomPatience, maxEvictionsAtOnce) - full.closing - full.finishing
	}
	missingSoon := d.countWaitingKeys(t, 2*fsm.RoomPatience, maxEvictionsAtOnce) - full.closingSoon
	if missing <= 0 && missingSoon <= 0 {
		return
	}
	for _, b := range d.displaceableKeys(t, full.evicting) {
		leavesSoon := fsm.IsBetweenCalls(d.view, b.ID) && d.hasSlot(d.view.MustWorker(b.Worker), t)
		if isNeeded := missing > 0 || (missingSoon > 0 && leavesSoon); !isNeeded {
			continue
		}
		if d.reachedMaxAssignments() || !d.tryCommand(fsm.NewEviction(t, b.ID)) {
			return
		}
		d.incomplete = true // the calls of a key that is gone at once have joined a cohort
		if missing--; leavesSoon {
			missingSoon--
			d.assignParked(b.Worker, true, 0) // its free run
		}
	}
}

// displaceableKeys returns the keys on some workers that the call t may displace. The key that was held longest comes first.
func (d *decider) displaceableKeys(t *state.TaskRun, workers []state.WorkerID) (keys []*state.Binding) {
	space, limit := d.view.MustRun(t.Run).Sticky.ID.Space(), max(minExaminedBusyKeys, maxExaminedBusyKeys/len(workers))
	for _, id := range workers {
		examined := 0
		for b := range d.view.BindingsInPhase(id, state.BindingBusy, space) {
			if fsm.MayDisplace(d.view, t, b) {
				keys = append(keys, b)
			}
			if examined++; examined == limit {
				break
			}
		}
		d.spend(examined)
	}
	slices.SortStableFunc(keys, func(a, b *state.Binding) int { return cmp.Compare(a.Since, b.Since) })
	return keys
}

// evictForCohort makes the evictions of makeRoomForKey on the workers in full. closing is the room that closing keys will leave.
func (d *decider) evictForCohort(t *state.TaskRun, full []state.WorkerID, closing int) (isKeyGone bool) {
	space, waiting := d.view.MustRun(t.Run).Sticky.ID.Space(), 0
	for evicted := 0; max(closing, evicted) < maxEvictionsAtOnce && !d.reachedMaxAssignments(); evicted++ {
		victim := d.longestIdleKey(full, space)
		if victim == nil {
			break
		}
		if waiting <= closing { // a long queue is counted in growing steps, because the first eviction may be the only one
			if waiting = d.countWaitingKeys(t, 0, 2*closing+1); waiting <= closing {
				break
			}
		}
		w, _ := d.view.Worker(victim.Worker)
		closing -= d.roomAfterClosing(w, space)
		if !d.tryCommand(fsm.NewEviction(t, victim.ID)) {
			break
		}
		d.incomplete = true // the free run may need a visit to its worker
		b, isStillBound := d.view.Binding(victim.ID)
		if !isStillBound {
			return true
		}
		closing += d.roomAfterClosing(w, space)
		// Stop at the first free run that gets no slot: queued free runs get slots before new keys, which would wait for them all.
		d.assignParked(w.ID, true, 0)
		if free, ok := d.view.Run(b.FreeRun); !ok || !d.view.MustTaskRun(free.Tasks[0]).Status.Held() {
			break
		}
		if d.spend(len(full)); d.isExhausted() {
			break
		}
	}
	return false
}

// roomAfterClosing returns how many keys of a space a worker can take when its closing keys are gone. If the max was lowered,
// the first keys that close make no room. Nor do stuck keys.
func (d *decider) roomAfterClosing(w *state.Worker, space string) int {
	room := w.KeyOptions(space).Max - d.view.CountKeysOn(w.ID, space) + d.countKeysInGrace(w, space)
	for phase := state.BindingDue; phase <= state.BindingFreeing; phase++ {
		room += d.view.CountInPhase(w.ID, phase, space)
	}
	return max(0, room)
}

// countKeysInGrace counts the closing keys of a worker that wait only for open requests. Their room is sure to come, and if it didn't
// count, one waiting key would make all keys with an open stream leave.
func (d *decider) countKeysInGrace(w *state.Worker, space string) (n int) {
	if w.Class(space).Ports == nil {
		return 0
	}
	for b := range d.view.BindingsInPhase(w.ID, state.BindingFinishing, space) {
		if d.spend(1); d.view.WaitsOnlyForRequests(b) {
			n++
		}
	}
	return n
}

// countWaitingKeys counts the different keys of the task runs in the cohort of t, up to limit. It stops at the first task run that has
// waited for room for less than minWait.
func (d *decider) countWaitingKeys(t *state.TaskRun, minWait time.Duration, limit int) int {
	keys, looked := map[state.KeyID]bool{}, 0
	for waiter := range d.view.Waiters(d.view.CohortOf(t)) {
		if d.spend(1); minWait > 0 && fsm.WaitForRoom(d.view, waiter) < minWait {
			break
		}
		keys[d.view.MustRun(waiter.Run).Sticky.ID] = true
		if looked++; len(keys) == limit || looked == 4*maxEvictionsAtOnce {
			break
		}
	}
	return len(keys)
}

// longestIdleKey returns the binding of a space that has been idle longest on one of the workers, or nil. Workers with a slow close
// come last.
func (d *decider) longestIdleKey(workers []state.WorkerID, space string) *state.Binding {
	var oldest, oldestBesideSlowClose *state.Binding
	for _, id := range workers {
		switch b := d.view.OldestBinding(id, state.BindingIdle, space); {
		case b == nil, oldest != nil && b.LastUse >= oldest.LastUse:
		case d.countSlowCloses(d.view.MustWorker(id), space) == 0:
			oldest = b
		case oldestBesideSlowClose == nil || b.LastUse < oldestBesideSlowClose.LastUse:
			oldestBesideSlowClose = b
		}
	}
	return cmp.Or(oldest, oldestBesideSlowClose)
}
