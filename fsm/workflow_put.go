package fsm

import (
	"slices"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/naming"
)

// putWorkflow registers a workflow, or a new version of it. If the workflow had the same definition before, the old
// version becomes the latest version again.
func (m *Machine) putWorkflow(c *limpetv1.PutWorkflow) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if _, ok := s.LiveTenant(tenant); !ok {
		return Result{}, refuse(CodeNotFound, "tenant_id", c.GetTenantId(), cause.TenantUnknown)
	}
	if !ids.Valid(c.GetWorkflowId()) || !ids.Valid(c.GetVersionId()) {
		return Result{}, refuse(CodeInvalid, "workflow_id", c.GetWorkflowId(), cause.MustBeUUID)
	}
	v := &state.Version{
		ID: state.VersionID(c.GetVersionId()), Tenant: tenant, Definition: c.GetDefinition(), CreatedWall: s.Wall(), Order: 1,
	}
	if refusal := validateDefinition(v); refusal != nil {
		return Result{}, refusal
	}
	w := &state.Workflow{ID: state.WorkflowID(c.GetWorkflowId()), Tenant: tenant, Name: v.Name, CreatedWall: s.Wall()}
	known := false
	old, ok := s.Workflow(tenant, v.Name)
	if ok {
		refusal := checkNameConflict(s.View, old, v)
		if refusal != nil && !s.Has(feature.CaseSensitiveNames) {
			return Result{}, refusal
		}
		ok = refusal == nil // if the tasks differ too, the definition belongs to another workflow, whose name differs only in case
	}
	if ok {
		if same := s.SameVersion(old, v.Definition); same != nil {
			if v, known = same, true; v.ID == old.Latest {
				return Result{IDs: []string{string(v.ID), string(old.ID)}, Ignored: true}, nil
			}
		}
		n := *old
		w = &n
	}
	if s.Has(feature.SharedConcurrencyLimits) && len(v.Shared()) > 0 {
		if refusal := checkSharedLimitConflicts(s.View, v, w.ID); refusal != nil {
			return Result{}, refusal
		}
		w.Declared = s.Seq()
	}
	if refusal := checkRoomForPatterns(s.View, v, w.ID); refusal != nil {
		return Result{}, refusal
	}
	if refusal := checkRoomForCrons(s.View, v); refusal != nil {
		return Result{}, refusal
	}
	if refusal := checkDeclaredFilters(s.View, v, w.ID); refusal != nil {
		return Result{}, refusal
	}
	if !known {
		v.Workflow, v.Order = w.ID, w.Versions+1
		if refusal := checkRoomForVersion(s.View, v); refusal != nil {
			return Result{}, refusal
		}
		w.Versions++
		s.SetVersion(v)
	}
	before, _ := s.Version(w.Latest)
	w.Latest = v.ID
	s.SetWorkflow(w)
	m.declareCrons(w, v, before)
	m.declareFilters(w, v)
	return Result{IDs: []string{string(v.ID), string(w.ID)}}, nil
}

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
	if live := findServingWorker(s.View, w); live != "" && !c.GetForce() {
		return Result{}, refuse(CodeConflict, "workflow", c.GetWorkflow(), cause.WorkflowServed, live)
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

// findServingWorker returns the name of a connected worker that has registered an action of the workflow, or an empty
// string.
func findServingWorker(s state.View, w *state.Workflow) (name string) {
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

// checkNameConflict refuses the definition v if its name differs only in case from the name of the existing workflow w,
// and w never had the same spelling. But if both have the same tasks, v is a new version of w, because some SDKs send
// all names in lower case.
func checkNameConflict(s state.View, w *state.Workflow, v *state.Version) *Refusal {
	old, ok := s.Version(w.Latest)
	if !ok || slices.EqualFunc(old.Tasks, v.Tasks, func(a, b definition.Task) bool { return a.Action == b.Action }) {
		return nil
	}
	if s.HasVersionNamed(w.ID, v.Name) {
		return nil
	}
	return refuse(CodeConflict, "name", v.Name, cause.WorkflowNameAlike, old.Name)
}

// checkTaskNames refuses a definition with two tasks whose names differ only in case. SDKs would run the same function
// for both.
func checkTaskNames(v *state.Version) *Refusal {
	names := make(map[string]string, len(v.Tasks)) // never iterated, because the order of a map is random
	for i := range v.Tasks {
		name := v.Tasks[i].Name
		if other, taken := names[naming.Fold(name)]; taken {
			return refuse(CodeInvalid, "tasks["+itoa(i)+"].readable_id", name, cause.TaskNameAlike, other)
		}
		names[naming.Fold(name)] = name
	}
	return nil
}

// CheckDefinition returns a refusal if a definition is invalid. Nodes call it when they receive a registration, so that
// invalid definitions don't get into the log. The state machine repeats only some of these checks; see
// validateDefinition.
func CheckDefinition(definition []byte) *Refusal {
	v := &state.Version{Definition: definition}
	if refusal := validateDefinition(v); refusal != nil {
		return refusal
	}
	var d limpetv1.WorkflowDefinition
	if err := proto.Unmarshal(definition, &d); err != nil {
		return refuse(CodeInvalid, "definition", err.Error(), cause.DefinitionUnreadable)
	}
	if refusal := checkSharedLimits(&d); refusal != nil {
		return refusal
	}
	return checkTaskNames(v)
}

// validateDefinition decodes the definition of a version and checks it against the limits. It is only for new
// definitions. Stored definitions can exceed the limits, because they may be older.
func validateDefinition(v *state.Version) *Refusal {
	if refusal := checkSizeLimits(cause.DefinitionTooLarge, sizeLimit{"definition.bytes", len(v.Definition), MaxDefinition}); refusal != nil {
		return refusal
	}
	var d limpetv1.WorkflowDefinition
	if err := proto.Unmarshal(v.Definition, &d); err != nil {
		return refuse(CodeInvalid, "definition", err.Error(), cause.DefinitionUnreadable)
	}
	parents, conditions := 0, 0
	for i, t := range append(d.GetTasks()[:len(d.GetTasks()):len(d.GetTasks())], d.GetOnFailure()) {
		field := "tasks[" + itoa(i) + "]."
		parents += len(t.GetParents())
		conditions += len(t.GetConditions())
		if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{field + "conditions.length", len(t.GetConditions()), maxConditions},
			sizeLimit{field + "worker_labels.length", len(t.GetLabels()), maxDesiredLabels}, sizeLimit{field + "slot_requests.length", len(t.GetSlots()), maxSlotTypes},
			sizeLimit{field + "readable_id.bytes", len(t.GetName()), maxNameBytes}, sizeLimit{field + "action.bytes", len(t.GetAction()), maxNameBytes}); refusal != nil {
			return refusal
		}
	}
	if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{"name.bytes", len(d.GetName()), maxNameBytes}, sizeLimit{"tasks.length", len(d.GetTasks()), MaxTasks},
		sizeLimit{"tasks.parents.length", parents, maxParents}, sizeLimit{"tasks.conditions.length", conditions, maxAllConditions}); refusal != nil {
		return refusal
	}
	if refusal := checkIdempotency(d.GetIdempotency()); refusal != nil {
		return refusal
	}
	return v.Read(&d)
}
