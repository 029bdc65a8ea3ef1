package rpc_test

import (
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// durableWorker is a worker with a durable task, as an SDK runs it.
type durableWorker struct {
	t       testing.TB
	cluster *transporttest.Cluster
	client  *transporttest.Client
	id      state.WorkerID
	tasks   *transporttest.Stream
	steps   compatv1.V1Dispatcher_DurableTaskClient
	frames  *transporttest.Inbox[*compatv1.DurableTaskResponse] // receives from steps
}

func newDurableWorker(tb testing.TB, sdk compat.SDKS) *durableWorker {
	tb.Helper()
	return newDurableWorkerIn(tb, transporttest.New(tb, transporttest.Config{}), sdk)
}

func newDurableWorkerIn(tb testing.TB, cluster *transporttest.Cluster, sdk compat.SDKS) *durableWorker {
	tb.Helper()
	return newDurableWorkerAt(tb, cluster, 0, sdk)
}

func newDurableWorkerAt(tb testing.TB, cluster *transporttest.Cluster, node int, sdk compat.SDKS) *durableWorker {
	tb.Helper()
	return newDurableWorkerWith(tb, cluster, node, &compat.RuntimeInfo{Language: new(sdk)})
}

// ownSDK describes Limpet's Go SDK.
func ownSDK() *compat.RuntimeInfo {
	return &compat.RuntimeInfo{Language: new(compat.SDKS_GO), SdkVersion: new(limpetv1.OwnSDKVersion)}
}

func newDurableWorkerWith(tb testing.TB, cluster *transporttest.Cluster, node int, sdk *compat.RuntimeInfo) *durableWorker {
	tb.Helper()
	client := cluster.Nodes[node].Client(tb)
	r := oneTaskWorkflow("agent")
	r.Tasks[0].IsDurable, r.Tasks[0].Timeout = true, "24h"
	client.PutWorkflow(tb, r)
	client.PutWorkflow(tb, oneTaskWorkflow("child"))
	in := workerRequest("agent:agent", "child:child")
	in.SlotConfig["durable"] = 10
	in.RuntimeInfo = sdk
	w := &durableWorker{t: tb, cluster: cluster, client: client, id: client.Register(tb, in)}
	w.tasks = client.ListenWithContext(longContext(tb), tb, w.id)
	w.connect()
	return w
}

// longContext returns a context for a stream that must outlast the longest delays of durable tasks.
func longContext(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), 5*time.Minute)
	tb.Cleanup(cancel)
	return ctx
}

// connectTo opens a new stream for steps at the node with the given index.
func (w *durableWorker) connectTo(node int) {
	w.t.Helper()
	w.client = w.cluster.Nodes[node].Client(w.t)
	w.connect()
}

func (w *durableWorker) connect() {
	w.t.Helper()
	var err error
	if w.steps, err = w.client.Durable.DurableTask(longContext(w.t)); err != nil {
		w.t.Fatal(err)
	}
	steps, isRegistered := w.steps, false
	w.frames = transporttest.NewInbox(func() (*compatv1.DurableTaskResponse, error) {
		for { // skips the frames that keep the stream alive
			r, err := steps.Recv()
			if r.GetRegisterWorker() == nil || !isRegistered {
				isRegistered = true
				return r, err
			}
		}
	})
	w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
		RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: string(w.id)},
	}})
	if got := w.next().GetRegisterWorker().GetWorkerId(); got != string(w.id) {
		w.t.Fatalf("the registration is answered for worker %q, want %q", got, w.id)
	}
}

// disconnect closes the worker's side of the stream for steps. The node must end the stream without another frame.
func (w *durableWorker) disconnect() {
	w.t.Helper()
	if err := w.steps.CloseSend(); err != nil {
		w.t.Fatal(err)
	}
	if r, err := w.frames.Recv(); err == nil {
		w.t.Fatalf("the closed stream still sends %v", r)
	}
}

func (w *durableWorker) send(r *compatv1.DurableTaskRequest) {
	w.t.Helper()
	if err := w.steps.Send(r); err != nil {
		w.t.Fatal(err)
	}
}

