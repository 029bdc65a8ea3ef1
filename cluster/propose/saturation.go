package propose

import (
	"math"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Constants of the load control. The comment of [loadControl] has the formulas that use them.
const (
	// A sample lasts at least sampleInterval. While no report of a worker is committed, it lasts maxSampleInterval.
	sampleInterval    = 250 * time.Millisecond
	maxSampleInterval = time.Second

	// Reports are slow if their mean time is at least minSlowReportTime and at least slowReportFactor * fastestReport.
	minSlowReportTime = 20 * time.Millisecond
	slowReportFactor  = 3
	// initialReportTime is the first value of fastestReport if task runs already wait for a slot at that time.
	initialReportTime = 10 * time.Millisecond
	// With each sample, fastestReport can grow by one part in fastestReportGrowthDivisor.
	fastestReportGrowthDivisor = 512
	// Entries are late if the oldest command of each entry was queued for lateEntryWait.
	lateEntryWait = 250 * time.Millisecond

	// overloadedDelayedShare is the delayed share from which slow reports mean an overload.
	overloadedDelayedShare = 0.12
	// Below relievedDelayedShare, the leader doesn't delay workers. relievedDelayedShareIfSlow replaces it while
	// reports are slow.
	relievedDelayedShare       = 0.04
	relievedDelayedShareIfSlow = 0.01
	// minTimeWithoutOverload is how long the leader must be relieved before a saturation ends.
	minTimeWithoutOverload = 3 * forward.SaturationTime

	// A longer backlog counts as usual after about baselineSamples samples.
	baselineSamples = 32
	// Draining is futile if the backlog shrinks by less than minDrainShare for each run that ends. After
	// maxFutileSamples such samples in a row, the backlog counts as usual.
	minDrainShare    = 0.125
	maxFutileSamples = 8

	// The budget can always grow to minBudgetLimit runs, and grows by at least minBudgetRate runs per second.
	minBudgetLimit = 2048
	minBudgetRate  = 16
	// drainingBudgetShare is the growth of the budget for each run that ends while the leader drains the backlog.
	drainingBudgetShare = 0.5
)

// Load reports the load that the leader has measured. It leaves Refused and Repeats at 0, because the node counts these
// itself.
func (p *Proposer) Load() clusterapi.Load { return p.loadControl.currentLoad(time.Now()) }

// loadControl decides which new runs the leader accepts. Starting a run is cheaper for the leader than finishing it, so
// a leader that accepted every new run would finish fewer and fewer.
//
// loadControl measures the load in samples. After each sample, [evaluateSample] computes the next [decision] as a pure
// function of the previous [loadState] and the [loadSample]. There are three modes:
//
//	         overloaded                overloaded
//	normal -------------> suspected -------------> saturated
//	  ^ ^                     |                        |
//	  | +--- not overloaded --+                        |
//	  +------------------ relieved for 3 s ------------+
//
// A normal or suspected leader accepts every new run. A saturated leader accepts a new run while its budget is
// positive. A new leader starts normal, or saturated if the previous leader was.
//
// # Measurements
//
//   - A sample lasts 0.25 s. While no report of a worker is committed, it lasts up to 1 s, because a leader with very
//     slow entries makes few of them. A single sample is short, so an average is (old + new) / 2.
//   - The rate is the average number of runs that end per second.
//   - The backlog is the number of task runs that wait for a slot. The baseline is the usual backlog. It follows a
//     longer backlog by 1/32 per sample, and a shorter one at once.
//   - The report time is the mean time that reports spent in the leader, minus two log writes. A report waits for the
//     write of the previous entry and for its own, and their duration depends on the disk.
//   - The fastest report is the lowest report time while the leader isn't saturated, or 10 ms if the leader began with
//     a backlog. It grows by 1/512 per sample, because machines differ and change.
//   - Reports are slow if the report time is at least 20 ms and at least 3 * the fastest report.
//   - The delayed share is the average of (time that reports spent in the leader, per second) / (task runs at workers).
//     By Little's law, this is the part of the workers' task runs that waits for the leader.
//
// # Changes of the mode
//
// The leader is overloaded if there is a backlog, and either reports are slow and the delayed share is at least 0.12,
// or each entry contained a command that was queued for at least 0.25 s. A backlog alone is no sign, because workers
// can be few or slow.
//
// The leader is relieved if it has refused no run. It is also relieved if the delayed share is below 0.04 (0.01 if
// reports are slow), entries wait for less than 0.25 s, and entries get into the log. Fast reports alone are no reason
// to accept more runs, because refusing runs makes reports fast. The relief must last for 3 s, to which a sample adds
// 1 s at most: after a refusal, nodes refuse runs themselves for 1 s, and request few at first.
//
// # The budget
//
//   - The maximum is 2,048 runs, or the runs that end in 0.5 s if these are more. So a client that starts a run only
//     when another one has ended is never refused.
//   - A saturation begins with maximum - (backlog - baseline), but at least 0. A leader that follows a saturated one
//     begins with 0.
//   - The budget grows by 1 for each run that ends. It also grows by 16 per second, which prevents a deadlock.
//   - A durable task that is evicted needs no more work, perhaps for days. So it adds to the budget like a run that
//     ends. Tasks that wake take this room back, but no more than evictions have added in this saturation.
//   - While runs are refused and backlog > baseline + rate, the leader drains the backlog: a run that ends adds only
//     0.5. If 8 samples in a row don't shrink the backlog by 1/8 of the runs that ended, the backlog becomes the
//     baseline. Such a backlog waits for slow or missing workers, and must not block new runs.
//   - Refused callers are told to wait for the average of (requested runs / accepted runs) seconds, from 1 to 10. So
//     they return at about the rate that the leader accepts.
//
// loadControl has no goroutine or timer: the first call after the end of a sample evaluates it. mu protects all fields
// below it. Config.Disk, Config.Refused and Config.SaturationChanged are called while mu is held.
type loadControl struct {
	cfg *Config

	mu             sync.Mutex
	load           loadState
	decision       decision
	sample         loadSample            // the current sample
	sampleStart    time.Time             // when the current sample began
	evictedTasks   int                   // number of evicted durable tasks after the latest entry
	evictionCredit float64               // what evicted tasks have added to the budget in this saturation
	lastDiskHealth clusterapi.DiskHealth // statistics at the end of the previous sample
}

// newLoadControl returns the load control of a new leader. counts contains the numbers of runs and task runs at the
// beginning.
func newLoadControl(cfg *Config, counts state.Counts, now time.Time) *loadControl {
	c := &loadControl{cfg: cfg, sampleStart: now, evictedTasks: counts.Evicted}
	c.sample = loadSample{queuedTasks: counts.Queued, assignedTasks: counts.Held}
	c.load, c.decision = initialLoad(cfg.Saturated)
	if c.decision.saturated {
		c.reportSaturation()
	}
	return c
}

// admit reports whether the leader accepts this number of new runs. It always accepts mandatory runs, see countNewRuns,
// but they use up the budget for other runs too.
func (c *loadControl) admit(runs int, mandatory bool, now time.Time) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finishSample(now)
	c.sample.requestedRuns += runs
	if !c.decision.saturated {
		return true
	}
	if !mandatory && c.decision.budget <= 0 {
		c.sample.refusedRuns += runs
		if c.cfg.Refused != nil {
			c.cfg.Refused(runs)
		}
		return false
	}
	c.decision.budget = max(c.decision.budget-float64(runs), -c.decision.maxBudget)
	return true
}

