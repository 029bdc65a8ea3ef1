package raftnet

import (
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
)

// If two nodes swap their addresses, a third one must not vote for both of them in one term.
func TestVoteIsForANameAndNotForAnAddress(t *testing.T) {
	type ask struct {
		from    raft.ServerID
		at      raft.ServerAddress
		term    uint64
		granted bool
	}
	for _, c := range []struct {
		name  string
		voted string // the stored vote of the node in term 5
		asks  []ask
	}{
		{"the same node twice", "", []ask{{"a", "addr-1", 6, true}, {"a", "addr-1", 6, true}}},
		{"another node with the same address", "", []ask{{"a", "addr-1", 6, true}, {"b", "addr-1", 6, false}, {"b", "addr-2", 6, false}, {"b", "addr-1", 7, true}}},
		{"a vote for itself", "addr-3", []ask{{"b", "addr-3", 5, false}, {"b", "addr-2", 5, false}}},
		{"a vote stored by an earlier release", "addr-1", []ask{{"b", "addr-1", 5, false}, {"b", "addr-2", 5, false}, {"a", "addr-1", 6, true}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store := raft.NewInmemStore()
				servers := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "addr-1"}, {ID: "b", Address: "addr-2"}, {ID: "c", Address: "addr-3"}}}
				if err := raft.BootstrapCluster(configWithoutElections(), store, store, raft.NewInmemSnapshotStore(), nil, servers); err != nil {
					t.Fatal(err)
				}
				for key, value := range map[string]uint64{"CurrentTerm": 5, "LastVoteTerm": 5} {
					if err := store.SetUint64([]byte(key), value); err != nil {
						t.Fatal(err)
					}
				}
				if err := store.Set([]byte("LastVoteCand"), []byte(c.voted)); err != nil {
					t.Fatal(err)
				}
				w := newNetwork()
				over := func(s raft.StreamLayer) *Transport {
					inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, MaxPool: 1, Timeout: time.Second, Logger: hclog.NewNullLogger()})
					return New(inner, Config{Acks: &quorum.Acks{}, Handover: time.Second, LimitStalls: func(r io.Reader) io.Reader { return r }, Target: func(_ raft.ServerID, at raft.ServerAddress) raft.ServerAddress { return at }})
				}
				own, candidates := over(w), over(&dialOnlyNetwork{memoryNetwork: w, closed: make(chan struct{})})
				node, err := raft.NewRaft(configWithoutElections(), &raft.MockFSM{}, store, store, raft.NewInmemSnapshotStore(), own)
				if err != nil {
					t.Fatal(err)
				}
				own.SetNode(node)
				for _, a := range c.asks {
					var resp raft.RequestVoteResponse
					if err := candidates.RequestVote("c", "addr-3", &raft.RequestVoteRequest{
						RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte(a.from), Addr: []byte(a.at)}, Term: a.term, LastLogIndex: 9, LastLogTerm: 5,
					}, &resp); err != nil || resp.Granted != a.granted {
						t.Errorf("vote request of %s at %s in term %d: got %v, %v; want %v", a.from, a.at, a.term, resp.Granted, err, a.granted)
					}
				}
				candidates.CloseStreams()
				if err := node.Shutdown().Error(); err != nil {
					t.Error(err)
				}
				_, _ = candidates.Close(), own.Close()
			})
		})
	}
}

// configWithoutElections returns the configuration of a server that never starts an election.
func configWithoutElections() *raft.Config {
	c := raft.DefaultConfig()
	c.LocalID, c.Logger, c.HeartbeatTimeout, c.ElectionTimeout = "c", hclog.NewNullLogger(), time.Hour, time.Hour
	return c
}

// nodeWithLeader is a follower with a leader.
type nodeWithLeader struct{ fixedNode }

func (*nodeWithLeader) LeaderWithID() (raft.ServerAddress, raft.ServerID) { return "addr-1", "a" }

// While Raft has a leader, it rejects candidates with another address. A leader with a new address must be recognized,
// and another node at the leader's old address must not be taken for the leader.
func TestDecodePeerRecognizesTheLeaderByName(t *testing.T) {
	tr := &Transport{}
	tr.SetNode(&nodeWithLeader{})
	for sent, want := range map[string]raft.ServerAddress{"a@addr-1": "addr-1", "a@addr-2": "addr-1", "b@addr-2": "addr-2", "b@addr-1": "b@addr-1", "addr-1": "addr-1"} {
		if got := tr.DecodePeer([]byte(sent)); got != want {
			t.Errorf("DecodePeer(%q) = %q, want %q", sent, got, want)
		}
	}
}
