package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// failAttempt decides what follows a failed attempt. If retries are left and noRetry is false, the task runs again after
// a delay. Otherwise, the task run fails. retryAfter is the delay in nanoseconds, or nil to use the backoff of the task.
func (m *Machine) failAttempt(t *state.TaskRun, why endReason, noRetry bool, retryAfter *int64) {
	s := m.st
	def := s.Task(t)
	started := *t
	started.MarkStarted(s.Wall())
	m.forgetRaisedErrors(t.ID)
	if m.runsAtMostOnce(t) {
		// An ordinary error is the method's own statement that it has failed, so a parent can ask again. The definition can have
		// retries if it comes from other code than the worker's.
		started.IsSpent, noRetry = noRetry || why.cause == cause.ExecutionTimeout, true
	}
	if noRetry || t.Failures >= def.Retries {
		m.endTaskRun(&started, state.Failed, why)
		if retryAfter != nil {
			m.setTimerPause(s.MustRun(t.Run), time.Duration(*retryAfter))
		}
		return
	}
	delay := RetryDelay(def.BackoffFactor, def.BackoffMax, t.Failures+1)
	if retryAfter != nil && s.Has(feature.RetryAfter) {
		delay = min(time.Duration(*retryAfter), MaxRetryDelay)
	}
	m.retryTaskRun(&started, why, delay)
}

// requeue decides what follows an attempt that has not failed because of the task, for example because its worker was
// lost. The task runs again, and uses up no retry. But a task run that was requeued too often fails.
func (m *Machine) requeue(t *state.TaskRun, why endReason) {
	t, mayRun := m.countReassignment(t, why.reason())
	if !mayRun {
		return
	}
	if m.countWaitingLoss(t) {
		m.returnToQueue(t, why)
		return
	}
	if t.Requeues >= m.st.Settings().MaxRequeues {
		m.endTaskRun(t, state.Failed, m.newEndReasonWithDetail(cause.Requeues, why.reason(), itoa(t.Requeues)))
		return
	}
	counted := *t
	counted.Requeues++
	if why.cause == cause.LeaseLost && m.st.Has(feature.CrashPauses) && m.st.IsCall(t) {
		if counted.LostWorkers = min(t.LostWorkers+1, maxLostWorkers); counted.LostWorkers > 1 {
			m.returnAfterPause(&counted, why, crashPause(&counted))
			return
		}
	}
	m.returnToQueue(&counted, why)
}

// A call that crashes its process would kill one worker after the other. No node can tell it from the other calls of these
// workers, so all calls pause from their second lost worker on. The constants are part of the log's meaning.
const (
	maxCrashPause  = time.Minute
	maxLostWorkers = 8 // the pause has reached its maximum by then
)

func isInCrashPause(t *state.TaskRun) bool {
	return t.Status == state.Backoff && t.Cause == cause.LeaseLost
}

// crashPause returns a second, and twice as much for each further lost worker. It adds up to half of that, differently for each call,
// so that harmless calls don't return at the same moment as the call that crashes their worker.
func crashPause(t *state.TaskRun) time.Duration {
	pause := time.Second << (t.LostWorkers - 2)
	return min(pause+pause/2048*time.Duration(ids.Hash(string(t.ID))%1024), maxCrashPause)
}

// reassignmentLimit returns the task's own limit on lost attempts, if it has one.
func (m *Machine) reassignmentLimit(t *state.TaskRun) (limit int32, has bool) {
	if w, known := m.st.Worker(t.Worker); known && runsAtMostOnceAt(w, m.st.MustVersion(t.Version)) {
		return 0, true
	}
	if own := m.st.Task(t).MaxReassignments; own != nil && m.st.Has(feature.ReassignmentLimits) {
		return *own, true
	}
	return 0, false
}

// runsAtMostOnce reports whether t is a call that has had a worker, and whose method must not run twice.
func (m *Machine) runsAtMostOnce(t *state.TaskRun) bool {
	s := m.st
	if t.Worker == "" || !s.Has(feature.SpentCalls) || !s.IsCall(t) {
		return false
	}
	if w, known := s.Worker(t.Worker); known && runsAtMostOnceAt(w, s.MustVersion(t.Version)) {
		return true
	}
	return isDeclaredAtMostOnce(s.Task(t))
}

