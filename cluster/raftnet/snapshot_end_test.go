package raftnet

import (
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// entryRecorder is a state machine that records the applied entries.
type entryRecorder struct {
	raft.FSM // nil, because the node takes no snapshots

	applied []EntryID
}

func (r *entryRecorder) Apply(l *raft.Log) any {
	r.applied = append(r.applied, EntryID{l.Index, l.Term})
	return nil
}

func (*entryRecorder) Restore(io.ReadCloser) error { return nil }

// The follower has uncommitted entries of term 1. It receives a snapshot that ends with entry 5 of term 2.
func TestFollowerContinuesAfterASnapshotThatContradictsItsLog(t *testing.T) {
	next := []*raft.Log{{Index: 6, Term: 3}, {Index: 7, Term: 3}}
	for name, c := range map[string]struct {
		lastIndex  uint64
		previous   EntryID
		entries    []*raft.Log
		isAccepted bool
		applied    []EntryID
	}{
		"the next entries":                {9, EntryID{5, 2}, next, true, []EntryID{{6, 3}, {7, 3}}},
		"a log that ends at the snapshot": {5, EntryID{5, 2}, next, true, []EntryID{{6, 3}, {7, 3}}},
		"only a commit":                   {9, EntryID{5, 2}, nil, true, nil},
		"another term":                    {9, EntryID{5, 3}, next, false, nil},
		"a later entry":                   {9, EntryID{6, 2}, next[1:], false, nil},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				store, machine := raft.NewInmemStore(), &entryRecorder{}
				for i := range c.lastIndex {
					_ = store.StoreLog(&raft.Log{Index: i + 1, Term: 1})
				}
				tr := New(raft.NewNetworkTransportWithLogger(newNetwork(), 1, time.Second, hclog.NewNullLogger()), Config{
					Acks: &quorum.Acks{}, LimitStalls: func(r io.Reader) io.Reader { return r },
				})
				tr.OnSnapshotInstalled(func(end EntryID) error {
					defer tr.SetSnapshotEnd(end)
					return store.DeleteRange(1, end.Index)
				})
				cfg := raft.DefaultConfig()
				cfg.LocalID, cfg.Logger = "follower", hclog.NewNullLogger()
				node, err := raft.NewRaft(cfg, machine, store, store, raft.NewInmemSnapshotStore(), tr)
				if err != nil {
					t.Fatal(err)
				}
				defer func() { _ = node.Shutdown().Error() }()
				call := func(request any) any {
					answers := make(chan raft.RPCResponse, 1)
					tr.forwardToRaft(raft.RPC{Command: request, Reader: strings.NewReader(""), RespChan: answers})
					answer := <-answers
					if answer.Error != nil {
						t.Fatal(answer.Error)
					}
					return answer.Response
				}
				header := raft.RPCHeader{ProtocolVersion: cfg.ProtocolVersion}
				call(&raft.InstallSnapshotRequest{
					RPCHeader: header, SnapshotVersion: 1, Term: 3, LastLogIndex: 5, LastLogTerm: 2, Configuration: raft.EncodeConfiguration(raft.Configuration{}),
				})
				answer, _ := call(&raft.AppendEntriesRequest{
					RPCHeader: header, Term: 3, PrevLogEntry: c.previous.Index, PrevLogTerm: c.previous.Term, Entries: c.entries, LeaderCommitIndex: 20,
				}).(*raft.AppendEntriesResponse)
				synctest.Wait()
				if answer.Success != c.isAccepted || !slices.Equal(machine.applied, c.applied) {
					t.Errorf("accepted: %t, applied: %v; want %t and %v", answer.Success, machine.applied, c.isAccepted, c.applied)
				}
			})
		})
	}
}
