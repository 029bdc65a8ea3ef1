package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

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
