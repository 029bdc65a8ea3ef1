package group

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/cluster/raftnet"
	"github.com/limpet-dev/limpet/internal/clusterapi"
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
