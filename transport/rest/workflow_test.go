package rest_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkWorkflow struct {
	Metadata          sdkMetadata
	Name, Description string
	Versions          []struct{ Metadata sdkMetadata }
}

type sdkJob struct {
	Steps []struct {
		Metadata                    sdkMetadata
		ReadableID, Action, Timeout string
		Parents, Children           []string
		SlotRequests                map[string]int
	}
}

func TestListWorkflows(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		client.PutWorkflow(t, orderWorkflow())
		path := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows"
		for query, want := range map[string]string{
			"":                  "Order w",
			"?name=order":       "Order",
			"?name=W":           "w",
			"?name=orde":        "",
			"?limit=1":          "1",
			"?limit=5&offset=1": "1",
			"?offset=2":         "",
		} {
			var got struct{ Rows []sdkWorkflow }
			b.get(path+query, &got)
			var names []string
			for _, w := range got.Rows {
				names = append(names, w.Name)
			}
			slices.Sort(names)
			if want == "1" && len(names) == 1 {
				continue // the list is ordered by ID, so any workflow can be on a page with one row
			}
			if got.Rows == nil || strings.Join(names, " ") != want {
				t.Errorf("query %q: got %q, want %q", query, names, want)
			}
		}
		id := b.workflowID("order")
		var got sdkWorkflow
		b.get("/api/v1/workflows/"+strings.ToUpper(id), &got)
		w, _ := b.cluster.View().WorkflowByID(state.WorkflowID(id))
		if got.Metadata.ID != id || got.Name != "Order" || got.Description != "ships things" || len(got.Versions) != 1 ||
			got.Versions[0].Metadata.ID != string(w.Latest) {
			t.Errorf("the workflow is %+v, want the workflow Order with its latest version", got)
		}
	})
}

func TestGetVersion(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, orderWorkflow())
		view := b.cluster.View()
		path := "/api/v1/workflows/" + b.workflowID("order") + "/versions"
		first, _ := view.Workflow(b.cluster.Tenant, "order")
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "Order", DefaultPriority: new(int32(2)), InputJsonSchema: []byte(`{"type":"object"}`),
			ConcurrencyArr: []*compatv1.Concurrency{{Expression: "input.user", MaxRuns: new(int32(3))}, {Expression: "'x'", LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_CANCEL_NEWEST)}},
			Tasks:          []*compatv1.CreateTaskOpts{{ReadableId: "all", Action: "order:all"}},
		})
		type seen struct {
			Metadata        sdkMetadata
			Version, Sticky string
			Order           int
			DefaultPriority int
			Workflow        sdkWorkflow
			Jobs            []sdkJob
			InputJSONSchema json.RawMessage
			V1Concurrency   []struct {
				MaxRuns                          int
				LimitStrategy, Expression, Scope string
			}
		}
		var old, latest seen
		b.get(path+"?version="+string(first.Latest), &old)
		b.get(path, &latest)
		if old.Metadata.ID != string(first.Latest) || old.Version != "v7" || old.Sticky != "HARD" || old.DefaultPriority != 1 ||
			len(old.Jobs) != 1 || string(old.InputJSONSchema) != "{}" {
			t.Errorf("the first version is %+v, want version v7 with the strategy HARD", old)
		}
		if latest.Sticky != "NONE" || latest.DefaultPriority != 2 || latest.Order <= old.Order || latest.Workflow.Name != "Order" ||
			string(latest.InputJSONSchema) != `{"type":"object"}` || latest.Metadata.ID == old.Metadata.ID {
			t.Errorf("the latest version is %+v, want a later version of Order without a sticky strategy, and with priority 2", latest)
		}
		if l := latest.V1Concurrency; len(l) != 2 || l[0].MaxRuns != 3 || l[0].LimitStrategy != "CANCEL_IN_PROGRESS" || l[0].Expression != "input.user" || l[0].Scope != "WORKFLOW" {
			t.Errorf("its concurrency limits are %+v", l)
		}
		tasks := old.Jobs[0].Steps
		if len(tasks) != 3 || tasks[1].ReadableID != "ship" || tasks[1].Action != "order:ship" || tasks[1].Timeout != "1m0s" ||
			!slices.Equal(tasks[1].Parents, []string{tasks[0].Metadata.ID}) || !slices.Equal(tasks[0].Children, []string{tasks[1].Metadata.ID}) ||
			!maps.Equal(tasks[0].SlotRequests, map[string]int{"default": 1}) {
			t.Errorf("the tasks are %+v, want three tasks, of which ship depends on the first", tasks)
		}
		wantError(t, b.do(http.MethodGet, path+"?version="+uuid.NewString(), ""), notFound("version"))
		wantError(t, b.do(http.MethodGet, path+"?version=7", ""), invalidValue("version", "7"))
	})
}

