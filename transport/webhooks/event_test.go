package webhooks_test

import (
	"encoding/json"
	"errors"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/trigger"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/webhooks"
)

const formType = "application/x-www-form-urlencoded"

func TestEventFromCall(t *testing.T) {
	const (
		generic = limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC
		github  = limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB
		ofSlack = limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK
	)
	for _, c := range []struct {
		name   string
		of     trigger.Webhook
		header http.Header
		body   string
		want   string // key, scope, payload and delivery, separated by |
		fault  string
	}{
		{"unchanged JSON", trigger.Webhook{Source: generic, Key: "'a:' + input.type"}, nil, `{"type": "x", "n": 12345678901234567890}`, `a:x||{"type": "x", "n": 12345678901234567890}|`, ""},
		{"scope of a header", trigger.Webhook{Source: github, Key: "headers['x-github-event']", Scope: "input.org"}, http.Header{"X-Github-Event": {"push", "b"}, "X-Github-Delivery": {"d1"}}, `{"org":"o"}`, `push|o|{"org":"o"}|d1`, ""},
		{"members of the webhook take precedence", trigger.Webhook{Source: generic, Key: "input.a", Payload: []byte(`{"a":"own","b":[1]}`)}, nil, `{"a":"came","c":1.50}`, `own||{"a":"own","b":[1],"c":1.50}|`, ""},
		{"names of the path's parameters", trigger.Webhook{Source: generic, Key: "input.tenant"}, nil, `{"tenant": "a", "v1-webhook": 2}`, `a||{"tenant": "a", "v1-webhook": 2}|`, ""},
		{"tenant beside members of the webhook", trigger.Webhook{Source: generic, Key: "'k'", Payload: []byte(`{"b":1}`)}, nil, `{"tenant":1}`, `k||{"b":1,"tenant":1}|`, ""},
		{"a webhook without members", trigger.Webhook{Source: generic, Key: "'k'", Payload: []byte(`{}`)}, nil, `{"b": 1, "a": 2}`, `k||{"b": 1, "a": 2}|`, ""},
		{"HTML is not escaped", trigger.Webhook{Source: generic, Key: "'k'", Payload: []byte(`{"b":1}`)}, nil, `{"a":"<&>"}`, `k||{"a":"<&>","b":1}|`, ""},
		{"a payload field in a generic form", trigger.Webhook{Source: generic, Key: "'k'"}, newHeader("Content-Type", formType), "payload=%7B%7D", `k||{"payload":"{}"}|`, ""},
		{"a header next to the API key", trigger.Webhook{Source: generic, Key: "headers['x-kind']", Auth: trigger.WebhookAuth{Type: 2, Header: "x-key"}}, newHeader("X-Kind", "a"), `{}`, `a||{}|`, ""},
		{"a signature is not a secret", trigger.Webhook{Source: generic, Key: "headers['x-sign']", Auth: trigger.WebhookAuth{Type: 3, Header: "x-sign"}}, newHeader("X-Sign", "a"), `{}`, `a||{}|`, ""},
		{"a long scope", trigger.Webhook{Source: generic, Key: "'k'", Scope: "input.a"}, nil, `{"a":"` + strings.Repeat("x", input.MaxName+1) + `"}`, "", "scopeExpression"},
		{"a form", trigger.Webhook{Source: generic, Key: "input.a"}, http.Header{"Content-Type": {formType + "; charset=utf-8"}}, "a=b+c&d=1&d=2", `b c||{"a":"b c","d":["1","2"]}|`, ""},
		{"a form of Slack", trigger.Webhook{Source: ofSlack, Key: "input.command"}, http.Header{"Content-Type": {formType}}, "command=%2Frun", `/run||{"command":"/run"}|`, ""},
		{"a payload in a form of Slack", trigger.Webhook{Source: ofSlack, Key: "input.type"}, http.Header{"Content-Type": {formType}}, "payload=%7B%22type%22%3A%22x%22%2C%22event_id%22%3A%22E1%22%7D", `x||{"type":"x","event_id":"E1"}|E1`, ""},
		{"the event id of Stripe", trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_STRIPE, Key: "input.type"}, nil, `{"type":"x","id":"evt_1"}`, `x||{"type":"x","id":"evt_1"}|evt_1`, ""},
		{"the message id of Linear", trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_LINEAR, Key: "'k'"}, newHeader("Linear-Delivery", "d2"), `{"id":"no"}`, `k||{"id":"no"}|d2`, ""},
		{"the message id of Svix", trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX, Key: "'k'"}, newHeader("Svix-Id", "d3"), `{"id":"no"}`, `k||{"id":"no"}|d3`, ""},
		{"a generic sender without a message id", trigger.Webhook{Source: generic, Key: "'k'"}, nil, `{"id":"no"}`, `k||{"id":"no"}|`, ""},
		{"a nested tenant stays unchanged", trigger.Webhook{Source: generic, Key: "'k'"}, nil, `{"a": {"tenant": 1}}`, `k||{"a": {"tenant": 1}}|`, ""},
		{"the default content type of GitHub", trigger.Webhook{Source: github, Key: "input.action"}, http.Header{"Content-Type": {formType}, "X-Github-Delivery": {"d1"}}, "payload=%7B%22action%22%3A%22opened%22%7D", `opened||{"action":"opened"}|d1`, ""},
		{"JSON with the content type of curl", trigger.Webhook{Source: github, Key: "'k'"}, http.Header{"Content-Type": {formType}}, `{"a":1}`, `k||{"a":1}|`, ""},
		{"JSON from a generic sender with the content type of curl", trigger.Webhook{Source: generic, Key: "'k'"}, http.Header{"Content-Type": {formType}}, `[7]`, `k||{"items":[7]}|`, ""},
		{"an unexpected form", trigger.Webhook{Source: github, Key: "'k'"}, http.Header{"Content-Type": {formType}}, "a=b", "", "body"},
		{"a list", trigger.Webhook{Source: generic, Key: "input.items[1].a"}, nil, " [1, {\"a\":\"b\"}]\n", `b||{"items":[1, {"a":"b"}]}|`, ""},
		{"a single value", trigger.Webhook{Source: generic, Key: "input.value", Payload: []byte(`{"b":1}`)}, nil, `"text"`, `text||{"b":1,"value":"text"}|`, ""},
		{"null", trigger.Webhook{Source: generic, Key: "'k'"}, nil, `null`, `k||{"value":null}|`, ""},
		{"a text that only the wrapping would make valid", trigger.Webhook{Source: generic, Key: "'k'"}, nil, `1,"a":2`, "", "body"},
		{"an empty body", trigger.Webhook{Source: generic, Key: "'k'"}, nil, ` `, "", "body"},
		{"invalid JSON", trigger.Webhook{Source: generic, Key: "'k'"}, nil, `{`, "", "body"},
		{"invalid UTF-8", trigger.Webhook{Source: generic, Key: "'k'"}, nil, "{\"a\":\"\xff\"}", "", "body"},
		{"an empty key", trigger.Webhook{Source: generic, Key: "input.a"}, nil, `{"a":""}`, "", "eventKeyExpression"},
		{"a missing key", trigger.Webhook{Source: generic, Key: "input.b"}, nil, `{"a":""}`, "", "no such key"},
		{"a key that is not a string", trigger.Webhook{Source: generic, Key: "input.a"}, nil, `{"a":1}`, "", "string"},
		{"a missing scope", trigger.Webhook{Source: generic, Key: "'k'", Scope: "input.b"}, nil, `{}`, "", "scopeExpression"},
		{"expressions can't read the password", trigger.Webhook{Source: generic, Key: "'k'", Scope: "headers.authorization"}, newHeader("Authorization", "x"), `{}`, "", "no such key"},
		{"expressions can't read cookies", trigger.Webhook{Source: generic, Key: "headers.cookie"}, newHeader("Cookie", "x"), `{}`, "", "no such key"},
		{"expressions can't read the API key", trigger.Webhook{Source: generic, Key: "headers['x-key']", Auth: trigger.WebhookAuth{Type: 2, Header: "x-KEY"}}, newHeader("X-Key", "x"), `{}`, "", "no such key"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.header == nil {
				c.header = http.Header{}
			}
			got, no := (&webhooks.Call{Header: c.header, Body: []byte(c.body), At: now}).Event(t.Context(), &c.of)
			if c.fault != "" {
				if no == nil || no.Err == nil || !strings.Contains(no.Err.Error(), c.fault) {
					t.Errorf("got %+v, %+v, want an error with %q", got, no, c.fault)
				}
				return
			}
			if no != nil {
				t.Fatal(no.Err)
			}
			if text := strings.Join([]string{got.Key, got.Scope, string(got.Payload), got.Delivery}, "|"); text != c.want {
				t.Errorf("got %s, want %s", text, c.want)
			}
		})
	}
}

