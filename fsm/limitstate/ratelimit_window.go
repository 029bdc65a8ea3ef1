package limitstate

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// RateLimit limits how many units the task runs of a tenant take in a window of time. A unit is, for example, one call
// of a service. A window starts when a task run takes units and no other window is running. When it ends, all units are
// available again.
type RateLimit struct {
	Tenant ids.Tenant
	Key    string
	Limit  int64
	Window time.Duration
	// WindowStart is 0 if no window is running. Left is the number of available units.
	WindowStart clock.Instant
	Left        int64
	// DeclaredByTasks means that tasks define the limit. It is deleted at the end of its window, because the next task
	// run creates it again.
	DeclaredByTasks bool
	// FullAt is the latest time at which all units were available, as wall time in Unix nanoseconds. Users see it in
	// the list of rate limits. No rule depends on it.
	FullAt int64
	// PausedUntil is the end of a pause, during which no task run gets units. PausedUntilWall is the same as wall
	// time. Both are 0 if the rate limit is not paused.
	PausedUntil     clock.Instant
	PausedUntilWall int64
}

// Fields implements codec.Object.
func (x *RateLimit) Fields(c *codec.Codec) {
	codec.Name(c, 1, &x.Tenant)
	codec.Str(c, 2, &x.Key)
	codec.Num(c, 3, &x.Limit)
	codec.Num(c, 4, &x.Window)
	codec.Num(c, 5, &x.WindowStart)
	codec.Num(c, 6, &x.Left)
	codec.Flag(c, 7, &x.DeclaredByTasks)
	codec.Num(c, 8, &x.FullAt)
	codec.Num(c, 9, &x.PausedUntil)
	codec.Num(c, 10, &x.PausedUntilWall)
}

// WindowEnd returns the time when all units are available again, or 0 if no window is running.
func (x *RateLimit) WindowEnd() clock.Instant {
	if x.WindowStart == 0 {
		return 0
	}
	return x.WindowStart.Add(x.Window)
}

// NextChange returns the time at which the rate limit needs its timer: the end of the window or of the pause, whichever
// is first, or 0 if there is neither. For a paused limit that tasks declare, it is always the end of the pause: such a
// limit is deleted at the end of its window, and the pause would be lost.
func (x *RateLimit) NextChange() clock.Instant {
	at := x.WindowEnd()
	isWindowFirst := at != 0 && at < x.PausedUntil && !x.DeclaredByTasks
	if x.PausedUntil == 0 || isWindowFirst {
		return at
	}
	return x.PausedUntil
}

// ID returns the ID of the rate limit, which is unique among all tenants.
func (x *RateLimit) ID() string { return RateLimitID(string(x.Tenant), x.Key) }

// QueuePrefix returns the beginning of all keys of this rate limit. Each task has its own key.
func (x *RateLimit) QueuePrefix() string { return RateKey(string(x.Tenant), x.Key, "") }
