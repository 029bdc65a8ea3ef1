package sim_test

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm/feature"
)

func TestMethodStepsReachAllCases_Release(t *testing.T) {
	stored, inMemory := plansOf(t, "steps-of-calls-and-timers"), plansOf(t, "steps-during-hand-overs")
	newPlan := func(seed uint64) *sim.Plan {
		if seed%3 != 0 {
			return stored(seed)
		}
		p := inMemory(seed)
		if seed%2 == 0 { // the nodes refuse steps until the last upgrade
			p.OldLevel = feature.MethodSteps.Level() - 1
			for i, node := range []string{"n1", "n2", "n3"} {
				p.Steps = append(p.Steps, sim.Step{At: time.Duration(2+3*i) * time.Second, For: time.Second / 5, Operation: sim.Upgrade, Targets: []string{node}})
			}
			p.Sort()
		}
		return p
	}
	playUntilReached(t, newPlan, methodStepCases, []string{
		"later attempt gets " + history.Completed, "later attempt gets " + history.Failed, "later attempt gets " + history.StepInterrupted,
		"next try gets " + history.Completed, "next try gets an at-most-once step", "retried run gets a step", "another worker gets a step",
		"function runs again in its attempt", "earlier outcome wins", "result of a stale attempt is refused", "steps are refused before an upgrade",
	})
}

// methodStepCases counts the cases that the steps of methods have reached in a history.
func methodStepCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	first, ended := map[string]history.Event{}, map[string]history.Event{} // by call and step: its first beginning, and its latest end
	retriedAt := map[string]time.Duration{}                                // by run
	for _, e := range h {
		id := e.Call + " " + e.Task
		began, hasBegun := first[id]
		hasJustRun := ended[id].TaskRun == e.TaskRun && ended[id].Attempt == e.Attempt
		switch e.Kind {
		case history.Replayed:
			retriedAt[e.Run] = e.At
		case history.StepFunctionBegan:
			count("function runs again in its attempt", hasJustRun)
			if !hasBegun {
				first[id] = e
			}
		case history.StepFunctionEnded:
			ended[id] = e
		case history.MethodStepReturned:
			count("earlier outcome wins", hasJustRun && e.Status == history.Completed && ended[id].Output != e.Output)
			if hasBegun && !hasJustRun {
				count("later attempt gets "+e.Status, began.Run == e.Run)
				count("next try gets "+e.Status, began.Run != e.Run)
				count("next try gets an at-most-once step", began.Run != e.Run && e.Mode == history.AtMostOnceStep)
				count("retried run gets a step", retriedAt[e.Run] > began.At)
				count("another worker gets a step", began.Worker != e.Worker)
			}
		case history.MethodStepStopped:
			count("result of a stale attempt is refused", hasJustRun && e.Detail == sim.ErrStaleAttempt.Error())
			count("steps are refused before an upgrade", e.Detail == sim.ErrNoSteps.Error())
		}
	}
	return counts
}

// The function of a step ignores its cancellation, so the attempt can end long after its worker was told. The plan has no faults,
// because I7 doesn't check cancellations during a fault.
func TestCancelledAttemptMayFinishTheFunctionOfItsStep_Long(t *testing.T) {
	calm := sim.Named{Steps: []sim.Step{
		{For: 20 * time.Second, Operation: sim.TakeMethodSteps},
		{At: time.Second, For: 20 * time.Second, Operation: sim.UseStoredClass},
	}}
	const wanted = "attempt ends over a second after its cancellation"
	playUntilReached(t, calm.Plan, func(h history.History) map[string]int {
		cancelled := map[string]history.Event{} // by task run
		for _, e := range h {
			if e.Kind == history.Ended && e.Cause == "CANCEL_REQUESTED" && e.At > 5*time.Second {
				cancelled[e.TaskRun] = e
			}
			if c, ok := cancelled[e.TaskRun]; ok && e.Kind == history.StepFunctionEnded && e.Attempt == c.Attempt && e.At-c.At > time.Second {
				return map[string]int{wanted: 1}
			}
		}
		return nil
	}, []string{wanted})
}
