package cluster

import (
	"errors"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestWorkForOtherNodesUsesBudget(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		budget := cpubudget.New(cpubudget.Config{Processors: 2, MaxWait: 1})
		b := startTestCluster(t, 1, func(c *Config) { c.Budget = budget })
		n, run := b.leader(), newArchivedRun(1)
		n.history.Add([]*state.Archived{run})
		status := func(withHash bool) *limpetv1.NodeStatusAnswer {
			return peerHandler{n}.Answer(t.Context(), "other", &limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_NodeStatusRequest{
				NodeStatusRequest: &limpetv1.NodeStatusRequest{WithHash: withHash},
			}}).GetNodeStatusAnswer()
		}
		search := func(id state.RunID) *limpetv1.HistoryAnswer {
			return peerHandler{n}.Answer(t.Context(), "other", &limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_HistoryRequest{
				HistoryRequest: &limpetv1.HistoryRequest{Id: string(id)},
			}}).GetHistoryAnswer()
		}
		if status(true).GetStateHash() == "" || len(search(run.Run.ID).GetRecord()) == 0 {
			t.Fatal("an idle node doesn't answer with its hash and the run")
		}

		busy, end := budget.BeginPatient(t.Context(), cpubudget.Caller{Tenant: "busy"})
		defer end()
		if err := cpubudget.Acquire(busy); err != nil {
			t.Fatal(err)
		}
		if a := status(true); a != nil {
			t.Errorf("a busy node answers a request for its hash with %v, want no status, because a missing hash would count as a different one", a)
		}
		if a := search(run.Run.ID); a.GetError() == "" || len(a.GetRecord()) > 0 {
			t.Errorf("a busy node answers the search for a stored run with %v, want an error", a)
		}
		if _, err := n.Past(t.Context(), "t", string(run.Run.ID)); !errors.As(err, new(*cpubudget.BusyError)) {
			t.Errorf("a busy node reads a stored run with the error %v, want that it is busy", err)
		}
		if status(false) == nil || search(newArchivedRun(2).Run.ID).GetError() != "" {
			t.Error("a busy node doesn't answer cheap requests")
		}
	})
}
