package rest

import (
	"context"
	"net/http"
	"net/url"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/weborigin"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/port"
)

// The port for browsers is public. It accepts only tickets, and serves four routes with the handlers of the HTTP port.
// It also serves the ports of keys: browser_port.go under a path, and browser_page.go under host names of their own.
//
// This file checks the origin and the ticket of a request. browser_rights.go limits each user and checks what the ticket
// allows, and browser_answer.go removes internal details.
//
// If the origin, the ticket or the user's limits refuse a request, the node closes its connection. So a flood needs new
// connections, and package netlimit slows these down.

const (
	// maxPreflightRate limits the preflight requests per second that keep their connection. They can't have a ticket.
	maxPreflightRate = 1000
	ticketParameter  = "ticket"
)

var (
	errNoTicket = &httpError{http.StatusUnauthorized, "missing ticket: send the header `Authorization: Bearer TICKET`, or with GET the parameter ticket"}
	errNoRoute  = &httpError{
		http.StatusNotFound,
		"no such route: this port serves only POST /api/v1/call/CLASS/KEY/METHOD, GET and DELETE /api/v1/calls/RUN, GET /api/v1/watch/CLASS/KEY, and " +
			portPrefix + "CLASS/KEY/PORT/PATH",
	}
	errPortOrigin = &httpError{http.StatusForbidden, "pages under port-domain, and pages without an origin, can't use the API"}
	errPageTicket = &httpError{http.StatusForbidden, "the ticket of a URL opens only its own host; create a ticket for this request"}
)

type browserServer struct {
	*server
	origins    weborigin.List
	tickets    auth.TicketVerifier
	users      userLimits
	preflights *rate.Limiter
	// frameAncestors is the Content-Security-Policy that lists the pages which can embed a port's page.
	frameAncestors string
	toGateway      func(http.ResponseWriter, *http.Request, port.Request)
}

// NewBrowser returns the handler for the port for browsers. Only pages from the given origins can use it.
func NewBrowser(cfg Config, origins weborigin.List) http.Handler {
	return newBrowser(cfg, origins, cfg.Ports.Forward)
}

func newBrowser(cfg Config, origins weborigin.List, toGateway func(http.ResponseWriter, *http.Request, port.Request)) http.Handler {
	b := &browserServer{server: newServer(cfg), origins: origins, tickets: cfg.Verifier.ForTickets(), preflights: rate.NewLimiter(maxPreflightRate, maxPreflightRate)}
	b.isForBrowsers, b.toGateway = true, toGateway
	b.frameAncestors = strings.Join(append([]string{"frame-ancestors 'self'"}, origins.PolicySources()...), " ")
	mux := http.NewServeMux()
	var patterns []string
	for _, r := range b.browserRoutes() {
		patterns = append(patterns, r.pattern)
		mux.HandleFunc(r.pattern, b.withBudget(r.pattern, b.admit(r)))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { b.sendError(w, r, errNoRoute) })
	calls := b.recordRequests(b.Metrics.Routes(patterns...), closeUnlessAdmitted(b.serveCalls(b.keepPath(mux))))
	ports, pages := b.refuseUnlessServed(b.servePort), b.refuseUnlessServed(b.servePage)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case b.Tickets.PortDomain.Contains(r.Host): // first, so that no path of such a host reaches the API
			pages.ServeHTTP(w, r)
		case strings.HasPrefix(port.RawPath(r.URL), portPrefix):
			ports.ServeHTTP(w, r)
		default:
			calls.ServeHTTP(w, r)
		}
	})
}

// closeUnlessAdmitted sets the headers of the node's own answers. It closes the connection, unless next removes the header Connection.
func closeUnlessAdmitted(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		h.Set("Connection", "close")
		conn := netlimit.FromContext(r.Context())
		defer func() {
			if h.Get("Connection") != "" {
				conn.WaitTurn()
			}
		}()
		next.ServeHTTP(w, r)
	})
}

// keepConnection admits a request with a valid ticket. From now on, its connection counts for the ticket's user.
func (b *browserServer) keepConnection(w http.ResponseWriter, r *http.Request, claims *auth.Claims) {
	w.Header().Del("Connection")
	b.Verifier.AssignConn(netlimit.FromContext(r.Context()), claims)
}

// checkOrigin refuses pages from other origins, and lets the others read the answer. Programs other than browsers send no origin,
// or any that they like, so only the ticket protects a key.
func (b *browserServer) checkOrigin(w http.ResponseWriter, r *http.Request) error {
	h := w.Header()
	h.Set("Vary", "Origin")
	origins := r.Header.Values("Origin")
	if len(origins) == 0 {
		return nil
	}
	origin := strings.Join(origins, ", ")
	// A port's page can hide its origin behind "null", with a sandboxed iframe.
	if domain := b.Tickets.PortDomain; domain.Contains(origin) || (domain != "" && origin == "null") {
		return errPortOrigin
	}
	if !b.origins.Allows(origin) {
		b.Logger.Info("refused a page, because its origin is not in the setting browser-origins", "origin", input.Shorten(origin))
		return &httpError{http.StatusForbidden, "the origin " + input.Shorten(origin) + " is not in the setting browser-origins"}
	}
	h.Set("Access-Control-Allow-Origin", origin)
	h.Set("Access-Control-Expose-Headers", "Retry-After, Location")
	return nil
}

