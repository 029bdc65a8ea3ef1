package rest_test

import (
	"bytes"
	"encoding/json"
	"mime/multipart"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func (b *testCluster) payloadsPath() string {
	return "/api/v1/stable/tenants/" + string(b.cluster.Tenant) + "/streams/payloads"
}

// uploadRequest returns a request with a form. The arguments are the names and the contents of its fields.
func (b *testCluster) uploadRequest(fields ...string) *http.Request {
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	for i := 0; i < len(fields); i += 2 {
		w, _ := form.CreateFormFile(fields[i], "file")
		_, _ = w.Write([]byte(fields[i+1]))
	}
	_ = form.Close()
	r := httptest.NewRequest(http.MethodPost, b.payloadsPath(), &body)
	r.Header.Set("Content-Type", form.FormDataContentType())
	r.Header.Set("Authorization", "Bearer "+b.token)
	return r
}

func (b *testCluster) upload(t *testing.T, r *http.Request) string {
	t.Helper()
	var got struct{ Ref string }
	w := b.serve(r)
	if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Ref == "" {
		t.Fatalf("the answer to an upload is %d %s", w.Code, w.Body)
	}
	return got.Ref
}

func TestUploadedPayloadsReachReaders(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		payload := strings.Repeat("\xff\x00<p>\r\n", 2<<20) // larger than the bodies of all other requests
		ref, streams := b.upload(t, b.uploadRequest("payload", payload)), b.node.Client(t).Streams
		if _, err := streams.Publish(transporttest.Context(t), &compatv1.PublishStreamMessageRequest{Topic: "chat", PayloadRef: ref}); err != nil {
			t.Fatal(err)
		}
		stream, err := streams.Subscribe(transporttest.Context(t), &compatv1.SubscribeStreamRequest{Topic: "chat"})
		if err != nil {
			t.Fatal(err)
		}
		if e := transporttest.NewInbox(stream.Recv).Next(t).GetEntries()[0]; e.GetPayloadRef() != ref || len(e.GetPayload()) > 0 {
			t.Errorf("the reader got %v, want only the reference %s", e, ref)
		}
		w := b.do(http.MethodGet, b.payloadsPath()+"?ref="+ref, "")
		if w.Body.String() != payload || w.Header().Get("Content-Type") != "application/octet-stream" {
			t.Errorf("got %d of %d bytes with the status %d and the headers %v", w.Body.Len(), len(payload), w.Code, w.Header())
		}
	})
}

func TestRepeatedUploadIsStoredOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, payload := newTestCluster(t), strings.Repeat("x", 1<<20+1)
		send := func() (string, int) {
			r := b.uploadRequest("payload", payload)
			r.Header.Set(limpetv1.HeaderRequestID, "once")
			return b.upload(t, r), b.cluster.View().TopicBytes()
		}
		ref, used := send()
		if again, usedAgain := send(); again != ref || usedAgain != used {
			t.Errorf("got %s with %d bytes, and then %s with %d", ref, used, again, usedAgain)
		}
	})
}

func TestBadUploadsAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		wantError(t, b.do(http.MethodPost, b.payloadsPath(), "{}"), invalid("Content-Type"))
		wantError(t, b.serve(b.uploadRequest()), invalid("body"))
		wantError(t, b.serve(b.uploadRequest("file", "a")), invalidValue("body", "file"))
		wantError(t, b.serve(b.uploadRequest("payload", "")), invalid("payload"))
		huge := b.uploadRequest("payload", "a")
		huge.ContentLength = 2 * fsm.MaxUploadBytes
		wantError(t, b.serve(huge), withStatus(http.StatusRequestEntityTooLarge))
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
			TenantId: string(b.cluster.Tenant), Limits: &limpetv1.TenantLimits{TopicBytes: new(int64(1 << 20))},
		}}})
		wantError(t, b.serve(b.uploadRequest("payload", strings.Repeat("x", 2<<20))), withStatus(http.StatusTooManyRequests).because(cause.TenantTopicBytes))
		if used := b.cluster.View().TopicBytes(); used > 0 {
			t.Errorf("refused uploads use %d bytes", used)
		}
		wantError(t, b.serve(b.uploadRequest("payload", "a", "payload", "b")), invalidValue("body", "payload"))
		wantError(t, b.do(http.MethodGet, b.payloadsPath(), ""), invalid("ref"))
		wantError(t, b.do(http.MethodGet, b.payloadsPath()+"?ref="+string(b.cluster.Tenant), ""), notFound("ref"))
	})
}
