package check

import "github.com/limpet-dev/limpet/faults/history"

// StepAttempts checks invariant I22: a step that was acknowledged to an attempt is in the replicated state as a step of
// this attempt, and an attempt is only evicted if it has asked for that itself, if its worker was draining or paused, or
// if it can't take its next step. After the end of its worker's stream of steps, it may be evicted with a hold.
func StepAttempts(h history.History) []Violation {
	f := violationList{invariant: "I22"}
	stored, mayLeave := map[attemptStep]bool{}, map[attempt]bool{}
	lostStream := map[attempt]bool{}
	modes, assigned := map[string]string{}, map[string][]attempt{} // by worker
	for _, e := range h {
		switch {
		case e.Kind == history.StepStored:
			stored[attemptStepOf(e)] = true
		case e.Kind == history.EvictionRequested, e.Kind == history.Held && (e.Cause != history.HeldForStop || lostStream[attemptOf(e)]):
			mayLeave[attemptOf(e)] = true
		case e.Kind == history.StepStreamClosed:
			for _, a := range assigned[e.Worker] {
				lostStream[a] = true
			}
		case e.Kind == history.Assigned:
			assigned[e.Worker] = append(assigned[e.Worker], attemptOf(e))
			mayLeave[attemptOf(e)] = isLeavingMode(modes[e.Worker])
		case e.Kind == history.Lease:
			if modes[e.Worker] = e.Mode; isLeavingMode(e.Mode) {
				for _, a := range assigned[e.Worker] {
					mayLeave[a] = true
				}
			}
		case e.Kind == history.StepAnswered && !stored[attemptStepOf(e)]:
			f.add(e, "step %s of task run %s was acknowledged to attempt %d, and is not stored for this attempt", e.Call, e.TaskRun, e.Attempt)
		case e.Kind == history.Ended && e.Status == history.Evicted && !mayLeave[attemptOf(e)]:
			f.add(e, "attempt %d of task run %s was evicted, and has not asked for that", e.Attempt, e.TaskRun)
		}
	}
	return f.list
}

func isLeavingMode(mode string) bool {
	return mode == history.ModeDraining || mode == history.ModePaused
}
