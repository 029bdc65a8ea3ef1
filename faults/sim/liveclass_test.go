package sim_test

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm/cause"
)

func TestLiveClassReachesAllCases_Release(t *testing.T) {
	deploys, drains := plansOf(t, "live-class-during-deploys"), plansOf(t, "live-class-during-drains")
	newPlan := func(seed uint64) *sim.Plan {
		if seed%2 == 0 {
			return drains(seed)
		}
		return deploys(seed)
	}
	playUntilReached(t, newPlan, liveCases, []string{
		"shared state " + sim.StateKept, "shared state " + sim.StateLoaded, "shared call beside a running call", "shared call beside an open commit",
		"shared call binds a key", "shared call reaches a closing key", "shared call is stopped for its key", "shared call completes after a move",
		"shared timer completes", "at-most-once call completes", "at-most-once call is lost", "key goes to the newest version", "key returns to an older version",
		"draining worker serves a kept key", sim.CauseLastHandOver, sim.CauseNoMethod,
	})
}

func TestIdleKeyLeavesOutdatedProcess_Release(t *testing.T) {
	playUntilReached(t, plansOf(t, "idle-keys-during-deploys"), liveCases, []string{"key leaves an outdated process"})
}

// Without these conditions, the test above and the search for the deliberate bug would pass only by luck.
func TestKeysStayIdleBetweenTheCallsAroundDeploys(t *testing.T) {
	for seed := uint64(1); seed <= 20; seed++ {
		p := plansOf(t, "idle-keys-during-deploys")(seed)
		for i, w := range p.Workers {
			if !strings.Contains(w.Keys, "idle=20s") || strings.Contains(w.Keys, "max=") || strings.Contains(w.Keys, "age=") {
				t.Errorf("seed %d: worker %d has the key options %q, want idle=20s and no other limit", seed, i+1, w.Keys)
			}
		}
		var order []sim.Operation
		for _, s := range p.Steps {
			if s.Operation == sim.UseLiveClass || s.Operation == sim.WorkerCrash {
				order = append(order, s.Operation)
			}
		}
		got, want := slices.Compact(order), []sim.Operation{sim.UseLiveClass, sim.WorkerCrash, sim.UseLiveClass}
		if !slices.Equal(got, want) {
			t.Errorf("seed %d: the order of calls and restarts is %v, want %v", seed, got, want)
		}
	}
}

// liveCases counts the cases that the live class has reached in a history.
func liveCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	created, hasMoved, isTimer := map[string]history.Event{}, map[string]bool{}, map[string]bool{}        // by run
	latest, bindings := map[string]history.Event{}, map[string]history.Event{}                            // by key
	classes, drains, versions := map[string]history.ClassOptions{}, map[string]uint64{}, map[int32]bool{} // by worker, except versions
	keyVersions := map[string]int32{}
	for _, e := range h {
		call := created[e.Run]
		isShared := call.Mode == history.SharedMethod
		switch e.Kind {
		case history.RunCreated:
			created[e.Run] = e
		case history.ClassDeclared:
			classes[e.Worker], versions[e.Class.Version] = *e.Class, true
		case history.Lease:
			if e.Mode != history.ModeDraining {
				delete(drains, e.Worker)
			} else if drains[e.Worker] == 0 {
				drains[e.Worker] = e.Index
			}
		case history.KeyBound:
			version := classes[e.Worker].Version
			count("key goes to the newest version", version > keyVersions[e.Key] && versions[version-1])
			count("key returns to an older version", version < keyVersions[e.Key])
			bindings[e.Key], keyVersions[e.Key] = e, version
		case history.KeyClosing, history.KeyOpened, history.KeyUnbound:
			count("key leaves an outdated process", e.Mode == history.OutdatedProcess)
			bindings[e.Key] = e
		case history.Assigned:
			b, drain := bindings[e.Key], drains[e.Worker]
			count("shared call binds a key", isShared && b.Kind == history.KeyBound && b.Index == e.Index)
			count("shared call reaches a closing key", isShared && b.Kind == history.KeyClosing && b.Index < call.Index)
			count("draining worker serves a kept key", classes[e.Worker].KeepsUntilIdle && drain != 0 && drain < call.Index && b.Kind != history.KeyClosing && call.Parent == "")
		case history.MethodBegan, history.MethodReturned:
			if !isShared {
				latest[e.Key] = e
			}
		case history.SharedMethodBegan:
			counts["shared state "+e.Detail]++
			count("shared call beside a running call", latest[e.Key].Kind == history.MethodBegan)
			count("shared call beside an open commit", latest[e.Key].Kind == history.MethodReturned)
			isTimer[e.Run] = e.Mode == history.Timer
		case history.Ended:
			maps.DeleteFunc(latest, func(_ string, x history.Event) bool { return x.Run == e.Run })
			hasMoved[e.Run] = hasMoved[e.Run] || e.Cause == history.KeyLeft
			count("shared call is stopped for its key", e.Cause == history.KeyLeft)
			count("at-most-once call is lost", call.Mode == history.OnceMethod && e.Cause == cause.Requeues.String())
		case history.CallCompleted:
			count("shared call completes after a move", hasMoved[e.Run])
			count("shared timer completes", isTimer[e.Run])
			count("at-most-once call completes", call.Mode == history.OnceMethod)
		case history.DeadlineExpired:
			count(e.Cause, e.Cause == sim.CauseLastHandOver || e.Cause == sim.CauseNoMethod)
		}
	}
	return counts
}
