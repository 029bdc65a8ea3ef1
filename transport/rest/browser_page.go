package rest

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"html"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/port"
)

// This file serves the hosts under port-domain. Each belongs to one port of one key, whose server is a stranger's code.
//
// A browser can hold the cookies of many such hosts, and sends each of them with requests that other pages cause. SameSite
// doesn't prevent this, because all hosts are one site, and the cookie must work in another site's iframe. So a request with
// the cookie is forwarded only if the browser states that the host's own page has caused it. A browser gets there in three steps:
//
//  1. A request with the ticket in its URL gets the cookie and a redirect. No document ever has this URL, so the server's page
//     can't find the ticket in a referrer or in the history.
//  2. The redirect leads to the entry page. It can't lead to the wanted path, because browsers attribute a redirected request
//     to the page that began it. The entry page accepts requests from any page, so it needs a one-time cookie from step 1.
//     Otherwise another key's page could use it to open any path.
//  3. The entry page opens the wanted path. This request and all later ones come from the host itself.
//
// Typed addresses and bookmarks also take steps 2 and 3. Browsers attribute them to no page, even after a redirect, so a
// server that answered one could redirect it to another key's host.

const (
	// The gateway hides all cookies whose names begin with pageCookie. Browsers let no other host set a cookie with its prefix.
	pageCookie        = "__Host-limpet"
	entryCookiePrefix = pageCookie + "-entry-"
	entryCookieTTL    = time.Minute

	// reservedPrefix begins the paths that never reach the server.
	reservedPrefix = "/.limpet/"
	entryPath      = reservedPrefix + "enter"
	// The browser keeps the fragment of a URL during a redirect.
	entryScript = `location.replace(document.links[0].href + location.hash)`
	entryPage   = `<!doctype html><meta charset="utf-8"><title>Loading</title><a href="%s"><noscript>Continue</noscript></a><script>` + entryScript + `</script>`
)

var (
	errNoPageCookie = &httpError{
		http.StatusUnauthorized, "the link has expired, or its cookie is blocked; open the page again from your application",
	}
	errOtherPage = &httpError{
		http.StatusForbidden, "another page has caused this request; a link or an iframe needs the URL with its parameter " + class.URLTicketParameter,
	}
	errOtherHost     = &httpError{http.StatusForbidden, "the ticket doesn't open this host; use the whole URL from create_url"}
	errServiceWorker = &httpError{http.StatusForbidden, "a port's page can't have a service worker, because it could read the ticket in a URL"}
)

// servePage serves a request for a host under port-domain.
func (b *browserServer) servePage(w http.ResponseWriter, r *http.Request) error {
	h := w.Header()
	h.Set("Content-Security-Policy", b.frameAncestors)
	// The browser's cache answers without asking the node. It must not give another page what the host's own page has loaded.
	h.Set("Vary", "Sec-Fetch-Site")
	isNavigation := r.Header.Get("Sec-Fetch-Mode") == "navigate"
	if !isNavigation {
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
	}

	label, _ := b.Tickets.PortDomain.Label(r.Host)
	origin, path := b.Tickets.PageOrigin(label), port.RawPath(r.URL)
	tickets := cutParameter(r.URL, class.URLTicketParameter, func(string) bool { return true })
	switch {
	case !strings.HasPrefix(path, "/"):
		return &httpError{http.StatusBadRequest, "the path must begin with a slash"}
	case r.Header.Get("Service-Worker") != "":
		return errServiceWorker
	case len(tickets) > 0:
		return b.exchangeTicket(w, r, label, tickets)
	case path == entryPath:
		return serveEntryPage(w, r, origin)
	case strings.HasPrefix(path, reservedPrefix):
		return &httpError{http.StatusNotFound, "Limpet reserves the paths under " + reservedPrefix}
	case !isFromOwnPage(r, origin):
		return errOtherPage
	}
	cookie, err := r.Cookie(pageCookie)
	if err != nil {
		return errNoPageCookie
	}
	claims, _, err := b.verifyPageTicket(cookie.Value, label)
	if err != nil {
		return err
	}
	if isNavigation && r.Method == http.MethodGet && r.Header.Get("Sec-Fetch-Site") == "none" {
		b.keepConnection(w, r, claims)
		redirectToEntryPage(w, r)
		return nil
	}
	isFramed := hasFrameCookie(r)
	b.forward(w, r, claims, port.Request{
		Port: claims.Ticket.Page, Path: path, IsPage: true, OwnOrigin: origin, EditAnswer: func(h http.Header) { editPageAnswer(h, isFramed) },
	})
	return nil
}

