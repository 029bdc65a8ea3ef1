package fsm

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// A [state.KeyNeed] records two things that the next binding of a key depends on. It is deleted when it has neither.
//
//	part             begins                                               ends
//	the amount       when a key with runs leaves a worker with its amount  with the next binding, or with the last run
//	failed workers   with a failed load                                    after failedLoadAge, or with a completed call there
//
// class_load.go records the failed workers.
//
// A reservation depends on many things: its worker, the versions of the class, the key's disk, pauses and limits. None of them wakes the
// key. Its timer checks them instead. The timer also causes a log entry, without which the scheduler wouldn't notice that time has passed.

// These constants are part of the log's meaning.
const (
	// reservationTick is the time between two checks of a reservation. Other waiting keys are checked after each RoomPatience.
	reservationTick = time.Second
	askAgainPause   = time.Second
)

// copyNeed returns a copy of the record of a key, or an empty record.
func copyNeed(s state.View, id state.KeyID) *state.KeyNeed {
	if old := s.KeyNeed(id); old != nil {
		return new(*old)
	}
	return &state.KeyNeed{ID: id}
}

// withoutAmount returns a new record that has only the failed workers of n.
func withoutAmount(n *state.KeyNeed) *state.KeyNeed {
	return &state.KeyNeed{ID: n.ID, FailedOn: n.FailedOn, FailedAt: n.FailedAt}
}

// storeNeed sets the timer of a record, which the caller owns, and stores it. It deletes an empty record.
func (m *Machine) storeNeed(n *state.KeyNeed) {
	s, id := m.st, n.ID
	switch {
	case n.Amount > 0:
		n.WakeAt = nextNeedCheck(n, s.Now())
	case len(n.FailedOn) > 0:
		n.WakeAt = n.FailedAt.Add(failedLoadAge)
	default:
		n = nil
	}
	s.SetKeyNeed(id, n)
}

// nextNeedCheck returns the time for the timer of a key that waits for its amount. All keys have the same ticks, and so share log entries.
func nextNeedCheck(n *state.KeyNeed, now state.Instant) state.Instant {
	tick := RoomPatience
	if n.Worker != "" {
		tick = reservationTick
	}
	next := now.Add(tick - time.Duration(now)%tick)
	if overdueAt := n.Since.Add(RoomPatience); overdueAt > now {
		return min(next, overdueAt)
	}
	return next
}

// keepAmount is called when the binding b has been deleted.
func (m *Machine) keepAmount(b *state.Binding) {
	s := m.st
	if b.Amount == 0 || !s.KeyHasRuns(b.ID) {
		return
	}
	if w, isKnown := s.Worker(b.Worker); isKnown && w.Resource(b.ID.Space()) != nil {
		n := copyNeed(s.View, b.ID)
		n.Resource, n.Amount, n.Since = w.Resource(b.ID.Space()).Name, b.Amount, s.Now()
		n.ClaimWorker, n.ClaimProcess = w.ID, b.Process
		n.AwaitedOn = awaitingWorkers(s.View, n)
		m.storeNeed(n)
	}
}

// takeAmount is called when a key is bound to the worker w. It returns the amount that the binding holds from the start.
func (m *Machine) takeAmount(id state.KeyID, w *state.Worker) state.Amount {
	n := m.st.KeyNeed(id)
	if n == nil {
		return 0
	}
	amount := m.st.RoomNeededOn(w, id).Amount
	m.storeNeed(withoutAmount(n))
	return amount
}

// dropUselessAmount is called when a key without a binding is settled.
func (m *Machine) dropUselessAmount(id state.KeyID) {
	s := m.st
	if n := s.KeyNeed(id); n != nil && n.Amount > 0 && (!s.KeyHasRuns(id) || mustAskAgain(s.View, n)) {
		m.storeNeed(withoutAmount(n))
	}
}

// mustAskAgain reports whether an amount fits none of the present workers, and comes from a process that gets no more keys. Newer code
// may compute a lower amount, which a key that always has calls would never learn. The pause prevents a loop if the key returns to the
// same process, as a child can in a drain.
func mustAskAgain(s state.View, n *state.KeyNeed) bool {
	space := n.ID.Space()
	takesKeys := func(w *state.Worker) bool { return !w.IsLostOrDraining() && !s.IsOutdatedFor(w, n.ID) }
	w, isKnown := s.Worker(n.ClaimWorker)
	if isCurrent := isKnown && w.Process == n.ClaimProcess && takesKeys(w); isCurrent || s.Now().Sub(n.Since) < askAgainPause {
		return false
	}
	hasWorkerToAsk := false
	for w := range s.WorkersOfClass(n.ID.Tenant(), space) {
		if r := w.Resource(space); takesKeys(w) && (r == nil || r.Total > 0) {
			if s.CouldHold(w, n.ID) {
				return false
			}
			hasWorkerToAsk = hasWorkerToAsk || w.IsServing()
		}
	}
	return hasWorkerToAsk
}

// handleNeedTimer is called when the timer of a record is due.
func (m *Machine) handleNeedTimer(old *state.KeyNeed) {
	s, n := m.st, *old
	if s.Now() >= n.FailedAt.Add(failedLoadAge) {
		n.FailedOn, n.FailedAt = nil, 0
	}
	if n.Worker != "" && !usesReservation(s.View, &n) {
		n.Worker, n.ReservedSeq, n.ReservedAt = "", 0, 0
	}
	if n.Amount > 0 {
		n.AwaitedOn = awaitingWorkers(s.View, &n)
	}
	m.storeNeed(&n)
	m.dropUselessAmount(n.ID)
}

// usesReservation reports whether a run of a key could start on the worker of its reservation, as soon as the room is free.
func usesReservation(s state.View, n *state.KeyNeed) bool {
	w, isKnown := s.Worker(n.Worker)
	if !isKnown {
		return false
	}
	couldStart := func(t *state.TaskRun) bool { return t.WantsWorker() && t.IsAssignable() && MayReserve(s, w, t) }
	for r := range s.KeyRuns(n.ID, state.KeyReady) {
		if len(taskRunsWhere(s, r, couldStart)) > 0 {
			return true
		}
	}
	return false
}

// awaitingWorkers returns the workers on which a key with an amount awaits a call of the waiting key n. A reservation there may need the
// room of that caller, so n must be able to pass it. That is likely if the caller is closing or has its first call. Any other caller
// matters only if an evicted key waits for it in turn. Then n passes after RoomPatience, because a stream of calls could starve the reservation.
func awaitingWorkers(s state.View, n *state.KeyNeed) (out []state.WorkerID) {
	isOverdue := s.Now().Sub(n.Since) >= RoomPatience
	for _, stage := range []state.KeyStage{state.KeyStaying, state.KeyReady} {
		for r := range s.KeyRuns(n.ID, stage) {
			for _, b := range bindingsOfAncestors(s, r) {
				if (isOverdue || b.End != 0 || b.ProtectedUntil == 0) && !slices.Contains(out, b.Worker) {
					out = append(out, b.Worker)
				}
			}
		}
	}
	return out
}
