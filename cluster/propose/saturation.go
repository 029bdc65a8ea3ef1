package propose

import (
	"math"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/cluster/forward/throttle"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// Constants of the load control. DESIGN.md contains the formulas and the reasons.
const (
	sampleInterval    = 250 * time.Millisecond // the load is measured for at least this time before the leader decides again which new runs it accepts
	maxSampleInterval = time.Second            // the load is measured for at most this time if no report of a worker is committed

	minSlowReportTime          = 20 * time.Millisecond  // reports of workers never count as slow if they spend less than this time in the leader, on average
	slowReportFactor           = 3                      // reports are slow if their mean time in the leader is at least this multiple of fastestReport
	initialReportTime          = 10 * time.Millisecond  // first value of fastestReport if task runs already wait for a slot when the leader starts
	fastestReportGrowthDivisor = 512                    // with each sample, fastestReport can grow by one part in this number
	lateEntryWait              = 250 * time.Millisecond // entries are late if the oldest command of each entry was queued for this long

	overloadedDelayedShare     = 0.12                        // the leader is overloaded if reports are slow and at least this share of the workers' task runs waits for it
	relievedDelayedShare       = 0.04                        // the leader no longer delays workers if less than this share of their task runs waits for it
	relievedDelayedShareIfSlow = 0.01                        // replaces relievedDelayedShare while reports are slow
	minTimeWithoutOverload     = 3 * throttle.SaturationTime // a saturation ends after this time without refused runs or without delayed workers
	baselineSamples            = 32                          // if more task runs wait for a slot than usual, their number counts as usual after about this number of samples
	maxFutileSamples           = 8                           // after this number of successive samples in which refusing runs was futile, the current number of waiting task runs counts as usual
	minDrainShare              = 0.125                       // refusing runs is futile if the number of waiting task runs falls by less than this for each run that ends
	minBudgetLimit             = 2048                        // the budget for new runs can always grow to at least this number of runs
	minBudgetRate              = 16                          // minimum growth of the budget for new runs, in runs per second
	drainingBudgetShare        = 0.5                         // while too many task runs wait for a slot, each run that ends adds only this part of a run to the budget for new runs
)

// Load reports the load that the leader has measured. It leaves Refused and Repeats at 0, because the node counts these
// itself.
func (p *Proposer) Load() clusterapi.Load { return p.loadControl.currentLoad(time.Now()) }

// loadControl decides which new runs the leader accepts. It measures the load in samples, and [evaluateSample] makes a
// decision from each sample.
type loadControl struct {
	cfg *Config

	mu             sync.Mutex
	load           loadState
	decision       decision
	sample         loadSample            // the current sample
	sampleStart    time.Time             // when the current sample began
	lastDiskHealth clusterapi.DiskHealth // statistics at the end of the previous sample
}

// newLoadControl returns the load control of a new leader. c contains the numbers of runs and task runs at the
// beginning.
func newLoadControl(cfg *Config, c state.Counts, now time.Time) *loadControl {
	a := &loadControl{cfg: cfg, sampleStart: now, sample: loadSample{queuedTasks: c.Queued, assignedTasks: c.Held}}
	a.load, a.decision = initialLoad(cfg.Saturated)
	if a.decision.saturated {
		a.reportSaturation()
	}
	return a
}

// admit reports whether the leader accepts this number of new runs. It always accepts mandatory runs, see countNewRuns,
// but they use up the budget for other runs too.
func (a *loadControl) admit(runs int, mandatory bool, now time.Time) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.finishSample(now)
	a.sample.requestedRuns += runs
	d := &a.decision
	if !d.saturated {
		return true
	}
	if !mandatory && d.budget <= 0 {
		a.sample.refusedRuns += runs
		if a.cfg.Refused != nil {
			a.cfg.Refused(runs)
		}
		return false
	}
	d.budget = max(d.budget-float64(runs), -d.maxBudget)
	return true
}

// recordEntry adds a new log entry to the sample. ended is the number of runs that end with the entry. oldest is how
// long the entry's oldest command was queued. c contains the numbers of runs and task runs after the entry.
func (a *loadControl) recordEntry(ended int, oldest time.Duration, c state.Counts, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	l, d := &a.sample, &a.decision
	if l.entries == 0 || oldest < l.oldestWait {
		l.oldestWait = oldest
	}
	l.entries++
	l.inFlight++
	l.queuedTasks, l.assignedTasks = c.Queued, c.Held
	l.endedRuns += ended
	if d.saturated {
		made := float64(ended)
		if float64(c.Queued) > d.drainThreshold {
			made *= drainingBudgetShare
		}
		d.budget = min(d.budget+made, d.maxBudget)
	}
	a.finishSample(now)
}

// recordCommit adds a committed entry to the sample. reports is the number of workers' reports in the entry. inside is
// the time that these reports have spent in the leader, added up.
func (a *loadControl) recordCommit(reports int, inside time.Duration, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sample.inFlight--
	a.sample.reports += reports
	a.sample.totalReportTime += inside
	a.finishSample(now)
}

