package testkit_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// failureRecorder records a failure instead of failing the test.
type failureRecorder struct {
	testing.TB
	failed bool
}

func (r *failureRecorder) Errorf(string, ...any) { r.failed = true }
func (r *failureRecorder) Fatal(...any)          { r.failed = true }

func TestStepFailsIfItEndsTooEarlyOrTooLate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for took, wantFailure := range map[time.Duration]bool{
			time.Second - 1: true, time.Second: false, 2 * time.Second: false, 2*time.Second + 1: true,
		} {
			r := &failureRecorder{TB: t}
			testkit.TakesBetween(r, time.Second, 2*time.Second, func() { time.Sleep(took) })
			if r.failed != wantFailure {
				t.Errorf("a step of %v: failed is %v, want %v", took, r.failed, wantFailure)
			}
		}
	})
}

func TestRealClockIsRefused(t *testing.T) {
	r := &failureRecorder{TB: t}
	if testkit.RequireVirtualTime(r); !r.failed {
		t.Error("the real clock was accepted")
	}
	testkit.Within(t, 100*365*24*time.Hour, func(t *testing.T) {
		time.Sleep(100 * 365 * 24 * time.Hour)
		testkit.RequireVirtualTime(t)
	})
}

func TestSkipInVirtualTimeIsReported(t *testing.T) {
	var skipping *testing.T
	t.Run("skipping", func(t *testing.T) {
		skipping = t
		testkit.AtOnce(t, func(t *testing.T) { t.Skip("on purpose") })
	})
	if !skipping.Skipped() {
		t.Error("the test counts as passed")
	}
}
