package dashboard

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/transport/auth"
)

const (
	linkTTL  = 10 * time.Minute
	maxLinks = 64
)

// loginLinks stores the login links of this node. `limpet` creates a link for a browser on the same machine, so a link
// works only at this node, and only once. If there are more than maxLinks, the oldest link of the tenant with the most
// links is removed.
type loginLinks struct {
	mu       sync.Mutex
	pending  []loginLink
	byTenant netlimit.ConnsByOrigin[state.TenantID, [sha256.Size]byte] // hashes of the codes of all links, by tenant
}

type loginLink struct {
	code      [sha256.Size]byte // hash of the code; the code itself is not stored
	claims    *auth.Claims
	expiresAt time.Time
}

func (l *loginLinks) create(c *auth.Claims, now time.Time) string {
	code := rand.Text()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	if oldest, full := l.byTenant.MakeRoom(maxLinks); full {
		l.remove(slices.IndexFunc(l.pending, func(x loginLink) bool { return x.code == oldest }))
	}
	sum := sha256.Sum256([]byte(code))
	l.pending = append(l.pending, loginLink{sum, c, now.Add(linkTTL)})
	l.byTenant.Add(c.Tenant, sum)
	return code
}

// redeem returns the claims of the link with the given code, and removes the link. It returns nil if there is no such
// link. It compares the code with those of all links, so that its duration reveals nothing about them.
func (l *loginLinks) redeem(code string, now time.Time) (found *auth.Claims) {
	sum := sha256.Sum256([]byte(code))
	l.mu.Lock()
	defer l.mu.Unlock()
	l.removeExpired(now)
	at := -1
	for i := range l.pending {
		if subtle.ConstantTimeCompare(l.pending[i].code[:], sum[:]) == 1 {
			at, found = i, l.pending[i].claims
		}
	}
	if at >= 0 {
		l.remove(at)
	}
	return found
}

func (l *loginLinks) remove(at int) {
	l.byTenant.Remove(l.pending[at].claims.Tenant, l.pending[at].code)
	l.pending = slices.Delete(l.pending, at, at+1)
}

// removeExpired removes expired links. These are at the beginning of the list.
func (l *loginLinks) removeExpired(now time.Time) {
	for len(l.pending) > 0 && !now.Before(l.pending[0].expiresAt) {
		l.remove(0)
	}
}

func clientNetwork(r *http.Request) netip.Prefix { return netlimit.Site(remoteAddress(r.RemoteAddr)) }

// remoteAddress makes a [net.Addr] of the text in [http.Request.RemoteAddr].
type remoteAddress string

// Network implements [net.Addr].
func (remoteAddress) Network() string { return "tcp" }

// String implements [net.Addr].
func (a remoteAddress) String() string { return string(a) }

var _ net.Addr = remoteAddress("")

func checkLoopback(r *http.Request) error {
	if clientNetwork(r).Addr().IsLoopback() {
		return nil
	}
	return &auth.Error{Kind: auth.Forbidden, Text: "login links work only in a browser on the node's own machine; log in with a token"}
}

// createLink handles POST /ui/link. It returns a link that logs a browser in as the caller.
func (d *Dashboard) createLink(w http.ResponseWriter, r *http.Request) {
	c, err := d.callerClaims(r)
	if err == nil {
		err = checkLoopback(r)
	}
	if err != nil {
		d.writeError(w, r, err)
		return
	}
	d.writeJSON(w, r, http.StatusOK, struct {
		Path string `json:"path"`
	}{"/ui/login?code=" + d.links.create(c, d.cfg.Now())})
}

// loginByLink handles GET /ui/login. It opens a session for a browser with a valid login link.
func (d *Dashboard) loginByLink(w http.ResponseWriter, r *http.Request) {
	err := checkLoopback(r)
	if err == nil {
		now := d.cfg.Now()
		c := d.links.redeem(r.URL.Query().Get("code"), now)
		if c == nil {
			err = d.failedTokenLogins.countFailedLogin(clientNetwork(r), now, &auth.Error{Kind: auth.Unauthenticated, Text: "this login link was already used, or is older than 10 minutes; log in with a token"})
		} else if err = d.cfg.Verifier.CheckValid(c); err == nil {
			err = d.openSession(w, r, c)
		}
	}
	setSecurityHeaders(w, r)
	if err != nil {
		d.refuseLogin(w, r, err)
		return
	}
	http.Redirect(w, r, "/ui/", http.StatusSeeOther)
}
