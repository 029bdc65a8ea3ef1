package dashboard_test

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/dashboard"
)

// securityHeaders are the headers of every answer, with a part of their values.
var securityHeaders = map[string]string{
	"Content-Security-Policy": "frame-ancestors 'none'", "Referrer-Policy": "no-referrer", "Cross-Origin-Opener-Policy": "same-origin", "X-Content-Type-Options": "nosniff",
}

func wantHeaders(t *testing.T, what string, got http.Header, want map[string]string) {
	t.Helper()
	for name, part := range want {
		if !strings.Contains(got.Get(name), part) {
			t.Errorf("%s: the header %s is %q, want it to contain %q", what, name, got.Get(name), part)
		}
	}
}

func TestEveryRouteSendsSecurityHeaders(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for _, route := range b.dashboards[0].Routes() {
			method, path, _ := strings.Cut(route.Pattern, " ")
			wantHeaders(t, route.Pattern, b.do(0, b.request(method, path, "", nil)).Header(), securityHeaders)
		}
	})
}

// Neither browsers nor proxies may keep old files after an upgrade, or hold back the events of a stream.
func TestHeadersForCachesAndProxies(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		file := b.do(0, b.request(http.MethodGet, "/ui/app.js", "", nil))
		wantHeaders(t, "a file", file.Header(), map[string]string{"Cache-Control": "no-cache", "Vary": "Accept-Encoding", "Content-Type": "javascript"})
		r := b.request(http.MethodGet, "/ui/", "", nil)
		r.Header.Set("If-None-Match", file.Header().Get("ETag"))
		if w := b.do(0, r); w.Code != http.StatusOK || !strings.HasPrefix(file.Body.String(), "let a;") {
			t.Errorf("got the status %d with the ETag of another file, and the file %.20q without Accept-Encoding", w.Code, file.Body)
		}
		wantHeaders(t, "an error", b.do(0, b.request(http.MethodGet, "/ui/session", "", nil)).Header(), map[string]string{"Content-Type": "application/json"})

		b.dashboards[0].Stop() // the stream ends after its first event
		stream := b.do(0, b.request(http.MethodGet, "/ui/watch", "", b.session(auth.RoleRead))).Header()
		wantHeaders(t, "a stream", stream, securityHeaders)
		wantHeaders(t, "a stream", stream, map[string]string{"Content-Type": "text/event-stream", "Cache-Control": "no-store", "X-Accel-Buffering": "no"})
	})
}

func TestErrorHasThePartsOfItsRefusal(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		w := b.do(0, b.request(http.MethodPost, "/ui/call/ListSchedules", `{"kind":"daily"}`, b.session(auth.RoleRead)))
		got := b.wantJSON(w, http.StatusBadRequest)
		if got["code"] != "InvalidArgument" || got["reason"] != "INVALID" || got["field"] != "kind" || got["got"] != "daily" || got["want"] == nil || got["hint"] == nil {
			t.Errorf("got the error %v", got)
		}
		if after := w.Header().Get("Retry-After"); after != "" {
			t.Errorf("got Retry-After %s for a request that can never succeed", after)
		}
	})
}

func TestNodeWithoutDashboardAnswersNotFound(t *testing.T) {
	for _, route := range (*dashboard.Dashboard)(nil).Routes() {
		method, path, _ := strings.Cut(route.Pattern, " ")
		w := httptest.NewRecorder()
		if route.Handler(w, httptest.NewRequestWithContext(t.Context(), method, path, http.NoBody)); w.Code != http.StatusNotFound {
			t.Errorf("%s: got the status %d, want 404", route.Pattern, w.Code)
		}
	}
}
