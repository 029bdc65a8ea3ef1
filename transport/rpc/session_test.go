package rpc_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestReconnectedWorkerGetsUnstartedTasks(t *testing.T) {
	testkit.Within(t, transporttest.DefaultRedeliverAfter, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{Nodes: 2}, oneTaskWorkflow("w")).withWorker("w:w")
		second := f.cluster.Nodes[1].Client(t)
		started := f.client.Trigger(t, triggerRequest("w", `{"n":1}`))
		a := f.stream.Next(t)
		f.stream.Started(t, a)
		waiting := f.client.Trigger(t, triggerRequest("w", `{"n":2}`))
		f.stream.Next(t)

		again := second.Listen(t, f.worker)
		b := again.Next(t)
		if b.GetWorkflowRunId() != string(waiting) || b.GetRetryCount() != 0 {
			t.Errorf("run %s was sent again, want %s", b.GetWorkflowRunId(), waiting)
		}
		transporttest.WantError(t, f.stream.WaitForEnd(), transporttest.Unavailable(session.ErrReplaced))
		third := f.client.Trigger(t, triggerRequest("w", `{"n":3}`))
		if c := again.Next(t); c.GetWorkflowRunId() != string(third) {
			t.Errorf("run %s was sent, want %s", c.GetWorkflowRunId(), third)
		}
		// The worker reports the end of the first task through the new node.
		again.Completed(t, a, "{}")
		if r, _ := f.cluster.View().Run(started); r.Status != state.Completed {
			t.Errorf("got run in state %s", r.Status)
		}
	})
}

func TestStartedTaskIsNotRedelivered(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{Nodes: 2, RedeliverAfter: time.Hour}, oneTaskWorkflow("w")).withWorker("w:w")
		second := f.cluster.Nodes[1].Client(t)
		f.client.Trigger(t, triggerRequest("w", `{"n":1}`))
		a := f.stream.Next(t)

		again := second.Listen(t, f.worker)
		again.Started(t, a) // the worker has started the task before it connected to the other node, and reports this only now
		next := f.client.Trigger(t, triggerRequest("w", `{"n":2}`))
		if b := again.Next(t); b.GetWorkflowRunId() != string(next) {
			t.Errorf("run %s was sent, want %s", b.GetWorkflowRunId(), next)
		}
	})
}

func TestNewerStreamReplacesOldOne(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		now := f.client.Listen(t, f.worker)
		transporttest.WantError(t, f.stream.WaitForEnd(), transporttest.Unavailable(session.ErrReplaced))
		run := f.trigger("w")
		if a := now.Next(t); a.GetWorkflowRunId() != string(run) {
			t.Errorf("got order %v", a)
		}
	})
}

func TestIsolatedNodeEndsStreams(t *testing.T) {
	testkit.Within(t, transporttest.DefaultRedeliverAfter, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		s := subscribe(t, f.client, f.trigger("w"))
		f.stream.Next(t)
		s.waitUntilServed()

		f.node.Hub.SetIsolated(true)
		transporttest.WantError(t, f.stream.WaitForEnd(), transporttest.Unavailable(session.ErrIsolated))
		_, err := s.stream.Recv()
		transporttest.WantError(t, err, transporttest.Unavailable(session.ErrIsolated))
		refused, err := f.client.Dispatcher.ListenV2(transporttest.Context(t), &compat.WorkerListenRequest{WorkerId: string(f.worker)})
		if err != nil {
			t.Fatal(err)
		}
		_, err = refused.Recv()
		transporttest.WantError(t, err, transporttest.Unavailable(session.ErrIsolated))

		f.node.Hub.SetIsolated(false)
		if a := f.client.Listen(t, f.worker).Next(t); a.GetTaskName() != "w" {
			t.Errorf("got order %v", a)
		}
	})
}

func TestStoppingNodeEndsStreams(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		s := subscribe(t, f.client, f.trigger("w"))
		f.stream.Next(t)
		s.waitUntilServed()
		f.node.Stop()
		transporttest.WantError(t, f.stream.WaitForEnd(), transporttest.Unavailable(apierror.ErrShuttingDown))
		_, err := s.stream.Recv()
		transporttest.WantError(t, err, transporttest.Unavailable(apierror.ErrShuttingDown))
		if err := f.node.Hub.Close(transporttest.Context(t)); err != nil {
			t.Fatal(err)
		}
		if w, _ := f.cluster.View().Worker(f.worker); w.Lease.State == state.LeaseLive {
			t.Errorf("the lease is still %s", w.Lease.State)
		}
	})
}

