package rpc_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRunsOnSilentNodeDoNotDelayOtherRuns(t *testing.T) {
	testkit.Within(t, searchDelay+searchInterval, func(t *testing.T) {
		const silentRuns = 200
		var allNodesRun atomic.Bool
		other := uuid.NewString()
		cluster := transporttest.New(t, transporttest.Config{HistoryNodeDown: func(id string) bool { return id != other && !allNodesRun.Load() }})
		s := subscribe(t, cluster.Nodes[0].Client(t), state.RunID(other))
		for range silentRuns {
			s.sendRunID(state.RunID(uuid.NewString()))
		}
		began := time.Now()
		if got := s.next().GetWorkflowRunId(); got != other || time.Since(began) > 100*time.Millisecond {
			t.Errorf("got an answer for %s after %v, want one for %s from the first search", got, time.Since(began), other)
		}
		s.waitUntilServed() // the other runs have got no answer
		allNodesRun.Store(true)
		for range silentRuns {
			s.next()
		}
	})
}

// One search handles a limited number of runs. If it finds some, the next search follows at once.
func TestManyRunsInHistoryAreAnsweredWithoutPauses(t *testing.T) {
	const runs = 600
	testkit.Within(t, searchDelay, func(t *testing.T) {
		cluster, client, _ := newRunInHistory(t)
		client.PutWorkflow(t, oneTaskWorkflow("idle"))
		started, err := client.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{
			Workflows: slices.Repeat([]*compatv1.TriggerWorkflowRequest{{Name: "idle"}}, runs),
		})
		if err != nil {
			t.Fatal(err)
		}
		for range runs / 10 { // the runs time out, and each entry moves some of them to the history
			cluster.Advance(time.Hour)
		}
		s := subscribe(t, client)
		for _, id := range started.GetWorkflowRunIds() {
			s.sendRunID(state.RunID(id))
		}
		s.WantNothing(t)
		time.Sleep(searchDelay)
		s.wantResults(started.GetWorkflowRunIds()...)
	})
}

func TestSearchForUnknownRunsContinuesAfterEachElection(t *testing.T) {
	const election = call.ReadTimeout + 3*time.Second
	testkit.Within(t, 2*(election+searchInterval), func(t *testing.T) {
		cluster, _, run := newRunInHistoryOf(t, transporttest.Config{})
		s := subscribe(t, cluster.Nodes[0].Client(t))
		for range 2 {
			cluster.SetLeader(false)
			s.sendRunID(run)
			time.Sleep(election)
			s.WantNothing(t)
			cluster.SetLeader(true)
			testkit.TakesBetween(t, 0, searchInterval, func() { s.next() })
		}
	})
}

// A run that no node can find must not make the stream search without pauses.
func TestSearchSlowsDownAgainAfterItHasHelped(t *testing.T) {
	const wait = 4 * searchInterval
	testkit.Within(t, searchDelay+wait, func(t *testing.T) {
		var searches atomic.Int32
		_, client, past := newRunInHistoryOf(t, transporttest.Config{HistoryNodeDown: func(string) bool { return searches.Add(1) < 100 }})
		subscribe(t, client, past, noSuchID).next()
		time.Sleep(wait)
		if n := searches.Load(); n < 4 || n > 6 {
			t.Errorf("the stream has searched %d times in %v, want two searches at first and then one every %v", n, wait, searchInterval)
		}
	})
}
