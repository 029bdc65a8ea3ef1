package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// voters returns the names of the servers with a vote.
func (b *testCluster) voters() string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var names []string
	for _, s := range b.servers {
		if s.Suffrage == raft.Voter {
			names = append(names, string(s.ID))
		}
	}
	return strings.Join(names, " ")
}

// A server that abstains can catch up only while the other voters are a majority without it.
func TestServerThatAbstainsLosesItsVoteFirstAndGetsItBackLast(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, 1)
		nodes[2].abstains.Store(true)
		if err := nodes[0].RunAsOnlyVoter(t.Context(), doNothing, doNothing); err != nil || !slices.Equal(b.demoted, []string{"node-3", "node-2"}) {
			t.Errorf("got %v after the demotions %v, want node-3 first", err, b.demoted)
		}
		time.Sleep(3 * Probation)
		if got := b.voters(); got != "node-1 node-2" {
			t.Errorf("while node-3 abstains: got voters %s", got)
		}
		nodes[2].abstains.Store(false)
		time.Sleep(3 * Probation)
		if got := b.voters(); got != "node-1 node-2 node-3" {
			t.Errorf("after node-3 has caught up: got voters %s", got)
		}
	})
}

func doNothing(context.Context) error { return nil }

// While only the leader has the new state, no other node may become leader.
func TestAsOnlyVoterRemovesAndRestoresVotes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, 1)
		if err := nodes[1].RunAsOnlyVoter(t.Context(), doNothing, doNothing); !errors.Is(err, clusterapi.ErrNotLeader) {
			t.Errorf("on a follower: got %v, want ErrNotLeader", err)
		}
		broken := errors.New("the disk is full")
		for _, want := range []error{nil, broken} {
			paused := false
			err := nodes[0].RunAsOnlyVoter(t.Context(), func(context.Context) error {
				paused = b.voters() == "node-1 node-2 node-3" // before the first vote is removed
				return nil
			}, func(ctx context.Context) error {
				if !paused {
					return errors.New("the proposals weren't paused before a vote was removed")
				}
				if got := b.voters(); got != "node-1" {
					return fmt.Errorf("got voters %s, want node-1", got)
				}
				time.Sleep(time.Minute) // meanwhile, other membership changes must wait
				short, cancel := context.WithTimeout(ctx, time.Second)
				defer cancel()
				if err := nodes[0].Remove(short, "node-3", true); !errors.Is(err, clusterapi.ErrUnavailable) {
					return fmt.Errorf("remove a node meanwhile: got %w, want ErrUnavailable", err)
				}
				return want
			})
			if !errors.Is(err, want) || b.voters() != "node-1 node-2 node-3" {
				t.Errorf("got %v and voters %s, want all nodes", err, b.voters())
			}
		}
		b.demoted = nil
		if err := nodes[0].RunAsOnlyVoter(t.Context(), func(context.Context) error { return broken }, doNothing); !errors.Is(err, broken) || len(b.demoted) > 0 {
			t.Errorf("if the proposals can't be paused: got %v after removing the votes of %q, want no change", err, b.demoted)
		}
		// A majority of the remaining voters must confirm each step, so dead nodes lose their votes first. Afterwards,
		// the leader doesn't wait for them.
		nodes[2].kill()
		b.demoted = nil
		began := time.Now()
		if err := nodes[0].RunAsOnlyVoter(t.Context(), doNothing, doNothing); err != nil || b.voters() != "node-1 node-2" || time.Since(began) > 2*reachableTimeout {
			t.Errorf("with a dead node: got %v after %v and voters %s, want node-1 node-2", err, time.Since(began), b.voters())
		}
		if !slices.Equal(b.demoted, []string{"node-3", "node-2"}) {
			t.Errorf("got votes removed in the order %q, want node-3 before node-2", b.demoted)
		}
	})
}

// The caller accepts new commands again when RunAsOnlyVoter returns. If it returned before a majority has the log, only
// the leader's disk would have the new commands, and its loss would lose them.
func TestAsOnlyVoterWaitsUntilMajorityHasLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestCluster(t)
		defer b.close()
		nodes := b.startCluster(3, 1)
		const slow = 3 * restoreVotesTimeout
		nodes[0].missingEntries.Store(100)
		time.AfterFunc(slow, func() { nodes[0].missingEntries.Store(0) })
		began := time.Now()
		if err := nodes[0].RunAsOnlyVoter(t.Context(), doNothing, doNothing); err != nil {
			t.Fatal(err)
		}
		if took := time.Since(began); took < slow || b.voters() == "node-1" {
			t.Errorf("returned after %v with the voters %s, want a majority after %v", took, b.voters(), slow)
		}
	})
}
