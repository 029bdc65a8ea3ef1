package fsm

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Only idle keys are evicted, so keys that always have calls could fill max_keys for ever. Therefore, a call that has waited long
// for room displaces a busy key. That key leaves as at its age: its running call ends, and its other calls wait for room.
// scheduler/plan_room.go chooses the key.
//
// Three rules keep the keys from displacing each other after every call:
//
//   - After its first call, which includes the load, a key is protected for as long as that call has taken, within limits. If that
//     time began with the assignment, a slow load would use it up.
//   - The calls of a displaced key begin a new wait for room, however old they are.
//   - They go behind all calls that wait at that time. By their age, they would often take back the room that they have just left.

// These constants are part of the log's meaning.
const (
	// RoomPatience is how long a call waits for room before it displaces a busy key. It is also the shortest protection of a key.
	RoomPatience = 10 * time.Second
	// maxProtection is far below the default of start_timeout, so that several keys can take turns before their calls time out.
	maxProtection = time.Minute
)

// WaitForRoom returns how long the queued task run t has waited for room. It returns 0 unless t is a call that can displace keys.
func WaitForRoom(v state.View, t *state.TaskRun) time.Duration {
	if !v.Has(feature.DisplacedKeys) || !v.IsCall(t) {
		return 0
	}
	since := t.QueuedAt
	if left := v.MustRun(t.Run).Sticky.Displaced; left != nil {
		since = max(since, left.At)
	}
	if need := v.KeyNeed(v.MustRun(t.Run).Sticky.ID); need != nil {
		since = max(since, need.Since)
	}
	return v.Now().Sub(since)
}

// nextRoomCheck returns the earlier of deadline and the time at which the queued call t may take its next step to get room. The
// scheduler runs only for a log entry, and a cluster whose calls all wait writes none.
func nextRoomCheck(v state.View, t *state.TaskRun, deadline state.Instant) state.Instant {
	waited := WaitForRoom(v, t)
	if waited >= 2*RoomPatience || !v.Has(feature.DisplacedKeys) {
		return deadline
	}
	return min(deadline, v.Now().Add(RoomPatience-waited%RoomPatience))
}

// beginProtection is called when the run r has ended, and its key has the binding b.
func (m *Machine) beginProtection(b *state.Binding, r *state.Run) {
	s := m.st
	if b.ProtectedUntil != 0 || !s.Has(feature.DisplacedKeys) || !s.MustVersion(r.Version).IsMethod() || s.MustTaskRun(r.Tasks[0]).Fence != b.Fence {
		return
	}
	next := *b
	next.ProtectedUntil = endOfProtection(s.View, b)
	s.SetBinding(&next)
}

// endOfProtection returns the end of a protection that begins now. It lasts as long as the key has been on its worker, within limits.
func endOfProtection(s state.View, b *state.Binding) state.Instant {
	return s.Now().Add(min(max(s.Now().Sub(b.Since), RoomPatience), maxProtection))
}

// IsBetweenCalls reports whether a key could leave its worker without waiting for a call. Shared calls get only a short grace.
func IsBetweenCalls(v state.View, id state.KeyID) bool {
	return v.OldestOrdinaryRun(id, state.KeyStaying) == nil
}

// isProtected reports whether a key is too new on its worker to be displaced. A shared call can stream for hours, so a key
// that has only such calls needn't have ended one.
func isProtected(v state.View, b *state.Binding) bool {
	switch {
	case mayBeLoading(v, b):
		return true
	case b.ProtectedUntil != 0:
		return v.Now() < b.ProtectedUntil
	}
	return v.Now().Sub(b.Since) < maxProtection || v.OldestKeyRun(b.ID, state.KeyStaying) == nil || !IsBetweenCalls(v, b.ID)
}

// MayDisplace reports whether the call t, whose key has no worker, may make the busy key with the binding b leave.
func MayDisplace(v state.View, t *state.TaskRun, b *state.Binding) bool {
	if b.Phase != state.BindingBusy || isProtected(v, b) || WaitForRoom(v, t) < RoomPatience || neverEvicts(v, b) {
		return false
	}
	for _, above := range waitingAncestors(v, v.MustRun(t.Run)) {
		if above.Sticky != nil && above.Sticky.ID == b.ID { // this key can't leave before t has ended
			return false
		}
	}
	return true
}

// displace starts to close a binding, so that no new run opens it again.
func (m *Machine) displace(b *state.Binding) {
	marked := *b
	marked.IsDisplaced = true
	m.closeBinding(&marked, state.KeyAged)
}

// sendCallsToBack is called when a displaced key has left its worker. It marks only the oldest run, because a key can have
// many thousands. The others get the mark when they are admitted; see inheritedDisplacement.
func (m *Machine) sendCallsToBack(id state.KeyID) {
	s := m.st
	if oldest := s.OldestKeyRun(id, state.KeyDeferred); oldest != nil {
		r := *oldest
		r.Sticky = new(*r.Sticky)
		r.Sticky.Displaced = &state.Displacement{At: s.Now(), After: s.NextRunSeq() - 1}
		s.SetRun(&r)
	}
}

// inheritedDisplacement returns the mark for the run r, which is about to become ready. A run without the mark of the
// runs before it would overtake them.
func inheritedDisplacement(s state.View, r *state.Run) *state.Displacement {
	first := s.OldestKeyRun(r.Sticky.ID, state.KeyReady)
	if first == nil {
		return r.Sticky.Displaced
	}
	if left := first.Sticky.Displaced; left != nil && r.Seq <= left.After {
		return left
	}
	return nil
}
