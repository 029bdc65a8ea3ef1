package rest_test

import (
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// streamWebhook sends a signed request whose length is unknown. The node reserves a megabyte for it, of 64 for all
// requests whose signature it has not checked yet.
func (b *testCluster) streamWebhook(path string, body io.Reader) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(b.tb.Context(), http.MethodPost, path, io.NopCloser(body))
	r.Header.Set("X-Signature", hex.EncodeToString(signature("s3cret", webhookBody)))
	return b.serve(r)
}

func (b *testCluster) createSignedWebhook() string {
	return b.createWebhook("h", "GENERIC", "HMAC", `"algorithm":"SHA256","encoding":"HEX","signatureHeaderName":"X-Signature","signingSecret":"s3cret"`)
}

// Whatever happens to a request, it must give back all memory that it has reserved. So afterwards, exactly 64 requests
// can send their bodies at the same time.
func TestWebhookGivesBackItsMemory(t *testing.T) {
	for name, c := range map[string]struct {
		body   func() io.Reader
		status int
	}{
		"accepted":        {func() io.Reader { return strings.NewReader(webhookBody) }, http.StatusOK},
		"wrong signature": {func() io.Reader { return strings.NewReader(`{"type":"other"}`) }, http.StatusForbidden},
		"several steps":   {func() io.Reader { return strings.NewReader(strings.Repeat(" ", 1<<20+9)) }, http.StatusForbidden},
		"too large":       {func() io.Reader { return strings.NewReader(strings.Repeat(" ", 13<<20)) }, http.StatusRequestEntityTooLarge},
		"disconnected":    {func() io.Reader { return iotest.ErrReader(io.ErrUnexpectedEOF) }, http.StatusBadRequest},
		"too slow":        {func() io.Reader { return iotest.ErrReader(os.ErrDeadlineExceeded) }, http.StatusServiceUnavailable},
	} {
		t.Run(name, func(t *testing.T) {
			const refill = 2 * time.Second // of the webhook's rate limit
			testkit.Within(t, 2*refill, func(t *testing.T) {
				b := newTestCluster(t)
				path := b.createSignedWebhook()
				for range 2 {
					if w := b.streamWebhook(path, c.body()); w.Code != c.status {
						t.Fatalf("got %d %s, want %d", w.Code, w.Body, c.status)
					}
					b.wantRoomFor64Bodies(t, path)
					time.Sleep(refill)
				}
			})
		})
	}
}

func (b *testCluster) wantRoomFor64Bodies(t *testing.T, path string) {
	t.Helper()
	var bodies []*io.PipeWriter
	var calls []*transporttest.Pending[int]
	for range 64 {
		r, w := io.Pipe()
		t.Cleanup(func() { _ = w.Close() })
		call := transporttest.Start(func() (int, error) {
			return b.streamWebhook(path, io.MultiReader(strings.NewReader(webhookBody), r)).Code, nil
		})
		call.WantWaiting(t)
		bodies, calls = append(bodies, w), append(calls, call)
	}
	wantError(t, b.streamWebhook(path, strings.NewReader(webhookBody)), withStatus(http.StatusServiceUnavailable))
	for i, call := range calls {
		_ = bodies[i].Close()
		if status, _ := call.Now(t); status != http.StatusOK {
			t.Fatalf("request %d: got %d, want 200", i, status)
		}
	}
}
