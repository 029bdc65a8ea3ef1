package raftnet

import (
	"context"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// errNoSuccessor means that the node that should become the leader did not answer.
const errNoSuccessor = clusterapi.SentinelError("the next leader did not answer in time")

// Config contains the settings of a [Transport], and the functions that connect it to its node.
type Config struct {
	// Acks records which nodes answer this one.
	Acks *quorum.Acks
	// Dead is closed when the node can no longer use its disk. After that, calls of other nodes get the error WhyDead.
	Dead    <-chan struct{}
	WhyDead error
	// Handover limits how long another node may take to accept the leadership.
	Handover time.Duration
	// LimitStalls wraps the reader of an incoming snapshot, so that it returns an error when no more data arrives.
	LimitStalls func(io.Reader) io.Reader
	// SendValues is called before a snapshot with the given index is sent. It gives the other node the stored values of the
	// snapshot, and returns a reader for the whole snapshot. It must return when ctx ends, and may be nil.
	SendValues func(ctx context.Context, to raft.ServerAddress, index uint64, snapshot io.Reader) (io.Reader, error)
	// Gate decides which messages this node exchanges. If it is nil, the node exchanges all messages.
	Gate Gate
	// Idle delays the repeated messages of an idle leader. It may be nil.
	Idle *IdleGate
	// Target returns the address to dial for a server, given the address in Raft's configuration.
	Target func(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress
}

// Transport wraps Raft's own transport. It uses pipelines that cannot block, records answered heartbeats, delays failed
// calls until the node is reachable again, dials the addresses that Config.Target returns, and answers heartbeats
// without changing Raft's state.
//
// Raft's own heartbeat handler runs beside Raft's main goroutine. If a heartbeat has a new term, the handler changes
// the state and the term while the main goroutine may be counting votes or leading. So a node could lead in a term that
// it has not won. This transport answers a heartbeat directly only if the node is a follower in the heartbeat's term.
// The main goroutine gets such heartbeats too, if it has time. All other heartbeats wait for the main goroutine.
type Transport struct {
	*raft.NetworkTransport

	cfg       Config
	matches   *logMatches
	pipelines sync.Map // has each open *aheadPipeline as a key

	snapshotInstalled func(EntryID) error // may be nil
	snapshotEnd       atomic.Pointer[EntryID]

	node             atomic.Pointer[Node]
	lastDirectAnswer atomic.Pointer[time.Time] // time of the latest heartbeat that was answered directly
	calls            chan raft.RPC
	closed           chan struct{}
	once             sync.Once
}

// Node contains the methods of Raft that the transport needs to answer heartbeats and to recognize commits.
type Node interface {
	State() raft.RaftState
	CurrentTerm() uint64
	LastIndex() uint64
	GetConfiguration() raft.ConfigurationFuture
}

// New wraps a transport. Close closes both.
func New(inner *raft.NetworkTransport, cfg Config) *Transport {
	t := &Transport{NetworkTransport: inner, cfg: cfg, matches: newMatches(), calls: make(chan raft.RPC), closed: make(chan struct{})}
	inner.SetHeartbeatHandler(t.answerHeartbeat)
	go t.forwardCalls()
	return t
}

// SetNode sets the Raft node for which heartbeats are answered. Until then, all heartbeats wait for Raft's main
// goroutine.
func (t *Transport) SetNode(f Node) { t.node.Store(&f) }

// LastHeartbeat returns when a heartbeat was last answered directly, or the zero time. Raft's own time of the latest
// contact is not updated while its main goroutine is busy.
func (t *Transport) LastHeartbeat() time.Time {
	if at := t.lastDirectAnswer.Load(); at != nil {
		return *at
	}
	return time.Time{}
}

// forwardCalls passes the calls of other nodes to Raft.
func (t *Transport) forwardCalls() {
	for {
		select {
		case c := <-t.NetworkTransport.Consumer():
			t.forwardToRaft(c)
		case <-t.closed:
			return
		}
	}
}

// forwardToRaft passes a call to Raft's main goroutine.
func (t *Transport) forwardToRaft(c raft.RPC) {
	if t.isDiskUnusable() { // Raft may have stopped, or still run without being able to store anything
		c.Respond(nil, t.cfg.WhyDead)
		return
	}
	if err := t.checkIncoming(c.Command); err != nil {
		c.Respond(refusal(c.Command, err))
		return
	}
	if c.Reader != nil {
		c.Reader = t.cfg.LimitStalls(c.Reader)
	}
	addCandidateName(c.Command)
	c = t.connectToSnapshot(c)
	select {
	case t.calls <- c:
	case <-t.cfg.Dead:
		c.Respond(nil, t.cfg.WhyDead)
	case <-t.closed:
		c.Respond(nil, raft.ErrTransportShutdown)
	}
}

// answerHeartbeat answers a heartbeat directly if this node is a follower in the same term. Otherwise, it passes the
// heartbeat to Raft.
//
// Raft changes its term before it votes in a later one. So the direct answer proves the same as Raft's own: this node
// has not yet voted for a later leader.
func (t *Transport) answerHeartbeat(c raft.RPC) {
	beat, ok := c.Command.(*raft.AppendEntriesRequest)
	f := t.node.Load()
	if !ok || f == nil || t.isDiskUnusable() || (*f).State() != raft.Follower || (*f).CurrentTerm() != beat.Term || t.checkIncoming(beat) != nil {
		t.forwardToRaft(c)
		return
	}
	c.Respond(&raft.AppendEntriesResponse{
		RPCHeader: raft.RPCHeader{ProtocolVersion: beat.ProtocolVersion}, Term: beat.Term, LastLog: (*f).LastIndex(), Success: true,
	}, nil)
	now := time.Now()
	t.lastDirectAnswer.Store(&now)
	seen := c
	seen.RespChan = make(chan raft.RPCResponse, 1) // the answer is ignored
	select {
	case t.calls <- seen:
	default: // Raft is busy with an append or a snapshot, which counts as a contact at its end
	}
}

// TimeoutNow implements raft.Transport. It waits for at most Config.Handover. Raft refuses all calls until TimeoutNow
// returns, so an unreachable node must not delay it for longer.
func (t *Transport) TimeoutNow(id raft.ServerID, target raft.ServerAddress, args *raft.TimeoutNowRequest, resp *raft.TimeoutNowResponse) error {
	answer := make(chan error, 1)
	theirs := *resp // the answer may arrive after this method has returned
	go func() { answer <- t.NetworkTransport.TimeoutNow(id, t.cfg.Target(id, target), args, &theirs) }()
	limit := time.NewTimer(t.cfg.Handover)
	defer limit.Stop()
	select {
	case err := <-answer:
		*resp = theirs
		return err
	case <-limit.C:
		return errNoSuccessor
	}
}

func (t *Transport) isDiskUnusable() bool {
	select {
	case <-t.cfg.Dead:
		return true
	default:
		return false
	}
}

// SetHeartbeatHandler implements raft.Transport. It does nothing, because Raft's own handler is not used.
func (*Transport) SetHeartbeatHandler(func(raft.RPC)) {}

// Consumer implements raft.Transport.
func (t *Transport) Consumer() <-chan raft.RPC { return t.calls }

// Close implements raft.WithClose.
func (t *Transport) Close() error {
	t.once.Do(func() { close(t.closed) })
	return t.NetworkTransport.Close()
}

// RequestVote implements raft.Transport.
func (t *Transport) RequestVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if !t.mayAskForVote(id, true) {
		*resp = raft.RequestVoteResponse{Term: args.Term}
		return nil
	}
	return t.NetworkTransport.RequestVote(id, t.cfg.Target(id, target), args, resp)
}

// RequestPreVote implements raft.WithPreVote.
func (t *Transport) RequestPreVote(id raft.ServerID, target raft.ServerAddress, args *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse) error {
	if !t.mayAskForVote(id, false) {
		*resp = raft.RequestPreVoteResponse{Term: args.Term}
		return nil
	}
	return t.NetworkTransport.RequestPreVote(id, t.cfg.Target(id, target), args, resp)
}

// AppendEntries implements raft.Transport. Raft sends all heartbeats with it. It may send fewer entries than args
// contains, see sendInMessages.
func (t *Transport) AppendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	err := t.sendInMessages(id, target, args, resp)
	if isHeartbeat(args) {
		t.cfg.Idle.recordHeartbeat(id, err == nil && resp.Success && t.leadsIn(args.Term))
		return err
	}
	if err != nil && t.waitUntilReachable(id, args.Term, time.Now()) {
		*resp = raft.AppendEntriesResponse{}
		return t.sendInMessages(id, target, args, resp)
	}
	return err
}

