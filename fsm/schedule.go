package fsm

import (
	"bytes"
	"cmp"
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// This file contains the rules for schedules: cron schedules, and schedules that fire once. The state machine reads
// neither clocks nor cron expressions. The leader does this (cluster/schedules). It sends a command for each tick,
// which is a time at which a schedule must start a run. The command contains this time. So a tick starts only one run,
// even if the leader changes.

const (
	// maxSchedules and maxScheduleBytes limit the schedules of all tenants together, because every node has them in
	// memory. A tenant can use at most half of what the other tenants leave free.
	maxSchedules     = 200_000
	maxScheduleBytes = 256 << 20
	// maxFiredSchedules limits the one-time schedules of a tenant that are kept after they have fired. Users can look
	// up their results.
	maxFiredSchedules = 1000
	// A one-time schedule whose run can't start is due again after a pause, which doubles from the first to the longest.
	firstScheduleRetryPause, longestScheduleRetryPause = time.Minute, time.Hour
	// maxCrons limits the cron expressions that a workflow declares.
	maxCrons = 100
	// maxDeletedSchedules limits the schedules that are deleted together with their workflow, because one entry deletes
	// them all.
	maxDeletedSchedules = 10_000
	// MaxSchedulesAtOnce limits the schedules in one command.
	MaxSchedulesAtOnce = 500
)

func (m *Machine) putSchedules(c *limpetv1.PutSchedules) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	specs, bytes := c.GetSchedules(), 0
	if refusal := checkSizeLimits(cause.SchedulesTooMany, sizeLimit{"schedules.length", len(specs), MaxSchedulesAtOnce}); refusal != nil {
		return Result{}, refusal
	}
	made := make([]*state.Schedule, 0, len(specs))
	res := Result{Ignored: true}
	for i, spec := range specs {
		x, refusal := m.planSchedule(tenant, spec, made)
		if refusal != nil {
			if len(specs) > 1 {
				refusal.Field = "schedules[" + itoa(i) + "]." + refusal.Field
			}
			return Result{}, refusal
		}
		res.IDs = append(res.IDs, string(x.ID))
		if _, known := s.Schedule(x.ID); !known {
			made = append(made, x)
			bytes += x.Cost()
		}
	}
	if refusal := checkRoomForSchedules(s.View, tenant, len(made), bytes); refusal != nil {
		return Result{}, refusal
	}
	for _, x := range made {
		s.SetSchedule(x)
		res.Ignored = false
	}
	if len(made) > 0 {
		m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "schedule create", res.IDs, "", res)
	}
	return res, nil
}

// planSchedule checks a new schedule and returns it. others contains the new schedules that come before it in the same
// command.
func (m *Machine) planSchedule(tenant state.TenantID, spec *limpetv1.ScheduleSpec, others []*state.Schedule) (*state.Schedule, *Refusal) {
	s := m.st
	if !ids.Valid(spec.GetId()) {
		return nil, refuse(CodeInvalid, "id", spec.GetId(), cause.MustBeUUID)
	}
	if x, ok := s.Schedule(state.ScheduleID(spec.GetId())); ok && x.Tenant == tenant {
		return x, nil
	}
	w, ok := s.Workflow(tenant, spec.GetWorkflow())
	if !ok {
		return nil, refuse(CodeNotFound, "workflow", spec.GetWorkflow(), cause.TriggerUnknown)
	}
	// The key of a run is known only when the schedule fires. It can come from the workflow or from the metadata.
	if refusal := checkNotFreeWorkflow(s.View, w, "workflow", w.Key.Expression != "" || bytes.Contains(spec.GetMetadata(), []byte(limpetv1.MetadataKey))); refusal != nil {
		return nil, refusal
	}
	if refusal := checkNotTimerOnly(s.View, "workflow", s.MustVersion(w.Latest)); refusal != nil {
		return nil, refusal
	}
	if p := spec.GetPriority(); p < 0 || p > 3 {
		return nil, refuse(CodeInvalid, "priority", itoa(p), cause.PriorityUnknown)
	}
	if spec.GetCron() == "" && spec.GetDue() <= 0 {
		return nil, refuse(CodeInvalid, "trigger_at", itoa(spec.GetDue()), cause.ScheduleTimeMissing)
	}
	x := &state.Schedule{
		ID: state.ScheduleID(spec.GetId()), Tenant: tenant, Workflow: w.ID, Seq: s.Seq(), Name: spec.GetName(), Cron: spec.GetCron(), Due: spec.GetDue(),
		Input: spec.GetInput(), Metadata: spec.GetMetadata(), Priority: spec.GetPriority(), CreatedWall: s.Wall(),
		ParentRun: state.RunID(spec.GetParentRunId()), ParentTaskRun: state.TaskRunID(spec.GetParentTaskRunId()),
	}
	if x.Cron == "" {
		return x, nil
	}
	x.Due = 0 // the leader calculates the next time, because this package doesn't parse cron expressions
	same := func(o *state.Schedule) bool { return o.Workflow == x.Workflow && o.Cron == x.Cron && o.Name == x.Name }
	if slices.ContainsFunc(others, same) || s.HasCron(x) {
		return nil, refuse(CodeInvalid, "cron_name", x.Name, cause.CronTaken, x.Cron)
	}
	return x, nil
}

