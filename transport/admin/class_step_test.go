package admin_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// stepCall is a call whose latest attempt is task.
type stepCall struct {
	*servedClass

	member limpetv1.MemberClient
	worker *transporttest.Stream
	task   *compat.AssignedAction
}

func newStepCall(t *testing.T) *stepCall {
	t.Helper()
	c := &stepCall{servedClass: newServedClass(t)}
	c.member, c.worker = limpetv1.NewMemberClient(c.client.Conn), c.addWorker("a", 0, 5, &limpetv1.WorkerClass{})
	c.say("ann")
	c.task = c.worker.Next(t)
	return c
}

func doneStep(name string, count int32, value string) *limpetv1.MethodStep {
	return &limpetv1.MethodStep{Name: name, Count: count, Status: limpetv1.MethodStep_DONE, Value: value}
}

func putRequest(task *compat.AssignedAction, step *limpetv1.MethodStep) *limpetv1.PutStepRequest {
	return &limpetv1.PutStepRequest{TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), Step: step}
}

func loadRequest(task *compat.AssignedAction, after int64) *limpetv1.LoadStepsRequest {
	return &limpetv1.LoadStepsRequest{TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), After: after}
}

func (c *stepCall) put(task *compat.AssignedAction, step *limpetv1.MethodStep) *limpetv1.PutStepResponse {
	c.t.Helper()
	res, err := c.member.PutStep(c.t.Context(), putRequest(task, step))
	must(c.t)(res, err)
	return res
}

func (c *stepCall) load(r *limpetv1.LoadStepsRequest) *limpetv1.LoadStepsResponse {
	c.t.Helper()
	res, err := c.member.LoadSteps(c.t.Context(), r)
	must(c.t)(res, err)
	return res
}

// moveToOtherWorker loses the worker of the call, and returns the attempt that it had.
func (c *stepCall) moveToOtherWorker() (earlier *compat.AssignedAction) {
	c.t.Helper()
	for w := range c.cluster.View().Workers() {
		c.cluster.LoseLease(c.t, w.ID, "cut off")
	}
	c.worker = c.addWorker("b", 0, 5, &limpetv1.WorkerClass{})
	earlier, c.task = c.task, c.worker.Next(c.t)
	return earlier
}

func TestLaterAttemptLoadsTheStepsAndTheEarlierOneIsStale(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		steps := []*limpetv1.MethodStep{
			{Name: "plan", Count: 1, Status: limpetv1.MethodStep_DONE, Value: `{"n": 9007199254740993}`, Streamed: `["a",{"b":1}]`},
			{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED, IsAtMostOnce: true},
			{Name: "mail", Count: 1, Status: limpetv1.MethodStep_FAILED, Value: `{"code":"full"}`, Error: "the mailbox is full"},
		}
		for _, x := range steps {
			wantMessage(t, x.GetName(), c.put(c.task, x), &limpetv1.PutStepResponse{})
		}
		wantMessage(t, "a second value", c.put(c.task, doneStep("plan", 1, "2")), &limpetv1.PutStepResponse{Earlier: steps[0]})

		cutOff := c.moveToOtherWorker()
		wantMessage(t, "a late step", c.put(cutOff, doneStep("pay", 1, "1")), &limpetv1.PutStepResponse{IsStale: true})
		wantMessage(t, "a late load", c.load(loadRequest(cutOff, 0)), &limpetv1.LoadStepsResponse{IsStale: true, StoresErrors: true})
		check := loadRequest(c.task, 0)
		wantMessage(t, "the load", c.load(check), &limpetv1.LoadStepsResponse{Steps: steps, StoresErrors: true})
		check.OnlyCheck = true
		wantMessage(t, "the check", c.load(check), &limpetv1.LoadStepsResponse{StoresErrors: true})
	})
}

