package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/metadata"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkMetadata struct{ ID, CreatedAt, UpdatedAt string }

type sdkWorker struct {
	Metadata           sdkMetadata
	Name, Type, Status string
	Labels             []struct {
		Metadata   sdkMetadata
		Key, Value string
	}
	Slots         []struct{ StepRunID, WorkflowRunID, ActionID string }
	SlotConfig    map[string]struct{ Available, Limit int }
	MaxRuns       int
	AvailableRuns int
}

func TestListWorkers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		r := workerRequest("first", "w:w")
		r.Labels = map[string]*compat.WorkerLabels{"model": {StrValue: new("small")}, "memory": {IntValue: new(int32(64))}}
		id := client.Register(t, r)
		stream := client.Listen(t, id)
		run := client.Trigger(t, runRequest())
		stream.Next(t)
		client.Register(t, workerRequest("second"))

		var list struct {
			Rows       []sdkWorker
			Pagination map[string]int
		}
		b.read(http.MethodGet, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/worker", "", &list)
		slices.SortFunc(list.Rows, func(a, b sdkWorker) int { return strings.Compare(a.Name, b.Name) })
		if len(list.Rows) != 2 || list.Pagination["current_page"] != 1 || list.Pagination["num_pages"] != 1 {
			t.Fatalf("the list is %+v, want two workers on one page", list)
		}
		w := list.Rows[0]
		if w.Metadata.ID != string(id) || w.Metadata.CreatedAt == "" || w.Metadata.UpdatedAt == "" || w.Name != "first" ||
			w.Type != "SELFHOSTED" || w.Status != "ACTIVE" || w.MaxRuns != 10 || w.AvailableRuns != 9 ||
			w.SlotConfig["durable"].Limit != 3 || w.SlotConfig["default"].Available != 9 {
			t.Errorf("the worker is %+v, want the active worker first with one busy slot", w)
		}
		if len(w.Labels) != 2 || w.Labels[0].Key != "memory" || w.Labels[0].Value != "64" || w.Labels[1].Value != "small" ||
			uuid.Validate(w.Labels[0].Metadata.ID) != nil || w.Labels[0].Metadata.ID == w.Labels[1].Metadata.ID {
			t.Errorf("the labels are %+v, want memory 64 and model small, with different IDs", w.Labels)
		}
		if len(w.Slots) != 1 || w.Slots[0].WorkflowRunID != string(run) || w.Slots[0].ActionID != "w:w" {
			t.Errorf("the worker's task runs are %+v, want the task run of the triggered run", w.Slots)
		}
		if second := list.Rows[1]; second.Status != "INACTIVE" || second.Labels == nil || second.Slots == nil {
			t.Errorf("the quiet worker is %+v, want it inactive, with empty lists of labels and slots", second)
		}
	})
}

func TestWorkerHasRuntimeAndWorkflows(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		renamed := oneTaskWorkflow()
		renamed.Tasks[0].Action = "w:newer"
		for _, flow := range []*compatv1.CreateWorkflowVersionRequest{oneTaskWorkflow(), renamed, orderWorkflow()} {
			client.PutWorkflow(t, flow)
		}
		for _, c := range []struct {
			sdk                 compat.SDKS
			actions             []string
			language, workflows string
		}{
			{compat.SDKS_GO, []string{"w:w"}, "GOLANG", "w"}, // only the earlier version has this action
			{compat.SDKS_PYTHON, []string{"w:w", "w:newer", "order:ship"}, "PYTHON", "Order w"},
			{compat.SDKS_TYPESCRIPT, []string{"order:ship"}, "TYPESCRIPT", "Order"},
			{compat.SDKS_RUBY, []string{"other:other"}, "RUBY", ""},
			{compat.SDKS_UNKNOWN, nil, "", ""},
		} {
			r := workerRequest("w", c.actions...)
			r.RuntimeInfo = &compat.RuntimeInfo{Language: &c.sdk, SdkVersion: new("2.1"), LanguageVersion: new("3.13"), Os: new("linux")}
			var got struct {
				RuntimeInfo         struct{ Language, SDKVersion, LanguageVersion, OS string }
				RegisteredWorkflows []row
			}
			b.get("/api/v1/workers/"+string(client.Register(t, r)), &got)
			if want := "{" + c.language + " 2.1 3.13 linux}"; fmt.Sprint(got.RuntimeInfo) != want {
				t.Errorf("%s: the runtime is %v, want %s", c.sdk, got.RuntimeInfo, want)
			}
			names := slices.Sorted(slices.Values(transporttest.Column(got.RegisteredWorkflows, "name")))
			if got.RegisteredWorkflows == nil || strings.Join(names, " ") != c.workflows {
				t.Errorf("%s: the workflows are %v, want %q", c.sdk, got.RegisteredWorkflows, c.workflows)
			}
			for _, w := range got.RegisteredWorkflows {
				if w.Text("id") != b.workflowID(w.Text("name")) {
					t.Errorf("%s: the workflow %v has a wrong ID", c.sdk, w)
				}
			}
		}
	})
}

func TestPauseAndResumeWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		id := client.Register(t, workerRequest("w", "w:w"))
		client.Listen(t, id)
		path := "/api/v1/workers/" + string(id)
		for _, c := range []struct {
			body, status string
			mode         state.Mode
		}{
			{`{"isPaused":true}`, "PAUSED", state.ModePaused},
			{`{"isPaused":true,"more":1}`, "PAUSED", state.ModePaused},
			{`{"isPaused":false}`, "ACTIVE", state.ModeActive},
		} {
			var patched, read sdkWorker
			b.read(http.MethodPatch, path, c.body, &patched)
			b.read(http.MethodGet, "/api/v1/workers/"+strings.ToUpper(string(id)), "", &read)
			w, _ := b.cluster.View().Worker(id)
			if patched.Status != c.status || read.Status != c.status || w.Mode != c.mode || read.Metadata.ID != string(id) {
				t.Errorf("%s: got the status %q, then %q; the mode is %s", c.body, patched.Status, read.Status, w.Mode)
			}
		}
	})
}

func TestPauseKeepsDrainThatTheNodeHasNotSeen(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := b.node.Client(t).Register(t, workerRequest("w", "w:w"))
		b.token = b.node.Token(t, auth.RoleAdmin)
		b.node.Lag()
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(b.cluster.Tenant), WorkerId: string(id), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
		}}})
		b.read(http.MethodPatch, "/api/v1/workers/"+string(id), `{"isPaused":true}`, new(row))
		if w, _ := b.cluster.View().Worker(id); w.Mode != state.ModeDraining {
			t.Errorf("the worker is %s, want draining", w.Mode)
		}
	})
}

// In a development cluster, workers have an admin token. The agent adds the incarnation of its program to each request.
func TestOwnPauseEndsWithProcessDespiteAdminToken(t *testing.T) {
	for sender, want := range map[string]state.Mode{"first": state.ModeActive, "other": state.ModePaused, "": state.ModePaused} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			register := func(incarnation string) string {
				r := workerRequest("w", "w:w")
				r.Labels = map[string]*compat.WorkerLabels{limpetv1.LabelIdentity: {StrValue: new("place")}}
				res, err := b.node.Client(t).Dispatcher.Register(metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderIncarnation, incarnation), r)
				if err != nil {
					t.Fatal(err)
				}
				return res.GetWorkerId()
			}
			id := register("first")
			b.token = b.node.Token(t, auth.RoleAdmin)
			pause := httptest.NewRequestWithContext(t.Context(), http.MethodPatch, "/api/v1/workers/"+id, strings.NewReader(`{"isPaused":true}`))
			pause.Header.Set(limpetv1.HeaderIncarnation, sender)
			if w := b.serve(pause); w.Code != http.StatusOK {
				t.Fatalf("the pause gets %d %s, want 200", w.Code, w.Body)
			}
			b.cluster.LoseLease(t, state.WorkerID(id), "its process has ended")
			register("second")
			if w, _ := b.cluster.View().Worker(state.WorkerID(id)); w.Mode != want {
				t.Errorf("after a pause by %q, the next process is %s, want %s", sender, w.Mode, want)
			}
		})
	}
}

func TestWorkerCannotEndDrain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := b.node.Client(t).Register(t, workerRequest("w", "w:w"))
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(b.cluster.Tenant), WorkerId: string(id), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
		}}})
		wantError(t, b.do(http.MethodPatch, "/api/v1/workers/"+string(id), `{"isPaused":false}`), conflict("isPaused"))
	})
}

