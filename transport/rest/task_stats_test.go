package rest_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// TestTaskStatistics compares the answers of all calls that count tasks. A workflow can run one task run for each user
// at a time, and has three runs. The first has started, the second waits because it is for the same user, and the third
// is for another user and waits for a worker. A run of another workflow waits because that workflow is paused.
func TestTaskStatistics(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client := b.node.Client(t)
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{
			Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "make", Action: "w:make"}, {ReadableId: "ship", Action: "w:ship", Parents: []string{"make"}}},
			ConcurrencyArr: []*compatv1.Concurrency{{Expression: "input.user", MaxRuns: new(int32(1)), LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN)}},
		})
		client.PutWorkflow(t, &compatv1.CreateWorkflowVersionRequest{Name: "still", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "rest", Action: "still:rest"}}})
		busy := workerRequest("one", "w:make")
		busy.SlotConfig = map[string]int32{"default": 1}
		stream := client.Listen(t, client.Register(t, busy))
		b.do(http.MethodPatch, "/api/v1/workflows/"+b.workflowID("still"), `{"isPaused":true}`)
		for _, run := range []struct{ workflow, input string }{{"w", `{"user":"ada"}`}, {"w", `{"user":"ada"}`}, {"w", `{"user":"bob"}`}, {"still", `{}`}} {
			client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: run.workflow, Input: run.input})
		}
		stream.Next(t)

		tenant, w, still := "/api/v1/tenants/"+string(b.cluster.Tenant), b.workflowID("w"), b.workflowID("still")
		for path, want := range map[string]string{
			tenant + "/task-stats?taskNames=make,,none&taskNames=other": `{
			"make":{"queued":{"total":2,"queues":{"w:make":2},"concurrency":[{"expression":"input.user","type":"GROUP_ROUND_ROBIN","keys":{"ada":1}}],"oldest":"T","oldestExcludingRetries":"T"},
				"running":{"total":1,"concurrency":[{"expression":"input.user","type":"GROUP_ROUND_ROBIN","keys":{"ada":1}}],"oldest":"T","oldestExcludingRetries":"T"}},
			"none":{"queued":{"total":0},"running":{"total":0}},"other":{"queued":{"total":0},"running":{"total":0}},
			"rest":{"queued":{"total":1,"queues":{"still:rest":1},"oldest":"T","oldestExcludingRetries":"T"}}}`,
			tenant + "/queue-metrics": `{"total":{"numQueued":3,"numRunning":1,"numPending":3},
			"workflow":{"` + w + `":{"numQueued":2,"numRunning":1,"numPending":3},"` + still + `":{"numQueued":1,"numRunning":0,"numPending":0}},
			"queues":{"w:make":2,"still:rest":1}}`,
			tenant + "/queue-metrics?workflows=" + still: `{"total":{"numQueued":1,"numRunning":0,"numPending":0},
			"workflow":{"` + still + `":{"numQueued":1,"numRunning":0,"numPending":0}},"queues":{"still:rest":1}}`,
			tenant + "/step-run-queue-metrics":                  `{"queues":{"w:make":2,"still:rest":1}}`,
			"/api/v1/workflows/" + w + "/metrics":               `{"groupKeyRunsCount":0,"groupKeyCount":2}`,
			"/api/v1/workflows/" + w + "/metrics?groupKey=ada":  `{"groupKeyRunsCount":2,"groupKeyCount":2}`,
			"/api/v1/workflows/" + still + "/metrics?groupKey=": `{"groupKeyRunsCount":0,"groupKeyCount":0}`,
		} {
			got := regexp.MustCompile(`"20\d\d-[^"]*"`).ReplaceAllString(b.do(http.MethodGet, path, "").Body.String(), `"T"`)
			if sortJSONMembers(t, got) != sortJSONMembers(t, want) {
				t.Errorf("%s: got\n%s, want\n%s", path, sortJSONMembers(t, got), sortJSONMembers(t, want))
			}
		}

		page := b.do(http.MethodGet, tenant+"/prometheus-metrics", "")
		if kind := page.Header().Get("Content-Type"); !strings.HasPrefix(kind, "text/plain") {
			t.Errorf("the metrics have the content type %s, want text/plain", kind)
		}
		for _, line := range []string{
			"limpet_live_runs 4", `limpet_workers{lease="live"} 1`, `limpet_slots_used{type="default"} 1`,
			`limpet_queue_depth{reason="WORKFLOW_PAUSED",workflow="still"} 1`, `limpet_queue_depth{reason="CONCURRENCY_LIMIT",workflow="w"} 1`,
		} {
			if !strings.Contains(page.Body.String(), line+"\n") {
				t.Errorf("the metrics have no line %s:\n%s", line, page.Body)
			}
		}
	})
}

// sortJSONMembers sorts the members of a JSON text.
func sortJSONMembers(t *testing.T, text string) string {
	t.Helper()
	var v any
	if err := json.Unmarshal([]byte(text), &v); err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	out, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(out)
}

func TestTaskStatisticsKeepTheMostFrequentKeysOfEachLimit(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		client, flow := b.node.Client(t), oneTaskWorkflow()
		for _, key := range []string{"input.user", "input.team"} {
			flow.ConcurrencyArr = append(flow.ConcurrencyArr, &compatv1.Concurrency{Expression: key, MaxRuns: new(int32(5)), LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN)})
		}
		client.PutWorkflow(t, flow)
		worker := workerRequest("one", "w:w")
		worker.SlotConfig = map[string]int32{"default": 200}
		client.Listen(t, client.Register(t, worker))
		for i := range 103 { // the last key has two runs
			client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: fmt.Sprintf(`{"user":"k%03d","team":"k%03[1]d"}`, min(i, 101))})
		}

		var got map[string]struct {
			Running struct {
				Total       int
				Concurrency []struct{ Keys map[string]int }
			}
		}
		b.get("/api/v1/tenants/"+string(b.cluster.Tenant)+"/task-stats", &got)
		running := got["w"].Running
		if running.Total != 103 || len(running.Concurrency) != 2 {
			t.Fatalf("got %d running task runs and %d limits, want 103 and 2", running.Total, len(running.Concurrency))
		}
		for i, limit := range running.Concurrency {
			if len(limit.Keys) != 100 || limit.Keys["k101"] != 2 {
				t.Errorf("limit %d: got the keys %v, want 100 keys, including k101 with two runs", i, limit.Keys)
			}
		}
	})
}
