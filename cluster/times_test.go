package cluster

import (
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The clock of the leader is an hour ahead. Node.Wall must return the leader's time, because it is compared with times
// in the state.
func TestWallReturnsTimeOfLeader(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		var commits, applies atomic.Int64
		wall := func() time.Time { return time.Now().Add(time.Hour) }
		b := startTestCluster(t, 1, func(c *Config) {
			c.Wall = wall
			c.CommitTime = func(time.Duration) { commits.Add(1) }
			c.ApplyTime = func(time.Duration) { applies.Add(1) }
		})
		n := b.leader()
		mustPropose(t, n, clustertest.RegisterWorker(1))
		stamped := time.Unix(0, n.View().Wall())
		if now := n.Wall(); now.Before(stamped) || now.After(wall()) {
			t.Errorf("state stamped at %v: got current time %v", stamped, now)
		}
		b.await(maxWait, func() error { // the leader measures a commit after it has answered the caller
			if commits.Load() == 0 || applies.Load() == 0 {
				return fmt.Errorf("got %d commits and %d applied entries, want at least 1 each", commits.Load(), applies.Load())
			}
			return nil
		})
	})
}
