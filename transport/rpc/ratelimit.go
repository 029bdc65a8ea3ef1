package rpc

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// PutRateLimit creates or changes a rate limit. SDK workers call it whenever they start.
func (w *workflowService) PutRateLimit(ctx context.Context, r *compat.PutRateLimitRequest) (*compat.PutRateLimitResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("key", r.GetKey()); err != nil {
		return nil, err
	}
	if err = input.NotNegative("limit", r.GetLimit()); err != nil {
		return nil, err
	}
	window := definition.Window(int32(r.GetDuration()))
	if window == 0 {
		return nil, input.Invalid("duration", r.GetDuration().String(), "must be from SECOND (0) to YEAR (6)", "")
	}
	return &compat.PutRateLimitResponse{}, w.cluster.PutRateLimit(ctx, t, "", r.GetKey(), int64(r.GetLimit()), window)
}

// PauseRateLimit stops new tasks from using a rate limit until the given time. Running tasks continue.
func (w *workflowService) PauseRateLimit(ctx context.Context, r *compat.PauseRateLimitRequest) (*compat.PauseRateLimitResponse, error) {
	t, err := call.Tenant(ctx)
	if err != nil {
		return nil, err
	}
	if err = input.Name("key", r.GetKey()); err != nil {
		return nil, err
	}
	until, err := input.Timestamp("paused_until", r.GetPausedUntil())
	if err != nil {
		return nil, err
	}
	if until, err = w.cluster.PauseRateLimit(ctx, t, "", r.GetKey(), until); err != nil {
		return nil, err
	}
	return &compat.PauseRateLimitResponse{PausedUntil: timestamppb.New(time.Unix(0, until))}, nil
}

// convertRateLimits converts the rate limits of a task. It compiles their expressions, so that the registration fails
// if an expression is wrong, and not the first run. If the value of a limit is set with PutRateLimit, SDKs send -1 as
// its expression.
func convertRateLimits(ctx context.Context, field string, in []*compatv1.CreateTaskRateLimit) (out []*limpetv1.RateLimit, err error) {
	if len(in) > maxConcurrencyLimits {
		return nil, input.Invalid(field, itoa(len(in)), fmt.Sprintf("must be at most %d rate limits", maxConcurrencyLimits), "")
	}
	for i, r := range in {
		at := fmt.Sprintf("%s[%d]", field, i)
		l := &limpetv1.RateLimit{
			Key: r.GetKey(), Units: 1, KeyExpression: r.GetKeyExpr(), UnitsExpression: r.GetUnitsExpr(), LimitExpression: r.GetLimitValuesExpr(),
			Window: int32(compatv1.RateLimitDuration_MINUTE),
		}
		if r.Duration != nil {
			l.Window = int32(r.GetDuration())
		}
		if r.Units != nil {
			l.Units = r.GetUnits()
		}
		if strings.TrimSpace(l.GetLimitExpression()) == strconv.Itoa(definition.Undeclared) {
			l.LimitExpression = ""
		}
		if err := checkRateLimit(ctx, at, l); err != nil {
			return nil, err
		}
		if l.GetUnits() > 0 || l.GetUnitsExpression() != "" { // a task that needs no units doesn't need the limit
			out = append(out, l)
		}
	}
	return out, nil
}

func checkRateLimit(ctx context.Context, at string, l *limpetv1.RateLimit) error {
	if definition.Window(l.GetWindow()) == 0 {
		return input.Invalid(at+".duration", itoa(l.GetWindow()), "must be from SECOND (0) to YEAR (6)", "")
	}
	if err := input.NotNegative(at+".units", l.GetUnits()); err != nil {
		return err
	}
	if l.GetKeyExpression() == "" {
		if err := input.Name(at+".key", l.GetKey()); err != nil {
			return err
		}
	} else if err := call.CheckExpression(ctx, at+".key_expr", l.GetKeyExpression(), expression.Keys, "for example input.user_id"); err != nil {
		return err
	}
	for _, x := range []struct{ name, text string }{{".units_expr", l.GetUnitsExpression()}, {".limit_values_expr", l.GetLimitExpression()}} {
		if x.text == "" {
			continue
		}
		if n, err := strconv.Atoi(strings.TrimSpace(x.text)); err == nil && n < 0 {
			return input.Invalid(at+x.name, x.text, "must not be negative", "")
		}
		if err := call.CheckNumberExpression(ctx, at+x.name, x.text, "for example 5, or input.tokens"); err != nil {
			return err
		}
	}
	return nil
}

// convertRateLimitsV0 converts rate limits from the first registration format to the current one. Both have the same
// fields.
func convertRateLimitsV0(in []*compat.CreateStepRateLimit) []*compatv1.CreateTaskRateLimit {
	out := make([]*compatv1.CreateTaskRateLimit, len(in))
	for i, l := range in {
		out[i] = &compatv1.CreateTaskRateLimit{Key: l.GetKey(), Units: l.Units, KeyExpr: l.KeyExpr, UnitsExpr: l.UnitsExpr, LimitValuesExpr: l.LimitValuesExpr}
		if l.Duration != nil {
			out[i].Duration = compatv1.RateLimitDuration(l.GetDuration()).Enum()
		}
	}
	return out
}
