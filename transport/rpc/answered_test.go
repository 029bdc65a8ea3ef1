package rpc_test

import (
	"slices"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// A client that sends no more run ids still gets one answer for each run that it has asked for.
func TestEachRunIsAnsweredOnce(t *testing.T) {
	testkit.Within(t, searchDelay, func(t *testing.T) {
		cluster, client, old := newRunInHistory(t)
		run, never := client.Trigger(t, triggerRequest("w", "{}")), state.RunID("0190d3a4-0000-7000-8000-00000000000e")
		sub := subscribe(t, client, old)
		got := []string{sub.next().GetWorkflowRunId()}
		sub.sendRunID(never)
		sub.sendRunID(run)
		if err := sub.stream.CloseSend(); err != nil {
			t.Fatal(err)
		}
		got = append(got, sub.next().GetWorkflowRunId())
		cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{
			TenantId: string(cluster.Tenant), TaskRunId: string(run), Output: []byte("{}"),
		}}})
		for e, err := sub.stream.Recv(); err == nil; e, err = sub.stream.Recv() {
			got = append(got, e.GetWorkflowRunId())
		}
		if want := []string{string(old), string(never), string(run)}; !slices.Equal(got, want) {
			t.Errorf("got answers for %q, want %q", got, want)
		}
		if n := transporttest.MetricValue(t, cluster.Nodes[0].Metrics, "limpet_results_total"); n != 2 {
			t.Errorf("got %v results in the metric, want 2, because an unknown run has none", n)
		}
	})
}

// A call that cancels runs must succeed even if one of them ended long ago and is in the history.
func TestCancelWithRunInHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster, client, old := newRunInHistory(t)
		runs := []string{string(client.Trigger(t, triggerRequest("w", "{}"))), string(old), string(client.Trigger(t, triggerRequest("w", "{}")))}
		if _, err := client.Admin.CancelTasks(transporttest.Context(t), &compatv1.CancelTasksRequest{ExternalIds: runs}); err != nil {
			t.Fatal(err)
		}
		for _, id := range []string{runs[0], runs[2]} {
			if r, _ := cluster.View().Run(state.RunID(id)); r.Status != state.Cancelled {
				t.Errorf("got a run in state %v, want it cancelled", r.Status)
			}
		}
	})
}
