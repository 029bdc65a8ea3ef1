package fsm

import (
	"cmp"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// enqueue queues a task run, which then waits for a worker. If a limit or a pause of the workflow holds the task run
// back, it must wait for that first. t must be a copy that the caller owns. Queues are ordered by priority, and then by
// the creation of the runs. So old runs finish first, and a task run that is queued again gets its old position back.
func (m *Machine) enqueue(t *state.TaskRun) {
	s := m.st
	def, pause := s.Task(t), s.PauseOf(t)
	if def.Limited() && !m.limits.RequestPlaces(t, def, pause != nil) {
		return
	}
	t.Status, t.Overflow, t.ExecuteBy, t.Timeout = state.Queued, false, 0, 0
	t.Released, t.LentTo, t.Lender = false, "", ""
	patience := cmp.Or(def.ScheduleTimeout, s.Settings().ScheduleTimeout)
	if r, ok := s.Run(t.Run); ok {
		t.QueueSeq = r.Seq
		if r.Cleanup {
			patience = max(patience, minCleanupScheduleTimeout)
		}
	}
	t.QueuedAt, t.QueuedWall = s.Now(), s.Wall()
	if pause != nil {
		m.pauseTask(t, pause)
		return
	}
	t.ScheduleBy = s.Now().Add(patience)
	m.limits.TaskQueued(t, def)
	t.Deadline = m.nextDeadline(t)
	s.SetTaskRun(t)
	m.addRunChangedEffect(t)
	m.markForOnLostPolicy(t)
}

// nextDeadline returns the next time at which something must happen to a queued task run. This is its schedule timeout,
// or, if it is earlier, the end of the wait for its batch or for the pinned worker of its SOFT run. The wait for the
// worker starts when all limits allow the task run to start.
func (m *Machine) nextDeadline(t *state.TaskRun) state.Instant {
	s, at := m.st, t.ScheduleBy
	if t.Batch != nil && !t.HeldByLimit && t.Batch.WaitsUntil != 0 {
		at = min(at, t.Batch.WaitsUntil)
	}
	if v, ok := s.Version(t.Version); ok && v.Sticky == definition.StrategySoft && !t.HeldByLimit && (t.Batch == nil || !t.Overflow) {
		return min(at, s.Now().Add(s.Settings().SoftPatience))
	}
	return at
}
