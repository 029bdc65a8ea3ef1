package rest_test

import (
	"encoding/json"
	"net/http"
	"slices"
	"strings"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
)

func newClusterWithHardWorkflow(t *testing.T) *testCluster {
	t.Helper()
	b := newTestCluster(t)
	flow := oneTaskWorkflow()
	flow.Sticky = new(compatv1.StickyStrategy_HARD)
	b.node.Client(t).PutWorkflow(t, flow)
	return b
}

func TestTriggerPinsRunToDesiredWorker(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClusterWithHardWorkflow(t)
		action := oneTaskWorkflow().GetTasks()[0].GetAction()
		for _, name := range []string{"one", "two"} {
			worker := b.node.Client(t).Register(t, workerRequest(name, action))
			var got sdkRun
			b.post("workflow-runs/trigger", `{"workflowName":"w","desiredWorkerId":"`+string(worker)+`"}`, &got)
			if pin, ok := b.cluster.View().Pin(state.RunID(got.Run.Metadata.ID)); !ok || pin.Worker != worker {
				t.Errorf("got the pin %+v, want worker %s", pin, worker)
			}
		}
		for _, id := range []string{"gpu-1", "00000000-0000-7000-8000-000000000001"} {
			wantError(t, b.do(http.MethodPost, b.tenantPath("workflow-runs/trigger"), `{"workflowName":"w","desiredWorkerId":"`+id+`"}`), invalid("desiredWorkerId"))
		}
	})
}

func TestPartsOfRequestsWithoutEffectCauseWarnings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClusterWithHardWorkflow(t)
		trigger, runs, tenant := b.tenantPath("workflow-runs/trigger"), b.tenantPath("workflow-runs"), "/api/v1/tenants/"+string(b.cluster.Tenant)
		const noWorkflow = "00000000-0000-4000-8000-000000000bad"
		for _, c := range []struct {
			path, body string
			want       []string
		}{
			{trigger, `{"workflowName":"w","return_only_id":true,"PRIORITY":2}`, nil},
			{trigger, `{"workflowName":"w","desired_worker_id":"x","sticky":true}`, []string{"desiredWorkerId", `"sticky"`}},
			{trigger, `{"workflowName":"w","additionalMetadata":{"limpet_onlost":"fail"}}`, []string{"limpet.on_lost"}},
			{trigger + "?priority=3", `{"workflowName":"w"}`, []string{`"priority"`}},
			{tenant + "/events/bulk", `{"events":[{"key":"e","payload":{}}]}`, []string{`"payload"`}},
			{tenant + "/workflows/w/crons", `{"cronName":"a","cronExpression":"0 0 1 1 *","additionalMetadata":{"limpet.missed":"skip"}}`, nil},
			{tenant + "/workflows/w/crons", `{"cronName":"b","cronExpression":"0 0 1 1 *","triggerAt":"2100-01-01T00:00:00Z"}`, []string{"triggerAt"}},
			{tenant + "/workflows/w/scheduled", `{"triggerAt":"2100-01-01T00:00:00Z","cronExpression":"0 0 1 1 *"}`, []string{"cronExpression"}},
			{runs + "?statuses=FAILED&statuses=QUEUED&limit=5&include_num_pages=false", "", nil},
			{runs + "?status=FAILED", "", []string{"statuses"}},
			{runs + "?limit=1&limit=2", "", []string{`"limit"`}},
			{runs + "?workflow_ids=" + noWorkflow, "", []string{noWorkflow}},
			{b.tenantPath("filters") + "?workflowIds=" + noWorkflow, "", []string{noWorkflow}},
			{b.tenantPath("events") + "?workflowIds=" + noWorkflow, "", []string{noWorkflow}},
			{b.tenantPath("tasks/cancel"), `{"filter":{"workflowIds":["` + noWorkflow + `"]}}`, []string{noWorkflow}},
			{b.tenantPath("tasks/replay"), `{"filter":{"workflowIds":["` + noWorkflow + `"]}}`, []string{noWorkflow}},
			{tenant + "/workflows/scheduled?workflowId=" + noWorkflow, "", []string{noWorkflow}},
			{tenant + "/workflows/scheduled/bulk-delete", `{"filter":{"workflowId":"` + noWorkflow + `"}}`, []string{noWorkflow}},
			{tenant + "/workflows/crons?workflowName=typo", "", []string{`"typo"`}},
			{tenant + "/workflows/crons?workflowName=w", "", nil},
			{tenant + "/worker?tags=a:b", "", []string{`"tags"`}},
			{tenant + "/worker?statuses=idle", "", []string{`"idle"`}},
		} {
			w := b.do(map[bool]string{true: http.MethodGet, false: http.MethodPost}[c.body == ""], c.path, c.body)
			var answer struct{ Warnings []string }
			if err := json.Unmarshal(w.Body.Bytes(), &answer); err != nil || w.Code != http.StatusOK {
				t.Fatalf("%s %s: got %d %s", c.path, c.body, w.Code, w.Body)
			}
			if got := w.Header().Values(limpetv1.HeaderWarning); !slices.EqualFunc(got, c.want, strings.Contains) || !slices.Equal(got, answer.Warnings) {
				t.Errorf("%s %s: got the warnings %q in the header and %q in the body, want %q", c.path, c.body, got, answer.Warnings, c.want)
			}
		}
	})
}

func TestRunOfScheduleStartedNowHasItsPolicy(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClusterWithHardWorkflow(t)
		flows := "/api/v1/tenants/" + string(b.cluster.Tenant) + "/workflows/"
		for kind, when := range map[string]string{"crons": `"cronName":"a","cronExpression":"0 0 1 1 *"`, "scheduled": `"triggerAt":"2100-01-01T00:00:00Z"`} {
			var made struct{ Metadata struct{ ID string } }
			b.read(http.MethodPost, flows+"w/"+kind, `{`+when+`,"additionalMetadata":{"limpet.on_lost":"fail"}}`, &made)
			var started struct{ ExternalID string }
			b.read(http.MethodPost, flows+kind+"/"+made.Metadata.ID, "", &started)
			if run, ok := b.cluster.View().Run(state.RunID(started.ExternalID)); !ok || run.OnLost != definition.OnLostFail {
				t.Errorf("%s: got the run %+v, want the policy fail", kind, run)
			}
		}
	})
}

func TestAuditLogSkipsOffset(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newClusterWithHardWorkflow(t)
		b.token = b.node.Token(t, auth.RoleAdmin)
		for _, policy := range []string{"fail", "repin", "wait"} {
			b.do(http.MethodPatch, "/api/v1/workflows/"+b.workflowID("w"), `{"onLost":"`+policy+`"}`)
		}
		var got struct{ Rows []struct{ To string } }
		b.read(http.MethodGet, "/api/v1/tenants/"+string(b.cluster.Tenant)+"/audit?limit=1&offset=1", "", &got)
		if len(got.Rows) != 1 || got.Rows[0].To != "repin" {
			t.Errorf("got %+v, want the second newest entry", got.Rows)
		}
	})
}
