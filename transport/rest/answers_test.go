package rest_test

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

var rewriteAnswers = flag.Bool("rewrite", false, "write the answers to testdata/answers.txt; commit only changes that you can explain")

// runDependentPattern matches IDs and other values that differ between test runs: positions in the log, and times of the
// machine's clock.
var runDependentPattern = regexp.MustCompile(`[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}|"(taskId|liveBytes)": [0-9]+|"id": [0-9]+,\s+"timestamp"|"hatchet__cron_scheduled_at": "[^"]+"`)

// answerLog records calls and their answers. It replaces each ID with a name.
type answerLog struct {
	*clusterWithRuns
	namesByID map[string]string
	text      strings.Builder
}

// name returns the name of an ID. An ID without a name is numbered in the order of first use.
func (a *answerLog) name(id string) string {
	if a.namesByID[id] == "" {
		a.namesByID[id] = fmt.Sprintf("id-%d", len(a.namesByID))
	}
	return a.namesByID[id]
}

// callAndRecord makes a call and records its answer. It returns the ID of the object in the answer.
func (a *answerLog) callAndRecord(method, path, body string) string {
	a.tb.Helper()
	w := a.do(method, path, body)
	var text bytes.Buffer
	if err := json.Indent(&text, w.Body.Bytes(), "", " "); w.Body.Len() > 0 && err != nil {
		a.tb.Fatalf("%s %s: got %s: %v", method, path, w.Body, err)
	}
	all := strings.TrimSpace(fmt.Sprintf("## %s %s %s", method, path, body)) + fmt.Sprintf("\n%d %s\n", w.Code, strings.TrimSpace(text.String()))
	a.text.WriteString(runDependentPattern.ReplaceAllStringFunc(all, a.name))
	var about struct{ Metadata struct{ ID string } }
	_ = json.Unmarshal(w.Body.Bytes(), &about) // a list has no ID
	return about.Metadata.ID
}

// startRetriedRun starts a run whose task fails once and then completes. The task logs a line in each attempt.
func (a *answerLog) startRetriedRun(client *transporttest.Client) state.RunID {
	a.tb.Helper()
	flow := oneTaskWorkflow()
	flow.Name, flow.Tasks[0].ReadableId, flow.Tasks[0].Action, flow.Tasks[0].Retries = "again", "twice", "again:twice", 1
	flow.EventTriggers, flow.DefaultPriority = []string{"paid"}, new(int32(2))
	flow.CronTriggers, flow.CronInput = []string{"0 1 * * *"}, new(`{"declared":1}`)
	client.PutWorkflow(a.tb, flow)
	stream := client.Listen(a.tb, client.Register(a.tb, workerRequest("second", "again:twice")))
	run := client.Trigger(a.tb, &compatv1.TriggerWorkflowRequest{Name: "again", Input: `{"a":1}`, AdditionalMetadata: new(`{"b":"c"}`)})
	for i := range 2 {
		order := stream.Next(a.tb)
		a.cluster.Advance(time.Second)
		stream.Started(a.tb, order)
		if _, err := client.Events.PutLog(transporttest.Context(a.tb), &compat.PutLogRequest{
			TaskRunExternalId: order.GetTaskRunExternalId(), CreatedAt: timestamppb.New(a.cluster.Wall()), Message: fmt.Sprint("line ", i), Level: new("warning"), Metadata: `{"k":1}`,
		}); err != nil {
			a.tb.Fatal(err)
		}
		a.cluster.Advance(10 * time.Second)
		if i == 0 {
			stream.Failed(a.tb, order, "no paper")
		} else {
			stream.Completed(a.tb, order, `{"sum":3}`)
		}
	}
	return run
}

