package state

import (
	"strings"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// RateLimit returns a rate limit of a tenant by its key.
//
//go:noinline
func (v View) RateLimit(t TenantID, key string) (*RateLimit, bool) {
	return tablesOf(v).rateLimits.Get(limitstate.RateLimitID(string(t), key))
}

// RateLimits returns the rate limits of a tenant, ordered by key.
//
//go:noinline
func (v View) RateLimits(t TenantID) (out []*RateLimit) {
	tablesOf(v).rateLimits.Ascend(limitstate.RateLimitID(string(t), ""), func(_ string, x *RateLimit) bool {
		if x.Tenant == t {
			out = append(out, x)
		}
		return x.Tenant == t
	})
	return out
}

// UnitsLeft returns the number of available units of a rate limit. k is the key with which a task run requests them. A
// paused limit has none. If the state does not contain the limit, because no window is open, all units are available.
//
//go:noinline
func (v View) UnitsLeft(k limitstate.Key) int64 {
	t, key, _ := limitstate.SplitRateKey(k.Key)
	if x, ok := v.RateLimit(TenantID(t), key); ok && x.PausedUntil != 0 {
		return 0
	} else if ok {
		return x.Left
	}
	return k.Limit
}

// CountWaitingFor returns the number of task runs that wait for units of a rate limit. They may wait for other limits
// too.
//
//go:noinline
func (v View) CountWaitingFor(x *RateLimit) (n int) {
	v.eachQueueKey(x.QueuePrefix(), func(key string) {
		for _, as := range []claimEntryRole{headPinnedRole, headRole} {
			for c := range v.queueHeads(key, as) {
				n += v.countQueue(c).All
			}
		}
	})
	return n
}

// eachQueueKey calls do for each key of a limit that begins with prefix and at which runs wait or have a place. It
// skips the names of queues in which runs wait for several limits, because these are in the same index.
func (v View) eachQueueKey(prefix string, do func(key string)) {
	for next := prefix; ; {
		k, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: next})
		if !ok || !strings.HasPrefix(k.key, prefix) {
			return
		}
		if first, _, several := strings.Cut(k.key, "\n"); several {
			next = first + "\v" // this text comes after the names of all queues that combine this key with others
			continue
		}
		do(k.key)
		next = k.key + "\x00"
	}
}

// SetRateLimit stores a rate limit. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetRateLimit(x *RateLimit) {
	old, had := tablesOf(s.View).rateLimits.Set(x.ID(), x)
	if had && s.Has(feature.FewerQueueChecks) && s.affectsNoQueue(old, x) {
		return
	}
	if had {
		s.indexRateLimit(old, -1)
	}
	s.indexRateLimit(x, 1)
}

// affectsNoQueue reports whether a rate limit has only lost units, and still has enough for each admitted task run. Then no
// task run begins or stops waiting, and the timer stays the same.
func (v View) affectsNoQueue(old, x *RateLimit) bool {
	taken := *old
	taken.Left = x.Left
	if taken != *x || x.Left > old.Left || x.Left < 1 {
		return false
	}
	key := largeRequestKey(x.QueuePrefix())
	largest, ok := tablesOf(v).claimEntries.First(claimIndexEntry{key: key})
	return !ok || largest.key != key || int64(-largest.priority) <= x.Left
}

// largeRequestKey returns the key of the index entries for all admitted task runs that need several units of a rate limit.
// queue is the key of any queue of this limit.
func largeRequestKey(queue string) string { return "!" + limitstate.LimitPrefix(queue) }

// DeleteRateLimit deletes a rate limit.
//
//go:noinline
func (s *State) DeleteRateLimit(x *RateLimit) {
	if old, had := tablesOf(s.View).rateLimits.Delete(x.ID()); had {
		s.indexRateLimit(old, -1)
	}
}

func (s *State) indexRateLimit(x *RateLimit, sign int) {
	s.addUsage(x.Tenant, Usage{Rates: sign})
	if sign > 0 {
		s.setTimer(RateTimer, x.NextChange(), x.ID())
	} else {
		s.stopTimer(RateTimer, x.NextChange(), x.ID())
	}
	s.eachQueueKey(x.QueuePrefix(), s.addPendingChange)
}

// RateLimitByID returns a rate limit by its ID. It is for timers, because they contain only the ID.
//
//go:noinline
func (v View) RateLimitByID(id string) (*RateLimit, bool) { return tablesOf(v).rateLimits.Get(id) }

// DeleteRateLimitsOf deletes up to limit rate limits of a deleted tenant, and reports whether there were any.
//
//go:noinline
func (s *State) DeleteRateLimitsOf(t TenantID, limit int) bool {
	return deleteUpTo(s.RateLimits(t), limit, s.DeleteRateLimit)
}

// checkRateLimits checks invariant I18, that tasks never use more units than a rate limit allows: the number of free
// units is never negative or above the limit, and without a window all units are available. It also checks the timers.
func (c *checker) checkRateLimits(used map[TenantID]Usage) {
	tablesOf(c.v).rateLimits.Scan(func(id string, x *RateLimit) bool {
		used[x.Tenant] = used[x.Tenant].plus(Usage{Rates: 1})
		lacksWindow := x.WindowStart == 0 && (x.Left < x.Limit || x.DeclaredByTasks)
		if x.Left < 0 || x.Left > x.Limit || lacksWindow {
			c.addProblem("I18: rate limit %s has %d units of %d, and its window has begun at %d", id, x.Left, x.Limit, x.WindowStart)
		}
		if x.NextChange() != 0 {
			c.timers++
			if _, ok := tablesOf(c.v).timers.Get(Timer{RateTimer, x.NextChange(), id}); !ok {
				c.addProblem("indexes: rate limit %s is not in \"timers\"", id)
			}
		}
		return true
	})
}
