package state_test

import (
	"fmt"
	"testing"

	"github.com/limpet-dev/limpet/fsm/state"
)

// objectKind is a kind of object that belongs to a tenant, such as a token record. The functions create and delete
// objects for the test. Each object has a number, and a time until which it is needed.
type objectKind struct {
	put            func(s *state.State, t state.TenantID, i int, until state.Instant)
	count          func(u state.Usage) int
	deleteOfTenant func(s *state.State, t state.TenantID, most int) bool
	deleteExpired  func(s *state.State, most int) // nil if these objects do not expire
}

func objectKinds() map[string]objectKind {
	return map[string]objectKind{
		"idempotency keys": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.SetIdempotencyRecord(&state.IdempotencyRecord{Tenant: t, Key: fmt.Sprint(i), Run: "r", Until: until})
			}, func(u state.Usage) int { return u.Keys }, (*state.State).DeleteIdempotencyRecordsOf, (*state.State).DeleteExpiredIdempotencyRecords,
		},
		"tokens": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.AddToken(&state.Token{Tenant: t, ID: fmt.Sprint(i), Until: until})
			}, func(u state.Usage) int { return u.Tokens }, (*state.State).DeleteTokensOf, (*state.State).DeleteExpiredTokens,
		},
		"revocations": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.AddRevocation(&state.Revocation{Tenant: t, Token: fmt.Sprint(i), Until: until})
			}, func(u state.Usage) int { return u.Revocations }, (*state.State).DeleteRevocationsOf, (*state.State).DeleteExpiredRevocations,
		},
		"schedules": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.SetSchedule(&state.Schedule{ID: state.ScheduleID(fmt.Sprint(t, i)), Tenant: t, Workflow: "w", Due: int64(until)})
			}, func(u state.Usage) int { return u.Schedules }, (*state.State).DeleteSchedulesOf, nil,
		},
		"filters": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.SetFilter(&state.Filter{ID: state.FilterID(fmt.Sprint(t, i)), Tenant: t, Workflow: "w", Scope: fmt.Sprint(until)})
			}, func(u state.Usage) int { return u.Filters }, (*state.State).DeleteFiltersOf, nil,
		},
		"rate limits": {
			func(s *state.State, t state.TenantID, i int, until state.Instant) {
				s.SetRateLimit(&state.RateLimit{Tenant: t, Key: fmt.Sprint(i), Limit: 5, Left: 5, PausedUntil: until})
			}, func(u state.Usage) int { return u.Rates }, (*state.State).DeleteRateLimitsOf, nil,
		},
	}
}

const objectsPerTenant = 5

// storeTwice returns a state in which two tenants have the same number of objects of one kind. It has stored each
// object twice, to test that the second one replaces the first.
func storeTwice(t *testing.T, put func(s *state.State, t state.TenantID, i int, until state.Instant)) *state.State {
	t.Helper()
	s := state.New()
	s.SetLevel(state.NewestLevel)
	s.SetWorkflow(&state.Workflow{ID: "w"})
	for _, until := range []state.Instant{1000, 10} {
		for i := range objectsPerTenant {
			put(s, firstTenantID, i, until+state.Instant(i))
			put(s, otherTenantID, i, until+state.Instant(i))
		}
	}
	if bad := s.Check(); len(bad) > 0 {
		t.Fatalf("after storing all objects twice: %q", bad)
	}
	return s
}

// The objects of a deleted tenant are deleted in steps. A tenant whose ID begins with the same text keeps its objects.
func TestObjectsOfDeletedTenantsAreDeletedInSteps(t *testing.T) {
	for name, kind := range objectKinds() {
		for _, most := range []int{1, 2, objectsPerTenant, 100} {
			s, calls := storeTwice(t, kind.put), 0
			for left := objectsPerTenant; kind.deleteOfTenant(s, otherTenantID, most); calls++ {
				now := kind.count(s.UsageOf(otherTenantID))
				if want := max(0, left-most); now != want {
					t.Fatalf("%s: %d objects became %d in a step that may delete %d; want at most this number deleted", name, left, now, most)
				}
				left = now
			}
			if want := (objectsPerTenant + most - 1) / most; calls != want || kind.count(s.UsageOf(otherTenantID)) != 0 || kind.count(s.UsageOf(firstTenantID)) != objectsPerTenant {
				t.Errorf("%s, %d at a time: after %d calls the tenant has %+v, and another tenant has %+v; want nothing left of the first tenant, and all objects of the other", name, most, calls, s.UsageOf(otherTenantID), s.UsageOf(firstTenantID))
			}
			if bad := s.Check(); len(bad) > 0 {
				t.Errorf("%s: %q", name, bad)
			}
		}
	}
}

// Objects are deleted when they expire, and not before, up to a given number at a time.
func TestExpiredObjectsAreDeleted(t *testing.T) {
	for name, kind := range objectKinds() {
		if kind.deleteExpired == nil {
			continue
		}
		s := storeTwice(t, kind.put)
		all := func() int { return kind.count(s.UsageOf(otherTenantID)) + kind.count(s.UsageOf(firstTenantID)) }
		for now := state.Instant(0); now < 10+objectsPerTenant; now += 3 {
			s.SetStamp(state.Stamp{Instant: now})
			want := 2 * min(objectsPerTenant, 10+objectsPerTenant-1-int(now))
			if kind.deleteExpired(s, 1); now >= 10 && all() <= want {
				t.Errorf("%s: %d objects are left at time %d after deleting up to one, want more than %d", name, all(), now, want)
			}
			if kind.deleteExpired(s, 100); all() != want {
				t.Errorf("%s: %d objects are left at time %d, want %d", name, all(), now, want)
			}
			if bad := s.Check(); len(bad) > 0 {
				t.Errorf("%s: %q", name, bad)
			}
		}
	}
}

// A tenant keeps its newest one-time schedules that have fired.
func TestOldestFiredSchedulesAreDeletedFirst(t *testing.T) {
	s := state.New()
	for i := range state.Seq(9) {
		id := state.ScheduleID(fmt.Sprint(9 - i))
		s.SetSchedule(&state.Schedule{ID: id, Tenant: otherTenantID, Workflow: "w", Due: 1})
		s.SetSchedule(&state.Schedule{ID: id, Tenant: otherTenantID, Workflow: "w", Due: 1, Fired: i}) // Fired is 0 for the first, so it has not fired
		s.SetSchedule(&state.Schedule{ID: "of another " + id, Tenant: firstTenantID, Workflow: "w", Due: 1, Fired: 1 + i})
	}
	s.DeleteOldFired(otherTenantID, 3)
	var left []state.Seq
	for _, x := range s.Schedules(otherTenantID) {
		left = append(left, x.Fired)
	}
	expectEqual(t, "positions of the remaining schedules", left, []state.Seq{8, 7, 6, 0})
	if n := s.UsageOf(firstTenantID).Fired; n != 9 {
		t.Errorf("another tenant has %d fired schedules, want 9", n)
	}
}
