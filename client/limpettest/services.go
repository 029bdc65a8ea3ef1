package limpettest

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/member"
)

// This file translates the gRPC calls of the client into changes of the node.

// maxMessage is the default of a node's setting max-message. A node reads larger messages, so that it can explain its refusal.
const maxMessage, maxReadMessage = 4 << 20, 16 << 20

func (n *node) newServer() *grpc.Server {
	s := grpc.NewServer(grpc.MaxRecvMsgSize(maxReadMessage), grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 1, PermitWithoutStream: true}))
	compat.RegisterDispatcherServer(s, dispatcherService{node: n})
	compat.RegisterWorkflowServiceServer(s, workflowService{node: n})
	compat.RegisterEventsServiceServer(s, eventsService{node: n})
	compatv1.RegisterAdminServiceServer(s, adminService{node: n})
	limpetv1.RegisterMemberServer(s, memberService{node: n})
	limpetv1.RegisterAdminServer(s, operatorService{node: n})
	return s
}

type (
	dispatcherService struct {
		compat.UnimplementedDispatcherServer
		*node
	}
	workflowService struct {
		compat.UnimplementedWorkflowServiceServer
		*node
	}
	eventsService struct {
		compat.UnimplementedEventsServiceServer
		*node
	}
	adminService struct {
		compatv1.UnimplementedAdminServiceServer
		*node
	}
	operatorService struct {
		limpetv1.UnimplementedAdminServer
		*node
	}
	memberService struct {
		limpetv1.UnimplementedMemberServer
		*node
	}
)

func (s adminService) PutWorkflow(_ context.Context, w *compatv1.CreateWorkflowVersionRequest) (*compatv1.CreateWorkflowVersionResponse, error) {
	hasOtherKey := keySpaceOf(w) != "" && w.GetConcurrencyArr()[0].GetExpression() != "input.key"
	if len(w.GetTasks()) != 1 || w.GetTasks()[0].GetIsDurable() || w.GetOnFailureTask() != nil || hasOtherKey {
		return nil, status.Error(codes.Unimplemented, "limpettest executes only classes, and standalone tasks that aren't durable and have no sticky key")
	}
	s.update(func() { s.workflows[w.GetName()] = w })
	return &compatv1.CreateWorkflowVersionResponse{}, nil
}

func (s adminService) CancelTasks(_ context.Context, request *compatv1.CancelTasksRequest) (*compatv1.CancelTasksResponse, error) {
	s.update(func() {
		for _, id := range request.GetExternalIds() {
			if r := s.runs[id]; r != nil && !r.hasEnded {
				s.interrupt(r)
				s.end(r)
			}
		}
	})
	return &compatv1.CancelTasksResponse{}, nil
}

func (s workflowService) TriggerWorkflow(_ context.Context, request *compatv1.TriggerWorkflowRequest) (*compat.TriggerWorkflowResponse, error) {
	if s.read(func() bool { return s.classOptions[request.GetName()].GetTimerOnly() }) {
		return nil, status.Errorf(codes.InvalidArgument, "limpettest: %s has WithTimerOnly: only the timers of its key can call this method", request.GetName())
	}
	if size := len(request.GetInput()); size > maxMessage {
		return nil, status.Errorf(codes.InvalidArgument, "limpettest: the input of %d bytes is too large (max-message is %d)", size, maxMessage)
	}
	var r *run
	s.update(func() {
		w, child := s.workflows[request.GetName()], s.childNameOf(request)
		earlier := s.children[child]
		if r = earlier; earlier != nil && !earlier.isContinued || w == nil {
			return
		}
		r = s.newRun(w.GetName(), json.RawMessage(request.GetInput()))
		_ = json.Unmarshal([]byte(request.GetAdditionalMetadata()), &r.metadata) // stays empty if there is none
		if earlier != nil {
			r.continueCall(earlier)
		}
		if space := keySpaceOf(w); space != "" {
			var input struct{ Key string }
			_ = json.Unmarshal(r.input, &input) // callers of methods check the key
			r.key = keyName{space, input.Key}
		}
		if child.parent != "" {
			s.children[child], r.parent = r, s.runs[request.GetParentId()]
		}
		if r.parent != nil {
			r.parent.children = append(r.parent.children, r)
		}
		s.unfinished = append(s.unfinished, r)
	})
	if r == nil {
		return nil, status.Errorf(codes.NotFound, "limpettest: no worker has the workflow %q: pass its class to StartWorker", request.GetName())
	}
	return &compat.TriggerWorkflowResponse{WorkflowRunId: r.id}, nil
}

