package rest_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

type sdkWaitItem struct {
	Kind, EventKey, WorkflowName string
	SleepDurationMs              int
	Or                           []sdkWaitItem
}

type sdkStep struct {
	NodeID, BranchID                                int
	Kind                                            string
	WaitData                                        []sdkWaitItem
	IsSatisfied                                     bool
	SatisfiedAt                                     *time.Time
	UserMessage, TaskExternalID, ChildWorkflowRunID string
}

func TestStepsOfDurableTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Wait(t, "payment", transporttest.Sleep(90*time.Second, "a"), transporttest.Event("paid", "a"), transporttest.Event("checked", "b"))
		child := task.Spawn(t, `{}`)
		task.Remember(t, "now", `7`)

		id := string(task.ID)
		want := []sdkStep{
			{NodeID: 1, BranchID: 1, Kind: "WAIT_FOR", UserMessage: "payment", TaskExternalID: id, WaitData: []sdkWaitItem{
				{Or: []sdkWaitItem{{Kind: "SLEEP", SleepDurationMs: 90_000}, {Kind: "USER_EVENT", EventKey: "paid"}}}, {Kind: "USER_EVENT", EventKey: "checked"},
			}},
			{NodeID: 2, BranchID: 1, Kind: "RUN", TaskExternalID: id, ChildWorkflowRunID: string(child), WaitData: []sdkWaitItem{{Kind: "CHILD_WORKFLOW", WorkflowName: "pack"}}},
			{NodeID: 3, BranchID: 1, Kind: "MEMO", TaskExternalID: id, IsSatisfied: true, SatisfiedAt: new(b.cluster.Wall())},
		}
		for path, want := range map[string][]sdkStep{
			b.tenantPath("durable-tasks/" + id):                         want,
			b.tenantPath("durable-tasks/"+id) + "?limit=1&offset=1":     want[1:2],
			"/api/v1/stable/durable-tasks/" + id + "?limit=5&offset=2":  want[2:],
			"/api/v1/stable/durable-tasks/" + id + "?limit=5&offset=10": {},
		} {
			got := []sdkStep{}
			b.read(http.MethodGet, path, "", &got)
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("%s: %s", path, diff)
			}
		}
		wantError(t, b.do(http.MethodGet, b.tenantPath("durable-tasks/"+uuid.NewString()), ""), notFound("task").because(cause.TaskRunUnknown))
	})
}

func TestStepsOfRunInHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		h := newClusterWithRuns(t)
		task := h.cluster.StartDurableTask(t, h.node.Client(t))
		task.Wait(t, "", transporttest.Sleep(0, "a"))
		task.Stream.Completed(t, task.Assignment, `{}`)
		h.archiveRuns()
		if _, ok := h.cluster.View().Run(task.Run); ok {
			t.Fatal("the run of the durable task is still in memory")
		}
		var got []sdkStep
		h.read(http.MethodGet, h.tenantPath("durable-tasks/"+string(task.ID)), "", &got)
		if len(got) != 1 || got[0].Kind != "WAIT_FOR" || !got[0].IsSatisfied {
			t.Errorf("the steps are %+v, want the finished wait", got)
		}
		wantError(t, h.do(http.MethodPost, "/api/v1/stable/tasks/"+string(task.ID)+"/restore", ""), conflict("task").naming("limpet run replay "+string(task.Run)))
	})
}

