package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// maxRestarts limits how often a run starts again because its worker was lost. A run that needs more may itself be the
// cause of the losses, for example because its tasks use too much memory.
const maxRestarts = 3

// supportsOnLost reports whether the rules of the cluster support a value of on_lost.
func supportsOnLost(v state.View, o limpetv1.OnLost) bool {
	last := definition.OnLostRepin
	if v.Has(feature.RestartOnLost) {
		last = definition.OnLostRestart
	}
	return o >= 0 && o <= limpetv1.OnLost(last)
}

// markForOnLostPolicy marks a queued task run if it waits for a lost worker, and if the on_lost policy of its run is not
// to wait. applyOnLostPolicies applies the policy at the end of the command, because the callers of markForOnLostPolicy are
// still changing the run.
func (m *Machine) markForOnLostPolicy(t *state.TaskRun) {
	if t.Status != state.Queued {
		return
	}
	p := m.findPinToLostWorker(t)
	if p != nil {
		m.wakeEvictedParents(p)
	}
	if m.st.CountBindings() > 0 && m.st.MustRun(t.Run).UsesKey() {
		m.noteKeyIfWorkerIsLost(m.st.MustRun(t.Run))
		return
	}
	if p == nil {
		return
	}
	if m.st.OnLost(m.st.MustRun(t.Run)) != definition.OnLostWait {
		m.tasksOfLostWorkers = append(m.tasksOfLostWorkers, t.ID)
	}
}

// maxParentDepth limits how far wakeEvictedParents follows the parents of a run.
const maxParentDepth = 100

// wakeEvictedParents is called when a task run waits for the lost worker of the pin p. An evicted parent on the same worker
// would wait for this run, and only then restart or fail. So the parent is queued, which applies its policy.
func (m *Machine) wakeEvictedParents(p *state.Pin) {
	s := m.st
	if !s.Has(feature.EvictedParents) {
		return
	}
	r := s.MustRun(p.Run)
	for range maxParentDepth {
		parent, ok := s.TaskRun(r.ParentTaskRun)
		if !ok || parent.Tenant != r.Tenant || parent.Status != state.Evicted || len(s.StepsOfChild(r.ID)) == 0 {
			return
		}
		if own := m.findPinToLostWorker(parent); own == nil || own.Worker != p.Worker {
			return
		}
		r = s.MustRun(parent.Run)
		if policy := s.OnLost(r); policy == definition.OnLostRestart || policy == definition.OnLostFail {
			m.tasksToRestore = append(m.tasksToRestore, parent.ID)
			return
		}
	}
}

// wakeParentsOfWaitingRuns calls wakeEvictedParents for the child runs that were already queued when their worker was
// lost. The worker's other marks leave out runs whose policy is to wait.
func (m *Machine) wakeParentsOfWaitingRuns(id state.WorkerID) {
	s := m.st
	if !s.Has(feature.EvictedParents) || !isWorkerLost(s.View, id) {
		return
	}
	isQueued := func(t state.TaskRunID) bool { return s.MustTaskRun(t).Status == state.Queued }
	for p := range s.PinsOf(id) {
		r, ok := s.Run(p.Run)
		if ok && r.ParentTaskRun != "" && p.Strategy == definition.StrategyHard && slices.ContainsFunc(r.Tasks, isQueued) {
			m.wakeEvictedParents(p)
		}
	}
}

// markForOnLostPolicyAfterLastActiveTask is called when the task run t gives up its slots. If no worker runs another task
// of its run, it marks the queued task runs of the run again. applyOnLostPolicies has skipped them while t was active.
func (m *Machine) markForOnLostPolicyAfterLastActiveTask(t *state.TaskRun) {
	s := m.st
	if !s.AnyAffectedByLoss() {
		return
	}
	r := s.MustRun(t.Run)
	_, isPinned := s.Pin(r.ID)
	if !isPinned || s.OnLost(r) == definition.OnLostWait || hasActiveTask(s.View, r, t.ID) {
		return
	}
	for _, id := range r.Tasks {
		m.markForOnLostPolicy(s.MustTaskRun(id))
	}
}

// findPinToLostWorker returns the pin of the run that t belongs to, if the run is pinned HARD to a worker that is lost,
// drained or no longer able to run t. Then the on_lost policy of the run decides what happens. Otherwise,
// findPinToLostWorker returns nil. It also returns nil if a cleanup run waits for its lost worker, or if the policy is
// to wait and the worker is only unable to run t.
func (m *Machine) findPinToLostWorker(t *state.TaskRun) *state.Pin {
	p, ok := m.st.Pin(t.Run)
	if !ok || p.Strategy != definition.StrategyHard {
		return nil
	}
	// A drained worker accepts no more task runs, even if its process is still connected.
	w, known := m.st.Worker(p.Worker)
	if !known || w.Drained {
		return p
	}
	if w.Lease.State == state.LeaseLost && !m.waitsForWorkerToReturn(t, w) {
		return p
	}
	// A worker that has returned without the task's action or a required label can't continue the run either.
	r := m.st.MustRun(t.Run)
	if m.st.OnLost(r) == definition.OnLostWait || permanentObjection(m.st.View, w, m.st.Task(t), r).code == "" {
		return nil
	}
	return p
}

