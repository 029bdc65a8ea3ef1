package agent

import (
	"errors"
	"io"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

type (
	request  = compatv1.DurableTaskRequest
	response = compatv1.DurableTaskResponse
)

// stepRef returns the reference to a step of the first invocation of a task.
func stepRef(task string, node int64) *compatv1.DurableEventLogEntryRef {
	return &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: task, InvocationCount: 1, BranchId: 1, NodeId: node}
}

func registerRequest() *request {
	return &request{Message: &compatv1.DurableTaskRequest_RegisterWorker{RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: "w"}}}
}

func waitRequest(task string) *request {
	return &request{Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{DurableTaskExternalId: task, InvocationCount: 1}}}
}

func memoRequest(task string) *request {
	return &request{Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{DurableTaskExternalId: task, InvocationCount: 1}}}
}

func memoValueRequest(task string, node int64) *request {
	return &request{Message: &compatv1.DurableTaskRequest_CompleteMemo{CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{Ref: stepRef(task, node)}}}
}

func childRequest(task string) *request {
	return &request{Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{DurableTaskExternalId: task, InvocationCount: 1}}}
}

func evictRequest(task string) *request {
	return &request{Message: &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{DurableTaskExternalId: task, InvocationCount: 1}}}
}

func statusRequest(task string, node int64) *request {
	return &request{Message: &compatv1.DurableTaskRequest_WorkerStatus{WorkerStatus: &compatv1.DurableTaskWorkerStatusRequest{
		WorkerId: "w", WaitingEntries: []*compatv1.DurableTaskAwaitedCompletedEntry{{DurableTaskExternalId: task, InvocationCount: 1, BranchId: 1, NodeId: node}},
	}}}
}

func registerAck() *response {
	return &response{Message: &compatv1.DurableTaskResponse_RegisterWorker{RegisterWorker: &compatv1.DurableTaskResponseRegisterWorker{WorkerId: "w"}}}
}

func waitAck(task string, node int64) *response {
	return &response{Message: &compatv1.DurableTaskResponse_WaitForAck{WaitForAck: &compatv1.DurableTaskEventWaitForAckResponse{Ref: stepRef(task, node)}}}
}

func memoAck(task string, node int64) *response {
	return &response{Message: &compatv1.DurableTaskResponse_MemoAck{MemoAck: &compatv1.DurableTaskEventMemoAckResponse{Ref: stepRef(task, node)}}}
}

func childAck(task string, node int64) *response {
	return &response{Message: &compatv1.DurableTaskResponse_TriggerRunsAck{TriggerRunsAck: &compatv1.DurableTaskEventTriggerRunsAckResponse{
		DurableTaskExternalId: task, InvocationCount: 1, RunEntries: []*compatv1.DurableTaskRunAckEntry{{BranchId: 1, NodeId: node}},
	}}}
}

func stepResult(task string, node int64) *response {
	return &response{Message: &compatv1.DurableTaskResponse_EntryCompleted{EntryCompleted: &compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: stepRef(task, node)}}}
}

func stepError(task string) *response {
	return &response{Message: &compatv1.DurableTaskResponse_Error{Error: &compatv1.DurableTaskErrorResponse{Ref: stepRef(task, 0)}}}
}

func evictionAck(task string) *response {
	return &response{Message: &compatv1.DurableTaskResponse_EvictionAck{EvictionAck: &compatv1.DurableTaskEvictionAckResponse{DurableTaskExternalId: task, InvocationCount: 1}}}
}

func stopNotice(task string, count int32) *response {
	return &response{Message: &compatv1.DurableTaskResponse_ServerEvict{ServerEvict: &compatv1.DurableTaskServerEvictNotice{
		DurableTaskExternalId: task, InvocationCount: count, Reason: evictionReason,
	}}}
}

// playSteps returns a stream without a node, after the given requests, responses and pauses.
func playSteps(history ...any) *stepStream {
	s := newStepStream()
	for _, h := range history {
		switch h := h.(type) {
		case *request:
			s.addRequest(h)
		case *response:
			s.handleResponse(h)
		case time.Duration:
			<-time.After(h)
		}
	}
	return s
}

