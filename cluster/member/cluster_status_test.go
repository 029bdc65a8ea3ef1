package member

import (
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Every node reports all nodes, including dead nodes and nodes that are still joining.
func TestStatusListsEveryNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		nodes[2].kill()
		b.startNode("node-4", 0, state.NewestLevel)
		time.Sleep(5 * time.Second)
		asked := nodes[1]
		list := asked.Status(t.Context(), asked.status)
		want := []struct {
			name, state, health, gossip string
			votes, healthy              bool
		}{
			{"node-1", "", "healthy", "alive", true, true},
			{"node-2", "", "healthy", "alive", true, true},
			{"node-3", "unreachable", "does not answer the leader", "dead", true, false},
			{"node-4", "joining", "healthy, can vote in", "alive", false, true},
		}
		if len(list) != len(want) {
			t.Fatalf("got %d nodes, want 4", len(list))
		}
		for i, w := range want {
			s := list[i]
			if string(s.Name) != w.name || s.State != w.state || s.Voter != w.votes || s.Healthy != w.healthy || s.Gossip != w.gossip ||
				!strings.HasPrefix(s.Health, w.health) || (s.Error == "") != (s.Workers >= 0) || s.Level != state.NewestLevel {
				t.Errorf("got %+v, want %+v", s, w)
			}
		}
	})
}

func TestStatusOmitsRemovedNode(t *testing.T) {
	for _, downFor := range []time.Duration{0, time.Minute} { // before and after gossip has noticed the death
		synctest.Test(t, func(t *testing.T) {
			b := newTestCluster(t)
			defer b.close()
			nodes := b.startCluster(3, state.NewestLevel)
			time.Sleep(5 * time.Second)
			nodes[2].kill()
			time.Sleep(downFor)
			if err := nodes[0].Remove(t.Context(), "node-3", false); err != nil {
				t.Fatal(err)
			}
			for _, asked := range nodes[:2] {
				if list := asked.QuickStatus(t.Context(), asked.status); len(list) != 2 {
					t.Errorf("node-3 was down for %v and is removed: got %+v, want the other two nodes", downFor, list)
				}
			}
		})
	}
}

// Hashes can be compared only if they are from the same log position.
func TestStatusReturnsHashesOfSameLogPosition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		nodes[2].lag.Store(1)
		for i, s := range nodes[0].Status(t.Context(), nodes[0].status) {
			if want := strconv.Itoa(int(b.machine.Stamp().Instant)); s.StateHash != want {
				t.Errorf("node %d: got the hash of position %q, want %q", i+1, s.StateHash, want)
			}
		}
		// If a node never reaches the log position of the others, Status must stop waiting after its timeout.
		began := time.Now()
		nodes[2].fixedStatus.Store(&limpetv1.NodeStatusAnswer{Instant: 1 << 40})
		if list := nodes[0].Status(t.Context(), nodes[0].status); len(list) != 3 || time.Since(began) > 2*statusTimeout {
			t.Errorf("got %d nodes after %v, want 3 within 2*statusTimeout", len(list), time.Since(began))
		}
		for _, s := range nodes[0].QuickStatus(t.Context(), nodes[0].status) {
			if s.StateHash != "" {
				t.Errorf("got a hash from %s, want none", s.Name)
			}
		}
	})
}

func TestNodeThatHashesSlowlyIsNotUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		nodes[1].hashesSlowly.Store(true)
		nodes[2].neverAnswers.Store(true)
		began := time.Now()
		list := nodes[0].Status(t.Context(), nodes[0].status)
		if took := time.Since(began); took != statusTimeout {
			t.Errorf("got the status after %v, want %v", took, statusTimeout)
		}
		if list[0].StateHash == "" || list[1].StateHash != "" || list[1].Error != "" || list[2].State != "unreachable" {
			t.Errorf("got %+v, want a node with a hash, a node without a hash or an error, and an unreachable node", list)
		}
	})
}

// Both nodes answer the leader and have its log, so only their own answers show the problem.
func TestVoterWithIncompleteDataIsUnhealthy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		nodes[1].abstains.Store(true)
		nodes[2].fixedStatus.Store(&limpetv1.NodeStatusAnswer{State: "follower", DataWarning: "an old copy"})
		list := nodes[0].QuickStatus(t.Context(), nodes[0].status)
		if !list[0].Healthy || list[1].Healthy || list[1].State != clusterapi.StateAbstaining || list[2].Healthy || list[2].State != "follower" || list[2].Health != "an old copy" {
			t.Errorf("got %+v, want a healthy node, an abstaining node, and a follower with its warning", list)
		}
	})
}

