package scheduler

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// assignChildrenInDrain gives a draining worker the children of its own tasks that no other worker can take;
// fsm/drain_children.go has the rule. Such a child can be in a class that the pass doesn't see. The search has no cursor.
func (d *decider) assignChildrenInDrain(id state.WorkerID) {
	if w := d.view.MustWorker(id); w.Mode != state.ModeDraining || !w.HasFree() || d.view.Counts().Queued == 0 || !d.view.Has(feature.ChildrenInDrain) {
		return
	}
	var parents []state.TaskRunID
	for t := range d.view.Assignments(id) {
		if d.spend(1); d.view.NextChildRun(t.ID, "") != nil {
			parents = append(parents, t.ID)
		}
	}
	for i, parent := range parents {
		// Each parent gets a share of the remaining steps, so that one with many children doesn't hide the others.
		stopAt := d.remainingSteps - (d.remainingSteps+maxDecideSteps)/(len(parents)-i)
		for child := d.view.NextChildRun(parent, ""); child != nil && d.remainingSteps >= stopAt; child = d.view.NextChildRun(parent, child.ID) {
			if d.spend(4); d.hasUsedTwoBudgets() || d.reachedMaxAssignments() {
				return
			}
			if _, isPinned := d.view.Pin(child.ID); !isPinned && !child.Status.Final() {
				d.assignChildInDrain(child, id)
			}
		}
	}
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
