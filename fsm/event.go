package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

func (m *Machine) pushEvents(c *limpetv1.PushEvents) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	for i, e := range c.GetEvents() {
		field := "events[" + itoa(i) + "]."
		if !ids.Valid(e.GetId()) {
			return Result{}, refuse(CodeInvalid, field+"id", e.GetId(), cause.MustBeUUID)
		}
		if e.GetKey() == "" {
			return Result{}, refuse(CodeInvalid, field+"key", "", cause.EventKeyMissing)
		}
	}
	if refusal := m.checkWebhookExists(c); refusal != nil {
		return Result{}, refusal
	}
	if id, ok := m.findRepeatedDelivery(tenant, c.GetEvents()); ok {
		return Result{IDs: []string{id}}, nil
	}
	if refusal := m.checkVerdicts(tenant, c.GetEvents()); refusal != nil {
		return Result{}, refusal
	}
	withheld, refusal := m.checkRoomForEvents(tenant, c.GetEvents(), c.GetWebhook() != "")
	if refusal != nil {
		return Result{}, refusal
	}
	var res Result
	for _, e := range c.GetEvents() {
		res.IDs = append(res.IDs, e.GetId())
		if _, ok := s.Event(e.GetId()); ok {
			continue
		}
		x := &state.Event{
			ID: e.GetId(), Tenant: tenant, Key: e.GetKey(), Payload: e.GetPayload(), Metadata: e.GetMetadata(),
			Scope: e.GetScope(), Wall: e.GetWall(), Webhook: c.GetWebhook(),
		}
		if s.Has(feature.EventPriority) {
			x.Priority = e.GetPriority()
		}
		x.Starts = m.planEventStarts(x, e, withheld)
		s.AddEvent(x)
		if e.GetDelivery() && s.Has(feature.DeliveryRecords) {
			s.AddDelivery(tenant, x.ID, m.maxDeliveriesPerPart())
		}
		m.checkWaitingConditions(x)
		m.offerEventToSteps(x)
		m.startEventRuns(x, e)
	}
	m.deleteOldEvents()
	return res, nil
}

// checkWaitingConditions is called for a new event. It finds the conditions of task runs that wait for an event with
// this key, and decides whether these task runs can now start, are skipped, or are cancelled.
func (m *Machine) checkWaitingConditions(e *state.Event) {
	s := m.st
	found := slices.Collect(s.Listeners(e.Tenant, e.Key))
	var touched []state.TaskRunID // task runs that wait for an event with this key, without duplicates
	for _, k := range found {
		t, ok := s.TaskRun(k.Task)
		if !ok {
			continue
		}
		c := &s.Task(t).Conditions[k.Cond]
		if len(touched) == 0 || touched[len(touched)-1] != k.Task {
			touched = append(touched, k.Task)
		}
		switch {
		case c.EventScope != "" && c.EventScope != e.Scope:
		case c.Expression == "":
			markConditionMet(s, k.Task, k.Cond, e.ID, e.Payload)
		default:
			m.requestEvaluation(&state.Case{Task: k.Task, Cond: k.Cond, Event: e.ID, Payload: e.Payload, Metadata: e.Metadata})
		}
	}
	// One event can meet several conditions of a task run. They must be checked together, because the action skip has
	// priority over the action queue.
	for _, id := range touched {
		m.recheckConditions(id)
	}
}

// findVerdict returns the verdict for a workflow, or nil. A verdict contains the results of a workflow's expressions
// for an event. The node that received the event has evaluated them, and sent the verdicts with the command.
// findVerdict ignores a verdict if the expression for the idempotency key has changed since.
func (m *Machine) findVerdict(v *state.Version, verdicts []*limpetv1.Verdict) *limpetv1.Verdict {
	for _, x := range verdicts {
		old, ok := m.st.Version(state.VersionID(x.GetVersionId()))
		if ok && old.Workflow == v.Workflow && (v.Idempotency == nil || m.hasCurrentIdempotencyKey(v, x)) {
			return x
		}
		// The last verdict can have the sticky key from the metadata, for workflows that the node didn't know.
		if x.GetVersionId() == "" && x.GetStickyKey() != nil && v.Idempotency == nil {
			return x
		}
	}
	return nil
}

