package dashboard_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/dashboard"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const providerURL = "http://provider.test"

// fakeProvider is a fake identity provider with a single user. It accepts the code "good" together with the right PKCE
// verifier.
type fakeProvider struct {
	client *http.Client

	key           *ecdsa.PrivateKey
	now           func() time.Time
	groups        any
	codeChallenge string
	nonce         string // nonce for the ID token
	userInfo      map[string]any
	isDown        bool
}

func newProvider(t *testing.T) *fakeProvider {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	p := &fakeProvider{key: key}
	mux := http.NewServeMux()
	p.client = transporttest.ServeHTTP(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if p.isDown {
			http.Error(w, "down", http.StatusBadGateway)
			return
		}
		mux.ServeHTTP(w, r)
	}))
	tell := func(w http.ResponseWriter, v any) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(v)
	}
	mux.HandleFunc("GET /.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		about := map[string]any{
			"issuer": providerURL, "authorization_endpoint": providerURL + "/auth", "token_endpoint": providerURL + "/token", "jwks_uri": providerURL + "/keys",
			"id_token_signing_alg_values_supported": []string{"ES256"},
		}
		if p.userInfo != nil {
			about["userinfo_endpoint"] = providerURL + "/userinfo"
		}
		tell(w, about)
	})
	mux.HandleFunc("GET /userinfo", func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer x" || p.userInfo["fails"] != nil {
			http.Error(w, "no", http.StatusInternalServerError)
			return
		}
		tell(w, p.userInfo)
	})
	mux.HandleFunc("GET /keys", func(w http.ResponseWriter, _ *http.Request) {
		point, err := key.PublicKey.Bytes()
		if err != nil {
			t.Error(err)
			return
		}
		half := func(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }
		tell(w, map[string]any{"keys": []any{map[string]string{"kty": "EC", "crv": "P-256", "alg": "ES256", "use": "sig", "kid": "1", "x": half(point[1:33]), "y": half(point[33:])}}})
	})
	mux.HandleFunc("POST /token", func(w http.ResponseWriter, r *http.Request) {
		sum := sha256.Sum256([]byte(r.FormValue("code_verifier")))
		if r.FormValue("code") != "good" || base64.RawURLEncoding.EncodeToString(sum[:]) != p.codeChallenge {
			http.Error(w, `{"error":"invalid_grant"}`, http.StatusBadRequest)
			return
		}
		claims := jwt.MapClaims{
			"iss": providerURL, "aud": "limpet", "sub": "42", "exp": p.now().Add(time.Hour).Unix(), "iat": p.now().Unix(), "nonce": p.nonce,
			"email": "ada@example.com",
		}
		if p.groups != nil {
			claims["realm"] = map[string]any{"groups": p.groups}
		}
		token := jwt.NewWithClaims(jwt.SigningMethodES256, claims)
		token.Header["kid"] = "1"
		text, err := token.SignedString(key)
		if err != nil {
			t.Error(err)
		}
		tell(w, map[string]any{"access_token": "x", "token_type": "Bearer", "id_token": text})
	})
	return p
}

// configure lets a dashboard use the provider.
func (p *fakeProvider) configure(c *dashboard.Config) {
	p.now = c.Now
	c.OIDC = &dashboard.OIDC{
		Issuer: providerURL, ClientID: "limpet", Groups: "realm.groups", BaseURL: "http://example.com", Client: p.client,
		Roles: map[string]auth.Role{"dev": auth.RoleRead, "ops": auth.RoleOperate},
	}
}

// loginByProvider makes the requests of a browser that logs in. change can modify the parameters with which the
// provider redirects the browser to the dashboard. loginByProvider returns the path of the last redirect with the
// reason for a refusal, and the session cookie if there is one.
func (b *testCluster) loginByProvider(p *fakeProvider, change func(back url.Values)) (ends string, session *http.Cookie) {
	b.t.Helper()
	w := b.do(0, b.request(http.MethodGet, "/ui/oidc/login", "", nil))
	to, err := url.Parse(w.Header().Get("Location"))
	if err != nil || w.Code != http.StatusSeeOther || !strings.HasPrefix(to.String(), providerURL+"/auth?") || to.Query().Get("code_challenge_method") != "S256" {
		b.t.Fatalf("got redirect to %v, error %v; want one to the provider", to, err)
	}
	p.codeChallenge, p.nonce = to.Query().Get("code_challenge"), to.Query().Get("nonce")
	back := url.Values{"code": {"good"}, "state": {to.Query().Get("state")}}
	change(back)
	r := b.request(http.MethodGet, "/ui/oidc/callback?"+back.Encode(), "", nil)
	r.Header.Set("Sec-Fetch-Site", "cross-site")
	for _, c := range w.Result().Cookies() {
		r.AddCookie(c)
	}
	w = b.do(1, r) // another node completes the login
	return b.loginResult(w)
}