func (s memberService) StartCall(ctx context.Context, request *limpetv1.StartCallRequest) (*limpetv1.StartCallResponse, error) {
	var trigger compatv1.TriggerWorkflowRequest
	var input struct{ Key string }
	if err := errors.Join(proto.Unmarshal(request.GetTrigger(), &trigger), json.Unmarshal([]byte(trigger.GetInput()), &input)); err != nil {
		return nil, err
	}
	// Like a child, such a call is identified by its name.
	trigger.ParentId, trigger.ChildKey = new(trigger.GetName()+"/"+input.Key), new(request.GetIdempotencyKey())
	res, err := workflowService{node: s.node}.TriggerWorkflow(ctx, &trigger)
	if err == nil && s.read(func() bool { return string(s.runs[res.GetWorkflowRunId()].input) != trigger.GetInput() }) {
		err = status.Errorf(codes.FailedPrecondition, "limpettest: an earlier call with the idempotency key %q had another input", request.GetIdempotencyKey())
	}
	return &limpetv1.StartCallResponse{RunId: res.GetWorkflowRunId()}, err
}

// GetNodes lists no nodes, so the worker keeps its connection.
func (memberService) GetNodes(context.Context, *limpetv1.GetNodesRequest) (*limpetv1.GetNodesResponse, error) {
	return &limpetv1.GetNodesResponse{MaxMessage: maxMessage}, nil
}

// GetCall returns no code, so that the client reads it from the error.
func (s memberService) GetCall(_ context.Context, request *limpetv1.GetCallRequest) (res *limpetv1.GetCallResponse, _ error) {
	s.update(func() {
		if r := s.runs[request.GetRunId()]; r != nil {
			res = &limpetv1.GetCallResponse{Workflow: r.workflow, Key: r.key.key, IsNewInstance: r.isNewInstance}
			if r.fence != 0 {
				res.InstanceId = strconv.FormatInt(r.fence, 10)
			}
		}
	})
	if res == nil {
		return nil, status.Errorf(codes.NotFound, "limpettest: there is no run %q", request.GetRunId())
	}
	return res, nil
}

// ListCalls returns all calls in one page.
func (s memberService) ListCalls(_ context.Context, request *limpetv1.ListCallsRequest) (*limpetv1.ListCallsResponse, error) {
	res := &limpetv1.ListCallsResponse{}
	s.update(func() {
		for _, r := range s.unfinished {
			if r.key == (keyName{request.GetSpace(), request.GetKey()}) && !r.freesKey {
				user, _ := r.metadata[limpetv1.MetadataPinUser].(string)
				res.Calls = append(res.Calls, &limpetv1.UnfinishedCall{
					RunId: r.id, Method: r.task.GetReadableId(), IsRunning: r.timeout != nil, User: user, Input: string(r.input), CreatedUnixMs: r.created.UnixMilli(),
				})
			}
		}
	})
	return res, nil
}

func (s dispatcherService) Register(ctx context.Context, request *compat.WorkerRegisterRequest) (*compat.WorkerRegisterResponse, error) {
	var declared limpetv1.WorkerClasses
	if err := proto.Unmarshal([]byte(strings.Join(metadata.ValueFromIncomingContext(ctx, limpetv1.HeaderClasses), "")), &declared); err != nil {
		return nil, err
	}
	keyLimits, folderOptions := map[string]int{}, map[string]*limpetv1.FolderOptions{}
	for _, class := range declared.GetClasses() {
		folderOptions[class.GetSpace()] = class.GetFolder()
		for word := range strings.FieldsSeq(request.GetLabels()[limpetv1.StickyKeyPrefix+class.GetSpace()].GetStrValue()) {
			if number, isLimit := strings.CutPrefix(word, "max="); isLimit && class.GetNeverEvicts() {
				keyLimits[class.GetSpace()], _ = strconv.Atoi(number) // the worker has formatted it
			}
		}
	}
	res := &compat.WorkerRegisterResponse{}
	s.update(func() {
		s.keyLimits, s.folderOptions = keyLimits, folderOptions
		s.process++
		s.isLost, s.isDraining, s.unsavedKeys = s.isShutDown, false, 0
		res.WorkerId = strconv.Itoa(s.process)
	})
	return res, nil
}

