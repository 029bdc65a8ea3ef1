package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// addToGossip announces a node in the gossip of every test node.
func (b *testCluster) addToGossip(name, peerAddr string) {
	for _, p := range b.nodes {
		if p.Nodes != nil {
			p.gossip.table.NotifyJoin(gossipNode(name, &limpetv1.GossipMeta{PeerAddr: peerAddr}))
		}
	}
}

// Anyone with the gossip key can invent members. If they became voters, the cluster would lose its quorum permanently.
func TestInventedMembersAreNotAddedAndDelayNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		b.startCluster(3, state.NewestLevel)
		// One invented member accepts requests and doesn't answer, and one forwards them to a real node.
		silent := &testNode{cluster: b, name: "c-mute"}
		silent.neverAnswers.Store(true)
		strange := &testNode{cluster: b, name: "e-strange"} // this invented member belongs to another cluster
		strange.fixedStatus.Store(&limpetv1.NodeStatusAnswer{ClusterId: "another"})
		b.mu.Lock()
		b.nodes["mute"], b.nodes["strange"] = silent, strange
		b.mu.Unlock()
		made := map[string]string{"a-dead": "nowhere", "b-dead": "nowhere else", "c-mute": "mute", "d-relay": "peer-node-2", "e-strange": "strange"}
		for name, addr := range made {
			b.addToGossip(name, addr)
		}
		b.startNode("node-4", 0, state.NewestLevel) // a real node is added at the same time
		time.Sleep(5 * time.Second)
		if s, ok := b.server("node-4"); !ok || s.Suffrage == raft.Voter {
			t.Errorf("after 5s: got node-4 in the configuration: %v, as %s", ok, s.Suffrage)
		}
		time.Sleep(Probation)
		if s, _ := b.server("node-4"); s.Suffrage != raft.Voter {
			t.Error("node-4 has no vote after its probation time")
		}
		for name := range made {
			if _, ok := b.server(name); ok {
				t.Errorf("the invented member %s was added to the configuration", name)
			}
		}
	})
}

// When the leader is about to remove a node, the node announces in gossip that it leaves. If the removal fails, it must
// withdraw the announcement.
func TestFailedRemovalIsTakenBackInGossip(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(2, state.NewestLevel)
		other, spared := nodes[0], nodes[1]
		leaving := func() bool {
			m, ok := other.Member("node-2")
			return ok && m.Meta.GetLeaving()
		}
		if a := spared.AnswerMembershipRequest(t.Context(), &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_RETIRE}); a.GetError() != "" {
			t.Fatalf("announce the removal: %q", a.GetError())
		}
		time.Sleep(removalTimeout - time.Second)
		if !leaving() {
			t.Error("the other node doesn't know that the node is leaving")
		}
		time.Sleep(4 * time.Second)
		if leaving() {
			t.Error("the other node still believes that the node is leaving")
		}
	})
}

