package member

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/limpet-dev/limpet/cluster/awake"
)

// Contact records when this node last had a leader, or was the leader itself. Its times must come from a clock that
// excludes pauses of the process, such as [awake.Clock].
type Contact struct {
	startedAt         time.Time
	lastLeaderContact atomic.Pointer[time.Time]
	isolated          atomic.Bool
	// leaderlessTime is the sum of all finished periods without a leader, in nanoseconds.
	leaderlessTime atomic.Int64
}

// NewContact returns the record of when a node last had a leader. The node starts at the time now.
func NewContact(now time.Time) *Contact { return &Contact{startedAt: now} }

// recordLeader records that there was a leader at the time seen. If the last contact was more than awake.Stall earlier,
// the time in between counts as a period without a leader.
func (c *Contact) recordLeader(seen time.Time) {
	gap := seen.Sub(c.lastContact())
	if gap <= 0 {
		return
	}
	if gap > awake.Stall {
		c.leaderlessTime.Add(int64(gap))
	}
	c.lastLeaderContact.Store(&seen)
}

// LedTime converts a time to a clock that stops while there is no leader, so that timeouts don't expire in that time.
func (c *Contact) LedTime(moment time.Time) time.Time {
	return moment.Add(-time.Duration(c.leaderlessTime.Load()))
}

// lastContact returns when there was last a leader, or when the node started if there was none yet.
func (c *Contact) lastContact() time.Time {
	if t := c.lastLeaderContact.Load(); t != nil {
		return *t
	}
	return c.startedAt
}

// LedSince returns how much time with a leader has passed since moment, which must be a result of LedTime.
func (c *Contact) LedSince(moment time.Time) time.Duration {
	return max(0, c.LedTime(c.lastContact()).Sub(moment))
}

// SinceContact returns how long there has been no leader at the time now.
func (c *Contact) SinceContact(now time.Time) time.Duration { return max(0, now.Sub(c.lastContact())) }

// StartedAt returns when the node started.
func (c *Contact) StartedAt() time.Time { return c.startedAt }

// HasNoLeader reports whether this node has had no leader for some time, or since its start.
func (c *Contact) HasNoLeader() bool { return c.isolated.Load() || c.lastLeaderContact.Load() == nil }

// Watch updates the contact until ctx ends. A node is isolated when it has had no leader for the duration after. latest
// returns the current time and the time of the last contact with a leader. Watch calls changed whenever the node
// becomes isolated, and when it has a leader again.
func (c *Contact) Watch(ctx context.Context, after time.Duration, latest func() (now, led time.Time), changed func(isolated bool)) {
	for range awake.Ticks(ctx, awake.Tick) {
		now, led := latest()
		c.recordLeader(led)
		isolated := now.Sub(c.lastContact()) >= after
		if c.isolated.Swap(isolated) != isolated {
			changed(isolated)
		}
	}
}
