package fsm

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
