package dashboard_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"maps"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestSessionIsValidOnAllNodesUntilTokenIsRevoked(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		token := b.cluster.Nodes[0].Token(t, auth.RoleOperate)
		s := b.login(token)
		if !s.HttpOnly || s.SameSite != http.SameSiteStrictMode || s.Path != "/ui/" || s.Value == token {
			t.Errorf("got cookie %v", s)
		}
		for node := range b.handlers {
			got := b.wantJSON(b.do(node, b.request(http.MethodGet, "/ui/session", "", s)), http.StatusOK)
			if got["role"] != "operate" || got["tenantName"] != "default" || got["node"] != string(b.cluster.Nodes[node].Name()) {
				t.Errorf("node %d: got session %v", node, got)
			}
		}
		admin := limpetv1.NewAdminClient(b.cluster.Nodes[0].Dial(t, b.cluster.Nodes[0].Token(t, auth.RoleAdmin)))
		if _, err := admin.RevokeToken(transporttest.Context(t), &limpetv1.RevokeTokenRequest{Token: token}); err != nil {
			t.Fatal(err)
		}
		for node := range b.handlers {
			b.wantJSON(b.do(node, b.request(http.MethodGet, "/ui/session", "", s)), http.StatusUnauthorized)
			b.wantJSON(b.do(node, b.request(http.MethodPost, "/ui/call/ListRuns", "{}", s)), http.StatusUnauthorized)
		}
	})
}

// Sessions are signed with the same key as tokens, but must not be accepted as tokens.
func TestSessionIsNotAcceptedAsToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := b.session(auth.RoleAdmin)
		for range 2 { // the second time, the verifier uses its cache
			if _, err := b.cluster.Nodes[0].Verifier.VerifySession(s.Value); err != nil {
				t.Fatal(err)
			}
			for _, text := range []string{s.Value, auth.SessionIssuer + " " + s.Value} {
				if c, err := b.cluster.Nodes[0].Verifier.Verify(text); err == nil {
					t.Errorf("the session was accepted as token %v", c)
				}
			}
		}
		s.Value = b.cluster.Nodes[0].Token(t, auth.RoleAdmin)
		b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", s)), http.StatusUnauthorized)
	})
}

func TestSessionIsRenewedUntilTokenExpires(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		token, err := auth.Issue(b.cluster.View(), nil, auth.Grant{Tenant: b.cluster.Tenant, Role: auth.RoleRead, Issued: b.cluster.Wall(), TTL: 24 * time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		s, hours := b.login(token), 0
		for ; hours < 40; hours++ {
			w := b.do(1, b.request(http.MethodGet, "/ui/session", "", s))
			if w.Code != http.StatusOK {
				break
			}
			if anew := w.Result().Cookies(); len(anew) == 1 {
				s = anew[0]
			}
			b.cluster.Advance(time.Hour)
		}
		if hours != 24 {
			t.Errorf("the session was valid for %d hours, want 24, like its token", hours)
		}
	})
}

func TestLoginLinkWorksOnceOnSameMachine(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		link := func() string {
			r := b.request(http.MethodPost, "/ui/link", "", nil)
			r.Header.Set("Authorization", "Bearer "+b.cluster.Nodes[0].Token(t, auth.RoleAdmin))
			path, _ := b.wantJSON(b.do(0, r), http.StatusOK)["path"].(string)
			return path
		}
		follow := func(path, from string) bool {
			r := b.request(http.MethodGet, path, "", nil)
			r.RemoteAddr = from
			w := b.do(0, r)
			if w.Code != http.StatusSeeOther || !strings.HasPrefix(w.Header().Get("Location"), "/ui/") {
				t.Errorf("login link: got %d %v, want a redirect to the dashboard", w.Code, w.Header())
			}
			_, session := b.loginResult(w)
			return session != nil
		}
		const here = "127.0.0.1:5"
		path := link()
		if follow(path, "192.0.2.1:5") {
			t.Error("the link works on another machine")
		}
		if !follow(path, here) || follow(path, here) {
			t.Error("the link doesn't work exactly once")
		}
		path = link()
		b.cluster.Advance(10 * time.Minute)
		if follow(path, here) || follow("/ui/login?code=", here) || follow("/ui/login", here) {
			t.Error("a link works after 10 minutes, or without a code")
		}
	})
}

