package rest_test

import (
	"cmp"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/rest"
)

// These tests end at the gateway. `make suite NAME=pages` tests the whole way, with a real browser.

const (
	// forwarded is the status of each request that reaches the gateway.
	forwarded = http.StatusTeapot
	ownPort   = "/api/v1/port/Chat/a/web"
	onlyWeb   = `"methods":[],"watch":false,"ports":["web"]`
)

// portsCluster has a port for browsers whose gateway records the latest request.
type portsCluster struct {
	*browserCluster
	to    port.Request
	query string
}

func newPortsCluster(t *testing.T, moreOrigins ...string) *portsCluster {
	t.Helper()
	b := &portsCluster{browserCluster: newBrowserCluster(t)}
	for _, origin := range moreOrigins {
		b.must(nil, b.origins.Add(origin))
	}
	b.port = rest.NewBrowserWithGateway(b.config(1, 0), b.origins, func(w http.ResponseWriter, r *http.Request, to port.Request) {
		b.to, b.query = to, r.URL.RawQuery
		w.WriteHeader(forwarded)
	})
	return b
}

// createURL returns the origin and the ticket of a URL for ada and the port web of chat/a. The JSON members in changes replace these values.
func (b *portsCluster) createURL(changes string) (origin, ticket string) {
	b.t.Helper()
	var out struct{ URL string }
	b.read(http.MethodPost, "/api/v1/urls", urlBody(changes), &out)
	origin, ticket, _ = strings.Cut(out.URL, "/?limpet-ticket=")
	return origin, ticket
}

func urlBody(changes string) string {
	return `{"class":"Chat","key":"a","port":"web","user":"ada",` + cmp.Or(changes, `"ttl":""`) + "}"
}

// visit sends a request for a whole URL to the port for browsers.
func (b *portsCluster) visit(method, address string, headers ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequestWithContext(b.t.Context(), method, address, http.NoBody)
	for _, h := range headers {
		name, value, _ := strings.Cut(h, ": ")
		r.Header.Add(name, value)
	}
	w := httptest.NewRecorder()
	b.port.ServeHTTP(w, r)
	return w
}

func cookieOf(ticket string) string { return "Cookie: __Host-limpet=" + ticket }

func TestTicketReachesOnlyItsPorts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		ticket := b.ticket(onlyWeb)
		w := b.ask(ticket, "PROPFIND", ownPort+"//x/../a%2Fb;c?ticket=own&q=%zz", "")
		if to := b.to; w.Code != forwarded || to.Key != state.NewKeyID(b.cluster.Tenant, "chat", "a") || to.Port != "web" || to.User != "ada" ||
			to.Prefix != ownPort || to.Path != "//x/../a%2Fb;c" || b.query != "ticket=own&q=%zz" || !to.IsPublic || to.IsPage {
			t.Errorf("got %d %s, the destination %+v and the query %q", w.Code, w.Body, to, b.query)
		}
		if h := w.Header(); h.Get("Access-Control-Allow-Origin") != pageOrigin || h.Get("Connection")+h.Get("Cache-Control") != "" {
			t.Errorf("got the headers %v", h)
		}
		if w = b.ask("", http.MethodGet, ownPort+"?a=1&ticket="+ticket+"&b", ""); w.Code != forwarded || b.query != "a=1&b" {
			t.Errorf("with the ticket in the URL: got %d and the query %q", w.Code, b.query)
		}
		for range 200 { // far more than the ticket's rate allows for calls
			wantHTTPStatus(t, "one of many files", b.ask(ticket, http.MethodGet, ownPort+"/file", ""), forwarded)
		}

		for path, want := range map[string]int{
			"/api/v1/port/chat/b/web": 403, "/api/v1/port/chats/a/web": 403, "/api/v1/port/chat/a/Web": 403, "/api/v1/port/chat/a/api/../web": 403,
			"/api/v1/port/chat/a": 400, ownPort + "?ticket=" + ticket: 400,
		} {
			w := b.ask(ticket, http.MethodGet, path, "")
			if wantHTTPStatus(t, path, w, want); w.Header().Get(port.ErrorHeader) == "" || w.Header().Get("Connection") != "close" {
				t.Errorf("%s: got the headers %v", path, w.Header())
			}
		}
		_, ofURL := b.createURL("")
		wantHTTPStatus(t, "ticket without ports", b.ask(b.ticket(""), http.MethodGet, ownPort, ""), 403)
		wantHTTPStatus(t, "ticket of a URL", b.ask(ofURL, http.MethodGet, ownPort, ""), 403)
		wantHTTPStatus(t, "ticket of a URL, for a call", b.ask(ofURL, http.MethodPost, ownCall, ""), 403)
		wantHTTPStatus(t, "ticket for ports, for a call", b.ask(ticket, http.MethodPost, ownCall, ""), 403)
		wantHTTPStatus(t, "other origin", b.ask(ticket, http.MethodGet, ownPort, "", "Origin: https://other.example"), 403)
		wantHTTPStatus(t, "preflight", b.ask("", http.MethodOptions, ownPort, "", "Access-Control-Request-Method: PUT"), http.StatusNoContent)
		wantHTTPStatus(t, "the server's own OPTIONS", b.ask(ticket, http.MethodOptions, ownPort, ""), forwarded)
		for name, invalid := range b.invalidTickets(ticket) {
			wantHTTPStatus(t, name, b.ask(invalid, http.MethodGet, ownPort, ""), 401)
		}
	})
}

