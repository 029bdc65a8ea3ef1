package dashboard

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

// csrfHeader is a header that the page adds to each request that changes something. Browsers don't let pages of other
// sites send it.
const csrfHeader = "X-Limpet-Ui"

// cookieName returns the name of the session cookie. It contains the id of the cluster, because browsers share cookies
// among all ports of a host, where nodes of other clusters may run.
func (d *Dashboard) cookieName() string {
	const few = 8
	id := d.cfg.Node.View().ClusterID()
	return "limpet-" + id[:min(few, len(id))]
}

func (d *Dashboard) setCookie(w http.ResponseWriter, r *http.Request, text string, ends time.Time) {
	http.SetCookie(w, &http.Cookie{ //nolint:gosec // all security attributes are set, but Secure only for connections with TLS
		Name: d.cookieName(), Value: text, Path: "/ui/", Expires: ends, HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteStrictMode,
	})
}

// callerClaims returns the claims of the client that made a request, and checks that its role may make the request. The
// page sends a session cookie, and programs send a token.
func (d *Dashboard) callerClaims(r *http.Request) (c *auth.Claims, err error) {
	byPage := r.Header.Get("Authorization") == ""
	if !byPage {
		c, err = d.cfg.Verifier.VerifyRequest(r)
	} else {
		if d.cfg.Node.View().ClusterID() == "" { // a new node doesn't know the cluster id yet, which is part of the cookie's name
			return nil, &auth.Error{Kind: auth.NotReady, Text: "this node has just started and has not caught up yet; try again, or use another node"}
		}
		cookie, missing := r.Cookie(d.cookieName())
		if missing != nil {
			return nil, &auth.Error{Kind: auth.Unauthenticated, Text: "you are not logged in; log in at /ui/"}
		}
		c, err = d.cfg.Verifier.VerifySession(cookie.Value)
	}
	if err != nil {
		return nil, err
	}
	d.cfg.Verifier.AssignConn(netlimit.FromContext(r.Context()), c)
	if byPage {
		if err := d.checkOrigin(r); err != nil {
			return nil, err
		}
	}
	return c, c.Require(auth.RequiredPermissions(r.Pattern))
}

// checkOrigin returns an error if the request may come from a page of another site.
func (d *Dashboard) checkOrigin(r *http.Request) error {
	site := r.Header.Get("Sec-Fetch-Site")
	if d.crossOrigin.Check(r) == nil && (r.Method != http.MethodPost || r.Header.Get(csrfHeader) != "") && (site == "" || site == "same-origin" || site == "none") {
		return nil
	}
	// Over plain HTTP, browsers don't send Sec-Fetch-Site. Then only the Origin header shows where the page is from.
	if page, err := url.Parse(r.Header.Get("Origin")); err == nil && site == "" && page.Host != "" && !strings.EqualFold(page.Host, r.Host) {
		return &auth.Error{Kind: auth.Forbidden, Text: fmt.Sprintf("the page is from %s, but its request arrived for %s; if a proxy passes requests to this node, set server-url to %s://%s, or let the proxy keep the Host header",
			input.Line(page.Host), input.Line(r.Host), input.Line(page.Scheme), input.Line(page.Host))}
	}
	return &auth.Error{Kind: auth.Forbidden, Text: "the request comes from another page than the dashboard of this node, or lacks the header " + csrfHeader}
}

// login handles POST /ui/login. It opens a session for a browser that sends a valid token.
func (d *Dashboard) login(w http.ResponseWriter, r *http.Request) {
	if err := d.checkOrigin(r); err != nil {
		d.writeError(w, r, err)
		return
	}
	var asked struct{ Token string }
	const longest = 16 << 10
	text, err := io.ReadAll(http.MaxBytesReader(w, r.Body, longest))
	if err == nil {
		err = cpubudget.Acquire(r.Context()) // checking the signature is expensive
	}
	if err == nil {
		if bad := json.Unmarshal(text, &asked); bad != nil {
			err = input.Invalid("body", "", `must be {"token":"..."}`, "")
		}
	}
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	c, err := d.cfg.Verifier.Verify(strings.TrimSpace(asked.Token))
	if err == nil {
		err = c.Require(auth.RequiredPermissions("GET /ui/watch"))
	}
	if err == nil {
		err = d.openSession(w, r, c)
	}
	if e, ok := errors.AsType[*auth.Error](err); ok && e.Kind == auth.Unauthenticated {
		err = d.failedTokenLogins.countFailedLogin(clientNetwork(r), d.cfg.Now(), err)
	}
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	d.writeJSON(w, r, http.StatusOK, d.describeSession(c))
}

