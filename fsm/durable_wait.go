package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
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
	old, refusal := m.newStepMatcher(t, l).match(x)
	if refusal != nil {
		return m.refuseStep(l, x, refusal)
	}
	m.takeStep(l, x, old)
	res := positionResult(x)
	if old != nil {
		return res, nil
	}
	m.offerEarlierEvents(t.Tenant, x)
	m.checkWait(x)
	return res, nil
}

// checkWait ends a wait if one condition of each group is met. x only identifies the step, and may be outdated.
func (m *Machine) checkWait(x *state.DurableStep) {
	now, ok := m.st.DurableStep(x.Task, x.Branch, x.Node)
	if ok && now.State == state.StepOpen && len(unmetGroups(now)) == 0 {
		n := *now
		m.endStep(&n, state.StepDone)
	}
}

// unmetGroups returns the set of a wait's groups in which no condition is met.
func unmetGroups(x *state.DurableStep) map[string]bool {
	groups := make(map[string]bool, len(x.Conds))
	for i := range x.Conds {
		groups[x.Conds[i].Group] = true
	}
	for i := range x.Conds {
		if c := &x.Conds[i]; c.State == state.CondMet {
			delete(groups, c.Group)
		}
	}
	return groups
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
	old := m.st.MustDurableLog(x.Task)
	l := *old
	m.st.SetDurableStep(&l, &n)
	m.checkWait(x)
}

// offerEventToSteps checks the waits of durable tasks that wait for an event with this key and scope.
func (m *Machine) offerEventToSteps(e *state.Event) {
	var update waitUpdate
	var readers []state.TaskRunID // the listeners are ordered by task, so equal IDs are neighbours
	for _, w := range m.st.StepListeners(e.Tenant, e.Key, e.Scope) {
		x, ok := m.st.StepByKey(w.Step)
		switch {
		case !ok:
		case !x.Conds[w.Cond].ReadsMailbox():
			m.offerEvent(&update, x, w.Cond, e)
		case m.offerEventToReader(&update, x, w.Cond, e):
			readers = append(readers, x.Task)
		}
	}
	m.storeWait(&update)
	for _, task := range slices.Compact(readers) {
		m.deliverEvents(task)
	}
}

// offerEvent checks whether an event meets a condition of a step. If the condition has an expression, the leader must
// evaluate it first. Events after the end of a task run don't count, even if the task runs again later.
func (m *Machine) offerEvent(update *waitUpdate, x *state.DurableStep, cond int, e *state.Event) {
	t, ok := m.st.TaskRun(x.Task)
	c := &x.Conds[cond]
	switch {
	case !ok || t.Status.Final() || x.State != state.StepOpen || c.State != state.CondOpen:
	case c.Expression == "":
		m.meetStepCondition(update, x, cond, e)
	default:
		m.requestEvaluation(&state.Case{Task: x.Task, Step: x.Position(), Cond: cond, Event: e.ID, Payload: e.Payload, Metadata: e.Metadata})
	}
}

// offerEarlierEvents offers a new wait the events that were pushed before it began, if it has a lookback window.
func (m *Machine) offerEarlierEvents(tenant state.TenantID, x *state.DurableStep) {
	if m.st.Has(feature.Mailboxes) {
		m.beginLookback(tenant, x)
	} else {
		m.offerNewestEvents(tenant, x)
	}
}

// offerNewestEvents is the rule of level 6. It offers each condition of a new wait the newest event with the same scope in
// its window. It reads the events once for all conditions.
func (m *Machine) offerNewestEvents(tenant state.TenantID, x *state.DurableStep) {
	type name struct{ key, scope string }
	searching := map[name][]int{} // indexes of conditions; never iterated, because the order of a map is random
	for i := range x.Conds {
		if c := &x.Conds[i]; c.Since != 0 {
			n := name{c.EventKey, c.Scope}
			searching[n] = append(searching[n], i)
		}
	}
	if len(searching) == 0 {
		return
	}
	found := make([]*state.Event, len(x.Conds))
	m.st.NewestEventBefore(tenant, x.Seq, func(e *state.Event) bool {
		n := name{e.Key, e.Scope}
		searching[n] = slices.DeleteFunc(searching[n], func(i int) bool {
			if e.Wall >= x.Conds[i].Since {
				found[i] = e
			}
			return found[i] != nil
		})
		if len(searching[n]) == 0 {
			delete(searching, n)
		}
		return len(searching) == 0
	})
	var update waitUpdate
	for i, e := range found {
		if e != nil {
			m.offerEvent(&update, x, i, e)
		}
	}
	m.storeWait(&update)
}

