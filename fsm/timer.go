package fsm

import "github.com/limpet-dev/limpet/fsm/state"

// fireTimer executes a timer that is due. It returns false if the object of the timer no longer exists. Each kind of
// timer in package state needs a case here.
func (m *Machine) fireTimer(t state.Timer) bool {
	switch t.Kind {
	case state.TaskTimer:
		if task, ok := m.st.TaskRun(state.TaskRunID(t.ID)); ok {
			m.handleTaskDeadline(task)
			return true
		}
	case state.WorkerTimer:
		if w, ok := m.st.Worker(state.WorkerID(t.ID)); ok {
			m.handleWorkerTimer(w, t.At)
			return true
		}
	case state.RateTimer:
		if x, ok := m.st.RateLimitByID(t.ID); ok {
			m.limits.RateTimerFired(x)
			return true
		}
	case state.StepTimer:
		if x, ok := m.st.StepByKey(t.ID); ok {
			m.endStepSleeps(x)
			return true
		}
	case state.BindingTimer:
		if _, ok := m.st.Binding(state.KeyID(t.ID)); ok {
			m.noteKey(state.KeyID(t.ID))
			return true
		}
	case state.StoredKeyTimer, state.KeyDateTimer:
		if k, ok := m.st.StoredKey(state.KeyID(t.ID)); ok {
			m.wakeStoredKey(k)
			return true
		}
	case state.WorkflowTimer:
		if w, ok := m.st.WorkflowEvenIfDeleted(state.WorkflowID(t.ID)); ok {
			m.continueWorkflowPause(w)
			return true
		}
	case state.TenantTimer:
		if x, ok := m.st.Tenant(state.TenantID(t.ID)); ok {
			m.continueTenantDeletion(x)
			return true
		}
	case state.ProducerTimer, state.TopicTimer, state.MessageTimer:
		return m.fireTopicTimer(t)
	}
	return false
}

// fireTimers executes up to MaxTimers timers that are due, and returns their number.
func (m *Machine) fireTimers() int {
	fired := 0
	for fired < MaxTimers {
		t, ok := m.st.Due(state.TaskTimer)
		if !ok {
			break
		}
		// Methods can set timers as fast as they fire, so stored keys leave the last turn to the later kinds.
		if fired == MaxTimers-1 && (t.Kind == state.StoredKeyTimer || t.Kind == state.KeyDateTimer) {
			if later, ok := m.st.Due(state.WorkflowTimer); ok {
				t = later
			}
		}
		if !m.fireTimer(t) {
			m.st.DeleteTimer(t)
			continue
		}
		fired++
		m.finishCommand()
		// One entry executes only one step of a pause, or of deleting a tenant or messages; these timers come last.
		if t.Kind >= state.WorkflowTimer {
			break
		}
	}
	return fired
}
