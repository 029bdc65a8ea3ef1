package member

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/awake"
)

// Periods without a leader don't count as time under a leader.
func TestTimeWithoutLeaderIsNotCounted(t *testing.T) {
	start := time.Now()
	c := NewContact(start)
	hear := func(from, to time.Duration) {
		for d := from; d <= to; d += awake.Tick {
			c.recordLeader(start.Add(d))
		}
	}
	hear(0, 5*time.Second)
	applied := c.LedTime(start.Add(5 * time.Second))
	hear(35*time.Second, 37*time.Second)
	if got := c.LedSince(applied); got != 2*time.Second {
		t.Errorf("got %v of contact after a gap of 30s, want 2s", got)
	}
}

func TestNodeIsIsolatedWhileItHasNoLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const after = 5 * time.Second
		var mu sync.Mutex
		c, led, leads, told := NewContact(time.Now()), time.Now(), true, []bool(nil)
		updateHealth := func() (now, seen time.Time) {
			mu.Lock()
			defer mu.Unlock()
			if leads {
				led = time.Now()
			}
			return time.Now(), led
		}
		lead := func(does bool) {
			mu.Lock()
			defer mu.Unlock()
			leads = does
		}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		if !c.HasNoLeader() {
			t.Error("a new node reports contact with a leader")
		}
		go c.Watch(ctx, after, updateHealth, func(isolated bool) {
			mu.Lock()
			defer mu.Unlock()
			told = append(told, isolated)
		})
		wait := func(d time.Duration, lost bool, want ...bool) {
			t.Helper()
			time.Sleep(d)
			synctest.Wait()
			mu.Lock()
			defer mu.Unlock()
			if c.HasNoLeader() != lost || !slices.Equal(told, want) || c.SinceContact(time.Now()) != time.Since(led) {
				t.Errorf("%v since the last contact: got lost %v and changes %v, want %v and %v", c.SinceContact(time.Now()), c.HasNoLeader(), told, lost, want)
			}
		}
		wait(time.Second, false)
		lead(false)
		wait(after-awake.Tick, false)
		wait(2*awake.Tick, true, true)
		lead(true)
		wait(2*awake.Tick, false, true, false)
	})
}