// offerEventBefore offers a condition the newest event that was pushed before the rejected event, by the rules of
// offerNewestEvents.
func (m *Machine) offerEventBefore(update *waitUpdate, x *state.DurableStep, cond int, rejected *state.Event) {
	c := &x.Conds[cond]
	t := m.st.MustTaskRun(x.Task)
	if e, ok := m.st.NewestEventBefore(t.Tenant, rejected.Seq, func(e *state.Event) bool {
		return e.Key == c.EventKey && e.Scope == c.Scope && e.Wall >= c.Since
	}); ok {
		m.offerEvent(update, x, cond, e)
	}
}

// waitUpdate collects the conditions of a wait that one command meets. Storing the wait after each of its conditions would
// take quadratic time, and stop the cluster for a second. The zero value is empty. Call [Machine.storeWait] at the end.
type waitUpdate struct {
	step        *state.DurableStep // the changed copy of the wait, or nil
	log         state.DurableLog   // a copy whose size includes the new payloads; it is not stored
	resultSize  int
	unmetGroups map[string]bool // never iterated, because the order of a map is random
}

// loadWait makes update refer to the wait that x identifies, and stores the previous wait. It returns false if the wait has
// ended.
func (m *Machine) loadWait(update *waitUpdate, x *state.DurableStep) bool {
	if old := update.step; old != nil && old.Task == x.Task && old.Branch == x.Branch && old.Node == x.Node {
		return true
	}
	m.storeWait(update)
	now, ok := m.st.DurableStep(x.Task, x.Branch, x.Node)
	if !ok || now.State != state.StepOpen {
		return false
	}
	l := m.st.MustDurableLog(x.Task)
	n := *now
	n.Conds = slices.Clone(now.Conds)
	*update = waitUpdate{step: &n, log: *l, resultSize: n.ResultSize(), unmetGroups: unmetGroups(&n)}
	return true
}

// storeWait stores the wait of an update, if there is one, and empties the update.
func (m *Machine) storeWait(update *waitUpdate) {
	if x := update.step; x != nil {
		old := m.st.MustDurableLog(x.Task)
		l := *old
		m.st.SetDurableStep(&l, x)
	}
	*update = waitUpdate{}
}

// endWait stores and ends the wait of an update, and empties the update. why is nil unless the wait fails.
func (m *Machine) endWait(update *waitUpdate, how state.StepState, why *cause.Reason) {
	n := *update.step
	n.Why = why
	m.storeWait(update)
	m.endStep(&n, how)
}

// meetStepCondition marks a condition as met by an event, and keeps the payload of the event. If there is no room for the
// payload, the step fails. x only identifies the step, and may be outdated.
func (m *Machine) meetStepCondition(update *waitUpdate, x *state.DurableStep, cond int, e *state.Event) {
	payload := e.Payload
	if !m.loadWait(update, x) || update.step.Conds[cond].State != state.CondOpen {
		return
	}
	if why := checkResultSize(&update.log, update.resultSize, len(payload)); why != nil {
		m.endWait(update, state.StepFailed, why)
		return
	}
	c := &update.step.Conds[cond]
	c.State, c.Data = state.CondMet, payload
	if m.st.Has(feature.Mailboxes) {
		c.Event = e.Seq
	}
	if c.ReadsMailbox() {
		c.Next = e.Seq + 1
	}
	update.log.Bytes += len(payload)
	update.resultSize += len(payload)
	if t, ok := m.st.TaskRun(x.Task); ok {
		m.st.AddWokenRun(e.ID, t.Run)
	}
	if delete(update.unmetGroups, c.Group); len(update.unmetGroups) == 0 {
		m.endWait(update, state.StepDone, nil)
	}
}

// handleStepVerdict handles the result of an expression that the leader has evaluated for a condition of a step. An
// expression that can't be evaluated doesn't accept the event. If the event was pushed before the wait began, an earlier
// event may still meet the condition.
func (m *Machine) handleStepVerdict(q *state.Case, holds bool) {
	if q.EventSeq != 0 {
		m.handleMailboxVerdict(q, holds)
		return
	}
	x, ok := m.st.StepOfCase(q)
	if !ok {
		return
	}
	var update waitUpdate
	e, isStored := m.st.Event(q.Event)
	switch {
	case holds && isStored:
		m.meetStepCondition(&update, x, q.Cond, e)
	case holds:
		m.meetStepCondition(&update, x, q.Cond, &state.Event{ID: q.Event, Seq: unknownEvent, Payload: q.Payload})
	case isStored && x.Conds[q.Cond].Since != 0 && e.Seq < x.Seq:
		m.offerEventBefore(&update, x, q.Cond, e)
	}
	m.storeWait(&update)
}