func TestBrokenStreamSuspectsLease(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t).withWorker("w:w")
		f.stream.Close()
		synctest.Wait()
		if w, _ := f.cluster.View().Worker(f.worker); w.Lease.State != state.LeaseSuspect {
			t.Errorf("got lease %s, want suspect", w.Lease.State)
		}
	})
}

// suspectNode makes the cluster suspect the sessions at the node, as the leader does if the node seems dead.
func (f *fixture) suspectNode() {
	f.t.Helper()
	f.cluster.Propose(f.t, &limpetv1.Command{Kind: &limpetv1.Command_SuspectSessions{
		SuspectSessions: &limpetv1.SuspectSessions{Node: string(f.node.Name()), Reason: "the node is gone", Why: fsm.ReasonToProto(cause.Quote("the node is gone"))},
	}})
}

func TestSuspectedSessionReattaches(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		f.suspectNode()
		f.trigger("w")
		f.stream.Next(t)
		if w, _ := f.cluster.View().Worker(f.worker); w.Lease.State != state.LeaseLive {
			t.Errorf("got lease %s, want live", w.Lease.State)
		}
	})
}

func TestStaleLossIsRefusedAfterReattach(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		judged, _ := f.cluster.View().Worker(f.worker) // the old lease, from which a leader may have concluded that the worker is lost
		f.suspectNode()
		f.trigger("w")
		f.stream.Next(t)
		res := f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
			WorkerId: string(f.worker), Epoch: judged.Lease.Epoch, Session: string(judged.Lease.Session), Reason: "no heartbeat", Why: fsm.ReasonToProto(cause.Quote("no heartbeat")),
		}}})
		if w, _ := f.cluster.View().Worker(f.worker); res.Refusal == nil || w.Lease.State != state.LeaseLive {
			t.Errorf("got lease %s and refusal %v, want a live lease and a refusal", w.Lease.State, res.Refusal)
		}
	})
}

// If a node is wrongly considered dead, it keeps the streams of draining workers, which still have tasks to finish.
func TestDrainingWorkerKeepsStreamOfSuspectedNode(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		run := f.trigger("w")
		f.stream.Started(t, f.stream.Next(t))
		f.trigger("w") // give the worker a second task, so that its drain isn't complete when the first one ends
		f.stream.Started(t, f.stream.Next(t))
		w, _ := f.cluster.View().Worker(f.worker)
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(w.Tenant), WorkerId: string(f.worker), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
		}}})
		f.suspectNode()
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: string(w.Tenant), Ids: []string{string(run)},
		}}})
		// A message on the stream shows that the stream is still open.
		if a := f.stream.Next(t); a.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || a.GetWorkflowRunId() != string(run) {
			t.Errorf("got order %v", a)
		}
	})
}

// When the last task of a draining worker ends, the worker's lease ends too. In an earlier build, the worker was not
// told to cancel this task, and continued to work on it.
func TestDrainedWorkerGetsLastCancel(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		a := f.assignTask()
		f.stream.Started(t, a)
		w, _ := f.cluster.View().Worker(f.worker)
		f.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: string(w.Tenant), WorkerId: string(f.worker), Mode: limpetv1.WorkerMode_WORKER_MODE_DRAINING,
		}}})
		f.cluster.Advance(61 * time.Second)
		if w, _ := f.cluster.View().Worker(f.worker); w.Lease.State != state.LeaseLost {
			t.Fatalf("the lease is %s, so the worker has not drained", w.Lease.State)
		}
		if order := f.stream.Next(t); order.GetActionType() != compat.ActionType_CANCEL_STEP_RUN || order.GetTaskRunExternalId() != a.GetTaskRunExternalId() {
			t.Errorf("got order %v, want one to cancel the task", order)
		}
	})
}

func TestLostLeaseEndsStream(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		run := f.trigger("w")
		a := f.stream.Next(t)
		f.stream.Started(t, a)
		w, _ := f.cluster.View().Worker(f.worker)
		res := f.cluster.LoseLease(t, f.worker, "not heard of")
		if res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		transporttest.WantError(t, f.stream.WaitForEnd(), transporttest.Unavailable(session.ErrLeaseLost, "not heard of"))
		// The worker is still alive. It connects again, gets a new lease, and receives the next attempt of the task run.
		again := f.client.Listen(t, f.worker)
		b := again.Next(t)
		if b.GetWorkflowRunId() != string(run) || b.GetRetryCount() <= a.GetRetryCount() {
			t.Errorf("got order %v", b)
		}
		if now, _ := f.cluster.View().Worker(f.worker); now.Lease.Epoch <= w.Lease.Epoch {
			t.Errorf("got epoch %d after %d", now.Lease.Epoch, w.Lease.Epoch)
		}
	})
}