func (w *durableWorker) next() *compatv1.DurableTaskResponse {
	w.t.Helper()
	return w.frames.Next(w.t)
}

func (w *durableWorker) sendSleep(a *compat.AssignedAction, length string) {
	w.t.Helper()
	w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{
		InvocationCount: a.GetDurableTaskInvocationCount(), DurableTaskExternalId: a.GetTaskRunExternalId(),
		WaitForConditions: &compatv1.DurableEventListenerConditions{SleepConditions: []*compatv1.SleepMatchCondition{{
			Base: &compatv1.BaseMatchCondition{ReadableDataKey: "sleep", OrGroupId: "g"}, SleepFor: length,
		}}},
	}}})
}

func (w *durableWorker) sleep(a *compat.AssignedAction, length string) *compatv1.DurableEventLogEntryRef {
	w.t.Helper()
	w.sendSleep(a, length)
	r := w.next()
	if r.GetWaitForAck() == nil {
		w.t.Fatalf("the wait is answered with %v, want its position", r)
	}
	return r.GetWaitForAck().GetRef()
}

func TestDurableTaskIsEvictedAndRestored(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // an evicted task returns to the same worker after a second
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.startTask()
		if a.GetDurableTaskInvocationCount() != 1 || a.AdditionalMetadata != nil {
			t.Errorf("the first invocation has the number %d and the metadata %q, want 1 and none", a.GetDurableTaskInvocationCount(), a.GetAdditionalMetadata())
		}
		w.tasks.Started(t, a)
		if ref := w.sleep(a, "1h"); ref.GetBranchId() != 1 || ref.GetNodeId() != 1 {
			t.Errorf("the first step is %v, want 1/1", ref)
		}
		w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{
			InvocationCount: 1, DurableTaskExternalId: a.GetTaskRunExternalId(), Reason: new("waits for long"),
		}}})
		if got := w.next().GetEvictionAck().GetInvocationCount(); got != 1 {
			t.Fatalf("the eviction is confirmed for invocation %d, want 1", got)
		}
		w.cluster.Advance(time.Hour)
		b := w.tasks.Next(t)
		if b.GetDurableTaskInvocationCount() != 2 || b.GetRetryCount() != 0 || b.GetAdditionalMetadata() != `{"limpet.resumed":"warm"}` {
			t.Errorf("after the sleep, the worker gets %v, want invocation 2 without a retry, on the same worker", b)
		}
		w.askForResult(w.sleep(b, "1h"))
		done := w.next().GetEntryCompleted()
		if want := `{"CREATE":{"sleep":[{"sleep_duration":"1h"}]}}`; string(done.GetPayload()) != want || done.GetRef().GetInvocationCount() != 2 {
			t.Errorf("the sleep returns %v, want %s", done, want)
		}
		w.tasks.Completed(t, a, `{"from":"the old invocation"}`) // has no effect
		w.tasks.Completed(t, b, `{"ok":true}`)
		run, _ := w.cluster.View().TaskRun(state.TaskRunID(b.GetTaskRunExternalId()))
		if run.Status != state.Completed || string(run.Output) != `{"ok":true}` {
			t.Errorf("the task is %s with the output %s, want the output of its second invocation", run.Status, run.Output)
		}
	})
}

// askForResult tells the node in one frame that tasks wait for the results of the steps.
func (w *durableWorker) askForResult(refs ...*compatv1.DurableEventLogEntryRef) {
	w.t.Helper()
	m := &compatv1.DurableTaskWorkerStatusRequest{WorkerId: string(w.id)}
	for _, ref := range refs {
		m.WaitingEntries = append(m.WaitingEntries, &compatv1.DurableTaskAwaitedCompletedEntry{
			DurableTaskExternalId: ref.GetDurableTaskExternalId(), InvocationCount: ref.GetInvocationCount(), BranchId: ref.GetBranchId(), NodeId: ref.GetNodeId(),
		})
	}
	w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WorkerStatus{WorkerStatus: m}})
}