// RequireLevel succeeds, because the fake cluster belongs to its library.
func (memberService) RequireLevel(context.Context, *limpetv1.RequireLevelRequest) (*limpetv1.RequireLevelResponse, error) {
	return &limpetv1.RequireLevelResponse{}, nil
}

func (s dispatcherService) ListenV2(request *compat.WorkerListenRequest, stream grpc.ServerStreamingServer[compat.AssignedAction]) error {
	isCurrent := func() bool { return !s.isLost && request.GetWorkerId() == strconv.Itoa(s.process) }
	s.update(func() { s.isListening = s.isListening || isCurrent() })
	for {
		var actions []*compat.AssignedAction
		err := s.await(stream.Context(), func() bool {
			if isCurrent() {
				actions, s.outbox = s.outbox, nil
			}
			return !isCurrent() || len(actions) > 0
		})
		if len(actions) == 0 {
			return cmp.Or(err, member.ErrKilledByTest)
		}
		for _, a := range actions {
			if err := stream.Send(a); err != nil {
				return err
			}
		}
	}
}

func (dispatcherService) Heartbeat(context.Context, *compat.HeartbeatRequest) (*compat.HeartbeatResponse, error) {
	return &compat.HeartbeatResponse{}, nil
}

func (s dispatcherService) Unsubscribe(context.Context, *compat.WorkerUnsubscribeRequest) (*compat.WorkerUnsubscribeResponse, error) {
	s.update(s.loseWorker)
	return &compat.WorkerUnsubscribeResponse{}, nil
}

func (s dispatcherService) SendStepActionEvent(ctx context.Context, e *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	s.removeDeletedFolders(ctx) // a free run may have closed the instance of a deleted key
	s.update(func() {
		switch r := s.runs[e.GetTaskRunExternalId()]; {
		case !r.isExecuting(e.GetRetryCount()), e.GetEventType() == compat.StepActionEventType_STEP_EVENT_TYPE_STARTED:
		case e.GetEventType() == compat.StepActionEventType_STEP_EVENT_TYPE_FAILED:
			if e.RetryAfterMs != nil {
				r.retryAfter = new(time.Duration(e.GetRetryAfterMs()) * time.Millisecond)
			}
			s.fail(r, e.GetEventPayload(), e.GetShouldNotRetry())
		default:
			s.complete(r, e.GetEventPayload(), nil)
		}
	})
	return &compat.ActionEventResponse{}, nil
}

func (s dispatcherService) SubscribeToWorkflowRuns(stream grpc.BidiStreamingServer[compat.SubscribeToWorkflowRunsRequest, compat.WorkflowRunEvent]) error {
	var awaited []*run
	go func() {
		for request, err := stream.Recv(); err == nil; request, err = stream.Recv() {
			s.update(func() { awaited = append(awaited, s.runs[request.GetWorkflowRunId()]) })
		}
	}()
	for {
		var ended *run
		err := s.await(stream.Context(), func() bool {
			for i, r := range awaited {
				if r.hasEnded {
					ended, awaited = r, append(awaited[:i], awaited[i+1:]...)
					return true
				}
			}
			return false
		})
		if err != nil {
			return err
		}
		result := &compat.StepRunResult{TaskName: ended.task.GetReadableId(), Output: ended.output, Error: &ended.failure}
		if err := stream.Send(&compat.WorkflowRunEvent{WorkflowRunId: ended.id, Results: []*compat.StepRunResult{result}}); err != nil {
			return err
		}
	}
}

func (eventsService) PutLog(context.Context, *compat.PutLogRequest) (*compat.PutLogResponse, error) {
	return &compat.PutLogResponse{}, nil
}

func (s memberService) DrainWorker(context.Context, *limpetv1.DrainWorkerRequest) (*limpetv1.DrainWorkerResponse, error) {
	res := &limpetv1.DrainWorkerResponse{}
	s.update(func() {
		s.isDraining = true
		for key := range s.fences {
			s.release(key, "drained")
		}
		res.Drain = &limpetv1.DrainInfo{Drained: len(s.fences) == 0, Keys: int64(len(s.fences)), UnsavedKeys: s.unsavedKeys}
	})
	return res, nil
}

