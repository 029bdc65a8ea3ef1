package fsm

import (
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

// limitsHost implements [limits.Host], which documents the methods. It is a separate type, so that callers of the
// machine can't use these methods to change the state without a command.
type limitsHost struct{ m *Machine }

func (h limitsHost) StartRootTasks(r *state.Run) {
	v := h.m.st.MustVersion(r.Version)
	h.m.startRootTasks(r, v)
}

func (h limitsHost) Enqueue(t *state.TaskRun) { h.m.enqueue(new(*t)) }

func (h limitsHost) Block(t *state.TaskRun) { h.m.blockForKeys(t) }

func (h limitsHost) EndTaskRuns(tasks []*state.TaskRun, status state.Status, end cause.End, why cause.Reason) {
	reason := h.m.newStoredEndReason(end, why)
	if status == state.Cancelled {
		h.m.cancelTaskRuns(tasks, false, reason) // this may also cancel child runs
		return
	}
	for _, t := range tasks {
		// Read the task run again: the end of an earlier task run in the list may have ended it too.
		if current, ok := h.m.st.TaskRun(t.ID); ok && !current.Status.Final() {
			h.m.endTaskRun(current, status, reason)
		}
	}
}

func (h limitsHost) RequestEvaluation(question *state.Case) { h.m.requestEvaluation(question) }

func (h limitsHost) NextDeadline(t *state.TaskRun) state.Instant { return h.m.nextDeadline(t) }

func (h limitsHost) CanAccept(w *state.Worker, t *state.TaskRun) bool {
	return currentObjection(h.m.st.View, w, t).code == ""
}

// checkSharedLimits refuses shared limits without a name, and shared limits that a workflow declares in two different
// ways.
func checkSharedLimits(d *limpetv1.WorkflowDefinition) *Refusal {
	seen, limitsRuns := map[string]*limpetv1.Concurrency{}, map[string]bool{} // never iterated, because the order of a map is random
	checkList := func(path string, list []*limpetv1.Concurrency) *Refusal {
		expressions := map[string]string{} // expressions of the limits in this list, by the name of the limit; never iterated
		for i, l := range list {
			name, field := l.GetName(), path+"concurrency["+itoa(i)+"]."
			earlier, seenBefore := seen[name]
			expression, seenInList := expressions[name]
			switch {
			case !l.GetTenantScoped():
				continue
			case strings.TrimSpace(name) == "":
				return refuse(CodeInvalid, field+"name", name, cause.LimitUnnamed)
			case seenBefore && path != "" && limitsRuns[name]:
				return refuse(CodeInvalid, field+"name", name, cause.LimitOfBoth)
			case seenBefore && !sameLimit(earlier, l), seenInList && expression != l.GetExpression():
				return refuse(CodeInvalid, field+"name", name, cause.LimitTwice)
			}
			seen[name], limitsRuns[name], expressions[name] = l, path == "", l.GetExpression()
		}
		return nil
	}
	if refusal := checkList("", d.GetConcurrency()); refusal != nil {
		return refusal
	}
	for i, t := range d.GetTasks() {
		if refusal := checkList("tasks["+itoa(i)+"].", t.GetConcurrency()); refusal != nil {
			return refusal
		}
	}
	return checkList("on_failure_task.", d.GetOnFailure().GetConcurrency())
}

func sameLimit(a, b *limpetv1.Concurrency) bool {
	return a.GetStrategy() == b.GetStrategy() && a.GetMaxRuns() == b.GetMaxRuns() && a.GetMaxRunsExpression() == b.GetMaxRunsExpression()
}

// checkSharedLimitConflicts refuses a definition if another workflow declares a shared limit with another strategy, or
// for tasks instead of runs. Otherwise two runs could wait for each other. The sizes of the limit may differ: the
// workflow that was registered last determines the size.
func checkSharedLimitConflicts(s state.View, v *state.Version, w state.WorkflowID) *Refusal {
	for _, l := range v.Shared() {
		for _, other := range s.VersionsDeclaring(v.Tenant, &l) {
			theirs, _ := other.Limit(l.Sum)
			switch {
			case other.Workflow == w:
			case theirs.Strategy != l.Strategy:
				return refuse(CodeConflict, "concurrency.limit_strategy", l.Strategy.String(), cause.LimitAtOdds, other.Name, l.Name, theirs.Strategy.String())
			case v.LimitsRuns(l.Sum) != other.LimitsRuns(l.Sum) && !hasKeyLimitOnOnlyTask(s, other, v, l.Name):
				return refuse(CodeConflict, "concurrency.name", l.Name, cause.LimitLevel, other.Name)
			}
		}
	}
	return nil
}

// hasKeyLimitOnOnlyTask reports whether the limit with this name declares the sticky key of v, and the version old has
// only one task and no key. A node of an older release leaves this limit on a standalone task, and newer nodes move it to
// the workflow. Workers register such workflows again one by one, so both forms must be able to share the limit.
func hasKeyLimitOnOnlyTask(s state.View, old, v *state.Version, limit string) bool {
	hasOneTask := len(old.Tasks) == 1 || (len(old.Tasks) == 2 && old.OnFailure >= 0)
	return s.Has(feature.StickyKeys) && v.KeyExpression != "" && limit == limpetv1.StickyKeyPrefix+v.KeySpace && old.KeyExpression == "" && hasOneTask
}

// With the following commands, operators manage rate limits. Package limits applies them to runs.

// maxRateLimitPause is the longest pause of a rate limit: 100 years.
const maxRateLimitPause = 100 * 365 * 24 * time.Hour

// putRateLimit creates or changes a rate limit. A lower limit applies immediately, a higher one from the next window.
func (m *Machine) putRateLimit(c *limpetv1.PutRateLimit) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	switch {
	case c.GetKey() == "":
		return Result{}, refuse(CodeInvalid, "key", "", cause.RateKeyEmpty)
	case c.GetLimit() < 0 || c.GetLimit() > limits.MaxRateUnits:
		return Result{}, refuse(CodeInvalid, "limit", itoa(c.GetLimit()), cause.RateOutOfRange, itoa(limits.MaxRateUnits))
	case c.GetWindow() <= 0:
		return Result{}, refuse(CodeInvalid, "duration", time.Duration(c.GetWindow()).String(), cause.MustBeLonger, "1m")
	}
	if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{"key.bytes", len(c.GetKey()), maxNameBytes}); refusal != nil {
		return Result{}, refusal
	}
	stored, ok := s.RateLimit(tenant, c.GetKey())
	if !ok && s.UsageOf(tenant).Rates >= limits.MaxRateLimits {
		return Result{}, refuse(CodeExhausted, "key", c.GetKey(), cause.NoRoomForRates, itoa(limits.MaxRateLimits))
	}
	rate := state.RateLimit{Tenant: tenant, Key: c.GetKey(), FullAt: s.Wall()}
	if ok {
		rate = *stored
	}
	rate.DeclaredByTasks = false
	if rate = limits.ResizeRateLimit(rate, c.GetLimit(), time.Duration(c.GetWindow())); ok && rate == *stored {
		return Result{IDs: []string{rate.Key}, Ignored: true}, nil
	}
	s.SetRateLimit(&rate)
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit put", To: formatRate(&rate)}), nil
}