// recordEntry adds a new log entry to the sample. ended is the number of runs that end with the entry. oldestWait is
// how long the entry's oldest command was queued. counts contains the numbers of runs and task runs after the entry.
func (c *loadControl) recordEntry(ended int, oldestWait time.Duration, counts state.Counts, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.sample.entries == 0 || oldestWait < c.sample.oldestWait {
		c.sample.oldestWait = oldestWait
	}
	c.sample.entries++
	c.sample.inFlight++
	c.sample.queuedTasks, c.sample.assignedTasks = counts.Queued, counts.Held
	c.sample.endedRuns += ended
	if c.decision.saturated {
		c.growBudget(ended, counts)
	}
	c.evictedTasks = counts.Evicted
	c.finishSample(now)
}

// growBudget adds the runs that have ended with an entry, and the change in the number of evicted tasks, to the budget.
// The caller must hold mu.
func (c *loadControl) growBudget(ended int, counts state.Counts) {
	d, share := &c.decision, 1.0
	if float64(counts.Queued) > d.drainThreshold {
		share = drainingBudgetShare
	}
	budget := d.budget + share*float64(ended)
	room := max(0, d.maxBudget-budget)
	credit := min(max(share*float64(counts.Evicted-c.evictedTasks), -c.evictionCredit), room)
	c.evictionCredit += credit
	d.budget = min(max(budget+credit, -d.maxBudget), d.maxBudget)
}