func TestUnsubscribedWorkerStaysGone(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		a := f.assignTask()
		if _, err := f.client.Dispatcher.Unsubscribe(transporttest.Context(t), &compat.WorkerUnsubscribeRequest{WorkerId: string(f.worker)}); err != nil {
			t.Fatal(err)
		}
		f.stream.Completed(t, a, "{}") // the task ends after the worker has unsubscribed
		f.stream.Close()
		_ = f.stream.WaitForEnd()
		f.node.Stop()
		if err := f.node.Hub.Close(transporttest.Context(t)); err != nil {
			t.Fatal(err)
		}
		if w, _ := f.cluster.View().Worker(f.worker); w.Lease.State != state.LeaseLost || w.Lease.Epoch != 1 {
			t.Errorf("got lease %s with epoch %d, want lost with epoch 1", w.Lease.State, w.Lease.Epoch)
		}
	})
}

func TestCallsWaitForLeader(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		a := f.assignTask()

		f.cluster.SetLeader(false)
		if _, err := f.client.Dispatcher.Heartbeat(transporttest.Context(t), &compat.HeartbeatRequest{WorkerId: string(f.worker)}); err != nil {
			t.Errorf("a heartbeat without a leader failed: %v", err)
		}
		done := make(chan error, 2)
		go func() {
			_, err := f.client.Dispatcher.SendStepActionEvent(transporttest.Context(t), &compat.StepActionEvent{
				TaskRunExternalId: a.GetTaskRunExternalId(), JobRunId: a.GetJobRunId(), RetryCount: new(a.GetRetryCount()),
				EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, EventPayload: "{}",
			})
			done <- err
		}()
		go func() {
			_, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("w", "{}"))
			done <- err
		}()
		transporttest.WantNow(t, "both calls wait", func() bool { return len(done) == 0 })
		f.cluster.SetLeader(true)
		for range 2 {
			if err := <-done; err != nil {
				t.Error(err)
			}
		}
		f.stream.Next(t)
	})
}

func TestCallsWithoutLeaderTimeOut(t *testing.T) {
	testkit.Within(t, call.LeaderTimeout+2*call.ReadTimeout, func(t *testing.T) { // one change and two reads
		f := newFixture(t, oneTaskWorkflow("w"))
		f.cluster.SetLeader(false)
		_, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("w", "{}"))
		transporttest.WantError(t, err, transporttest.Unavailable(apierror.ErrUnknownOutcome, "workflow w"))
		// Without the cluster, the node can't check whether a worker exists, so it must not send the worker away.
		const unknown = "0190d3a4-0000-7000-8000-00000000000a"
		if _, err := f.client.Dispatcher.Heartbeat(transporttest.Context(t), &compat.HeartbeatRequest{WorkerId: unknown}); err != nil {
			t.Error(err)
		}
		stream, err := f.client.Dispatcher.ListenV2(transporttest.Context(t), &compat.WorkerListenRequest{WorkerId: unknown})
		if err != nil {
			t.Fatal(err)
		}
		_, err = stream.Recv()
		transporttest.WantError(t, err, transporttest.Unavailable(call.ErrNotUpToDate))
	})
}

func TestSubscriptionSurvivesReset(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
		run := f.trigger("w")
		s := subscribe(t, f.client, run)
		a := f.stream.Next(t)
		f.node.Hub.Reset()
		f.stream.Completed(t, a, `{"n":1}`)
		f.node.Hub.Reset()
		if got := resultsByTask(s.next())["w"]; got != `{"n":1}` {
			t.Errorf("got result %q", got)
		}
	})
}

func TestOldListenCountsAsHeartbeat(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		id := f.client.Register(t, workerRequest("w:w"))
		stream, err := f.client.Dispatcher.Listen(transporttest.Context(t), &compat.WorkerListenRequest{WorkerId: string(id)})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := stream.Header(); err != nil {
			t.Fatal(err)
		}
		if f.node.HeartbeatCount(id) == 0 {
			t.Error("the stream did not count as a heartbeat")
		}
		run := f.trigger("w")
		if a, err := stream.Recv(); err != nil || a.GetWorkflowRunId() != string(run) {
			t.Errorf("got %v, %v from the stream", a, err)
		}
	})
}
