package check

import "github.com/limpet-dev/limpet/faults/history"

// Wakers checks invariant I27: each unfinished task run has something that can wake it, and its explanation names that. An
// approval can only wake a task after a branch of the task has asked for it. So no run may be left waiting before that.
func Wakers(h history.History) []Violation {
	f := violationList{invariant: "I27"}
	reported, awaits, hasAsked := map[string]bool{}, map[string]bool{}, map[string]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.CannotWake && !reported[e.TaskRun]:
			reported[e.TaskRun] = true
			f.add(e, "task run %s is %s, and nothing can wake it", e.TaskRun, e.Status)
		case e.Kind == history.NotExplained && !reported[e.TaskRun]:
			reported[e.TaskRun] = true
			f.add(e, "task run %s is %s and waits for %s, which its explanation leaves out: %s", e.TaskRun, e.Status, e.Cause, e.Detail)
		case e.Kind == history.ApprovalAwaited:
			awaits[e.Run] = true
		case e.Kind == history.ApprovalRequested:
			hasAsked[e.Run] = true
		case e.Kind == history.InFinalState && awaits[e.Run] && !hasAsked[e.Run] && !history.Final(e.Status):
			f.add(e, "run %s waits for an approval, and the branch that asks for it has never finished its work; %s", e.Run, e.Detail)
		}
	}
	return f.list
}
