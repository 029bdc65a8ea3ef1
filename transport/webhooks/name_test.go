package webhooks_test

import (
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

func TestWebhookNames(t *testing.T) {
	for got, want := range map[string]string{
		webhooks.SourceName(limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB):     "GITHUB",
		webhooks.AuthName(limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY): "API_KEY",
		webhooks.Path("t", "a/b c"):                                           "/api/v1/stable/tenants/t/webhooks/a%2Fb%20c",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestSourcesWithOwnHeaders(t *testing.T) {
	var own []string
	for i := range limpetv1.WebhookSource_name {
		if x := limpetv1.WebhookSource(i); webhooks.HasOwnHeaders(x) {
			own = append(own, webhooks.SourceName(x))
		}
	}
	if slices.Sort(own); !slices.Equal(own, []string{"SLACK", "STRIPE", "SVIX"}) {
		t.Errorf("got %q", own)
	}
}
