package rpc_test

import (
	"testing"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A report counts as a heartbeat, in case the heartbeats themselves are late. If the attempt has moved to another
// worker, the report counts for neither of the two workers.
func TestReportCountsAsHeartbeat(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		first, old, a := f.worker, f.stream, f.assignTask()
		before := f.node.HeartbeatCount(first)
		old.Started(t, a)
		if got := f.node.HeartbeatCount(first); got != before+1 {
			t.Errorf("a report counted as %d heartbeats, want 1", got-before)
		}
		second := f.client.Register(t, workerRequest("w:w"))
		now := f.client.Listen(t, second)
		f.cluster.LoseLease(t, first, "not heard of")
		b := now.Next(t)
		if b.GetTaskRunExternalId() != a.GetTaskRunExternalId() {
			t.Fatalf("the other worker got order %v", b)
		}
		before = f.node.HeartbeatCount(first) + f.node.HeartbeatCount(second)
		old.Completed(t, a, "{}")
		if got := f.node.HeartbeatCount(first) + f.node.HeartbeatCount(second); got != before || f.cluster.FencedReports() != 1 {
			t.Errorf("%d reports were fenced, want 1, and they counted as %d heartbeats, want 0", f.cluster.FencedReports(), got-before)
		}
		now.Completed(t, b, "{}")
		if got := f.node.HeartbeatCount(second); got == 0 {
			t.Error("the other worker's report didn't count as a heartbeat")
		}
		if run, _ := f.cluster.View().Run(state.RunID(b.GetWorkflowRunId())); run.Status != state.Completed {
			t.Errorf("got run in state %s", run.Status)
		}
	})
}

// Tasks can read their attempt number, so after a restore from a backup, the cluster uses the same number again. The
// worker must get the new attempt, although its stream had an attempt with this number before. Its report about the
// lost attempt must not end the new one.
func TestAttemptNumberRepeatsAfterRestore(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		first := f.assignTask()
		f.stream.Completed(t, first, "{}")
		saved := f.cluster.View()
		again := func() *compat.AssignedAction {
			f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{
				TenantId: string(f.cluster.Tenant), Ids: []string{first.GetWorkflowRunId()},
			}}})
			return f.stream.Next(t)
		}
		lost := again()
		f.cluster.Restore(saved, 7)
		now := again()
		if lost.GetRetryCount() != 1 || now.GetRetryCount() != 1 || lost.GetJobRunId() == now.GetJobRunId() {
			t.Errorf("got order %v before the restore and %v after it", lost, now)
		}
		status := func() state.Status {
			run, _ := f.cluster.View().Run(state.RunID(first.GetWorkflowRunId()))
			return run.Status
		}
		f.stream.Completed(t, lost, "{}")
		if status() == state.Completed || f.cluster.FencedReports() != 1 {
			t.Errorf("after a report about the lost attempt, the run is %s, and %d reports were fenced", status(), f.cluster.FencedReports())
		}
		if f.stream.Completed(t, now, "{}"); status() != state.Completed {
			t.Errorf("got run in state %s", status())
		}
	})
}

// SDKs take a result without an error text for a cancellation.
func TestFailureWithoutRetryAndTextEndsRunWithError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		a := f.assignTask()
		f.must(f.client.Dispatcher.SendStepActionEvent(t.Context(), &compat.StepActionEvent{
			TaskRunExternalId: a.GetTaskRunExternalId(), JobRunId: a.GetJobRunId(), EventType: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, ShouldNotRetry: new(true),
		}))
		wantTaskStatus(t, f.cluster, a, state.Failed)
		if got := subscribe(t, f.client, state.RunID(a.GetWorkflowRunId())).next().GetResults()[0]; got.GetError() == "" {
			t.Errorf("the caller got %v, want an error with a text", got)
		}
	})
}

func TestInvalidOutputIsNotRetried(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, retriedWorkflow("w", 1)).withWorker("w:w")
		a := f.assignTask()
		f.stream.Completed(t, a, "{")
		wantTaskStatus(t, f.cluster, a, state.Failed)
	})
}

// Child runs inherit the on-lost setting of their parent, unless they have their own.
func TestChildInheritsOnLost(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		in := triggerRequest("w", "{}")
		in.AdditionalMetadata = new(`{"limpet.on_lost":"fail"}`)
		f.client.Trigger(t, in)
		parent := f.stream.Next(t)
		for index, c := range []struct {
			metadata string
			want     definition.OnLost
		}{{`{}`, definition.OnLostFail}, {`{"limpet.on_lost":"repin"}`, definition.OnLostRepin}} {
			child := triggerRequest("w", "{}")
			child.ParentId, child.ParentTaskRunExternalId = new(parent.GetWorkflowRunId()), new(parent.GetTaskRunExternalId())
			child.ChildIndex, child.AdditionalMetadata = new(int32(index)), new(c.metadata)
			id := f.client.Trigger(t, child)
			if run, _ := f.cluster.View().Run(id); run.OnLost != c.want {
				t.Errorf("a child with metadata %s has on_lost %s, want %s", c.metadata, run.OnLost, c.want)
			}
		}
	})
}
