package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// A pin ([state.Pin]) binds a run to the worker that has its local state. This file decides which workers a pin allows,
// and how an assignment changes the pin. transition.go stores the change. The commands of operators are at
// the end.
//
// # Steps
//
//  1. A run whose workflow has a sticky strategy gets its pin from its trigger, or else from its first assignment. A HARD
//     run is pinned only to a worker that can run all of its unfinished tasks, because it can't leave this worker.
//
//  2. Each later assignment is checked against the pin:
//
//     pinned worker       task of a HARD run   task of a SOFT run                        pin of a SOFT run
//     has a free slot     runs there           runs there                                stays
//     is full             waits                waits for soft-patience, then overflows   stays
//     is suspect          waits                waits, because the worker may return      stays
//     is paused           waits                overflows at once                         stays
//     is draining         runs there           takes another worker                      moves
//     is lost             on_lost decides      takes another worker                      moves
//
//     If several rows apply to a SOFT run, the lowest one decides. To overflow is to run one task on another worker. The
//     deadline of the task run measures the wait; see endWaitForPinnedWorker. A pin never overrides the other checks in
//     worker_eligible.go, such as a required label.
//
//  3. An operator, an on_lost policy or a replay can remove the pin, and the next assignment sets a new one. An operator
//     can also move it.
//
//  4. The pin outlasts the end of the run, so that a replay returns to the same worker. It is deleted with the run.
//
// A sticky key sets and removes the pins of its runs itself; see key_binding.go.
//
// # Invariants
//
//   - A run has at most one pin, which applies to all its task runs.
//   - An assignment sets or moves the pin in the same command. So a new leader never finds an assigned task run of a
//     sticky run whose pin is still missing.
//   - A task run of a HARD run is assigned only to the pinned worker, and no assignment moves a HARD pin.
//   - Operators and on_lost policies change a pin only while no worker holds a task of the run; see hasActiveTask.
//     Otherwise, two workers could run tasks of a HARD run at the same time.
//
// The scheduler chooses workers with the same checks, but the state machine repeats them. The state may have changed
// since the scheduler's decision, and a mistake in the scheduler must not break a pin.

// pinAfterAssignment checks whether the pin of a run allows the assignment of its task run t to a worker. It returns the
// pin after the assignment, or nil if the pin doesn't change. If the task run overflows, the pin only counts that, and
// keeps its worker. If mustMove is true, the assignment of a SOFT run is refused unless its pin moves.
func pinAfterAssignment(s state.View, w *state.Worker, t *state.TaskRun, mustMove bool) (*state.Pin, *Refusal) {
	c := candidate{view: s, worker: w, run: s.MustRun(t.Run), taskRun: t}
	if s.StrategyOf(c.run) == definition.StrategyNone {
		return nil, nil
	}
	p, isPinned := s.Pin(t.Run)
	if !isPinned || p.Worker == w.ID {
		switch o := c.checkOwnWorker(isPinned); {
		case o.code != "":
			return nil, refuseWithReason(CodeStale, "worker_id", string(w.ID), o.reason())
		case isPinned:
			return nil, nil
		case c.run.UsesKey():
			return newPin(s, c.run, w.ID, state.PinKey), nil
		}
		return newPin(s, c.run, w.ID, state.PinFirst), nil
	}
	isSoft := p.Strategy == definition.StrategySoft
	canMove := isSoft && canMoveSoftPin(s, p)
	if mustMove && isSoft && !canMove {
		return nil, refuse(CodeStale, "move_pin", string(w.ID), cause.PinNotLoose)
	}
	if o := c.checkPinnedWorker(p); o.code != "" {
		return nil, refuseWithReason(CodeStale, "worker_id", string(w.ID), o.reason())
	}
	if canMove {
		return movedPin(s, p, w.ID, state.PinMoved), nil
	}
	overflowed := *p
	overflowed.Overflows++
	return &overflowed, nil
}

// newPin returns a pin for a run that has none. If the run had a pin before, the cause is PinAgain instead of why.
func newPin(s state.View, r *state.Run, to state.WorkerID, why state.PinCause) *state.Pin {
	p := &state.Pin{
		Run: r.ID, Tenant: r.Tenant, Strategy: s.StrategyOf(r), Worker: to, Cause: why,
		Seq: s.Seq(), Since: s.Now(), Wall: s.Wall(),
	}
	if r.Unpinned > 0 {
		p.Cause, p.From, p.Moves = state.PinAgain, r.UnpinnedFrom, r.Unpinned
	}
	return p
}

