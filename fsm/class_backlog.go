package fsm

import (
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// If thousands of timers started their runs at once, all later calls would wait behind them. So while many timers are running,
// a resident key that becomes due joins a backlog. There is one for each class and worker, so
// that a slow worker delays no other. The leader takes keys out with LoadKeys as fast as workers take their calls, just as it loads
// parked keys that are due; see package cluster/parking.
//
// A key's timers start without the leader in two cases:
//
//   - A new call arrives, which must run after them. It has passed the quotas already, and starts even if the timers fill them.
//   - The key's idle time ends. The timers' calls keep it on its worker.
//
// A commit, an import and parking also take a key out of its backlog. Timers that remain are then due as before. A key in a
// backlog has no run, so it can be evicted.

// Keys join backlogs while at least maxDirectTimers timers are running, in all tenants together. It is part of the log's meaning.
const maxDirectTimers = 256

// handleKeyDeadline is called when a timer or the expiry of a resident key is due.
func (m *Machine) handleKeyDeadline(k *state.StoredKey) {
	s := m.st
	areManyRunning := s.Has(feature.TimerBacklogs) && s.StoredTotal().RunningTimers >= maxDirectTimers
	if !areManyRunning || len(k.Timers) == 0 || s.KeyHasRuns(k.ID) || m.needsRunToStay(k.ID) {
		m.wakeStoredKey(k)
		return
	}
	next := *k
	next.Backlog = &state.BacklogPlace{SinceWall: max(1, s.Wall())}
	if b, isBound := s.Binding(k.ID); isBound {
		next.Backlog.Worker = b.Worker
	}
	s.SetStoredKey(&next)
}

// needsRunToStay reports whether a key is about to leave its worker for a reason that a run undoes.
func (m *Machine) needsRunToStay(id state.KeyID) bool {
	b, isBound := m.st.Binding(id)
	if !isBound {
		return false
	}
	w, _ := m.st.Worker(b.Worker)
	if host := keyHostFor(w, id.Space()); host.isLost || !reopensForRuns(b, host) {
		return false
	}
	return b.End != 0 || b.IsPastIdleTime(m.keyOptions.Of(w, id.Space()), m.st.Now())
}

// moveToUnboundBacklog is called when a key has left its worker. It may have to wait for room now, and must not delay the keys that stay.
func (m *Machine) moveToUnboundBacklog(id state.KeyID) {
	if k, ok := m.st.StoredKey(id); ok && k.Backlog != nil {
		next := *k
		next.Backlog = &state.BacklogPlace{SinceWall: k.Backlog.SinceWall}
		m.st.SetStoredKey(&next)
	}
}

// leaveBacklog starts the due timers of a key if it is in a backlog, and reports whether it was.
func (m *Machine) leaveBacklog(id state.KeyID) bool {
	if m.st.CountBacklogKeys() == 0 {
		return false
	}
	k, ok := m.st.StoredKey(id)
	if !ok || k.Backlog == nil {
		return false
	}
	next := *k
	next.Backlog = nil
	m.st.SetStoredKey(&next)
	m.startDueTimers(&next)
	return true
}

// RunWaitingForWorker returns the next run of a key if it only lacks a free worker, or nil. It ignores calls of paused methods, and
// calls that the workers of their class can't run. It isn't part of the log's meaning.
func RunWaitingForWorker(v state.View, id state.KeyID) *state.Run {
	r := v.OldestKeyRun(id, state.KeyReady)
	if r == nil || v.OldestKeyRun(id, state.KeyStaying) != nil {
		return nil
	}
	if t := v.MustTaskRun(r.Tasks[0]); !t.WantsWorker() || fitsNoWorker(v, id, t) {
		return nil
	}
	return r
}

// fitsNoWorker reports whether workers serve the class of a key, but none that has or can get the key could run its call t. So
// the keys of a disk that is lost, or that keeps its keys at max_keys, don't delay the timers of other disks.
func fitsNoWorker(v state.View, id state.KeyID, t *state.TaskRun) (isServed bool) {
	if b, isBound := v.Binding(id); isBound {
		if w, isKnown := v.Worker(b.Worker); isKnown && CanRun(v, w, t) {
			return false
		}
	}
	r := v.MustRun(t.Run)
	for w := range v.WorkersOfClass(t.Tenant, id.Space()) {
		takesKeys := w.Lease.State != state.LeaseLost && w.Mode == state.ModeActive && !v.IsOutdatedFor(w, id)
		staysFull := r.NeededDisk() != "" && w.Class(id.Space()).NeverEvicts && !v.HasRoomFor(w, id)
		if takesKeys && r.SuitsDisk(w) && !staysFull && v.CouldHold(w, id) && CanRun(v, w, t) {
			return false
		}
		isServed = isServed || takesKeys
	}
	return isServed
}
