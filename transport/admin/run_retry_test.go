package admin_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/admin"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// billing is a cluster with the HARD workflow billing, whose task index follows charge, and one worker.
type billing struct {
	*testCluster

	t      *testing.T
	client *transporttest.Client
	worker state.WorkerID
	stream *transporttest.Stream
}

func newBilling(t *testing.T, b *testCluster) *billing {
	t.Helper()
	x := &billing{testCluster: b, t: t, client: b.node.Client(t)}
	x.deploy("1h")
	x.worker = b.registerWorker(t, "gpu-1")
	x.stream = x.client.Listen(t, x.worker)
	return x
}

func (b *billing) deploy(timeout string) {
	b.client.PutWorkflow(b.t, &compatv1.CreateWorkflowVersionRequest{Name: "billing", Sticky: compatv1.StickyStrategy_HARD.Enum(), Tasks: []*compatv1.CreateTaskOpts{
		{ReadableId: "charge", Action: "w:w"}, {ReadableId: "index", Action: "w:w", Parents: []string{"charge"}, Timeout: timeout, ScheduleTimeout: new("100h")},
	}})
}

// fail starts a run for each error, with which its task index fails a second later.
func (b *billing) fail(errs ...string) (runs []string) {
	for _, text := range errs {
		runs = append(runs, string(b.client.Trigger(b.t, &compatv1.TriggerWorkflowRequest{Name: "billing"})))
		b.stream.Completed(b.t, b.stream.Next(b.t), `{"paid":true}`)
		b.cluster.Advance(time.Second)
		b.stream.Failed(b.t, b.stream.Next(b.t), text)
	}
	return runs
}

// archive lets time pass until all finished runs are in the history.
func (b *testCluster) archive() { b.cluster.Advance(11 * time.Minute) }

// retryAll follows the cursors of a request, and returns the answers.
func (b *testCluster) retryAll(t *testing.T, r *limpetv1.RetryRunsRequest) (answers []*limpetv1.RetryRunsResponse, runs []string) {
	t.Helper()
	for r = proto.CloneOf(r); len(answers) == 0 || r.GetCursor() != ""; {
		res, err := b.admin.RetryRuns(b.ctx, r)
		if err != nil || len(answers) > 20 {
			t.Fatalf("call %d: %v", len(answers), err)
		}
		answers, runs, r.Cursor = append(answers, res), append(runs, res.GetRuns()...), res.GetNext()
	}
	return answers, runs
}

func (b *testCluster) countRuns(t *testing.T, status string) int64 {
	t.Helper()
	res, err := b.admin.CountRuns(b.ctx, &limpetv1.ListRunsRequest{Status: status})
	stats, statsErr := b.admin.GetRunStats(b.ctx, &limpetv1.GetRunStatsRequest{Span: "day"})
	if err != nil || statsErr != nil || status == "failed" && int64(stats.GetTotal().GetFailed()) != res.GetCount() {
		t.Fatalf("the count is %v (%v), but the statistics have %v (%v)", res, err, stats.GetTotal(), statsErr)
	}
	return res.GetCount()
}

func TestFailuresAreGrouped(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		first := b.cluster.Wall().Add(time.Second).UnixMilli()
		old := b.fail("no document 17\nTraceback (most recent call last):\n  File \"solr.py\"", `{"message":"the \"index\" is read-only"}`)
		b.archive()
		recent := b.fail("no document 4711")
		got, err := b.admin.ListFailures(b.ctx, &limpetv1.ListRunsRequest{Limit: 1})
		if err != nil || len(got.GetGroups()) != 1 || got.GetTotalRuns() != 3 || got.GetTotalGroups() != 2 {
			t.Fatalf("got %v, %v; want one of two groups", got, err)
		}
		group := got.GetGroups()[0].GetId()
		wantMessage(t, "the group", got.GetGroups()[0], &limpetv1.FailureGroup{
			Id: group, Workflow: "billing", Task: "index", Pattern: "no document *", Count: 2, FirstMs: first, LastMs: b.cluster.Wall().UnixMilli(),
			ExampleRun: recent[0], ExampleError: "no document 4711",
		})
		for _, c := range []struct {
			filter *limpetv1.ListRunsRequest
			want   []string
		}{
			{&limpetv1.ListRunsRequest{Group: strings.ToUpper(group)}, []string{recent[0], old[0]}},
			{&limpetv1.ListRunsRequest{Error: "SOLR.py"}, old[:1]},
			{&limpetv1.ListRunsRequest{Error: `"index" is`}, old[1:]},
			{&limpetv1.ListRunsRequest{UntilMs: first}, []string{old[1], old[0]}},
			{&limpetv1.ListRunsRequest{UntilMs: first, ByEnd: true}, old[:1]},
		} {
			list, err := b.admin.ListRuns(b.ctx, c.filter)
			var ids []string
			for _, r := range list.GetRuns() {
				if ids = append(ids, r.GetId()); r.GetFailedTask() != "index" || r.GetCompleted() != 1 || r.GetError() == "" || strings.ContainsAny(r.GetError(), "{\n") {
					t.Errorf("the row is %v, want the failed task and one line of its error", r)
				}
			}
			if err != nil || !slices.Equal(ids, c.want) {
				t.Errorf("%v: got %q, %v; want %q", c.filter, ids, err, c.want)
			}
		}
		for field, r := range map[string]*limpetv1.ListRunsRequest{"group": {Group: "abc"}, "status": {Status: "cancelled"}, "until_ms": {SinceMs: 2000, UntilMs: 1000}} {
			_, err := b.admin.ListFailures(b.ctx, r)
			transporttest.WantError(t, err, transporttest.Invalid(field))
		}
	})
}

