package bench

import (
	"context"
	"math"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// measureSlowingTarget measures one caller whose runs take 100 ms in the first minute, and 500 ms afterwards.
func measureSlowingTarget(t *testing.T, o *Options) Figures {
	t.Helper()
	began := time.Now()
	o.Outstanding = 1
	f, err := o.newClosedLoop("test", 1, func(int) batchStarter {
		return func(_ context.Context, ends resultChan) error {
			if time.Since(began) >= time.Minute {
				time.Sleep(400 * time.Millisecond)
			}
			time.Sleep(100 * time.Millisecond)
			ends <- runOutcome{ok: true, at: time.Now()}
			return nil
		}
	}).run(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return f
}

func TestLongMeasurementShowsEachMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := measureSlowingTarget(t, &Options{Duration: 2 * time.Minute})
		if len(f.Minutes) != 2 {
			t.Fatalf("got the minutes %+v, want two", f.Minutes)
		}
		for i, want := range []Point{{Second: 60, Runs: 10, P99: 100}, {Second: 120, Runs: 2, P99: 500}} {
			if got := f.Minutes[i]; got.Second != want.Second || math.Abs(got.Runs-want.Runs) > 0.1 || math.Abs(got.P99-want.P99) > 1 {
				t.Errorf("minute %d is %+v, want %+v", i+1, got, want)
			}
		}
		var text strings.Builder
		if f.print(&text, ""); !strings.Contains(text.String(), "minute 2: 2 runs/s, p99 500") {
			t.Errorf("the text lacks the second minute:\n%s", &text)
		}
	})
}

func TestShortMeasurementHasNoMinutes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		if f := measureSlowingTarget(t, &Options{Duration: 119 * time.Second}); len(f.Minutes) > 0 {
			t.Errorf("got the minutes %+v, want none", f.Minutes)
		}
	})
}

func TestMeasurementOfSomeRunsEndsWithTheLastOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		// The warm-up ends in the middle of a run, which doesn't count. Two more runs follow.
		f := measureSlowingTarget(t, &Options{Runs: 2, Duration: time.Minute, Warmup: 50 * time.Millisecond})
		if f.Runs != 2 || f.Seconds != 0.25 {
			t.Errorf("got %d runs in %v s, want 2 in 0.25 s", f.Runs, f.Seconds)
		}
	})
}
