package scheduler

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file makes room for a key that waits for its amount of a resource; see fsm/class_resource.go. Its steps are those of make_room.go:
// idle keys leave at once, and busy keys after fsm.RoomPatience. But any eviction makes room for one place of max_keys, whereas an amount
// can need several victims on one worker. So planRoom makes a plan for each worker, choosePlan picks one, and reserveRoom carries it
// out. Only reserveRoom changes the draft.
//
// No key leaves for a plan that is incomplete. An overdue key without a complete plan reserves a worker all the same. No other key comes
// there then, so the plan is complete when the present keys can be displaced.

// maxReservations limits the reservations of one resource on a worker, because each check for room reads them.
const maxReservations = 32

// delay is the slowest thing that a key waits for if it follows a plan. The shortest comes first.
type delay int

const (
	forFreeRuns   delay = iota
	forSlot             // the worker's slots are in use
	forUserCode         // a victim must first end its call, or closes are slow on the worker
	forProtection       // the plan is incomplete
)

// roomPlan is a way to make room on one worker.
type roomPlan struct {
	worker  *state.Worker
	victims []*state.Binding
	delay   delay
	// missing is the amount that an incomplete plan lacks.
	missing state.Amount
	score   int64
}

// compare orders the better plan first. Among equally fast plans, that is the one whose victims were used least recently.
func (p *roomPlan) compare(other *roomPlan) int { return slices.Compare(p.costs(), other.costs()) }

// costs returns the disadvantages of a plan, the most important first.
func (p *roomPlan) costs() []int64 {
	var isCostly, busy, lastUse int64
	if len(p.victims) > 0 || p.delay > forSlot {
		isCostly = 1
	}
	for _, b := range p.victims {
		if lastUse = max(lastUse, int64(b.LastUse)); b.Phase == state.BindingBusy {
			busy++
		}
	}
	return []int64{isCostly, int64(p.delay), busy, -p.score, int64(p.missing), lastUse}
}

// needsAmount reports whether the key of t needs an amount on a worker that suits it. Otherwise, only max_keys can be in its way.
func (d *decider) needsAmount(t *state.TaskRun) bool {
	run, need := d.view.MustRun(t.Run), d.needOf(t)
	if need == nil || need.Amount == 0 {
		return false
	}
	for w := range d.view.ServingWorkers(t.Tenant) {
		if d.spend(1); w.Resource(need.ID.Space()) != nil && d.suitsRun(w, run, t) {
			return true
		}
	}
	return false
}

// reserveRoom reserves the amount of the key of t on the worker with the best plan, and evicts the plan's victims.
func (d *decider) reserveRoom(t *state.TaskRun) {
	plan := d.choosePlan(t)
	if plan == nil || (plan.worker.ID == d.needOf(t).Worker && len(plan.victims) == 0) || d.reachedMaxAssignments() {
		return
	}
	if d.tryCommand(fsm.NewReservation(t, plan.worker.ID, plan.victims[:min(len(plan.victims), fsm.MaxVictims)])) {
		d.hasChangedReservations = true
		d.incomplete = true                     // the key has left its cohort, whose next key needs room too
		d.assignParked(plan.worker.ID, true, 0) // the free runs
	}
}

// choosePlan returns the best plan for the key of t, or nil. A reservation moves only to a faster plan.
func (d *decider) choosePlan(t *state.TaskRun) *roomPlan {
	need := d.needOf(t)
	workers, hasRoomElsewhere := d.workersWithoutRoom(t)
	if len(workers) > 0 && d.mustKeepReservation(t) {
		workers = slices.DeleteFunc(workers, func(w *state.Worker) bool { return w.ID != need.Worker })
	}
	var current *roomPlan
	var others []*roomPlan
	for _, w := range workers {
		switch p := d.planRoom(w, t); {
		case p == nil:
		case w.ID == need.Worker && !hasRoomElsewhere:
			current = p
		default:
			others = append(others, p)
		}
	}
	isBetter := func(p *roomPlan) bool { return current == nil || p.delay < current.delay }
	if hasRoomElsewhere || (current != nil && current.delay == forSlot) {
		// While all work waits long for slots, room on a further worker wouldn't start t sooner.
		isBetter = func(p *roomPlan) bool { return p.delay == forFreeRuns && d.servesMuchLaterWork(p.worker.ID, t) }
	}
	slices.SortStableFunc(others, (*roomPlan).compare)
	if i := slices.IndexFunc(others, isBetter); i >= 0 {
		return others[i]
	}
	return current
}

