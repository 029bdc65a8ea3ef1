package webhooks

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
)

// Event is the event that a webhook creates from a call.
type Event struct {
	Key, Scope string
	// Payload is a JSON object.
	Payload []byte
	// Delivery is the id that the sender gave to the message, or empty. If the sender repeats the message, the id stays
	// the same.
	Delivery string
}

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

// Challenge returns the text that Slack expects as the answer when a user enters the address of a webhook in Slack.
// Slack doesn't sign this request. The result is false for all other calls.
func (c *Call) Challenge(x *trigger.Webhook) (string, bool) {
	if x.Source != limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK || c.isForm() {
		return "", false
	}
	var ask struct{ Type, Challenge string }
	err := json.Unmarshal(c.Body, &ask)
	return input.Cut(ask.Challenge, input.MaxName), err == nil && ask.Type == "url_verification"
}

func (c *Call) isForm() bool {
	kind, _, err := mime.ParseMediaType(c.Header.Get("Content-Type"))
	return err == nil && kind == "application/x-www-form-urlencoded"
}

// Event converts a call to an event. The caller must have authenticated the call. The expressions of the webhook use the
// budget for processor time in ctx.
func (c *Call) Event(ctx context.Context, x *trigger.Webhook) (*Event, *Refusal) {
	payload, err := c.decodePayload(x.Source)
	if err != nil {
		return nil, newRefusalWithError(InvalidBody, err)
	}
	out := &Event{Delivery: c.deliveryID(x.Source, payload)}
	if out.Payload, err = mergePayload(payload, x.Payload); err != nil {
		return nil, newRefusalWithError(InvalidBody, err)
	}
	about := &expression.Event{Payload: out.Payload, Metadata: c.headersJSON(x)}
	if out.Key, err = evaluate(ctx, "eventKeyExpression", x.Key, about); err != nil {
		return nil, newExpressionRefusal(err)
	}
	if err = input.Name("eventKeyExpression", out.Key); err != nil {
		return nil, newExpressionRefusal(err)
	}
	if x.Scope == "" {
		return out, nil
	}
	if out.Scope, err = evaluate(ctx, "scopeExpression", x.Scope, about); err == nil {
		err = input.OptionalName("scopeExpression", out.Scope)
	}
	if err != nil {
		return nil, newExpressionRefusal(err)
	}
	return out, nil
}

// decodePayload returns the JSON object that the body contains. It accepts forms only from senders that use them.
func (c *Call) decodePayload(from limpetv1.WebhookSource) ([]byte, error) {
	slack := from == limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK
	if from == limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB && c.isForm() {
		// GitHub's default content type puts the JSON into one field of a form.
		if fields, err := url.ParseQuery(string(c.Body)); err == nil && fields.Get("payload") != "" {
			return input.Payload("payload", []byte(fields.Get("payload")))
		}
	}
	if !c.isForm() || !slack && from != limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC {
		if len(bytes.TrimSpace(c.Body)) == 0 {
			return nil, input.Invalid("body", "", "must be a JSON object, but is empty", "")
		}
		return input.Payload("body", c.Body)
	}
	fields, err := url.ParseQuery(string(c.Body))
	if err != nil {
		return nil, input.Invalid("body", string(c.Body), "must be a URL-encoded form: "+err.Error(), "")
	}
	if inner := fields.Get("payload"); slack && inner != "" {
		return input.Payload("payload", []byte(inner))
	}
	all := make(map[string]any, len(fields))
	for name, values := range fields {
		if all[name] = values[0]; len(values) > 1 {
			all[name] = values
		}
	}
	out, err := encodeJSON(all)
	if err != nil {
		return nil, input.Invalid("body", string(c.Body), "must be a URL-encoded form", "")
	}
	return out, nil
}

// mergePayload adds the webhook's own members to the payload, and replaces members with the same name. It removes the
// members "tenant" and "v1-webhook", because clients of Hatchet's API use these names for parameters of the path.
func mergePayload(payload, own []byte) ([]byte, error) {
	if len(own) == 0 && !bytes.Contains(payload, []byte("tenant")) && !bytes.Contains(payload, []byte("v1-webhook")) && !bytes.Contains(payload, []byte(`\`)) {
		return payload, nil // unchanged, byte for byte
	}
	var all, over map[string]json.RawMessage
	if err := json.Unmarshal(payload, &all); err != nil {
		return nil, input.Invalid("body", string(payload), "must be a JSON object", "")
	}
	_ = json.Unmarshal(own, &over) // valid: it was checked when the webhook was created
	had := len(all)
	delete(all, "tenant")
	delete(all, "v1-webhook")
	if len(over) == 0 && len(all) == had {
		return payload, nil
	}
	maps.Copy(all, over)
	out, err := encodeJSON(all)
	if err != nil {
		return nil, input.Invalid("body", string(payload), "must be a JSON object", "")
	}
	return out, nil
}

// encodeJSON returns a value as JSON, without escaping HTML characters, which would make them six times as long.
func encodeJSON(all any) ([]byte, error) {
	var out bytes.Buffer
	to := json.NewEncoder(&out)
	to.SetEscapeHTML(false)
	err := to.Encode(all)
	return bytes.TrimSpace(out.Bytes()), err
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

// headersJSON returns the first value of each header as a JSON object. It omits headers with secrets, because
// expressions can copy headers to the key and the scope of an event, which all readers can see.
func (c *Call) headersJSON(x *trigger.Webhook) []byte {
	out := make(map[string]string, len(c.Header))
	for name, values := range c.Header {
		secret := name == "Authorization" || name == "Cookie" || x.Auth.Type == limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY && name == http.CanonicalHeaderKey(x.Auth.Header)
		if !secret && len(values) > 0 {
			out[strings.ToLower(name)] = input.Clean(values[0])
		}
	}
	text, _ := json.Marshal(out)
	return text
}

// newExpressionRefusal returns the refusal of a call for which an expression has no valid result. The call is at fault only if
// err is about its input. Otherwise the node was too busy, and the sender should repeat the call.
func newExpressionRefusal(err error) *Refusal {
	if _, ok := errors.AsType[*input.Error](err); ok {
		return newRefusalWithError(NoEvent, err)
	}
	return newRefusalWithError(TooMany, err)
}

// evaluators are reused, because they cache compiled expressions. Each can only be used by one call at a time.
var evaluators sync.Pool //nolint:gochecknoglobals // a cache

// evaluate returns the text to which an expression evaluates for a call.
func evaluate(ctx context.Context, field, text string, about *expression.Event) (string, error) {
	const steps = 100_000
	eval, ok := evaluators.Get().(*expression.Evaluator)
	if !ok {
		var err error
		if eval, err = expression.NewFor(expression.Webhooks); err != nil {
			return "", err
		}
	}
	defer evaluators.Put(eval)
	got, err := eval.EvaluateYielding(func() error { return cpubudget.Yield(ctx) }, text, about, steps+len(about.Payload)+len(about.Metadata))
	if err != nil {
		return "", err
	}
	if got.Fault != expression.FaultNone {
		return "", input.Invalid(field, text, "the expression failed for this request: "+got.Text, "send the fields that the expression uses, or change the webhook")
	}
	return got.Key, nil
}
