package fsm

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/naming"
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
	case cancelled == limpetv1.Cancelled_CANCELLED_DEFAULT && s.Has(feature.DefaultCancelled):
		next.Cancelled = limpetv1.Cancelled_CANCELLED_UNSET
		audit.Action, audit.From, audit.To = "workflow set cancelled", w.Cancelled.String(), cancelled.String()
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
