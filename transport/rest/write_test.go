package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/grpcserver"
)

func TestTriggerRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		for _, c := range []struct {
			name, body, input, metadata string
			priority                    int32
		}{
			{"all", `{"workflowName":"W","input":{"a":1},"additionalMetadata":{"k":"v"},"priority":3}`, `{"a":1}`, `{"k":"v"}`, 3},
			{"little", `{"workflowName":"w","input":{}}`, `{}`, ``, 1},
			{"least", `{"workflowName":"w"}`, `{}`, ``, 1},
			{"nulls", `{"workflowName":"w","input":null,"additionalMetadata":null,"priority":null,"return_only_id":true}`, `{}`, ``, 1},
			{"much", `{"workflowName":"w","input":{"a":"` + strings.Repeat("x", 2<<20) + `"}}`, `{"a":"` + strings.Repeat("x", 2<<20) + `"}`, ``, 1},
		} {
			t.Log(c.name)
			var got sdkRun
			b.post("workflow-runs/trigger", c.body, &got)
			run, ok := b.cluster.View().Run(state.RunID(got.Run.Metadata.ID))
			if !ok || string(run.Input) != c.input || string(run.Metadata) != c.metadata || run.Priority != c.priority || run.Tenant != b.cluster.Tenant {
				t.Fatalf("the run is %.200v, want the values of the request", run)
			}
			if got.Run.Status != "QUEUED" || !isDisplayNameOf(got.Run.DisplayName, "w") || len(got.Tasks) != 1 || got.Tasks[0].TaskExternalID != string(run.ID) {
				t.Errorf("the answer is %.200v, want the queued run with its task", got)
			}
		}
	})
}

func TestInvalidTriggers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		for _, c := range []struct {
			name, body string
			want       apiError
		}{
			{"no name", `{"input":{}}`, invalidValue("workflowName", "")},
			{"a blank name", `{"workflowName":" ","input":{}}`, invalidValue("workflowName", " ")},
			{"an unknown name", `{"workflowName":"none","input":{}}`, notFound("name").because(cause.WorkflowUnknown).naming(`"none"`)},
			{"input is no object", `{"workflowName":"w","input":[1]}`, invalidValue("input", "[1]")},
			{"input is not UTF-8", "{\"workflowName\":\"w\",\"input\":{\"n\":\"J\xfcrg\"}}", invalidValue("input", "{\"n\":\"J?rg\"}")},
			{"metadata is not UTF-8", "{\"workflowName\":\"w\",\"additionalMetadata\":{\"\xff\":1}}", invalid("additionalMetadata")},
			{"a name that is not UTF-8", "{\"workflowName\":\"\xff\"}", invalid("workflowName")},
			{"metadata is no object", `{"workflowName":"w","additionalMetadata":"k:v"}`, invalidValue("additionalMetadata", `"k:v"`)},
			{"priority", `{"workflowName":"w","priority":4}`, invalidValue("priority", "4")},
			{"no priority", `{"workflowName":"w","priority":0}`, invalidValue("priority", "0")},
			{"priority is text", `{"workflowName":"w","priority":"high"}`, invalidValue("priority", "string")},
			{"too large", `{"workflowName":"w","input":{"a":"` + strings.Repeat("x", grpcserver.DefaultMaxMessage+1<<16) + `"}}`, withStatus(http.StatusRequestEntityTooLarge)},
		} {
			t.Log(c.name)
			wantError(t, b.do(http.MethodPost, b.tenantPath("workflow-runs/trigger"), c.body), c.want)
		}
		if n := b.cluster.View().Counts().Runs; n != 0 {
			t.Errorf("%d runs were started, want 0", n)
		}
	})
}

func TestCancelRunsByFilter(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for _, c := range []struct{ filter, want string }{
			{`{"since":"` + h.timeAfter(60) + `"}`, ""},
			{`{"since":"2000-01-01T00:00:00Z","statuses":["COMPLETED","FAILED"]}`, ""},
			{`{"workflowIds":["` + h.workflowID("w") + `"],"statuses":["QUEUED"],"since":"2030-01-01T00:00:00Z","until":null}`, "child"},
			{`{"since":"2000-01-01T00:00:00Z"}`, h.taskRunID(h.failedOrder, "refund")},
			{`{"since":"2000-01-01T00:00:00Z"}`, ""},
		} {
			var got struct{ IDs []string }
			h.post("tasks/cancel", `{"filter":`+c.filter+`}`, &got)
			if got.IDs == nil || h.runNames(got.IDs) != c.want {
				t.Errorf("%s cancels %q, want %q", c.filter, h.runNames(got.IDs), c.want)
			}
		}
	})
}

