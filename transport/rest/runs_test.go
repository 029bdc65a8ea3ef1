package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// sdkTask is a task run as an SDK reads it.
type sdkTask struct {
	Metadata              sdkMetadata
	Status, Type          string
	DisplayName           string
	ActionID              string
	ErrorMessage          string
	WorkflowName          string
	TaskExternalID        string
	WorkflowRunExternalID string
	ParentTaskExternalID  string
	TaskID                int64
	RetryCount, Attempt   *int
	NumSpawnedChildren    int
	Duration              *int
	StartedAt, FinishedAt string
	Input, Output         json.RawMessage
	AdditionalMetadata    json.RawMessage
	Children              []sdkTask
}

// nameInDisplayName returns the name of a run or task from its display name, which ends with the run's creation time in
// milliseconds.
func nameInDisplayName(display string) string {
	name, wall, _ := strings.Cut(display, "-")
	if n, err := strconv.ParseInt(wall, 10, 64); err != nil || n == 0 {
		return "without a time: " + display
	}
	return name
}

func isDisplayNameOf(display, name string) bool { return nameInDisplayName(display) == name }

type sdkRun struct {
	Run struct {
		Metadata                          sdkMetadata
		Status, DisplayName, ErrorMessage string
		StartedAt, FinishedAt             string
		Duration                          *int
		Input, Output, AdditionalMetadata json.RawMessage
		WorkflowID, WorkflowVersionID     string
		ParentTaskExternalID, TenantID    string
	}
	TaskEvents []struct {
		ID                                                int
		TaskID, EventType, ErrorMessage, Output, WorkerID string
		TaskDisplayName                                   string
	}
	Shape []struct {
		TaskExternalID, StepID, TaskName string
		ChildrenStepIDs                  []string `json:"childrenStepIds"`
	}
	Tasks []sdkTask
}

func TestGetRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		var got sdkRun
		h.get("/api/v1/stable/workflow-runs/"+strings.ToUpper(string(h.completedOrder)), &got)
		run := got.Run
		if run.Metadata.ID != string(h.completedOrder) || run.Status != "COMPLETED" || !isDisplayNameOf(run.DisplayName, "Order") || run.ErrorMessage != "" ||
			string(run.Input) != `{"item":"boat"}` || run.WorkflowID != h.workflowID("order") || run.TenantID != string(h.cluster.Tenant) ||
			string(run.Output) != `{"pack":{"box":1},"ship":{"post":true}}` || run.Duration == nil || *run.Duration < 2000 {
			t.Errorf("the run is %+v, want the completed order with its input and the outputs of both tasks", run)
		}
		var names, events []string
		for _, task := range got.Tasks {
			names = append(names, nameInDisplayName(task.DisplayName)+" "+task.Status+" "+string(task.Output))
		}
		want := []string{`pack COMPLETED {"box":1}`, `ship COMPLETED {"post":true}`, `refund COMPLETED {"skipped":true}`}
		if !slices.Equal(names, want) {
			t.Errorf("the tasks are %q, want %q", names, want)
		}
		for i, e := range got.TaskEvents {
			if e.ID != i+1 {
				t.Errorf("event %d has the number %d", i, e.ID)
			}
			events = append(events, e.TaskDisplayName+" "+e.EventType)
		}
		want = []string{
			"pack QUEUED", "pack ASSIGNED", "pack STARTED", "pack FINISHED",
			"ship QUEUED", "ship ASSIGNED", "ship STARTED", "ship FINISHED", "refund SKIPPED",
		}
		if !slices.Equal(events, want) {
			t.Errorf("the events are %q, want %q", events, want)
		}
		if e := got.TaskEvents[3]; e.Output != `{"box":1}` || got.TaskEvents[1].WorkerID != string(h.worker) {
			t.Errorf("the events are %+v, want the worker in the second event, and the output of the first task in the fourth", got.TaskEvents)
		}
		pack, ship := got.Shape[0], got.Shape[1]
		if len(got.Shape) != 3 || pack.TaskName != "pack" || !slices.Equal(pack.ChildrenStepIDs, []string{ship.StepID}) ||
			pack.TaskExternalID != h.taskRunID(h.completedOrder, "pack") || len(ship.ChildrenStepIDs) != 0 {
			t.Errorf("the shape is %+v, want three tasks, of which pack comes before ship", got.Shape)
		}
	})
}

