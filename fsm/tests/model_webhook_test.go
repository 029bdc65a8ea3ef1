package fsm_test

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// changeWebhook creates, changes or deletes a webhook. event_webhook_test.go covers the events of webhooks.
func (m *model) changeWebhook() {
	const name = "hook"
	if m.oneIn(3, "delete") {
		m.applyAndCompare(deleteWebhook(name), func() modelAnswer {
			if m.webhookKey == nil {
				return refusedAnswer(fsm.CodeNotFound)
			}
			m.webhookKey = nil
			return acceptedAnswer(name)
		}, "delete the webhook")
		return
	}
	key := []string{"'a'", "'b'", ""}[m.draw(0, 2, "event key")]
	c := putWebhook(name, m.nextID(), key)
	want := c.GetPutWebhook()
	if m.oneIn(2, "change") {
		want.WebhookId, want.Auth = "", nil
	}
	m.applyAndCompare(c, func() modelAnswer {
		switch {
		case m.webhookKey == nil && want.GetAuth() == nil:
			return refusedAnswer(fsm.CodeNotFound)
		case m.webhookKey != nil && want.GetAuth() != nil, key == "" && (m.webhookKey == nil || *m.webhookKey != ""):
			return refusedAnswer(fsm.CodeInvalid)
		}
		same := m.webhookKey != nil && *m.webhookKey == key
		m.webhookKey = &key
		return modelAnswer{ignored: same, ids: []string{name}}
	}, "the webhook has the key %s", key)
	t, _ := m.m.Peek().Tenant(testTenant)
	x, ok := t.Webhooks.Find(name)
	if ok != (m.webhookKey != nil) || ok && x.Key != *m.webhookKey {
		m.failWithScript("the webhook is %+v, want %v", x, m.webhookKey)
	}
}

func putWebhook(name, id, key string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
		TenantId: testTenant, Name: name, WebhookId: id, Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, EventKey: &key, Actor: "ops",
		Auth: &limpetv1.WebhookAuth{Type: limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY, Header: "X-Key", Secret: []byte("sealed")},
	}}}
}

func deleteWebhook(name string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteWebhook{DeleteWebhook: &limpetv1.DeleteWebhook{TenantId: testTenant, Name: name, Actor: "ops"}}}
}