func TestRepeatedMessageKeepsEventID(t *testing.T) {
	x, y := &trigger.Webhook{ID: "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"}, &trigger.Webhook{ID: "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0f"}
	var kept []string
	at := time.Date(2030, 1, 1, 10, 9, 59, 0, time.UTC)
	id := func(x *trigger.Webhook, delivery string) string {
		id, err := (&webhooks.Event{Delivery: delivery}).ID(x, at, false, func(id string) bool { return slices.Contains(kept, id) }, call.NewID)
		if err != nil || len(id) != 36 {
			t.Fatal(id, err)
		}
		return id
	}
	first, again := id(x, "a"), id(x, "a")
	nameless, next := id(x, ""), id(x, "")
	if first != again || first == id(x, "b") || first == id(y, "a") || nameless == next {
		t.Error("the ids of the events don't depend on the message as they should")
	}
	kept = []string{first}
	if at = at.Add(10 * time.Minute); id(x, "a") != first || id(x, "b") == first {
		t.Error("after ten minutes, the id has changed")
	}
	if at = at.Add(10 * time.Minute); id(x, "a") == first {
		t.Error("after twenty minutes, the id is still the same")
	}
	if got, err := uuid.Parse(first); err != nil || got.Version() != 7 || first[:13] >= id(x, "a")[:13] {
		t.Errorf("the id %s does not begin with its time: %v", first, err)
	}
}

