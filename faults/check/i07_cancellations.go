package check

import (
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// cancelTime is how long a cancellation may take to reach a worker if no fault disturbs the cluster.
const cancelTime = time.Second

// Cancellations checks a part of invariant I7 (every run ends): if an attempt was cancelled, has exceeded its execution
// timeout, or is a shared call whose key must leave, its worker must stop the task within cancelTime. An attempt that is
// taking steps must be cancelled within this time, and [MethodSteps] checks that it stops at its next step.
func Cancellations(h history.History) []Violation {
	f := violationList{invariant: "I7"}
	streams := streamTracker{streamSince: map[string]time.Duration{}}
	bodies, due := map[attempt]history.Event{}, map[attempt]history.Event{}
	ignoresCancel := map[string]bool{}
	for _, e := range h {
		streams.record(e)
		switch e.Kind {
		case history.WorkerStart:
			ignoresCancel[e.Worker] = e.Detail == history.IgnoresCancellation
		case history.TaskBegin:
			bodies[attemptOf(e)] = e
		case history.TaskEnd, history.TaskInterrupted, history.CancelledDuringSteps:
			delete(bodies, attemptOf(e))
			delete(due, attemptOf(e))
		case history.Ended:
			b, runs := bodies[attemptOf(e)]
			mustStop := e.Cause == causeTimeout || e.Cause == causeCancel || e.Cause == history.KeyLeft
			if runs && b.Worker == e.Worker && !ignoresCancel[e.Worker] && mustStop && streams.isUndisturbed(e) {
				due[attemptOf(e)] = e
			}
		case history.FaultBegin:
			clear(due)
		case history.WorkerStop, history.WorkerFreeze, history.WorkerDetach, history.WorkerAttach:
			for a, d := range due {
				if d.Worker == e.Worker {
					delete(due, a)
				}
			}
		}
		for a, d := range due {
			if e.At-d.At > cancelTime {
				f.add(d, "worker %s was not told that attempt %d of task run %s is over (%s): it goes on after %v", d.Worker, d.Attempt, d.TaskRun, d.Cause, cancelTime)
				delete(due, a)
			}
		}
	}
	return f.list
}

// Values of Cause in an Ended event if the cluster has ended a running attempt. The worker must then stop the task.
const (
	causeTimeout = "EXECUTION_TIMEOUT"
	causeCancel  = "CANCEL_REQUESTED"
)
