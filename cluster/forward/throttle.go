package forward

import (
	"math"
	"time"
)

const (
	// SaturationTime is how long a node treats the leader as saturated after a refusal.
	SaturationTime = time.Second
	// MaxRetryAfter is the longest time after which a refused caller is told to try again.
	MaxRetryAfter = 10 * time.Second

	// adjustInterval is the time between two adjustments of the limit for forwarded calls.
	adjustInterval = 250 * time.Millisecond
	// If this node becomes the leader within inheritTime after a refusal by the previous leader, it starts saturated.
	// An election takes less time.
	inheritTime = 15 * time.Second
	// In each interval, a node forwards up to forwardFactor times as many calls as the leader accepts, plus
	// minForwarded. So it notices when the leader accepts more.
	forwardFactor  = 2
	minForwarded   = 8
	noForwardLimit = math.MaxInt // value of maxForwarded while it is unknown how many calls the leader accepts
)

// Throttle refuses new runs at a follower while the leader refuses most of them, so that they don't add to the leader's load.
// The zero value admits all calls. It is not safe for concurrent use.
type Throttle struct {
	refusedAt  time.Time     // time of the leader's latest refusal
	retryAfter time.Duration // the leader's advice for refused callers
	// intervalStart is when the current interval began. calls, forwardedCalls and acceptedCalls count from then on.
	intervalStart  time.Time
	calls          int   // number of all calls, forwarded or not
	forwardedCalls int   // calls that were forwarded to the leader
	acceptedCalls  int   // calls that the leader accepted
	acceptedRate   int   // average number of accepted calls per interval
	maxForwarded   int   // limit for forwardedCalls
	refusedCalls   int64 // number of calls that this node has refused in total
}

// Admit reports whether a call may be forwarded to the leader, and counts it.
func (t *Throttle) Admit(now time.Time) bool {
	if !t.Saturated(now) {
		return true
	}
	if now.Sub(t.intervalStart) >= adjustInterval {
		t.updateRate()
		t.retryAfter = max(t.retryAfter, min(time.Duration(t.calls/max(1, t.acceptedRate))*time.Second, MaxRetryAfter))
		t.maxForwarded = minForwarded + forwardFactor*t.acceptedRate
		t.intervalStart, t.calls, t.forwardedCalls, t.acceptedCalls = now, 0, 0, 0
	}
	t.calls++
	if t.forwardedCalls >= t.maxForwarded {
		t.refusedCalls++
		return false
	}
	t.forwardedCalls++
	return true
}

// updateRate adjusts the average number of accepted calls to the interval that has just ended. The average rises by
// half of an increase, but falls only by a quarter of a decrease. The reason is that after a short stall, a leader
// accepts as many calls as before.
func (t *Throttle) updateRate() {
	switch more := t.acceptedCalls - t.acceptedRate; {
	case t.maxForwarded == noForwardLimit:
		t.acceptedRate = t.acceptedCalls
	case more > 0:
		t.acceptedRate += (more + 1) / 2
	default:
		t.acceptedRate += (more - 3) / 4 // rounds down, so that the average can fall to the number of accepted calls
	}
}

// CountAccepted records that the leader has accepted this number of calls. The more it accepts, the more are forwarded.
func (t *Throttle) CountAccepted(calls int) { t.acceptedCalls += calls }

// CountRefusal counts a refusal by the leader. retryAfter is the leader's advice for the caller.
func (t *Throttle) CountRefusal(retryAfter time.Duration, now time.Time) {
	if !t.Saturated(now) {
		t.intervalStart, t.calls, t.forwardedCalls, t.acceptedCalls, t.maxForwarded = now, 0, 0, 0, noForwardLimit
	}
	t.refusedAt, t.retryAfter = now, retryAfter
}

// Saturated reports whether the leader has refused a new run within [SaturationTime].
func (t *Throttle) Saturated(now time.Time) bool { return t.refusedWithin(SaturationTime, now) }

// InheritsSaturation reports whether this node should start saturated if it became the leader now.
func (t *Throttle) InheritsSaturation(now time.Time) bool { return t.refusedWithin(inheritTime, now) }

func (t *Throttle) refusedWithin(span time.Duration, now time.Time) bool {
	return !t.refusedAt.IsZero() && now.Sub(t.refusedAt) <= span
}

// RetryAfter returns when a refused caller should try again.
func (t *Throttle) RetryAfter() time.Duration { return t.retryAfter }

// Refused returns the number of calls that were not forwarded, in total.
func (t *Throttle) Refused() int64 { return t.refusedCalls }
