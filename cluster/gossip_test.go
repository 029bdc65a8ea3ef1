package cluster

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/workergossip"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/testtools/gossiptest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestGossipAcceptsNodeWhoseClockWasSetBack(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		version, ahead := "before", time.Hour
		b := startTestCluster(t, 2, func(c *Config) {
			at := ahead
			c.Version, c.Wall = version, func() time.Time { return time.Now().Add(at) }
		})
		b.kill("node-2")
		version, ahead = "after", 0
		b.start("node-2")
		b.await(maxWait, func() error {
			if m, _ := b.nodes["node-1"].nodes.Member("node-2"); m.State != member.Alive || m.Meta.GetVersion() != version {
				return fmt.Errorf("got node-2 %s with version %q", m.State, m.Meta.GetVersion())
			}
			return nil
		})
	})
}

// Workers get the key for the gossip between workers and nodes. An attacker who has this key must not be able to add,
// remove or move nodes.
func TestWorkerKeyCannotChangeNodes(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		at := b.nodes["node-1"]
		info := at.Membership()
		sender := b.network.NewClientEndpoint("w8")
		id, err := gossipnet.NewIdentity()
		if err != nil {
			t.Fatal(err)
		}
		said, err := proto.Marshal(&limpetv1.GossipMeta{Role: "node", PeerAddr: "127.0.0.1:9"})
		if err != nil {
			t.Fatal(err)
		}
		for _, label := range []string{workergossip.Label, "limpet-nodes"} {
			for _, name := range []string{"node-2", "node-4", id.Name()} {
				for kind, life := range map[byte]gossiptest.MemberMessage{
					gossiptest.Dead: {Incarnation: 1 << 30, Node: name, From: name},
					gossiptest.Alive: {
						Incarnation: 1 << 30, Node: name, Addr: []byte{127, 0, 0, 1}, Port: 9, Vsn: gossiptest.Version(), Meta: id.Sign("127.0.0.1:9", said),
					},
				} {
					if err := sender.Send(gossiptest.Packet(info.Keys[0], label, gossiptest.Message(kind, life)), at.GossipAddr()); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
		startGossipingWorker(t, b, at) // when this returns, the node has processed the earlier messages
		if got := at.nodes.Members(); len(got) != 3 {
			t.Errorf("got nodes %v, want 3", got)
		}
		for _, m := range at.nodes.Members() {
			if m.State != member.Alive || m.Meta.GetPeerAddr() != b.peerAddr(m.Name) {
				t.Errorf("got %s %s with peer address %s", m.Name, m.State, m.Meta.GetPeerAddr())
			}
		}
	})
}