// recordCommit adds a committed entry to the sample. reports is the number of workers' reports in the entry. totalTime
// is the time that these reports have spent in the leader, added up.
func (c *loadControl) recordCommit(reports int, totalTime time.Duration, now time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sample.inFlight--
	c.sample.reports += reports
	c.sample.totalReportTime += totalTime
	c.finishSample(now)
}

// finishSample evaluates the current sample and begins the next one, if the current sample is long enough. The caller
// must hold mu.
func (c *loadControl) finishSample(now time.Time) {
	sample := &c.sample
	sample.duration = now.Sub(c.sampleStart)
	waitsForReport := sample.reports == 0 && sample.duration < maxSampleInterval
	if sample.duration < sampleInterval || waitsForReport {
		return
	}
	sample.meanWriteTime = c.meanWriteTime()
	sample.budget = c.decision.budget
	wasSaturated := c.decision.saturated
	c.load, c.decision = evaluateSample(c.load, *sample)
	c.sampleStart = now
	c.sample = loadSample{inFlight: sample.inFlight, queuedTasks: sample.queuedTasks, assignedTasks: sample.assignedTasks}
	if c.decision.saturated != wasSaturated {
		c.evictionCredit = 0
		c.reportSaturation()
	}
}

// meanWriteTime returns the mean duration of the log writes since the previous call.
func (c *loadControl) meanWriteTime() time.Duration {
	if c.cfg.Disk == nil {
		return 0
	}
	health := c.cfg.Disk()
	writes, spent := health.Writes-c.lastDiskHealth.Writes, health.Spent-c.lastDiskHealth.Spent
	c.lastDiskHealth = health
	if writes == 0 {
		return 0
	}
	return spent / time.Duration(writes)
}

func (c *loadControl) reportSaturation() {
	if c.cfg.SaturationChanged != nil {
		c.cfg.SaturationChanged(c.decision.saturated, c.load.endedPerSecond)
	}
}

// retryAfter returns how long refused callers should wait before they try again.
func (c *loadControl) retryAfter() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.decision.retryAfter
}

