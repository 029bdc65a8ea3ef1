package fsm

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A drain waits for the tasks of its worker, and these may wait for child runs. If no other worker can run such a child,
// the drain would end only at its deadline, and the state of the parent's key would be lost. So the draining worker
// accepts the child itself. The child's sticky key is bound there, closes at once, and leaves through its free run.
//
// A child can wait at the limit of its key behind older runs. Then the worker accepts the first of them. This binds the key,
// and the child stays with the closing key, while the other runs are deferred; see sticky_key_defer.go.
//
// The cluster doesn't know whether a parent really waits. If each task starts a child and ends, the drain would never end.
// So once an ancestor has ended, a child must first wait for childDelayInDrain. A parent that doesn't wait has usually ended
// by then.

// These constants are part of the log's meaning, so a change needs a new level.
const (
	childDelayInDrain = 750 * time.Millisecond
	// maxParentsInDrain and maxChildrenInDrain limit the search for a child that waits behind another run of its key.
	maxParentsInDrain  = 256
	maxChildrenInDrain = 16
)

// isNeededForDrain reports whether the candidate, a draining worker, must accept the task because one of its own tasks may
// wait for it.
func (c candidate) isNeededForDrain() bool {
	if !c.view.Has(feature.ChildrenInDrain) || len(c.run.Tasks) == 0 {
		return false
	}
	return (isChildOnWorker(c.view, c.run, c.worker.ID) || c.blocksChildOfWorker()) && !c.hasOtherWorker()
}

// isChildOnWorker reports whether a worker holds the parent of the run r, and the delay of r is over.
func isChildOnWorker(s state.View, r *state.Run, w state.WorkerID) bool {
	parent, ok := s.TaskRun(r.ParentTaskRun)
	if !ok || !parent.Status.Held() || parent.Worker != w || s.CannotWaitFor(parent, r) {
		return false
	}
	return !slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool { return isDelayedInDrain(s.MustTaskRun(id)) })
}

// blocksChildOfWorker reports whether the run is next at a key without a binding, and a child of the worker waits behind it.
func (c candidate) blocksChildOfWorker() bool {
	s, r := c.view, c.run
	if !r.UsesKey() || !s.HasKeyBorrowers(c.worker.ID) || len(taskRunsWhere(s, r, (*state.TaskRun).IsAssignable)) == 0 {
		return false
	}
	if _, isBound := s.Binding(r.Sticky.ID); isBound {
		return false
	}
	for _, parent := range s.ParentsWaitingAt(c.worker.ID, maxParentsInDrain) {
		for _, t := range s.QueuedChildren(c.worker.ID, parent, maxChildrenInDrain) {
			child := s.MustRun(t.Run)
			if !t.IsAssignable() && child.UsesKey() && child.Sticky.ID == r.Sticky.ID && isChildOnWorker(s, child, c.worker.ID) {
				return true
			}
		}
	}
	return false
}

// hasOtherWorker reports whether a connected and active worker could run the task if it were idle.
func (c candidate) hasOtherWorker() bool {
	s := c.view
	isHard := s.StrategyOf(c.run) == definition.StrategyHard
	for p := range s.Profiles(c.run.Tenant, c.task.Action) {
		if p.Serving == 0 {
			continue
		}
		w := p.Worker()
		if permanentObjection(s, w, c.task, c.run).code == "" && (!isHard || len(runObjections(s, w, s.MustVersion(c.run.Version), c.run, 1)) == 0) {
			return true
		}
	}
	return false
}

// drainDelayOf returns the time until which the draining worker of its parent doesn't accept a queued task run, or 0.
func drainDelayOf(s state.View, t *state.TaskRun) state.Instant {
	r, until := s.MustRun(t.Run), t.QueuedAt.Add(childDelayInDrain)
	if r.ParentTaskRun == "" || s.Now() >= until || t.ScheduleBy <= until || !s.Has(feature.ChildrenInDrain) || s.Task(t).Batch != nil {
		return 0
	}
	root := r
	for ancestor, above := range taskRunAndAncestors(s, r.ParentTaskRun, r.Tenant) {
		if root == r && !isOnDrainingWorker(s, ancestor) {
			return 0
		}
		root = above
	}
	if root == r || root.ParentTaskRun == "" {
		return 0
	}
	return until
}

// isDelayedInDrain reports whether the deadline of a task run comes from drainDelayOf.
func isDelayedInDrain(t *state.TaskRun) bool {
	return t.Status == state.Queued && !t.Paused && t.Deadline == t.QueuedAt.Add(childDelayInDrain) && t.Deadline < t.ScheduleBy
}

// isOnDrainingWorker reports whether a draining worker holds a task run.
func isOnDrainingWorker(s state.View, t *state.TaskRun) bool {
	w, isKnown := s.Worker(t.Worker)
	return isKnown && t.Status.Held() && w.Mode == state.ModeDraining
}
