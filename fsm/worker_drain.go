package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// setWorkerMode pauses, drains or resumes a worker. If a drain is requested twice, the earlier deadline applies.
func (m *Machine) setWorkerMode(c *limpetv1.SetWorkerMode) (Result, *Refusal) {
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	mode := state.Mode(c.GetMode())
	switch {
	case c.GetMode() < 0 || c.GetMode() > limpetv1.WorkerMode(state.ModeDraining):
		return Result{}, refuse(CodeInvalid, "mode", itoa(c.GetMode()), cause.ModeUnknown)
	case c.GetDeadline() < 0:
		return Result{}, refuse(CodeInvalid, "deadline", time.Duration(c.GetDeadline()).String(), cause.NegativeDeadline)
	case m.st.Has(feature.StickyKeys) && (c.GetKeys() < 0 || c.GetKeys() > limpetv1.DrainKeys_DRAIN_KEYS_KEEP):
		return Result{}, refuse(CodeInvalid, "keys", itoa(c.GetKeys()), cause.DrainKeysUnknown)
	}
	if refusal := CheckProcess(w, newCaller(c)); refusal != nil && (c.GetByWorker() || refusal.Code == CodeFenced) {
		return Result{}, refusal
	}
	if c.GetUnlessDraining() && w.Mode == state.ModeDraining && m.st.Has(feature.PauseUnlessDraining) {
		return Result{IDs: []string{string(w.ID)}, Ignored: true}, nil
	}
	if c.GetByWorker() && !w.OwnMode && mode < w.Mode {
		return Result{}, refuse(CodeConflict, "mode", mode.String(), cause.OperatorSetMode, w.Mode.String())
	}
	changesMode := mode != w.Mode
	next := *w
	next.Mode = mode
	if changesMode {
		next.DrainBy, next.Drained, next.DrainKeys, next.UnsavedKeys = 0, false, 0, 0
		next.KeepsKeys, next.HandOverAt = mode == state.ModeDraining && w.HasClassUntilIdle(), 0
	}
	if changesMode && mode == state.ModeDraining && m.st.Has(feature.ChildrenInDrain) {
		next.DrainSince = m.st.Now()
	}
	// A worker doesn't change what the drain of an operator does with its keys.
	decidesKeys := changesMode || w.OwnMode || !c.GetByWorker()
	// A second drain often only adds a deadline, or waits for the end. It must not free state that can't be saved.
	if next.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE && c.GetKeys() == limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER {
		decidesKeys = false
	}
	// A process that stops can't serve its keys any longer, so only a hand-over saves them.
	if c.GetStopping() && c.GetByWorker() {
		decidesKeys = true
	}
	if mode == state.ModeDraining && decidesKeys && !next.Drained && m.st.Has(feature.StickyKeys) {
		next.DrainKeys = c.GetKeys()
	}
	// If an operator has paused or drained the worker, and the worker then asks for the same mode, the mode still
	// counts as set by the operator. Such a mode doesn't end with the process.
	next.OwnMode = c.GetByWorker() && (changesMode || w.OwnMode)
	next.Paused = next.OwnMode && isPausedByOperator(w)
	if mode == state.ModeDraining && c.GetDeadline() > 0 && !next.Drained {
		setDrainDeadline(&next, m.st.Now(), time.Duration(c.GetDeadline()))
	}
	if changesMode && !c.GetByWorker() {
		m.addAuditRecord(&state.Audit{
			Tenant: w.Tenant, Actor: c.GetActor(), Action: "worker " + mode.Verb(), Target: string(w.ID),
			From: w.Mode.String(), To: mode.String(), Reason: c.GetReason(),
		})
	}
	m.storeWorker(&next)
	m.endLeaseIfDrained(w.ID)
	return Result{IDs: []string{string(w.ID)}}, nil
}

// isPausedByOperator reports whether an operator has paused a worker, even if the worker has begun a drain since then.
func isPausedByOperator(w *state.Worker) bool {
	hasOperatorsMode := w.Mode == state.ModePaused && !w.OwnMode
	return w.Paused || hasOperatorsMode
}

// endLeaseIfDrained ends the lease of a draining worker that has no tasks left and needs no cleanup run. If the worker
// hasn't unsubscribed, the lease also stays while unfinished runs are pinned HARD to it, or it has sticky keys.
func (m *Machine) endLeaseIfDrained(id state.WorkerID) {
	w, ok := m.st.Worker(id)
	isDraining := ok && w.Mode == state.ModeDraining && !w.Drained && w.Lease.State != state.LeaseLost
	if !isDraining || m.hasPendingCleanup(id) || m.st.HoldsAny(id) {
		return
	}
	switch {
	case w.HasUnsubscribed():
		m.endLease(w, m.newLeaseEndReason(cause.Unsubscribed))
	case m.st.MustOutlastAny(id) || waitsForKeys(m.st.View, w):
	case len(m.keysToSettle) > 0 && m.st.HasBindings(id):
		m.noteWorkerOfKeys(id) // one of these keys may be about to close
	default:
		drained := *w
		drained.Drained, drained.DrainBy, drained.HandOverAt = true, 0, 0
		m.endLease(&drained, m.newLeaseEndReason(cause.Drained))
	}
}