// checkVerdicts refuses events if an expression of a workflow that they trigger has changed since the node that
// received them evaluated it.
func (m *Machine) checkVerdicts(tenant state.TenantID, events []*limpetv1.Event) (refusal *Refusal) {
	s := m.st
	for _, e := range events {
		s.TriggeredBy(tenant, e.GetKey(), func(v *state.Version) bool {
			given := m.findVerdict(v, e.GetVerdicts())
			_, noKey := m.stickyKey(s.MustWorkflow(v.Workflow), v, given.GetStickyKey())
			lacksIdempotencyKey := v.Idempotency != nil && given == nil
			hasOldStickyKey := noKey != nil && noKey.Code == CodeBusy
			isOld := lacksIdempotencyKey || hasOldStickyKey
			if s.EventResult(v) == cause.Started && (isOld || !m.hasCurrentFilters(v, e.GetScope(), given)) {
				refusal = refuse(CodeBusy, "name", v.Name, cause.VerdictOld)
			}
			return refusal == nil
		})
		if refusal != nil {
			return refusal
		}
	}
	return nil
}

// checkEventRuns refuses an event that would have no effect, because its runs lack a key, their worker or a feature. If the event
// starts any run, or a task waits for it, the other workflows only record their fault, so that they can't block the event.
// checkEventRuns adds the runs with a sticky key to withKeys.
func (m *Machine) checkEventRuns(e *limpetv1.Event, versions []*state.Version, isAwaited bool, withKeys *[]runPlan) (fault *Refusal) {
	if _, isRepeated := m.st.Event(e.GetId()); isRepeated || !m.st.Has(feature.EventsKeepRuns) {
		return nil
	}
	hasEffect := isAwaited
	for _, v := range versions {
		p := runPlan{version: v, spec: &limpetv1.RunSpec{NamedWorker: e.GetNamedWorker(), Verdict: m.findVerdict(v, e.GetVerdicts())}}
		switch _, refusal := m.planKeysAndWorker(&p); {
		case refusal == nil:
			if hasEffect = true; p.stickyKey != nil {
				*withKeys = append(*withKeys, p)
			}
		case e.GetScope() != "" && !m.st.IsFiltered(v.Workflow): // the scope is for a durable task, which can look back later
		case fault == nil:
			fault = refusal
			fault.Why = cause.Reason{Code: cause.EventWithoutRun, Args: []string{truncate(e.GetKey(), maxQuotedValue), v.Name}, Causes: []cause.Reason{refusal.Why}}
		}
	}
	if hasEffect {
		return nil
	}
	return fault
}

// planEventStarts decides which runs an event starts, and returns the result for each workflow that it triggers. The
// event starts a run for each filter that it passes, or one run if the workflow has no filters. If several runs would
// have the same idempotency key, only the first one starts. If noRoomForStarts is true, there is no room for new runs,
// and none starts.
func (m *Machine) planEventStarts(e *state.Event, pushed *limpetv1.Event, noRoomForStarts bool) (out []state.EventStart) {
	s, own := m.st, map[string]state.RunID{} // never iterated, because the order of a map is random
	s.TriggeredBy(e.Tenant, e.Key, func(v *state.Version) bool {
		given := m.findVerdict(v, pushed.GetVerdicts())
		for _, x := range m.applyFilters(v, e.Scope, given) {
			if noRoomForStarts && x.Cause == cause.Started {
				x.Cause = cause.Withheld
			}
			if x.Cause == cause.Started {
				x.Cause, x.Fault = m.checkStickyKeyOfEvent(v, given.GetStickyKey())
			}
			if x.Cause == cause.Started {
				x.Cause, x.Fault = m.checkWorkerOfEvent(v, pushed.GetNamedWorker(), given.GetStickyKey())
			}
			if v.Idempotency != nil && x.Cause == cause.Started {
				key, refusal := m.idempotencyKey(v, given)
				holder, taken := s.IdempotencyRecord(e.Tenant, key)
				switch {
				case refusal != nil:
					x.Cause = cause.NoKey
					if s.Has(feature.ExpressionFaults) {
						x.Fault = truncate(given.GetFault(), maxTextBytes)
					}
				case taken:
					x.Cause, x.Run = cause.KeyTaken, holder.Run
				case own[key] != "":
					x.Cause, x.Run = cause.KeyTaken, own[key]
				default:
					own[key] = e.RunOf(v.Workflow, x.Filter)
				}
			}
			out = append(out, x)
		}
		return true
	})
	return out
}