// checkRoomForSchedules refuses new schedules if they would leave too little room for other tenants.
func checkRoomForSchedules(s state.View, tenant state.TenantID, more, bytes int) *Refusal {
	n, size := s.CountSchedules()
	used := s.UsageOf(tenant)
	if exceedsFairShare(s, tenant, sharedResource{n, used.Schedules, more, maxSchedules}, sharedResource{size, used.ScheduleBytes, bytes, maxScheduleBytes}) {
		return refuse(CodeExhausted, "schedules", itoa(more), cause.NoRoomForSchedules, itoa(n), itoa(size))
	}
	return nil
}

func (m *Machine) setSchedules(c *limpetv1.SetSchedules) (Result, *Refusal) {
	s := m.st
	if refusal := checkSizeLimits(cause.SchedulesTooMany, sizeLimit{"updates.length", len(c.GetChanges()), MaxSchedulesAtOnce}); refusal != nil {
		return Result{}, refusal
	}
	changed := make([]*state.Schedule, 0, len(c.GetChanges()))
	res := Result{Ignored: true}
	for _, change := range c.GetChanges() {
		x, refusal := m.findSchedule(c.GetTenantId(), change.GetId())
		if refusal != nil {
			return Result{}, refusal
		}
		n := *x
		switch {
		case change.Enabled != nil && x.Cron == "":
			return Result{}, refuse(CodeInvalid, "enabled", string(x.ID), cause.NotACron)
		case change.Enabled != nil && change.GetEnabled() == x.Disabled:
			// Forget when the schedule is due next, so that it starts no runs for times during the pause.
			n.Disabled, n.Exhausted, n.Due = !change.GetEnabled(), false, 0
			m.endTickSequence(&n, 0)
		case change.GetDue() == 0:
		case x.Cron != "":
			return Result{}, refuse(CodeInvalid, "trigger_at", string(x.ID), cause.CronHasNoTime)
		case x.Fired != 0:
			return Result{}, refuse(CodeInvalid, "trigger_at", string(x.ID), cause.ScheduleFired)
		case change.GetDue() < 0:
			return Result{}, refuse(CodeInvalid, "trigger_at", itoa(change.GetDue()), cause.ScheduleTimeMissing)
		default:
			n.Due = change.GetDue()
		}
		res.Ignored = res.Ignored && n.Due == x.Due && n.Disabled == x.Disabled
		changed, res.IDs = append(changed, &n), append(res.IDs, string(x.ID))
	}
	for _, x := range changed {
		s.SetSchedule(x)
	}
	if len(changed) > 0 {
		m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "schedule set", res.IDs, "", res)
	}
	return res, nil
}

func (m *Machine) findSchedule(tenant, id string) (*state.Schedule, *Refusal) {
	x, ok := m.st.Schedule(state.ScheduleID(id))
	if !ok || string(x.Tenant) != tenant {
		return nil, refuse(CodeNotFound, "id", id, cause.ScheduleUnknown)
	}
	return x, nil
}

