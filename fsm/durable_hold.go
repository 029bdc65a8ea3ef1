package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// An evicted task normally sleeps until one of its steps ends. That is only right if its function had nothing else to do.
// Otherwise the task gets a hold: a reason, and a timer for its next attempt.
//
//	reason              the function                                  a step that ends
//	-----------------   -------------------------------------------   ----------------
//	StepsInterrupted    may have had a branch at work when its        wakes the task
//	                    worker stopped
//	CodeChanged         asks for other steps than the stored ones     doesn't
//	StepNotRepeated     has not reached one of the stored steps       doesn't
//	StepWaitsForRoom    takes a step for which there is no room       doesn't
//
// A hold uses no retries, and fails a task only through on_lost=fail. The timer queues the task only if a worker is ready
// for it, and the schedule timeout doesn't apply. The pause grows with each try, so many tasks on hold cost little.

const (
	// holdPauseStep is the first pause of a hold. Each further pause is longer by this time, up to maxHoldPause.
	holdPauseStep = 3 * time.Second
	maxHoldPause  = 5 * time.Minute
	// checksForPinnedWorker is how often a task on hold finds its pinned worker absent before it may use another one. This
	// takes 30 seconds, in which the worker can restart with its state.
	checksForPinnedWorker = 3
)

func holdPause(l *state.DurableLog) time.Duration {
	return min(maxHoldPause, holdPauseStep*time.Duration(min(int64(l.Holds)+int64(l.Checks), int64(maxHoldPause/holdPauseStep))))
}

// setHold replaces the hold of the previous attempt. Both can be nil. The caller must own l.
func setHold(l *state.DurableLog, hold, previous *cause.Reason) {
	switch {
	case hold == nil:
		l.Holds = 0
	case previous != nil && previous.Code == hold.Code && hold.Code != cause.StepsInterrupted:
		l.Holds++
	default:
		l.Holds = 1
	}
	l.Hold, l.Checks = hold, 0
}

// holdAfterEviction returns the hold for a task that leaves its worker, or nil. given is the hold that the node asks
// for, or nil. hasResult is true if the attempt may have had a result to act on.
func (m *Machine) holdAfterEviction(t *state.TaskRun, l *state.DurableLog, given *limpetv1.Why, hasResult bool) *cause.Reason {
	s := m.st
	// SDKs pause their worker before they stop. Then they evict each task that has a waiting branch, whatever its ttl.
	w, ok := s.Worker(t.Worker)
	isStopping := ok && w.Mode != state.ModeActive
	next := s.NextStepToRepeat(l)
	switch {
	case given != nil:
		return new(truncateReason(reasonFromProto(given, maxReasonDepth)))
	case next != nil && !isStopping:
		return new(stallReason(s.View, t, next))
	case isStopping && (next != nil || !hasResult):
		return new(cause.Because(cause.StepsInterrupted))
	}
	return nil
}

// stallReason returns why an attempt has not repeated the step next.
func stallReason(v state.View, t *state.TaskRun, next *state.DurableStep) cause.Reason {
	if hold := v.HoldOf(t); hold != nil && hold.Code == cause.CodeChanged {
		return *hold
	}
	if next.Attempt == notTaken {
		// The step is a child run of a call whose other runs have no room yet.
		return cause.Because(cause.StepWaitsForRoom).From(noRoomForRuns(v, "", 0).Why)
	}
	return cause.Because(cause.StepNotRepeated, itoa(next.Node), describeStep(next))
}

// findStall returns why the running attempt of a durable task makes the cluster withhold a result or a step, or nil.
func findStall(v state.View, t *state.TaskRun) *cause.Reason {
	l, ok := v.DurableLog(t.ID)
	if !ok {
		return nil
	}
	if l.Attempt != t.Attempt {
		l = &state.DurableLog{Task: l.Task, Attempt: t.Attempt, Branch: l.Branch, Forks: l.Forks}
	}
	next, hold := v.NextStepToRepeat(l), v.HoldOf(t)
	hasChangedCode := hold != nil && hold.Code == cause.CodeChanged
	if next != nil && (hasChangedCode || v.WithholdsResult(l)) {
		return new(stallReason(v, t, next))
	}
	return nil
}

// holdStalledAttempt is called at the execution timeout of an attempt, and at the end of a trial. If the cluster has
// withheld a result or a step, the task gets a hold instead of an end. After a replay it doesn't, because a user waits for
// the outcome.
func (m *Machine) holdStalledAttempt(t *state.TaskRun) (isOnHold bool) {
	if !m.st.Has(feature.DurableHolds) {
		return false
	}
	why := findStall(m.st.View, t)
	if why == nil || m.st.MustDurableLog(t.ID).Replayed {
		return false
	}
	m.evictAttempt(t, m.copyLog(t), taskevent.Event{Kind: taskevent.Evicted, Worker: string(t.Worker)}, why, false)
	return true
}

// keepHold is called before an attempt is lost with its worker. The hold then applies to the next attempt too.
func (m *Machine) keepHold(t *state.TaskRun) {
	if m.st.HoldOf(t) != nil {
		l := *m.st.MustDurableLog(t.ID)
		l.EvictedAttempt++
		m.st.SetDurableLog(&l)
	}
}

// endHoldPause is called when the pause of a task on hold is over.
func (m *Machine) endHoldPause(t *state.TaskRun) {
	s := m.st
	l := *s.MustDurableLog(t.ID)
	if m.hasReadyWorker(t, &l) {
		m.enqueue(new(*t))
		return
	}
	l.Checks++
	s.SetDurableLog(&l)
	next := *t
	next.Deadline = s.Now().Add(holdPause(&l))
	s.SetTaskRun(&next)
}

// hasReadyWorker reports whether a worker could run the next attempt of a held task, if it had a free slot. It also returns
// true if the task must be queued to fail, because its worker is gone for good.
func (m *Machine) hasReadyWorker(t *state.TaskRun, l *state.DurableLog) bool {
	s := m.st
	p, isPinned := s.Pin(t.Run)
	if s.PauseOf(t) != nil {
		return false
	}
	if !isPinned {
		return s.IsServed(t)
	}
	w, isKnown := s.Worker(p.Worker)
	if isKnown {
		c := candidate{view: s.View, worker: w, task: s.Task(t), run: s.MustRun(t.Run)}
		// A process that drains would interrupt the task again and again.
		hasInterrupted := w.Mode != state.ModeActive && w.ID == t.Worker && w.Lease.Epoch == t.Epoch &&
			l.Hold.Code == cause.StepsInterrupted
		if checkLease(c).code == "" && checkMode(c).code == "" && checkAction(c).code == "" && !hasInterrupted {
			return true
		}
		if w.MayHaveState() && l.Checks < checksForPinnedWorker {
			return false
		}
	}
	// The policies wait and fail leave the worker as much time to return as the task waits, if it can return at all.
	policy := s.OnLost(s.MustRun(t.Run))
	if policy == definition.OnLostFail && (!isKnown || !w.MayHaveState()) && m.findPinToLostWorker(t) != nil {
		return true
	}
	movesIfLost := policy == definition.OnLostRepin || policy == definition.OnLostRestart
	mayMove := p.Strategy == definition.StrategySoft || (movesIfLost && m.findPinToLostWorker(t) != nil)
	return mayMove && s.IsServed(t)
}
