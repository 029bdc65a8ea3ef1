package dashboard

import (
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/call"
)

// OIDC configures the login through an identity provider, and the roles of its users.
type OIDC struct {
	Issuer   string // URL of the provider
	ClientID string
	Secret   string // empty for a public client
	Scopes   []string
	// Groups is the name of the claim with the user's groups. Dots separate the names of nested objects, as in
	// realm_access.roles.
	Groups string
	// Roles contains the role of each group. The group "*" contains all users of the provider.
	Roles map[string]auth.Role
	// BaseURL is the address at which browsers reach the nodes, without a slash at the end. The provider redirects them
	// to it.
	BaseURL string
	// Client makes the requests to the provider. nil means a client with a timeout.
	Client *http.Client
}

const (
	// oidcPath is the beginning of all paths for the login through the identity provider. Browsers send the cookie of
	// an unfinished login only to these paths.
	oidcPath = "/ui/oidc/"
	// oidcLoginTimeout is how long a user can take to log in at the provider.
	oidcLoginTimeout = 10 * time.Minute
	// providerTimeout is the timeout of a request to the provider.
	providerTimeout = 10 * time.Second
)

// providerCache caches the configuration of the identity provider. The node requests the configuration at the first
// login, because the provider may be down when the node starts.
type providerCache struct {
	mu     sync.Mutex
	cached *oidc.Provider
}

// oidcLogin is the content of the cookie that a browser keeps while its user logs in at the identity provider. It
// contains all data of the unfinished login, so that another node can complete it.
type oidcLogin struct{ State, Nonce, Verifier string }

func (o *OIDC) context(ctx context.Context) (context.Context, context.CancelFunc) {
	client := o.Client
	if client == nil {
		client = &http.Client{Timeout: providerTimeout}
	}
	return context.WithTimeout(oidc.ClientContext(ctx, client), providerTimeout)
}

// discoverProvider returns the provider, and the OAuth configuration for it.
func (d *Dashboard) discoverProvider(ctx context.Context) (*oidc.Provider, *oauth2.Config, error) {
	o := d.cfg.OIDC
	d.provider.mu.Lock()
	defer d.provider.mu.Unlock()
	if d.provider.cached == nil {
		// The provider object uses this context to request new keys, long after this call.
		found, err := oidc.NewProvider(context.WithoutCancel(ctx), o.Issuer)
		if err != nil {
			return nil, nil, fmt.Errorf("could not get the configuration of the identity provider: %w", err)
		}
		d.provider.cached = found
	}
	return d.provider.cached, &oauth2.Config{
		ClientID: o.ClientID, ClientSecret: o.Secret, Endpoint: d.provider.cached.Endpoint(), RedirectURL: o.BaseURL + oidcPath + "callback",
		Scopes: append([]string{oidc.ScopeOpenID}, o.Scopes...),
	}, nil
}

// redirectToProvider handles GET /ui/oidc/login. It redirects the browser to the identity provider.
func (d *Dashboard) redirectToProvider(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w, r)
	o := d.cfg.OIDC
	if o == nil {
		d.refuseLogin(w, r, errors.New("this node has no identity provider; log in with a token"))
		return
	}
	// The provider redirects to BaseURL, so the cookie must be set for that host. Redirect only once, because a proxy
	// may replace the Host header.
	if base, err := url.Parse(o.BaseURL); err == nil && !strings.EqualFold(base.Host, r.Host) && r.URL.Query().Get("moved") == "" {
		http.Redirect(w, r, o.BaseURL+oidcPath+"login?moved=1", http.StatusSeeOther)
		return
	}
	ctx, cancel := o.context(r.Context())
	defer cancel()
	_, config, err := d.discoverProvider(ctx)
	if err != nil {
		d.refuseLogin(w, r, err)
		return
	}
	now := oidcLogin{rand.Text(), rand.Text(), oauth2.GenerateVerifier()}
	text, err := json.Marshal(now)
	if err != nil {
		d.refuseLogin(w, r, err)
		return
	}
	// The provider redirects the browser back to the dashboard. Browsers don't send a SameSite=Strict cookie after a
	// redirect from another site, so this cookie must be less strict.
	d.setLoginCookie(w, r, base64.RawURLEncoding.EncodeToString(text), int(oidcLoginTimeout/time.Second))
	http.Redirect(w, r, config.AuthCodeURL(now.State, oidc.Nonce(now.Nonce), oauth2.S256ChallengeOption(now.Verifier)), http.StatusSeeOther)
}

