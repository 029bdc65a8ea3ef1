package member

import (
	"bytes"
	"log/slog"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The nodes use the published metadata to find out which workers are affected when a process dies.
func TestNodesSeeWorkerProcessAndItsLeaving(t *testing.T) {
	const key = 32
	res := &limpetv1.GetNodesResponse{ClusterId: "c-1", GossipLabel: "workers", GossipKeys: [][]byte{bytes.Repeat([]byte{1}, key)}}
	open := func() *gossip {
		g, err := openGossip(&Config{Version: "v1", Logger: slog.New(slog.DiscardHandler)}, "127.0.0.1:9", res)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = g.close() })
		return g
	}
	node, process := open(), open()
	at := func(addr string, alive bool) *limpetv1.MemberNode {
		return &limpetv1.MemberNode{Gossip: addr, Alive: alive}
	}
	const unused = "127.0.0.1:1"
	for _, c := range []struct {
		nodes   []*limpetv1.MemberNode
		members int
	}{
		{nil, 1},
		{[]*limpetv1.MemberNode{at("", true), at(node.addr, false)}, 1},
		{[]*limpetv1.MemberNode{at(unused, false), at(node.addr, true)}, 2},
		{[]*limpetv1.MemberNode{at(unused, true), at(node.addr, true)}, 2}, // no error, although one of the nodes can't be reached
	} {
		if err := process.join(c.nodes); err != nil || process.list.NumMembers() != c.members {
			t.Errorf("nodes %v: got %d members, want %d; error %v", c.nodes, process.list.NumMembers(), c.members, err)
		}
	}
	want := &limpetv1.GossipMeta{Role: "worker", Version: "v1", ClusterId: "c-1", Format: 1}
	metaOf := func(raw []byte) *limpetv1.GossipMeta {
		meta := &limpetv1.GossipMeta{}
		if err := proto.Unmarshal(gossipnet.MemberMetadata(raw), meta); err != nil {
			t.Error(err)
		}
		return meta
	}
	// The method join returns before the node knows the new member.
	testkit.WaitFor(t, "the node to know the process", func() bool { return node.members.Known()[process.addr] })
	if got := metaOf(process.NodeMeta(0)); !node.members.Known()[process.addr] || !proto.Equal(got, want) {
		t.Errorf("got metadata %v at %s, want %v; node knows %v", got, process.addr, want, node.members.Known())
	}
	if err := process.leave(t.Context()); err != nil {
		t.Errorf("leave returned %v, want no error", err)
	}
	if want.Leaving = true; !proto.Equal(metaOf(process.NodeMeta(0)), want) {
		t.Errorf("got metadata %v after leave, want Leaving", metaOf(process.NodeMeta(0)))
	}
}

func TestGossipAddresses(t *testing.T) {
	for _, c := range []struct {
		bind, advertise string
		want            memberlist.Config
		err             string
	}{
		{"", "", memberlist.Config{BindAddr: "127.0.0.1"}, ""}, // by default, gossip listens on the local address that has a route to the node
		{":7000", "", memberlist.Config{BindAddr: "0.0.0.0", BindPort: 7000, AdvertisePort: 7000}, ""},
		{"10.0.0.1:7000", "192.0.2.1:8000", memberlist.Config{BindAddr: "10.0.0.1", BindPort: 7000, AdvertiseAddr: "192.0.2.1", AdvertisePort: 8000}, ""},
		{"10.0.0.1", "", memberlist.Config{}, `"10.0.0.1"`},
		{":65536", "", memberlist.Config{}, "65536"},
		{":7000", "x", memberlist.Config{}, `"x"`},
	} {
		mc := memberlist.DefaultLANConfig()
		err := setAddresses(&Config{Bind: c.bind, Advertise: c.advertise}, "127.0.0.1:9", mc)
		if c.err != "" {
			if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("%q and %q: %v, want %q", c.bind, c.advertise, err, c.err)
			}
			continue
		}
		if err != nil || mc.BindAddr != c.want.BindAddr || mc.BindPort != c.want.BindPort || mc.AdvertiseAddr != c.want.AdvertiseAddr || mc.AdvertisePort != c.want.AdvertisePort {
			t.Errorf("%q and %q: on %s:%d, as %s:%d; %v", c.bind, c.advertise, mc.BindAddr, mc.BindPort, mc.AdvertiseAddr, mc.AdvertisePort, err)
		}
	}
}
