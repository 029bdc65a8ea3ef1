package fsm_test

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// checkAssignments applies the assignments of the scheduler one after the other. Each must follow the rules, choose the
// best worker, and respect the order of the queue. At the end, no task run may wait that a worker could take.
func (m *model) checkAssignments(decisions []fsm.Command) {
	for _, c := range decisions {
		m.countAnswer(c, fsm.CodeNone)
		if a := c.GetAssign(); a != nil {
			m.checkAssignment(a)
		}
	}
	for _, t := range m.waitingTasks() {
		if w := m.equallyGoodWorkers(t); len(w) > 0 && !m.waitsBehind(t) {
			m.failWithScript("task run %s waits, but worker %s could take it", t.name(), w[0].name)
		}
		// Only the first waiting child of a parent can borrow its slots. If waitsBehind is true for this child, the
		// other children wait too.
		first := func(o *modelTask) bool { return o.run.parent == t.run.parent && m.waitsBehind(o) }
		// In one pass, the scheduler lends the slots of a parent only once. Another child can borrow them in the next
		// entry.
		if w := m.canBorrow(t); w != nil && t.run.parent.lender == nil && !slices.ContainsFunc(m.waitingTasks(), first) {
			m.failWithScript("task run %s waits, but could borrow the slots of %s on worker %s", t.name(), t.run.parent.name(), w.name)
		}
	}
}

// waitsBehind reports whether a task run has to wait because of another one with the same requirements. The scheduler
// considers only the first of these task runs. If no worker can take it, the others wait too, even if they need less
// room: a SOFT run first looks for a worker with room for all its tasks. This doesn't apply to HARD runs whose pin was
// cleared.
func (m *model) waitsBehind(t *modelTask) bool {
	return slices.ContainsFunc(m.waitingTasks(), func(o *modelTask) bool {
		return t.run.pin == nil && !t.run.isQueuedAlone() && !o.run.isQueuedAlone() && o.def == t.def && slices.Equal(o.run.wishes, t.run.wishes) && o.comesBefore(t) && len(m.equallyGoodWorkers(o)) == 0
	})
}

func (r *modelRun) isQueuedAlone() bool {
	return r.pinCleared && r.strategy() == definition.StrategyHard && len(r.tasks) > 1
}

func (m *model) waitingTasks() []*modelTask {
	return m.tasks(func(t *modelTask) bool { return t.status == state.Queued && !t.paused })
}

func (m *model) checkAssignment(a *limpetv1.Assign) {
	w := m.worker(a.GetWorkerId())
	_, named := m.findRunAndTasks(a.GetTaskRunId())
	if w == nil || len(named) != 1 || named[0].status != state.Queued || named[0].paused || named[0].attempt != a.GetAttempt() || w.epoch != a.GetEpoch() {
		m.failWithScript("the scheduler decided %v, but no such task run is waiting", a)
	}
	t := named[0]
	if a.GetBorrow() {
		if m.canBorrow(t) != w {
			m.failWithScript("task run %s borrows slots of its parent on worker %s, where it cannot have them", t.name(), w.name)
		}
	} else {
		if all := m.equallyGoodWorkers(t); !slices.Contains(all, w) {
			m.failWithScript("task run %s was assigned to worker %s, want one of %v", t.name(), w.name, workerNames(all))
		}
		for _, o := range m.waitingTasks() {
			if o.comesBefore(t) && !m.waitsBehind(o) && slices.Contains(m.equallyGoodWorkers(o), w) {
				m.failWithScript("task run %s was assigned to worker %s before %s, which comes first", t.name(), w.name, o.name())
			}
		}
	}
	m.applyAssignment(t, w, a.GetBorrow())
}

func workerNames(all []*modelWorker) []string {
	names := make([]string, len(all))
	for i, w := range all {
		names[i] = w.name
	}
	return names
}

// applyAssignment assigns a task run to a worker. The first assignment of a sticky run also pins the run. Later
// assignments move the pin only if the pinned worker is lost or draining.
func (m *model) applyAssignment(t *modelTask, w *modelWorker, borrows bool) {
	r := t.run
	if borrows {
		m.answerCounts["assign with the slots of the parent"]++
		t.lender = t.lenderFor(w)
		t.lender.lentTo = t
	}
	m.assign(t, w)
	switch {
	case r.strategy() == definition.StrategyNone:
	case r.pin == nil && r.pinCleared:
		m.setPin(r, w, state.PinAgain)
	case r.pin == nil:
		m.setPin(r, w, state.PinFirst)
	case r.pin.worker != w && r.pin.worker.isLostOrDraining():
		m.setPin(r, w, state.PinMoved)
	}
}

// isLostOrDraining reports whether the next assignment of a SOFT run moves its pin away from the worker, because the
// worker is lost or draining.
func (w *modelWorker) isLostOrDraining() bool {
	return w.lease == state.LeaseLost || w.mode() == state.ModeDraining
}

// canAcceptNow reports whether a worker may get a task run now. room contains the free slots that the task run can use.
func (w *modelWorker) canAcceptNow(t *modelTask, room modelSlots) bool {
	open := w.mode() == state.ModeActive || w.mode() == state.ModeDraining && t.run.isHard() && t.run.pin.worker == w
	return w.lease == state.LeaseLive && open && !w.drained && w.canRun(t) && t.def.slots.fitsInto(room)
}

