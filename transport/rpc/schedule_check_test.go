package rpc_test

import (
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestScheduleWithoutKeyIsReportedAtOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		once := oneTaskWorkflow("once")
		once.Idempotency = &compatv1.IdempotencyConfig{Expression: "input.chat", TtlMs: 1000}
		for input, want := range map[string]string{"{}": "input.chat", `{"chat":"1"}`: ""} {
			for _, r := range []*compatv1.CreateWorkflowVersionRequest{chatTask("say"), once} {
				r.CronTriggers, r.CronInput = []string{"@daily"}, &input
				wantWarning(t, "cron of "+r.GetName(), warningsOf(t, f.client, compatv1.AdminService_PutWorkflow_FullMethodName, r), want)
			}
		}
		transporttest.WantError(t, secondError(f.schedule("once", "{}", "")), transporttest.Invalid("idempotency.expression", "input.chat"))
		f.must(f.schedule("once", `{"chat":"1"}`, ""))
		transporttest.WantError(t, secondError(f.schedule("say", "{}", "")), transporttest.Invalid("sticky_key.expression", "input.chat"))

		batch := oneTaskWorkflow("batch")
		batch.Tasks[0].Batch = &compatv1.TaskBatchConfig{BatchMaxSize: 2}
		f.client.PutWorkflow(t, batch)
		want := transporttest.Invalid("name", "batch")
		want.Cause = cause.StickyKeyOfBatch
		transporttest.WantError(t, secondError(f.schedule("batch", "{}", `{"limpet.key":"chat/1"}`)), want)
	})
}
