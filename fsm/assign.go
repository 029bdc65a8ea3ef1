package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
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
// the slots of its parent.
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
	if !ok || t.Status != state.Queued || t.Attempt != c.GetAttempt() || t.Batch != nil && !t.Batch.Leads {
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.TaskRunNotQueued)
	}
	if t.Paused || s.PauseOf(t) != nil { // pausing a workflow takes several entries, so its task runs may still be in the queue
		version, _ := s.Version(t.Version)
		return Result{}, refuse(CodeStale, "task_run_id", c.GetTaskRunId(), cause.WorkflowPaused, version.Name)
	}
	w, ok := s.Worker(state.WorkerID(c.GetWorkerId()))
	if !ok || w.Lease.State != state.LeaseLive || w.Lease.Epoch != c.GetEpoch() || w.Tenant != t.Tenant {
		return Result{}, refuse(CodeStale, "worker_id", c.GetWorkerId(), cause.EpochOver)
	}
	def := s.Task(t)
	room, lender := w, (*state.TaskRun)(nil)
	if c.GetBorrow() {
		if lender = findSlotLender(s.View, t, w); lender == nil {
			return Result{}, refuse(CodeStale, "borrow", string(t.ID), cause.NothingToLend)
		}
		room = w.WithSlots(s.Task(lender).Slots, -1)
	}
	if why := currentObjection(s.View, room, t); why.code != "" {
		return Result{}, refuseWithReason(CodeStale, "worker_id", c.GetWorkerId(), cause.Because(cause.WorkerRejects).From(why.reason()))
	}
	first, refusal := m.prepareAssignment(t, def, w, c.GetMovePin())
	if refusal != nil {
		return Result{}, refusal
	}
	all := []taskAssignment{first}
	if t.Batch != nil {
		m.limits.FillBatch(t, func(member *state.TaskRun) bool {
			next, refusal := m.prepareAssignment(member, s.Task(member), w, false)
			if refusal == nil {
				all = append(all, next)
			}
			return refusal == nil
		})
	}
	for i := range all {
		n := m.assignTask(&all[i], w, c.GetReason(), lender, all)
		if i == 0 {
			if lender != nil {
				s.SetWorker(room)
			}
			s.UpdateUsedSlots(room, def.Slots, 1, s.Seq())
			m.addEffect(WorkerChanged, string(w.ID))
		}
		m.addRunChangedEffect(n)
	}
	return Result{IDs: []string{string(t.ID), string(w.ID)}}, nil
}

// taskAssignment is a task run that is being assigned to a worker.
type taskAssignment struct {
	task     *state.TaskRun
	pin      *state.Pin // the new pin of the run, or nil if it doesn't change
	pinMoved bool       // the assignment pins the run, or moves its pin to this worker
}

// prepareAssignment checks that the pin of its run and its limits allow a task run to use a worker, and takes its places
// at the limits. If it returns a refusal, it has changed nothing.
func (m *Machine) prepareAssignment(t *state.TaskRun, def *definition.Task, w *state.Worker, movePin bool) (taskAssignment, *Refusal) {
	pin, pinMoved, refusal := pinAfterAssignment(m.st.View, w, t, movePin)
	if refusal == nil && def.Limited() {
		refusal = m.limits.TakePlaces(t)
	}
	return taskAssignment{t, pin, pinMoved}, refusal
}

// assignTask assigns one task run to a worker, and returns the changed task run. all contains the task runs of its
// batch, or only this task run. A batch uses the slots of one task, so only the first task run in all uses slots of the
// worker. If lender is not nil, it uses the slots of lender, its parent task run.
func (m *Machine) assignTask(x *taskAssignment, w *state.Worker, reason string, lender *state.TaskRun, all []taskAssignment) *state.TaskRun {
	s, t := m.st, x.task
	n := *t
	n.Status, n.Worker, n.Epoch, n.Reason = state.Assigned, w.ID, w.Lease.Epoch, reason
	n.AssignedWall, n.StartedWall = s.Wall(), 0
	n.Deadline = s.Now().Add(s.Settings().DeliveryTimeout)
	n.Output, n.Error, n.Cause, n.Why = nil, "", cause.EndNone, nil
	if _, durable := s.DurableLog(t.ID); n.Attempt > 0 && !durable { // for durable tasks, failAttempt does this, because not every new attempt is a retry
		m.forgetFailedChildren(t.ID)
	}
	if lender != nil && t.ID == all[0].task.ID {
		from := *lender
		from.LentTo, n.Lender = n.ID, from.ID
		s.SetTaskRun(&from)
	}
	if t.Batch != nil {
		n.Batch = limits.AssignedBatchMember(t, all[0].task, len(all))
	}
	m.addPinEvent(&n, x.pin, x.pinMoved)
	s.SetTaskRun(&n) // must come before SetPin, which would move a task run that is still queued to another queue
	if x.pin != nil {
		s.SetPin(t.Run, x.pin)
	}
	if x.pinMoved {
		m.restartWaitForPinnedWorker(t.Run)
		if x.pin.Moves > 0 {
			m.addPinNews(PinMoved, x.pin, x.pin.From)
			m.scheduleCleanupAfterPinChange(x.pin)
		}
	}
	m.queueTimes = append(m.queueTimes, s.Now().Sub(t.QueuedAt))
	return &n
}

// addPinEvent adds an event to the history of a task run if the assignment moves the pin of its run, or pins the run
// again after its pin was removed. It also adds an event if the task run goes to another worker than the pinned one.
func (m *Machine) addPinEvent(t *state.TaskRun, pin *state.Pin, pinMoved bool) {
	switch {
	case pin == nil:
	case !pinMoved:
		m.st.AddTaskEvents(t, taskevent.Event{Kind: taskevent.Overflowed, Worker: string(t.Worker), Text: string(pin.Worker)})
	case pin.Moves > 0:
		m.st.AddTaskEvents(t, taskevent.Event{Kind: taskevent.PinMoved, Worker: string(t.Worker), Text: string(pin.From)})
	}
}