// A session expires after 12 hours. Workers may use the same token, and their streams must stay open as long as the
// token is valid.
func TestExpiredSessionKeepsStreamsOfToken(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestCluster(t)
		n := b.cluster.Nodes[0]
		token, err := auth.Issue(b.cluster.View(), nil, auth.Grant{Tenant: b.cluster.Tenant, Role: auth.RoleSDK, Issued: b.cluster.Wall(), TTL: 24 * time.Hour})
		if err != nil {
			t.Fatal(err)
		}
		begin := func(c *auth.Claims, err error) context.Context {
			if err != nil {
				t.Fatal(err)
			}
			within, end := n.Server().TokenContext(t.Context(), c)
			t.Cleanup(end)
			return within
		}
		session := begin(n.Verifier.VerifySession(b.login(token).Value))
		worker := begin(n.Verifier.Verify(token))
		b.cluster.Advance(13 * time.Hour)
		<-session.Done()
		synctest.Wait()
		if worker.Err() != nil {
			t.Errorf("the stream of the worker has ended: %v", context.Cause(worker))
		}
	})
}

func TestFailedLoginsAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		try := func(from, token string) int {
			r := b.request(http.MethodPost, "/ui/login", `{"token":"`+token+`"}`, nil)
			r.RemoteAddr = from
			w := b.do(0, r)
			if w.Code == http.StatusTooManyRequests && w.Header().Get("Retry-After") != "60" {
				t.Errorf("got Retry-After %q, want 60", w.Header().Get("Retry-After"))
			}
			return w.Code
		}
		const one, other = "192.0.2.1:1", "192.0.2.2:1"
		good := b.cluster.Nodes[0].Token(t, auth.RoleRead)
		for range 10 {
			if got := try(one, "wrong"); got != http.StatusUnauthorized {
				t.Fatalf("wrong token: got status %d, want 401", got)
			}
		}
		if got := []int{try(one, "wrong"), try(other, "wrong")}; got[0] != http.StatusTooManyRequests || got[1] != http.StatusUnauthorized {
			t.Errorf("wrong tokens after 10 failed logins: got statuses %v, want 429 from this address and 401 from another", got)
		}
		if got := try(one, good); got != http.StatusOK { // a valid token works even after many failed logins, because an attacker may have the same address as other users
			t.Errorf("valid token: got status %d, want 200", got)
		}
		b.cluster.Advance(time.Minute)
		if got := try(one, "wrong"); got != http.StatusUnauthorized {
			t.Errorf("wrong token after a minute: got status %d, want 401", got)
		}
	})
}

// Over plain HTTP, browsers don't send Sec-Fetch-Site. Then only a comparison of the hosts shows whether the page is
// from this node, and many proxies replace one of the hosts.
func TestProxyReplacesHostHeader(t *testing.T) {
	for _, c := range []struct {
		name, url, origin, host string
		want                    string // the origin that the error suggests; empty if the request is accepted
	}{
		{"the proxy keeps the host", "", "https://limpet.example.org", "limpet.example.org", ""},
		{"the proxy sets its own host", "", "https://limpet.example.org", "10.0.0.1:8888", "https://limpet.example.org"},
		{"server-url names the proxy", "https://Limpet.example.org/", "https://limpet.example.org", "10.0.0.1:8888", ""},
		{"server-url names another host", "https://limpet.example.org", "https://evil.example", "10.0.0.1:8888", "https://evil.example"},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				b := newTestClusterWith(t, func(cfg *dashboard.Config) { cfg.URL = c.url })
				r := b.request(http.MethodPost, "/ui/login", `{"token":"`+b.cluster.Nodes[0].Token(t, auth.RoleRead)+`"}`, nil)
				r.Header.Del("Sec-Fetch-Site")
				r.Header.Set("Origin", c.origin)
				r.Host = c.host
				if c.want == "" {
					b.wantJSON(b.do(0, r), http.StatusOK)
					return
				}
				message := fmt.Sprint(b.wantJSON(b.do(0, r), http.StatusForbidden)["message"])
				for _, name := range []string{"server-url", c.host, c.want} {
					if !strings.Contains(message, name) {
						t.Errorf("got the error %q, want one that names %s", message, name)
					}
				}
			})
		})
	}
}

func TestRequestsFromOtherSitesAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		s := b.session(auth.RoleAdmin)
		for name, change := range map[string]func(*http.Request){
			"another site":          func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "cross-site") },
			"another port":          func(r *http.Request) { r.Header.Set("Sec-Fetch-Site", "same-site") },
			"an old browser":        func(r *http.Request) { r.Header.Del("Sec-Fetch-Site"); r.Header.Set("Origin", "http://evil.example") },
			"a form without script": func(r *http.Request) { r.Header.Del("X-Limpet-UI") },
		} {
			for _, path := range []string{"/ui/call/ListRuns", "/ui/logout", "/ui/login"} {
				r := b.request(http.MethodPost, path, "{}", s)
				change(r)
				if w := b.do(0, r); w.Code != http.StatusForbidden || len(w.Result().Cookies()) > 0 {
					t.Errorf("%s: %s: got %d %s, want 403 and no cookie", name, path, w.Code, w.Body)
				}
			}
		}
		r := b.request(http.MethodGet, "/ui/watch", "", s)
		r.Header.Set("Sec-Fetch-Site", "same-site")
		b.wantJSON(b.do(0, r), http.StatusForbidden)
	})
}

// A node stores 64 links, and allows 10 failed logins. Used links and successful logins must count for neither limit.
func TestManyLoginsInARow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		newLink := func(session *http.Cookie) string {
			path, _ := b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/link", "", session)), http.StatusOK)["path"].(string)
			return path
		}
		wantRole := func(link string, role auth.Role) {
			t.Helper()
			_, session := b.loginResult(b.do(0, b.request(http.MethodGet, link, "", nil)))
			if got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", session)), http.StatusOK); got["role"] != string(role) {
				t.Fatalf("got the session %v, want the role %s", got, role)
			}
		}

		oldest := newLink(b.session(auth.RoleOperate))
		for i := range 65 {
			role := []auth.Role{auth.RoleRead, auth.RoleAdmin}[i%2]
			session := b.session(role)
			wantRole(newLink(session), role)
			w := b.do(0, b.request(http.MethodPost, "/ui/logout", "", session))
			if cookies := w.Result().Cookies(); w.Code != http.StatusOK || len(cookies) != 1 || cookies[0].Name != session.Name || cookies[0].Value != "" {
				t.Fatalf("logout: got %d and the cookies %v, want an empty session cookie", w.Code, cookies)
			}
		}
		wantRole(oldest, auth.RoleOperate)
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/login", `{"token":"wrong"}`, nil)), http.StatusUnauthorized)
	})
}

func TestLinkOfRevokedTokenOpensNoSession(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		token := b.cluster.Nodes[0].Token(t, auth.RoleAdmin)
		link, _ := b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/link", "", b.login(token))), http.StatusOK)["path"].(string)
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/call/RevokeToken", `{"token":"`+token+`"}`, b.session(auth.RoleAdmin))), http.StatusOK)
		if _, session := b.loginResult(b.do(0, b.request(http.MethodGet, link, "", nil))); session != nil {
			t.Errorf("got the session %v, want none", session)
		}
	})
}

