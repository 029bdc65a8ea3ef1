package attack

import (
	"bytes"
	"context"
	"io"
	"log"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
)

// nodesLabel is the label of the gossip between nodes. It is not a secret, because it is sent in plain text.
const nodesLabel = "limpet-nodes"

// deathDelay is longer than a node waits before it believes a gossip message which says that another node is dead.
const deathDelay = 2 * time.Second

// falseMember is a gossip member that isn't a node, but sends the metadata of a node.
type falseMember struct{ metadata []byte }

// NodeMeta implements memberlist.Delegate.
func (p falseMember) NodeMeta(int) []byte { return p.metadata }

// NotifyMsg implements memberlist.Delegate.
func (falseMember) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (falseMember) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (falseMember) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (falseMember) MergeRemoteState([]byte, bool) {}

// gossipInfo returns the information about gossip that every token can read.
func (c *cluster) gossipInfo(t *testing.T) *limpetv1.GetNodesResponse {
	t.Helper()
	ctx, cancel := context.WithTimeout(withToken(t.Context(), c.token(t)), patience)
	defer cancel()
	res, err := limpetv1.NewMemberClient(c.conn(t, 0)).GetNodes(ctx, &limpetv1.GetNodesRequest{})
	if err != nil {
		t.Fatal(err)
	}
	return res
}

// mustHaveOnlyOwnNodes fails the test unless the gossip members are exactly the nodes of the cluster, and all are alive.
func (c *cluster) mustHaveOnlyOwnNodes(t *testing.T) {
	t.Helper()
	list := c.gossipInfo(t).GetNodes()
	for _, n := range list {
		if !n.GetAlive() || !strings.HasPrefix(n.GetGossip(), "127.0.0.1:") || strings.HasSuffix(n.GetGossip(), ":9") {
			t.Errorf("gossip contains node %s with alive %v and address %s, want only living nodes of the cluster", n.GetName(), n.GetAlive(), n.GetGossip())
		}
	}
	if got := len(c.status(t).GetNodes()); len(list) != nodeCount || got != nodeCount {
		t.Errorf("got %d nodes in gossip and %d in the cluster, want %d", len(list), got, nodeCount)
	}
}

// Every token can read a gossip key. A program that joins the gossip with this key must not become a node, because
// nodes receive the log with the key that signs tokens.
func TestGossipMemberDoesNotBecomeNode(t *testing.T) {
	c := sharedCluster(t)
	known := c.gossipInfo(t)
	id, err := gossipnet.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	ln, err := net.Listen("tcp", "127.0.0.1:0") // a node that believes the false member would connect to this port
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ln.Close() }()
	said, err := proto.Marshal(&limpetv1.GossipMeta{
		Role: "node", PeerAddr: ln.Addr().String(), GrpcAddr: "127.0.0.1:9", ClusterId: known.GetClusterId(), Format: 1,
	})
	if err != nil {
		t.Fatal(err)
	}
	key := known.GetGossipKeys()[0]
	for what, join := range map[string]struct {
		label, name string
		said        func(addr string) []byte
	}{
		"in the gossip of workers, without a proof":  {known.GetGossipLabel(), "node-4", func(string) []byte { return said }},
		"in the gossip of workers, with a proof":     {known.GetGossipLabel(), id.Name(), func(addr string) []byte { return id.Sign(addr, said) }},
		"in the gossip of nodes":                     {nodesLabel, "node-4", func(string) []byte { return said }},
		"in the gossip of nodes, with a false proof": {nodesLabel, "node-4", func(addr string) []byte { return gossipnet.SignNode(key, "node-4", addr, 1, said) }},
	} {
		t.Run(what, func(t *testing.T) {
			mc := memberlist.DefaultLocalConfig()
			inner, err := gossipnet.Listen("127.0.0.1", 0, log.New(io.Discard, "", 0))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = inner.Shutdown() }()
			ip, port, err := inner.FinalAdvertiseAddr("", 0)
			if err != nil {
				t.Fatal(err)
			}
			addr := (&memberlist.Node{Addr: ip, Port: uint16(port)}).Address()
			mc.Name, mc.Label, mc.SecretKey, mc.Transport, mc.Logger = join.name, join.label, key, inner, log.New(io.Discard, "", 0)
			mc.Delegate, mc.EnableCompression = falseMember{join.said(addr)}, false
			list, err := memberlist.Create(mc)
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = list.Shutdown() }()
			for node := range nodeCount {
				_, err := list.Join([]string{c.addr(node, gossipPort)})
				if (err == nil) != (join.label == known.GetGossipLabel()) {
					t.Errorf("joining the gossip of node %d returned %v, want an error only in the gossip of nodes", node, err)
				}
			}
			c.mustHaveOnlyOwnNodes(t)
		})
	}
	_ = ln.(*net.TCPListener).SetDeadline(time.Now()) //nolint:forcetypeassert // net.Listen returns this type for "tcp"
	if conn, err := ln.Accept(); err == nil {
		_ = conn.Close()
		t.Error("a node connected to the peer port of the false member")
	}
}