// Five runs at two per second take three calls and two seconds. The client repeats everything, as after lost answers.
func TestRetryOfAFilter(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		failed := b.fail("a 1", "a 2", "other", "a 3")
		b.archive()
		failed = slices.Concat(failed[:2], failed[3:], b.fail("a 4", "a 5"))
		slices.Reverse(failed)
		req := &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{Error: "a ", Workflow: "billing"}, Preview: true, Rate: 2}
		preview, runs := b.retryAll(t, req)
		if !slices.Equal(runs, failed) || preview[0].GetTasks() != 5 || preview[0].GetKeptTasks() != 5 || b.countRuns(t, "failed") != 6 {
			t.Fatalf("the preview is %v, want five runs and no change", preview)
		}
		b.fail("a 6") // it wasn't in the preview
		req.Preview, req.Cursor = false, preview[0].GetStart()
		testkit.Takes(t, 2*time.Second, func() {
			if answers, runs := b.retryAll(t, req); !slices.Equal(runs, failed) || len(answers) != 3 {
				t.Errorf("the retry has the answers %v, want the five runs in three", answers)
			}
		})
		if n, all := b.countRuns(t, "failed"), b.countRuns(t, ""); n != 2 || all != 7 {
			t.Errorf("%d of %d runs count as failed, want 2 of 7", n, all)
		}
		for i := range failed {
			task := b.stream.Next(t)
			if !strings.Contains(task.GetActionPayload(), `"paid":true`) || task.GetTaskName() != "index" {
				t.Fatalf("the worker got %v, want the task index with the output of charge", task)
			}
			if i == 0 {
				b.stream.Failed(t, task, "a 7")
			} else {
				b.stream.Completed(t, task, "{}")
			}
		}
		b.archive()
		if _, runs := b.retryAll(t, req); len(runs) != 0 || b.countRuns(t, "failed") != 3 || b.countRuns(t, "completed") != 4 {
			t.Errorf("the repeated calls have started %q, want none", runs)
		}
		audit := b.cluster.View().Audits(b.cluster.Tenant, 0)
		if len(audit) != 1 || audit[0].Action != "run retry" || audit[0].Target != failed[0]+" and 4 more" || audit[0].Reason != `status=failed workflow=billing error="a "` {
			t.Errorf("the audit log is %+v, want one entry with the filter and the count", audit[0])
		}
	})
}

// A client has previewed only two runs, and repeats its call because the answer was lost.
func TestRetryStopsWhereItsPreviewHasStopped(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		b.fail("a", "b", "c", "d")
		preview, err := b.admin.RetryRuns(b.ctx, &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{Limit: 2}, Preview: true})
		if err != nil || len(preview.GetRuns()) != 2 {
			t.Fatal(preview, err)
		}
		for _, want := range [][]string{preview.GetRuns(), nil} {
			if _, got := b.retryAll(t, &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{}, Cursor: preview.GetStart(), Stop: preview.GetNext()}); !slices.Equal(got, want) {
				t.Errorf("the retry has started %q, want %q", got, want)
			}
		}
	})
}

// Hatchet's SDKs show no warnings, so the refusal must be an error. It must also consider all tasks that a request names.
func TestSDKReplaysNoTaskWithoutItsState(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		id := state.RunID(b.fail("a")[0])
		run := b.cluster.View().MustRun(id)
		b.cluster.LoseLease(t, b.worker, "silent")
		sdk := b.cluster.Nodes[0].Client(t).Admin
		first, second := string(run.Tasks[0]), string(run.Tasks[1])
		_, err := sdk.ReplayTasks(t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{second}})
		if want := "limpet run retry " + string(run.ID) + " --if-state-gone continue"; err == nil || !strings.Contains(err.Error(), want) {
			t.Fatalf("got %v, want an error with %q", err, want)
		}
		res, err := sdk.ReplayTasks(t.Context(), &compatv1.ReplayTasksRequest{ExternalIds: []string{second, first}})
		if err != nil || len(res.GetReplayedTasks()) != 2 {
			t.Errorf("got %v, %v, want both tasks replayed", res, err)
		}
	})
}

