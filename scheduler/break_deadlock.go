package scheduler

import (
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file ends deadlocks between runs with sticky keys that call each other.
//
// A parent keeps its slot while it waits for a child. Usually the child can borrow this slot (lendSlots in pinned.go). But
// a child with a sticky key must run on the worker of its key, which may not be the parent's. For example, workers A and B
// have one slot each. A task on A waits for a child whose key is on B, and a task on B waits for a child whose key is on A.
// Neither child gets a slot, so no task ever ends.
//
// # Terms
//
//   - A worker is stalled if each task run that occupies its slots waits for a queued child.
//   - A parent on a stalled worker is stuck if one of its children can run only on stalled workers.
//   - A free run is the run that saves and closes a key before the key leaves its worker.
//
// # Lenders
//
// Besides the parent, two kinds of task runs lend their slots:
//
//   - An ancestor of the child lends at once, because it waits for the child anyway. It also lends to the runs of the key
//     that must come before the child.
//   - A stuck parent lends to the children of others. This loan is the last resort: the lender's own child might end before
//     the borrower, and then lender and borrower would both work with one slot.
//
// # The search
//
// breakDeadlock tries three kinds of borrowers, and stops at the first loan:
//
//  1. the children that can run on this worker, or the runs that they wait for;
//  2. the free runs on this worker, which make room for other keys;
//  3. a child whose key has no worker yet, on another stalled worker.
//
// The search has limits but no cursor. In a deadlock, almost any loan helps, so the first candidates are enough.

const (
	// maxExaminedCallers limits the parents whose children one search checks on a worker.
	maxExaminedCallers = 256
	// maxExaminedCalls limits the children of one parent, and the runs of one key, that a search checks.
	maxExaminedCalls = 16
)

// breakDeadlock makes at most one loan for the children that wait for a worker, or whose parents are there.
func (d *decider) breakDeadlock(id state.WorkerID) {
	if !d.view.HasKeyBorrowers(id) || d.reachedMaxAssignments() {
		return
	}
	w, stalled := d.view.MustWorker(id), stalledWorkers{}
	stuck := d.stuckParents(w, stalled)
	unbound, isDone := d.lendToChildren(w, stuck)
	if isDone || len(stuck) == 0 {
		return
	}
	if d.lendToFirst(w, stuck, d.queuedFreeRuns(id)) {
		return
	}
	if unbound != nil { // this worker can't take the new key, for example because it is draining
		d.lendOnAnyStalledWorker(unbound, w.Tenant, stalled)
	}
}

// lendToChildren looks for a loan at worker w that helps a child to start. The lenders are the ancestors of the child, and
// the stuck parents on w. isDone is true if it has made a loan, or has no steps left. Otherwise, unbound is the first child
// whose key has no worker, or nil.
func (d *decider) lendToChildren(w *state.Worker, stuck []*state.TaskRun) (unbound *state.TaskRun, isDone bool) {
	for _, parent := range d.view.ParentsWaitingAt(w.ID, maxExaminedCallers) {
		if d.spend(2); d.hasUsedTwoBudgets() {
			return nil, true
		}
		if d.lendOnDisks(w.ID, parent) {
			return nil, true
		}
		lenders := append(fsm.LendingAncestors(d.view, parent, w), stuck...)
		if len(lenders) == 0 {
			continue
		}
		for _, child := range d.childPerKey(w.ID, parent) {
			b, isBound := d.view.Binding(d.view.MustRun(child.Run).Sticky.ID)
			if isKeyElsewhere := isBound && b.Worker != w.ID; isKeyElsewhere {
				continue
			}
			if d.lendToFirst(w, lenders, d.awaitedTaskRuns(child, w, len(stuck) > 0)) {
				return nil, true
			}
			if !isBound && unbound == nil {
				unbound = child
			}
		}
	}
	return unbound, false
}

// lendOnDisks looks for an ancestor that lends its slots for a child of parent whose key needs the ancestor's disk. Such a key has
// no worker yet, so the indexes list the child only for the worker at. It reports whether it has made a loan.
func (d *decider) lendOnDisks(at state.WorkerID, parent state.TaskRunID) bool {
	if !d.view.HasDisks() {
		return false
	}
	for _, child := range d.childPerKey(at, parent) {
		r := d.view.MustRun(child.Run)
		if r.NeededDisk() == "" {
			continue
		}
		for _, w := range slices.Collect(d.view.WorkersOfDisk(r.Tenant, r.NeededDisk())) {
			d.spend(1)
			lenders := fsm.LendingAncestors(d.view, parent, w)
			if w.ID == at || len(lenders) == 0 {
				continue
			}
			awaited := d.awaitedTaskRuns(child, w, false)
			if !d.view.HasRoomFor(w, r.Sticky.ID) {
				awaited = d.queuedFreeRuns(w.ID)
			}
			if d.lendToFirst(w, lenders, awaited) {
				return true
			}
		}
	}
	return false
}

// lendOnAnyStalledWorker looks for a stuck parent on any worker of a tenant that lends its slots for a child whose key has
// no worker.
func (d *decider) lendOnAnyStalledWorker(child *state.TaskRun, tenant state.TenantID, stalled stalledWorkers) {
	for _, w := range slices.Collect(d.view.ServingWorkers(tenant)) {
		if d.spend(1); d.hasUsedTwoBudgets() {
			return
		}
		if stuck := d.stuckParents(w, stalled); len(stuck) > 0 && d.lendToFirst(w, stuck, d.awaitedTaskRuns(child, w, true)) {
			return
		}
	}
}

// hasUsedTwoBudgets reports whether breakDeadlock must stop. It has no cursor, so it may use one more budget after the
// visit of its worker.
func (d *decider) hasUsedTwoBudgets() bool { return d.remainingSteps <= -maxDecideSteps }

// childPerKey returns one queued child of a parent for each of the first sticky keys that its children have.
func (d *decider) childPerKey(at state.WorkerID, parent state.TaskRunID) (out []*state.TaskRun) {
	var keys []state.KeyID
	for _, child := range d.view.QueuedChildren(at, parent, maxExaminedCalls) {
		d.spend(2)
		if r := d.view.MustRun(child.Run); r.UsesKey() && !slices.Contains(keys, r.Sticky.ID) {
			keys, out = append(keys, r.Sticky.ID), append(out, child)
		}
	}
	return out
}

// lendToFirst assigns the first of some task runs that needs a loan at worker w, and gets one from one of the lenders. It
// reports whether it has assigned one.
func (d *decider) lendToFirst(w *state.Worker, lenders, tasks []*state.TaskRun) bool {
	for _, t := range tasks {
		if needsLoan := t.IsAssignable() && !w.Fits(d.view.Task(t).Slots); !needsLoan {
			continue
		}
		d.spend(taskRunCost)
		if lender := fsm.ChooseLender(d.view, w, t, lenders); lender != nil && d.borrowSlots(t, lender) {
			d.incomplete = true // other children may have ancestors here too
			return true
		}
	}
	return false
}

// awaitedTaskRuns returns the queued task runs that must run on worker w, so that a child with a sticky key can end. They
// belong to the child, or to the runs before it. If the worker isStalled, they can also belong to the keys that must become
// idle and make room.
func (d *decider) awaitedTaskRuns(child *state.TaskRun, w *state.Worker, isStalled bool) (out []*state.TaskRun) {
	key := d.view.MustRun(child.Run).Sticky.ID
	_, isBound := d.view.Binding(key)
	if hasRoom := isBound || d.view.HasRoomFor(w, key); hasRoom {
		if isNextOfKey := child.IsAssignable() && !fsm.WouldOvertake(d.view, child); isNextOfKey {
			return []*state.TaskRun{child}
		}
		return d.firstTaskRunsOfKey(key)
	}
	if !isStalled {
		return nil
	}
	for other := range d.keysInTheWay(w, key) {
		if out = append(out, d.firstTaskRunsOfKey(other)...); len(out) >= maxExaminedCalls || d.hasUsedTwoBudgets() {
			break
		}
	}
	return out
}

// keysInTheWay iterates over the keys with runs that hold or have reserved the room that a key lacks on a worker.
func (d *decider) keysInTheWay(w *state.Worker, key state.KeyID) iter.Seq[state.KeyID] {
	return func(yield func(state.KeyID) bool) {
		for _, phase := range []state.BindingPhase{state.BindingFinishing, state.BindingBusy} {
			for _, space := range w.RivalSpaces(key.Space()) {
				for b := range d.view.BindingsInPhase(w.ID, phase, space) {
					if !yield(b.ID) {
						return
					}
				}
			}
		}
		for need := range d.view.ReservationsBefore(w, key) {
			if !yield(need.ID) {
				return
			}
		}
	}
}

// firstTaskRunsOfKey returns the queued task runs of the oldest runs that use a key and aren't deferred.
func (d *decider) firstTaskRunsOfKey(key state.KeyID) (out []*state.TaskRun) {
	for _, stage := range []state.KeyStage{state.KeyStaying, state.KeyReady} {
		examined := 0
		for r := range d.view.KeyRuns(key, stage) {
			out = append(out, d.queuedTaskRuns(r)...)
			if examined++; examined == maxExaminedCalls {
				break
			}
		}
	}
	return out
}

// queuedFreeRuns returns the queued task runs of the free runs on a worker.
func (d *decider) queuedFreeRuns(id state.WorkerID) (out []*state.TaskRun) {
	for b := range d.view.BindingsOn(id, state.BindingFreeing) {
		out = append(out, d.queuedTaskRuns(d.view.MustRun(b.FreeRun))...)
	}
	return out
}

func (d *decider) queuedTaskRuns(r *state.Run) (out []*state.TaskRun) {
	d.spend(len(r.Tasks))
	for _, id := range r.Tasks {
		if t := d.view.MustTaskRun(id); t.WantsWorker() {
			out = append(out, t)
		}
	}
	return out
}

// stalledWorkers caches the results of isStalled until the next assignment. It is never iterated.
type stalledWorkers map[state.WorkerID]bool

// stuckParents returns the first stuck parents on a worker. It returns nil if the worker isn't stalled.
func (d *decider) stuckParents(w *state.Worker, stalled stalledWorkers) (out []*state.TaskRun) {
	if !d.isStalled(w.ID, stalled) {
		return nil
	}
	isStuck := func(child *state.TaskRun) bool { return d.needsStalledWorker(child, stalled) }
	for parent := range d.view.Lenders(w.ID, "") {
		if slices.ContainsFunc(d.childPerKey(w.ID, parent.ID), isStuck) {
			out = append(out, parent)
		}
		if len(out) == maxExaminedCalls || d.hasUsedTwoBudgets() {
			break
		}
	}
	return out
}

// needsStalledWorker reports whether all workers that could run a task run with a sticky key are stalled.
func (d *decider) needsStalledWorker(t *state.TaskRun, stalled stalledWorkers) bool {
	r := d.view.MustRun(t.Run)
	if b, isBound := d.view.Binding(r.Sticky.ID); isBound {
		return d.isStalled(b.Worker, stalled)
	}
	for w := range d.view.ServingWorkers(t.Tenant) {
		if d.spend(1 + len(w.Labels)); d.hasUsedTwoBudgets() {
			return false // in doubt, make no loan
		}
		if d.suitsRun(w, r, t) && !d.isStalled(w.ID, stalled) {
			return false
		}
	}
	return true
}

// isStalled reports whether task runs occupy slots of a worker, and each of them has a queued child with a sticky key or
// strategy. Durable tasks and shared calls don't count, because they have their own slots.
func (d *decider) isStalled(id state.WorkerID, stalled stalledWorkers) bool {
	isStalled, isKnown := stalled[id]
	if isKnown {
		return isStalled
	}
	for t := range d.view.Assignments(id) {
		d.spend(2)
		occupiesSlots := t.TakesSlots() && !d.view.Task(t).Durable && !d.view.IsSharedCall(d.view.MustRun(t.Run))
		if !occupiesSlots {
			continue
		}
		isStalled = len(d.view.QueuedChildren(id, t.ID, 1)) > 0
		if !isStalled {
			break
		}
	}
	stalled[id] = isStalled
	return isStalled
}
