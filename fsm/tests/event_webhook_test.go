package fsm_test

import (
	"reflect"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	starts "github.com/limpet-dev/limpet/fsm/trigger"
)

// webhook returns the webhook "w", or an empty one if it does not exist.
func (b *testCluster) webhook() starts.Webhook {
	b.t.Helper()
	t, _ := b.m.Peek().Tenant(testTenant)
	x, ok := t.Webhooks.Find("w")
	if !ok {
		return starts.Webhook{}
	}
	return *x
}

// pushFromWebhook pushes an event as a node does after it has accepted a request for the webhook "github".
func (b *testCluster) pushFromWebhook(id, event string) fsm.Result {
	return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Webhook: "github", WebhookId: id, Events: []*limpetv1.Event{{Id: event, Key: "go", Payload: []byte("{}")}},
	}}})
}

// A node whose state is outdated may still accept requests for a deleted webhook.
func TestRequestForDeletedWebhookIsRefused(t *testing.T) {
	b := newTestCluster(t)
	old, next, event := b.nextID(), b.nextID(), b.nextID()
	b.apply(putWebhook("github", old, "'go'"))
	if res := b.pushFromWebhook(old, event); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if e, ok := b.m.Peek().Event(event); !ok || e.Webhook != "github" {
		t.Errorf("the event is %+v, want one with the name of the webhook", e)
	}
	for _, step := range []fsm.Command{deleteWebhook("github"), putWebhook("github", next, "'go'")} {
		if res := b.apply(step); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		event := b.nextID()
		if res := b.pushFromWebhook(old, event); res.Refusal == nil || res.Refusal.Why.Code != cause.WebhookUnknown {
			t.Errorf("a request for the deleted webhook returns %+v, want a refusal because the webhook is unknown", res)
		}
		if _, ok := b.m.Peek().Event(event); ok {
			t.Error("a refused request has created an event")
		}
	}
}

func TestInvalidWebhookIsRefused(t *testing.T) {
	long := strings.Repeat("x", 5000)
	for want, change := range map[cause.Code]func(*limpetv1.PutWebhook){
		cause.WebhookNameMissing: func(c *limpetv1.PutWebhook) { c.Name = "" },
		cause.WebhookKeyMissing:  func(c *limpetv1.PutWebhook) { c.EventKey = nil },
		cause.WebhookTooLarge:    func(c *limpetv1.PutWebhook) { c.Scope = &long },
		cause.WebhookTaken:       func(c *limpetv1.PutWebhook) { c.Name = "taken" },
		cause.WebhookUnknown:     func(c *limpetv1.PutWebhook) { c.Auth = nil },
		cause.MustBeUUID:         func(c *limpetv1.PutWebhook) { c.WebhookId = "1" },
		cause.TenantUnknown:      func(c *limpetv1.PutWebhook) { c.TenantId = "2" },
	} {
		b := newTestCluster(t)
		b.apply(putWebhook("taken", b.nextID(), "'go'"))
		c := putWebhook("w", b.nextID(), "'go'")
		change(c.GetPutWebhook())
		if res := b.apply(c); res.Refusal == nil || res.Refusal.Why.Code != want {
			t.Errorf("want the refusal %s, got %v", want, res.Refusal)
		}
	}
}

func TestWebhookSizeIsLimited(t *testing.T) {
	b := newTestCluster(t)
	for i := range 100 {
		c := putWebhook(string(rune('a'+i)), b.nextID(), "'go'")
		c.GetPutWebhook().Payload = make([]byte, fsm.MaxWebhookPayload)
		res := b.apply(c)
		if res.Refusal == nil {
			continue
		}
		if i < 10 || res.Refusal.Why.Code != cause.NoRoomForWebhooks {
			t.Errorf("the webhook %d is refused: %v", i, res.Refusal)
		}
		return
	}
	t.Error("all 100 webhooks are accepted, want a size limit")
}

// When the cluster key changes, the leader encrypts the secrets of all webhooks again. The command must have no effect
// if its webhook was deleted in the meantime and another webhook has the same name.
func TestResealedSecretIsForOneWebhook(t *testing.T) {
	b := newTestCluster(t)
	first, second := b.nextID(), b.nextID()
	again := func(id string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: &limpetv1.PutWebhook{
			TenantId: testTenant, Name: "w", WebhookId: id, Auth: &limpetv1.WebhookAuth{Secret: []byte("anew")},
		}}}
	}
	b.apply(putWebhook("w", first, "'go'"))
	if res := b.apply(again(first)); res.Refusal != nil || string(b.webhook().Auth.Secret) != "anew" || b.webhook().Auth.Header != "X-Key" {
		t.Errorf("the refusal is %v, and the webhook is %+v; want the new secret", res.Refusal, b.webhook())
	}
	b.apply(deleteWebhook("w"))
	if res := b.apply(again(first)); res.Refusal == nil {
		t.Error("a deleted webhook exists again")
	}
	b.apply(putWebhook("w", second, "'go'"))
	if res := b.apply(again(first)); res.Refusal == nil || string(b.webhook().Auth.Secret) != "sealed" {
		t.Errorf("the refusal is %v, and the other webhook is %+v; want a refusal, and the secret unchanged", res.Refusal, b.webhook())
	}
}

// The sender used to get a success response although there was no room for the run. Senders do not repeat requests that
// were accepted, so the run was lost.
func TestWebhookEventIsRefusedWithoutRoomForRun(t *testing.T) {
	b := newTestCluster(t)
	id := b.nextID()
	b.apply(putWebhook("github", id, "'go'"))
	b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go"}}})
	b.registerWorkflowForEvent("starts", "go")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r1"), Workflow: "waits"})
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(1))}}))
	if res := b.pushFromWebhook(id, b.nextID()); res.Refusal != nil || b.m.View().Counts().LiveRuns != 2 {
		t.Errorf("the event that a task waits for returns %+v, want it to start its run", res)
	}
	if res := b.pushFromWebhook(id, b.nextID()); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Errorf("the event returns %+v, want EXHAUSTED", res)
	}
}

// A command that changes a webhook must not change fields that it doesn't contain.
func TestWebhookIsChangedInPart(t *testing.T) {
	b := newTestCluster(t)
	b.apply(putWebhook("w", b.nextID(), "'go'"))
	want := b.webhook()
	for _, c := range []struct {
		say *limpetv1.PutWebhook
		is  func()
	}{
		{&limpetv1.PutWebhook{EventKey: new("'on'")}, func() { want.Key = "'on'" }},
		{&limpetv1.PutWebhook{Scope: new("'eu'")}, func() { want.Scope = "'eu'" }},
		{&limpetv1.PutWebhook{Payload: []byte("{}")}, func() { want.Payload = []byte("{}") }},
		{&limpetv1.PutWebhook{Quiet: new(!want.Quiet)}, func() { want.Quiet = !want.Quiet }},
	} {
		c.say.TenantId, c.say.Name = testTenant, "w"
		b.now++
		res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWebhook{PutWebhook: c.say}})
		c.is()
		want.ChangedWall = b.m.View().Wall()
		if got := b.webhook(); res.Refusal != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("the refusal is %v, and the webhook is %+v, want %+v", res.Refusal, got, want)
		}
	}
}
