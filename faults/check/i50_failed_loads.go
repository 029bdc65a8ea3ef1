package check

import (
	"slices"

	"github.com/limpet-dev/limpet/faults/history"
)

// FailedLoads checks invariant I50: after a failed load, the next attempt goes to a worker on which no load of the key has failed,
// if such a worker has room and a slot. That doesn't apply if an identity or a folder binds the key. A completed call clears its
// worker. No history lasts the ten minutes after which failures are forgotten. Shared calls and the calls of other runs may stay with a
// closing key, so only their next binding counts.
func FailedLoads(h history.History) []Violation {
	f := violationList{invariant: "I50"}
	assigned, failedOn := map[string]history.Event{}, map[string][]string{} // by task run, and by key
	mustLeave := map[string]int64{}                                         // task run -> fence of its failed load
	mayStay := map[string]bool{}                                            // by run
	for _, e := range h {
		switch a := assigned[e.TaskRun]; {
		case e.Kind == history.RunCreated:
			mayStay[e.Run] = e.Mode == history.SharedMethod || e.Parent != ""
		case e.Kind == history.Assigned:
			if fence := mustLeave[e.TaskRun]; fence != 0 && fence == e.Fence && !mayStay[e.Run] {
				f.add(e, "key %s has stayed on worker %s for the attempt after its failed load", e.Key, e.Worker)
			}
			assigned[e.TaskRun] = e
		case e.Kind == history.Ended && e.Mode == history.FailedLoad && e.Detail != history.StaysAfterFailedLoad:
			failedOn[a.Key], mustLeave[e.TaskRun] = append(failedOn[a.Key], e.Worker), a.Fence
		case e.Kind == history.Ended && e.Status == history.Completed && a.KeyState != history.Freeing:
			failedOn[a.Key] = slices.DeleteFunc(failedOn[a.Key], func(worker string) bool { return worker == a.Worker })
		case e.Kind == history.KeyPlaced && slices.Contains(failedOn[e.Key], e.Worker):
			isUntried := func(worker string) bool { return !slices.Contains(failedOn[e.Key], worker) }
			if i := slices.IndexFunc(e.Candidates, isUntried); i >= 0 {
				f.add(e, "key %s has returned to worker %s, where its load has failed, although worker %s had room", e.Key, e.Worker, e.Candidates[i])
			}
		}
	}
	return f.list
}

// followsFailedLoad reports whether the call of an Ended event may wait like a new call, because a load of its key has failed.
func followsFailedLoad(e history.Event) bool {
	return e.Mode == history.FailedLoad || e.Mode == history.AfterFailedLoad
}