func TestInvalidRequestBodies(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		id := string(b.node.Client(t).Register(t, workerRequest("w", "w:w")))
		patch, cancel := "PATCH /api/v1/workers/"+id, "POST /api/v1/stable/tenants/"+string(b.cluster.Tenant)+"/tasks/cancel"
		stranger := uuid.NewString()
		for _, c := range []struct {
			name, call, body string
			want             apiError
		}{
			{"no body", patch, "", invalidValue("body", "")},
			{"no JSON", patch, `{"isPaused":tru}`, invalidValue("body", `{"isPaused":tru}`)},
			{"cut", patch, `{"isPaused":`, invalidValue("body", `{"isPaused":`)},
			{"two objects", patch, `{"isPaused":true}{}`, invalidValue("body", `{"isPaused":true}{}`)},
			{"another type", patch, `{"isPaused":"yes"}`, invalidValue("isPaused", "string")},
			{"an array", patch, `[]`, invalidValue("body", "array")},
			{"nothing said", patch, `{}`, invalidValue("isPaused", "")},
			{"null", patch, `null`, invalidValue("isPaused", "")},
			{"an unknown worker", "PATCH /api/v1/workers/" + stranger, `{"isPaused":true}`, notFound("worker").because(cause.WorkerUnknown).naming(stranger)},
			{"no worker id", "PATCH /api/v1/workers/x", `{"isPaused":true}`, invalidValue("worker", "x")},
			{"too large", patch, `{"isPaused":true,"x":"` + strings.Repeat("x", 1<<20) + `"}`, withStatus(http.StatusRequestEntityTooLarge).naming("1048576")},
			{"no ids", cancel, `{"externalIds":[]}`, invalidValue("externalIds", "")},
			{"a wrong id", cancel, `{"externalIds":["` + stranger + `","x"]}`, invalidValue("externalIds[1]", "x")},
			{"a number for an id", cancel, `{"externalIds":[7]}`, invalidValue("externalIds", "number")},
			{"an unknown run to cancel", cancel, `{"externalIds":["` + stranger + `"]}`, notFound("external_ids[0]").because(cause.RunUnknown).naming(stranger)},
			{"an unknown run", "GET /api/v1/stable/workflow-runs/" + stranger + "/status", "", notFound("run").because(cause.RunUnknown)},
			{"no run id", "GET /api/v1/stable/workflow-runs/x/status", "", invalidValue("run", "x")},
		} {
			t.Log(c.name)
			method, path, _ := strings.Cut(c.call, " ")
			wantError(t, b.do(method, path, c.body), c.want)
		}
		for series, want := range map[string]float64{"limpet_oversized_total": 1, `limpet_refusals_total{code="NOT_FOUND"}`: 3} {
			if n := transporttest.MetricValue(t, b.node.Metrics, series); n != want {
				t.Errorf("%s is %v, want %v", series, n, want)
			}
		}
	})
}

func TestRunStatus(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		want := func(run state.RunID, status string) {
			t.Helper()
			var got string
			b.read(http.MethodGet, "/api/v1/stable/workflow-runs/"+strings.ToUpper(string(run))+"/status", "", &got)
			if got != status {
				t.Errorf("the run is %s, want %s", got, status)
			}
		}
		good := client.Trigger(t, runRequest())
		want(good, "QUEUED")
		stream := client.Listen(t, client.Register(t, workerRequest("w", "w:w")))
		order := stream.Next(t)
		stream.Started(t, order)
		want(good, "RUNNING")
		stream.Completed(t, order, `{"ok":true}`)
		want(good, "COMPLETED")
		bad := client.Trigger(t, runRequest())
		stream.Failed(t, stream.Next(t), "broken")
		want(bad, "FAILED")
	})
}

func TestCancelRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, oneTaskWorkflow())
		first, second := client.Trigger(t, runRequest()), client.Trigger(t, runRequest())
		path := "/api/v1/stable/tenants/" + string(b.cluster.Tenant) + "/tasks/cancel"
		body := fmt.Sprintf(`{"externalIds":[%q,%q]}`, first, strings.ToUpper(string(second)))
		var got struct{ IDs []string }
		b.read(http.MethodPost, path, body, &got)
		if len(got.IDs) != 2 {
			t.Errorf("cancelled %v", got.IDs)
		}
		for _, run := range []state.RunID{first, second} {
			if r, _ := b.cluster.View().Run(run); r.Status != state.Cancelled {
				t.Errorf("run %s is %s", run, r.Status)
			}
		}
		var status string
		b.read(http.MethodGet, "/api/v1/stable/workflow-runs/"+string(first)+"/status", "", &status)
		if status != "CANCELLED" {
			t.Errorf("the status is %s, want CANCELLED", status)
		}
		got.IDs = nil
		b.read(http.MethodPost, path, body, &got)
		if got.IDs == nil || len(got.IDs) != 0 {
			t.Errorf("the second cancellation returns %v, want an empty list", got.IDs)
		}
	})
}

func TestUnsupportedFeaturesOfSDKsAreNamed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		wantError(t, b.do(http.MethodGet, b.tenantPath("outbound-webhooks"), ""), withStatus(http.StatusNotFound).naming("outbound webhooks"))

		r, w := httptest.NewRequestWithContext(t.Context(), http.MethodPost, "/EventsService/Push", http.NoBody), httptest.NewRecorder()
		r.Header.Set("Connect-Protocol-Version", "1")
		b.handler.ServeHTTP(w, r)
		var got struct{ Code, Message string }
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || got.Code != "unimplemented" || got.Message == "" {
			t.Errorf("a call with the protocol Connect gets %d %s, want an error of that protocol", w.Code, w.Body)
		}
	})
}