// isDeclaredAtMostOnce reports whether the definition of a method allows neither a lost nor a failed attempt.
func isDeclaredAtMostOnce(method *definition.Task) bool {
	return method.MaxReassignments != nil && *method.MaxReassignments == 0 && method.Retries == 0
}

// countReassignment returns the task run with a lost attempt counted towards the task's own limit, if it has one. The
// caller must store the result. If the limit is used up, the task run fails without a retry, and mayRun is false.
//
// Unlike the limit of the cluster, this limit makes no exceptions for durable tasks: its purpose is to prevent repetitions.
func (m *Machine) countReassignment(t *state.TaskRun, why cause.Reason) (_ *state.TaskRun, mayRun bool) {
	limit, has := m.reassignmentLimit(t)
	if !has {
		return t, true
	}
	if t.Reassignments >= limit {
		usedUp := cause.Because(cause.ReassignmentsUsedUp, itoa(limit))
		if limit == 0 && m.st.Has(feature.CallsAtMostOnce) && m.st.MustVersion(t.Version).IsMethod() {
			usedUp = cause.Because(cause.RanAtMostOnce)
		}
		m.endTaskRun(t, state.Failed, m.newStoredEndReason(cause.Requeues, usedUp.From(why)))
		return t, false
	}
	counted := *t
	counted.Reassignments++
	return &counted, true
}

// hasUsedUpReassignments reports whether a task run has failed because of its own limit on lost attempts.
func (m *Machine) hasUsedUpReassignments(id state.TaskRunID) bool {
	t := m.st.MustTaskRun(id)
	return t.Status == state.Failed && t.Why != nil && (t.Why.Code == cause.ReassignmentsUsedUp || t.Why.Code == cause.RanAtMostOnce)
}

// waitingLossFactor is how many times more losses a durable task survives while it waits. The limit on requeues stops tasks
// that crash their workers. A waiting task can only do that with a parallel branch.
const waitingLossFactor = 10

// countWaitingLoss counts a lost attempt of a durable task that was waiting for a step. It returns false if the loss must
// count as a requeue instead.
func (m *Machine) countWaitingLoss(t *state.TaskRun) bool {
	s := m.st
	l, ok := s.DurableLog(t.ID)
	if !ok || !s.Has(feature.LossesSinceProgress) || l.Attempt != t.Attempt || !s.AwaitsStep(l) ||
		int64(l.WaitingLosses) >= waitingLossFactor*int64(s.Settings().MaxRequeues) {
		return false
	}
	counted := *l
	counted.WaitingLosses++
	s.SetDurableLog(&counted)
	return true
}

// forgetLosses resets the counts of lost workers of a durable task, because it has taken a new step or left its worker in an
// orderly way. The caller must own l, and must store it.
func (m *Machine) forgetLosses(l *state.DurableLog) {
	l.WaitingLosses = 0
	if t := m.st.MustTaskRun(l.Task); t.Requeues > 0 && m.st.Has(feature.LossesSinceProgress) {
		next := *t
		next.Requeues = 0
		m.st.SetTaskRun(&next)
	}
}

// MaxRetryDelay is the longest delay before a retry, for tasks that don't set a maximum.
const MaxRetryDelay = 24 * time.Hour

// RetryDelay returns the delay before the next attempt of a task, after the given number of failures:
// (factor/1000)^failures seconds, but at most maxDelay, or [MaxRetryDelay] if maxDelay is 0. If factor is 0, there is
// no delay. RetryDelay uses only integers, so that all nodes compute the same result.
func RetryDelay(factor int64, maxDelay time.Duration, failures int32) time.Duration {
	if factor <= 0 {
		return 0
	}
	if maxDelay == 0 {
		maxDelay = MaxRetryDelay
	}
	longest, milli := int64(maxDelay/time.Millisecond), int64(1000)
	for range failures {
		if milli >= longest {
			break
		}
		milli = milli * min(factor, 1_000_000) / 1000
	}
	return time.Duration(min(milli, longest)) * time.Millisecond
}
