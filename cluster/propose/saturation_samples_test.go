package propose

import (
	"math"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/forward"
)

const ms = time.Millisecond

// overloadedSample returns a sample of an overloaded leader. Workers have 100 task runs, and at any time the reports of
// 12 of them are in the leader, for 120 ms each. These values equal the averages in overloadedLoad, so the sample
// doesn't change the averages.
func overloadedSample() loadSample {
	return loadSample{duration: time.Second, reports: 100, totalReportTime: 12 * time.Second, entries: 10, queuedTasks: 1, assignedTasks: 100}
}

func overloadedLoad(m loadMode) loadState {
	return loadState{mode: m, delayedShare: overloadedDelayedShare, fastestReport: 5 * ms, requestRatio: 1}
}

// The cases are the transitions of the diagram above loadControl, with values on both sides of each threshold.
func TestSampleChangesTheMode(t *testing.T) {
	for name, c := range map[string]struct {
		from, want loadMode
		but        func(s *loadState, l *loadSample)
	}{
		"overloaded":           {modeNormal, modeSuspected, nil},
		"overloaded once more": {modeSuspected, modeSaturated, nil},
		"overloaded only once": {modeSuspected, modeNormal, func(_ *loadState, l *loadSample) { l.queuedTasks = 0 }},

		"no task run waits":                   {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.queuedTasks = 0 }},
		"delayed share below 0.12":            {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.totalReportTime -= 10 * ms }},
		"delayed share average below 0.12":    {modeNormal, modeNormal, func(s *loadState, _ *loadSample) { s.delayedShare = 0.11 }},
		"reports of 20 ms":                    {modeNormal, modeSuspected, func(_ *loadState, l *loadSample) { l.reports = 600 }},
		"reports of less than 20 ms":          {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.reports = 601 }},
		"reports take 3 times the fastest":    {modeNormal, modeSuspected, func(s *loadState, _ *loadSample) { s.fastestReport = 40 * ms }},
		"reports take less":                   {modeNormal, modeNormal, func(s *loadState, _ *loadSample) { s.fastestReport = 41 * ms }},
		"fastest report unknown, 30 ms":       {modeNormal, modeSuspected, func(s *loadState, l *loadSample) { s.fastestReport, l.reports = 0, 400 }},
		"fastest report unknown, < 30 ms":     {modeNormal, modeNormal, func(s *loadState, l *loadSample) { s.fastestReport, l.reports = 0, 401 }},
		"the disk takes 100 of 120 ms":        {modeNormal, modeSuspected, func(_ *loadState, l *loadSample) { l.meanWriteTime = 50 * ms }},
		"the disk takes 102 of 120 ms":        {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.meanWriteTime = 51 * ms }},
		"no report, and entries wait":         {modeNormal, modeSuspected, func(_ *loadState, l *loadSample) { l.reports, l.totalReportTime, l.oldestWait = 0, 0, 250*ms }},
		"no report, and entries wait less":    {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.reports, l.totalReportTime, l.oldestWait = 0, 0, 249*ms }},
		"entries wait, but no task run does":  {modeNormal, modeNormal, func(_ *loadState, l *loadSample) { l.queuedTasks, l.oldestWait = 0, time.Second }},
		"overloaded, and runs are refused":    {modeSaturated, modeSaturated, func(_ *loadState, l *loadSample) { l.refusedRuns = 1 }},
		"overloaded, and no run is refused":   {modeSaturated, modeNormal, nil},
		"no run is refused, but only briefly": {modeSaturated, modeSaturated, func(s *loadState, _ *loadSample) { s.timeWithoutOverload -= ms }},
		"a long sample counts as a second": {modeSaturated, modeSaturated, func(s *loadState, l *loadSample) {
			s.timeWithoutOverload, l.duration = s.timeWithoutOverload-ms, time.Minute
		}},
		"delayed share 0.04, fast reports":       {modeSaturated, modeSaturated, changeToRefusing(0.04, 4*time.Second, 1000, nil)},
		"delayed share below 0.04, fast reports": {modeSaturated, modeNormal, changeToRefusing(0.04, 3990*ms, 1000, nil)},
		"delayed share 0.01, slow reports":       {modeSaturated, modeSaturated, changeToRefusing(0.01, time.Second, 50, nil)},
		"delayed share below 0.01, slow reports": {modeSaturated, modeNormal, changeToRefusing(0.01, 990*ms, 49, nil)},
		"delayed share 0, but entries wait":      {modeSaturated, modeSaturated, changeToRefusing(0, 0, 1, func(l *loadSample) { l.oldestWait = 250 * ms })},
		"delayed share 0, entries do not wait":   {modeSaturated, modeNormal, changeToRefusing(0, 0, 1, func(l *loadSample) { l.oldestWait = 249 * ms })},
		"no entry gets into the log":             {modeSaturated, modeSaturated, changeToRefusing(0, 0, 0, func(l *loadSample) { l.entries, l.inFlight = 0, 1 })},
		"another entry is made":                  {modeSaturated, modeNormal, changeToRefusing(0, 0, 0, func(l *loadSample) { l.entries, l.inFlight = 1, 1 })},
		"there is no entry":                      {modeSaturated, modeNormal, changeToRefusing(0, 0, 0, func(l *loadSample) { l.entries, l.inFlight = 0, 0 })},
	} {
		t.Run(name, func(t *testing.T) {
			s, l := overloadedLoad(c.from), overloadedSample()
			s.timeWithoutOverload = minTimeWithoutOverload - time.Second
			if c.but != nil {
				c.but(&s, &l)
			}
			got, d := evaluateSample(s, l)
			if got.mode != c.want || d.saturated != (c.want == modeSaturated) {
				t.Errorf("mode %d: got mode %d, want %d; saturated: %v", c.from, got.mode, c.want, d.saturated)
			}
			if c.from == modeSaturated && c.want == modeSaturated && l.refusedRuns > 0 && got.timeWithoutOverload != 0 {
				t.Errorf("got %v without overload, want 0", got.timeWithoutOverload)
			}
		})
	}
}

