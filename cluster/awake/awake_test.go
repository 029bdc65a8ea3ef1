package awake

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

// The pause of a leader must not count as silence of its workers.
func TestPausesAreNotCounted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a Clock
		heard := a.Now()
		time.Sleep(time.Hour)
		if silent := a.Now().Sub(heard); silent > Stall {
			t.Errorf("after a pause of an hour: got %v of silence, want at most Stall", silent)
		}
	})
}

func TestTicksSkipsMissedTicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		began, turns := time.Now(), 0
		for range Ticks(ctx, time.Second) {
			if turns++; turns == 1 {
				time.Sleep(10*time.Second + time.Millisecond) // meanwhile, one tick waits and the others are skipped
			}
			if turns == 4 {
				cancel()
			}
		}
		if took := time.Since(began); turns != 4 || took != 13*time.Second {
			t.Errorf("got %d iterations in %v, want 4 in 13s", turns, took)
		}
	})
}