func TestTicketOfURLMovesIntoACookie(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		origin, ticket := b.createURL(`"ttl":"10m"`)
		const wanted, crossSite = "//other.example/a%2Fb?x=%22&y", "Sec-Fetch-Site: cross-site"
		w := b.visit(http.MethodGet, origin+wanted+"&limpet-ticket="+ticket, crossSite, "Sec-Fetch-Dest: document")
		cookies := w.Result().Cookies()
		if w.Code != http.StatusSeeOther || len(cookies) != 2 || cookies[0].Value != ticket || cookies[0].MaxAge/60 != 10 {
			t.Fatalf("got %d with the headers %v", w.Code, w.Header())
		}
		for _, c := range cookies {
			if !strings.HasPrefix(c.Name, "__Host-limpet") || !c.Secure || !c.HttpOnly || !c.Partitioned || c.Path != "/" || c.Domain != "" {
				t.Errorf("got the cookie %v", c)
			}
		}

		entry, oneTime := origin+w.Header().Get("Location"), "Cookie: "+cookies[1].Name+"="+cookies[1].Value
		wantHTTPStatus(t, "entry without its cookie", b.visit(http.MethodGet, entry, crossSite, cookieOf(ticket)), 401)
		wantHTTPStatus(t, "entry to another path", b.visit(http.MethodGet, entry+"z", crossSite, oneTime), 401)
		w = b.visit(http.MethodGet, entry, crossSite, oneTime)
		if h := w.Header(); !strings.Contains(w.Body.String(), `href="`+origin+strings.ReplaceAll(wanted, "&", "&amp;")+`"`) ||
			!strings.Contains(h.Get("Set-Cookie"), "Max-Age=0") || h.Get("Referrer-Policy") != "no-referrer" || strings.Contains(entry, ticket) {
			t.Errorf("%s: got %s with the headers %v", entry, w.Body, h)
		}

		w = b.visit(http.MethodGet, origin+wanted, "Sec-Fetch-Site: same-origin", cookieOf(ticket))
		if to := b.to; w.Code != forwarded || to.Key != state.NewKeyID(b.cluster.Tenant, "chat", "a") || to.Port != "web" || to.User != "ada" ||
			to.Path+"?"+b.query != wanted || to.Prefix != "" || to.OwnOrigin != origin || !to.IsPage || !to.IsPublic {
			t.Fatalf("got %d %s and the destination %+v", w.Code, w.Body, to)
		}
		if got := w.Header().Get("Content-Security-Policy"); got != "frame-ancestors 'self' "+pageOrigin {
			t.Errorf("got the policy %q", got)
		}
		answer := http.Header{"Nel": {"{}"}, "No-Vary-Search": {"params"}, "Alt-Svc": {"clear"}, "Etag": {"1"}}
		if b.to.EditAnswer(answer); len(answer) != 1 {
			t.Errorf("the server can send the headers %v", answer)
		}

		if got := b.visit(http.MethodGet, origin+wanted+"&limpet-ticket="+ticket).Header().Get("Location"); got != origin+wanted {
			t.Errorf("a program is sent to %q", got)
		}
	})
}

