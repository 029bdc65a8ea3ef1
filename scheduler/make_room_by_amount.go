package scheduler

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file makes room for a key that waits for its amount of a resource; see fsm/class_resource.go. Its steps are those of make_room.go:
// idle keys leave at once, and busy keys after fsm.RoomPatience. But any victim makes room for one place of max_keys, whereas an amount
// can need several victims on one worker. So the key gets a plan for each worker, and reserves its amount where the plan is best.
//
// No key leaves for a plan that is incomplete. An overdue key without a complete plan reserves a worker all the same. No other key comes
// there then, so the plan is complete when the present keys have ended their first call and their stay.
//
// A reservation stays on its worker for fsm.RoomPatience, so that its victims don't leave in vain. After that, or while its plan is
// incomplete, it moves if the plan of another worker is faster.

// maxReservations limits the reservations of one resource on a worker, because each check for room reads them.
const maxReservations = 32

// pace says what a key still waits for if it follows a plan. The fastest comes first.
type pace int

const (
	afterFreeRuns pace = iota
	afterSlot          // the worker's slots are in use
	afterCalls         // a victim must first end its call
	afterStays         // the plan is incomplete
)

// roomPlan is a way to make room on one worker.
type roomPlan struct {
	worker  *state.Worker
	victims []*state.Binding
	pace    pace
	// missing is the amount that an incomplete plan lacks.
	missing state.Amount
	score   int64
}

// compare orders the better plan first. Among equally fast plans, that is the one whose victims were used least recently.
func (p *roomPlan) compare(other *roomPlan) int {
	if isFree, isOtherFree := p.isFree(), other.isFree(); isFree != isOtherFree {
		if isFree {
			return -1
		}
		return 1
	}
	return cmp.Or(
		cmp.Compare(p.pace, other.pace), cmp.Compare(p.countBusy(), other.countBusy()), cmp.Compare(other.score, p.score),
		cmp.Compare(p.missing, other.missing), cmp.Compare(p.lastUse(), other.lastUse()),
	)
}

// isFree reports whether the plan needs neither a victim nor the end of a victim's call.
func (p *roomPlan) isFree() bool { return len(p.victims) == 0 && p.pace <= afterSlot }

func (p *roomPlan) countBusy() (n int) {
	for _, b := range p.victims {
		if b.Phase == state.BindingBusy {
			n++
		}
	}
	return n
}

func (p *roomPlan) lastUse() (latest state.Seq) {
	for _, b := range p.victims {
		latest = max(latest, b.LastUse)
	}
	return latest
}

// makeRoomByAmount reserves room for the key of a task run that has found no worker. It returns false if the key needs no amount on any
// suitable worker, so that only max_keys can be in its way.
func (d *decider) makeRoomByAmount(t *state.TaskRun) (needsAmount bool) {
	run, need := d.view.MustRun(t.Run), d.needOf(t)
	if need == nil || need.Amount == 0 {
		return false
	}
	isOverdue, avoided := fsm.WaitForRoom(d.view, t) >= fsm.RoomPatience, d.avoidedWorkers(run, t)
	isTied := d.isTiedToReservation(t, need)
	var workers []*state.Worker
	waitsForSlot := false
	for w := range d.view.ServingWorkers(t.Tenant) {
		d.spend(1 + len(w.Labels))
		if !d.suitsRun(w, run, t) || slices.Contains(avoided, w.ID) {
			continue
		}
		hasDemand := d.view.DemandOn(w, need.ID).Amount > 0
		needsAmount = needsAmount || hasDemand
		switch {
		case !d.view.HasRoomFor(w, need.ID):
			if hasDemand && (!isTied || w.ID == need.Worker) {
				workers = append(workers, w)
			}
		case !isOverdue || fsm.RejectReason(d.view, w, t) == "":
			return true // the task run only waits for a slot, or for its turn
		default:
			waitsForSlot = true
		}
	}
	plan := d.choosePlan(t, need, workers, waitsForSlot)
	if plan == nil || (plan.worker.ID == need.Worker && len(plan.victims) == 0) || d.reachedMaxAssignments() {
		return needsAmount
	}
	if d.tryCommand(fsm.NewReservation(t, plan.worker.ID, plan.victims[:min(len(plan.victims), fsm.MaxVictims)])) {
		d.hasChangedReservations = true
		d.incomplete = true                     // the key has left its cohort, whose next key needs room too
		d.assignParked(plan.worker.ID, true, 0) // the free runs
	}
	return needsAmount
}