func TestResultsOfStepsGoOnlyToTheirWorker(t *testing.T) {
	for _, caller := range []string{"another tenant", "another token"} {
		t.Run(caller, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_GO)
				a := w.startTask()
				ref := w.sleep(a, "1m")
				node, tenant := w.cluster.Nodes[0], w.cluster.Tenant
				if caller == "another tenant" {
					tenant = w.cluster.AddTenant(t, "other")
				}
				other := &durableWorker{t: t, client: node.ClientWith(t, node.TokenOf(t, tenant, auth.RoleAdmin)), id: w.id}
				other.connect()
				other.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{
					InvocationCount: 1, DurableTaskExternalId: a.GetTaskRunExternalId(),
				}}})
				if r := other.next(); r.GetMemoAck() != nil {
					t.Fatalf("the step is answered with %v, want a refusal", r)
				}
				w.cluster.Advance(time.Minute)
				if w.next().GetEntryCompleted() == nil {
					t.Fatal("the worker of the task has not received the result")
				}
				other.askForResult(ref)
				if got := other.frames.Arrived(t); len(got) > 0 {
					t.Errorf("the other caller receives %v, want nothing", got)
				}
			})
		})
	}
}

// The worker would stop the function without a report, and the task would wait for its timeout.
func TestLaggingNodeDoesNotStopNewerInvocation(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		ref := w.sleep(w.startTask(), "1h")
		w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: &limpetv1.EvictTask{
			TenantId: string(w.cluster.Tenant), TaskRunId: ref.GetDurableTaskExternalId(),
		}}})
		ref.InvocationCount = 2 // the node has not applied this assignment
		w.askForResult(ref)
		for _, r := range w.frames.Arrived(t) {
			if r.GetServerEvict().GetInvocationCount() == 2 {
				t.Errorf("the worker receives %v, want no end of the invocation that it runs", r)
			}
		}
	})
}

// Some workers never receive the cancellation of a task.
func TestCancelledTaskStopsWaiting(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // the cancellation gets a second to arrive first
		w := newDurableWorker(t, compat.SDKS_RUBY)
		ref := w.sleep(w.startTask(), "1h")
		w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: string(w.cluster.Tenant), Ids: []string{ref.GetDurableTaskExternalId()},
		}}})
		if r := w.next(); r.GetServerEvict().GetInvocationCount() != 1 {
			t.Errorf("the worker receives %v, want the end of invocation 1", r)
		}
	})
}

// sleepAfterChild returns a worker whose task has started a child and has slept, and the step of the sleep. Both steps have
// ended, but the worker has asked only for the result of the sleep.
func sleepAfterChild(t *testing.T) (*durableWorker, *compatv1.DurableEventLogEntryRef) {
	t.Helper()
	w := newDurableWorker(t, compat.SDKS_PYTHON)
	a := w.startTask()
	w.send(childrenFrame(a, triggerRequest("child", "{}")))
	w.next()
	w.tasks.Completed(t, w.tasks.Next(t), `{}`)
	ref := w.sleep(a, "1m")
	w.askForResult(ref)
	w.cluster.Advance(time.Minute)
	return w, ref
}

// Otherwise, each such child run would delay a replay by a second.
func TestChildThatIsNotAwaitedDelaysNoResult(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w, _ := sleepAfterChild(t)
		if got := w.frames.Arrived(t); len(got) != 1 || got[0].GetEntryCompleted().GetRef().GetNodeId() != 2 {
			t.Errorf("the worker receives %v, want only the result of the sleep", got)
		}
	})
}

// A task can await a child run long after it has ended, and after the results of later steps.
func TestChildThatIsAwaitedLate(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w, ref := sleepAfterChild(t)
		w.next() // the result of the sleep
		ref.NodeId = 1
		w.askForResult(ref)
		if got := w.frames.Arrived(t); len(got) != 1 || got[0].GetEntryCompleted().GetRef().GetNodeId() != 1 {
			t.Errorf("the worker receives %v, want only the result of the child run", got)
		}
	})
}

