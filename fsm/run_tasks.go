package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file decides what the end of a task run means for the other task runs of its run, and for the run. endTaskRun
// calls these rules.

// dependentTaskRuns returns the task runs of the same run that have t as a parent.
func (m *Machine) dependentTaskRuns(t *state.TaskRun) []*state.TaskRun {
	r := m.st.MustRun(t.Run)
	var dependents []*state.TaskRun
	for _, i := range m.st.Task(t).Children {
		dependents = append(dependents, m.st.MustTaskRun(r.Tasks[i]))
	}
	return dependents
}

// countEndedParent is called when a parent of the blocked task run t has ended. After the last parent, it calls unblock
// and returns the result. As long as t waits for other parents, it returns the zero plannedEnd.
func (m *Machine) countEndedParent(t *state.TaskRun) plannedEnd {
	if t.Status != state.Blocked || t.Waiting == 0 {
		return plannedEnd{}
	}
	next := *t
	next.Waiting--
	m.st.SetTaskRun(&next)
	if next.Waiting > 0 {
		return plannedEnd{}
	}
	return m.unblock(new(next))
}

// unblock queues a blocked task run whose parents have all ended, or starts to check its conditions. If the task run
// can never start, the result describes how it must end. t must be a copy that the caller owns.
func (m *Machine) unblock(t *state.TaskRun) plannedEnd {
	s := m.st
	r := s.MustRun(t.Run)
	def := s.Task(t)
	skipped := 0
	for _, i := range def.Parents {
		parent := s.MustTaskRun(r.Tasks[i])
		switch parent.Status {
		case state.Failed, state.Cancelled:
			why := m.newEndReason(cause.ParentEnded, s.Task(parent).Name, parent.Status.String())
			return plannedEnd{t.ID, state.Cancelled, why}
		case state.Skipped:
			skipped++
		case state.Blocked, state.Queued, state.Backoff, state.Assigned, state.Running, state.Completed, state.Evicted:
		}
	}
	if skipped > 0 && skipped == len(def.Parents) {
		return plannedEnd{t.ID, state.Skipped, m.newEndReason(cause.ParentsSkipped)}
	}
	if len(def.Conditions) > 0 {
		m.startConditions(t)
		return m.checkConditions(t)
	}
	m.enqueue(t)
	return plannedEnd{}
}

// plannedEnd describes how to end a task run that can never start, for example because a parent has failed. The zero
// value means that the task run doesn't end.
type plannedEnd struct {
	task   state.TaskRunID
	status state.Status
	endReason
}

// applyPlannedEnd ends a task run as described. It does nothing for the zero value.
func (m *Machine) applyPlannedEnd(e plannedEnd) {
	if t, ok := m.st.TaskRun(e.task); ok {
		m.endTaskRun(t, e.status, e.endReason)
	}
}

// queueOnFailureTask is called when a task run has ended. If only the on-failure task of the run is left, and another
// task has failed, it queues the on-failure task. If no task has failed, the on-failure task isn't needed. Then
// queueOnFailureTask returns its task run, which the caller must end as skipped.
func (m *Machine) queueOnFailureTask(id state.RunID) (unneeded *state.TaskRun) {
	s := m.st
	r := s.MustRun(id)
	v := s.MustVersion(r.Version)
	if v.OnFailure < 0 || r.Open != 1 {
		return nil
	}
	onFailure := s.MustTaskRun(r.Tasks[v.OnFailure])
	if onFailure.Status != state.Blocked {
		return nil
	}
	for _, task := range r.Tasks {
		if s.MustTaskRun(task).Status == state.Failed {
			m.enqueue(new(*onFailure))
			return nil
		}
	}
	return onFailure
}

// finalStatus returns the final status of a run: Failed if a task has failed, otherwise Cancelled if a task was
// cancelled, and otherwise Completed.
func (m *Machine) finalStatus(r *state.Run) state.Status {
	out := state.Completed
	for _, id := range r.Tasks {
		t := m.st.MustTaskRun(id)
		if t.Status == state.Failed {
			return state.Failed
		}
		if t.Status == state.Cancelled {
			out = state.Cancelled
		}
	}
	return out
}

