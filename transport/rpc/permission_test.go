package rpc_test

import (
	"context"
	"strings"
	"testing"

	"github.com/google/uuid"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// testWorker is a worker that runs a task. startMessage is the message that told the worker to start this task.
type testWorker struct {
	worker       state.WorkerID
	startMessage *compat.AssignedAction
}

// testCaller makes calls with the token of the client. Unless incarnation is empty, its calls contain this secret,
// which identifies a worker process.
type testCaller struct {
	*transporttest.Client
	incarnation string
	// knownMessage contains the ids that the caller knows from the message that started the task: all ids, or only the
	// public one.
	knownMessage *compat.AssignedAction
}

func (s testCaller) ctx(t *testing.T) context.Context {
	t.Helper()
	if s.incarnation == "" {
		return transporttest.Context(t)
	}
	return metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderIncarnation, s.incarnation)
}

// workerCall is a call that acts for a worker or for a task run that is assigned to it.
type workerCall struct {
	name string
	call func(context.Context, testCaller, testWorker) error
	// sendsProof is true if SDKs send back ids from the message that started the task. Only the worker that received
	// the message knows these ids.
	sendsProof bool
	// needsIncarnation is true if only a worker with an incarnation can make the call. Workers of published SDKs have
	// none.
	needsIncarnation bool
	// tokenSuffices is true if any process with the worker's token can make the call, because the Go client of release
	// 0.0.1 makes it without an incarnation.
	tokenSuffices bool
}

func workerCalls() []workerCall {
	report := func(kind compat.StepActionEventType) func(context.Context, testCaller, testWorker) error {
		return func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{
				WorkerId: string(v.worker), JobId: s.knownMessage.GetJobId(), JobRunId: s.knownMessage.GetJobRunId(), TaskId: s.knownMessage.GetTaskId(),
				TaskRunExternalId: s.knownMessage.GetTaskRunExternalId(), EventType: kind, EventPayload: `{"by":"whom"}`, RetryCount: new(s.knownMessage.GetRetryCount()),
			})
			return err
		}
	}
	opened := func(stream compat.Dispatcher_ListenV2Client, err error) error {
		if err != nil {
			return err
		}
		if md, err := stream.Header(); err == nil && md != nil {
			return nil
		}
		_, err = stream.Recv()
		return err
	}
	return []workerCall{
		{name: "ListenV2", call: func(ctx context.Context, s testCaller, v testWorker) error {
			return opened(s.Dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: string(v.worker)}))
		}},
		{name: "Listen", call: func(ctx context.Context, s testCaller, v testWorker) error {
			return opened(s.Dispatcher.Listen(ctx, &compat.WorkerListenRequest{WorkerId: string(v.worker)}))
		}},
		{name: "Heartbeat", call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: string(v.worker)})
			return err
		}},
		{name: "Unsubscribe", call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.Unsubscribe(ctx, &compat.WorkerUnsubscribeRequest{WorkerId: string(v.worker)})
			return err
		}},
		{name: "UpsertWorkerLabels", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.UpsertWorkerLabels(ctx, &compat.UpsertWorkerLabelsRequest{
				WorkerId: string(v.worker), Labels: map[string]*compat.WorkerLabels{"k": {StrValue: new("v")}},
			})
			return err
		}},
		{name: "STARTED", sendsProof: true, call: report(compat.StepActionEventType_STEP_EVENT_TYPE_STARTED)},
		{name: "COMPLETED", sendsProof: true, call: report(compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED)},
		{name: "FAILED", sendsProof: true, call: report(compat.StepActionEventType_STEP_EVENT_TYPE_FAILED)},
		{name: "CANCELLED", sendsProof: true, call: report(compat.StepActionEventType_STEP_EVENT_TYPE_CANCELLED)},
		{name: "SendBatchActionEvent", sendsProof: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.SendBatchActionEvent(ctx, &compat.BatchActionEvent{
				WorkerId: string(v.worker), JobId: s.knownMessage.GetJobId(), EventType: compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED,
				Items: []*compat.BatchActionEventItem{{TaskRunExternalId: s.knownMessage.GetTaskRunExternalId(), EventPayload: `{}`}},
			})
			return err
		}},
		{name: "RefreshTimeout", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.RefreshTimeout(ctx, &compat.RefreshTimeoutRequest{TaskRunExternalId: v.startMessage.GetTaskRunExternalId(), IncrementTimeoutBy: "1h"})
			return err
		}},
		{name: "ReleaseSlot", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Dispatcher.ReleaseSlot(ctx, &compat.ReleaseSlotRequest{TaskRunExternalId: v.startMessage.GetTaskRunExternalId()})
			return err
		}},
		{name: "PutLog", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Events.PutLog(ctx, &compat.PutLogRequest{TaskRunExternalId: v.startMessage.GetTaskRunExternalId(), Message: "x"})
			return err
		}},
		{name: "PutStreamEvent", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := s.Events.PutStreamEvent(ctx, &compat.PutStreamEventRequest{TaskRunExternalId: v.startMessage.GetTaskRunExternalId(), Message: []byte("x")})
			return err
		}},
		{name: "TriggerWorkflow as a child", tokenSuffices: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			name, _, _ := strings.Cut(v.startMessage.GetActionId(), ":")
			spawn := triggerRequest(name, `{}`)
			spawn.ParentId, spawn.ParentTaskRunExternalId, spawn.ChildIndex = new(v.startMessage.GetWorkflowRunId()), new(v.startMessage.GetTaskRunExternalId()), new(int32)
			_, err := s.Workflows.TriggerWorkflow(ctx, spawn)
			return err
		}},
		{name: "DrainWorker", needsIncarnation: true, call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := limpetv1.NewMemberClient(s.Conn).DrainWorker(ctx, &limpetv1.DrainWorkerRequest{WorkerId: string(v.worker)})
			return err
		}},
		{name: "FindStaleKeys", call: func(ctx context.Context, s testCaller, v testWorker) error {
			_, err := limpetv1.NewMemberClient(s.Conn).FindStaleKeys(ctx, &limpetv1.FindStaleKeysRequest{WorkerId: string(v.worker)})
			return err
		}},
	}
}