// A worker that never asks for results can't tell the node that one is missing.
func TestResultIsRepeatedIfTaskDoesNotReact(t *testing.T) {
	testkit.Within(t, 2*time.Second, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		w.sleep(w.startTask(), "1m")
		time.Sleep(time.Millisecond) // a frame at the same instant as the result would count as a reaction
		w.cluster.Advance(time.Minute)
		for _, which := range []string{"first", "second"} {
			if got := w.next(); got.GetEntryCompleted().GetRef().GetNodeId() != 1 {
				t.Fatalf("the %s frame is %v, want the result of step 1", which, got)
			}
		}
	})
}

func TestResultsAfterReconnect(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		w.sleep(a, "3s")
		w.disconnect()
		w.cluster.Advance(3 * time.Second)
		w.connect()
		if got := w.next().GetEntryCompleted().GetRef().GetNodeId(); got != 1 {
			t.Errorf("after it has connected again, the worker gets the result of step %d, want 1", got)
		}
	})
}

// If a node lags behind the cluster, it applies steps only after their worker has connected to it.
func TestResultOfStepThatNodeAppliesLate(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // the stream looks for such steps once a second
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		w.cluster.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{
			TenantId: string(w.cluster.Tenant), TaskRunId: a.GetTaskRunExternalId(), Conditions: []*limpetv1.StepCondition{transporttest.Sleep(time.Minute, "g")},
		}}})
		w.cluster.Advance(time.Minute)
		if got := w.next().GetEntryCompleted().GetRef().GetNodeId(); got != 1 {
			t.Errorf("the worker gets the result of step %d, want 1", got)
		}
	})
}

// The Python SDK holds back all results behind one that the task doesn't wait for. A result that it has received
// must not delay the next one.
func TestReceivedResultIsNotRepeatedAfterReconnect(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const received = 30
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		a := w.startTask()
		for step := int64(1); step <= received; step++ {
			w.askForResult(w.sleep(a, "0s"))
			if got := w.next().GetEntryCompleted().GetRef().GetNodeId(); got != step {
				t.Fatalf("the worker gets the result of step %d, want %d", got, step)
			}
		}
		last := w.sleep(a, "1h")
		w.disconnect()
		w.connect()
		w.askForResult(last)
		w.wantFrames("evicted 1") // the worker may have asked for an eviction
		w.cluster.Advance(time.Hour)
		if got := w.next().GetEntryCompleted().GetRef().GetNodeId(); got != last.GetNodeId() {
			t.Errorf("after it has connected again, the worker gets the result of step %d, want %d, which the task waits for", got, last.GetNodeId())
		}
	})
}

// A worker can't know whether a step was applied if its stream has broken before the answer. So it repeats the step with the
// same request id.
func TestRepeatedStepIsAppliedOnce(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		child := func(requestID string, index int32) *compatv1.DurableTaskRunAckEntry {
			w.send(&compatv1.DurableTaskRequest{RequestId: requestID, Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{
				InvocationCount: 1, DurableTaskExternalId: a.GetTaskRunExternalId(), TriggerOpts: []*compatv1.TriggerWorkflowRequest{{Name: "child", Input: `{}`, ChildIndex: &index}},
			}}})
			runs := w.next().GetTriggerRunsAck().GetRunEntries()
			if len(runs) != 1 {
				t.Fatalf("the step has started the runs %v, want one", runs)
			}
			return runs[0]
		}
		first := child("id-1", 0)
		w.disconnect()
		w.connect()
		if again := child("id-1", 0); !proto.Equal(again, first) {
			t.Errorf("the repeated step returns %v, want the same run as before: %v", again, first)
		}
		if other := child("id-2", 1); other.GetNodeId() != first.GetNodeId()+1 || other.GetWorkflowRunExternalId() == first.GetWorkflowRunExternalId() {
			t.Errorf("a step with another id returns %v, want a new run at the next position after %v", other, first)
		}
	})
}