func TestRetryNamesWhatItNeeds(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		runs := b.fail("a")
		b.deploy("2h")
		b.cluster.LoseLease(t, b.worker, "silent")
		b.archive()
		codesOf := func(notes []*limpetv1.RetryNote) (list []string) {
			for _, n := range notes {
				list = append(list, n.GetCode())
			}
			return list
		}
		for want, r := range map[string]*limpetv1.RetryRunsRequest{
			"0 [STATE_GONE] []":             {},
			"1 [] [OLD_VERSION STATE_GONE]": {IfStateGone: "continue"},
			"2 [] [RESTARTED]":              {IfStateGone: "restart", Latest: true},
			"2 [] [OLD_VERSION]":            {AllTasks: true},
		} {
			r.Ids, r.Preview = runs, true
			res, err := b.admin.RetryRuns(b.ctx, r)
			if got := fmt.Sprint(res.GetTasks(), codesOf(res.GetSkipped()), codesOf(res.GetNotes())); err != nil || got != want {
				t.Errorf("%v: got %s, %v; want %s", r, got, err, want)
			}
		}
		b.retryAll(t, &limpetv1.RetryRunsRequest{Ids: runs, IfStateGone: "continue", Latest: true})
		v := b.cluster.View()
		if task := v.MustTaskRun(v.MustRun(state.RunID(runs[0])).Tasks[1]); v.Task(task).ExecutionTimeout != 2*time.Hour || task.Status != state.Queued {
			t.Errorf("the task run is %+v, want it queued with the new timeout", task)
		}
	})
}

func TestTheStartOfAnIDFindsARunInTheHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		runs := b.fail("a", "b")
		b.archive()
		_, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: runs[0][:4]})
		transporttest.WantError(t, err, transporttest.Invalid("id"))
		_, err = b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: "ffff"})
		transporttest.WantError(t, err, refusal(codes.NotFound, "id", "ffff"))
		if _, got := b.retryAll(t, &limpetv1.RetryRunsRequest{Ids: []string{runs[0][:30]}}); !slices.Equal(got, runs[:1]) {
			t.Errorf("the retry has started %q, want %s", got, runs[0])
		}
	})
}

// The child run had failed, and with it the parent.
func TestDurableRunContinuesAfterADay(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		task.Remember(t, "payment", `"paid"`)
		child := task.Spawn(t, "{}")
		must(t)(b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(child)}))
		task.Stream.Failed(t, task.Assignment, "the child has failed")
		b.cluster.Advance(24 * time.Hour)
		_, runs := b.retryAll(t, &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{Status: "failed,cancelled"}})
		steps := slices.Collect(b.cluster.View().DurableSteps(task.ID))
		if !slices.Equal(runs, []string{string(task.Run), string(child)}) || len(steps) != 2 || string(steps[0].Results[0].Data) != `"paid"` || steps[1].State != state.StepOpen {
			t.Errorf("the retry has started %q with the steps %+v, want both runs, the stored value and an open step", runs, steps)
		}
		must(t)(b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(task.Run)}))
		b.cluster.Advance(time.Hour)
		must(t)(b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: string(task.Run), FromStep: 2}))
		if l := b.cluster.View().MustDurableLog(task.ID); l.Branch != 2 {
			t.Errorf("the log is %+v, want a second branch", l)
		}
	})
}

func TestAFilterLeavesOutAChildThatWasReplaced(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		task := b.cluster.StartDurableTask(t, b.node.Client(t))
		old := task.Spawn(t, "{}")
		must(t)(b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(old)}))
		task.Stream.Failed(t, task.Assignment, "the child has failed")
		must(t)(b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: string(task.Run)}))
		v := b.cluster.View()
		b.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: string(b.cluster.Tenant), Runs: []*limpetv1.RunSpec{{
			RunId: "00000000-0000-7000-8000-000000000001", Workflow: v.MustVersion(v.MustRun(old).Version).Name, ParentTaskRunId: string(task.ID), ChildIndex: v.MustRun(old).ChildIndex,
		}}}}})
		answers, runs := b.retryAll(t, &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{Status: "cancelled"}, Preview: true})
		if skipped := answers[0].GetSkipped(); len(runs) != 0 || len(skipped) != 1 || skipped[0].GetCode() != "CHILD_REPLACED" {
			t.Errorf("got %v, want the old child left out", answers)
		}
		if _, runs := b.retryAll(t, &limpetv1.RetryRunsRequest{Ids: []string{string(old)}}); len(runs) != 1 {
			t.Errorf("the retry of its ID has started %q, want the child", runs)
		}
	})
}