func TestFailedLoginsAreLimitedInEachMinute(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for minute := range 3 {
			for i := range 12 { // one attempt each second
				w := b.do(0, b.request(http.MethodPost, "/ui/login", `{"token":"wrong"}`, nil))
				status, retryAfter := http.StatusUnauthorized, ""
				if i >= 10 {
					status, retryAfter = http.StatusTooManyRequests, strconv.Itoa(60-i)
				}
				if w.Code != status || w.Header().Get("Retry-After") != retryAfter {
					t.Fatalf("minute %d, attempt %d: got %d with Retry-After %q, want %d with %q", minute, i, w.Code, w.Header().Get("Retry-After"), status, retryAfter)
				}
				b.cluster.Advance(time.Second)
			}
			b.cluster.Advance(48 * time.Second)
		}
	})
}

// The page chooses its menus and the kinds of login from these fields.
func TestSessionDescribesTheCallerAndTheNode(t *testing.T) {
	for _, isDev := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestClusterWith(t, func(c *dashboard.Config) {
				if isDev {
					c.Lab = &fakeLab{}
				} else {
					c.OIDC = &dashboard.OIDC{}
				}
			})
			if got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", nil)), http.StatusUnauthorized); got["dev"] != isDev || got["oidc"] != !isDev || got["refused"] != nil {
				t.Errorf("without a session: got %v", got)
			}
			for name, tenant := range map[string]state.TenantID{"default": b.cluster.Tenant, "shop": b.cluster.AddTenant(t, "shop")} {
				token := b.cluster.Nodes[0].TokenOf(t, tenant, auth.RoleRead)
				claims, err := b.cluster.Nodes[0].Verifier.Verify(token)
				if err != nil {
					t.Fatal(err)
				}
				want := map[string]any{
					"role": "read", "name": claims.TokenID, "tenant": string(tenant), "tenantName": name, "operates": name == "default",
					"node": "n2", "cluster": b.cluster.View().ClusterID(), "dev": isDev, "oidc": !isDev, "version": "v1", "onlyClasses": false,
				}
				pasted := `{"token":" ` + token + `\n"}`
				if got := b.wantJSON(b.do(1, b.request(http.MethodPost, "/ui/login", pasted, nil)), http.StatusOK); !maps.Equal(got, want) {
					t.Errorf("got the session %v, want %v", got, want)
				}
			}
		})
	}
}

func TestCookiesAreSecureOnlyWithTLS(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterWith(t, newProvider(t).configure)
		for _, connection := range []*tls.ConnectionState{nil, {}} {
			for _, r := range []*http.Request{
				b.request(http.MethodPost, "/ui/login", `{"token":"`+b.cluster.Nodes[0].Token(t, auth.RoleRead)+`"}`, nil),
				b.request(http.MethodGet, "/ui/oidc/login", "", nil),
				b.request(http.MethodGet, "/ui/login?code=wrong", "", nil),
			} {
				r.TLS = connection
				if c := b.do(0, r).Result().Cookies(); len(c) != 1 || c[0].Secure != (connection != nil) || !c[0].HttpOnly {
					t.Errorf("%s with TLS %t: got the cookies %v", r.URL, connection != nil, c)
				}
			}
		}
	})
}

func TestMalformedLoginsAndRemoteLinksAreRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for range 11 { // these requests contain no token, so they don't count as failed logins
			if got := b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/login", "hush", nil)), http.StatusBadRequest); got["field"] != "body" || strings.Contains(fmt.Sprint(got), "hush") {
				t.Fatalf("got %v, want a refusal of the body that doesn't repeat it", got)
			}
		}
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/login", strings.Repeat(" ", 16<<10+1), nil)), http.StatusRequestEntityTooLarge)
		r := b.request(http.MethodPost, "/ui/link", "", b.session(auth.RoleAdmin))
		r.RemoteAddr = "192.0.2.1:5"
		b.wantJSON(b.do(0, r), http.StatusForbidden)
		b.wantJSON(b.do(0, b.request(http.MethodPost, "/ui/link", "", nil)), http.StatusUnauthorized)
	})
}