// The published engine identifies a child run by its index alone, and reports another run with this index as non-determinism.
func TestChildIndexIsUsedOnce(t *testing.T) {
	child := func(name, input string, index int32) *compatv1.TriggerWorkflowRequest {
		return &compatv1.TriggerWorkflowRequest{Name: name, Input: input, ChildIndex: &index}
	}
	withKey := child("other", `{}`, 0)
	withKey.ChildKey = new("k")
	for _, c := range []struct {
		name    string
		runs    []*compatv1.TriggerWorkflowRequest
		refused bool
	}{
		{"the same run", []*compatv1.TriggerWorkflowRequest{child("child", `{}`, 0)}, false},
		{"another index", []*compatv1.TriggerWorkflowRequest{child("other", `{}`, 2)}, false},
		{"a child key", []*compatv1.TriggerWorkflowRequest{withKey}, false},
		{"another input", []*compatv1.TriggerWorkflowRequest{child("child", `{"n":1}`, 0)}, true},
		{"the index of the first workflow", []*compatv1.TriggerWorkflowRequest{child("other", `{}`, 0)}, true},
		{"the index of the second workflow", []*compatv1.TriggerWorkflowRequest{child("child", `{}`, 1)}, true},
		{"twice in one step", []*compatv1.TriggerWorkflowRequest{child("child", `{}`, 2), child("other", `{}`, 2)}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				w := newDurableWorker(t, compat.SDKS_GO)
				w.client.PutWorkflow(t, oneTaskWorkflow("other"))
				a := w.startTask()
				spawn := func(runs ...*compatv1.TriggerWorkflowRequest) *compatv1.DurableTaskResponse {
					w.send(childrenFrame(a, runs...))
					return w.next()
				}
				if got := spawn(child("child", `{}`, 0), child("other", `{}`, 1)); got.GetTriggerRunsAck() == nil {
					t.Fatalf("the first step is answered with %v, want two runs", got)
				}
				got := spawn(c.runs...)
				refused := got.GetError().GetErrorType() == compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM &&
					strings.Contains(got.GetError().GetErrorMessage(), "non-determinism")
				if refused != c.refused || !refused && got.GetTriggerRunsAck() == nil {
					t.Errorf("the second step is answered with %v, want refused = %v", got, c.refused)
				}
			})
		})
	}
}

// Other streams only accept small messages. Steps contain the data of a task.
func TestLargeStep(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		input := `{"text":"` + strings.Repeat("x", 1<<20) + `"}`
		w.send(childrenFrame(a, &compatv1.TriggerWorkflowRequest{Name: "child", Input: input, ChildIndex: new(int32(0))}))
		if got := w.next(); len(got.GetTriggerRunsAck().GetRunEntries()) != 1 {
			t.Errorf("a child run with an input of 1 MB is answered with %v, want a new run", got)
		}
	})
}

func TestMemoAndChildRunOfDurableTask(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		task := a.GetTaskRunExternalId()
		memo := &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{InvocationCount: 1, DurableTaskExternalId: task, Key: []byte("k")}}}
		w.send(memo)
		ack := w.next().GetMemoAck()
		if ack.GetMemoAlreadyExisted() || ack.GetRef().GetNodeId() != 1 {
			t.Errorf("the new memo is answered with %v, want no value at step 1", ack)
		}
		w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_CompleteMemo{CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{Ref: ack.GetRef(), Payload: []byte(`7`), MemoKey: []byte("k")}}})
		if r := w.next().GetEntryCompleted(); r.GetRef().GetNodeId() != 1 || len(r.GetPayload()) != 0 {
			t.Errorf("the value is confirmed with %v, want an empty result of step 1", r)
		}
		w.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{
			InvocationCount: 1, DurableTaskExternalId: task, TriggerOpts: []*compatv1.TriggerWorkflowRequest{{Name: "child", Input: `{}`, ChildIndex: new(int32(0))}},
		}}})
		if runs := w.next().GetTriggerRunsAck().GetRunEntries(); len(runs) != 1 || runs[0].GetNodeId() != 2 || runs[0].GetWorkflowRunExternalId() == "" {
			t.Fatalf("the child runs are %v, want one at step 2", runs)
		}
		child := w.tasks.Next(t)
		w.tasks.Completed(t, child, `{"n":1}`)
		if r := w.next().GetEntryCompleted(); r.GetRef().GetNodeId() != 2 || string(r.GetPayload()) != `{"n":1}` {
			t.Errorf("the result of the child run is %v, want its output", r)
		}
	})
}

