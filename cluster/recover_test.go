package cluster

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/recovery"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// openStoppedNode opens the data directory of a stopped node.
func (b *testCluster) openStoppedNode(name string) *recovery.StoppedNode {
	b.t.Helper()
	s, err := recovery.Open(b.dirs[name])
	if err != nil {
		b.t.Fatal(err)
	}
	s.Dial = b.endpoints[name].Dial
	return s
}

// destroy kills a node and deletes its data.
func (b *testCluster) destroy(name string) {
	b.t.Helper()
	b.kill(name)
	b.deleteData(name)
}

// deleteData deletes the data directory of a stopped node.
func (b *testCluster) deleteData(name string) {
	b.t.Helper()
	if err := os.RemoveAll(b.dirs[name]); err != nil {
		b.t.Fatal(err)
	}
}

func TestRecoverFromLastNode(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval = 16, 20*time.Millisecond })
		for i := range 40 {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(i))
		}
		b.awaitEqualStates(3)
		b.awaitSavedClusterID(b.names...)
		last := b.names[1]
		if _, err := recovery.Open(b.dirs[last]); !errors.Is(err, ErrDirectory) {
			t.Fatalf("open the directory of a running node: got %v", err)
		}
		b.destroy(b.names[0])
		b.destroy(b.names[2])
		b.kill(last)
		s := b.openStoppedNode(last)
		if s.LostNodes() != "node-1, node-3" || s.ClusterID != "cluster-under-test" || s.Index < 40 {
			t.Errorf("got %+v, lost nodes %s, want node-1 and node-3 as lost, and at least 40 entries", s, s.LostNodes())
		}
		if err := s.CheckRecovery(t.Context()); err != nil {
			t.Fatal(err)
		}
		if err := errors.Join(s.Recover(t.Context(), "the recovered"), s.Close()); err != nil {
			t.Fatal(err)
		}
		b.start(last)
		b.awaitReady()
		if got := countWorkers(b.leader()); got != 40 {
			t.Errorf("got %d workers, want 40", got)
		}
		mustPropose(t, b.leader(), clustertest.RegisterWorker(40))
		b.start(b.names[0], b.names[2]) // with empty directories
		b.awaitReady()
		b.awaitEqualStates(3)
		b.awaitVoters(3)
		if got, id := countWorkers(b.nodes[b.names[0]]), b.nodes[b.names[2]].View().ClusterID(); got != 41 || id != "the recovered" {
			t.Errorf("new node: got %d workers of cluster %q, want 41 of the recovered cluster", got, id)
		}
	})
}

// Recovery from a node with an older log would lose data. Recovery while the cluster is running would create a second
// cluster.
func TestUnsafeRecoveryIsRefused(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		mustPropose(t, b.leader(), clustertest.RegisterWorker(1))
		b.awaitEqualStates(3)
		old := string(b.follower().Name())
		b.kill(old)
		mustPropose(t, b.leader(), clustertest.RegisterWorker(2))
		s := b.openStoppedNode(old)
		defer func() { _ = s.Close() }()
		if err := s.CheckRecovery(t.Context()); !errors.Is(err, ErrRefused) || !errors.Is(err, recovery.ErrNodeAnswers) {
			t.Errorf("while the other nodes are running: got %v", err)
		}
		var newest string
		for name := range b.nodes {
			newest = name
		}
		b.await(maxWait, func() error {
			if got := countWorkers(b.nodes[newest]); got != 2 {
				return fmt.Errorf("%s: got %d workers, want 2", newest, got)
			}
			return nil
		})
		for _, name := range b.names {
			if name != old {
				b.kill(name)
			}
		}
		other := b.openStoppedNode(newest)
		defer func() { _ = other.Close() }()
		if err := s.CheckRecovery(t.Context(), other); !errors.Is(err, ErrRefused) || !errors.Is(err, recovery.ErrNewerLog) || !strings.Contains(err.Error(), b.dirs[newest]) {
			t.Errorf("recover from the older log: got %v", err)
		}
		if err := other.CheckRecovery(t.Context(), s); err != nil {
			t.Errorf("recover from the newer log: %v", err)
		}
		if _, err := recovery.Open(t.TempDir()); !errors.Is(err, logstore.ErrNoDataDirectory) {
			t.Errorf("empty directory: got %v", err)
		}
	})
}

// newClusterWithErrorChannel returns a cluster, and a channel with the fatal errors of its nodes.
func newClusterWithErrorChannel(t *testing.T, size int) (b *testCluster, ends chan error) {
	t.Helper()
	ends = make(chan error, 100)
	return newTestCluster(t, size, func(c *Config) {
		name := c.Name
		c.Fatal = func(err error) { ends <- fmt.Errorf("%s: %w", name, err) }
	}), ends
}

