package rest_test

import (
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkTaskEvents struct {
	Rows []struct {
		ID, Attempt, RetryCount              int
		EventType, Code, Cause, ErrorMessage string
		Output, WorkerID, Message            string
	}
}

// In an earlier build, only the latest attempt had events. So a task that had failed once and then completed showed no
// failure.
func TestTaskEventsCoverEachAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		flow := oneTaskWorkflow()
		flow.Tasks[0].Retries = 1
		client.PutWorkflow(t, flow)
		stream := client.Listen(t, client.Register(t, workerRequest("first", "w:w")))
		run := string(client.Trigger(t, runRequest()))
		first := stream.Next(t)
		stream.Started(t, first)
		stream.Failed(t, first, "no paper")
		stream.Completed(t, stream.Next(t), `{"n":1}`)
		want := []string{
			"1 QUEUED", "1 ASSIGNED", "1 STARTED", "1 FAILED no paper", "1 RETRYING", "2 QUEUED", "2 ASSIGNED", "2 STARTED", `2 FINISHED {"n":1}`,
		}
		for _, path := range []string{"tasks/" + run + "/task-events", "workflow-runs/" + run + "/task-events"} {
			var got sdkTaskEvents
			b.get("/api/v1/stable/"+path, &got)
			var seen []string
			for _, e := range got.Rows {
				seen = append(seen, strings.TrimSpace(string(rune('0'+e.Attempt))+" "+e.EventType+" "+e.ErrorMessage+e.Output))
			}
			if !slices.Equal(seen, want) {
				t.Errorf("%s: got %q, want %q", path, seen, want)
			}
			var page sdkTaskEvents
			b.get("/api/v1/stable/"+path+"?limit=1&offset=3", &page)
			if len(page.Rows) != 1 || page.Rows[0].ID != 4 || page.Rows[0].Cause != "TASK_FAILED" || page.Rows[0].WorkerID == "" {
				t.Errorf("%s: the fourth event is %+v", path, page.Rows)
			}
		}
		var old, latest sdkTask
		b.get("/api/v1/stable/tasks/"+run+"?attempt=1", &old)
		b.get("/api/v1/stable/tasks/"+run, &latest)
		if old.Status != "FAILED" || old.ErrorMessage != "no paper" || *old.Attempt != 1 || latest.Status != "COMPLETED" || *latest.Attempt != 2 {
			t.Errorf("the first attempt is %+v, the latest %+v; want a failed first attempt and a completed second one", old, latest)
		}
		wantError(t, b.do(http.MethodGet, "/api/v1/stable/tasks/"+run+"?attempt=3", ""), notFound("attempt").naming("2"))
	})
}

func TestGetEventShowsOutcomeByWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		good, limited := oneTaskWorkflow(), oneTaskWorkflow()
		limited.Name = "limited"
		limited.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: "f", Action: "limited:f", Batch: &compatv1.TaskBatchConfig{BatchMaxSize: 2}}
		for _, flow := range []*compatv1.CreateWorkflowVersionRequest{good, limited} {
			flow.EventTriggers = []string{"paid"}
			client.PutWorkflow(t, flow)
		}
		event, err := client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "paid", Payload: `{"n":1}`, Scope: new("eu")})
		if err != nil {
			t.Fatal(err)
		}
		var got struct {
			Key, Scope         string
			Payload            struct{ N int }
			TriggeredRuns      []struct{ WorkflowRunID string }
			WorkflowRunSummary struct{ Queued int }
			Workflows          []struct{ WorkflowName, Outcome, Message, WorkflowRunID string }
		}
		b.get(b.tenantPath("events/"+event.GetEventId()), &got)
		if got.Key != "paid" || got.Scope != "eu" || got.Payload.N != 1 || len(got.TriggeredRuns) != 1 || got.WorkflowRunSummary.Queued != 1 || len(got.Workflows) != 2 {
			t.Fatalf("the event is %+v, want the event paid with one queued run and two workflows", got)
		}
		for _, w := range got.Workflows {
			served := w.WorkflowName != "limited"
			if served != (w.Outcome == "STARTED" && w.WorkflowRunID == got.TriggeredRuns[0].WorkflowRunID) ||
				!served && (w.Outcome != "UNSERVED" || !strings.Contains(w.Message, "batch")) {
				t.Errorf("the effect on a workflow is %+v, want STARTED with a run, or UNSERVED because of its batch task", w)
			}
		}
		if text := b.do(http.MethodGet, "/metrics", "").Body.String(); !strings.Contains(text, `limpet_event_starts_total{outcome="UNSERVED"} 1`) {
			t.Errorf("the metrics do not count the event:\n%s", text)
		}
		if w := b.do(http.MethodGet, b.tenantPath("events/"+string(b.cluster.Tenant)), ""); w.Code != http.StatusNotFound {
			t.Errorf("got %d %s for an event that does not exist, want 404", w.Code, w.Body)
		}
	})
}

func TestSummaryOfAnEventFollowsEachOfItsRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		for _, name := range []string{"bill", "mail"} {
			flow := oneTaskWorkflow()
			flow.Name, flow.EventTriggers = name, []string{"paid"}
			client.PutWorkflow(t, flow)
		}
		stream := client.Listen(t, client.Register(t, workerRequest("one", "w:w")))
		var event row
		b.read(http.MethodPost, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/events", `{"key":"paid"}`, &event)
		type summary struct{ Queued, Running, Succeeded, Failed int }
		check := func(want summary, statuses ...string) {
			t.Helper()
			for _, path := range []string{"/api/v1/events/", b.tenantPath("events/")} {
				var got struct{ WorkflowRunSummary summary }
				if b.get(path+event.Text("metadata.id"), &got); got.WorkflowRunSummary != want {
					t.Errorf("%s: got %+v, want %+v", path, got.WorkflowRunSummary, want)
				}
			}
			for _, status := range []string{"QUEUED", "RUNNING", "COMPLETED", "FAILED"} {
				var got struct{ Rows []row }
				if b.get(b.tenantPath("events?workflowRunStatuses="+status), &got); (len(got.Rows) == 1) != slices.Contains(statuses, status) {
					t.Errorf("with the runs %+v, the status %s selects %d events", want, status, len(got.Rows))
				}
			}
		}

		first, second := stream.Next(t), stream.Next(t)
		stream.Started(t, first)
		check(summary{Queued: 1, Running: 1}, "QUEUED", "RUNNING")
		stream.Completed(t, first, "{}")
		stream.Failed(t, second, "no paper")
		check(summary{Succeeded: 1, Failed: 1}, "COMPLETED", "FAILED")
	})
}
