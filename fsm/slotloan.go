package fsm

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/state"
)

// A parent task run that waits for a child on its own worker would wait forever if the child needed the parent's slots.
// So the parent lends its slots to the child. While a worker holds the child, the child occupies the slots instead of
// the parent. The command that ends the child returns the slots, so no other task run can take them before. The slots
// of a worker are never exceeded.

// rubySDK is the name of the Ruby SDK. Its workers have a lock for each slot, and a task run without a free lock would
// block the whole worker. So their task runs lend no slots.
const rubySDK = "RUBY"

// findSlotLender returns the parent task run that can lend its slots at worker w to task run t, or nil.
func findSlotLender(s state.View, t *state.TaskRun, w *state.Worker) *state.TaskRun {
	at, parent := s.SlotLender(t)
	if at != w.ID || strings.EqualFold(w.SDK, rubySDK) {
		return nil
	}
	p, ok := s.TaskRun(parent)
	if !ok || p.Worker != w.ID || !p.TakesSlots() {
		return nil
	}
	return p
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
