package admin

import (
	"context"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/choice"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// ListRateLimits returns the configured rate limits, and those that tasks have declared and whose current window has
// not ended.
func (s *Service) ListRateLimits(ctx context.Context, r *limpetv1.ListRateLimitsRequest) (*limpetv1.ListRateLimitsResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	limit, v, out := rowLimit(r.GetLimit(), defaultLimit), s.view(), &limpetv1.ListRateLimitsResponse{}
	for _, x := range v.RateLimits(tenant) {
		if !strings.Contains(x.Key, r.GetSearch()) {
			continue
		}
		if out.More = len(out.GetRateLimits()) == limit; out.GetMore() {
			break
		}
		out.RateLimits = append(out.RateLimits, rateLimitInfo(v, x))
	}
	return out, nil
}

func rateLimitInfo(v state.View, x *state.RateLimit) *limpetv1.RateLimitInfo {
	out := &limpetv1.RateLimitInfo{
		Key: x.Key, Limit: x.Limit, Left: x.Left, Window: strings.ToLower(definition.WindowName(x.Window)), Declared: x.DeclaredByTasks, Waiting: int64(v.CountWaitingFor(x)),
	}
	if at := x.WindowEnd(); at != 0 {
		out.RefillMs = (v.Wall() + int64(at.Sub(v.Now()))) / int64(time.Millisecond)
	}
	if x.PausedUntil != 0 {
		out.PausedUntilMs = x.PausedUntilWall / int64(time.Millisecond)
	}
	return out
}

// PutRateLimit creates or changes a rate limit.
func (s *Service) PutRateLimit(ctx context.Context, r *limpetv1.PutRateLimitRequest) (*limpetv1.PutRateLimitResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("key", r.GetKey()); err != nil {
		return nil, err
	}
	window := definition.WindowNamed(r.GetWindow())
	if window == 0 {
		return nil, input.Invalid("window", r.GetWindow(), "must be "+choice.Or(definition.WindowNames()), "")
	}
	if err = s.calls.PutRateLimit(ctx, tenant, call.CallerActor(ctx), r.GetKey(), r.GetLimit(), window); err != nil {
		return nil, err
	}
	out := &limpetv1.PutRateLimitResponse{}
	v := s.view()
	if x, ok := v.RateLimit(tenant, r.GetKey()); ok {
		out.RateLimit = rateLimitInfo(v, x)
	}
	return out, nil
}

// PauseRateLimit pauses a rate limit until the given time, or resumes it if the time is 0.
func (s *Service) PauseRateLimit(ctx context.Context, r *limpetv1.PauseRateLimitRequest) (*limpetv1.PauseRateLimitResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("key", r.GetKey()); err != nil {
		return nil, err
	}
	if err = input.Range("until_ms", r.GetUntilMs(), 0, maxTimeMillis); err != nil {
		return nil, err
	}
	if r.GetUntilMs() == 0 {
		err = s.calls.ResumeRateLimit(ctx, tenant, call.CallerActor(ctx), r.GetKey())
	} else {
		_, err = s.calls.PauseRateLimit(ctx, tenant, call.CallerActor(ctx), r.GetKey(), r.GetUntilMs()*int64(time.Millisecond))
	}
	if err != nil {
		return nil, err
	}
	out := &limpetv1.PauseRateLimitResponse{}
	v := s.view()
	if x, ok := v.RateLimit(tenant, r.GetKey()); ok {
		out.RateLimit = rateLimitInfo(v, x)
	}
	return out, nil
}

// DeleteRateLimit deletes a rate limit, and returns its last state.
func (s *Service) DeleteRateLimit(ctx context.Context, r *limpetv1.DeleteRateLimitRequest) (*limpetv1.DeleteRateLimitResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("key", r.GetKey()); err != nil {
		return nil, err
	}
	out := &limpetv1.DeleteRateLimitResponse{}
	v := s.view()
	if x, ok := v.RateLimit(tenant, r.GetKey()); ok {
		out.RateLimit = rateLimitInfo(v, x)
	}
	return out, s.calls.DeleteRateLimit(ctx, tenant, call.CallerActor(ctx), r.GetKey())
}
