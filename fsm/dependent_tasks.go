package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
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
