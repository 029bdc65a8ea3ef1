package state

import (
	"cmp"
)

// dueScheduleKey orders schedules by tenant, then by the time at which they fire next.
type dueScheduleKey struct {
	tenant TenantID
	at     int64
	id     ScheduleID
}

func lessDueSchedule(a, b dueScheduleKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.at, b.at), cmp.Compare(a.id, b.id)) < 0
}

// workflowScheduleKey orders schedules by workflow and kind. Crons are also ordered by their name and expression.
type workflowScheduleKey struct {
	workflow WorkflowID
	kind     scheduleKind
	name     string
	cron     string
	id       ScheduleID
}

type scheduleKind uint8

const (
	declaredSchedule scheduleKind = iota
	cronSchedule
	oneTimeSchedule
)

func lessWorkflowSchedule(a, b workflowScheduleKey) bool {
	return cmp.Or(cmp.Compare(a.workflow, b.workflow), cmp.Compare(a.kind, b.kind), cmp.Compare(a.name, b.name), cmp.Compare(a.cron, b.cron), cmp.Compare(a.id, b.id)) < 0
}

func scheduleKey(x *Schedule) workflowScheduleKey {
	switch {
	case x.Declared:
		return workflowScheduleKey{x.Workflow, declaredSchedule, "", x.Cron, x.ID}
	case x.Cron != "":
		return workflowScheduleKey{x.Workflow, cronSchedule, x.Name, x.Cron, x.ID}
	}
	return workflowScheduleKey{x.Workflow, oneTimeSchedule, "", "", x.ID}
}

// firedScheduleKey orders one-time schedules that have fired: by tenant, then oldest first.
type firedScheduleKey struct {
	tenant TenantID
	at     Seq
	id     ScheduleID
}

func lessFiredSchedule(a, b firedScheduleKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.at, b.at), cmp.Compare(a.id, b.id)) < 0
}

// Schedule returns a schedule by its ID.
//
//go:noinline
func (v View) Schedule(id ScheduleID) (*Schedule, bool) { return tablesOf(v).schedules.Get(id) }

// CountSchedules returns the number of schedules, and their approximate size in bytes.
//
//go:noinline
func (v View) CountSchedules() (n, bytes int) {
	return tablesOf(v).schedules.Len(), tablesOf(v).scheduleBytes
}

// Schedules returns the schedules of a tenant, or of all tenants if t is empty, ordered by ID.
//
//go:noinline
func (v View) Schedules(t TenantID) (out []*Schedule) {
	tablesOf(v).schedules.Scan(func(_ ScheduleID, x *Schedule) bool {
		if t == "" || x.Tenant == t {
			out = append(out, x)
		}
		return true
	})
	return out
}

// SchedulesOf returns up to limit schedules of a workflow. Schedules from its definition come first.
//
//go:noinline
func (v View) SchedulesOf(w WorkflowID, limit int) (out []*Schedule) {
	tablesOf(v).schedulesOfWorkflows.Ascend(workflowScheduleKey{workflow: w}, func(k workflowScheduleKey) bool {
		if k.workflow != w || len(out) == limit {
			return false
		}
		if x, ok := tablesOf(v).schedules.Get(k.id); ok {
			out = append(out, x)
		}
		return true
	})
	return out
}

// HasCron reports whether the workflow already has a cron with the same expression and name as x.
//
//go:noinline
func (v View) HasCron(x *Schedule) (has bool) {
	from := scheduleKey(x)
	from.id = ""
	tablesOf(v).schedulesOfWorkflows.Ascend(from, func(k workflowScheduleKey) bool {
		has = k.workflow == from.workflow && k.kind == from.kind && k.name == from.name && k.cron == from.cron
		return false
	})
	return has
}

// OtherCronWithName returns a cron of a workflow that has a name, but another expression than cron. It ignores the
// crons in the definition of the workflow, which have no names.
//
//go:noinline
func (v View) OtherCronWithName(w WorkflowID, name, cron string) (other *Schedule, found bool) {
	tablesOf(v).schedulesOfWorkflows.Ascend(workflowScheduleKey{workflow: w, kind: cronSchedule, name: name}, func(k workflowScheduleKey) bool {
		sameName := k.workflow == w && k.kind == cronSchedule && k.name == name
		if sameName && k.cron != cron {
			other, found = tablesOf(v).schedules.Get(k.id)
		}
		return sameName && !found
	})
	return other, found
}