func TestGetRunShowsError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for _, c := range []struct {
			run                   state.RunID
			status, text, out, in string
		}{
			{h.completedRun, "COMPLETED", "", goodRunOutput, `{"a":1}`},
			{h.failedRun, "FAILED", "out of paper", `{}`, `{}`},
			{h.cancelledRun, "CANCELLED", "cancelled by request", `{}`, `{}`},
			{h.failedOrder, "RUNNING", `pack: no box; ship: the parent task "pack" ended as FAILED`, `{}`, `{"value":[1,2]}`},
			{h.childRun, "QUEUED", "", `{}`, `{}`},
		} {
			var got sdkRun
			h.get("/api/v1/stable/workflow-runs/"+string(c.run), &got)
			if got.Run.Status != c.status || got.Run.ErrorMessage != c.text || string(got.Run.Output) != c.out || string(got.Run.Input) != c.in {
				t.Errorf("the run %s is %+v, want %+v", h.runNames([]string{string(c.run)}), got.Run, c)
			}
		}
	})
}

func TestGetTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		var pack, good, child sdkTask
		h.get("/api/v1/stable/tasks/"+h.taskRunID(h.failedOrder, "pack"), &pack)
		if pack.Status != "FAILED" || pack.ErrorMessage != "no box" || pack.NumSpawnedChildren != 1 || pack.Type != "TASK" ||
			pack.ActionID != "order:pack" || pack.WorkflowName != "Order" || pack.WorkflowRunExternalID != string(h.failedOrder) ||
			*pack.RetryCount != 0 || *pack.Attempt != 1 || pack.StartedAt == "" || pack.FinishedAt == "" {
			t.Errorf("the task run is %+v, want the failed first attempt of the task pack with one child run", pack)
		}
		h.get("/api/v1/stable/tasks/"+string(h.completedRun)+"?attempt=1", &good)
		if good.TaskExternalID != string(h.completedRun) || string(good.Output) != goodRunOutput || *good.Duration < 1000 ||
			string(good.AdditionalMetadata) != `{"team":"red","n":7}` || good.TaskID == pack.TaskID {
			t.Errorf("the task run is %+v, want the run with its output and metadata", good)
		}
		h.get("/api/v1/stable/tasks/"+string(h.childRun), &child)
		if child.ParentTaskExternalID != pack.TaskExternalID || child.Status != "QUEUED" || child.StartedAt != "" || child.Duration != nil {
			t.Errorf("the task run is %+v, want a queued child run of the task pack", child)
		}
		for _, c := range []struct {
			path string
			want apiError
		}{
			{string(h.completedRun) + "?attempt=2", notFound("attempt")},
			{string(h.completedRun) + "?attempt=0", invalidValue("attempt", "0")},
			{string(h.completedOrder), notFound("task").because(cause.TaskRunUnknown)},
			{"x", invalidValue("task", "x")},
		} {
			wantError(t, h.do(http.MethodGet, "/api/v1/stable/tasks/"+c.path, ""), c.want)
		}
	})
}

type sdkRunList struct {
	Rows       []sdkTask
	Pagination struct {
		Current int `json:"current_page"`
		Next    int `json:"next_page"`
		Pages   int `json:"num_pages"`
	}
}

func TestListRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		all := "child broken whole gone bad good"
		for _, c := range []struct {
			name, query, want string
			pages             [3]int // numbers of the current and the next page, and number of all pages
		}{
			{"all", "", all, [3]int{1, 1, 1}},
			{"first page", "limit=4", "child broken whole gone", [3]int{1, 2, 2}},
			{"second page", "limit=4&offset=4", "bad good", [3]int{2, 2, 2}},
			{"beyond", "limit=4&offset=8", "", [3]int{3, 3, 2}},
			{"one state", "statuses=failed", "bad", [3]int{1, 1, 1}},
			{"two states", "statuses=FAILED&statuses=COMPLETED", "whole bad good", [3]int{1, 1, 1}},
			{"a workflow", "workflow_ids=" + h.workflowID("order"), "broken whole", [3]int{1, 1, 1}},
			{"metadata", "additional_metadata=team:red", "good", [3]int{1, 1, 1}},
			{"metadata, a number", "additional_metadata=n:7&additional_metadata=team:red", "good", [3]int{1, 1, 1}},
			{"metadata, both of two", "additional_metadata=n:7&additional_metadata=team:blue&additional_metadata_operator=AND", "", [3]int{1, 1, 1}},
			{"metadata, one of two", "additional_metadata=n:7&additional_metadata=team:none", "good", [3]int{1, 1, 1}},
			{"since", "since=" + h.timeAfter(4), "child broken whole", [3]int{1, 1, 1}},
			{"until", "until=" + h.timeAfter(3), "bad good", [3]int{1, 1, 1}},
			{"between, as one SDK writes it", "since=2030-01-02T03:05:30.000000%2B0000&until=2030-01-02T04:06:30.000000%2B0100", "bad", [3]int{1, 1, 1}},
			{"since, no zone", "since=2030-01-02T03:08:00.000000", "child broken whole", [3]int{1, 1, 1}},
			{"a worker", "worker_id=" + string(h.worker), "broken whole gone bad good", [3]int{1, 1, 1}},
			{"another worker", "worker_id=" + string(h.idleWorker), "", [3]int{1, 1, 1}},
			{"spawned", "parent_task_external_id=" + h.taskRunID(h.failedOrder, "pack"), "child", [3]int{1, 1, 1}},
			{"of an event", "triggering_event_external_id=" + uuid.NewString(), "", [3]int{1, 1, 1}},
			{"of no event", "triggering_event_external_id=", all, [3]int{1, 1, 1}},
		} {
			t.Log(c.name)
			var got sdkRunList
			h.get(h.tenantPath("workflow-runs?"+c.query), &got)
			var ids []string
			for _, r := range got.Rows {
				ids = append(ids, r.Metadata.ID)
			}
			p := got.Pagination
			if h.runNames(ids) != c.want || [3]int{p.Current, p.Next, p.Pages} != c.pages {
				t.Errorf("got %q and %+v, want %q and %v", h.runNames(ids), p, c.want, c.pages)
			}
			if strings.Contains(c.query, "limit") || strings.Contains(c.query, "worker") {
				continue
			}
			ids = nil
			h.get(h.tenantPath("workflow-runs/external-ids?"+c.query), &ids)
			if ids == nil || h.runNames(ids) != c.want {
				t.Errorf("the ids are %q, want %q", h.runNames(ids), c.want)
			}
		}
	})
}

// The Ruby SDK lists runs until the current time, but sends only whole seconds.
func TestRubyListsRunsOfTheCurrentSecond(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		second := b.cluster.Wall().Truncate(time.Second).Add(time.Second).UTC()
		b.cluster.Advance(second.Sub(b.cluster.Wall()) + 500*time.Millisecond)
		client.Trigger(t, runRequest())
		const ruby = "OpenAPI-Generator/0.0.1/ruby"
		for _, c := range []struct {
			agent string
			until time.Time
			want  int
		}{
			{ruby, second, 1},
			{ruby, second.Add(-time.Second), 0},
			{ruby, second.Add(time.Millisecond), 0},
			{"curl/8.0.0", second, 0},
		} {
			r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, b.tenantPath("workflow-runs?until="+c.until.Format(time.RFC3339Nano)), nil)
			r.Header.Set("User-Agent", c.agent)
			w := b.serve(r)
			var got sdkRunList
			if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || w.Code != http.StatusOK || len(got.Rows) != c.want {
				t.Errorf("%s until %v: got %d %s, want %d runs", c.agent, c.until, w.Code, w.Body, c.want)
			}
		}
	})
}

func TestListRunsOfEvent(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		flow := oneTaskWorkflow()
		flow.EventTriggers = []string{"order:made"}
		client := b.node.Client(t)
		client.PutWorkflow(t, flow)
		client.Trigger(t, runRequest())
		event := uuid.NewString()
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: string(b.cluster.Tenant), Events: []*limpetv1.Event{{Id: event, Key: "order:made", Payload: []byte(`{"n":1}`)}},
		}}})
		var all, started []string
		b.get(b.tenantPath("workflow-runs/external-ids"), &all)
		b.get(b.tenantPath("workflow-runs/external-ids?triggering_event_external_id="+event), &started)
		if len(all) != 2 || len(started) != 1 || started[0] != all[0] {
			t.Errorf("got the runs %q of the event and %q in total, want one of two", started, all)
		}
	})
}

func TestListRunsAndTaskRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		var got sdkRunList
		h.get(h.tenantPath("workflow-runs?limit=2&offset=1"), &got)
		broken, whole := got.Rows[0], got.Rows[1]
		if broken.Type != "DAG" || broken.NumSpawnedChildren != 1 || broken.Attempt != nil || !isDisplayNameOf(broken.DisplayName, "Order") ||
			broken.TaskExternalID != string(h.failedOrder) || string(whole.Output) != `{"pack":{"box":1},"ship":{"post":true}}` {
			t.Errorf("the rows are %+v, want the failed order with one child run, and the completed order with its outputs", got.Rows)
		}
		got = sdkRunList{}
		h.get(h.tenantPath("workflow-runs?only_tasks=True&statuses=COMPLETED&include_payloads=false"), &got)
		var names []string
		for _, r := range got.Rows {
			names = append(names, nameInDisplayName(r.DisplayName))
			if string(r.Input)+string(r.Output) != "{}{}" || r.Type != "TASK" {
				t.Errorf("a row without payloads is %+v", r)
			}
		}
		if want := []string{"pack", "ship", "refund", "w"}; !slices.Equal(names, want) {
			t.Errorf("the task runs are %q, want %q", names, want)
		}
		got = sdkRunList{}
		h.get(h.tenantPath("workflow-runs?only_tasks=true&worker_id="+string(h.worker)+"&workflow_ids="+h.workflowID("w")), &got)
		if len(got.Rows) != 3 {
			t.Errorf("the worker's task runs are %+v, want 3", got.Rows)
		}
	})
}

func TestTaskMetricsCountRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for query, want := range map[string]string{
			"":                                  "QUEUED 1 RUNNING 1 COMPLETED 2 FAILED 1 CANCELLED 1",
			"workflow_ids=" + h.workflowID("w"): "QUEUED 1 RUNNING 0 COMPLETED 1 FAILED 1 CANCELLED 1",
			"since=" + url.QueryEscape(h.timeAfter(60)):                     "QUEUED 0 RUNNING 0 COMPLETED 0 FAILED 0 CANCELLED 0",
			"parent_task_external_id=" + h.taskRunID(h.failedOrder, "pack"): "QUEUED 1 RUNNING 0 COMPLETED 0 FAILED 0 CANCELLED 0",
		} {
			var got []struct {
				Status string
				Count  int
			}
			h.get(h.tenantPath("task-metrics?"+query), &got)
			var text []string
			for _, c := range got {
				text = append(text, fmt.Sprintf("%s %d", c.Status, c.Count))
			}
			if strings.Join(text, " ") != want {
				t.Errorf("query %q: got %q, want %q", query, text, want)
			}
		}
	})
}