// startConditions starts the wait for the conditions of a task run whose parents have all ended. Sleeps begin now, and
// events that arrived before don't count.
func (m *Machine) startConditions(t *state.TaskRun) {
	s := m.st
	def := s.Task(t)
	t.Conds = make([]state.Cond, len(def.Conditions))
	for i := range def.Conditions {
		switch c := &def.Conditions[i]; c.Kind {
		case definition.CondSleep:
			t.Conds[i].At = s.Now().Add(c.Sleep)
		case definition.CondParent:
			if c.Expression == "" {
				t.Conds[i].State = state.CondMet
			} else {
				m.requestEvaluation(&state.Case{Task: t.ID, Cond: i})
			}
		case definition.CondEvent:
		}
	}
}

// checkConditions decides what happens to a task run with conditions. It queues the task run, leaves it blocked, or
// returns how the task run must end. It always stores t, which must be a copy that the caller owns.
func (m *Machine) checkConditions(t *state.TaskRun) plannedEnd {
	s := m.st
	def := s.Task(t)
	hasOpenCase := s.HasOpenCase(t.ID)
	if !hasOpenCase || s.Has(feature.SteadySleepTimers) {
		t.Deadline = nextSleepEnd(s.View, t)
	}
	if hasOpenCase {
		s.SetTaskRun(t) // the leader still evaluates expressions of these conditions; wait for all results, so that their order doesn't matter
		return plannedEnd{}
	}
	switch {
	case combineConditionStates(def, t.Conds, definition.ActionSkip) == state.CondMet:
		s.SetTaskRun(t)
		return plannedEnd{t.ID, state.Skipped, m.newEndReason(cause.SkipCondition)}
	case combineConditionStates(def, t.Conds, definition.ActionCancel) == state.CondMet:
		s.SetTaskRun(t)
		return plannedEnd{t.ID, state.Cancelled, m.newEndReason(cause.CancelCondition)}
	}
	switch combineConditionStates(def, t.Conds, definition.ActionQueue) {
	case state.CondMet:
		m.enqueue(t)
	case state.CondUnmet:
		s.SetTaskRun(t)
		return plannedEnd{t.ID, state.Cancelled, m.newEndReason(cause.ConditionUnmet)}
	case state.CondOpen:
		s.SetTaskRun(t)
	}
	return plannedEnd{}
}

// nextSleepEnd returns the earliest end of a task run's open sleeps, or 0. An open sleep can be over already, because
// one entry fires a limited number of timers, or because an expression was evaluated in the meantime. Before level 6,
// such a sleep gets no timer.
func nextSleepEnd(s state.View, t *state.TaskRun) (end state.Instant) {
	for i := range t.Conds {
		c := &t.Conds[i]
		isOpenSleep := c.At != 0 && c.State == state.CondOpen
		needsTimer := c.At > s.Now() || (isOpenSleep && s.Has(feature.SteadySleepTimers))
		if needsTimer && (end == 0 || c.At < end) {
			end = c.At
		}
	}
	return end
}

// combineConditionStates returns the combined state of a task's conditions for one action, such as skipping the task. The
// result is CondMet if each group has a condition that is met, and CondUnmet if one group can no longer be met. If
// there are no conditions, it is CondMet for [definition.ActionQueue], and CondUnmet for all other actions.
func combineConditionStates(t *definition.Task, conds []state.Cond, action definition.ConditionAction) state.CondState {
	var groups []string
	best := map[string]state.CondState{} // by group; never iterated, because the order of a map is random
	for i := range t.Conditions {
		c := &t.Conditions[i]
		if c.Action != action {
			continue
		}
		had, seen := best[c.Group]
		switch now := conds[i].State; {
		case !seen:
			groups = append(groups, c.Group)
			best[c.Group] = now
		case now == state.CondMet || had == state.CondMet:
			best[c.Group] = state.CondMet
		case now == state.CondOpen:
			best[c.Group] = state.CondOpen
		}
	}
	if len(groups) == 0 {
		if action == definition.ActionQueue {
			return state.CondMet
		}
		return state.CondUnmet
	}
	out := state.CondMet
	for _, g := range groups {
		switch best[g] {
		case state.CondUnmet:
			return state.CondUnmet
		case state.CondOpen:
			out = state.CondOpen
		case state.CondMet:
		}
	}
	return out
}

// endSleeps is called when a sleep of a task run is over. It marks all such sleeps as met conditions, and then decides
// whether the task run can start.
func (m *Machine) endSleeps(t *state.TaskRun) {
	n := *t
	n.Conds = slices.Clone(t.Conds)
	for i := range n.Conds {
		if c := &n.Conds[i]; c.At != 0 && c.At <= m.st.Now() {
			c.State = state.CondMet
		}
	}
	m.applyPlannedEnd(m.checkConditions(&n))
}

