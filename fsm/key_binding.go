package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// All runs with the same sticky key go to the worker that has the state of the key. A binding ([state.Binding]) names
// this worker. A run of a bound key has an ordinary pin, so it waits in the queue of this worker like any pinned run.
// Limits and slot loans have rules of their own for keys: see findAncestorHolder in package limits, and task_assign.go.
//
// This file has the life of a binding. key_trigger.go gives new runs their key, key_defer.go defers and
// admits runs, key_free.go frees keys, and key_loss.go handles lost workers. class_shared_call.go,
// class_load.go, class_displace.go, class_disk.go, class_port.go, class_resource.go and class_options.go add rules for classes.
//
// # A binding
//
//	             first assignment
//	no binding -------------------> Busy <------> Idle
//	    ^                            |             |    idle, evicted, aged, drained, released or moved
//	    |                            v             |
//	    |                        Finishing         |    staying runs continue; all others are deferred
//	    |                            |             |
//	    |                            v             |
//	    |                           Due <----------+    the worker has as many free runs as slots
//	    |                            |
//	    |                            v
//	    +------------------------ Freeing               the free run saves the state, if the worker has one
//	    |                            |
//	    |                            v
//	    +------------------------- Stuck                the free run keeps failing, so other keys leave in its place
//
// A key that closes as idle or evicted becomes Busy again if a run or traffic arrives before the worker has got the free run. The
// loss of the worker can delete a binding in any phase. A key whose last call has dropped the instance needs no free run; see IsLastCall.
//
// # A run
//
//	Deferred <------> Ready ------> Staying     see [state.KeyStage]
//
// A run is Deferred while its key is closing or may be parked, or its worker restarts. It is also Deferred behind maxReadyRuns older runs, so no
// change of a binding has to pin or defer more runs than that. A run is Staying from its first assignment on, or earlier if
// deferring it could block something for ever. Some calls become Ready again between two attempts; see mustYieldTurn.
//
// # Settling
//
// Transitions only note which keys and workers they have touched. At the end of the command, settleKey compares each of
// these keys with its runs, its worker and the time, and takes all steps that are due. So no rule depends on the
// order in which things have happened, and a second call changes nothing.
//
// # Invariants
//
//   - The Ready and Staying runs of a bound key are pinned to its worker, and no other unfinished run of a key has a
//     pin. The first assignment binds the key and pins its runs in one command.
//   - A closing key has no Ready run once its ports have no open requests, and its free run starts after its last Staying
//     run. So the state is saved before any task of the key starts on another worker.
//   - Closing keys count towards the worker's max, so a worker never has more keys than that. In a class with a resource,
//     a key counts only when it has its amount, without which it has no instance.
//   - Each binding, each process of its worker and each era has a higher fence than the one before. A worker can also
//     ask for a higher one; see renewFence.

// These constants are part of the log's meaning, so a change needs a new level.
const (
	// maxReadyRuns limits the runs of one key that wait for a worker, and not for each other.
	maxReadyRuns = 1000
	// maxKeysPerStep limits how many keys a change of their worker settles at once. Timers continue with the others.
	maxKeysPerStep = 128
)

// noteKey makes the end of the command settle a key.
func (m *Machine) noteKey(id state.KeyID) {
	if n := len(m.keysToSettle); n == 0 || m.keysToSettle[n-1] != id {
		m.keysToSettle = append(m.keysToSettle, id)
	}
}

// noteWorkerOfKeys makes the end of the command free the keys that are due on a worker, and check its drain.
func (m *Machine) noteWorkerOfKeys(id state.WorkerID) {
	if !slices.Contains(m.workersToSettle, id) {
		m.workersToSettle = append(m.workersToSettle, id)
	}
}

