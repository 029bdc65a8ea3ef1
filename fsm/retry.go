package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// failAttempt decides what follows a failed attempt. If retries are left and noRetry is false, the task runs again after
// a delay. Otherwise, the task run fails. retryAfter is the delay in nanoseconds, or nil to use the backoff of the task.
func (m *Machine) failAttempt(t *state.TaskRun, why endReason, noRetry bool, retryAfter *int64) {
	s := m.st
	def := s.Task(t)
	started := *t
	started.MarkStarted(s.Wall())
	if noRetry || t.Failures >= def.Retries {
		m.endTaskRun(&started, state.Failed, why)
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
	if t.Requeues >= m.st.Settings().MaxRequeues {
		m.endTaskRun(t, state.Failed, m.newEndReasonWithDetail(cause.Requeues, why.reason(), itoa(t.Requeues)))
		return
	}
	counted := *t
	counted.Requeues++
	m.returnToQueue(&counted, why)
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
