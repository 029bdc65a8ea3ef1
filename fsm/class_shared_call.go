package fsm

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A shared call runs on the worker of its key beside the key's other calls. Its workflow uses slots of its own type, and has a
// wide limit of its own instead of the key's, so that a few keys can't take all these slots.
//
// So it is an ordinary run with a sticky key, except for three rules:
//
//   - It doesn't wait in the line of its key. It stays with a closing key too, as long as another run does, because it may be
//     the call that ends this run.
//   - It doesn't keep a key on its worker. When only shared calls stay with a closing key, they get sharedCallGrace. Then
//     they are deferred, and start again on the next worker, unless a free run waits for them. They don't prevent a move
//     either; see MustMoveKey.
//   - It commits nothing. The worker's code decides that, because a worker with other code can get the run in a deploy.
//
// The invariants of key_binding.go hold for shared calls too: the free run starts only when no worker holds one.

// sharedCallGrace is part of the log's meaning, so a change needs a new level.
const sharedCallGrace = 5 * time.Second

// OvertakenCall returns the next ordinary call of a key without a binding, if r is a shared call that would bind the key
// before it. Otherwise, it returns nil.
func OvertakenCall(v state.View, r *state.Run) *state.TaskRun {
	if !v.IsSharedCall(r) {
		return nil
	}
	if next := v.OldestOrdinaryRun(r.Sticky.ID, state.KeyReady); next != nil {
		return v.MustTaskRun(next.Tasks[0])
	}
	return nil
}

// skipsLine reports whether r is a shared call that stays with the binding b of its key, instead of being deferred.
func skipsLine(s state.View, r *state.Run, b *state.Binding) bool {
	if !s.IsSharedCall(r) {
		return false
	}
	host := hostOfBinding(s, b)
	if host.isLost || s.CountKeyRuns(b.ID, state.KeyStaying) >= maxReadyRuns || !canStay(s, r, b) {
		return false
	}
	return !defersRuns(s, b) || s.OldestOrdinaryRun(b.ID, state.KeyStaying) != nil
}

// endSharedCalls is called for a closing binding, which the caller owns. It starts the grace of the shared calls if only they
// keep the key, and defers them at its end.
func (m *Machine) endSharedCalls(b *state.Binding) {
	s := m.st
	switch {
	case s.OldestKeyRun(b.ID, state.KeyStaying) == nil || s.OldestOrdinaryRun(b.ID, state.KeyStaying) != nil || s.AdmitsRunsInGrace(b):
		b.SharedUntil = 0
	case b.SharedUntil == 0:
		grace := sharedCallGrace
		if w, known := s.Worker(b.Worker); known && w.DrainBy != 0 { // the free run must end before the drain does
			grace = max(1, min(grace, w.DrainBy.Sub(s.Now())/4))
		}
		b.SharedUntil = s.Now().Add(grace)
	case s.Now() >= b.SharedUntil:
		b.SharedUntil = 0
		for _, r := range slices.Collect(s.KeyRuns(b.ID, state.KeyStaying)) {
			if hasFreeingAncestor(s.View, r) { // the free run of b may have to wait for that one
				b.SharedUntil = s.Now().Add(sharedCallGrace)
				continue
			}
			if t := s.MustTaskRun(r.Tasks[0]); t.Status.Held() {
				m.requeue(t, m.newEndReason(cause.KeyLeft))
			}
			if !s.MustRun(r.ID).Status.Final() {
				m.deferRun(r.ID)
			}
		}
	}
}

// hasFreeingAncestor reports whether a free run may wait for the run r.
func hasFreeingAncestor(s state.View, r *state.Run) bool {
	for _, above := range waitingAncestors(s, r) {
		if above.FreesKey() {
			return true
		}
	}
	return false
}

// completeSharedCall completes a call of a stored class that has only read the state. If a timer has started it, the timer ends.
func (m *Machine) completeSharedCall(t *state.TaskRun, output []byte) {
	s, id := m.st, m.st.MustRun(t.Run).Sticky.ID
	if old, _ := s.StoredKey(id); findTimerOfRun(old, t.Run) >= 0 {
		next := new(*old)
		if next.Timers = changeTimers(s.View, old.Timers, nil, t.Run); next.IsEmpty() {
			next = nil
		}
		m.setStoredKey(id, next)
	}
	m.completeTaskRun(t, output)
}
