package fsm

import (
	"cmp"
	"iter"
	"slices"
	"strings"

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
	m.holdMethodInDoubt(t.ID)
	return Result{IDs: []string{string(t.ID), string(w.ID)}}, nil
}

// releaseSlot frees the slots of a task run while the task continues. The task run stays at its worker and keeps its
// timeouts.
func (m *Machine) releaseSlot(c *limpetv1.ReleaseSlot) (Result, *Refusal) {
	t, refusal := m.findHeldTask(c.GetTenantId(), c.GetTaskRunId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	if t.Released {
		return Result{IDs: []string{string(t.ID)}, Ignored: true}, nil
	}
	m.releaseSlotsEarly(t)
	return Result{IDs: []string{string(t.ID)}}, nil
}

// A parent task run that waits for a child on its own worker would wait forever if the child needed the parent's slots.
// So the parent lends its slots to the child. While a worker holds the child, the child occupies the slots instead of
// the parent. The command that ends the child returns the slots, so no other task run can take them before. The slots
// of a worker are never exceeded.
//
// A child with a sticky key may first need a free run: of its own key, or of a key that makes room for it. Then the parent
// lends its slots to this free run. With sticky keys, the lender can also be another task run than the parent; see
// scheduler/break_deadlock.go.

// rubySDK is the name of the Ruby SDK. Its workers have a lock for each slot, and a task run without a free lock would
// block the whole worker. So their task runs lend no slots.
const rubySDK = "RUBY"

// canLend reports whether a task run occupies slots at worker w that it may lend.
func canLend(t *state.TaskRun, w *state.Worker) bool {
	return t.Worker == w.ID && t.TakesSlots() && !strings.EqualFold(w.SDK, rubySDK)
}

// findSlotLender returns the parent task run that can lend its slots at worker w to task run t, or nil.
func findSlotLender(s state.View, t *state.TaskRun, w *state.Worker) *state.TaskRun {
	at, parent := s.SlotLender(t)
	if p, ok := s.TaskRun(parent); at == w.ID && ok && canLend(p, w) {
		return p
	}
	return nil
}

// maxExaminedBorrowers limits how many groups of queued children one call of FindBorrower checks.
const maxExaminedBorrowers = 16

// FindBorrower returns a queued task run of a child run that can take over the slots of parent, or nil. It skips task
// runs for which the worker has free slots, because they can be assigned as usual.
//
// Children with the same requirements form a group. FindBorrower checks the oldest child of a few groups, beginning
// with the group that follows after, and returns the oldest suitable one. If none is suitable and more groups may
// follow, next is the argument for the next call. Otherwise, it is the zero value.
func FindBorrower(v state.View, parent *state.TaskRun, after state.Requirements) (found *state.TaskRun, next state.Requirements) {
	w, known := v.Worker(parent.Worker)
	if !known || !parent.TakesSlots() {
		return nil, state.Requirements{}
	}
	room := w.WithSlots(v.Task(parent).Slots, -1)
	for range maxExaminedBorrowers {
		var child *state.TaskRun
		if child, after = v.NextBorrower(parent, after); child == nil {
			break
		}
		isOlder := found == nil || child.QueueSeq < found.QueueSeq
		if !isOlder || WouldOvertake(v, child) || findSlotLender(v, child, w) == nil || RejectReason(v, room, child) != "" || RejectReason(v, w, child) == "" {
			continue
		}
		// Check the pin last, because this may check all tasks of a workflow.
		if _, refusal := pinAfterAssignment(v, w, child, false); refusal == nil {
			found = child
		}
	}
	if found != nil {
		return found, state.Requirements{}
	}
	return nil, after
}

// WouldOvertake reports whether a loan would let a task run start before an older run of its sticky key, although the key
// promises an order. A limit admits several pinned runs at once, and leaves their order to the queue of the worker.
func WouldOvertake(v state.View, t *state.TaskRun) bool {
	r := v.MustRun(t.Run)
	if !r.UsesKey() || r.Sticky.Stage != state.KeyReady || len(v.MustVersion(r.Version).Limits) == 0 {
		return false
	}
	return v.OldestKeyRun(r.Sticky.ID, state.KeyReady).ID != r.ID && !hasStayingAncestor(v, r)
}

// FindAwaitedFreeRun returns a queued task run of a free run that can take over the slots of parent, and for which a child
// of parent waits. It skips task runs for which the worker has free slots. examined is the number of free runs that it
// has read.
func FindAwaitedFreeRun(v state.View, parent *state.TaskRun) (found *state.TaskRun, examined int) {
	w, known := v.Worker(parent.Worker)
	if !known || !canLend(parent, w) || cmp.Or(v.OldestBinding(w.ID, state.BindingFreeing, ""), v.OldestBinding(w.ID, state.BindingStuck, "")) == nil {
		return nil, 0
	}
	room := w.WithSlots(v.Task(parent).Slots, -1)
	for b := range bindingsAwaitedByChildren(v, parent, w) {
		examined++
		for _, t := range taskRunsWhere(v, v.MustRun(b.FreeRun), (*state.TaskRun).WantsWorker) {
			if t.IsAssignable() && RejectReason(v, room, t) == "" && RejectReason(v, w, t) != "" {
				return t, examined
			}
		}
	}
	return nil, examined
}

// leavingBindings iterates over the bindings of a space that have a free run on a worker.
func leavingBindings(v state.View, w state.WorkerID, space string) iter.Seq[*state.Binding] {
	return func(yield func(*state.Binding) bool) {
		for _, phase := range []state.BindingPhase{state.BindingFreeing, state.BindingStuck} {
			for b := range v.BindingsInPhase(w, phase, space) {
				if !yield(b) {
					return
				}
			}
		}
	}
}

// bindingsAwaitedByChildren iterates over the bindings on worker w whose free runs delay the first queued children of parent.
func bindingsAwaitedByChildren(v state.View, parent *state.TaskRun, w *state.Worker) iter.Seq[*state.Binding] {
	return func(yield func(*state.Binding) bool) {
		for _, child := range v.QueuedChildren(w.ID, parent.ID, maxExaminedBorrowers) {
			r := v.MustRun(child.Run)
			if !r.UsesKey() {
				continue
			}
			var awaited iter.Seq[*state.Binding]
			switch b, isBound := v.Binding(r.Sticky.ID); {
			case !isBound && !v.HasRoomFor(w, r.Sticky.ID) && w.Resource(r.Sticky.ID.Space()) != nil: // other classes make room too
				awaited = v.BindingsOn(w.ID, state.BindingFreeing)
			case !isBound && !v.HasRoomFor(w, r.Sticky.ID):
				awaited = leavingBindings(v, w.ID, r.Sticky.ID.Space())
			case !isBound || b.Worker != w.ID:
				continue
			case b.FreeRun != "":
				awaited = slices.Values([]*state.Binding{b})
			case b.Phase == state.BindingDueWithRuns: // its free run starts when another one has ended
				awaited = v.BindingsOn(w.ID, state.BindingFreeing)
			default:
				continue
			}
			for b := range awaited {
				if !yield(b) {
					return
				}
			}
		}
	}
}

// LendingAncestors returns the task runs that can lend slots at worker w, among the task run id and its unfinished ancestors.
func LendingAncestors(v state.View, id state.TaskRunID, w *state.Worker) (out []*state.TaskRun) {
	for t := range taskRunAndAncestors(v, id, w.Tenant) {
		if canLend(t, w) {
			out = append(out, t)
		}
	}
	return out
}

// ChooseLender returns the first of some task runs with whose slots worker w can accept the task run t, or nil.
func ChooseLender(v state.View, w *state.Worker, t *state.TaskRun, lenders []*state.TaskRun) *state.TaskRun {
	for _, lender := range lenders {
		if canLend(lender, w) && RejectReason(v, w.WithSlots(v.Task(lender).Slots, -1), t) == "" {
			if _, refusal := pinAfterAssignment(v, w, t, false); refusal != nil {
				return nil
			}
			return lender
		}
	}
	return nil
}

// lenderOfAssignment returns the task run whose slots the task run t borrows at worker w, or nil if it can't. For a run
// with a sticky key, the scheduler can name another one than the parent.
func lenderOfAssignment(s state.View, t *state.TaskRun, w *state.Worker, named state.TaskRunID) *state.TaskRun {
	if named == "" || s.MustRun(t.Run).Sticky == nil {
		return findSlotLender(s, t, w)
	}
	if lender, ok := s.TaskRun(named); ok && canLend(lender, w) {
		return lender
	}
	return nil
}
