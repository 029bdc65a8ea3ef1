package fsm_test

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// orSetting returns own, or the setting if own is 0.
func orSetting(own, setting time.Duration) time.Duration {
	if own != 0 {
		return own
	}
	return setting
}

// queueTask puts a task run into the queue, where it waits for a worker. Its timeouts follow the settings at this time.
func (m *model) queueTask(t *modelTask) {
	t.status, t.released, t.lentTo, t.lender = state.Queued, false, nil, nil
	t.queuedAt, t.paused = m.now, false
	if t.run.onLostWhenDeleted == nil && t.run.version.flow.pause != nil {
		m.pauseTask(t)
		return
	}
	t.deadline = m.now.Add(orSetting(t.def.scheduleTimeout, m.settings.scheduleTimeout))
	m.restartPatience(t)
}

// restartPatience restarts the time for which a queued SOFT task run waits only for its own worker.
func (m *model) restartPatience(t *modelTask) {
	t.patienceEnd, t.canOverflow = 0, false
	if t.run.strategy() == definition.StrategySoft {
		t.patienceEnd = m.now.Add(m.settings.patience)
	}
}

// assign assigns a queued task run to a worker, which must then report the start.
func (m *model) assign(t *modelTask, w *modelWorker) {
	t.status, t.worker, t.epoch = state.Assigned, w, w.epoch
	t.deadline = m.now.Add(m.settings.deliveryTimeout)
	t.patienceEnd, t.canOverflow = 0, false
	if t.attempt > 0 && t.log == nil { // a failed child would make this attempt fail too, so it is spawned again
		for _, key := range sortedKeys(t.children) {
			if c := t.children[key]; c.ended && c.status() == state.Failed {
				delete(t.children, key)
			}
		}
	}
}

// startAttempt records that the worker has started the attempt.
func (m *model) startAttempt(t *modelTask) {
	t.status, t.run.started = state.Running, true
	t.deadline = m.now.Add(orSetting(t.def.executionTimeout, m.settings.executionTimeout))
}

// failAttempt ends an attempt that has failed, which uses up a retry.
func (m *model) failAttempt(t *modelTask, why cause.End, final bool) {
	if final || t.failures == t.def.retries {
		m.endTaskRun(t, state.Failed, why)
		return
	}
	m.releaseSlotsOfTask(t)
	t.attempt++
	t.failures++
	for _, key := range sortedKeys(t.children) { // a retry of a durable task spawns those failed children again that are no steps
		c := t.children[key]
		isStep := t.log != nil && slices.ContainsFunc(t.log.steps, func(x *modelDurableStep) bool { return x.child == c })
		if t.log != nil && !isStep && m.run(c.id) == c && c.ended && c.status() == state.Failed {
			delete(t.children, key)
		}
	}
	if t.log != nil {
		t.withdrawLastFailures(true)
	}
	if t.def.backoff == 0 {
		m.queueTask(t)
		return
	}
	delay := time.Second
	for range t.failures {
		delay *= time.Duration(t.def.backoff)
	}
	t.status, t.deadline = state.Backoff, m.now.Add(delay)
}

// requeue returns a task run to the queue because its worker can no longer run it. This uses up no retry, but the
// number of returns is limited. A durable task has ten times as many returns in addition while it waits for a step.
func (m *model) requeue(t *modelTask) {
	switch {
	case t.awaitsStep() && t.log.waitingLosses < 10*m.settings.maxRequeues:
		t.log.waitingLosses++
		m.answerCounts["lost worker of a waiting task"]++
	case t.requeues < m.settings.maxRequeues:
		t.requeues++
	default:
		m.endTaskRun(t, state.Failed, cause.Requeues)
		return
	}
	if t.hold() != "" { // the hold applies to the next attempt too
		t.log.evicted++
	}
	m.releaseSlotsOfTask(t)
	t.attempt++
	m.queueTask(t)
}

// endTaskRun ends a task run permanently, which may also end other task runs and the run.
func (m *model) endTaskRun(t *modelTask, status state.Status, why cause.End) {
	m.releaseSlotsOfTask(t)
	t.status, t.cause = status, why
	m.settleBlockedTasks(t.run)
}

// releaseSlotsOfTask frees the slots of a task run that its worker no longer runs.
func (m *model) releaseSlotsOfTask(t *modelTask) {
	if !t.isHeld() {
		return
	}
	t.status = state.Blocked // the caller sets the new status
	m.returnLentSlots(t)
}
