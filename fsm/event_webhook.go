package fsm

import (
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// Webhooks are stored in the record of their tenant, because there are few of them. The node that receives a call to a
// webhook authenticates the sender and creates the event.

const (
	// MaxWebhookPayload limits the payload of a webhook, in bytes.
	MaxWebhookPayload = 64 << 10
	// maxWebhookText limits the length of an expression, a header or an encrypted secret, in bytes.
	maxWebhookText = 4096
	// maxWebhookBytes limits the webhooks of a tenant: about a thousand usual ones, or a dozen of the largest size.
	maxWebhookBytes = 1 << 20
)

func (m *Machine) putWebhook(c *limpetv1.PutWebhook) (Result, *Refusal) {
	s := m.st
	t, ok := s.LiveTenant(state.TenantID(c.GetTenantId()))
	if !ok {
		return Result{}, refuse(CodeNotFound, "tenant_id", c.GetTenantId(), cause.TenantUnknown)
	}
	n := trigger.Webhook{ID: c.GetWebhookId(), Name: c.GetName(), Source: c.GetSource(), CreatedWall: s.Wall()}
	auth := c.GetAuth()
	old, known := t.Webhooks.Find(c.GetName())
	switch {
	case known && n.ID != "" && n.ID != old.ID:
		return Result{}, refuse(CodeInvalid, "name", n.Name, cause.WebhookTaken)
	case known:
		if n = *old; len(auth.GetSecret()) > 0 {
			n.Auth.Secret = auth.GetSecret()
		}
	case auth.GetType() == limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_UNSPECIFIED:
		return Result{}, refuse(CodeNotFound, "name", n.Name, cause.WebhookUnknown)
	case !ids.Valid(n.ID):
		return Result{}, refuse(CodeInvalid, "webhook_id", n.ID, cause.MustBeUUID)
	default:
		n.Auth = trigger.WebhookAuth{Type: auth.GetType(), Header: auth.GetHeader(), Algorithm: auth.GetAlgorithm(), Encoding: auth.GetEncoding(), Secret: auth.GetSecret()}
	}
	updateWebhook(&n, c)
	res := Result{IDs: []string{n.Name}}
	if known && n.Equal(old) {
		res.Ignored = true
		return res, nil
	}
	n.ChangedWall = s.Wall()
	all := t.Webhooks.With(n)
	if refusal := checkWebhook(&n, all); refusal != nil {
		return Result{}, refusal
	}
	m.setWebhooks(t, all)
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "webhook set", []string{truncate(n.Name, maxQuotedValue)}, "", res)
	return res, nil
}

// updateWebhook copies the fields that are set in the command c to the webhook n.
func updateWebhook(n *trigger.Webhook, c *limpetv1.PutWebhook) {
	if c.EventKey != nil {
		n.Key = c.GetEventKey()
	}
	if c.Scope != nil {
		n.Scope = c.GetScope()
	}
	if c.Payload != nil {
		n.Payload = c.GetPayload()
	}
	if c.Quiet != nil {
		n.Quiet = c.GetQuiet()
	}
}

// checkWebhook refuses a webhook without a name or an event key. It also refuses a webhook that is too large, or for
// which the tenant has no room.
func checkWebhook(n *trigger.Webhook, all *trigger.WebhookList) *Refusal {
	switch {
	case n.Name == "":
		return refuse(CodeInvalid, "name", "", cause.WebhookNameMissing)
	case n.Key == "":
		return refuse(CodeInvalid, "event_key", "", cause.WebhookKeyMissing)
	}
	refusal := checkSizeLimits(cause.WebhookTooLarge, sizeLimit{"name.bytes", len(n.Name), maxNameBytes}, sizeLimit{"event_key.bytes", len(n.Key), maxWebhookText},
		sizeLimit{"scope.bytes", len(n.Scope), maxWebhookText}, sizeLimit{"payload.bytes", len(n.Payload), MaxWebhookPayload},
		sizeLimit{"auth.header.bytes", len(n.Auth.Header), maxNameBytes}, sizeLimit{"auth.secret.bytes", len(n.Auth.Secret), maxWebhookText})
	if size := all.Cost(); refusal == nil && size > maxWebhookBytes {
		refusal = refuse(CodeExhausted, "name", truncate(n.Name, maxQuotedValue), cause.NoRoomForWebhooks, itoa(size), itoa(maxWebhookBytes))
	}
	return refusal
}

func (m *Machine) setWebhooks(t *state.Tenant, all *trigger.WebhookList) {
	n := *t
	n.Webhooks = all
	m.st.SetTenant(&n)
}

func (m *Machine) deleteWebhook(c *limpetv1.DeleteWebhook) (Result, *Refusal) {
	t, ok := m.st.LiveTenant(state.TenantID(c.GetTenantId()))
	if ok {
		_, ok = t.Webhooks.Find(c.GetName())
	}
	if !ok {
		return Result{}, refuse(CodeNotFound, "name", c.GetName(), cause.WebhookUnknown)
	}
	m.setWebhooks(t, t.Webhooks.Without(c.GetName()))
	res := Result{IDs: []string{c.GetName()}}
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "webhook delete", []string{truncate(c.GetName(), maxQuotedValue)}, "", res)
	return res, nil
}

// checkWebhookExists refuses events of a deleted webhook. The node that received the call may not know of the deletion
// yet.
func (m *Machine) checkWebhookExists(c *limpetv1.PushEvents) *Refusal {
	if c.GetWebhook() == "" {
		return nil
	}
	if t, ok := m.st.LiveTenant(state.TenantID(c.GetTenantId())); ok {
		if x, ok := t.Webhooks.Find(c.GetWebhook()); ok && x.ID == c.GetWebhookId() {
			return nil
		}
	}
	return refuse(CodeNotFound, "webhook", c.GetWebhook(), cause.WebhookUnknown)
}

// These constants limit the webhook deliveries that are stored to recognize repeated messages. The deliveries of a
// tenant are divided into [state.DeliveryParts] parts, and each constant is a number of deliveries in one part. A
// delivery takes 20 bytes. If there are few tenants, each can store at least a million deliveries, in up to 27 MiB. If
// there are many, each can still store at least 100,000 deliveries, in up to 4 MiB.
const (
	maxPartDeliveriesOfAllTenants = 1400 // for all tenants together; each tenant gets an equal share
	maxPartDeliveries             = 342
	minPartDeliveries             = 48
)

func (m *Machine) maxDeliveriesPerPart() int {
	return min(max(maxPartDeliveriesOfAllTenants/max(m.st.CountTenants(), 1), minPartDeliveries), maxPartDeliveries)
}

// findRepeatedDelivery reports whether the same webhook message has arrived before, and returns the ID of the event that it
// created then.
func (m *Machine) findRepeatedDelivery(tenant state.TenantID, events []*limpetv1.Event) (string, bool) {
	if len(events) != 1 || !events[0].GetDelivery() || !m.st.Has(feature.DeliveryRecords) {
		return "", false
	}
	return m.st.Delivery(tenant, events[0].GetId())
}
