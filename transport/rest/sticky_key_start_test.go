package rest_test

import (
	"fmt"
	"net/http"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestRunsOfRequestsAndWebhooksGetStickyKeys(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		say := oneTaskWorkflow()
		say.Name, say.EventTriggers = "say", []string{"hook:said"}
		say.Concurrency = &compatv1.Concurrency{Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.chat"}
		b.node.Client(t).PutWorkflow(t, say)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		trigger := "/api/v1/stable/tenants/" + string(b.cluster.Tenant) + "/workflow-runs/trigger"
		b.read(http.MethodPost, trigger, `{"workflowName":"say","input":{"chat":"<1>"}}`, new(any))
		b.read(http.MethodPost, trigger, `{"workflowName":"w","input":{},"additionalMetadata":{"limpet\u002ekey":"chat/2/\""}}`, new(any))
		b.callWebhook(b.createWebhook("h", "GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"k"`), `{"type":"said","chat":3}`, map[string]string{"X-Key": "k"})
		for _, key := range []string{"<1>", `2/"`, "3"} {
			if !b.cluster.View().KeyHasRuns(state.NewKeyID(b.cluster.Tenant, "chat", key)) {
				t.Errorf("no run has the key %q", key)
			}
		}
		wantError(t, b.do(http.MethodPost, trigger, `{"workflowName":"say","input":{}}`), withStatus(http.StatusBadRequest).because(cause.StickyKeyBroken))
		wantError(t, b.do(http.MethodPost, trigger, `{"workflowName":"w","input":{},"additionalMetadata":{"limpet.key":"2"}}`), invalid("additionalMetadata.limpet.key"))
	})
}

// The workflow gets its key after the schedule was created.
func TestScheduledRunWithoutStickyKeyWaits(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		w, path := oneTaskWorkflow(), "/api/v1/tenants/"+string(b.cluster.Tenant)+"/workflows/"
		b.node.Client(t).PutWorkflow(t, w)
		b.read(http.MethodPost, path+"w/scheduled", fmt.Sprintf(`{"input":{"n":7},"triggerAt":%q}`, b.timeAfter(1)), new(any))
		w.Concurrency = &compatv1.Concurrency{Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.chat"}
		b.node.Client(t).PutWorkflow(t, w)
		x := b.cluster.View().Schedules(b.cluster.Tenant)[0]
		wantError(t, b.do(http.MethodPost, path+"scheduled/"+string(x.ID), ""), withStatus(http.StatusBadRequest).because(cause.StickyKeyBroken))
		if got := b.listSchedules(path+"scheduled", "statuses=SCHEDULED"); got != "7 of 1" {
			t.Errorf("got the waiting schedules %q after a refused start", got)
		}
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{ScheduleId: string(x.ID), Due: x.Due, Tick: x.Due}}})
		if got := b.listSchedules(path+"scheduled", "statuses=SCHEDULED"); got != "7 of 1" {
			t.Errorf("got the waiting schedules %q after the time has come", got)
		}
	})
}
