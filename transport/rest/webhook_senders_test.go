package rest_test

import (
	"encoding/hex"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Senders differ in the type and the size of the body, in the answers that they count as a success, and in the header
// with a message's ID.
func TestWebhookSenders(t *testing.T) {
	testkit.SkipSlow(t) // slow, because the bodies have megabytes
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		const jsonType, form = "application/json", "application/x-www-form-urlencoded"
		large := func(size int) string { return `{"type":"paid","pad":"` + strings.Repeat("%", size) + `"}` }
		for _, c := range []struct {
			sender, source string
			kind, body     string
			delivery       string // header with the ID of the message
			quiet          bool
			status         int
			events         int // number of events after the message was sent twice
		}{
			{"GitHub with JSON", "GITHUB", jsonType, webhookBody, "X-GitHub-Delivery", false, http.StatusOK, 1},
			{"GitHub with its default type", "GITHUB", form, "payload=" + url.QueryEscape(webhookBody), "X-GitHub-Delivery", false, http.StatusOK, 1},
			{"GitHub with a large push", "GITHUB", jsonType, large(3 << 20), "X-GitHub-Delivery", false, http.StatusOK, 1},
			{"GitHub with a large push as a form", "GITHUB", form, "payload=" + url.QueryEscape(large(3<<20)), "X-GitHub-Delivery", false, http.StatusOK, 1},
			{"GitHub with more than an event can have", "GITHUB", jsonType, large(5 << 20), "X-GitHub-Delivery", false, http.StatusRequestEntityTooLarge, 0},
			{"GitHub with more than a node reads", "GITHUB", jsonType, large(13 << 20), "X-GitHub-Delivery", false, http.StatusRequestEntityTooLarge, 0},
			{"Linear, which repeats after 204", "LINEAR", jsonType, webhookBody, "Linear-Delivery", true, http.StatusOK, 1},
			{"GitLab", "GENERIC", jsonType, webhookBody, "Idempotency-Key", false, http.StatusOK, 1},
			{"a program without IDs", "GENERIC", jsonType, webhookBody, "X-Other", false, http.StatusOK, 2},
		} {
			t.Log(c.sender)
			name := strings.ReplaceAll(strings.ReplaceAll(c.sender, " ", "-"), ",", "")
			path := b.createWebhook(name, c.source, "HMAC", `"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Signature","signingSecret":"s3cret"`)
			if c.quiet {
				b.read(http.MethodPatch, path, `{"returnEventAsResponsePayload":false}`, &struct{}{})
			}
			header := map[string]string{"Content-Type": c.kind, "X-Signature": hex.EncodeToString(signature("s3cret", c.body)), c.delivery: "d1"}
			var answers []string
			for range 2 {
				w := b.callWebhook(path, c.body, header)
				if w.Code != c.status || c.quiet && w.Body.Len() > 0 {
					t.Errorf("the answer is %d %.200s, want %d", w.Code, w.Body, c.status)
				}
				_, id, _ := strings.Cut(w.Body.String(), `"id":"`)
				answers = append(answers, fmt.Sprintf("%.36s", id))
			}
			if same := answers[0] == answers[1]; same != (c.events < 2) {
				t.Errorf("the answers contain the events %q", answers)
			}
			n := 0
			for _, e := range b.cluster.View().Events(b.cluster.Tenant) {
				if e.Webhook == name {
					n++
				}
			}
			if n != c.events {
				t.Errorf("there are %d events, want %d", n, c.events)
			}
		}
	})
}
