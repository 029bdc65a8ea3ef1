package limitstate_test

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/clock"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

func TestEndOfWindowAndPause(t *testing.T) {
	const window, opened = time.Minute, clock.Instant(100)
	end := opened.Add(window)
	for _, x := range []struct {
		name        string
		of          limitstate.RateLimit
		refill, due clock.Instant
	}{
		{"no window runs", limitstate.RateLimit{}, 0, 0},
		{"a window runs", limitstate.RateLimit{WindowStart: opened}, end, end},
		{"paused, and no window runs", limitstate.RateLimit{PausedUntil: 7}, 0, 7},
		{"the pause is the longer one", limitstate.RateLimit{WindowStart: opened, PausedUntil: end + 1}, end, end},
		{"the window is the longer one", limitstate.RateLimit{WindowStart: opened, PausedUntil: end - 1}, end, end - 1},
		{"declared, and forgotten with its window", limitstate.RateLimit{WindowStart: opened, DeclaredByTasks: true}, end, end},
		{"declared, and not forgotten while it is paused", limitstate.RateLimit{WindowStart: opened, DeclaredByTasks: true, PausedUntil: end + 1}, end, end + 1},
	} {
		x.of.Window = window
		if refill, due := x.of.WindowEnd(), x.of.NextChange(); refill != x.refill || due != x.due {
			t.Errorf("%s: got end of window %d, next change %d; want %d, %d", x.name, refill, due, x.refill, x.due)
		}
	}
}