func (b *testBed) openSteps(t *testing.T) compatv1.V1Dispatcher_DurableTaskClient {
	t.Helper()
	s, err := compatv1.NewV1DispatcherClient(b.dialProxy(t, "t")).DurableTask(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestStepStreamMovesToOtherNode(t *testing.T) {
	testkit.Within(t, firstPause, func(t *testing.T) {
		b := newTestBed(t)
		program := b.openSteps(t)
		if err := errors.Join(program.Send(registerRequest()), program.Send(waitRequest("a"))); err != nil {
			t.Fatal(err)
		}
		var ids []string
		var node *nodetest.StepStream
		for i, n := range b.nodes {
			node = n.StepStream(t)
			if got := node.Header.Get(limpetv1.HeaderIncarnation); !slices.Equal(got, []string{"incarnation-1"}) {
				t.Errorf("the stream has the incarnation %q, want incarnation-1", got)
			}
			if got := node.Receive(t); !proto.Equal(got, registerRequest()) {
				t.Fatalf("the stream begins with %v, want the registration", got)
			}
			ids = append(ids, node.Receive(t).GetRequestId())
			node.Send(t, registerAck())
			want := registerAck()
			if i == 1 { // the program must not receive a second answer to its registration
				want = waitAck("a", 1)
				node.Send(t, want)
			}
			if got, err := program.Recv(); err != nil || !proto.Equal(got, want) {
				t.Fatalf("the program got %v, %v; want %v", got, err, want)
			}
			if i == 0 {
				n.Stop()
			}
		}
		if ids[0] == "" || ids[0] != ids[1] {
			t.Errorf("the step has the request IDs %q, want the same one twice", ids)
		}
		if b.proxy.evictWaitingTasks(); node.Receive(t).GetEvictInvocation() == nil {
			t.Error("the waiting task was not evicted")
		}
		if err := program.CloseSend(); err != nil {
			t.Fatal(err)
		}
		if got, err := program.Recv(); !errors.Is(err, io.EOF) {
			t.Errorf("after the program has closed the stream, it got %v, %v; want EOF", got, err)
		}
	})
}

// Three SDKs never open the stream again if it ends with Canceled. A message that no node accepts must not be repeated.
func TestErrorsThatEndStepStream(t *testing.T) {
	testkit.Within(t, (1+2+4+8+16)*firstPause, func(t *testing.T) {
		b := newTestBed(t)
		program := b.openSteps(t)
		for i, err := range []error{
			nil, nodetest.UnavailableError(), status.Error(codes.Canceled, ""),
			status.Error(codes.Internal, "a load balancer has reset the stream"), status.Error(codes.Unknown, "HTTP status 408"),
			status.Error(codes.ResourceExhausted, "too large"),
		} {
			b.nodes[i%2].StepStream(t).End(err)
		}
		if _, err := program.Recv(); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("the stream ended with %v, want ResourceExhausted", err)
		}
	})
}

func TestRequestsForNextNode(t *testing.T) {
	for name, c := range map[string]struct {
		history []any
		want    []*request
	}{
		"unanswered requests keep their order": {
			[]any{memoRequest("a"), memoAck("a", 1), memoValueRequest("a", 1), childRequest("a"), evictRequest("a")},
			[]*request{memoValueRequest("a", 1), childRequest("a"), evictRequest("a")},
		},
		"the result of a memo confirms its value": {[]any{memoValueRequest("a", 1), waitRequest("a"), stepResult("a", 1)}, []*request{waitRequest("a")}},
		"another result is no answer":             {[]any{memoValueRequest("a", 2), stepResult("a", 1)}, []*request{memoValueRequest("a", 2)}},
		"an error answers the oldest request":     {[]any{memoValueRequest("a", 1), waitRequest("a"), stepError("a")}, []*request{waitRequest("a")}},
		"an answer belongs to one task":           {[]any{waitRequest("a"), waitRequest("b"), waitAck("a", 1)}, []*request{waitRequest("b")}},
		"an evicted task":                         {[]any{waitRequest("a"), waitAck("a", 1), statusRequest("a", 1), evictRequest("a"), evictionAck("a")}, nil},
		"a replaced invocation":                   {[]any{waitRequest("a"), stopNotice("a", 1)}, nil},
		"another invocation was replaced":         {[]any{waitRequest("a"), stopNotice("a", 0)}, []*request{waitRequest("a")}},
		"an awaited result":                       {[]any{childRequest("a"), childAck("a", 1), statusRequest("a", 1)}, []*request{statusRequest("a", 1)}},
		"an awaited result among other steps": {
			[]any{
				memoValueRequest("b", 1), stepResult("b", 1), childRequest("b"), childAck("b", 2), waitRequest("b"), waitAck("b", 3),
				statusRequest("b", 2), statusRequest("b", 3), stepResult("b", 2),
			},
			[]*request{statusRequest("b", 3)},
		},
		"a result that nobody has asked for":     {[]any{childRequest("a"), childAck("a", 1)}, nil},
		"a result that is no longer awaited":     {[]any{childRequest("a"), childAck("a", 1), statusRequest("a", 1), askedRecently}, nil},
		"a result that the program has received": {[]any{waitRequest("a"), waitAck("a", 1), stepResult("a", 1), statusRequest("a", 1)}, nil},
		"a request that waits for very long":     {[]any{waitRequest("a"), 2 * forgetAfter, statusRequest("b", 1)}, []*request{waitRequest("a")}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := playSteps(c.history...)
				s.connect()
				for _, r := range s.queue {
					if r.GetWorkerStatus() != nil {
						r.GetWorkerStatus().WorkerId = "w"
					} else if r.GetRequestId() == "" {
						t.Errorf("%v has no request ID", r)
					}
					r.RequestId = ""
				}
				if !slices.EqualFunc(s.queue, c.want, func(a, b *request) bool { return proto.Equal(a, b) }) {
					t.Errorf("the next node gets %v, want %v", s.queue, c.want)
				}
			})
		})
	}
}