// handleWorkerTimer is called when the drain of a worker has reached its deadline or its last hand-over, when its stream of
// steps has been closed for too long, or at the end of the time during which the scheduler avoids the worker because it has
// often lost its lease or failed loads. at is the time of the timer.
func (m *Machine) handleWorkerTimer(w *state.Worker, at state.Instant) {
	n := *w
	if w.QuietUntil == at {
		n.QuietUntil = 0
		m.st.SetWorker(&n)
		return
	}
	for _, f := range w.LoadFailures {
		if f.AvoidedUntil == at {
			m.endAvoidance(w, f.Space)
			return
		}
	}
	if w.Steps.EvictAt == at {
		m.evictAfterClosedSteps(w)
		return
	}
	if w.HandOverAt == at {
		n.KeepsKeys, n.HandOverAt = false, 0
		m.storeWorker(&n)
		return
	}
	n.DrainBy, n.Drained = 0, true
	if n.Lease.State == state.LeaseLost {
		m.noteChangeOfWorker(&n)
		m.st.SetWorker(&n)
		return
	}
	m.endLease(&n, m.newLeaseEndReason(cause.DrainDeadline))
}

// Blocker is something that a draining worker waits for. It is either a task run that the worker holds, or an
// unfinished run that is pinned to the worker but has no task there now; see [state.View.MustOutlast]. In the second
// case, Task is nil.
type Blocker struct {
	Run  *state.Run
	Task *state.TaskRun
	// EndsIn is the time until a timeout ends the task run or the run, or -1 if no timeout is certain to end it.
	EndsIn time.Duration
}

// Drain is the progress of a worker's drain.
type Drain struct {
	Drained bool
	// Deadline is the time until the drain ends in any case, or -1 if it has no deadline. ETA is the longest time that
	// the drain can still take, or -1 if it may never end.
	Deadline, ETA time.Duration
	Blockers      []Blocker
	// Keys is the number of sticky keys that must still leave the worker.
	Keys int
	// UnsavedKeys is the number of keys that have left it without the free run that it has asked for.
	UnsavedKeys int
}

// DrainOf returns the progress of a worker's drain. It lists up to limit runs and task runs that the worker
// still waits for.
func DrainOf(v state.View, w *state.Worker, limit int) Drain {
	d := Drain{Deadline: -1, UnsavedKeys: countUnsavedKeys(v, w)}
	if w.DrainBy != 0 {
		d.Deadline = max(0, w.DrainBy.Sub(v.Now()))
	}
	isLostAndUnneeded := w.Lease.State == state.LeaseLost && !v.HasPins(w.ID, definition.StrategyHard)
	if d.Drained = w.Drained || isLostAndUnneeded; d.Drained {
		return d
	}
	busy := map[state.RunID]bool{}
	add := func(b Blocker) {
		if b.EndsIn < 0 || d.ETA < 0 {
			d.ETA = -1
		} else {
			d.ETA = max(d.ETA, b.EndsIn)
		}
		if len(d.Blockers) < limit {
			d.Blockers = append(d.Blockers, b)
		}
	}
	for t := range v.Assignments(w.ID) {
		r := v.MustRun(t.Run)
		busy[t.Run] = true
		b := Blocker{Run: r, Task: t, EndsIn: -1}
		if p, ok := v.Pin(t.Run); t.Status == state.Running && (!ok || p.Strategy != definition.StrategyHard || r.Open == 1) {
			b.EndsIn = max(0, t.ExecuteBy.Sub(v.Now()))
		}
		add(b)
	}
	for p := range v.PinsOf(w.ID) {
		if r, ok := v.Run(p.Run); ok && v.MustOutlast(p) && !busy[p.Run] {
			add(Blocker{Run: r, EndsIn: -1})
		}
	}
	if waitsForKeys(v, w) {
		for _, space := range v.SpacesOn(w.ID) {
			d.Keys += space.Keys
		}
		if keyHostOf(w).restarts {
			d.Keys = countLeavingKeys(v, w.ID)
		}
		d.ETA = -1
	}
	if d.Deadline >= 0 && (d.ETA < 0 || d.ETA > d.Deadline) {
		d.ETA = d.Deadline
	}
	return d
}

// A drain waits for the tasks of its worker, and these may wait for child runs. If no other worker can take such a child,
// the drain might end only at its deadline, and the state of the parent's key would be lost. A full worker doesn't count,
// because its tasks may wait for the drain. So the draining worker accepts the child itself. The child's sticky key is bound
// there, closes at once, and leaves through its free run.
//
// A child can wait at the limit of its key behind older runs. Then the worker accepts the first of them. This binds the key,
// and the child stays with the closing key, while the other runs are deferred; see key_defer.go.
//
// The cluster doesn't know whether a parent really waits. If each task starts a child and ends, the drain would never end.
// So the children of a run that was created during the drain, and whose parent has ended, must first wait. The later that run
// was created, the longer they wait. In the end, a parent that doesn't wait is gone before the delay is over, while a parent
// that waits still gets its child. For this, the delay is at most half of the child's schedule timeout. So only the deadline of
// the drain ends a chain of tasks that each run for longer.

