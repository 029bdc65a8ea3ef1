package scheduler

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file plans how one worker can make room for one key. It changes nothing. A plan takes the first row that makes enough room:
//
//	the key has waited       it counts on closing keys that    and evicts                           delay
//	any time                 wait for no call                  idle keys                            forCloses
//	2 * fsm.RoomPatience     wait for no call                  also busy keys between two calls     forBusyKeys
//	fsm.RoomPatience         may still be in a call            also busy keys in a call             forCalls
//
// Idle keys leave in the order of their last use, and busy keys in the order of their arrival; see fsm/class_displace.go. No key leaves
// unless the plan makes enough room. If no row does, an overdue key with an amount reserves the worker all the same. No other key comes
// there then, so the last row applies when the present keys have lost their protection.

const (
	// maxExaminedBusyKeys limits the search for a busy key with a place. The workers share it, but each gets minExaminedBusyKeys.
	maxExaminedBusyKeys = 4096
	minExaminedBusyKeys = 16
	// maxReservations limits the reservations of one resource on a worker, because each check for room reads them.
	maxReservations = 32
	// slowClosesUntilStalled is the number of slow closes from which no further key leaves a worker in their place. Probably all its
	// closes are slow then, and each one takes a slot and blocks the calls of its key.
	slowClosesUntilStalled = 2
)

// delay names the rows of the table above. The better row comes first.
type delay int

const (
	forCloses delay = iota
	forBusyKeys
	forCalls
	forProtection
	forever // the worker has no plan
)

// roomPlan is a way to make room on one worker.
type roomPlan struct {
	worker    *state.Worker
	needed    state.Room
	evictions []*state.Binding
	delay     delay
	// places is the number of waiting keys without an amount that get room by this plan.
	places int
	// hasSlowClose is true if the plan needs further closes on a worker where one is slow.
	hasSlowClose, lacksSlot bool
}

// isOnItsWay reports whether the room comes without further evictions, and without a wait for calls.
func (p *roomPlan) isOnItsWay() bool { return p.delay == forCloses && len(p.evictions) == 0 }

// costs returns the disadvantages of a plan, the most important first. The first two decide its speed.
func (p *roomPlan) costs() [6]int64 {
	var busyKeys, newest int64
	for _, b := range p.evictions {
		if newest = int64(b.LastUse); b.Phase == state.BindingBusy {
			busyKeys, newest = busyKeys+1, int64(b.Since)
		}
	}
	return [...]int64{int64(p.delay), oneIf(p.hasSlowClose), oneIf(len(p.evictions) > 0), oneIf(p.lacksSlot), busyKeys, newest}
}

func (p *roomPlan) isBetterThan(other *roomPlan) bool {
	a, b := p.costs(), other.costs()
	return slices.Compare(a[:], b[:]) < 0
}

func (p *roomPlan) isFasterThan(other *roomPlan) bool {
	a, b := p.costs(), other.costs()
	return slices.Compare(a[:2], b[:2]) < 0
}

func oneIf(isTrue bool) int64 {
	if isTrue {
		return 1
	}
	return 0
}

// planRoom returns the plan for the next key of a search on a full worker.
func (d *decider) planRoom(s *roomSearch, w *state.Worker) roomPlan {
	space := s.key.Space()
	p := roomPlan{worker: w, needed: d.view.RoomNeededOn(w, s.key), delay: forever}
	hasAmount := p.needed.Amount > 0
	// At first, a place goes to the key that has been idle longest in the whole cluster, as in a single cache.
	p.lacksSlot = (hasAmount || s.isOverdue()) && !d.hasSlotSoon(w, s.task)
	if hasAmount && !d.mayReserve(s, w) {
		return p
	}
	var room state.Outlook
	closes, slowCloses := d.countCloses(w, space)
	if hasAmount {
		room = fsm.RoomForCall(d.view, w, s.task)
	} else {
		p.needed, room = state.Room{Keys: s.promised[w.ID] + 1}, d.placesOn(w, space, closes, slowCloses)
	}
	if p.complete(forCloses, room.Soon, nil, space) {
		return p
	}
	p.hasSlowClose = slowCloses > 0
	isStalled := slowCloses >= slowClosesUntilStalled

	keys := d.evictableKeys(s, w, state.BindingIdle, p.needed.Beyond(room.Soon))
	if isDone := !isStalled && p.complete(forCloses, room.Soon, keys, space); isDone || !s.isOverdue() {
		return p
	}
	keys = append(keys, d.evictableKeys(s, w, state.BindingBusy, p.needed)...)
	if (s.waited >= 2*fsm.RoomPatience || p.hasSlowClose) && !isStalled && d.hasSlot(w, s.task) {
		betweenCalls := slices.DeleteFunc(slices.Clone(keys), func(b *state.Binding) bool { return !fsm.IsBetweenCalls(d.view, b.ID) })
		if p.complete(forBusyKeys, room.Soon, betweenCalls, space) {
			return p
		}
	}
	if !p.complete(forCalls, room.Later, keys, space) && hasAmount {
		p.delay = forProtection
	}
	return p
}

