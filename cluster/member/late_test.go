package member

import (
	"fmt"
	"math/rand/v2"
	"net"
	"testing"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
)

// TestGossipFromBeforeRestartIsIgnored delivers the gossip of two nodes that each started four times. The messages come
// in random order, and each comes twice. As in memberlist, the table gets only messages that NotifyAlive accepts. It
// must always have the address and metadata of each node's latest start so far.
func TestGossipFromBeforeRestartIsIgnored(t *testing.T) {
	chance := rand.New(rand.NewPCG(1, 5))
	type said struct {
		name string
		life int64
	}
	for range 50 {
		table := newTable("self", NewKeys(testKey, nil), nil)
		var all []said
		for _, name := range []string{"node-2", "node-3"} {
			for life := range int64(4) {
				all = append(all, said{name, life + 1}, said{name, life + 1})
			}
		}
		chance.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
		latest := map[string]int64{}
		for i, s := range all {
			meta, err := proto.Marshal(&limpetv1.GossipMeta{Role: roleNode, PeerAddr: fmt.Sprint("start-", s.life)})
			if err != nil {
				t.Fatal(err)
			}
			n := &memberlist.Node{Name: s.name, Addr: net.IPv4(10, 0, 0, byte(s.life)), Port: 7946}
			n.Meta = gossipnet.SignNode(NewKeys(testKey, nil).derivedKeys(purposeProofs)[0], n.Name, n.Address(), s.life, meta)
			err = table.NotifyAlive(n)
			if (err == nil) != (s.life >= latest[s.name]) {
				t.Fatalf("message %d, of start %d of %s after start %d: %v", i, s.life, s.name, latest[s.name], err)
			}
			if err == nil {
				latest[s.name] = s.life
				table.NotifyUpdate(n)
			}
			got, _ := table.findMember(s.name)
			if want := fmt.Sprint("start-", latest[s.name]); got.Meta.GetPeerAddr() != want || got.Addr != fmt.Sprintf("10.0.0.%d:7946", latest[s.name]) || table.startNumberOf(s.name) != latest[s.name] {
				t.Fatalf("after message %d: got %s as %+v of start %d, want %s", i, s.name, got, table.startNumberOf(s.name), want)
			}
		}
	}
}