// These constants are part of the log's meaning, so a change needs a new level.
const (
	minDelayInDrain = 750 * time.Millisecond
	// maxParentsInDrain and maxChildrenInDrain limit the search for a child that waits behind another run of its key.
	maxParentsInDrain  = 256
	maxChildrenInDrain = 16
)

// isNeededForDrain reports whether the candidate, a draining worker, must accept the task because one of its own tasks may
// wait for it.
func (c candidate) isNeededForDrain() bool {
	// UnavailableReasons passes an empty run.
	if !c.view.Has(feature.ChildrenInDrain) || len(c.run.Tasks) == 0 {
		return false
	}
	return (isChildOnWorker(c.view, c.run, c.worker.ID) || c.blocksChildOfWorker()) && !c.hasOtherWorker()
}

// isChildOnWorker reports whether a worker holds the parent of the run r, and the delay of r is over.
func isChildOnWorker(s state.View, r *state.Run, w state.WorkerID) bool {
	parent, ok := s.TaskRun(r.ParentTaskRun)
	if !ok || !parent.Status.Held() || parent.Worker != w || s.CannotWaitFor(parent, r) {
		return false
	}
	return !slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t := s.MustTaskRun(id)
		return t.Status == state.Queued && s.Now() < t.DelayedUntil
	})
}

// blocksChildOfWorker reports whether the run is next at a key without a binding, and a child of the worker waits behind it.
func (c candidate) blocksChildOfWorker() bool {
	s, r := c.view, c.run
	if !r.UsesKey() || !s.HasKeyBorrowers(c.worker.ID) || len(taskRunsWhere(s, r, (*state.TaskRun).IsAssignable)) == 0 {
		return false
	}
	if _, isBound := s.Binding(r.Sticky.ID); isBound {
		return false
	}
	for _, parent := range s.ParentsWaitingAt(c.worker.ID, maxParentsInDrain) {
		for _, t := range s.QueuedChildren(c.worker.ID, parent, maxChildrenInDrain) {
			child := s.MustRun(t.Run)
			if !t.IsAssignable() && child.UsesKey() && child.Sticky.ID == r.Sticky.ID && isChildOnWorker(s, child, c.worker.ID) {
				return true
			}
		}
	}
	return false
}

// hasOtherWorker reports whether an active worker could take the task now. Room that an eviction or a free run could make
// doesn't count: the scheduler may evict nothing, and a free run may wait for the drain.
func (c candidate) hasOtherWorker() bool {
	s := c.view
	isHard := s.StrategyOf(c.run) == definition.StrategyHard
	for p := range s.Profiles(c.run.Tenant, c.task.Action) {
		if permanentObjection(s, p.Worker(), c.task, c.run).code != "" {
			continue
		}
		for _, quiet := range []bool{false, true} {
			for w := range s.FreeWorkers(p, quiet) {
				other := candidate{view: s, worker: w, task: c.task, run: c.run}
				canStart := permanentObjection(s, w, c.task, c.run).code == "" && checkStepStream(other).code == "" && w.Fits(c.task.Slots)
				if canStart && other.checkKey().code == "" && (!isHard || len(runObjections(s, w, s.MustVersion(c.run.Version), c.run, 1)) == 0) {
					return true
				}
			}
		}
	}
	return false
}

// drainDelayOf returns the time until which the draining worker of its parent doesn't accept a task run of r that is being
// queued with a schedule timeout, or 0.
func drainDelayOf(s state.View, r *state.Run, timeout time.Duration) state.Instant {
	parent, ok := s.TaskRun(r.ParentTaskRun)
	if !ok || !s.Has(feature.ChildrenInDrain) || !isOnDrainingWorker(s, parent) {
		return 0
	}
	root, since := r, s.MustWorker(parent.Worker).DrainSince
	for _, above := range taskRunAndAncestors(s, parent.ID, r.Tenant) {
		root = above
	}
	if root.ParentTaskRun == "" || root.CreatedAt < since {
		return 0
	}
	delay := minDelayInDrain
	if since != 0 { // otherwise, the drain has begun before level 8
		delay = max(delay, root.CreatedAt.Sub(since)/2)
	}
	return s.Now().Add(min(delay, timeout/2))
}

// isOnDrainingWorker reports whether a draining worker holds a task run.
func isOnDrainingWorker(s state.View, t *state.TaskRun) bool {
	w, isKnown := s.Worker(t.Worker)
	return isKnown && t.Status.Held() && w.Mode == state.ModeDraining
}
