package limits

import (
	"math/bits"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A task run takes units of rate limits together with its places at concurrency limits, when it is assigned to a
// worker. If the worker never starts the attempt, the next attempt uses the same units. After an attempt has started,
// the next one needs new units, because the task may have called the service that the limit protects.

const (
	// MaxRateLimits limits the number of rate limits of a tenant, including those that tasks declare. Every node has
	// them in memory.
	MaxRateLimits = 100_000
	// MaxRateUnits is the largest number of units that a rate limit can allow in a window.
	MaxRateUnits = 1<<31 - 1
)

// rateLimitKey returns the key of a rate limit for a task run, with the units that the task run needs. result is the
// result of the limit's expression, if it has one. If the task declares a new size for the limit, rateLimitKey also
// changes the stored limit. The returned reason is nil, unless the task run can never get the units.
func (l *Limiter) rateLimitKey(r *state.Run, task string, limit *definition.Limit, result string) (limitstate.Key, *cause.Reason) {
	s := l.st
	name, declared := limit.Rate.Name, *limit.Rate
	if limit.Expression != "" {
		name, declared = limit.Rate.ParseResult(result)
	}
	k := limitstate.Key{Strategy: definition.RateLimitUnits, Key: limitstate.RateKey(string(r.Tenant), name, r.QueueName(task)), Units: declared.Units}
	switch {
	case declared.Units < 0 || declared.Units > MaxRateUnits:
		return k, new(cause.Because(cause.RateOutOfRange, itoa(MaxRateUnits)))
	case declared.Limit == definition.Undeclared || declared.Units == 0:
		return k, nil
	case declared.Limit < 0 || declared.Limit > MaxRateUnits:
		return k, new(cause.Because(cause.RateOutOfRange, itoa(MaxRateUnits)))
	case declared.Units > declared.Limit:
		return k, new(cause.Because(cause.RateTooLow, clip(name), itoa(declared.Units), itoa(declared.Limit)))
	}
	k.Limit, k.Window = declared.Limit, declared.Window
	stored, ok := s.RateLimit(r.Tenant, name)
	if !ok && s.UsageOf(r.Tenant).Rates >= MaxRateLimits {
		return k, new(cause.Because(cause.NoRoomForRates, itoa(MaxRateLimits)))
	}
	if ok && (stored.Limit != k.Limit || stored.Window != k.Window) {
		s.SetRateLimit(new(ResizeRateLimit(*stored, k.Limit, k.Window)))
	}
	return k, nil
}

// ResizeRateLimit returns a copy of a rate limit that allows limit units in each window. If a window is running,
// additional units are available only from the next window on.
func ResizeRateLimit(rate state.RateLimit, limit int64, window time.Duration) state.RateLimit {
	rate.Limit, rate.Window, rate.Left = limit, window, min(rate.Left, limit)
	if rate.WindowStart == 0 {
		rate.Left = limit
	}
	return rate
}

// storedRateLimit returns the rate limit of a key. It returns false for the key of a concurrency limit, and if the rate
// limit doesn't exist.
func storedRateLimit(v state.View, k limitstate.Key) (*state.RateLimit, bool) {
	tenant, name, isRate := limitstate.SplitRateKey(k.Key)
	if !isRate {
		return nil, false
	}
	return v.RateLimit(state.TenantID(tenant), name)
}

// separateOversizedRequests moves a task run that needs more units than a rate limit allows to a separate queue. It
// can't start until the limit is raised, and must not block other task runs.
func (l *Limiter) separateOversizedRequests(c *limitstate.Claim) {
	for i, k := range c.Keys {
		if rate, ok := storedRateLimit(l.st.View, k); ok && k.Units > rate.Limit {
			c.Keys[i].Key += "/" + itoa(bits.Len64(uint64(k.Units)))
		}
	}
}

// takeUnits takes the units that a task run needs for an attempt, and notes the time in c. It takes none if the task
// run still has the units of an earlier attempt that never started.
func (l *Limiter) takeUnits(c *limitstate.Claim) {
	if c.UnitsTakenAt != 0 {
		return
	}
	s := l.st
	now := max(s.Now(), 1) // 0 means that no units are taken, and that no window is running
	for _, k := range c.Keys {
		if k.Units == 0 {
			continue
		}
		tenant, name, _ := limitstate.SplitRateKey(k.Key)
		rate := state.RateLimit{Tenant: state.TenantID(tenant), Key: name, Limit: k.Limit, Window: k.Window, Left: k.Limit, DeclaredByTasks: true}
		if stored, ok := s.RateLimit(rate.Tenant, name); ok {
			rate = *stored
		}
		if rate.WindowStart == 0 || rate.WindowEnd() <= s.Now() { // the timer at the end of the last window may not have fired yet
			rate.WindowStart, rate.Left, rate.FullAt = now, rate.Limit, s.Wall()
		}
		rate.Left -= k.Units
		s.SetRateLimit(&rate)
		c.UnitsTakenAt = now
	}
}

// returnUnits gives the units of an attempt that never started back to their rate limits, if the window in which they
// were taken is still running.
func (l *Limiter) returnUnits(c *limitstate.Claim) {
	for _, k := range c.Keys {
		if stored, ok := storedRateLimit(l.st.View, k); ok && k.Units > 0 && stored.WindowStart != 0 && stored.WindowStart <= c.UnitsTakenAt {
			rate := *stored
			rate.Left = min(rate.Limit, rate.Left+k.Units)
			l.st.SetRateLimit(&rate)
		}
	}
}

// RateTimerFired ends the pause and the window of a rate limit if their time is over. After the window, all units are
// available again. A rate limit that tasks declare is deleted instead, because the next task run declares it again.
func (l *Limiter) RateTimerFired(stored *state.RateLimit) {
	s, rate := l.st, *stored
	if rate.PausedUntil <= s.Now() {
		rate.PausedUntil, rate.PausedUntilWall = 0, 0
	}
	if rate.WindowStart != 0 && rate.WindowEnd() <= s.Now() {
		if rate.DeclaredByTasks {
			s.DeleteRateLimit(stored)
			return
		}
		rate.WindowStart, rate.Left, rate.FullAt = 0, rate.Limit, s.Wall()
	}
	s.SetRateLimit(&rate)
}
