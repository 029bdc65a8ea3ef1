package logstore

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The node voted for a in term 5, stored entry 2 of term 6, and crashed while it stored its vote for b in term 7.
func TestHalfWrittenVoteIsNotRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk, snapshots := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		_, own := raft.NewInmemTransport("c")
		_, other := raft.NewInmemTransport("a")
		other.Connect("c", own)
		rc := raft.DefaultConfig()
		rc.LocalID, rc.Logger, rc.HeartbeatTimeout, rc.ElectionTimeout = "c", hclog.NewNullLogger(), time.Hour, time.Hour
		servers := raft.Configuration{Servers: []raft.Server{{ID: "a", Address: "a"}, {ID: "b", Address: "b"}, {ID: "c", Address: "c"}}}
		if err := errors.Join(raft.BootstrapCluster(rc, disk, disk, snapshots, own, servers), disk.StoreLog(&raft.Log{Index: 2, Term: 6, Type: raft.LogNoop}),
			disk.SetUint64([]byte(TermKey), 7), disk.SetUint64([]byte("LastVoteTerm"), 7), disk.Set([]byte(candidateKey), []byte("a"))); err != nil {
			t.Fatal(err)
		}
		cfg := newConfig("", "c")
		cfg.Override = &Stores{Logs: disk, Stable: disk, Snapshots: snapshots}
		s, err := Open(cfg)
		if err != nil {
			t.Fatal(err)
		}
		node, err := raft.NewRaft(rc, &raft.MockFSM{}, s.Logs, s.Stable, s.Snapshots, own)
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = node.Shutdown().Error() }()
		for _, c := range []struct {
			term, lastIndex, lastTerm uint64
			granted                   bool
		}{{7, 1, 1, false}, {8, 1, 1, false}, {8, 2, 6, true}, {8, 2, 6, true}} {
			var answer raft.RequestVoteResponse
			err := other.RequestVote("c", "c", &raft.RequestVoteRequest{
				RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("a"), Addr: []byte("a")},
				Term:      c.term, LastLogIndex: c.lastIndex, LastLogTerm: c.lastTerm,
			}, &answer)
			if err != nil || answer.Granted != c.granted {
				t.Errorf("%+v: got granted %t, %v", c, answer.Granted, err)
			}
		}
	})
}
