package rest_test

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/internal/host/logs"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/rest"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRefusalDoesNotWaitForAnAnnouncedBody(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b, hooks := newBrowserCluster(t), newTestCluster(t)
		const tooLarge = http.StatusRequestEntityTooLarge
		ticket := b.ticket(`"max_argument_bytes":4`)
		for name, c := range map[string]struct {
			port    http.Handler
			request *http.Request
			length  int64
			want    int
		}{
			"a ticket":            {b.port, b.pageRequest(ticket, http.MethodPost, ownCall, ""), 5, tooLarge},
			"a ticket, and 1 GiB": {b.port, b.pageRequest(ticket, http.MethodPost, ownCall, ""), 1 << 30, tooLarge},
			"another key":         {b.port, b.pageRequest(ticket, http.MethodPost, "/api/v1/call/chat/b/say", ""), 5, http.StatusForbidden},
			"a token":             {b.handler, b.request(http.MethodPost, ownCall, ""), 5 << 20, tooLarge},
			"a webhook":           {hooks.handler, b.request(http.MethodPost, hooks.createSignedWebhook(), "", "X-Signature: "+strings.Repeat("0", 64)), 1 << 30, tooLarge},
		} {
			body, sender := io.Pipe()
			giveUp := time.AfterFunc(time.Second, func() { sender.CloseWithError(errors.New(name + ": no answer")) })
			c.request.Body, c.request.ContentLength = body, c.length
			res, err := transporttest.ServeHTTP(t, c.port).Do(c.request)
			giveUp.Stop()
			b.must(res, err)
			if text, err := io.ReadAll(res.Body); res.StatusCode != c.want || err != nil {
				t.Errorf("%s: got %d %s and the error %v, want %d", name, res.StatusCode, text, err, c.want)
			}
			b.must(nil, sender.Close())
			b.must(nil, res.Body.Close())
		}
		time.Sleep(time.Second) // net/http closes these connections with a delay
	})
}

// Otherwise, a client that sends before it reads would only see a broken connection.
func TestBodyThatIsALittleTooLargeIsReadToItsEnd(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, body := newRoomCluster(t), bytes.NewReader(make([]byte, 5<<20))
		r := b.request(http.MethodPost, ownCall, "")
		r.Body, r.ContentLength = io.NopCloser(body), body.Size()
		if w := b.serve(r); w.Code != http.StatusRequestEntityTooLarge || body.Len() > 0 {
			t.Errorf("got status %d with %d unread bytes", w.Code, body.Len())
		}
	})
}

func TestLogHasNoTicketOrTokenOfAMistakenURL(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBrowserCluster(t)
		cfg, tail := b.config(0, 0), logs.NewTail(b.log)
		cfg.Logger = hclog.New(&hclog.LoggerOptions{Level: hclog.Trace, Output: tail})
		port := rest.New(cfg)
		for _, secret := range []string{b.ticket(""), b.node.Token(t, auth.RoleAdmin)} {
			for _, path := range []string{"/", "/api/v1/watch/nothing/a&ticket=", "/api/v1/calls/", "/api/v1/state/chat/a%3Fticket=", "/api/v1/state/chat?"} {
				port.ServeHTTP(httptest.NewRecorder(), b.request(http.MethodGet, path+secret, ""))
			}
			logged := b.log.String() + string(tail.Lines())
			for part := range strings.SplitSeq(secret, ".") {
				if strings.Contains(logged, part[:16]) || !strings.Contains(logged, "/api/v1/calls/HIDDEN-TOKEN") {
					t.Fatalf("got the log %s, want the paths without %s", logged, part)
				}
			}
		}
	})
}
