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

// evictTask takes a waiting durable task away from its worker. The worker stops the function of the task when it gets the
// answer, even if a step has ended in the meantime. In this case, the task run is queued at once.
//
// An evicted task run uses no slots and has no timeout. It keeps its places at concurrency limits, as if it still waited on
// its worker, and the pin of its run. If a HARD run has lost its worker, its on_lost policy applies when the task run is
// queued again, so the worker has time to return.
func (m *Machine) evictTask(c *limpetv1.EvictTask) (Result, *Refusal) {
	s, id := m.st, state.TaskRunID(c.GetTaskRunId())
	if t, ok := s.TaskRun(id); ok && string(t.Tenant) == c.GetTenantId() {
		if l, ok := s.DurableLog(id); ok && l.Evictions > 0 && l.EvictedAttempt == c.GetAttempt() && t.Attempt > c.GetAttempt() {
			// The worker has not received the answer to its first request.
			return Result{IDs: []string{string(id)}, Ignored: true}, nil
		}
	}
	_, l, refusal := m.findStepTask(c)
	if refusal != nil {
		return Result{}, refusal
	}
	m.markTaskStarted(id)
	t := s.MustTaskRun(id)
	event := taskevent.Event{Kind: taskevent.Evicted, Worker: string(t.Worker), Text: c.GetReason()}
	hasResult := c.GetUnsure() || l.Ended > c.GetEndedSteps() || !s.AwaitsStep(l)
	var hold *cause.Reason
	if s.Has(feature.DurableHolds) {
		l = m.markUnawaitedSteps(l, c.GetUnawaitedSteps())
		hold = m.holdAfterEviction(t, l, c.GetHold(), hasResult)
	}
	// SDKs measure the ttl from the start of the oldest open wait. So if another step has ended during this wait, its branch
	// may still have been at work. In the next attempt, the branch has the whole ttl.
	m.evictAttempt(t, l, event, hold, hasResult || l.Overlapped)
	return Result{IDs: []string{string(id)}}, nil
}

// evictAttempt ends the attempt of a durable task without using a retry. If hold is set, the task tries again after a
// pause. Otherwise it is queued at once if mayContinue is true, or else when a step ends. The caller must own l.
func (m *Machine) evictAttempt(t *state.TaskRun, l *state.DurableLog, event taskevent.Event, hold *cause.Reason, mayContinue bool) {
	s := m.st
	setHold(l, hold, s.HoldOf(t))
	l.Evictions, l.EvictedAttempt, l.Replayed = l.Evictions+1, t.Attempt, false
	if hold == nil || hold.Code == cause.StepsInterrupted {
		m.forgetLosses(l)
	} else {
		event.Text, event.Why = "", hold
	}
	s.SetDurableLog(l)
	var checkAt state.Instant
	if hold != nil {
		checkAt = s.Now().Add(holdPause(l))
	}
	m.evictTaskRun(s.MustTaskRun(t.ID), event, hold != nil || !mayContinue, checkAt)
}

// markUnawaitedSteps counts an eviction without a request for the steps at some positions, and returns a new copy of the
// log. The caller must own l.
func (m *Machine) markUnawaitedSteps(l *state.DurableLog, nodes []int64) *state.DurableLog {
	for _, node := range nodes {
		if old, ok := m.st.StepAt(l, node); ok && old.Unasked < state.NeverAsked {
			x := *old
			x.Unasked++
			m.st.SetDurableStep(l, &x)
			l = new(*l)
		}
	}
	return l
}

// restoreTask queues an evicted task run because a user asks for it, without waiting until one of its steps ends.
func (m *Machine) restoreTask(c *limpetv1.RestoreTask) (Result, *Refusal) {
	t, refusal := findDurableTask(m.st.View, c.GetTenantId(), c.GetTaskRunId())
	if refusal != nil {
		return Result{}, refusal
	}
	if t.Status != state.Evicted {
		return Result{IDs: []string{string(t.ID)}, Ignored: true}, nil
	}
	m.enqueue(new(*t))
	res := Result{IDs: []string{string(t.ID)}}
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "task restore", res.IDs, "", res)
	return res, nil
}

// findDurableTask returns the task run with an ID. The ID can also belong to a run with a single task. Then the result
// is the task run of this run.
func findDurableTask(s state.View, tenant, id string) (*state.TaskRun, *Refusal) {
	t, ok := s.TaskRun(state.TaskRunID(id))
	if r, isRun := s.Run(state.RunID(id)); !ok && isRun && len(r.Tasks) == 1 {
		t, ok = s.TaskRun(r.Tasks[0])
	}
	if !ok || string(t.Tenant) != tenant {
		return nil, refuse(CodeNotFound, "task_external_id", id, cause.TaskRunUnknown)
	}
	return t, nil
}

// branchTask runs a durable task again from one of its steps. Earlier steps keep their results. The steps of the old
// branch stay in the log, but the task doesn't receive their results any more.
func (m *Machine) branchTask(c *limpetv1.BranchTask) (Result, *Refusal) {
	past, refusal := m.readPastRuns(c.GetTenantId(), c.GetPast())
	if refusal != nil {
		return Result{}, refusal
	}
	s := m.st.View
	record := past[c.GetTaskRunId()]
	if record != nil {
		s = s.Past(record)
	}
	t, refusal := findDurableTask(s, c.GetTenantId(), c.GetTaskRunId())
	if refusal != nil {
		return Result{}, refusal
	}
	old, ok := s.DurableLog(t.ID)
	if !ok {
		return Result{}, refuse(CodeInvalid, "task_external_id", c.GetTaskRunId(), cause.TaskWithoutSteps)
	}
	l := *old
	if b := c.GetBranch(); b != 0 {
		if b < 0 || b > int64(len(l.Forks))+1 {
			return Result{}, refuse(CodeNotFound, "branch_id", itoa(b), cause.BranchUnknown, itoa(len(l.Forks)+1))
		}
		l.Branch = b
	}
	if _, ok := s.DurableStep(t.ID, l.BranchOf(c.GetNode()), c.GetNode()); !ok {
		return Result{}, refuse(CodeNotFound, "node_id", itoa(c.GetNode()), cause.StepUnknown)
	}
	if len(l.Forks)+1 >= maxBranches {
		return Result{}, refuse(CodeExhausted, "task_external_id", c.GetTaskRunId(), cause.BranchesTooMany, itoa(maxBranches))
	}
	if record == nil {
		record = s.Archive(s.MustRun(t.Run))
	}
	plan, refusal := PlanReplay(m.st.View, record, []int{t.Index}, nil, "task_external_id")
	if refusal == nil {
		refusal = m.checkRoomForReplays(t.Tenant, []*ReplayPlan{plan})
	}
	if refusal != nil {
		return Result{}, refusal
	}
	m.storePlannedRuns([]*ReplayPlan{plan}, past)
	branched := new(*m.st.MustDurableLog(t.ID))
	m.startNewBranch(branched, l.Branch, c.GetNode())
	m.replayRun(t.Run, plan.chosen, plan.worker, taskevent.Event{Kind: taskevent.Replayed})
	res := Result{IDs: []string{string(t.ID), itoa(c.GetNode()), itoa(branched.Branch)}}
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "task branch", res.IDs[:1], "", res)
	return res, nil
}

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

// hasReadyWorker reports whether a worker could run the next attempt of a task on hold, if it had a free slot. It also returns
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
