package raftnet

import (
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fixedNode is a Raft node with a constant state and term.
type fixedNode struct {
	state raft.RaftState
	term  uint64
	fixedServers
}

func (s *fixedNode) State() raft.RaftState { return s.state }
func (s *fixedNode) CurrentTerm() uint64   { return s.term }
func (*fixedNode) LastIndex() uint64       { return 7 }

// Only Raft's main goroutine may change its state and term. Otherwise, a candidate could become a follower in a new
// term and then, by a late vote for its old candidacy, the leader of a term that another node has won.
func TestHeartbeatIsAnsweredDirectlyOnlyByAFollowerOfItsTerm(t *testing.T) {
	for name, c := range map[string]struct {
		is    *fixedNode // the Raft node; nil if SetNode was not called yet
		term  uint64
		short bool // whether the transport answers directly
	}{
		"a follower of the term":         {&fixedNode{state: raft.Follower, term: 4}, 4, true},
		"a follower of an earlier term":  {&fixedNode{state: raft.Follower, term: 3}, 4, false},
		"a follower of a later term":     {&fixedNode{state: raft.Follower, term: 5}, 4, false},
		"a candidate of an earlier term": {&fixedNode{state: raft.Candidate, term: 3}, 4, false},
		"a candidate of the term":        {&fixedNode{state: raft.Candidate, term: 4}, 4, false},
		"a leader of an earlier term":    {&fixedNode{state: raft.Leader, term: 3}, 4, false},
		"no node yet":                    {nil, 4, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				tr := &Transport{calls: make(chan raft.RPC), closed: make(chan struct{})}
				if c.is != nil {
					tr.SetNode(c.is)
				}
				answer := make(chan raft.RPCResponse, 1)
				go tr.answerHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{Term: c.term}, RespChan: answer})
				synctest.Wait()
				if len(answer) == 1 != c.short {
					t.Fatalf("got %d direct answers", len(answer))
				}
				if tr.LastHeartbeat().IsZero() == c.short {
					t.Errorf("got LastHeartbeat %v", tr.LastHeartbeat())
				}
				if c.short {
					res, ok := (<-answer).Response.(*raft.AppendEntriesResponse)
					if !ok || !res.Success || res.Term != c.term || res.LastLog != 7 {
						t.Errorf("got answer %+v, want a success in the term of the request", res)
					}
					return
				}
				select {
				case got := <-tr.Consumer():
					got.Respond(&raft.AppendEntriesResponse{}, nil)
				case <-time.After(time.Second):
					t.Fatal("Raft did not get the heartbeat")
				}
				if len(answer) != 1 {
					t.Error("Raft's answer was not returned")
				}
			})
		})
	}
}

// If Raft never got the heartbeats that the transport answers, it would start an election although there is a leader.
func TestRaftAlsoGetsAnsweredHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := &Transport{calls: make(chan raft.RPC), closed: make(chan struct{})}
		tr.SetNode(&fixedNode{state: raft.Follower, term: 4})
		heard := make(chan raft.RPC, 1)
		go func() { heard <- <-tr.Consumer() }()
		synctest.Wait()
		answer := make(chan raft.RPCResponse, 1)
		tr.answerHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 4}, RespChan: answer})
		if len(answer) != 1 {
			t.Error("got no answer")
		}
		got := <-heard
		got.Respond(&raft.AppendEntriesResponse{}, nil) // this answer is ignored
		if len(answer) != 1 {
			t.Error("got two answers")
		}
		close(tr.closed)
	})
}

// If a node without a working disk answered heartbeats, the leader would count the node as a working follower.
func TestNodeWithoutDiskAnswersNoHeartbeats(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dead := make(chan struct{})
		close(dead)
		tr := &Transport{calls: make(chan raft.RPC), closed: make(chan struct{}), cfg: Config{Dead: dead, WhyDead: errors.New("the disk is dead")}}
		tr.SetNode(&fixedNode{state: raft.Follower, term: 4})
		answer := make(chan raft.RPCResponse, 1)
		tr.answerHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 4}, RespChan: answer})
		if res := <-answer; res.Error == nil || !tr.LastHeartbeat().IsZero() {
			t.Errorf("got answer %+v and LastHeartbeat %v", res, tr.LastHeartbeat())
		}
	})
}

// Raft's main goroutine hangs in a write when the disk fails, so it never takes the call.
func TestWaitingCallEndsWhenTheDiskFails(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		dead, why := make(chan struct{}), errors.New("the disk is dead")
		tr := &Transport{calls: make(chan raft.RPC), cfg: Config{Dead: dead, WhyDead: why}}
		answer := make(chan raft.RPCResponse, 1)
		go tr.forwardToRaft(raft.RPC{Command: requestWithEntry(5), RespChan: answer})
		synctest.Wait()
		close(dead)
		if res := <-answer; !errors.Is(res.Error, why) {
			t.Errorf("got answer %+v, want the error of the disk", res)
		}
	})
}

func TestCallToAClosedTransportReturnsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		tr := &Transport{calls: make(chan raft.RPC), closed: make(chan struct{})}
		answer := make(chan raft.RPCResponse, 1)
		go tr.answerHeartbeat(raft.RPC{Command: &raft.AppendEntriesRequest{Term: 4}, RespChan: answer})
		synctest.Wait()
		close(tr.closed)
		if res := <-answer; res.Error == nil {
			t.Errorf("got answer %+v, want an error", res)
		}
	})
}

// silentNetwork is a network on which all data is accepted, but nothing is answered.
type silentNetwork struct{ ends chan net.Conn }

func (d *silentNetwork) Dial(raft.ServerAddress, time.Duration) (net.Conn, error) {
	mine, theirs := net.Pipe()
	go func() { _, _ = io.Copy(io.Discard, theirs) }()
	d.ends <- theirs
	return mine, nil
}

func (d *silentNetwork) Accept() (net.Conn, error) { return nil, net.ErrClosed }
func (d *silentNetwork) Addr() net.Addr            { return &net.TCPAddr{} }
func (d *silentNetwork) Close() error              { return nil }

// Raft refuses all calls until TimeoutNow returns. If the chosen node is unreachable, this must not last for Raft's own
// timeout of ten seconds.
func TestTimeoutNowWaitsNoLongerThanHandover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := &silentNetwork{make(chan net.Conn, 1)}
		inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: d, MaxPool: 1, Timeout: 10 * time.Second, Logger: hclog.NewNullLogger()})
		const handover = 300 * time.Millisecond
		tr := New(inner, Config{Acks: &quorum.Acks{}, Handover: handover, Target: func(_ raft.ServerID, at raft.ServerAddress) raft.ServerAddress { return at }})
		began := time.Now()
		err := tr.TimeoutNow("n2", "10.0.0.2:1", &raft.TimeoutNowRequest{}, &raft.TimeoutNowResponse{})
		if !errors.Is(err, errNoSuccessor) || time.Since(began) != handover {
			t.Errorf("got error %v after %v", err, time.Since(began))
		}
		if err := errors.Join((<-d.ends).Close(), tr.Close()); err != nil {
			t.Error(err)
		}
	})
}

// leaderNode is the leader of a term, or a follower if the term is 0.
type leaderNode struct {
	term atomic.Uint64
	fixedServers
}

func (l *leaderNode) State() raft.RaftState {
	if l.term.Load() == 0 {
		return raft.Follower
	}
	return raft.Leader
}
func (l *leaderNode) CurrentTerm() uint64 { return l.term.Load() }
func (*leaderNode) LastIndex() uint64     { return 0 }

// A failed call to a node is delayed until the node answers again, or until this node is no longer the leader.
func TestFailedCallIsDelayedUntilTheNodeAnswers(t *testing.T) {
	const term = 7
	for _, c := range []struct {
		name   string
		does   func(*Transport, *leaderNode) // what happens a second after the failed call
		within time.Duration
	}{
		{"an answer", func(t *Transport, _ *leaderNode) { t.cfg.Acks.RecordOtherAnswer("n2", time.Now()) }, time.Second},
		{"an answer to an earlier heartbeat", func(t *Transport, _ *leaderNode) { t.cfg.Acks.RecordOtherAnswer("n2", time.Now().Add(-time.Minute)) }, maxCallDelay},
		{"an answer of another node", func(t *Transport, _ *leaderNode) { t.cfg.Acks.RecordOtherAnswer("n3", time.Now()) }, maxCallDelay},
		{"nothing", func(*Transport, *leaderNode) {}, maxCallDelay},
		{"the leadership is lost", func(_ *Transport, l *leaderNode) { l.term.Store(0) }, time.Second},
		{"a new term of leadership", func(_ *Transport, l *leaderNode) { l.term.Store(term + 1) }, time.Second},
		{"the transport is closed", func(t *Transport, _ *leaderNode) { close(t.closed) }, time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := &leaderNode{}
				l.term.Store(term)
				tr := &Transport{cfg: Config{Acks: &quorum.Acks{}}, closed: make(chan struct{})}
				tr.SetNode(l)
				began := time.Now()
				time.AfterFunc(time.Second, func() { c.does(tr, l) })
				if back := tr.waitUntilReachable("n2", term, began); back != (c.name == "an answer") {
					t.Errorf("got reachable %v", back)
				}
				if took := time.Since(began); took < c.within || took > c.within+leaderCheckInterval {
					t.Errorf("got a delay of %v, want %v", took, c.within)
				}
			})
		})
	}
}
