package sim_test

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/bugs"
	"github.com/limpet-dev/limpet/faults/sim"
)

var (
	seedsPerBug = flag.Int("tries", 0, "maximum number of seeds for each deliberate bug; needs a build with the overlay of faults/bugs")
	onlyBug     = flag.String("bug", "", "test only this deliberate bug")
	sampleSize  = flag.Int("sample", 0, "test only this number of deliberate bugs; 0 for all")
	sampleSeed  = flag.String("sample-seed", "", "a text that determines the bugs of -sample, such as the hash of a commit")
)

// TestEveryBugIsCaught runs scenarios with each deliberate bug until a checker finds the bug.
func TestEveryBugIsCaught(t *testing.T) {
	if *seedsPerBug == 0 {
		t.Skip("the test needs a build with the deliberate bugs and the flag -tries: run `make bugs`")
	}
	selected := bugs.All()
	if *onlyBug != "" {
		selected = slices.DeleteFunc(selected, func(bug bugs.Bug) bool { return bug.Name != *onlyBug })
		if len(selected) == 0 {
			t.Fatalf("-bug is %q: must be the name of a bug in faults/bugs/bugs.diff", *onlyBug)
		}
	}
	if *sampleSize > 0 {
		selected = sampleOf(selected, *sampleSize, *sampleSeed)
	}
	var table strings.Builder
	for _, bug := range selected {
		t.Run(bug.Name, func(t *testing.T) {
			bugs.Set(bug.Name)
			defer bugs.Set("")
			began := time.Now()
			for n := 1; n <= *seedsPerBug; n++ {
				seed := *firstSeed + uint64(n) - 1
				p := sim.NewPlan(seed)
				out := playInSubtest(t, p)
				if !out.Failed() {
					continue
				}
				var by []string
				for _, v := range out.Violations {
					if !slices.Contains(by, v.Invariant) {
						by = append(by, v.Invariant)
					}
				}
				fmt.Fprintf(&table, "| %s | %d | %s | %.1f |\n", bug.Name, n, strings.Join(by, ", "), time.Since(began).Seconds())
				t.Logf("seed %d: %v", seed, out.Violations[0])
				return
			}
			t.Errorf("no checker found the bug with %d seeds from %d", *seedsPerBug, *firstSeed)
		})
	}
	t.Logf("\n| bug | seeds to catch | caught by | seconds |\n|---|---|---|---|\n%s", table.String())
}

// sampleOf returns up to size bugs. The same seed selects the same bugs.
func sampleOf(all []bugs.Bug, size int, seed string) []bugs.Bug {
	sample := slices.Clone(all)
	random := rand.New(rand.NewChaCha8(sha256.Sum256([]byte(seed))))
	random.Shuffle(len(sample), func(i, j int) { sample[i], sample[j] = sample[j], sample[i] })
	return sample[:min(size, len(sample))]
}

func TestSamplesOfManyCommitsCoverAllBugs(t *testing.T) {
	names := func(seed int) (names []string) {
		for _, bug := range sampleOf(bugs.All(), 4, fmt.Sprint(seed)) {
			names = append(names, bug.Name)
		}
		return names
	}
	if first, again := names(0), names(0); len(first) != 4 || !slices.Equal(first, again) {
		t.Errorf("the same seed has selected %v and %v, want the same four bugs", first, again)
	}
	var sampled []string
	for seed := range 400 {
		sampled = append(sampled, names(seed)...)
	}
	for _, bug := range bugs.All() {
		if !slices.Contains(sampled, bug.Name) {
			t.Errorf("no sample contains %s", bug.Name)
		}
	}
}

// playInSubtest runs a scenario as a subtest, because synctest allows only one bubble for each test.
func playInSubtest(t *testing.T, p *sim.Plan) (out *sim.Outcome) {
	t.Helper()
	t.Run(fmt.Sprint(p.Seed), func(t *testing.T) { out = playScenario(t, p) })
	return out
}
