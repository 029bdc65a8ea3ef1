package state

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// Events with a scope stay until they exceed a limit in bytes, because a durable task can look back for them, and nobody
// knows in advance how far. They are indexed in nested groups: all tenants, a tenant, a key of this tenant, and a scope of
// this key. At the limit, the oldest event of the largest tenant is dropped. If one key, or one scope of it, uses a large
// share of the tenant's room, the oldest event of this group is dropped instead, so that a flood displaces only itself.
// The tenant remembers what was dropped, so that a wait can report it.

const (
	// scopedEventOverhead is the approximate memory that an event with a scope needs in addition to its data, in bytes.
	scopedEventOverhead = 1024
	// floodDivisor defines a flood: a key or a scope with more than an eighth of the bytes of its tenant.
	floodDivisor = 8
	// maxDropMarks limits the marks in [EventDrops].
	maxDropMarks = 64
)

// eventGroup is a group of events with a scope. Empty fields match all values.
type eventGroup struct {
	tenant     TenantID
	key, scope string
}

func (g eventGroup) compare(other eventGroup) int {
	if g.tenant != other.tenant {
		return cmp.Compare(g.tenant, other.tenant)
	}
	if g.key != other.key {
		return cmp.Compare(g.key, other.key)
	}
	return cmp.Compare(g.scope, other.scope)
}

// parent returns the next larger group.
func (g eventGroup) parent() eventGroup {
	switch {
	case g.scope != "":
		return eventGroup{tenant: g.tenant, key: g.key}
	case g.key != "":
		return eventGroup{tenant: g.tenant}
	}
	return eventGroup{}
}

// groupsOf returns the groups of an event with a scope, except for the group of all tenants.
func groupsOf(e *Event) [3]eventGroup {
	return [...]eventGroup{{tenant: e.Tenant}, {tenant: e.Tenant, key: e.Key}, {e.Tenant, e.Key, e.Scope}}
}

// groupMember orders events by group, then oldest first.
type groupMember struct {
	group eventGroup
	seq   Seq
	wall  int64
}

func lessGroupMember(a, b groupMember) bool {
	return cmp.Or(a.group.compare(b.group), cmp.Compare(a.seq, b.seq)) < 0
}

// groupSize is the number of events in a group, and the sum of their [Event.Cost].
type groupSize struct {
	group       eventGroup
	count, cost int
}

// bytes returns the approximate memory that the group needs.
func (x groupSize) bytes() int { return x.cost + x.count*scopedEventOverhead }

func lessGroup(a, b groupSize) bool { return a.group.compare(b.group) < 0 }

// lessGroupSize orders groups by their parent, then smallest first.
func lessGroupSize(a, b groupSize) bool {
	if order := cmp.Or(a.group.parent().compare(b.group.parent()), cmp.Compare(a.bytes(), b.bytes())); order != 0 {
		return order < 0
	}
	return lessGroup(a, b)
}

func (v View) sizeOfGroup(g eventGroup) groupSize {
	size, _ := tablesOf(v).eventGroups.Get(groupSize{group: g})
	size.group = g
	return size
}

// indexScopedEvent adds an event with a scope to its groups if sign is 1, and removes it if sign is -1.
func (s *State) indexScopedEvent(e *Event, sign int) {
	t := tablesOf(s.View)
	for _, g := range groupsOf(e) {
		updateIndex(&t.eventsOfGroups, groupMember{g, e.Seq, e.Wall}, sign > 0)
		size := s.sizeOfGroup(g)
		if size.count > 0 {
			t.eventGroupsBySize.Delete(size)
		}
		size.count, size.cost = size.count+sign, size.cost+sign*e.Cost()
		if updateIndex(&t.eventGroups, size, size.count > 0); size.count > 0 {
			t.eventGroupsBySize.Set(size)
		}
	}
	t.scopedEventBytes += sign * e.Cost()
}

