package testkit

import (
	"testing"
	"testing/synctest"
	"time"
)

// AtOnce runs a test in virtual time, and fails it if the clock advances. The clock advances only when all goroutines
// wait. So the test fails if an answer is right, but comes only after a timeout, a poll or a repeated message.
func AtOnce(t *testing.T, test func(*testing.T)) {
	t.Helper()
	Within(t, 0, test)
}

// Within runs a test in virtual time, and fails it if it takes longer than limit. The time of cleanup functions doesn't
// count.
func Within(t *testing.T, limit time.Duration, test func(*testing.T)) {
	t.Helper()
	var inner *testing.T
	synctest.Test(t, func(t *testing.T) {
		t.Helper()
		inner = t
		TakesBetween(t, 0, limit, func() { test(t) })
	})
	if inner.Skipped() { // synctest would report the test as passed
		t.SkipNow()
	}
}

// Takes calls step, and fails the test unless step takes exactly the given virtual time.
func Takes(tb testing.TB, want time.Duration, step func()) {
	tb.Helper()
	TakesBetween(tb, want, want, step)
}

// TakesBetween calls step, and fails the test unless step takes at least shortest and at most longest in virtual time.
func TakesBetween(tb testing.TB, shortest, longest time.Duration, step func()) {
	tb.Helper()
	RequireVirtualTime(tb)
	start := time.Now()
	step()
	switch took := time.Since(start); {
	case took > longest:
		tb.Errorf("too late: it took %v of virtual time, want at most %v", took, longest)
	case took < shortest:
		tb.Errorf("too early: it took %v of virtual time, want at least %v", took, shortest)
	}
}

// RequireVirtualTime stops a test that uses the real clock. Benchmarks can use it.
func RequireVirtualTime(tb testing.TB) {
	tb.Helper()
	if _, isBenchmark := tb.(*testing.B); !isBenchmark && !inVirtualTime() {
		tb.Fatal("this test uses the real clock: run it with testkit.AtOnce, testkit.Within or synctest.Test")
	}
}

// inVirtualTime reports whether the goroutine runs in synctest.Test. Only there, times have no reading of the monotonic
// clock, which Round(0) removes.
func inVirtualTime() bool {
	now := time.Now()
	return now == now.Round(0) //nolint:staticcheck // Equal would ignore the difference
}
