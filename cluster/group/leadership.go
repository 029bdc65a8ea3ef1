package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// dutiesRetryPause is the pause before a leader restarts its duties after an error.
const dutiesRetryPause = 50 * time.Millisecond

// errTermEnded means that a new term has started, so this leader must start its duties again.
const errTermEnded = clusterapi.SentinelError("a new term has started")

// leadership is one period in which this node runs the leader's duties. It starts with a barrier and ends with the
// first error. If the node stays leader after an error, a term has several periods, one after the other.
type leadership struct {
	term              uint64
	ended             <-chan struct{} // closed when this period as the leader ends
	end               context.CancelCauseFunc
	proposer          *propose.Proposer
	readConfirmations *leadershipConfirmations
}

// Leads reports whether this node is the leader and has started its duties.
func (g *Group) Leads() bool { return g.currentLeadership.Load() != nil }

// watchLeadership starts and ends the leader's duties when Raft reports a change of the leadership. It returns when ctx
// ends.
func (g *Group) watchLeadership(ctx context.Context) {
	end := func() {}
	defer func() { end() }()
	for {
		select {
		case <-ctx.Done():
			return
		case leads := <-g.raft.LeaderCh():
			end() // the leadership may have been lost and won again in between
			if end = func() {}; leads {
				end = g.startDuties(ctx)
			}
		}
	}
}

// startDuties starts the leader's duties. The returned function ends them and waits until they have ended.
func (g *Group) startDuties(ctx context.Context) (end func()) {
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		g.runDutiesWhileLeader(ctx)
	}()
	return func() {
		cancel()
		<-done
	}
}

// runDutiesWhileLeader runs the leader's duties while this node is the leader. After an error, it starts them again.
func (g *Group) runDutiesWhileLeader(ctx context.Context) {
	var stuck time.Time // when Raft began to refuse all requests because of a leadership transfer; zero if it doesn't
	for ctx.Err() == nil && g.raft.State() == raft.Leader {
		err := g.runDuties(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case !errors.Is(err, raft.ErrLeadershipTransferInProgress):
			stuck = time.Time{}
		case stuck.IsZero():
			stuck = time.Now()
		case time.Since(stuck) > 3*g.cfg.Raft.Election+3*time.Second:
			// The Raft library has a bug: if a leadership transfer coincides with the loss of the leadership, the
			// library never marks the transfer as finished, and refuses all later requests.
			g.cfg.Fatal(errors.New("the leadership transfer did not end: restart this node"))
			return
		}
		g.log.Info("leader duties ended", "leading", g.raft.State() == raft.Leader, "why", err)
		select {
		case <-ctx.Done():
		case <-time.After(dutiesRetryPause):
		}
	}
}

