package propose

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

func TestClusterTimeAlwaysAdvances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewClock(1000, 5*time.Second, time.Now, time.Now)
		first := c.Stamp().Instant
		if want := state.Instant(1000).Add(5 * time.Second); first != want {
			t.Errorf("got first instant %d, want %d", first, want)
		}
		if second := c.Stamp().Instant; second != first+1 {
			t.Errorf("got instant %d at the same time as %d, want the next one", second, first)
		}
		time.Sleep(time.Second)
		synctest.Wait()
		if got := c.Stamp().Instant; got != first.Add(time.Second) {
			t.Errorf("got instant %d a second after %d; they must differ by a second", got, first)
		}
		if got := NewClock(1000, -time.Hour, time.Now, time.Now).Stamp().Instant; got != 1001 {
			t.Errorf("got first instant %d with a negative led, want 1001", got)
		}
	})
}
