package testkit

import "testing"

// SkipSlow skips a test if the race detector is enabled, as in `make go-test ARGS=--race`.
func SkipSlow(tb testing.TB) {
	tb.Helper()
	if RaceEnabled {
		tb.Skip("too slow with the race detector; make go-test runs it without the detector")
	}
}
