package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// NewAssign returns the command that assigns a task run to a worker. The state machine refuses the command if the task
// run has begun another attempt, or the worker another lease, before the command is applied. reason is the scheduler's
// code for its choice. If move is true, the pin of a SOFT run moves to the worker.
func NewAssign(t *state.TaskRun, w *state.Worker, reason string, move bool) Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_Assign{Assign: &limpetv1.Assign{
		TaskRunId: string(t.ID), WorkerId: string(w.ID), Attempt: t.Attempt, Epoch: w.Lease.Epoch, Reason: reason, MovePin: move,
	}}}
}

// NewBorrow returns the command that assigns a task run to the worker of its parent task run. The task run takes over
// the slots of its parent. For a run with a sticky key, the caller can name another lender.
func NewBorrow(t *state.TaskRun, w *state.Worker, reason string) Command {
	c := NewAssign(t, w, reason, false)
	c.GetAssign().Borrow = true
	return c
}

// assign assigns a queued task run to a worker, and sets or moves the pin of its run. It refuses a command that is
// outdated, because the state has changed since the scheduler's decision.
func (m *Machine) assign(c *limpetv1.Assign) (Result, *Refusal) {
	s := m.st
	t, ok := s.TaskRun(state.TaskRunID(c.GetTaskRunId()))
	isFollowerInBatch := ok && t.Batch != nil && !t.Batch.Leads
	if !ok || t.Status != state.Queued || t.Attempt != c.GetAttempt() || isFollowerInBatch {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.TaskRunNotQueued)
	}
	// Pausing a workflow takes several entries, so its task runs may still be in the queue.
	if t.Paused || s.PauseOf(t) != nil {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.WorkflowPaused, s.MustVersion(t.Version).Name)
	}
	if t.WaitsForKey {
		return Result{}, refuseWithReason(CodeStale, "task_run_id", c.GetTaskRunId(), deferralReason(s.View, s.MustRun(t.Run).Sticky.ID))
	}
	w, ok := s.Worker(state.WorkerID(c.GetWorkerId()))
	if !ok || w.Lease.State != state.LeaseLive || w.Lease.Epoch != c.GetEpoch() || w.Tenant != t.Tenant {
		return Result{}, refuse(CodeStale, "worker_id", c.GetWorkerId(), cause.EpochOver)
	}
	a := assignment{worker: w, workerAfterLoan: w, reason: c.GetReason(), mustMovePin: c.GetMovePin()}
	if c.GetBorrow() {
		a.lender = lenderOfAssignment(s.View, t, w, state.TaskRunID(c.GetLenderTaskRunId()))
		if a.lender == nil {
			return Result{}, refuse(CodeStale, "borrow", string(t.ID), cause.NothingToLend)
		}
		a.workerAfterLoan = w.WithSlots(s.Task(a.lender).Slots, -1)
	}
	if o := currentObjection(s.View, a.workerAfterLoan, t); o.code != "" {
		why := cause.Because(cause.WorkerRejects).From(o.reason())
		return Result{}, refuseWithReason(CodeStale, "worker_id", c.GetWorkerId(), why)
	}
	if refusal := m.assignTaskRun(t, &a); refusal != nil {
		return Result{}, refusal
	}
	return Result{IDs: []string{string(t.ID), string(w.ID)}}, nil
}
