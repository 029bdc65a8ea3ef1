package fsm

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
)

// A parent task run that waits for a child on its own worker would wait forever if the child needed the parent's slots.
// So the parent lends its slots to the child. While a worker holds the child, the child occupies the slots instead of
// the parent. The command that ends the child returns the slots, so no other task run can take them before. The slots
// of a worker are never exceeded.
//
// A child with a sticky key may first need a free run: of its own key, or of a key that makes room for it. So a free run
// can borrow from any task run on its worker that has a queued child.

// rubySDK is the name of the Ruby SDK. Its workers have a lock for each slot, and a task run without a free lock would
// block the whole worker. So their task runs lend no slots.
const rubySDK = "RUBY"

// findSlotLender returns the task run that can lend its slots at worker w to task run t, or nil.
func findSlotLender(s state.View, t *state.TaskRun, w *state.Worker) *state.TaskRun {
	if strings.EqualFold(w.SDK, rubySDK) {
		return nil
	}
	if r := s.MustRun(t.Run); r.Sticky != nil && !r.UsesKey() {
		for p := range s.Lenders(w.ID, "") {
			if p.TakesSlots() && w.WithSlots(s.Task(p).Slots, -1).Fits(s.Task(t).Slots) {
				return p
			}
		}
		return nil
	}
	at, parent := s.SlotLender(t)
	if at != w.ID {
		return nil
	}
	p, ok := s.TaskRun(parent)
	if !ok || p.Worker != w.ID || !p.TakesSlots() {
		return nil
	}
	return p
}

// FindBorrowingFreeRun returns a queued task run of a free run for which a worker has no free slots, and the task run that
// can lend it some. Both are nil if the first such task run has no lender.
func FindBorrowingFreeRun(v state.View, id state.WorkerID) (borrower, lender *state.TaskRun) {
	for b := range v.BindingsOn(id, state.BindingFreeing) {
		w := v.MustWorker(id)
		for _, t := range taskRunsWhere(v, v.MustRun(b.FreeRun), (*state.TaskRun).WantsWorker) {
			if !t.IsAssignable() || w.Fits(v.Task(t).Slots) {
				continue
			}
			if lender = findSlotLender(v, t, w); lender == nil {
				return nil, nil
			}
			return t, lender
		}
	}
	return nil, nil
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
		if !isOlder || findSlotLender(v, child, w) == nil || RejectReason(v, room, child) != "" || RejectReason(v, w, child) == "" {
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