// checkStickyKeyOfEvent returns whether the sticky key allows an event to start a run of the version v. If the expression
// of the key has failed, it also returns the error.
func (m *Machine) checkStickyKeyOfEvent(v *state.Version, given *limpetv1.StickyKeyVerdict) (cause.Start, string) {
	key, refusal := m.stickyKey(m.st.MustWorkflow(v.Workflow), v, given)
	switch {
	case refusal != nil:
		return cause.NoStickyKey, truncate(given.GetFault(), maxTextBytes)
	// Since level 11, only an awaited event gets here without room: checkRoomForEvents has refused the others.
	case key != nil && checkRoomForStickyKeys(m.st.View, v.Tenant, []runPlan{{stickyKey: key}}, m.st.Has(feature.EventsKeepRuns)) != nil:
		return cause.Withheld, ""
	}
	return cause.Started, ""
}

// checkWorkerOfEvent returns whether the worker that an event names, if any, can take a run of the version v. If not, it
// also returns the code of the reason.
func (m *Machine) checkWorkerOfEvent(v *state.Version, worker string, key *limpetv1.StickyKeyVerdict) (cause.Start, string) {
	if worker == "" {
		return cause.Started, ""
	}
	p := runPlan{version: v, spec: &limpetv1.RunSpec{NamedWorker: worker}}
	_ = m.planStickyKey(&p, key) // the caller has checked the key
	if refusal := m.planPin(v.Tenant, &p); refusal != nil {
		return cause.NoWorker, string(refusal.Why.Code)
	}
	return cause.Started, ""
}

// startEventRuns starts the runs that planEventStarts has planned for an event.
func (m *Machine) startEventRuns(e *state.Event, pushed *limpetv1.Event) {
	s := m.st
	for _, x := range e.Starts {
		id := e.RunOf(x.Workflow, x.Filter)
		if _, ok := s.Run(id); ok || x.Cause != cause.Started {
			continue
		}
		w, _ := s.WorkflowByID(x.Workflow)
		v := s.MustVersion(w.Latest)
		f, _ := s.Filter(x.Filter)
		// planEventStarts has checked both keys and the worker, so none of them is refused.
		given := m.findVerdict(v, pushed.GetVerdicts())
		key, _ := m.idempotencyKey(v, given)
		p := runPlan{version: v, event: e, filter: f, idempotencyKey: key, spec: &limpetv1.RunSpec{
			RunId: string(id), Workflow: v.Name, Input: e.Payload, Metadata: e.Metadata, Priority: pushed.GetPriority(), OnLost: pushed.GetOnLost(),
			NamedWorker: pushed.GetNamedWorker(),
		}}
		_ = m.planStickyKey(&p, given.GetStickyKey())
		_ = m.planPin(e.Tenant, &p)
		m.startRun(e.Tenant, &p)
	}
}

