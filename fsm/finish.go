package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// endTaskRun ends a task run and releases its slots. It also ends or queues the task runs that depend on it, and ends
// the run after its last task.
func (m *Machine) endTaskRun(t *state.TaskRun, status state.Status, why endReason) {
	type item struct {
		task   *state.TaskRun
		status state.Status
		endReason
	}
	todo := []item{{t, status, why}}
	for len(todo) > 0 {
		e := todo[0]
		todo = todo[1:]
		if e.task.Status.Final() {
			continue
		}
		m.releaseTaskSlots(e.task)
		n := *e.task
		n.Status, n.Cause, n.Error, n.Why = e.status, e.cause, e.text, e.detail
		n.Deadline, n.FinishedWall, n.Paused = 0, m.st.Wall(), false
		if n.Status == state.Completed {
			n.MarkStarted(m.st.Wall())
		}
		m.st.SetTaskRun(&n)
		if m.st.Task(&n).Limited() {
			m.limits.TaskEnded(&n, n.StartedWall != 0)
		}
		m.addRunChangedEffect(&n)
		if n.Worker != "" {
			m.endLeaseIfDrained(n.Worker)
		}
		m.countEndedTask(n.Run)
		for _, c := range m.dependentTaskRuns(&n) {
			if stop := m.countEndedParent(c); stop.task != "" {
				child, _ := m.st.TaskRun(c.ID)
				todo = append(todo, item{child, stop.status, stop.endReason})
			}
		}
		if f, status := m.queueOnFailureTask(n.Run); f != nil {
			todo = append(todo, item{f, status, endReason{cause: cause.NotNeeded}})
		}
	}
}

// dependentTaskRuns returns the task runs of the same run that have t as a parent.
func (m *Machine) dependentTaskRuns(t *state.TaskRun) []*state.TaskRun {
	r, _ := m.st.Run(t.Run)
	var out []*state.TaskRun
	for _, i := range m.st.Task(t).Children {
		if c, ok := m.st.TaskRun(r.Tasks[i]); ok {
			out = append(out, c)
		}
	}
	return out
}

// countEndedParent is called when a parent of the blocked task run t has ended. After the last parent, it calls unblock
// and returns the result. As long as t waits for other parents, it returns the zero plannedEnd.
func (m *Machine) countEndedParent(t *state.TaskRun) plannedEnd {
	if t.Status != state.Blocked || t.Waiting == 0 {
		return plannedEnd{}
	}
	n := *t
	n.Waiting--
	m.st.SetTaskRun(&n)
	if n.Waiting > 0 {
		return plannedEnd{}
	}
	next := n
	return m.unblock(&next)
}

// unblock queues a blocked task run whose parents have all ended, or starts to check its conditions. If the task run
// can never start, the result describes how it must end. t must be a copy that the caller owns.
func (m *Machine) unblock(t *state.TaskRun) plannedEnd {
	s := m.st
	r, _ := s.Run(t.Run)
	def := s.Task(t)
	skipped := 0
	for _, i := range def.Parents {
		p, _ := s.TaskRun(r.Tasks[i])
		switch p.Status {
		case state.Failed, state.Cancelled:
			return plannedEnd{t.ID, state.Cancelled, m.newEndReason(cause.ParentEnded, s.Task(p).Name, p.Status.String())}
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

// queueOnFailureTask is called when a task run has ended. If only the on-failure task of the run is left, and another task
// has failed, it queues the on-failure task. If no task has failed, the on-failure task isn't needed. Then
// queueOnFailureTask returns its task run, and the status with which the caller must end it.
func (m *Machine) queueOnFailureTask(id state.RunID) (*state.TaskRun, state.Status) {
	s := m.st
	r, _ := s.Run(id)
	v, _ := s.Version(r.Version)
	if v.OnFailure < 0 || r.Open != 1 {
		return nil, 0
	}
	f, _ := s.TaskRun(r.Tasks[v.OnFailure])
	if f.Status != state.Blocked {
		return nil, 0
	}
	for i, tid := range r.Tasks {
		if t, _ := s.TaskRun(tid); i != v.OnFailure && t.Status == state.Failed {
			n := *f
			m.enqueue(&n)
			return nil, 0
		}
	}
	return f, state.Skipped
}

// countEndedTask is called when a task run of a run has ended. It ends the run if this was the last one.
func (m *Machine) countEndedTask(id state.RunID) {
	s := m.st
	r, _ := s.Run(id)
	n := *r
	n.Open--
	if n.Open == 0 {
		n.Status = m.finalStatus(r)
		n.FinishedAt, n.FinishedWall = s.Now(), s.Wall()
		m.releaseIdempotencyKeyAtEnd(&n)
	}
	s.SetRun(&n)
	if n.Open == 0 {
		m.endChildSteps(&n)
		if v, ok := s.Version(n.Version); ok && len(v.Limits) > 0 {
			m.limits.RunEnded(id)
		}
		m.addEffect(RunFinished, string(id))
		if p, ok := s.Pin(id); ok {
			m.scheduleCleanupAtEnd(&n, p.Worker)
			m.endLeaseIfDrained(p.Worker)
		} else if n.ReleasedFrom != "" {
			m.scheduleCleanupAtEnd(&n, n.ReleasedFrom)
		}
	}
}

// finalStatus returns the final status of a run: Failed if a task has failed, otherwise Cancelled if a task was
// cancelled, and otherwise Completed.
func (m *Machine) finalStatus(r *state.Run) state.Status {
	out := state.Completed
	for _, id := range r.Tasks {
		t, _ := m.st.TaskRun(id)
		if t.Status == state.Failed {
			return state.Failed
		}
		if t.Status == state.Cancelled {
			out = state.Cancelled
		}
	}
	return out
}
