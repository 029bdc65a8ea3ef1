package fsm_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// newKeyHosts returns a cluster with three workers for the workflows say and forget.
func newKeyHosts(tb testing.TB, slots int, options string) *scenarioPlayer {
	tb.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(tb)}
	p.playText(chatWorkflows)
	for _, name := range disturbedWorkers {
		p.playText(fmt.Sprintf("worker %s %d say forget keys.c=%s", name, slots, options))
	}
	p.skipsInvariantChecks = true
	return p
}

// runKeys triggers one run for each key in a single command, and completes tasks until no run is left. It returns how many
// different fences the tasks got cold, which is how often a worker had to load a key.
func (p *scenarioPlayer) runKeys(keys ...string) (loads int) {
	p.t.Helper()
	trigger := &limpetv1.TriggerRuns{TenantId: testTenant}
	for _, key := range keys {
		trigger.Runs = append(trigger.Runs, &limpetv1.RunSpec{RunId: p.nextID(), Workflow: "say", Verdict: p.stickyKeyVerdict("say", "c/"+key, false)})
	}
	if res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: trigger}}); res.Refusal != nil {
		p.t.Fatal(res.Refusal)
	}
	loaded := map[int64]bool{}
	for p.m.Peek().Counts().LiveRuns > 0 {
		v := p.m.Peek()
		for w := range v.Workers() {
			for t := range v.Assignments(w.ID) {
				if t.KeyState == state.KeyCold {
					loaded[t.Fence] = true
				}
			}
		}
		reports := reportsOfAllWorkers(v)
		if len(reports) == 0 {
			p.t.Fatal(p.describeWaits())
		}
		p.apply(reports...)
	}
	p.entries = nil
	return len(loaded)
}

// Three workers with room for 8 keys each load keys about as rarely as one LRU cache of 24.
func TestWorkersCacheKeysLikeOneLRU(t *testing.T) {
	const keys, runs = 60, 10_000
	var sums []float64 // key i has the weight 1/i, which is Zipf's law with the exponent 1
	for i, sum := 1, 0.0; i <= keys; i++ {
		sum += 1 / float64(i)
		sums = append(sums, sum)
	}
	p, random := newKeyHosts(t, 4, "max=8,free=forget"), rand.New(rand.NewPCG(1, 0))
	var cache []int
	loads, misses := 0, 0
	for range runs {
		key, _ := slices.BinarySearch(sums, random.Float64()*sums[keys-1])
		loads += p.runKeys(fmt.Sprint(key))
		if at := slices.Index(cache, key); at >= 0 {
			cache = slices.Delete(cache, at, at+1)
		} else {
			misses++
		}
		cache = append(cache[max(0, len(cache)-23):], key)
	}
	t.Logf("%d loads, and %d in one cache", loads, misses)
	if loads < misses*9/10 || loads > misses*11/10 {
		t.Errorf("the workers have loaded %d keys, and one cache %d", loads, misses)
	}
}

func TestSimultaneousFirstRunsLoadKeyOnce(t *testing.T) {
	if loads := newKeyHosts(t, 10, "max=8").runKeys(slices.Repeat([]string{"model"}, 100)...); loads != 1 {
		t.Errorf("the key was loaded %d times", loads)
	}
}

// A new worker gets new keys until the others are no longer far ahead, but no key moves.
func TestNewKeysSpreadEvenly(t *testing.T) {
	p := newKeyHosts(t, 4, "")
	counts := func() []int {
		return generate(3, func(i int) int { return p.m.Peek().CountKeysOn(p.worker(disturbedWorkers[i]).ID, "c") })
	}
	p.playLines("pause three")
	for i := range 120 {
		if i == 60 {
			p.playLines("resume three")
		}
		p.runKeys(fmt.Sprint(i))
	}
	if got := counts(); slices.Max(got) > 51 || slices.Min(got) < 20 {
		t.Errorf("the workers have %v keys, want at most 1.25 times the mean", got)
	}
}

// BenchmarkKeysWaitForRoom measures a pass that can do nothing, while 300 keys wait for 50 full workers.
func BenchmarkKeysWaitForRoom(b *testing.B) {
	for _, c := range []struct{ name, eachKey, then string }{
		{"closing", "complete k.a", ""},
		{"busy", "start k.a", ""},
		{"overdue", "start k.a", "sleep 25s"},
	} {
		b.Run(c.name, func(b *testing.B) {
			p := &scenarioPlayer{testCluster: newTestCluster(b)}
			p.skipsInvariantChecks = true
			p.playText(resourceClasses)
			for i := range 50 * 8 {
				if i%8 == 0 {
					p.playText(plainWorker(fmt.Sprint("w", i), 10, "c-free,", "c-free,max=8,"))
				}
				p.playText(fmt.Sprintf("trigger k c.a sticky=c/k%d\n%s", i, c.eachKey))
			}
			p.playText(forEachKey(callKey, generate(300, func(i int) string { return fmt.Sprint("x", i) })...) + c.then)
			draft := p.m.Draft(p.m.Stamp())
			for b.Loop() {
				scheduler.Decide(draft, state.Cursor{})
			}
			if draft.Len() > 0 {
				b.Errorf("the passes have added %d commands", draft.Len())
			}
		})
	}
}

// BenchmarkMillionIdleKeys reports the memory of an idle key, and how long a snapshot of a million takes.
func BenchmarkMillionIdleKeys(b *testing.B) {
	const keys, step = 1_000_000, 1000
	p := newKeyHosts(b, step, "idle=7d")
	p.apply(settingsCommand(&limpetv1.Settings{RetentionRuns: 1}))
	heap := func() float64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return float64(stats.HeapAlloc)
	}
	for from := 0; from < keys; from += step {
		p.runKeys(generate(step, func(i int) string { return fmt.Sprintf("conversation-%07d", from+i) })...)
		for p.now = p.now.Add(time.Minute); p.m.Peek().CountFinished() > 1; {
			p.apply()
		}
	}
	var snapshot bytes.Buffer
	for b.Loop() {
		snapshot.Reset()
		if err := p.m.View().WriteSnapshot(&snapshot); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(float64(snapshot.Len())/keys, "snapshot-B/key")
	// The test cluster keeps all log entries and finished runs, so measure the memory of a restored state.
	before := heap()
	start := time.Now()
	restored, err := fsm.ReadSnapshot(&snapshot)
	if err != nil || restored.Peek().CountBindings() != keys {
		b.Fatalf("the restored state lacks keys: %v", err)
	}
	b.ReportMetric(time.Since(start).Seconds(), "s/restore")
	b.ReportMetric((heap()-before)/keys, "heap-B/key")
	runtime.KeepAlive([]any{p, &snapshot, restored})
}
