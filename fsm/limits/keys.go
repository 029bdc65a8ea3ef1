package limits

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file creates claims and sets their keys. The state machine doesn't evaluate expressions. For the limits of a
// workflow, the node that received the trigger evaluates them and sends the values with the command. The leader
// evaluates the limits of tasks, and the limits for which the command has no value.

// MaxKeyBytes limits the value of a limit's expression, because the log contains it.
const MaxKeyBytes = 1024

// maxAncestors limits how many ancestors of a run are checked for a place at a concurrency limit.
const maxAncestors = 16

// usableValues returns the values of a workflow's limit expressions that came with a command. It returns nil if the
// leader must evaluate the expressions instead, because the values are missing or belong to another version. It also
// returns nil while the leader evaluates any other expression: older runs may be waiting for the result, and must
// request their places first.
func (l *Limiter) usableValues(v *state.Version, verdict *limpetv1.Verdict) []string {
	values := verdict.GetLimits()
	tooLong := func(value string) bool { return len(value) > MaxKeyBytes }
	if len(values) != len(v.Limits) || verdict.GetVersionId() != string(v.ID) || slices.ContainsFunc(values, tooLong) || l.st.Counts().Cases > 0 {
		return nil
	}
	return values
}

// createClaim stores the claim of a task run, or of the run if t is nil. values contains the values of the limits'
// expressions, which StartNextRun applies at the end of the command. If values is nil, the leader evaluates the
// expressions.
func (l *Limiter) createClaim(r *state.Run, t *state.TaskRun, limits []definition.Limit, seq state.Seq, values []string) {
	c := l.st.NewClaim(r, seq)
	c.Keys = make([]limitstate.Key, len(limits))
	caseOwner := r.Tasks[0] // the state stores each open expression under a task run
	if t != nil {
		c.Task, caseOwner = t.ID, t.ID
	}
	for i := range limits {
		c.Keys[i].Strategy = limits[i].Strategy
		if limit := &limits[i]; limit.Expression == "" {
			c.Keys[i], _ = l.rateLimitKey(r, l.st.Task(t).Name, limit, "") // ignore the reason for a failure, because the registration of the workflow has checked this rate limit
		} else if values == nil {
			l.host.RequestEvaluation(state.LimitCase(caseOwner, t == nil, i))
		}
	}
	if values != nil {
		l.newRuns = append(l.newRuns, newRun{r.ID, values})
	} else if c.HasAllKeys() {
		c.SortKeys(func(limitstate.Key) bool { return false })
		l.separateOversizedRequests(c)
		c.Stage = limitstate.Idle
	}
	l.st.SetClaim(c)
}

func hasExpression(limits []definition.Limit) bool {
	return slices.ContainsFunc(limits, func(limit definition.Limit) bool { return limit.Expression != "" })
}

// KeyEvaluated handles the leader's result for the expression of a limit. After the last result, the claim requests its
// places, and its task runs are queued. If the expression can't be evaluated, the run or task run fails.
func (l *Limiter) KeyEvaluated(question *state.Case, result *limpetv1.JudgeCondition) {
	s := l.st
	limit, c, index := s.LimitOf(question)
	if limit == nil || c.Stage != limitstate.NeedsKeys {
		return
	}
	if result.GetError() != "" || result.GetFault() != 0 {
		l.failForBrokenExpression(c, limit, result)
		return
	}
	r := s.MustRun(c.Run)
	task := ""
	if t, ok := s.TaskRun(c.Task); ok {
		task = s.Task(t).Name
	}
	claim := *c
	claim.Keys = slices.Clone(c.Keys)
	switch {
	case limit.Strategy == definition.BatchGroupKey:
		claim.Keys[index].Key = state.MarkGroup + limitstate.ShortValue(result.GetKey())
	case limit.Rate == nil:
		claim.Keys[index] = r.ConcurrencyKey(task, limit, result.GetKey())
	default:
		var why *cause.Reason
		if claim.Keys[index], why = l.rateLimitKey(r, task, limit, result.GetKey()); why != nil {
			l.failForRateLimit(c, limit, *why)
			return
		}
	}
	if !claim.HasAllKeys() {
		s.SetClaim(&claim)
		return
	}
	l.startWithKeys(r, &claim)
}

// failForBrokenExpression fails the run or task run of a claim, because the leader can't evaluate one of its keys.
// Since level 6, the reason names the part of the definition that has failed.
func (l *Limiter) failForBrokenExpression(c *limitstate.Claim, limit *definition.Limit, result *limpetv1.JudgeCondition) {
	message := refusal.Clip(result.GetError(), refusal.MaxText)
	var why cause.Reason
	switch {
	case l.st.Has(feature.ExpressionFaults):
		part := failedPart(limit, result.GetPart())
		why = cause.Because(cause.PartBroken, clip(part.Text), message, part.Field)
	case limit.Rate == nil:
		why = cause.LimitKeyBroken.Because(clip(limit.Expression), message)
	default:
		why = cause.Because(cause.Verbatim, message)
	}
	if limit.Rate == nil {
		l.fail(c, cause.LimitKeyBroken, why)
	} else {
		l.failForRateLimit(c, limit, why)
	}
}

