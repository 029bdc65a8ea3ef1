package propose

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Clock creates the stamps of the log entries during one leadership. A stamp contains the cluster time, which follows
// the monotonic clock of this process. Each stamp has a later instant than the one before, so an instant identifies an
// entry. Only one goroutine may use a Clock.
type Clock struct {
	base           state.Instant
	start          time.Time
	last           state.Instant
	wall           func() time.Time
	monotonicClock func() time.Time // monotonic clock; only differences between its times are used
}

// NewClock returns a clock that continues from a state. at is the instant of that state. led is how long this node has
// had a leader since it applied the state. Without led, a quiet cluster would lose time whenever its leader changes.
// Time without a leader doesn't count, because workers could not report then.
func NewClock(at state.Instant, led time.Duration, wall, mono func() time.Time) *Clock {
	return &Clock{base: at.Add(max(0, led)), start: mono(), last: at, wall: wall, monotonicClock: mono}
}

// Now returns the current cluster time.
func (c *Clock) Now() state.Instant {
	return max(c.base.Add(c.monotonicClock().Sub(c.start)), c.last)
}

// Stamp returns the stamp of the next entry.
func (c *Clock) Stamp() state.Stamp {
	c.last = max(c.Now(), c.last+1)
	return state.Stamp{Instant: c.last, Wall: c.wall().UnixNano()}
}
