package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// SameResults checks invariant I25: all attempts of a durable task get the same answer for each step, and the same results
// in the same order. It compares only what the workers have recorded. The results of one attempt must begin with all
// results of another one, or the other way round.
//
// A withdrawn step is taken anew. So it leaves the comparison, together with the attempts before its withdrawal.
func SameResults(h history.History) []Violation {
	f := violationList{invariant: "I25"}
	type task struct {
		answers, results []history.Event // the first record of each, in the order of their arrival
		firstAttempt     int32
	}
	tasks, counts, hasDiverged := map[string]*task{}, map[attempt]int{}, map[attempt]bool{}
	for _, e := range h {
		if e.Kind != history.AnswerSeen && e.Kind != history.ResultSeen && e.Kind != history.StepWithdrawn {
			continue
		}
		if tasks[e.TaskRun] == nil {
			tasks[e.TaskRun] = &task{}
		}
		t, a := tasks[e.TaskRun], attemptOf(e)
		var first history.Event
		switch {
		case e.Kind == history.StepWithdrawn:
			isWithdrawn := func(old history.Event) bool { return old.Call == e.Call }
			t.answers, t.results, t.firstAttempt = slices.DeleteFunc(t.answers, isWithdrawn), slices.DeleteFunc(t.results, isWithdrawn), e.Attempt
			continue
		case e.Attempt < t.firstAttempt || hasDiverged[a]:
			continue
		case e.Kind == history.AnswerSeen:
			i := slices.IndexFunc(t.answers, func(old history.Event) bool { return old.Detail == e.Detail })
			if i < 0 {
				i, t.answers = len(t.answers), append(t.answers, e)
			}
			first = t.answers[i]
		default:
			if counts[a] == len(t.results) {
				t.results = append(t.results, e)
			}
			first = t.results[counts[a]]
			counts[a]++
		}
		if first.Detail != e.Detail || first.Call != e.Call || first.Output != e.Output {
			hasDiverged[a] = true
			f.add(e, "attempt %d of task run %s got %q for %s at %s, where attempt %d got %q for %s at %s",
				e.Attempt, e.TaskRun, e.Output, e.Detail, e.Call, first.Attempt, first.Output, first.Detail, first.Call)
		}
	}
	return f.list
}
