package member

import (
	"testing"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// FuzzGossip passes arbitrary gossip about a node to the code that reads it, with and without a valid proof of the
// cluster key. Nothing may panic.
func FuzzGossip(f *testing.F) {
	table := newTable("me", NewKeys(testKey, nil), func(string) {})
	said, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleNode, ClusterId: "c", PeerAddr: "127.0.0.1:1", HasState: true})
	if err != nil {
		f.Fatal(err)
	}
	f.Add("node-2", []byte{127, 0, 0, 1}, uint16(7), said, true, int64(1))
	f.Add("", []byte{}, uint16(0), []byte{0xff}, false, int64(-1))
	f.Fuzz(func(_ *testing.T, name string, ip []byte, port uint16, said []byte, proven bool, start int64) {
		n := &memberlist.Node{Name: name, Addr: ip, Port: port, Meta: said}
		if proven {
			n.Meta = gossipnet.SignNode(table.keys.derivedKeys(purposeProofs)[0], name, n.Address(), start, said)
		}
		if table.NotifyAlive(n) == nil {
			table.NotifyJoin(n)
			table.NotifyLeave(n)
		}
		_ = new(gossipnet.Members).NotifyAlive(n)
		_ = table.aliveMembers()
	})
}
