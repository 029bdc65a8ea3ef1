package cluster

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// server returns the server with the given name from the leader's Raft configuration.
func (b *testCluster) server(name string) (s raft.Server, found bool) {
	for _, s := range b.leader().nodes.Servers() {
		if string(s.ID) == name {
			return s, true
		}
	}
	return raft.Server{}, false
}

func TestNewNodeHasNoVoteAtFirst(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 2, func(c *Config) {
			if c.BootstrapExpect = 1; c.Name == "node-2" {
				c.BootstrapExpect = 0
			}
		})
		b.start("node-1")
		b.awaitReady()
		b.start("node-2")
		b.await(maxWait, func() error {
			s, ok := b.server("node-2")
			if !ok {
				return errors.New("node-2 is not in the configuration")
			}
			if s.Suffrage == raft.Voter {
				t.Fatal("node-2 got a vote immediately")
			}
			return nil
		})
		for _, s := range b.status().Nodes {
			if s.Name == "node-2" && (s.Voter || s.State != "joining") {
				t.Errorf("got node-2 as %q, voter %v", s.State, s.Voter)
			}
		}
		// The new node has no vote yet, so the cluster still has a quorum after the node has died.
		b.kill("node-2")
		mustPropose(t, b.nodes["node-1"], clustertest.RegisterWorker(1))
		if err := b.nodes["node-1"].TransferLeadership(t.Context()); !errors.Is(err, ErrRefused) {
			t.Errorf("transfer to a node without a vote: got %v, want ErrRefused", err)
		}
		if err := b.nodes["node-1"].RemoveNode(t.Context(), "node-2", true); err != nil {
			t.Errorf("remove a node without a vote: %v", err)
		}
	})
}

// Gossip doesn't prove an address. So a node must prove its name at a new address before other nodes use that address.
func TestNodeMustProveNewAddress(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		name := string(b.follower().Name())
		at := func(want string) error {
			if s, _ := b.server(name); b.leader().nodes.PeerAddrOf(s) != want || s.Suffrage != raft.Voter {
				return fmt.Errorf("%s: got address %s and suffrage %s, want %s", name, b.leader().nodes.PeerAddrOf(s), s.Suffrage, want)
			}
			return nil
		}
		leader := b.leader()
		for _, wrong := range []string{b.network.AddrOf(hostOf(name), "7079"), leader.peerPort.Addr().String()} {
			if _, sent, _ := leader.peerCalls.Ask(t.Context(), name, wrong, &limpetv1.PeerFrame{}); sent {
				t.Errorf("%s answered at the wrong address %s", name, wrong)
			}
		}
		b.awaitSavedClusterID(name)
		b.kill(name)
		b.peerPorts[name] = "7079"
		b.start(name)
		b.await(maxWait, func() error { return at(b.peerAddr(name)) })
		b.awaitReady()
		b.awaitEqualStates(3)
	})
}