// runDuties runs the leader's duties until the first error, or until ctx ends.
func (g *Group) runDuties(ctx context.Context) error {
	select {
	case g.dutiesLock <- struct{}{}:
		defer func() { <-g.dutiesLock }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	term := g.raft.CurrentTerm()
	if err := Await(ctx, g.raft.Barrier(0)); err != nil {
		return fmt.Errorf("apply earlier log entries: %w", err)
	}
	if now := g.raft.CurrentTerm(); now != term { // another node may have been the leader in between
		return fmt.Errorf("%w: the term changed from %d to %d", errTermEnded, term, now)
	}
	notifier := raftnet.NewNotifier(g.cfg.Transport, raft.ServerID(g.cfg.Name), g.otherServers, g.cfg.Go)
	l := &leadership{term: term, proposer: g.newProposer(notifier), readConfirmations: newConfirmations()}
	defer g.machine.forgetSpeculations()
	duties := append(g.cfg.Lead(l.proposer), l.proposer.Run, l.proposer.Collect, notifier.Run,
		func(ctx context.Context) error { return g.confirmReads(ctx, l) })
	g.log.Info("leading", "term", term, "seq", g.View().Seq())
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	l.ended, l.end = ctx.Done(), cancel
	var all sync.WaitGroup
	for _, duty := range duties {
		all.Go(func() { cancel(duty(ctx)) })
	}
	g.currentLeadership.Store(l)
	g.cfg.LeaderChanged()
	<-ctx.Done()
	g.currentLeadership.Store(nil)
	g.cfg.LeadershipEnded()
	all.Wait()
	return context.Cause(ctx)
}

// newProposer returns the proposer for a new leadership. This node must have applied all committed entries.
func (g *Group) newProposer(notifier *raftnet.Notifier) *propose.Proposer {
	at, head := g.machine.newestApplied(), g.machine.clone()
	return propose.New(propose.Config{
		Log: raftLog{g.raft}, Head: head, MaxWaiting: g.cfg.MaxWaiting,
		Clock:   propose.NewClock(head.Stamp().Instant, g.cfg.Contact.LedSince(at.at), g.cfg.Wall, g.cfg.Now),
		Applied: g.View, Decide: g.cfg.Decide, Speculated: g.machine.storeSpeculation, CommitTime: g.cfg.CommitTime,
		Committed: func(index uint64) {
			// Read the term in which the entry was written. Raft may be in a later term by now.
			var entry raft.Log
			if err := g.cfg.Store.Logs.GetLog(index, &entry); err == nil {
				notifier.Committed(index, entry.Term)
			}
		},
		Memory: g.cfg.Memory, Saturated: g.cfg.Saturated(), Disk: g.cfg.Store.Health, Refused: g.cfg.Refused,
		SaturationChanged: func(on bool, rate float64) {
			g.log.Info("load", "saturated", on, "ends_per_second", int(rate))
		},
	})
}

// otherServers returns all servers except this node.
func (g *Group) otherServers() (others []raft.Server) {
	for _, s := range g.Configuration().Servers() {
		if s.ID != raft.ServerID(g.cfg.Name) {
			others = append(others, s)
		}
	}
	return others
}

// never is a timeout that doesn't expire.
const never = 50 * 365 * 24 * time.Hour

// timeouts returns Raft's timeouts for heartbeats and elections. Raft has no switch that keeps a voter from starting
// elections, so a node without candidacy waits forever for its leader. Refusing its requests for votes would not be
// enough: a node that is catching up can have an old configuration in which it is the only voter.
func (r *RaftConfig) timeouts(hasCandidacy bool) (heartbeat, election time.Duration) {
	if !hasCandidacy {
		return never, never
	}
	return r.Heartbeat, r.Election
}

// AllowCandidacy sets whether this node starts an election when it has no leader. If the node has no leader when its
// candidacy is allowed again, it starts an election at once.
func (g *Group) AllowCandidacy(allow bool) {
	rc := g.raft.ReloadableConfig()
	rc.HeartbeatTimeout, rc.ElectionTimeout = g.cfg.Raft.timeouts(allow)
	if err := g.raft.ReloadConfig(rc); err != nil {
		g.cfg.Fatal(fmt.Errorf("change the timeouts of Raft: %w", err))
	}
}

// CommitBarrier commits a new, empty entry. It returns the term of the entry and an index that is at least the entry's.
// It fails if this node isn't the leader.
func (g *Group) CommitBarrier(ctx context.Context) (term, index uint64, err error) {
	term = g.raft.CurrentTerm()
	if err := Await(ctx, g.raft.Barrier(changeTimeout)); err != nil {
		return 0, 0, err
	}
	index = g.raft.CommitIndex()
	if now := g.raft.CurrentTerm(); now != term {
		return 0, 0, fmt.Errorf("%w: the term changed from %d to %d", errTermEnded, term, now)
	}
	return term, index, nil
}

const (
	// handOverCheckInterval is the interval at which HandOver checks whether this node is still the leader.
	handOverCheckInterval = 5 * time.Millisecond
	// handOverAttempts limits how often HandOver asks Raft to transfer the leadership. Raft gives an attempt up after
	// one election timeout, which is too short for a busy machine.
	handOverAttempts = 5

	errNoSuccessor = clusterapi.SentinelError("no other node became leader in time")
)

// HandOver transfers leadership to another node and waits until this node is no longer the leader. It does not wait for
// Raft's own future, because Raft never completes that future if it is shut down at the same time.
func (g *Group) HandOver(ctx context.Context) error {
	return g.HandOverTo(ctx, func(raft.ServerID) bool { return true })
}

// HandOverTo is like HandOver, but considers only the servers for which isEligible returns true.
func (g *Group) HandOverTo(ctx context.Context, isEligible func(raft.ServerID) bool) error {
	tick := time.NewTicker(handOverCheckInterval)
	defer tick.Stop()
	attempts, attemptTime := map[raft.ServerID]int{}, g.cfg.Raft.Election+g.cfg.Raft.Heartbeat
	for range handOverAttempts {
		successor, ok := g.chooseSuccessor(attempts, isEligible)
		if !ok {
			break
		}
		attempts[successor.ID]++
		attempt := time.NewTimer(attemptTime)
		defer attempt.Stop()
		for waiting, hasAsked := true, false; waiting; {
			if g.raft.State() != raft.Leader {
				return nil
			}
			if !hasAsked && g.requestTransfer(successor) {
				hasAsked = true
				attempt.Reset(attemptTime)
			}
			select {
			case <-tick.C:
			case <-attempt.C:
				waiting = false
			case <-ctx.Done():
				return context.Cause(ctx)
			}
		}
	}
	return errNoSuccessor
}

// transferRequests remembers the latest request to transfer the leadership to each server.
type transferRequests struct {
	mu     sync.Mutex
	latest map[raft.ServerID]transferRequest
}

type transferRequest struct {
	at              time.Time
	term, lastIndex uint64
}

// requestTransfer asks Raft to transfer the leadership, and reports whether it has. It asks again in the same term only
// when the server has answered since the earlier request, and has the entries of that time.
//
// Raft passes each request to the goroutine that replicates to the server, through a channel with room for one. If that
// goroutine is busy with a dead or slow server, a second request blocks without a timeout, and Raft refuses all writes
// meanwhile. If the leadership ends during that time, Raft refuses them in all later terms too. Raft doesn't show its
// channel, so a short window remains; runDutiesWhileLeader then stops the node.
func (g *Group) requestTransfer(to raft.Server) bool {
	g.transfers.mu.Lock()
	defer g.transfers.mu.Unlock()
	earlier, term := g.transfers.latest[to.ID], g.raft.CurrentTerm()
	missing, _ := g.cfg.Transport.Behind(to.ID, earlier.lastIndex)
	hasAnswered, _ := g.cfg.Acks.HasAnsweredSince(to.ID, earlier.at)
	if earlier.term == term && (missing > 0 || !hasAnswered) {
		return false
	}
	g.transfers.latest[to.ID] = transferRequest{at: time.Now(), term: term, lastIndex: g.raft.LastIndex()}
	g.raft.LeadershipTransferToServer(to.ID, to.Address)
	return true
}

// chooseSuccessor returns the voter that should become the leader, or false if no other voter is eligible. It prefers voters
// that answer, then voters with few earlier attempts, then voters with a recent log. Raft's own choice considers only the
// log, so in an idle cluster it picks a dead node again and again.
func (g *Group) chooseSuccessor(attempts map[raft.ServerID]int, isEligible func(raft.ServerID) bool) (raft.Server, bool) {
	type candidate struct {
		raft.Server
		silence int // 1 if the server doesn't answer
		missing uint64
	}
	var list []candidate
	last, since := g.raft.LastIndex(), time.Now().Add(-g.cfg.Raft.Heartbeat)
	for _, s := range g.otherServers() {
		if s.Suffrage != raft.Voter || !isEligible(s.ID) {
			continue
		}
		c := candidate{Server: s}
		if answers, _ := g.cfg.Acks.HasAnsweredSince(s.ID, since); !answers {
			c.silence = 1
		}
		c.missing, _ = g.cfg.Transport.Behind(s.ID, last)
		list = append(list, c)
	}
	if len(list) == 0 {
		return raft.Server{}, false
	}
	return slices.MinFunc(list, func(a, b candidate) int {
		return cmp.Or(cmp.Compare(a.silence, b.silence), cmp.Compare(attempts[a.ID], attempts[b.ID]), cmp.Compare(a.missing, b.missing))
	}).Server, true
}
