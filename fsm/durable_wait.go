package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// addWait adds a wait to the steps of a durable task. The wait ends when one condition of each group is met.
func (m *Machine) addWait(c *limpetv1.AddWait) (Result, *Refusal) {
	t, l, refusal := m.findStepTask(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if n := len(c.GetConditions()); n == 0 || n > maxStepConditions {
		return Result{}, refuse(CodeInvalid, "wait_for_conditions", itoa(n), cause.StepConditionsOutOfRange, itoa(maxStepConditions))
	}
	x := &state.DurableStep{Kind: state.StepWait, Name: truncate(c.GetLabel(), maxQuotedValue)}
	for _, w := range c.GetConditions() {
		n := state.StepCond{
			Key: w.GetKey(), Group: w.GetGroup(), Text: w.GetSleepText(),
			EventKey: w.GetEventKey(), Scope: w.GetEventScope(), Expression: w.GetExpression(), Since: w.GetSince(),
		}
		switch {
		case !n.IsSleep():
		case w.GetSleep() > 0:
			n.At = m.st.Now().Add(time.Duration(w.GetSleep()))
		default:
			n.State = state.CondMet
		}
		x.Conds = append(x.Conds, n)
	}
	old, refusal := m.findStep(t, l, x, 0)
	res := Result{IDs: []string{itoa(x.Branch), itoa(x.Node)}}
	if refusal != nil {
		return res, refusal
	}
	m.markTaskStarted(t.ID)
	if old != nil {
		m.takeAgain(l, old)
		return res, nil
	}
	l.Node = x.Node
	m.st.SetDurableStep(l, x)
	for i := range x.Conds {
		if x.Conds[i].Since != 0 {
			m.offerEarlierEvent(x, i, nil)
		}
	}
	m.checkWait(x)
	return res, nil
}

// checkWait ends a wait if one condition of each group is met. x only identifies the step, and may be outdated.
func (m *Machine) checkWait(x *state.DurableStep) {
	now, ok := m.st.DurableStep(x.Task, x.Branch, x.Node)
	if !ok || now.State != state.StepOpen {
		return
	}
	met := map[string]bool{} // never iterated, because the order of a map is random
	for i := range now.Conds {
		if c := &now.Conds[i]; c.State == state.CondMet {
			met[c.Group] = true
		}
	}
	for i := range now.Conds {
		if !met[now.Conds[i].Group] {
			return
		}
	}
	n := *now
	m.endStep(&n, state.StepDone)
}

// endStepSleeps is called when a sleep in a step of a durable task is over.
func (m *Machine) endStepSleeps(x *state.DurableStep) {
	n := *x
	n.Conds = slices.Clone(x.Conds)
	for i := range n.Conds {
		if c := &n.Conds[i]; c.At != 0 && c.At <= m.st.Now() {
			c.State = state.CondMet
		}
	}
	old, _ := m.st.DurableLog(x.Task)
	l := *old
	m.st.SetDurableStep(&l, &n)
	m.checkWait(x)
}

// offerEventToSteps checks the waits of durable tasks that wait for an event with this key and scope.
func (m *Machine) offerEventToSteps(e *state.Event) {
	for _, w := range m.st.StepListeners(e.Tenant, e.Key, e.Scope) {
		if x, ok := m.st.StepByKey(w.Step); ok {
			m.offerEvent(x, w.Cond, e)
		}
	}
}

// offerEvent checks whether an event meets a condition of a step. If the condition has an expression, the leader must
// evaluate it first. Events after the end of a task run don't count, even if the task runs again later.
func (m *Machine) offerEvent(x *state.DurableStep, cond int, e *state.Event) {
	t, ok := m.st.TaskRun(x.Task)
	c := &x.Conds[cond]
	switch {
	case !ok || t.Status.Final() || x.State != state.StepOpen || c.State != state.CondOpen:
	case c.Expression == "":
		m.meetStepCondition(x, cond, e.ID, e.Payload)
	default:
		m.requestEvaluation(&state.Case{Task: x.Task, Step: x.Position(), Cond: cond, Event: e.ID, Payload: e.Payload, Metadata: e.Metadata})
	}
}

// offerEarlierEvent offers a new wait the newest event that was pushed before the wait began. If before is not nil, it
// offers the newest event that was also pushed before this one. Only events with the same scope count, and only if they
// were pushed late enough for the condition.
func (m *Machine) offerEarlierEvent(x *state.DurableStep, cond int, before *state.Event) {
	c := &x.Conds[cond]
	t, _ := m.st.TaskRun(x.Task)
	end := x.Seq
	if before != nil {
		end = min(end, before.Seq)
	}
	if e, ok := m.st.NewestEventBefore(t.Tenant, end, func(e *state.Event) bool {
		return e.Key == c.EventKey && e.Scope == c.Scope && e.Wall >= c.Since
	}); ok {
		m.offerEvent(x, cond, e)
	}
}

// meetStepCondition marks a condition as met by an event, and stores the payload of the event. If there is no room for the
// payload, the step fails.
func (m *Machine) meetStepCondition(x *state.DurableStep, cond int, event string, payload []byte) {
	s := m.st
	now, ok := s.DurableStep(x.Task, x.Branch, x.Node)
	if !ok || now.State != state.StepOpen || now.Conds[cond].State != state.CondOpen {
		return
	}
	old, _ := s.DurableLog(x.Task)
	l, n := *old, *now
	if n.Why = checkResultSize(&l, now.ResultSize(), len(payload)); n.Why != nil {
		m.endStep(&n, state.StepFailed)
		return
	}
	n.Conds = slices.Clone(now.Conds)
	n.Conds[cond].State, n.Conds[cond].Data = state.CondMet, payload
	s.SetDurableStep(&l, &n)
	if t, ok := s.TaskRun(x.Task); ok {
		s.AddWokenRun(event, t.Run)
	}
	m.checkWait(x)
}

// handleStepVerdict handles the result of an expression that the leader has evaluated for a condition of a step. An
// expression that can't be evaluated doesn't accept the event. If the event was pushed before the wait began, an earlier
// event may still meet the condition.
func (m *Machine) handleStepVerdict(q *state.Case, holds bool) {
	x, ok := m.st.StepOfCase(q)
	if !ok {
		return
	}
	if holds {
		m.meetStepCondition(x, q.Cond, q.Event, q.Payload)
		return
	}
	if e, ok := m.st.Event(q.Event); ok && x.Conds[q.Cond].Since != 0 && e.Seq < x.Seq {
		m.offerEarlierEvent(x, q.Cond, e)
	}
}
