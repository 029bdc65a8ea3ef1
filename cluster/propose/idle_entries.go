package propose

import (
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The time of the state advances only with a log entry. So a leader without commands writes empty entries:
//
//   - when a timer is due;
//   - when an object is due for removal, such as a finished run or an expired idempotency key;
//   - now and then on the way to such a deadline, because a restart loses the cluster time since the latest entry;
//   - for a consistent read if the latest entry is old, because a node that has restarted can't tell the age of an entry.
//
// Without deadlines and readers, it writes nothing. Between two entries, nodes estimate the time; see [state.View.AtWall].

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

// nextIdleEntry returns the cluster time at which the state v needs an entry even without commands.
func nextIdleEntry(v state.View) (at state.Instant, ok bool) {
	now := v.Now()
	at, ok = v.NextTimer()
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
	next, ok := nextIdleEntry(p.view)
	return ok && next <= p.cfg.Clock.Now()
}

// ReadInstant returns the cluster time that a node must have applied before a linearizable read. Usually, this is
// [Proposer.Newest]. If that entry is old, ReadInstant requests another one, and returns a time that only it reaches.
func (p *Proposer) ReadInstant() state.Instant {
	instant, wall := p.Newest(), p.newestWall.Load()
	if wall == 0 || p.cfg.Clock.wall().Sub(time.Unix(0, wall)) <= maxUnrecordedTime {
		return instant
	}
	p.requestEmptyEntry()
	return instant + 1
}

func (p *Proposer) requestEmptyEntry() {
	p.emptyEntryRequested.Store(true)
	signal(p.queue.wake)
}