func TestInvalidQueryParameters(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		runs, ids, counts := h.tenantPath("workflow-runs"), h.tenantPath("workflow-runs/external-ids"), h.tenantPath("task-metrics")
		logs := "/api/v1/stable/tasks/" + string(h.completedRun) + "/logs"
		flows := "/api/v1/tenants/" + string(h.cluster.Tenant) + "/workflows"
		for _, c := range []struct {
			path, query string
			want        apiError
		}{
			{runs, "since=yesterday", invalidValue("since", "yesterday")},
			{counts, "until=1", invalidValue("until", "1")},
			{runs, "statuses=COMPLETED&statuses=DONE", invalidValue("statuses[1]", "DONE")},
			{ids, "workflow_ids=x", invalidValue("workflow_ids[0]", "x")},
			{ids, "additional_metadata=team", invalidValue("additional_metadata[0]", "team")},
			{runs, "additional_metadata=:red", invalidValue("additional_metadata[0]", ":red")},
			{runs, "worker_id=x", invalidValue("worker_id", "x")},
			{counts, "parent_task_external_id=x", invalidValue("parent_task_external_id", "x")},
			{runs, "triggering_event_external_id=x", invalidValue("triggering_event_external_id", "x")},
			{runs, "only_tasks=maybe", invalidValue("only_tasks", "maybe")},
			{runs, "include_payloads=2", invalidValue("include_payloads", "2")},
			{runs, "limit=0", invalidValue("limit", "0")},
			{runs, "limit=ten", invalidValue("limit", "ten")},
			{runs, "offset=-1", invalidValue("offset", "-1")},
			{runs, "offset=99999999999999999999", invalidValue("offset", "99999999999999999999")},
			{runs, "a=%zz", invalidValue("query", "a=%zz")},
			{runs, "limit=x&offset=y", invalidValue("limit", "x")},
			{runs, "running_filter=LOST", invalidValue("running_filter", "LOST")},
			{flows, "limit=0", invalidValue("limit", "0")},
			{logs, "levels=INFO&levels=LOUD", invalidValue("levels[1]", "LOUD")},
			{logs, "order_by_direction=UP", invalidValue("order_by_direction", "UP")},
			{logs, "attempt=first", invalidValue("attempt", "first")},
			{logs, "since=x", invalidValue("since", "x")},
		} {
			t.Log(c.query)
			wantError(t, h.do(http.MethodGet, c.path+"?"+c.query, ""), c.want)
		}
	})
}

func TestUnknownIDsAreNotFound(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := uuid.NewString()
		for path, want := range map[string]apiError{
			"/api/v1/stable/workflow-runs/" + id:                                              notFound("run").because(cause.RunUnknown),
			"/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflow-runs/" + id + "/shape": notFound("run").because(cause.RunUnknown),
			"/api/v1/stable/tasks/" + id:                                                      notFound("task").because(cause.TaskRunUnknown),
			"/api/v1/stable/tasks/" + id + "/logs":                                            notFound("task").because(cause.TaskRunUnknown),
			"/api/v1/workflows/" + id:                                                         notFound("workflow"),
			"/api/v1/workflows/" + id + "/versions":                                           notFound("workflow"),
		} {
			wantError(t, b.do(http.MethodGet, path, ""), want)
			wantError(t, b.do(http.MethodGet, strings.Replace(path, id, "x", 1), ""), invalidValue(want.field, "x"))
		}
	})
}

// SDKs assume that each task run that they see can run.
func TestBlockedTasksAreHidden(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		run := h.startRunAfterMinute(&compatv1.TriggerWorkflowRequest{Name: "order", Input: `{"item":"boat"}`, AdditionalMetadata: new(`{"team":"red"}`)})
		names := func(tasks []sdkTask) (out []string) {
			for _, task := range tasks {
				out = append(out, nameInDisplayName(task.DisplayName))
			}
			return out
		}
		var got sdkRun
		h.get("/api/v1/stable/workflow-runs/"+string(run), &got)
		if have := names(got.Tasks); !slices.Equal(have, []string{"pack"}) || len(got.Shape) != 3 {
			t.Errorf("the run has the tasks %q and the shape %+v; want the task pack, and a shape with 3 tasks", have, got.Shape)
		}
		var list sdkRunList
		h.get(h.tenantPath("workflow-runs?limit=1"), &list)
		if have := names(list.Rows[0].Children); !slices.Equal(have, []string{"pack"}) || string(list.Rows[0].Children[0].AdditionalMetadata) != `{"team":"red"}` {
			t.Errorf("the row has the children %+v, want only pack, with the metadata of the run", list.Rows[0].Children)
		}
		details, err := h.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: string(run)})
		if err != nil || len(details.GetTaskRuns()) != 1 || details.GetTaskRuns()["pack"] == nil {
			t.Errorf("the details have the tasks %v, %v; want only pack", details.GetTaskRuns(), err)
		}
		list = sdkRunList{}
		h.get(h.tenantPath("workflow-runs?limit=5"), &list)
		for _, row := range list.Rows {
			if row.WorkflowRunExternalID == string(h.completedOrder) && !slices.Equal(names(row.Children), []string{"pack", "ship", "refund"}) {
				t.Errorf("a finished run has the children %+v, want pack, ship and refund", row.Children)
			}
		}
	})
}
