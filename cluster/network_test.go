package cluster

import (
	"errors"
	"fmt"
	"net"
	"syscall"
	"testing"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/peer"
)

// The tests in this file use real sockets and real time. All other tests use a network in memory.

func TestNodesFormClusterOverTCPAndUDP(t *testing.T) {
	b := newLoopbackCluster(t, 3, nil)
	b.start(b.names...)
	b.awaitReady()
	for i, name := range b.names {
		mustPropose(t, b.nodes[name], clustertest.RegisterWorker(i))
	}
	b.awaitEqualStates(3)
	b.await(maxWait, func() error {
		for _, s := range b.status().Nodes {
			if want := b.nodes[string(s.Name)].peerPort.Addr().String(); s.Gossip != "alive" || s.PeerAddr != want {
				return fmt.Errorf("got %s %s at %s, want it alive at %s", s.Name, s.Gossip, s.PeerAddr, want)
			}
		}
		return nil
	})
}

// A node that fails to open a port must release its data directory, or the next attempt would fail too.
func TestOpenFailsIfPortIsInUse(t *testing.T) {
	b := newLoopbackCluster(t, 1, nil)
	taken, err := peer.TCP{}.Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = taken.Close() }()
	peers, gossip := b.config("node-1"), b.config("node-1")
	peers.PeerListen, gossip.GossipListen = taken.Addr().String(), taken.Addr().String()
	for port, cfg := range map[string]Config{"peer": peers, "gossip": gossip} {
		if _, err := Open(t.Context(), cfg); !errors.Is(err, syscall.EADDRINUSE) {
			t.Errorf("%s port: got %v, want EADDRINUSE", port, err)
		}
	}
	b.start("node-1")
}

func TestDevNodeNeedsNoDirectoryAndNoKey(t *testing.T) {
	cfg := DefaultConfig()
	cfg.Name, cfg.Dev, cfg.BootstrapExpect, cfg.BootstrapCommand = "dev", true, 1, clustertest.Bootstrap
	cfg.PeerListen, cfg.GossipListen = "127.0.0.1:0", "localhost:0"
	n, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	mustPropose(t, n, clustertest.RegisterWorker(1))
	if err := n.Barrier(t.Context()); err != nil {
		t.Error(err)
	}
	if err := n.TransferLeadership(t.Context()); !errors.Is(err, ErrRefused) {
		t.Errorf("transfer without another node: got %v, want ErrRefused", err)
	}
	if _, port, err := net.SplitHostPort(n.GossipAddr()); err != nil || port == "0" {
		t.Errorf("got gossip address %q, want a port", n.GossipAddr())
	}
	for range 2 {
		if err := n.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
	if ok, why := n.Ready(); ok {
		t.Errorf("the node is ready after Close: %q", why)
	}
}
