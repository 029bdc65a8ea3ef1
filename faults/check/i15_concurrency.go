package check

import (
	"strings"

	"github.com/limpet-dev/limpet/faults/history"
)

// Concurrency checks invariant I15: no more runs or task runs are in progress than a concurrency limit allows. Within
// one log entry, a run may end and another run may take its place, in any order. So the checker compares the numbers
// only after each log entry. The call of a timer counts only during its attempts, and so does a call that follows its key
// after a failed load.
func Concurrency(h history.History) []Violation {
	f := violationList{invariant: "I15"}
	unfinished := map[string]map[string]bool{} // limit -> its unfinished runs or task runs
	var begun []history.Event                  // assignments of the current log entry
	count := func() {
		for _, e := range begun {
			for limit, most := range e.Limits {
				if n := len(unfinished[limit]); n > most {
					f.add(e, "%d are under way, and the limit %q allows %d", n, limit, most)
				}
			}
		}
		begun = begun[:0]
	}
	var index uint64
	isTimerCall := map[string]bool{}
	for _, e := range h {
		if e.Index != index && e.Index != 0 {
			count()
			index = e.Index
		}
		switch e.Kind {
		case history.Assigned:
			for limit := range e.Limits {
				if unfinished[limit] == nil {
					unfinished[limit] = map[string]bool{}
				}
				unfinished[limit][countedID(limit, e)] = true
			}
			if len(e.Limits) > 0 {
				begun = append(begun, e)
			}
		case history.TimerStarted:
			isTimerCall[e.Run] = true
		case history.Ended:
			for limit, all := range unfinished {
				if countsTasks(limit) || isTimerCall[e.Run] || followsFailedLoad(e) {
					delete(all, countedID(limit, e))
				}
			}
		case history.RunFinal, history.EndedAndReplayed:
			for _, all := range unfinished {
				delete(all, e.Run)
			}
		}
	}
	count()
	return f.list
}

func countsTasks(limit string) bool { return strings.HasPrefix(limit, "task") }

func countedID(limit string, e history.Event) string {
	if countsTasks(limit) {
		return e.TaskRun
	}
	return e.Run
}
