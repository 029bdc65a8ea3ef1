package cluster

import (
	"errors"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// newStartRunsCommand returns a command that starts the given number of runs. Its content is otherwise invalid.
func newStartRunsCommand(runs int) fsm.Command {
	specs := make([]*limpetv1.RunSpec, runs)
	for i := range specs {
		specs[i] = &limpetv1.RunSpec{}
	}
	return &limpetv1.Command{RequestId: forward.NewRequestID(), Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{Runs: specs}}}
}

// saturate makes a leader refuse new runs. It replaces the leader's proposer with a saturated one that has just
// accepted many runs, none of which ends. The returned function restores the original proposer.
func saturate(t *testing.T, n *Node) (restore func()) {
	t.Helper()
	own := n.leader.Load()
	full := *own
	head := fsm.Fork(n.View())
	full.Proposer = propose.New(propose.Config{
		Head: head, Clock: propose.NewClock(head.Stamp().Instant, 0, time.Now, time.Now), Applied: n.View, MaxWaiting: 10,
		Saturated: true, Refused: func(runs int) { n.refusedRuns.Add(int64(runs)) },
	})
	// Even a saturated leader accepts a command that was sent before, because the command may have been applied. This
	// one starts so many runs that the leader refuses all further ones.
	if refused := full.Enqueue([]forward.Offer{{Command: newStartRunsCommand(10_000), Resent: true}}); len(refused) != 0 {
		t.Fatalf("refused: %v", refused)
	}
	n.leader.Store(&full)
	return func() { n.leader.Store(own) }
}

// TestFollowerReturnsRefusalOfSaturatedLeader checks that a caller on a follower gets the leader's refusal.
func TestFollowerReturnsRefusalOfSaturatedLeader(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, follower := b.leader(), b.follower()
		mustPropose(t, follower, clustertest.RegisterWorker(0)) // opens the connection
		restore := saturate(t, leader)
		testkit.Takes(t, 2*delay, func() {
			_, err := follower.Propose(t.Context(), newStartRunsCommand(1))
			if full, ok := errors.AsType[*clusterapi.SaturatedError](err); !ok || full.After < time.Second {
				t.Errorf("got %v, want a SaturatedError", err)
			}
		})
		if got := leader.Load(); !got.Leads || !got.Saturated || got.Refused != 1 {
			t.Errorf("leader: got load %+v, want a saturated leader with 1 refused run", got)
		}
		if got := follower.Load(); got.Leads || !got.Saturated || got.Refused != 0 {
			t.Errorf("follower: got load %+v, want a follower that knows of the saturation, without refused runs", got)
		}
		restore()
		mustPropose(t, follower, clustertest.RegisterWorker(1))
	})
}
