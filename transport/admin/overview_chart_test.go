package admin_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/node/runindex"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// startRunWaitingForEvent starts a run of a workflow whose second task waits for an event, and completes its first task.
func (b *testCluster) startRunWaitingForEvent(t *testing.T) state.RunID {
	t.Helper()
	client := b.node.Client(t)
	approved := &compatv1.UserEventMatchCondition{Base: &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE, OrGroupId: "g"}, UserEventKey: "approved"}
	client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "refund", EventTriggers: []string{"asked"}, Tasks: []*compatv1.CreateTaskOpts{
		{ReadableId: "check", Action: "w:w", Timeout: "10m", Retries: 2},
		{ReadableId: "mail", Action: "w:w", Timeout: "60s", Parents: []string{"pay"}},
		{ReadableId: "pay", Action: "w:w", Timeout: "60s", Parents: []string{"check"}, Conditions: &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{approved}}},
	}})
	s := client.Listen(t, b.registerWorker(t, "gpu-1"))
	run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "refund", Input: "{}"})
	first := s.Next(t)
	s.Started(t, first)
	b.cluster.Advance(time.Minute)
	s.Completed(t, first, "{}")
	return run
}

func (b *testCluster) pushEvent(t *testing.T, key string) string {
	t.Helper()
	id := uuid.Must(uuid.NewV7()).String()
	b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: string(b.cluster.Tenant), Events: []*limpetv1.Event{{Id: id, Key: key, Payload: []byte(`{"order":1}`), Wall: b.cluster.Wall().UnixNano()}},
	}}})
	return id
}

func TestWaitingRunsAndTheirEvents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		run := b.startRunWaitingForEvent(t)
		waiting := func() *limpetv1.ListRunsResponse {
			t.Helper()
			got, err := b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Status: "waiting,failed"})
			if err != nil {
				t.Fatal(err)
			}
			return got
		}
		got := waiting()
		if len(got.GetRuns()) != 1 || got.GetRuns()[0].GetWaitsFor() != "CONDITIONS_PENDING" || got.GetRuns()[0].GetWaitsDetail() != "event approved" {
			t.Errorf("got waiting runs %v, want one that waits for the event approved", got)
		}
		asked, approved := b.pushEvent(t, "asked"), b.pushEvent(t, "approved")
		if got = waiting(); len(got.GetRuns()) != 0 {
			t.Errorf("got waiting runs %v after the event, want none", got)
		}
		events, err := b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{Types: []string{"push"}})
		if err != nil || len(events.GetEvents()) != 2 {
			t.Fatal(events, err)
		}
		for i, want := range []struct{ id, key, outcome string }{{approved, "approved", "WOKE"}, {asked, "asked", "STARTED"}} {
			e := events.GetEvents()[i]
			if e.GetSubject() != want.id || e.GetText() != want.key || e.GetPayload() != `{"order":1}` || len(e.GetEffects()) != 1 {
				t.Fatalf("got event %v, want %v", e, want)
			}
			effect := e.GetEffects()[0]
			if effect.GetOutcome() != want.outcome || effect.GetWorkflow() != "refund" || effect.GetStatus() != "RUNNING" && effect.GetStatus() != "QUEUED" || (effect.GetRun() == string(run)) != (want.outcome == "WOKE") {
				t.Errorf("the event %s has the effect %v, want %s", want.key, effect, want.outcome)
			}
		}
		all, err := b.admin.ListEvents(b.ctx, &limpetv1.ListEventsRequest{})
		if err != nil || slices.ContainsFunc(all.GetEvents(), func(e *limpetv1.ClusterEvent) bool { return e.GetType() == "push" }) {
			t.Errorf("got events %v, error %v; want none of clients", all, err)
		}
		_, err = b.admin.ListRuns(b.ctx, &limpetv1.ListRunsRequest{Status: "waits"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "status", "waits", "waiting"))
	})
}

