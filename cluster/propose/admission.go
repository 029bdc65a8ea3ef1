package propose

import (
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// Enqueue adds commands to the queue. It returns the refused ones: commands that need memory while a node is short of
// it, new runs while the leader is saturated, and any command that does not fit into the queue.
func (p *Proposer) Enqueue(offers []forward.Offer) (refusals []forward.Refusal) {
	now := time.Now()
	taken := make([]forward.Offer, 0, len(offers))
	saturationRefusal := forward.Refusal{Reason: limpetv1.PeerRefused_SATURATED}
	memoryRefusal, acceptedBytes := saturationRefusal, 0
	for _, o := range offers {
		id := string(o.Command.GetRequestId())
		if err := p.refuseForMemory(&o, acceptedBytes); err != nil {
			memoryRefusal.IDs, memoryRefusal.Memory, memoryRefusal.After = append(memoryRefusal.IDs, id), err, err.After
			continue
		}
		// A command that is queued or applied already starts no additional runs.
		if fsm.TraitsOf(o.Command).Runs && !p.queue.has(id) && !fsm.WasApplied(p.cfg.Applied(), o.Command) {
			runs, mandatory := countNewRuns(o.Command, p.cfg.Applied)
			if !p.admission.admit(runs, mandatory || o.Resent, now) {
				saturationRefusal.IDs = append(saturationRefusal.IDs, id)
				continue
			}
		}
		taken = append(taken, o)
		acceptedBytes += len(o.Data)
	}
	if len(memoryRefusal.IDs) > 0 {
		refusals = append(refusals, memoryRefusal)
	}
	if len(saturationRefusal.IDs) > 0 {
		saturationRefusal.After = p.admission.retryAfter()
		refusals = append(refusals, saturationRefusal)
	}
	if full := p.queue.put(taken); len(full) > 0 {
		refusals = append(refusals, forward.Refusal{Reason: limpetv1.PeerRefused_OVERLOADED, IDs: full})
	}
	return refusals
}

// countNewRuns returns how many runs a command starts, and whether the leader must accept them. It must accept children
// of running tasks, because their parents wait for them. It must also accept events that start no runs, because tasks
// may wait for them.
func countNewRuns(cmd fsm.Command, view func() state.View) (runs int, mandatory bool) {
	d := fsm.DemandOf(cmd)
	if len(d.Events) > 0 {
		v, tenant := view(), state.TenantID(cmd.GetPushEvents().GetTenantId())
		for _, e := range d.Events {
			d.Roots += v.CountStartedWorkflows(tenant, e.GetKey())
			for _, x := range e.GetVerdicts() {
				d.Roots += len(x.GetMatches())
			}
		}
	}
	return d.Roots + d.Children, d.Roots == 0
}

// Load reports the load that the leader has measured. It leaves Refused and Repeats at 0, because the node counts these
// itself.
func (p *Proposer) Load() clusterapi.Load { return p.admission.currentLoad(time.Now()) }

// admission decides which new runs the leader accepts. It measures the load in samples, and [evaluateSample] makes a
// decision from each sample.
type admission struct {
	cfg *Config

	mu             sync.Mutex
	load           loadState
	decision       decision
	sample         loadSample            // the current sample
	sampleStart    time.Time             // when the current sample began
	lastDiskHealth clusterapi.DiskHealth // statistics at the end of the previous sample
}

// newAdmission returns the admission control of a new leader. c contains the numbers of runs and task runs at the
// beginning.
func newAdmission(cfg *Config, c state.Counts, now time.Time) *admission {
	a := &admission{cfg: cfg, sampleStart: now, sample: loadSample{queuedTasks: c.Queued, assignedTasks: c.Held}}
	a.load, a.decision = initialLoad(cfg.Saturated)
	if a.decision.saturated {
		a.reportSaturation()
	}
	return a
}

// admit reports whether the leader accepts this number of new runs. It always accepts mandatory runs, see countNewRuns,
// but they use up the budget for other runs too.
func (a *admission) admit(runs int, mandatory bool, now time.Time) bool {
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
func (a *admission) recordEntry(ended int, oldest time.Duration, c state.Counts, now time.Time) {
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
func (a *admission) recordCommit(reports int, inside time.Duration, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.sample.inFlight--
	a.sample.reports += reports
	a.sample.totalReportTime += inside
	a.finishSample(now)
}

// finishSample evaluates the current sample and begins the next one, if the current sample is long enough. The caller
// must hold mu.
func (a *admission) finishSample(now time.Time) {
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
func (a *admission) meanWriteTime() time.Duration {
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

func (a *admission) reportSaturation() {
	if a.cfg.SaturationChanged != nil {
		a.cfg.SaturationChanged(a.decision.saturated, a.load.endedPerSecond)
	}
}

// retryAfter returns how long refused callers should wait before they try again.
func (a *admission) retryAfter() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.decision.retryAfter
}

func (a *admission) currentLoad(now time.Time) clusterapi.Load {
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
