package fsm_test

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// mode returns the current mode: the one that the worker's process has requested, or else the mode that an operator has
// set.
func (w *modelWorker) mode() state.Mode {
	if w.hasProcessMode {
		return w.processMode
	}
	return w.operatorMode
}

// endProcessMode ends the mode that the worker's process has requested, because the process has ended or come back. It
// also ends a completed drain. A pause by an operator then applies again.
func (m *model) endProcessMode(w *modelWorker) {
	if !w.hasProcessMode && !w.drained && w.cause != cause.Unsubscribed {
		return
	}
	w.hasProcessMode, w.drainBy, w.drained = false, 0, false
	if w.operatorMode == state.ModeDraining {
		w.operatorMode = state.ModeActive
	}
}

// changeRandomWorkerMode pauses, drains or resumes a worker, as an operator or as its own process.
func (m *model) changeRandomWorkerMode() { m.changeModeOf(pick(m, m.workers, "worker")) }

func (m *model) changeModeOf(w *modelWorker) {
	if w == nil {
		return
	}
	mode, by := state.Mode(m.draw(0, 2, "mode")), time.Duration(0)
	if mode == state.ModeDraining && m.oneIn(2, "with a deadline") {
		by = time.Duration(m.draw(1, 9, "deadline")) * time.Second
	}
	// Workers can't request a mode that is less strict than their current one, so the model never does this.
	own, incarnation, says := m.oneIn(3, "by itself") && mode >= w.mode(), "", " by an operator"
	if own {
		incarnation, says = m.drawCaller(w)
		says = " by itself" + says
	}
	c := &limpetv1.SetWorkerMode{TenantId: testTenant, WorkerId: w.id, Mode: limpetv1.WorkerMode(mode), Deadline: int64(by), ByWorker: own, Incarnation: incarnation}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: c}}, func() modelAnswer {
		no := w.callerRefusal(incarnation)
		switch {
		case own && no != fsm.CodeNone, no == fsm.CodeFenced:
			return refusedAnswer(no)
		case own && mode < w.operatorMode:
			return refusedAnswer(fsm.CodeConflict) // an operator has set a stricter mode
		}
		m.changeMode(w, mode, own, by)
		return acceptedAnswer(w.id)
	}, "%s is %s, deadline %s%s", w.name, mode, by, says)
}

func (m *model) changeMode(w *modelWorker, mode state.Mode, own bool, by time.Duration) {
	if mode != w.mode() {
		w.drainBy, w.drained = 0, false
	}
	switch {
	case !own:
		w.operatorMode, w.hasProcessMode = mode, false
	case mode != w.mode() || w.hasProcessMode:
		w.processMode, w.hasProcessMode = mode, true
	}
	// A repeated drain keeps the earlier deadline.
	if at := m.now.Add(by); mode == state.ModeDraining && by > 0 && !w.drained && (w.drainBy == 0 || at < w.drainBy) {
		w.drainBy = at
	}
}

// unsubscribeRandomWorker unsubscribes a worker. The worker then drains, and may still report its task runs.
func (m *model) unsubscribeRandomWorker() {
	w := pick(m, m.workers, "worker")
	if w == nil {
		return
	}
	incarnation, says := m.drawCaller(w)
	c := &limpetv1.RemoveWorker{TenantId: testTenant, WorkerId: w.id, Incarnation: incarnation}
	m.applyAndCompare(&limpetv1.Command{Kind: &limpetv1.Command_RemoveWorker{RemoveWorker: c}}, func() modelAnswer {
		if no := w.callerRefusal(incarnation); no != fsm.CodeNone {
			return refusedAnswer(no)
		}
		if w.lease == state.LeaseLost {
			return repeatedAnswer(w.id)
		}
		if w.mode() != state.ModeDraining || w.hasProcessMode {
			w.processMode, w.hasProcessMode = state.ModeDraining, true
		}
		m.markLeaseSuspect(w, cause.Unsubscribed)
		return acceptedAnswer(w.id)
	}, "goodbye %s%s", w.name, says)
}

// endDrain completes the drain of a worker, and ends its lease. The worker may connect again, but gets no more tasks.
func (m *model) endDrain(w *modelWorker, why cause.Lease) {
	w.drained, w.drainBy = true, 0
	if w.lease != state.LeaseLost {
		m.loseLease(w, why)
	}
}

// endOneIdleLease ends the lease of one worker that has nothing left to do, and reports whether there is one. Such a
// worker holds no task runs. It has unsubscribed, or it is draining and no live run is pinned HARD to it.
func (m *model) endOneIdleLease() bool {
	for _, w := range m.workers {
		if w.mode() != state.ModeDraining || w.drained || w.lease == state.LeaseLost || len(m.heldBy(w)) > 0 {
			continue
		}
		if w.cause == cause.Unsubscribed {
			m.loseLease(w, cause.Unsubscribed)
			return true
		}
		if !slices.ContainsFunc(m.runs, func(r *modelRun) bool { return !r.ended && r.isHard() && r.pin.worker == w }) {
			m.endDrain(w, cause.Drained)
			return true
		}
	}
	return false
}

// applyImmediateChanges applies all changes that need no command and no time, such as the end of an idle lease, until
// nothing changes.
func (m *model) applyImmediateChanges() {
	for again := true; again; {
		for _, r := range m.runs {
			m.settleBlockedTasks(r)
		}
		again = m.endOneIdleLease() || m.wakeOneEvictedParent() || m.applyOneOnLostRule()
	}
}
