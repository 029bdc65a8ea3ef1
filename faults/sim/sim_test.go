package sim_test

import (
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/faults/sim"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var (
	seeds             = flag.Int("seeds", 0, "number of scenarios; 0 for 24, or 10 with -race")
	firstSeed         = flag.Uint64("from", 1, "the first seed")
	seedsPerNamedPlan = flag.Int("times", 1, "number of seeds for each named scenario")
	onlyStored        = flag.Bool("stored", false, "skip the seeds of random scenarios without a stored class")
	onlyResources     = flag.Bool("resources", false, "skip the seeds of random scenarios without a resource")
	playsPerSeed      = flag.Int("repeat", 1, "number of times to play each scenario; the same seed can have different results")
	startTimeLimit    = flag.Duration("bound", 0, "start no scenario after this time; 0 for no limit")
	stopAfterFailure  = flag.Bool("first", false, "start no scenario after the first failure")
	parallelScenarios = flag.Int("beside", 2, "number of scenarios to play at a time")
	historyDir        = flag.String("dump", "", "write the history of failed scenarios into this directory")
	shrink            = flag.Int("shrink", 0, "maximum number of scenarios to play to find a shorter script for a failure")
	showNodeLogs      = flag.Bool("nodes", false, "show the logs of the nodes")
)

// quickSeeds is the number of random scenarios in `make long-test`.
const quickSeeds = 24

// playScenario runs a scenario in its own synctest bubble.
func playScenario(t *testing.T, p *sim.Plan) (out *sim.Outcome) {
	t.Helper()
	var log io.Writer
	if *showNodeLogs {
		log = os.Stderr
	}
	synctest.Test(t, func(*testing.T) { out = sim.Play(p, log) })
	return out
}

// playUntilFailure plays a scenario up to -repeat times. It returns the first outcome with a violation, or the last one.
func playUntilFailure(t *testing.T, p *sim.Plan) *sim.Outcome {
	t.Helper()
	out := playScenario(t, p)
	for n := 1; n < *playsPerSeed && !out.Failed(); n++ {
		out = playInSubtest(t, p)
	}
	return out
}

func TestScenarios(t *testing.T) { playSeeds(t, *firstSeed, seedCount()) }

// TestMoreScenarios_Release continues after the seeds of TestScenarios, up to the 100th.
func TestMoreScenarios_Release(t *testing.T) { playSeeds(t, *firstSeed+quickSeeds, 100-quickSeeds) }

// playSeeds plays the random scenarios of count seeds, beginning with first.
func playSeeds(t *testing.T, first, count uint64) {
	t.Helper()
	var next, played, virtual atomic.Int64
	began := time.Now()
	next.Store(int64(first) - 1)
	seen := eventCounts{}
	var lanes sync.WaitGroup
	for range *parallelScenarios {
		lanes.Go(func() {
			for (*startTimeLimit == 0 || time.Since(began) < *startTimeLimit) && (!*stopAfterFailure || !t.Failed()) {
				seed := uint64(next.Add(1))
				if seed >= first+count {
					return
				}
				p := sim.NewPlan(seed)
				if (*onlyStored && !p.Workers[0].StoresClass) || (*onlyResources && !p.HasResources()) {
					continue
				}
				t.Run(fmt.Sprint(seed), func(t *testing.T) {
					out := playUntilFailure(t, p)
					played.Add(1)
					virtual.Add(int64(out.VirtualDuration))
					seen.count(out)
					if out.Failed() {
						reportOutcome(t, p, out)
						t.Logf("a seed fixes the script, but not the order of goroutines, so it can pass the next time; repeat it until it fails:\n"+
							"go test ./faults/sim -run 'TestScenarios$' -from %d -seeds 1 -repeat 50", seed)
					}
				})
			}
		})
	}
	done := make(chan struct{})
	go printProgress(t, first, done, &played, &virtual)
	lanes.Wait()
	close(done)
	took := time.Since(began)
	if !t.Failed() { // hundreds of counts would hide the failure
		seen.log(t)
	}
	if played.Load() >= minScenariosForAllKinds {
		checkAllKinds(t, seen.commands)
	}
	t.Logf("%d scenarios from seed %d, %.1f virtual hours in %v: %.1f a second",
		played.Load(), first, time.Duration(virtual.Load()).Hours(), took.Round(time.Second), float64(played.Load())/took.Seconds())
}

