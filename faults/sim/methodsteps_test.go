package sim_test

import (
	"strings"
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

func TestKillsInStepsReachAllCases_Release(t *testing.T) {
	playUntilReached(t, plansOf(t, "kills-in-inner-and-yielding-steps"), methodStepCases, []string{
		"killed inner step runs again", "killed inner step is interrupted", "killed yielding step runs again", "killed yielding step is interrupted",
		"later attempt gets an inner step", "later attempt gets the items", "outer function runs again in its attempt",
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
	yields := map[string]bool{}                                            // by call and step
	for _, e := range h {
		id, isInner := e.Call+" "+e.Task, strings.Contains(e.Task, history.InnerStepSeparator)
		began, hasBegun := first[id]
		hasJustRun := ended[id].TaskRun == e.TaskRun && ended[id].Attempt == e.Attempt
		// Only the end of its process keeps a function without inner steps from ending.
		countKill := func(outcome string) {
			wasKilled := hasBegun && ended[id].Kind == "" && began.Incarnation != e.Incarnation && !strings.Contains(e.Task, "tool ")
			count("killed inner step "+outcome, wasKilled && isInner)
			count("killed yielding step "+outcome, wasKilled && yields[id])
		}
		switch e.Kind {
		case history.StepYielded:
			yields[id] = true
		case history.Replayed:
			retriedAt[e.Run] = e.At
		case history.StepFunctionBegan:
			count("function runs again in its attempt", hasJustRun)
			count("outer function runs again in its attempt", hasJustRun && strings.HasPrefix(e.Task, "tool "))
			countKill("runs again")
			if !hasBegun {
				first[id] = e
			}
		case history.StepFunctionEnded:
			ended[id] = e
		case history.MethodStepReturned:
			count("earlier outcome wins", hasJustRun && e.Status == history.Completed && ended[id].Output != e.Output)
			if e.Status == history.StepInterrupted {
				countKill("is interrupted")
			}
			if hasBegun && !hasJustRun {
				count("later attempt gets an inner step", isInner && e.Status == history.Completed)
				count("later attempt gets the items", yields[id] && e.Status == history.Completed)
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
