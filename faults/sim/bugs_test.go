package sim_test

import (
	"crypto/sha256"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/faults/bugs"
	"github.com/limpet-dev/limpet/faults/sim"
)

var (
	seedsPerBug  = flag.Int("tries", 0, "maximum number of seeds for each deliberate bug; needs a build with the overlay of faults/bugs")
	onlyBug      = flag.String("bug", "", "test only this deliberate bug")
	sampleSize   = flag.Int("sample", 0, "test only this number of deliberate bugs; 0 for all")
	sampleSeed   = flag.String("sample-seed", "", "a text that determines the bugs of -sample, such as the hash of a commit")
	rewriteSeeds = flag.Bool("rewrite-seeds", false, "record in "+bugSeedsFile+" which seed has found each deliberate bug")
)

const (
	// bugSeedsFile has a line for each bug, with its name and the first seed that has found it. Some bugs need hundreds of
	// seeds, so the search begins with the recorded one.
	bugSeedsFile = "testdata/bug-seeds.txt"
	// playsOfRecordedSeed is more than 1, because a seed doesn't determine the order of goroutines.
	playsOfRecordedSeed = 3
	// maxSampledSeed keeps rare bugs out of samples. If the recorded seed of such a bug fails, the search takes minutes.
	maxSampledSeed = 25
)

// TestEveryBugIsCaught runs scenarios with each deliberate bug until a checker finds the bug.
func TestEveryBugIsCaught(t *testing.T) {
	if *seedsPerBug == 0 {
		t.Skip("the test needs a build with the deliberate bugs and the flag -tries: run `make bugs`")
	}
	recorded := readBugSeeds(t)
	selected := bugs.All()
	if *onlyBug != "" {
		selected = slices.DeleteFunc(selected, func(bug bugs.Bug) bool { return bug.Name != *onlyBug })
	}
	if *sampleSize > 0 {
		selected = sampleOf(selected, recorded, *sampleSize, *sampleSeed)
	}
	if len(selected) == 0 {
		t.Fatalf("no bug is selected: -bug is %q, and must be a name in faults/bugs/bugs.diff", *onlyBug)
	}
	var table strings.Builder
	for _, bug := range selected {
		t.Run(bug.Name, func(t *testing.T) {
			bugs.Set(bug.Name)
			defer bugs.Set("")
			began := time.Now()
			for n, seed := range seedsToTry(recorded[bug.Name]) {
				out := playInSubtest(t, sim.NewPlan(seed))
				if !out.Failed() {
					continue
				}
				var by []string
				for _, v := range out.Violations {
					if !slices.Contains(by, v.Invariant) {
						by = append(by, v.Invariant)
					}
				}
				fmt.Fprintf(&table, "| %s | %d | %s | %.1f |\n", bug.Name, n+1, strings.Join(by, ", "), time.Since(began).Seconds())
				t.Logf("seed %d: %v", seed, out.Violations[0])
				if *rewriteSeeds {
					recordBugSeed(t, bug.Name, seed)
				}
				return
			}
			t.Errorf("no checker found the bug with %d seeds from %d", *seedsPerBug, *firstSeed)
		})
	}
	t.Logf("\n| bug | scenarios to catch | caught by | seconds |\n|---|---|---|---|\n%s", table.String())
}

// seedsToTry returns the seeds for a bug, in their order. The parameter recorded is 0 if the bug has no recorded seed.
// The record is ignored if -from is not 1.
func seedsToTry(recorded uint64) (seeds []uint64) {
	if recorded != 0 && *firstSeed == 1 {
		seeds = slices.Repeat([]uint64{recorded}, playsOfRecordedSeed)
	}
	for n := range uint64(*seedsPerBug) {
		seeds = append(seeds, *firstSeed+n)
	}
	return seeds
}

// playInSubtest runs a scenario as a subtest, because synctest allows only one bubble for each test.
func playInSubtest(t *testing.T, p *sim.Plan) (out *sim.Outcome) {
	t.Helper()
	t.Run(fmt.Sprint(p.Seed), func(t *testing.T) { out = playScenario(t, p) })
	return out
}

// sampleOf returns up to size bugs that few seeds find. The same seed selects the same bugs.
func sampleOf(all []bugs.Bug, recorded map[string]uint64, size int, seed string) []bugs.Bug {
	sample := slices.DeleteFunc(slices.Clone(all), func(bug bugs.Bug) bool {
		return recorded[bug.Name] == 0 || recorded[bug.Name] > maxSampledSeed
	})
	random := rand.New(rand.NewChaCha8(sha256.Sum256([]byte(seed))))
	random.Shuffle(len(sample), func(i, j int) { sample[i], sample[j] = sample[j], sample[i] })
	return sample[:min(size, len(sample))]
}

func TestSamplesOfManyCommitsCoverTheBugsThatFewSeedsFind(t *testing.T) {
	all := []bugs.Bug{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "rare"}, {Name: "unrecorded"}}
	recorded := map[string]uint64{"a": 1, "b": 1, "c": maxSampledSeed, "rare": maxSampledSeed + 1}
	sample := func(commit int) (names []string) {
		for _, bug := range sampleOf(all, recorded, 2, fmt.Sprint(commit)) {
			names = append(names, bug.Name)
		}
		return names
	}
	var sampled []string
	for commit := range 20 {
		first, again := sample(commit), sample(commit)
		if len(first) != 2 || !slices.Equal(first, again) {
			t.Errorf("commit %d has selected %v and %v, want the same two bugs", commit, first, again)
		}
		sampled = append(sampled, first...)
	}
	slices.Sort(sampled)
	if got, want := slices.Compact(sampled), []string{"a", "b", "c"}; !slices.Equal(got, want) {
		t.Errorf("the samples contain %v, want %v", got, want)
	}
}

// readBugSeeds returns the recorded seeds by the name of the bug.
func readBugSeeds(t *testing.T) map[string]uint64 {
	t.Helper()
	text, err := os.ReadFile(bugSeedsFile)
	if err != nil {
		t.Fatal(err)
	}
	recorded := map[string]uint64{}
	for line := range strings.Lines(string(text)) {
		name, seed, _ := strings.Cut(strings.TrimSpace(line), " ")
		if recorded[name], err = strconv.ParseUint(seed, 10, 64); err != nil {
			t.Fatalf("%s: %q must be the name of a bug and a seed", bugSeedsFile, line)
		}
	}
	return recorded
}

// recordBugSeed changes the seed of one bug in bugSeedsFile, and removes the lines of bugs that no longer exist.
func recordBugSeed(t *testing.T, name string, seed uint64) {
	t.Helper()
	recorded := readBugSeeds(t)
	recorded[name] = seed
	var text []byte
	for _, bug := range bugs.All() {
		if recorded[bug.Name] != 0 {
			text = fmt.Appendln(text, bug.Name, recorded[bug.Name])
		}
	}
	if err := os.WriteFile(bugSeedsFile, text, 0o644); err != nil {
		t.Fatal(err)
	}
}
