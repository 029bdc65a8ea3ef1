package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file handles free runs that hang or keep failing. Failures can last for days, so their keys become stuck: they don't count towards the
// worker's free runs, and no other key waits for their room. key_binding.go has the overview.

// failuresUntilStuck is how often a free run fails before its key is stuck. With a lower number, a short outage of a store would
// make one key after the other leave for the same waiting key.
const failuresUntilStuck = 4

// isFreeRunOfClass reports whether r is the free run of a class. Requeues and waits in the queue must not end such a run.
// It is false below the level of [feature.StuckKeys].
func isFreeRunOfClass(v state.View, r *state.Run) bool {
	if !r.FreesKey() || !v.Has(feature.StuckKeys) {
		return false
	}
	class, _ := v.CallOf(r)
	return class != ""
}

// noteAssignedFreeRun is called when a task run of r is assigned. If r frees a key of a class, the key gets a timer. The timer only
// causes a log entry, in which the scheduler can make room elsewhere for the keys that wait for a close that hangs.
func (m *Machine) noteAssignedFreeRun(r *state.Run) {
	s := m.st
	if !isFreeRunOfClass(s.View, r) || !s.Has(feature.SlowCloses) {
		return
	}
	if b, isBound := s.Binding(r.Sticky.ID); isBound && b.FreeRun == r.ID && b.SlowCloseAt == 0 {
		next := *b
		next.SlowCloseAt = s.Now().Add(RoomPatience)
		next.WakeAt = next.SlowCloseAt
		s.SetBinding(&next)
	}
}

// shortenSavePause shortens the pause after a failed save while the key's worker drains, so that attempts continue until its deadline.
func (m *Machine) shortenSavePause(b *state.Binding) {
	s := m.st
	w, isKnown := s.Worker(b.Worker)
	free := s.MustRun(b.FreeRun)
	if !isKnown || w.DrainBy == 0 || !isFreeRunOfClass(s.View, free) {
		return
	}
	latest := s.Now().Add(max(time.Second, w.DrainBy.Sub(s.Now())/4))
	for _, t := range taskRunsWhere(s.View, free, func(t *state.TaskRun) bool { return t.Status == state.Backoff && t.Deadline > latest }) {
		next := *t
		next.Deadline = latest
		s.SetTaskRun(&next)
	}
}

// noteFailedFreeRun is called when the task run t of the free run r has failed, and will be tried again. It adjusts the pause, and
// marks the key as stuck after failuresUntilStuck failures.
func (m *Machine) noteFailedFreeRun(r *state.Run, t *state.TaskRun) {
	b, isBound := m.st.Binding(r.Sticky.ID)
	if !isBound || b.FreeRun != r.ID || !m.st.Has(feature.StuckKeys) {
		return
	}
	m.shortenSavePause(b)
	if t.Failures < failuresUntilStuck {
		return
	}
	if isFreeRunOfClass(m.st.View, r) { // each attempt of a hook makes new calls, so their dedupe keys would pile up
		m.st.DeleteChildKeys(t.ID, func(id state.RunID) bool {
			child, exists := m.st.Run(id)
			return !exists || child.Status.Final()
		})
	}
	if b.Phase == state.BindingStuck {
		m.addKeyNews(News{Kind: KeyStillStuck, Key: b.ID})
		return
	}
	stuck := *b
	stuck.Phase = state.BindingStuck
	m.st.SetBinding(&stuck)
	m.noteWorkerOfKeys(b.Worker)
	m.addEffect(WorkerChanged, string(b.Worker))
	m.addKeyNews(News{Kind: KeyStuck, Key: b.ID, Worker: b.Worker, Run: r.ID, FreeFailed: true})
}
