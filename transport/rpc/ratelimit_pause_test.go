package rpc_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestPauseRateLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := transporttest.New(t, transporttest.Config{})
		c.Nodes[0].WaitReady(t)
		client := c.Nodes[0].Client(t)
		ctx := transporttest.Context(t)
		if _, err := client.Workflows.PutRateLimit(ctx, &compat.PutRateLimitRequest{Key: "api", Limit: 5}); err != nil {
			t.Fatal(err)
		}
		late := timestamppb.New(c.Wall().Add(time.Hour))
		for _, until := range []*timestamppb.Timestamp{late, timestamppb.New(c.Wall().Add(time.Minute))} {
			got, err := client.Workflows.PauseRateLimit(ctx, &compat.PauseRateLimitRequest{Key: "api", PausedUntil: until})
			if err != nil || !got.GetPausedUntil().AsTime().Equal(late.AsTime()) {
				t.Errorf("pausing until %v returned %v, %v", until.AsTime(), got.GetPausedUntil().AsTime(), err)
			}
		}
		for name, r := range map[string]*compat.PauseRateLimitRequest{
			"paused_until": {Key: "api", PausedUntil: timestamppb.New(c.Wall().Add(-time.Hour))}, `key "x"`: {Key: "x", PausedUntil: late}, "key": {},
		} {
			if _, err := client.Workflows.PauseRateLimit(ctx, r); err == nil || !strings.Contains(err.Error(), name) {
				t.Errorf("pausing with %v returned %v", r, err)
			}
		}
	})
}