func (m *Machine) deleteSchedules(c *limpetv1.DeleteSchedules) (Result, *Refusal) {
	if refusal := checkSizeLimits(cause.SchedulesTooMany, sizeLimit{"ids.length", len(c.GetIds()), MaxSchedulesAtOnce}); refusal != nil {
		return Result{}, refusal
	}
	gone := make([]*state.Schedule, 0, len(c.GetIds()))
	for _, id := range c.GetIds() {
		x, refusal := m.findSchedule(c.GetTenantId(), id)
		if refusal != nil {
			return Result{}, refusal
		}
		if x.Declared {
			return Result{}, refuse(CodeDenied, "id", id, cause.CronDeclared)
		}
		gone = append(gone, x)
	}
	res := Result{IDs: c.GetIds()}
	for _, x := range gone {
		if _, there := m.st.Schedule(x.ID); there { // the command may contain an ID twice
			m.st.DeleteSchedule(x)
		}
	}
	if len(gone) > 0 {
		m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "schedule delete", res.IDs, "", res)
	}
	return res, nil
}

// fireSchedule starts the run of a tick, which is a time at which a schedule is due. It also stores the time of the
// next tick. If there is no room for the run, the command is refused and the leader tries again.
func (m *Machine) fireSchedule(c *limpetv1.FireSchedule) (Result, *Refusal) {
	s := m.st
	x, ok := s.Schedule(state.ScheduleID(c.GetScheduleId()))
	if !ok || x.Disabled || x.Fired != 0 || x.Due != c.GetDue() {
		return Result{}, refuse(CodeStale, "schedule_id", c.GetScheduleId(), cause.ScheduleMovedOn)
	}
	if refusal := m.checkTenantExists(string(x.Tenant)); refusal != nil {
		s.DeleteSchedule(x)                             // the tenant is being deleted, so its schedule is no longer needed
		return Result{IDs: []string{string(x.ID)}}, nil //nolint:nilerr // deleting the schedule was successful
	}
	n := *x
	n.Due, n.Missed = c.GetNext(), x.Missed+c.GetMissed()
	res := Result{IDs: []string{string(x.ID)}}
	tick := c.GetTick()
	if tick != 0 && !x.HasRun(tick) {
		run, came, refusal := m.startScheduledRun(x, c)
		if refusal != nil {
			return Result{}, refusal
		}
		n.Run, n.LastResult = run, came
		res.IDs = append(res.IDs, string(run))
		if x.Cron == "" && n.HasFailed() && s.Has(feature.UnfiredSchedules) {
			const maxDoublings = 10 // more than the longest pause needs; the shift must not overflow
			pause := min(firstScheduleRetryPause<<min(max(0, x.Missed), maxDoublings), longestScheduleRetryPause)
			n.Due, n.Missed = max(x.Due, s.Wall())+int64(pause), x.Missed+1
			s.SetSchedule(&n)
			return res, nil
		}
	}
	switch {
	case tick > x.Last && (x.First == 0 || x.HasGap || c.GetMissed() > 0):
		n.First, n.Last, n.HasGap = tick, tick, false
	case tick > x.Last:
		n.Last = tick
	case c.GetMissed() > 0:
		m.endTickSequence(&n, c.GetNext())
	}
	switch {
	case x.Cron == "":
		n.Fired = s.Seq()
	case c.GetNext() == 0:
		n.Disabled, n.Exhausted = true, s.Has(feature.ExhaustedSchedules) // the cron expression matches no later time
	}
	s.SetSchedule(&n)
	s.DeleteOldFired(x.Tenant, maxFiredSchedules)
	return res, nil
}

// endTickSequence notes in x, which the caller owns, that some ticks have started no run. next is the tick at which the
// schedule continues, or 0 if that is not known yet.
func (m *Machine) endTickSequence(x *state.Schedule, next int64) {
	if m.st.Has(feature.TickGaps) {
		x.HasGap = true
	} else {
		x.First = next
	}
}

