package propose

import (
	"slices"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// leaderModel simulates the load of a leader that makes a log entry every 50 ms.
type leaderModel struct {
	*loadControl

	now                                    time.Time
	slots, queued, unassignable            int // unassignable: task runs for which no worker exists
	requested, accepted, refused, finished int // numbers of requested, accepted, refused and finished runs; a test may set them to 0
	reports                                int // number of workers' reports in each entry
	// reportTime is how long each report is in the leader. oldestWait is how long the oldest command of each entry was
	// queued.
	reportTime, oldestWait time.Duration
}

const entryInterval = 50 * time.Millisecond

func newLeaderModel(slots int, cfg Config) *leaderModel {
	now := time.Unix(1, 0)
	return &leaderModel{loadControl: newLoadControl(&cfg, state.Counts{}, now), now: now, slots: slots}
}

// makeEntry requests new runs, and then makes one log entry. ask is the number of requested runs. end is the maximum
// number of runs that finish with the entry.
func (l *leaderModel) makeEntry(ask, end int) {
	l.requestRuns(ask)
	live := l.accepted - l.finished
	end = min(end, live, l.slots)
	l.finished += end
	live -= end
	held := min(live, l.slots)
	l.queued = live - held
	l.now = l.now.Add(entryInterval)
	l.recordEntry(end, l.oldestWait, state.Counts{LiveRuns: live, Queued: l.queued + l.unassignable, Held: held}, l.now)
	l.recordCommit(l.reports, time.Duration(l.reports)*l.reportTime, l.now)
}

// requestRuns requests runs one at a time.
func (l *leaderModel) requestRuns(runs int) {
	for range runs {
		l.requested++
		if l.admit(1, false, l.now) {
			l.accepted++
		} else {
			l.refused++
		}
	}
}

// simulateSeconds calls makeEntry as often as a leader makes an entry in n seconds.
func (l *leaderModel) simulateSeconds(n, ask, end int) {
	for range n * int(time.Second/entryInterval) {
		l.makeEntry(ask, end)
	}
}

// overloadedLeader returns a leader whose reports of workers take 60 ms, after a time of ordinary load. It can finish
// 2,000 runs per second on 500 slots.
func overloadedLeader() *leaderModel { return overloadedLeaderWith(Config{}) }

func overloadedLeaderWith(cfg Config) *leaderModel {
	l := newLeaderModel(500, cfg)
	l.reports, l.reportTime = 20, 5*time.Millisecond
	l.simulateSeconds(10, 10, 10) // ten seconds of ordinary load
	l.reports, l.reportTime = 200, 60*time.Millisecond
	return l
}

func TestOverloadedLeaderAcceptsAsManyRunsAsEnd(t *testing.T) {
	testkit.SkipSlow(t)
	l := overloadedLeader()
	if l.refused != 0 {
		t.Fatalf("got %d refused runs at an ordinary load, want 0", l.refused)
	}
	l.simulateSeconds(1, 600, 100)
	if !l.decision.saturated {
		t.Fatalf("not saturated after a second: delayed share %.2f, %d queued", l.load.delayedShare, l.queued)
	}
	l.simulateSeconds(9, 600, 100)
	most := 3 * 2000
	if l.queued > most {
		t.Errorf("after 10 s got %d queued, want at most %d", l.queued, most)
	}
	before, ended := l.accepted, l.finished
	l.simulateSeconds(590, 600, 100)
	if l.queued > most {
		t.Errorf("after 10 min got %d queued, want at most %d", l.queued, most)
	}
	if accepted, end := l.accepted-before, l.finished-ended; accepted > end+most || accepted < end/2 {
		t.Errorf("got %d accepted runs while %d ended, want at least half as many and not many more", accepted, end)
	}
	if got := l.retryAfter(); got < 3*time.Second || got > forward.MaxRetryAfter {
		t.Errorf("got retry time %v at six times the capacity, want 3 s to forward.MaxRetryAfter", got)
	}
	if i := l.currentLoad(l.now); !i.Saturated || i.EndsPerSecond < 1500 {
		t.Errorf("got load %+v after %d refused runs, want a saturated leader and at least 1500 ended runs per second", i, l.refused)
	}

	// The saturation ends soon after callers request fewer runs.
	l.refused = 0
	l.simulateSeconds(4, 20, 100)
	if l.decision.saturated || l.refused > 0 {
		t.Errorf("four seconds later: saturated %v, got %d refused runs, want 0", l.decision.saturated, l.refused)
	}
}

func TestSlowWorkersCauseNoSaturation(t *testing.T) {
	for _, end := range []int{0, 1} {
		l := newLeaderModel(1, Config{})
		l.reports, l.reportTime = 0, 0
		for i := range 200 { // 100,000 runs in ten seconds
			l.reports, l.reportTime = 0, 0
			if end > 0 && i%60 == 59 {
				l.reports, l.reportTime = 2, 150*time.Millisecond // the leader needs long for each report, but there are only few
			}
			l.makeEntry(500, l.reports/2)
		}
		if l.refused != 0 || l.decision.saturated {
			t.Errorf("ends %d: got %d of %d runs refused for one slow worker, want 0", end, l.refused, l.requested)
		}
	}
	l := newLeaderModel(500, Config{})
	l.reports, l.reportTime = 50, 50*time.Millisecond // 500 slots whose tasks take a second each
	l.simulateSeconds(20, 600, 25)
	if l.refused != 0 {
		t.Errorf("got %d of %d runs refused for fully used workers, want 0", l.refused, l.requested)
	}
}

// A client that starts a run only when another one has ended cannot overload the leader, however long the runs take.
func TestClientThatWaitsForItsRunsIsNeverRefused(t *testing.T) {
	for _, outstanding := range []int{64, 256, 1024, 2048} {
		l := overloadedLeader()
		l.makeEntry(outstanding, 0)
		for range 2000 {
			ended := l.finished
			l.makeEntry(0, 100)
			l.makeEntry(l.finished-ended, 0)
		}
		if l.refused != 0 {
			t.Errorf("with %d runs in flight got %d refused, want 0", outstanding, l.refused)
		}
	}
}

// On a slow disk, reports take long at any load.
func TestSlowDiskCausesNoSaturation(t *testing.T) {
	l := newLeaderModel(10, Config{})
	l.reports, l.reportTime = 4, 15*time.Millisecond
	l.simulateSeconds(10, 2, 2)
	l.reportTime = 40 * time.Millisecond
	l.simulateSeconds(60, 100, 2)
	if l.refused != 0 {
		t.Errorf("got %d of %d runs refused, want 0", l.refused, l.requested)
	}
}

func TestSingleStallCausesNoSaturation(t *testing.T) {
	l := overloadedLeader()
	l.reports, l.reportTime = 20, 5*time.Millisecond
	l.simulateSeconds(5, 100, 100)
	l.makeEntry(2000, 0)
	l.reports, l.reportTime = 500, 2*time.Second
	l.now = l.now.Add(2 * time.Second)
	l.makeEntry(4000, 250)
	l.reports, l.reportTime = 200, 8*time.Millisecond
	l.simulateSeconds(5, 100, 300)
	if l.refused != 0 {
		t.Errorf("got %d refused runs, want 0", l.refused)
	}
}

func TestSaturatedLeaderWithoutFinishedRunsRecovers(t *testing.T) {
	l := overloadedLeader()
	l.simulateSeconds(5, 600, 100)
	if !l.decision.saturated {
		t.Fatal("not saturated")
	}
	// Reports arrive, but no run ends. A few new runs must still be accepted.
	accepted := l.accepted
	l.simulateSeconds(60, 600, 0)
	if got := l.accepted - accepted; got < 30*minBudgetRate || got > 120*minBudgetRate {
		t.Errorf("got %d accepted runs in a minute without finished runs, want about 16 per second", got)
	}
	// If no reports arrive, the workers are gone. Then the queued task runs don't wait for the leader, so the
	// saturation must end.
	l.reports, l.reportTime = 0, 0
	l.simulateSeconds(10, 600, 0)
	if l.refused = 0; l.decision.saturated {
		t.Error("still saturated without any report")
	}
	l.simulateSeconds(60, 600, 0)
	if l.refused != 0 {
		t.Errorf("got %d refused runs, want 0", l.refused)
	}
}

// If each entry takes longer than a sample, a sample contains only a few reports. The leader must be saturated
// nevertheless.
func TestLeaderWithVerySlowEntriesIsSaturated(t *testing.T) {
	l := overloadedLeader()
	l.reports, l.reportTime, l.oldestWait = 4, 700*time.Millisecond, 700*time.Millisecond
	for range 60 {
		l.now = l.now.Add(700 * time.Millisecond)
		l.makeEntry(5000, 2)
	}
	if !l.decision.saturated {
		t.Error("not saturated")
	}
	if most := 20_000; l.queued > most {
		t.Errorf("got %d queued of %d requested runs, want at most 20000", l.queued, l.requested)
	}
}

// Entries count as late only if all entries of a sample are late. A sample has five entries here. The reports are
// fast, so only the entries can show an overload.
func TestOneEntryInTimePreventsSaturation(t *testing.T) {
	const late, inTime = lateEntryWait, lateEntryWait - time.Nanosecond
	for name, c := range map[string]struct {
		waits         [5]time.Duration
		wantSaturated bool
	}{
		"all are late":            {[5]time.Duration{late, late, late, late, late}, true},
		"only the first is late":  {[5]time.Duration{time.Second}, false},
		"only the third is late":  {[5]time.Duration{2: time.Second}, false},
		"only the last is late":   {[5]time.Duration{4: time.Second}, false},
		"the first is in time":    {[5]time.Duration{inTime, late, late, late, late}, false},
		"the first hasn't waited": {[5]time.Duration{0, late, late, late, late}, false},
		"the third is in time":    {[5]time.Duration{late, late, inTime, late, late}, false},
		"the last is in time":     {[5]time.Duration{late, late, late, late, inTime}, false},
	} {
		l := newLeaderModel(10, Config{})
		l.reports, l.reportTime = 1, time.Millisecond
		for range 2 { // a saturation needs two overloaded samples
			for _, l.oldestWait = range c.waits {
				l.makeEntry(20, 1)
			}
		}
		if l.decision.saturated != c.wantSaturated {
			t.Errorf("%s: saturated after two samples: %t, want %t", name, l.decision.saturated, c.wantSaturated)
		}
	}
}

func TestMandatoryRunsAreAccepted(t *testing.T) {
	l := overloadedLeader()
	l.simulateSeconds(5, 600, 100)
	for l.admit(1, false, l.now) {
	}
	for range 100_000 {
		if !l.admit(1, true, l.now) {
			t.Fatal("a child was refused")
		}
	}
	if l.admit(1, false, l.now) {
		t.Error("children used no budget")
	}
	if l.decision.budget < -l.decision.maxBudget {
		t.Errorf("got budget %.0f, want a limited debt", l.decision.budget)
	}
	l.simulateSeconds(3, 20, 100)
	refused := l.refused
	l.simulateSeconds(1, 20, 100)
	if l.refused != refused {
		t.Errorf("got %d refused runs three seconds after the last child, want 0", l.refused-refused)
	}
}

// While the leader stalls, the other nodes refuse runs themselves. Afterwards they request fewer runs for a while. The
// leader must not take that for the end of the overload.
func TestStallDoesNotEndASaturation(t *testing.T) {
	testkit.SkipSlow(t)
	for stall := 0; stall <= 200; stall += 4 { // up to 10 s, so that stalls end at each point of a sample
		l := overloadedLeader()
		nodes, stuck := make([]forward.Throttle, 3), false
		entry := func(end int) {
			for i := range 600 {
				n := &nodes[i%len(nodes)]
				if n.Saturated(l.now) && !n.Admit(l.now) {
					continue
				}
				accepted := l.accepted
				if l.requestRuns(1); l.accepted == accepted {
					n.CountRefusal(l.retryAfter(), l.now)
				} else if end > 0 {
					n.CountAccepted(1)
				}
			}
			switch {
			case end == 0 && !stuck: // no entry gets into the log
				l.recordEntry(0, 0, state.Counts{Queued: l.queued, Held: l.slots}, l.now)
			case end > 0 && stuck:
				l.recordCommit(0, 0, l.now)
			}
			if stuck = end == 0; stuck {
				l.now = l.now.Add(entryInterval)
				return
			}
			l.makeEntry(0, end)
		}
		for range 100 {
			entry(100)
		}
		if !l.decision.saturated {
			t.Fatal("not saturated")
		}
		l.reports, l.reportTime = 100, 25*time.Millisecond // reports are fast, because runs are refused
		most := 3 * 2000
		for range stall {
			entry(0)
		}
		for i := range 400 {
			if entry(100); !l.decision.saturated {
				t.Fatalf("a stall of %v ended the saturation %v later; %d queued", time.Duration(stall)*entryInterval, time.Duration(i)*entryInterval, l.queued)
			}
			if l.queued > most {
				t.Fatalf("got %d queued %v after a stall of %v", l.queued, time.Duration(i)*entryInterval, time.Duration(stall)*entryInterval)
			}
		}
	}
}

// The leader needs as long for each report as during an overload. But workers spend most of the time on their tasks, so
// the leader hardly delays them, and the saturation must end.
func TestSaturationEndsWhenOnlyWorkersAreBusy(t *testing.T) {
	l := newLeaderModel(10_000, Config{Saturated: true})
	l.reports, l.reportTime = 25, 35*time.Millisecond
	l.accepted = 12_000
	l.simulateSeconds(10, 30, 25)
	if l.refused = 0; l.decision.saturated {
		t.Error("still saturated")
	}
	l.simulateSeconds(60, 30, 25)
	if l.refused > 0 {
		t.Errorf("got %d refused runs, want 0", l.refused)
	}
}

// A leader that starts saturated doesn't know how many task runs usually wait. Refusing new runs doesn't reduce the
// task runs for which no worker exists, so these must not block new runs.
func TestUnassignableBacklogDoesNotBlockNewRuns(t *testing.T) {
	l := newLeaderModel(500, Config{Saturated: true})
	l.unassignable = 100_000
	l.reports, l.reportTime = 200, 60*time.Millisecond
	l.simulateSeconds(30, 600, 100)
	before, ended := l.accepted, l.finished
	l.simulateSeconds(60, 600, 100)
	if !l.decision.saturated {
		t.Error("not saturated")
	}
	if accepted, end := l.accepted-before, l.finished-ended; end < 60*1500 || accepted > end+3*2000 {
		t.Errorf("got %d accepted and %d finished runs in a minute, with a capacity of %d; want almost the capacity, and not many more accepted ones", accepted, end, 60*2000)
	}
}

// The baseline is the number of task runs that usually wait. It rises only if refusing runs did not shorten the backlog
// in several successive samples. If single samples were added up, an uneven overload would raise it again and again.
func TestOnlySuccessiveFutileSamplesRaiseTheBaseline(t *testing.T) {
	l := overloadedLeader()
	l.simulateSeconds(5, 600, 100)
	base := l.load.baseline
	drain := func(queued int) {
		l.load.updateBaseline(&loadSample{queuedTasks: queued, refusedRuns: 1, endedRuns: 100})
	}
	for range 50 {
		for range maxFutileSamples - 1 {
			drain(10_000)
		}
		drain(0)
	}
	if l.load.baseline > base {
		t.Errorf("got baseline %.0f, want at most %.0f", l.load.baseline, base)
	}
	for range maxFutileSamples + 1 {
		drain(10_000)
	}
	if l.load.baseline < 10_000 {
		t.Errorf("got baseline %.0f, want 10000", l.load.baseline)
	}
}

// A call that starts many runs is accepted while any budget is left, so the budget can become negative. Usually, it
// grows again when runs finish. It must also grow if no run is left, or new runs would be refused forever.
func TestBudgetRecoversAfterALargeCall(t *testing.T) {
	l := overloadedLeader()
	l.simulateSeconds(5, 600, 100)
	for l.decision.budget <= 0 {
		l.makeEntry(0, 1)
	}
	if !l.decision.saturated || !l.admit(10_000, false, l.now) {
		t.Fatal("not saturated, or no room")
	}
	for range 200 { // no entries and no reports, because all runs have ended
		l.requestRuns(10)
		l.now = l.now.Add(entryInterval)
	}
	if l.decision.saturated {
		t.Errorf("still saturated after ten seconds, with budget %.0f", l.decision.budget)
	}
}

// The leader needs long for each report, but only few of the many task runs are reported at a time. The leader must
// stay saturated nevertheless.
func TestSaturationLastsWhileManyWorkersGetSlowAnswers(t *testing.T) {
	l := newLeaderModel(2500, Config{})
	l.reports, l.reportTime = 20, 5*time.Millisecond
	l.simulateSeconds(10, 10, 10)
	l.reports, l.reportTime = 400, 60*time.Millisecond
	l.simulateSeconds(10, 600, 100)
	if !l.decision.saturated {
		t.Fatal("not saturated")
	}
	l.reports, l.reportTime = 100, 25*time.Millisecond // at any time, the leader has the reports of a fiftieth of the task runs
	for range 60 {
		if l.simulateSeconds(1, 600, 100); !l.decision.saturated {
			t.Fatalf("not saturated; %d queued", l.queued)
		}
	}
	if most := 3 * 2000; l.queued > most {
		t.Errorf("got %d queued, want at most 6000", l.queued)
	}
}

// Reports count as slow in comparison with fastestReport. If slow reports during a saturation raised this value, the
// next overload would be noticed late.
func TestSaturationDoesNotChangeTheFastestReport(t *testing.T) {
	testkit.SkipSlow(t)
	l := overloadedLeader()
	l.simulateSeconds(10, 600, 100)
	least := l.load.fastestReport
	l.simulateSeconds(1200, 600, 100)
	if !l.decision.saturated || l.load.fastestReport > least {
		t.Errorf("after 20 min got fastest report %v, want %v; saturated: %v", l.load.fastestReport, least, l.decision.saturated)
	}
}

// If the previous leader was saturated, the new leader starts saturated too. Otherwise, all calls that waited during
// the election would start runs at once. If there are only few calls, the saturation ends.
func TestNewLeaderInheritsSaturation(t *testing.T) {
	l := newLeaderModel(500, Config{Saturated: true})
	for range 1000 {
		if l.admit(1, false, l.now) {
			t.Fatal("a run was accepted before one had ended")
		}
	}
	l.simulateSeconds(6, 0, 0)
	if l.decision.saturated {
		t.Error("still saturated without requested runs")
	}
}

// A disk that becomes slower makes all reports slow. Refusing runs would not help.
func TestSlowingDiskCausesNoSaturation(t *testing.T) {
	var writes uint64
	var spent time.Duration
	each := 2 * time.Millisecond
	l := newLeaderModel(10, Config{Disk: func() clusterapi.DiskHealth {
		writes, spent = writes+10, spent+10*each
		return clusterapi.DiskHealth{Writes: writes, Spent: spent}
	}})
	l.reports, l.reportTime = 4, 5*time.Millisecond
	l.simulateSeconds(10, 2, 2)
	l.reportTime, each = 40*time.Millisecond, 18*time.Millisecond
	l.simulateSeconds(1, 100, 2)
	l.simulateSeconds(60, 4, 2)
	if l.refused != 0 {
		t.Errorf("got %d of %d runs refused, want 0", l.refused, l.requested)
	}
}

func TestSaturationIsReportedToTheNode(t *testing.T) {
	refused, told := 0, []bool(nil)
	cfg := Config{
		Refused: func(runs int) { refused += runs },
		SaturationChanged: func(on bool, rate float64) {
			if told = append(told, on); len(told) == 1 && rate < 500 {
				t.Errorf("the saturation begins at %.0f ends a second", rate)
			}
		},
	}
	l := overloadedLeaderWith(cfg)
	l.simulateSeconds(5, 600, 100)
	l.simulateSeconds(10, 20, 100)
	if refused == 0 || refused != l.refused || !slices.Equal(told, []bool{true, false}) {
		t.Errorf("got %d reported refusals of %d, and saturation changes %v", refused, l.refused, told)
	}
	cfg.Saturated = true
	if newLeaderModel(1, cfg); len(told) != 3 || !told[2] {
		t.Errorf("got saturation changes %v for a leader that starts saturated, want a third one", told)
	}
}

func TestEvictedTasksMakeRoomUntilTheyWake(t *testing.T) {
	now := time.Unix(1, 0)
	l := &leaderModel{loadControl: newLoadControl(&Config{Saturated: true}, state.Counts{Evicted: 1000}, now), now: now}
	for _, step := range []struct {
		name                 string
		evicted, ended, want int
	}{
		{"tasks that slept under the previous leader", 1000, 0, 0},
		{"100 more tasks sleep", 1100, 0, 100},
		{"they wake", 1000, 0, 0},
		{"they sleep again", 1100, 0, 0},
		{"they end together with 5 other runs", 1000, 105, 5},
		{"the earlier tasks wake, and 5 runs end", 0, 5, 5},
	} {
		l.recordEntry(step.ended, 0, state.Counts{Evicted: step.evicted}, now)
		l.accepted = 0
		if l.requestRuns(500); l.accepted != step.want {
			t.Errorf("%s: got %d accepted runs, want %d", step.name, l.accepted, step.want)
		}
	}
}

func TestWakingTasksTakeBackNoMoreThanTheyHaveAdded(t *testing.T) {
	for name, c := range map[string]struct{ evicted, queued int }{
		"the budget was full":            {evicted: 3 * minBudgetLimit},
		"the leader drained its backlog": {evicted: 1000, queued: 200},
	} {
		now := time.Unix(1, 0)
		l := &leaderModel{loadControl: newLoadControl(&Config{Saturated: true}, state.Counts{}, now), now: now}
		l.decision.drainThreshold = 100
		l.recordEntry(0, 0, state.Counts{Evicted: c.evicted, Queued: c.queued}, now)
		l.recordEntry(0, 0, state.Counts{}, now)
		l.recordEntry(5, 0, state.Counts{}, now)
		if l.requestRuns(500); l.accepted != 5 {
			t.Errorf("%s: got %d accepted runs after 5 have ended, want 5", name, l.accepted)
		}
	}
}