// complete makes a plan evict the first of some keys, as far as they are needed beside the room that is coming. If all of them together
// aren't enough, it returns false and leaves the plan unchanged.
func (p *roomPlan) complete(delay delay, room state.Room, keys []*state.Binding, space string) bool {
	n := 0
	for ; !room.Covers(p.needed); n++ {
		if n == len(keys) {
			return false
		}
		room = room.Plus(roomOf(p.worker, keys[n], space))
	}
	for _, b := range slices.Backward(keys[:n]) { // a later and larger key can make an earlier one unnecessary
		if rest := room.Minus(roomOf(p.worker, b, space)); rest.Covers(p.needed) {
			room = rest
		} else {
			p.evictions = append(p.evictions, b)
		}
	}
	slices.Reverse(p.evictions)
	p.delay, p.places = delay, 1+room.Keys-p.needed.Keys
	return true
}

// roomOf returns the room that the key with the binding b takes from the keys of a space on its worker.
func roomOf(w *state.Worker, b *state.Binding, space string) state.Room {
	if w.Resource(space) == nil {
		return state.Room{Keys: 1}
	}
	return state.RoomOfKey(b.ID, b.Amount, space)
}

// evictableKeys returns the idle or the busy keys that may leave a worker for a search, in the order in which they should. It reads the idle
// keys of each class only until they cover the missing room.
func (d *decider) evictableKeys(s *roomSearch, w *state.Worker, phase state.BindingPhase, missing state.Room) (keys []*state.Binding) {
	space, isIdle := s.key.Space(), phase == state.BindingIdle
	limit := max(minExaminedBusyKeys, maxExaminedBusyKeys/max(1, len(s.plans)))
	for _, rival := range w.RivalSpaces(space) {
		if w.Class(rival).NeverEvicts {
			continue
		}
		found, examined := state.Room{}, 0
		if rival != space { // its keys hold no places of this space
			found.Keys = missing.Keys
		}
		for b := range d.view.BindingsInPhase(w.ID, phase, rival) {
			if (isIdle && found.Covers(missing)) || (!isIdle && missing.Amount == 0 && examined == limit) {
				break
			}
			if examined++; isIdle || fsm.MayDisplace(d.view, s.task, b) {
				keys, found = append(keys, b), found.Plus(roomOf(w, b, space))
			}
		}
		d.spend(examined)
	}
	slices.SortStableFunc(keys, func(a, b *state.Binding) int {
		if isIdle {
			return cmp.Compare(a.LastUse, b.LastUse)
		}
		return cmp.Compare(a.Since, b.Since)
	})
	return keys
}

// placesOn is like [state.View.RoomFor], for a full worker on which the space has no resource. The result is never negative: if the max
// was lowered, keys leave one after the other until there is room.
func (d *decider) placesOn(w *state.Worker, space string, closes, slowCloses int) state.Outlook {
	// A million keys can be due at once, so those are only counted.
	later := w.KeyOptions(space).Max - d.view.CountKeysOn(w.ID, space) + closes +
		d.view.CountInPhase(w.ID, state.BindingDue, space) + d.view.CountInPhase(w.ID, state.BindingDueWithRuns, space)
	soon := later - slowCloses
	for b := range d.view.BindingsInPhase(w.ID, state.BindingFinishing, space) {
		d.spend(1)
		if later++; d.view.LeavesSoon(b) {
			soon++
		}
	}
	return state.Outlook{Soon: state.Room{Keys: max(0, soon)}, Later: state.Room{Keys: max(0, later)}}
}

// mayReserve reports whether the key of a search has its reservation on a worker, or may add one there.
func (d *decider) mayReserve(s *roomSearch, w *state.Worker) bool {
	if !fsm.MayReserve(d.view, w, s.task) {
		return false
	}
	earlier := len(slices.Collect(d.view.ReservationsBefore(w, s.key)))
	if d.spend(taskRunCost + earlier); earlier == 0 || w.ID == d.view.KeyNeed(s.key).Worker {
		return true
	}
	// Free runs get slots before new keys do. So the first key would wait for the evictions of all the others.
	wouldDelayOthers := !s.isOverdue() && !d.hasSlotSoon(w, s.task)
	followsIncompletePlan := !d.view.RoomFor(w, s.key).Later.Covers(state.Room{})
	return earlier < maxReservations && !wouldDelayOthers && !followsIncompletePlan
}

// countCloses counts the keys on a worker that have a free run and hold room of a space, and those among them that are slow to close.
func (d *decider) countCloses(w *state.Worker, space string) (all, slow int) {
	for _, rival := range w.RivalSpaces(space) {
		for b := range d.view.BindingsInPhase(w.ID, state.BindingFreeing, rival) {
			if all++; d.view.IsSlowToClose(b) {
				slow++
			}
		}
	}
	d.spend(all)
	return all, slow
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
		if d.spend(1); !d.view.IsSlowToClose(b) && d.hasBegunFreeRun(b) {
			return true
		}
	}
	return false
}

func (d *decider) hasBegunFreeRun(b *state.Binding) bool {
	free, ok := d.view.Run(b.FreeRun)
	return ok && d.view.MustTaskRun(free.Tasks[0]).Status.Held()
}
