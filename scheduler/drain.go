package scheduler

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// assignChildrenInDrain assigns child runs to the draining worker of their parent, if no other worker can run them; see
// fsm/worker_drain.go. The rest of the pass skips task runs that no active worker can run, so this search begins at the
// parents. It starts again in each pass, and ends when the budget is used up.
func (d *decider) assignChildrenInDrain(id state.WorkerID) {
	if w := d.view.MustWorker(id); w.Mode != state.ModeDraining || !w.HasFree() || d.view.Counts().Queued == 0 || !d.view.Has(feature.ChildrenInDrain) {
		return
	}
	// The parents take turns, so that one with many children doesn't hide the others.
	var turns []childPosition
	for parent := range d.view.Assignments(id) {
		turns = append(turns, childPosition{parent: parent.ID})
	}
	for len(turns) > 0 && !d.hasUsedTwoBudgets() && !d.reachedMaxAssignments() {
		at := turns[0]
		turns = turns[1:]
		d.spend(1)
		child := d.view.NextChildRun(at.parent, at.after)
		if child == nil {
			continue
		}
		d.spend(3)
		turns = append(turns, childPosition{at.parent, child.ID})
		if _, isPinned := d.view.Pin(child.ID); !isPinned && !child.Status.Final() {
			d.assignChildInDrain(child, id)
		}
	}
}

// childPosition is the place of a search among the children of one parent.
type childPosition struct {
	parent state.TaskRunID
	after  state.RunID
}

// assignChildInDrain assigns the queued task runs of a child run that has no pin, or a run that comes before it at its key.
func (d *decider) assignChildInDrain(child *state.Run, id state.WorkerID) {
	tasks := d.queuedTaskRuns(child)
	if child.UsesKey() {
		if _, isBound := d.view.Binding(child.Sticky.ID); isBound {
			return
		}
		tasks = append(d.firstTaskRunsOfKey(child.Sticky.ID), tasks...)
	}
	for _, queued := range tasks {
		// An assignment can change the other task runs and the worker.
		t, w := d.view.MustTaskRun(queued.ID), d.view.MustWorker(id)
		if _, isPinned := d.view.Pin(t.Run); isPinned || !t.IsAssignable() {
			continue
		}
		d.spend(taskRunCost)
		if fsm.RejectReason(d.view, w, t) == "" && d.assign(t, w, ReasonParent) {
			d.incomplete = true // the binding or the pin can park other task runs at this worker
		}
	}
}