func (c *loadControl) currentLoad(now time.Time) clusterapi.Load {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finishSample(now)
	return clusterapi.Load{Leads: true, Saturated: c.decision.saturated, EndsPerSecond: c.load.endedPerSecond}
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
	delayedShare   float64       // part of the workers' task runs that wait for the leader, averaged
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
func evaluateSample(s loadState, sample loadSample) (loadState, decision) {
	seconds := sample.duration.Seconds()
	backlog := float64(sample.queuedTasks)
	updateAverage(&s.endedPerSecond, float64(sample.endedRuns)/seconds)
	updateAverage(&s.delayedShare, sample.totalReportTime.Seconds()/seconds/float64(max(1, sample.assignedTasks)))
	slow := s.updateFastestReport(&sample)
	delaysWorkers := slow && s.delayedShare >= overloadedDelayedShare
	overloaded := backlog > 0 && (delaysWorkers || sample.oldestWait >= lateEntryWait)
	budget := sample.budget
	switch {
	case s.mode == modeSaturated:
		budget = min(budget+minBudgetRate*seconds, s.maxBudget())
		acceptedRuns := sample.requestedRuns - sample.refusedRuns
		updateAverage(&s.requestRatio, float64(sample.requestedRuns)/float64(max(1, acceptedRuns)))
		s.updateBaseline(&sample)
		s.updateTimeWithoutOverload(&sample, slow)
		if s.timeWithoutOverload >= minTimeWithoutOverload {
			s.mode = modeNormal
		}
	case !overloaded:
		s.mode = modeNormal
		s.baseline = min(s.baseline+max(0, (backlog-s.baseline)/baselineSamples), backlog)
	case s.mode == modeNormal:
		s.mode = modeSuspected
	default:
		s.mode = modeSaturated
		s.requestRatio = 1
		s.timeWithoutOverload = 0
		s.refusedRuns = true
		s.backlog = sample.queuedTasks
		s.futileSamples = 0
		budget = max(0, s.maxBudget()-(backlog-s.baseline))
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
		saturated:      s.mode == modeSaturated,
		budget:         budget,
		maxBudget:      s.maxBudget(),
		drainThreshold: s.drainThreshold(),
		retryAfter:     min(max(time.Duration(s.requestRatio)*time.Second, time.Second), forward.MaxRetryAfter),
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

// updateFastestReport reports whether reports were slow in this sample, and then updates fastestReport.
func (s *loadState) updateFastestReport(sample *loadSample) (slow bool) {
	if sample.reports == 0 {
		return false
	}
	mean := max(0, sample.totalReportTime/time.Duration(sample.reports)-2*sample.meanWriteTime)
	if s.fastestReport == 0 {
		s.fastestReport = initialReportTime
		if sample.queuedTasks == 0 {
			s.fastestReport = mean
		}
	}
	slow = mean >= minSlowReportTime && mean >= slowReportFactor*s.fastestReport
	if s.mode != modeSaturated {
		s.fastestReport = min(s.fastestReport+s.fastestReport/fastestReportGrowthDivisor, mean)
	}
	return slow
}

// updateBaseline checks whether refusing runs shrinks the backlog. If it has long been futile, the backlog becomes the
// baseline.
func (s *loadState) updateBaseline(sample *loadSample) {
	isDraining := float64(sample.queuedTasks) > s.drainThreshold()
	hasShrunk := float64(s.backlog-sample.queuedTasks) >= max(1, minDrainShare*float64(sample.endedRuns))
	switch {
	case !isDraining, hasShrunk:
		s.futileSamples = 0
	case sample.endedRuns > 0:
		s.futileSamples++
		if s.futileSamples >= maxFutileSamples {
			s.baseline, s.futileSamples = float64(sample.queuedTasks), 0
		}
	}
	s.refusedRuns, s.backlog = sample.refusedRuns > 0, sample.queuedTasks
}

// updateTimeWithoutOverload counts how long the leader has been relieved. While no entry gets into the log, the load is
// unknown, so refusals continue.
func (s *loadState) updateTimeWithoutOverload(sample *loadSample, slow bool) {
	stalled := sample.entries == 0 && sample.inFlight > 0
	delaysWorkersOfSlowLeader := slow && s.delayedShare >= relievedDelayedShareIfSlow
	delaysWorkers := s.delayedShare >= relievedDelayedShare || delaysWorkersOfSlowLeader
	if sample.refusedRuns > 0 && (stalled || delaysWorkers || sample.oldestWait >= lateEntryWait) {
		s.timeWithoutOverload = 0
		return
	}
	s.timeWithoutOverload += min(sample.duration, maxSampleInterval)
}