// equallyGoodWorkers returns the workers that are equally good for a queued task run. It returns none if the task run
// has to wait.
func (m *model) equallyGoodWorkers(t *modelTask) []*modelWorker {
	r := t.run
	able := m.filterWorkers(m.workers, func(w *modelWorker) bool { return w.canAcceptNow(t, m.freeSlots(w)) })
	if r.pin == nil {
		return m.bestWorkersForUnpinned(t, able)
	}
	if slices.Contains(able, r.pin.worker) {
		return []*modelWorker{r.pin.worker}
	}
	switch {
	case r.isHard():
		return nil
	case r.pin.worker.isLostOrDraining(): // the pin moves, if possible to a worker with room for all queued tasks of the run
		for _, better := range []func(*modelWorker) bool{
			func(w *modelWorker) bool { return w.canRunAll(r) && m.hasRoomFor(w, r) },
			func(w *modelWorker) bool { return m.hasRoomFor(w, r) },
		} {
			if some := m.filterWorkers(able, better); len(some) > 0 {
				return m.bestWorkers(t, some)
			}
		}
		return m.bestWorkers(t, able)
	case r.pin.worker.mode() == state.ModePaused, t.canOverflow && r.pin.worker.lease == state.LeaseLive:
		return m.bestWorkers(t, able)
	}
	return nil
}

// bestWorkersForUnpinned returns the best workers among able for a task run whose run has no pin.
func (m *model) bestWorkersForUnpinned(t *modelTask, able []*modelWorker) []*modelWorker {
	r := t.run
	hard := r.strategy() == definition.StrategyHard
	suits := func(w *modelWorker) bool { return w.canRunAll(r) }
	if p := r.preferredWorker; p != nil && slices.Contains(able, p) && (!hard || suits(p)) {
		return []*modelWorker{p}
	}
	if r.strategy() == definition.StrategyNone {
		return m.bestWorkers(t, able)
	}
	if hard {
		able = m.filterWorkers(able, suits)
	}
	roomy := m.filterWorkers(able, func(w *modelWorker) bool { return m.hasRoomFor(w, r) })
	if some := m.filterWorkers(roomy, suits); len(some) > 0 {
		return m.bestWorkers(t, some)
	}
	if len(roomy) > 0 {
		return m.bestWorkers(t, roomy)
	}
	// A SOFT run waits briefly for a worker that is large enough for all its tasks, instead of using several workers.
	large := func(w *modelWorker) bool {
		return w.lease == state.LeaseLive && w.mode() == state.ModeActive && w.canRun(t) && r.slotsOfQueuedTasks().fitsInto(w.slots)
	}
	if !hard && !t.canOverflow && slices.ContainsFunc(m.workers, large) {
		return nil
	}
	if some := m.filterWorkers(able, suits); len(some) > 0 {
		return m.bestWorkers(t, some)
	}
	return m.bestWorkers(t, able)
}

func (m *model) filterWorkers(all []*modelWorker, is func(*modelWorker) bool) []*modelWorker {
	return slices.DeleteFunc(slices.Clone(all), func(w *modelWorker) bool { return !is(w) })
}

// slotsOfQueuedTasks returns the slots that all queued task runs of the run need together.
func (r *modelRun) slotsOfQueuedTasks() modelSlots {
	var sum modelSlots
	for _, t := range r.tasks {
		if t.status == state.Queued {
			sum = sum.plus(t.def.slots)
		}
	}
	return sum
}

func (m *model) hasRoomFor(w *modelWorker, r *modelRun) bool {
	return r.slotsOfQueuedTasks().fitsInto(m.freeSlots(w))
}

// bestWorkers returns the best workers among able: those with the highest weight of matching labels, and among these
// the least loaded. Workers that often lose their lease are only returned if there are no others.
func (m *model) bestWorkers(t *modelTask, able []*modelWorker) []*modelWorker {
	var out []*modelWorker
	var most, least int
	for _, w := range able {
		weight, load := 0, m.workerLoad(w)
		for _, wish := range t.wishes() {
			if wish.isMetBy(w.labels) {
				weight += wish.weight
			}
		}
		switch {
		case len(out) == 0 || weight > most || weight == most && load < least:
			out, most, least = []*modelWorker{w}, weight, load
		case weight == most && load == least:
			out = append(out, w)
		}
	}
	return out
}

// workerLoad returns the share of the worker's slots in use, in thousandths. It adds 2000 for a worker that often loses
// its lease.
func (m *model) workerLoad(w *modelWorker) int {
	all, free := int32(0), int32(0)
	for i, units := range m.freeSlots(w) {
		free += units
		all += w.slots[i]
	}
	load := int(1000 * (all - free) / all)
	if w.quietUntil != 0 {
		load += 2000
	}
	return load
}

// canBorrow returns the worker on which a task run could use the slots of its parent, which waits for it there. It
// returns nil if the worker has enough room without them.
func (m *model) canBorrow(t *modelTask) *modelWorker {
	for _, w := range m.workers {
		p := t.lenderFor(w)
		if p == nil || w.canAcceptNow(t, m.freeSlots(w)) || !w.canAcceptNow(t, m.freeSlots(w).plus(p.def.slots)) {
			continue
		}
		if t.run.pin != nil || t.run.strategy() != definition.StrategyHard || w.canRunAll(t.run) {
			return w
		}
	}
	return nil
}

// comesBefore reports whether a task run comes before another one in the same queue: by priority, and then by the age
// of the run.
func (t *modelTask) comesBefore(o *modelTask) bool {
	a, b := t.run, o.run
	if (a.pin == nil) != (b.pin == nil) || a.pin != nil && (a.pin.worker != b.pin.worker || a.strategy() != b.strategy() || t.canOverflow != o.canOverflow) {
		return false
	}
	return a.priority > b.priority || a.priority == b.priority && a.age < b.age
}