// noteChangeOfWorker is called before w is stored. If the change concerns sticky keys, it notes the keys of the worker.
// It leaves out idle ones without open answers, so only a worker with ports pays for their number.
func (m *Machine) noteChangeOfWorker(w *state.Worker) {
	s := m.st
	if !s.HasBindings(w.ID) {
		return
	}
	old := s.MustWorker(w.ID)
	mayBeOutdated := old.Process != w.Process && s.Has(feature.WorkerClasses) // see hasOutdatedProcess
	shortensWaits := old.DrainBy != w.DrainBy && (w.HasPorts() || s.CountInPhase(w.ID, state.BindingStuck, "") > 0)
	if keyHostOf(old) == keyHostOf(w) && !mayBeOutdated && !shortensWaits {
		return
	}
	quiet := slices.DeleteFunc(openKeysWithTraffic(s.View, old), func(b *state.Binding) bool { return b.Phase != state.BindingIdle })
	for i, b := range slices.AppendSeq(quiet, s.BindingsOn(w.ID, state.BindingBusy)) {
		if i < maxKeysPerStep {
			m.noteKey(b.ID)
		} else {
			m.settleInNextEntry(b)
		}
	}
	m.noteWorkerOfKeys(w.ID)
}

// settleInNextEntry sets the timer of a binding so that it fires in the next log entry, which has a later time.
func (m *Machine) settleInNextEntry(b *state.Binding) {
	later := *b
	later.WakeAt = m.st.Now().Add(1)
	m.st.SetBinding(&later)
}

// settleKeys settles the keys and workers that the command has noted.
func (m *Machine) settleKeys() {
	emptied := m.keysToSettle[:0] // the next command reuses the memory
	for len(m.keysToSettle) > 0 {
		id := m.keysToSettle[0]
		m.keysToSettle = m.keysToSettle[1:]
		m.settleKey(id)
	}
	workers := m.workersToSettle
	m.keysToSettle, m.keysWithAwaitedRuns, m.workersToSettle, m.keyWithoutInstance = emptied, nil, nil, ""
	for _, id := range workers {
		m.freeDueKeys(id)
		m.endLeaseIfDrained(id)
	}
}

// keyHost describes what a worker does with its sticky keys.
type keyHost struct {
	// isLost is true if the worker has no lease, or has drained. If isGone is true too, it won't return with its keys.
	isLost, isGone bool
	// handsOver is true if the worker drains and frees its keys. restarts is true if it drains and keeps them.
	handsOver, restarts bool
	// keepsKeys is true if handsOver doesn't apply to all spaces yet; see keyHostFor.
	keepsKeys bool
}

// keyHostOf describes a worker, which is nil if it was deleted.
func keyHostOf(w *state.Worker) (h keyHost) {
	if w == nil {
		return keyHost{isLost: true, isGone: true}
	}
	if w.Mode == state.ModeDraining {
		h.restarts = w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_KEEP && w.Identity != ""
		// A worker that has unsubscribed gets no more tasks, so it can't run free runs.
		h.handsOver = !h.restarts && w.DrainKeys != limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE && !w.HasUnsubscribed()
		h.keepsKeys = w.KeepsKeys
	}
	h.isLost = w.Lease.State == state.LeaseLost || w.Drained
	hasDrainedForGood := w.Drained && !h.restarts
	hasStoppedForGood := w.HasUnsubscribed() && w.Identity == "" // without an identity, its next process is another worker
	h.isGone = h.isLost && (w.IsSuperseded() || h.handsOver || hasDrainedForGood || hasStoppedForGood)
	return h
}

// hostOfBinding describes the worker of a binding.
func hostOfBinding(s state.View, b *state.Binding) keyHost {
	w, _ := s.Worker(b.Worker)
	return keyHostFor(w, b.ID.Space())
}

// admitsRuns reports whether new runs of an open key are pinned to the worker, and not deferred.
func (h keyHost) admitsRuns() bool { return !h.isGone && !h.handsOver && !h.restarts }

