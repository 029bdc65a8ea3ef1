package raftnet

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

var errGateClosed = errors.New("the gate is closed")

// recordingGate records its calls. It refuses all messages if refusal isn't nil.
type recordingGate struct {
	refusal error
	calls   []string
}

func (g *recordingGate) CheckLeader(term uint64) error {
	g.calls = append(g.calls, fmt.Sprintf("leader %d", term))
	return g.refusal
}

func (g *recordingGate) CheckVote(other raft.ServerID, isBinding bool) error {
	g.calls = append(g.calls, fmt.Sprintf("vote %s %t", other, isBinding))
	return g.refusal
}

func (g *recordingGate) RecordRefusal(name raft.ServerID, addr raft.ServerAddress) {
	g.calls = append(g.calls, fmt.Sprintf("refused %s %s", name, addr))
}

func TestGateDecidesWhichMessagesReachRaft(t *testing.T) {
	from, version := raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n2"), Addr: []byte("b:1")}, raft.RPCHeader{ProtocolVersion: 3}
	for name, c := range map[string]struct {
		request func() any
		check   string
		refusal raft.RPCResponse
	}{
		"entries":  {func() any { return &raft.AppendEntriesRequest{RPCHeader: from, Term: 4, PrevLogEntry: 1} }, "leader 4", raft.RPCResponse{Error: errGateClosed}},
		"snapshot": {func() any { return &raft.InstallSnapshotRequest{RPCHeader: from, Term: 4} }, "leader 4", raft.RPCResponse{Error: errGateClosed}},
		"handover": {func() any { return &raft.TimeoutNowRequest{RPCHeader: from} }, "vote n2 false", raft.RPCResponse{Error: errGateClosed}},
		"vote": {
			func() any { return &raft.RequestVoteRequest{RPCHeader: from, Term: 4} },
			"vote n2 true",
			raft.RPCResponse{Response: &raft.RequestVoteResponse{RPCHeader: version, Term: 4}},
		},
		"pre-vote": {
			func() any { return &raft.RequestPreVoteRequest{RPCHeader: from, Term: 4} },
			"vote n2 false",
			raft.RPCResponse{Response: &raft.RequestPreVoteResponse{RPCHeader: version, Term: 4}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			gate, answer := &recordingGate{refusal: errGateClosed}, make(chan raft.RPCResponse, 2)
			tr := &Transport{closed: make(chan struct{}), calls: make(chan raft.RPC, 2), cfg: Config{Gate: gate}}
			defer close(tr.closed)
			tr.forwardToRaft(raft.RPC{Command: c.request(), RespChan: answer})
			if want := []string{c.check, "refused n2 b:1"}; len(tr.calls) != 0 || len(answer) != 1 || !slices.Equal(gate.calls, want) {
				t.Fatalf("closed gate: got %d messages for Raft, %d answers and the calls %q; want 0, 1 and %q", len(tr.calls), len(answer), gate.calls, want)
			}
			if got := <-answer; !reflect.DeepEqual(got, c.refusal) {
				t.Errorf("closed gate: got the answer %+v, want %+v", got, c.refusal)
			}
			*gate = recordingGate{}
			tr.forwardToRaft(raft.RPC{Command: c.request(), RespChan: answer})
			if len(tr.calls) != 1 || len(answer) != 0 || !slices.Equal(gate.calls, []string{c.check}) {
				t.Errorf("open gate: got %d messages for Raft, %d answers and the calls %q; want 1, 0 and %q", len(tr.calls), len(answer), gate.calls, c.check)
			}
		})
	}
}

// The leader would count a direct answer for its majority.
func TestClosedGateRefusesHeartbeats(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		tr := &Transport{cfg: Config{Gate: &recordingGate{refusal: errGateClosed}}}
		tr.SetNode(&fixedNode{state: raft.Follower, term: 4})
		answer := make(chan raft.RPCResponse, 1)
		tr.answerHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 4}, RespChan: answer})
		if got := <-answer; !errors.Is(got.Error, errGateClosed) || !tr.LastHeartbeat().IsZero() {
			t.Errorf("got the answer %+v and LastHeartbeat %v, want the gate's error and no heartbeat", got, tr.LastHeartbeat())
		}
	})
}

func TestGateDecidesWhichNodesAreAskedForVotes(t *testing.T) {
	for _, refusal := range []error{nil, errGateClosed} {
		testkit.AtOnce(t, func(t *testing.T) {
			p, end := newTestPair(func(c raft.RPC) any {
				if _, isBinding := c.Command.(*raft.RequestVoteRequest); isBinding {
					return &raft.RequestVoteResponse{Term: 8, Granted: true}
				}
				return &raft.RequestPreVoteResponse{Term: 8, Granted: true}
			})
			defer end()
			gate := &recordingGate{refusal: refusal}
			p.cfg.Gate = gate
			var preVote raft.RequestPreVoteResponse
			var vote raft.RequestVoteResponse
			if err := errors.Join(p.RequestPreVote("n2", "b:1", &raft.RequestPreVoteRequest{Term: 8}, &preVote), p.RequestVote("n3", "c:1", &raft.RequestVoteRequest{Term: 8}, &vote)); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if isOpen := refusal == nil; preVote.Granted != isOpen || vote.Granted != isOpen || preVote.Term != 8 || vote.Term != 8 || (len(p.received) > 0) != isOpen {
				t.Errorf("open %t: got %+v and %+v after %d requests, want term 8, and requests and votes only with an open gate", isOpen, preVote, vote, len(p.received))
			}
			if want := []string{"vote n2 false", "vote n3 true"}; !slices.Equal(gate.calls, want) {
				t.Errorf("got the calls %q, want %q", gate.calls, want)
			}
		})
	}
}