// loginResult reads the last answer of a login. It returns the path that the browser is sent to, followed by the reason
// if the login was refused, and the session cookie, which is nil without a session.
func (b *testCluster) loginResult(w *httptest.ResponseRecorder) (ends string, session *http.Cookie) {
	b.t.Helper()
	ends = w.Header().Get("Location")
	for _, c := range w.Result().Cookies() {
		switch {
		case strings.HasSuffix(c.Name, "-refused"):
			why := b.do(0, b.request(http.MethodGet, "/ui/session", "", c))
			ends = fmt.Sprint(ends, ": ", b.wantJSON(why, http.StatusUnauthorized)["refused"])
			if again := why.Result().Cookies(); len(again) != 1 || again[0].MaxAge >= 0 {
				b.t.Errorf("the cookie with the reason was not deleted: %v", again)
			}
		case !strings.HasSuffix(c.Name, "-login"):
			session = c
		}
	}
	return ends, session
}

func TestLoginByIdentityProvider(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		p := newProvider(t)
		b := newTestClusterWith(t, p.configure)
		for range 11 { // a page of another site can redirect browsers to this path, so these requests must not count as failed logins
			b.do(1, b.request(http.MethodGet, "/ui/oidc/callback", "", nil))
		}
		p.groups = []string{"staff", "ops", "dev"}
		ends, session := b.loginByProvider(p, func(url.Values) {})
		if ends != "/ui/" || session == nil {
			t.Fatalf("got redirect to %s and session %v, want /ui/ and a session", ends, session)
		}
		got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", session)), http.StatusOK)
		if got["role"] != "operate" || got["name"] != "login of ada@example.com" || got["oidc"] != true {
			t.Errorf("got session %v", got)
		}
		tokens := b.cluster.View().Tokens(b.cluster.Tenant)
		if len(tokens) != 1 || tokens[0].Creator != "person ada@example.com" {
			t.Errorf("got token records %+v", tokens)
		}
		for name, c := range map[string]struct {
			change func(url.Values)
			groups any
			want   string
		}{
			"no group":          {func(url.Values) {}, []string{"staff"}, "oidc-roles"},
			"another code":      {func(v url.Values) { v.Set("code", "bad") }, "ops", "invalid_grant"},
			"another login":     {func(v url.Values) { v.Set("state", "x") }, "ops", dashboard.ErrNoMatchingLogin.Error()},
			"another nonce":     {func(url.Values) { p.nonce = "x" }, "ops", dashboard.ErrForeignIDToken.Error()},
			"another challenge": {func(url.Values) { p.codeChallenge = "x" }, "ops", "invalid_grant"},
			"refused there":     {func(v url.Values) { v.Set("error", "access_denied") }, "ops", "access_denied"},
		} {
			p.groups = c.groups
			ends, session := b.loginByProvider(p, c.change)
			if session != nil || !strings.HasPrefix(ends, "/ui/#/login: ") || !strings.Contains(ends, c.want) {
				t.Errorf("%s: got redirect to %s and session %v, want a refusal", name, ends, session)
			}
		}
	})
}

// Some providers, such as Authelia, send the groups only in the response of UserInfo.
func TestGroupsCanComeFromUserInfo(t *testing.T) {
	for name, c := range map[string]struct {
		token    any // groups in the ID token
		userInfo map[string]any
		want     string // role, or the reason for a refusal
	}{
		"only there":           {nil, map[string]any{"sub": "42", "realm": map[string]any{"groups": []string{"ops"}}}, "operate"},
		"in the token too":     {[]string{"dev"}, map[string]any{"sub": "42", "realm": map[string]any{"groups": []string{"ops"}}}, "read"},
		"of another user":      {nil, map[string]any{"sub": "43", "realm": map[string]any{"groups": []string{"ops"}}}, "oidc-roles"},
		"not available":        {nil, map[string]any{"fails": true}, "oidc-roles"},
		"without an end point": {nil, nil, "oidc-roles"},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				p := newProvider(t)
				p.groups, p.userInfo = c.token, c.userInfo
				b := newTestClusterWith(t, p.configure)
				ends, session := b.loginByProvider(p, func(url.Values) {})
				if session != nil {
					ends = fmt.Sprint(b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", session)), http.StatusOK)["role"])
				}
				if !strings.Contains(ends, c.want) {
					t.Errorf("got %s, want %s", ends, c.want)
				}
			})
		})
	}
}

// The provider always redirects browsers to the same host. A cookie of another host is not available there, so the
// login must start on that host.
func TestProviderLoginStartsOnBaseURL(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestClusterWith(t, func(c *dashboard.Config) { c.OIDC = &dashboard.OIDC{BaseURL: "https://limpet.example"} })
		if got := b.do(0, b.request(http.MethodGet, "/ui/oidc/login", "", nil)).Header().Get("Location"); got != "https://limpet.example/ui/oidc/login?moved=1" {
			t.Errorf("got redirect to %s", got)
		}
		// If a proxy replaces the Host header, the browser must not be redirected forever.
		if got := b.do(0, b.request(http.MethodGet, "/ui/oidc/login?moved=1", "", nil)).Header().Get("Location"); got != "/ui/#/login" {
			t.Errorf("got second redirect to %s, want /ui/#/login", got)
		}
	})
}

