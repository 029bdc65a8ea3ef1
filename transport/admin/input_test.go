package admin_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestInvalidValuesAreRefusedAndChangeNothing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		_, run := b.startHardRun(t)
		s, ctx, before := b.admin, b.ctx, b.cluster.View().Seq()
		errorOf := func(_ any, err error) error { return err }
		const cron, tooLate = "0 9 * * *", int64(1) << 62
		for i, c := range []struct {
			err   error
			field string
		}{
			{errorOf(s.TriggerRun(ctx, &limpetv1.TriggerRunRequest{})), "name"},
			{errorOf(s.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Input: "[]"})), "input"},
			{errorOf(s.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Metadata: "[]"})), "metadata"},
			{errorOf(s.TriggerRun(ctx, &limpetv1.TriggerRunRequest{Workflow: "w", Priority: 4})), "priority"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Cron: cron})), "workflow"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Cron: cron, Name: strings.Repeat("x", input.MaxName+1)})), "name"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Cron: "daily"})), "cron"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w"})), "at_ms"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", AtMs: tooLate})), "at_ms"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Cron: cron, Input: "[]"})), "input"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Cron: cron, Metadata: "[]"})), "metadata"},
			{errorOf(s.CreateSchedule(ctx, &limpetv1.CreateScheduleRequest{Workflow: "w", Cron: cron, Metadata: `{"limpet.on_lost":"no"}`})), "metadata.limpet.on_lost"},
			{errorOf(s.DeleteSchedule(ctx, &limpetv1.DeleteScheduleRequest{})), "schedule"},
			{errorOf(s.ListSchedules(ctx, &limpetv1.ListSchedulesRequest{Kind: "daily"})), "kind"},
			{errorOf(s.CreateFilter(ctx, &limpetv1.CreateFilterRequest{Scope: "eu", Expression: "true"})), "workflow"},
			{errorOf(s.CreateFilter(ctx, &limpetv1.CreateFilterRequest{Workflow: "w", Scope: "eu", Expression: "input."})), "expression"},
			{errorOf(s.DeleteFilter(ctx, &limpetv1.DeleteFilterRequest{})), "filter"},
			{errorOf(s.PutRateLimit(ctx, &limpetv1.PutRateLimitRequest{Limit: 1, Window: "hour"})), "key"},
			{errorOf(s.PauseRateLimit(ctx, &limpetv1.PauseRateLimitRequest{})), "key"},
			{errorOf(s.PauseRateLimit(ctx, &limpetv1.PauseRateLimitRequest{Key: "api", UntilMs: tooLate})), "until_ms"},
			{errorOf(s.DeleteRateLimit(ctx, &limpetv1.DeleteRateLimitRequest{})), "key"},
			{errorOf(s.CreateWebhook(ctx, &limpetv1.CreateWebhookRequest{Name: "hook"})), "source"},
			{errorOf(s.DeleteWebhook(ctx, &limpetv1.DeleteWebhookRequest{})), "name"},
			{errorOf(s.ReleaseKey(ctx, &limpetv1.ReleaseKeyRequest{})), "run"},
			{errorOf(s.ReleaseKey(ctx, &limpetv1.ReleaseKeyRequest{Run: string(run)})), "run"},
			{errorOf(s.ListPins(ctx, &limpetv1.ListPinsRequest{Strategy: "firm"})), "strategy"},
			{errorOf(s.ListPins(ctx, &limpetv1.ListPinsRequest{Cursor: string(run) + ".x"})), "cursor"},
			{errorOf(s.ListPins(ctx, &limpetv1.ListPinsRequest{Cursor: "x." + string(run)})), "cursor"},
			{errorOf(s.ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{Cursor: "x"})), "cursor"},
			{errorOf(s.ListStickyKeys(ctx, &limpetv1.ListStickyKeysRequest{Space: "a/b"})), "space"},
			{errorOf(s.GetStickyKey(ctx, &limpetv1.GetStickyKeyRequest{Name: "chat/"})), "name"},
			{errorOf(s.ReleaseStickyKey(ctx, &limpetv1.ReleaseStickyKeyRequest{Name: "a b/1"})), "name"},
			{errorOf(s.ListRuns(ctx, &limpetv1.ListRunsRequest{StickyKey: "17"})), "sticky_key"},
			{errorOf(s.RemoveNode(ctx, &limpetv1.RemoveNodeRequest{})), "name"},
		} {
			if !transporttest.WantError(t, c.err, transporttest.Invalid(c.field)) {
				t.Logf("in row %d", i)
			}
		}
		if after := b.cluster.View().Seq(); after != before {
			t.Errorf("%d commands were applied, want none", after-before)
		}
	})
}
