package fsm_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

var traceCount = flag.Int("traces", 1, "number of traces that TestFewUnitsAreLoaded_Release plays")

const (
	traceCalls, traceModels, traceLargestModel = 10_000, 40, 20
	traceWorkers, traceTotal                   = 4, 24
)

// A single cache of the same size is the fair measure: it has no rest on each worker that is too small for a model.
func TestFewUnitsAreLoaded_Release(t *testing.T) {
	for seed := range uint64(*traceCount) {
		random := rand.New(rand.NewPCG(seed, 0))
		sizes, calls := makeTrace(random)
		got := playTrace(t, sizes, calls)
		single := unitsLoadedByCaches(sizes, calls, 1, traceWorkers*traceTotal, random)
		scattered := unitsLoadedByCaches(sizes, calls, traceWorkers, traceTotal, random)
		ofSingle, ofScattered := float64(got)/float64(single), float64(got)/float64(scattered)
		t.Logf("trace %d: %d units, which is %.2f times one cache (%d), and %.2f times random placement (%d)", seed, got, ofSingle, single, ofScattered, scattered)
		if ofSingle > 1.3 || ofScattered >= 1 {
			t.Errorf("trace %d loads too many units", seed)
		}
	}
}

// makeTrace returns the sizes of the models, and the model of each call. The model n is called in proportion to 1/(n+1).
func makeTrace(random *rand.Rand) (sizes, calls []int) {
	var limits []float64
	sum := 0.0
	for n := range traceModels {
		sum += 1 / float64(n+1)
		sizes, limits = append(sizes, 1+random.IntN(traceLargestModel)), append(limits, sum)
	}
	for range traceCalls {
		model, _ := slices.BinarySearch(limits, sum*random.Float64())
		calls = append(calls, model)
	}
	return sizes, calls
}

// playTrace makes one call after the other, and returns the units that the workers have loaded.
func playTrace(t *testing.T, sizes, calls []int) (units int) {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.skipsInvariantChecks = true
	p.playText(resourceClasses)
	for i := range traceWorkers {
		p.playText(gpuWorker(fmt.Sprint("w", i), 4, traceTotal))
	}
	for _, model := range calls {
		p.playText(fmt.Sprint("trigger r c.a sticky=c/", model))
		for p.task("r.a").KeyState != state.KeyWarm {
			if p.task("r.a").Status == state.Queued {
				for _, b := range slices.Collect(p.m.Peek().Bindings(testTenant, "")) {
					if b.FreeRun != "" {
						p.playText("free " + b.ID.Name())
					}
				}
			}
			if p.playText(fmt.Sprint("claim r.a ", sizes[model])); !p.last.Ignored {
				units += sizes[model]
				break
			}
		}
		p.playText("complete r.a")
	}
	return units
}

// unitsLoadedByCaches returns the units that some LRU caches load, if a model that none of them has goes to a random one.
func unitsLoadedByCaches(sizes, calls []int, count, total int, random *rand.Rand) (units int) {
	caches, held := make([][]int, count), make([]int, count)
	for _, model := range calls {
		at := slices.IndexFunc(caches, func(cache []int) bool { return slices.Contains(cache, model) })
		if at < 0 {
			at = random.IntN(count)
			units += sizes[model]
			for held[at] += sizes[model]; held[at] > total; caches[at] = caches[at][1:] {
				held[at] -= sizes[caches[at][0]]
			}
		}
		caches[at] = append(slices.DeleteFunc(caches[at], func(other int) bool { return other == model }), model)
	}
	return units
}
