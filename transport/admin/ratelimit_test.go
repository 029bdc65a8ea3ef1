package admin_test

import (
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestPauseRateLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		if _, err := b.admin.PutRateLimit(b.ctx, &limpetv1.PutRateLimitRequest{Key: "api", Limit: 5, Window: "hour"}); err != nil {
			t.Fatal(err)
		}
		until := b.cluster.Wall().Add(time.Hour).UnixMilli()
		for _, to := range []int64{until, 0} {
			got, err := b.admin.PauseRateLimit(b.ctx, &limpetv1.PauseRateLimitRequest{Key: "api", UntilMs: to})
			if err != nil {
				t.Fatal(err)
			}
			wantMessage(t, "the limit", got.GetRateLimit(), &limpetv1.RateLimitInfo{Key: "api", Limit: 5, Left: 5, Window: "hour", PausedUntilMs: to})
		}
		_, err := b.admin.PauseRateLimit(b.ctx, &limpetv1.PauseRateLimitRequest{Key: "api", UntilMs: -1})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "until_ms", "-1"))
		_, err = b.admin.PauseRateLimit(b.ctx, &limpetv1.PauseRateLimitRequest{Key: "other"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "key", cause.RateLimitMissing))
	})
}

func TestRateLimitShowsUsage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		set := func(limit int64, window string) *limpetv1.RateLimitInfo {
			t.Helper()
			got, err := b.admin.PutRateLimit(b.ctx, &limpetv1.PutRateLimitRequest{Key: "api", Limit: limit, Window: window})
			if err != nil {
				t.Fatal(err)
			}
			return got.GetRateLimit()
		}
		wantMessage(t, "a new limit", set(5, "hour"), &limpetv1.RateLimitInfo{Key: "api", Limit: 5, Left: 5, Window: "hour"})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{
			ReadableId: "w", Action: "w:w", RateLimits: []*compatv1.CreateTaskRateLimit{{Key: "api", Units: new(int32(3))}},
		}}})
		stream := client.Listen(t, b.registerWorker(t, "gpu-1"))
		b.startRuns(t, "w", 2, "")
		stream.Next(t)
		refill := b.cluster.Wall().Add(time.Hour).UnixMilli()
		b.cluster.Advance(time.Minute)
		taken := func(what string, got *limpetv1.RateLimitInfo) {
			t.Helper()
			if late := got.GetRefillMs() - refill; late < -100 || late > 100 { // the times differ a little, because each log entry advances the clock of the test cluster
				t.Errorf("%s: got refill at %d, want %d", what, got.GetRefillMs(), refill)
			}
			wantMessage(t, what, got, &limpetv1.RateLimitInfo{Key: "api", Limit: 5, Left: 2, Window: "hour", Waiting: 1, RefillMs: got.GetRefillMs()})
		}
		got, err := b.admin.ListRateLimits(b.ctx, &limpetv1.ListRateLimitsRequest{})
		if err != nil || len(got.GetRateLimits()) != 1 {
			t.Fatal(got, err)
		}
		taken("the listed one", got.GetRateLimits()[0])
		_, err = b.admin.PutRateLimit(b.ctx, &limpetv1.PutRateLimitRequest{Key: "api", Limit: 5, Window: "fortnight"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "window", "fortnight"))
		other := auth.WithClaims(t.Context(), &auth.Claims{Tenant: b.cluster.AddTenant(t, "other"), Role: auth.RoleAdmin})
		if _, err := b.admin.DeleteRateLimit(other, &limpetv1.DeleteRateLimitRequest{Key: "api"}); err == nil {
			t.Error("another tenant could delete the rate limit")
		}
		gone, err := b.admin.DeleteRateLimit(b.ctx, &limpetv1.DeleteRateLimitRequest{Key: "api"})
		if err != nil {
			t.Fatal(err)
		}
		taken("the deleted one", gone.GetRateLimit())
		if left := b.cluster.View().RateLimits(b.cluster.Tenant); len(left) != 0 {
			t.Errorf("got rate limits %v after the deletion, want none", left)
		}
	})
}
