package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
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
