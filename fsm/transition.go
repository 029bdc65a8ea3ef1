package fsm

import (
	"cmp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// This file contains all transitions of task runs, runs and pins. The other files decide whether a transition happens.
// This file carries it out, together with its follow-ups: slots, limits, drains, cleanup runs and other task runs. Only
// this file changes a status, writes a pin, takes or releases slots, and tells the limiter about these changes. A test in
// internal/testtools/lint checks that.
//
// Package limits explains places and keys. News are the entries of the nodes' timelines. To mark a task run for on_lost
// is to note that it waits for a lost worker; see markForOnLostPolicy.
//
// # A task run
//
//	created, or replayed in any state
//	   |
//	   v
//	Blocked ---> Queued ---> Assigned ---> Running
//	             ^  ^  ^         |            |
//	             |  |  |         +-----+------+
//	             |  |  |               | the attempt ends, and another one follows
//	             |  |  +---------------+ lost with its worker, or failed and retried at once
//	             |  +----- Backoff <---+ failed, and retried after a delay
//	             +-------- Evicted <---+ a durable task waits without a worker
//
//	any of these states ---> Completed, Failed, Cancelled or Skipped
//
// A task run that is being queued stays or becomes Blocked while the leader evaluates the keys of its limits. A queued
// task run can also wait for a limit (WaitsForLimit), for its sticky key (WaitsForKey) or for the end of a pause (Paused).
//
//	transition          follow-ups, in order
//	-----------------   ----------------------------------------------------------------------------------------
//	enqueue             after a failed load, a call yields its turn; request places; set the deadline; mark for on_lost
//	pauseRun            leave the queue; mark for on_lost; give up places; a started call yields its turn
//	deferRun            leave the queue; give up places; dropKeyPin
//	admitRun            pinRun if the key is bound; request places; mark for on_lost
//	assignTaskRun       take places; fill the batch; a later attempt forgets its failed children; borrow the
//	                    parent's slots; bind the sticky key; pinRun, or count an overflow in the pin; pin the other
//	                    runs of a new binding; take slots
//	startAttempt        set the execution timeout; the run starts
//	releaseSlotsEarly   releaseSlots, while the task run stays on its worker
//	retryTaskRun        a durable task forgets its failed children and its last refusals; endAttempt
//	returnToQueue       a durable task keeps its hold; endAttempt
//	evictTaskRun        endAttempt
//	resetTaskRun        forget open expressions and children, or the last failed steps; endAttempt
//	endTaskRun          endAttempt; note the sticky keys of waiting children; endRun after the last task run;
//	                    queue or end dependent and on-failure tasks
//
// These two steps are shared:
//
//	endAttempt          releaseSlots; tell the limiter about a retry or an eviction; the call of a timer or of a
//	                    paused method yields its turn; store or enqueue;
//	                    after an end or a reset, give up all places; check the drain of the worker
//	releaseSlots        pass the slots on in the batch, or free them and return a loan; after the run's last
//	                    active task, mark its queued task runs for on_lost
//
// # A run
//
//	Queued -------> Running
//	 ^ |               |
//	 | +-------+-------+
//	 |         v
//	 |     Completed, Failed or Cancelled
//	 |
//	 +--- a replay or restart in any state, unless a task run that isn't replayed is running
//
//	createTaskRuns      enqueue the task runs without parents, or wait for the keys of the workflow's limits
//	shareKey            store the implied claim of the key's first run
//	endRun              free the idempotency key; end the steps of a durable parent; give up places;
//	                    pause the timer that has started the run; note the sticky key; schedule the cleanup
//	                    run; check the drain of the pinned worker
//	returnRun           none: the run comes back from the history as it has ended, and reopenRun follows
//	reopenRun           clearPin if the worker is lost, or else cancel the cleanup run there; follow the sticky
//	                    key; request places again
//
// # A pin
//
//	           pinRun: trigger or assignment
//	no pin ------------------------------------> pinned ---+  pinRun: an assignment moves a SOFT pin,
//	       <------------------------------------   ^       |  or an operator moves any pin
//	        clearPin: operator, on_lost, replay    +-------+
//
//	pinRun              unless it is the run's first pin: news, and schedule or cancel cleanup runs;
//	                    queued SOFT tasks wait for the new worker. An operator's move also adds an event to
//	                    the queued task runs, and ends with a check of the old worker's drain
//	clearPin            schedule the cleanup run, or postpone it until the next pin; news; check the drain
//
// A finished run keeps its pin for replays. run_pin.go explains which worker a pin allows.
//
// # The end of a command
//
// Some follow-ups change other runs, or the run that the caller is still changing. Transitions only note them, and
// finishCommand carries them out: restoring evicted tasks, on_lost policies, sticky keys, free places at limits, and
// cleanup runs.
//
// The check of a drain waits for the end of the command only if a cleanup run is pending on the worker. Otherwise, later
// steps depend on it. For example, a replay takes the last task from a draining worker, which ends its lease, and then
// removes the pin because the lease has ended.
//
// # Adding a follow-up
//
// Add it to the transition and to its row above. The order of the follow-ups is part of the rules, because all builds
// must get the same state from the same log. So a new follow-up, or a new order, needs a row in package feature.
//
// A transition stores a changed copy of an object, and a follow-up may store a newer one. So after a transition, callers
// must read task runs, runs and workers again.

// createTaskRuns creates the task runs of a new run, and queues those that can start. verdict is nil, or contains the
// values of the expressions of the workflow's limits.
func (m *Machine) createTaskRuns(r *state.Run, v *state.Version, verdict *limpetv1.Verdict) {
	needsClaim := len(v.Limits) > 0 && !m.limits.ImpliesClaim(r, v, verdict)
	canQueueAtOnce := !v.Conditional && !needsClaim
	for i := range v.Tasks {
		t := &state.TaskRun{
			ID: r.Tasks[i], Run: r.ID, Tenant: r.Tenant, Version: v.ID, Index: i, Status: state.Blocked,
			Waiting: int32(len(v.Tasks[i].Parents)),
		}
		if canQueueAtOnce && t.Waiting == 0 && i != v.OnFailure {
			m.enqueue(t)
		} else {
			m.st.SetTaskRun(t)
		}
	}
	switch {
	case needsClaim:
		// The limiter calls startRootTasks when the expressions of the workflow's limits have been evaluated.
		m.limits.RunCreated(r, v, verdict)
	case v.Conditional:
		m.startRootTasks(r, v)
	}
	m.addEffect(RunChanged, string(r.ID))
}

// shareKey is called before a new or replayed run is stored whose sticky key has other unfinished runs.
func (m *Machine) shareKey(id state.KeyID) { m.limits.KeyJoined(id) }

// enqueue queues a task run, which then waits for a worker. If a limit or a pause of the workflow holds the task run
// back, it must wait for that first. t must be a copy that the caller owns. Queues are ordered by priority, and then by
// the creation of the runs. So old runs finish first, and a task run that is queued again gets its old position back.
func (m *Machine) enqueue(t *state.TaskRun) {
	s := m.st
	def, pause, r := s.Task(t), s.PauseOf(t), s.MustRun(t.Run)
	if followsFailedLoad(s.View, t, r) {
		m.yieldTurn(r.ID)
		r = s.MustRun(r.ID)
	}
	t.WaitsForKey = false
	if def.Limited() && !m.limits.RequestPlaces(t, def, pause != nil || isDeferred(r)) {
		return
	}
	t.Status, t.Overflow, t.ExecuteBy, t.Timeout = state.Queued, false, 0, 0
	t.Released, t.LentTo, t.Lender = false, "", ""
	t.QueueSeq, t.QueuedAt, t.QueuedWall = r.Seq, s.Now(), s.Wall()
	if pause != nil {
		m.pauseTask(t, pause)
		return
	}
	timeout := cmp.Or(def.ScheduleTimeout, s.Settings().ScheduleTimeout)
	if r.Cleanup {
		timeout = max(timeout, minCleanupScheduleTimeout)
	}
	t.ScheduleBy = s.Now().Add(timeout)
	if t.DelayedUntil = 0; r.ParentTaskRun != "" && def.Batch == nil {
		t.DelayedUntil = drainDelayOf(s.View, r, timeout)
	}
	m.noteKeyIfWaitMayRestart(r)
	m.storeQueued(t, def, r)
}

// storeQueued stores a queued task run of the run r, after its requests for places. t must be a copy that the caller owns.
func (m *Machine) storeQueued(t *state.TaskRun, def *definition.Task, r *state.Run) {
	if t.WaitsForKey = isDeferred(r); t.WaitsForKey {
		t.WaitsForLimit, t.Overflow = false, false
	} else {
		m.limits.TaskQueued(t, def)
	}
	t.Deadline = m.nextDeadline(t)
	m.storeTaskRun(t)
	m.markForOnLostPolicy(t)
}

// deferRun makes a run that has not started wait for its sticky key. Its schedule timeouts continue.
func (m *Machine) deferRun(id state.RunID) {
	s := m.st
	r := m.setKeyStage(id, state.KeyDeferred)
	for _, t := range taskRunsWhere(s.View, r, (*state.TaskRun).WantsWorker) {
		m.storeQueued(new(*t), s.Task(t), r)
		m.limits.TaskPaused(t)
	}
	m.limits.RunPaused(id)
	m.dropKeyPin(id)
}

// admitRun ends the wait of a run for its sticky key. b is the binding of the key, or nil.
func (m *Machine) admitRun(id state.RunID, b *state.Binding) {
	s := m.st
	r := new(*s.MustRun(id))
	r.Sticky = keyInStage(r, state.KeyReady)
	r.Sticky.Displaced = inheritedDisplacement(s.View, r)
	s.SetRun(r)
	if b != nil {
		m.pinRun(newPin(s.View, r, b.Worker, state.PinKey))
		m.noteKeyIfWorkerIsLost(r)
	}
	for _, task := range r.Tasks {
		// Read each task run just before its turn, because a limit can cancel it together with an earlier one.
		if t := s.MustTaskRun(task); t.WaitsForKey {
			next, def := *t, s.Task(t)
			if next.WaitsForKey = false; !def.Limited() || m.limits.RequestPlaces(&next, def, false) {
				m.storeQueued(&next, def, r)
			}
		}
	}
}

// dropKeyPin removes the pin of a run with a sticky key that has left no state on the worker.
func (m *Machine) dropKeyPin(id state.RunID) {
	p := m.st.MustPin(id)
	m.st.SetPin(id, nil)
	m.addPinNews(PinReleased, p, p.Worker)
	m.addEffect(RunChanged, string(id))
}

// keepReadyRunsAhead is called when the ready runs of a key have lost their pins. The limiter would learn of that only after the
// deferred runs, which are newer, have asked for the key's turn.
func (m *Machine) keepReadyRunsAhead(id state.KeyID) {
	s := m.st
	if s.Has(feature.OrderAfterLoss) && s.OldestKeyRun(id, state.KeyDeferred) != nil {
		for _, r := range slices.Collect(s.KeyRuns(id, state.KeyReady)) {
			m.limits.RunUnpinned(r.ID)
		}
	}
}

// blockForKeys makes a task run wait until the leader has evaluated the keys of its limits. t must be a copy that the
// caller owns.
func (m *Machine) blockForKeys(t *state.TaskRun) {
	t.Status, t.Deadline = state.Blocked, 0
	m.storeTaskRun(t)
}

// pauseRun removes the queued task runs of a run from the queue.
func (m *Machine) pauseRun(r *state.Run, p *state.Pause) {
	for _, id := range r.Tasks {
		t := m.st.MustTaskRun(id)
		hasThisPause := t.Paused && t.Deadline == p.Until(t.QueuedAt)
		if t.Status == state.Queued && !hasThisPause && !m.st.IgnoresPause(r, t) {
			m.pauseTask(new(*t), p)
			m.limits.TaskPaused(t)
		}
		isBetweenAttempts := t.Worker != "" && (t.Status == state.Queued || t.Status == state.Backoff)
		if isBetweenAttempts && mustYieldTurn(m.st.View, t) {
			m.yieldTurn(r.ID)
		}
	}
	if !m.st.IsGuarded(r) {
		m.limits.RunPaused(r.ID)
	}
}

// pauseTask changes a queued task run so that it waits outside the queue until its workflow is unpaused. t must be a
// copy that the caller owns.
func (m *Machine) pauseTask(t *state.TaskRun, p *state.Pause) {
	t.Paused, t.WaitsForLimit, t.WaitsForKey, t.Overflow, t.Batch = true, false, false, false, nil
	t.Deadline = p.Until(t.QueuedAt)
	t.ScheduleBy = t.Deadline
	m.storeTaskRun(t)
	m.markForOnLostPolicy(t)
}

// assignment describes the assignment of a task run, or of a batch, to a worker.
type assignment struct {
	worker *state.Worker
	// lender is the waiting task run that lends its slots, or nil. If it is set, workerAfterLoan is a copy of the worker
	// in which these slots are free. Otherwise, it is the worker itself.
	lender          *state.TaskRun
	workerAfterLoan *state.Worker
	reason          string // the scheduler's code for its choice
	mustMovePin     bool   // the scheduler expects that the pin of a SOFT run moves
}

// acceptedTask is a task run whose pin and limits allow an assignment.
type acceptedTask struct {
	task *state.TaskRun
	pin  *state.Pin // the pin of the run after the assignment, or nil if it doesn't change
}

// assignTaskRun assigns a queued task run to a worker. If the task run leads a batch, the other members go with it, and
// share its slots. If the pin of the run or a limit doesn't allow the assignment, assignTaskRun returns a refusal and has
// changed nothing.
func (m *Machine) assignTaskRun(t *state.TaskRun, a *assignment) *Refusal {
	first, refusal := m.takePlaces(t, a.worker, a.mustMovePin)
	if refusal != nil {
		return refusal
	}
	batch := []acceptedTask{first}
	if t.Batch != nil {
		m.limits.FillBatch(t, func(member *state.TaskRun) bool {
			accepted, refusal := m.takePlaces(member, a.worker, false)
			if refusal == nil {
				batch = append(batch, accepted)
			}
			return refusal == nil
		})
	}
	m.addEffect(WorkerChanged, string(a.worker.ID))
	m.storeAssigned(first, a, batch)
	if a.lender != nil {
		m.st.SetWorker(a.workerAfterLoan)
	}
	m.st.UpdateUsedSlots(a.workerAfterLoan, m.st.Task(t).Slots, 1, m.st.Seq())
	for _, member := range batch[1:] {
		m.storeAssigned(member, a, batch)
	}
	if len(a.worker.LoadFailures) > 0 {
		m.resumeAvoidance(m.st.MustTaskRun(t.ID))
	}
	return nil
}

// takePlaces checks that the pin of its run and its limits allow a task run to use a worker, and takes its places at
// the limits. If it returns a refusal, it has changed nothing.
func (m *Machine) takePlaces(t *state.TaskRun, w *state.Worker, mustMovePin bool) (acceptedTask, *Refusal) {
	pin, refusal := pinAfterAssignment(m.st.View, w, t, mustMovePin)
	if refusal == nil && m.st.Task(t).Limited() {
		refusal = m.limits.TakePlaces(t)
	}
	return acceptedTask{t, pin}, refusal
}

// storeAssigned stores one task run as assigned, and the pin of its run. batch contains the task runs of its batch with
// the leader first, or only this task run.
func (m *Machine) storeAssigned(accepted acceptedTask, a *assignment, batch []acceptedTask) {
	s, t, pin := m.st, accepted.task, accepted.pin
	leader := batch[0].task
	next := *t
	next.Status, next.Worker, next.Epoch, next.Reason = state.Assigned, a.worker.ID, a.worker.Lease.Epoch, a.reason
	next.AssignedWall, next.StartedWall = s.Wall(), 0
	next.Deadline = deliveryDeadline(s.View, t, a.worker.ID)
	next.Output, next.Error, next.Cause, next.Why = nil, "", cause.EndNone, nil
	// A durable task forgets its failed children in retryTaskRun instead, because not each of its attempts is a retry.
	// The first attempt after a retry of the run must get the results of the children that were retried with it.
	if t.Attempt > 0 && !m.hasDurableLog(t) && !s.IsFirstAttemptAfterReplay(t) && !keepsFailedCalls(s.View, t) {
		m.forgetFailedChildren(t.ID)
	}
	if a.lender != nil && t.ID == leader.ID {
		lender := *a.lender
		lender.LentTo, next.Lender = t.ID, lender.ID
		s.SetTaskRun(&lender)
	}
	if t.Batch != nil {
		next.Batch = limits.AssignedBatchMember(t, leader, len(batch))
	}
	r := s.MustRun(t.Run)
	if r.Sticky != nil {
		m.markIfUnrecorded(r, a.worker)
	}
	hasBoundKey := r.UsesKey() && m.useKey(r, &next, a.worker)
	overflows := pin != nil && pin.Worker != next.Worker
	switch {
	case overflows:
		s.AddTaskEvents(&next, taskevent.Event{Kind: taskevent.Overflowed, Worker: string(next.Worker), Text: string(pin.Worker)})
	case pin != nil && pin.Moves > 0:
		s.AddTaskEvents(&next, pinMovedEvent(pin))
	}
	// Store the task run before the pin, because a new pin moves all queued task runs of the run to another queue.
	m.storeTaskRun(&next)
	switch {
	case overflows:
		s.SetPin(t.Run, pin)
	case pin != nil:
		m.pinRun(pin)
	}
	if hasBoundKey {
		m.pinReadyRuns(r.Sticky.ID, next.Worker)
	}
	m.noteAssignedFreeRun(r)
	m.queueTimes = append(m.queueTimes, s.Now().Sub(t.QueuedAt))
}

// startAttempt marks an assigned task run as running, because its worker has started it.
func (m *Machine) startAttempt(t *state.TaskRun) {
	s := m.st
	timeout := cmp.Or(s.Task(t).ExecutionTimeout, s.Settings().ExecutionTimeout)
	next := *t
	next.Status, next.StartedWall = state.Running, s.Wall()
	next.ExecuteBy = s.Now().Add(timeout)
	next.Deadline = next.ExecuteBy
	if s.Has(feature.AppliedTimeouts) {
		next.Timeout = timeout
	}
	m.storeTaskRun(&next)
	m.markRunStarted(t.Run)
}

// attemptEnd is the reason why a task run leaves its worker.
type attemptEnd uint8

const (
	// attemptFinal means that the task run has ended, or that a replay begins it anew.
	attemptFinal attemptEnd = iota
	// attemptFailed means that the attempt has failed, and that a retry follows.
	attemptFailed
	// attemptLost means that the task is not at fault, for example because its worker is lost.
	attemptLost
	// attemptEvicted means that a durable task continues later where it has stopped.
	attemptEvicted
)

// endAttempt is the only way in which a task run leaves its worker. It replaces the task run ended with next, a copy
// that has the new status and that the caller owns.
//
// For attemptFinal, ended can have any status, even a final one before a replay. Its field Worker then names the worker
// of an earlier attempt, or none. A follow-up that is only about leaving a worker must check ended.Status.Held.
func (m *Machine) endAttempt(ended, next *state.TaskRun, how attemptEnd) {
	m.releaseSlots(ended)

	// The limiter must know about the end of this attempt before the next one requests its places.
	isLimited := m.st.Task(ended).Limited()
	switch {
	case !isLimited:
	case how == attemptFailed, how == attemptLost && ended.Status == state.Running:
		m.limits.TaskRetried(ended, next.Status == state.Backoff)
	case how == attemptEvicted:
		m.limits.TaskEvicted(ended)
	}

	if how != attemptFinal && mustYieldTurn(m.st.View, next) {
		m.yieldTurn(ended.Run)
	}
	if next.Status == state.Queued {
		m.enqueue(next)
	} else {
		m.storeTaskRun(next)
	}

	// TaskEnded checks whether other task runs of the run are still queued, so this task run must be stored first.
	if isLimited && how == attemptFinal {
		hasStarted := ended.StartedWall != 0 || next.StartedWall != 0
		m.limits.TaskEnded(next, hasStarted)
	}
	if ended.Status.Held() && (how == attemptFinal || how == attemptFailed) {
		m.noteInterruption(ended, next)
	}
	if ended.Worker != "" {
		m.endLeaseIfDrained(ended.Worker)
	}
}

// yieldTurn makes a call between two attempts wait like a call that has not started. Other calls can then pass it, and its
// key can leave the worker. The caller must queue or pause its task run, unless that waits for its backoff.
func (m *Machine) yieldTurn(id state.RunID) {
	r := m.st.MustRun(id)
	m.limits.TurnYielded(r)
	if r.Sticky.Stage == state.KeyStaying {
		m.setKeyStage(id, state.KeyReady)
		m.noteKey(r.Sticky.ID)
	}
}

// retryTaskRun ends a failed attempt, and queues the next one after delay. This uses up one retry.
func (m *Machine) retryTaskRun(t *state.TaskRun, why endReason, delay time.Duration) {
	s := m.st
	next := *t
	s.NextAttempt(&next, why.event(taskevent.Failed, t.Worker), taskevent.Event{Kind: taskevent.Retrying})
	next.Failures++
	next.Status, next.Cause, next.Error, next.Why = state.Queued, why.cause, why.text, why.detail
	if delay > 0 {
		next.Status, next.ExecuteBy, next.Deadline = state.Backoff, 0, s.Now().Add(delay)
	}
	if m.hasDurableLog(t) {
		m.forgetFailedChildren(t.ID)
		m.withdrawLastRefusals(t.ID)
	}
	r := s.MustRun(t.Run)
	if isFreeRunOfClass(s.View, r) {
		next.Requeues = 0 // rare requeues would add up during a long outage, and end the run
	}
	m.endAttempt(t, &next, attemptFailed)
	if r.FreesKey() {
		m.noteFailedFreeRun(r, &next)
	}
}

// returnToQueue takes a task run away from its worker, and queues it again. This uses up no retry.
func (m *Machine) returnToQueue(t *state.TaskRun, why endReason) {
	m.keepHold(t)
	next := *t
	m.st.NextAttempt(&next, why.event(taskevent.Reassigned, t.Worker))
	next.Status = state.Queued
	m.endAttempt(t, &next, attemptLost)
}

// returnAfterPause is like returnToQueue for a call, which is queued only after the pause.
func (m *Machine) returnAfterPause(t *state.TaskRun, why endReason, pause time.Duration) {
	next := *t
	m.st.NextAttempt(&next, why.event(taskevent.Reassigned, t.Worker))
	next.Status, next.Cause, next.Error, next.Why = state.Backoff, why.cause, why.text, why.detail
	next.ExecuteBy, next.Deadline = 0, m.st.Now().Add(pause)
	m.endAttempt(t, &next, attemptLost)
}

// holdInDoubt takes a call away from its worker until an operator settles it. This uses up no retry.
func (m *Machine) holdInDoubt(t *state.TaskRun, why cause.Reason) {
	next := *t
	m.st.NextAttempt(&next, taskevent.Event{Kind: taskevent.Reassigned, Worker: string(t.Worker), Why: &why})
	next.Status, next.Why, next.ExecuteBy, next.Deadline = state.Backoff, &why, 0, 0
	m.endAttempt(t, &next, attemptLost)
}

// evictTaskRun takes a durable task away from its worker. If mustWait is true, the task run has no timeout and waits
// until one of its steps ends, or until checkAt if that isn't 0. Otherwise, it is queued at once.
func (m *Machine) evictTaskRun(t *state.TaskRun, why taskevent.Event, mustWait bool, checkAt state.Instant) {
	next := *t
	m.st.NextAttempt(&next, why)
	next.Status = state.Queued
	if mustWait {
		next.Status, next.Deadline, next.ScheduleBy, next.ExecuteBy = state.Evicted, checkAt, 0, 0
		next.Released, next.LentTo, next.Lender, next.Batch = false, "", "", nil
	}
	m.endAttempt(t, &next, attemptEvicted)
}

// resetTaskRun resets a task run for a replay, so that it waits for its parents again. Its attempt numbers continue,
// because a worker may still run the last attempt. The event why is added to the history of this attempt.
func (m *Machine) resetTaskRun(t *state.TaskRun, why taskevent.Event) {
	s := m.st
	last := *t
	if t.Status.Held() || t.Status.Final() {
		s.NextAttempt(&last, why)
	}
	next := &state.TaskRun{
		ID: t.ID, Run: t.Run, Tenant: t.Tenant, Version: t.Version, Index: t.Index, Status: state.Blocked,
		Attempt: last.Attempt, Worker: t.Worker, Epoch: t.Epoch, Past: last.Past.Before(last.Attempt),
	}
	// A restart after a lost worker must not renew the task's own limit on such losses.
	if why.Cause == cause.PinLost {
		next.Reassignments, next.LostWorkers = t.Reassignments, t.LostWorkers
	}
	// Conditions of the last attempt may still wait for the leader's evaluation.
	s.DeleteCases(t.ID)
	m.closeStream(t)
	// A durable task continues with the child runs in its log, and a call with its calls.
	switch {
	case m.hasDurableLog(t):
		m.prepareStepsForReplay(t)
	case !s.KeepsCalls(t):
		s.DeleteChildKeys(t.ID, nil)
	case !t.Status.Final() && !keepsFailedCalls(s.View, t): // the reset removes the cause by which the next attempt would do this
		m.forgetFailedChildren(t.ID)
	}
	m.endAttempt(t, next, attemptFinal)
}

// endTaskRun sets the final status of a task run. It also ends or queues the task runs that depend on it, and ends the
// run after its last task run.
func (m *Machine) endTaskRun(t *state.TaskRun, status state.Status, why endReason) {
	m.endTaskRunWithOutput(t, status, why, t.Output)
}

// endTaskRunWithOutput is like endTaskRun, and also stores the output of t.
func (m *Machine) endTaskRunWithOutput(t *state.TaskRun, status state.Status, why endReason, output []byte) {
	// A list replaces recursion, because the end of one task run can end a chain of a thousand others.
	type pendingEnd struct {
		task   *state.TaskRun
		status state.Status
		why    endReason
	}
	s := m.st
	pending := []pendingEnd{{t, status, why}}
	for len(pending) > 0 {
		end := pending[0]
		pending = pending[1:]
		if end.task.Status.Final() {
			continue
		}
		final := *end.task
		if end.task == t {
			final.Output = output
		}
		final.Status, final.Cause, final.Error, final.Why = end.status, end.why.cause, end.why.text, end.why.detail
		final.Deadline, final.FinishedWall, final.Paused, final.WaitsForKey = 0, s.Wall(), false, false
		if final.Status == state.Completed {
			final.MarkStarted(s.Wall())
		}
		final.IsSpent = final.IsSpent || endsSpent(s.View, &final)
		m.endAttempt(end.task, &final, attemptFinal)
		m.noteKeysOfAbandonedCalls(final.ID)
		m.countEndedTask(&final)
		for _, dependent := range m.dependentTaskRuns(&final) {
			if planned := m.countEndedParent(dependent); planned.task != "" {
				pending = append(pending, pendingEnd{s.MustTaskRun(planned.task), planned.status, planned.endReason})
			}
		}
		if unneeded := m.queueOnFailureTask(final.Run); unneeded != nil {
			pending = append(pending, pendingEnd{unneeded, state.Skipped, endReason{cause: cause.NotNeeded}})
		}
	}
}

// storeTaskRun stores a task run, and wakes the readers of its run.
func (m *Machine) storeTaskRun(t *state.TaskRun) {
	m.st.SetTaskRun(t)
	m.addRunChangedEffect(t)
}

// markRunStarted marks a run as running after the first report about one of its task runs.
func (m *Machine) markRunStarted(id state.RunID) {
	if r := m.st.MustRun(id); r.Status == state.Queued {
		next := *r
		next.Status, next.StartedWall = state.Running, m.st.Wall()
		m.st.SetRun(&next)
	}
}

// countEndedTask is called when the task run t has ended. It ends its run if this was the last one.
func (m *Machine) countEndedTask(t *state.TaskRun) {
	next := *m.st.MustRun(t.Run)
	if t.Status == state.Completed && next.Status == state.Queued { // a short task doesn't report its start
		next.Status, next.StartedWall = state.Running, m.st.Wall()
	}
	next.Open--
	if next.Open == 0 {
		m.endRun(&next)
	} else {
		m.st.SetRun(&next)
	}
}

// endRun ends a run whose task runs have all ended. r must be a copy that the caller owns.
func (m *Machine) endRun(r *state.Run) {
	s := m.st
	r.Status = m.finalStatus(r)
	r.FinishedAt, r.FinishedWall = s.Now(), s.Wall()
	m.releaseIdempotencyKeyAtEnd(r)
	s.SetRun(r)
	m.endChildSteps(r)
	m.endCallOfAnotherKey(r)
	if len(s.MustVersion(r.Version).Limits) > 0 {
		m.limits.RunEnded(r.ID)
	}
	m.addEffect(RunFinished, string(r.ID))
	if r.Sticky != nil {
		m.leaveKey(r)
	}
	if p, isPinned := s.Pin(r.ID); isPinned {
		m.scheduleCleanupAtEnd(r, p.Worker)
		m.endLeaseIfDrained(p.Worker)
	} else if r.ReleasedFrom != "" {
		m.scheduleCleanupAtEnd(r, r.ReleasedFrom)
	}
}

// returnRun stores a finished run from the history, or replaces the stored run with a record of another version. The caller
// must replay the run in the same command.
func (m *Machine) returnRun(a *state.Archived) {
	if r, ok := m.st.Run(a.Run.ID); ok {
		m.st.DeleteRun(r)
	} else {
		returned := *a
		returned.Run = new(*a.Run)
		returned.Run.EarlierEnd = int64(a.Run.FinishedAt)
		a = &returned
	}
	m.st.ReturnRun(a)
}

// reopenRun marks a run as unfinished after resetTaskRun has reset some of its task runs. If needsKeys is true, the
// caller must leave these task runs blocked: the limiter starts them when it has the keys of the workflow's limits.
func (m *Machine) reopenRun(r *state.Run, v *state.Version) (needsKeys bool) {
	s := m.st
	next := *r
	next.Open, next.Status = 0, state.Queued
	next.StartedWall, next.FinishedAt, next.FinishedWall = 0, 0, 0
	// Only an operator or a client replays a finished run. It may then start again as often as a new run.
	if r.Status.Final() {
		next.Restarts, next.RestartWhy = 0, nil
		if s.Has(feature.RunRetries) {
			next.ReplayedWall = s.Wall()
		}
	}
	for _, id := range r.Tasks {
		status := s.MustTaskRun(id).Status
		if !status.Final() {
			next.Open++
		}
		// A task run that isn't replayed continues.
		if status.Simple() == state.Running {
			next.Status, next.StartedWall = state.Running, r.StartedWall
		}
	}
	var keyWorker state.WorkerID
	rejoinsKey := r.UsesKey() && r.Status.Final()
	if rejoinsKey {
		keyWorker = m.joinKey(&next)
	}
	s.SetRun(&next)
	p, isPinned := s.Pin(r.ID)
	switch {
	case !isPinned:
	case rejoinsKey && p.Worker != keyWorker, !r.UsesKey() && replayRemovesPin(s.View, p):
		m.clearPin(&next, p)
		isPinned = false
	default:
		m.cancelCleanup(r.ID, p.Worker)
	}
	if keyWorker != "" && !isPinned {
		m.pinRun(newPin(s.View, s.MustRun(r.ID), keyWorker, state.PinKey))
	}
	return m.limits.RunReplayed(r, v)
}

// pinRun pins a run to a worker, or moves its pin there. p comes from newPin or movedPin.
func (m *Machine) pinRun(p *state.Pin) {
	s := m.st
	s.SetPin(p.Run, p)
	// A new pin after clearPin counts as a move too, even to the same worker.
	if p.Moves > 0 {
		m.addPinNews(PinMoved, p, p.From)
		m.scheduleCleanupAfterMove(p)
	}
	// An assignment adds the event to the assigned task run instead.
	if p.Cause == state.PinOperator {
		m.addEventToQueuedTasks(p.Run, pinMovedEvent(p))
	}
	if p.Strategy == definition.StrategySoft {
		m.restartWaitForPinnedWorker(p.Run)
	}
	m.addEffect(RunChanged, string(p.Run))
	// An assignment moves only SOFT pins, and no drain waits for a SOFT pin.
	if p.Cause == state.PinOperator {
		m.endLeaseIfDrained(p.From)
	}
}

// clearPin removes the pin p of a run. The run stores which worker it was pinned to, for its history.
func (m *Machine) clearPin(r *state.Run, p *state.Pin) {
	next := *r
	next.Unpinned, next.UnpinnedFrom = max(r.Unpinned, p.Moves)+1, p.Worker
	m.scheduleCleanupAfterRelease(&next, p)
	m.st.SetRun(&next)
	m.st.SetPin(r.ID, nil)
	m.addPinNews(PinReleased, p, p.Worker)
	m.addEffect(RunChanged, string(r.ID))
	m.endLeaseIfDrained(p.Worker)
}

// releaseSlotsEarly frees the slots of a task run that continues at its worker.
func (m *Machine) releaseSlotsEarly(t *state.TaskRun) {
	m.releaseSlots(t)
	next := *t
	next.Released, next.LentTo, next.Lender = true, "", ""
	m.st.AddTaskEvents(&next, taskevent.Event{Kind: taskevent.SlotReleased, Worker: string(t.Worker)})
	m.st.SetTaskRun(&next)
}

// releaseSlots frees the slots that a task run occupies at its worker. But the slots of a batch pass to another task
// run of the batch, and borrowed slots return to the parent task run. releaseSlots doesn't change t itself.
func (m *Machine) releaseSlots(t *state.TaskRun) {
	if !t.Status.Held() {
		return
	}
	s := m.st
	// The caller's copy may be older than the end of another member, from which t has received the slots of the batch.
	if t.Batch != nil {
		t = s.MustTaskRun(t.ID)
	}
	w, ok := s.Worker(t.Worker)
	if !ok {
		return
	}
	if !m.passSlotsToBatchMember(t) {
		if t.TakesSlots() {
			w = s.UpdateUsedSlots(w, s.Task(t).Slots, -1, 0)
		}
		m.returnBorrowedSlots(t, w)
	}
	m.addEffect(WorkerChanged, string(w.ID))
	if w.Lease.State != state.LeaseLost {
		m.markForOnLostPolicyAfterLastActiveTask(t)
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
		// The end of a member that has released its slots would not free the slots of the batch.
		if member, ok := s.TaskRun(state.TaskRunID(id)); ok && member.ID != t.ID && !member.Released {
			heir = new(*member)
			break
		}
	}
	if heir == nil {
		return false
	}
	heir.Batch = new(*heir.Batch)
	heir.Batch.SharesSlots = false
	heir.LentTo, heir.Lender = t.LentTo, t.Lender
	s.SetTaskRun(heir)
	if child, ok := s.TaskRun(t.LentTo); ok {
		borrower := *child
		borrower.Lender = heir.ID
		s.SetTaskRun(&borrower)
	}
	if parent, ok := s.TaskRun(t.Lender); ok && parent.LentTo == t.ID {
		lender := *parent
		lender.LentTo = heir.ID
		s.SetTaskRun(&lender)
	}
	return true
}

// returnBorrowedSlots returns borrowed slots to the parent task run that has lent them, when the borrower t ends. If
// t has lent them on, its own borrower returns them instead. If the slots are no longer free, the parent task run
// continues without them.
func (m *Machine) returnBorrowedSlots(t *state.TaskRun, w *state.Worker) {
	if t.Lender == "" {
		return
	}
	s := m.st
	parent, ok := s.TaskRun(t.Lender)
	if !ok || parent.LentTo != t.ID || !parent.Status.Held() || parent.Worker != w.ID {
		return
	}
	if next, ok := s.TaskRun(t.LentTo); ok && next.Lender == t.ID && next.Status.Held() && s.Has(feature.LoanChains) {
		lender, borrower := *parent, *next
		lender.LentTo, borrower.Lender = next.ID, parent.ID
		s.SetTaskRun(&lender)
		s.SetTaskRun(&borrower)
		return
	}
	slots := s.Task(parent).Slots
	if !w.Fits(slots) {
		return
	}
	lender := *parent
	lender.LentTo = ""
	s.SetTaskRun(&lender)
	s.UpdateUsedSlots(w, slots, 1, 0)
}

// finishCommand does the work that the transitions of a command or timer have left for its end. It gives free places at
// limits to waiting runs, then requests places for the runs that the command has created, and then starts cleanup runs.
func (m *Machine) finishCommand() {
	m.handlePendingChanges()
	for m.limits.StartNextRun() {
		m.handlePendingChanges()
	}
	m.startCleanups()
}

// queueNewRunsNow queues the task runs of new runs with limits before the end of the command, so that these runs can be admitted
// ahead of others. The command must not have freed a place.
func (m *Machine) queueNewRunsNow() {
	for m.limits.StartNextRun() {
	}
}

// handlePendingChanges restores evicted task runs, applies the policies for lost workers, settles sticky keys, and admits
// runs that wait at limits. Each of these can cause the others, so it repeats them until no work is left.
func (m *Machine) handlePendingChanges() {
	for {
		for len(m.tasksToRestore)+len(m.tasksOfLostWorkers)+len(m.keysToSettle)+len(m.workersToSettle) > 0 {
			m.restoreTasks()
			m.applyOnLostPolicies()
			m.settleKeys()
		}
		if !m.limits.HandleNextChange() {
			return
		}
	}
}

// startCleanups starts a cleanup run for each run that has left its worker since the last call.
func (m *Machine) startCleanups() {
	for len(m.pendingCleanups) > 0 {
		pending := m.pendingCleanups[0]
		m.startCleanup(pending)
		// Shorten the list first, because endLeaseIfDrained keeps the leases of the workers in it.
		m.pendingCleanups = m.pendingCleanups[1:]
		m.endLeaseIfDrained(pending.worker)
		if len(m.pendingCleanups) == 0 {
			m.pendingCleanups = nil
			// The limits of the cleanup workflow can end other runs, which adds to the list again.
			m.handlePendingChanges()
		}
	}
}
