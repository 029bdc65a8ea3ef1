package admin_test

import (
	"testing"

	"google.golang.org/grpc/codes"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestWebhookHasAllFieldsExceptSecret(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		want := &limpetv1.WebhookInfo{
			Name: "a b", Source: "GITHUB", AuthType: "HMAC", EventKey: "'github:' + input.action", Scope: "input.repo", Payload: `{"a":1}`, Quiet: true,
			Path: "/api/v1/stable/tenants/" + string(b.cluster.Tenant) + "/webhooks/a%20b",
		}
		made, err := b.admin.CreateWebhook(b.ctx, &limpetv1.CreateWebhookRequest{
			Name: "a b", Source: "github", EventKey: want.GetEventKey(), Scope: want.GetScope(), Payload: want.GetPayload(), Quiet: true,
			AuthType: "hmac", Header: "X-Hub-Signature-256", Secret: "0123456789abcdef", Algorithm: "sha256", Encoding: "hex",
		})
		if err != nil {
			t.Fatal(err)
		}
		wantMessage(t, "the new one", made.GetWebhook(), want)
		list, err := b.admin.ListWebhooks(b.ctx, &limpetv1.ListWebhooksRequest{})
		if err != nil {
			t.Fatal(err)
		}
		wantMessage(t, "the list", list, &limpetv1.ListWebhooksResponse{Webhooks: []*limpetv1.WebhookInfo{want}})
		gone, err := b.admin.DeleteWebhook(b.ctx, &limpetv1.DeleteWebhookRequest{Name: "a b"})
		if err != nil {
			t.Fatal(err)
		}
		wantMessage(t, "the deleted one", gone.GetWebhook(), want)
		_, err = b.admin.DeleteWebhook(b.ctx, &limpetv1.DeleteWebhookRequest{Name: "a b"})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "name", cause.WebhookUnknown))
	})
}
