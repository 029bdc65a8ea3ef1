package check

import "github.com/limpet-dev/limpet/faults/history"

// causeUnsubscribed is the Cause of a Lease event if the worker has unsubscribed.
const causeUnsubscribed = "UNSUBSCRIBED"

// Eligibility checks that a worker only gets tasks that it may execute. The worker must have the labels that the task
// requires, must not be paused, and must not have unsubscribed since it last opened a stream. A draining worker only
// gets tasks of HARD runs that are pinned to it, and tasks of its own sticky keys. It gets no new keys, except for the
// children of its own tasks.
func Eligibility(h history.History) []Violation {
	f := violationList{invariant: "fit"}
	leases, boundAt := map[string]history.Event{}, map[string]uint64{}
	children := childTracker{created: map[string]history.Event{}, workers: map[string]string{}, endedAt: map[string]uint64{}}
	for _, e := range h {
		switch children.record(e); {
		case e.Kind == history.Lease:
			leases[e.Worker] = e
		case e.Kind == history.KeyBound:
			boundAt[e.Key] = e.Index
		case e.Kind != history.Assigned:
		case e.Detail != "":
			f.add(e, "task run %s went to worker %s, which does not have the label %s as it is required", e.TaskRun, e.Worker, e.Detail)
		case leases[e.Worker].Cause == causeUnsubscribed:
			f.add(e, "task run %s went to worker %s, which has said goodbye", e.TaskRun, e.Worker)
		default:
			// The worker's mode may have changed in the same log entry, after the assignment. So only modes from
			// earlier entries count.
			l, known := leases[e.Worker]
			isHardWithoutKey := e.Fence == 0 && e.Strategy == history.Hard
			wasKeyBoundBefore := e.Fence != 0 && boundAt[e.Key] != e.Index
			belongsHere := isHardWithoutKey || wasKeyBoundBefore || children.isNeeded(e)
			isNewWorkInDrain := l.Mode == history.ModeDraining && !belongsHere
			if known && l.Index < e.Index && (l.Mode == history.ModePaused || isNewWorkInDrain) {
				f.add(e, "task run %s went to worker %s, which is %s", e.TaskRun, e.Worker, l.Mode)
			}
		}
	}
	return f.list
}

// childTracker follows the child runs of a history, and the workers of their parents.
type childTracker struct {
	created map[string]history.Event // child run -> its RunCreated event
	workers map[string]string        // task run -> the worker of its latest assignment
	endedAt map[string]uint64        // task run -> the log entry that has ended this assignment
}

func (c childTracker) record(e history.Event) {
	switch {
	case e.Kind == history.RunCreated && e.TaskRun != "":
		c.created[e.Run] = e
	case e.Kind == history.Assigned:
		c.workers[e.TaskRun], c.endedAt[e.TaskRun] = e.Worker, 0
	case e.Kind == history.Ended:
		c.endedAt[e.TaskRun] = e.Index
	}
}

// isNeeded reports whether the worker of an assignment holds a task that has started the run, or another run of its key.
func (c childTracker) isNeeded(e history.Event) bool {
	for run, child := range c.created {
		end := c.endedAt[child.TaskRun]
		hasSameKey := e.Key != "" && child.Key == e.Key
		isParentHere := c.workers[child.TaskRun] == e.Worker && (end == 0 || end == e.Index)
		if (run == e.Run || hasSameKey) && isParentHere {
			return true
		}
	}
	return false
}
