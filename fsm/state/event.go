package state

import (
	"cmp"
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// Event returns an event by its ID. The state contains only recent events.
func (v View) Event(id string) (*Event, bool) { return tablesOf(v).events.Get(id) }

// tenantEventKey orders events by tenant, then oldest first.
type tenantEventKey struct {
	tenant TenantID
	at     Seq
	id     string
}

func lessTenantEvent(a, b tenantEventKey) bool {
	return cmp.Or(cmp.Compare(a.tenant, b.tenant), cmp.Compare(a.at, b.at)) < 0
}

// AddEvent stores an event. Events of the same command get different sequence numbers.
func (s *State) AddEvent(e *Event) {
	e.Seq = s.NextEventSeq()
	// Waits remember the numbers of dropped events. The deletion of another tenant can remove all events with higher ones.
	for _, dropped := range s.dropMarks(e.Tenant) {
		e.Seq = max(e.Seq, dropped.Seq+1)
	}
	tablesOf(s.View).events.Set(e.ID, e)
	s.updateEventIndexes(e, 1)
}

// NextEventSeq returns the sequence number that the next event gets. All events so far have lower numbers.
//
//go:noinline
func (v View) NextEventSeq() Seq {
	last, _, _ := tablesOf(v).eventAge.Max()
	return max(tablesOf(v).seq, last+1)
}

// maxWokenRuns limits the list of waiting runs that is stored with an event; see [State.AddWokenRun].
const maxWokenRuns = 100

// AddWokenRun records that an event has met a condition for which a task of the run was waiting. It does nothing if the
// event is no longer stored or its list is full.
func (s *State) AddWokenRun(event string, run RunID) {
	e, ok := s.Event(event)
	if !ok || len(e.Woke) == maxWokenRuns || slices.Contains(e.Woke, run) {
		return
	}
	n := *e
	n.Woke = append(slices.Clip(e.Woke), run)
	s.updateEventIndexes(e, -1)
	tablesOf(s.View).events.Set(n.ID, &n)
	s.updateEventIndexes(&n, 1)
}

// updateEventIndexes adds an event to the indexes and totals if sign is 1, and removes it if sign is -1.
func (s *State) updateEventIndexes(e *Event, sign int) {
	if sign > 0 {
		tablesOf(s.View).eventAge.Set(e.Seq, e.ID)
		tablesOf(s.View).eventsOfTenants.Set(tenantEventKey{e.Tenant, e.Seq, e.ID})
	} else {
		tablesOf(s.View).eventAge.Delete(e.Seq)
		tablesOf(s.View).eventsOfTenants.Delete(tenantEventKey{e.Tenant, e.Seq, e.ID})
	}
	if e.Scope == "" {
		updateIndex(&tablesOf(s.View).unscopedEvents, tenantEventKey{e.Tenant, e.Seq, e.ID}, sign > 0)
	} else {
		s.indexScopedEvent(e, sign)
	}
	tablesOf(s.View).eventBytes += sign * e.Cost()
	s.addUsage(e.Tenant, Usage{Events: sign, EventBytes: sign * e.Cost()})
}

// DeleteEventsOf deletes up to limit events of a deleted tenant, and reports whether there were any.
func (s *State) DeleteEventsOf(t TenantID, limit int) bool {
	gone := s.OldestEvents(t, limit)
	for _, e := range gone {
		s.deleteEvent(e)
	}
	return len(gone) > 0
}

func (s *State) deleteEvent(e *Event) {
	s.updateEventIndexes(e, -1)
	tablesOf(s.View).events.Delete(e.ID)
}

// DeleteOldEvents deletes old events until at most maxCount events are left, with a total size of at most maxBytes.
// Since level 5, it deletes events of the tenant that has the most, so a tenant can't displace the events of others. It
// deletes the newest event last: if the sender repeats this event, the stored one is needed to recognize the
// repetition.
func (s *State) DeleteOldEvents(maxCount, maxBytes int) {
	for {
		large := tablesOf(s.View).eventBytes > maxBytes
		if tablesOf(s.View).eventAge.Len() <= maxCount && !large {
			return
		}
		_, oldest, _ := tablesOf(s.View).eventAge.Min()
		if s.Has(feature.TenantShares) {
			_, newest, _ := tablesOf(s.View).eventAge.Max()
			if k, ok := tablesOf(s.View).eventsOfTenants.First(tenantEventKey{tenant: s.tenantWithMostEvents(large)}); ok && k.id != newest {
				oldest = k.id
			}
		}
		e, _ := s.Event(oldest)
		s.deleteEvent(e)
	}
}

// DeleteOldUnscopedEvents is like [State.DeleteOldEvents], but counts and deletes only events without a scope.
func (s *State) DeleteOldUnscopedEvents(maxCount, maxBytes int) {
	t := tablesOf(s.View)
	newest, _, _ := t.eventAge.Max()
	for {
		large := t.eventBytes-t.scopedEventBytes > maxBytes
		if t.unscopedEvents.Len() <= maxCount && !large {
			return
		}
		oldest, _ := t.unscopedEvents.First(tenantEventKey{tenant: s.tenantWithMostEvents(large)})
		if oldest.at == newest { // it is the only event of its tenant
			t.unscopedEvents.Scan(func(k tenantEventKey) bool {
				if k.at < oldest.at {
					oldest = k
				}
				return true
			})
		}
		e, _ := s.Event(oldest.id)
		s.deleteEvent(e)
	}
}

// tenantWithMostEvents returns the tenant with the most events, or with the most bytes of events if bytes is true. Since
// level 7, events with a scope don't count.
func (v View) tenantWithMostEvents(bytes bool) (tenant TenantID) {
	most := 0
	tablesOf(v).usage.Scan(func(t TenantID, u Usage) bool {
		if u.Events > 0 && v.Has(feature.ScopedEventRoom) {
			scoped := v.sizeOfGroup(eventGroup{tenant: t})
			u.Events, u.EventBytes = u.Events-scoped.count, u.EventBytes-scoped.cost
		}
		if n := eventCountOrBytes(u, bytes); n > most {
			tenant, most = t, n
		}
		return true
	})
	return tenant
}

// eventCountOrBytes returns the number of a tenant's events, or their total size if bytes is true.
func eventCountOrBytes(u Usage, bytes bool) int {
	if bytes {
		return u.EventBytes
	}
	return u.Events
}

// Events returns the stored events of a tenant, newest first.
func (v View) Events(t TenantID) []*Event { return slices.Collect(v.NewestEvents(t)) }

// NewestEvents iterates over the stored events of a tenant, newest first. The state must not change during the iteration.
func (v View) NewestEvents(t TenantID) iter.Seq[*Event] {
	return func(yield func(*Event) bool) {
		v.NewestEventBefore(t, v.NextEventSeq(), func(e *Event) bool { return !yield(e) })
	}
}

// OldestEvents returns up to limit stored events of a tenant, oldest first.
//
//go:noinline
func (v View) OldestEvents(t TenantID, limit int) (out []*Event) {
	tablesOf(v).eventsOfTenants.Ascend(tenantEventKey{tenant: t}, func(k tenantEventKey) bool {
		if e, ok := v.Event(k.id); ok && k.tenant == t {
			out = append(out, e)
		}
		return k.tenant == t && len(out) < limit
	})
	return out
}

// NewestEventBefore returns the newest stored event of a tenant that matches, and whose sequence number is less than end.
//
//go:noinline
func (v View) NewestEventBefore(t TenantID, end Seq, matches func(*Event) bool) (newest *Event, found bool) {
	tablesOf(v).eventsOfTenants.Descend(tenantEventKey{tenant: t, at: end}, func(k tenantEventKey) bool {
		if e, ok := v.Event(k.id); ok && k.tenant == t && k.at < end && matches(e) {
			newest, found = e, true
		}
		return k.tenant == t && !found
	})
	return newest, found
}

// checkEvents checks the indexes and the total size of events.
func (c *checker) checkEvents(used map[TenantID]Usage) {
	c.checkScopedEvents()
	c.checkLookback()
	s, bytes := tablesOf(c.v), 0
	s.events.Scan(func(id string, e *Event) bool {
		bytes += e.Cost()
		used[e.Tenant] = used[e.Tenant].plus(Usage{Events: 1, EventBytes: e.Cost()})
		if _, ok := s.eventsOfTenants.Get(tenantEventKey{e.Tenant, e.Seq, id}); !ok {
			c.addProblem("indexes: event %s is not in \"eventsOfTenants\"", id)
		}
		if at, ok := s.eventAge.Get(e.Seq); !ok || at != id {
			c.addProblem("indexes: event %s is not in \"eventAge\"", id)
		}
		return true
	})
	if n := s.events.Len(); n != s.eventAge.Len() || n != s.eventsOfTenants.Len() || bytes != s.eventBytes {
		c.addProblem("indexes: events by age %d/%d, events by tenant %d/%d, bytes of events %d/%d (true/indexed)", n, s.eventAge.Len(), n, s.eventsOfTenants.Len(), bytes, s.eventBytes)
	}
}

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
