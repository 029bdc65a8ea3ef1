package rpc

import (
	"context"
	"fmt"
	"math"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/call"
)

// maxConcurrencyLimits is the maximum number of concurrency limits of a workflow or a task, and of rate limits of a task. All
// limits of a waiting task are checked whenever one of them has room for another task.
const maxConcurrencyLimits = 10

// convertLimits converts the concurrency limits of a workflow or a task. It compiles their expressions, so that the
// registration fails if an expression is wrong, and not the first run.
func convertLimits(ctx context.Context, field string, in []*compatv1.Concurrency) (out []*limpetv1.Concurrency, err error) {
	if len(in) > maxConcurrencyLimits {
		return nil, input.Invalid(field, itoa(len(in)), fmt.Sprintf("must be at most %d concurrency limits", maxConcurrencyLimits), "combine the keys of several limits in one expression")
	}
	for i, c := range in {
		at := fmt.Sprintf("%s[%d]", field, i)
		l := &limpetv1.Concurrency{
			Expression: c.GetExpression(), MaxRuns: 1, Strategy: int32(c.GetLimitStrategy()),
			Name: c.GetName(), TenantScoped: c.GetIsTenantScoped(), MaxRunsExpression: c.GetMaxRunsExpression(),
		}
		if c.MaxRuns != nil {
			l.MaxRuns = c.GetMaxRuns()
		}
		if l.GetMaxRuns() < 1 {
			return nil, input.Invalid(at+".max_runs", itoa(l.GetMaxRuns()), "must be at least 1", "the default is 1")
		}
		if s := l.GetStrategy(); s < 0 || s > math.MaxUint8 || !definition.LimitStrategy(s).Supported() {
			return nil, input.Invalid(at+".limit_strategy", c.GetLimitStrategy().String(), "this strategy is no longer supported",
				"use GROUP_ROUND_ROBIN to queue runs above the limit, CANCEL_NEWEST to cancel them, or CANCEL_IN_PROGRESS to cancel older runs instead")
		}
		if err := call.CheckExpression(ctx, at+".expression", l.GetExpression(), expression.Keys, "for example input.user_id"); err != nil {
			return nil, err
		}
		if text := l.GetMaxRunsExpression(); text != "" {
			if err := call.CheckNumberExpression(ctx, at+".max_runs_expression", text, "for example 5, or input.seats"); err != nil {
				return nil, err
			}
		}
		out = append(out, l)
	}
	return out, nil
}
