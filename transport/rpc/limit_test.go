package rpc

import (
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// Mistakes in a limit are reported when the worker starts, and not when the first run fails.
func TestInvalidConcurrencyLimitIsRefused(t *testing.T) {
	strategy := func(s compatv1.ConcurrencyLimitStrategy) *compatv1.ConcurrencyLimitStrategy { return &s }
	many := make([]*compatv1.Concurrency, 11)
	for want, in := range map[string][]*compatv1.Concurrency{
		"": {{Expression: "input.user"}, {Expression: "'all'", MaxRuns: proto.Int32(3), LimitStrategy: strategy(compatv1.ConcurrencyLimitStrategy_CANCEL_QUEUED_EXCEPT_OLDEST)}, {
			Expression: "input.user", Name: new("seats"), IsTenantScoped: new(true), MaxRunsExpression: new("input.seats"),
		}},
		"x[0].max_runs":                 {{Expression: "input.user", MaxRuns: proto.Int32(0)}},
		"x[1].expression":               {{Expression: "input.user"}, {}},
		"must be a string":              {{Expression: "1 + 1"}},
		"not a valid CEL":               {{Expression: "input."}},
		"x[0].limit_strate":             {{Expression: "'all'", LimitStrategy: strategy(compatv1.ConcurrencyLimitStrategy_DROP_NEWEST)}},
		"limit_strategy":                {{Expression: "'all'", LimitStrategy: strategy(256 + 3)}},
		"at most 10 concurrency limits": many,
		"max_runs_express":              {{Expression: "input.user", MaxRunsExpression: new("input.")}},
	} {
		out, err := convertLimits(t.Context(), "x", in)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) || err == nil && len(out) != len(in) {
			t.Errorf("%v: %v, want %q", in, err, want)
		}
	}
}