// Gossip doesn't prove an address. If a server were called at every address that gossip names, anyone could receive
// Raft's messages to it.
func TestNewAddressNeedsProof(t *testing.T) {
	const before = "peer-node-2"
	for _, c := range []struct {
		name   string
		listed raft.ServerSuffrage
		old    *limpetv1.NodeStatusAnswer // answer at the old address; nil for no answer
		there  *limpetv1.NodeStatusAnswer // answer at the new address; nil for no answer
		moves  bool
		final  bool // whether only an operator can solve the problem
	}{
		{"server moved", raft.Voter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new", ClusterId: clusterID, Servers: map[string]string{"node-1": "a"}}, true, false},
		{"no answer at the new address", raft.Voter, nil, nil, false, false},
		{
			"copy of the data directory runs at both addresses", raft.Voter,
			&limpetv1.NodeStatusAnswer{PeerAddr: before, ClusterId: clusterID, Servers: map[string]string{"node-1": "a"}},
			&limpetv1.NodeStatusAnswer{PeerAddr: "new", ClusterId: clusterID, Servers: map[string]string{"node-1": "a"}}, false, true,
		},
		{
			"same process at both addresses", raft.Voter,
			&limpetv1.NodeStatusAnswer{PeerAddr: "new", ClusterId: clusterID, Servers: map[string]string{"node-1": "a"}},
			&limpetv1.NodeStatusAnswer{PeerAddr: "new", ClusterId: clusterID, Servers: map[string]string{"node-1": "a"}}, true, false,
		},
		{"second node with the same name and without data", raft.Voter, &limpetv1.NodeStatusAnswer{PeerAddr: before}, &limpetv1.NodeStatusAnswer{PeerAddr: "new"}, false, true},
		{"voter that lost its data", raft.Voter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new"}, false, true},
		{"new node without data and vote", raft.Nonvoter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new"}, true, false},
		{"node of another cluster", raft.Voter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new", ClusterId: "other", Servers: map[string]string{"node-1": "a"}}, false, true},
		{"no saved cluster id, but the same configuration", raft.Voter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new", Servers: map[string]string{"node-2": before}}, true, false},
		{"no saved cluster id, and another configuration", raft.Voter, nil, &limpetv1.NodeStatusAnswer{PeerAddr: "new", Servers: map[string]string{"node-2": "b"}}, false, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				s := raft.Server{ID: "node-2", Address: before, Suffrage: c.listed}
				if err := b.Bootstrap(t.Context(), []raft.Server{s}); err != nil {
					t.Fatal(err)
				}
				p := &testNode{cluster: b}
				n := &Nodes{cfg: Config{Raft: b, View: p.state, Peers: fakeStatuses{before: c.old, "new": c.there}, Addresses: &Addresses{}}, log: hclog.NewNullLogger()}
				if again := n.tryNewAddress(t.Context(), s, "new"); again == c.final {
					t.Errorf("got retry soon: %v", again)
				}
				want := before
				if c.moves {
					want = "new"
				}
				if got := n.PeerAddrOf(s); got != want {
					t.Errorf("got address %s, want %s", got, want)
				}
			})
		})
	}
}

// fakeStatuses implements Peers with fixed status answers, by address.
type fakeStatuses map[string]*limpetv1.NodeStatusAnswer

// Ask implements Peers.
func (a fakeStatuses) Ask(_ context.Context, _, addr string, _ *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error) {
	if a[addr] == nil {
		return nil, false, errors.New("connection refused")
	}
	return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_NodeStatusAnswer{NodeStatusAnswer: a[addr]}}, true, nil
}

// A node that doesn't support the cluster's level would stop at the first log entry, so it must not join.
func TestNodeWithOlderBuildIsNotAdded(t *testing.T) {
	b := newTestCluster(t)
	if err := b.Bootstrap(t.Context(), nil); err != nil {
		t.Fatal(err)
	}
	n := &Nodes{cfg: Config{View: (&testNode{cluster: b}).state}}
	if err := n.checkMemberLevel(Member{Meta: &limpetv1.GossipMeta{Level: state.NewestLevel}}, 0); err != nil {
		t.Errorf("node that supports the level: %v", err)
	}
	if err := n.checkMemberLevel(Member{Meta: &limpetv1.GossipMeta{}}, 0); err == nil || !strings.Contains(err.Error(), fmt.Sprint("level ", state.FirstLevel)) || !strings.Contains(err.Error(), fmt.Sprint("level ", state.NewestLevel)) {
		t.Errorf("node with an older build: got %v", err)
	}
	if err := n.checkMemberLevel(Member{Meta: &limpetv1.GossipMeta{Level: state.NewestLevel}}, state.NewestLevel+1); err == nil {
		t.Error("accepted a node that doesn't support the level that the leader has proposed")
	}
}

// A node may be removed only if the other voters keep a live majority. Any node forwards the request to the leader, and
// returns an error of the same type as the leader.
func TestRemovalKeepsLiveMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		leader, asked, dead := nodes[0], nodes[1], nodes[2]
		remove := func(name string, force bool, want error, words string) {
			t.Helper()
			if err := asked.Remove(t.Context(), name, force); !errors.Is(err, want) || (want != nil && !strings.Contains(err.Error(), words)) {
				t.Errorf("remove %s: got %v, want %v with %q", name, err, want, words)
			}
		}
		remove("stranger", false, clusterapi.ErrNoNode, "node-1, node-2, node-3")
		remove(dead.name, false, ErrRefused, "--force")
		dead.neverAnswers.Store(true) // gossip still reports this node as alive
		remove(asked.name, true, ErrRefused, "node-3")
		remove(dead.name, false, nil, "")
		if _, ok := b.server(dead.name); ok || len(b.servers) != 2 {
			t.Errorf("got servers %v, want node-1 and node-2", b.Servers())
		}
		if err := asked.Leave(t.Context()); err != nil {
			t.Errorf("leave the cluster: %v", err)
		}
		if why := asked.Outside(); !strings.Contains(why, "node-2") || leader.Outside() != "" {
			t.Errorf("got %q from the node that left, and %q from the leader, want a reason only from the node that left", why, leader.Outside())
		}
		time.Sleep(2 * time.Minute)
		if _, ok := b.server(asked.name); ok {
			t.Error("the node that left was added back")
		}
		remove(leader.name, true, ErrRefused, leader.name)
	})
}

// Workers don't get the addresses of leaving nodes. If the node can't leave, they must get its address again.
func TestWorkersStillKnowNodeThatCouldNotLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		nodes[2].neverAnswers.Store(true)
		if err := nodes[1].Leave(t.Context()); !errors.Is(err, ErrRefused) {
			t.Fatalf("leave without a remaining quorum: got %v, want ErrRefused", err)
		}
		time.Sleep(10 * time.Second)
		known := slices.ContainsFunc(nodes[0].Membership().Nodes, func(n clusterapi.MemberNode) bool { return n.Name == nodes[1].name && n.Alive })
		if !known {
			t.Errorf("got nodes for workers %+v, want node-2 among them", nodes[0].Membership().Nodes)
		}
	})
}

