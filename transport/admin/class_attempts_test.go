package admin_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// statuses returns the steps of the call as NAME=STATUS, with a mark for unused ones.
func (c *stepCall) statuses() string {
	c.t.Helper()
	list, err := c.admin.ListSteps(c.ctx, &limpetv1.ListStepsRequest{Id: c.task.GetWorkflowRunId()})
	must(c.t)(list, err)
	var all []string
	for _, x := range list.GetSteps() {
		all = append(all, x.GetText()+"="+x.GetStatus()+map[bool]string{true: "(unused)"}[x.GetIsUnused()])
	}
	return strings.Join(all, " ")
}

func TestOnlyALibraryThatKnowsTheErrorsOfStepsLoadsThem(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		steps := []*limpetv1.MethodStep{
			{Name: "slow", Count: 1, Status: limpetv1.MethodStep_CANCELLED, Error: "cancelled", Order: 4, IsKept: true},
			{Name: "card", Count: 1, Status: limpetv1.MethodStep_RAISED, Value: `{"code":"no"}`, Error: "declined", Order: 1},
			{Name: "post", Count: 1, Status: limpetv1.MethodStep_UNSTORABLE, Error: "a response", Order: 3},
			{Name: "card", Count: 1, Status: limpetv1.MethodStep_DONE, Value: "1", Order: 2},
		}
		for _, x := range steps {
			wantMessage(t, x.GetName(), c.put(c.task, x), &limpetv1.PutStepResponse{})
		}
		first := c.moveToOtherWorker()
		for task, want := range map[*compat.AssignedAction]bool{first: false, c.task: true} {
			if got := strings.Contains(task.GetAdditionalMetadata(), `"limpet.pin.steps":"true"`); got != want {
				t.Errorf("attempt %d has the metadata %s, want the entry for steps: %t", task.GetRetryCount(), task.GetAdditionalMetadata(), want)
			}
		}
		r := loadRequest(c.task, 0)
		wantMessage(t, "an older library", c.load(r), &limpetv1.LoadStepsResponse{Steps: steps[3:], StoresErrors: true})
		r.WithRaisedErrors = true
		wantMessage(t, "a library of the previous release", c.load(r), &limpetv1.LoadStepsResponse{Steps: steps[1:], StoresErrors: true})
		r.WithErrors = true
		wantMessage(t, "a newer library", c.load(r), &limpetv1.LoadStepsResponse{Steps: steps, StoresErrors: true})
		if got, want := c.statuses(), "slow=CANCELLED card=RAISED post=UNSTORABLE card=DONE"; got != want {
			t.Errorf("got the steps %s, want %s", got, want)
		}
	})
}

func TestLateResultIsStoredAlthoughItsAttemptIsStale(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		must(t)(c.admin.CancelRun(c.ctx, &limpetv1.CancelRunRequest{Id: c.task.GetWorkflowRunId()}))
		r := putRequest(c.task, doneStep("pay", 1, "1"))
		r.Late = &limpetv1.LateStep{WorkerId: "a"}
		if _, err := c.member.PutStep(t.Context(), r); !transporttest.Invalid("late.worker_id").Matches(err) {
			t.Errorf("got %v for a name instead of an ID", err)
		}
		for w := range c.cluster.View().Workers() {
			r.Late.WorkerId = string(w.ID)
		}
		res, err := c.member.PutStep(t.Context(), r)
		if got := c.statuses(); err != nil || !res.GetIsStale() || got != "pay=DONE" {
			t.Errorf("got %v, the error %v and the steps %s, want a stale attempt with its result", res, err, got)
		}
	})
}

