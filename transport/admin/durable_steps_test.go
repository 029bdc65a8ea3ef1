package admin_test

import (
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestStepsOfRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		began := b.cluster.Wall()
		task.Wait(t, "payment", transporttest.Event("paid", "a"), transporttest.Sleep(time.Minute, "a"), transporttest.Event("checked", "b"))
		child := string(task.Spawn(t, `{}`))
		task.Remember(t, "plan", `"ship"`)
		task.Wait(t, "", transporttest.Sleep(0, "a"))

		want := []*limpetv1.StepInfo{
			{Number: 1, Kind: "WAIT", Status: "OPEN", Text: `(event "paid" or sleep 1m) and event "checked"`, Label: "payment", Event: "paid"},
			{Number: 2, Kind: "RUN", Status: "OPEN", Text: `run of "pack"`, ChildRun: child},
			{Number: 3, Kind: "MEMO", Status: "DONE", Text: "remembered value", Result: `"ship"`, EndedMs: began.UnixMilli()},
			{Number: 4, Kind: "WAIT", Status: "DONE", Text: "sleep 0s", Result: `{"sleep":{"sleep_duration":"0s"}}`, EndedMs: began.UnixMilli()},
		}
		for _, x := range want {
			x.TaskRun, x.Task, x.Branch, x.StartedMs = string(task.ID), "order", 1, began.UnixMilli()
		}
		run := string(task.Run)
		for _, c := range []struct {
			r    *limpetv1.ListStepsRequest
			want *limpetv1.ListStepsResponse
		}{
			{&limpetv1.ListStepsRequest{Id: run}, &limpetv1.ListStepsResponse{Steps: want}},
			{&limpetv1.ListStepsRequest{Id: run, Task: "Order", Limit: 3}, &limpetv1.ListStepsResponse{Steps: want[:3], Next: "0.1.4"}},
			{&limpetv1.ListStepsRequest{Id: run, Task: string(task.ID), Cursor: "0.1.4"}, &limpetv1.ListStepsResponse{Steps: want[3:]}},
		} {
			got, err := b.admin.ListSteps(b.ctx, c.r)
			if err != nil {
				t.Fatal(err)
			}
			if first := got.GetSteps()[0]; first.GetNumber() == 1 {
				if at := time.UnixMilli(first.GetSleepsUntilMs()); at.Sub(began).Round(time.Second) != time.Minute {
					t.Errorf("the sleep ends at %s, want one minute after %s", at, began)
				}
				first.SleepsUntilMs = 0
			}
			wantMessage(t, "the answer", got, c.want)
		}
		_, err := b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: run, Task: "pay"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "task", "pay", "order"))
		_, err = b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: run, Cursor: "4"})
		transporttest.WantError(t, err, refusal(codes.InvalidArgument, "cursor", "4", "next"))
	})
}

func TestReplayFromStepReplacesLaterSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		for range 2 {
			task.Wait(t, "", transporttest.Sleep(0, "a"))
		}
		run := string(task.Run)
		got, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: run, FromStep: 2})
		if err != nil || len(got.GetTaskRuns()) != 1 || got.GetTaskRuns()[0] != string(task.ID) {
			t.Errorf("the answer is %v, %v, want the durable task", got, err)
		}
		steps, err := b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: run})
		if err != nil || len(steps.GetSteps()) != 2 || steps.GetSteps()[0].GetReplaced() || !steps.GetSteps()[1].GetReplaced() {
			t.Errorf("the steps are %v, %v, want the second one to be replaced", steps, err)
		}
		for field, r := range map[string]*limpetv1.ReplayRunRequest{
			"from_step": {Id: run, FromStep: -1}, "task": {Id: run, Task: "order"},
		} {
			_, err := b.admin.ReplayRun(b.ctx, r)
			transporttest.WantError(t, err, refusal(codes.InvalidArgument, field, ""))
		}
		_, err = b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: run, FromStep: 9})
		transporttest.WantError(t, err, refusalFor(codes.NotFound, "from_step", cause.StepUnknown))
	})
}

func TestRestoreRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Wait(t, "", transporttest.Event("paid", "a"))
		task.Evict(t)
		run, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: string(task.Run)})
		if one := run.GetTasks()[0]; err != nil || run.GetRun().GetWaitsDetail() != "event paid" || one.GetSteps() != 1 || one.GetEvictions() != 1 || one.GetWhyCode() != "CONDITIONS_PENDING" {
			t.Errorf("the run is %v, %v, want an evicted task that waits for the event paid", run, err)
		}
		for _, want := range []int{1, 0} {
			got, err := b.admin.RestoreRun(b.ctx, &limpetv1.RestoreRunRequest{Id: string(task.Run)})
			if err != nil || len(got.GetTaskRuns()) != want {
				t.Errorf("the answer is %v, %v, want %d restored task runs", got, err, want)
			}
		}
		_, err = b.admin.RestoreRun(b.ctx, &limpetv1.RestoreRunRequest{Id: string(task.Run), Task: "pay"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "task", "pay"))
	})
}

