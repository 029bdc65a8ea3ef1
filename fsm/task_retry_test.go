package fsm

import (
	"testing"
	"time"
)

func TestDelay(t *testing.T) {
	for _, c := range []struct {
		name     string
		factor   int64 // in thousandths
		most     time.Duration
		failures int32
		want     time.Duration
	}{
		{"no factor", 0, 0, 5, 0},
		{"no factor, and no failure", 0, 0, 0, 0},
		{"a factor below nothing", -2000, 0, 1, 0},
		{"the least factor", 1, 0, 0, time.Second},
		{"before any failure", 2000, 0, 0, time.Second},
		{"after one", 2000, 0, 1, 2 * time.Second},
		{"after three", 2000, 0, 3, 8 * time.Second},
		{"a factor with a fraction", 1500, 0, 2, 2250 * time.Millisecond},
		{"always the same", 1000, 0, 100, time.Second},
		{"ever shorter", 500, 0, 3, 125 * time.Millisecond},
		{"just below the cap", 2000, 9 * time.Second, 3, 8 * time.Second},
		{"at the cap", 2000, 8 * time.Second, 3, 8 * time.Second},
		{"beyond the cap", 2000, 5 * time.Second, 3, 5 * time.Second},
		{"a cap below a second", 2000, 300 * time.Millisecond, 0, 300 * time.Millisecond},
		{"a cap longer than a day", 2000, 48 * time.Hour, 17, 131072 * time.Second},
		{"a day, where nothing else is said", 2000, 0, 17, 24 * time.Hour},
		{"the last below a day", 2000, 0, 16, 65536 * time.Second},
		{"a factor of a thousand", 1_000_000, 0, 1, 1000 * time.Second},
		{"a larger factor counts as that", 1_000_001, 0, 1, 1000 * time.Second},
		{"no overflow", 1 << 62, 0, 1 << 30, MaxRetryDelay},
		{"no overflow at the longest cap", 1 << 62, 1<<63 - 1, 1 << 30, time.Duration(1<<63 - 1).Truncate(time.Millisecond)},
	} {
		if got := RetryDelay(c.factor, c.most, c.failures); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}
