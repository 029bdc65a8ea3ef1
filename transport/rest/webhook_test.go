package rest_test

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const webhookBody = `{"type":"paid"}`

func signature(secret, text string) []byte {
	m := hmac.New(sha256.New, []byte(secret))
	m.Write([]byte(text))
	return m.Sum(nil)
}

// callWebhook sends a request without a token, as the sender of a webhook does.
func (b *testCluster) callWebhook(path, body string, header map[string]string) *httptest.ResponseRecorder {
	b.tb.Helper()
	token := b.token
	defer func() { b.token = token }()
	b.token = ""
	r := httptest.NewRequestWithContext(b.tb.Context(), http.MethodPost, path, strings.NewReader(body))
	for name, value := range header {
		r.Header.Set(name, value)
	}
	return b.serve(r)
}

// webhookRequest returns the body of a request that creates a webhook with an API key.
func webhookRequest(name string) string {
	return fmt.Sprintf(`{"name":%q,"sourceName":"GENERIC","eventKeyExpression":"'k'","authType":"API_KEY","auth":{"headerName":"X-Key","apiKey":"k"}}`, name)
}

// createWebhook creates a webhook with the given type of authentication, and returns its path.
func (b *testCluster) createWebhook(name, source, kind, proof string) string {
	b.tb.Helper()
	var made struct{ Name string }
	path := b.tenantPath("webhooks")
	b.read(http.MethodPost, path, fmt.Sprintf(`{"name":%q,"sourceName":%q,"eventKeyExpression":"'hook:'+input.type","authType":%q,"auth":{%s}}`, name, source, kind, proof), &made)
	return path + "/" + made.Name
}