// maxConditionPayloadBytes limits the payloads of events that a task run keeps, in bytes, because workers accept no
// larger message. The first payload beyond the limit is still stored, so that the task run fails with an error about
// its size.
const maxConditionPayloadBytes = 4 << 20

// setConditionState sets the state of an open condition, and stores data, the payload of the event that has met it. It
// returns false if the condition was not open.
func setConditionState(s *state.State, id state.TaskRunID, cond int, to state.CondState, data []byte) bool {
	t, ok := s.TaskRun(id)
	if !ok || t.Status != state.Blocked || cond >= len(t.Conds) || t.Conds[cond].State != state.CondOpen {
		return false
	}
	n := *t
	n.Conds = slices.Clone(t.Conds)
	n.Conds[cond].State = to
	if n.CondBytes() <= maxConditionPayloadBytes {
		n.Conds[cond].Data = data
	}
	s.SetTaskRun(&n)
	return true
}

// markConditionMet marks a condition of a task run as met by an event, and stores the payload of the event. Since level
// 6, the record of the event lists the run as one that the event has woken.
func markConditionMet(s *state.State, id state.TaskRunID, cond int, event string, payload []byte) {
	if setConditionState(s, id, cond, state.CondMet, payload) && event != "" && s.Has(feature.WokenRuns) {
		t := s.MustTaskRun(id)
		s.AddWokenRun(event, t.Run)
	}
}

// recheckConditions checks the conditions of a task run after some of them have changed.
func (m *Machine) recheckConditions(id state.TaskRunID) {
	if t, ok := m.st.TaskRun(id); ok && t.Status == state.Blocked && len(t.Conds) > 0 {
		n := *t
		m.applyPlannedEnd(m.checkConditions(&n))
	}
}

func (m *Machine) cancelTasks(c *limpetv1.CancelTasks, why cause.End) (Result, *Refusal) {
	s := m.st
	var todo []*state.TaskRun
	seen := map[string]bool{} // never iterated, because the order of a map is random
	for i, id := range c.GetIds() {
		if seen[id] {
			continue
		}
		seen[id] = true
		if r, ok := s.Run(state.RunID(id)); ok && string(r.Tenant) == c.GetTenantId() {
			for _, t := range r.Tasks {
				if tr, ok := s.TaskRun(t); ok {
					todo = append(todo, tr)
				}
			}
			continue
		}
		t, ok := s.TaskRun(state.TaskRunID(id))
		if !ok || string(t.Tenant) != c.GetTenantId() {
			return Result{}, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, cause.CancelledUnknown)
		}
		todo = append(todo, t)
	}
	for i := 0; i < len(todo) && c.GetIsByTicket() && s.Has(feature.GuardedCalls); i++ {
		// The user could approve the payment again otherwise.
		if t := todo[i]; !t.Status.Final() && (s.MustRun(t.Run).HasSpentChild || s.MustRun(t.Run).Doubt > 0 || hasAtMostOnceStep(s.View, t.ID)) {
			return Result{}, refuse(CodeConflict, "run", string(t.Run), cause.CallBegunAtMostOnce)
		}
	}
	// Programs cancel the IDs from a list of runs, so a free run among them is no error.
	if !c.GetDiscardState() {
		todo = slices.DeleteFunc(todo, func(t *state.TaskRun) bool { return s.IsGuarded(s.MustRun(t.Run)) })
	}
	res := Result{IDs: m.cancelTaskRuns(todo, c.GetChildren(), m.newEndReasonWithText(why, c.GetReason()))}
	res.Ignored = len(res.IDs) == 0
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "run cancel", c.GetIds(), c.GetReason(), res)
	return res, nil
}

// cancelTaskRuns cancels the task runs in todo, and returns the IDs of all task runs that it has cancelled. If children
// is true, or if the settings of the cluster require it, it also cancels the runs that these task runs have spawned,
// and the runs that those have spawned, and so on.
func (m *Machine) cancelTaskRuns(todo []*state.TaskRun, children bool, why endReason) (ids []string) {
	s := m.st
	for i := 0; i < len(todo); i++ {
		t := todo[i]
		if s.Settings().CancelChildren || children {
			todo = append(todo, s.SpawnedTaskRuns(t.ID)...)
		}
		// Read the task run again: the end of an earlier task run in the list may have ended it too.
		now, ok := s.TaskRun(t.ID)
		if !ok || now.Status.Final() {
			continue
		}
		ids = append(ids, string(t.ID))
		m.endTaskRun(now, state.Cancelled, why)
	}
	return ids
}
