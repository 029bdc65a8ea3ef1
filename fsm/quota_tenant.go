package fsm

import (
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the limits on the runs of a single tenant. They never affect runs that have already started.

// requestedRunCounts contains the numbers and the size of the runs that a command would start.
type requestedRunCounts struct {
	field string // name of the request's field that a refusal reports
	// runs counts all runs. roots counts those that were not spawned by an active task run.
	runs, roots  int
	tasks, bytes int
}

// checkTenantLimits refuses runs that would exceed the limits of their tenant. Runs that an active task spawns count
// towards the limits, but are never refused: the task waits for them, so the tenant could stay at its limit forever.
// For them, only the limits of the cluster apply.
func (m *Machine) checkTenantLimits(id state.TenantID, more requestedRunCounts) *Refusal {
	s := m.st
	t, ok := s.Tenant(id)
	if !ok || more.roots == 0 {
		return nil
	}
	if isUnlimited := t.Limits == (state.TenantLimits{}) && s.IsOnlyTenant(id); isUnlimited {
		return nil
	}
	used := s.UsageOf(id)
	if limit := t.Limits.LiveRuns; limit > 0 && int64(used.Live+more.runs) > limit {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantLiveRuns, itoa(used.Live), itoa(limit), t.Name)
	}
	if limit := t.Limits.LiveBytes; limit > 0 && int64(used.Bytes+more.bytes) > limit {
		return refuse(CodeExhausted, more.field, itoa(more.bytes)+" bytes", cause.TenantLiveBytes, itoa(used.Bytes), itoa(limit), t.Name)
	}
	if refusal := checkFairShare(s.View, t, used, more); refusal != nil {
		return refusal
	}
	return m.checkRunRate(t, more)
}

// checkFairShare limits a tenant to a fair share: at most half of what the other tenants leave free. So one busy tenant
// gets half of the cluster, and two get a third each. New tenants always find room. If the tenant has its own limit for
// live runs or for their memory, this limit applies instead. Memory of finished runs counts as free, because it is
// released when memory is short.
func checkFairShare(s state.View, t *state.Tenant, used state.Usage, more requestedRunCounts) *Refusal {
	if s.IsOnlyTenant(t.ID) {
		return nil
	}
	if exceedsFairShare(s, t.ID, sharedResource{s.Counts().TaskRuns, used.Tasks, more.tasks, maxTaskRuns(s)}) {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantShareOfTasks, itoa(used.Tasks))
	}
	if free := s.MaxLiveRuns() - s.Counts().LiveRuns; t.Limits.LiveRuns == 0 && used.Live+more.runs > free {
		return refuse(CodeExhausted, more.field, itoa(more.runs), cause.TenantShareOfRuns, itoa(used.Live), t.Name)
	}
	if free := s.MaxPayloadBytes() - s.LiveBytes(); t.Limits.LiveBytes == 0 && used.Bytes+more.bytes > free {
		return refuse(CodeExhausted, more.field, itoa(more.bytes)+" bytes", cause.TenantShareOfBytes, itoa(used.Bytes), t.Name)
	}
	return nil
}

// sharedResource is a resource that all tenants share. used is the total use, own is the part that one tenant uses,
// more is the amount that this tenant asks for, and limit is the limit for all tenants together.
type sharedResource struct{ used, own, more, limit int }

// exceedsFairShare reports whether a tenant would use more than its fair share of any resource: at most half of what
// the other tenants leave free. A tenant that is alone in the cluster can use everything.
func exceedsFairShare(s state.View, tenant state.TenantID, resources ...sharedResource) bool {
	alone := s.IsOnlyTenant(tenant)
	return slices.ContainsFunc(resources, func(x sharedResource) bool {
		if alone {
			x.own = 0
		}
		return x.used+x.own+x.more > x.limit
	})
}

// checkRunRate limits the new runs of a tenant per second. After a pause, a tenant can start as many runs at once as
// the limit allows in one second. One command may contain more runs than this. Later commands are then refused until
// the average rate is within the limit again.
func (m *Machine) checkRunRate(t *state.Tenant, more requestedRunCounts) *Refusal {
	rate := t.Limits.NewRuns
	if rate == 0 {
		return nil
	}
	now := m.st.Now()
	from := max(t.NewRunsUsedUntil, now)
	paid := from.Add(time.Duration(more.roots) * time.Second / time.Duration(rate))
	if wait := paid.Sub(now) - time.Second; from > now && wait > 0 {
		return refuse(CodeExhausted, more.field, itoa(more.roots), cause.TenantNewRuns, itoa(rate), min(wait, from.Sub(now)).Round(time.Millisecond).String(), t.Name)
	}
	n := *t
	n.NewRunsUsedUntil = paid
	m.st.SetTenant(&n)
	return nil
}