// eventAt returns the stored event with a sequence number.
func (v View) eventAt(seq Seq) (*Event, bool) {
	id, _ := tablesOf(v).eventAge.Get(seq)
	return v.Event(id)
}

// OldestCoveredEvent returns the oldest stored event that has the key and the scope of a condition, and that the condition
// covers; see [StepCond.Covers].
//
//go:noinline
func (v View) OldestCoveredEvent(t TenantID, c *StepCond) (oldest *Event, found bool) {
	g := eventGroup{t, c.EventKey, c.Scope}
	// The clocks of nodes differ, so the times of the events are in no exact order.
	tablesOf(v).eventsOfGroups.Ascend(groupMember{group: g, seq: c.Next}, func(k groupMember) bool {
		if k.group == g && c.Covers(k.seq, k.wall) {
			oldest, found = v.eventAt(k.seq)
		}
		return k.group == g && !found
	})
	return oldest, found
}

// ScopedEventBytes returns the approximate memory that the events with a scope need.
//
//go:noinline
func (v View) ScopedEventBytes() int {
	t := tablesOf(v)
	return t.scopedEventBytes + (t.events.Len()-t.unscopedEvents.Len())*scopedEventOverhead
}

// largestGroupLike returns the largest group that has the same parent as g.
func (v View) largestGroupLike(g eventGroup) (largest groupSize) {
	const aboveAll = 1 << 62
	tablesOf(v).eventGroupsBySize.Descend(groupSize{group: g, cost: aboveAll}, func(x groupSize) bool {
		largest = x
		return false
	})
	return largest
}

// groupToShrink returns the group that loses its oldest event at the limit. There must be an event with a scope.
func (v View) groupToShrink() eventGroup {
	tenant := v.largestGroupLike(eventGroup{})
	key := v.largestGroupLike(eventGroup{tenant: tenant.group.tenant, key: "any"})
	if key.bytes() <= tenant.bytes()/floodDivisor {
		return tenant.group
	}
	scope := v.largestGroupLike(eventGroup{key.group.tenant, key.group.key, "any"})
	if scope.bytes() <= tenant.bytes()/floodDivisor {
		return key.group
	}
	return scope.group
}

// DropScopedEvents deletes events with a scope until they need at most maxBytes. Each deletion frees more than a kilobyte,
// so the work is proportional to the size of the events that were added. The newest event stays, for the same reason as in
// [State.DeleteOldEvents].
func (s *State) DropScopedEvents(maxBytes int) {
	newest, _, _ := tablesOf(s.View).eventAge.Max()
	for s.ScopedEventBytes() > maxBytes {
		g := s.groupToShrink()
		oldest, _ := tablesOf(s.View).eventsOfGroups.First(groupMember{group: g})
		e, ok := s.eventAt(oldest.seq)
		if !ok || e.Seq == newest {
			return
		}
		s.deleteEvent(e)
		if old, ok := s.Tenant(e.Tenant); ok {
			t := *old
			t.EventDrops = old.EventDrops.with(DropMark{Key: e.Key, Scope: g.scope, Seq: e.Seq, Wall: e.Wall})
			tablesOf(s.View).tenants.Set(t.ID, &t)
		}
	}
}

// EventDrops describes the events with a scope that a tenant has lost for lack of room.
type EventDrops struct {
	Count int64
	// Marks is ordered by the time of the drop, oldest first. If there are too many, the first mark stands for all keys.
	Marks []DropMark
}

// Fields implements codec.Object.
func (d *EventDrops) Fields(c *codec.Codec) {
	codec.Num(c, 1, &d.Count)
	codec.Subs(c, 2, &d.Marks)
}

// DropMark describes the newest dropped event with a key and a scope. An empty key or scope stands for all values.
type DropMark struct {
	Key, Scope string
	Seq        Seq
	Wall       int64
}

// Fields implements codec.Object.
func (x *DropMark) Fields(c *codec.Codec) {
	codec.Str(c, 1, &x.Key)
	codec.Str(c, 2, &x.Scope)
	codec.Num(c, 3, &x.Seq)
	codec.Num(c, 4, &x.Wall)
}

