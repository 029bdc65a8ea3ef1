package dashboard_test

import (
	"context"
	"io"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

// streamRecorder records what the node sends to the stream of an open dashboard page.
type streamRecorder struct {
	mu       sync.Mutex
	status   int
	text     strings.Builder
	isBroken bool // all further writes fail
}

func (*streamRecorder) Header() http.Header              { return http.Header{} }
func (*streamRecorder) Flush()                           {}
func (*streamRecorder) SetReadDeadline(time.Time) error  { return nil }
func (*streamRecorder) SetWriteDeadline(time.Time) error { return nil }

func (p *streamRecorder) WriteHeader(code int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.status = code
}

func (p *streamRecorder) Write(b []byte) (int, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.isBroken {
		return 0, io.ErrClosedPipe
	}
	return p.text.Write(b)
}

func (p *streamRecorder) read() (code int, text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.status, p.text.String()
}

// openPage opens a page, and returns when its stream has begun or was refused. It sends the page to ended when the
// stream is over.
func (b *testCluster) openPage(session *http.Cookie, ended chan<- *streamRecorder) *streamRecorder {
	b.t.Helper()
	return b.openPageWith(b.t.Context(), session, "", ended)
}

// openPageWith is like openPage, for a page with the calls in q. The page closes when ctx ends.
func (b *testCluster) openPageWith(ctx context.Context, session *http.Cookie, q string, ended chan<- *streamRecorder) *streamRecorder {
	b.t.Helper()
	p := &streamRecorder{}
	//nolint:contextcheck // ctx replaces the context of the test.
	r := b.request(http.MethodGet, "/ui/watch?q="+url.QueryEscape(q), "", session).WithContext(ctx)
	b.streams.Go(func() {
		b.handlers[0].ServeHTTP(p, r)
		ended <- p
	})
	synctest.Wait()
	if _, text := p.read(); text == "" {
		b.t.Fatal("the stream neither begins nor is refused")
	}
	return p
}

// In an earlier build, an admin of another tenant could open eight streams with each of eight tokens. Then nobody else
// could open the dashboard of that node, and the operator's page said that the node didn't respond.
func TestTenantCantUseAllStreams(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const all = 64
		b := newTestCluster(t)
		node := b.cluster.Nodes[0]
		sessions := func(tenant state.TenantID, role auth.Role, n int) (out []*http.Cookie) {
			for range n {
				out = append(out, b.login(node.TokenOf(t, tenant, role)))
			}
			return out
		}
		greedy, modest := b.cluster.AddTenant(t, "greedy"), b.cluster.AddTenant(t, "modest")
		ended := make(chan *streamRecorder, 2*all)
		for _, s := range sessions(greedy, auth.RoleAdmin, 8) {
			for range all / 8 {
				if code, text := b.openPage(s, ended).read(); code != 0 {
					t.Fatalf("a page was refused below the limit: %d %s", code, text)
				}
			}
		}
		const full = `"reason":"EXHAUSTED","field":"stream"`
		others := map[string]*http.Cookie{
			"an operator":                      sessions(b.cluster.Tenant, auth.RoleAdmin, 1)[0],
			"a reader of the first tenant":     sessions(b.cluster.Tenant, auth.RoleRead, 1)[0],
			"an admin of a third tenant":       sessions(modest, auth.RoleAdmin, 1)[0],
			"a reader of that tenant":          sessions(modest, auth.RoleRead, 1)[0],
			"another token of the same tenant": sessions(greedy, auth.RoleRead, 1)[0],
		}
		for who, s := range others {
			if code, text := b.openPage(s, ended).read(); code != 0 || !strings.HasPrefix(text, "event: node") {
				t.Errorf("%s: got no stream while another tenant has %d: status %d, %s", who, all, code, text)
			}
			select {
			case p := <-ended:
				if _, text := p.read(); !strings.Contains(text, "event: crowded") || !strings.Contains(text, full) {
					t.Errorf("the stream that was ended to make room sent %s, want the event crowded", text)
				}
			default:
				t.Fatal("no stream was ended to make room")
			}
		}
		greediest := sessions(greedy, auth.RoleAdmin, 1)[0]
		for range all / 8 {
			b.openPage(greediest, ended)
		}
		if code, text := b.openPage(greediest, ended).read(); code != http.StatusTooManyRequests || !strings.Contains(text, full) {
			t.Errorf("token with the most streams: got status %d, %s; want 429", code, text)
		}
		b.dashboards[0].Stop()
		b.streams.Wait()
	})
}

// A node updates 64 pages at a time. However a stream ends, it must give back its place, and end in time.
func TestEndedStreamsGiveBackTheirPlaces(t *testing.T) {
	const all = 64
	type page struct {
		*streamRecorder

		token string
		close func()
	}
	for name, c := range map[string]struct {
		end   func(*testCluster, page)
		after time.Duration
	}{
		"the page is closed": {func(_ *testCluster, p page) { p.close() }, 0},
		"the connection breaks": {func(_ *testCluster, p page) {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.isBroken = true
		}, time.Second},
		"the token is revoked": {func(b *testCluster, p page) {
			b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/RevokeToken", `{"token":"`+p.token+`"}`, b.session(auth.RoleAdmin))), http.StatusOK)
		}, time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				ended := make(chan *streamRecorder, 2*all)
				for i := range all + 1 {
					ctx, cancel := context.WithCancel(t.Context())
					token := b.cluster.Nodes[0].Token(t, auth.RoleRead)
					p := b.openPageWith(ctx, b.login(token), `[{"id":"a","call":"ListRuns"}]`, ended)
					if code, text := p.read(); code != 0 || !strings.Contains(text, "event: data") {
						t.Fatalf("page %d: got %d %s, want data at once", i, code, text)
					}
					c.end(b, page{p, token, cancel})
					testkit.TakesBetween(t, 0, c.after, func() { <-ended })
					cancel()
				}

				session := b.session(auth.RoleRead)
				for range 2 { // refused pages must not keep a place either
					ctx, cancel := context.WithCancel(t.Context())
					for i := range all + 2 {
						if code, text := b.openPageWith(ctx, session, "", ended).read(); (code == http.StatusTooManyRequests) != (i >= all) {
							t.Fatalf("with %d open pages: got %d %s", min(i, all), code, text)
						}
					}
					cancel()
					for range all + 2 {
						testkit.Takes(t, 0, func() { <-ended })
					}
				}
			})
		})
	}
}
