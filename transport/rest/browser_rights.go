package rest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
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
		{route{"GET " + callsPath + "{run}", s.getCall}, []string{"wait", "attempt"}},
		{route{listCallsRoute, s.listCalls}, []string{"after"}},
		{route{"DELETE " + callsPath + "{run}", s.cancelCall}, nil},
		{route{watchRoute, s.watchKey}, []string{"after", "text"}},
	}
}

// checkRequest returns an error unless the ticket allows the path, the parameters and the size of a request. [server.findCall]
// checks runs.
func (route browserRoute) checkRequest(r *http.Request, t *auth.Ticket) error {
	if r.PathValue("run") == "" {
		if err := checkTicketKey(t, r.PathValue("class"), r.PathValue("key")); err != nil {
			return err
		}
		method := strings.ToLower(r.PathValue("method"))
		switch {
		case route.pattern == watchRoute && !t.Watch:
			return &httpError{http.StatusForbidden, "the ticket doesn't allow watching; create it with watch"}
		case route.pattern != watchRoute && route.pattern != listCallsRoute && !t.HasMethod(method):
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

func checkTicketKey(t *auth.Ticket, className, key string) error {
	if !strings.EqualFold(className, t.Class) || key != t.Key {
		return &httpError{http.StatusForbidden, fmt.Sprintf("the ticket is only for the class %q and the key %q", t.Class, t.Key)}
	}
	return nil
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

// These limits apply to one user of one key. They don't apply to one ticket, because a user can get any number of tickets.
const (
	// burstSeconds is the time for which a user can save up requests.
	burstSeconds    = 3
	maxUserRequests = 32 // open requests at a node, without watchers
	maxUserWatchers = 16 // at a node
	// maxUserCalls limits the unfinished calls of each method, so that a full queue doesn't block a method that stops the work.
	maxUserCalls = 20
	// maxKeyCalls is the number of unfinished runs at which a key accepts no more calls from browsers.
	maxKeyCalls = 1000
	// ticketIdempotencyTTL is short, because all keys are in the memory of every node.
	ticketIdempotencyTTL = 5 * time.Minute
)

type keyUser struct {
	tenant           state.TenantID
	class, key, user string
}

type userLoad struct {
	rate               *rate.Limiter
	requests, watchers int
}

// userLimits counts the requests of each user at this node. The zero value is ready for use.
type userLimits struct {
	mu      sync.Mutex
	users   map[keyUser]*userLoad
	sweepAt int // number of users at which the idle ones are removed
}

// enter counts a request until the caller calls leave, or returns an error if the user has too many.
func (l *userLimits) enter(c *auth.Claims, isWatcher bool) (leave func(), err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	load := l.loadOf(c)
	field, open, limit := "requests", &load.requests, maxUserRequests
	if isWatcher {
		field, open, limit = "watchers", &load.watchers, maxUserWatchers
	}
	if *open >= limit {
		return nil, apierror.Exhausted(field, "", fmt.Sprintf("the user has %d open %s for this key, which is the limit", limit, field), "close some, or try again later")
	}
	if !load.rate.Allow() {
		return nil, apierror.Exhausted("requests", "", fmt.Sprintf("the ticket allows %d requests per second", c.Ticket.RequestsPerSecond), "try again in a second")
	}
	*open++
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		*open--
	}, nil
}

// loadOf returns the entry of a ticket's user, with the rate of this ticket.
func (l *userLimits) loadOf(c *auth.Claims) *userLoad {
	t := c.Ticket
	id, limit, burst := keyUser{c.Tenant, t.Class, t.Key, t.User}, rate.Limit(t.RequestsPerSecond), burstSeconds*int(t.RequestsPerSecond)
	load := l.users[id]
	if load == nil {
		l.sweep()
		load = &userLoad{rate: rate.NewLimiter(limit, burst)}
		l.users[id] = load
	}
	if load.rate.Limit() != limit {
		load.rate.SetLimit(limit)
		load.rate.SetBurst(burst)
	}
	return load
}

// sweep removes the users who are idle and have their full burst, whenever the number of users has doubled.
func (l *userLimits) sweep() {
	const minSweepAt = 1024
	if l.users == nil {
		l.users = map[keyUser]*userLoad{}
	}
	if len(l.users) < max(l.sweepAt, minSweepAt) {
		return
	}
	maps.DeleteFunc(l.users, func(_ keyUser, u *userLoad) bool {
		return u.requests+u.watchers == 0 && u.rate.Tokens() >= float64(u.rate.Burst())
	})
	l.sweepAt = 2 * len(l.users)
}

// checkUnfinishedCalls returns an error if the user or the key has too many. Requests that arrive together can exceed the limits.
func checkUnfinishedCalls(view state.View, t *auth.Ticket, method *state.Workflow) error {
	key := state.NewKeyID(method.Tenant, view.MustVersion(method.Latest).KeySpace, t.Key)
	all, own := 0, 0
	for _, stage := range state.KeyStages() {
		for run := range view.KeyRuns(key, stage) {
			if run.Workflow == method.ID && run.Sticky.User == t.User {
				own++
			}
			if all++; own == maxUserCalls || all == maxKeyCalls {
				want := fmt.Sprintf("a user can have %d unfinished calls of a method, and a key %d in all", maxUserCalls, maxKeyCalls)
				return apierror.Exhausted("calls", "", want, "try again when a call has ended")
			}
		}
	}
	return nil
}