func TestRetriedParentReplacesItsUnrecordedChild(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		putChat(t, b.client.Conn, &limpetv1.ClassOptions{Unrecorded: true})
		parent := string(b.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "billing"}))
		task := b.stream.Next(t)
		call := &compatv1.TriggerWorkflowRequest{
			Name: "chat.say", Input: `{"key":"a"}`, ParentId: &parent, ParentTaskRunExternalId: new(task.GetTaskRunExternalId()), ChildIndex: new(int32(0)),
		}
		child := b.client.Trigger(t, call)
		must(t)(b.admin.CancelRun(b.ctx, &limpetv1.CancelRunRequest{Id: string(child)}))
		b.stream.Failed(t, task, "the call was cancelled")
		b.archive()
		if answers, runs := b.retryAll(t, &limpetv1.RetryRunsRequest{Ids: []string{parent}}); len(runs) != 1 {
			t.Fatalf("got %v, want a retry of the parent", answers)
		}
		if again := b.client.Trigger(t, call); again == child {
			t.Errorf("the parent has got its cancelled call %s again, want a new one", child)
		}
	})
}

func TestRetryRefusesInvalidRequests(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, all := newTestCluster(t), &limpetv1.ListRunsRequest{}
		for field, requests := range map[string][]*limpetv1.RetryRunsRequest{
			"ids":           {{}, {Ids: []string{"a"}, Filter: all}, {Ids: make([]string, 1001)}},
			"status":        {{Filter: &limpetv1.ListRunsRequest{Status: "completed"}}, {AllTasks: true, Filter: &limpetv1.ListRunsRequest{Status: "running"}}},
			"if_state_gone": {{Filter: all, IfStateGone: "ask"}, {Filter: all, AllTasks: true, IfStateGone: "skip"}},
			"cursor":        {{Filter: all, Cursor: "x"}, {Filter: all, Cursor: "00000000-0000-7000-8000-000000000001.0.0.0.0."}},
			"rate":          {{Filter: all, Rate: -1}},
		} {
			for _, r := range requests {
				_, err := b.admin.RetryRuns(b.ctx, r)
				transporttest.WantError(t, err, transporttest.Invalid(field))
			}
		}
	})
}

// nodeThatCopies is a node whose history is not complete yet.
type nodeThatCopies struct{ *transporttest.Node }

func (nodeThatCopies) IsHistoryComplete() bool { return false }

func TestRetryOfAFilterNeedsTheWholeHistory(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestCluster(t)
		service := admin.New(admin.Config{Backend: nodeThatCopies{b.node}, Hub: b.node.Hub, Now: b.node.Wall})
		_, err := service.RetryRuns(b.ctx, &limpetv1.RetryRunsRequest{Filter: &limpetv1.ListRunsRequest{}})
		transporttest.WantError(t, err, transporttest.Error{Code: codes.Unavailable, Names: []string{string(b.node.Name())}})
	})
}

// Nodes of the previous release know only the replay of runs in memory.
func TestReplayDuringAnUpgrade(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		b := newBilling(t, newTestClusterAt(t, 6))
		old := b.fail("a")
		b.archive()
		recent := b.fail("b")
		_, err := b.admin.ReplayRun(b.ctx, &limpetv1.ReplayRunRequest{Id: old[0]})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.LevelRisesSoon))
		_, err = b.admin.RetryRuns(b.ctx, &limpetv1.RetryRunsRequest{Ids: recent})
		transporttest.WantError(t, err, refusalFor(codes.FailedPrecondition, "cluster level", cause.LevelRisesSoon))
		answers, runs := b.retryAll(t, &limpetv1.RetryRunsRequest{AllTasks: true, Filter: &limpetv1.ListRunsRequest{}})
		if skipped := answers[0].GetSkipped(); !slices.Equal(runs, recent) || len(skipped) != 1 || skipped[0].GetExampleRun() != old[0] {
			t.Errorf("got %v, want the run in memory replayed, and the other one left out", answers)
		}
	})
}

func TestRunContainsTheEndOfItsStreamedText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newBilling(t, newTestCluster(t))
		run := b.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "billing"})
		task, long := b.stream.Next(t), strings.Repeat("ä", 64<<10)
		for _, text := range []string{long, "!"} {
			must(t)(b.client.Events.PutStreamEvent(transporttest.Context(t), &compat.PutStreamEventRequest{TaskRunExternalId: task.GetTaskRunExternalId(), Message: []byte(text)}))
		}
		got, err := b.admin.GetRun(b.ctx, &limpetv1.GetRunRequest{Id: string(run), Streamed: true})
		if first := got.GetTasks()[0]; err != nil || first.GetStreamed() != long[2:]+"!" || first.GetStreamedOmitted() != 2 {
			t.Errorf("got %d bytes after %d omitted ones, and the error %v; want all but the first letter", len(first.GetStreamed()), first.GetStreamedOmitted(), err)
		}
	})
}