// changeToRefusing returns a function that changes a load state and a sample to those of a saturated leader that
// refuses runs. inside is the total time that the reports of the sample have spent in the leader. The parameter "but"
// is a function that makes further changes to the sample. It may be nil.
func changeToRefusing(delayedShare float64, inside time.Duration, reports int, but func(*loadSample)) func(*loadState, *loadSample) {
	return func(s *loadState, l *loadSample) {
		s.delayedShare, l.totalReportTime, l.reports, l.refusedRuns = delayedShare, inside, reports, 1
		if but != nil {
			but(l)
		}
	}
}

func TestSampleDeterminesTheBudget(t *testing.T) {
	for name, c := range map[string]struct {
		from loadMode
		but  func(s *loadState, l *loadSample)
		want decision // saturated is always true
	}{
		"at the beginning, reduced by the backlog": {
			modeSuspected, func(s *loadState, l *loadSample) { s.baseline, l.queuedTasks = 500, 1500 },
			decision{budget: 1048, maxBudget: 2048, drainThreshold: 500, retryAfter: time.Second},
		},
		"at the beginning, 0 for a long backlog": {
			modeSuspected, func(_ *loadState, l *loadSample) { l.queuedTasks = 2049 },
			decision{budget: 0, maxBudget: 2048, drainThreshold: 0, retryAfter: time.Second},
		},
		"at the beginning, more at a high rate": {
			modeSuspected, func(s *loadState, l *loadSample) { s.endedPerSecond, l.endedRuns = 5000, 5000 },
			decision{budget: 2499, maxBudget: 2500, drainThreshold: 5000, retryAfter: time.Second},
		},
		"16 more runs a second without finished runs": {
			modeSaturated, func(_ *loadState, l *loadSample) { l.budget, l.duration = -10, time.Second/2 },
			decision{budget: -2, maxBudget: 2048, drainThreshold: math.Inf(1), retryAfter: time.Second},
		},
		"limited to the maximum": {
			modeSaturated, func(_ *loadState, l *loadSample) { l.budget = 2040 },
			decision{budget: 2048, maxBudget: 2048, drainThreshold: math.Inf(1), retryAfter: time.Second},
		},
		"drain limit while runs are refused": {
			modeSaturated, func(s *loadState, l *loadSample) {
				s.baseline, s.endedPerSecond, l.endedRuns, l.refusedRuns = 100, 40, 40, 1
			},
			decision{budget: 16, maxBudget: 2048, drainThreshold: 140, retryAfter: time.Second},
		},
		"longer retry time if many runs are refused": {
			modeSaturated, func(s *loadState, l *loadSample) { s.requestRatio, l.requestedRuns, l.refusedRuns = 4, 400, 300 },
			decision{budget: 16, maxBudget: 2048, drainThreshold: 0, retryAfter: 4 * time.Second},
		},
		"maximum retry time": {
			modeSaturated, func(s *loadState, l *loadSample) { s.requestRatio, l.requestedRuns, l.refusedRuns = 50, 50, 50 },
			decision{budget: 16, maxBudget: 2048, drainThreshold: 0, retryAfter: forward.MaxRetryAfter},
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, l := overloadedLoad(c.from), overloadedSample()
			c.but(&s, &l)
			c.want.saturated = true
			if _, d := evaluateSample(s, l); d != c.want {
				t.Errorf("decided %+v, want %+v", d, c.want)
			}
		})
	}
}