// Release 0.0.1 accepted filters without a start time. A later build refused them, and scripts failed.
func TestFilterWithoutSince(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for _, call := range []string{"tasks/cancel", "tasks/replay"} {
			for _, body := range []string{
				`{"filter":{}}`, `{"filter":{"since":""}}`, `{"filter":{"until":"2100-01-01T00:00:00Z"}}`,
			} {
				h := newClusterWithRuns(t)
				var got struct{ IDs []string }
				if h.post(call, body, &got); len(got.IDs) < 2 {
					t.Errorf("%s with %s changed only %q", call, body, h.runNames(got.IDs))
				}
			}
		}
	})
}

// In an earlier build, a misspelt condition was ignored. If it was the only condition of the filter, the request
// cancelled every run of the tenant.
func TestFilterWithUnknownMemberIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		live := h.cluster.View().Counts().LiveRuns
		conditions := []string{"since", "until", "statuses", "workflowIds", "additionalMetadata"}
		for _, call := range []string{"tasks/cancel", "tasks/replay"} {
			for body, want := range map[string]struct {
				field, got string
				allowed    []string
				suggested  string
			}{
				`{"filter":{"workflow_ids":["x"]}}`:                                                   {"filter", "workflow_ids", conditions, "workflowIds"},
				`{"filter":{"since":"2000-01-01T00:00:00Z","workflow_ids":["x"]}}`:                    {"filter", "workflow_ids", conditions, "workflowIds"},
				`{"filter":{"since":"2000-01-01T00:00:00Z"},"additionalMetadta":["a:b"]}`:             {"body", "additionalMetadta", []string{"externalIds", "filter"}, "filter.additionalMetadata"},
				`{"filter":{"since":"2000-01-01T00:00:00Z","additionalMetadata":["a:b"],"limit":10}}`: {"filter", "limit", conditions, ""},
				`{"filter":{},"workflowIds":["x"]}`:                                                   {"body", "workflowIds", nil, "filter.workflowIds"},
				`{"filter":{},"force":true}`:                                                          {"body", "force", nil, ""},
				`{"filter":{"externalIds":["x"]},"externalIds":[]}`:                                   {"filter", "externalIds", nil, ""},
				`{"filter":{"workflow_ids":["x"]},"filter":{}}`:                                       {"filter", "workflow_ids", nil, ""},
				`{"filter":{"":1}}`: {"filter", "", nil, ""},
				`{"externalIds":["` + string(h.completedRun) + `"],"filter":{"statusses":["FAILED"]}}`: {"filter", "statusses", nil, "statuses"},
			} {
				w := h.do(http.MethodPost, h.tenantPath(call), body)
				wantError(t, w, invalidValue(want.field, want.got).naming(want.allowed...))
				if _, hint, _ := strings.Cut(w.Body.String(), `"hint":`); !strings.Contains(hint, want.suggested) {
					t.Errorf("%s: got the hint %s, want one that names %s", body, hint, want.suggested)
				}
			}
		}
		if now := h.cluster.View().Counts().LiveRuns; now != live {
			t.Errorf("%d runs live, want %d", now, live)
		}
	})
}

func TestUnknownMembersBesideIDsAreIgnored(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		var got struct{ IDs []string }
		if h.post("tasks/replay", fmt.Sprintf(`{"externalIds":[%q],"filter":null,"force":true}`, h.completedRun), &got); h.runNames(got.IDs) != "good" {
			t.Errorf("got the replayed runs %q, want good", h.runNames(got.IDs))
		}
	})
}

func TestReplayTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		for _, c := range []struct{ name, body, want string }{
			{"a run", fmt.Sprintf(`{"externalIds":[%q]}`, h.completedRun), "good"},
			{"a task run and what depends on it", fmt.Sprintf(`{"externalIds":[%q]}`, h.taskRunID(h.completedOrder, "ship")), h.taskRunID(h.completedOrder, "ship")},
			{"final runs of a filter", fmt.Sprintf(`{"filter":{"since":"2000-01-01T00:00:00Z","workflowIds":[%q],"additionalMetadata":["team:blue"]}}`, h.workflowID("w")), "bad"},
			{"no live runs", `{"filter":{"since":"2030-01-01T00:00:00Z","additionalMetadata":["team:red"]}}`, ""},
			{"cancelled runs", `{"filter":{"since":"2000-01-01T00:00:00Z","statuses":["CANCELLED"]}}`, "gone"},
			{"live runs when they are named", fmt.Sprintf(`{"filter":{"statuses":["QUEUED"],"since":%q}}`, h.timeAfter(5)), "child"},
			{"both", fmt.Sprintf(`{"externalIds":[%q],"filter":{"since":"2000-01-01T00:00:00Z","statuses":["FAILED"]}}`, h.failedRun), "bad"},
		} {
			t.Log(c.name)
			var got struct{ IDs []string }
			h.post("tasks/replay", c.body, &got)
			if got.IDs == nil || h.runNames(got.IDs) != c.want {
				t.Fatalf("got the replayed runs %q, want %q", h.runNames(got.IDs), c.want)
			}
			for _, id := range got.IDs {
				if task, ok := h.cluster.View().TaskRun(state.TaskRunID(id)); !ok || task.Status.Final() {
					t.Errorf("task run %s is %s", id, task.Status)
				}
			}
		}
		var again sdkTask
		h.get("/api/v1/stable/tasks/"+string(h.completedRun), &again)
		if again.Status != "QUEUED" || *again.Attempt != 2 || string(again.Output) != "{}" || again.FinishedAt != "" {
			t.Errorf("the restarted task run is %+v, want the second attempt in the queue, without an output", again)
		}
	})
}

