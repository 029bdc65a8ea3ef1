package rest_test

import (
	"net/http"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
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
