package fsm

import (
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// maxTenants limits the tenants of a cluster, because some rules look at all of them.
	maxTenants = 1000
	// maxRunsPerDeletionStep limits how many runs one step of a tenant's deletion examines. This includes runs of other
	// tenants, because the list of runs is not divided by tenant.
	maxRunsPerDeletionStep = 1000
	// maxObjectsPerDeletionStep limits one step of a tenant's deletion: how many task runs it cancels, how many leases
	// it ends, or how many other objects it deletes. The last run can exceed the limit, because all its task runs are
	// cancelled together.
	maxObjectsPerDeletionStep = 250
	// tenantDeletionInterval is the interval at which the deletion of a tenant checks whether its finished runs have
	// been removed.
	tenantDeletionInterval = 15 * time.Second
)

// putTenant creates or changes a tenant.
func (m *Machine) putTenant(c *limpetv1.PutTenant) (Result, *Refusal) {
	s, id := m.st, state.TenantID(c.GetTenantId())
	if c.GetCreate() && !ids.Valid(string(id)) {
		return Result{}, refuse(CodeInvalid, "tenant_id", string(id), cause.MustBeUUID)
	}
	old, known := s.Tenant(id)
	if !c.GetCreate() {
		if old, known = s.FindTenant(string(id)); known {
			id = old.ID
		}
	}
	n, did := &state.Tenant{ID: id, CreatedWall: s.Wall(), CreatedSeq: s.Seq()}, "tenant create"
	switch {
	case known && c.GetCreate(), !known && !c.GetCreate():
		return Result{}, refuse(CodeNotFound, "tenant", string(id), cause.TenantNotHere)
	case known:
		*n, did = *old, "tenant set"
	case s.CountTenants() >= maxTenants:
		return Result{}, refuse(CodeExhausted, "tenant", c.GetName(), cause.NoRoomForTenants, itoa(maxTenants))
	}
	if name := c.GetName(); name != "" || !known {
		if refusal := checkTenantName(s.View, id, name); refusal != nil {
			return Result{}, refusal
		}
		n.Name = name
	}
	if refusal := setTenantLimits(n, c.GetLimits()); refusal != nil {
		return Result{}, refusal
	}
	if known && *n == *old {
		return Result{IDs: []string{string(id)}, Ignored: true}, nil
	}
	s.SetTenant(n)
	was := ""
	if known {
		was = formatTenant(old)
	}
	m.addAuditRecord(&state.Audit{Tenant: state.TenantID(c.GetActorTenantId()), Actor: c.GetActor(), Action: did, Target: n.Name, From: was, To: formatTenant(n)})
	return Result{IDs: []string{string(id)}}, nil
}

// checkTenantName refuses a tenant name that is invalid or in use.
func checkTenantName(s state.View, id state.TenantID, name string) *Refusal {
	if strings.TrimSpace(name) == "" {
		return refuse(CodeInvalid, "name", name, cause.TenantNameEmpty)
	}
	if refusal := checkSizeLimits(cause.TenantNameTooLong, sizeLimit{"name.bytes", len(name), maxNameBytes}); refusal != nil {
		return refusal
	}
	if other, taken := s.TenantByName(name); taken && other.ID != id {
		return refuse(CodeConflict, "name", name, cause.TenantNameTaken)
	}
	return nil
}

