package state

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// CountPatterns returns how many event triggers of a tenant are patterns with a *. It ignores the triggers of the
// workflow with the ID exclude. It stops counting when there are more than limit.
func (v View) CountPatterns(t TenantID, exclude WorkflowID, limit int) (n int) {
	v.eachPattern(t, func(k eventTriggerKey) bool {
		if k.workflow != exclude {
			n++
		}
		return n <= limit
	})
	return n
}

// eventTriggerKey is an entry of the index of event triggers. A trigger is the key of an event, or a pattern with a *
// that matches several keys.
type eventTriggerKey struct {
	tenant   TenantID
	pattern  bool
	event    string
	workflow WorkflowID
}

func lessEventTrigger(a, b eventTriggerKey) bool {
	if a.tenant == b.tenant && a.pattern != b.pattern {
		return b.pattern
	}
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.event, b.event), cmp.Compare(a.workflow, b.workflow)) < 0
}

// indexLatestVersion adds the event triggers and the shared limits of a workflow's latest version to the indexes.
func (s *State) indexLatestVersion(w *Workflow, v *Version) {
	s.eachTrigger(v, func(k eventTriggerKey) { tablesOf(s.View).eventTriggers.Set(k) })
	for _, k := range sharedLimitKeys(w, v) {
		tablesOf(s.View).sharedLimits.Set(k)
		s.markSharedLimitChanged(k.limit)
	}
}

// unindexLatestVersion removes a version's event triggers and shared limits from the indexes.
func (s *State) unindexLatestVersion(w *Workflow, v *Version) {
	s.eachTrigger(v, func(k eventTriggerKey) { tablesOf(s.View).eventTriggers.Delete(k) })
	for _, k := range sharedLimitKeys(w, v) {
		tablesOf(s.View).sharedLimits.Delete(k)
		s.markSharedLimitChanged(k.limit)
	}
}

func (v View) eachTrigger(version *Version, visit func(eventTriggerKey)) {
	for _, key := range version.EventTriggers {
		visit(eventTriggerKey{version.Tenant, trigger.IsKeyPattern(key), key, version.Workflow})
	}
}

// EventResult returns Started if an event can start a run of the version, or the reason why it can't.
func (v View) EventResult(version *Version) cause.Start {
	switch {
	case len(v.Unserved(version)) > 0:
		return cause.Unserved
	case len(version.Filters) > 0 && !v.Has(feature.EventFilters):
		return cause.Filtered
	}
	return cause.Started
}

// TriggeredBy visits the versions that an event with a key triggers. It visits each version once.
func (v View) TriggeredBy(tenant TenantID, key string, visit func(*Version) bool) {
	on := true
	look := func(k eventTriggerKey) bool {
		w, _ := v.WorkflowByID(k.workflow)
		version, ok := v.Version(w.Latest)
		if ok && k.event == version.matchingTrigger(key) {
			on = visit(version)
		}
		return on
	}
	tablesOf(v).eventTriggers.Ascend(eventTriggerKey{tenant: tenant, event: key}, func(k eventTriggerKey) bool {
		return k.tenant == tenant && !k.pattern && k.event == key && look(k)
	})
	if on {
		v.eachPattern(tenant, func(k eventTriggerKey) bool { return !trigger.MatchesKey(k.event, key) || look(k) })
	}
}

// eachPattern visits the event triggers of a tenant that are patterns with a *.
func (v View) eachPattern(tenant TenantID, visit func(eventTriggerKey) bool) {
	tablesOf(v).eventTriggers.Ascend(eventTriggerKey{tenant: tenant, pattern: true}, func(k eventTriggerKey) bool { return k.tenant == tenant && visit(k) })
}

// matchingTrigger returns the event trigger of the version that matches an event key, or "". If several match, it
// prefers an equal key to a pattern.
func (v *Version) matchingTrigger(key string) string {
	if slices.Contains(v.EventTriggers, key) {
		return key
	}
	if i := slices.IndexFunc(v.EventTriggers, func(t string) bool { return trigger.MatchesKey(t, key) }); i >= 0 {
		return v.EventTriggers[i]
	}
	return ""
}
