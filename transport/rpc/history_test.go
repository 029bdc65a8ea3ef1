package rpc_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// newRunInHistory returns a cluster and the id of a completed run that has moved from the state to the history.
func newRunInHistory(t *testing.T) (*transporttest.Cluster, *transporttest.Client, state.RunID) {
	t.Helper()
	return newRunInHistoryOf(t, transporttest.Config{Nodes: 2})
}

func newRunInHistoryOf(t *testing.T, cfg transporttest.Config) (*transporttest.Cluster, *transporttest.Client, state.RunID) {
	t.Helper()
	f := newFixtureWith(t, cfg, oneTaskWorkflow("w")).withWorker("w:w")
	run := f.trigger("w")
	a := f.stream.Next(t)
	f.stream.Started(t, a)
	f.stream.Completed(t, a, `{"text":"hello"}`)
	f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
		Settings: &limpetv1.Settings{RetentionAge: int64(time.Second)},
	}}})
	f.cluster.Advance(2 * time.Minute)
	if _, ok := f.cluster.View().Run(run); ok {
		t.Fatal("a finished run is still in the state")
	}
	return f.cluster, f.client, run
}

func TestResultOfRunInHistory(t *testing.T) {
	testkit.Within(t, 2*searchDelay, func(t *testing.T) {
		cluster, client, run := newRunInHistory(t)
		want := map[string]string{"w": `{"text":"hello"}`}
		for _, n := range cluster.Nodes {
			if diff := cmp.Diff(want, resultsByTask(subscribe(t, n.Client(t), run).next())); diff != "" {
				t.Errorf("node %s: %s", n.Name(), diff)
			}
		}
		details, err := client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: string(run)})
		if err != nil {
			t.Fatal(err)
		}
		if !details.GetDone() || string(details.GetTaskRuns()["w"].GetOutput()) != want["w"] {
			t.Errorf("got details %v", details)
		}
	})
}

// Only the first result waits for the search.
func TestResultsFromHistoryDoNotWait(t *testing.T) {
	testkit.Within(t, searchDelay, func(t *testing.T) {
		_, client, run := newRunInHistory(t)
		results := subscribe(t, client)
		for range 100 {
			results.sendRunID(run)
			if got := resultsByTask(results.next())["w"]; got != `{"text":"hello"}` {
				t.Fatalf("got the result %q", got)
			}
		}
	})
}

func TestEventsOfRunInHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		_, client, run := newRunInHistory(t)
		stream, err := client.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(t), &compat.SubscribeToWorkflowEventsRequest{
			WorkflowRunId: new(string(run)),
		})
		if err != nil {
			t.Fatal(err)
		}
		for {
			e, err := stream.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if e.GetHangup() {
				return
			}
		}
	})
}

func TestRunInHistoryIsReplayedUnderItsID(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, client, run := newRunInHistory(t)
		cancelled, err := client.Admin.CancelTasks(transporttest.Context(t), &compatv1.CancelTasksRequest{ExternalIds: []string{string(run)}})
		if err != nil || len(cancelled.GetCancelledTasks()) != 0 {
			t.Errorf("cancelling a run in the history returned %v, %v", cancelled, err)
		}
		got, err := client.Admin.ReplayTasks(transporttest.Context(t), &compatv1.ReplayTasksRequest{Filter: &compatv1.TasksFilter{}})
		if r, ok := c.View().Run(run); err != nil || !ok || r.Status.Final() || len(got.GetReplayedTasks()) != 1 {
			t.Errorf("the replay returned %v, %v, and the run is %+v", got, err, r)
		}
		if audit := c.View().Audits(c.Tenant, 0); len(audit) != 1 || audit[0].Target != string(run) || audit[0].Reason != "all finished runs" {
			t.Errorf("the audit log is %+v, want the run and the filter", audit)
		}
	})
}
