package rest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
)

// browserRoute is a route of the port for browsers. Its pattern must need no more than the permission to create tickets.
type browserRoute struct {
	route
	// parameters lists the allowed parameters of the URL.
	parameters []string
}

func (s *server) browserRoutes() []browserRoute {
	return []browserRoute{
		{route{"POST /api/v1/call/{class}/{key}/{method}", s.callMethod}, []string{"wait"}},
		{route{"GET " + callsPath + "{run}", s.getCall}, []string{"wait"}},
		{route{"DELETE " + callsPath + "{run}", s.cancelCall}, nil},
		{route{watchRoute, s.watchKey}, []string{"after", "text"}},
	}
}

// checkRequest returns an error unless the ticket allows the path, the parameters and the size of a request. [server.findCall]
// checks runs.
func (route browserRoute) checkRequest(r *http.Request, t *auth.Ticket) error {
	if r.PathValue("run") == "" {
		if !strings.EqualFold(r.PathValue("class"), t.Class) || r.PathValue("key") != t.Key {
			return &httpError{http.StatusForbidden, fmt.Sprintf("the ticket is only for the class %q and the key %q", t.Class, t.Key)}
		}
		method := strings.ToLower(r.PathValue("method"))
		switch {
		case route.pattern == watchRoute && !t.Watch:
			return &httpError{http.StatusForbidden, "the ticket doesn't allow watching; create it with watch"}
		case route.pattern != watchRoute && !t.HasMethod(method):
			return &httpError{http.StatusForbidden, fmt.Sprintf("the method %q is not among the ticket's methods %q", input.Shorten(method), t.Methods)}
		}
		// Another spelling could be the exact name of another class or method.
		r.SetPathValue("class", t.Class)
		r.SetPathValue("method", method)
	}
	if err := checkLengths(r); err != nil {
		return err
	}
	q := parseQuery(r)
	for _, name := range slices.Sorted(maps.Keys(q.values)) {
		if !slices.Contains(route.parameters, name) {
			q.addError(input.Invalid("query", name, fmt.Sprintf("is not allowed with a ticket; this route has the parameters %q", route.parameters), ""))
		}
	}
	if limit := int64(t.MaxArgumentBytes); r.ContentLength > limit {
		q.addError(bodyTooLargeError(limit))
	} else {
		r.Body = http.MaxBytesReader(nil, r.Body, limit)
	}
	return q.err
}

// checkLengths returns an error if a part of the request that the handlers parse is longer than a page needs. Parsing costs
// more than reading, and each event of a call repeats the cursors in Last-Event-ID.
func checkLengths(r *http.Request) error {
	const maxCursorBytes, maxOtherBytes = 128, 1024
	lengthOf := func(header string) int { return len(strings.Join(r.Header.Values(header), ",")) }
	return cmp.Or(
		input.Size("query", len(r.URL.RawQuery), maxOtherBytes), input.Size("Accept", lengthOf("Accept"), maxOtherBytes),
		input.Size(idempotencyHeader, lengthOf(idempotencyHeader), maxOtherBytes), input.Size(lastEventHeader, lengthOf(lastEventHeader), maxCursorBytes),
	)
}

// ticketIn returns the ticket of a request's context, or nil if the caller has a token.
func ticketIn(ctx context.Context) *auth.Ticket {
	claims, _ := auth.FromContext(ctx) // handlers are never called without claims
	return claims.Ticket
}

// findCall returns a run that the caller may read and cancel. For a ticket, only its user's calls of its key and methods exist.
func (s *server) findCall(ctx context.Context, tenant state.TenantID, id state.RunID) (state.View, *state.Run, error) {
	view, run, err := s.calls.Run(ctx, tenant, "run", id)
	if t := ticketIn(ctx); err == nil && t != nil && !isCallOf(t, view, run) {
		return view, nil, refusal.New(fsm.CodeNotFound, "run", string(id), cause.Because(cause.RunNotHere))
	}
	return view, run, err
}

func isCallOf(t *auth.Ticket, view state.View, run *state.Run) bool {
	method, isMethod := class.MethodOf(view, run)
	return isMethod && t.HasMethod(method) && run.UsesKey() && run.Sticky.User == t.User &&
		run.Sticky.ID.Key() == t.Key && strings.EqualFold(run.Sticky.ID.Space(), t.Class)
}
