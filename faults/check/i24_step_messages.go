package check

import (
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// minOrderWait is how long a result waits at least for a step that ended earlier, if the attempt has not taken that step
// yet or has not asked for its result.
const minOrderWait = time.Second

// StepMessages checks invariant I24 for the stream on which SDKs take steps: an attempt gets no answer or result that it
// doesn't wait for, it gets its results in the order in which the steps ended, and it is only stopped when it is over.
// [Late] finds missing messages.
//
// A fault can delay the requests of a worker. Then a result may overtake another one after minOrderWait.
func StepMessages(h history.History) []Violation {
	f := violationList{invariant: "I24"}
	faults := faultTracker{recoveryTime: MaxDelayInSimulation}
	orders, latest, ended := map[step]int64{}, map[attempt]history.Event{}, map[attempt]bool{}
	for _, e := range h {
		faults.record(e)
		switch {
		case e.Kind == history.Ended:
			ended[attemptOf(e)] = true
		case e.Kind == history.StepStored:
			orders[stepOf(e)] = e.Order
		case e.Kind == history.StrayMessage:
			f.add(e, "attempt %d of task run %s got %s, which it doesn't wait for", e.Attempt, e.TaskRun, e.Detail)
		case e.Kind == history.AttemptStopped && !ended[attemptOf(e)]:
			f.add(e, "attempt %d of task run %s was stopped, and is not over: %s", e.Attempt, e.TaskRun, e.Detail)
		case e.Kind == history.StepTaken && e.Op == history.OpSteps:
			before := latest[attemptOf(e)]
			if orders[stepOf(e)] < orders[stepOf(before)] && (before.At-before.Since < minOrderWait || faults.isSettled(e.Since)) {
				f.add(e, "attempt %d of task run %s got result %d after result %d", e.Attempt, e.TaskRun, orders[stepOf(e)], orders[stepOf(before)])
			}
			latest[attemptOf(e)] = e
		}
	}
	return f.list
}