func (m *Machine) deleteRateLimit(c *limpetv1.DeleteRateLimit) (Result, *Refusal) {
	stored, ok := m.st.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	m.st.DeleteRateLimit(stored)
	return m.rateLimitChanged(stored, state.Audit{Actor: c.GetActor(), Action: "rate-limit delete", From: formatRate(stored)}), nil
}

// pauseRateLimit prevents task runs from taking units until a given time. Task runs that already have their units
// continue.
func (m *Machine) pauseRateLimit(c *limpetv1.PauseRateLimit) (Result, *Refusal) {
	s := m.st
	stored, ok := s.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	left := c.GetUntil() - s.Wall()
	if c.GetUntil() <= 0 || left <= 0 || left > int64(maxRateLimitPause) {
		return Result{}, refuse(CodeInvalid, "paused_until", time.Unix(0, c.GetUntil()).UTC().Format(time.RFC3339), cause.PauseOutOfRange)
	}
	rate := *stored
	if rate.PausedUntil, rate.PausedUntilWall = s.Now().Add(time.Duration(left)), c.GetUntil(); rate.PausedUntil <= stored.PausedUntil {
		return Result{IDs: []string{rate.Key}, Ignored: true}, nil
	}
	s.SetRateLimit(&rate)
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit pause", To: time.Duration(left).String()}), nil
}

// resumeRateLimit ends the pause of a rate limit. Tasks can use the units that are left in its window at once.
func (m *Machine) resumeRateLimit(c *limpetv1.ResumeRateLimit) (Result, *Refusal) {
	stored, ok := m.st.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	if stored.PausedUntil == 0 {
		return Result{IDs: []string{stored.Key}, Ignored: true}, nil
	}
	rate := *stored
	rate.PausedUntil, rate.PausedUntilWall = 0, 0
	m.st.SetRateLimit(&rate)
	m.limits.RateTimerFired(&rate) // its window may have ended during the pause
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit resume"}), nil
}

// rateLimitChanged returns the result of a command that has changed a rate limit. If the command has an actor, it also
// adds the audit record, with the rate limit as its target.
func (m *Machine) rateLimitChanged(rate *state.RateLimit, record state.Audit) Result {
	if record.Actor != "" {
		record.Tenant, record.Target = rate.Tenant, truncate(rate.Key, maxQuotedValue)
		m.addAuditRecord(new(record))
	}
	return Result{IDs: []string{rate.Key}}
}

func formatRate(rate *state.RateLimit) string {
	return itoa(rate.Limit) + " in " + rate.Window.String()
}