// startScheduledRun starts a run of the latest version of the workflow, because a schedule is due. If no run starts, it
// returns the reason. If it returns a refusal, the leader must send the command again.
func (m *Machine) startScheduledRun(x *state.Schedule, c *limpetv1.FireSchedule) (state.RunID, cause.Start, *Refusal) {
	s := m.st
	w, ok := s.WorkflowByID(x.Workflow)
	if !ok {
		return "", cause.Unserved, nil
	}
	v := s.MustVersion(w.Latest)
	if len(s.Unserved(v)) > 0 || checkScheduleMayStart(s.View, w, c) != nil {
		return "", cause.Unserved, nil //nolint:nilerr // the tick is done, and CheckScheduledRun tells users why
	}
	if w.Pause.Drops(x) {
		return "", cause.Dropped, nil
	}
	id := x.RunOf(c.GetTick())
	in := x.Input
	if x.Declared {
		in = v.CronInput
	}
	p := runPlan{version: v, spec: &limpetv1.RunSpec{RunId: string(id), Workflow: v.Name, Input: in, Metadata: c.GetMetadata(), Priority: x.Priority, Verdict: c.GetVerdict()}}
	p.spec.NamedWorker, p.doubt = c.GetNamedWorker(), doubtOfTick(s.View, x, c.GetTick())
	if s.Has(feature.ScheduleOnLost) && supportsOnLost(s.View, c.GetOnLost()) {
		p.spec.OnLost = c.GetOnLost()
	}
	if _, there := s.Run(id); there {
		return id, cause.Started, nil
	}
	switch refusal := m.planIdempotencyKey(x.Tenant, &p); {
	case refusal != nil && refusal.Code == CodeBusy:
		return "", cause.Withheld, refusal
	case refusal != nil:
		return "", cause.NoKey, nil //nolint:nilerr // the tick is done, and NoKey tells users why no run has started
	case p.keyTaken:
		return p.existingRun, cause.KeyTaken, nil
	}
	switch refusal := m.planStickyKey(&p, c.GetVerdict().GetStickyKey()); {
	case refusal != nil && refusal.Code == CodeBusy:
		return "", cause.Withheld, refusal
	case refusal != nil:
		return "", cause.NoStickyKey, nil //nolint:nilerr // as for NoKey
	}
	if m.planPin(x.Tenant, &p) != nil {
		return "", cause.NoWorker, nil //nolint:nilerr // as for NoKey
	}
	if refusal := m.checkRoomForRuns(x.Tenant, []runPlan{p}); refusal != nil {
		return "", cause.Withheld, refusal
	}
	m.startRun(x.Tenant, &p)
	return id, cause.Started, nil
}

// CheckScheduledRun returns why a schedule of the workflow w would start no run, if it fired with the command c. It
// reports only faults that last until the workflow, the schedule or its worker changes. Without one, the refusal is nil.
func CheckScheduledRun(s state.View, w *state.Workflow, c *limpetv1.FireSchedule) (cause.Start, *Refusal) {
	v := s.MustVersion(w.Latest)
	if refusal := checkScheduleMayStart(s, w, c); refusal != nil {
		return cause.Unserved, refusal
	}
	reader := Machine{st: &state.State{View: s}} // these checks change nothing
	return reader.planKeysAndWorker(&runPlan{version: v, spec: &limpetv1.RunSpec{NamedWorker: c.GetNamedWorker(), Verdict: c.GetVerdict()}})
}

// planKeysAndWorker plans the run of a schedule or an event, and returns why it can't start. It ignores outdated verdicts.
func (m *Machine) planKeysAndWorker(p *runPlan) (cause.Start, *Refusal) {
	if missing := m.st.Unserved(p.version); len(missing) > 0 {
		return cause.Unserved, refuse(CodeUnsupported, "workflow", p.version.Name, cause.WorkflowNotServed, strings.Join(missing, ", "))
	}
	tenant := p.version.Tenant
	if refusal := m.planIdempotencyKey(tenant, p); refusal != nil && refusal.Code != CodeBusy {
		return cause.NoKey, refusal
	}
	if refusal := m.planStickyKey(p, p.spec.GetVerdict().GetStickyKey()); refusal != nil && refusal.Code != CodeBusy {
		return cause.NoStickyKey, refusal
	}
	if refusal := m.planPin(tenant, p); refusal != nil {
		return cause.NoWorker, refusal
	}
	return cause.Started, nil
}