// The provider is down at the first login. Later logins must work, and each must get its own role and record.
func TestEachProviderLoginGetsItsOwnSession(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		p := newProvider(t)
		b := newTestClusterWith(t, p.configure)
		p.isDown = true
		if got := b.do(0, b.request(http.MethodGet, "/ui/oidc/login", "", nil)).Header().Get("Location"); got != "/ui/#/login" {
			t.Errorf("without the provider: got a redirect to %s, want /ui/#/login", got)
		}
		p.isDown = false

		for i := range 12 { // more than the limit for failed logins
			p.groups = []string{"dev", "ops"}[i%2]
			_, session := b.loginByProvider(p, func(url.Values) {})
			got := b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", session)), http.StatusOK)
			if records := len(b.cluster.View().Tokens(b.cluster.Tenant)); got["role"] != []string{"read", "operate"}[i%2] || records != i+1 {
				t.Fatalf("login %d in the group %s: got the session %v and %d records", i, p.groups, got, records)
			}
		}
	})
}

func TestFailedProviderLoginsAreLimitedForAMinute(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		p := newProvider(t)
		p.groups = "ops"
		b := newTestClusterWith(t, p.configure)
		for range 2 {
			for failures := range 11 {
				if _, session := b.loginByProvider(p, func(url.Values) {}); (session != nil) != (failures < 10) {
					t.Fatalf("after %d failed logins: got the session %v", failures, session)
				}
				b.loginByProvider(p, func(v url.Values) { v.Set("code", "bad") })
			}
			b.cluster.Advance(time.Minute)
		}
	})
}

func TestNodeWithoutProviderRefusesItsLogin(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		for _, path := range []string{"/ui/oidc/login", "/ui/oidc/callback?code=good"} {
			if ends, session := b.loginResult(b.do(0, b.request(http.MethodGet, path, "", nil))); session != nil || !strings.HasPrefix(ends, "/ui/#/login: ") {
				t.Errorf("%s: got a redirect to %s and the session %v, want a refusal with its reason", path, ends, session)
			}
		}
	})
}

func TestRedirectToProviderDescribesTheLogin(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		p := newProvider(t)
		b := newTestClusterWith(t, func(c *dashboard.Config) { p.configure(c); c.OIDC.Scopes = []string{"email", "groups"} })
		secrets := map[string]bool{}
		for range 2 {
			w := b.do(0, b.request(http.MethodGet, "/ui/oidc/login", "", nil))
			to, err := url.Parse(w.Header().Get("Location"))
			if err != nil {
				t.Fatal(err)
			}
			for name, want := range map[string]string{"client_id": "limpet", "scope": "openid email groups", "redirect_uri": "http://example.com/ui/oidc/callback"} {
				if got := to.Query().Get(name); got != want {
					t.Errorf("%s is %q, want %q", name, got, want)
				}
			}
			for _, name := range []string{"state", "nonce", "code_challenge"} {
				secrets[to.Query().Get(name)] = true
			}
			if c := w.Result().Cookies(); len(c) != 1 || c[0].Path != "/ui/oidc/" || c[0].MaxAge != 600 || !c[0].HttpOnly || c[0].SameSite != http.SameSiteLaxMode {
				t.Errorf("got the cookies %v, want one that the browser sends to the callback for 10 minutes", c)
			}
		}
		if len(secrets) != 6 {
			t.Errorf("got the values %v, want three new ones for each login", secrets)
		}
	})
}

func TestProviderLoginFollowsTheSettings(t *testing.T) {
	type settings = dashboard.OIDC
	everyoneReads := func(o *settings, _ *fakeProvider) { o.Roles["*"] = auth.RoleRead }
	for name, c := range map[string]struct {
		change func(*settings, *fakeProvider)
		groups any
		role   string // empty if the login is refused
	}{
		"everybody has a role":     {everyoneReads, nil, "read"},
		"a group has a higher one": {everyoneReads, []any{7, "ops"}, "operate"},
		"a claim with dots in its name": {func(o *settings, p *fakeProvider) {
			o.Groups, p.userInfo = "https://example.org/groups", map[string]any{"sub": "42", "https://example.org/groups": "dev"}
		}, "ops", "read"},
		"a token for another client": {func(o *settings, _ *fakeProvider) { o.ClientID = "other" }, "ops", ""},
		"an expired token":           {func(_ *settings, p *fakeProvider) { p.now = func() time.Time { return time.Unix(1, 0) } }, "ops", ""},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				p := newProvider(t)
				p.groups = c.groups
				b := newTestClusterWith(t, func(cfg *dashboard.Config) { p.configure(cfg); c.change(cfg.OIDC, p) })
				ends, session := b.loginByProvider(p, func(url.Values) {})
				var role string
				if session != nil {
					role, _ = b.wantJSON(b.do(0, b.request(http.MethodGet, "/ui/session", "", session)), http.StatusOK)["role"].(string)
				}
				if role != c.role {
					t.Errorf("got a redirect to %s and the role %q, want %q", ends, role, c.role)
				}
			})
		})
	}
}
