package cluster

import (
	"testing"

	"github.com/limpet-dev/limpet/fsm/settings"
)

func TestMaxLiveBytesFitsSmallestNode(t *testing.T) {
	const gib = 1 << 30
	small, big := settings.ForMemory(gib), settings.ForMemory(64*gib)
	for _, c := range []struct {
		name     string
		have     int64
		smallest uint64
		all      bool
		want     int64
	}{
		{"a new cluster", 0, gib, true, small},
		{"cluster with an older build", settings.DefaultMaxLiveBytes, gib, true, small},
		{"larger machines than the default needs", settings.DefaultMaxLiveBytes, 64 * gib, true, big},
		{"unknown limit of one node", settings.DefaultMaxLiveBytes, 64 * gib, false, 0},
		{"a small node joins", big, gib, false, small},
		{"the small node has left", small, 64 * gib, true, big},
		{"nothing new", small, gib, true, 0},
		{"no known limits", big, 0, true, 0},
		{"value set by an operator", 8 * gib, gib, true, 0},
	} {
		if got := chooseMaxLiveBytes(settings.Settings{MaxLiveBytes: c.have}, c.smallest, c.all); got != c.want {
			t.Errorf("%s: got max-live-bytes %d, want %d", c.name, got, c.want)
		}
	}
}
