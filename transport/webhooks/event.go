package webhooks

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"strings"
	"sync"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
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
	// `curl -d` gives JSON the content type of a form.
	if isForm := c.isForm() && (slack || from == limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC && !json.Valid(c.Body)); !isForm {
		if len(bytes.TrimSpace(c.Body)) == 0 {
			return nil, input.Invalid("body", "", "must be JSON, but is empty", "")
		}
		return input.Payload("body", wrapInObject(c.Body))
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

// wrapInObject puts a JSON list into the member "items" of an object, and a single value into "value", because an event's
// payload is an object. It returns an object and invalid JSON unchanged.
func wrapInObject(body []byte) []byte {
	text := bytes.TrimSpace(body)
	if bytes.HasPrefix(text, []byte("{")) || !json.Valid(text) {
		return body
	}
	member := "value"
	if text[0] == '[' {
		member = "items"
	}
	return fmt.Appendf(nil, `{"%s":%s}`, member, text)
}

// mergePayload adds the webhook's own members to the payload, and replaces members with the same name.
func mergePayload(payload, own []byte) ([]byte, error) {
	var all, over map[string]json.RawMessage
	_ = json.Unmarshal(own, &over) // empty or valid: it was checked when the webhook was created
	if len(over) == 0 {
		return payload, nil // unchanged, byte for byte
	}
	if err := json.Unmarshal(payload, &all); err != nil {
		return nil, input.Invalid("body", string(payload), "must be a JSON object", "")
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

// headersJSON returns the first value of each header as a JSON object. It omits headers with secrets, because
// expressions can copy headers to the key and the scope of an event, which all readers can see.
func (c *Call) headersJSON(x *trigger.Webhook) []byte {
	out := make(map[string]string, len(c.Header))
	for name, values := range c.Header {
		isAPIKey := x.Auth.Type == limpetv1.WebhookAuthType_WEBHOOK_AUTH_TYPE_API_KEY && name == http.CanonicalHeaderKey(x.Auth.Header)
		secret := name == "Authorization" || name == "Cookie" || isAPIKey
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
