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
//   - An ancestor of the child lends at once, because it waits for the child.
//   - If a worker is stalled, any parent on it lends whose own child can't start either. A worker is stalled if each task
//     run that occupies its slots has a queued child. This loan is the last resort, because the lender's child might end
//     before the borrower, and then both would work.

const (
	// maxExaminedCallers limits the parents whose children one search checks on a worker.
	maxExaminedCallers = 256
	// maxExaminedCalls limits the children of one parent, and the runs of one key, that a search checks.
	maxExaminedCalls = 16
)

// breakDeadlock makes at most one loan for the children that wait for a worker, or whose parents are there.
func (d *decider) breakDeadlock(id state.WorkerID) {
	if d.view.CountStickyKeys() == 0 || d.reachedMaxAssignments() {
		return
	}
	w := d.view.MustWorker(id)
	stuck := d.stuckParents(w)
	var unbound *state.TaskRun
	for _, child := range d.view.ChildrenWaitingAt(id, maxExaminedCallers, maxExaminedCalls) {
		// The search has no cursor, so it may use one more budget, even if the visit has used up the first one.
		if d.spend(2); d.remainingSteps <= -maxDecideSteps {
			return
		}
		r := d.view.MustRun(child.Run)
		if !r.UsesKey() {
			continue
		}
		switch b, isBound := d.view.Binding(r.Sticky.ID); {
		case isBound && b.Worker != id:
		case len(stuck) == 0:
			if !fsm.WouldOvertake(d.view, child) && d.lendToFirst(w, nil, child) {
				return
			}
		case d.lendToFirst(w, stuck, d.awaitedTaskRuns(child, w)...):
			return
		case !isBound && unbound == nil:
			unbound = child
		}
	}
	if len(stuck) == 0 || d.lendToFirst(w, stuck, d.queuedFreeRuns(id)...) || unbound == nil {
		return
	}
	// This worker can't take the new key, for example because it is draining.
	for _, other := range slices.Collect(d.view.ServingWorkers(w.Tenant)) {
		if d.spend(1); other.ID == id {
			continue
		}
		if stuck := d.stuckParents(other); len(stuck) > 0 && d.lendToFirst(other, stuck, d.awaitedTaskRuns(unbound, other)...) {
			return
		}
	}
}

// lendToFirst assigns the first of some task runs that needs a loan at worker w, and gets one from an ancestor or from one
// of the task runs in stuck. It reports whether it has assigned one.
func (d *decider) lendToFirst(w *state.Worker, stuck []*state.TaskRun, tasks ...*state.TaskRun) bool {
	for _, t := range tasks {
		if !t.IsAssignable() || w.Fits(d.view.Task(t).Slots) {
			continue
		}
		d.spend(taskRunCost)
		if lender := fsm.FindLender(d.view, w, t, stuck); lender != nil && d.borrowSlots(t, lender) {
			d.incomplete = true // other children may have ancestors here too
			return true
		}
	}
	return false
}

// awaitedTaskRuns returns the queued task runs that must run on worker w, so that a child with a sticky key can end. They
// belong to the child, to the runs before it, or to the keys that must become idle and make room.
func (d *decider) awaitedTaskRuns(child *state.TaskRun, w *state.Worker) (out []*state.TaskRun) {
	key := d.view.MustRun(child.Run).Sticky.ID
	if _, isBound := d.view.Binding(key); isBound || d.view.HasRoomForKey(w, key.Space()) {
		if child.IsAssignable() && !fsm.WouldOvertake(d.view, child) {
			return []*state.TaskRun{child}
		}
		return append(d.firstTaskRunsOfKey(key), child)
	}
	for _, phase := range []state.BindingPhase{state.BindingFinishing, state.BindingBusy} {
		for b := range d.view.BindingsInPhase(w.ID, phase, key.Space()) {
			if out = append(out, d.firstTaskRunsOfKey(b.ID)...); len(out) >= maxExaminedCalls || d.remainingSteps <= -maxDecideSteps {
				return out
			}
		}
	}
	return out
}

// firstTaskRunsOfKey returns the queued task runs of the oldest runs that use a key and aren't held.
func (d *decider) firstTaskRunsOfKey(key state.KeyID) (out []*state.TaskRun) {
	for _, stage := range []state.KeyStage{state.KeyStarted, state.KeyReady} {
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

// stuckParents returns some task runs on a stalled worker with a child that can't start, or nil if the worker isn't stalled.
func (d *decider) stuckParents(w *state.Worker) (out []*state.TaskRun) {
	if !d.isStalled(w.ID) {
		return nil
	}
	stalled := map[state.WorkerID]bool{w.ID: true} // never iterated, because the order of a map is random
	isStuck := func(child *state.TaskRun) bool {
		r := d.view.MustRun(child.Run)
		if !r.UsesKey() {
			return false
		}
		b, isBound := d.view.Binding(r.Sticky.ID)
		if !isBound {
			other, _ := d.chooseWorkerForKey(r, child)
			return other == nil
		}
		if _, isKnown := stalled[b.Worker]; !isKnown {
			stalled[b.Worker] = d.isStalled(b.Worker)
		}
		return stalled[b.Worker]
	}
	for parent := range d.view.Lenders(w.ID, "") {
		if !parent.TakesSlots() {
			continue
		}
		for _, child := range d.view.QueuedChildren(parent, maxExaminedCalls) {
			d.spend(2)
			if isStuck(child) {
				out = append(out, parent)
				break
			}
		}
		if len(out) == maxExaminedCalls {
			break
		}
	}
	return out
}

// isStalled reports whether task runs occupy slots of a worker, and each of them has a queued child. Durable tasks don't
// count, because they have their own slots, and give them up when they wait.
func (d *decider) isStalled(id state.WorkerID) (isStalled bool) {
	for t := range d.view.Assignments(id) {
		d.spend(2)
		if !t.TakesSlots() || d.view.Task(t).Durable {
			continue
		}
		if isStalled = len(d.view.QueuedChildren(t, 1)) > 0; !isStalled {
			return false
		}
	}
	return isStalled
}
