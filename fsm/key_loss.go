package fsm

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file decides what happens to a sticky key and its runs when its worker is lost. It takes the place of run_onlost.go
// for these runs, because they can't leave the worker one by one. key_binding.go has the overview.

// noteKeyIfWorkerIsLost is called when a run that uses a key has got a pin or a queued task run.
func (m *Machine) noteKeyIfWorkerIsLost(r *state.Run) {
	if p, isPinned := m.st.Pin(r.ID); isPinned {
		if w, _ := m.st.Worker(p.Worker); keyHostOf(w).isLost {
			m.noteKey(r.Sticky.ID)
		}
	}
}

// deleteBindingIfLost is called for a binding whose worker w is lost. A worker that returns still has its keys, so the
// binding stays until a run can't wait for that. It returns true if it has deleted the binding, which the caller owns.
func (m *Machine) deleteBindingIfLost(b *state.Binding, w *state.Worker, host keyHost) bool {
	s := m.st
	if host.isGone || b.End != 0 || s.Now() >= w.Lease.Since.Add(b.IdleTime(w.KeyOptions(b.ID.Space()))) {
		m.deleteLostBinding(b)
		return true
	}
	stages := []state.KeyStage{state.KeyStaying, state.KeyReady}
	if host.restarts {
		stages = stages[:1] // the others are deferred until the worker is back
	}
	var failing []*state.TaskRun
	for _, stage := range stages {
		for _, r := range slices.Collect(s.KeyRuns(b.ID, stage)) {
			queued := taskRunsWhere(s.View, r, func(t *state.TaskRun) bool { return t.Status == state.Queued })
			switch policy := s.OnLost(r); {
			case len(queued) == 0:
			case host.restarts && r.Sticky.Strategy == definition.StrategySoft && s.Has(feature.SoftRunsInRestarts):
				// Its tasks can run on other workers without the key.
			case w.Identity == "", r.Sticky.Strategy == definition.StrategySoft, policy == definition.OnLostRepin, policy == definition.OnLostRestart,
				hasNothingToWaitFor(s.View, r, w):
				m.deleteLostBinding(b)
				return true
			case policy == definition.OnLostFail:
				failing = append(failing, queued...)
			}
		}
	}
	for _, t := range failing {
		m.failForLostWorker(t.ID, pinReasons(s.View, t, s.MustPin(t.Run))[0])
	}
	return false
}

// hasNothingToWaitFor reports whether r is a call that gains nothing from a restart of the lost worker w: the state of its
// key is in the cluster, or has ended with the process. It is false if somebody has chosen an on_lost policy for the call.
func hasNothingToWaitFor(s state.View, r *state.Run, w *state.Worker) bool {
	if !s.Has(feature.ClassesLeaveLostWorkers) || !s.MustVersion(r.Version).IsMethod() || s.ChosenOnLost(r) != definition.OnLostUnset {
		return false
	}
	return mustCommit(s, r, w) || strings.HasPrefix(w.Generation, limpetv1.MemoryGenerationPrefix)
}

// deleteLostBinding deletes a binding, which the caller owns, without a free run.
func (m *Machine) deleteLostBinding(b *state.Binding) {
	s := m.st
	b.End = state.KeyLost
	m.deleteBinding(b, lacksFreeRun(s.View, b))
	if b.FreeRun != "" {
		m.cancelFreeRun(b, cause.Because(cause.KeyWorkerLost, b.ID.Name()))
	}
	m.unpinRunsOfKey(b.ID, m.leaveLostWorker)
}

// unpinRunsOfKey is called when a key has lost its binding before its runs have ended. It makes the staying runs ready, and leave
// must remove their pins.
func (m *Machine) unpinRunsOfKey(id state.KeyID, leave func(*state.Run)) {
	s := m.st
	staying := slices.Collect(s.KeyRuns(id, state.KeyStaying))
	// The limiter handles the latest change of a pin first, and the oldest run must get the first free place.
	for _, r := range slices.Backward(slices.Collect(s.KeyRuns(id, state.KeyReady))) {
		m.dropKeyPin(r.ID)
	}
	for _, r := range staying {
		// The end of a run can end its children.
		if !s.MustRun(r.ID).Status.Final() {
			leave(m.setKeyStage(r.ID, state.KeyReady))
		}
	}
	m.keepReadyRunsAhead(id)
}

// lacksFreeRun reports whether a key that leaves its lost worker should have been saved: its free run has not completed,
// or a drain has ended before it could start.
func lacksFreeRun(v state.View, b *state.Binding) bool {
	if b.FreeRun != "" {
		return v.MustRun(b.FreeRun).Status != state.Completed
	}
	w, known := v.Worker(b.Worker)
	return known && (w.Drained || keyHostOf(w).handsOver) && w.KeyOptions(b.ID.Space()).Free != ""
}

// countUnsavedKeys returns how many keys have left a worker during its drain without a completed free run. It includes
// those that the next log entries will delete.
func countUnsavedKeys(v state.View, w *state.Worker) int {
	n := int(w.UnsavedKeys)
	for _, space := range v.SpacesOn(w.ID) {
		if keyHostOf(w).isGone && w.KeyOptions(space.Space).Free != "" {
			n += space.Keys
		}
	}
	return n
}

// leaveLostWorker applies the on_lost policy to a staying run whose key has lost its binding. The run can never return
// to its worker, so even the policy "wait" lets it follow the key, or fail if that would lose finished work.
func (m *Machine) leaveLostWorker(r *state.Run) {
	s := m.st
	p, v := s.MustPin(r.ID), s.MustVersion(r.Version)
	// The other task runs wait for these ones, and end with them.
	front := taskRunsWhere(s.View, r, func(t *state.TaskRun) bool { return !t.Status.Final() && t.Waiting == 0 && t.Index != v.OnFailure })
	if !wasAssigned(s.View, r) { // it has only stayed with the closing key
		m.dropKeyPin(r.ID)
		return
	}
	if len(front) == 0 || r.Sticky.Strategy == definition.StrategySoft {
		m.clearPin(r, p)
		return
	}
	why, policy := pinReasons(s.View, front[0], p)[0], s.OnLost(r)
	hasWork := hasFinishedWork(m.st.View, r)
	switch {
	case policy == definition.OnLostRepin, policy != definition.OnLostFail && !hasWork:
		m.clearPin(r, p)
	case policy == definition.OnLostRestart && r.Restarts < maxRestarts:
		m.restartRun(front[0], p, why)
	default:
		// Without the pin, the on-failure task follows the key.
		m.clearPin(r, p)
		for _, t := range front {
			m.failForLostWorker(t.ID, why)
		}
	}
}

// failForLostWorker fails a task run, unless it has ended together with another one.
func (m *Machine) failForLostWorker(id state.TaskRunID, why cause.Reason) {
	t := m.st.MustTaskRun(id)
	m.endTaskRun(t, state.Failed, m.newEndReasonWithDetail(cause.PinLost, why, m.st.Task(t).Name))
}

// taskRunsWhere returns the task runs of a run for which matches is true.
func taskRunsWhere(s state.View, r *state.Run, matches func(*state.TaskRun) bool) (out []*state.TaskRun) {
	for _, id := range r.Tasks {
		if t := s.MustTaskRun(id); matches(t) {
			out = append(out, t)
		}
	}
	return out
}
