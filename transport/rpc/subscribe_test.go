package rpc_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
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