// settleKey takes all steps that are due for a key.
func (m *Machine) settleKey(id state.KeyID) {
	s := m.st
	stored, isBound := s.Binding(id)
	if !isBound {
		if isAwaited := s.ReindexAwaited(id); !isAwaited {
			m.admitDeferredRuns(id, nil)
			m.directRunsToDisk(id)
		}
		m.dropUselessAmount(id)
		return
	}
	b := *stored
	w, _ := s.Worker(b.Worker)
	host := keyHostFor(w, id.Space())
	if host.isLost || host.handsOver || host.restarts || b.End != 0 {
		m.noteWorkerOfKeys(b.Worker)
	}
	if host.isLost && m.deleteBindingIfLost(&b, w, host) {
		return
	}
	if hasOutdatedProcess(s.View, &b, w) || hasLeftDisk(s.View, &b, w) {
		m.deleteLostBinding(&b)
		return
	}
	options := m.keyOptions.Of(w, id.Space())
	dropEndedTraffic(s.View, &b, host)
	if s.Now() >= b.AwaitsCallUntil || b.End != 0 {
		b.AwaitsCallUntil = 0
	}
	m.openOrClose(&b, options, host)
	followLeaving(s.View, &b, w, host)
	if (b.End != 0 || host.restarts) && !s.AdmitsRunsInGrace(&b) {
		closed := new(b) // these rare steps would otherwise move b to the heap in each call
		m.deferAbandonedCalls(id)
		m.admitAwaitedRuns(closed)
		m.deferReadyRuns(closed)
	} else {
		m.admitDeferredRuns(id, &b)
	}
	switch {
	case b.End == 0:
		m.updateOpenBinding(&b, w, options)
	case host.isLost:
		m.deleteLostBinding(&b)
		return
	case !m.continueClosing(&b, options):
		return
	}
	wakeForTraffic(s.View, &b)
	// The steps above may have ended a run that releases the key. Then the key is noted again.
	current, _ := s.Binding(id)
	if current.End != stored.End {
		b.End = current.End
	}
	b.IsRetired = current.IsRetired
	if b != *current {
		s.SetBinding(new(b))
	}
}

// openOrClose decides whether a binding, which the caller owns, is open or closing.
func (m *Machine) openOrClose(b *state.Binding, options definition.KeyOptions, host keyHost) {
	s := m.st
	if b.End != 0 && s.IsInUse(b) && reopensForRuns(b, host) && canWithdrawFreeRun(s.View, b) {
		if b.FreeRun != "" {
			m.cancelFreeRun(b, cause.Because(cause.KeyStillUsed, b.ID.Name()))
		}
		b.End, b.FreeRun = 0, ""
	}
	isTooOld := options.Age > 0 && s.Now() >= b.Since.Add(options.Age)
	isPastIdleTime := b.IsPastIdleTime(options, s.Now())
	switch {
	case b.End != 0:
	case host.isLost: // the worker may return, and can then run the free run
	case host.handsOver:
		// An idle key whose timer has fired early waits for its turn; see nextDueKey.
		if b.Phase != state.BindingIdle || isTooOld || isPastIdleTime || s.KeyHasRuns(b.ID) || b.Traffic != nil {
			b.End = state.KeyDrained
		}
	case isTooOld:
		b.End = state.KeyAged
	case isPastIdleTime && !s.IsInUse(b):
		b.End = state.KeyIdle
	}
}

// reopensForRuns reports whether a binding is open, or closes for a reason that a new run undoes.
func reopensForRuns(b *state.Binding, host keyHost) bool {
	return (b.End == 0 || b.End == state.KeyIdle || b.End == state.KeyEvicted) && !host.handsOver
}

// updateOpenBinding sets the phase and the timer of an open binding, which the caller owns.
func (m *Machine) updateOpenBinding(b *state.Binding, w *state.Worker, options definition.KeyOptions) {
	s, earlier := m.st, b.WakeAt
	if s.IsInUse(b) {
		b.Phase, b.IdleSince, b.WakeAt = state.BindingBusy, 0, b.AwaitsCallUntil
	} else {
		if b.Phase != state.BindingIdle {
			b.Phase, b.IdleSince, b.LastUse = state.BindingIdle, s.Now(), s.Seq()
		}
		b.WakeAt = b.IdleSince.Add(b.IdleTime(options))
	}
	if tooOldAt := b.Since.Add(options.Age); options.Age > 0 && (b.WakeAt == 0 || tooOldAt < b.WakeAt) {
		b.WakeAt = tooOldAt
	}
	// A deadline in the future stays while the worker is lost, because its return doesn't settle idle keys.
	if lostAt := w.Lease.Since.Add(b.IdleTime(options)); keyHostOf(w).isLost && (b.WakeAt <= s.Now() || lostAt < b.WakeAt) {
		b.WakeAt = lostAt
	}
	// A timer that fires too early only sets the next one. That is cheaper than moving it twice for each run.
	if earlier > s.Now() && (b.WakeAt == 0 || earlier < b.WakeAt) {
		b.WakeAt = earlier
	}
}