// mustKeepReservation reports whether the key of t has a reservation that must not move yet. A reservation with a complete plan stays
// for fsm.RoomPatience, so that its victims don't leave in vain.
func (d *decider) mustKeepReservation(t *state.TaskRun) bool {
	need := d.needOf(t)
	w, isReserved := d.view.Worker(need.Worker)
	if !isReserved || d.view.Now().Sub(need.ReservedAt) >= fsm.RoomPatience {
		return false
	}
	// Calls with different callers have different plans, and would move the reservation back and forth without end.
	if oldest := d.view.OldestKeyRun(need.ID, state.KeyReady); oldest != nil && oldest.ID != t.Run {
		return true
	}
	plan := d.planRoom(w, t)
	return plan == nil || plan.delay != forProtection
}

// mayReserve reports whether the key of t has its reservation on a worker, or may add one there.
func (d *decider) mayReserve(w *state.Worker, t *state.TaskRun) bool {
	if !fsm.MayReserve(d.view, w, t) {
		return false
	}
	need := d.needOf(t)
	earlier := len(slices.Collect(d.view.ReservationsBefore(w, need.ID)))
	if d.spend(taskRunCost + earlier); earlier == 0 || w.ID == need.Worker {
		return true
	}
	// Free runs get slots before new keys do. So the first key would wait for the victims of all the others.
	wouldDelayOthers := !d.isOverdue(t) && !d.hasSlotSoon(w, t)
	followsIncompletePlan := !d.view.RoomFor(w, need.ID).Later.Covers(state.Room{})
	return earlier < maxReservations && !wouldDelayOthers && !followsIncompletePlan
}

// planRoom returns the fastest plan for the key of t on a worker, or nil if the key can't reserve this worker now.
func (d *decider) planRoom(w *state.Worker, t *state.TaskRun) *roomPlan {
	if !d.mayReserve(w, t) {
		return nil
	}
	need, plan := d.needOf(t), &roomPlan{worker: w}
	plan.score, _ = LabelScore(d.view.Wishes(t), w.Labels)
	if !d.hasSlotSoon(w, t) {
		plan.delay = forSlot
	}
	room, needed, isReserved := fsm.RoomForCall(d.view, w, t), d.view.RoomNeededOn(w, need.ID), w.ID == need.Worker
	slowCloses := 0
	for _, space := range w.RivalSpaces(need.ID.Space()) {
		slowCloses += d.countSlowCloses(w, space)
	}
	if slowCloses > 0 && !room.Soon.Covers(needed) {
		if plan.delay = forUserCode; slowCloses >= slowClosesUntilStalled {
			room.Soon = room.Later
		}
	}
	// A key that closes after its call gets some time, before others leave in its place.
	isPatient := fsm.WaitForRoom(d.view, t) < 2*fsm.RoomPatience
	if isReserved {
		isPatient = d.view.Now().Sub(need.ReservedAt) < fsm.RoomPatience
	}
	waitsForCalls := isPatient && room.Later.Covers(needed) && !room.Soon.Covers(needed)

	search := victimSearch{space: need.ID.Space(), missing: needed.Beyond(room.Soon)}
	if !isReserved || !waitsForCalls {
		search.add(d.idleVictims(w, t, search))
	}
	switch {
	case search.isComplete():
	case !isReserved && !d.isOverdue(t):
		return nil
	case waitsForCalls:
		plan.delay = forUserCode
		return plan
	default:
		betweenCalls, inCalls := d.busyVictims(w, t, search.space)
		if search.add(betweenCalls); !search.isComplete() {
			plan.delay, search.missing = forUserCode, needed.Beyond(room.Later)
			search.add(inCalls)
		}
	}
	if !search.isComplete() {
		plan.delay, plan.missing = forProtection, search.missing.Beyond(search.found).Amount
		return plan
	}
	plan.victims = search.needed()
	return plan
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
