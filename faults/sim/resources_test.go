package sim_test

import (
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
)

func TestResourcesReachAllCases_Release(t *testing.T) {
	common := []string{"claim is refused", "key evicts several keys", "key evicts a key of the other class"}
	for scenario, wanted := range map[string][]string{
		"large-key-among-busy-keys":   common,
		"resources-with-one-slot":     common,
		"resources-with-max-keys":     {"key evicts for max_keys", "key reserves beside a key that never evicts"},
		"loads-fail-on-one-worker":    {"load fails", "key moves after a failed load"},
		"resources-with-soft-folders": common,
		"resources-with-hard-folders": common,
		"resources-during-faults":     append([]string{"load waits for a lost instance", "key fits beside a reservation"}, common...),
	} {
		t.Run(scenario, func(t *testing.T) { playUntilReached(t, plansOf(t, scenario), resourceCases, wanted) })
	}
}

// `make golden` needs random scenarios with the commands for resources.
func TestSomeRandomPlansHaveResources(t *testing.T) {
	plans := map[bool]int{}
	for seed := uint64(1); seed <= 500; seed++ {
		if p := sim.NewPlan(seed); p.HasResources() {
			plans[p.Workers[0].StoresClass]++
		}
	}
	if plans[true] < 3 || plans[false] < 3 {
		t.Errorf("%d plans with a stored class and %d others have a resource, want at least 3 of each", plans[true], plans[false])
	}
}

// resourceCases counts the cases that keys with a resource have reached in a history.
func resourceCases(h history.History) map[string]int {
	counts := map[string]int{}
	count := func(name string, isReached bool) {
		if isReached {
			counts[name]++
		}
	}
	keys, failedOn, grants := map[string]string{}, map[string]string{}, map[string]history.Event{} // by run, and twice by key
	for _, e := range h {
		switch e.Kind {
		case history.RunCreated:
			keys[e.Run] = e.Key
		case history.Ended:
			count("claim is refused", e.Mode == history.RefusedClaim)
			if e.Mode == history.FailedLoad {
				counts["load fails"]++
				failedOn[keys[e.Run]] = e.Worker
			}
		case history.ClaimGranted:
			grants[e.Key] = e
		case history.LoadBegan:
			counts["load begins"]++
			count("load waits for a lost instance", e.At > grants[e.Key].At)
			count("key moves after a failed load", failedOn[e.Key] != "" && failedOn[e.Key] != e.Worker)
			delete(failedOn, e.Key)
		case history.AmountGranted:
			for _, x := range e.Room.Holders {
				count("key fits beside a reservation", x.IsReserved)
			}
		case history.RoomReserved:
			class, _, _ := strings.Cut(e.Key, "/")
			evictions, sum := 0, e.Amount
			for _, x := range e.Room.Holders {
				if sum += x.Amount; x.IsEvicted {
					evictions++
				}
				count("key evicts a key of the other class", x.IsEvicted && !strings.HasPrefix(x.Key, class))
				count("key reserves beside a key that never evicts", x.NeverEvicts)
			}
			count("key evicts", evictions > 0)
			count("key evicts several keys", evictions > 1)
			count("key evicts for max_keys", evictions > 0 && sum <= e.Room.Total)
		}
	}
	return counts
}
