package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// assignNewAddresses sets new addresses of a node for its next start.
func (b *testCluster) assignNewAddresses(name string) { b.network.Move([]string{hostOf(name)}, false) }

// awaitNewAddresses waits until all nodes know the current addresses of the others.
func (b *testCluster) awaitNewAddresses() {
	b.t.Helper()
	b.await(maxWait, func() error {
		for _, n := range b.nodes {
			for _, s := range n.nodes.Servers() {
				if want := b.peerAddr(string(s.ID)); string(s.ID) != string(n.Name()) && n.nodes.PeerAddrOf(s) != want {
					return fmt.Errorf("%s has %s at %s, want %s", n.Name(), s.ID, n.nodes.PeerAddrOf(s), want)
				}
			}
		}
		return nil
	})
}

// awaitSavedClusterID waits until the nodes have saved the cluster's id, which takes about a second.
func (b *testCluster) awaitSavedClusterID(names ...string) {
	b.t.Helper()
	b.await(10*time.Second, func() error {
		for _, name := range names {
			if id, _ := b.nodes[name].storage.Stable.Get([]byte(member.ClusterIDKey)); len(id) == 0 {
				return fmt.Errorf("%s has not saved the cluster's id", name)
			}
		}
		return nil
	})
}

// deleteSavedClusterID deletes the cluster's id from the disks of stopped nodes.
func (b *testCluster) deleteSavedClusterID(names ...string) {
	b.t.Helper()
	for _, name := range names {
		cfg := b.config(name)
		s, err := (&Node{cfg: cfg, log: hclog.NewNullLogger()}).openStorage()
		if err == nil {
			err = errors.Join(s.Stable.Set([]byte(member.ClusterIDKey), nil), s.Close())
		}
		if err != nil {
			b.t.Fatal(err)
		}
	}
}

// After all nodes have restarted at new addresses, no leader can write these addresses into Raft's configuration. The
// nodes must elect a leader nevertheless.
func TestNodesWithNewAddressesElectLeader(t *testing.T) {
	for _, c := range []struct {
		name string
		move func(b *testCluster)
	}{
		{"all moved", func(b *testCluster) {
			for _, name := range b.names {
				b.assignNewAddresses(name)
			}
		}},
		{"two of three moved", func(b *testCluster) { b.assignNewAddresses(b.names[0]); b.assignNewAddresses(b.names[2]) }},
		{"one of three moved", func(b *testCluster) { b.assignNewAddresses(b.names[1]) }},
		{"one node stopped before it saved the cluster's id", func(b *testCluster) { b.deleteSavedClusterID(b.names[1]); b.assignNewAddresses(b.names[1]) }},
		{"all nodes did", func(b *testCluster) {
			b.deleteSavedClusterID(b.names...)
			for _, name := range b.names {
				b.assignNewAddresses(name)
			}
		}},
		{"nodes exchanged their addresses", func(b *testCluster) { b.network.Move([]string{"n1", "n2", "n3"}, true) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.Within(t, 20*time.Second, func(t *testing.T) {
				b := startTestCluster(t, 3, nil)
				for i := range 5 {
					mustPropose(t, b.leader(), clustertest.RegisterWorker(i))
				}
				b.awaitEqualStates(3)
				b.awaitSavedClusterID(b.names...)
				for _, name := range b.names {
					b.kill(name)
				}
				c.move(b)
				b.start(b.names...)
				b.awaitReady()
				mustPropose(t, b.follower(), clustertest.RegisterWorker(5))
				b.awaitEqualStates(3)
				b.awaitNewAddresses()
				if got := countWorkers(b.leader()); got != 6 {
					t.Errorf("got %d workers, want 6", got)
				}
			})
		})
	}
}

// Without a leader, the text of Ready must name the missing nodes and say what to do.
func TestReadyNamesMissingNodes(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		b.kill(b.names[1])
		b.kill(b.names[2])
		b.await(maxWait, func() error {
			ok, why := b.nodes[b.names[0]].Ready()
			for _, part := range []string{"2 of 3", b.names[1], b.peerAddr(b.names[1]), b.names[2], "`join`"} {
				if ok || !strings.Contains(why, part) {
					return fmt.Errorf("ready %v: %q, want %q in it", ok, why, part)
				}
			}
			return nil
		})
	})
}
