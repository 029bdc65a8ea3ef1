package fsm

import (
	"cmp"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// executionTimeout returns how long the running attempt of a task run may take in total.
func executionTimeout(v state.View, t *state.TaskRun) time.Duration {
	return cmp.Or(t.Timeout, v.Task(t).ExecutionTimeout, v.Settings().ExecutionTimeout)
}

// refreshTimeout extends the execution timeout of the current attempt.
func (m *Machine) refreshTimeout(c *limpetv1.RefreshTimeout) (Result, *Refusal) {
	s := m.st
	by := time.Duration(c.GetBy())
	if by <= 0 {
		return Result{}, refuse(CodeInvalid, "increment_timeout_by", by.String(), cause.MustBeLonger, "15s")
	}
	t, refusal := m.findHeldTask(c.GetTenantId(), c.GetTaskRunId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	// A task that asks for more time has started, even if the report about its start has not arrived.
	m.markTaskStarted(t.ID)
	n := *s.MustTaskRun(t.ID)
	if s.Has(feature.AppliedTimeouts) {
		// Unlike the sum of two durations, Add doesn't overflow.
		n.Timeout = time.Duration(state.Instant(executionTimeout(s.View, &n)).Add(by))
	}
	n.ExecuteBy = n.ExecuteBy.Add(by)
	n.Deadline = n.ExecuteBy
	m.storeTaskRun(&n)
	return Result{IDs: []string{string(n.ID)}}, nil
}

// releaseSlot frees the slots of a task run while the task continues. The task run stays at its worker and keeps its
// timeouts.
func (m *Machine) releaseSlot(c *limpetv1.ReleaseSlot) (Result, *Refusal) {
	t, refusal := m.findHeldTask(c.GetTenantId(), c.GetTaskRunId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	if t.Released {
		return Result{IDs: []string{string(t.ID)}, Ignored: true}, nil
	}
	m.releaseSlotsEarly(t)
	return Result{IDs: []string{string(t.ID)}}, nil
}

// findHeldTask returns the task run with an ID. It refuses the call if the calling worker doesn't hold the task run.
func (m *Machine) findHeldTask(tenant, id string, by state.Caller) (*state.TaskRun, *Refusal) {
	t, ok := m.st.TaskRun(state.TaskRunID(id))
	switch {
	case !ok || string(t.Tenant) != tenant:
		return nil, refuse(CodeNotFound, "task_run_external_id", id, cause.TaskRunNotFound, id)
	case !t.Status.Held():
		return nil, refuse(CodeConflict, "task_run_external_id", id, cause.TaskRunNotHeld, t.Status.String())
	}
	return t, m.checkHolder(t, by)
}