// No leader contacts a node outside the cluster, so the node must ask others whether it was removed.
func TestRemovedNodeCanLeaveAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		out := nodes[1]
		if err := nodes[0].Remove(t.Context(), out.name, true); err != nil {
			t.Fatal(err)
		}
		out.noLeader.Store(true)
		if err := out.Leave(t.Context()); err != nil {
			t.Errorf("leave after the removal: %v", err)
		}
	})
}

// Until all servers support the newer rules, commands that need them are refused with the names of the nodes to
// upgrade.
func TestLevelRisesWhenAllServersSupportIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := []*testNode{b.startNode("node-1", 3, state.NewestLevel), b.startNode("node-2", 3, state.NewestLevel), b.startNode("node-3", 3, state.FirstLevel)}
		time.Sleep(10 * time.Second) // enough time to form a cluster
		know := func(p *testNode) { p.gossip.publish(func(m *limpetv1.GossipMeta) { m.Level = state.NewestLevel }) }
		know(nodes[0])
		know(nodes[1])
		revoke := &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{}}}
		time.Sleep(2 * levels.SettleTime)
		if no := nodes[0].CheckLevel(revoke); no == nil || !slices.Contains(no.Why.Args, "node-3 (version test)") {
			t.Errorf("while node-3 has an older build: got %v", no)
		}
		restart := &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{OnLost: limpetv1.OnLost_ON_LOST_RESTART}}}
		if no := nodes[0].CheckLevel(restart); no == nil || !slices.Equal(no.Why.Args, []string{"6", feature.RestartOnLost.String(), "node-3 (version test)"}) {
			t.Errorf("on_lost=restart while node-3 has an older build: got %v", no)
		}
		know(nodes[2])
		// Gossip can be outdated: a server that went back to the older build would stop when the level rises.
		nodes[2].fixedStatus.Store(&limpetv1.NodeStatusAnswer{ClusterId: clusterID, Level: state.FirstLevel})
		time.Sleep(2 * levels.SettleTime)
		if no := nodes[0].CheckLevel(revoke); no == nil {
			t.Error("the level rose although node-3 itself doesn't support it")
		}
		nodes[2].fixedStatus.Store(nil)
		nodes[2].gossip.publish(func(m *limpetv1.GossipMeta) { m.Level = state.FirstLevel })
		time.Sleep(levels.SettleTime)
		know(nodes[2])
		time.Sleep(levels.SettleTime - time.Second)
		if no := nodes[0].CheckLevel(revoke); no == nil || no.Why.Code != cause.LevelRisesSoon {
			t.Errorf("before all servers have supported the level for long enough: got %v", no)
		}
		time.Sleep(3 * time.Second)
		if no := nodes[0].CheckLevel(revoke); no != nil {
			t.Errorf("after all servers have supported the level for long enough: got %v", no)
		}
	})
}

// The HTTP route /readyz shows the text of MissingMajority when there is no leader.
func TestMissingMajorityNamesDeadServers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		if got := nodes[0].MissingMajority(); got != "" {
			t.Errorf("while all nodes are alive: got %q, want none", got)
		}
		nodes[1].kill()
		nodes[2].kill()
		time.Sleep(10 * time.Second)
		if got := nodes[0].MissingMajority(); !containsAll(got, "2 of 3", "peer-node-2", "node-3") {
			t.Errorf("with two dead nodes: got %q, want the names of both dead nodes", got)
		}
		b.mu.Lock()
		b.servers[1].ID = "node-9" // a name that gossip has never seen
		b.mu.Unlock()
		if got := nodes[0].MissingMajority(); !containsAll(got, "2 of 3", "node-9") {
			t.Errorf("with a server unknown to gossip: got %q, want its name", got)
		}
	})
}

// Workers get only the key of their own gossip ring, so they can't pretend to be a node.
func TestMembershipForWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(4, state.NewestLevel)
		nodes[1].kill()
		if err := nodes[2].Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		info, got := nodes[0].Membership(), []string(nil)
		for _, n := range info.Nodes {
			got = append(got, fmt.Sprint(n.Name, " ", n.Alive))
		}
		if want := []string{"node-1 true", "node-2 false", "node-4 true"}; !slices.Equal(got, want) || info.ClusterID != clusterID {
			t.Errorf("cluster %q: got nodes %q, want %q", info.ClusterID, got, want)
		}
		own := nodes[0].cfg.Gossip.Keys
		if len(info.Keys) != 1 || string(info.Keys[0]) != string(own.derivedKeys(purposeWorkerRing)[0]) || string(info.Keys[0]) == string(own.derivedKeys(purposeNodeRing)[0]) {
			t.Errorf("got %d keys for workers, want only the key of their ring", len(info.Keys))
		}
	})
}

func containsAll(text string, values ...string) bool {
	return !slices.ContainsFunc(values, func(v string) bool { return !strings.Contains(text, v) })
}
