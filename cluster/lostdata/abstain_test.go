package lostdata

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// The simulator tests whole clusters that lose disks. These tests cover the answers that its nodes never or rarely give.

// fakeHost is node b of the cluster a, b and c. Only node a answers.
type fakeHost struct {
	mu        sync.Mutex
	position  Position
	servers   []raft.Server
	answer    *limpetv1.ProgressAnswer
	barriers  int
	campaigns bool // the latest value of AllowCandidacy
}

func threeServers() []raft.Server {
	return []raft.Server{{ID: "a", Address: "a:1"}, {ID: "b", Address: "b:1"}, {ID: "c", Address: "c:1"}}
}

func (h *fakeHost) change(do func()) {
	h.mu.Lock()
	do()
	h.mu.Unlock()
	time.Sleep(2 * reportInterval)
}

func (h *fakeHost) Position() Position {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.position
}

func (h *fakeHost) Servers() []raft.Server   { return h.servers }
func (*fakeHost) Members() map[string]string { return map[string]string{"a": "a:1"} }
func (*fakeHost) ClusterID() string          { return "ours" }
func (*fakeHost) PeerAddr() string           { return "b:1" }
func (*fakeHost) DataComplete()              {}

func (h *fakeHost) AllowCandidacy(allow bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.campaigns = allow
}

func (h *fakeHost) mayCampaign() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.campaigns
}

func (h *fakeHost) CommitBarrier(context.Context) (term, index uint64, err error) {
	h.barriers++
	return 4, 40, nil
}

func (h *fakeHost) Ask(_ context.Context, name, _ string, _ *limpetv1.PeerFrame) (*limpetv1.PeerFrame, bool, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if name != "a" {
		return nil, false, errors.New("connection refused")
	}
	return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ProgressAnswer{ProgressAnswer: cmp.Or(h.answer, &limpetv1.ProgressAnswer{})}}, true, nil
}

// startVoter starts the voter of a node whose disk has the term, and no record.
func startVoter(t *testing.T, h *fakeHost, term uint64) *Voter {
	t.Helper()
	v, err := Open(Config{Name: "b", Incarnation: "1", Stable: raft.NewInmemStore(), Term: term, Election: time.Second, Log: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}
	v.Start(h)
	go v.Run(t.Context())
	return v
}

func TestEmptyNodeFollowsOnlyLeadersSinceItsConfirmation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := &fakeHost{answer: &limpetv1.ProgressAnswer{Term: 5, Voters: []string{"a", "b"}}} // a follower
		v := startVoter(t, h, 0)
		expect := func(step string, lowestTerm uint64, votes bool) {
			t.Helper()
			if v.CheckLeader(lowestTerm) != nil || (lowestTerm > 0 && v.CheckLeader(lowestTerm-1) == nil) || (v.CheckVote("a", true) == nil) != votes {
				t.Errorf("%s: the node follows terms from %d and its vote is %v", step, v.minLeaderTerm.Load(), v.CheckVote("a", true))
			}
		}
		h.change(func() {})
		expect("without a leader", noLeader, false)
		if stored, _ := WasAbstaining(v.cfg.Stable, 9); stored {
			t.Error("the node would still abstain after an earlier release has filled its directory")
		}
		h.change(func() { h.answer, h.position.Applied = &limpetv1.ProgressAnswer{Term: 5, ConfirmedIndex: 50}, 49 })
		expect("before the barrier", 5, false)
		if stored, _ := WasAbstaining(v.cfg.Stable, 5); !stored {
			t.Error("the node would vote after a restart with a part of the log")
		}
		h.change(func() { h.position.Applied = 50 })
		expect("after the barrier", 0, true)
	})
}

func TestRestartedNodeVotesOnlyForNodesThatItHasAsked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := startVoter(t, &fakeHost{servers: threeServers()}, 5)
		synctest.Wait()
		if err := v.CheckVote("a", true); !errors.Is(err, ErrNotCompared) {
			t.Errorf("while c may still answer: got %v for a", err)
		}
		time.Sleep(time.Second)
		if a, c := v.CheckVote("a", true), v.CheckVote("c", true); a != nil || !errors.Is(c, ErrNotCompared) || v.CheckLeader(1) != nil {
			t.Errorf("got %v for a and %v for c, want a refusal only of c's votes", a, c)
		}
	})
}

