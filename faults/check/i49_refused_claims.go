package check

import "github.com/limpet-dev/limpet/faults/history"

// RefusedClaims checks invariant I49: a refused claim costs a call no retry, and the call waits without a slot until a worker has
// room for it. So the call isn't refused twice in a row, unless the workers have changed: new code can have another amount.
// A full disk is news to the scheduler, so it can refuse a call after another refusal.
// [CallOrder] checks that the call keeps its place, and [Bindings] that the worker keeps no attempt of the key.
func RefusedClaims(h history.History) []Violation {
	f := violationList{invariant: "I49"}
	latestEnds, usedAttempts, allowedAttempts := map[string]history.Event{}, map[string]int{}, map[string]int{} // by run
	wasRefused, hasFailedForGood := map[string]bool{}, map[string]bool{}
	for _, e := range h {
		switch {
		case e.Kind == history.RunCreated:
			allowedAttempts[e.Run] = e.Slots
		case e.Kind == history.Report && e.Op == history.OpFailedWithoutRetry:
			hasFailedForGood[e.Run] = true
		case e.Kind == history.Replayed, e.Kind == history.EndedAndReplayed:
			delete(latestEnds, e.Run)
		case e.Kind == history.Lease, e.Kind == history.ClassDeclared:
			clear(latestEnds)
		case e.Kind != history.Ended:
		case e.Mode == history.RefusedClaim:
			if e.Status == history.Failed || e.Status == statusBackoff {
				f.add(e, "the call %s is %s after a refused claim: %s", e.Run, e.Status, e.Detail)
			} else if earlier := latestEnds[e.Run]; earlier.Mode == history.RefusedClaim && earlier.Folder == nil && e.Folder == nil {
				f.add(e, "the call %s was refused on worker %s, and then took a slot of worker %s, which has no room either", e.Run, earlier.Worker, e.Worker)
			}
			latestEnds[e.Run], wasRefused[e.Run] = e, true
		default:
			latestEnds[e.Run] = e
			usedAttempts[e.Run]++
			hasUsedRetries := e.Status == history.Failed && e.Cause == causeFailure && !hasFailedForGood[e.Run]
			if hasUsedRetries && wasRefused[e.Run] && usedAttempts[e.Run] < allowedAttempts[e.Run] {
				f.add(e, "the call %s has failed after %d of %d attempts, so a refused claim has used a retry", e.Run, usedAttempts[e.Run], allowedAttempts[e.Run])
			}
		}
	}
	return f.list
}

// The Status of an Ended event if a retry follows after a pause, and its Cause if the worker has reported a failure.
const (
	statusBackoff = "BACKOFF"
	causeFailure  = "TASK_FAILED"
)