// setTenantLimits copies the limits that are set in the request l to the tenant.
func setTenantLimits(t *state.Tenant, l *limpetv1.TenantLimits) *Refusal {
	if l == nil {
		return nil
	}
	if most := int64(MaxTopicAge / time.Second); l.GetTopicSeconds() > most {
		return refuse(CodeInvalid, "limits.topic_seconds", itoa(l.GetTopicSeconds()), cause.TopicAgeTooLong, itoa(most))
	}
	rate := t.Limits.NewRuns
	for _, x := range []struct {
		name string
		got  *int64
		to   *int64
	}{
		{"live_runs", l.LiveRuns, &t.Limits.LiveRuns},
		{"live_bytes", l.LiveBytes, &t.Limits.LiveBytes},
		{"new_runs", l.NewRuns, &t.Limits.NewRuns},
		{"sticky_keys", l.StickyKeys, &t.Limits.StickyKeys},
		{"topic_bytes", l.TopicBytes, &t.Limits.TopicBytes},
		{"topic_seconds", l.TopicSeconds, &t.Limits.TopicSeconds},
		{"stored_bytes", l.StoredBytes, &t.Limits.StoredBytes},
	} {
		switch {
		case x.got == nil:
		case *x.got < 0:
			return refuse(CodeInvalid, "limits."+x.name, itoa(*x.got), cause.NegativeLimit)
		default:
			*x.to = *x.got
		}
	}
	if t.Limits.NewRuns != rate {
		t.NewRunsUsedUntil = 0 // this time was calculated with the old limit
	}
	return nil
}

// formatTenant returns the name and the limits of a tenant, for the audit log.
func formatTenant(t *state.Tenant) string {
	out := []string{t.Name}
	for _, x := range []struct {
		name string
		is   int64
	}{
		{"live-runs", t.Limits.LiveRuns},
		{"live-bytes", t.Limits.LiveBytes},
		{"new-runs", t.Limits.NewRuns},
		{"sticky-keys", t.Limits.StickyKeys},
		{"topic-bytes", t.Limits.TopicBytes},
		{"topic-seconds", t.Limits.TopicSeconds},
		{"stored-bytes", t.Limits.StoredBytes},
	} {
		if x.is != 0 {
			out = append(out, x.name+"="+itoa(x.is))
		}
	}
	return strings.Join(out, " ")
}

// deleteTenant starts the deletion of a tenant. Its tokens are invalid immediately, and no new runs start. Its objects
// are deleted in steps, because there may be many.
func (m *Machine) deleteTenant(c *limpetv1.DeleteTenant) (Result, *Refusal) {
	s := m.st
	t, ok := s.FindTenant(c.GetTenantId())
	if !ok {
		return Result{}, refuse(CodeNotFound, "tenant", c.GetTenantId(), cause.TenantNotHere)
	}
	if t.First() {
		return Result{}, refuse(CodeConflict, "tenant", t.Name, cause.TenantOperates)
	}
	live := s.UsageOf(t.ID).Live
	if live > 0 && !c.GetCancelRuns() {
		return Result{}, refuse(CodeConflict, "tenant", t.Name, cause.TenantHasRuns, itoa(live))
	}
	n := *t
	n.SweepAt = max(s.Now(), 1)
	s.SetTenant(&n)
	m.addAuditRecord(&state.Audit{
		Tenant: state.TenantID(c.GetActorTenantId()), Actor: c.GetActor(), Action: "tenant delete", Target: t.Name, From: itoa(live) + " live runs",
	})
	return Result{IDs: []string{string(t.ID)}}, nil
}

// continueTenantDeletion executes one step of the deletion of a tenant. The steps are small, and one entry contains
// only one, because the other tenants wait for the entry. First, the runs are cancelled, the leases of the workers
// end, and the topics and stored keys are deleted. Finished runs are removed after the usual time. Finally, all other
// objects and the tenant itself are deleted.
func (m *Machine) continueTenantDeletion(t *state.Tenant) {
	s, n := m.st, *t
	n.SweepAt = max(s.Now(), 1)
	switch {
	case m.cancelNextRuns(&n), m.endNextLeases(&n), m.deleteNextTopics(t.ID), s.DeleteStoredKeysOf(t.ID, maxObjectsPerDeletionStep):
	case s.DeleteListUploadsOf(t.ID, maxObjectsPerDeletionStep):
	case s.UsageOf(t.ID).Runs > 0, s.UsageOf(t.ID).StoredKeys > 0: // the leader loads parked keys, which deletes them
		n.SweepAt, n.SweptWorker = s.Now().Add(tenantDeletionInterval), ""
	case !m.deleteNextObjects(t.ID):
		s.DeleteTenant(t)
		return
	}
	s.SetTenant(&n)
}