func (d *Dashboard) setLoginCookie(w http.ResponseWriter, r *http.Request, text string, age int) {
	http.SetCookie(w, &http.Cookie{ //nolint:gosec // all security attributes are set, but Secure only for connections with TLS
		Name: d.cookieName() + "-login", Value: text, Path: oidcPath, MaxAge: age, HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteLaxMode,
	})
}

// loginByProvider handles GET /ui/oidc/callback, to which the identity provider redirects the browser. It opens a
// session.
func (d *Dashboard) loginByProvider(w http.ResponseWriter, r *http.Request) {
	setSecurityHeaders(w, r)
	if d.cfg.OIDC == nil {
		d.refuseLogin(w, r, errors.New("this node has no identity provider; log in with a token"))
		return
	}
	from := clientNetwork(r)
	if wait := d.failedProviderLogins.retryAfter(from, d.cfg.Now()); wait > 0 { // protect the provider from too many requests
		d.refuseLogin(w, r, tooManyLogins(wait))
		return
	}
	ctx, cancel := d.cfg.OIDC.context(r.Context())
	defer cancel()
	claims, err := d.completeProviderLogin(ctx, r)
	if err == nil {
		err = d.openSession(w, r, claims)
	}
	if err != nil {
		if !errors.Is(err, errNoMatchingLogin) { // only count failed logins that the user has started here, because any page can redirect a browser to this path
			err = d.failedProviderLogins.countFailedLogin(from, d.cfg.Now(), err)
		}
		d.refuseLogin(w, r, err)
		return
	}
	d.setLoginCookie(w, r, "", -1)
	http.Redirect(w, r, "/ui/", http.StatusSeeOther)
}

// refuseLogin redirects the browser to the login page, which requests the reason from /ui/session. The reason is in a
// cookie and not in the URL. Otherwise anybody could make a link that shows their own text on the page where people
// enter their tokens.
func (d *Dashboard) refuseLogin(w http.ResponseWriter, r *http.Request, err error) {
	const longest = 300
	d.cfg.Logger.Info("refused dashboard login", "from", r.RemoteAddr, "error", err)
	d.setRefusalCookie(w, r, base64.RawURLEncoding.EncodeToString([]byte(input.Clean(input.Cut(err.Error(), longest)))), time.Minute)
	http.Redirect(w, r, "/ui/#/login", http.StatusSeeOther)
}

func (d *Dashboard) setRefusalCookie(w http.ResponseWriter, r *http.Request, text string, age time.Duration) {
	http.SetCookie(w, &http.Cookie{ //nolint:gosec // all security attributes are set, but Secure only for connections with TLS
		Name: d.cookieName() + "-refused", Value: text, Path: "/ui/session", MaxAge: int(age / time.Second), HttpOnly: true, Secure: r.TLS != nil, SameSite: http.SameSiteStrictMode,
	})
}

// takeLoginRefusal returns the reason why the browser's latest login was refused, and deletes the cookie that contains it.
func (d *Dashboard) takeLoginRefusal(w http.ResponseWriter, r *http.Request) string {
	cookie, err := r.Cookie(d.cookieName() + "-refused")
	if err != nil {
		return ""
	}
	d.setRefusalCookie(w, r, "", -time.Second)
	text, err := base64.RawURLEncoding.DecodeString(cookie.Value)
	if err != nil {
		return ""
	}
	return input.Clean(string(text))
}

var (
	errNoMatchingLogin = errors.New("the login was started in another browser, or took too long; log in again")
	errForeignIDToken  = errors.New("the ID token of the identity provider belongs to another login; log in again")
)