// The id of a message must stay the same for all attempts to deliver it, and differ between messages.
func TestDeliveryIDOfEachSender(t *testing.T) {
	const generic, svix = limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC, limpetv1.WebhookSource_WEBHOOK_SOURCE_SVIX
	for _, c := range []struct {
		sender string
		source limpetv1.WebhookSource
		header string
	}{
		{"GitHub", limpetv1.WebhookSource_WEBHOOK_SOURCE_GITHUB, "X-GitHub-Delivery"},
		{"Linear", limpetv1.WebhookSource_WEBHOOK_SOURCE_LINEAR, "Linear-Delivery"},
		{"Svix", svix, "svix-id"},
		{"Standard Webhooks", svix, "webhook-id"},
		{"Standard Webhooks with an API key", generic, "webhook-id"},
		{"GitLab", generic, "Idempotency-Key"},
		{"Gitea", generic, "X-Gitea-Delivery"},
		{"Shopify", generic, "X-Shopify-Webhook-Id"},
		{"Jira", generic, "X-Atlassian-Webhook-Identifier"},
		{"Twilio", generic, "I-Twilio-Idempotency-Token"},
	} {
		h := http.Header{}
		h.Set(c.header, "d1")
		e, no := (&webhooks.Call{Header: h, Body: []byte(`{"id":"no"}`), At: now}).Event(t.Context(), &trigger.Webhook{Source: c.source, Key: "'k'"})
		if no != nil || e.Delivery != "d1" {
			t.Errorf("%s: got event %+v, %v", c.sender, e, no)
		}
	}
}

func TestDeliveryIDIsStableForDays(t *testing.T) {
	x, y := &trigger.Webhook{ID: "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e"}, &trigger.Webhook{ID: "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0f"}
	end := func(x *trigger.Webhook, delivery string, at time.Time) string {
		id, err := (&webhooks.Event{Delivery: delivery}).ID(x, at, true, func(string) bool { return false }, call.NewID)
		if err != nil {
			t.Fatal(err)
		}
		return id[len("00000000-0000-"):]
	}
	first := end(x, "a", now)
	if first != end(x, "a", now.Add(72*time.Hour)) || first == end(x, "b", now) || first == end(y, "a", now) {
		t.Error("the id doesn't follow from the webhook and the delivery")
	}
}

func TestSlackChallenge(t *testing.T) {
	slack, other := &trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_SLACK}, &trigger.Webhook{Source: limpetv1.WebhookSource_WEBHOOK_SOURCE_GENERIC}
	for _, c := range []struct {
		of         *trigger.Webhook
		body, want string
		ok         bool
		kind       string
	}{
		{slack, `{"type":"url_verification","challenge":"x"}`, "x", true, "application/json"},
		{slack, `{"type":"event","challenge":"x"}`, "x", false, "application/json"},
		{slack, `{"type":"url_verification","challenge":"x"}`, "", false, formType},
		{slack, `x`, "", false, "application/json"},
		{other, `{"type":"url_verification","challenge":"x"}`, "", false, "application/json"},
	} {
		if got, ok := (&webhooks.Call{Header: newHeader("Content-Type", c.kind), Body: []byte(c.body)}).Challenge(c.of); ok != c.ok || ok && got != c.want {
			t.Errorf("%s: got %q, %t", c.body, got, ok)
		}
	}
}