// finishSample evaluates the current sample and begins the next one, if the current sample is long enough. The caller
// must hold mu.
func (a *loadControl) finishSample(now time.Time) {
	l := &a.sample
	if l.duration = now.Sub(a.sampleStart); l.duration < sampleInterval || l.reports == 0 && l.duration < maxSampleInterval {
		return
	}
	l.meanWriteTime, l.budget = a.meanWriteTime(), a.decision.budget
	before := a.decision.saturated
	a.load, a.decision = evaluateSample(a.load, *l)
	a.sampleStart, a.sample = now, loadSample{inFlight: l.inFlight, queuedTasks: l.queuedTasks, assignedTasks: l.assignedTasks}
	if a.decision.saturated != before {
		a.reportSaturation()
	}
}

// meanWriteTime returns the mean duration of the log writes since the previous call.
func (a *loadControl) meanWriteTime() time.Duration {
	if a.cfg.Disk == nil {
		return 0
	}
	h := a.cfg.Disk()
	writes, spent := h.Writes-a.lastDiskHealth.Writes, h.Spent-a.lastDiskHealth.Spent
	a.lastDiskHealth = h
	if writes == 0 {
		return 0
	}
	return spent / time.Duration(writes)
}

func (a *loadControl) reportSaturation() {
	if a.cfg.SaturationChanged != nil {
		a.cfg.SaturationChanged(a.decision.saturated, a.load.endedPerSecond)
	}
}

// retryAfter returns how long refused callers should wait before they try again.
func (a *loadControl) retryAfter() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.decision.retryAfter
}

func (a *loadControl) currentLoad(now time.Time) clusterapi.Load {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.finishSample(now)
	return clusterapi.Load{Leads: true, Saturated: a.decision.saturated, EndsPerSecond: a.load.endedPerSecond}
}

// endedRuns counts the runs that end with an entry.
func endedRuns(effects []fsm.Effect) (ended int) {
	for i := range effects {
		if effects[i].Kind == fsm.RunFinished {
			ended++
		}
	}
	return ended
}

// loadMode determines whether the leader limits new runs.
type loadMode uint8

const (
	modeNormal    loadMode = iota // all new runs are accepted
	modeSuspected                 // all new runs are accepted, but the latest sample showed an overload
	modeSaturated                 // for each run that ends, about one new run is accepted
)

// loadState is the state that the load control keeps between samples.
type loadState struct {
	mode           loadMode
	endedPerSecond float64       // runs that end per second, averaged
	delayedShare   float64       // part of the workers' task runs that wait for the leader to process their report, averaged
	fastestReport  time.Duration // lowest mean time of a report while the leader was not saturated; 0 if unknown
	baseline       float64       // number of task runs that usually wait for a slot

	// The following fields are only used while the leader is saturated.
	requestRatio        float64       // requested runs per accepted run, averaged
	timeWithoutOverload time.Duration // how long no run was refused, or the leader did not delay workers
	refusedRuns         bool          // whether runs were refused in the latest sample
	backlog             int           // number of task runs that waited for a slot at the end of the latest sample
	futileSamples       int           // successive samples in which refusing runs did not shorten the backlog
}

// loadSample contains measurements of the leader's load during about a quarter of a second.
type loadSample struct {
	duration time.Duration

	reports         int           // number of committed reports of workers about their tasks
	totalReportTime time.Duration // total time that these reports spent in the leader
	meanWriteTime   time.Duration // mean time of a log write

	entries    int           // number of log entries that the leader has made
	oldestWait time.Duration // how long the oldest command of an entry had been queued; the minimum of all entries
	inFlight   int           // number of uncommitted entries at the end of the sample

	endedRuns     int // number of runs that ended
	requestedRuns int // number of requested new runs
	refusedRuns   int // number of refused new runs

	queuedTasks   int // number of task runs that waited for a slot at the end of the sample
	assignedTasks int // number of task runs that workers had at the end of the sample

	budget float64 // value of decision.budget at the end of the sample
}

// decision determines which new runs the leader accepts until the next sample ends.
type decision struct {
	// saturated limits new runs to the budget. The other fields are only used if it is true.
	saturated bool
	budget    float64 // number of new runs that are still accepted; negative after mandatory runs or a large call
	maxBudget float64
	// If more than drainThreshold task runs wait for a slot, each run that ends adds only half a run to the budget.
	drainThreshold float64
	retryAfter     time.Duration // how long refused callers should wait
}

