package check

import "github.com/limpet-dev/limpet/faults/history"

// StepMessages checks invariant I24 for the stream on which SDKs take steps: an attempt gets no answer or result that it
// doesn't wait for, it gets its results in the order in which the steps ended, and it is only stopped when it is over.
// [Late] finds missing messages.
func StepMessages(h history.History) []Violation {
	f := violationList{invariant: "I24"}
	orders, latest, ended := map[attemptStep]int64{}, map[attempt]int64{}, map[attempt]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.Ended:
			ended[attemptOf(e)] = true
		case e.Kind == history.StepStored:
			orders[attemptStepOf(e)] = e.Order
		case e.Kind == history.StrayMessage:
			f.add(e, "attempt %d of task run %s got %s, which it doesn't wait for", e.Attempt, e.TaskRun, e.Detail)
		case e.Kind == history.AttemptStopped && !ended[attemptOf(e)]:
			f.add(e, "attempt %d of task run %s was stopped, and is not over: %s", e.Attempt, e.TaskRun, e.Detail)
		case e.Kind == history.StepTaken && e.Op == history.OpSteps:
			order, before := orders[attemptStepOf(e)], latest[attemptOf(e)]
			if order < before {
				f.add(e, "attempt %d of task run %s got result %d after result %d", e.Attempt, e.TaskRun, order, before)
			}
			latest[attemptOf(e)] = order
		}
	}
	return f.list
}