// isFromOwnPage reports whether the page with the given origin, the user, or a program other than a browser has caused a request.
// The handshake of a WebSocket can lack Sec-Fetch-Site, but has an Origin.
func isFromOwnPage(r *http.Request, own string) bool {
	site, origin := strings.Join(r.Header.Values("Sec-Fetch-Site"), ","), strings.Join(r.Header.Values("Origin"), ",")
	if site == "same-origin" && origin == "null" { // a form in a page whose referrer policy is no-referrer
		return true
	}
	return slices.Contains([]string{"", "same-origin", "none"}, site) && (origin == "" || origin == own)
}

// verifyPageTicket returns the claims of a ticket that opens the host with the given label, and how long it is still valid.
func (b *browserServer) verifyPageTicket(text, label string) (*auth.Claims, time.Duration, error) {
	claims, timeLeft, err := b.verifyTicket(text)
	if err != nil {
		return nil, 0, err
	}
	if t := claims.Ticket; t.Page == "" || weborigin.PortLabel(string(claims.Tenant), t.Class, t.Key, t.Page) != label {
		return nil, 0, errOtherHost
	}
	return claims, timeLeft, nil
}

// exchangeTicket moves the ticket from the URL into the cookie. The caller has removed it from r.URL.
func (b *browserServer) exchangeTicket(w http.ResponseWriter, r *http.Request, label string, tickets []string) error {
	if len(tickets) > 1 || (r.Method != http.MethodGet && r.Method != http.MethodHead) || r.Header.Get("Upgrade") != "" {
		return &httpError{http.StatusBadRequest, "send the parameter " + class.URLTicketParameter + " once, with a plain GET; other requests need the cookie from its answer"}
	}
	claims, timeLeft, err := b.verifyPageTicket(tickets[0], label)
	if err != nil {
		return err
	}
	b.keepConnection(w, r, claims)
	setPageCookie(w, pageCookie, tickets[0], timeLeft)
	if opensFrameOfOtherSite(r) || hasFrameCookie(r) {
		setPageCookie(w, frameCookie, "1", timeLeft)
	}
	if r.Header.Get("Sec-Fetch-Site") == "" { // a program such as curl runs no script, and doesn't need the entry page
		w.Header().Set("Location", b.Tickets.PageOrigin(label)+wantedPath(r))
		w.WriteHeader(http.StatusSeeOther)
		return nil
	}
	redirectToEntryPage(w, r)
	return nil
}

// wantedPath returns the path of a request with its query, as the caller has escaped them.
func wantedPath(r *http.Request) string {
	if r.URL.RawQuery == "" {
		return port.RawPath(r.URL)
	}
	return port.RawPath(r.URL) + "?" + r.URL.RawQuery
}

// redirectToEntryPage lets the browser open the path of r once through the entry page. Each redirect has a cookie of its own,
// because several frames can open the host at once. The cookie has only a hash, because a path can be too long for it.
func redirectToEntryPage(w http.ResponseWriter, r *http.Request) {
	id, path := rand.Text(), wantedPath(r)
	setPageCookie(w, entryCookiePrefix+id, hashText(path), entryCookieTTL)
	w.Header().Set("Location", entryPath+"?"+url.Values{"id": {id}, "to": {path}}.Encode())
	w.WriteHeader(http.StatusSeeOther)
}

// serveEntryPage sends the page that opens the wanted path, and deletes its one-time cookie.
func serveEntryPage(w http.ResponseWriter, r *http.Request, origin string) error {
	query := r.URL.Query()
	path := query.Get("to")
	cookie, err := r.Cookie(entryCookiePrefix + query.Get("id"))
	if err != nil || cookie.Value != hashText(path) || !strings.HasPrefix(path, "/") {
		return errNoPageCookie
	}
	setPageCookie(w, cookie.Name, "", 0)
	h := w.Header()
	h.Set("Content-Type", "text/html; charset=utf-8")
	h.Set("Referrer-Policy", "no-referrer")
	h.Add("Content-Security-Policy", "default-src 'none'; script-src 'sha256-"+hashText(entryScript)+"'")
	_, _ = fmt.Fprintf(w, entryPage, html.EscapeString(origin+path)) // without the origin, a path such as //example.com would name another host
	return nil
}

func hashText(text string) string {
	sum := sha256.Sum256([]byte(text))
	return base64.StdEncoding.EncodeToString(sum[:])
}

// setPageCookie sets a cookie for ttl, or deletes it if ttl is 0. Browsers that block the cookies of third parties accept a
// partitioned one in an iframe.
func setPageCookie(w http.ResponseWriter, name, value string, ttl time.Duration) {
	maxAge := int((ttl + time.Second - 1) / time.Second)
	if maxAge <= 0 {
		maxAge = -1
	}
	http.SetCookie(w, &http.Cookie{ //nolint:gosec // isFromOwnPage replaces SameSite
		Name: name, Value: value, Path: "/", MaxAge: maxAge, Secure: true, HttpOnly: true, SameSite: http.SameSiteNoneMode, Partitioned: true,
	})
}