func TestUnusedStepsAreInTheLogAndOnThePageOfACompletedCall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		c.put(c.task, doneStep("plan", 1, "1"))
		c.put(c.task, doneStep("pay", 2, "1"))
		stale := c.moveToOtherWorker()
		for _, task := range []*compat.AssignedAction{stale, c.task, c.task} {
			must(t)(c.member.ReportUnusedSteps(t.Context(), &limpetv1.ReportUnusedStepsRequest{
				TaskRunId: task.GetTaskRunExternalId(), Attempt: task.GetRetryCount(), Proof: task.GetJobRunId(), Steps: []*limpetv1.StepName{{Name: "pay", Count: 2}},
			}))
		}
		before := c.statuses()
		c.worker.Completed(t, c.task, "{}")
		if after := c.statuses(); before != "plan=DONE pay #2=DONE" || after != before+"(unused)" {
			t.Errorf("got the steps %s before the completion, and %s after it", before, after)
		}
		logs, err := c.admin.ListLogs(c.ctx, &limpetv1.ListLogsRequest{Run: c.task.GetWorkflowRunId()})
		if lines := logs.GetLines(); err != nil || len(lines) != 1 || !strings.Contains(lines[0].GetMessage(), `unused: "pay" #2.`) {
			t.Errorf("got the log %v and the error %v, want one warning", logs, err)
		}
	})
}

func TestLaterAttemptLoadsTheKeysOfItsCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const calls = 2001
		c := newStepCall(t)
		bulk := &compat.BulkTriggerWorkflowRequest{}
		for i := range calls {
			bulk.Workflows = append(bulk.Workflows, &compatv1.TriggerWorkflowRequest{
				Name: "chat.say", Input: `{"key":"bob"}`, ParentId: new(c.task.GetWorkflowRunId()),
				ParentTaskRunExternalId: new(c.task.GetTaskRunExternalId()), ChildKey: new(fmt.Sprintf("%04d-hash", i)),
			})
			if len(bulk.GetWorkflows()) == 667 {
				must(t)(compat.NewWorkflowServiceClient(c.client.Conn).BulkTriggerWorkflow(t.Context(), bulk))
				bulk.Workflows = nil
			}
		}
		r := &limpetv1.LoadChildKeysRequest{TaskRunId: c.task.GetTaskRunExternalId(), Proof: c.task.GetJobRunId()}
		first, err := c.member.LoadChildKeys(t.Context(), r)
		if r.After = first.GetNext(); err != nil || len(first.GetChildren()) != calls-1 {
			t.Fatalf("got %d keys and the error %v on the first page", len(first.GetChildren()), err)
		}
		last, err := c.member.LoadChildKeys(t.Context(), r)
		must(t)(last, err)
		wantMessage(t, "the last page", last, &limpetv1.LoadChildKeysResponse{Children: []*limpetv1.ChildKeyInfo{{Workflow: "chat.say", Key: "2000-hash", RunId: last.GetChildren()[0].GetRunId()}}})
		c.moveToOtherWorker()
		if !strings.Contains(c.task.GetAdditionalMetadata(), `"limpet.pin.children":"true"`) {
			t.Errorf("the next attempt has the metadata %s", c.task.GetAdditionalMetadata())
		}
		last, err = c.member.LoadChildKeys(t.Context(), r)
		must(t)(last, err)
		wantMessage(t, "an earlier attempt", last, &limpetv1.LoadChildKeysResponse{IsStale: true})
	})
}

func TestForgettingAStepOfACall(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		c.put(c.task, doneStep("plan", 1, "1"))
		c.put(c.task, doneStep("plan", 2, "2"))
		id := c.task.GetWorkflowRunId()
		forget := func(r *limpetv1.ForgetStepRequest) error { return errorOf(c.admin.ForgetStep(c.ctx, r)) }
		if no, ok := apierror.RefusalOf(forget(&limpetv1.ForgetStepRequest{Name: "plan", Run: id})); !ok || no.Why.Code != cause.ForgottenStepInUse {
			t.Errorf("got %v while the attempt runs", no)
		}
		c.worker.Failed(t, c.task, "down")
		for field, r := range map[string]*limpetv1.ForgetStepRequest{
			"name": {Run: id}, "count": {Name: "plan", Count: -1, Run: id}, "run": {Name: "plan", Run: id, Timer: "t"}, "key": {Name: "plan", Space: "chat", Timer: "t"},
		} {
			if err := forget(r); !transporttest.Invalid(field).Matches(err) {
				t.Errorf("got %v, want InvalidArgument for %s", err, field)
			}
		}
		res, err := c.admin.ForgetStep(c.ctx, &limpetv1.ForgetStepRequest{Name: "plan", Run: id[:30]})
		if got := c.statuses(); err != nil || res.GetRun() != id || got != "plan #2=DONE" {
			t.Errorf("got %v, the error %v and the steps %s, want only the second step", res, err, got)
		}
	})
}