func TestWorkflowWithTasksAndVersions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startRunWaitingForEvent(t)
		got, err := b.admin.ListWorkflows(b.ctx, &limpetv1.ListWorkflowsRequest{Name: "REFUND"})
		if err != nil || len(got.GetWorkflows()) != 1 {
			t.Fatal(got, err)
		}
		w := got.GetWorkflows()[0]
		if len(w.GetHistory()) != 1 || w.GetHistory()[0].GetNumber() != 1 || w.GetHistory()[0].GetRuns() != 1 || w.GetHistory()[0].GetTasks() != 3 {
			t.Errorf("got versions %v", w.GetHistory())
		}
		for i, want := range []*limpetv1.WorkflowTask{
			{Name: "check", Retries: 2, Timeout: "10m0s"},
			{Name: "mail", Parents: []string{"pay"}, Timeout: "1m0s"},
			{Name: "pay", Parents: []string{"check"}, Conditions: []string{"event approved"}, Timeout: "1m0s"},
		} {
			wantMessage(t, "the task "+want.GetName(), w.GetDefinition()[i], want)
		}
		if got, err = b.admin.ListWorkflows(b.ctx, &limpetv1.ListWorkflowsRequest{Name: "none"}); err != nil || len(got.GetWorkflows()) != 0 {
			t.Errorf("an unknown workflow: got %v, error %v", got, err)
		}
	})
}

// The tenant has two runs. The first was running for a minute and has waited for an event since then. The second was
// cancelled.
func TestOverviewCountsRunsOverTime(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.startRunWaitingForEvent(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "x", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "x", Action: "x:x"}}})
		b.cluster.Advance(3 * time.Minute)
		gone := b.startRuns(t, "x", 1, "")
		b.cluster.Advance(2 * time.Minute)
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(b.cluster.Tenant), Ids: gone}}})
		b.cluster.Advance(time.Second)
		got, err := b.admin.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil || len(got.GetRunSeries()) != 60 {
			t.Fatalf("got %d points, error %v; want 60", len(got.GetRunSeries()), err)
		}
		var running, waiting, cancelled int32
		for _, p := range got.GetRunSeries() {
			running, waiting, cancelled = running+p.GetRunning(), waiting+p.GetWaiting(), cancelled+p.GetCancelled()
		}
		last := got.GetRunSeries()[59]
		if len(got.GetFailures()) != 0 {
			t.Errorf("got failures %v, want none", got.GetFailures())
		}
		if running != 1 || waiting < 7 || waiting > 9 || cancelled != 1 || last.GetWaiting() != 1 || last.GetRunning() != 0 {
			t.Errorf("got %d running, %d waiting and %d cancelled runs in %v", running, waiting, cancelled, got.GetRunSeries())
		}
	})
}

// nodeWithHistory is a node with a given history.
type nodeWithHistory struct {
	*transporttest.Node

	runs []*state.Archived
}

func (n *nodeWithHistory) PastSummary(q runindex.Query) (*runindex.Summary, error) {
	sum := &runindex.Summary{}
	for _, a := range n.runs {
		sum.AddRun(q, a)
	}
	return sum, nil
}

// withHistory returns the service of a node whose history has the given runs.
func (b *testCluster) withHistory(runs []*state.Run) *admin.Service {
	n := &nodeWithHistory{Node: b.node}
	for i, r := range runs {
		r.ID, r.Tenant = state.RunID(fmt.Sprint("run-", i)), b.cluster.Tenant
		n.runs = append(n.runs, &state.Archived{Run: r})
	}
	return admin.New(admin.Config{Backend: n, Hub: n.Hub, Now: n.Wall})
}

// The duration of a run begins with its first task. Cancelled runs have no duration.
func TestOverviewShowsDurationsOfRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		end := b.cluster.Wall().Truncate(time.Minute).Add(-time.Minute)
		ended := func(status state.Status, seconds int) *state.Run {
			started := end.Add(-time.Duration(seconds) * time.Second)
			return &state.Run{Status: status, CreatedWall: end.Add(-50 * time.Second).UnixNano(), StartedWall: started.UnixNano(), FinishedWall: end.UnixNano()}
		}
		runs := []*state.Run{ended(state.Cancelled, 40), ended(state.Failed, 20), ended(state.Failed, 19)}
		for seconds := 18; seconds > 0; seconds-- {
			runs = append(runs, ended(state.Completed, seconds))
		}
		overview, err := b.withHistory(runs).GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil {
			t.Fatal(err)
		}
		series := overview.GetRunSeries()
		for i, got := range series {
			want := &limpetv1.RunPoint{AtMs: got.GetAtMs()}
			if i == len(series)-3 { // the last two points are the present and the latest full minute
				want = &limpetv1.RunPoint{AtMs: end.UnixMilli(), Completed: 18, Failed: 2, Cancelled: 1, MedianMs: 10_000, P95Ms: 19_500} // 19 s and 20 s are in one class
			}
			wantMessage(t, fmt.Sprint("point ", i), got, want)
		}
	})
}

