package fsm_test

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// deliveryID returns the ID of the event that a node creates for a webhook message. It starts with the time, and the
// rest depends only on the message.
func (b *testCluster) deliveryID(message int) string {
	ms := fmt.Sprintf("%012x", time.Duration(b.now).Milliseconds())
	return fmt.Sprintf("%s-%s-7000-8000-%012x", ms[:8], ms[8:], message)
}

func (b *testCluster) deliver(webhook, key string, message int) fsm.Result {
	return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Webhook: "github", WebhookId: webhook, Events: []*limpetv1.Event{{Id: b.deliveryID(message), Key: key, Payload: []byte("{}"), Delivery: true}},
	}}})
}

// Stripe, Svix and Linear may send the same webhook message again for hours or days. Only the first delivery may start
// a run.
func TestARepeatedDeliveryStartsNoSecondRun(t *testing.T) {
	for _, c := range []struct {
		name   string
		level  int32
		after  time.Duration
		others int // deliveries between the first one and its repetition; many of them remove the first event from the state
		again  bool
	}{
		{"at once", 6, 0, 0, false},
		{"after an hour", 6, time.Hour, 2000, false},
		{"after three days", 6, 3*24*time.Hour + time.Hour, 2000, false},
		{"after five days", 6, 5 * 24 * time.Hour, 0, true},
		{"in a cluster with an older node", 5, time.Hour, 2000, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newTestClusterAt(t, c.level)
			b.skipsInvariantChecks = true
			webhook := b.nextID()
			b.apply(putWebhook("github", webhook, "'go'"))
			b.registerWorkflowForEvent("w", "go")
			first := b.deliver(webhook, "go", 1).IDs[0]
			for i := range c.others {
				b.deliver(webhook, "other", 10+i)
			}
			b.advance(c.after)
			var snapshot bytes.Buffer
			if err := b.m.View().WriteSnapshot(&snapshot); err != nil {
				t.Fatal(err)
			}
			restored, err := fsm.ReadSnapshot(&snapshot) // as after a restart of a node
			if err != nil {
				t.Fatal(err)
			}
			b.m = restored
			id := b.deliveryID(1)
			before := b.m.Peek().Counts().LiveRuns
			res := b.deliver(webhook, "go", 1)
			if res.Refusal != nil || (res.IDs[0] != first) != (c.again && id != first) {
				t.Errorf("the result is %+v; the first event was %s; want this ID exactly if the message is a repetition", res, first)
			}
			if got := b.m.Peek().Counts().LiveRuns > before; got != c.again {
				t.Errorf("a second run started: %t, want %t", got, c.again)
			}
			if bad := b.m.View().Check(); len(bad) > 0 {
				t.Error(bad)
			}
		})
	}
}

func TestTheMemoryOfDeliveriesIsLimited(t *testing.T) {
	s := state.New()
	for i := range 1000 {
		s.AddDelivery(testTenant, fmt.Sprintf("%08x-0000-7000-8000-%08x0001", i, i), 10) // these IDs all belong to the same part of the tenant's deliveries, so the limit of a part applies
	}
	if n := s.CountDeliveries(testTenant); n != 10 {
		t.Errorf("%d deliveries are stored, want 10", n)
	}
	for i, want := range map[int]bool{0: false, 989: false, 990: true, 999: true} {
		if _, ok := s.Delivery(testTenant, fmt.Sprintf("00ffffff-0000-7000-8000-%08x0001", i)); ok != want {
			t.Errorf("delivery %d is known: %t, want %t", i, ok, want)
		}
	}
	if s.Delivery("another tenant", "00ffffff-0000-7000-8000-000003e70001"); !s.DeleteDeliveriesOf(testTenant, 10) || s.DeleteDeliveriesOf(testTenant, 10) || s.CountDeliveries(testTenant) != 0 {
		t.Error("the deliveries of a deleted tenant are still stored")
	}
}

// docs/workflows/webhooks.md says how much memory the deliveries of a tenant can need.
func TestDeliveriesOfTenantAreLimited(t *testing.T) {
	b := newTestClusterAt(t, 6)
	b.skipsInvariantChecks = true
	webhook := b.nextID()
	b.apply(putWebhook("github", webhook, "'go'"))
	const most = 342 // the deliveries of a tenant are divided into 4096 parts; this is the limit of each part
	for i := range most + 10 {
		b.deliver(webhook, "other", i<<16)
	}
	if n := b.m.View().CountDeliveries(testTenant); n != most {
		t.Errorf("%d deliveries are stored, want %d", n, most)
	}
}