// cancelNextRuns cancels some runs of a deleted tenant. It returns true if there may be more.
func (m *Machine) cancelNextRuns(t *state.Tenant) bool {
	s := m.st
	if s.UsageOf(t.ID).Live == 0 {
		return false
	}
	runs, next, more := s.NextLiveRuns(func(r *state.Run) bool { return r.Tenant == t.ID }, t.Swept, maxObjectsPerDeletionStep, maxRunsPerDeletionStep)
	t.Swept = next
	for _, r := range runs {
		for _, id := range r.Tasks {
			if x, ok := s.TaskRun(id); ok && !x.Status.Final() { // the task run may have ended together with an earlier one in this loop
				m.endTaskRun(x, state.Cancelled, m.newEndReasonWithText(cause.CancelRequested, ""))
			}
		}
	}
	return more || len(runs) > 0
}

// endNextLeases ends the leases of some workers of a deleted tenant. It returns true if there may be more.
func (m *Machine) endNextLeases(t *state.Tenant) bool {
	workers := m.st.WorkersAfter(t.ID, t.SweptWorker, maxObjectsPerDeletionStep)
	for _, w := range workers {
		if t.SweptWorker = w.ID; w.Lease.State != state.LeaseLost {
			m.endLease(w, m.newLeaseEndReason(cause.Unsubscribed))
		}
	}
	return len(workers) > 0
}

// deleteNextObjects deletes one workflow of a deleted tenant, or some of its other objects. It returns false if nothing
// is left.
func (m *Machine) deleteNextObjects(t state.TenantID) bool {
	s := m.st
	if s.DeleteBindingsOf(t, maxObjectsPerDeletionStep) || s.DeleteKeyNeedsOf(t, maxObjectsPerDeletionStep) {
		return true
	}
	if w, ok := s.AnyWorkflow(t); ok {
		versions, _ := s.VersionsOf(w.ID)
		for _, v := range versions {
			s.DeleteVersion(v)
		}
		s.DeleteWorkflow(w)
		return true
	}
	workers := s.WorkersAfter(t, "", maxObjectsPerDeletionStep)
	for _, w := range workers {
		s.DeleteWorker(w)
	}
	return len(workers) > 0 || s.DeleteDiskOf(t) || s.DeleteKeyDeletionsOf(t, maxObjectsPerDeletionStep) || s.DeleteEventsOf(t, maxEvents) || s.DeleteSchedulesOf(t, maxObjectsPerDeletionStep) || s.DeleteIdempotencyRecordsOf(t, maxObjectsPerDeletionStep) || s.DeleteCallerKeysOf(t, maxObjectsPerDeletionStep) || s.DeleteFiltersOf(t, maxObjectsPerDeletionStep) || s.DeleteRateLimitsOf(t, maxObjectsPerDeletionStep) || s.DeleteTokensOf(t, maxObjectsPerDeletionStep) || s.DeleteRevocationsOf(t, maxObjectsPerDeletionStep) || s.DeleteDeliveriesOf(t, maxObjectsPerDeletionStep)
}

// checkTenantExists refuses a command if its tenant was deleted or never existed. Commands can still arrive after the
// deletion. The refusal is the same in both cases, so it doesn't reveal whether the tenant existed.
func (m *Machine) checkTenantExists(id string) *Refusal {
	t, ok := m.st.Tenant(state.TenantID(id))
	isDeleted, isUnknown := ok && t.IsDeleted(), !ok && m.st.Has(feature.Tenants)
	if isDeleted || isUnknown {
		return refuse(CodeNotFound, "tenant_id", id, cause.TenantUnknown)
	}
	return nil
}