// evaluateSample returns the new state of the load control after a sample, and the decision that follows from it.
func evaluateSample(s loadState, l loadSample) (loadState, decision) {
	updateAverage(&s.endedPerSecond, float64(l.endedRuns)/l.duration.Seconds())
	updateAverage(&s.delayedShare, l.totalReportTime.Seconds()/l.duration.Seconds()/float64(max(1, l.assignedTasks)))
	slow := s.updateFastestReport(&l)
	overloaded := l.queuedTasks > 0 && (slow && s.delayedShare >= overloadedDelayedShare || l.oldestWait >= lateEntryWait)
	budget := l.budget
	switch {
	case s.mode == modeSaturated:
		budget = min(budget+minBudgetRate*l.duration.Seconds(), s.maxBudget())
		updateAverage(&s.requestRatio, float64(l.requestedRuns)/float64(max(1, l.requestedRuns-l.refusedRuns)))
		s.updateBaseline(&l)
		if s.updateTimeWithoutOverload(&l, slow); s.timeWithoutOverload >= minTimeWithoutOverload {
			s.mode = modeNormal
		}
	case !overloaded:
		s.mode = modeNormal
		s.baseline = min(s.baseline+max(0, (float64(l.queuedTasks)-s.baseline)/baselineSamples), float64(l.queuedTasks))
	case s.mode == modeNormal:
		s.mode = modeSuspected
	default:
		s.mode, s.requestRatio, s.timeWithoutOverload, s.refusedRuns, s.backlog, s.futileSamples = modeSaturated, 1, 0, true, l.queuedTasks, 0
		budget = max(0, s.maxBudget()-(float64(l.queuedTasks)-s.baseline))
	}
	return s, s.decide(budget)
}

// updateAverage updates an average with a new value, which counts for half.
func updateAverage(old *float64, value float64) { *old += (value - *old) / 2 }

// initialLoad returns the state and the decision with which a new leader starts. A leader that follows a saturated one
// starts saturated.
func initialLoad(previousSaturated bool) (loadState, decision) {
	s := loadState{requestRatio: 1}
	if !previousSaturated {
		return s, s.decide(minBudgetLimit)
	}
	s.mode, s.delayedShare = modeSaturated, overloadedDelayedShare
	return s, s.decide(0)
}

func (s *loadState) decide(budget float64) decision {
	return decision{
		saturated: s.mode == modeSaturated, budget: budget, maxBudget: s.maxBudget(), drainThreshold: s.drainThreshold(),
		retryAfter: min(max(time.Duration(s.requestRatio)*time.Second, time.Second), throttle.MaxRetryAfter),
	}
}

func (s *loadState) maxBudget() float64 { return max(minBudgetLimit, s.endedPerSecond/2) }

// drainThreshold returns how many task runs may wait for a slot before the leader tries to shorten the backlog.
func (s *loadState) drainThreshold() float64 {
	if !s.refusedRuns {
		return math.Inf(1)
	}
	return s.baseline + s.endedPerSecond
}

// updateFastestReport reports whether reports were slow in this sample, compared with fastestReport, and then updates
// fastestReport. Each report also waits for two log writes: that of the previous entry and its own. Their duration
// depends on the disk, so it is subtracted.
func (s *loadState) updateFastestReport(l *loadSample) (slow bool) {
	if l.reports == 0 {
		return false
	}
	mean := max(0, l.totalReportTime/time.Duration(l.reports)-2*l.meanWriteTime)
	if s.fastestReport == 0 {
		if s.fastestReport = initialReportTime; l.queuedTasks == 0 {
			s.fastestReport = mean
		}
	}
	slow = mean >= minSlowReportTime && mean >= slowReportFactor*s.fastestReport
	if s.mode != modeSaturated {
		s.fastestReport = min(s.fastestReport+s.fastestReport/fastestReportGrowthDivisor, mean)
	}
	return slow
}

// updateBaseline checks whether refusing runs shortens the backlog of waiting task runs. If it doesn't, the task runs
// probably wait for slow or missing workers. Then the backlog counts as usual, and becomes the baseline, so that new
// runs are not refused forever.
func (s *loadState) updateBaseline(l *loadSample) {
	switch {
	case float64(l.queuedTasks) <= s.drainThreshold(), float64(s.backlog-l.queuedTasks) >= max(1, minDrainShare*float64(l.endedRuns)):
		s.futileSamples = 0
	case l.endedRuns > 0:
		if s.futileSamples++; s.futileSamples >= maxFutileSamples {
			s.baseline, s.futileSamples = float64(l.queuedTasks), 0
		}
	}
	s.refusedRuns, s.backlog = l.refusedRuns > 0, l.queuedTasks
}

// updateTimeWithoutOverload counts how long the leader has refused no run, or has not delayed workers.
// Fast reports alone are no proof, because refusing runs makes reports fast. While no entry gets into the log, the load
// is unknown, so refusals continue.
func (s *loadState) updateTimeWithoutOverload(l *loadSample, slow bool) {
	stalled := l.entries == 0 && l.inFlight > 0
	if l.refusedRuns > 0 && (stalled || s.delayedShare >= relievedDelayedShare || slow && s.delayedShare >= relievedDelayedShareIfSlow || l.oldestWait >= lateEntryWait) {
		s.timeWithoutOverload = 0
		return
	}
	s.timeWithoutOverload += min(l.duration, maxSampleInterval)
}
