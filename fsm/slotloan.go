package fsm

import (
	"iter"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
)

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
	if !known || !canLend(parent, w) || v.OldestBinding(w.ID, state.BindingFreeing, "") == nil {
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
			case !isBound && !v.HasRoomForKey(w, r.Sticky.ID.Space()):
				awaited = v.BindingsInPhase(w.ID, state.BindingFreeing, r.Sticky.ID.Space())
			case !isBound || b.Worker != w.ID:
				continue
			case b.Phase == state.BindingFreeing:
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
