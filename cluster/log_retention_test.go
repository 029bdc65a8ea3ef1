package cluster

import (
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func withFrequentSnapshots(c *Config) {
	c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval, c.Raft.TrailingLogs = 64, 100*time.Millisecond, minTrailingLogs
}

func firstLogIndex(tb testing.TB, n *Node) uint64 {
	tb.Helper()
	first, err := n.storage.Logs.FirstIndex()
	if err != nil {
		tb.Fatal(err)
	}
	return first
}

func TestNodeThatWasAwayNeedsOnlyTheLog(t *testing.T) {
	for name, meanwhile := range map[string]func(*testCluster){
		"same leader": func(*testCluster) {},
		"other leader": func(b *testCluster) {
			if err := b.leader().TransferLeadership(b.t.Context()); err != nil {
				b.t.Fatal(err)
			}
		},
		"restarted nodes": func(b *testCluster) {
			for _, name := range b.names[:2] {
				b.kill(name)
				b.start(name)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				sink := &fakeSink{}
				b := startTestCluster(t, 3, func(c *Config) {
					if withFrequentSnapshots(c); c.Name == "node-3" {
						c.Sink = sink
					}
				})
				b.kill("node-3")
				for i := range 300 {
					mustApply(t, b.leader(), clustertest.RegisterWorker(i))
				}
				meanwhile(b)
				time.Sleep(10 * time.Second)
				b.start("node-3")
				b.awaitEqualStates(3)
				if _, resets := sink.counts(); resets > 0 {
					t.Error("node-3 has received a snapshot")
				}

				mustApply(t, b.leader(), clustertest.RegisterWorker(300))
				time.Sleep(3 * time.Second)
				for name, n := range b.nodes {
					if first := firstLogIndex(t, n); first < 100 {
						t.Errorf("%s keeps its log from entry %d, although no node lacks it", name, first)
					}
				}
			})
		})
	}
}

func TestLogForAnAbsentNodeHasALimit(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) {
			withFrequentSnapshots(c)
			c.Raft.TrailingBytes = 1 << 20
		})
		b.kill("node-3")
		for i := range 200 {
			cmd := clustertest.RegisterWorker(i)
			cmd.GetRegisterWorker().TenantId = clustertest.RandomText(uint64(i), 10_000) // refused, so only the log grows
			mustPropose(t, b.leader(), cmd)
		}
		time.Sleep(2 * time.Second)
		for name, n := range b.nodes {
			if kept := n.group.Raft().LastIndex() - firstLogIndex(t, n); kept < 90 || kept > 110 {
				t.Errorf("%s keeps %d entries of 10 kB, want about 1 MiB", name, kept)
			}
		}
		b.start("node-3")
		b.awaitEqualStates(3)
	})
}