func TestVersionHasItsOwnTriggers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		flow := oneTaskWorkflow()
		b.node.Client(t).PutWorkflow(t, flow)
		first, _ := b.cluster.View().Workflow(b.cluster.Tenant, "w")
		flow.EventTriggers, flow.CronTriggers = []string{"paid", "sent"}, []string{"0 1 * * *"}
		b.node.Client(t).PutWorkflow(t, flow)
		b.read(http.MethodPost, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/workflows/w/crons", `{"cronName":"extra","cronExpression":"0 2 * * *"}`, new(row))
		for suffix, want := range map[string]string{
			"": "{[{paid} {sent}] [{0 1 * * *}]}", "/versions": "{[{paid} {sent}] [{0 1 * * *}]}", "/versions?version=" + string(first.Latest): "{[] []}",
		} {
			var got struct {
				Triggers struct {
					Events []struct {
						Key string `json:"event_key"`
					}
					Crons []struct{ Cron string }
				}
			}
			if b.get("/api/v1/workflows/"+string(first.ID)+suffix, &got); fmt.Sprint(got.Triggers) != want {
				t.Errorf("%q: the triggers are %v, want %s", suffix, got.Triggers, want)
			}
		}
	})
}

func TestVersionHasTheStrategiesThatTheCallerCanRead(t *testing.T) {
	const (
		python, ruby = "OpenAPI-Generator/1.0.0/python", "OpenAPI-Generator/0.0.1/ruby"
		older        = "CANCEL_IN_PROGRESS GROUP_ROUND_ROBIN"
		all          = older + " CANCEL_NEWEST CANCEL_QUEUED_EXCEPT_NEWEST CANCEL_QUEUED_EXCEPT_OLDEST"
	)
	for _, c := range []struct {
		agent         string
		workerSDK     compat.SDKS
		workerVersion string
		want          string
	}{
		{python, compat.SDKS_PYTHON, "2.0.3", all},
		{python, compat.SDKS_TYPESCRIPT, "1.33.2", older},
		{python, compat.SDKS_PYTHON, "1.43.1", older},
		{"axios/1.7.0", compat.SDKS_PYTHON, "1.43.1", all},
		{ruby, compat.SDKS_PYTHON, "2.0.3", older},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			flow, worker := oneTaskWorkflow(), workerRequest("w", "w:w")
			for name := range strings.FieldsSeq(all) {
				strategy := compatv1.ConcurrencyLimitStrategy(compatv1.ConcurrencyLimitStrategy_value[name])
				flow.Tasks[0].Concurrency = append(flow.Tasks[0].Concurrency, &compatv1.Concurrency{Expression: "input.user", LimitStrategy: &strategy})
			}
			flow.Tasks[0].RateLimits = []*compatv1.CreateTaskRateLimit{{Key: "api", Units: new(int32(1))}} // is no concurrency limit
			worker.RuntimeInfo = &compat.RuntimeInfo{Language: &c.workerSDK, SdkVersion: &c.workerVersion}
			b.node.Client(t).PutWorkflow(t, flow)
			b.node.Client(t).Register(t, worker)

			r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/api/v1/workflows/"+b.workflowID("w")+"/versions", http.NoBody)
			r.Header.Set("User-Agent", c.agent)
			var got struct {
				V1Concurrency []row
				Warnings      []string
			}
			if err := json.Unmarshal(b.serve(r).Body.Bytes(), &got); err != nil {
				t.Fatal(err)
			}
			names := strings.Join(transporttest.Column(got.V1Concurrency, "limitStrategy"), " ")
			if names != c.want || (len(got.Warnings) > 0) != (c.want == older) {
				t.Errorf("%+v: got %s and the warnings %q", c, names, got.Warnings)
			}
		})
	}
}

func TestRunShapeHasResults(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		type seen struct {
			Metadata      sdkMetadata
			Status, Error string
			ParentID      string
			JobRuns       []struct {
				Status   string
				Job      sdkJob
				StepRuns []struct {
					StepID, Status, Output, Error, CancelledReason, WorkerID string
				}
			}
		}
		for _, c := range []struct {
			run    state.RunID
			status string
			want   map[string]string // by the task's name: state, output and error
		}{
			{h.completedRun, "SUCCEEDED", map[string]string{"w": "SUCCEEDED " + goodRunOutput + " "}},
			{h.failedRun, "FAILED", map[string]string{"w": "FAILED  out of paper"}},
			{h.cancelledRun, "CANCELLED", map[string]string{"w": "CANCELLED  cancelled by request"}},
			{h.completedOrder, "SUCCEEDED", map[string]string{"pack": `SUCCEEDED {"box":1} `, "ship": `SUCCEEDED {"post":true} `}},
			{h.failedOrder, "RUNNING", map[string]string{
				"pack": "FAILED  no box", "ship": `CANCELLED  the parent task "pack" ended as FAILED`, "refund": "PENDING  ",
			}},
		} {
			var got seen
			h.get("/api/v1/tenants/"+string(h.cluster.Tenant)+"/workflow-runs/"+string(c.run)+"/shape", &got)
			names := map[string]string{}
			for _, s := range got.JobRuns[0].Job.Steps {
				names[s.Metadata.ID] = s.ReadableID
			}
			tasks := map[string]string{}
			for _, s := range got.JobRuns[0].StepRuns {
				tasks[names[s.StepID]] = s.Status + " " + s.Output + " " + s.Error
			}
			if got.Metadata.ID != string(c.run) || got.Status != c.status || got.JobRuns[0].Status != c.status || !maps.Equal(tasks, c.want) {
				t.Errorf("the shape of %s is %+v with %q, want %s and %q", h.runNames([]string{string(c.run)}), got, tasks, c.status, c.want)
			}
		}
		var got seen
		h.get("/api/v1/tenants/"+string(h.cluster.Tenant)+"/workflow-runs/"+string(h.childRun)+"/shape", &got)
		if got.ParentID != string(h.failedOrder) || got.Status != "PENDING" {
			t.Errorf("the child's shape is %+v, want a pending child of the failed order", got)
		}
	})
}

