package fsm

import (
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// releaseTaskSlots frees the slots that a task run occupies at its worker. But the slots of a batch pass to another
// task run of the batch, and borrowed slots return to the parent task run.
func (m *Machine) releaseTaskSlots(t *state.TaskRun) {
	if !t.Status.Held() {
		return
	}
	s := m.st
	if t.Batch != nil {
		t, _ = s.TaskRun(t.ID) // read it again, because it may have received the slots of its batch in the meantime
	}
	if w, ok := s.Worker(t.Worker); ok {
		passed := m.passSlotsToBatchMember(t)
		if !passed && t.TakesSlots() {
			w = s.UpdateUsedSlots(w, s.Task(t).Slots, -1, 0)
		}
		if !passed {
			m.returnBorrowedSlots(t, w)
		}
		m.addEffect(WorkerChanged, string(w.ID))
		if s.AnyAffectedByLoss() && w.Lease.State != state.LeaseLost {
			_, isPinned := s.Pin(t.Run)
			if r, _ := s.Run(t.Run); isPinned && s.OnLost(r) != definition.OnLostWait && !hasActiveTask(s.View, r, t.ID) {
				// Task runs that can't use the pinned worker any more have waited for the run's last active task to
				// end; see applyOnLostPolicies.
				for _, id := range r.Tasks {
					if o, ok := s.TaskRun(id); ok {
						m.markForOnLostPolicy(o)
					}
				}
			}
		}
	}
}

// passSlotsToBatchMember is called when task run t gives up its slots. If t holds the slots of its batch, another
// member of the batch gets them. It returns false if t holds no slots for a batch, or if no other member needs them.
func (m *Machine) passSlotsToBatchMember(t *state.TaskRun) bool {
	if t.Batch == nil || t.Batch.SharesSlots || t.Released {
		return false
	}
	s := m.st
	var heir *state.TaskRun
	for _, id := range s.BatchMembers(t.Batch.Batch) {
		if other, ok := s.TaskRun(state.TaskRunID(id)); ok && other.ID != t.ID && !other.Released { // skip task runs that have released their slots, because their end would not free the slots of the batch
			heir = other
			break
		}
	}
	if heir == nil {
		return false
	}
	task, member := *heir, *heir.Batch
	member.SharesSlots, task.Batch = false, &member
	task.LentTo, task.Lender = t.LentTo, t.Lender
	s.SetTaskRun(&task)
	if child, ok := s.TaskRun(t.LentTo); ok {
		borrower := *child
		borrower.Lender = task.ID
		s.SetTaskRun(&borrower)
	}
	if parent, ok := s.TaskRun(t.Lender); ok && parent.LentTo == t.ID {
		lender := *parent
		lender.LentTo = task.ID
		s.SetTaskRun(&lender)
	}
	return true
}

// returnBorrowedSlots returns borrowed slots to the parent task run that has lent them, when the borrower ends. If
// these slots are no longer free, the parent task run continues without them.
func (m *Machine) returnBorrowedSlots(t *state.TaskRun, w *state.Worker) {
	if t.Lender == "" {
		return
	}
	s := m.st
	p, ok := s.TaskRun(t.Lender)
	if !ok || p.LentTo != t.ID || !p.Status.Held() || p.Worker != w.ID {
		return
	}
	need := s.Task(p).Slots
	if !w.Fits(need) {
		return
	}
	n := *p
	n.LentTo = ""
	s.SetTaskRun(&n)
	s.UpdateUsedSlots(w, need, 1, 0)
}