// This test sends valid and invalid credentials of each type. A refused request must not create an event. A repeated
// message must not create a second one if the sender gave it an id.
func TestWebhookAuthentication(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		signs := `"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Signature","signingSecret":"s3cret"`
		key, long := []byte("s3cret"), "a secret as long as those of Svix"
		unix := func(shift time.Duration) string { return fmt.Sprint(time.Now().Add(shift).Unix()) }
		stripe := func(shift time.Duration, secret string) map[string]string {
			at := unix(shift)
			return map[string]string{"Stripe-Signature": "t=" + at + ",v1=" + hex.EncodeToString(signature(secret, at+"."+webhookBody))}
		}
		slack := func(shift time.Duration, secret string) map[string]string {
			at := unix(shift)
			return map[string]string{"X-Slack-Request-Timestamp": at, "X-Slack-Signature": "v0=" + hex.EncodeToString(signature(secret, "v0:"+at+":"+webhookBody))}
		}
		svix := func(shift time.Duration, secret string) map[string]string {
			at := unix(shift)
			return map[string]string{"Svix-Id": "m1", "Svix-Timestamp": at, "Svix-Signature": "v1," + base64.StdEncoding.EncodeToString(signature(secret, "m1."+at+"."+webhookBody))}
		}
		plain := map[string]string{"X-Signature": "sha256=" + hex.EncodeToString(signature(string(key), webhookBody))}
		const late, early = -time.Hour, time.Hour
		for _, c := range []struct {
			source, kind, proof string
			right               map[string]string
			again               int // number of events after the same valid request was sent twice
			wrong               map[string]map[string]string
			status              map[string]int // expected status for the wrong credentials with this name, if it is not 403
		}{
			{"GENERIC", "BASIC", `"username":"ada","password":"s3cret"`, map[string]string{"Authorization": "Basic YWRhOnMzY3JldA=="}, 2, map[string]map[string]string{
				"wrong": {"Authorization": "Basic YWRhOm90aGVy"}, "missing": {}, "malformed": {"Authorization": "Basic %"}, "a token": {"Authorization": "Bearer " + b.token},
			}, nil},
			{"GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"s3cret"`, map[string]string{"X-Key": "s3cret"}, 2, map[string]map[string]string{
				"wrong": {"X-Key": "s3cre"}, "missing": {}, "malformed": {"X-Key": "\xff"},
			}, nil},
			{"GENERIC", "HMAC", signs, plain, 2, map[string]map[string]string{
				"wrong": {"X-Signature": hex.EncodeToString(signature("other", webhookBody))}, "missing": {}, "malformed": {"X-Signature": "x"},
			}, nil},
			{"GITHUB", "HMAC", signs, map[string]string{"X-Signature": plain["X-Signature"], "X-GitHub-Delivery": "d1"}, 1, map[string]map[string]string{"wrong": {"X-Signature": "00"}, "missing": {}, "malformed": {"X-Signature": "x"}}, nil},
			{"LINEAR", "HMAC", signs, map[string]string{"X-Signature": plain["X-Signature"], "Linear-Delivery": "d1"}, 1, map[string]map[string]string{"wrong": {"X-Signature": "00"}, "missing": {}, "malformed": {"X-Signature": "x"}}, nil},
			{"STRIPE", "HMAC", signs, stripe(0, string(key)), 2, map[string]map[string]string{
				"wrong": stripe(0, "other"), "missing": {}, "malformed": {"Stripe-Signature": "x"}, "too old": stripe(late, string(key)), "too new": stripe(early, string(key)),
			}, map[string]int{"missing": 400, "malformed": 400, "too old": 400, "too new": 400}},
			{"SLACK", "HMAC", signs, slack(0, string(key)), 2, map[string]map[string]string{
				"wrong": slack(0, "other"), "missing": {}, "malformed": {"X-Slack-Request-Timestamp": "1", "X-Slack-Signature": "x"}, "too old": slack(late, string(key)), "too new": slack(early, string(key)),
			}, nil},
			{"SVIX", "HMAC", strings.Replace(signs, "s3cret", "whsec_"+base64.StdEncoding.EncodeToString([]byte(long)), 1), svix(0, long), 1, map[string]map[string]string{
				"wrong": svix(0, "other"), "missing": {}, "malformed": {"Svix-Id": "1", "Svix-Timestamp": unix(0), "Svix-Signature": "x"}, "too old": svix(late, string(key)), "too new": svix(early, string(key)),
			}, map[string]int{"missing": 400, "malformed": 400, "too old": 400, "too new": 400}},
		} {
			t.Log(c.source + " " + c.kind)
			name := c.source + "-" + c.kind
			path := b.createWebhook(name, c.source, c.kind, c.proof)
			events := func() int {
				n := 0
				for _, e := range b.cluster.View().Events(b.cluster.Tenant) {
					if e.Webhook == name {
						n++
					}
				}
				return n
			}
			for what, header := range c.wrong {
				want := http.StatusForbidden
				if status := c.status[what]; status != 0 {
					want = status
				}
				if w := b.callWebhook(path, webhookBody, header); w.Code != want || strings.Contains(w.Body.String(), "s3cret") || events() != 0 {
					t.Errorf("%s: got %d %s and %d events, want %d and no events", what, w.Code, w.Body, events(), want)
				}
			}
			for n := 1; n <= 2; n++ {
				if w := b.callWebhook(path, webhookBody, c.right); w.Code != http.StatusOK || !strings.Contains(w.Body.String(), `"message":"ok"`) || events() != min(n, c.again) {
					t.Errorf("valid request %d: got %d %s and %d events, want 200 and %d events", n, w.Code, w.Body, events(), min(n, c.again))
				}
			}
		}
		text := b.do(http.MethodGet, "/metrics", "").Body.String()
		for _, reason := range []string{"proof_wrong", "proof_missing", "proof_malformed", "too_old", "too_new"} {
			if strings.Contains(text, `limpet_webhook_refusals_total{reason="`+reason+`"} 0`) {
				t.Errorf("the metrics do not count the reason %s", reason)
			}
		}
	})
}

func TestWebhookStartsRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		flow := oneTaskWorkflow()
		flow.EventTriggers = []string{"hook:*"}
		b.node.Client(t).PutWorkflow(t, flow)
		path := b.createWebhook("a b", "GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"k"`)
		path = strings.ReplaceAll(path, " ", "%20")
		var made struct {
			Event struct {
				Metadata              struct{ ID string }
				Key                   string
				TriggeringWebhookName string
			}
		}
		w := b.callWebhook(path, webhookBody, map[string]string{"X-Key": "k"})
		if err := json.Unmarshal(w.Body.Bytes(), &made); err != nil {
			t.Fatal(err)
		}
		if made.Event.Key != "hook:paid" || made.Event.TriggeringWebhookName != "a b" || strings.Contains(w.Body.String(), "workflowRunId") {
			t.Errorf("the answer is %s, want the event hook:paid of the webhook, without its runs", w.Body)
		}
		var list struct {
			Rows []struct {
				Metadata              struct{ ID string }
				Payload               struct{ Type string }
				TriggeringWebhookName string
				TriggeredRuns         []struct{ WorkflowRunID string }
			}
		}
		b.get(b.tenantPath("events")+"?keys=hook:paid", &list)
		if len(list.Rows) != 1 || list.Rows[0].TriggeringWebhookName != "a b" || len(list.Rows[0].TriggeredRuns) != 1 || list.Rows[0].Payload.Type != "paid" || list.Rows[0].Metadata.ID != made.Event.Metadata.ID {
			t.Fatalf("the list has %+v, want the event of the webhook with one run", list)
		}
		var run struct {
			Run struct{ AdditionalMetadata map[string]any }
		}
		b.get("/api/v1/stable/workflow-runs/"+list.Rows[0].TriggeredRuns[0].WorkflowRunID, &run)
		if run.Run.AdditionalMetadata["hatchet__event_id"] != made.Event.Metadata.ID || run.Run.AdditionalMetadata["hatchet__event_key"] != "hook:paid" {
			t.Errorf("the run has the metadata %v, want the id and the key of the event", run.Run.AdditionalMetadata)
		}
	})
}

func TestWebhookErrorsRevealNothing(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		path := b.createWebhook("w", "GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"k"`)
		right := map[string]string{"X-Key": "k"}
		name, tenant := b.callWebhook(path+"x", webhookBody, right), b.callWebhook(strings.Replace(path, string(b.cluster.Tenant), "0190a5c2-7b1e-7c3a-9d4e-5f6a7b8c9d0e", 1), webhookBody, right)
		if name.Code != http.StatusNotFound || tenant.Code != name.Code || tenant.Body.String() != name.Body.String() {
			t.Errorf("an unknown name gets %d %s, but an unknown tenant %d %s", name.Code, name.Body, tenant.Code, tenant.Body)
		}
		if w := b.callWebhook(path, `{"type":"`+strings.Repeat("x", 13<<20)+`"}`, right); w.Code != http.StatusRequestEntityTooLarge {
			t.Errorf("a large body gets status %d, want 413", w.Code)
		}
		var codes [2][]int
		for range 200 {
			for i, path := range []string{path, path + "y"} {
				codes[i] = append(codes[i], b.callWebhook(path, "", nil).Code)
			}
		}
		for i := range codes {
			if !slices.Contains(codes[i], http.StatusTooManyRequests) {
				t.Errorf("200 requests at once get the statuses %v, want some with 429", codes[i])
			}
		}
	})
}

