package rest

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
)

// This file serves /api/v1/port/ at the port for browsers, and hands all requests for ports to the gateway.
//
// A ticket's requests_per_second and max_argument_bytes don't apply. They protect the log, which these requests don't enter,
// and one page can load hundreds of files at once. The gateway limits the open connections of each user instead.

// servePort forwards a request under portPrefix, if its ticket lists the port.
func (b *browserServer) servePort(w http.ResponseWriter, r *http.Request) error {
	if err := b.checkOrigin(w, r); err != nil {
		return err
	}
	h := w.Header()
	if method := r.Header.Get("Access-Control-Request-Method"); method != "" && r.Method == http.MethodOptions {
		// The wildcard doesn't cover Authorization.
		b.answerPreflight(w, "*", "Authorization, *")
		return nil
	}
	if h.Get("Access-Control-Allow-Origin") != "" {
		h.Set("Access-Control-Expose-Headers", "*")
	}
	moveTicketToHeader(r, auth.IsTicket) // the server can have a parameter of the same name
	text, err := ticketOf(r)
	if err != nil {
		return err
	}
	claims, _, err := b.verifyTicket(text)
	if err != nil {
		return err
	}
	path, err := parsePortPath(port.RawPath(r.URL))
	if err != nil {
		return err
	}
	t := claims.Ticket
	if err := checkTicketKey(t, path.class, path.key); err != nil {
		return err
	}
	if !slices.Contains(t.Ports, path.port) {
		return &httpError{http.StatusForbidden, fmt.Sprintf("the port %q is not among the ticket's ports %q", input.Shorten(path.port), t.Ports)}
	}
	to := port.Request{Port: path.port, Path: path.rest, Prefix: path.prefix}
	if base, err := url.Parse(t.URL); err == nil { // a proxy can serve this port under a path
		to.Prefix, to.OwnOrigin = base.EscapedPath()+path.prefix, base.Scheme+"://"+base.Host
	}
	b.forward(w, r, claims, to)
	return nil
}

// refuseUnlessServed returns a handler that sends the error of serve, and marks it as Limpet's own.
func (b *browserServer) refuseUnlessServed(serve func(http.ResponseWriter, *http.Request) error) http.Handler {
	return closeUnlessAdmitted(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := serve(w, r); err != nil {
			h := w.Header()
			port.MarkRefused(h)
			b.Metrics.Ports.CountRequest(metrics.PortRefused)
			// The URL can contain a ticket. With an opaque origin and without a referrer, no page of the same host can read it.
			h.Add("Content-Security-Policy", "sandbox; default-src 'none'")
			h.Set("Referrer-Policy", "no-referrer")
			b.sendError(w, r, err)
		}
	}))
}

// forward completes to with the key and the user of a ticket. It returns when the answer or the ticket has ended.
func (b *browserServer) forward(w http.ResponseWriter, r *http.Request, claims *auth.Claims, to port.Request) {
	b.keepConnection(w, r, claims)
	w.Header().Del("Cache-Control") // the server and the gateway choose these two
	w.Header().Del("X-Content-Type-Options")
	t := claims.Ticket
	to.Key, to.User, to.IsPublic = state.NewKeyID(claims.Tenant, t.Class, t.Key), t.User, true
	to.CheckCaller = func() error { return b.tickets.CheckValid(claims) }
	b.toGateway(w, r, to)
}