func TestRequestIDOfProgramIsKept(t *testing.T) {
	r := waitRequest("a")
	r.RequestId = "own"
	s := playSteps(r)
	if s.connect(); s.queue[0].GetRequestId() != "own" {
		t.Errorf("the node gets %v, want the request ID of the program", s.queue[0])
	}
}

func TestEndedInvocationsAreForgotten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := playSteps(
			waitRequest("cancelled"), waitAck("cancelled", 1), waitRequest("waiting"), waitAck("waiting", 1), forgetAfter+time.Second,
			statusRequest("waiting", 1), waitRequest("done"), waitAck("done", 1), stepResult("done", 1),
		)
		if len(s.invocations) != 1 || s.invocations[invocationKey{"waiting", 1}] == nil {
			t.Errorf("the agent remembers %v, want only the waiting task", s.invocations)
		}
	})
}

func TestTasksThatDrainEvicts(t *testing.T) {
	for name, c := range map[string]struct {
		history []any
		evicted bool
	}{
		"a wait":                      {[]any{waitRequest("a"), waitAck("a", 1)}, true},
		"an awaited child":            {[]any{childRequest("a"), childAck("a", 1), statusRequest("a", 1)}, true},
		"a child that nobody awaits":  {[]any{childRequest("a"), childAck("a", 1)}, false},
		"a wait that has ended":       {[]any{waitRequest("a"), waitAck("a", 1), stepResult("a", 1)}, false},
		"a result before its answer":  {[]any{waitRequest("a"), stepResult("a", 1), waitAck("a", 1)}, false},
		"a memo that is computed":     {[]any{memoRequest("a"), memoAck("a", 1), statusRequest("a", 1)}, false},
		"a request without an answer": {[]any{waitRequest("a"), waitAck("a", 1), memoRequest("a")}, false},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				s := playSteps(c.history...)
				s.evictWaitingTasks()
				s.evictWaitingTasks()
				s.connect()
				evictions := slices.DeleteFunc(s.queue, func(r *request) bool { return r.GetEvictInvocation() == nil })
				if len(evictions) > 1 || (len(evictions) == 1) != c.evicted {
					t.Errorf("the node gets the evictions %v; want one: %v", evictions, c.evicted)
				}
			})
		})
	}
}

func TestAnswersToEvictions(t *testing.T) {
	const byAgent, byProgram = "evicted by the agent", "evicted by the program"
	for _, c := range []struct {
		fromNode *response
		want     []*response
	}{
		{stepError(byAgent), nil},
		{evictionAck(byAgent), []*response{stopNotice(byAgent, 1)}},
		{stopNotice(byAgent, 1), []*response{stopNotice(byAgent, 1)}},
		{stepError(byProgram), []*response{stepError(byProgram)}},
		{evictionAck(byProgram), []*response{evictionAck(byProgram)}},
		{stopNotice(byProgram, 1), []*response{evictionAck(byProgram), stopNotice(byProgram, 1)}},
	} {
		s := playSteps(waitRequest(byAgent), waitAck(byAgent, 1), waitRequest(byProgram), waitAck(byProgram, 1), evictRequest(byProgram))
		s.evictWaitingTasks()
		if got := s.handleResponse(c.fromNode); !slices.EqualFunc(got, c.want, func(a, b *response) bool { return proto.Equal(a, b) }) {
			t.Errorf("the node sent %v, and the program got %v, want %v", c.fromNode, got, c.want)
		}
	}
}
