package sim_test

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestStoredClassReachesAllCases_Long(t *testing.T) {
	testkit.SkipSlow(t)
	playUntilReached(t, plansOf(t, "stored-class-during-faults"), storedCases, []string{
		"state " + sim.StateKept, "state " + sim.StateAdopted, "state " + sim.StateRolledBack, "state " + sim.StateLoaded,
		"report " + sim.ReportDropped, "report " + sim.ReportDelayed, "report " + sim.ReportRepeated,
		"end " + cause.ExecutionTimeout.String(), "end " + cause.CancelRequested.String(), "end " + cause.StateLimit.String(),
		"method fails", "later attempt completes", "retried run completes", "replay of a completed call is refused",
		"call of its own key", "call back through another key", "overtaken call starts again", "call destroys", "call cancels a timer", "call replaces a timer",
		"timer completes", "timer starts again", "timer is removed during its run", "key expires",
		"failed method has published", "call destroys and publishes", "events are read",
		"ok " + history.OpImportKey, "ok " + history.OpDeleteKey, "read by " + history.OpReadState, "read by " + history.OpBackup,
	})
}

func TestValuesOnDiskReachAllCases_Release(t *testing.T) {
	testkit.SkipSlow(t)
	playUntilReached(t, plansOf(t, "values-move-to-the-disks"), storedCases, []string{
		"values " + history.ValuesMoved, "values " + history.ValuesReceived, "values " + history.ValuesReopened, "values " + history.ValuesErased,
	})
}

func TestDamagedValuesAreRepaired_Long(t *testing.T) {
	testkit.SkipSlow(t)
	playUntilReached(t, plansOf(t, "damaged-values"), storedCases, []string{"values " + history.ValuesDamaged})
}

func TestParkedKeysReachAllCases_Release(t *testing.T) {
	testkit.SkipSlow(t)
	playUntilReached(t, plansOf(t, "parked-keys-during-faults"), storedCases, parkingCases())
}

func TestStoredListsReachAllCases_Release(t *testing.T) {
	testkit.SkipSlow(t)
	playUntilReached(t, plansOf(t, "stored-lists-during-faults"), storedCases, listCases())
}

func listCases() []string {
	const readBy = "values " + history.ItemsReadBy
	return []string{
		readBy + "a method", readBy + history.OpReadState, readBy + history.OpBackup, "values " + history.ItemsStale, "values " + history.ItemsImported,
		"values " + history.CutInRow, "values " + history.CutBetweenRows, "values " + history.CutAcrossRows,
		"values " + history.CutOfMany, "values " + history.CutWithAppend, "values " + history.CutWithoutAppend,
	}
}

func TestCutListsReachAllCases_Release(t *testing.T) {
	playUntilReached(t, plansOf(t, "cut-lists-reach-a-replaced-node"), cutCases, []string{
		"read by a method", "read by " + history.OpReadState, "read by " + history.OpExportKey, "read by " + history.OpBackup,
		history.LoadedForCall, "cut after a load", "watcher gets the event of a cut", "values " + history.ValuesReceived, "export is imported",
	})
}

func TestCutListsSurviveARestore_Release(t *testing.T) {
	playUntilReached(t, plansOf(t, "cut-lists-after-a-restore"), cutCases, []string{"restore undoes a cut", "cut after a restore", "read after a restore"})
}

// cutCases counts what has happened to lists after their cuts in a history.
func cutCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	returned, isEventOfCut := map[string]*history.KeyData{}, map[string]bool{} // by run, and by event
	changes, wasLoaded := map[string]*history.KeyData{}, map[string]bool{}     // by key: its latest commit, and whether a load came before it
	cutAt, isLoaded := map[string]time.Duration{}, map[string]bool{}           // by key, since its latest change
	isRestored := false
	for _, e := range h {
		switch reader, isRead := strings.CutPrefix(e.Cause, history.CutItemsReadBy); {
		case e.Kind == history.MethodReturned:
			returned[e.Run] = e.Data
		case e.Kind == history.CallCompleted, e.Kind == history.KeyReplaced, e.Kind == history.KeyExpired:
			changes[e.Key], wasLoaded[e.Key], isLoaded[e.Key] = returned[e.Run], isLoaded[e.Key], false
			delete(cutAt, e.Key)
		case e.Cause == history.CutInRow, e.Cause == history.CutBetweenRows:
			cutAt[e.Key] = e.At
			count("cut after a load", wasLoaded[e.Key])
			count("cut after a restore", isRestored)
			for _, event := range changes[e.Key].Events {
				isEventOfCut[event] = true
			}
		case isRead:
			counts["read by "+reader]++
			count("read after a restore", isRestored)
		case e.Cause == history.CutItemsImported:
			counts["export is imported"]++
		case e.Kind == history.ParkingHandled:
			isLoaded[e.Key] = isLoaded[e.Key] || e.Cause == history.LoadedForCall
			count(e.Cause, cutAt[e.Key] != 0)
		case e.Cause == history.ValuesReceived:
			count("values "+e.Cause, len(cutAt) > 0)
		case e.Kind == history.EventsWatched:
			count("watcher gets the event of a cut", slices.ContainsFunc(e.Data.Events, func(event string) bool { return isEventOfCut[event] }))
		case e.Kind == history.ClusterRestored:
			isRestored = true
			for _, at := range cutAt {
				count("restore undoes a cut", at > e.Since+time.Second)
			}
		}
	}
	return counts
}

