package fsm_test

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// freeSlots returns the free slots of a worker, by type.
func (m *model) freeSlots(w *modelWorker) modelSlots {
	free := w.slots
	for _, t := range m.heldBy(w) {
		for i := range free {
			if t.usesSlots() && w.slots[i] > 0 { // the worker may have registered again without this slot type
				free[i] -= t.def.slots[i]
			}
		}
	}
	return free
}

// usesSlots reports whether a task run uses slots of its worker. It does not if it has released the slots, or lent them
// to a child.
func (t *modelTask) usesSlots() bool { return t.isHeld() && !t.released && t.lentTo == nil }

// lenderFor returns the parent of a task run if it could lend its slots on worker w. The parent must hold slots there,
// and the child must be pinned to w or prefer it. Ruby workers do not lend slots, because they accept no more tasks
// than they have slots.
func (t *modelTask) lenderFor(w *modelWorker) *modelTask {
	p := t.run.parent
	home := t.run.preferredWorker
	if t.run.pin != nil {
		home = t.run.pin.worker
	}
	if p == nil || home != w || p.worker != w || !p.usesSlots() || w.processHost.usesRubySDK {
		return nil
	}
	return p
}

// returnLentSlots returns borrowed slots to the parent, before other task runs can use them. If the parent needs more
// slots than are free, it continues without them.
func (m *model) returnLentSlots(t *modelTask) {
	p := t.lender
	t.lender = nil
	if p != nil && p.lentTo == t && p.isHeld() && p.worker == t.worker && p.def.slots.fitsInto(m.freeSlots(p.worker)) {
		p.lentTo = nil
	}
}

// releaseRandomSlot releases the slots of a task run, which continues without them.
func (m *model) releaseRandomSlot() {
	t := m.pickTask()
	if t == nil {
		return
	}
	incarnation, says := m.drawCaller(t.worker)
	c := &limpetv1.ReleaseSlot{TenantId: testTenant, TaskRunId: t.id, Incarnation: incarnation}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: c}}, func() modelAnswer {
		switch {
		case m.run(t.run.id) != t.run:
			return refusedAnswer(fsm.CodeNotFound)
		case !t.isHeld():
			return refusedAnswer(fsm.CodeConflict)
		case !t.worker.isProcess(incarnation):
			return refusedAnswer(fsm.CodeDenied)
		case t.released:
			return repeatedAnswer(t.id)
		}
		t.released, t.lentTo = true, nil
		m.returnLentSlots(t)
		return acceptedAnswer(t.id)
	}, "release-slot %s%s", t.name(), says)
}

// pickTask draws a task run, usually one that a worker holds.
func (m *model) pickTask() *modelTask {
	held := m.tasks((*modelTask).isHeld)
	if len(held) > 0 && !m.oneIn(6, "any task run") {
		return pick(m, held, "task run")
	}
	return pick(m, m.tasks(func(*modelTask) bool { return true }), "task run")
}
