package rest

import (
	"context"
	"net/http"
	"net/url"
	"strings"

	"golang.org/x/time/rate"

	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/netlimit"
	"github.com/limpet-dev/limpet/internal/weborigin"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

// The port for browsers is public. It accepts only tickets, and serves four routes with the handlers of the HTTP port.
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
		"no such route: this port serves only POST /api/v1/call/CLASS/KEY/METHOD, GET and DELETE /api/v1/calls/RUN, and GET /api/v1/watch/CLASS/KEY",
	}
)

type browserServer struct {
	*server
	origins    weborigin.List
	tickets    auth.TicketVerifier
	users      userLimits
	preflights *rate.Limiter
}

// NewBrowser returns the handler for the port for browsers. Only pages from the given origins can use it.
func NewBrowser(cfg Config, origins weborigin.List) http.Handler {
	b := &browserServer{server: newServer(cfg), origins: origins, tickets: cfg.Verifier.ForTickets(), preflights: rate.NewLimiter(maxPreflightRate, maxPreflightRate)}
	b.isForBrowsers = true
	mux := http.NewServeMux()
	var patterns []string
	for _, r := range b.browserRoutes() {
		patterns = append(patterns, r.pattern)
		mux.HandleFunc(r.pattern, b.withBudget(r.pattern, b.admit(r)))
	}
	mux.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) { b.sendError(w, r, errNoRoute) })
	return b.recordRequests(b.Metrics.Routes(patterns...), b.checkOrigin(b.keepPath(mux)))
}

// checkOrigin refuses pages from other origins, and answers preflight requests. Programs other than browsers send no origin,
// or any that they like, so only the ticket protects a key.
func (b *browserServer) checkOrigin(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Cache-Control", "no-store")
		h.Set("Vary", "Origin")
		h.Set("Connection", "close") // removed again if the request is admitted
		conn := netlimit.FromContext(r.Context())
		defer func() {
			if h.Get("Connection") != "" {
				conn.WaitTurn()
			}
		}()
		if origins := r.Header.Values("Origin"); len(origins) > 0 {
			origin := strings.Join(origins, ", ")
			if !b.origins.Allows(origin) {
				b.Logger.Info("refused a page, because its origin is not in the setting browser-origins", "origin", input.Shorten(origin))
				b.sendError(w, r, &httpError{http.StatusForbidden, "the origin " + input.Shorten(origin) + " is not in the setting browser-origins"})
				return
			}
			h.Set("Access-Control-Allow-Origin", origin)
			h.Set("Access-Control-Expose-Headers", "Retry-After, Location")
		}
		switch r.Method {
		case http.MethodOptions:
			b.answerPreflight(w)
		case http.MethodGet, http.MethodPost, http.MethodDelete:
			moveTicketToHeader(r)
			next.ServeHTTP(w, r)
		default:
			b.sendError(w, r, errNoRoute)
		}
	})
}

func (b *browserServer) answerPreflight(w http.ResponseWriter) {
	h := w.Header()
	if b.preflights.Allow() {
		h.Del("Connection")
	}
	h.Set("Access-Control-Allow-Methods", "GET, POST, DELETE")
	h.Set("Access-Control-Allow-Headers", "Authorization, Content-Type, "+idempotencyHeader+", "+lastEventHeader)
	h.Set("Access-Control-Max-Age", "7200")
	w.WriteHeader(http.StatusNoContent)
}

// moveTicketToHeader removes the ticket from the URL, so that no error or log repeats it. An EventSource can't send headers.
func moveTicketToHeader(r *http.Request) {
	var others []string
	for parameter := range strings.SplitSeq(r.URL.RawQuery, "&") {
		escaped, isTicket := strings.CutPrefix(parameter, ticketParameter+"=")
		if !isTicket {
			others = append(others, parameter)
		} else if ticket, err := url.QueryUnescape(escaped); err == nil && r.Method == http.MethodGet {
			r.Header.Add("Authorization", "Bearer "+ticket)
		}
	}
	r.URL.RawQuery = strings.Join(others, "&")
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
		if why := b.Outside(); why != "" {
			return apierror.Unavailable("%s", why)
		}
		text, err := ticketOf(r)
		if err != nil {
			return err
		}
		claims, timeLeft, err := b.tickets.Verify(text)
		if err != nil {
			return err
		}
		leave, err := b.users.enter(claims, route.pattern == watchRoute)
		if err != nil {
			return err
		}
		defer leave()
		w.Header().Del("Connection")
		b.Verifier.AssignConn(netlimit.FromContext(r.Context()), claims)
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
