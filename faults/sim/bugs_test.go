package sim_test

import (
	"flag"
	"fmt"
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
	bugScenario  = flag.String("scenario", "", "look for the deliberate bugs in this named scenario, and not in the recorded one")
	bugShard     = flag.String("shard", "1/1", "K/N: test only the Kth of N parts of the deliberate bugs")
	rewriteSeeds = flag.Bool("rewrite-seeds", false, "record in "+bugSeedsFile+" which seed has found each deliberate bug")
)

const (
	// bugSeedsFile has a line for each bug, with its name and a seed that has found it. The search begins with this
	// seed. If random scenarios rarely find the bug, the line ends with the named scenario that does.
	bugSeedsFile = "testdata/bug-seeds.txt"
	// playsOfRecordedSeed is more than 1, because a seed doesn't determine the order of goroutines.
	playsOfRecordedSeed = 3
)

// bugRecord identifies the scenario that found a bug. The name of the scenario is empty for a random one.
type bugRecord struct {
	seed     uint64
	scenario string
}

// TestEveryBugIsCaught runs scenarios with each deliberate bug until a checker finds the bug.
func TestEveryBugIsCaught(t *testing.T) {
	if *seedsPerBug == 0 {
		t.Skip("the test needs a build with the deliberate bugs and the flag -tries: run `make bugs`")
	}
	recorded := readBugSeeds(t)
	selected := bugs.Simulated()
	if *onlyBug != "" {
		selected = slices.DeleteFunc(selected, func(bug bugs.Bug) bool { return bug.Name != *onlyBug })
	}
	selected, err := shardOf(selected, *bugShard)
	if err != nil {
		t.Fatal(err)
	}
	if len(selected) == 0 {
		t.Fatalf("no bug is selected: -bug is %q, and must be a name in faults/bugs/bugs.diff, of a bug outside transport/port", *onlyBug)
	}
	var table strings.Builder
	for _, bug := range selected {
		t.Run(bug.Name, func(t *testing.T) {
			bugs.Set(bug.Name)
			defer bugs.Set("")
			began := time.Now()
			record := recorded[bug.Name]
			if *bugScenario != "" {
				record = bugRecord{scenario: *bugScenario}
			}
			newPlan := plansOf(t, record.scenario)
			for n, seed := range seedsToTry(record.seed) {
				out := playInSubtest(t, newPlan(seed))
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
					recordBugSeed(t, bug.Name, bugRecord{seed, record.scenario})
				}
				return
			}
			t.Errorf("no checker found the bug with %d seeds from %d", *seedsPerBug, *firstSeed)
		})
	}
	t.Logf("\n| bug | scenarios to catch | caught by | seconds |\n|---|---|---|---|\n%s", table.String())
}

// plansOf returns a function that creates the plan of the named scenario for a seed. An empty name selects random plans.
// An unknown name fails the test.
func plansOf(t *testing.T, scenario string) func(seed uint64) *sim.Plan {
	t.Helper()
	if scenario == "" {
		return sim.NewPlan
	}
	for _, n := range sim.NamedPlans() {
		if n.Name == scenario {
			return n.Plan
		}
	}
	t.Fatalf("the scenario is %q: must be a name in faults/sim/named.go", scenario)
	return nil
}

// seedsToTry returns the seeds for a bug, in their order. The parameter recorded is 0 if the bug has no recorded seed.
// The recorded seed is ignored if -from is not 1.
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

// shardOf returns every Nth bug, beginning with the Kth, for a shard in the form K/N.
func shardOf(all []bugs.Bug, shard string) (selected []bugs.Bug, err error) {
	var k, n int
	if _, err := fmt.Sscanf(shard, "%d/%d", &k, &n); err != nil || k < 1 || k > n {
		return nil, fmt.Errorf("-shard is %q: must be K/N with K from 1 to N, such as 2/4", shard)
	}
	for i := k - 1; i < len(all); i += n {
		selected = append(selected, all[i])
	}
	return selected, nil
}

func TestShardsHaveEachBugOnce(t *testing.T) {
	all := []bugs.Bug{{Name: "a"}, {Name: "b"}, {Name: "c"}, {Name: "d"}}
	for shard, want := range map[string]string{"1/1": "abcd", "1/3": "ad", "2/3": "b", "3/3": "c", "0/3": "", "4/3": "", "3": ""} {
		selected, err := shardOf(all, shard)
		var got strings.Builder
		for _, bug := range selected {
			got.WriteString(bug.Name)
		}
		if got.String() != want || (err != nil) != (want == "") {
			t.Errorf("the shard %s has the bugs %q and the error %v, want %q", shard, &got, err, want)
		}
	}
}

// Without a record, the search for a bug may take many minutes.
func TestEveryBugHasRecordedSeed(t *testing.T) {
	recorded := readBugSeeds(t)
	for _, bug := range bugs.Simulated() {
		if recorded[bug.Name].seed == 0 {
			t.Errorf("%s has no seed for %s: run make bugs ARGS=\"-bug %[2]s -rewrite-seeds\"", bugSeedsFile, bug.Name)
		}
		plansOf(t, recorded[bug.Name].scenario)
	}
}

// readBugSeeds returns the records by the name of the bug.
func readBugSeeds(t *testing.T) map[string]bugRecord {
	t.Helper()
	text, err := os.ReadFile(bugSeedsFile)
	if err != nil {
		t.Fatal(err)
	}
	recorded := map[string]bugRecord{}
	for line := range strings.Lines(string(text)) {
		name, rest, _ := strings.Cut(strings.TrimSpace(line), " ")
		number, scenario, _ := strings.Cut(rest, " ")
		seed, err := strconv.ParseUint(number, 10, 64)
		if err != nil {
			t.Fatalf("%s: %q must be the name of a bug and a seed, and may end with a named scenario", bugSeedsFile, line)
		}
		recorded[name] = bugRecord{seed, scenario}
	}
	return recorded
}

// recordBugSeed changes the line of one bug in bugSeedsFile, and removes the lines of bugs that no longer exist.
func recordBugSeed(t *testing.T, name string, record bugRecord) {
	t.Helper()
	recorded := readBugSeeds(t)
	recorded[name] = record
	var text []byte
	for _, bug := range bugs.Simulated() {
		if r := recorded[bug.Name]; r.seed != 0 {
			text = fmt.Appendln(text, strings.TrimSpace(fmt.Sprintf("%s %d %s", bug.Name, r.seed, r.scenario)))
		}
	}
	if err := os.WriteFile(bugSeedsFile, text, 0o644); err != nil {
		t.Fatal(err)
	}
}
