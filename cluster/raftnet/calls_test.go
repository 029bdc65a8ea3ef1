package raftnet

import (
	"errors"
	"io"
	"net"
	"reflect"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
)

// memoryNetwork is a network in memory. All dialed addresses lead to the single node that accepts.
type memoryNetwork struct {
	incoming chan net.Conn
	closed   chan struct{}
	end      func()

	mu          sync.Mutex
	dialedAddrs []raft.ServerAddress
	unreachable bool // makes Dial fail
}

func newNetwork() *memoryNetwork {
	w := &memoryNetwork{incoming: make(chan net.Conn), closed: make(chan struct{})}
	w.end = sync.OnceFunc(func() { close(w.closed) })
	return w
}

func (w *memoryNetwork) Dial(to raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.dialedAddrs = append(w.dialedAddrs, to)
	if w.unreachable {
		return nil, errors.New("no route to the host")
	}
	mine, theirs := net.Pipe()
	w.incoming <- theirs
	return mine, nil
}

func (w *memoryNetwork) Accept() (net.Conn, error) {
	select {
	case conn := <-w.incoming:
		return conn, nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

func (w *memoryNetwork) Addr() net.Addr { return &net.TCPAddr{} }
func (w *memoryNetwork) Close() error   { w.end(); return nil }

func (w *memoryNetwork) setUnreachable(unreachable bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.unreachable = unreachable
}

// testPair contains the transport of a leader in term 7, and the calls that another node receives from it.
type testPair struct {
	*Transport

	network  *memoryNetwork
	acks     *quorum.Acks
	received chan raft.RPC
}

// newTestPair starts both nodes. The other node answers each call with the result of answer, until end is called.
func newTestPair(answer func(raft.RPC) any) (p *testPair, end func()) {
	p = &testPair{network: newNetwork(), acks: &quorum.Acks{}, received: make(chan raft.RPC, 100)}
	over := func(s raft.StreamLayer) *raft.NetworkTransport {
		return raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: s, MaxPool: 9, MaxRPCsInFlight: 9, Timeout: time.Minute, Logger: hclog.NewNullLogger()})
	}
	cfg := Config{
		Acks: p.acks, Handover: time.Second, LimitStalls: func(r io.Reader) io.Reader { return io.MultiReader(strings.NewReader("patient "), r) },
		Target: func(id raft.ServerID, at raft.ServerAddress) raft.ServerAddress {
			return raft.ServerAddress(id) + "@" + at
		},
	}
	other := New(over(p.network), cfg)
	p.Transport = New(over(&dialOnlyNetwork{memoryNetwork: p.network, closed: make(chan struct{})}), cfg)
	l := &leaderNode{}
	l.term.Store(7)
	p.SetNode(l)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for {
			select {
			case c := <-other.Consumer():
				c.Respond(answer(c), nil)
				p.received <- c
			case <-other.closed:
				return
			}
		}
	}()
	return p, func() {
		p.CloseStreams()
		_, _ = p.Close(), other.Close()
		<-ended
	}
}

// dialOnlyNetwork is a network in which a node can open connections, but accepts none.
type dialOnlyNetwork struct {
	*memoryNetwork

	closed chan struct{}
}

func (d *dialOnlyNetwork) Accept() (net.Conn, error) {
	<-d.closed
	return nil, net.ErrClosed
}

func (d *dialOnlyNetwork) Close() error { close(d.closed); return nil }

// answerAsFollower returns the answer of a follower in term 7 that accepts log entries. Its answers to other requests
// contain only the protocol version.
func answerAsFollower(c raft.RPC) any {
	head := raft.RPCHeader{ProtocolVersion: 3}
	switch c.Command.(type) {
	case *raft.AppendEntriesRequest:
		return &raft.AppendEntriesResponse{RPCHeader: head, Term: 7, Success: true}
	case *raft.RequestVoteRequest:
		return &raft.RequestVoteResponse{RPCHeader: head}
	case *raft.RequestPreVoteRequest:
		return &raft.RequestPreVoteResponse{RPCHeader: head}
	case *raft.InstallSnapshotRequest:
		return &raft.InstallSnapshotResponse{RPCHeader: head}
	default:
		return &raft.TimeoutNowResponse{RPCHeader: head}
	}
}

// requestWithEntry returns a request that contains one entry with the given index.
func requestWithEntry(index uint64) *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{Term: 7, PrevLogEntry: index - 1, Entries: []*raft.Log{{Index: index}}}
}