func TestEmptyNodeVotesAtOnceOnlyInItsOwnNewCluster(t *testing.T) {
	for name, c := range map[string]struct {
		answer *limpetv1.ProgressAnswer
		last   uint64 // the newest entry of this node
		votes  bool
	}{
		"a new cluster":               {&limpetv1.ProgressAnswer{Term: firstTerm, Voters: []string{"a", "b"}}, 0, true},
		"a cluster after an election": {&limpetv1.ProgressAnswer{Term: firstTerm + 1, Voters: []string{"a", "b"}}, 0, false},
		"a cluster of other nodes":    {&limpetv1.ProgressAnswer{Term: firstTerm, Voters: []string{"a", "c"}}, 0, false},
		"the other node abstains":     {&limpetv1.ProgressAnswer{Term: firstTerm, Voters: []string{"a", "b"}, Abstains: true}, 0, false},
		"this node has entries":       {&limpetv1.ProgressAnswer{Term: firstTerm, Voters: []string{"a", "b"}}, 1, false},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			h := &fakeHost{answer: c.answer, position: Position{Last: c.last}}
			v := startVoter(t, h, 0)
			synctest.Wait()
			if err := v.CheckVote("a", true); (err == nil) != c.votes || h.mayCampaign() != c.votes {
				t.Errorf("%s: got %v for a vote, and candidacy %t; want both to be allowed: %t", name, err, h.mayCampaign(), c.votes)
			}
		})
	}
}

// The warning tells the operator that confirmed runs may be lost, which a pre-vote can't cause.
func TestOldCopyAbstainsAndWarnsOnlyIfItHasVoted(t *testing.T) {
	for _, isBinding := range []bool{false, true} {
		testkit.Within(t, time.Minute, func(t *testing.T) {
			h := &fakeHost{servers: threeServers(), campaigns: true}
			v := startVoter(t, h, 5)
			h.change(func() {})
			if err := v.CheckVote("a", isBinding); err != nil {
				t.Fatal(err)
			}
			h.change(func() { h.answer, h.position.Commit = &limpetv1.ProgressAnswer{Term: 5, RemembersMore: true}, 1 })
			stored, err := WasAbstaining(v.cfg.Stable, 5)
			if vote, leader := v.CheckVote("a", true), v.CheckLeader(5); !errors.Is(vote, ErrAbstains) || !errors.Is(leader, ErrAbstains) || h.mayCampaign() || !stored {
				t.Errorf("got %v for a vote, %v for a leader, candidacy %t and a stored abstention %t, %v", vote, leader, h.mayCampaign(), stored, err)
			}
			h.change(func() { h.position.IsLeader = true }) // no node could confirm a leader
			if v.Abstains() || !h.mayCampaign() || (v.Warning() != "") != isBinding {
				t.Errorf("leader after a binding vote %t: got abstention %t, candidacy %t and the warning %q", isBinding, v.Abstains(), h.mayCampaign(), v.Warning())
			}
		})
	}
}

func TestLeaderConfirmsOnlyItsOwnServers(t *testing.T) {
	for _, c := range []struct {
		from, addr, cluster string
		confirmed           bool
	}{{"a", "a:1", "", true}, {"a", "a:1", "ours", true}, {"a", "a:1", "theirs", false}, {"a", "second:1", "", false}, {"d", "d:1", "", false}} {
		synctest.Test(t, func(t *testing.T) {
			h := &fakeHost{servers: threeServers(), position: Position{IsLeader: true, Term: 4}}
			a := startVoter(t, h, 4).Answer(t.Context(), c.from, &limpetv1.ProgressReport{ClusterId: c.cluster, PeerAddr: c.addr, Abstains: true, NeedsConfirmation: true})
			if (a.GetConfirmedIndex() == 40) != c.confirmed || (h.barriers == 1) != c.confirmed {
				t.Errorf("%+v: got %v after %d barriers", c, a, h.barriers)
			}
		})
	}
}

func TestMarkIsAheadOnlyOfNodesThatLostData(t *testing.T) {
	m := mark{Incarnation: "old", CaughtUpAt: 10, Starts: 5, Commit: 100}
	for name, c := range map[string]struct {
		report *limpetv1.ProgressReport
		ahead  bool
	}{
		"same process":           {&limpetv1.ProgressReport{Incarnation: "old", CaughtUpAt: 10, Starts: 5, StartIndex: 20}, false},
		"restart":                {&limpetv1.ProgressReport{CaughtUpAt: 10, Starts: 6, StartIndex: 100}, false},
		"repaired and restarted": {&limpetv1.ProgressReport{CaughtUpAt: 101, Starts: 2, StartIndex: 101}, false},
		"just repaired":          {&limpetv1.ProgressReport{CaughtUpAt: 101, Starts: 1, Confirmed: true}, false},
		"fewer entries":          {&limpetv1.ProgressReport{CaughtUpAt: 10, Starts: 6, StartIndex: 99}, true},
		"same start again":       {&limpetv1.ProgressReport{CaughtUpAt: 10, Starts: 5, StartIndex: 100}, true},
		"disk before a repair":   {&limpetv1.ProgressReport{Starts: 9, StartIndex: 100}, true},
	} {
		if got := m.isAheadOf(c.report); got != c.ahead {
			t.Errorf("%s: got %t", name, got)
		}
	}
	if got := m.updated(&limpetv1.ProgressReport{CaughtUpAt: 10, Starts: 6, StartIndex: 100}); got.Commit != 100 {
		t.Errorf("a restarted node without a leader lowered its mark to %d", got.Commit)
	}
}
