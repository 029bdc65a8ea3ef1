package check

import "github.com/limpet-dev/limpet/faults/history"

// StepAttempts checks invariant I22: a step that was acknowledged to an attempt is in the replicated state as a step of
// this attempt, and an attempt is only evicted if it has asked for that itself.
func StepAttempts(h history.History) []Violation {
	f := violationList{invariant: "I22"}
	stored, asked := map[attemptStep]bool{}, map[attempt]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.StepStored:
			stored[attemptStepOf(e)] = true
		case e.Kind == history.EvictionRequested:
			asked[attemptOf(e)] = true
		case e.Kind == history.StepAnswered && !stored[attemptStepOf(e)]:
			f.add(e, "step %s of task run %s was acknowledged to attempt %d, and is not stored for this attempt", e.Call, e.TaskRun, e.Attempt)
		case e.Kind == history.Ended && e.Status == history.Evicted && !asked[attemptOf(e)]:
			f.add(e, "attempt %d of task run %s was evicted, and has not asked for that", e.Attempt, e.TaskRun)
		}
	}
	return f.list
}