// completeProviderLogin completes a login through the provider. It returns the claims for the session of the user.
func (d *Dashboard) completeProviderLogin(ctx context.Context, r *http.Request) (*auth.Claims, error) {
	var was oidcLogin
	cookie, err := r.Cookie(d.cookieName() + "-login")
	if err == nil {
		var text []byte
		if text, err = base64.RawURLEncoding.DecodeString(cookie.Value); err == nil {
			err = json.Unmarshal(text, &was)
		}
	}
	q := r.URL.Query()
	if err != nil || was.State == "" || subtle.ConstantTimeCompare([]byte(was.State), []byte(q.Get("state"))) != 1 {
		return nil, errNoMatchingLogin
	}
	if said := q.Get("error"); said != "" {
		return nil, fmt.Errorf("the identity provider refused the login: %s %s", said, q.Get("error_description"))
	}
	found, config, err := d.discoverProvider(ctx)
	if err != nil {
		return nil, err
	}
	got, err := config.Exchange(ctx, q.Get("code"), oauth2.VerifierOption(was.Verifier))
	if err != nil {
		return nil, fmt.Errorf("the identity provider did not confirm the login: %w", err)
	}
	raw, _ := got.Extra("id_token").(string)
	id, err := found.Verifier(&oidc.Config{ClientID: config.ClientID, Now: d.cfg.Now}).Verify(ctx, raw)
	if err != nil {
		return nil, fmt.Errorf("the ID token of the identity provider is not valid: %w", err)
	}
	if subtle.ConstantTimeCompare([]byte(id.Nonce), []byte(was.Nonce)) != 1 {
		return nil, errForeignIDToken
	}
	var claims map[string]any
	if err := id.Claims(&claims); err != nil {
		return nil, fmt.Errorf("could not read the ID token of the identity provider: %w", err)
	}
	if d.cfg.OIDC.groupsIn(claims) == nil && found.UserInfoEndpoint() != "" {
		// Some providers, such as Authelia, only put the groups into the answer of UserInfo.
		info, err := found.UserInfo(ctx, oauth2.StaticTokenSource(got))
		var more map[string]any
		if err == nil && info.Subject != id.Subject {
			err = errors.New("it describes another user")
		}
		if err == nil {
			err = info.Claims(&more)
		}
		if err != nil {
			d.cfg.Logger.Warn("the identity provider's UserInfo could not be used, so only the ID token counts", "error", err)
		}
		addMissingClaims(claims, more)
	}
	who := id.Subject
	for _, claim := range []string{"preferred_username", "email"} {
		if text, _ := claims[claim].(string); text != "" {
			who = text
		}
	}
	role := d.cfg.OIDC.roleOf(claims)
	if role == "" {
		return nil, fmt.Errorf("%s is not in a group that has access to this cluster; the setting oidc-roles lists the groups", who)
	}
	return d.storeLogin(ctx, who, id.Subject, role)
}

// addMissingClaims copies claims from more to the claims in to. It copies only claims that are missing there, and does
// the same within objects that are in both.
func addMissingClaims(to, more map[string]any) {
	for name, value := range more {
		old, there := to[name]
		if !there || old == nil {
			to[name] = value
			continue
		}
		inner, ok := old.(map[string]any)
		if innerMore, ok2 := value.(map[string]any); ok && ok2 {
			addMissingClaims(inner, innerMore)
		}
	}
}

// groupsIn returns the value of the claim with the groups, or nil if it is missing.
func (o *OIDC) groupsIn(claims map[string]any) any {
	if whole, ok := claims[o.Groups]; ok { // a name such as https://example.org/groups contains dots
		return whole
	}
	var at any = claims
	for name := range strings.SplitSeq(o.Groups, ".") {
		inner, _ := at.(map[string]any)
		at = inner[name]
	}
	return at
}

// roleOf returns the role with the most permissions among the roles of the user's groups, or "" if no group has a role.
func (o *OIDC) roleOf(claims map[string]any) (role auth.Role) {
	at := o.groupsIn(claims)
	mine := map[auth.Role]bool{o.Roles["*"]: true}
	switch list := at.(type) {
	case string:
		mine[o.Roles[list]] = true
	case []any:
		for _, g := range list {
			if name, ok := g.(string); ok {
				mine[o.Roles[name]] = true
			}
		}
	}
	for _, r := range auth.Roles() { // in order of increasing permissions
		if mine[r] {
			role = r
		}
	}
	return role
}

// storeLogin stores a token record for the user, so that the login is listed and can be revoked like a token. It
// returns the claims of the session.
func (d *Dashboard) storeLogin(ctx context.Context, who, subject string, role auth.Role) (*auth.Claims, error) {
	tenant, ok := d.cfg.Node.View().FirstTenant()
	if !ok {
		return nil, errors.New("the cluster has no tenant yet; try again")
	}
	id, err := call.NewID()
	if err != nil {
		return nil, err
	}
	const longest = 80 // the length of token names is limited
	name := input.Cut(input.Clean(who), longest)
	_, err = d.cfg.Cluster.Propose(ctx, "store the record of the login", &limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{
		TenantId: string(tenant.ID), TokenId: id, Name: "login of " + name, Role: string(role), Ttl: int64(auth.SessionTTL),
		ActorTenantId: string(tenant.ID), Actor: "person " + name, Reason: "as " + string(role) + ", subject " + input.Cut(input.Clean(subject), longest),
	}}})
	if err != nil {
		return nil, err
	}
	return &auth.Claims{Tenant: tenant.ID, Role: role, TokenID: id, Expires: d.cfg.Now().Add(auth.SessionTTL)}, nil
}