// recoverFrom kills all nodes, and recovers the cluster from the data of the given nodes.
func (b *testCluster) recoverFrom(names ...string) {
	b.t.Helper()
	b.recoverAs("the recovered", names...)
}

// recoverAs is like recoverFrom, with the id of the recovered cluster.
func (b *testCluster) recoverAs(id string, names ...string) {
	b.t.Helper()
	up := slices.Sorted(maps.Keys(b.nodes))
	b.awaitSavedClusterID(up...)
	for _, name := range up {
		b.kill(name)
	}
	var left []*recovery.StoppedNode
	for _, name := range names {
		left = append(left, b.openStoppedNode(name))
	}
	left = recovery.SortByLog(left)
	err := errors.Join(left[0].CheckRecovery(b.t.Context(), left[1:]...), left[0].Recover(b.t.Context(), id, left[1:]...))
	for _, s := range left {
		err = errors.Join(err, s.Close())
	}
	if err != nil {
		b.t.Fatal(err)
	}
}

// Nodes that were left behind can still have a quorum. They must not serve clients from their outdated state.
func TestNodesLeftBehindStopServing(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b, ends := newClusterWithErrorChannel(t, 3)
		b.start(b.names...)
		b.awaitReady()
		mustPropose(t, b.leader(), clustertest.RegisterWorker(1))
		b.awaitEqualStates(3)
		one, old := b.names[0], b.names[1:]
		b.recoverFrom(one)
		b.start(old...) // no node of the recovered cluster is running yet
		b.awaitReady()
		b.start(one)
		for range old {
			if err := <-ends; !errors.Is(err, ErrLeftBehind) || !strings.Contains(err.Error(), `"the recovered"`) {
				t.Fatalf("got fatal error %v, want ErrLeftBehind", err)
			}
		}
		for _, name := range old {
			if why := b.nodes[name].Outside(); !strings.Contains(why, "the recovered") {
				t.Errorf("%s: got %q, want a reason that names the recovered cluster", name, why)
			}
			b.kill(name)
			if _, err := Open(t.Context(), b.config(name)); !errors.Is(err, ErrLeftBehind) {
				t.Errorf("restart %s: got %v, want ErrLeftBehind", name, err)
			}
		}
		b.awaitReady()
		if n := b.leader(); n != b.nodes[one] || len(n.nodes.Servers()) != 1 || countWorkers(n) != 1 || n.View().ClusterID() != "the recovered" {
			t.Fatalf("recovered node: got leader %s, servers %v, %d workers of cluster %q, want only the recovered node, with 1 worker", n.Name(), n.nodes.Servers(), countWorkers(n), n.View().ClusterID())
		}
		mustPropose(t, b.nodes[one], clustertest.RegisterWorker(2))
		if err := os.RemoveAll(b.dirs[old[0]]); err != nil {
			t.Fatal(err)
		}
		b.start(old[0])
		b.awaitReady()
		b.awaitEqualStates(2)
		b.recoverFrom(old[1]) // a later disaster may leave only this directory
		b.start(old[1])
		b.awaitReady()
		if n := b.leader(); n != b.nodes[old[1]] || countWorkers(n) != 1 {
			t.Errorf("got leader %s with %d workers, want %s with 1", n.Name(), countWorkers(n), old[1])
		}
	})
}

// Two of three nodes remain, and one of them has an older log. After the recovery, both must have the state of the
// newer log.
func TestRecoverFromSeveralNodes(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b, ends := newClusterWithErrorChannel(t, 3)
		b.start(b.names...)
		b.awaitReady()
		mustPropose(t, b.leader(), clustertest.RegisterWorker(1))
		b.awaitEqualStates(3)
		behind := string(b.follower().Name())
		b.kill(behind)
		for i := range 20 {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(2+i))
		}
		b.awaitEqualStates(2)
		most := string(b.follower().Name())
		b.recoverFrom(behind, most)
		b.start(behind, most)
		b.awaitReady()
		b.awaitEqualStates(2)
		b.awaitVoters(2)
		if got := countWorkers(b.nodes[behind]); got != 21 {
			t.Errorf("got %d workers on the node with the older log, want 21", got)
		}
		mustPropose(t, b.nodes[behind], clustertest.RegisterWorker(30))
		for _, name := range []string{behind, most} {
			b.kill(name)
		}
		b.start(behind, most)
		b.awaitReady()
		b.awaitEqualStates(2)
		if len(ends) > 0 {
			t.Error(<-ends)
		}
	})
}