// NewJudgement returns the command with which the leader reports the result of an expression that it has evaluated for
// the state machine. x identifies the expression. For a condition, holds is the result. For the key of a limit, key is
// the result. If the evaluation failed, fault is the error message. costly means that the evaluation would have taken
// too long.
func NewJudgement(x *state.Case, holds bool, key, fault string, costly bool) Command {
	if len(key) > limits.MaxKeyBytes {
		key, fault = "", "it gives a key of more than "+itoa(limits.MaxKeyBytes)+" bytes: put it into checksum(...)"
	}
	c := &limpetv1.JudgeCondition{TaskRunId: string(x.Task), Condition: int32(x.Cond), EventId: x.Event, Step: x.Step, Holds: holds, Key: key, Error: fault}
	if fault != "" {
		c.Fault = limpetv1.JudgementFault_JUDGEMENT_FAULT_BROKEN
	}
	if costly {
		c.Fault = limpetv1.JudgementFault_JUDGEMENT_FAULT_COSTLY
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{JudgeCondition: c}}
}

// NewAnswer is like [NewJudgement], but also reports which expression of the workflow definition has failed. This is
// not obvious, because the key of a limit can combine several expressions. NewAnswer calls fails with each of them to
// find the one that can't be evaluated; see [state.Question.FailedPart].
func NewAnswer(q *state.Question, holds bool, key, fault string, costly bool, fails func(formula string) string) Command {
	part := ""
	if fault != "" {
		part, fault = q.FailedPart(fault, fails)
	}
	c := NewJudgement(q.Case, holds, key, fault, costly)
	c.GetJudgeCondition().Part = part
	return c
}

func (m *Machine) judgeCondition(c *limpetv1.JudgeCondition) (Result, *Refusal) {
	s := m.st
	x, ok := s.OpenCase(&state.Case{Task: state.TaskRunID(c.GetTaskRunId()), Cond: int(c.GetCondition()), Event: c.GetEventId(), Step: c.GetStep()})
	if !ok {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.CaseClosed)
	}
	s.DeleteCase(x)
	if x.ForKey() {
		m.limits.KeyEvaluated(x, c)
		return Result{IDs: []string{string(x.Task)}}, nil
	}
	if x.Step != "" {
		m.handleStepVerdict(x, c.GetHolds())
		return Result{IDs: []string{string(x.Task)}}, nil
	}
	t, ok := s.TaskRun(x.Task)
	switch {
	case !ok || t.Status != state.Blocked:
	case (c.GetError() != "" || c.GetFault() != 0) && x.Event == "":
		why := cause.ConditionBroken
		if c.GetFault() == limpetv1.JudgementFault_JUDGEMENT_FAULT_COSTLY {
			why = cause.ConditionCostly
		}
		m.endTaskRun(t, state.Failed, m.newEndReason(why, truncate(s.Task(t).Conditions[x.Cond].Expression, maxQuotedValue), truncate(c.GetError(), maxTextBytes)))
	case c.GetHolds():
		markConditionMet(s, x.Task, x.Cond, x.Event, x.Payload)
	case x.Event == "":
		setConditionState(s, x.Task, x.Cond, state.CondUnmet, nil)
	}
	m.recheckConditions(x.Task)
	return Result{IDs: []string{string(x.Task)}}, nil
}

// requestEvaluation stores the request x, which asks the leader to evaluate an expression and to report the result.
func (m *Machine) requestEvaluation(x *state.Case) {
	m.st.SetCase(x)
	m.requestedEvaluations = append(m.requestedEvaluations, x)
}

// Questions returns the expressions that must be evaluated because of the commands in the draft. It omits expressions
// that an earlier call has returned, and those that already have a result. The leader can evaluate them immediately and
// add the results to the draft. Otherwise, they are evaluated in the background.
func (d *Draft) Questions() []state.Question {
	out := make([]state.Question, 0, len(d.m.requestedEvaluations))
	for _, x := range d.m.requestedEvaluations {
		if now, _ := d.m.st.OpenCase(x); now == x {
			out = append(out, d.m.st.QuestionOf(x))
		}
	}
	d.m.requestedEvaluations = nil
	return out
}
