package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func (m *Machine) cancelTasks(c *limpetv1.CancelTasks, why cause.End) (Result, *Refusal) {
	s := m.st
	var todo []*state.TaskRun
	seen := map[string]bool{} // never iterated, because the order of a map is random
	for i, id := range c.GetIds() {
		if seen[id] {
			continue
		}
		seen[id] = true
		if r, ok := s.Run(state.RunID(id)); ok && string(r.Tenant) == c.GetTenantId() {
			for _, t := range r.Tasks {
				if tr, ok := s.TaskRun(t); ok {
					todo = append(todo, tr)
				}
			}
			continue
		}
		t, ok := s.TaskRun(state.TaskRunID(id))
		if !ok || string(t.Tenant) != c.GetTenantId() {
			return Result{}, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, cause.CancelledUnknown)
		}
		todo = append(todo, t)
	}
	// Programs cancel the IDs from a list of runs, so a free run among them is no error.
	if !c.GetDiscardState() {
		todo = slices.DeleteFunc(todo, func(t *state.TaskRun) bool { return s.IsGuarded(s.MustRun(t.Run)) })
	}
	res := Result{IDs: m.cancelTaskRuns(todo, c.GetChildren(), m.newEndReasonWithText(why, c.GetReason()))}
	res.Ignored = len(res.IDs) == 0
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "run cancel", c.GetIds(), c.GetReason(), res)
	return res, nil
}

// cancelTaskRuns cancels the task runs in todo, and returns the IDs of all task runs that it has cancelled. If children
// is true, or if the settings of the cluster require it, it also cancels the runs that these task runs have spawned,
// and the runs that those have spawned, and so on.
func (m *Machine) cancelTaskRuns(todo []*state.TaskRun, children bool, why endReason) (ids []string) {
	s := m.st
	for i := 0; i < len(todo); i++ {
		t := todo[i]
		if s.Settings().CancelChildren || children {
			todo = append(todo, s.SpawnedTaskRuns(t.ID)...)
		}
		// Read the task run again: the end of an earlier task run in the list may have ended it too.
		now, ok := s.TaskRun(t.ID)
		if !ok || now.Status.Final() {
			continue
		}
		ids = append(ids, string(t.ID))
		m.endTaskRun(now, state.Cancelled, why)
	}
	return ids
}
