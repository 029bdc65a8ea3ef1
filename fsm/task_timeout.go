package fsm

import (
	"cmp"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// handleTaskDeadline is called when the deadline of a task run has passed. Depending on its status, the task run is
// queued again, times out, stops waiting for a batch or its pinned worker, or has its conditions checked again.
func (m *Machine) handleTaskDeadline(t *state.TaskRun) {
	s, now := m.st, m.st.Now()
	switch t.Status {
	case state.Backoff:
		m.enqueue(new(*t))
	case state.Queued:
		if t.Paused {
			m.handlePauseDeadline(t)
			return
		}
		if m.failIfMethodIsGone(t) {
			return
		}
		if now < t.ScheduleBy {
			switch {
			case isAtEndOfDiskWait(t, diskWaitOf(s.View, t)):
				m.directRunsToDisk(s.MustRun(t.Run).Sticky.ID)
			case t.Deadline == t.DelayedUntil, needsMethodCheck(s.View, t):
				next := *t
				next.Deadline = m.nextDeadline(t)
				s.SetTaskRun(&next)
			case t.Batch != nil && !t.WaitsForLimit:
				m.limits.BatchTimerFired(t)
			default:
				m.endWaitForPinnedWorker(t)
			}
			return
		}
		if r := s.MustRun(t.Run); s.HoldOf(t) != nil || r.IsTimerCall() || isFreeRunOfClass(s.View, r) {
			m.extendScheduleTimeout(t)
			return
		}
		m.endTaskRun(t, state.Failed, m.scheduleTimeoutReason(t))
	case state.Assigned:
		if !m.extendDelivery(t) {
			m.requeue(t, m.newEndReason(cause.NotStarted, s.Settings().DeliveryTimeout.String()))
		}
	case state.Running:
		if !m.holdStalledAttempt(t) {
			m.noteTimedOutCall(t)
			m.failAttempt(t, m.executionTimeoutReason(t), false, nil)
		}
	case state.Blocked:
		m.endSleeps(t)
	case state.Completed, state.Failed, state.Cancelled, state.Skipped, state.Evicted:
		if s.HoldOf(t) != nil {
			m.endHoldPause(t)
			return
		}
		// A task run that has ended, or waits only for its steps, needs no deadline. Remove it, so that it doesn't fire again.
		n := *t
		n.Deadline = 0
		s.SetTaskRun(&n)
	}
}

// extendScheduleTimeout lets a queued task run wait for a worker for another period.
func (m *Machine) extendScheduleTimeout(t *state.TaskRun) {
	s, next := m.st, *t
	next.ScheduleBy = s.Now().Add(cmp.Or(s.Task(t).ScheduleTimeout, s.Settings().ScheduleTimeout))
	next.Deadline = limitToDiskWait(s.View, t, next.ScheduleBy)
	if !t.Overflow {
		next.Deadline = m.nextDeadline(&next)
	}
	s.SetTaskRun(&next)
}

// nextDeadline returns the next time at which something must happen to a queued task run. This is its schedule timeout,
// or, if it is earlier, the end of the wait for its batch or for the pinned worker of its SOFT run. The wait for the
// worker starts when all limits allow the task run to start. The delay of worker_drain.go, the check for a removed
// method, and the wait for a disk also need a timer.
func (m *Machine) nextDeadline(t *state.TaskRun) state.Instant {
	s, deadline := m.st, t.ScheduleBy
	if s.Now() < t.DelayedUntil {
		deadline = min(deadline, t.DelayedUntil)
	}
	if needsMethodCheck(s.View, t) {
		deadline = nextRoomCheck(s.View, t, min(deadline, nextMethodCheck(t, s.Now())))
	}
	deadline = limitToDiskWait(s.View, t, deadline)
	if t.WaitsForLimit || t.WaitsForKey {
		return deadline
	}
	if t.Batch != nil && t.Batch.WaitsUntil != 0 {
		deadline = min(deadline, t.Batch.WaitsUntil)
	}
	if s.StrategyOf(s.MustRun(t.Run)) == definition.StrategySoft && (t.Batch == nil || !t.Overflow) {
		deadline = min(deadline, s.Now().Add(s.Settings().SoftPatience))
	}
	return deadline
}

// executionTimeoutReason returns the reason for the failure of an attempt that took too long. For a durable task, it names
// what the task was waiting for.
func (m *Machine) executionTimeoutReason(t *state.TaskRun) endReason {
	s := m.st
	limit := executionTimeout(s.View, t).String()
	if l, ok := s.DurableLog(t.ID); ok && l.Attempt == t.Attempt {
		if waits, _ := openStepReasons(s.View, t); len(waits) > 0 {
			return m.newStoredEndReason(cause.ExecutionTimeout, cause.Because(cause.TimeoutInStep, limit).From(waits...))
		}
	}
	var notes []cause.Reason
	if m.runsAtMostOnce(t) {
		notes = append(notes, cause.Because(cause.EffectUnknown))
	}
	if why := DelayOfRunningCall(s.View, t); why != nil {
		notes = append(notes, *why)
	}
	if len(notes) > 0 {
		return m.newStoredEndReason(cause.ExecutionTimeout, cause.Because(cause.TimeoutOfCall, limit).From(notes...))
	}
	return m.newEndReason(cause.ExecutionTimeout, limit)
}

// endWaitForPinnedWorker allows a queued task run of a SOFT run to use any worker, because it has waited long enough
// for the pinned one. While the stream of the pinned worker is interrupted, the task run keeps waiting: the worker may
// return with the local state of the run.
func (m *Machine) endWaitForPinnedWorker(t *state.TaskRun) {
	s, n := m.st, *t
	n.Overflow, n.Deadline = true, limitToDiskWait(s.View, t, t.ScheduleBy)
	if p, ok := s.Pin(t.Run); ok {
		if w, known := s.Worker(p.Worker); known && w.Lease.State == state.LeaseSuspect && !w.Unavailable() {
			n.Overflow = false
			n.Deadline = min(t.ScheduleBy, s.Now().Add(s.Settings().SoftPatience))
		}
	}
	if s.Now() < t.DelayedUntil {
		n.Deadline = min(n.Deadline, t.DelayedUntil)
	}
	s.SetTaskRun(&n)
}

// maxExplainedWorkers limits how many workers are checked to find out why no worker accepted a task run before its
// schedule timeout. Many task runs can time out in the same log entry, and each needs its own explanation.
const maxExplainedWorkers = 1000

// scheduleTimeoutReason returns the reason for the failure of a task run that no worker accepted before its schedule
// timeout.
func (m *Machine) scheduleTimeoutReason(t *state.TaskRun) endReason {
	s := m.st
	waited := cmp.Or(s.Task(t).ScheduleTimeout, s.Settings().ScheduleTimeout)
	// The default may have changed since, and cleanup runs wait longer than their tasks say.
	if s.Has(feature.AppliedTimeouts) {
		waited = t.ScheduleBy.Sub(t.QueuedAt)
	}
	workers := s.Counts().Workers
	// A tenant must not learn how many workers other tenants have.
	if s.Has(feature.Tenants) {
		workers = s.UsageOf(t.Tenant).Workers
	}
	why := []cause.Reason{cause.Because(cause.NoWorkerFree, itoa(workers))}
	v := s.MustVersion(t.Version)
	pin, pinned := s.Pin(t.Run)
	fewWorkers := workers <= maxExplainedWorkers && workers*len(v.Tasks) <= 10*maxExplainedWorkers
	switch {
	case fewWorkers || t.WaitsForLimit || t.WaitsForKey || s.MustRun(t.Run).NeededDisk() != "":
		why = WaitReasons(s.View, t)
	case !pinned:
	case s.Has(feature.ShortTimeoutReasons) && pin.Strategy == definition.StrategySoft &&
		(t.Batch == nil || t.Batch.Leads) && canUseAnyWorker(s.View, t, pin):
		why = append(why, pinReasons(s.View, t, pin)...)
	default:
		why = WaitReasons(s.View, t)
	}
	most := 1
	if s.Has(feature.FullWaitReasons) {
		most = maxNamedReasons
	}
	timeout := cause.ScheduleTimeout.Because(s.Task(t).Name, waited.String()).From(why[:min(most, len(why))]...)
	if s.Has(feature.CallTimeoutReasons) && s.IsCall(t) {
		timeout = callTimeoutReason(s.View, t, timeout)
	}
	return m.newStoredEndReason(cause.ScheduleTimeout, timeout)
}

// formatDuration formats a duration with a precision of 100 ms.
func formatDuration(d time.Duration) string { return d.Round(100 * time.Millisecond).String() }

// executionTimeout returns how long the running attempt of a task run may take in total.
func executionTimeout(v state.View, t *state.TaskRun) time.Duration {
	return cmp.Or(t.Timeout, v.Task(t).ExecutionTimeout, v.Settings().ExecutionTimeout)
}

// refreshTimeout extends the execution timeout of the current attempt.
func (m *Machine) refreshTimeout(c *limpetv1.RefreshTimeout) (Result, *Refusal) {
	s := m.st
	by := time.Duration(c.GetBy())
	if by <= 0 {
		return Result{}, refuse(CodeInvalid, "increment_timeout_by", by.String(), cause.MustBeLonger, "15s")
	}
	t, refusal := m.findHeldTask(c.GetTenantId(), c.GetTaskRunId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	// A task that asks for more time has started, even if the report about its start has not arrived.
	m.markTaskStarted(t.ID)
	n := *s.MustTaskRun(t.ID)
	if s.Has(feature.AppliedTimeouts) {
		// Unlike the sum of two durations, Add doesn't overflow.
		n.Timeout = time.Duration(state.Instant(executionTimeout(s.View, &n)).Add(by))
	}
	n.ExecuteBy = n.ExecuteBy.Add(by)
	n.Deadline = n.ExecuteBy
	m.storeTaskRun(&n)
	return Result{IDs: []string{string(n.ID)}}, nil
}

const (
	// largeAssignmentBytes is the size from which an assignment gets more time than the delivery timeout.
	largeAssignmentBytes = 64 << 10
	// timePerByte is a little more than a byte needs on a link of 1 Mbit/s.
	timePerByte = 10 * time.Microsecond
	// maxCheckedAssignments limits the work for one assignment, because a worker can hold thousands.
	maxCheckedAssignments = 256
)

// deliveryDeadline returns when a task run returns to the queue if its new worker doesn't report its start. A large
// assignment also gets the time that it needs on a slow link, behind the worker's other undelivered assignments.
func deliveryDeadline(v state.View, t *state.TaskRun, w state.WorkerID) state.Instant {
	deadline := v.Now().Add(v.Settings().DeliveryTimeout)
	size := assignmentBytes(v, t)
	if size < largeAssignmentBytes || !v.Has(feature.SlowDeliveries) {
		return deadline
	}
	for _, other := range undeliveredAssignments(v, w) {
		size += assignmentBytes(v, other)
	}
	return deadline.Add(time.Duration(size) * timePerByte)
}

// extendDelivery moves the deadline of an overdue task run to the deadline of an earlier, large assignment. It
// reports whether there is such an assignment.
func (m *Machine) extendDelivery(t *state.TaskRun) bool {
	s, next := m.st, *t
	if !s.Has(feature.SlowDeliveries) {
		return false
	}
	for _, other := range undeliveredAssignments(s.View, t.Worker) {
		isAhead := other.AssignedWall <= t.AssignedWall
		if isAhead && other.Deadline > next.Deadline && assignmentBytes(s.View, other) >= largeAssignmentBytes {
			next.Deadline = other.Deadline
		}
	}
	if next.Deadline <= s.Now() {
		return false
	}
	s.SetTaskRun(&next)
	return true
}

func undeliveredAssignments(v state.View, w state.WorkerID) (found []*state.TaskRun) {
	checked := 0
	for t := range v.Assignments(w) {
		if t.Status == state.Assigned {
			found = append(found, t)
		}
		if checked++; checked == maxCheckedAssignments {
			break
		}
	}
	return found
}

// assignmentBytes returns the size of the input of a task run, with the outputs of its parents.
func assignmentBytes(v state.View, t *state.TaskRun) int {
	run := v.MustRun(t.Run)
	size := len(run.Input)
	for _, i := range v.Task(t).Parents {
		if parent, ok := v.TaskRun(run.Tasks[i]); ok {
			size += len(parent.Output)
		}
	}
	return size
}
