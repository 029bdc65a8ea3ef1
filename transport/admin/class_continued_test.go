package admin_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// callBob makes the call of the key bob that all attempts of c make, and returns its assignment.
func (c *stepCall) callBob() *compat.AssignedAction {
	c.t.Helper()
	c.client.Trigger(c.t, &compatv1.TriggerWorkflowRequest{
		Name: "chat.say", Input: `{"key":"bob"}`, ParentId: new(c.task.GetWorkflowRunId()), ParentTaskRunExternalId: new(c.task.GetTaskRunExternalId()), ChildKey: new("0-hash"),
	})
	return c.worker.Next(c.t)
}

func (c *stepCall) fail(task *compat.AssignedAction) {
	c.t.Helper()
	must(c.t)(c.client.Dispatcher.SendStepActionEvent(transporttest.Context(c.t), &compat.StepActionEvent{
		JobRunId: task.GetJobRunId(), TaskRunExternalId: task.GetTaskRunExternalId(), RetryCount: new(task.GetRetryCount()),
		EventType: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, EventPayload: "down",
	}))
}

// newRetriedCall returns the first attempt of a call whose method has one retry.
func newRetriedCall(t *testing.T) *stepCall {
	t.Helper()
	c := &stepCall{servedClass: newServedClass(t)}
	c.member, c.worker = limpetv1.NewMemberClient(c.client.Conn), c.addWorker("a", 0, 5, &limpetv1.WorkerClass{})
	method, _ := proto.Marshal(&compatv1.CreateWorkflowVersionRequest{
		Name: "chat.say", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "say", Action: "chat.say:say", Retries: 1, Timeout: "24h"}},
		Concurrency: &compatv1.Concurrency{
			Name: new("limpet.key.chat"), IsTenantScoped: new(true), Expression: "input.key", MaxRuns: new(int32(1)),
			LimitStrategy: new(compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN),
		},
	})
	must(t)(c.member.PutClassWorkflow(t.Context(), &limpetv1.PutClassWorkflowRequest{Workflow: method, Options: &limpetv1.ClassOptions{}}))
	c.say("ann")
	c.task = c.worker.Next(t)
	return c
}

// failBoth fails both attempts of a child, and then the attempt of c, whose retry begins.
func (c *stepCall) failBoth(child *compat.AssignedAction) {
	c.t.Helper()
	c.fail(child)
	c.fail(c.worker.Next(c.t))
	c.fail(c.task)
	c.task = c.worker.Next(c.t)
	c.put(c.task, doneStep("plan", 1, "1")) // reports its start
}

// retryAfterFailedCall returns a call in its second attempt, and the call of bob that has paid and failed in the first one.
func retryAfterFailedCall(t *testing.T) (*stepCall, *compat.AssignedAction) {
	t.Helper()
	c := newRetriedCall(t)
	first := c.callBob()
	c.put(first, doneStep("pay", 1, `"receipt"`))
	c.failBoth(first)
	return c, first
}

func TestContinuedCallNamesTheCallThatContinuesIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, first := retryAfterFailedCall(t)
		next := c.callBob()
		res, err := c.admin.GetRun(c.ctx, &limpetv1.GetRunRequest{Id: first.GetWorkflowRunId()})
		if run := res.GetRun(); err != nil || run.GetCall().GetContinuedBy() != next.GetWorkflowRunId() || !run.GetRefusesRetry() {
			t.Errorf("got %v and %v, want a run that refuses a retry, because %s continues it", run, err, next.GetWorkflowRunId())
		}
	})
}

func TestContinuedCallFindsACallWithAnotherOrderOfMembers(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newRetriedCall(t)
		pay := func(parent *compat.AssignedAction, argument string) state.RunID {
			return c.client.Trigger(t, &compatv1.TriggerWorkflowRequest{
				Name: "chat.say", Input: `{"key":"wallet","input":` + argument + `}`, ChildKey: &argument,
				ParentId: new(parent.GetWorkflowRunId()), ParentTaskRunExternalId: new(parent.GetTaskRunExternalId()),
			})
		}
		bob := c.callBob()
		first := pay(bob, `{"a":1,"b":2}`)
		c.worker.Completed(t, c.worker.Next(t), "{}")
		c.failBoth(bob)
		if second := pay(c.callBob(), `{"b":2,"a":1}`); second != first {
			t.Errorf("got the run %s, want the earlier call %s", second, first)
		}
	})
}

