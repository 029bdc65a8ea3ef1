package check

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
)

// FailedLoads checks invariant I50: after a failed load, the next attempt goes to a worker on which no load of the key has failed,
// if such a worker has room and a slot. That doesn't apply if an identity or a folder binds the key. A completed call clears its
// worker. No history lasts the ten minutes after which failures are forgotten. Shared calls and the calls of other runs may stay with a
// closing key, so only their next binding counts. checkBrokenWorkers checks the keys that follow.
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
	checkBrokenWorkers(&f, h)
	return f.list
}

// minTimeBetweenTries is a little less than the cluster's shortest pause, because its clock isn't the history's.
const minTimeBetweenTries = 25 * time.Second

// checkBrokenWorkers checks the workers whose loads all fail or hang. After three keys of a class, such a worker gets at most one key
// without a folder in minTimeBetweenTries, as long as a worker without failures has room and a slot. A refused claim doesn't count.
func checkBrokenWorkers(f *violationList, h history.History) {
	type workerClass struct{ worker, class string }
	isBroken, assigned := map[string]bool{}, map[string]history.Event{} // by worker, and by task run
	failedKeys, triedAt := map[workerClass][]string{}, map[workerClass]time.Duration{}
	at := func(worker, key string) workerClass {
		class, _, _ := strings.Cut(key, "/")
		return workerClass{worker, class}
	}
	for _, e := range h {
		a := assigned[e.TaskRun]
		ended, placed := at(a.Worker, a.Key), at(e.Worker, e.Key)
		switch isCall := e.Kind == history.Ended && a.KeyState == history.Cold; {
		case e.Kind == history.FaultsEnded:
			return
		case e.Kind == history.ResourceDeclared:
			// The cluster may get the new process later than this event, and then forgets its failures.
			_, isRestart := isBroken[e.Worker]
			isBroken[e.Worker] = !isRestart && (e.Detail == history.LoadsFail || e.Detail == history.LoadsHang)
		case e.Kind == history.Assigned:
			assigned[e.TaskRun] = e
		case e.Kind == history.KeyUnbound && e.Mode == history.RefusedClaim, e.Kind == history.Ended && e.Mode == history.RefusedClaim:
			maps.DeleteFunc(triedAt, func(x workerClass, _ time.Duration) bool { return x.worker == e.Worker })
		case isCall && e.Status == history.Completed:
			delete(failedKeys, ended)
		case isCall && (e.Mode == history.FailedLoad || e.Cause == causeTimeout) && !slices.Contains(failedKeys[ended], a.Key):
			failedKeys[ended] = append(failedKeys[ended], a.Key)
		case e.Kind == history.KeyPlaced && isBroken[e.Worker] && len(failedKeys[placed]) >= 3 && e.Folder == nil:
			i := slices.IndexFunc(e.Candidates, func(other string) bool { return failedKeys[at(other, e.Key)] == nil })
			if i < 0 {
				continue
			}
			if earlier, hasTried := triedAt[placed]; hasTried && e.At-earlier < minTimeBetweenTries {
				f.add(e, "key %s went to the broken worker %s only %v after another key, although worker %s had room", e.Key, e.Worker, e.At-earlier, e.Candidates[i])
			}
			triedAt[placed] = e.At
		}
	}
}

// followsFailedLoad reports whether the call of an Ended event may wait like a new call, because a load of its key has failed.
func followsFailedLoad(e history.Event) bool {
	return e.Mode == history.FailedLoad || e.Mode == history.AfterFailedLoad
}
