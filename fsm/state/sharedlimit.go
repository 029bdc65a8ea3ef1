package state

import (
	"cmp"
	"math"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// sharedLimitKey is an entry of the index of shared concurrency limits: one for each workflow whose latest version
// declares the limit.
type sharedLimitKey struct {
	limit   string // beginning of all keys of the limit; see [limitstate.LimitPrefix]
	age     int64  // lower for a version that was registered later
	version VersionID
}

func lessSharedLimit(a, b sharedLimitKey) bool {
	return cmp.Or(cmp.Compare(a.limit, b.limit), cmp.Compare(a.age, b.age), cmp.Compare(a.version, b.version)) < 0
}

func sharedLimitKeys(w *Workflow, v *Version) []sharedLimitKey {
	limits := v.Shared()
	out := make([]sharedLimitKey, len(limits))
	for i := range limits {
		out[i] = sharedLimitKey{limitstate.LimitPrefix(limitstate.TenantKey(string(v.Tenant), limits[i].Sum, "")), -int64(w.Declared), v.ID}
	}
	return out
}

// markSharedLimitChanged adds the keys of a shared limit to the changes for [State.NextChange], because the size of the
// limit may have changed.
func (s *State) markSharedLimitChanged(limit string) {
	n := 0
	s.eachQueueKey(limit+"/", func(key string) {
		if n++; n <= maxRecheckedKeys {
			s.addPendingChange(key)
		}
	})
}

// VersionsDeclaring returns the latest version of each workflow that declares a shared limit. The most recently
// registered version comes first, and defines the size of the limit.
//
//go:noinline
func (v View) VersionsDeclaring(t TenantID, l *definition.Limit) (out []*Version) {
	limit := limitstate.LimitPrefix(limitstate.TenantKey(string(t), l.Sum, ""))
	tablesOf(v).sharedLimits.Ascend(sharedLimitKey{limit: limit, age: math.MinInt64}, func(k sharedLimitKey) bool {
		if k.limit == limit {
			version, _ := v.Version(k.version)
			out = append(out, version)
		}
		return k.limit == limit
	})
	return out
}

// fixedMaxOfSharedLimit returns the size of a shared limit that the newest workflow version with a fixed size declares.
// If all versions compute the size with an expression, the result is fallback.
func (v View) fixedMaxOfSharedLimit(key string, fallback int) int {
	if owner, sum, _ := limitstate.SplitKey(key); limitstate.IsTenantKey(key) {
		for _, version := range v.VersionsDeclaring(TenantID(owner), &definition.Limit{Sum: sum}) {
			if l, _ := version.Limit(sum); l.MaxExpression == "" {
				return int(l.Max)
			}
		}
	}
	return fallback
}

// newestVersionDeclaring returns the most recently registered version that declares a shared limit. This version
// defines the size of the limit.
func (v View) newestVersionDeclaring(limit string) (*Version, bool) {
	k, ok := tablesOf(v).sharedLimits.First(sharedLimitKey{limit: limit, age: math.MinInt64})
	if !ok || k.limit != limit {
		return nil, false
	}
	return v.Version(k.version)
}
