package fsm

import (
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file holds and admits the runs of a sticky key that have not started. sticky_key.go has the overview.
//
// While a key is closing or its worker restarts, these runs are held. A run stays with the binding instead, as if it had
// started, if holding it could block something for ever:
//
//   - A started run of the same key waits for it.
//   - A run waits for it that delays another closing key or a restart; see mayCloseCycle.
//   - It has kept its place at a limit through the loss of a worker, and a started run may need this place for a child.
//   - Only the draining worker may be able to run it, because a deploy has removed one of its tasks.
//
// In all cases but the first, the older runs of the key stay too, so that the order is kept.

// maxKeyAncestors limits how many ancestors of a run are checked for their keys and workers.
const maxKeyAncestors = 16

// joinKey sets the stage of a new or replayed run, which the caller owns and must store. It returns the worker to which
// the caller must then pin the run, or an empty ID.
func (m *Machine) joinKey(r *state.Run) state.WorkerID {
	s, id := m.st, r.Sticky.ID
	m.noteKey(id)
	mustWait := s.OldestKeyRun(id, state.KeyHeld) != nil || s.CountKeyRuns(id, state.KeyReady) >= maxReadyRuns
	var worker state.WorkerID
	b, isBound := s.Binding(id)
	if isBound {
		worker, mustWait = b.Worker, mustWait || b.End != 0 || !hostOfBinding(s.View, b).admitsRuns()
	}
	stage := state.KeyReady
	switch {
	case !mustWait:
	case hasStartedAncestor(s.View, r):
		stage = state.KeyStarted
	default:
		stage, worker = state.KeyHeld, ""
		if isBound && mayCloseCycle(s.View, r, b) && !slices.Contains(m.keysWithAwaitedRuns, id) {
			m.keysWithAwaitedRuns = append(m.keysWithAwaitedRuns, id)
		}
	}
	r.Sticky = keyInStage(r, stage)
	return worker
}

// keyInStage returns a copy of the key of a run, with another stage.
func keyInStage(r *state.Run, stage state.KeyStage) *state.RunKey {
	key := *r.Sticky
	key.Stage = stage
	return &key
}

// setKeyStage stores a run with another stage, and returns it.
func (m *Machine) setKeyStage(id state.RunID, stage state.KeyStage) *state.Run {
	next := *m.st.MustRun(id)
	next.Sticky = keyInStage(&next, stage)
	m.st.SetRun(&next)
	return &next
}

// isHeldByKey reports whether the task runs of a run must not get a worker because of its key.
func isHeldByKey(r *state.Run) bool { return r.Sticky != nil && r.Sticky.Stage == state.KeyHeld }

// waitingAncestors iterates over the unfinished task runs that may wait for the run r, and their runs, the parent first.
func waitingAncestors(s state.View, r *state.Run) iter.Seq2[*state.TaskRun, *state.Run] {
	return func(yield func(*state.TaskRun, *state.Run) bool) {
		child := r
		for range maxKeyAncestors {
			parent, ok := s.TaskRun(child.ParentTaskRun)
			if !ok || parent.Status.Final() || parent.Tenant != r.Sticky.ID.Tenant() {
				return
			}
			if child = s.MustRun(parent.Run); !yield(parent, child) {
				return
			}
		}
	}
}

// hasStartedAncestor reports whether a started run of the same key may wait for the run r. Then r must not wait for it.
func hasStartedAncestor(s state.View, r *state.Run) bool {
	for _, above := range waitingAncestors(s, r) {
		if above.Sticky != nil && above.Sticky.ID == r.Sticky.ID && above.Sticky.Stage == state.KeyStarted {
			return true
		}
	}
	return false
}

// mayCloseCycle reports whether the run r might wait for itself if its key, which has the binding b, held it. Such a key
// waits for its started runs, or for the tasks of its restarting worker. These can wait for children with other keys. So
// a cycle needs an ancestor of r for which a closing key or a restart waits.
func mayCloseCycle(s state.View, r *state.Run, b *state.Binding) bool {
	host := hostOfBinding(s, b)
	waitsForRuns := host.restarts
	if b.End != 0 || host.handsOver {
		waitsForRuns = s.OldestKeyRun(b.ID, state.KeyStarted) != nil
	}
	if !waitsForRuns || host.isLost {
		return false
	}
	for parent, above := range waitingAncestors(s, r) {
		if w, known := s.Worker(parent.Worker); known && keyHostOf(w).restarts {
			return true
		}
		if above.UsesKey() && above.Sticky.Stage == state.KeyStarted {
			// Between the loss of a binding and the end of the command, a started run has none.
			if other, isBound := s.Binding(above.Sticky.ID); isBound && (other.End != 0 || !hostOfBinding(s, other).admitsRuns()) {
				return true
			}
		}
	}
	return false
}

// mustStayWithKey reports whether a Ready run must stay with the binding b, together with the older runs of its key.
func mustStayWithKey(s state.View, r *state.Run, b *state.Binding) bool {
	if c, ok := s.Claim(limitstate.RunClaim(r.ID)); ok && c.Stage == limitstate.Holding && r.Unpinned > 0 && s.OldestKeyRun(b.ID, state.KeyStarted) != nil {
		return true
	}
	return mayCloseCycle(s, r, b) || b.End == state.KeyDrained && hasRemovedTask(s, s.MustVersion(r.Version))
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

// holdReadyRuns holds the runs of a key that have not started, unless they must stay with its binding b.
func (m *Machine) holdReadyRuns(b *state.Binding, w *state.Worker) {
	s := m.st
	// A new run that must stay has joined the held ones, because the older runs must come first.
	if i := slices.Index(m.keysWithAwaitedRuns, b.ID); i >= 0 {
		m.keysWithAwaitedRuns = slices.Delete(m.keysWithAwaitedRuns, i, i+1)
		if s.CountKeyRuns(b.ID, state.KeyHeld) <= maxReadyRuns && b.FreeRun == "" {
			m.admitHeldRuns(b.ID, b)
		}
	}
	canStay := func(r *state.Run) bool {
		return s.PauseOf(s.MustTaskRun(r.Tasks[0])) == nil && len(runObjections(s.View, w, s.MustVersion(r.Version), r, 1)) == 0
	}
	ready := slices.Collect(s.KeyRuns(b.ID, state.KeyReady))
	last := len(ready) - 1
	for last >= 0 && (!mustStayWithKey(s.View, ready[last], b) || !canStay(ready[last])) {
		last--
	}
	for i, r := range ready {
		if hasStartedAncestor(s.View, r) || i <= last && canStay(r) {
			m.setKeyStage(r.ID, state.KeyStarted)
		} else {
			m.holdRun(r.ID)
		}
	}
}

// admitHeldRuns lets the oldest held runs of a key look for a worker. b is the binding of the key, or nil.
func (m *Machine) admitHeldRuns(id state.KeyID, b *state.Binding) {
	s := m.st
	if s.OldestKeyRun(id, state.KeyHeld) == nil {
		return
	}
	for range maxReadyRuns - s.CountKeyRuns(id, state.KeyReady) {
		r := s.OldestKeyRun(id, state.KeyHeld)
		if r == nil {
			return
		}
		m.admitRun(r.ID, b)
	}
}
