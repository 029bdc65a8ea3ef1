// Package transitions contains statements that only the file of transitions can have.
package transitions

func (m *Machine) rule(t *TaskRun, w *Worker) {
	t.Deadline, t.Status = 0, Failed // want "a status is changed"
	m.st.SetPin(t.Run, nil)          // want "SetPin"
	m.st.UpdateUsedSlots(w, nil, -1) // want "UpdateUsedSlots"
	m.st.NextAttempt(t)              // want "NextAttempt"
	m.limits.TaskEnded(t, true)      // want "TaskEnded"
	m.releaseSlots(t)                // want "releaseSlots"
	m.limits.BatchTimerFired(t)
	m.storeTaskRun(&state.TaskRun{Status: Failed}) // want "is created"
	if t.Status == Failed {
		m.endTaskRun(t)
	}
}