func TestManageWebhooks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		path := b.tenantPath("webhooks")
		const proof = `"authType":"HMAC","auth":{"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Hub-Signature-256","signingSecret":"s3cret"}`
		var made, changed struct {
			Metadata                     struct{ ID string }
			Name, SourceName, AuthType   string
			EventKeyExpression           string
			ScopeExpression              string
			StaticPayload                map[string]int
			ReturnEventAsResponsePayload bool
		}
		b.read(http.MethodPost, path, `{"name":"gh","sourceName":"GITHUB","eventKeyExpression":"'gh'","staticPayload":{"a":1},`+proof+`}`, &made)
		if made.Name != "gh" || made.SourceName != "GITHUB" || made.AuthType != "HMAC" || made.StaticPayload["a"] != 1 || !made.ReturnEventAsResponsePayload {
			t.Errorf("the created webhook is %+v, want all fields of the request", made)
		}
		b.read(http.MethodPatch, path+"/gh", `{"scopeExpression":"input.org","returnEventAsResponsePayload":false,"staticPayload":null}`, &changed)
		if changed.ScopeExpression != "input.org" || changed.EventKeyExpression != "'gh'" || changed.ReturnEventAsResponsePayload || changed.StaticPayload["a"] != 1 || changed.Metadata.ID != made.Metadata.ID {
			t.Errorf("the changed webhook is %+v, want the new expressions, and the other fields as before", changed)
		}
		if w := b.callWebhook(path+"/gh", `{"org":"o"}`, map[string]string{"X-Hub-Signature-256": hex.EncodeToString(signature("s3cret", `{"org":"o"}`))}); w.Code != http.StatusOK || w.Body.Len() > 0 {
			t.Errorf("a webhook without a response payload answers %d %s", w.Code, w.Body)
		}
		for body, want := range map[string]apiError{
			`{"name":"gh","sourceName":"GITHUB","eventKeyExpression":"'gh'",` + proof + `}`:                                                                                                         invalidValue("name", "gh").because(cause.WebhookTaken),
			`{"name":"x","sourceName":"GITLAB","eventKeyExpression":"'gh'",` + proof + `}`:                                                                                                          invalidValue("sourceName", "GITLAB"),
			`{"name":"x","sourceName":"GITHUB","eventKeyExpression":"input.",` + proof + `}`:                                                                                                        invalidValue("eventKeyExpression", "input."),
			`{"name":"x","sourceName":"GITHUB","eventKeyExpression":"'a'","scopeExpression":"1",` + proof + `}`:                                                                                     invalidValue("scopeExpression", "1"),
			`{"name":"x","sourceName":"GITHUB","eventKeyExpression":"'a'","authType":"API_KEY","auth":{"headerName":"a b","apiKey":"s3cret"}}`:                                                      invalidValue("auth.headerName", "a b"),
			`{"name":"x","sourceName":"GITHUB","eventKeyExpression":"'a'","authType":"BASIC","auth":{"username":"a"}}`:                                                                              invalidValue("auth.password", "0 bytes"),
			`{"name":"x","sourceName":"SVIX","eventKeyExpression":"'a'","authType":"HMAC","auth":{"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"","signingSecret":"s3cret-is-bad"}}`: invalidValue("auth.signingSecret", "13 bytes"),
			`{"name":"..","sourceName":"GITHUB","eventKeyExpression":"'a'",` + proof + `}`:                                                                                                          invalidValue("name", ".."),
		} {
			w := b.do(http.MethodPost, path, body)
			wantError(t, w, want)
			if strings.Contains(w.Body.String(), "s3cret") {
				t.Errorf("the answer has the secret: %s", w.Body)
			}
		}
		var list struct{ Rows []struct{ Name string } }
		b.get(path+"?sourceNames=GITHUB&webhookNames=gh", &list)
		if len(list.Rows) != 1 {
			t.Errorf("the list is %+v, want one webhook", list)
		}
		b.get(path+"?sourceNames=SLACK", &list)
		if len(list.Rows) != 0 {
			t.Errorf("the webhooks for Slack are %+v, want none", list)
		}
		b.read(http.MethodDelete, path+"/gh", "", &made)
		wantError(t, b.do(http.MethodGet, path+"/gh", ""), notFound("name").because(cause.WebhookUnknown))
		wantError(t, b.do(http.MethodPatch, path+"/gh", "{}"), notFound("name").because(cause.WebhookUnknown))
	})
}

func FuzzWebhook(f *testing.F) {
	f.Add(webhookBody, "k", "application/json")
	f.Add("type=a", "k", "application/x-www-form-urlencoded")
	f.Add("", "", "")
	f.Fuzz(func(t *testing.T, body, key, content string) {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			path := b.createWebhook("w", "GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"k"`)
			before := len(b.cluster.View().Events(b.cluster.Tenant))
			w := b.callWebhook(path, body, map[string]string{"X-Key": key, "Content-Type": content})
			if fault := findAnswerFault(w); fault != "" {
				t.Error(fault)
			}
			if after := len(b.cluster.View().Events(b.cluster.Tenant)); key != "k" && after != before {
				t.Errorf("a request without the key created an event: %d %s", w.Code, w.Body)
			}
		})
	})
}