// serveCalls passes the requests for the routes of calls and watchers to next, and answers their preflight requests.
func (b *browserServer) serveCalls(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if err := b.checkOrigin(w, r); err != nil {
			b.sendError(w, r, err)
			return
		}
		switch r.Method {
		case http.MethodOptions:
			b.answerPreflight(w, "GET, POST, DELETE", "Authorization, Content-Type, "+idempotencyHeader+", "+lastEventHeader)
		case http.MethodGet, http.MethodPost, http.MethodDelete:
			moveTicketToHeader(r, func(string) bool { return true })
			next.ServeHTTP(w, r)
		default:
			b.sendError(w, r, errNoRoute)
		}
	})
}

func (b *browserServer) answerPreflight(w http.ResponseWriter, methods, headers string) {
	h := w.Header()
	if b.preflights.Allow() {
		h.Del("Connection")
	}
	h.Set("Access-Control-Allow-Methods", methods)
	h.Set("Access-Control-Allow-Headers", headers)
	h.Set("Access-Control-Max-Age", "7200")
	w.WriteHeader(http.StatusNoContent)
}

// moveTicketToHeader removes the ticket from the URL, so that no error, log or server gets it. An EventSource and a WebSocket can't
// send headers. Values for which isTicket returns false stay in the URL.
func moveTicketToHeader(r *http.Request, isTicket func(string) bool) {
	for _, ticket := range cutParameter(r.URL, ticketParameter, isTicket) {
		if r.Method == http.MethodGet {
			r.Header.Add("Authorization", "Bearer "+ticket)
		}
	}
}

// cutParameter removes the matching values of a parameter from u, and returns those that are escaped correctly. The rest of the
// query keeps its order and its spelling.
func cutParameter(u *url.URL, name string, matches func(value string) bool) (values []string) {
	if !strings.Contains(u.RawQuery, name) {
		return nil
	}
	var others []string
	for parameter := range strings.SplitSeq(u.RawQuery, "&") {
		escaped, hasName := strings.CutPrefix(parameter, name+"=")
		value, err := url.QueryUnescape(escaped)
		if !hasName || !matches(value) {
			others = append(others, parameter)
		} else if err == nil {
			values = append(values, value)
		}
	}
	u.RawQuery = strings.Join(others, "&")
	return values
}

// verifyTicket returns the claims of a valid ticket, and how long it is still valid.
func (b *browserServer) verifyTicket(text string) (*auth.Claims, time.Duration, error) {
	if why := b.Outside(); why != "" {
		return nil, 0, apierror.Unavailable("%s", why)
	}
	return b.tickets.Verify(text)
}

// ticketOf returns the text of a request's ticket.
func ticketOf(r *http.Request) (string, error) {
	values := r.Header.Values("Authorization")
	if len(values) > 1 {
		return "", &httpError{http.StatusBadRequest, "the request has several tickets: send only one, in the header Authorization or in the URL"}
	}
	scheme, ticket, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	if ticket = strings.TrimSpace(ticket); !strings.EqualFold(scheme, "bearer") || ticket == "" {
		return "", errNoTicket
	}
	return ticket, nil
}

// admit serves a route for requests with a valid ticket, within the limits of their user, and until the ticket expires.
func (b *browserServer) admit(route browserRoute) http.HandlerFunc {
	serve := func(w http.ResponseWriter, r *http.Request) error {
		text, err := ticketOf(r)
		if err != nil {
			return err
		}
		claims, timeLeft, err := b.verifyTicket(text)
		if err != nil {
			return err
		}
		if claims.Ticket.Page != "" {
			return errPageTicket
		}
		leave, err := b.users.enter(claims, route.pattern == watchRoute)
		if err != nil {
			return err
		}
		defer leave()
		b.keepConnection(w, r, claims)
		ctx, cancel := context.WithTimeoutCause(auth.WithClaims(r.Context(), claims), timeLeft, auth.ErrTicketExpired)
		defer cancel()
		cpubudget.SetCaller(ctx, cpubudget.Caller{Tenant: string(claims.Tenant), Token: "user " + claims.Ticket.User})
		r = r.WithContext(ctx)
		var out any
		if err = b.calls.Require(feature.Tickets); err == nil {
			err = route.checkRequest(r, claims.Ticket)
		}
		if err == nil {
			out, err = route.handler(r, claims.Tenant)
		} else if r.ContentLength != 0 {
			w.Header().Set("Connection", "close") // otherwise net/http would wait for the body before it answers
		}
		b.sendAnswer(w, r, out, err)
		return nil
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if err := serve(w, r); err != nil {
			b.sendError(w, r, err)
		}
	}
}
