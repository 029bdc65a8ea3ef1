package propose

import (
	"time"

	"github.com/limpet-dev/limpet/fsm"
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

// The time of the state advances only with a log entry. So a leader without commands writes empty entries:
//
//   - when a timer is due, also the timer of a parked key;
//   - when an object is due for removal, such as a finished run or an expired idempotency key;
//   - now and then on the way to such a deadline, because a restart loses the cluster time since the latest entry.
//
// Without deadlines, it writes nothing. Between two entries, nodes estimate the time; see [state.View.AtWall].

const (
	// removalInterval is the minimum age of the latest entry before an entry that only removes objects.
	removalInterval = time.Second
	// backlogInterval replaces removalInterval if the latest entry could not remove all objects that were due.
	backlogInterval = 20 * time.Millisecond
	// maxUnrecordedTime limits the time that a restart loses. For distant deadlines, the limit is the remaining time
	// divided by unrecordedShare.
	maxUnrecordedTime = time.Minute
	unrecordedShare   = 100
)

// nextIdleEntry returns the cluster time at which the state v needs an entry even without commands. parkedDue is the
// argument of [Proposer.SetParkedDue].
func nextIdleEntry(v state.View, parkedDue state.Instant) (at state.Instant, ok bool) {
	now := v.Now()
	at, ok = v.NextTimer()
	if isFirst := !ok || parkedDue < at; isFirst && parkedDue > now {
		at, ok = parkedDue, true
	}
	if removal, hasRemoval := fsm.NextRemoval(v); hasRemoval {
		if removal <= now {
			removal = now.Add(backlogInterval)
		} else {
			removal = max(removal, now.Add(removalInterval))
		}
		if !ok || removal < at {
			at, ok = removal, true
		}
	}
	return min(at, now.Add(max(maxUnrecordedTime, at.Sub(now)/unrecordedShare))), ok
}

// isIdleEntryDue reports whether the state needs an entry now, even without commands.
func (p *Proposer) isIdleEntryDue() bool {
	next, ok := nextIdleEntry(p.view, state.Instant(p.parkedDue.Load()))
	return ok && next <= p.cfg.Clock.Now()
}

// SetParkedDue sets the next deadline of a parked key, which the state doesn't contain. 0 means no deadline.
func (p *Proposer) SetParkedDue(at state.Instant) {
	if p.parkedDue.Swap(int64(at)) != int64(at) {
		signal(p.queue.wake)
	}
}