func TestCookieWorksOnlyForItsOwnPage(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		origin, ticket := b.createURL("")
		other, otherTicket := b.createURL(`"key":"b"`)
		for headers, want := range map[string]int{
			"Accept: */*": forwarded, "Sec-Fetch-Site: none": forwarded, "Origin: " + origin: forwarded, "Sec-Fetch-Site: same-origin|Origin: null": forwarded,
			"Sec-Fetch-Site: none|Sec-Fetch-Mode: navigate": http.StatusSeeOther,
			"Sec-Fetch-Site: same-site":                     403, "Sec-Fetch-Site: cross-site": 403, "Origin: " + other: 403, "Origin: " + pageOrigin: 403, "Origin: null": 403,
			"Origin: " + origin + "|Origin: " + other: 403, "Sec-Fetch-Site: same-origin|Origin: " + other: 403, "Service-Worker: script": 403,
		} {
			wantHTTPStatus(t, headers, b.visit(http.MethodGet, origin+"/", append(strings.Split(headers, "|"), cookieOf(ticket))...), want)
		}

		_, otherPort := b.createURL(`"port":"api"`)
		for name, wrong := range map[string]string{"other key": otherTicket, "other port": otherPort, "no URL": b.ticket(onlyWeb)} {
			wantHTTPStatus(t, name, b.visit(http.MethodGet, origin+"/", cookieOf(wrong)), 403)
			w := b.visit(http.MethodGet, origin+"/?limpet-ticket="+wrong)
			if h := w.Header(); w.Code != http.StatusForbidden || h.Get("Set-Cookie") != "" || !strings.Contains(strings.Join(h["Content-Security-Policy"], ","), "sandbox") {
				t.Errorf("%s, in the URL: got %d with the headers %v", name, w.Code, h)
			}
		}
		wantHTTPStatus(t, "ticket in the URL of a POST", b.visit(http.MethodPost, origin+"/?limpet-ticket="+ticket, cookieOf(ticket)), 400)
		wantHTTPStatus(t, "reserved path", b.visit(http.MethodGet, origin+"/.limpet/x", cookieOf(ticket)), 404)
		for name, invalid := range b.invalidTickets(ticket) {
			wantHTTPStatus(t, name, b.visit(http.MethodGet, origin+"/", cookieOf(invalid)), 401)
			wantHTTPStatus(t, name+", in the URL", b.visit(http.MethodGet, origin+"/?limpet-ticket="+url.QueryEscape(invalid)), 401)
		}
	})
}

func TestPageOfAPortCannotUseTheAPI(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t, "*")
		origin, ticket := b.createURL("")
		forAll := b.ticket(`"ports":["web"]`)
		for _, path := range []string{ownCall, ownPort} {
			wantHTTPStatus(t, path+" at the page's host", b.visit(http.MethodPost, origin+path, "Authorization: Bearer "+forAll), 401)
			wantHTTPStatus(t, path+" is the server's", b.visit(http.MethodPost, origin+path, cookieOf(ticket)), forwarded)
			for _, from := range []string{origin, "https://any.ports.test", "null"} {
				wantHTTPStatus(t, path+" from "+from, b.ask(forAll, http.MethodPost, path, "", "Origin: "+from), 403)
			}
		}
		wantHTTPStatus(t, "HTTP port", b.post(ownCall, "", "Origin: "+origin), 403)
		misrouted := b.request(http.MethodGet, "/ui/", "")
		misrouted.Host = strings.TrimPrefix(origin, "http://")
		wantHTTPStatus(t, "the page's host at the HTTP port", b.serve(misrouted), http.StatusMisdirectedRequest)
		b.worker.WantNothing(t)
	})
}

