package rest

import (
	"fmt"
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
)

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