// movedPin returns a copy of p that names another worker.
func movedPin(s state.View, p *state.Pin, to state.WorkerID, why state.PinCause) *state.Pin {
	moved := *p
	moved.From, moved.Worker, moved.Cause = p.Worker, to, why
	moved.Moves++
	moved.Seq, moved.Since, moved.Wall = s.Seq(), s.Now(), s.Wall()
	return &moved
}

// checkPin returns an objection if the task run must wait for another worker, because its run is pinned to that worker.
// If a HARD run has no pin yet, it returns an objection if the worker can't run all tasks of the run.
func checkPin(c candidate) objection {
	if c.view.StrategyOf(c.run) == definition.StrategyNone {
		return objection{}
	}
	p, isPinned := c.view.Pin(c.run.ID)
	if isPinned && p.Worker != c.worker.ID {
		return c.checkPinnedWorker(p)
	}
	return c.checkOwnWorker(isPinned)
}

// checkOwnWorker returns an objection against the worker to which the run is pinned, or would be pinned by the assignment.
// A HARD run starts only on a worker that can run all of its unfinished tasks. A sticky key pins its runs without this
// check, so it follows here.
func (c candidate) checkOwnWorker(isPinned bool) objection {
	if isPinned && (c.run.Sticky == nil || c.run.Sticky.Stage != state.KeyReady) {
		return objection{}
	}
	isHard := c.view.StrategyOf(c.run) == definition.StrategyHard
	if isHard && len(runObjections(c.view, c.worker, c.view.MustVersion(c.run.Version), c.run, 1)) > 0 {
		return objection{code: cause.WorkerNotForAll}
	}
	if isPinned {
		return objection{}
	}
	return c.checkKey()
}

// checkPinnedWorker returns an objection if the worker is not the pinned one, and the task run must still wait for the
// pinned worker.
func (c candidate) checkPinnedWorker(p *state.Pin) objection {
	switch {
	case p.Worker == c.worker.ID:
	case p.Strategy == definition.StrategyHard:
		return objection{cause.PinnedElsewhere, string(p.Worker)}
	case c.taskRun.Overflow || canMoveSoftPin(c.view, p):
	case !isWorkerLost(c.view, p.Worker) && c.view.MustWorker(p.Worker).Mode == state.ModeActive:
		return objection{code: cause.PatienceNotOver}
	}
	return objection{}
}

// canMoveSoftPin reports whether the pinned worker of a SOFT run will accept no more tasks of the run. If so, the next
// assignment moves the pin to another worker.
// The pin of a run with a sticky key moves only with the key, so its tasks overflow instead.
func canMoveSoftPin(s state.View, p *state.Pin) bool {
	w, known := s.Worker(p.Worker)
	return (!known || w.IsLostOrDraining()) && s.MustRun(p.Run).Sticky == nil
}

// restartWaitForPinnedWorker restarts the time for which the queued task runs of a SOFT run wait for the pinned worker.
// It is called when the run gets a pin, or when its pin moves.
func (m *Machine) restartWaitForPinnedWorker(run state.RunID) {
	s := m.st
	for _, id := range s.MustRun(run).Tasks {
		// A run that is pinned by its trigger has no task runs yet.
		if t, ok := s.TaskRun(id); ok && t.WantsWorker() {
			next := *t
			next.Overflow, next.Deadline = false, m.nextDeadline(t)
			s.SetTaskRun(&next)
		}
	}
}

// pinMovedEvent returns the entry for the history of a task run whose run has got the pin p instead of another one.
func pinMovedEvent(p *state.Pin) taskevent.Event {
	return taskevent.Event{Kind: taskevent.PinMoved, Worker: string(p.Worker), Text: string(p.From)}
}

// addEventToQueuedTasks adds an event to the history of each queued task run of a run.
func (m *Machine) addEventToQueuedTasks(run state.RunID, e taskevent.Event) {
	s := m.st
	for _, id := range s.MustRun(run).Tasks {
		if t := s.MustTaskRun(id); t.Status == state.Queued {
			next := *t
			s.AddTaskEvents(&next, e)
			s.SetTaskRun(&next)
		}
	}
}

// hasActiveTask reports whether a worker holds any task run of r, apart from the task run except. It ignores task runs
// at lost workers.
func hasActiveTask(s state.View, r *state.Run, except state.TaskRunID) bool {
	return slices.ContainsFunc(r.Tasks, func(id state.TaskRunID) bool {
		t, ok := s.TaskRun(id)
		return ok && t.Status.Held() && id != except && !isWorkerLost(s, t.Worker)
	})
}

