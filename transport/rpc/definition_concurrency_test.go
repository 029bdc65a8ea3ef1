package rpc

import (
	"errors"
	"testing"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/expr/expression"
)

// Mistakes in a limit are reported when the worker starts, and not when the first run fails.
func TestInvalidConcurrencyLimitIsRefused(t *testing.T) {
	strategy := func(s compatv1.ConcurrencyLimitStrategy) *compatv1.ConcurrencyLimitStrategy { return &s }
	type limits = []*compatv1.Concurrency
	for _, c := range []struct {
		in    limits
		field string
		is    error
	}{
		{in: limits{
			{Expression: "input.user"},
			{Expression: "'all'", MaxRuns: proto.Int32(3), LimitStrategy: strategy(compatv1.ConcurrencyLimitStrategy_CANCEL_QUEUED_EXCEPT_OLDEST)},
			{Expression: "input.user", Name: new("seats"), IsTenantScoped: new(true), MaxRunsExpression: new("input.seats")},
		}},
		{limits{{Expression: "input.user", MaxRuns: proto.Int32(0)}}, "x[0].max_runs", nil},
		{limits{{Expression: "input.user"}, {}}, "x[1].expression", nil},
		{limits{{Expression: "1 + 1"}}, "x[0].expression", expression.ErrResult},
		{limits{{Expression: "input."}}, "x[0].expression", expression.ErrSyntax},
		{limits{{Expression: "'all'", LimitStrategy: strategy(compatv1.ConcurrencyLimitStrategy_DROP_NEWEST)}}, "x[0].limit_strategy", nil},
		{limits{{Expression: "'all'", LimitStrategy: strategy(256 + 3)}}, "x[0].limit_strategy", nil},
		{make(limits, 11), "x", nil},
		{limits{{Expression: "input.user", MaxRunsExpression: new("input.")}}, "x[0].max_runs_expression", expression.ErrSyntax},
	} {
		out, err := convertLimits(t.Context(), "x", c.in)
		if wantInvalid(t, err, c.field); c.is != nil && !errors.Is(err, c.is) || err == nil && len(out) != len(c.in) {
			t.Errorf("%v: got %d limits and the error %v, want the error %v", c.in, len(out), err, c.is)
		}
	}
}