func TestNodeBringsAFailedCallFromTheHistoryToContinueIt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c, first := retryAfterFailedCall(t)
		for c.cluster.View().CountFinished() > 0 {
			c.cluster.Advance(time.Minute)
		}
		keys, err := c.member.LoadChildKeys(t.Context(), &limpetv1.LoadChildKeysRequest{TaskRunId: c.task.GetTaskRunExternalId(), Attempt: 1, Proof: c.task.GetJobRunId()})
		must(t)(keys, err)
		wantMessages(t, "the calls", keys.GetChildren(), &limpetv1.ChildKeyInfo{Workflow: "chat.say", Key: "0-hash", RunId: first.GetWorkflowRunId(), IsContinued: true})

		next := c.callBob()
		if want := `"limpet.pin.call":"` + first.GetWorkflowRunId(); next.GetWorkflowRunId() == first.GetWorkflowRunId() || !strings.Contains(next.GetAdditionalMetadata(), want) {
			t.Errorf("the run %s has the metadata %s, want a new run with %s", next.GetWorkflowRunId(), next.GetAdditionalMetadata(), want)
		}
		wantMessages(t, "its steps", c.load(loadRequest(next, 0)).GetSteps(), doneStep("pay", 1, `"receipt"`))
	})
}

func TestHeldCallIsListedExplainedAndSettled(t *testing.T) {
	for interrupt, want := range map[bool]string{false: "", true: "pay=INTERRUPTED"} {
		testkit.AtOnce(t, func(t *testing.T) {
			c := newStepCall(t)
			id := c.task.GetWorkflowRunId()
			c.cluster.Restore(c.cluster.View(), 7)
			c.moveToOtherWorker()
			wantMessage(t, "the start", c.put(c.task, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED}), &limpetv1.PutStepResponse{IsStale: true})

			held, err := c.admin.ListHeldCalls(c.ctx, &limpetv1.ListHeldCallsRequest{})
			must(t)(held, err)
			wantMessages(t, "the held calls", held.GetCalls(), &limpetv1.HeldCall{Run: id, Key: "chat/ann", Method: "say", Step: "pay", StepId: ids.ForStep(id, "pay", 1)})
			explained, err := c.admin.Explain(c.ctx, &limpetv1.ExplainRequest{Id: id})
			if text := explained.String(); err != nil || !strings.Contains(text, cause.StepInDoubt.Name()) || !strings.Contains(text, "limpet step held") {
				t.Errorf("got the explanation %s and the error %v", text, err)
			}

			settled, err := c.admin.SettleHeldCalls(c.ctx, &limpetv1.SettleHeldCallsRequest{Runs: []string{id[:30]}, Interrupt: interrupt})
			must(t)(settled, err)
			wantMessage(t, "the settled calls", settled, &limpetv1.SettleHeldCallsResponse{Runs: []string{id}})
			if status := c.cluster.View().MustTaskRun(state.TaskRunID(id)).Status; !status.Held() || c.statuses() != want {
				t.Errorf("the call is %s with the steps %q, want a new attempt with %q", status, c.statuses(), want)
			}
		})
	}
}

func TestHeldCallsAreListedInPages(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		c.say("bob", "cy")
		c.cluster.Restore(c.cluster.View(), 7)
		c.moveToOtherWorker()
		for _, task := range []*compat.AssignedAction{c.task, c.worker.Next(t), c.worker.Next(t)} {
			c.put(task, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED})
		}
		first, err := c.admin.ListHeldCalls(c.ctx, &limpetv1.ListHeldCallsRequest{Limit: 2})
		must(t)(first, err)
		last, err := c.admin.ListHeldCalls(c.ctx, &limpetv1.ListHeldCallsRequest{Limit: 2, Cursor: first.GetNext()})
		must(t)(last, err)
		if len(first.GetCalls()) != 2 || len(last.GetCalls()) != 1 || last.GetNext() != "" || last.GetCalls()[0].GetRun() <= first.GetNext() {
			t.Errorf("got the pages %v and %v, want three different calls", first, last)
		}
	})
}

func TestTicketCancelsACallOnlyBeforeAStepThatRunsAtMostOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newStepCall(t)
		c.put(c.task, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED})
		err := (&call.Cluster{Backend: c.cluster.Nodes[0]}).CancelByTicket(c.ctx, c.cluster.Tenant, state.RunID(c.task.GetWorkflowRunId()))
		if no, ok := apierror.RefusalOf(err); !ok || no.Why.Code != cause.CallBegunAtMostOnce {
			t.Errorf("got %v", err)
		}
	})
}