func TestStatusContainsTheAnswerOfTheNode(t *testing.T) {
	got := clusterapi.NodeStatus{Name: "a"}
	fillStatus(&got, nodeAnswer{status: &limpetv1.NodeStatusAnswer{
		State: "leader", Term: 1, Commit: 2, Applied: 3, Seq: 4, StateHash: "hash", Workers: 5, UptimeNanos: 6, Version: "v7",
		PeerAddr: "a:1", GrpcAddr: "a:2", HttpAddr: "a:3", Insecure: true, CertificateEnds: 8, DiskFree: 9, DiskSize: 10, DiskFails: true,
		Limits: []*limpetv1.NodeLimit{{Name: "first", Used: 11, Max: 12}, {Name: "second", Used: 13, Max: 14}},
	}})
	want := clusterapi.NodeStatus{
		Name: "a", State: "leader", Term: 1, Commit: 2, Applied: 3, Seq: 4, StateHash: "hash", Workers: 5, Since: 6, Version: "v7",
		PeerAddr: "a:1", GRPCAddr: "a:2", HTTPAddr: "a:3", DiskFree: 9, DiskSize: 10, DiskFails: true,
		Limits: []fsm.LimitUse{{Name: "first", Node: "a", Used: 11, Max: 12}, {Name: "second", Node: "a", Used: 13, Max: 14}},
	}
	want.Ports.Insecure, want.Ports.CertificateEnds = true, time.Unix(8, 0)
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestDescribeHealth(t *testing.T) {
	for _, c := range []struct {
		health        *limpetv1.ServerHealth
		votes, quorum bool
		healthy       bool
		words         string
	}{
		{&limpetv1.ServerHealth{}, true, true, false, "does not answer the leader"},
		{&limpetv1.ServerHealth{Answers: true, Behind: maxMissingEntries + 1}, true, true, false, "251 log entries behind"},
		{&limpetv1.ServerHealth{Answers: true, Behind: maxMissingEntries}, true, true, true, "healthy"},
		{&limpetv1.ServerHealth{Answers: true}, false, true, false, "receiving the log"},
		{&limpetv1.ServerHealth{Answers: true, WellNanos: int64(time.Second)}, false, false, true, "healthy, can vote in 9s"},
		{&limpetv1.ServerHealth{Answers: true, WellNanos: int64(Probation)}, false, false, true, "healthy, can vote when most of the other nodes answer"},
		{&limpetv1.ServerHealth{Answers: true, WellNanos: int64(Probation)}, false, true, true, "healthy, can vote soon"},
	} {
		if healthy, words := describeHealth(c.health, c.votes, c.quorum); healthy != c.healthy || words != c.words {
			t.Errorf("%v, votes %v: got %v, %q; want %v, %q", c.health, c.votes, healthy, words, c.healthy, c.words)
		}
	}
}

// A former leader may not know yet that it lost an election. Its view of the other servers must be ignored.
func TestHealthComesFromNewestLeader(t *testing.T) {
	status := func(term uint64, answers bool) nodeAnswer {
		return nodeAnswer{status: &limpetv1.NodeStatusAnswer{Term: term, Health: []*limpetv1.ServerHealth{{Name: "a", Answers: answers}}}}
	}
	for _, answers := range [][]nodeAnswer{{status(3, false), status(4, true), {}}, {{}, status(4, true), status(3, false)}} {
		if got := serverHealthByName(answers); len(got) != 1 || !got["a"].GetAnswers() {
			t.Errorf("%v: got %v, want the health from term 4", answers, got)
		}
	}
}

func TestHasQuorumWithNewVoter(t *testing.T) {
	for _, c := range []struct {
		voters, answer int
		bears          bool
	}{{1, 1, true}, {1, 0, false}, {2, 1, true}, {2, 0, false}, {3, 2, true}, {3, 1, false}, {4, 2, true}, {4, 1, false}} {
		list, health := []clusterapi.NodeStatus{{Name: "new-node"}}, map[string]*limpetv1.ServerHealth{"new-node": {Answers: true}}
		for i := range c.voters {
			name := string(rune('a' + i))
			list, health[name] = append(list, clusterapi.NodeStatus{Name: state.NodeID(name), Voter: true}), &limpetv1.ServerHealth{Answers: i < c.answer}
		}
		if got := hasQuorumWithNewVoter(list, health); got != c.bears {
			t.Errorf("%d of %d voters answer: got %v", c.answer, c.voters, got)
		}
	}
}

func TestCompareStates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, state.NewestLevel)
		own := nodes[0].state()
		equal := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()), StateHash: fmt.Sprintf("%016x", own.Hash())}
		different := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()), StateHash: "other"}
		ahead := &limpetv1.NodeStatusAnswer{Instant: int64(own.Now()) + 1, StateHash: "other"}
		for name, c := range map[string]struct {
			second, third *limpetv1.NodeStatusAnswer
			want          Comparison
		}{
			"equal hashes":                       {equal, equal, AllEqual},
			"the last node differs":              {equal, different, SomeDiffer},
			"a node is ahead":                    {ahead, equal, NotCompared},
			"a node is ahead, and another wrong": {ahead, different, SomeDiffer},
		} {
			nodes[1].fixedStatus.Store(c.second)
			nodes[2].fixedStatus.Store(c.third)
			testkit.Takes(t, 0, func() {
				if got := nodes[0].CompareStates(t.Context()); got != c.want {
					t.Errorf("%s: got %d, want %d", name, got, c.want)
				}
			})
		}
		nodes[1].fixedStatus.Store(equal)
		nodes[2].hashesSlowly.Store(true)
		testkit.Takes(t, CompareTimeout(nodes[0].cfg.View()), func() {
			if got := nodes[0].CompareStates(t.Context()); got != NotCompared {
				t.Errorf("without an answer: got %d, want NotCompared", got)
			}
		})
	})
}
