package check

import "github.com/limpet-dev/limpet/faults/history"

// causeUnsubscribed is the Cause of a Lease event if the worker has unsubscribed.
const causeUnsubscribed = "UNSUBSCRIBED"

// Eligibility checks that a worker only gets tasks that it may execute. The worker must have the labels that the task
// requires, must not be paused, and must not have unsubscribed since it last opened a stream. A draining worker only
// gets tasks of HARD runs that are pinned to it, and tasks of its own sticky keys. It gets no new keys.
func Eligibility(h history.History) []Violation {
	f := violationList{invariant: "fit"}
	leases, boundAt := map[string]history.Event{}, map[string]uint64{}
	for _, e := range h {
		switch {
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
			belongsHere := e.Fence == 0 && e.Strategy == history.Hard || e.Fence != 0 && boundAt[e.Key] != e.Index
			if known && l.Index < e.Index && (l.Mode == history.ModePaused || l.Mode == history.ModeDraining && !belongsHere) {
				f.add(e, "task run %s went to worker %s, which is %s", e.TaskRun, e.Worker, l.Mode)
			}
		}
	}
	return f.list
}