// Raft may know a server by an old address. So the transport must pass the name of the server to the dialer too.
func TestCallsDialTheTargetOfEachNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, end := newTestPair(func(c raft.RPC) any {
			if c.Reader != nil {
				if said, err := io.ReadAll(c.Reader); err != nil || string(said) != "patient snapshot" {
					t.Errorf("got snapshot %q, %v", said, err)
				}
			}
			return answerAsFollower(c)
		})
		defer end()
		var want []raft.ServerAddress
		for _, c := range []struct {
			id   raft.ServerID
			call func(id raft.ServerID) (raft.RPCHeader, error)
			gets any
		}{
			{"votes", func(id raft.ServerID) (raft.RPCHeader, error) {
				var resp raft.RequestVoteResponse
				err := p.RequestVote(id, "b:1", &raft.RequestVoteRequest{}, &resp)
				return resp.RPCHeader, err
			}, &raft.RequestVoteRequest{}},
			{"would-vote", func(id raft.ServerID) (raft.RPCHeader, error) {
				var resp raft.RequestPreVoteResponse
				err := p.RequestPreVote(id, "b:1", &raft.RequestPreVoteRequest{}, &resp)
				return resp.RPCHeader, err
			}, &raft.RequestPreVoteRequest{}},
			{"appends", func(id raft.ServerID) (raft.RPCHeader, error) {
				var resp raft.AppendEntriesResponse
				err := p.AppendEntries(id, "b:1", requestWithEntry(5), &resp)
				return resp.RPCHeader, err
			}, &raft.AppendEntriesRequest{}},
			{"installs", func(id raft.ServerID) (raft.RPCHeader, error) {
				var resp raft.InstallSnapshotResponse
				err := p.InstallSnapshot(id, "b:1", &raft.InstallSnapshotRequest{Size: 8}, &resp, strings.NewReader("snapshot"))
				return resp.RPCHeader, err
			}, &raft.InstallSnapshotRequest{}},
			{"leads", func(id raft.ServerID) (raft.RPCHeader, error) {
				var resp raft.TimeoutNowResponse
				err := p.TimeoutNow(id, "b:1", &raft.TimeoutNowRequest{}, &resp)
				return resp.RPCHeader, err
			}, &raft.TimeoutNowRequest{}},
			{"appends-much", func(id raft.ServerID) (raft.RPCHeader, error) {
				pipe, err := p.AppendEntriesPipeline(id, "b:1")
				if err != nil {
					return raft.RPCHeader{}, err
				}
				var resp raft.AppendEntriesResponse
				_, err = pipe.AppendEntries(requestWithEntry(9), &resp)
				<-pipe.Consumer()
				return resp.RPCHeader, errors.Join(err, pipe.Close())
			}, &raft.AppendEntriesRequest{}},
		} {
			want = append(want, raft.ServerAddress(c.id)+"@b:1")
			head, err := c.call(c.id)
			if err != nil || head.ProtocolVersion != 3 {
				t.Fatalf("%s: got answer %+v, %v", c.id, head, err)
			}
			if got := <-p.received; reflect.TypeOf(got.Command) != reflect.TypeOf(c.gets) {
				t.Errorf("%s: got request %T, want %T", c.id, got.Command, c.gets)
			}
		}
		if !reflect.DeepEqual(p.network.dialedAddrs, want) {
			t.Errorf("got dialed addresses %q, want %q", p.network.dialedAddrs, want)
		}
		for id, last := range map[raft.ServerID]uint64{"appends": 5, "appends-much": 9} {
			for index, missing := range map[uint64]uint64{last - 1: 0, last: 0, last + 2: 2} {
				if got, known := p.Behind(id, index); got != missing || !known {
					t.Errorf("%s has entry %d: got %d missing entries up to %d (known: %v), want %d", id, last, got, index, known, missing)
				}
			}
		}
		if missing, known := p.Behind("votes", 8); missing != 8 || known {
			t.Errorf("got %d missing entries for a node without requests, want 8; known: %v", missing, known)
		}
	})
}

