package check

import "github.com/limpet-dev/limpet/faults/history"

// WarmKeys checks invariant I32: a task is told that its sticky key is warm only if its worker has completed a task under
// the key's present binding. Once the cluster has accepted such a completion, later tasks there are not told "cold".
func WarmKeys(h history.History) []Violation {
	f := violationList{invariant: "I32"}
	type binding struct {
		isLoaded   bool   // the worker has reported a completion
		acceptedAt uint64 // index of the first log entry with a completion, or 0
	}
	bindings, ofAttempt := map[string]*binding{}, map[attempt]*binding{}
	for _, e := range h {
		switch {
		case e.Kind == history.KeyBound:
			bindings[e.Key] = &binding{}
		case e.Kind == history.Report && e.Op == history.OpCompleted && ofAttempt[attemptOf(e)] != nil:
			ofAttempt[attemptOf(e)].isLoaded = true
		case e.Kind == history.Ended && e.Status == history.Completed:
			if b := ofAttempt[attemptOf(e)]; b != nil && b.acceptedAt == 0 {
				b.acceptedAt = e.Index
			}
		case e.Kind != history.Assigned || e.KeyState != history.Cold && e.KeyState != history.Warm || bindings[e.Key] == nil:
		default:
			b := bindings[e.Key]
			ofAttempt[attemptOf(e)] = b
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