// In an earlier build, an unknown member was ignored, and the error said that another member was missing.
func TestPatchWorkflowRefusesUnknownMember(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		b.node.Client(t).PutWorkflow(t, oneTaskWorkflow())
		wantError(t, b.do(http.MethodPatch, "/api/v1/workflows/"+b.workflowID("w"), `{"paused":true}`), invalidValue("body", "paused"))
	})
}

// The valid requests have the formats in which versions of the Python SDK pause and unpause workflows.
func TestPauseWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		path := "/api/v1/workflows/" + b.workflowID("w")
		pause := func(crons, ttl string) string {
			return `{"pause":{"action":"pause","pausedWorkflowCronRunQueueBehavior":` + crons + `,"pausedWorkflowScheduledRunQueueBehavior":"QUEUE","pausedWorkflowQueueTTL":` + ttl + `}}`
		}
		for _, c := range []struct {
			body, want string
			fails      apiError
		}{
			{pause(`"QUEUE"`, `"10m"`), "true QUEUE QUEUE 10m0s", apiError{}},
			{pause(`"DROP"`, `"1d7h30m"`), "true DROP QUEUE 31h30m0s", apiError{}},
			{`{"pause":{"action":"unpause"}}`, "false", apiError{}},
			{`{"pause":{"action":"unpause"}}`, "false", apiError{}},
			{`{"isPaused":true}`, "true QUEUE QUEUE", apiError{}},
			{`{"isPaused":false}`, "false", apiError{}},
			{pause(`"SKIP"`, `"10m"`), "", invalidValue("pause.pausedWorkflowCronRunQueueBehavior", "SKIP")},
			{pause(`null`, `"10m"`), "", invalidValue("pause.pausedWorkflowCronRunQueueBehavior", "")},
			{pause(`"QUEUE"`, `null`), "", invalidValue("pause.pausedWorkflowQueueTTL", "")},
			{pause(`"QUEUE"`, `"soon"`), "", invalidValue("pause.pausedWorkflowQueueTTL", "soon")},
			{pause(`"QUEUE"`, `"-5m"`), "", invalidValue("pause.pausedWorkflowQueueTTL", "-5m")},
			{`{"pause":{}}`, "", invalidValue("pause.action", "")},
			{`{"pause":{"action":"stop"}}`, "", invalidValue("pause.action", "stop")},
			{`{}`, "", invalidValue("onLost", "")},
		} {
			if c.want == "" {
				wantError(t, b.do(http.MethodPatch, path, c.body), c.fails)
				continue
			}
			var got struct {
				IsPaused                                                                                            bool
				PausedWorkflowCronRunQueueBehavior, PausedWorkflowScheduledRunQueueBehavior, PausedWorkflowQueueTTL string
			}
			b.read(http.MethodPatch, path, c.body, &got)
			if is := strings.TrimSpace(fmt.Sprint(got.IsPaused, " ", got.PausedWorkflowCronRunQueueBehavior, " ", got.PausedWorkflowScheduledRunQueueBehavior, " ", got.PausedWorkflowQueueTTL)); is != c.want {
				t.Errorf("%s: got %s, want %s", c.body, is, c.want)
			}
		}
	})
}

// As in other engines, runs and live workers do not prevent the deletion of a workflow, unless the caller asks for
// that.
func TestDeleteWorkflowWithRunsAndWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		client.Listen(t, client.Register(t, workerRequest("one", "w:w")))
		run := client.Trigger(t, runRequest())
		path := "/api/v1/workflows/" + b.workflowID("w")
		b.token = b.node.Token(t, auth.RoleOperate)
		wantError(t, b.do(http.MethodDelete, path+"?force=false", ""), conflict("workflow").because(cause.WorkflowServed))
		b.read(http.MethodDelete, path, "", new(struct{}))
		wantError(t, b.do(http.MethodGet, path, ""), notFound("workflow"))
		b.read(http.MethodGet, "/api/v1/stable/workflow-runs/"+string(run), "", new(struct{}))
	})
}