// applyOnLostPolicies applies the on_lost policies of the runs to the task runs that markForOnLostPolicy has marked.
func (m *Machine) applyOnLostPolicies() {
	// idle is the latest run for which the loop has found that no worker runs its tasks. It saves repeated checks,
	// because the list can contain a thousand task runs of one run.
	var idle state.RunID
	for len(m.tasksOfLostWorkers) > 0 {
		id := m.tasksOfLostWorkers[0]
		m.tasksOfLostWorkers = m.tasksOfLostWorkers[1:]
		t, ok := m.st.TaskRun(id)
		if !ok || t.Status != state.Queued {
			continue
		}
		p := m.findPinToLostWorker(t)
		if p == nil {
			continue
		}
		r := m.st.MustRun(t.Run)
		// Wait until no worker runs a task of the run. The end of the last one marks this task run again.
		if r.ID != idle && hasActiveTask(m.st.View, r, "") {
			continue
		}
		idle = r.ID
		waits := *t
		// WaitReason must name the lost worker, even if the task run also waits for a limit, a pause or its batch.
		waits.WaitsForLimit, waits.Paused, waits.Batch = false, false, nil
		why := WaitReason(m.st.View, &waits)
		switch m.st.OnLost(r) {
		case definition.OnLostFail:
			m.endTaskRun(t, m.statusAfterLostWorker(r, p), m.newEndReasonWithDetail(cause.PinLost, why, m.st.Task(t).Name))
		case definition.OnLostRepin:
			m.releasePinToLostWorker(r, p, cause.Because(cause.RepinnedWhenLost).From(why))
		case definition.OnLostRestart:
			m.restartRun(t, p, why)
		case definition.OnLostUnset, definition.OnLostWait:
		}
	}
	m.tasksOfLostWorkers = nil
}

// releasePinToLostWorker removes the pin of a run whose worker can't continue it, so that another worker can.
func (m *Machine) releasePinToLostWorker(r *state.Run, p *state.Pin, why cause.Reason) {
	m.addAuditRecord(&state.Audit{
		Tenant: r.Tenant, Action: "pin release", Target: string(r.ID), From: string(p.Worker), Why: &why,
	})
	m.clearPin(r, p)
}

// restartRun applies the on_lost policy "restart" to a run whose task run t waits for a lost worker. Finished work
// may have created state on this worker, so all tasks run again on another worker. If there is no such work, or if only
// the on-failure task is left, the run continues on another worker. After maxRestarts restarts, t fails. why is the
// reason why t waits.
func (m *Machine) restartRun(t *state.TaskRun, p *state.Pin, why cause.Reason) {
	s := m.st
	r := s.MustRun(t.Run)
	v := s.MustVersion(r.Version)
	loss := why
	// Keep only the loss of the worker, because why also explains how the worker could return.
	if w, ok := s.Worker(p.Worker); ok && w.Lease.State == state.LeaseLost {
		loss = cause.LeaseLost.Because(truncate(w.Name, maxQuotedValue), string(w.ID)).From(leaseReason(s.View, w))
	}
	loss = truncateReason(loss)
	because := cause.Because(cause.RestartedWhenLost).From(loss)
	switch {
	case !hasFinishedWork(s.View, r) || t.Index == v.OnFailure:
		m.releasePinToLostWorker(r, p, because)
	case slices.ContainsFunc(r.Tasks, m.hasUsedUpReassignments): // a restart would repeat that task
		m.endTaskRun(t, m.statusAfterLostWorker(r, p), m.newEndReasonWithDetail(cause.PinLost, why, s.Task(t).Name))
	case r.Restarts >= maxRestarts:
		usedUp := cause.Because(cause.RestartsUsedUp, s.Task(t).Name, itoa(r.Restarts), why.Code.Name()).From(loss)
		m.endTaskRun(t, state.Failed, m.newStoredEndReason(cause.PinLost, usedUp))
	default:
		m.addAuditRecord(&state.Audit{
			Tenant: r.Tenant, Action: "run restart", Target: string(r.ID), From: string(p.Worker), Why: &because,
		})
		restarted := *r
		restarted.Restarts, restarted.RestartWhy = r.Restarts+1, &loss
		m.clearPin(&restarted, p)
		m.leaveSteps(r)
		event := taskevent.Event{Kind: taskevent.Replayed, Cause: cause.PinLost, Worker: string(p.Worker), Why: &loss}
		m.replayRun(r.ID, allTaskIndexes(r), nil, event)
	}
}

// leaveSteps makes the durable tasks of a run start without their earlier steps, which may have created state on a worker
// that the run has lost.
func (m *Machine) leaveSteps(r *state.Run) {
	for _, id := range r.Tasks {
		if old, ok := m.st.DurableLog(id); ok {
			m.startNewBranch(new(*old), old.Branch, 1)
			m.st.DeleteChildKeys(id, nil)
		}
	}
}

// hasFinishedWork reports whether a run has done work that other attempts of its tasks would not repeat: a task has
// completed, or it is durable and has started a child run or a memo.
func hasFinishedWork(s state.View, r *state.Run) bool {
	onFailure := s.MustVersion(r.Version).OnFailure
	for i, id := range r.Tasks {
		if i == onFailure && r.Status.Final() {
			continue // a retry runs this task again only after another failure
		}
		if s.MustTaskRun(id).Status == state.Completed {
			return true
		}
		l, isDurable := s.DurableLog(id)
		for x := range s.DurableSteps(id) {
			if isDurable && x.Kind != state.StepWait && l.Contains(x) {
				return true
			}
		}
	}
	return false
}

// applyNewOnLostPolicy applies the new on_lost policy of a workflow to the task runs that wait for a lost worker. Runs
// with a policy of their own are not affected.
func (m *Machine) applyNewOnLostPolicy(w state.WorkflowID) {
	for t := range m.st.WaitingHardTasks(w) {
		m.markForOnLostPolicy(t)
	}
	if flow, ok := m.st.WorkflowByID(w); ok && m.st.Has(feature.EvictedParents) {
		for _, worker := range m.st.WorkersOf(flow.Tenant) {
			m.wakeParentsOfWaitingRuns(worker.ID)
		}
	}
}
