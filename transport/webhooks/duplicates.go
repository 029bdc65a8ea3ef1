package webhooks

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
)

// deliveryWindow is the minimum time for which a repeated message gets the same event id in a cluster with older rules:
// see [Event.ID]. The time can be up to twice as long.
const deliveryWindow = 10 * time.Minute

// ID returns the id of the event. It derives the id from the id that the sender gave to the message, so that the
// cluster recognizes a repeated message. If the message has no id, ID calls newID.
//
// If lasting is true, repeated messages get different ids that contain the same hash. The state machine recognizes this
// hash since level 6. Older rules recognize only an event with the same id, so lasting must be false for them. The
// function exists reports whether there is an event with the given id.
func (e *Event) ID(x *trigger.Webhook, now time.Time, lasting bool, exists func(id string) bool, newID func() (string, error)) (string, error) {
	if e.Delivery == "" {
		return newID()
	}
	turn := now.Truncate(deliveryWindow)
	if before := e.eventIDForPeriod(x, turn.Add(-deliveryWindow)); exists(before) {
		return before, nil
	}
	id := e.eventIDForPeriod(x, turn)
	if !lasting || exists(id) {
		return id, nil
	}
	return hashedID(now, "delivery\x00"+x.ID+"\x00"+e.Delivery), nil
}

// eventIDForPeriod returns the event id of this message for the period that begins at start and lasts for
// deliveryWindow. If the message is repeated in this period, it gets the same id.
func (e *Event) eventIDForPeriod(x *trigger.Webhook, start time.Time) string {
	var ms [8]byte
	binary.BigEndian.PutUint64(ms[:], uint64(start.UnixMilli()))
	return hashedID(start, x.ID+"\x00"+string(ms[:])+e.Delivery)
}

// hashedID returns a UUID of version 7 that consists of a time and the hash of a text.
func hashedID(at time.Time, text string) string {
	var ms [8]byte
	binary.BigEndian.PutUint64(ms[:], uint64(at.UnixMilli()))
	sum := sha256.Sum256([]byte(text))
	id := uuid.UUID(append(ms[2:], sum[:10]...))
	id[6], id[8] = id[6]&0x0f|0x70, id[8]&0x3f|0x80 // version 7 and the variant of RFC 9562
	return id.String()
}

// deliveryID returns the id that the sender gave to the message, or an empty string. For Svix, Stripe and Slack, the
// signature covers this id.
func (c *Call) deliveryID(from limpetv1.WebhookSource, payload []byte) string {
	var body struct {
		ID      string `json:"id"`
		EventID string `json:"event_id"`
	}
	switch from {
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB:
		return c.Header.Get("X-Github-Delivery")
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_LINEAR:
		return c.Header.Get("Linear-Delivery")
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX:
		return cmp.Or(c.Header.Get(svixID), c.Header.Get(standardWebhooksID))
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE:
		_ = json.Unmarshal(payload, &body) // ignore errors: without an id, the result is empty
		return body.ID
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK:
		_ = json.Unmarshal(payload, &body)
		return body.EventID
	case limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, limpetv1.WebhookSource_WEBHOOK_SOURCE_UNSPECIFIED:
		for _, name := range deliveryHeaders() {
			if id := c.Header.Get(name); id != "" {
				return id
			}
		}
	}
	return ""
}

// deliveryHeaders returns the headers that can contain the id of a message. They are for senders that have no entry in
// limpetv1.WebhookSource.
func deliveryHeaders() []string {
	return []string{
		standardWebhooksID, svixID, "Idempotency-Key", "X-Github-Delivery", "X-Gitea-Delivery", "Linear-Delivery", "X-Shopify-Webhook-Id", "X-Atlassian-Webhook-Identifier",
		"I-Twilio-Idempotency-Token",
	}
}
