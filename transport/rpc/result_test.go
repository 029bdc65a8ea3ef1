package rpc_test

import (
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// SDKs take an empty error for a success, and would return the outputs of the other tasks.
func TestTaskThatACallerCancelsIsAnErrorByDefault(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, workflowWithTasks("w", "a", "b", "c<b")).withWorker("w:a", "w:b", "w:c")
		run := f.trigger("w")
		first, second := f.stream.Next(t), f.stream.Next(t)
		if first.GetTaskName() != "a" {
			first, second = second, first
		}
		f.stream.Started(t, first)
		f.stream.Started(t, second)
		f.stream.Completed(t, first, `{"n":1}`)
		f.cancel(second.GetTaskRunExternalId())
		wantErrors := func() {
			t.Helper()
			if got := resultsByTask(subscribe(t, f.client, run).next()); !strings.Contains(got["b"], "cancelled") || !strings.Contains(got["c"], `"b"`) {
				t.Errorf("the caller got %q", got)
			}
		}
		wantErrors()
		f.setCancelled(limpetv1.Cancelled_CANCELLED_EMPTY)
		subscribe(t, f.client, run).wantNext(map[string]string{"a": `{"n":1}`, "b": "!", "c": "!"})
		details, err := f.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: string(run)})
		if b := details.GetTaskRuns()["b"]; err != nil || b.GetStatus() != compatv1.RunStatus_CANCELLED || b.Error != nil {
			t.Errorf("got details %v, %v", details, err)
		}
		f.setCancelled(limpetv1.Cancelled_CANCELLED_DEFAULT)
		wantErrors()
	})
}

func TestTaskThatItsConditionCancelsIsNoErrorByDefault(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := workflowWithTasks("w", "a", "b<a", "c<b")
		flow.Tasks[1].Conditions = &compatv1.TaskConditions{ParentOverrideConditions: []*compatv1.ParentOverrideMatchCondition{{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "a", Action: compatv1.Action_CANCEL, OrGroupId: "g", Expression: "output.n == 1"}, ParentReadableId: "a",
		}}}
		f := newFixture(t, flow).withWorker("w:a", "w:b", "w:c")
		run := f.trigger("w")
		f.stream.Completed(t, f.stream.Next(t), `{"n":1}`)
		subscribe(t, f.client, run).wantNext(map[string]string{"a": `{"n":1}`, "b": "!", "c": "!"})
		f.setCancelled(limpetv1.Cancelled_CANCELLED_ERROR)
		if got := resultsByTask(subscribe(t, f.client, run).next()); got["b"] == "!" || got["c"] == "!" {
			t.Errorf("with cancelled=error, the caller got %q", got)
		}
	})
}

func (f *fixture) setCancelled(to limpetv1.Cancelled) {
	f.cluster.Propose(f.t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkflow{SetWorkflow: &limpetv1.SetWorkflow{
		TenantId: string(f.cluster.Tenant), Workflow: "w", Cancelled: to,
	}}})
}

// If one parent of a task failed and another was cancelled on purpose, the task that depends on them counts as failed.
// A skipped task has an output.
func TestTaskAfterFailedParentHasError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := workflowWithTasks("w", "a", "b", "c<a,b", "d<a", "e")
		flow.Tasks[4].Parents = nil
		flow.Tasks[4].Conditions = &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "k", Action: compatv1.Action_SKIP, OrGroupId: "g"}, UserEventKey: "closed",
		}, {
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "l", Action: compatv1.Action_QUEUE, OrGroupId: "h"}, UserEventKey: "opened",
		}}}
		f := newFixture(t, flow).withWorker("w:a", "w:b", "w:c", "w:d", "w:e")
		run := f.trigger("w")
		tasks := map[string]*compat.AssignedAction{}
		for range 2 {
			a := f.stream.Next(t)
			f.stream.Started(t, a)
			tasks[a.GetTaskName()] = a
		}
		if _, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{Key: "closed", Payload: "{}"}); err != nil {
			t.Fatal(err)
		}
		f.stream.Failed(t, tasks["b"], "no box")
		f.cancel(tasks["a"].GetTaskRunExternalId())
		f.setCancelled(limpetv1.Cancelled_CANCELLED_EMPTY)
		got := resultsByTask(subscribe(t, f.client, run).next())
		if got["a"] != "!" || got["b"] != "!no box" || len(got["c"]) < 2 || got["c"][0] != '!' || got["d"] != "!" || got["e"] != `{"skipped":true}` {
			t.Errorf("got results %q", got)
		}
	})
}

func TestTimeoutHasErrorText(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, workflowWithTasks("w", "a", "b<a"))
		run := f.trigger("w")
		f.cluster.Advance(6 * time.Minute) // longer than a task waits for a worker
		got := resultsByTask(subscribe(t, f.client, run).next())
		for _, task := range []string{"a", "b"} {
			if len(got[task]) < 2 || got[task][0] != '!' {
				t.Errorf("task %s: the caller got %q, want an error with a text", task, got[task])
			}
		}
	})
}

// A caller that knows the id of another tenant's run gets the same answer as for a run that doesn't exist.
func TestRunOfOtherTenantLooksUnknown(t *testing.T) {
	testkit.Within(t, 2*searchDelay, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		other := f.node.ClientWith(t, f.node.TokenOf(t, f.cluster.AddTenant(t, "other"), auth.RoleSDK))
		run := f.trigger("w")
		task := f.stream.Next(t)
		f.stream.Started(t, task)
		f.stream.Completed(t, task, `{"secret":1}`)
		if got := resultsByTask(subscribe(t, f.client, run).next()); got["w"] != `{"secret":1}` {
			t.Fatalf("the run's own tenant got %q", got)
		}
		const none = state.RunID("00000000-0000-7000-8000-00000000ffff")
		got, want := subscribe(t, other, run).next(), subscribe(t, other, none).next()
		got.WorkflowRunId, want.WorkflowRunId = "", ""
		got.EventTimestamp, want.EventTimestamp = nil, nil
		if text := strings.ReplaceAll(got.String(), string(run), string(none)); text != want.String() || len(resultsByTask(got)) != 1 {
			t.Errorf("got %s for another tenant's run, but %s for an unknown run", text, want)
		}
	})
}

// Each error is short enough, but together they exceed the size of a message.
func TestManyLongErrorsFitIntoOneResult(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const limit = 4000
		f := newFixtureWith(t, transporttest.Config{MaxMessage: limit}, workflowWithTasks("w", "a", "b", "c", "d")).withWorker("w:a", "w:b", "w:c", "w:d")
		run := f.trigger("w")
		for _, a := range f.stream.Arrived(t) {
			f.stream.Failed(t, a, strings.Repeat("x", limit/4))
		}
		if e := subscribe(t, f.client, run).next(); proto.Size(e) > limit || len(e.GetResults()) != 4 {
			t.Errorf("got %d results in %d bytes, want 4 in at most %d", len(e.GetResults()), proto.Size(e), limit)
		}
	})
}
