package fsm

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/limits"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file contains the commands with which operators manage rate limits. Package limits applies them to runs.

// maxRateLimitPause is the longest pause of a rate limit: 100 years.
const maxRateLimitPause = 100 * 365 * 24 * time.Hour

// putRateLimit creates or changes a rate limit. A lower limit applies immediately, a higher one from the next window.
func (m *Machine) putRateLimit(c *limpetv1.PutRateLimit) (Result, *Refusal) {
	s, tenant := m.st, state.TenantID(c.GetTenantId())
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	switch {
	case c.GetKey() == "":
		return Result{}, refuse(CodeInvalid, "key", "", cause.RateKeyEmpty)
	case c.GetLimit() < 0 || c.GetLimit() > limits.MaxRateUnits:
		return Result{}, refuse(CodeInvalid, "limit", itoa(c.GetLimit()), cause.RateOutOfRange, itoa(limits.MaxRateUnits))
	case c.GetWindow() <= 0:
		return Result{}, refuse(CodeInvalid, "duration", time.Duration(c.GetWindow()).String(), cause.MustBeLonger, "1m")
	}
	if refusal := checkSizeLimits(cause.WorkflowTooLarge, sizeLimit{"key.bytes", len(c.GetKey()), maxNameBytes}); refusal != nil {
		return Result{}, refusal
	}
	stored, ok := s.RateLimit(tenant, c.GetKey())
	if !ok && s.UsageOf(tenant).Rates >= limits.MaxRateLimits {
		return Result{}, refuse(CodeExhausted, "key", c.GetKey(), cause.NoRoomForRates, itoa(limits.MaxRateLimits))
	}
	rate := state.RateLimit{Tenant: tenant, Key: c.GetKey(), FullAt: s.Wall()}
	if ok {
		rate = *stored
	}
	rate.DeclaredByTasks = false
	if rate = limits.ResizeRateLimit(rate, c.GetLimit(), time.Duration(c.GetWindow())); ok && rate == *stored {
		return Result{IDs: []string{rate.Key}, Ignored: true}, nil
	}
	s.SetRateLimit(&rate)
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit put", To: formatRate(&rate)}), nil
}

func (m *Machine) deleteRateLimit(c *limpetv1.DeleteRateLimit) (Result, *Refusal) {
	stored, ok := m.st.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	m.st.DeleteRateLimit(stored)
	return m.rateLimitChanged(stored, state.Audit{Actor: c.GetActor(), Action: "rate-limit delete", From: formatRate(stored)}), nil
}

// pauseRateLimit prevents task runs from taking units until a given time. Task runs that already have their units
// continue.
func (m *Machine) pauseRateLimit(c *limpetv1.PauseRateLimit) (Result, *Refusal) {
	s := m.st
	stored, ok := s.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	left := c.GetUntil() - s.Wall()
	if c.GetUntil() <= 0 || left <= 0 || left > int64(maxRateLimitPause) {
		return Result{}, refuse(CodeInvalid, "paused_until", time.Unix(0, c.GetUntil()).UTC().Format(time.RFC3339), cause.PauseOutOfRange)
	}
	rate := *stored
	if rate.PausedUntil, rate.PausedUntilWall = s.Now().Add(time.Duration(left)), c.GetUntil(); rate.PausedUntil <= stored.PausedUntil {
		return Result{IDs: []string{rate.Key}, Ignored: true}, nil
	}
	s.SetRateLimit(&rate)
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit pause", To: time.Duration(left).String()}), nil
}

// resumeRateLimit ends the pause of a rate limit. Tasks can use the units that are left in its window at once.
func (m *Machine) resumeRateLimit(c *limpetv1.ResumeRateLimit) (Result, *Refusal) {
	stored, ok := m.st.RateLimit(state.TenantID(c.GetTenantId()), c.GetKey())
	if !ok {
		return Result{}, refuse(CodeNotFound, "key", c.GetKey(), cause.RateLimitMissing)
	}
	if stored.PausedUntil == 0 {
		return Result{IDs: []string{stored.Key}, Ignored: true}, nil
	}
	rate := *stored
	rate.PausedUntil, rate.PausedUntilWall = 0, 0
	m.st.SetRateLimit(&rate)
	m.limits.RateTimerFired(&rate) // its window may have ended during the pause
	return m.rateLimitChanged(&rate, state.Audit{Actor: c.GetActor(), Action: "rate-limit resume"}), nil
}

// rateLimitChanged returns the result of a command that has changed a rate limit. If the command has an actor, it also
// adds the audit record, with the rate limit as its target.
func (m *Machine) rateLimitChanged(rate *state.RateLimit, record state.Audit) Result {
	if record.Actor != "" {
		record.Tenant, record.Target = rate.Tenant, truncate(rate.Key, maxQuotedValue)
		m.addAuditRecord(new(record))
	}
	return Result{IDs: []string{rate.Key}}
}

func formatRate(rate *state.RateLimit) string {
	return itoa(rate.Limit) + " in " + rate.Window.String()
}