// startDurableTasks starts a run with three durable tasks. Each of them has stored a value and waits for an event.
func (b *testCluster) startDurableTasks(t *testing.T) (run string, tasks []transporttest.DurableTask) {
	t.Helper()
	client := b.node.Client(t)
	like := b.cluster.StartDurableTask(t, client)
	workflow := &compatv1.CreateWorkflowVersionRequest{Name: "three"}
	for _, name := range []string{"a", "b", "c"} {
		workflow.Tasks = append(workflow.Tasks, &compatv1.CreateTaskOpts{ReadableId: name, Action: "three:" + name, IsDurable: true, SlotRequests: map[string]int32{"durable": 1}})
	}
	client.PutWorkflow(t, workflow)
	client.Listen(t, client.Register(t, &compat.WorkerRegisterRequest{Actions: []string{"three:a", "three:b", "three:c"}, SlotConfig: map[string]int32{"durable": 3}}))
	runID := client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "three"})
	started, _ := b.cluster.View().Run(runID)
	for _, id := range started.Tasks {
		task := *like
		task.ID, task.Run = id, started.ID
		task.Remember(t, "plan", `"ship"`)
		task.Wait(t, "", transporttest.Event("paid", "a"))
		tasks = append(tasks, task)
	}
	return string(started.ID), tasks
}

func TestPagesOfStepsContinueInTheNextTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		run, _ := b.startDurableTasks(t)
		for task, whole := range map[string][]string{"": {"a1", "a2", "b1", "b2", "c1", "c2"}, "b": {"b1", "b2"}} {
			for size := range len(whole) + 1 {
				wantPages(t, whole, size+1, func(limit int32, cursor string) (page, error) {
					got, err := b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: run, Task: task, Limit: limit, Cursor: cursor})
					return pageOf(got.GetSteps(), func(x *limpetv1.StepInfo) string { return fmt.Sprint(x.GetTask(), x.GetNumber()) }, got.GetNext() != "", got.GetNext()), err
				})
			}
		}
	})
}

func TestRestoreRunRestoresEachEvictedTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		run, tasks := b.startDurableTasks(t)
		for round := range 2 {
			var want []string
			for _, task := range tasks[1:] { // the first task stays on its worker
				if round > 0 { // the new attempt repeats its steps
					task.Remember(t, "plan", `"ship"`)
					task.Wait(t, "", transporttest.Event("paid", "a"))
				}
				task.Evict(t)
				want = append(want, string(task.ID))
			}
			got, err := b.admin.RestoreRun(b.withRequestID("RestoreRun", fmt.Sprint(round)), &limpetv1.RestoreRunRequest{Id: run})
			if err != nil || !slices.Equal(got.GetTaskRuns(), want) {
				t.Fatalf("round %d: got %v, %v; want %q", round, got, err, want)
			}
			for _, task := range tasks {
				if x, _ := b.cluster.View().TaskRun(task.ID); !x.Status.Held() {
					t.Errorf("round %d: task run %d is %s, want it on the worker", round, x.Index, x.Status)
				}
			}
		}
	})
}

func TestReplayFromStepSelectsOneOfSeveralTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		run, tasks := b.startDurableTasks(t)
		_, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: run, FromStep: 1})
		transporttest.WantError(t, err, transporttest.Invalid("task", "a, b, c"))

		for _, step := range []int64{2, 1} {
			got, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: run, Task: "b", FromStep: step})
			if err != nil || !slices.Equal(got.GetTaskRuns(), []string{string(tasks[1].ID)}) {
				t.Fatalf("from step %d: got %v, %v; want the second task", step, got, err)
			}
			steps, err := b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: run})
			if err != nil || len(steps.GetSteps()) != 6 {
				t.Fatal(steps, err)
			}
			for _, x := range steps.GetSteps() {
				if x.GetReplaced() != (x.GetTask() == "b" && x.GetNumber() >= step) {
					t.Errorf("after the replay from step %d: got %v", step, x)
				}
			}
		}
	})
}

func TestStepShowsWhichConditionsRemain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Wait(t, "", transporttest.Event("paid", "a"), transporttest.Sleep(time.Hour, "a"), transporttest.Event("checked", "b"))
		for _, c := range []struct{ pushed, status, awaited, result string }{
			{"paid", "OPEN", "checked", ""},
			{"checked", "DONE", "", `{"checked":{"order":1},"paid":{"order":1}}`},
		} {
			b.pushEvent(t, c.pushed)
			got, err := b.admin.ListSteps(b.ctx, &limpetv1.ListStepsRequest{Id: string(task.Run)})
			if err != nil {
				t.Fatal(err)
			}
			if x := got.GetSteps()[0]; x.GetStatus() != c.status || x.GetEvent() != c.awaited || x.GetResult() != c.result {
				t.Errorf("got the step %v, want %+v", x, c)
			}
		}
	})
}

func TestReplayWarnsOfFailureThatStays(t *testing.T) {
	for laterSteps := range 2 {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestCluster(t)
			task := b.cluster.StartDurableTask(t, b.node.Client(t))
			child := task.Spawn(t, "{}")
			b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: string(b.cluster.Tenant), Ids: []string{string(child)}}}})
			for range laterSteps {
				task.Remember(t, "k", "1")
			}
			task.Stream.Failed(t, task.Assignment, "the child has failed")
			header := http.Header{}
			if _, err := b.admin.ReplayRun(request.WithHTTPWarnings(b.ctx, header), &limpetv1.ReplayRunRequest{Id: string(task.Run)}); err != nil {
				t.Fatal(err)
			}
			if got := header.Values(limpetv1.HeaderWarning); len(got) != laterSteps || len(got) > 0 && !strings.HasSuffix(got[0], "--from-step 1") {
				t.Errorf("with %d steps after the failure, the warnings are %q", laterSteps, got)
			}
		})
	}
}