// FuzzCall checks that no call is authenticated without the secret, and that each call results in a valid event or a
// refusal.
func FuzzCall(f *testing.F) {
	f.Add(uint8(1), uint8(3), "X-Signature", hexHMAC(body), body, "")
	f.Add(uint8(3), uint8(3), "Stripe-Signature", stripeHeader(now.Unix()).Get("Stripe-Signature"), body, "")
	f.Add(uint8(4), uint8(3), "X-Slack-Signature", "v0=00", "a=b&payload=%7B%7D", formType)
	f.Add(uint8(6), uint8(3), "Svix-Signature", "v1,AA==", `{"\u0074enant":1}`, "application/json")
	f.Add(uint8(1), uint8(1), "Authorization", "Basic YTpi", `{"a":{"b":[1e999]}}`, "")
	f.Fuzz(func(t *testing.T, source, kind uint8, name, value, text, content string) {
		x := &trigger.Webhook{
			Source: limpetv1.WebhookSource(source % 8), Key: "'k' + (has(input.type) ? string(input.type) : '')", Payload: []byte(`{"own":1}`),
			Auth: trigger.WebhookAuth{Type: limpetv1.WebhookAuthType(kind % 5), Header: "X-Signature", Algorithm: limpetv1.WebhookAlgorithm(source % 5), Encoding: limpetv1.WebhookEncoding(kind % 4)},
		}
		h := http.Header{"X-Slack-Request-Timestamp": {"1800000000"}, "Svix-Timestamp": {"1800000000"}, "Svix-Id": {"1"}, "Content-Type": {content}}
		h.Set(name, value)
		c := &webhooks.Call{Header: h, Body: []byte(text), At: now}
		if no := c.Authenticate(x, []byte("dGhlIGZ1enplciBkb2VzIG5vdCBrbm93IGl0")); no == nil {
			t.Errorf("a call with %s: %s was authenticated", name, value)
		}
		c.Challenge(x)
		e, no := c.Event(t.Context(), x)
		if no != nil {
			if no.Err == nil {
				t.Error("the refusal has no details for the caller")
			}
			return
		}
		var object map[string]json.RawMessage
		if err := json.Unmarshal(e.Payload, &object); err != nil || !utf8.Valid(e.Payload) || string(object["own"]) != "1" || e.Key == "" {
			t.Errorf("got event %+v: %v", e, err)
		}
	})
}

// Senders don't repeat a call after status 400, so the speed of the node must not make an expression fail.
func TestBusyNodeDoesNotBlameSender(t *testing.T) {
	hook := &trigger.Webhook{Key: "input.l.all(x, x == 1) ? 'ones' : 'other'"}
	call := &webhooks.Call{Header: http.Header{}, Body: []byte(`{"l":[` + strings.Repeat("1,", 1000) + `1]}`)}
	for name, maxWait := range map[string]time.Duration{"the call waits": time.Hour, "the call is refused": time.Second} {
		testkit.Within(t, 3*time.Minute, func(t *testing.T) { // after a busy minute, the budget needs two minutes to recover
			budget := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: maxWait})
			other, endOther := budget.Begin(t.Context(), cpubudget.Caller{Tenant: "other"})
			if err := cpubudget.Acquire(other); err != nil {
				t.Fatal(err)
			}
			defer time.AfterFunc(time.Minute, endOther).Stop()
			ctx, end := budget.Begin(t.Context(), cpubudget.Caller{Tenant: "sender"})
			defer end()
			e, no := call.Event(ctx, hook)
			if maxWait > time.Minute {
				if no != nil || e.Key != "ones" {
					t.Errorf("%s: got %v and the refusal %v, want the event", name, e, no)
				}
			} else if no == nil || no.Reason != webhooks.TooMany || !errors.As(no.Err, new(*cpubudget.BusyError)) {
				t.Errorf("%s: got %v and the refusal %v, want that the node is busy", name, e, no)
			}
		})
	}
}