func (l *Limiter) failForRateLimit(c *limitstate.Claim, limit *definition.Limit, why cause.Reason) {
	l.fail(c, cause.RateBroken, cause.RateBroken.Because(clip(limit.Rate.Name)).From(why))
}

// failedPart returns the expression of a limit that the definition has in the given field. A limit can combine several
// expressions.
func failedPart(limit *definition.Limit, field string) definition.Part {
	parts := limit.Parts()
	if len(parts) == 0 {
		return definition.Part{Field: "expression", Text: limit.Expression}
	}
	if i := slices.IndexFunc(parts, func(p definition.Part) bool { return p.Field == field }); i >= 0 {
		return parts[i]
	}
	return parts[len(parts)-1] // older builds don't report which expression has failed
}

// startWithKeys stores a claim whose keys are complete, requests its places, and queues the task runs that have waited
// for the keys. c must be a copy that the caller owns.
func (l *Limiter) startWithKeys(r *state.Run, c *limitstate.Claim) {
	s := l.st
	l.sortKeys(r, c)
	hasComputedSize := slices.ContainsFunc(c.Keys, func(k limitstate.Key) bool { return k.Limit > 0 })
	if c.Task != "" || hasComputedSize { // advance reads the size of a limit from the stored claims
		c.Stage = limitstate.Idle
		s.SetClaim(c)
	}
	if c.Task == "" {
		if !l.advance(c, l.hasQueuedTask(c)) {
			return
		}
		r = s.MustRun(c.Run)
		l.host.StartRootTasks(r)
	} else if t, ok := s.TaskRun(c.Task); ok && t.Status == state.Blocked {
		l.host.Enqueue(t)
	}
	l.updateWaitsForLimit(c) // a replayed run may already have a queued task run: its on-failure task
}

// sortKeys puts the keys of a claim into the order in which it takes its places, and chooses its queues.
//
// An ancestor that waits for run r may hold a place at the same limit. If r had to wait for this place, the two runs
// would wait for each other forever. So r waits in a separate queue, which has an extra place. At limits that cancel
// runs, it shares the place of the ancestor.
func (l *Limiter) sortKeys(r *state.Run, c *limitstate.Claim) {
	for i, k := range c.Keys {
		if k.Strategy != definition.GroupRoundRobin {
			continue
		}
		if ancestor := l.findAncestorHolder(r, k); ancestor != "" {
			c.Keys[i].Key = limitstate.ChildKey(k.Key, string(ancestor))
		}
	}
	c.SortKeys(func(k limitstate.Key) bool {
		return k.Strategy != definition.GroupRoundRobin && l.findAncestorHolder(r, k) != ""
	})
	l.separateOversizedRequests(c)
}

// findAncestorHolder returns the claim with which an ancestor of run r holds a place at key while it waits for the end
// of r. It returns an empty ID if there is no such ancestor.
//
// At a limit that queues runs, an ancestor between two attempts counts too, because it will take its place again. The extra
// place exists only while the ancestor has one; see [state.View.MaxHolders].
func (l *Limiter) findAncestorHolder(r *state.Run, at limitstate.Key) limitstate.ClaimID {
	s, key := l.st, at.Key
	countsLaterAttempts := at.Strategy == definition.GroupRoundRobin && s.Has(feature.ReturningAncestors)
	mayWait := func(t *state.TaskRun) bool {
		mayStartAgain := countsLaterAttempts && !t.Status.Final()
		return t.Status.Held() || t.Status == state.Evicted || mayStartAgain
	}
	hasPlace := func(c *limitstate.Claim) bool {
		keys := c.Keys[:c.Taken]
		if countsLaterAttempts {
			keys = c.Keys
		}
		return slices.ContainsFunc(keys, func(k limitstate.Key) bool { return limitstate.BaseKey(k.Key) == limitstate.BaseKey(key) })
	}
	if r.ParentTaskRun == "" || limitstate.IsRateKey(key) {
		return ""
	}
	child := r
	for range maxAncestors {
		parent, ok := s.TaskRun(child.ParentTaskRun)
		if !ok || !mayWait(parent) || parent.Tenant != r.Tenant || s.CannotWaitFor(parent, r) {
			return ""
		}
		for _, id := range []limitstate.ClaimID{limitstate.RunClaim(parent.Run), limitstate.TaskRunClaim(parent.ID)} {
			if c, ok := s.Claim(id); ok && hasPlace(c) {
				return id
			}
		}
		child = s.MustRun(parent.Run)
	}
	return ""
}