// Clients read many fields, and the tests of single calls check only a few of them. So this test compares whole
// answers.
func TestEachAnswerHasAllItsFields(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		client := h.node.Client(t)
		a := &answerLog{clusterWithRuns: h, namesByID: map[string]string{
			string(h.cluster.Tenant): "TENANT", string(h.worker): "WORKER", string(h.completedRun): "GOOD", string(h.completedOrder): "WHOLE", string(h.failedOrder): "BROKEN", string(h.childRun): "CHILD",
		}}
		again := a.startRetriedRun(client)
		a.namesByID[string(again)] = "AGAIN"
		tenant, stable := "/api/v1/tenants/"+string(h.cluster.Tenant), "/api/v1/stable/"
		a.callAndRecord(http.MethodGet, tenant, "")
		a.callAndRecord(http.MethodGet, "/api/v1/workers/"+string(h.worker), "")
		a.callAndRecord(http.MethodGet, tenant+"/workflows?name=order", "")
		a.callAndRecord(http.MethodGet, "/api/v1/workflows/"+h.workflowID("order")+"/versions", "")
		a.callAndRecord(http.MethodGet, h.tenantPath("workflow-runs?limit=2&offset=1"), "")
		a.callAndRecord(http.MethodGet, stable+"workflow-runs/"+string(again), "")
		a.callAndRecord(http.MethodGet, stable+"workflow-runs/"+string(h.childRun), "")
		a.callAndRecord(http.MethodGet, tenant+"/workflow-runs/"+string(again)+"/shape", "")
		a.callAndRecord(http.MethodGet, tenant+"/workflow-runs/"+string(h.failedOrder)+"/shape", "")
		a.callAndRecord(http.MethodGet, stable+"tasks/"+string(again)+"?attempt=1", "")
		a.callAndRecord(http.MethodGet, stable+"tasks/"+string(again)+"/logs", "")

		cron := a.callAndRecord(http.MethodPost, tenant+"/workflows/again/crons", `{"cronName":"daily","cronExpression":"0 12 * * *","input":{"c":1},"additionalMetadata":{"d":"e"},"priority":3}`)
		for _, x := range h.cluster.View().Schedules(h.cluster.Tenant) { // the test fires the schedules, as the leader would
			h.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_FireSchedule{FireSchedule: &limpetv1.FireSchedule{
				ScheduleId: string(x.ID), Due: x.Due, Next: h.cluster.Wall().Add(time.Hour).UnixNano(), Missed: 2,
			}}})
			if x.Declared {
				a.callAndRecord(http.MethodPost, tenant+"/workflows/crons/"+string(x.ID), "")
			}
		}
		a.callAndRecord(http.MethodGet, h.tenantPath("workflow-runs?limit=1"), "")
		a.callAndRecord(http.MethodGet, tenant+"/workflows/crons", "")
		a.callAndRecord(http.MethodPost, tenant+"/workflows/crons/"+cron, "")
		once := a.callAndRecord(http.MethodPost, tenant+"/workflows/again/scheduled", fmt.Sprintf(`{"triggerAt":%q,"input":{"c":2}}`, h.timeAfter(60)))
		other := a.callAndRecord(http.MethodPost, tenant+"/workflows/again/scheduled", fmt.Sprintf(`{"triggerAt":%q}`, h.timeAfter(61)))
		a.callAndRecord(http.MethodPost, tenant+"/workflows/scheduled/"+once, "")
		a.callAndRecord(http.MethodPost, tenant+"/workflows/scheduled/"+once, "")
		a.callAndRecord(http.MethodGet, tenant+"/workflows/scheduled/"+once, "")
		a.callAndRecord(http.MethodPost, tenant+"/workflows/scheduled/bulk-update", fmt.Sprintf(`{"updates":[{"id":%q,"triggerAt":%q},{"id":%q,"triggerAt":"soon"}]}`, other, h.timeAfter(90), other))
		a.callAndRecord(http.MethodGet, tenant+"/workflows/scheduled/"+other, "")
		a.callAndRecord(http.MethodPost, tenant+"/workflows/scheduled/bulk-delete", fmt.Sprintf(`{"scheduledWorkflowRunIds":[%q,%q]}`, other, other))

		filter := a.callAndRecord(http.MethodPost, h.tenantPath("filters"), fmt.Sprintf(`{"workflowId":%q,"scope":"eu","expression":"input.n == 1","payload":{"f":1}}`, h.workflowID("again")))
		h.cluster.Advance(time.Second)
		a.callAndRecord(http.MethodPatch, h.tenantPath("filters/"+filter), `{"expression":"input.n > 0"}`)
		event, err := client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{
			Key: "paid", Payload: `{"n":1}`, Scope: new("eu"), AdditionalMetadata: new(`{"g":"h"}`), EventTimestamp: timestamppb.New(h.cluster.Wall()),
		})
		if err != nil {
			t.Fatal(err)
		}
		a.callAndRecord(http.MethodGet, h.tenantPath("events/"+event.GetEventId()), "")
		a.callAndRecord(http.MethodGet, "/api/v1/events/"+event.GetEventId(), "")
		a.callAndRecord(http.MethodPost, h.tenantPath("webhooks"), `{"name":"hook","sourceName":"GITHUB","eventKeyExpression":"'k'","scopeExpression":"'s'","staticPayload":{"i":1},"authType":"API_KEY","auth":{"headerName":"x-key","apiKey":"0123456789abcdef"}}`)
		a.callAndRecord(http.MethodGet, h.tenantPath("webhooks"), "")

		h.token = h.node.Token(t, auth.RoleAdmin)
		a.callAndRecord(http.MethodGet, "/api/v1/cluster/tenants", "")
		a.callAndRecord(http.MethodPost, "/api/v1/workers/"+string(h.worker)+"/drain", `{"reason":"kernel","deadline":"90s"}`)
		a.callAndRecord(http.MethodGet, tenant+"/audit?limit=2", "")

		const file = "testdata/answers.txt"
		if *rewriteAnswers {
			if err := os.WriteFile(file, []byte(a.text.String()), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		want, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		if diff := cmp.Diff(strings.Split(string(want), "\n"), strings.Split(a.text.String(), "\n")); diff != "" {
			t.Errorf("the answers differ from %s; update the file with `go test ./transport/rest -run EachAnswer -rewrite`, and review the difference: %s", file, diff)
		}
	})
}