// extend makes the mark also stand for the events of another mark.
func (x *DropMark) extend(other DropMark) {
	x.Seq, x.Wall = max(x.Seq, other.Seq), max(x.Wall, other.Wall)
}

// with returns a copy that includes one more dropped event. d can be nil.
func (d *EventDrops) with(mark DropMark) *EventDrops {
	d = cmp.Or(d, &EventDrops{})
	marks := make([]DropMark, 0, len(d.Marks)+1)
	for _, old := range d.Marks {
		if old.Key == mark.Key && old.Scope == mark.Scope {
			mark.extend(old)
		} else {
			marks = append(marks, old)
		}
	}
	if marks = append(marks, mark); len(marks) > maxDropMarks {
		marks[0].Key, marks[0].Scope = "", ""
		marks[0].extend(marks[1])
		marks = slices.Delete(marks, 1, 2)
	}
	return &EventDrops{Count: d.Count + 1, Marks: marks}
}

// dropMarks returns the marks of a tenant's dropped events.
func (v View) dropMarks(t TenantID) []DropMark {
	if x, ok := v.Tenant(t); ok && x.EventDrops != nil {
		return x.EventDrops.Marks
	}
	return nil
}

// DroppedEvents returns marks for the newest dropped events. The event of exact had the key and the scope, and the event of
// possible may have had them. The sequence number of a mark is 0 if there is no such event.
func (v View) DroppedEvents(t TenantID, key, scope string) (exact, possible DropMark) {
	for _, x := range v.dropMarks(t) {
		switch {
		case x.Key == key && x.Scope == scope:
			exact = x
		case x.Key == "", x.Key == key && x.Scope == "":
			possible.extend(x)
		}
	}
	return exact, possible
}

// checkScopedEvents checks the indexes and the sizes of the groups of events.
func (c *checker) checkScopedEvents() {
	s, sizes := tablesOf(c.v), map[eventGroup]groupSize{}
	unscoped, members, bytes := 0, 0, 0
	s.events.Scan(func(id string, e *Event) bool {
		if e.Scope == "" {
			unscoped++
			if _, ok := s.unscopedEvents.Get(tenantEventKey{e.Tenant, e.Seq, id}); !ok {
				c.addProblem("indexes: event %s is not in \"unscopedEvents\"", id)
			}
			return true
		}
		bytes += e.Cost()
		for _, g := range groupsOf(e) {
			members++
			sizes[g] = groupSize{g, sizes[g].count + 1, sizes[g].cost + e.Cost()}
			if k, _ := s.eventsOfGroups.Get(groupMember{group: g, seq: e.Seq}); k != (groupMember{g, e.Seq, e.Wall}) {
				c.addProblem("indexes: event %s is not in \"eventsOfGroups\"", id)
			}
		}
		return true
	})
	s.eventGroups.Scan(func(x groupSize) bool {
		if x != sizes[x.group] {
			c.addProblem("indexes: the true size of the group of events %v is not in \"eventGroups\"", x.group)
		}
		if _, ok := s.eventGroupsBySize.Get(x); !ok {
			c.addProblem("indexes: the group of events %v is not in \"eventGroupsBySize\"", x.group)
		}
		return true
	})
	if n := len(sizes); unscoped != s.unscopedEvents.Len() || members != s.eventsOfGroups.Len() || bytes != s.scopedEventBytes ||
		n != s.eventGroups.Len() || n != s.eventGroupsBySize.Len() {
		c.addProblem("indexes: events without a scope %d/%d, events in groups %d/%d, bytes of events with a scope %d/%d, "+
			"groups of events %d/%d, groups by size %d/%d (true/indexed)", unscoped, s.unscopedEvents.Len(), members, s.eventsOfGroups.Len(),
			bytes, s.scopedEventBytes, n, s.eventGroups.Len(), n, s.eventGroupsBySize.Len())
	}
}