func (t *Transport) appendEntries(id raft.ServerID, target raft.ServerAddress, args *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	asked := time.Now()
	args = t.withEarlyCommit(id, args)
	err := t.NetworkTransport.AppendEntries(id, t.cfg.Target(id, target), args, resp)
	if err != nil {
		return err
	}
	if !resp.Success || resp.Term != args.Term {
		t.cfg.Acks.RecordOtherAnswer(id, asked)
		return nil
	}
	t.cfg.Acks.RecordConfirmation(id, asked, args.Term)
	t.matches.record(id, args, resp)
	return nil
}

// AppendEntriesPipeline implements raft.Transport.
func (t *Transport) AppendEntriesPipeline(id raft.ServerID, target raft.ServerAddress) (raft.AppendPipeline, error) {
	inner, err := t.NetworkTransport.AppendEntriesPipeline(id, t.cfg.Target(id, target))
	if err != nil {
		return nil, err
	}
	ahead := newAheadPipeline(inner)
	idle := &idlePipeline{AppendPipeline: ahead, gate: t.cfg.Idle, follower: id}
	p := newPipeline(idle, pipelineHooks{
		prepare: func(req *raft.AppendEntriesRequest) *raft.AppendEntriesRequest { return t.withEarlyCommit(id, req) },
		receive: ahead.answerForRaft,
		onSuccess: func(f raft.AppendFuture) {
			t.matches.record(id, f.Request(), f.Response())
			idle.lastConfirmed.Store(&confirmation{f.Request(), time.Now()})
		},
	})
	t.pipelines.Store(ahead, nil)
	go func() {
		defer t.pipelines.Delete(ahead)
		ahead.run()
	}()
	return p, nil
}