func TestAttemptOfStepsIsStaleAfterARestoreOrWithoutItsRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		unknown := &compat.AssignedAction{TaskRunExternalId: "00000000-0000-7000-8000-000000000001"}
		saved := c.cluster.View()
		c.moveToOtherWorker()
		beforeRestore := c.task
		c.cluster.Restore(saved, 7)
		if c.moveToOtherWorker(); c.task.GetRetryCount() != beforeRestore.GetRetryCount() {
			t.Fatalf("got attempt %d, want the number of the attempt before the restore", c.task.GetRetryCount())
		}
		for name, task := range map[string]*compat.AssignedAction{"after a restore": beforeRestore, "without its run": unknown} {
			wantMessage(t, name, c.put(task, doneStep("pay", 1, "1")), &limpetv1.PutStepResponse{IsStale: true})
			wantMessage(t, name, c.load(loadRequest(task, 0)), &limpetv1.LoadStepsResponse{IsStale: true, StoresErrors: true})
		}
	})
}

func TestOnlyTheWorkerOfAnAttemptReachesItsSteps(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		c.put(c.task, doneStep("plan", 1, `"secret"`))
		guess := &compat.AssignedAction{TaskRunExternalId: c.task.GetTaskRunExternalId()}
		_, loadErr := c.member.LoadSteps(t.Context(), loadRequest(guess, 0))
		_, putErr := c.member.PutStep(t.Context(), putRequest(guess, doneStep("plan", 1, "1")))
		if status.Code(loadErr) != codes.PermissionDenied || status.Code(putErr) != codes.PermissionDenied {
			t.Errorf("got %v and %v without the proof, want PermissionDenied", loadErr, putErr)
		}
		node := c.cluster.Nodes[0]
		c.member = limpetv1.NewMemberClient(node.ClientWith(t, node.TokenOf(t, c.cluster.AddTenant(t, "other"), auth.RoleWorker)).Conn)
		for _, task := range []*compat.AssignedAction{c.task, guess} {
			wantMessage(t, "another tenant", c.load(loadRequest(task, 0)), &limpetv1.LoadStepsResponse{IsStale: true, StoresErrors: true})
			wantMessage(t, "another tenant", c.put(task, doneStep("plan", 1, "1")), &limpetv1.PutStepResponse{IsStale: true})
		}
	})
}

func TestStepsAreLoadedInPages(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		for i, size := range []int{400_000, 400_000, 400_000, limpetv1.MaxStepValueBytes, 2} {
			c.put(c.task, doneStep("part", int32(i+1), `"`+strings.Repeat("x", size-2)+`"`))
		}
		var pages [][]int32
		for after := int64(0); after != 0 || pages == nil; {
			page := c.load(loadRequest(c.task, after))
			var counts []int32
			for _, x := range page.GetSteps() {
				counts = append(counts, x.GetCount())
			}
			pages, after = append(pages, counts), page.GetNext()
		}
		if got, want := fmt.Sprint(pages), "[[1 2] [3] [4] [5]]"; got != want {
			t.Errorf("got the pages %s, want %s", got, want)
		}
	})
}

func TestBadStepIsRefused(t *testing.T) {
	const done, started = limpetv1.MethodStep_DONE, limpetv1.MethodStep_STARTED
	text := func(size int) string { return `"` + strings.Repeat("x", size-2) + `"` }
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		for i, bad := range []struct {
			field string
			step  *limpetv1.MethodStep
		}{
			{"step.name", nil},
			{"step.name", doneStep(strings.Repeat("n", 257), 1, "1")},
			{"step.name", doneStep("a\x00", 1, "1")},
			{"step.count", doneStep("a", 0, "1")},
			{"step.value", doneStep("a", 1, "{")},
			{"step.value", doneStep("a", 1, text(limpetv1.MaxStepValueBytes+1))},
			{"step.status", doneStep("a", 1, "")},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Value: "1"}},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Status: 6}},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Status: limpetv1.MethodStep_RAISED}},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Status: limpetv1.MethodStep_UNSTORABLE, Order: 1, Streamed: "[]"}},
			{"step.order", &limpetv1.MethodStep{Name: "a", Count: 1, Status: done, Value: "1", Order: -1}},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Status: started, Value: "1"}},
			{"step.status", &limpetv1.MethodStep{Name: "a", Count: 1, Status: done, Value: "1", Error: "e"}},
			{"step.streamed", &limpetv1.MethodStep{Name: "a", Count: 1, Status: done, Value: "1", Streamed: `"a"`}},
			{"step.streamed", &limpetv1.MethodStep{Name: "a", Count: 1, Status: done, Value: "1", Streamed: "[" + text(limpetv1.MaxStepStreamedBytes-1) + "]"}},
			{"step.duration_us", &limpetv1.MethodStep{Name: "a", Count: 1, Status: done, Value: "1", DurationUs: -1}},
		} {
			if _, err := c.member.PutStep(t.Context(), putRequest(c.task, bad.step)); !transporttest.Invalid(bad.field).Matches(err) {
				t.Errorf("case %d: got %.200v, want InvalidArgument for %s", i, err, bad.field)
			}
		}
		wantMessage(t, "the stored steps", c.load(loadRequest(c.task, 0)), &limpetv1.LoadStepsResponse{StoresErrors: true})
	})
}

