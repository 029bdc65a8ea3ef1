package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A child with a sticky key needs a slot on the worker of this key, where its parent can't lend it one. If waiting parents
// have all slots there, and their own children are in the same situation, no task would ever end. So two more kinds of
// task runs lend their slots:
//
//   - An ancestor of the child lends at once, because it waits for the child. It also lends to the runs of the key that
//     must come before the child.
//   - If a worker is stalled, any parent on it lends whose own child needs a stalled worker too. A worker is stalled if each
//     task run that occupies its slots has a queued child. This loan is the last resort, because the lender's child might
//     end before the borrower, and then both would work.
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
	parents := d.view.ParentsWaitingAt(id, maxExaminedCallers)
	w, stalled := d.view.MustWorker(id), stalledWorkers{}
	stuck := d.stuckParents(w, stalled)
	var unbound *state.TaskRun
	for _, parent := range parents {
		if d.spend(2); d.hasUsedTwoBudgets() {
			return
		}
		lenders := append(fsm.LendingAncestors(d.view, parent, w), stuck...)
		if len(lenders) == 0 {
			continue
		}
		for _, child := range d.childPerKey(id, parent) {
			b, isBound := d.view.Binding(d.view.MustRun(child.Run).Sticky.ID)
			if (!isBound || b.Worker == id) && d.lendToFirst(w, lenders, d.awaitedTaskRuns(child, w, len(stuck) > 0)) {
				return
			}
			if !isBound && unbound == nil {
				unbound = child
			}
		}
	}
	if len(stuck) == 0 || d.lendToFirst(w, stuck, d.queuedFreeRuns(id)) || unbound == nil {
		return
	}
	// This worker can't take the new key, for example because it is draining.
	for _, other := range slices.Collect(d.view.ServingWorkers(w.Tenant)) {
		if d.spend(1); d.hasUsedTwoBudgets() {
			return
		}
		if stuck := d.stuckParents(other, stalled); len(stuck) > 0 && d.lendToFirst(other, stuck, d.awaitedTaskRuns(unbound, other, true)) {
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
		if !t.IsAssignable() || w.Fits(d.view.Task(t).Slots) {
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
	if _, isBound := d.view.Binding(key); isBound || d.view.HasRoomForKey(w, key.Space()) {
		if child.IsAssignable() && !fsm.WouldOvertake(d.view, child) {
			return []*state.TaskRun{child}
		}
		return d.firstTaskRunsOfKey(key)
	}
	if !isStalled {
		return nil
	}
	for _, phase := range []state.BindingPhase{state.BindingFinishing, state.BindingBusy} {
		for b := range d.view.BindingsInPhase(w.ID, phase, key.Space()) {
			if out = append(out, d.firstTaskRunsOfKey(b.ID)...); len(out) >= maxExaminedCalls || d.hasUsedTwoBudgets() {
				return out
			}
		}
	}
	return out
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

// stuckParents returns some task runs on a stalled worker whose children need stalled workers. It returns nil if the worker
// isn't stalled.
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
		if d.spend(1 + len(w.Labels)); d.hasUsedTwoBudgets() || d.suitsRun(w, r, t) && !d.isStalled(w.ID, stalled) {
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
		if d.spend(2); !t.TakesSlots() || d.view.Task(t).Durable || d.view.IsSharedCall(d.view.MustRun(t.Run)) {
			continue
		}
		if isStalled = len(d.view.QueuedChildren(id, t.ID, 1)) > 0; !isStalled {
			break
		}
	}
	stalled[id] = isStalled
	return isStalled
}
