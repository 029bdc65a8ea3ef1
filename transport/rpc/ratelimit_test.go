package rpc

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

func TestConvertRateLimits(t *testing.T) {
	text := func(s string) *string { return &s }
	got, err := convertRateLimits(t.Context(), "x", []*compatv1.CreateTaskRateLimit{
		{Key: "api", LimitValuesExpr: text("-1")},
		{Key: "input.user", KeyExpr: text("input.user"), UnitsExpr: text("input.n"), LimitValuesExpr: text("10"), Duration: compatv1.RateLimitDuration_SECOND.Enum()},
		{Key: "free", Units: proto.Int32(0)},
	})
	want := []*limpetv1.RateLimit{
		{Key: "api", Units: 1, Window: 1},
		{Key: "input.user", Units: 1, KeyExpression: "input.user", UnitsExpression: "input.n", LimitExpression: "10"},
	}
	if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" || err != nil {
		t.Error(diff, err)
	}
	old, err := convertRateLimits(t.Context(), "x", convertRateLimitsV0([]*compat.CreateStepRateLimit{{Key: "api", Units: proto.Int32(3), Duration: compat.RateLimitDuration_HOUR.Enum()}}))
	if diff := cmp.Diff([]*limpetv1.RateLimit{{Key: "api", Units: 3, Window: 2}}, old, protocmp.Transform()); diff != "" || err != nil {
		t.Error(diff, err)
	}
}

func TestInvalidRateLimitIsRefused(t *testing.T) {
	text := func(s string) *string { return &s }
	for want, in := range map[string]*compatv1.CreateTaskRateLimit{
		"x[0].key":               {},
		"x[0].key_expr":          {KeyExpr: text("1 + 1")},
		"x[0].units":             {Key: "k", Units: proto.Int32(-1)},
		"x[0].units_expr":        {Key: "k", UnitsExpr: text("input.")},
		"x[0].limit_values_expr": {Key: "k", LimitValuesExpr: text("-2")},
		"x[0].duration":          {Key: "k", Duration: compatv1.RateLimitDuration(7).Enum()},
	} {
		_, err := convertRateLimits(t.Context(), "x", []*compatv1.CreateTaskRateLimit{in})
		wantInvalid(t, err, want)
	}
	_, err := convertRateLimits(t.Context(), "x", make([]*compatv1.CreateTaskRateLimit, 11))
	wantInvalid(t, err, "x")
}