func TestRunShowsItsStepsAndTheirAttempts(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		plan := doneStep("plan", 1, "1")
		plan.DurationUs = 2 * time.Second.Microseconds()
		c.put(c.task, plan)
		c.put(c.task, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED})
		c.moveToOtherWorker()
		c.put(c.task, doneStep("plan", 2, `"`+strings.Repeat("x", 1023)+`"`))
		c.put(c.task, &limpetv1.MethodStep{Name: "mail", Count: 1, Status: limpetv1.MethodStep_STARTED})

		id, now := c.task.GetWorkflowRunId(), c.cluster.Wall().UnixMilli()
		want := []*limpetv1.StepInfo{
			{Text: "plan", Status: "DONE", Result: "1", StartedMs: now - 2000, EndedMs: now, Attempt: 1, IsFromEarlierAttempt: true},
			{Text: "pay", Label: "at most once", Status: "INTERRUPTED", StartedMs: now, Attempt: 1, IsFromEarlierAttempt: true},
			{Text: "plan #2", Status: "DONE", StartedMs: now, EndedMs: now, Attempt: 2},
			{Text: "mail", Label: "at most once", Status: "RUNNING", StartedMs: now, Attempt: 2},
		}
		for i, x := range want {
			x.TaskRun, x.Task, x.Kind, x.Branch, x.Number = id, "say", "STEP", 1, int64(i+1)
			x.StepId = uuid.NewSHA1(uuid.MustParse(id), []byte([]string{"1:plan", "1:pay", "2:plan", "1:mail"}[i])).String()
		}
		run, err := c.admin.GetRun(c.ctx, &limpetv1.GetRunRequest{Id: id})
		must(t)(run, err)
		wantMessages(t, "the steps of the run", run.GetSteps(), want...)
		list, err := c.admin.ListSteps(c.ctx, &limpetv1.ListStepsRequest{Id: id})
		if err != nil || len(list.GetSteps()) != 4 || len(list.GetSteps()[2].GetResult()) != 1025 || run.GetTasks()[0].GetSteps() != 4 {
			t.Errorf("got the list %v and the error %v, want four steps with their whole results", list, err)
		}

		for i := range int32(17) {
			c.put(c.task, doneStep("more", i+1, "1"))
		}
		if run, _ = c.admin.GetRun(c.ctx, &limpetv1.GetRunRequest{Id: id}); len(run.GetSteps()) != 20 || run.GetSteps()[0].GetNumber() != 2 {
			t.Errorf("got the steps %v, want 2 to 21", run.GetSteps())
		}
		_, err = c.admin.ReplayRun(c.ctx, &limpetv1.ReplayRunRequest{Id: id, FromStep: 1})
		if err == nil || !strings.Contains(err.Error(), "from_step") {
			t.Errorf("got %v for a replay from a step, want a refusal", err)
		}
		c.worker.Failed(t, c.task, "down")
		retry, err := c.admin.RetryRuns(c.ctx, &limpetv1.RetryRunsRequest{Ids: []string{id}})
		if err != nil || len(retry.GetNotes()) != 1 || retry.GetNotes()[0].GetCode() != "STEPS_KEPT" {
			t.Errorf("got %v and the error %v for a retry, want only the note STEPS_KEPT", retry, err)
		}
	})
}
