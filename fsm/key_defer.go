package fsm

import (
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file defers and admits the runs of a sticky key that have not started. key_binding.go has the overview.
//
// While a key is closing or its worker restarts, these runs are deferred. A run stays with the binding instead, as if it had
// started, if deferring it could block something for ever:
//
//   - A staying run of the same key waits for it. A method never waits for a call of its own key.
//   - A run waits for it that delays another closing key, a restart or a drain; see mayCloseCycle.
//   - It has kept its place at a limit through the loss of a worker, and a started run may need this place for a child.
//   - Only this worker may be able to run it, because a deploy has removed one of its tasks. The older runs of the key
//     stay too, so that the order is kept.
//
// class_shared_call.go has one more case. Children don't take older runs along. These could call other closing keys, and keep them
// open without end. A key with ports defers its runs only after its open requests; see class_port.go.

// maxKeyAncestors limits how many ancestors of a run are checked for their keys and workers. It is part of the log's
// meaning, so a change needs a new level.
const maxKeyAncestors = 16

// joinKey sets the stage of a new or replayed run, which the caller owns and must store. It returns the worker to which
// the caller must then pin the run, or an empty ID.
func (m *Machine) joinKey(r *state.Run) state.WorkerID {
	s, id := m.st, r.Sticky.ID
	m.noteKey(id)
	mustWait := false
	if s.KeyHasRuns(id) {
		m.shareKey(id)
		mustWait = s.OldestKeyRun(id, state.KeyDeferred) != nil || s.CountKeyRuns(id, state.KeyReady) >= maxReadyRuns
	}
	var worker state.WorkerID
	b, isBound := s.Binding(id)
	if isBound {
		worker, mustWait = b.Worker, mustWait || defersRuns(s.View, b)
	} else if s.MayBeParked(id) {
		mustWait = true
	}
	stage := state.KeyReady
	switch {
	case !mustWait:
	case hasStayingAncestor(s.View, r), isBound && skipsLine(s.View, r, b):
		stage = state.KeyStaying
	case isBound && mayCloseCycle(s.View, r, b) && canStay(s.View, r, b):
		// The parent may have sent runs that were deferred before its own key began to close. They must stay first.
		if !slices.Contains(m.keysWithAwaitedRuns, id) {
			m.keysWithAwaitedRuns = append(m.keysWithAwaitedRuns, id)
		}
		if stage = state.KeyStaying; b.FreeRun != "" { // the end of the command withdraws the free run, and admits r
			stage, worker = state.KeyDeferred, ""
		}
	default:
		stage, worker = state.KeyDeferred, ""
	}
	r.Sticky = keyInStage(r, stage)
	return worker
}

// defersRuns reports whether new runs of a key must wait, because it leaves its worker and has no open requests.
func defersRuns(s state.View, b *state.Binding) bool {
	return isLeaving(b, hostOfBinding(s, b)) && !s.AdmitsRunsInGrace(b)
}

// keyInStage returns a copy of the key of a run, with another stage. Only directRunsToDisk gives it a wait for a disk.
func keyInStage(r *state.Run, stage state.KeyStage) *state.RunKey {
	key := *r.Sticky
	key.Stage, key.Disk = stage, nil
	return &key
}

// setKeyStage stores a run with another stage, and returns it.
func (m *Machine) setKeyStage(id state.RunID, stage state.KeyStage) *state.Run {
	next := *m.st.MustRun(id)
	next.Sticky = keyInStage(&next, stage)
	m.st.SetRun(&next)
	return &next
}

// mustYieldTurn reports whether t is a call that must not hold its key between two attempts, because no timeout ends its wait.
func mustYieldTurn(s state.View, t *state.TaskRun) bool {
	return s.Has(feature.YieldedTurns) && s.IsCall(t) && (s.MustRun(t.Run).IsTimerCall() || s.PauseOf(t) != nil || t.IsHeldInDoubt())
}

// isDeferred reports whether the task runs of a run must not get a worker because of its key.
func isDeferred(r *state.Run) bool { return r.Sticky != nil && r.Sticky.Stage == state.KeyDeferred }

// waitingAncestors iterates over the unfinished task runs that may wait for the run r, and their runs, the parent first.
func waitingAncestors(s state.View, r *state.Run) iter.Seq2[*state.TaskRun, *state.Run] {
	return func(yield func(*state.TaskRun, *state.Run) bool) {
		for t, above := range taskRunAndAncestors(s, r.ParentTaskRun, r.Sticky.ID.Tenant()) {
			if s.CannotWaitFor(t, r) || !yield(t, above) {
				return
			}
		}
	}
}

// taskRunAndAncestors iterates over a task run and its ancestors, and their runs, while they are unfinished and belong to
// the tenant.
func taskRunAndAncestors(s state.View, first state.TaskRunID, tenant state.TenantID) iter.Seq2[*state.TaskRun, *state.Run] {
	return func(yield func(*state.TaskRun, *state.Run) bool) {
		id := first
		for range maxKeyAncestors {
			t, ok := s.TaskRun(id)
			if !ok || t.Status.Final() || t.Tenant != tenant {
				return
			}
			r := s.MustRun(t.Run)
			if !yield(t, r) {
				return
			}
			id = r.ParentTaskRun
		}
	}
}

// hasStayingAncestor reports whether a staying run of the same key may wait for the run r. Then r must not wait for it.
func hasStayingAncestor(s state.View, r *state.Run) bool {
	for _, above := range waitingAncestors(s, r) {
		if above.Sticky != nil && above.Sticky.ID == r.Sticky.ID && above.Sticky.Stage == state.KeyStaying {
			return true
		}
	}
	return false
}

// mayCloseCycle reports whether the run r might wait for itself if its key, which has the binding b, deferred it. Such a key
// waits for its staying runs, for the tasks of its restarting worker, or for other free runs. These can wait for children
// with other keys. So a cycle needs an ancestor of r for which a closing key or a restart waits. The result is false if r
// can't stay, because the state may be gone.
func mayCloseCycle(s state.View, r *state.Run, b *state.Binding) bool {
	host := hostOfBinding(s, b)
	if r.ParentTaskRun == "" || host.isLost || !canWithdrawFreeRun(s, b) {
		return false
	}
	waitsForRestart := host.restarts && reopensForRuns(b, host)
	waitsForRuns := waitsForRestart || s.OldestKeyRun(b.ID, state.KeyStaying) != nil
	for parent, above := range waitingAncestors(s, r) {
		if mayWaitForFreeRun := above.FreesKey() && b.FreeRun == ""; mayWaitForFreeRun {
			return true
		}
		if waitsForRuns && delaysKeyOrDrain(s, parent, above) {
			return true
		}
	}
	return false
}

// delaysKeyOrDrain reports whether a closing key, a restart or a drain waits for the task run t of the run r.
func delaysKeyOrDrain(s state.View, t *state.TaskRun, r *state.Run) bool {
	w, known := s.Worker(t.Worker)
	if delaysRestart := known && keyHostOf(w).restarts; delaysRestart || r.FreesKey() {
		return true
	}
	if s.Has(feature.ChildrenInDrain) && isOnDrainingWorker(s, t) {
		return true
	}
	if r.Sticky == nil || r.Sticky.Stage != state.KeyStaying {
		return false
	}
	b, isBound := s.Binding(r.Sticky.ID)
	return isBound && isLeaving(b, hostOfBinding(s, b))
}

// canStay reports whether the worker of a binding can run all tasks of a run.
func canStay(s state.View, r *state.Run, b *state.Binding) bool {
	return len(runObjections(s, s.MustWorker(b.Worker), s.MustVersion(r.Version), r, 1)) == 0
}

// keepsPlaceFromLostWorker reports whether a run that has followed its key from a lost worker still has its place at a limit.
func keepsPlaceFromLostWorker(s state.View, r *state.Run) bool {
	c, ok := s.ClaimOfRun(r)
	return ok && c.Stage == limitstate.Holding && r.Unpinned > 0
}

// hasRemovedTask reports whether a version has a task that the latest version of its workflow lacks.
func hasRemovedTask(s state.View, v *state.Version) bool {
	flow, ok := s.WorkflowByID(v.Workflow)
	if !ok || flow.Latest == v.ID {
		return false
	}
	actions := map[string]bool{} // never iterated, because the order of a map is random
	for _, t := range s.MustVersion(flow.Latest).Tasks {
		actions[t.Action] = true
	}
	return slices.ContainsFunc(v.Tasks, func(t definition.Task) bool { return !actions[t.Action] })
}

// deferReadyRuns defers the runs of a key that have not started, unless they must stay with its binding b.
func (m *Machine) deferReadyRuns(b *state.Binding) {
	s := m.st
	ready := slices.Collect(s.KeyRuns(b.ID, state.KeyReady))
	// A paused run would keep the key open until the end of the pause.
	canFinish := func(r *state.Run) bool { return canStay(s.View, r, b) && s.PauseOf(s.MustTaskRun(r.Tasks[0])) == nil }
	lastOutdated := -1 // the newest run that no newer code can run
	for i, r := range slices.Backward(ready) {
		isWorkerUsable := b.End != state.KeyMoved && !hostOfBinding(s.View, b).isLost
		if isWorkerUsable && hasRemovedTask(s.View, s.MustVersion(r.Version)) && canFinish(r) {
			lastOutdated = i
			break
		}
	}
	hasStayingRuns := s.OldestKeyRun(b.ID, state.KeyStaying) != nil
	for i, r := range ready {
		needsThisWorker := i <= lastOutdated && canFinish(r)
		if needsThisWorker || skipsLine(s.View, r, b) || mayBlockIfDeferred(s.View, r, b, hasStayingRuns) {
			m.setKeyStage(r.ID, state.KeyStaying)
		} else {
			m.deferRun(r.ID)
		}
	}
}

// mayBlockIfDeferred reports whether something that the binding b waits for may wait for the ready run r. These are the first
// three cases at the top of this file.
func mayBlockIfDeferred(s state.View, r *state.Run, b *state.Binding, hasStayingRuns bool) bool {
	if hasStayingAncestor(s, r) {
		return true
	}
	mayHaveNeededPlace := hasStayingRuns && keepsPlaceFromLostWorker(s, r)
	return (mayHaveNeededPlace || mayCloseCycle(s, r, b)) && canStay(s, r, b)
}

// noteKeysOfAbandonedCalls is called when a task run has ended. It notes the keys for deferAbandonedCalls.
func (m *Machine) noteKeysOfAbandonedCalls(parent state.TaskRunID) {
	s := m.st
	if s.CountBindings() == 0 || !s.Has(feature.OwnCallsInOrder) {
		return
	}
	for r := s.NextChildRun(parent, ""); r != nil; r = s.NextChildRun(parent, r.ID) {
		if r.UsesKey() && r.Sticky.Stage == state.KeyStaying && !r.Status.Final() && !wasAssigned(s.View, r) {
			m.noteKey(r.Sticky.ID)
		}
	}
}

// deferAbandonedCalls defers the next calls that stay with a closing key only for a parent that has ended since. Otherwise,
// they would start before older calls, although nobody waits for them.
func (m *Machine) deferAbandonedCalls(id state.KeyID) {
	s := m.st
	if !s.Has(feature.OwnCallsInOrder) {
		return
	}
	var abandoned []state.RunID
	for r := range s.KeyRuns(id, state.KeyStaying) {
		if s.IsSharedCall(r) { // it has no place in the order
			continue
		}
		parent, ok := s.TaskRun(r.ParentTaskRun)
		hasEndedParent := r.ParentTaskRun != "" && (!ok || parent.Status.Final())
		if !hasEndedParent || !s.MustVersion(r.Version).IsMethod() || wasAssigned(s.View, r) {
			break
		}
		abandoned = append(abandoned, r.ID)
	}
	for _, run := range abandoned {
		m.deferRun(run)
	}
}

// admitAwaitedRuns checks the oldest deferred runs of a key again, if joinKey has asked for it. A run stays with the binding b
// if mayCloseCycle has become true for it.
func (m *Machine) admitAwaitedRuns(b *state.Binding) {
	s, i := m.st, slices.Index(m.keysWithAwaitedRuns, b.ID)
	if i < 0 {
		return
	}
	m.keysWithAwaitedRuns = slices.Delete(m.keysWithAwaitedRuns, i, i+1)
	var awaited []state.RunID
	examined := 0
	for r := range s.KeyRuns(b.ID, state.KeyDeferred) {
		if mayCloseCycle(s.View, r, b) && canStay(s.View, r, b) {
			awaited = append(awaited, r.ID)
		}
		if examined++; examined == maxReadyRuns {
			break
		}
	}
	for _, id := range awaited {
		// A limit can cancel a run when it admits another one.
		if !s.MustRun(id).Status.Final() {
			m.admitRun(id, b)
			m.setKeyStage(id, state.KeyStaying)
		}
	}
}

// admitDeferredRuns lets the oldest deferred runs of a key look for a worker. b is the binding of the key, or nil.
func (m *Machine) admitDeferredRuns(id state.KeyID, b *state.Binding) {
	s := m.st
	if s.OldestKeyRun(id, state.KeyDeferred) == nil {
		return
	}
	for range maxReadyRuns - s.CountKeyRuns(id, state.KeyReady) {
		r := s.OldestKeyRun(id, state.KeyDeferred)
		if r == nil {
			return
		}
		m.admitRun(r.ID, b)
	}
}
