package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// reportMessage contains the getters that all messages with a worker's report have.
type reportMessage interface {
	GetTenantId() string
	GetTaskRunId() string
	GetAttempt() int32
	GetEra() int64
}

// findReportedTaskRun returns the task run that a report is about. It refuses reports about earlier attempts. It also
// refuses reports from an earlier era: after the cluster was restored from a backup, attempt numbers can occur a second
// time. If the attempt has already completed or failed, the report is a repetition, and both results are nil.
func (m *Machine) findReportedTaskRun(c reportMessage) (*state.TaskRun, *Refusal) {
	tenant, id, attempt := c.GetTenantId(), c.GetTaskRunId(), c.GetAttempt()
	t, ok := m.st.TaskRun(state.TaskRunID(id))
	if !ok || string(t.Tenant) != tenant {
		return nil, refuse(CodeNotFound, "task_run_external_id", id, cause.TaskRunUnknown)
	}
	if attempt < 0 {
		attempt = t.Attempt
	}
	switch {
	case c.GetEra() != 0 && c.GetEra() != m.st.Era():
		m.fencedReports++
		return nil, refuse(CodeStale, "retry_count", itoa(attempt), cause.AttemptLost)
	case attempt != t.Attempt:
		m.fencedReports++
		return nil, refuse(CodeStale, "retry_count", itoa(attempt), cause.AttemptOver, itoa(t.Attempt))
	case t.Status.Held():
		return t, nil
	case t.Status == state.Completed || t.Status == state.Failed:
		return nil, nil
	default:
		m.fencedReports++
		return nil, refuse(CodeStale, "task_run_external_id", id, cause.TaskRunNotHeld, t.Status.String())
	}
}

func (m *Machine) reportStarted(c *limpetv1.ReportStarted) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil || t.Status == state.Running {
		return Result{Ignored: true}, nil
	}
	m.startAttempt(t)
	return Result{IDs: []string{string(t.ID)}}, nil
}

// startAttempt marks a task run as running, because its worker has started it.
func (m *Machine) startAttempt(t *state.TaskRun) {
	s, n := m.st, *t
	m.startExecutionTimeout(&n)
	s.SetTaskRun(&n)
	m.addRunChangedEffect(&n)
	m.markRunStarted(n.Run)
}

// markRunStarted marks a run as running after the first report about one of its task runs.
func (m *Machine) markRunStarted(id state.RunID) {
	if r, ok := m.st.Run(id); ok && r.Status == state.Queued {
		n := *r
		n.Status, n.StartedWall = state.Running, m.st.Wall()
		m.st.SetRun(&n)
	}
}

func (m *Machine) reportCompleted(c *limpetv1.ReportCompleted) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	m.markRunStarted(t.Run)
	n := *t
	n.Output = c.GetOutput()
	m.endTaskRun(&n, state.Completed, endReason{})
	return Result{IDs: []string{string(t.ID)}}, nil
}

func (m *Machine) reportFailed(c *limpetv1.ReportFailed) (Result, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if t == nil {
		return Result{Ignored: true}, nil
	}
	m.markRunStarted(t.Run)
	m.failAttempt(t, m.newEndReasonWithText(cause.TaskFailed, c.GetError()), c.GetNoRetry(), c.RetryAfter)
	return Result{IDs: []string{string(t.ID)}}, nil
}

// reportCancelled cancels a task run after its worker has stopped the attempt. Often, the task run is already
// cancelled, and the worker only confirms it.
func (m *Machine) reportCancelled(c *limpetv1.ReportCancelled) (Result, *Refusal) {
	if t, ok := m.st.TaskRun(state.TaskRunID(c.GetTaskRunId())); ok && string(t.Tenant) == c.GetTenantId() && t.Status.Final() {
		return Result{Ignored: true}, nil
	}
	t, refusal := m.findReportedTaskRun(c)
	if refusal != nil {
		return Result{}, refusal
	}
	begun := *t
	begun.MarkStarted(m.st.Wall())
	m.st.SetTaskRun(&begun)
	m.markRunStarted(t.Run)
	return m.cancelTasks(&limpetv1.CancelTasks{TenantId: c.GetTenantId(), Ids: []string{c.GetTaskRunId()}}, cause.CancelledByWorker)
}

// failAttempt ends a failed attempt. If retries are left and final is false, the next attempt is queued after a delay.
// retryAfter is this delay in nanoseconds, or nil to use the backoff of the task.
func (m *Machine) failAttempt(t *state.TaskRun, why endReason, final bool, retryAfter *int64) {
	s := m.st
	def := s.Task(t)
	n := *t
	n.MarkStarted(s.Wall())
	if final || t.Failures >= def.Retries {
		m.endTaskRun(&n, state.Failed, why)
		return
	}
	s.NextAttempt(&n, taskevent.Event{Kind: taskevent.Failed, Cause: why.cause, Worker: string(t.Worker), Text: why.text, Why: why.detail}, taskevent.Event{Kind: taskevent.Retrying})
	n.Failures++
	n.Cause, n.Error, n.Why = why.cause, why.text, why.detail
	m.releaseTaskSlots(t)
	if _, durable := s.DurableLog(t.ID); durable {
		m.forgetFailedChildren(t.ID)
	}
	delay := RetryDelay(def.BackoffFactor, def.BackoffMax, n.Failures)
	if retryAfter != nil && s.Has(feature.RetryAfter) {
		delay = min(time.Duration(*retryAfter), MaxRetryDelay)
	}
	if def.Limited() {
		m.limits.TaskRetried(t, delay > 0)
	}
	if delay <= 0 {
		m.enqueue(&n)
	} else {
		n.Status, n.ExecuteBy = state.Backoff, 0
		n.Deadline = s.Now().Add(delay)
		s.SetTaskRun(&n)
		m.addRunChangedEffect(&n)
	}
	m.endLeaseIfDrained(t.Worker)
}

// requeue ends an attempt that has not failed because of the task, for example because its worker was lost, and queues
// the next one. This uses up no retry. A task run that was requeued too often fails.
func (m *Machine) requeue(t *state.TaskRun, why endReason) {
	s := m.st
	if t.Requeues >= s.Settings().MaxRequeues {
		m.endTaskRun(t, state.Failed, m.newEndReasonWithDetail(cause.Requeues, why.reason(), itoa(t.Requeues)))
		return
	}
	n := *t
	n.Requeues++
	m.returnToQueue(&n, why)
}

// returnToQueue takes a task run away from its worker, and queues it again.
func (m *Machine) returnToQueue(t *state.TaskRun, why endReason) {
	n := *t
	m.st.NextAttempt(&n, taskevent.Event{Kind: taskevent.Reassigned, Cause: why.cause, Worker: string(t.Worker), Text: why.text, Why: why.detail})
	m.releaseTaskSlots(t)
	if t.Status == state.Running && m.st.Task(t).Limited() {
		m.limits.TaskRetried(t, false)
	}
	m.enqueue(&n)
	m.endLeaseIfDrained(t.Worker)
}