func TestConnectionToAPortEndsWithItsTicket(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		b.token = b.node.Token(t, auth.RoleClient)
		origin, ticket := b.createURL("")
		b.visit(http.MethodGet, origin+"/", cookieOf(ticket))
		checkPage := b.to.CheckCaller
		b.ask(b.ticket(onlyWeb+`,"ttl":"2s"`), http.MethodGet, ownPort, "")
		checkShort := b.to.CheckCaller
		b.must(nil, cmp.Or(checkPage(), checkShort()))
		b.cluster.Idle(3 * time.Second)
		if checkShort() == nil || checkPage() != nil {
			t.Errorf("after the first expiry: got %v and %v", checkShort(), checkPage())
		}
		if b.revoke(b.token); checkPage() == nil {
			t.Error("the connection outlives the revocation of the token")
		}
	})
}

func TestDeletionOfAKeyEndsItsOlderTicketsAndURLs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		old, other := b.ticket(""), b.ticket(`"key":"b"`)
		origin, oldURL := b.createURL("")
		b.startCall(old, ownCall)
		b.commit(b.nextTask(), &limpetv1.Commit{Destroy: true})
		wantHTTPStatus(t, "after destroy", b.visit(http.MethodGet, origin+"/", cookieOf(oldURL)), forwarded)
		checkConnection, watcher := b.to.CheckCaller, b.follow(old, watchPath)

		b.deleteKey()
		wantHTTPStatus(t, "an older ticket", b.ask(old, http.MethodPost, ownCall, ""), http.StatusUnauthorized)
		wantHTTPStatus(t, "an older URL", b.visit(http.MethodGet, origin+"/", cookieOf(oldURL)), http.StatusUnauthorized)
		if checkConnection() == nil {
			t.Error("a connection outlives the deletion")
		}
		_, newURL := b.createURL("")
		wantHTTPStatus(t, "a later URL", b.visit(http.MethodGet, origin+"/", cookieOf(newURL)), forwarded)
		b.publish(`"of the next owner"`)
		watcher.want("start", "closed")
		b.startCall(b.ticket(""), ownCall)
		b.startCall(other, "/api/v1/call/Chat/b/Say?wait=0s")
	})
}

func TestCreateURLChecksItsRequestAndEndsWithItsToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newPortsCluster(t)
		for changes, field := range map[string]string{
			`"class":""`: "class", `"class":"a/b"`: "class", `"key":""`: "key", `"user":""`: "user", `"port":""`: "port", `"port":"a\n"`: "port",
			`"ttl":"999ms"`: "ttl", `"ttl":"169h"`: "ttl", `"ports":["web"]`: "body",
			`"key":"` + strings.Repeat("<", 250) + `","user":"` + strings.Repeat("<", 250) + `"`: "ticket",
		} {
			wantError(t, b.do(http.MethodPost, "/api/v1/urls", urlBody(changes)), invalid(field))
		}
		wantError(t, newTestCluster(t).do(http.MethodPost, "/api/v1/urls", urlBody("")), conflict("setting").naming("port-domain"))

		token := b.node.Token(t, auth.RoleClient) // it lasts an hour
		parent, _ := auth.UnverifiedClaims(token)
		member := limpetv1.NewMemberClient(b.node.ClientWith(t, token).Conn)
		res, err := member.CreateUrl(t.Context(), &limpetv1.CreateUrlRequest{Space: "chat", Key: "a", Port: "web", User: "bob"})
		if origin, _ := b.createURL(""); res.GetExpiresUnixMs() != parent.Expires.UnixMilli() || !strings.HasPrefix(res.GetUrl(), origin+"/?") ||
			!strings.HasSuffix(origin, ".ports.test:8889") {
			t.Errorf("got %v and %v, want a URL at %s that ends at %v", res, err, origin, parent.Expires)
		}
	})
}
