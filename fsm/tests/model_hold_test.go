package fsm_test

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// hold returns the hold of the eviction that has ended the previous attempt, or an empty code.
func (t *modelTask) hold() cause.Code {
	if t.log == nil || t.attempt != t.log.evicted+1 || t.status.Final() {
		return ""
	}
	return t.log.hold
}

// isTrial reports whether the attempt follows the second, fourth, eighth hold in a row for changed code, and so on.
func (t *modelTask) isTrial() bool {
	return t.hold() == cause.CodeChanged && slices.Contains([]int{2, 4, 8, 16, 32, 64}, t.log.holds)
}

// holdAfterEviction returns the hold of a task that leaves its worker. given is the hold that the node asks for, if any.
func (t *modelTask) holdAfterEviction(given cause.Code, hasResult bool) cause.Code {
	isBehind, isStopping := t.nextStepToRepeat() != nil, t.worker.mode() != state.ModeActive
	switch {
	case given != "":
		return given
	case isStopping && (isBehind || !hasResult):
		return cause.StepsInterrupted
	case isBehind:
		return t.holdForUnrepeatedStep()
	}
	return ""
}

func (t *modelTask) holdForUnrepeatedStep() cause.Code {
	if t.hold() == cause.CodeChanged {
		return cause.CodeChanged
	}
	return cause.StepNotRepeated
}

// holdIfStalled holds a task whose attempt can't get a result or a new step before it has repeated another step. It returns
// false for other tasks, and after a replay.
func (m *model) holdIfStalled(t *modelTask) bool {
	next := t.nextStepToRepeat()
	if next == nil || t.log.replayed {
		return false
	}
	isWithheld := func(x *modelDurableStep) bool {
		endedEarlier := func(o *modelDurableStep) bool { return o.order > 0 && o.order < x.order }
		return x.attempt == t.attempt && x.order > 0 && (next.known < x.order || slices.ContainsFunc(t.untakenSteps(), endedEarlier))
	}
	if t.hold() != cause.CodeChanged && !slices.ContainsFunc(t.log.path, isWithheld) {
		return false
	}
	m.answerCounts["stalled attempt"]++
	m.evictAttempt(t, t.holdForUnrepeatedStep(), false)
	return true
}

// evictAttempt ends an attempt without using a retry. A task without a hold is queued at once if mayContinue is true.
func (m *model) evictAttempt(t *modelTask, hold cause.Code, mayContinue bool) {
	l := t.useLog()
	isOrderly := hold == "" || hold == cause.StepsInterrupted
	if isOrderly || hold != t.hold() {
		l.holds = 0
	}
	if isOrderly {
		t.requeues, l.waitingLosses = 0, 0
	}
	l.hold, l.holds, l.checks, l.evicted, l.replayed = hold, l.holds+1, 0, t.attempt, false
	m.releaseSlotsOfTask(t)
	t.attempt++
	t.status, t.deadline, t.released, t.lentTo, t.lender = state.Evicted, 0, false, nil, nil
	switch {
	case hold != "":
		m.answerCounts["hold "+string(hold)]++
		m.startHoldPause(t)
	case mayContinue:
		m.queueTask(t)
	}
}

// startHoldPause starts a pause that is 3 s longer than the previous one, up to 5 minutes.
func (m *model) startHoldPause(t *modelTask) {
	t.deadline = m.now.Add(min(5*time.Minute, 3*time.Second*time.Duration(t.log.holds+t.log.checks)))
}

// endHoldPause queues a held task if a worker is ready for it, and otherwise starts the next pause.
func (m *model) endHoldPause(t *modelTask) {
	if m.hasReadyWorker(t) {
		m.queueTask(t)
		return
	}
	t.log.checks++
	m.startHoldPause(t)
}

// hasReadyWorker reports whether a worker could run a held task, regardless of slots. A pinned worker that may still have
// its state gets three pauses to return. After them, another worker counts if the run may move.
func (m *model) hasReadyWorker(t *modelTask) bool {
	r := t.run
	if r.onLostWhenDeleted == nil && r.version.flow.pause != nil {
		return false
	}
	isServed := slices.ContainsFunc(m.workers, func(w *modelWorker) bool {
		unmet := func(wish modelWish) bool { return wish.required && !wish.isMetBy(w.labels) }
		return w.lease == state.LeaseLive && w.mode() == state.ModeActive && w.hasAction(t.def) && !slices.ContainsFunc(t.wishes(), unmet)
	})
	if r.pin == nil {
		return isServed
	}
	w := r.pin.worker
	hasInterrupted := t.hold() == cause.StepsInterrupted && w == t.worker && w.epoch == t.epoch
	isOpen := w.mode() == state.ModeActive || w.mode() == state.ModeDraining && r.isHard() && !hasInterrupted
	if w.lease == state.LeaseLive && isOpen && !w.drained && w.hasAction(t.def) {
		return true
	}
	if w.mayHaveState() && t.log.checks < 3 {
		return false
	}
	rule := r.effectiveOnLost()
	if rule == definition.OnLostFail && t.hasLostItsWorker() && !w.mayHaveState() {
		return true
	}
	return isServed && (!r.isHard() || t.hasLostItsWorker() && (rule == definition.OnLostRepin || rule == definition.OnLostRestart))
}

// mayHaveState reports whether the worker's process, or a later one with its identity, can still have its local state.
func (w *modelWorker) mayHaveState() bool {
	hasProcess := w.lease != state.LeaseLost && w.cause != cause.Unsubscribed
	return w.cause != cause.StateGone && !w.drained && (w.processHost.identity != "" || hasProcess)
}