func (s memberService) RenewFence(_ context.Context, request *limpetv1.RenewFenceRequest) (res *limpetv1.RenewFenceResponse, _ error) {
	s.update(func() {
		if r := s.runs[request.GetTaskRunId()]; r != nil && r.timeout != nil {
			if s.fences[r.key] == request.GetFence() {
				s.renewFence(r.key)
			}
			res = &limpetv1.RenewFenceResponse{Fence: s.fences[r.key]}
		}
	})
	if res == nil {
		return nil, status.Errorf(codes.FailedPrecondition, "limpettest: the task run %q isn't running", request.GetTaskRunId())
	}
	return res, nil
}

// FindStaleKeys finds none, because a worker of this cluster never returns after it was lost.
func (memberService) FindStaleKeys(context.Context, *limpetv1.FindStaleKeysRequest) (*limpetv1.FindStaleKeysResponse, error) {
	return &limpetv1.FindStaleKeysResponse{}, nil
}

func (s memberService) PutClassWorkflow(ctx context.Context, request *limpetv1.PutClassWorkflowRequest) (*limpetv1.PutClassWorkflowResponse, error) {
	var w compatv1.CreateWorkflowVersionRequest
	if err := proto.Unmarshal(request.GetWorkflow(), &w); err != nil {
		return nil, err
	}
	s.update(func() { s.classOptions[w.GetName()] = request.GetOptions() })
	_, err := adminService{node: s.node}.PutWorkflow(ctx, &w)
	return &limpetv1.PutClassWorkflowResponse{}, err
}

func (s memberService) CommitCall(_ context.Context, request *limpetv1.CommitCallRequest) (*limpetv1.CommitCallResponse, error) {
	s.update(func() {
		if r := s.runs[request.GetTaskRunId()]; r.isExecuting(request.GetAttempt()) {
			s.complete(r, request.GetOutput(), request.GetCommit())
		}
	})
	return &limpetv1.CommitCallResponse{}, nil
}

func (s memberService) LoadState(_ context.Context, request *limpetv1.LoadStateRequest) (res *limpetv1.LoadStateResponse, _ error) {
	s.update(func() {
		key := s.runs[request.GetTaskRunId()].key
		k := s.storedKey(key)
		res = &limpetv1.LoadStateResponse{Version: k.version, Fields: k.stateFields(), Lists: k.lists.infos(), Cursor: s.eventLog(key).cursor()}
	})
	return res, nil
}

func (s memberService) GetState(_ context.Context, request *limpetv1.GetStateRequest) (*limpetv1.GetStateResponse, error) {
	res := &limpetv1.GetStateResponse{}
	s.update(func() {
		if k := s.stored[keyName{request.GetSpace(), request.GetKey()}]; k != nil {
			res.Stored = &limpetv1.StoredKeyInfo{Version: k.version, Fields: k.stateFields()}
		}
	})
	return res, nil
}

func (s operatorService) DeleteStoredKeys(ctx context.Context, request *limpetv1.DeleteStoredKeysRequest) (*limpetv1.DeleteStoredKeysResponse, error) {
	res := &limpetv1.DeleteStoredKeysResponse{}
	s.update(func() {
		for _, key := range request.GetKeys() {
			if name := (keyName{request.GetSpace(), key}); s.stored[name] != nil {
				res.Deleted = append(res.Deleted, key)
				s.deleteKey(name)
			}
		}
	})
	s.removeDeletedFolders(ctx)
	return res, nil
}

func (s memberService) ListStates(_ context.Context, request *limpetv1.ListStatesRequest) (*limpetv1.ListStatesResponse, error) {
	res := &limpetv1.ListStatesResponse{}
	s.update(func() {
		for _, name := range slices.SortedFunc(maps.Keys(s.stored), compareKeys) {
			isSelected := name.space == request.GetSpace() && strings.HasPrefix(name.key, request.GetPrefix()) && name.key > request.GetAfter()
			if isSelected && len(res.GetKeys()) < int(request.GetLimit()) {
				res.Keys = append(res.Keys, &limpetv1.StoredKeyInfo{Space: name.space, Key: name.key})
			}
		}
	})
	return res, nil
}
