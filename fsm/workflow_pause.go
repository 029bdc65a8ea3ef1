package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Task runs of a paused workflow keep their status, but leave the queue: they don't wait for a place at a limit or for
// a batch, and have no schedule timeout. After the pause, they return to their old places in the queue. Tasks that
// already run are not affected.

const (
	// maxQueueTTL is the longest time for which runs may wait for the end of a pause.
	maxQueueTTL = 100 * 365 * 24 * time.Hour
	// maxTasksPerPauseStep limits the task runs that one step of a pause moves out of the queue, or back into it.
	// maxRunsPerPauseStep limits the runs that one step examines.
	maxTasksPerPauseStep = 1000
	maxRunsPerPauseStep  = 10_000
)

// pauseWorkflow pauses a workflow, changes the settings of its pause, or unpauses it.
func (m *Machine) pauseWorkflow(c *limpetv1.PauseWorkflow) (Result, *Refusal) {
	s := m.st
	w, ok := s.Workflow(state.TenantID(c.GetTenantId()), c.GetWorkflow())
	if !ok {
		return Result{}, refuse(CodeNotFound, "workflow", c.GetWorkflow(), cause.WorkflowUnknown)
	}
	ttl := time.Duration(c.GetQueueTtl())
	if ttl < 0 || ttl > maxQueueTTL {
		return Result{}, refuse(CodeInvalid, "queue_ttl", ttl.String(), cause.QueueTTLOutOfRange)
	}
	res := Result{IDs: []string{string(w.ID)}}
	if !c.GetPaused() && w.Pause == nil {
		res.Ignored = true
		return res, nil
	}
	n, act := *w, "workflow unpause"
	n.Pause, n.Swept = nil, 0
	if c.GetPaused() {
		act = "workflow pause"
		n.Pause = &state.Pause{
			Since: max(s.Now(), 1), Wall: s.Wall(), Expires: c.QueueTtl != nil, TTL: ttl, DropCrons: c.GetDropCrons(), DropScheduled: c.GetDropScheduled(),
		}
		if w.Pause != nil {
			n.Pause.Since, n.Pause.Wall = w.Pause.Since, w.Pause.Wall
		}
	}
	s.SetWorkflow(&n)
	m.addAuditRecord(&state.Audit{Tenant: w.Tenant, Actor: c.GetActor(), Action: act, Target: w.Name})
	m.continueWorkflowPause(&n)
	return res, nil
}

// continueWorkflowPause removes task runs of a paused workflow from the queue, or returns them to it after the pause.
// There may be many task runs, so each call handles a limited number. A timer calls continueWorkflowPause again for the
// rest.
func (m *Machine) continueWorkflowPause(w *state.Workflow) {
	s, n := m.st, *w
	var more bool
	if w.Pause != nil {
		var runs []*state.Run
		runs, n.Swept, more = s.NextLiveRuns(func(r *state.Run) bool { return r.Workflow == w.ID }, w.Swept, maxTasksPerPauseStep, maxRunsPerPauseStep)
		for _, r := range runs {
			m.pauseRun(r, w.Pause)
		}
	} else {
		var back []*state.TaskRun
		for t := range s.Paused(w.ID) {
			if more = len(back) == maxTasksPerPauseStep; more {
				break
			}
			back = append(back, t)
		}
		for _, t := range back {
			m.unpauseTask(t.ID)
		}
	}
	if n.SweepAt = 0; more {
		n.SweepAt = s.Now().Add(1) // the next entry has a later time, so the timer fires then
	}
	s.SetWorkflow(&n)
}

// unpauseTask returns a task run to the queue after a pause. If its workflow was deleted meanwhile, the task run is
// cancelled, because nobody can unpause it.
func (m *Machine) unpauseTask(id state.TaskRunID) {
	s := m.st
	t, ok := s.TaskRun(id)
	if !ok || t.Status != state.Queued || !t.Paused {
		return // a concurrency limit has cancelled the task run
	}
	if w, isDeleted := s.RetiredWorkflow(s.MustVersion(t.Version).Workflow); isDeleted {
		m.endTaskRun(t, state.Cancelled, m.newEndReason(cause.WorkflowDeleted, w.Name))
		return
	}
	n := *t
	n.Paused = false
	m.enqueue(&n)
	m.handlePendingChanges()
}

// handlePauseDeadline handles the deadline of a task run that waits for the end of a pause. The deadline may come from
// an earlier queue TTL of the pause, because continueWorkflowPause needs several steps to change many task runs.
func (m *Machine) handlePauseDeadline(t *state.TaskRun) {
	s := m.st
	if p := s.PauseOf(t); p != nil {
		if until := p.Until(t.QueuedAt); until == 0 || until > s.Now() {
			m.pauseTask(new(*t), p)
			return
		}
		m.endTaskRun(t, state.Cancelled, m.newEndReason(cause.QueueTTLOver, p.TTL.String()))
		return
	}
	m.unpauseTask(t.ID)
}
