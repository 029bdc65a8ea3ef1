package fsm

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/callinput"
)

// This file applies the options of a class to its runs. stored_commit.go has the overview.
//
// In a deploy that makes a class stored, old workers would complete calls without storing them. So a stored method has an
// action of its own, which only new workers register. They register the old action too, for the calls that wait already. An
// old worker that starts again doesn't change the class back while it has stored keys or a connected new worker. If it has
// changed the class back, the first commit makes it stored again.

// checkClassOptions refuses a stored or shared version unless it has the shape that the rules for it need. If
// allowsSharedLimit is true, a shared method can have one limit that no other workflow has.
func checkClassOptions(v *state.Version, allowsSharedLimit bool) *Refusal {
	hasSharedLimit := allowsSharedLimit && len(v.Limits) == 1 && len(v.Shared()) == 0 && len(v.Tasks[0].Limits) == 0
	hasOtherLimits := v.Tasks[0].Limited() && !hasSharedLimit
	if v.SharedMethod && (!v.IsMethod() || hasOtherLimits) {
		return refuse(CodeInvalid, "name", v.Name, cause.SharedWorkflowUnfit)
	}
	hasRightLimits := v.SharedMethod || len(v.Limits) == 1
	hasStoredSuffix := strings.HasSuffix(v.Tasks[0].Action, limpetv1.StoredActionSuffix)
	if v.Stored && (!v.IsMethod() || !hasRightLimits || v.Idempotency != nil || !hasStoredSuffix) {
		return refuse(CodeInvalid, "name", v.Name, cause.StoredWorkflowUnfit, limpetv1.StoredActionSuffix)
	}
	return nil
}

// mustCommit reports whether the worker w needs a commit to complete the run r, which uses a key. That is also true for an old
// call of a key with stored data, so an old worker can't complete such a call.
func mustCommit(s state.View, r *state.Run, w *state.Worker) bool {
	v := s.MustVersion(r.Version)
	if !s.Has(feature.StoredClasses) || !v.IsMethod() {
		return false
	}
	if v.Stored {
		return true
	}
	_, hasData := s.StoredKey(r.Sticky.ID)
	return hasData || hasStoredAction(w, v.Tasks[0].Action)
}

// makeClassStored is called when the worker w has stored the first key of a class. An old worker may have registered the class
// after w did, while w wasn't connected. Then all calls would be refused from now on, because w doesn't register it again.
func (m *Machine) makeClassStored(w *state.Worker, space string) {
	s := m.st
	for _, flow := range slices.Collect(s.Workflows(w.Tenant)) {
		latest := s.MustVersion(flow.Latest)
		if latest.Stored || latest.KeySpace != space || !latest.IsMethod() {
			continue
		}
		versions := newestVersionsFirst(s.View, flow)
		fits := func(v *state.Version) bool { return v.Stored && len(runObjections(s.View, w, v, &state.Run{}, 1)) == 0 }
		if i := slices.IndexFunc(versions, fits); i >= 0 {
			m.setLatestVersion(new(*flow), versions[i], latest)
		}
	}
}

// staysStored reports whether the latest version of a workflow is stored, and must not be replaced by a version that isn't.
func staysStored(s state.View, flow *state.Workflow, latest *state.Version) bool {
	return latest.Stored && s.Has(feature.StoredClasses) && (s.HasStoredKeys(flow.Tenant, latest.KeySpace) || FindServingWorker(s, flow) != "")
}

// checkMethodIsStored refuses a run of a method that would ignore the stored keys of its class.
func checkMethodIsStored(s state.View, v *state.Version) *Refusal {
	if !v.Stored && v.IsMethod() && s.HasStoredKeys(v.Tenant, v.KeySpace) {
		return refuse(CodeConflict, "name", v.Name, cause.MethodNotStored, v.KeySpace)
	}
	return nil
}

// isUnrecorded reports whether a new run of the version v must not be recorded. During a deploy, old workers can get runs of an
// earlier version, so the latest version counts too.
func isUnrecorded(s state.View, v *state.Version) bool {
	return s.Has(feature.UnrecordedRuns) && (v.Unrecorded || s.MustVersion(s.MustWorkflow(v.Workflow).Latest).Unrecorded)
}

// markIfUnrecorded is called when a run with a key is assigned to w. The run can have the definition of older code than the
// worker's, for example because a restore has brought it back, or because an older worker has registered it later.
func (m *Machine) markIfUnrecorded(r *state.Run, w *state.Worker) {
	s := m.st
	flow, exists := s.WorkflowByID(r.Workflow)
	hasNewerVersion := exists && flow.Latest != r.Version
	isLatestUnrecorded := hasNewerVersion && s.MustVersion(flow.Latest).Unrecorded && s.Has(feature.UnrecordedWaitingCalls)
	isWorkerUnrecorded := w.Class(r.Sticky.ID.Space()).Unrecorded && (r.FreesKey() || s.MustVersion(r.Version).IsMethod())
	if !r.Unrecorded && (isLatestUnrecorded || isWorkerUnrecorded) {
		marked := *r
		marked.Unrecorded = true
		s.SetRun(&marked)
	}
}

// recordForHistory returns what the history keeps of a run that has left the state.
func recordForHistory(a *state.Archived) *state.Archived {
	if !a.Run.Unrecorded {
		return a
	}
	if a.Run.FreesKey() { // the cluster has written the input, which tells why the key has left
		return a.WithoutContents(a.Run.Input)
	}
	return a.WithoutContents(callinput.Digest(string(a.Run.ID), a.Run.Input))
}
