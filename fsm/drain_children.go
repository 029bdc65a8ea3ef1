package fsm

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A drain waits for the tasks of its worker, and these may wait for child runs. If no other worker can take such a child,
// the drain might end only at its deadline, and the state of the parent's key would be lost. A full worker doesn't count,
// because its tasks may wait for the drain. So the draining worker accepts the child itself. The child's sticky key is bound
// there, closes at once, and leaves through its free run.
//
// A child can wait at the limit of its key behind older runs. Then the worker accepts the first of them. This binds the key,
// and the child stays with the closing key, while the other runs are deferred; see sticky_key_defer.go.
//
// The cluster doesn't know whether a parent really waits. If each task starts a child and ends, the drain would never end.
// So the children of a run that was created during the drain, and whose parent has ended, must first wait. The later that run
// was created, the longer they wait. In the end, a parent that doesn't wait is gone before the delay is over, while a parent
// that waits still gets its child. For this, the delay is at most half of the child's schedule timeout. So only the deadline of
// the drain ends a chain of tasks that each run for longer.

// These constants are part of the log's meaning, so a change needs a new level.
const (
	minDelayInDrain = 750 * time.Millisecond
	// maxParentsInDrain and maxChildrenInDrain limit the search for a child that waits behind another run of its key.
	maxParentsInDrain  = 256
	maxChildrenInDrain = 16
)

// isNeededForDrain reports whether the candidate, a draining worker, must accept the task because one of its own tasks may
// wait for it.
func (c candidate) isNeededForDrain() bool {
	// UnavailableReasons passes an empty run.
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
	return !slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t := s.MustTaskRun(id)
		return t.Status == state.Queued && s.Now() < t.DelayedUntil
	})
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

// hasOtherWorker reports whether an active worker could take the task now. Room that an eviction or a free run could make
// doesn't count: the scheduler may evict nothing, and a free run may wait for the drain.
func (c candidate) hasOtherWorker() bool {
	s := c.view
	isHard := s.StrategyOf(c.run) == definition.StrategyHard
	for p := range s.Profiles(c.run.Tenant, c.task.Action) {
		if permanentObjection(s, p.Worker(), c.task, c.run).code != "" {
			continue
		}
		for _, quiet := range []bool{false, true} {
			for w := range s.FreeWorkers(p, quiet) {
				other := candidate{view: s, worker: w, task: c.task, run: c.run}
				canStart := permanentObjection(s, w, c.task, c.run).code == "" && checkStepStream(other).code == "" && w.Fits(c.task.Slots)
				if canStart && other.checkKey().code == "" && (!isHard || len(runObjections(s, w, s.MustVersion(c.run.Version), c.run, 1)) == 0) {
					return true
				}
			}
		}
	}
	return false
}

// drainDelayOf returns the time until which the draining worker of its parent doesn't accept a task run of r that is being
// queued with a schedule timeout, or 0.
func drainDelayOf(s state.View, r *state.Run, timeout time.Duration) state.Instant {
	parent, ok := s.TaskRun(r.ParentTaskRun)
	if !ok || !s.Has(feature.ChildrenInDrain) || !isOnDrainingWorker(s, parent) {
		return 0
	}
	root, since := r, s.MustWorker(parent.Worker).DrainSince
	for _, above := range taskRunAndAncestors(s, parent.ID, r.Tenant) {
		root = above
	}
	if root.ParentTaskRun == "" || root.CreatedAt < since {
		return 0
	}
	delay := minDelayInDrain
	if since != 0 { // otherwise, the drain has begun before level 8
		delay = max(delay, root.CreatedAt.Sub(since)/2)
	}
	return s.Now().Add(min(delay, timeout/2))
}

// isOnDrainingWorker reports whether a draining worker holds a task run.
func isOnDrainingWorker(s state.View, t *state.TaskRun) bool {
	w, isKnown := s.Worker(t.Worker)
	return isKnown && t.Status.Held() && w.Mode == state.ModeDraining
}