// useKey is called when a task run of the run r is assigned. It binds the key unless it is bound, and gives t, which the
// caller owns, the fence and the state. It returns true if the caller must pin the other runs of the key.
func (m *Machine) useKey(r *state.Run, t *state.TaskRun, w *state.Worker) (hasBound bool) {
	s, id := m.st, r.Sticky.ID
	if r.Sticky.Stage != state.KeyStaying {
		m.setKeyStage(r.ID, state.KeyStaying)
		m.noteKey(id)
	}
	b := state.Binding{ID: id, Worker: w.ID, Phase: state.BindingBusy, Since: s.Now()}
	stored, isBound := s.Binding(id)
	if isBound {
		b = *stored
	} else {
		b.Amount = m.takeAmount(id, w)
	}
	t.KeyState, t.Fence, t.Commits = state.KeyAway, 0, mustCommit(s.View, r, w)
	if b.Worker == w.ID {
		if b.Era != s.Era() || b.Process != w.Process {
			b.Warm, b.IsClaimed = s.IsWarm(&b), b.IsClaimed && b.Process == w.Process
			b.Fence, b.Era, b.Process = s.NextFence(), s.Era(), w.Process
			b.HasNewFence = s.Has(feature.NewInstances)
			b.Interrupted, b.SeemsBlocked, b.FolderHolder = "", false, ""
			b.IsLoaded, b.LateLoadSince = false, 0
		}
		t.HasNewFence = b.HasNewFence
		if t.KeyState, t.Fence, b.TTL = state.KeyCold, b.Fence, r.Sticky.TTL; b.Warm {
			t.KeyState = state.KeyWarm
		}
		if !isBound || b != *stored {
			s.SetBinding(new(b))
		}
	}
	m.countKeyAssignment(id, t.KeyState)
	return !isBound
}

