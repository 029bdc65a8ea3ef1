package cluster

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestWatchersOfAKeyAreCountedAtAllNodes(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(cfg *Config) { cfg.Watchers = func(key state.KeyID) int { return len(key) } })
		if n, isIncomplete := b.follower().CountWatchers(t.Context(), "t/c/1"); n != 15 || isIncomplete {
			t.Errorf("got %d watchers (incomplete: %t), want 5 of each node", n, isIncomplete)
		}
		b.kill(string(b.follower().Name()))
		if n, isIncomplete := b.leader().CountWatchers(t.Context(), "t/c/1"); n != 10 || !isIncomplete {
			t.Errorf("got %d watchers (incomplete: %t), want at least 10", n, isIncomplete)
		}
	})
}