// Without an answer, SDKs wait for up to a minute, or forever.
func TestEveryFrameOfDurableTaskIsAnswered(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		ctx, cancel := context.WithCancel(transporttest.Context(t))
		defer cancel()
		stream, err := f.client.Durable.DurableTask(ctx)
		if err != nil {
			t.Fatal(err)
		}
		ask := func(r *compatv1.DurableTaskRequest) *compatv1.DurableTaskResponse {
			t.Helper()
			if err := stream.Send(r); err != nil {
				t.Fatal(err)
			}
			answer, err := stream.Recv()
			if err != nil {
				t.Fatal(err)
			}
			return answer
		}
		hello := ask(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: "w"},
		}})
		if hello.GetRegisterWorker().GetWorkerId() != "w" {
			t.Errorf("got %v as the answer to the registration", hello)
		}
		ref := &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: "t", InvocationCount: 2}
		for name, r := range map[string]*compatv1.DurableTaskRequest{
			"memo": {Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{DurableTaskExternalId: "t", InvocationCount: 2}}},
			"children": {Message: &compatv1.DurableTaskRequest_TriggerRuns{
				TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{DurableTaskExternalId: "t", InvocationCount: 2},
			}},
			"wait": {Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{DurableTaskExternalId: "t", InvocationCount: 2}}},
			"evict": {Message: &compatv1.DurableTaskRequest_EvictInvocation{
				EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{DurableTaskExternalId: "t", InvocationCount: 2},
			}},
			"memo's value": {Message: &compatv1.DurableTaskRequest_CompleteMemo{CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{Ref: ref}}},
		} {
			no := ask(r).GetError()
			if no.GetRef().GetDurableTaskExternalId() != "t" || no.GetRef().GetInvocationCount() != 2 || no.GetErrorMessage() == "" {
				t.Errorf("%s: got answer %v", name, no)
			}
		}

		quiet, err := f.client.Durable.ListenForDurableEvent(ctx)
		if err != nil {
			t.Fatal(err)
		}
		if err := quiet.Send(&compatv1.ListenForDurableEventRequest{}); err != nil {
			t.Fatal(err)
		}
		if err := quiet.CloseSend(); err != nil {
			t.Fatal(err)
		}
		if e, err := quiet.Recv(); e != nil || !errors.Is(err, io.EOF) {
			t.Errorf("the stream ended with %v, %v, want EOF", e, err)
		}
	})
}

// Otherwise, the steps that wait for an answer would fail in each election that takes longer than usual.
func TestDurableStreamSurvivesShortIsolation(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // after an isolation, the stream checks its node once a second
		w := newDurableWorker(t, compat.SDKS_GO)
		a := w.startTask()
		hub := w.cluster.Nodes[0].Hub
		hub.SetIsolated(true)
		if ref := w.sleep(a, "1h"); ref.GetNodeId() != 1 {
			t.Errorf("during the isolation, the first step is %v, want 1/1", ref)
		}
		hub.SetIsolated(false)
		if ref := w.sleep(a, "1h"); ref.GetNodeId() != 2 {
			t.Errorf("after the isolation, the second step is %v, want 1/2", ref)
		}
		hub.Shutdown("the test ends")
		if r, err := w.frames.Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("when the node stops, the stream returns %v and %v, want UNAVAILABLE", r, err)
		}
	})
}

// After a node has died, SDKs open the stream for steps some seconds later than the stream for tasks. A step that a task
// takes before is lost, and the task fails.
func TestDurableTaskStartsAfterTheStepsStreamIsBack(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		w := newDurableWorker(t, compat.SDKS_PYTHON)
		w.tasks.Close()
		_ = w.tasks.WaitForEnd()
		w.tasks = w.client.Listen(t, w.id)
		w.client.Trigger(t, triggerRequest("agent", `{}`))
		w.client.Trigger(t, triggerRequest("child", `{}`))
		if a := w.tasks.Next(t); a.GetActionId() != "child:child" {
			t.Errorf("after it has connected again, the worker first gets %s, want the task without steps", a.GetActionId())
		}
	})
}
