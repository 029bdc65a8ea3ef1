package dashboard_test

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/fstest"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/scheduler/explain"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// nodeThatCannotLeave is an operator whose node can't leave its cluster.
type nodeThatCannotLeave struct{}

// Leave implements [admin.Leaver].
func (nodeThatCannotLeave) Leave(context.Context) error {
	return errors.New("the bed cannot be left")
}

// testCluster is a test cluster with the dashboards of its nodes.
type testCluster struct {
	t          *testing.T
	cluster    *transporttest.Cluster
	handlers   []http.Handler
	dashboards []*dashboard.Dashboard
	streams    sync.WaitGroup // streams of open pages
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	return newTestClusterWith(t, func(*dashboard.Config) {})
}

func newTestClusterWith(t *testing.T, change func(*dashboard.Config)) *testCluster {
	t.Helper()
	b := &testCluster{t: t, cluster: transporttest.New(t, transporttest.Config{
		Nodes: 2,
		Services: func(n *transporttest.Node, to grpc.ServiceRegistrar) {
			limpetv1.RegisterAdminServer(to, admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: time.Now, Leaver: nodeThatCannotLeave{}, Explainer: explain.Explainer{}}))
		},
	})}
	for _, n := range b.cluster.Nodes {
		n.WaitReady(t)
		cfg := dashboard.Config{
			Node: n, Calls: n.Server(), Verifier: n.Verifier, Now: b.cluster.Wall, Version: "v1", Cluster: &call.Cluster{Backend: n},
			Files: fstest.MapFS{"index.html": {Data: []byte("<!doctype html>")}, "app.js": {Data: []byte(strings.Repeat("let a;", 100))}},
		}
		change(&cfg)
		ui := dashboard.New(cfg)
		t.Cleanup(ui.Stop)
		mux := http.NewServeMux()
		for _, r := range ui.Routes() {
			mux.HandleFunc(r.Pattern, r.Handler)
		}
		b.handlers, b.dashboards = append(b.handlers, mux), append(b.dashboards, ui)
	}
	return b
}

// request returns a request with the same headers as one from the page.
func (b *testCluster) request(method, path, body string, session *http.Cookie) *http.Request {
	r := httptest.NewRequestWithContext(b.t.Context(), method, path, strings.NewReader(body))
	r.RemoteAddr = "127.0.0.1:4000"
	r.Header.Set("Sec-Fetch-Site", "same-origin")
	if method == http.MethodPost {
		r.Header.Set("X-Limpet-UI", "1")
		r.Header.Set("Origin", "http://"+r.Host)
	}
	if session != nil {
		r.AddCookie(session)
	}
	return r
}

func (b *testCluster) do(node int, r *http.Request) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	b.handlers[node].ServeHTTP(w, r)
	return w
}

// login logs in with a token, and returns the session cookie.
func (b *testCluster) login(token string) *http.Cookie {
	b.t.Helper()
	w := b.do(0, b.request(http.MethodPost, "/ui/login", `{"token":"`+token+`"}`, nil))
	if w.Code != http.StatusOK || len(w.Result().Cookies()) != 1 {
		b.t.Fatalf("login: got %d %s, want 200 and one cookie", w.Code, w.Body)
	}
	return w.Result().Cookies()[0]
}

func (b *testCluster) session(role auth.Role) *http.Cookie {
	b.t.Helper()
	return b.login(b.cluster.Nodes[0].Token(b.t, role))
}

// wantJSON decodes a JSON response, and checks its status.
func (b *testCluster) wantJSON(w *httptest.ResponseRecorder, status int) map[string]any {
	b.t.Helper()
	out := map[string]any{}
	if err := json.Unmarshal(w.Body.Bytes(), &out); err != nil || w.Code != status {
		b.t.Fatalf("got response %d %s, want status %d: %v", w.Code, w.Body, status, err)
	}
	return out
}

// eventStream is an open stream of events.
type eventStream struct {
	t       *testing.T
	body    io.ReadCloser
	scanner *bufio.Scanner
}

// openEventStream opens a stream of events for the queries in q. It uses an HTTP server, because the test reads the
// events while the handler is still writing.
func (b *testCluster) openEventStream(node int, session *http.Cookie, q string) *eventStream {
	b.t.Helper()
	ctx, cancel := context.WithTimeout(b.t.Context(), transporttest.Timeout)
	b.t.Cleanup(cancel)
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://limpet.test/ui/watch?q="+q, http.NoBody)
	if err != nil {
		b.t.Fatal(err)
	}
	r.AddCookie(session)
	res, err := transporttest.ServeHTTP(b.t, b.handlers[node]).Do(r)
	if err != nil || res.StatusCode != http.StatusOK {
		b.t.Fatal(res, err)
	}
	b.t.Cleanup(func() { _ = res.Body.Close() })
	return &eventStream{b.t, res.Body, bufio.NewScanner(res.Body)}
}

// next returns the data of the next event with this name, or "" if the stream has ended.
func (e *eventStream) next(name string) string {
	e.t.Helper()
	for e.scanner.Scan() {
		if e.scanner.Text() == "event: "+name && e.scanner.Scan() {
			return strings.TrimPrefix(e.scanner.Text(), "data: ")
		}
	}
	return ""
}