// With the following commands, operators change pins. Each command must contain a reason, which is
// written to the audit log.

func (m *Machine) releasePin(c *limpetv1.ReleasePin) (Result, *Refusal) {
	r, p, refusal := m.findMovablePin(c.GetTenantId(), c.GetRunId(), c.GetReason(), "release")
	if refusal != nil {
		return Result{}, refusal
	}
	if r.Sticky != nil {
		return Result{}, refuse(CodeConflict, "run_id", c.GetRunId(), cause.StickyKeyDecides, r.Sticky.ID.Name())
	}
	m.addAuditRecord(&state.Audit{
		Tenant: r.Tenant, Actor: c.GetActor(), Action: "pin release", Target: string(r.ID),
		From: string(p.Worker), Reason: c.GetReason(),
	})
	m.clearPin(r, p)
	return Result{IDs: []string{string(r.ID)}}, nil
}

// movePin pins a run to another worker.
func (m *Machine) movePin(c *limpetv1.MovePin) (Result, *Refusal) {
	s := m.st
	r, p, refusal := m.findMovablePin(c.GetTenantId(), c.GetRunId(), c.GetReason(), "move")
	if refusal != nil {
		return Result{}, refusal
	}
	w, refusal := m.findWorker(c.GetTenantId(), c.GetWorkerId())
	if refusal != nil {
		return Result{}, refusal
	}
	if w.ID == p.Worker {
		return Result{IDs: []string{string(r.ID), string(w.ID)}, Ignored: true}, nil
	}
	if refusal := checkMoveTarget(s.View, r, w); refusal != nil {
		return Result{}, refusal
	}
	m.addAuditRecord(&state.Audit{
		Tenant: r.Tenant, Actor: c.GetActor(), Action: "pin move", Target: string(r.ID),
		From: string(p.Worker), To: string(w.ID), Reason: c.GetReason(),
	})
	m.pinRun(movedPin(s.View, p, w.ID, state.PinOperator))
	return Result{IDs: []string{string(r.ID), string(w.ID)}}, nil
}

// checkMoveTarget refuses a worker if a run can't be moved to it.
func checkMoveTarget(s state.View, r *state.Run, w *state.Worker) *Refusal {
	switch {
	case r.Sticky != nil:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.StickyKeyDecides, r.Sticky.ID.Name())
	case w.Lease.State != state.LeaseLive:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.TargetLeaseNotLive, w.Lease.State.String())
	case w.Mode != state.ModeActive:
		return refuse(CodeConflict, "worker_id", string(w.ID), cause.TargetWorkerInactive, w.Mode.String())
	}
	v := s.MustVersion(r.Version)
	if gaps := runObjections(s, w, v, r, 1); len(gaps) > 0 {
		why := cause.Because(cause.TargetWorkerUnfit).From(gaps[0].reason())
		return refuseWithReason(CodeConflict, "worker_id", string(w.ID), why)
	}
	return nil
}

// CanMoveTo reports whether the pin of a run can be moved to a worker.
func CanMoveTo(v state.View, r *state.Run, w *state.Worker) bool {
	return r.Tenant == w.Tenant && checkMoveTarget(v, r, w) == nil
}

// findMovablePin returns a run and its pin, which an operator wants to move or release. It refuses this while a worker
// runs a task of the run: otherwise, two workers could run its tasks at the same time. reason is the operator's reason,
// which must not be empty. verb names the operation in the refusal, for example "move".
func (m *Machine) findMovablePin(tenant, run, reason, verb string) (*state.Run, *state.Pin, *Refusal) {
	s := m.st
	r, ok := s.Run(state.RunID(run))
	if !ok || string(r.Tenant) != tenant {
		return nil, nil, refuse(CodeNotFound, "run_id", run, cause.RunUnknown)
	}
	p, ok := s.Pin(r.ID)
	switch {
	case !ok:
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.PinMissing)
	case r.Status.Final():
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.RunOver)
	case reason == "":
		return nil, nil, refuse(CodeInvalid, "reason", "", cause.PinReasonMissing)
	}
	if hasActiveTask(s.View, r, "") {
		return nil, nil, refuse(CodeConflict, "run_id", run, cause.RunAtWork, verb)
	}
	return r, p, nil
}
