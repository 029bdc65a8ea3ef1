package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// deleteWorkflow deletes a workflow with its schedules and filters. Its runs continue with the versions that they have.
// Runs that wait for the end of a pause are cancelled.
func (m *Machine) deleteWorkflow(c *limpetv1.DeleteWorkflow) (Result, *Refusal) {
	s := m.st
	w, ok := s.Workflow(state.TenantID(c.GetTenantId()), c.GetWorkflow())
	if !ok {
		return Result{}, refuse(CodeNotFound, "workflow", c.GetWorkflow(), cause.WorkflowUnknown)
	}
	versions, runs := s.VersionsOf(w.ID)
	if runs > 0 && !s.Has(feature.DeleteWithRuns) {
		return Result{}, refuse(CodeConflict, "workflow", c.GetWorkflow(), cause.WorkflowHasRuns, itoa(runs))
	}
	going := s.SchedulesOf(w.ID, maxDeletedSchedules+1)
	if len(going) > maxDeletedSchedules {
		return Result{}, refuse(CodeConflict, "workflow", c.GetWorkflow(), cause.WorkflowHasSchedules, itoa(maxDeletedSchedules))
	}
	if live := FindServingWorker(s.View, w); live != "" && !c.GetForce() {
		return Result{}, refuse(CodeConflict, "workflow", c.GetWorkflow(), cause.WorkflowServed, live)
	}
	if refusal := checkFreeWorkflowUnused(s.View, w); refusal != nil {
		return Result{}, refusal
	}
	for _, x := range going {
		s.DeleteSchedule(x)
	}
	for _, x := range s.FiltersOf(w.ID) {
		s.DeleteFilter(x)
	}
	if runs > 0 {
		m.retireWorkflow(w)
	} else {
		for _, v := range versions {
			s.DeleteVersion(v)
		}
		s.DeleteWorkflow(w)
	}
	m.addAuditRecord(&state.Audit{Tenant: w.Tenant, Actor: c.GetActor(), Action: "workflow delete", Target: w.Name, From: itoa(len(versions)) + " versions"})
	return Result{IDs: []string{string(w.ID)}}, nil
}

// retireWorkflow deletes a workflow that still has runs in memory.
func (m *Machine) retireWorkflow(w *state.Workflow) {
	s := m.st
	if now, ok := s.WorkflowByID(w.ID); ok { // deleting the filters may have changed the workflow, so read it again
		w = now
	}
	n := *w
	n.Pause, n.Swept = nil, 0
	s.RetireWorkflow(&n)
	if gone, ok := s.RetiredWorkflow(w.ID); ok && (w.Pause != nil || w.SweepAt != 0) {
		m.continueWorkflowPause(gone)
	}
}

// deleteRetiredWorkflow removes the record of a deleted workflow after the last of its runs was removed from memory.
func (m *Machine) deleteRetiredWorkflow(id state.WorkflowID) {
	s := m.st
	w, ok := s.RetiredWorkflow(id)
	if !ok {
		return
	}
	versions, runs := s.VersionsOf(id)
	if runs > 0 {
		return
	}
	for _, v := range versions {
		s.DeleteVersion(v)
	}
	s.DeleteWorkflow(w)
}

// FindServingWorker returns the name of a connected worker that has registered an action of the workflow, or an empty
// string.
func FindServingWorker(s state.View, w *state.Workflow) (name string) {
	v, ok := s.Version(w.Latest)
	if !ok {
		return ""
	}
	for x := range s.Workers() {
		if x.Name != "" && x.Tenant == w.Tenant && x.Lease.State == state.LeaseLive && slices.ContainsFunc(v.Tasks, func(t definition.Task) bool { return x.HasAction(t.Action) }) {
			return x.Name
		}
	}
	return ""
}
