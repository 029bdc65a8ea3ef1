package check

import "github.com/limpet-dev/limpet/faults/history"

// AtMostOnce checks invariant I40: the call of an at-most-once method is assigned once. Only a replay or a refused claim
// allows one more assignment.
func AtMostOnce(h history.History) []Violation {
	f := violationList{invariant: "I40"}
	allowed := map[string]int{} // by run
	for _, e := range h {
		switch left, isOnce := allowed[e.Run]; {
		case e.Kind == history.RunCreated && e.Mode == history.OnceMethod:
			allowed[e.Run] = 1
		case !isOnce:
		case e.Kind == history.Replayed, e.Kind == history.EndedAndReplayed, e.Kind == history.Ended && e.Mode == history.RefusedClaim:
			allowed[e.Run] = 1
		case e.Kind == history.Assigned:
			if allowed[e.Run] = 0; left == 0 {
				f.add(e, "the at-most-once call %s was assigned again, as attempt %d to worker %s", e.Run, e.Attempt, e.Worker)
			}
		}
	}
	return f.list
}
