package check

import "github.com/limpet-dev/limpet/faults/history"

// WarmKeys checks invariant I32: a task is told that its sticky key is warm only if its worker has completed a task under
// the key's present binding. Once the cluster has accepted such a completion, later tasks there are not told "cold".
// That doesn't apply to a task that was assigned before a renewal of the fence, because it may have the old one.
func WarmKeys(h history.History) []Violation {
	f := violationList{invariant: "I32"}
	type binding struct {
		isLoaded   bool   // the worker has reported a completion
		acceptedAt uint64 // index of the first log entry with a completion, or 0
		renewedAt  uint64 // index of the latest log entry with a new fence, or 0
	}
	bindings, ofAttempt, assignedAt := map[string]*binding{}, map[attempt]*binding{}, map[attempt]uint64{}
	for _, e := range h {
		switch {
		case e.Kind == history.KeyBound:
			bindings[e.Key] = &binding{}
		case e.Kind == history.FenceRenewed && bindings[e.Key] != nil:
			b := bindings[e.Key]
			if b.renewedAt = e.Index; b.acceptedAt == e.Index { // for example, the completed call has destroyed the key's folder
				b.acceptedAt = 0
			}
		case e.Kind == history.Report && e.Op == history.OpCompleted && ofAttempt[attemptOf(e)] != nil:
			ofAttempt[attemptOf(e)].isLoaded = true
		case e.Kind == history.Ended && e.Status == history.Completed:
			if b := ofAttempt[attemptOf(e)]; b != nil && b.acceptedAt == 0 && b.renewedAt < assignedAt[attemptOf(e)] {
				b.acceptedAt = e.Index
			}
		case e.Kind != history.Assigned, bindings[e.Key] == nil:
		case e.KeyState != history.Cold && e.KeyState != history.Warm:
		default:
			b := bindings[e.Key]
			ofAttempt[attemptOf(e)], assignedAt[attemptOf(e)] = b, e.Index
			if e.KeyState == history.Warm && !b.isLoaded {
				f.add(e, "task run %s was told that key %s is warm, but worker %s has completed no task since it got the key", e.TaskRun, e.Key, e.Worker)
			}
			if e.KeyState == history.Cold && b.acceptedAt != 0 && b.acceptedAt < e.Index {
				f.add(e, "task run %s was told that key %s is cold, but worker %s has completed a task since it got the key", e.TaskRun, e.Key, e.Worker)
			}
		}
	}
	return f.list
}