func parkingCases() []string {
	return []string{
		history.ParkedByLeader, history.LoadedForCall, history.LoadedForTimer, history.LoadedForExpiry, history.ExpiredBeforeCall,
		history.ReplacedWhileParked, history.DeletedWhileParked, history.DeletedWithTenant, history.NewKeyAwaited, history.StaleReadRefused,
	}
}

// playUntilReached plays scenarios until countCases has found all wanted cases, because checkers prove nothing about cases that
// never occur.
func playUntilReached(t *testing.T, newPlan func(uint64) *sim.Plan, countCases func(history.History) map[string]int, wanted []string) {
	t.Helper()
	const maxPlans = 40
	missing := map[string]bool{}
	for _, name := range wanted {
		missing[name] = true
	}
	for seed := uint64(2); seed < maxPlans && len(missing) > 0 && !t.Failed(); seed++ { // TestNamedScenarios_Release plays the first seed
		out := playInSubtest(t, newPlan(seed))
		if out.Failed() {
			reportOutcome(t, newPlan(seed), out)
		}
		for name := range countCases(out.History) {
			delete(missing, name)
		}
		t.Logf("missing after seed %d: %q", seed, slices.Sorted(maps.Keys(missing)))
	}
	if len(missing) > 0 {
		t.Errorf("no scenario has reached %q", slices.Sorted(maps.Keys(missing)))
	}
}

// storedCases counts the cases that the calls of the stored class have reached in a history.
func storedCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	returned, keys, wasReplayed := map[string]history.Event{}, map[string]string{}, map[string]bool{} // by run
	statuses, timerRuns := map[string]string{}, map[string]string{}                                   // by run, and by timer
	timers, held := map[[2]string]string{}, map[string]string{}                                       // by key and name, and by key
	parents, isOvertaken := map[string]string{}, map[string]bool{}                                    // by run
	for _, e := range h {
		switch e.Kind {
		case history.RunCreated:
			parents[e.Run] = e.Parent
			count("call of its own key", e.Key != "" && keys[e.Parent] == e.Key)
			count("call back through another key", e.Key != "" && keys[e.Parent] != e.Key && keys[parents[e.Parent]] == e.Key)
		case history.KeyReplaced:
			isOvertaken[held[e.Key]] = true
		case history.MethodBegan:
			counts["state "+e.Detail]++
			keys[e.Run], held[e.Key] = e.Key, e.Run
		case history.MethodFailed:
			counts["method fails"]++
			count("failed method has published", len(e.Data.Events) > 0)
		case history.MethodReturned:
			count("report "+e.Detail, e.Detail != "")
			returned[e.Run] = e
		case history.Ended:
			count("end "+e.Cause, keys[e.Run] != "" && e.Status != history.Completed)
			count("overtaken call starts again", isOvertaken[e.Run] && returned[e.Run].Data != nil && !history.Final(e.Status))
			delete(isOvertaken, e.Run)
			if held[keys[e.Run]] == e.Run {
				delete(held, keys[e.Run])
			}
		case history.Replayed:
			wasReplayed[e.Run] = true
		case history.RunFinal:
			statuses[e.Run] = e.Status
		case history.CallCompleted:
			call := returned[e.Run]
			count("later attempt completes", e.Attempt > 0)
			count("retried run completes", wasReplayed[e.Run])
			count("timer completes", call.Mode == history.Timer)
			count("call destroys", call.Data.Destroys)
			count("call destroys and publishes", call.Data.Destroys && len(call.Data.Events) > 0)
			removes := func(what, name, next string) {
				old := timers[[2]string{e.Key, name}]
				run, isOwn := timerRuns[old], old == call.Call
				count(what, old != "" && !isOwn && statuses[run] != history.Completed)
				count("timer is removed during its run", run != "" && !isOwn && statuses[run] == "")
				timers[[2]string{e.Key, name}] = next
			}
			for _, name := range call.Data.Cancels {
				removes("call cancels a timer", name, "")
			}
			for _, timer := range call.Data.Timers {
				removes("call replaces a timer", timer.Name, timer.ID)
			}
		case history.TimerStarted:
			count("timer starts again", timerRuns[e.Call] != "")
			timerRuns[e.Call] = e.Run
		case history.ValuesHandled:
			counts["values "+e.Cause]++
		case history.ParkingHandled:
			counts[e.Cause]++
		case history.KeyExpired:
			counts["key expires"]++
		case history.StateRead:
			count("read by "+e.Op, len(e.Data.List) > 0)
		case history.EventsRead:
			count("events are read", e.Client != "" && len(e.Data.Events) > 1)
		case history.OK:
			count("ok "+e.Op, e.Data != nil)
		case history.Refused:
			count("replay of a completed call is refused", e.Op == history.OpReplay && keys[e.Run] != "" && statuses[e.Run] == history.Completed)
		}
	}
	return counts
}
