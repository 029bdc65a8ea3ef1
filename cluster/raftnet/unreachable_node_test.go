package raftnet

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
)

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