// isTiedToReservation reports whether the key of t has a reservation that must not move yet.
func (d *decider) isTiedToReservation(t *state.TaskRun, need *state.KeyNeed) bool {
	w, isReserved := d.view.Worker(need.Worker)
	if !isReserved || d.view.Now().Sub(need.ReservedAt) >= fsm.RoomPatience {
		return false
	}
	// Calls with different callers have different plans, and would move the reservation back and forth without end.
	if oldest := d.view.OldestKeyRun(need.ID, state.KeyReady); oldest != nil && oldest.ID != t.Run {
		return true
	}
	plan := d.planRoom(w, t)
	return plan == nil || plan.pace != afterStays
}

// choosePlan returns the best plan for the key of t on some workers, or nil. waitsForSlot is true if another worker has room already.
func (d *decider) choosePlan(t *state.TaskRun, need *state.KeyNeed, workers []*state.Worker, waitsForSlot bool) *roomPlan {
	var own *roomPlan
	var others []*roomPlan
	for _, w := range workers {
		switch p := d.planRoom(w, t); {
		case p == nil:
		case w.ID == need.Worker && !waitsForSlot:
			own = p
		default:
			others = append(others, p)
		}
	}
	// While all work waits long for slots, room on a further worker wouldn't start t sooner; see servesMuchLaterWork.
	lacksOnlySlot := waitsForSlot || (own != nil && own.pace == afterSlot)
	slices.SortStableFunc(others, (*roomPlan).compare)
	for _, p := range others {
		switch {
		case lacksOnlySlot:
			if p.pace == afterFreeRuns && d.servesMuchLaterWork(p.worker.ID, t) {
				return p
			}
		case own == nil || p.pace < own.pace:
			return p
		}
	}
	return own
}

// planRoom returns the fastest plan for the key of t on a worker, or nil if the key can't reserve this worker now.
func (d *decider) planRoom(w *state.Worker, t *state.TaskRun) *roomPlan {
	need := d.needOf(t)
	if !fsm.MayReserve(d.view, w, t) {
		return nil
	}
	room, demand := fsm.RoomForCall(d.view, w, t), d.view.DemandOn(w, need.ID)
	isOverdue, isOwn := fsm.WaitForRoom(d.view, t) >= fsm.RoomPatience, w.ID == need.Worker
	plan := &roomPlan{worker: w}
	plan.score, _ = LabelScore(d.view.Wishes(t), w.Labels)
	if !d.hasSlotSoon(w, t) {
		plan.pace = afterSlot
	}
	earlier := len(slices.Collect(d.view.ReservationsBefore(w, need.ID)))
	d.spend(taskRunCost + earlier)
	// Free runs get slots before new keys do. So the first key would wait for the victims of all the others.
	wouldDelayOthers := earlier > 0 && plan.pace == afterSlot && !isOverdue
	followsIncompletePlan := earlier > 0 && !d.view.RoomFor(w, need.ID).Later.Covers(state.Room{})
	if !isOwn && (earlier >= maxReservations || wouldDelayOthers || followsIncompletePlan) {
		return nil
	}
	// A key that closes after its call gets some time, before others leave in its place.
	isPatient := fsm.WaitForRoom(d.view, t) < 2*fsm.RoomPatience
	if isOwn {
		isPatient = d.view.Now().Sub(need.ReservedAt) < fsm.RoomPatience
	}
	mayWaitForCalls := isPatient && room.Later.Covers(demand) && !room.Soon.Covers(demand)
	search := victimSearch{space: need.ID.Space(), missing: demand.Beyond(room.Soon)}
	if !isOwn || !mayWaitForCalls {
		if search.add(d.idleVictims(w, t, search)); search.isComplete() {
			plan.victims = search.needed()
			return plan
		}
	}
	if !isOverdue && !isOwn {
		return nil
	}
	if mayWaitForCalls {
		plan.pace = afterCalls
		return plan
	}
	betweenCalls, inCalls := d.busyVictims(w, t, search.space)
	if search.add(betweenCalls); !search.isComplete() {
		plan.pace, search.missing = afterCalls, demand.Beyond(room.Later)
		search.add(inCalls)
	}
	if !search.isComplete() {
		plan.pace, plan.missing = afterStays, search.missing.Beyond(search.found).Amount
		return plan
	}
	plan.victims = search.needed()
	return plan
}