// openSession creates a session for the claims, and sends its cookie to the browser.
func (d *Dashboard) openSession(w http.ResponseWriter, r *http.Request, c *auth.Claims) error {
	text, ends, err := auth.NewSession(d.cfg.Node.View(), d.cfg.Keys, c, d.cfg.Now())
	if err != nil {
		return err
	}
	d.cfg.Verifier.AssignConn(netlimit.FromContext(r.Context()), c)
	d.setCookie(w, r, text, ends)
	return nil
}

func (d *Dashboard) logout(w http.ResponseWriter, r *http.Request) {
	if err := d.checkOrigin(r); err != nil {
		d.writeError(w, r, err)
		return
	}
	d.setCookie(w, r, "", time.Unix(1, 0))
	d.writeJSON(w, r, http.StatusOK, struct{}{})
}

// sessionInfo is the JSON form of a session and its node.
type sessionInfo struct {
	Role       string `json:"role"`
	Name       string `json:"name"`
	Tenant     string `json:"tenant"`
	TenantName string `json:"tenantName"`
	Operates   bool   `json:"operates"` // whether the tenant operates the cluster
	Node       string `json:"node"`
	Cluster    string `json:"cluster"`
	Dev        bool   `json:"dev"`
	Version    string `json:"version"`
	OIDC       bool   `json:"oidc"`

	OnlyClasses bool `json:"onlyClasses"` // see [hasOnlyClasses]
}

func (d *Dashboard) describeSession(c *auth.Claims) *sessionInfo {
	v := d.cfg.Node.View()
	out := &sessionInfo{
		Role: string(c.Role), Name: c.TokenID, Tenant: string(c.Tenant), Node: string(d.cfg.Node.Name()), Cluster: v.ClusterID(),
		Dev: d.cfg.Lab != nil, OIDC: d.cfg.OIDC != nil, Version: d.cfg.Version, OnlyClasses: hasOnlyClasses(v, c.Tenant),
	}
	if t, ok := v.Token(c.Tenant, c.TokenID); ok && t.Name != "" {
		out.Name = t.Name
	}
	if t, ok := v.Tenant(c.Tenant); ok {
		out.TenantName, out.Operates = t.Name, t.First()
	}
	return out
}

// serveSession handles GET /ui/session. It describes the session of the browser, and renews a session that is in use
// before it expires.
func (d *Dashboard) serveSession(w http.ResponseWriter, r *http.Request) {
	c, err := d.callerClaims(r)
	if err != nil {
		told, status := newErrorResponse(err)
		d.writeJSON(w, r, status, struct {
			*errorResponse

			Dev     bool   `json:"dev"`
			OIDC    bool   `json:"oidc"`
			Refused string `json:"refused,omitempty"` // reason why the latest login was refused
		}{told, d.cfg.Lab != nil, d.cfg.OIDC != nil, d.takeLoginRefusal(w, r)})
		return
	}
	if !c.TokenExpires.IsZero() && c.Expires.Before(c.TokenExpires) && c.Expires.Sub(d.cfg.Now()) < auth.SessionTTL/2 {
		if err := d.openSession(w, r, c); err != nil {
			d.cfg.Logger.Warn("failed to renew dashboard session", "error", err)
		}
	}
	d.writeJSON(w, r, http.StatusOK, d.describeSession(c))
}

// failedLogins counts failed logins by the network of the client.
type failedLogins struct {
	mu        sync.Mutex
	byNetwork map[netip.Prefix]*failureWindow
}

type failureWindow struct {
	since    time.Time
	failures int
}

const (
	maxFailedLogins     = 10 // failed logins from one network
	failureWindowLength = time.Minute
	maxNetworks         = 4096
)

// retryAfter returns how long clients in a network must wait until they can try to log in again.
func (a *failedLogins) retryAfter(from netip.Prefix, now time.Time) time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	for site, w := range a.byNetwork {
		if now.Sub(w.since) >= failureWindowLength {
			delete(a.byNetwork, site)
		}
	}
	if w := a.byNetwork[from]; w != nil && w.failures >= maxFailedLogins {
		return failureWindowLength - now.Sub(w.since)
	}
	if len(a.byNetwork) >= maxNetworks {
		return time.Second
	}
	return 0
}

// countFailedLogin counts a failed login. It returns err, or another error if there were too many failed logins from the network.
// Valid tokens are always accepted, because an attacker may have the same address as other users.
func (a *failedLogins) countFailedLogin(from netip.Prefix, now time.Time, err error) error {
	if wait := a.retryAfter(from, now); wait > 0 {
		return tooManyLogins(wait)
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.byNetwork == nil {
		a.byNetwork = map[netip.Prefix]*failureWindow{}
	}
	w := a.byNetwork[from]
	if w == nil {
		w = &failureWindow{since: now}
		a.byNetwork[from] = w
	}
	w.failures++
	return err
}

func tooManyLogins(wait time.Duration) error {
	return apierror.WithRetryAfter(apierror.Exhausted("login", "", "too many logins from this address have failed", "try again in "+wait.Round(time.Second).String()), wait)
}