// The faults of named scenarios are fixed. The seeds determine only the random calls.
func TestNamedScenarios_Release(t *testing.T) {
	for _, n := range sim.NamedPlans() {
		for seed := *firstSeed; seed < *firstSeed+uint64(*seedsPerNamedPlan); seed++ {
			t.Run(fmt.Sprintf("%s/%d", n.Name, seed), func(t *testing.T) {
				p := n.Plan(seed)
				out := playUntilFailure(t, p)
				if out.Failed() {
					reportOutcome(t, p, out)
				}
				checkInterruptedWrites(t, n.Steps, out.History)
				finals := 0
				for _, e := range out.History {
					if e.Kind == history.RunFinal {
						finals++
					}
				}
				if finals == 0 {
					t.Error("no run ended, so the scenario tested nothing")
				}
			})
		}
	}
}

// The free run of a paused worker would keep the scenario from ending.
func TestPauseOfWorkerEndsWithTheFaults(t *testing.T) {
	p := &sim.Plan{Seed: 1, Nodes: 3, Length: 8 * time.Second, Workers: []sim.WorkerPlan{{Slots: 3, Zone: "a", Size: 1, Keys: "age=6s free=forget"}}, Steps: []sim.Step{
		{For: 3 * time.Second, Operation: sim.UseStickyKeys},
		{At: 5 * time.Second, For: time.Hour, Operation: sim.Pause, Targets: []string{"w1"}},
	}}
	if out := playScenario(t, p); out.Failed() {
		reportOutcome(t, p, out)
	}
}

func TestPanicOfTheObserverFailsOnlyItsScenario(t *testing.T) {
	var once sync.Once
	p := &sim.Plan{Seed: 1, Nodes: 3, Length: time.Second}
	p.OnApplied = func(*fsm.Entry, state.View) { once.Do(func() { panic("an impossible state") }) }
	got := playScenario(t, p).Violations
	if len(got) != 1 || got[0].Invariant != "process" || !strings.Contains(got[0].Text, "an impossible state") {
		t.Errorf("got the violations %v, want only the panic", got)
	}
}

// printProgress prints every 30 seconds how many scenarios have been run.
func printProgress(t *testing.T, first uint64, done <-chan struct{}, played, virtual *atomic.Int64) {
	t.Helper()
	tick := time.NewTicker(30 * time.Second)
	defer tick.Stop()
	for {
		select {
		case <-done:
			return
		case <-tick.C:
			fmt.Printf("%d scenarios from seed %d, %.1f virtual hours, failed: %v\n",
				played.Load(), first, time.Duration(virtual.Load()).Hours(), t.Failed())
		}
	}
}

func reportOutcome(t *testing.T, p *sim.Plan, out *sim.Outcome) {
	t.Helper()
	// The violations come after the long script, so that they remain if only the end of the output is shown.
	t.Logf("the script:\n%v", p)
	for i, v := range out.Violations {
		if i == 8 {
			t.Errorf("and %d more", len(out.Violations)-i)
			break
		}
		t.Error(v)
	}
	if *shrink > 0 {
		short := sim.Shrink(p, func(q *sim.Plan) (failed bool) {
			t.Run("shorter", func(t *testing.T) { failed = playScenario(t, q).Failed() })
			return failed
		}, *shrink)
		t.Logf("a shorter script that fails too, at least once:\n%v", short)
	}
	if *historyDir == "" {
		return
	}
	name := fmt.Sprintf("%s/seed-%d.jsonl", *historyDir, p.Seed)
	f, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = f.Close() }()
	if err := history.Write(f, out.History); err != nil {
		t.Fatal(err)
	}
	t.Logf("the history is in %s", name)
}