// Linearizable reads need the confirmation of a majority. A follower that refuses, or has a later term, doesn't confirm
// the leader.
func TestOnlySuccessfulAnswersConfirmTheLeader(t *testing.T) {
	for name, c := range map[string]struct {
		answer    raft.AppendEntriesResponse
		acceptAll bool
	}{
		"success":                 {raft.AppendEntriesResponse{Term: 7, Success: true}, true},
		"refusal":                 {raft.AppendEntriesResponse{Term: 7}, false},
		"success in a later term": {raft.AppendEntriesResponse{Term: 8, Success: true}, false},
		"refusal in a later term": {raft.AppendEntriesResponse{Term: 8}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, end := newTestPair(func(raft.RPC) any {
				time.Sleep(time.Second)
				return &c.answer
			})
			defer end()
			began := time.Now()
			if err := p.AppendEntries("n2", "b:1", requestWithEntry(5), &raft.AppendEntriesResponse{}); err != nil {
				t.Fatal(err)
			}
			for after, asked := range map[time.Duration]bool{0: true, 1: false} { // an answer proves contact at the time when the request was sent, and not when the answer arrived
				since := began.Add(after)
				heard, _ := p.acks.HasAnsweredSince("n2", since)
				confirmed, _ := p.acks.WasLeaderAt("n1", []raft.Server{{ID: "n1"}, {ID: "n2"}}, 7, since)
				if heard != asked || confirmed != (asked && c.acceptAll) {
					t.Errorf("%s: %v after the request got an answer: %v, and a confirmation: %v", name, after, heard, confirmed)
				}
			}
			if _, known := p.Behind("n2", 5); known != c.acceptAll {
				t.Errorf("%s: got known %v", name, known)
			}
		})
	}
}

// If a call to a node fails, the transport delays the call until the node answers heartbeats again. So heartbeats
// themselves must not be delayed.
func TestFailedCallIsRepeatedWhenTheNodeReturns(t *testing.T) {
	const away = 5 * time.Second
	for name, c := range map[string]struct {
		args    raft.AppendEntriesRequest
		delayed bool
	}{
		"a heartbeat":                    {raft.AppendEntriesRequest{Term: 7}, false},
		"an entry":                       {*requestWithEntry(1), true},
		"a request without entries":      {raft.AppendEntriesRequest{Term: 7, PrevLogEntry: 4}, true},
		"a request with a previous term": {raft.AppendEntriesRequest{Term: 7, PrevLogTerm: 4}, true},
		"a commit":                       {raft.AppendEntriesRequest{Term: 7, LeaderCommitIndex: 4}, true},
		"a request of an earlier term":   {raft.AppendEntriesRequest{Term: 6, PrevLogEntry: 4}, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			p, end := newTestPair(answerAsFollower)
			defer end()
			p.network.setUnreachable(true)
			time.AfterFunc(away, func() {
				p.network.setUnreachable(false)
				p.acks.RecordOtherAnswer("n2", time.Now())
			})
			began := time.Now()
			err := p.AppendEntries("n2", "b:1", &c.args, &raft.AppendEntriesResponse{})
			if took := time.Since(began); (err == nil) != c.delayed || (took == away) != c.delayed || (!c.delayed && took != 0) {
				t.Errorf("%s: got error %v after %v", name, err, took)
			}
		})
	}
}

// A snapshot can't be continued in the middle, so Raft must learn of the failure, but only after the node has returned.
func TestFailedSnapshotIsReportedWhenTheNodeReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const away = 5 * time.Second
		p, end := newTestPair(answerAsFollower)
		defer end()
		p.network.setUnreachable(true)
		time.AfterFunc(away, func() { p.acks.RecordOtherAnswer("n2", time.Now()) })
		began := time.Now()
		err := p.InstallSnapshot("n2", "b:1", &raft.InstallSnapshotRequest{Term: 7}, &raft.InstallSnapshotResponse{}, strings.NewReader(""))
		if took := time.Since(began); err == nil || took != away {
			t.Errorf("got error %v after %v, want one after %v", err, took, away)
		}
	})
}

// A follower treats a notification like a message of the leader, so all its fields must be correct.
func TestNotificationMatchesTheLeadersOwnMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, end := newTestPair(answerAsFollower)
		defer end()
		servers := func() []raft.Server { return []raft.Server{{ID: "n2", Address: "b:1"}} }
		n := NewNotifier(p.Transport, "n1", servers, func(f func()) { go f() })
		go func() { _ = n.Run(t.Context()) }()
		n.Committed(12, 7)
		got := (<-p.received).Command
		want := &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: 3, ID: []byte("n1"), Addr: []byte(p.LocalAddr())},
			Term:      7, PrevLogEntry: 12, PrevLogTerm: 7, LeaderCommitIndex: 12,
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}