// DueSchedules returns up to limit schedules that are due at the time until. Tenants share the limit equally, so a
// tenant with thousands of due schedules delays only its own. The schedules of a tenant are ordered by time. Schedules
// whose next time has not been computed yet come first.
//
// lastTenant is the last tenant in the result of the previous call. The new result begins with the tenants that follow
// it, so that every tenant gets a turn. Tenants for which skip returns true are ignored.
//
//go:noinline
func (v View) DueSchedules(until int64, limit int, lastTenant TenantID, skip func(TenantID) bool) (out []*Schedule) {
	next := v.dueTenants(until, lastTenant, skip)
	for len(next) > 0 && len(out) < limit {
		share, more := max(1, (limit-len(out))/len(next)), next[:0]
		for _, from := range next {
			upTo := min(limit, len(out)+share)
			tablesOf(v).dueSchedules.Ascend(from, func(k dueScheduleKey) bool {
				if k.tenant != from.tenant || k.at > until {
					return false
				}
				if len(out) == upTo {
					more = append(more, k)
					return false
				}
				if x, ok := tablesOf(v).schedules.Get(k.id); ok {
					out = append(out, x)
				}
				return true
			})
		}
		next = more
	}
	return out
}

// dueTenants returns the first due schedule of each tenant. It begins with the tenant that follows lastTenant.
func (v View) dueTenants(until int64, lastTenant TenantID, skip func(TenantID) bool) []dueScheduleKey {
	const least = "\x00" // with this suffix, the ID of a tenant is sorted directly after the ID itself
	var before, after []dueScheduleKey
	for k, ok := tablesOf(v).dueSchedules.Min(); ok; k, ok = tablesOf(v).dueSchedules.First(dueScheduleKey{tenant: k.tenant + least}) {
		switch {
		case k.at > until || skip(k.tenant):
		case k.tenant > lastTenant:
			after = append(after, k)
		default:
			before = append(before, k)
		}
	}
	return append(after, before...)
}

// SetSchedule stores a schedule. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetSchedule(x *Schedule) {
	if old, had := tablesOf(s.View).schedules.Set(x.ID, x); had {
		s.unindexSchedule(old)
	}
	s.indexSchedule(x)
}

// DeleteSchedule deletes a schedule.
//
//go:noinline
func (s *State) DeleteSchedule(x *Schedule) {
	tablesOf(s.View).schedules.Delete(x.ID)
	s.unindexSchedule(x)
}

func (s *State) indexSchedule(x *Schedule) {
	s.addUsage(x.Tenant, scheduleUsage(x, 1))
	tablesOf(s.View).scheduleBytes += x.Cost()
	tablesOf(s.View).schedulesOfWorkflows.Set(scheduleKey(x))
	if x.WillFire() {
		tablesOf(s.View).dueSchedules.Set(dueScheduleKey{x.Tenant, x.Due, x.ID})
	}
	if x.Fired != 0 {
		tablesOf(s.View).firedSchedules.Set(firedScheduleKey{x.Tenant, x.Fired, x.ID})
	}
}

func (s *State) unindexSchedule(x *Schedule) {
	s.addUsage(x.Tenant, scheduleUsage(x, -1))
	tablesOf(s.View).scheduleBytes -= x.Cost()
	tablesOf(s.View).schedulesOfWorkflows.Delete(scheduleKey(x))
	if x.WillFire() {
		tablesOf(s.View).dueSchedules.Delete(dueScheduleKey{x.Tenant, x.Due, x.ID})
	}
	if x.Fired != 0 {
		tablesOf(s.View).firedSchedules.Delete(firedScheduleKey{x.Tenant, x.Fired, x.ID})
	}
}

// scheduleUsage returns the schedule's part of the tenant's usage. sign is 1 to add it, and -1 to subtract it.
func scheduleUsage(x *Schedule, sign int) Usage {
	u := Usage{Schedules: sign, ScheduleBytes: sign * x.Cost()}
	if x.Fired != 0 {
		u.Fired = sign
	}
	return u
}

// DeleteOldFired deletes the oldest one-time schedules of a tenant that have fired, until at most limit of them are
// left.
//
//go:noinline
func (s *State) DeleteOldFired(t TenantID, limit int) {
	for s.UsageOf(t).Fired > limit {
		k, ok := tablesOf(s.View).firedSchedules.First(firedScheduleKey{tenant: t})
		x, there := s.Schedule(k.id)
		if !ok || !there {
			return
		}
		s.DeleteSchedule(x)
	}
}

// DeleteSchedulesOf deletes up to limit schedules of a deleted tenant, and reports whether there were any.
func (s *State) DeleteSchedulesOf(t TenantID, limit int) bool {
	return deleteUpTo(s.Schedules(t), limit, s.DeleteSchedule)
}