// The test makes each call as the worker itself, as another worker with the same token, with another token, and as an
// operator. Operators have separate calls for the same purposes.
func TestOnlyWorkerCanActForItself(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{Nodes: 2})
		here, there := cluster.Nodes[0], cluster.Nodes[1]
		same, other, operator := there.Client(t), there.ClientWith(t, there.Token(t, auth.RoleSDK)), there.ClientWith(t, there.Token(t, auth.RoleAdmin))
		for _, incarnation := range []string{"", "p1"} {
			for _, d := range workerCalls() {
				for _, c := range []struct {
					name   string
					client *transporttest.Client
					says   string // incarnation that the caller sends; "id" stands for the id of the worker
					let    bool
				}{
					{"the holder", same, incarnation, !d.needsIncarnation || incarnation != ""},
					// Calls without secret ids from the message that started the task are protected only by the token,
					// which both workers have.
					{"another worker with the token", same, "", incarnation == "" && !d.sendsProof && !d.needsIncarnation || d.tokenSuffices},
					{"another incarnation with the token", same, "p2", false},
					{"another token", other, "", false},
					{"the public id as incarnation", other, "id", false},
					{"an operator", operator, "", false},
				} {
					name := d.name + " of a published SDK by " + c.name
					if incarnation != "" {
						name = d.name + " of an agent by " + c.name
					}
					transporttest.Case(t, name, func() {
						v := newTestWorker(t, here, incarnation)
						by := testCaller{Client: c.client, incarnation: c.says, knownMessage: v.startMessage}
						if c.says == "id" {
							by.incarnation = string(v.worker)
						}
						if c.name != "the holder" {
							id := v.startMessage.GetTaskRunExternalId() // the only id that other callers can find out
							by.knownMessage = &compat.AssignedAction{TaskRunExternalId: id, JobId: id, JobRunId: id, TaskId: id}
						}
						before, task, vouched := workerState(t, cluster, v)
						err := d.call(by.ctx(t), by, v)
						if c.let {
							if err != nil {
								t.Errorf("the call was refused: %v", err)
							}
							return
						}
						switch status.Code(err) {
						case codes.PermissionDenied, codes.FailedPrecondition, codes.Unavailable, codes.InvalidArgument:
						default:
							t.Errorf("the call returned %v", err)
						}
						after, taskAfter, vouchedAfter := workerState(t, cluster, v)
						if before != after || task != taskAfter || vouched != vouchedAfter {
							t.Errorf("the refused call changed\n%+v\n%+v to\n%+v\n%+v", before, task, after, taskAfter)
						}
					})
				}
			}
		}
		if n := transporttest.MetricValue(t, there.Metrics, `limpet_refusals_total{code="DENIED"}`); n == 0 {
			t.Error("the refusals are not in the metric")
		}
	})
}

// newTestWorker registers a worker for its own workflow, and starts a run whose task is assigned to it.
func newTestWorker(t *testing.T, n *transporttest.Node, incarnation string) testWorker {
	t.Helper()
	client := n.Client(t)
	s := testCaller{Client: client, incarnation: incarnation}
	name := "w" + uuid.NewString()
	client.PutWorkflow(t, oneTaskWorkflow(name))
	res, err := client.Dispatcher.Register(s.ctx(t), workerRequest(name+":"+name))
	if err != nil {
		t.Fatal(err)
	}
	stream, err := client.Dispatcher.ListenV2(s.ctx(t), &compat.WorkerListenRequest{WorkerId: res.GetWorkerId()})
	if err == nil {
		_, err = stream.Header()
	}
	if err != nil {
		t.Fatal(err)
	}
	client.Trigger(t, triggerRequest(name, `{}`))
	order, err := stream.Recv()
	if err != nil {
		t.Fatal(err)
	}
	return testWorker{state.WorkerID(res.GetWorkerId()), order}
}

// workerState returns the worker and the task run from the state, and the number of heartbeats. The state copies an
// object to change it, so equal pointers mean that nothing has changed.
func workerState(t *testing.T, c *transporttest.Cluster, v testWorker) (*state.Worker, *state.TaskRun, int) {
	t.Helper()
	view := c.View()
	w, ok := view.Worker(v.worker)
	task, found := view.TaskRun(state.TaskRunID(v.startMessage.GetTaskRunExternalId()))
	if !ok || !found {
		t.Fatal("the worker or its task run is not in the state")
	}
	return w, task, c.Nodes[1].HeartbeatCount(v.worker)
}