// unreadBody is a body that must not be read.
type unreadBody struct{ t *testing.T }

func (u unreadBody) Read([]byte) (int, error) {
	u.t.Error("the body was read before the caller showed any credentials")
	return 0, io.EOF
}

// In an earlier build, strangers without the secret could fill a node's memory with large bodies.
func TestUnauthenticatedWebhookBodyIsNotRead(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		signs := `"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Signature","signingSecret":"s3cret"`
		for name, path := range map[string]string{
			"no password": b.createWebhook("a", "GENERIC", "BASIC", `"username":"u","password":"p"`), "no key": b.createWebhook("b", "GENERIC", "API_KEY", `"headerName":"X-Key","apiKey":"k"`),
			"no signature": b.createWebhook("c", "GITHUB", "HMAC", signs), "no time": b.createWebhook("d", "STRIPE", "HMAC", signs),
		} {
			b.token = ""
			r := httptest.NewRequestWithContext(t.Context(), http.MethodPost, path, unreadBody{t})
			if w := b.serve(r); w.Code != http.StatusForbidden && w.Code != http.StatusBadRequest {
				t.Errorf("%s: %d %s", name, w.Code, w.Body)
			}
		}
	})
}

func TestWebhookCanBeCreatedAgainWithAnotherSecret(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		keys := []string{"first", "second", "third"}
		for round, current := range keys {
			path := b.createWebhook("w", "GITHUB", "API_KEY", `"headerName":"X-Key","apiKey":"`+current+`"`)
			b.cluster.ReloadSnapshot(t)
			for _, key := range keys {
				for _, delivery := range []string{"d1", "d2", "d1"} {
					if w := b.callWebhook(path, webhookBody, map[string]string{"X-Key": key, "X-GitHub-Delivery": delivery}); (w.Code == http.StatusOK) != (key == current) {
						t.Errorf("the webhook has the key %s, and the key %s gets %d %s", current, key, w.Code, w.Body)
					}
				}
			}
			if n := len(b.cluster.View().Events(b.cluster.Tenant)); n != 2*(round+1) {
				t.Errorf("got %d events, want two for each of %d webhooks", n, round+1)
			}
			b.read(http.MethodDelete, path, "", new(row))
			wantError(t, b.callWebhook(path, webhookBody, map[string]string{"X-Key": current}), withStatus(http.StatusNotFound))
		}
	})
}

// A request that creates no event must not keep the sender's next attempt from creating one.
func TestWebhookAcceptsADeliveryAfterItsFailures(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, outside := newTestCluster(t), ""
		b.handler = rest.New(rest.Config{Backend: b.node, Verifier: b.node.Verifier, Metrics: b.node.Metrics, Budget: b.budget, Outside: func() string { return outside }})
		path := b.createWebhook("w", "GITHUB", "API_KEY", `"headerName":"X-Key","apiKey":"k"`)
		for round := 1; round <= 2; round++ {
			header := map[string]string{"X-Key": "k", "X-GitHub-Delivery": fmt.Sprint("d", round)}
			wantError(t, b.callWebhook(path, `{"kind":"paid"}`, header), withStatus(http.StatusBadRequest))
			outside = "removed"
			wantError(t, b.callWebhook(path, webhookBody, header), withStatus(http.StatusServiceUnavailable))
			outside = ""
			if w := b.callWebhook(path, webhookBody, header); w.Code != http.StatusOK || len(b.cluster.View().Events(b.cluster.Tenant)) != round {
				t.Errorf("delivery %d: got %d %s and %d events", round, w.Code, w.Body, len(b.cluster.View().Events(b.cluster.Tenant)))
			}
			for _, reason := range []string{"no_event", "not_taken"} {
				if n := transporttest.MetricValue(t, b.node.Metrics, `limpet_webhook_refusals_total{reason="`+reason+`"}`); int(n) != round {
					t.Errorf("got %v refusals with the reason %s, want %d", n, reason, round)
				}
			}
		}
	})
}