// hasSlotSoon reports whether a worker has a free slot for t, or runs a free run, after which it will have one.
func (d *decider) hasSlotSoon(w *state.Worker, t *state.TaskRun) bool {
	return fsm.RejectReason(d.view, w, t) == "" || d.isFreeing(w)
}

// idleVictims returns enough idle keys of a worker to complete a search, if it has enough. The longest idle key comes first.
func (d *decider) idleVictims(w *state.Worker, t *state.TaskRun, search victimSearch) (keys []*state.Binding) {
	for _, space := range evictableSpaces(w, search.space) {
		var found state.Room
		for b := range d.view.BindingsInPhase(w.ID, state.BindingIdle, space) {
			if d.spend(1); !search.isHelpedBy(b, found) && b.Amount > 0 {
				break
			}
			if fsm.MayBeVictim(d.view, t, b) {
				keys, found = append(keys, b), found.Plus(search.roomOf(b))
			}
		}
	}
	slices.SortStableFunc(keys, func(a, b *state.Binding) int { return cmp.Compare(a.LastUse, b.LastUse) })
	return keys
}

// busyVictims returns the keys of a worker that the call t of the space own may displace. In both lists, the key that was held
// longest comes first.
func (d *decider) busyVictims(w *state.Worker, t *state.TaskRun, own string) (betweenCalls, inCalls []*state.Binding) {
	var keys []*state.Binding
	for _, space := range evictableSpaces(w, own) {
		for b := range d.view.BindingsInPhase(w.ID, state.BindingBusy, space) {
			if d.spend(1); fsm.MayBeVictim(d.view, t, b) {
				keys = append(keys, b)
			}
		}
	}
	slices.SortStableFunc(keys, func(a, b *state.Binding) int { return cmp.Compare(a.Since, b.Since) })
	for _, b := range keys {
		if fsm.IsBetweenCalls(d.view, b.ID) {
			betweenCalls = append(betweenCalls, b)
		} else {
			inCalls = append(inCalls, b)
		}
	}
	return betweenCalls, inCalls
}

func evictableSpaces(w *state.Worker, space string) []string {
	return slices.DeleteFunc(w.RivalSpaces(space), func(rival string) bool { return w.Class(rival).NeverEvicts })
}

// victimSearch collects keys until their room is enough for a key of a space.
type victimSearch struct {
	space          string
	missing, found state.Room
	keys           []*state.Binding
}

func (s *victimSearch) roomOf(b *state.Binding) state.Room {
	return state.RoomOfKey(b.ID, b.Amount, s.space)
}

func (s *victimSearch) isComplete() bool { return s.found.Covers(s.missing) }

// isHelpedBy reports whether a key has something that is still missing beside found.
func (s *victimSearch) isHelpedBy(b *state.Binding, found state.Room) bool {
	return s.missing.Beyond(found.Plus(s.roomOf(b))) != s.missing.Beyond(found)
}

// add takes the keys that help, in their order.
func (s *victimSearch) add(keys []*state.Binding) {
	for _, b := range keys {
		if s.isHelpedBy(b, s.found) {
			s.keys, s.found = append(s.keys, b), s.found.Plus(s.roomOf(b))
		}
	}
}

// needed returns the keys of a complete search, without those that a later and larger key has made unnecessary.
func (s *victimSearch) needed() (keys []*state.Binding) {
	found := s.found
	for _, b := range slices.Backward(s.keys) {
		if rest := found.Minus(s.roomOf(b)); rest.Covers(s.missing) {
			found = rest
		} else {
			keys = append(keys, b)
		}
	}
	slices.Reverse(keys)
	return keys
}
