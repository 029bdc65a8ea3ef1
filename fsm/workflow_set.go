package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// setWorkflow changes one setting that applies to all versions of a workflow.
func (m *Machine) setWorkflow(c *limpetv1.SetWorkflow) (Result, *Refusal) {
	s := m.st
	w, ok := s.Workflow(state.TenantID(c.GetTenantId()), c.GetWorkflow())
	if !ok {
		return Result{}, refuse(CodeNotFound, "workflow", c.GetWorkflow(), cause.WorkflowUnknown)
	}
	next := *w
	audit := &state.Audit{Tenant: w.Tenant, Actor: c.GetActor(), Target: w.Name}
	switch cancelled := c.GetCancelled(); {
	// Without the feature, nodes ignore the field, and refuse the command because on_lost is missing.
	case c.Cleanup != nil && s.Has(feature.Cleanup):
		name, refusal := findCleanupName(s.View, w, c.GetCleanup())
		if refusal != nil {
			return Result{}, refusal
		}
		next.Cleanup = name
		audit.Action, audit.From, audit.To = "workflow set cleanup", w.Cleanup, name
	case c.StickyKey != nil && s.Has(feature.StickyKeys):
		var refusal *Refusal
		if next.Key, refusal = changeKeyRule(s.View, w, c.GetStickyKey()); refusal != nil {
			return Result{}, refusal
		}
		audit.Action, audit.From, audit.To = "workflow set key", formatKeyRule(w.Key), formatKeyRule(next.Key)
	case cancelled > limpetv1.Cancelled_CANCELLED_UNSET && cancelled <= limpetv1.Cancelled_CANCELLED_ERROR:
		next.Cancelled = cancelled
		audit.Action, audit.From, audit.To = "workflow set cancelled", w.Cancelled.String(), cancelled.String()
	default:
		next.OnLost = definition.OnLost(c.GetOnLost())
		if next.OnLost == definition.OnLostUnset || !supportsOnLost(s.View, c.GetOnLost()) {
			return Result{}, refuse(CodeInvalid, "on_lost", itoa(c.GetOnLost()), cause.OnLostUnknown)
		}
		audit.Action, audit.From, audit.To = "workflow set on_lost", w.Policy().String(), next.OnLost.String()
	}
	s.SetWorkflow(&next)
	m.addAuditRecord(audit)
	if next.Policy() != w.Policy() {
		m.applyNewOnLostPolicy(w.ID)
	}
	return Result{IDs: []string{string(w.ID)}}, nil
}

// findCleanupName returns the registered spelling of name, or a refusal if this workflow can't be the cleanup workflow
// of w. An empty name removes the setting, and is always allowed.
func findCleanupName(v state.View, w *state.Workflow, name string) (string, *Refusal) {
	if name == "" {
		return "", nil
	}
	if refusal := CheckCleanup(v, w, name); refusal != nil {
		return "", refusal
	}
	// CheckCleanup has found the workflow.
	cleanup, _ := v.Workflow(w.Tenant, name)
	return cleanup.Name, nil
}
