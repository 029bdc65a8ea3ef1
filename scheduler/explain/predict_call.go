package explain

import (
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// describePlannedCalls explains the outcomes of a drain in the words of classes, for the runs that belong to a class.
func describePlannedCalls(v state.View, plan *limpetv1.PlanDrainResponse, deadline time.Duration) {
	for _, x := range plan.GetRuns() {
		r := v.MustRun(state.RunID(x.GetRunId()))
		class, method := v.CallOf(r)
		switch {
		case class == "":
		case method == "":
			x.Why = "the worker is closing the instance of the key"
		default:
			describePlannedCall(v, x, v.MustTaskRun(r.Tasks[0]), deadline)
		}
		if x.GetMayBeInterrupted() {
			plan.MayBeInterrupted++
		}
	}
}

// describePlannedCall explains the outcome of the call t. deadline is the time until the drain ends in any case, or 0.
func describePlannedCall(v state.View, x *limpetv1.PlannedRun, t *state.TaskRun, deadline time.Duration) {
	const interrupted = "if the deadline interrupts it, it starts again on another worker, unless its method is at_most_once"
	left := t.ExecuteBy.Sub(v.Now())
	switch outcome := x.GetOutcome(); {
	case outcome == drainOutcomes[outcomeTimesOut]:
		x.Why = "no other live and active worker has the method, so the call fails at its start_timeout"
	case outcome == drainOutcomes[outcomeWaits]:
		x.Why = "the call waits until another worker has room for its key"
	case outcome == drainOutcomes[outcomeMoves]:
		x.Why = fmt.Sprintf("the call follows its key; %s has room now", x.GetToWorkerName())
	case deadline > 0 && t.Status == state.Running && left > deadline:
		x.MayBeInterrupted = true
		x.Why = fmt.Sprintf("the call can run for another %s; %s", roundedText(left), interrupted)
	case deadline > 0 && t.Status != state.Running:
		x.MayBeInterrupted = true
		x.Why = "the call waits for an attempt on this worker, and continues on another worker if the deadline comes first"
	case v.IsSharedCall(v.MustRun(t.Run)):
		x.Why = "the shared call runs while its key stays, and starts again on another worker if the key leaves first"
	default:
		x.Why = "the key stays on the worker until the call has ended"
	}
}