// eventCounts counts the events of all scenarios. The counts show whether the scenarios contained enough faults and
// calls.
type eventCounts struct {
	mu       sync.Mutex
	counts   map[string]int
	commands map[string]int
}

func (c *eventCounts) count(out *sim.Outcome) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts, c.commands = map[string]int{}, map[string]int{}
	}
	for kind, n := range out.Commands {
		c.commands[kind] += n
	}
	c.counts["entries sent ahead"] += out.SentAhead
	c.counts["entries sent ahead, and lost in a crash of the leader"] += out.LostByLeader
	for what, n := range storedCases(out.History) {
		c.counts["stored class: "+what] += n
	}
	for what, n := range cutCases(out.History) {
		c.counts["cut lists: "+what] += n
	}
	for what, n := range methodStepCases(out.History) {
		c.counts["steps of methods: "+what] += n
	}
	for what, n := range liveCases(out.History) {
		c.counts["live class: "+what] += n
	}
	for what, n := range folderCases(out.History) {
		c.counts["folders: "+what] += n
	}
	for what, n := range resourceCases(out.History) {
		c.counts["resources: "+what] += n
	}
	for _, e := range out.History {
		switch {
		case e.Kind == history.FaultBegin:
			c.counts["fault "+e.Cause]++
		case e.Kind == history.Lease && e.Status == history.LeaseLost:
			c.counts["leases lost"]++
		case e.Kind == history.WriteInterrupted:
			c.counts["write interrupted by "+e.Cause]++
		case e.Kind == history.Proposed:
			c.counts["entries"]++
		case e.Kind == history.Pinned:
			c.counts["pin "+e.Cause]++
		case e.Kind == history.KeyUnbound:
			c.counts["key unbound "+e.Cause]++
		case e.Kind == history.Assigned && e.Key != "":
			c.counts["assignment with a key, "+e.KeyState]++
		case e.Kind == history.Assigned && e.Strategy != "":
			c.counts["assignment "+e.Cause]++
		case e.Kind == history.DeadlineExpired:
			what, _, _ := strings.Cut(e.Cause, " (")
			c.counts[what]++
		case e.Kind == history.Reported && e.Status == history.RefusedAsOld:
			c.counts["fenced reports"]++
		case e.Kind == history.RunFinal:
			c.counts["runs "+e.Status]++
		case e.Kind == history.StreamEnded:
			c.counts["SDK's stream of "+e.Op+" ended: "+e.Status]++
		case e.Kind == history.OK || e.Kind == history.Unknown || e.Kind == history.Refused:
			c.counts[string(e.Kind)+" "+e.Op]++
		case e.Kind == history.Reported && e.Status == history.Accepted:
			c.counts["accepted "+e.Op]++
		case e.Kind == history.Leader, e.Kind == history.Delivered, e.Kind == history.TaskBegin, e.Kind == history.Running, e.Kind == history.TaskInterrupted, e.Kind == history.Restored,
			e.Kind == history.KeyRestored:
			c.counts[string(e.Kind)]++
		}
	}
}

func (c *eventCounts) log(t *testing.T) {
	t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, what := range slices.Sorted(maps.Keys(c.counts)) {
		t.Logf("%8d %s", c.counts[what], what)
	}
	for _, kind := range slices.Sorted(maps.Keys(c.commands)) {
		t.Logf("%8d command %s", c.commands[kind], kind)
	}
}

// seedCount returns the number of random scenarios. The race detector makes them ten times slower.
func seedCount() uint64 {
	switch {
	case *seeds > 0:
		return uint64(*seeds)
	case testkit.RaceEnabled:
		return 10
	}
	return quickSeeds
}