// leadsIn reports whether this node is the leader of a term.
func (t *Transport) leadsIn(term uint64) bool {
	node := t.node.Load()
	return node != nil && (*node).State() == raft.Leader && (*node).CurrentTerm() == term
}

const (
	// maxCallDelay limits how long a failed call to another node is delayed, before Raft learns of the failure. If the node
	// is removed from the cluster in the meantime, the call is still delayed for this time.
	maxCallDelay = 20 * time.Second
	// leaderCheckInterval is how often a delayed call checks whether this node is still the leader.
	leaderCheckInterval = 100 * time.Millisecond
)

// waitUntilReachable waits until a node to which a call has failed answers a message that was sent after since. It
// returns false after maxCallDelay, or if this node stops or is no longer the leader of the term.
//
// Raft waits longer after each failed call, up to ten seconds. So a node that is reachable again would get nothing
// until the next call. Delaying the failed call makes failures rare. Heartbeats continue during that time.
func (t *Transport) waitUntilReachable(id raft.ServerID, term uint64, since time.Time) bool {
	limit, tick := time.NewTimer(maxCallDelay), time.NewTicker(leaderCheckInterval)
	defer limit.Stop()
	defer tick.Stop()
	for t.leadsIn(term) {
		back, changed := t.cfg.Acks.HasAnsweredSince(id, since)
		if back {
			return true
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-limit.C:
			return false
		case <-t.cfg.Dead:
			return false
		case <-t.closed:
			return false
		}
	}
	return false
}

// isHeartbeat reports whether a request is a heartbeat, by the same rule as Raft's receiver.
func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return args.PrevLogEntry == 0 && args.PrevLogTerm == 0 && len(args.Entries) == 0 && args.LeaderCommitIndex == 0
}
