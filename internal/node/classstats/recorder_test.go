package classstats

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

func TestFrequentKeysAreFoundInBoundedMemory(t *testing.T) {
	const calls, rareKeys = 200_000, 10_000
	random, exact := rand.New(rand.NewPCG(1, 2)), map[state.KeyID]int64{}
	counters := []*keyCounter{{}, {}}
	for i := range calls {
		id := state.KeyID(fmt.Sprint("rare-", random.IntN(rareKeys)))
		switch percent := random.IntN(100); {
		case percent < 3:
			id = "steady"
		case percent < 13 && i > calls*8/10:
			id = "late"
		case percent == 99:
			id = "faint"
		}
		exact[id]++
		c := counters[2*i/calls]
		if c.add(id, nil); len(c.keys) > 2*keptCounters {
			t.Fatalf("the counter has %d keys after %d calls", len(c.keys), i)
		}
	}
	top := mostFrequent(counters)
	for i, id := range []state.KeyID{"steady", "late", "faint"} {
		if got := top[i]; got.Key != id || got.Score > exact[id] || got.Score < exact[id]-calls/keptCounters {
			t.Errorf("place %d: got %s with %d calls, want %s with almost %d", i+1, got.Key, got.Score, id, exact[id])
		}
	}
}

func TestEarlierKeysDoNotKeepABusyKeyOut(t *testing.T) {
	const earlierCalls, laterCalls, busyCalls = 20 * keptCounters, 20_000, 1000
	c := &keyCounter{}
	for i := range earlierCalls {
		c.add(state.KeyID(fmt.Sprint("earlier-", i%keptCounters)), nil)
	}
	for i := range laterCalls {
		id := state.KeyID(fmt.Sprint("once-", i))
		if i%(laterCalls/busyCalls) == 0 {
			id = "busy"
		}
		c.add(id, nil)
	}
	if got := mostFrequent([]*keyCounter{c})[0]; got.Key != "busy" || got.Score < busyCalls-(earlierCalls+laterCalls)/keptCounters {
		t.Errorf("got %s with %d calls, want busy with almost %d", got.Key, got.Score, busyCalls)
	}
}

func TestTopKeysKeepTheHighestScoreOfEachKey(t *testing.T) {
	random, highest := rand.New(rand.NewPCG(3, 4)), map[state.KeyID]int64{}
	var top TopKeys
	for range 2000 {
		k := RankedKey{Key: state.KeyID(fmt.Sprint(random.IntN(40))), Score: random.Int64N(5000)}
		highest[k.Key] = max(highest[k.Key], k.Score)
		top.Offer(k)
	}
	var want TopKeys
	for id, score := range highest {
		want = append(want, RankedKey{Key: id, Score: score})
	}
	if slices.SortFunc(want, compareRanks); !slices.Equal(top, want[:listedKeys]) {
		t.Errorf("got %v, want %v", top, want[:listedKeys])
	}
}

type emptyNode struct{}

func (emptyNode) View() state.View { return state.New().View }

func TestRecordsAreLimitedUntilTheyAreOld(t *testing.T) {
	for name, test := range map[string]struct {
		fits   int
		callOf func(i int) (tenant state.TenantID, class, method string)
	}{
		"classes of a tenant":    {maxClasses, func(i int) (state.TenantID, string, string) { return "t", fmt.Sprint(i), "m" }},
		"methods of a tenant":    {maxMethods, func(i int) (state.TenantID, string, string) { return "t", "c", fmt.Sprint(i) }},
		"classes of all tenants": {tenantShares * maxClasses, func(i int) (state.TenantID, string, string) { return state.TenantID(fmt.Sprint(i)), "c", "m" }},
		"methods of all tenants": {tenantShares * maxMethods, func(i int) (state.TenantID, string, string) {
			return state.TenantID(fmt.Sprint(i % 10)), "c", fmt.Sprint(i)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
			r := NewRecorder(emptyNode{}, now, func() time.Time { return now }, nil)
			isRecorded := func(i int) bool {
				tenant, class, method := test.callOf(i)
				run := &state.Run{Tenant: tenant, Status: state.Completed, FinishedWall: now.UnixNano(), Sticky: &state.RunKey{ID: state.NewKeyID(tenant, class, "k")}}
				r.record(state.View{}, run, Call{Method: method})
				return r.tenants[tenant].droppedAt.Before(now)
			}
			for i := range test.fits {
				if !isRecorded(i) {
					t.Fatalf("the call %d isn't recorded, want room for %d", i, test.fits)
				}
			}
			tenant, _, _ := test.callOf(test.fits)
			if isRecorded(test.fits) || !r.Window(tenant).LacksCalls {
				t.Errorf("one more call is recorded, or its absence isn't reported")
			}
			now = now.Add(windowPeriods * period)
			if r.Window(tenant).LacksCalls || len(r.tenants) != 0 || !isRecorded(test.fits) {
				t.Errorf("after the window, %d tenants have records, or a new call isn't recorded", len(r.tenants))
			}
		})
	}
}

func TestAWithdrawnEvictionDoesNotCount(t *testing.T) {
	for status, want := range map[state.Status]int64{state.Completed: 1, state.Failed: 1, state.Cancelled: 0} {
		run := &state.Run{Status: status, Input: []byte(`{"reason":"evicted"}`), Sticky: &state.RunKey{Stage: state.KeyFreeing}}
		if got := countsOf(run); got != (Counts{Evictions: want}) {
			t.Errorf("%s: got %+v, want %d evictions", status, got, want)
		}
	}
}
