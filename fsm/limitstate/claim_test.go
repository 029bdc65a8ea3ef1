package limitstate_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// claimWithAllKeys returns a claim at one limit of each strategy. Its keys are not sorted.
func claimWithAllKeys() *limitstate.Claim {
	return &limitstate.Claim{Run: "r", Stage: limitstate.Waiting, Keys: []limitstate.Key{
		{Strategy: definition.RateLimitUnits, Key: "%units", Units: 2, Limit: 9},
		{Strategy: definition.GroupRoundRobin, Key: "waits b"},
		{Strategy: definition.CancelQueuedExceptNewest, Key: "in turn"},
		{Strategy: definition.BatchGroupKey, Key: "+group"},
		{Strategy: definition.GroupRoundRobin, Key: "waits a", Limit: 3},
		{Strategy: definition.CancelNewest, Key: "at once"},
		{Strategy: definition.RateLimitUnits, Key: "%units", Units: 3, Limit: 9},
	}}
}

func joinKeys(list []limitstate.Key) string {
	names := make([]string, len(list))
	for i, k := range list {
		names[i] = k.Key
	}
	return strings.Join(names, ", ")
}

func TestKeysAreSortedAndMerged(t *testing.T) {
	c := claimWithAllKeys()
	c.SortKeys(func(k limitstate.Key) bool { return k.Key == "waits b" })
	if got := joinKeys(c.Keys); got != "waits b, at once, in turn, waits a, %units" || c.BatchGroup != "group" || c.Shared != 1 || c.Taken != 1 {
		t.Errorf("got keys %q with %d shared and %d held, and group %q; want the order of SortKeys, one shared place, and the group key outside of the keys", got, c.Shared, c.Taken, c.BatchGroup)
	}
	if units := c.KeyAt("%units").Units; units != 5 {
		t.Errorf("got %d units for two needs of one rate limit, want 5", units)
	}
	if told := joinKeys(c.KeysWithComputedSize()); told != "waits a" {
		t.Errorf("got keys with a size %q, want waits a", told)
	}
	if c.Stage = limitstate.NeedsKeys; len(c.KeysWithComputedSize()) > 0 {
		t.Error("a claim that needs keys has keys with a size")
	}
}

// Queued runs take their places and their rate limit units together, so that a waiting run holds nothing that others
// need.
func TestNextKeys(t *testing.T) {
	c := claimWithAllKeys()
	c.SortKeys(func(limitstate.Key) bool { return false })
	for held, want := range []string{"at once", "in turn", "waits a\nwaits b\n%units", "waits b\n%units", "%units"} {
		c.Taken = int32(held)
		if got := c.Queue(); got != want {
			t.Errorf("with %d places: got queue %q, want %q", held, got, want)
		}
	}
	if c.UnitsTakenAt = 1; c.CountNeeded() != 4 || len(c.NextKeys()) != 0 {
		t.Errorf("with its units taken: got %d needed keys, and %q next; want 4 and none", c.CountNeeded(), joinKeys(c.NextKeys()))
	}
	c.Taken = 4
	for _, x := range []struct {
		most, shared, held int32
	}{{limitstate.KeepForRun, 0, 1}, {limitstate.KeepForPause, 0, 2}, {limitstate.KeepForRun, 3, 3}} {
		c.Shared = x.shared
		if n := c.Keep(int(x.most)); n.Taken != x.held || c.Taken != 4 {
			t.Errorf("of 4 places, %d shared: got %d, want %d", x.shared, n.Taken, x.held)
		}
	}
}

func TestClaimsOfRunsAndTaskRunsHaveDifferentIDs(t *testing.T) {
	run, task := &limitstate.Claim{Run: "1"}, &limitstate.Claim{Run: "1", Task: "2"}
	if got := fmt.Sprint(run.ID(), task.ID()); got != fmt.Sprint(limitstate.RunClaim("1"), limitstate.TaskRunClaim("2")) || run.ID() == limitstate.TaskRunClaim("1") {
		t.Errorf("got IDs %s", got)
	}
	if run.HasAllKeys() != true || claimWithAllKeys().HasAllKeys() != true || (&limitstate.Claim{Keys: make([]limitstate.Key, 1)}).HasAllKeys() {
		t.Error("HasAllKeys must be false only for a claim with an empty key")
	}
}
