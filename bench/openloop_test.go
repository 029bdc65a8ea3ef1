package bench

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestPaceKeepsSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		out := make(chan time.Time)
		var n int
		go func() {
			n = sendDueTimes(t.Context(), 250, 2*time.Second, out)
			close(out)
		}()
		i := 0
		for due := range out {
			if want := start.Add(time.Duration(i) * 4 * time.Millisecond); !due.Equal(want) || time.Now() != due {
				t.Errorf("arrival %d is due at %v and came at %v, want %v", i, due.Sub(start), time.Since(start), want.Sub(start))
			}
			i++
		}
		if i != 500 || n != 500 {
			t.Errorf("got %d arrivals, and pace returned %d; want 500", i, n)
		}
	})
}

// A slow sender must not change the due times of later runs, because their latencies would not include the delay.
func TestPaceHasNoCoordinatedOmission(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		out := make(chan time.Time)
		go func() {
			sendDueTimes(t.Context(), 100, time.Second, out)
			close(out)
		}()
		var worst time.Duration
		i := 0
		for due := range out {
			if i == 10 {
				time.Sleep(300 * time.Millisecond)
			}
			worst = max(worst, time.Since(due))
			if want := start.Add(time.Duration(i) * 10 * time.Millisecond); !due.Equal(want) {
				t.Errorf("arrival %d is due at %v, want %v", i, due.Sub(start), want.Sub(start))
			}
			i++
		}
		if i != 100 || worst != 300*time.Millisecond {
			t.Errorf("got %d arrivals with a maximum delay of %v, want 100 and 300ms", i, worst)
		}
	})
}

func TestPaceEndsWithContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 95*time.Millisecond)
		defer cancel()
		out := make(chan time.Time, 1000)
		if n := sendDueTimes(ctx, 100, time.Hour, out); n != 10 {
			t.Errorf("got %d arrivals in 95ms, want 10", n)
		}
	})
}
