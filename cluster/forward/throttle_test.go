package forward

import (
	"testing"
	"time"
)

func TestNodeForwardsLittleMoreThanTheLeaderAccepts(t *testing.T) {
	var l Throttle
	now := time.Unix(1, 0)
	if !l.Admit(now) {
		t.Fatal("a call was refused before the leader refused any")
	}
	l.CountRefusal(2*time.Second, now)
	asked, calls := 0, 0
	for range 100 { // ten seconds with 100 calls every 100 ms, of which the leader accepts 10
		now = now.Add(100 * time.Millisecond)
		for i := range 100 {
			calls++
			if !l.Admit(now) {
				continue
			}
			asked++
			if i < 10 {
				l.CountAccepted(1)
			} else {
				l.CountRefusal(2*time.Second, now)
			}
		}
	}
	if asked < 1000 || asked > calls*2/5 {
		t.Errorf("got %d of %d calls forwarded to a leader that accepts %d", asked, calls, calls/10)
	}
	if l.retryAfter < 2*time.Second || l.retryAfter > MaxRetryAfter {
		t.Errorf("got retry time %v", l.retryAfter)
	}
	now = now.Add(2 * SaturationTime)
	for range 1000 {
		if !l.Admit(now) {
			t.Fatal("a call was refused long after the leader's last refusal")
		}
	}
}

// After a short stall, the leader accepts as many calls as before, so the throttle must not lower its limit much.
func TestShortStallChangesTheLimitSlowly(t *testing.T) {
	var l Throttle
	now := time.Unix(1, 0)
	asked := func() (n int) { // makes 300 calls in the next interval, and returns how many of them the throttle lets through
		now = now.Add(adjustInterval)
		for range 300 {
			if l.Admit(now) {
				n++
			}
		}
		return n
	}
	l.CountRefusal(time.Second, now)
	for range 20 {
		l.acceptedCalls = min(asked(), 100)
		l.CountRefusal(time.Second, now)
	}
	if n := asked(); n < 150 || n > 250 {
		t.Errorf("got %d calls forwarded to a leader that accepts 100", n)
	}
	for i := range 2 { // the leader accepts none of the calls
		l.CountRefusal(time.Second, now)
		if n := asked(); n < 100 {
			t.Errorf("after %d intervals of a stall got %d forwarded calls, want at least 100", i+1, n)
		}
	}
	for range 20 {
		l.CountRefusal(time.Second, now)
		asked()
	}
	if n := asked(); n > minForwarded {
		t.Errorf("after a long stall got %d forwarded calls", n)
	}
}

// Clients make 100 calls in each interval after the leader's refusal. Each case is one interval.
func TestForwardedCallsAfterARefusal(t *testing.T) {
	var l Throttle
	refused := time.Unix(1, 0)
	l.CountRefusal(time.Second, refused)
	for i, c := range []struct {
		asked, accepted int // number of calls that the throttle lets through, and number of those that the leader accepts
		retryAfter      time.Duration
	}{
		{100, 20, time.Second}, // no limit, because it is unknown how many calls the leader accepts
		{minForwarded + 40, 31, 5 * time.Second},
		{minForwarded + 2*26, 16, 5 * time.Second}, // after 31 accepted calls, the average rises from 20 to 26, by half of the difference
		{minForwarded + 2*23, 2, 5 * time.Second},  // after 16 accepted calls, the average falls from 26 to 23, by a quarter of the difference
		{minForwarded + 2*17, 0, 5 * time.Second},
		{100, 0, 5 * time.Second}, // the refusal has expired
	} {
		now, before, asked := refused.Add(time.Duration(i)*adjustInterval), l.Refused(), 0
		for range 100 {
			if l.Admit(now) {
				asked++
			}
		}
		l.CountAccepted(c.accepted)
		if asked != c.asked || l.RetryAfter() != c.retryAfter || l.Refused()-before != int64(100-asked) {
			t.Errorf("%v after the refusal got %d forwarded calls, want %d; %d refused, retry time %v", now.Sub(refused), asked, c.asked, l.Refused()-before, l.RetryAfter())
		}
	}
}

func TestRefusalExpires(t *testing.T) {
	at := time.Unix(1, 0)
	for after, want := range map[time.Duration][2]bool{0: {true, true}, SaturationTime: {true, true}, SaturationTime + 1: {false, true}, inheritTime: {false, true}, inheritTime + 1: {false, false}} {
		var l Throttle
		l.CountRefusal(time.Second, at)
		if got := [2]bool{l.Saturated(at.Add(after)), l.InheritsSaturation(at.Add(after))}; got != want {
			t.Errorf("%v after a refusal got saturated and inherited %v, want %v", after, got, want)
		}
	}
}