// declareCrons creates the schedules for the crons of the latest version of a workflow, and deletes those that the
// version no longer declares. A cron with a new expression replaces a deleted one, and can take over its pause; see
// replacesPausedCron. before is the previous version of the workflow, or nil.
func (m *Machine) declareCrons(w *state.Workflow, v, before *state.Version) {
	s := m.st
	if !s.Has(feature.Schedules) {
		return
	}
	crons := v.Crons[:min(len(v.Crons), maxCrons)] // workflow versions from clusters below level 5 may have more
	var gone []*state.Schedule
	for _, x := range s.SchedulesOf(w.ID, maxCrons) {
		if x.Declared && !slices.Contains(crons, x.Cron) {
			s.DeleteSchedule(x)
			gone = append(gone, x)
		}
	}
	var added []string
	for _, cron := range crons {
		if _, ok := s.Schedule(trigger.DeclaredSchedule(w.ID, cron)); !ok && !slices.Contains(added, cron) {
			added = append(added, cron)
		}
	}
	if before != nil {
		slices.SortFunc(gone, func(a, b *state.Schedule) int {
			return cmp.Compare(slices.Index(before.Crons, a.Cron), slices.Index(before.Crons, b.Cron))
		})
	}
	for i, cron := range added {
		s.SetSchedule(&state.Schedule{
			ID: trigger.DeclaredSchedule(w.ID, cron), Tenant: w.Tenant, Workflow: w.ID, Seq: s.Seq(), Cron: cron, Declared: true, CreatedWall: s.Wall(),
			Disabled: s.Has(feature.LastingCronPause) && replacesPausedCron(gone, i, len(added)),
		})
	}
}

// replacesPausedCron reports whether the new cron with index i must be paused, because it replaces a paused one. gone
// contains the deleted crons, and added is the number of new ones. If both numbers are equal, each new cron replaces
// the deleted one at the same position. Otherwise, it is unknown which cron replaces which. Then the new crons are
// paused only if all deleted crons were paused.
func replacesPausedCron(gone []*state.Schedule, i, added int) bool {
	if len(gone) == added {
		return gone[i].Paused()
	}
	return len(gone) > 0 && !slices.ContainsFunc(gone, func(x *state.Schedule) bool { return !x.Paused() })
}

// checkRoomForCrons refuses a version that declares too many crons, or for whose schedules there is no room.
func checkRoomForCrons(s state.View, v *state.Version) *Refusal {
	if len(v.Crons) == 0 || !s.Has(feature.Schedules) {
		return nil
	}
	if refusal := checkSizeLimits(cause.CronsTooMany, sizeLimit{"cron_triggers.length", len(v.Crons), maxCrons}); refusal != nil {
		return refusal
	}
	size := 0
	for _, cron := range v.Crons {
		size += (&state.Schedule{Cron: cron}).Cost()
	}
	return checkRoomForSchedules(s, v.Tenant, len(v.Crons), size)
}

// declareAllTriggers creates the schedules and filters that all workflows declare. It is called when a cluster reaches
// level 5, because older workflows were registered without them.
func (m *Machine) declareAllTriggers() {
	for _, t := range m.st.Tenants() {
		for w := range m.st.Workflows(t.ID) {
			if v, ok := m.st.Version(w.Latest); ok {
				m.declareCrons(w, v, nil)
				m.declareFilters(w, v)
			}
		}
	}
}

// checkScheduleMayStart refuses a tick of a workflow that only the cluster may start.
func checkScheduleMayStart(s state.View, w *state.Workflow, c *limpetv1.FireSchedule) *Refusal {
	return cmp.Or(checkNotFreeWorkflow(s, w, "workflow", c.GetVerdict().GetStickyKey() != nil), checkNotTimerOnly(s, "workflow", s.MustVersion(w.Latest)))
}