// The baseline is the number of waiting task runs that refusing new runs would not reduce.
func TestSampleUpdatesTheBaseline(t *testing.T) {
	for name, c := range map[string]struct {
		from     loadMode
		but      func(s *loadState, l *loadSample)
		baseline float64
		futile   int
	}{
		"a longer backlog counts slowly":   {modeNormal, func(s *loadState, l *loadSample) { l.reports, s.baseline, l.queuedTasks = 0, 100, 420 }, 110, 0},
		"a shorter backlog counts at once": {modeNormal, func(s *loadState, l *loadSample) { l.reports, s.baseline, l.queuedTasks = 0, 100, 50 }, 50, 0},
		"no change in an overload":         {modeNormal, func(s *loadState, l *loadSample) { s.baseline, l.queuedTasks = 100, 420 }, 100, 0},
		"futile draining":                  {modeSaturated, changeToDraining(1000, 988, 0), 100, 1},
		"futile draining for long":         {modeSaturated, changeToDraining(1000, 988, maxFutileSamples-1), 988, 0},
		"draining that helps":              {modeSaturated, changeToDraining(1000, 987, maxFutileSamples-1), 100, 0},
		"a backlog that is drained":        {modeSaturated, changeToDraining(200, 200, maxFutileSamples-1), 100, 0},
		"a backlog that is nearly drained": {modeSaturated, changeToDraining(201, 201, 3), 100, 4},
		"draining while no run ends": {modeSaturated, func(s *loadState, l *loadSample) {
			changeToDraining(900, 900, 3)(s, l)
			s.endedPerSecond, l.endedRuns = 0, 0
		}, 100, 3},
		"few runs end, backlog shrinks": {modeSaturated, func(s *loadState, l *loadSample) {
			changeToDraining(900, 899, 3)(s, l)
			s.endedPerSecond, l.endedRuns = 1, 1
		}, 100, 0},
		"few runs end, backlog stays": {modeSaturated, func(s *loadState, l *loadSample) {
			changeToDraining(900, 900, 3)(s, l)
			s.endedPerSecond, l.endedRuns = 1, 1
		}, 100, 4},
		"no change without refusals": {modeSaturated, func(s *loadState, l *loadSample) { changeToDraining(900, 900, 3)(s, l); s.refusedRuns = false }, 100, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s, l := overloadedLoad(c.from), overloadedSample()
			c.but(&s, &l)
			got, _ := evaluateSample(s, l)
			if got.baseline != c.baseline || got.futileSamples != c.futile || (c.from == modeSaturated && (got.backlog != l.queuedTasks || !got.refusedRuns)) {
				t.Errorf("got %+v, want baseline %.0f and %d futile samples", got, c.baseline, c.futile)
			}
		})
	}
}

// changeToDraining returns a function that changes a load state and a sample to those of a leader that refuses runs to
// shorten its backlog. 100 runs end per second, and 100 task runs usually wait. During the sample, the number of
// waiting task runs changes from before to after. futile is the number of earlier samples in which refusing runs did
// not reduce this number.
func changeToDraining(before, after, futile int) func(*loadState, *loadSample) {
	return func(s *loadState, l *loadSample) {
		s.baseline, s.endedPerSecond, s.refusedRuns, s.backlog, s.futileSamples = 100, 100, true, before, futile
		l.endedRuns, l.queuedTasks, l.refusedRuns = 100, after, 1
	}
}

func TestSampleUpdatesTheFastestReport(t *testing.T) {
	for name, c := range map[string]struct {
		from loadMode
		but  func(s *loadState, l *loadSample)
		want time.Duration
	}{
		"faster reports":                 {modeNormal, func(s *loadState, _ *loadSample) { s.fastestReport = 200 * ms }, 120 * ms},
		"slower reports count slowly":    {modeNormal, func(s *loadState, _ *loadSample) { s.fastestReport = 512 * time.Microsecond }, 513 * time.Microsecond},
		"no change while saturated":      {modeSaturated, func(s *loadState, _ *loadSample) { s.fastestReport = 200 * ms }, 200 * ms},
		"first sample without a backlog": {modeNormal, func(s *loadState, l *loadSample) { s.fastestReport, l.queuedTasks = 0, 0 }, 120 * ms},
		"first sample with a backlog":    {modeSaturated, func(s *loadState, _ *loadSample) { s.fastestReport = 0 }, initialReportTime},
		"no reports":                     {modeNormal, func(_ *loadState, l *loadSample) { l.reports = 0 }, 5 * ms},
		"reports faster than the disk":   {modeNormal, func(_ *loadState, l *loadSample) { l.meanWriteTime = 100 * ms }, 0},
	} {
		t.Run(name, func(t *testing.T) {
			s, l := overloadedLoad(c.from), overloadedSample()
			c.but(&s, &l)
			if got, _ := evaluateSample(s, l); got.fastestReport != c.want {
				t.Errorf("got fastest report %v, want %v", got.fastestReport, c.want)
			}
		})
	}
}
