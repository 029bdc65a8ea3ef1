package state_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

func numberedRun(n int) state.RunID {
	return state.RunID(fmt.Sprintf("0190a5c2-7b1e-7c3a-9d4e-%012x", n))
}

// Pages are split, emptied and created again, and the state is restored at later times.
func TestCallerKeysBehaveLikeAMap(t *testing.T) {
	type name struct {
		tenant state.TenantID
		key    string
	}
	s, model, random := state.New(), map[name]state.IdempotencyRecord{}, rand.New(rand.NewPCG(1, 2))
	s.SetLevel(state.NewestLevel)
	for step := range 30_000 {
		n := name{[]state.TenantID{firstTenantID, otherTenantID}[random.IntN(2)], fmt.Sprint(random.IntN(1500))}
		got, isHeld := s.IdempotencyRecord(n.tenant, n.key)
		if want := model[n]; isHeld != (want.Until > s.Now()) || isHeld && *got != want {
			t.Fatalf("step %d at %d: got %+v, want %+v", step, s.Now(), got, want)
		}
		if isHeld && random.IntN(3) == 0 {
			s.DeleteIdempotencyRecord(got)
			delete(model, n)
		} else {
			model[n] = state.IdempotencyRecord{Tenant: n.tenant, Key: n.key, Run: numberedRun(step), Until: s.Now() + state.Instant(1+random.IntN(4000))}
			s.SetCallerKey(n.tenant, n.key, model[n].Run, model[n].Until)
		}
		s.SetStamp(state.Stamp{Instant: s.Now() + 1})
		s.DeleteExpiredCallerKeys(step % 2)
		if step%5000 != 4999 {
			continue
		}
		var snapshot bytes.Buffer
		if err := s.WriteSnapshot(&snapshot); err != nil || len(s.Check()) > 0 {
			t.Fatal(err, s.Check())
		}
		const later = 1_000_000
		var err error
		if s, err = state.ReadSnapshotAfter(&snapshot, state.Stamp{Instant: s.Now() + later}, 0); err != nil {
			t.Fatal(err)
		}
		for n, x := range model {
			x.Until += later
			model[n] = x
		}
		s.SetStamp(state.Stamp{Instant: s.Now() + 3500})
		s.DeleteExpiredCallerKeys(1000)
	}
	want := 0
	for n, x := range model {
		if n.tenant == firstTenantID && x.Until > s.Now() {
			want++
		}
	}
	for s.DeleteCallerKeysOf(otherTenantID, 2) {
	}
	if all, _ := s.CountCallerKeys(); want == 0 || all != want || s.UsageOf(firstTenantID).CallerKeys != want || len(s.Check()) > 0 {
		t.Errorf("got %d keys, want the %d of the first tenant; problems: %q", all, want, s.Check())
	}
}

// BenchmarkCallerKeys adds the keys of 3,000 calls per second, and reports their size in memory and in a snapshot.
func BenchmarkCallerKeys(b *testing.B) {
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	for _, form := range []string{"objects", "pages"} {
		b.Run(form, func(b *testing.B) {
			s, before, keys := state.New(), heap(), 0
			for ; b.Loop(); keys++ {
				if keys%16 == 0 { // a new log entry
					s = s.Clone()
					s.SetStamp(state.Stamp{Instant: state.Instant(keys) * state.Instant(time.Second/3000)})
				}
				key, until := fmt.Sprintf("call/%024x/%s", uint64(keys)*0x9e3779b97f4a7c15, numberedRun(keys)), s.Now().Add(time.Hour)
				if form == "pages" {
					s.SetCallerKey(firstTenantID, key, numberedRun(keys), until)
				} else {
					s.SetIdempotencyRecord(&state.IdempotencyRecord{Tenant: firstTenantID, Key: key, Run: numberedRun(keys), Until: until})
				}
			}
			b.ReportMetric((heap()-before)/float64(keys), "heap-B/key")
			var snapshot bytes.Buffer
			if err := s.WriteSnapshot(&snapshot); err != nil {
				b.Fatal(err)
			}
			b.ReportMetric(float64(snapshot.Len())/float64(keys), "snapshot-B/key")
		})
	}
}
