package cluster

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/limpet-dev/limpet/cluster/clustertest"
)

// BenchmarkProposeThroughAFollower measures the throughput of 256 concurrent callers on one follower, in a cluster of
// three nodes with real disks and loopback connections.
func BenchmarkProposeThroughAFollower(b *testing.B) {
	testCluster := newLoopbackCluster(b, 3, nil)
	testCluster.start(testCluster.names...)
	testCluster.awaitReady()
	n := testCluster.follower()
	mustPropose(b, n, clustertest.RegisterWorker(1))
	var next atomic.Int64
	var all sync.WaitGroup
	b.ResetTimer()
	for range 256 {
		all.Go(func() {
			for next.Add(1) <= int64(b.N) {
				if _, err := n.Propose(context.Background(), clustertest.RegisterWorker(1)); err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	all.Wait()
}

// BenchmarkOneCallerAtAFollower measures how long a single caller on a follower waits for the result of a command.
func BenchmarkOneCallerAtAFollower(b *testing.B) {
	testCluster := newLoopbackCluster(b, 3, nil)
	testCluster.start(testCluster.names...)
	testCluster.awaitReady()
	n := testCluster.follower()
	b.ResetTimer()
	for range b.N {
		mustPropose(b, n, clustertest.RegisterWorker(1))
	}
}
