package fsm

import (
	"cmp"
	"math/bits"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file reports how close the cluster and its tenants are to the limits at which commands are refused. Metrics and
// `limpet check` show the results. No rule reads them.

// LimitUse says how much of a limit is in use. Commands are refused if they would raise Used above Max.
type LimitUse struct {
	// Name is the name of the setting, if the limit has one. Names of limits in bytes end with "bytes".
	Name string
	// Tenant or Node is the name of the limit's owner. Both are empty for a limit of the whole cluster.
	Tenant, Node string
	Used, Max    int
}

// Scope returns "cluster", "tenant" or "node".
func (u LimitUse) Scope() string {
	switch {
	case u.Tenant != "":
		return "tenant"
	case u.Node != "":
		return "node"
	}
	return "cluster"
}

// Percent returns the share of the limit that is in use, rounded down, from 0 to 100.
func (u LimitUse) Percent() int {
	switch {
	case u.Used <= 0:
		return 0
	case u.Used >= u.Max:
		return 100
	}
	high, low := bits.Mul64(uint64(u.Used), 100)
	percent, _ := bits.Div64(high, low, uint64(u.Max))
	return int(percent)
}

// ClosestToLimits returns, for each limit, the tenant or node that is closest to it. It also returns the next closest
// ones that use at least half of the limit, up to a total of most. It changes the order of uses.
func ClosestToLimits(uses []LimitUse, most int) (out []LimitUse) {
	slices.SortStableFunc(uses, func(a, b LimitUse) int {
		return cmp.Or(cmp.Compare(a.Scope(), b.Scope()), cmp.Compare(a.Name, b.Name), cmp.Compare(b.Percent(), a.Percent()), cmp.Compare(b.Used, a.Used))
	})
	rank := 0
	for i, u := range uses {
		if rank++; i == 0 || u.Name != uses[i-1].Name || u.Scope() != uses[i-1].Scope() {
			rank = 1
		}
		if isClose := rank <= most && u.Percent() >= 50; rank == 1 || isClose {
			out = append(out, u)
		}
	}
	return out
}

// sharedLimit is a limit of the cluster of which each tenant can use a fair share. used is the use of all tenants.
type sharedLimit struct {
	name      string
	used, max int
	ofTenant  func(state.Usage) int
}

func sharedLimits(v state.View) []sharedLimit {
	counts := v.Counts()
	keys, keyBytes := v.CountIdempotencyRecords()
	callerKeys, _ := v.CountCallerKeys()
	filters, filterBytes := v.CountFilters()
	schedules, scheduleBytes := v.CountSchedules()
	return []sharedLimit{
		{"task-runs", counts.TaskRuns, maxTaskRuns(v), func(u state.Usage) int { return u.Tasks }},
		{"workflow-bytes", counts.Definitions, MaxDefinitions, func(u state.Usage) int { return u.DefinitionBytes }},
		{"idempotency-keys", keys, maxIdempotencyKeys, func(u state.Usage) int { return u.Keys }},
		{"idempotency-key-bytes", keyBytes, maxIdempotencyKeyBytes, func(u state.Usage) int { return u.KeyBytes }},
		{"caller-keys", callerKeys, maxCallerKeys, func(u state.Usage) int { return u.CallerKeys }},
		{"filters", filters, maxAllFilters, func(u state.Usage) int { return u.Filters }},
		{"filter-bytes", filterBytes, maxFilterBytes, func(u state.Usage) int { return u.FilterBytes }},
		{"schedules", schedules, maxSchedules, func(u state.Usage) int { return u.Schedules }},
		{"schedule-bytes", scheduleBytes, maxScheduleBytes, func(u state.Usage) int { return u.ScheduleBytes }},
	}
}

// ClusterLimits returns the use of all limits of the whole cluster.
func ClusterLimits(v state.View) []LimitUse {
	counts := v.Counts()
	out := []LimitUse{
		{Name: "max-live-runs", Used: counts.LiveRuns, Max: v.MaxLiveRuns()},
		{Name: "max-live-bytes", Used: v.PayloadBytes(), Max: v.MaxPayloadBytes()},
		{Name: "output-bytes", Used: v.OutputBytes(), Max: state.MaxAllLineBytes},
		{Name: "worker-bytes", Used: counts.Registrations, Max: MaxRegistrations},
		{Name: "open-conditions", Used: counts.Cases, Max: maxPendingEvaluations},
		{Name: "sticky-keys", Used: v.CountStickyKeys(), Max: definition.MaxStickyKeys},
		{Name: "tenants", Used: v.CountTenants(), Max: maxTenants},
		{Name: "topic-bytes", Used: v.TopicBytes(), Max: maxTopicBytes(v)},
		{Name: "stored-bytes", Used: v.StoredTotal().Bytes, Max: maxStoredBytes(v)},
		{Name: "stored-memory-bytes", Used: v.StoredTotal().MemoryBytes, Max: maxStoredMemory(v)},
	}
	for _, l := range sharedLimits(v) {
		out = append(out, LimitUse{Name: l.name, Used: l.used, Max: l.max})
	}
	return out
}

// TenantLimits returns the use of all limits that apply to the given tenants. wall is the current time of the leader's
// clock, in Unix nanoseconds.
func TenantLimits(v state.View, wall int64, tenants ...*state.Tenant) (out []LimitUse) {
	shared := sharedLimits(v)
	var rates map[state.TenantID]int
	for _, t := range tenants {
		if t.IsDeleted() {
			continue
		}
		used, alone := v.UsageOf(t.ID), v.IsOnlyTenant(t.ID)
		add := func(name string, used, limit int) {
			out = append(out, LimitUse{Name: name, Tenant: t.Name, Used: used, Max: limit})
		}
		// A tenant can use half of what the others leave free; see exceedsFairShare.
		addShare := func(name string, own, all, limit int) {
			if !alone {
				add(name, own, max(0, limit-(all-own))/2)
			}
		}
		if t.Limits.LiveRuns > 0 {
			add("live-runs", used.Live, int(t.Limits.LiveRuns))
		} else {
			addShare("live-runs", used.Live, v.Counts().LiveRuns, v.MaxLiveRuns())
		}
		if t.Limits.LiveBytes > 0 {
			add("live-bytes", used.Bytes, int(t.Limits.LiveBytes))
		} else {
			addShare("live-bytes", used.Bytes, v.LiveBytes(), v.MaxPayloadBytes())
		}
		if t.Limits.NewRuns > 0 {
			if rates == nil {
				rates = newRunsPerSecond(v, wall)
			}
			add("new-runs", rates[t.ID], int(t.Limits.NewRuns))
		}
		if t.Limits.StickyKeys > 0 {
			add("sticky-keys", used.StickyKeys, int(t.Limits.StickyKeys))
		} else {
			addShare("sticky-keys", used.StickyKeys, v.CountStickyKeys(), definition.MaxStickyKeys)
		}
		if t.Limits.TopicBytes > 0 {
			add("topic-bytes", used.TopicBytes, int(t.Limits.TopicBytes))
		} else {
			addShare("topic-bytes", used.TopicBytes, v.TopicBytes(), maxTopicBytes(v))
		}
		if t.Limits.StoredBytes > 0 {
			add("stored-bytes", used.StoredBytes, int(t.Limits.StoredBytes))
		} else {
			addShare("stored-bytes", used.StoredBytes, v.StoredTotal().Bytes, maxStoredBytes(v))
			addShare("stored-memory-bytes", used.StoredMemory, v.StoredTotal().MemoryBytes, maxStoredMemory(v))
		}
		for _, l := range shared {
			addShare(l.name, l.ofTenant(used), l.used, l.max)
		}
		if !alone {
			add("worker-bytes", used.WorkerBytes, MaxRegistrations/2)
		}
		add("rate-limits", used.Rates, limits.MaxRateLimits)
		add("webhook-bytes", t.Webhooks.Cost(), maxWebhookBytes)
		// Records of expired and revoked tokens make room for new ones, so they don't count.
		tokens, revocations := v.CountReplaceable(t.ID, v.Now().Add(revocationSlack))
		add("tokens", used.Tokens-tokens, maxTokenRecords(t, v.CountTokens()))
		room := maxTokenRecords(t, v.CountRevocations())
		add("revocations", used.Revocations-revocations, room)
		add("revocations-by-id", used.Endless, room/2)
	}
	return out
}

// newRunsPerSecond returns how many runs each tenant has recently started per second, without child runs.
func newRunsPerSecond(v state.View, wall int64) map[state.TenantID]int {
	// The window is shorter than minRunRetention, so its runs are all still in the state. With more than maxRuns runs,
	// the function uses a shorter window.
	const maxRuns = 20_000
	window, seen := 10*time.Second, 0
	var ids []state.TenantID
	started := map[state.TenantID]int{}
	v.RunsBefore(0, func(r *state.Run) bool {
		age := time.Duration(wall - max(r.CreatedWall, r.ReplayedWall)) // a replay counts as a new run
		if age >= window {
			return false
		}
		if seen++; seen > maxRuns && age >= time.Second {
			window = age
			return false
		}
		if r.ParentTaskRun == "" {
			if started[r.Tenant]++; started[r.Tenant] == 1 {
				ids = append(ids, r.Tenant)
			}
		}
		return true
	})
	for _, id := range ids {
		started[id] = int((time.Duration(started[id])*time.Second + window/2) / window)
	}
	return started
}

// OwnLimits is like [TenantLimits] for the callers of one tenant. It returns only the limits that an operator has set for
// the tenant, because its fair shares would reveal how much other tenants use.
func OwnLimits(v state.View, wall int64, t *state.Tenant) []LimitUse {
	own := map[string]int64{
		"live-runs": t.Limits.LiveRuns, "live-bytes": t.Limits.LiveBytes, "new-runs": t.Limits.NewRuns,
		"sticky-keys": t.Limits.StickyKeys, "topic-bytes": t.Limits.TopicBytes, "stored-bytes": t.Limits.StoredBytes,
	}
	return slices.DeleteFunc(TenantLimits(v, wall, t), func(u LimitUse) bool { return own[u.Name] == 0 })
}