func TestInvalidCancelAndReplay(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		stranger := uuid.NewString()
		for _, c := range []struct {
			body string
			want apiError
		}{
			{`{}`, invalidValue("externalIds", "")},
			{`{"externalIds":[],"filter":null}`, invalidValue("externalIds", "")},
			{`{"externalIds":["x"]}`, invalidValue("externalIds[0]", "x")},
			{`{"externalIds":["` + stranger + `"]}`, notFound("external_ids[0]").because(cause.RunUnknown).naming(stranger)},
			{`{"filter":{"since":"x"}}`, invalidValue("filter.since", "x")},
			{`{"filter":{"until":"x"}}`, invalidValue("filter.until", "x")},
			{`{"filter":{"statuses":["DONE"]}}`, invalidValue("filter.statuses[0]", "DONE")},
			{`{"filter":{"workflowIds":["x"]}}`, invalidValue("filter.workflowIds[0]", "x")},
			{`{"filter":{"additionalMetadata":["x"]}}`, invalidValue("filter.additionalMetadata[0]", "x")},
			{`{"filter":[]}`, invalidValue("filter", "array")},
		} {
			for _, call := range []string{"tasks/cancel", "tasks/replay"} {
				wantError(t, b.do(http.MethodPost, b.tenantPath(call), c.body), c.want)
			}
		}
	})
}

type sdkLogs struct {
	Rows []struct {
		CreatedAt, Message, Level, TaskExternalID, TaskDisplayName string
		Metadata                                                   json.RawMessage
		RetryCount, Attempt                                        int
	}
}

func TestGetLogs(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		line := func(second int64, attempt int32, level, message, metadata string) *limpetv1.LogLine {
			return &limpetv1.LogLine{
				TaskRunId: string(h.completedRun), Attempt: attempt, Wall: h.cluster.Wall().UnixNano() + second*1e9, Level: level, Message: message, Metadata: []byte(metadata),
			}
		}
		w, _ := h.cluster.View().Worker(h.worker)
		h.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_PutLogs{PutLogs: &limpetv1.PutLogs{
			TenantId: string(h.cluster.Tenant), Token: w.Token, Lines: []*limpetv1.LogLine{
				line(0, 0, "INFO", "one", `{"k":1}`), line(1, 0, "warning", "Two", ""), line(2, 1, "ERROR", "three", `"text"`), line(3, 1, "odd", "four", ""),
			},
		}}})
		path := "/api/v1/stable/tasks/" + string(h.completedRun) + "/logs"
		at := h.cluster.Wall().Add(time.Second).Format(time.RFC3339Nano)
		for query, want := range map[string]string{
			"":                                "one Two three four",
			"limit=2":                         "one Two",
			"limit=2&offset=3":                "four",
			"limit=2&offset=9":                "",
			"order_by_direction=DESC":         "four three Two one",
			"order_by_direction=desc&limit=1": "four",
			"levels=INFO&levels=error":        "one three",
			"levels=WARN":                     "Two",
			"search=TWO":                      "Two",
			"attempt=2":                       "three four",
			"since=" + at:                     "Two three four",
			"until=" + at:                     "one Two",
			"since=" + at + "&until=" + at:    "Two",
		} {
			var got sdkLogs
			h.get(path+"?"+query, &got)
			var text []string
			for _, row := range got.Rows {
				text = append(text, row.Message)
			}
			if strings.Join(text, " ") != want || got.Rows == nil {
				t.Errorf("query %q: got %q, want %q", query, text, want)
			}
		}
		var got sdkLogs
		h.get(path, &got)
		if r := got.Rows[0]; r.Level != "INFO" || string(r.Metadata) != `{"k":1}` || r.TaskExternalID != string(h.completedRun) || !isDisplayNameOf(r.TaskDisplayName, "w") ||
			r.RetryCount != 0 || r.Attempt != 1 || r.CreatedAt == "" {
			t.Errorf("the first line is %+v, want the level INFO and the first attempt", r)
		}
		if r := got.Rows[3]; r.Level != "" || string(r.Metadata) != `{}` || string(got.Rows[2].Metadata) != `{"value":"text"}` {
			t.Errorf("the last lines are %+v, want no level, and metadata that are objects", got.Rows[2:])
		}
		got = sdkLogs{}
		h.get("/api/v1/stable/tasks/"+string(h.failedRun)+"/logs", &got)
		if got.Rows == nil || len(got.Rows) != 0 {
			t.Errorf("the other task run's lines are %+v, want an empty list", got.Rows)
		}
	})
}
