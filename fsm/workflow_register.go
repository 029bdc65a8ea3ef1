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
// version becomes the latest version again. But a method of a stored class stays stored; see staysStored.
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
	if refusal := checkClassOptions(v, s.Has(feature.SharedCallLimits)); refusal != nil && s.Has(feature.StoredClasses) {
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
	if before != nil && !v.Stored && staysStored(s.View, w, before) {
		w.Declared = old.Declared
		s.SetWorkflow(w)
		s.MarkVersionUnused(v)
		return Result{IDs: []string{string(v.ID), string(w.ID)}}, nil
	}
	m.setLatestVersion(w, v, before)
	return Result{IDs: []string{string(v.ID), string(w.ID)}}, nil
}

// setLatestVersion stores a workflow, which the caller owns, with v in place of its latest version before, which can be nil.
func (m *Machine) setLatestVersion(w *state.Workflow, v, before *state.Version) {
	w.Latest = v.ID
	m.st.SetWorkflow(w)
	m.declareCrons(w, v, before)
	m.declareFilters(w, v)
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
	if refusal := checkClassOptions(v, true); refusal != nil {
		return refusal
	}
	return checkTaskNames(v)
}