func TestEvictedTaskOverHTTP(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Wait(t, "", transporttest.Sleep(time.Hour, "a"))
		task.Evict(t)

		type summary struct {
			Status               string
			IsDurable, IsEvicted bool
			RetryCount, Attempt  int
			ParentTaskExternalID string
		}
		var one summary
		b.read(http.MethodGet, "/api/v1/stable/tasks/"+string(task.ID), "", &one)
		if one != (summary{Status: "RUNNING", IsDurable: true, IsEvicted: true, Attempt: 1}) {
			t.Errorf("the evicted task is %+v, want it running, evicted, and at its first attempt", one)
		}
		for filter, want := range map[string]int{"": 1, "ALL": 1, "EVICTED": 1, "ON_WORKER": 0} {
			for _, tasks := range []string{"false", "true"} {
				var list struct{ Rows []summary }
				b.read(http.MethodGet, b.tenantPath("workflow-runs?only_tasks="+tasks+"&running_filter="+filter), "", &list)
				if len(list.Rows) != want {
					t.Errorf("running_filter=%s&only_tasks=%s selects %d rows, want %d", filter, tasks, len(list.Rows), want)
				}
			}
		}
		var counts []struct {
			Status             string
			RunningDetailCount *struct{ Evicted, OnWorker int }
		}
		b.read(http.MethodGet, b.tenantPath("task-metrics"), "", &counts)
		for _, c := range counts {
			if d := c.RunningDetailCount; (d != nil) != (c.Status == "RUNNING") || d != nil && (d.Evicted != 1 || d.OnWorker != 0) {
				t.Errorf("the count for %s has the details %+v, want one evicted task among the running ones", c.Status, d)
			}
		}

		for _, want := range []bool{true, false} {
			var got struct{ Requeued bool }
			if b.read(http.MethodPost, "/api/v1/stable/tasks/"+string(task.ID)+"/restore", "", &got); got.Requeued != want {
				t.Errorf("the answer to a request to restore the task is %v, want %v", got.Requeued, want)
			}
		}
		wantError(t, b.do(http.MethodPost, "/api/v1/stable/tasks/x/restore", ""), invalidValue("task", "x"))
		var events struct{ Rows []struct{ EventType string } }
		b.read(http.MethodGet, "/api/v1/stable/tasks/"+string(task.ID)+"/task-events", "", &events)
		var kinds []string
		for _, e := range events.Rows {
			kinds = append(kinds, e.EventType)
		}
		if got := strings.Join(kinds, " "); got != "QUEUED ASSIGNED STARTED DURABLE_EVICTED DURABLE_RESTORING ASSIGNED" {
			t.Errorf("the events are %s", got)
		}
	})
}

func TestBranchDurableTaskOverHTTP(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Wait(t, "", transporttest.Sleep(0, "a"))
		path := b.tenantPath("durable-tasks/branch")
		body := func(task string, node, branch int) string {
			return fmt.Sprintf(`{"taskExternalId":%q,"nodeId":%d,"branchId":%d}`, task, node, branch)
		}
		var got struct {
			TaskExternalID   string
			NodeID, BranchID int
		}
		b.read(http.MethodPost, path, body(string(task.ID), 1, 1), &got)
		if got.TaskExternalID != string(task.ID) || got.NodeID != 1 || got.BranchID != 2 {
			t.Errorf("the answer is %+v, want step 1 on branch 2", got)
		}
		for body, want := range map[string]apiError{
			body("x", 1, 0): invalidValue("taskExternalId", "x"), body(string(task.ID), 0, 0): invalidValue("nodeId", "0"), body(string(task.ID), 1, -1): invalidValue("branchId", "-1"),
			`{"node":1}`: invalidValue("body", "node"),
		} {
			wantError(t, b.do(http.MethodPost, path, body), want)
		}
		wantError(t, b.do(http.MethodPost, path, body(string(task.ID), 9, 0)), notFound("nodeId").because(cause.StepUnknown))
		wantError(t, b.do(http.MethodPost, path, body(uuid.NewString(), 1, 0)), notFound("taskExternalId").because(cause.TaskRunUnknown))
	})
}

// SDKs don't count an eviction as an attempt. Here, two evictions come before a replay, and one after it.
func TestEvictionsAreNotCountedAsAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		path := "/api/v1/stable/tasks/" + string(task.ID)
		evictAndRestore := func() {
			task.Wait(t, "", transporttest.Event("paid", "a"))
			task.Evict(t)
			b.read(http.MethodPost, path+"/restore", "", new(row))
		}
		evictAndRestore()
		evictAndRestore()
		b.post("tasks/cancel", fmt.Sprintf(`{"externalIds":[%q]}`, task.Run), nil)
		b.post("tasks/replay", fmt.Sprintf(`{"externalIds":[%q]}`, task.Run), nil)
		evictAndRestore()

		var events struct{ Rows []row }
		b.get(path+"/task-events", &events)
		if got := transporttest.Column(transporttest.Where("", "eventType", "DURABLE_EVICTED").Select(events.Rows), "attempt"); !slices.Equal(got, []string{"1", "1", "2"}) {
			t.Errorf("the evictions belong to the attempts %q, want 1, 1 and 2", got)
		}
		var first, latest sdkTask
		b.get(path+"?attempt=1", &first)
		if b.get(path, &latest); first.Status != "CANCELLED" || *first.Attempt != 1 || *latest.Attempt != 2 {
			t.Errorf("the first attempt is %s with the number %d, and the latest has the number %d", first.Status, *first.Attempt, *latest.Attempt)
		}
	})
}