func TestForgedDeathIsIgnored(t *testing.T) {
	c := sharedCluster(t)
	known := c.gossipInfo(t)
	conn, err := net.Dial("udp", c.addr(0, gossipPort))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	for _, label := range []string{known.GetGossipLabel(), nodesLabel} {
		for _, from := range []string{"node-2", "node-3"} {
			dead := gossiptest.Message(gossiptest.Dead, gossiptest.MemberMessage{Incarnation: 1 << 30, Node: "node-2", From: from})
			if _, err := conn.Write(gossiptest.Packet(known.GetGossipKeys()[0], label, dead)); err != nil {
				t.Fatal(err)
			}
		}
	}
	// A node forwards a message about a death before it believes the message. So check for some time that all nodes
	// stay alive.
	for end := time.Now().Add(deathDelay); time.Now().Before(end); time.Sleep(10 * pollEvery) {
		c.mustHaveOnlyOwnNodes(t)
	}
}

// Packets with a wrong key must not fill the log, because anybody can send them quickly.
func TestInvalidPacketsDoNotFillLog(t *testing.T) {
	const packets, lines = 5000, 20
	c := sharedCluster(t)
	before := strings.Count(c.log(t, 1), "\n")
	conn, err := net.Dial("udp", c.addr(1, gossipPort))
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = conn.Close() }()
	for i := range packets {
		_, _ = conn.Write([][]byte{
			[]byte("garbage"), {244}, {244, 200, 1}, gossiptest.Packet(make([]byte, 32), nodesLabel, []byte{0}), bytes.Repeat([]byte{1}, 1400),
		}[i%5])
	}
	c.mustAcceptWrites(t)
	if got := strings.Count(c.log(t, 1), "\n") - before; got > lines {
		t.Errorf("got %d lines after %d bad packets, want up to %d", got, packets, lines)
	}
}

// A node must check the key of a stream before it buffers up to 20 MiB of data.
func TestIncompleteGossipStreamsDoNotFillMemory(t *testing.T) {
	const streams, size, grows = 40, 20 << 20, 128
	c := sharedCluster(t)
	label := c.gossipInfo(t).GetGossipLabel()
	before := c.memory(t, 2)
	for _, promised := range []int{size, 8 << 20} {
		for range streams {
			conn, err := net.Dial("tcp", c.addr(2, gossipPort))
			if err != nil {
				t.Fatal(err)
			}
			defer func() { _ = conn.Close() }()
			_ = conn.SetDeadline(time.Now().Add(time.Second))
			_, _ = conn.Write(gossiptest.StreamHeader(label, promised))
			_, _ = conn.Write(make([]byte, promised-1)) // the write fails when the node closes the connection
		}
	}
	if got := c.memory(t, 2) - before; got > grows {
		t.Errorf("the node grew by %d MiB, want up to %d", got, grows)
	}
	c.mustAcceptWrites(t)
}

// A message with missing version numbers must not crash a node. Everybody with a worker's token has the gossip key, and
// can send such a message.
func TestInvalidGossipMessageDoesNotCrashNode(t *testing.T) {
	c := sharedCluster(t)
	known := c.gossipInfo(t)
	type head struct {
		Nodes, UserStateLen int
		Join                bool
	}
	type member struct {
		Name      string
		Addr, Vsn []byte
		Port      uint16
	}
	for node := range nodeCount {
		before := c.pid(t, node)
		for _, told := range [][]byte{nil, {1}, {1, 5, 2}, {1, 5, 2, 0, 0}} {
			said := append(gossiptest.Message(gossiptest.PushPull, head{Nodes: 1}), gossiptest.Message(0, member{Name: "x", Addr: []byte{127, 0, 0, 1}, Port: 9, Vsn: told})[1:]...)
			conn, err := net.Dial("tcp", c.addr(node, gossipPort))
			if err != nil {
				t.Fatal(err)
			}
			_ = conn.SetDeadline(time.Now().Add(patience))
			_, _ = conn.Write(gossiptest.Stream(known.GetGossipKeys()[0], known.GetGossipLabel(), said))
			_, _ = io.Copy(io.Discard, conn) // until the node closes the connection
			_ = conn.Close()
		}
		if err := syscall.Kill(before, 0); err != nil {
			t.Errorf("node %d: its process %d has ended: %v", node, before, err)
		}
	}
	c.mustAcceptWrites(t)
}