// renewFence gives a key a higher fence on the same worker. The result has the key's current fence, so a repetition gets the
// same answer.
func (m *Machine) renewFence(c *limpetv1.RenewFence) (Result, *Refusal) {
	s := m.st
	t, refusal := m.findHeldTask(c.GetTenantId(), c.GetTaskRunId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	var b *state.Binding
	if r := s.MustRun(t.Run); r.UsesKey() && t.Fence != 0 {
		b, _ = s.Binding(r.Sticky.ID)
	}
	switch {
	case b == nil || b.Worker != t.Worker:
		return Result{}, refuse(CodeConflict, "task_run_id", string(t.ID), cause.TaskWithoutFence)
	case c.GetFence() <= 0 || c.GetFence() > b.Fence:
		return Result{}, refuse(CodeInvalid, "fence", itoa(c.GetFence()), cause.FenceUnknown, itoa(b.Fence))
	case c.GetFence() < b.Fence:
		return Result{IDs: []string{itoa(b.Fence)}, Ignored: true}, nil
	}
	renewed := *b
	renewed.Fence, renewed.HasNewFence = s.NextFence(), true
	s.SetBinding(&renewed)
	// A shared call can ask while another call is on its way to the worker, and that call's commit needs the new fence.
	for _, r := range slices.Collect(s.KeyRuns(b.ID, state.KeyStaying)) {
		isCall := s.MustVersion(r.Version).IsMethod() && s.MustVersion(t.Version).IsMethod()
		needsFence := func(x *state.TaskRun) bool { return x.ID == t.ID || (isCall && x.Status.Held()) }
		for _, held := range taskRunsWhere(s.View, r, needsFence) {
			task := *held
			task.Fence, task.HasNewFence = renewed.Fence, true
			s.SetTaskRun(&task)
		}
	}
	return Result{IDs: []string{itoa(renewed.Fence)}}, nil
}

// pinReadyRuns pins the runs of a key that has just been bound, the oldest first.
func (m *Machine) pinReadyRuns(id state.KeyID, worker state.WorkerID) {
	for _, r := range slices.Collect(m.st.KeyRuns(id, state.KeyReady)) {
		m.setDiskWait(r, nil)
		m.pinRun(newPin(m.st.View, r, worker, state.PinKey))
	}
}

// markKeyWarm is called when a task run with a fence has completed.
func (m *Machine) markKeyWarm(t *state.TaskRun) {
	s := m.st
	r := s.MustRun(t.Run)
	b, isBound := s.Binding(r.Sticky.ID)
	if !isBound || b.Fence != t.Fence {
		return
	}
	m.forgetFailedLoad(b)
	if staysNew := b.HasNewFence && s.IsSharedCall(r); !b.Warm || b.HasNewFence != staysNew {
		warm := *b
		warm.Warm, warm.HasNewFence = true, staysNew
		s.SetBinding(&warm)
	}
}

// leaveKey is called when a run that uses or frees a key has ended.
func (m *Machine) leaveKey(r *state.Run) {
	if b, isBound := m.st.Binding(r.Sticky.ID); isBound {
		m.beginProtection(b, r)
		if r.Sticky.Release {
			m.releaseIfBound(b.ID)
		}
		m.awaitFirstRequest(r)
	}
	m.leaveStoredKey(r)
	m.noteKey(r.Sticky.ID)
}

// deleteBinding deletes the binding of a key that has no Ready or Staying runs. Its deferred runs then start like first runs.
func (m *Machine) deleteBinding(b *state.Binding, hasFreeFailed bool) {
	m.removeBinding(b)
	if b.IsDisplaced {
		m.sendCallsToBack(b.ID)
	}
	if w, ok := m.st.Worker(b.Worker); ok && hasFreeFailed && w.Mode == state.ModeDraining {
		counted := *w
		counted.UnsavedKeys++
		m.st.SetWorker(&counted)
	}
	m.addKeyNews(News{Kind: KeyFreed, Key: b.ID, Worker: b.Worker, KeyEnd: b.ReportedEnd(), FreeFailed: hasFreeFailed})
}

// removeBinding is the part of deleteBinding that also applies to a key that never had an instance.
func (m *Machine) removeBinding(b *state.Binding) {
	m.st.DeleteBinding(b.ID)
	m.moveToUnboundBacklog(b.ID)
	m.keepAmount(b)
	m.addEffect(WorkerChanged, string(b.Worker))
	m.noteKey(b.ID)
}

// checkKey returns an objection if the first assignment of a run would bind a key to a worker that lacks its disk, is
// outdated, or has no room for it.
func (c candidate) checkKey() objection {
	if !c.run.UsesKey() {
		return objection{}
	}
	switch space := c.run.Sticky.ID.Space(); {
	case !c.run.SuitsDisk(c.worker):
		return objection{cause.WorkerLacksDisk, c.run.NeededDisk()}
	case c.view.IsOutdatedFor(c.worker, c.run.Sticky.ID):
		return objection{cause.WorkerOutdated, space}
	}
	return checkRoom(c.view, c.worker, c.run.Sticky.ID)
}

// deferralReason returns why the key of a run defers it.
func deferralReason(v state.View, id state.KeyID) cause.Reason {
	if b, isBound := v.Binding(id); isBound {
		w, known := v.Worker(b.Worker)
		switch {
		case known && b.Phase == state.BindingStuck:
			return cause.Because(cause.KeyStuck, id.Name(), truncate(w.Name, maxQuotedValue), string(w.ID))
		case known && b.End != 0:
			return cause.Because(cause.KeyClosing, id.Name(), truncate(w.Name, maxQuotedValue), string(w.ID), b.ReportedEnd().String())
		case keyHostOf(w).restarts:
			return cause.Because(cause.KeyWorkerAway, id.Name(), truncate(w.Name, maxQuotedValue), string(w.ID))
		}
	}
	if v.MayBeParked(id) {
		return cause.Because(cause.KeyOnDisk, id.Name())
	}
	return cause.Because(cause.KeyLineFull, id.Name(), itoa(maxReadyRuns))
}