// A run of 20 minutes has failed every 10 minutes, for eight days.
func TestStatsCoverTheirWholeSpan(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		var runs []*state.Run
		for i := range 8 * 24 * 6 {
			end := b.cluster.Wall().Add(-5*time.Minute - time.Duration(i)*10*time.Minute)
			runs = append(runs, &state.Run{Status: state.Failed, CreatedWall: end.Add(-20 * time.Minute).UnixNano(), FinishedWall: end.UnixNano()})
		}
		service := b.withHistory(runs)
		for span, want := range map[string]int32{"": 6, "hour": 6, "day": 24 * 6, "week": 7 * 24 * 6} {
			got, err := service.GetRunStats(b.ctx, &limpetv1.GetRunStatsRequest{Span: span})
			if err != nil || got.GetTotal().GetFailed() != want || got.GetTotal().GetMedianMs() != 20*60*1000 || got.GetTotal().GetWaiting() != 0 {
				t.Fatalf("%s: got the total %v and the error %v, want %d failed runs of 20 minutes", span, got.GetTotal(), err, want)
			}
			var sum int32
			for i, p := range got.GetPoints() {
				sum += p.GetFailed()
				if i > 0 && i < len(got.GetPoints())-1 && p.GetAtMs()-got.GetPoints()[i-1].GetAtMs() != 1000*got.GetStepSeconds() {
					t.Errorf("%s: point %d doesn't follow the previous one after one step", span, i)
				}
			}
			if first := got.GetPoints()[0]; sum != want || first.GetWaiting() != 2 {
				t.Errorf("%s: the points have %d failed runs, and the first one %d waiting runs; want %d and 2", span, sum, first.GetWaiting(), want)
			}
		}
		_, err := service.GetRunStats(b.ctx, &limpetv1.GetRunStatsRequest{Span: "month"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "span", "month", "week"))
	})
}

// The count has used up its time slice, and another tenant waits for the only permit.
func TestCountOfManyRunsLetsOtherWorkGoFirst(t *testing.T) {
	const runs, timeSlice = 600, 10 * time.Millisecond
	testkit.Within(t, timeSlice, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "x", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "x", Action: "x:x"}}})
		b.startRuns(t, "x", runs, "")
		budget := cpubudget.New(cpubudget.Config{Processors: 2})
		own, endOwn := budget.Begin(b.ctx, cpubudget.Caller{Tenant: "own"})
		defer endOwn()
		must(t)(nil, cpubudget.Acquire(own))
		other, endOther := budget.Begin(t.Context(), cpubudget.Caller{Tenant: "other"})
		transporttest.Start(func() (any, error) { return nil, cpubudget.Acquire(other) })
		time.Sleep(timeSlice)

		overview := transporttest.Start(func() (*limpetv1.GetOverviewResponse, error) {
			return b.admin.GetOverview(own, &limpetv1.GetOverviewRequest{})
		})
		if cached, err := b.admin.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{}); err != nil || len(cached.GetRunSeries()) != 0 {
			t.Errorf("got %d points and the error %v, want no points while the count waits", len(cached.GetRunSeries()), err)
		}
		endOther()
		if got, err := overview.Now(t); err != nil || got.GetRunSeries()[59].GetWaiting() != runs {
			t.Errorf("got the series %v and the error %v, want %d waiting runs", got.GetRunSeries(), err, runs)
		}
	})
}

func TestOverviewShowsTheFailedTaskOfARun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "print", Tasks: []*compatv1.CreateTaskOpts{
			{ReadableId: "a", Action: "w:w"}, {ReadableId: "b", Action: "w:w", Parents: []string{"a"}},
		}})
		stream := client.Listen(t, b.registerWorker(t, "gpu-1"))
		run := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "print"})
		stream.Completed(t, stream.Next(t), "{}")
		b.cluster.Advance(time.Second)
		stream.Failed(t, stream.Next(t), "x"+strings.Repeat("ä", 100)) // the limit of 200 bytes is within the last letter
		got, err := b.admin.GetOverview(b.ctx, &limpetv1.GetOverviewRequest{})
		if err != nil || len(got.GetFailures()) != 1 {
			t.Fatal(got.GetFailures(), err)
		}
		wantMessage(t, "the failure", got.GetFailures()[0], &limpetv1.FailedRun{
			Id: string(run), Workflow: "print", FinishedMs: b.cluster.Wall().UnixMilli(), Task: "b", Error: "x" + strings.Repeat("ä", 98) + "…",
		})
	})
}
