package rpc

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"time"

	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expression"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/transport"
)

const (
	// stepTimeout limits how long a step waits for a leader. One SDK gives up after 60 seconds.
	stepTimeout = 50 * time.Second
	// maxStepConditions limits the conditions of one wait, and maxChildren the child runs of one step.
	maxStepConditions = 1000
	maxChildren       = 4096
	stepRequestIDSize = 16
	// memoAnswerSize is the space for the other fields of a message that contains the value of a memo, in bytes.
	memoAnswerSize = 1024
)

// handle processes one frame. Steps are queued behind earlier steps of the same task.
func (s *durableStream) handle(r *compatv1.DurableTaskRequest) {
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskRequest_RegisterWorker:
		id := m.RegisterWorker.GetWorkerId()
		s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_RegisterWorker{
			RegisterWorker: &compatv1.DurableTaskResponseRegisterWorker{WorkerId: id},
		}})
		s.mu.Lock()
		s.worker = state.WorkerID(id)
		s.mu.Unlock()
		s.findTasks()
		s.sendDelayedResults()
	case *compatv1.DurableTaskRequest_WorkerStatus:
		s.handleStatus(m.WorkerStatus)
	case *compatv1.DurableTaskRequest_Memo:
		s.enqueue(r, m.Memo.GetDurableTaskExternalId(), m.Memo.GetInvocationCount(), func(i *invocation) { s.addMemo(i, m.Memo) })
	case *compatv1.DurableTaskRequest_TriggerRuns:
		s.enqueue(r, m.TriggerRuns.GetDurableTaskExternalId(), m.TriggerRuns.GetInvocationCount(), func(i *invocation) { s.addChildren(i, m.TriggerRuns) })
	case *compatv1.DurableTaskRequest_WaitFor:
		s.enqueue(r, m.WaitFor.GetDurableTaskExternalId(), m.WaitFor.GetInvocationCount(), func(i *invocation) { s.addWait(i, m.WaitFor) })
	case *compatv1.DurableTaskRequest_EvictInvocation:
		s.enqueue(r, m.EvictInvocation.GetDurableTaskExternalId(), m.EvictInvocation.GetInvocationCount(), func(i *invocation) { s.evict(i, m.EvictInvocation) })
	case *compatv1.DurableTaskRequest_CompleteMemo:
		ref := m.CompleteMemo.GetRef()
		s.enqueue(r, ref.GetDurableTaskExternalId(), ref.GetInvocationCount(), func(i *invocation) { s.setMemo(i, m.CompleteMemo) })
	}
}

// enqueue processes a frame of a task after all earlier frames of this task. It blocks while the stream has too many
// queued frames.
func (s *durableStream) enqueue(r *compatv1.DurableTaskRequest, task string, count int32, process func(*invocation)) {
	id, err := input.ID("durable_task_external_id", task)
	if err == nil && count < 1 {
		err = input.Invalid("invocation_count", itoa(count), "must be at least 1", "")
	}
	if err != nil {
		s.sendError(&compatv1.DurableEventLogEntryRef{DurableTaskExternalId: task, InvocationCount: count}, err)
		return
	}
	slots := min(1+proto.Size(r)/bytesPerSlot, maxQueuedFrames)
	for range slots { // only this goroutine takes slots, so two frames can't wait for each other
		select {
		case s.slots <- struct{}{}:
		case <-s.ctx.Done():
			return
		}
	}
	i := s.invocationOf(state.TaskRunID(id), count-1)
	s.mu.Lock()
	defer s.mu.Unlock()
	i.lastFrame = time.Now()
	if i.frames = append(i.frames, queuedFrame{process, r.GetRequestId(), slots}); len(i.frames) == 1 {
		s.working.Go(func() { s.processFrames(i) })
	}
}

// processFrames processes the queued frames of a task until there are no more.
func (s *durableStream) processFrames(i *invocation) {
	for {
		s.mu.Lock()
		next := i.frames[0]
		s.mu.Unlock()
		if s.ctx.Err() == nil {
			i.request = next.request
			next.process(i)
		}
		for range next.slots {
			<-s.slots
		}
		s.mu.Lock()
		i.frames = i.frames[1:]
		done := len(i.frames) == 0
		s.mu.Unlock()
		if done {
			return
		}
	}
}

// propose proposes the command for a step, and waits through elections. If the step was refused, it sends the worker an
// answer that says so, and returns false. After a broken connection between nodes, the command is sent again, and its id
// prevents that it is applied twice.
func (s *durableStream) propose(i *invocation, what string, cmd *limpetv1.Command) (fsm.Result, bool) {
	err := s.checkParentOwner(s.ctx, s.tenant, i.task)
	var res fsm.Result
	if err == nil {
		cmd.RequestId = stepRequestID(s.tenant, i)
		res, err = s.cluster.ProposeFor(s.ctx, what, stepTimeout, cmd)
	}
	if err == nil {
		return res, true
	}
	if s.ctx.Err() != nil {
		return res, false // the stream has ended, so the worker knows that it gets no answer
	}
	var refusal *fsm.Refusal
	if errors.As(err, &refusal) && (refusal.Code == fsm.CodeStale || refusal.Code == fsm.CodeDenied) {
		s.sendStop(i, refusal.Error())
		return res, false
	}
	ref := i.ref(0, 0)
	if len(res.IDs) == 2 {
		ref = i.ref(parseStepNumber(res.IDs[0]), parseStepNumber(res.IDs[1]))
	}
	s.sendError(ref, err)
	return res, false
}

// stepRequestID returns the id of the command for the current frame. If the worker sends the frame again with the same id of
// its own, the command gets the same id too, and isn't applied again.
func stepRequestID(tenant state.TenantID, i *invocation) []byte {
	if i.request == "" {
		id := make([]byte, stepRequestIDSize)
		_, _ = rand.Read(id) // it never returns an error
		return id
	}
	sum := sha256.Sum256([]byte(string(tenant) + "/" + string(i.task) + "/" + itoa(i.attempt) + "/" + i.request))
	return sum[:stepRequestIDSize]
}

func parseStepNumber(text string) int64 {
	n, _ := strconv.ParseInt(text, 10, 64) // the state machine has written it
	return n
}

// sendError tells the worker why a step can't be done. SDKs have their own error for changed steps.
func (s *durableStream) sendError(ref *compatv1.DurableEventLogEntryRef, err error) {
	kind := compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_UNSPECIFIED
	var refusal *fsm.Refusal
	if errors.As(err, &refusal) && (refusal.Why.Code == cause.StepDiffers || refusal.Why.Code == cause.ChildIndexTaken) {
		kind = compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM
	}
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_Error{
		Error: &compatv1.DurableTaskErrorResponse{Ref: ref, ErrorType: kind, ErrorMessage: err.Error()},
	}})
}

// sendStop tells the worker that an invocation is over, so that it stops the task's function.
func (s *durableStream) sendStop(i *invocation, why string) {
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_ServerEvict{
		ServerEvict: &compatv1.DurableTaskServerEvictNotice{DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1, Reason: why},
	}})
}

func (s *durableStream) addWait(i *invocation, m *compatv1.DurableTaskWaitForRequest) {
	conditions, err := convertStepConditions(m.GetWaitForConditions())
	if err != nil {
		s.sendError(i.ref(0, 0), err)
		return
	}
	res, ok := s.propose(i, "wait in durable task "+string(i.task), &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Conditions: conditions, Label: input.Cut(input.Clean(m.GetLabel()), input.MaxName),
	}}})
	if !ok {
		return
	}
	branch, node := parseStepNumber(res.IDs[0]), parseStepNumber(res.IDs[1])
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_WaitForAck{
		WaitForAck: &compatv1.DurableTaskEventWaitForAckResponse{Ref: i.ref(branch, node)},
	}})
	s.markAnswered(i, branch, node)
	s.sendResults(i.task)
}

// convertStepConditions converts the sleeps and events that a durable task waits for.
func convertStepConditions(c *compatv1.DurableEventListenerConditions) ([]*limpetv1.StepCondition, error) {
	const at = "wait_for_conditions."
	if n := len(c.GetSleepConditions()) + len(c.GetUserEventConditions()); n > maxStepConditions {
		return nil, input.Invalid("wait_for_conditions", itoa(n), "must have at most "+itoa(maxStepConditions)+" conditions", "")
	}
	var out []*limpetv1.StepCondition
	for i, p := range c.GetSleepConditions() {
		field := fmt.Sprintf("%ssleep_conditions[%d].sleep_for", at, i)
		d := &limpetv1.StepCondition{Key: p.GetBase().GetReadableDataKey(), Group: p.GetBase().GetOrGroupId(), SleepText: p.GetSleepFor()}
		if length, err := time.ParseDuration(p.GetSleepFor()); err != nil || length > 0 {
			if d.Sleep, err = parseTimeout(field, p.GetSleepFor()); err != nil {
				return nil, err
			}
		}
		out = append(out, d)
	}
	for i, p := range c.GetUserEventConditions() {
		field := fmt.Sprintf("%suser_event_conditions[%d].", at, i)
		d := &limpetv1.StepCondition{
			Key: p.GetBase().GetReadableDataKey(), Group: p.GetBase().GetOrGroupId(), EventKey: p.GetUserEventKey(), EventScope: p.GetEventScope(),
		}
		if err := cmp.Or(input.Name(field+"user_event_key", d.GetEventKey()), input.OptionalName(field+"event_scope", d.GetEventScope())); err != nil {
			return nil, err
		}
		if p.GetConsiderEventsSince() != nil && d.GetEventScope() != "" { // earlier events count only with a scope, as in Hatchet
			d.Since = max(1, input.Nanos(p.GetConsiderEventsSince().AsTime()))
		}
		if d.Expression = p.GetBase().GetExpression(); d.GetExpression() == "true" {
			d.Expression = ""
		}
		if d.GetExpression() != "" {
			e, err := expression.New()
			if err != nil {
				return nil, err
			}
			if err := e.Check(d.GetExpression()); err != nil {
				return nil, input.InvalidBecause(field+"base.expression", d.GetExpression(), err, "")
			}
		}
		out = append(out, d)
	}
	return out, nil
}

func (s *durableStream) addChildren(i *invocation, m *compatv1.DurableTaskTriggerRunsRequest) {
	if n := len(m.GetTriggerOpts()); n == 0 || n > maxChildren {
		s.sendError(i.ref(0, 0), input.Invalid("trigger_opts", itoa(n), "must have between 1 and "+itoa(maxChildren)+" runs", "start the others in further calls"))
		return
	}
	specs := make([]*limpetv1.RunSpec, len(m.GetTriggerOpts()))
	for k, one := range m.GetTriggerOpts() {
		spec, err := runSpec(fmt.Sprintf("trigger_opts[%d].", k), one, s.cfg.MaxMessage)
		if err != nil {
			s.sendError(i.ref(0, 0), err)
			return
		}
		spec.ParentTaskRunId = string(i.task)
		specs[k] = spec
	}
	if err := s.prepareChildren(s.ctx, s.tenant, specs...); err != nil {
		s.sendError(i.ref(0, 0), err)
		return
	}
	res, ok := s.propose(i, "start child runs of durable task "+string(i.task), &limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Runs: specs,
	}}})
	if !ok {
		return
	}
	ack := &compatv1.DurableTaskEventTriggerRunsAckResponse{DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1}
	for k := 0; k+2 < len(res.IDs); k += 3 {
		branch, node := parseStepNumber(res.IDs[k]), parseStepNumber(res.IDs[k+1])
		ack.RunEntries = append(ack.RunEntries, &compatv1.DurableTaskRunAckEntry{BranchId: branch, NodeId: node, WorkflowRunExternalId: res.IDs[k+2]})
	}
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_TriggerRunsAck{TriggerRunsAck: ack}})
	for _, e := range ack.GetRunEntries() {
		s.markAnswered(i, e.GetBranchId(), e.GetNodeId())
	}
	s.sendResults(i.task)
}

func (s *durableStream) addMemo(i *invocation, m *compatv1.DurableTaskMemoRequest) {
	res, ok := s.propose(i, "remember a value in durable task "+string(i.task), &limpetv1.Command{Kind: &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Key: m.GetKey(),
	}}})
	if !ok {
		return
	}
	ref := i.ref(parseStepNumber(res.IDs[0]), parseStepNumber(res.IDs[1]))
	ack := &compatv1.DurableTaskEventMemoAckResponse{Ref: ref}
	if x, found := s.cfg.Backend.View().DurableStep(i.task, ref.GetBranchId(), ref.GetNodeId()); found && x.State == state.StepDone {
		ack.MemoAlreadyExisted, ack.MemoResultPayload = true, x.Results[0].Data
	}
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_MemoAck{MemoAck: ack}})
	if ack.GetMemoAlreadyExisted() {
		s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: ref})
	}
}

func (s *durableStream) setMemo(i *invocation, m *compatv1.DurableTaskCompleteMemoRequest) {
	ref := m.GetRef()
	if n, most := len(m.GetPayload()), s.cfg.MaxMessage-memoAnswerSize; n > most { // later attempts must be able to receive it
		s.sendError(ref, input.Invalid("payload", itoa(n), "must be at most "+itoa(most)+" bytes", "store large data elsewhere and remember a reference to it"))
		return
	}
	if _, ok := s.propose(i, "remember a value in durable task "+string(i.task), &limpetv1.Command{Kind: &limpetv1.Command_SetMemo{SetMemo: &limpetv1.SetMemo{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Branch: ref.GetBranchId(), Node: ref.GetNodeId(), Value: m.GetPayload(),
	}}}); ok {
		s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: ref})
	}
}

// setEvicting records whether the cluster is processing a request to evict the task. Meanwhile, the worker must not be told
// that the invocation is over, because it waits for the answer to its request.
func (s *durableStream) setEvicting(i *invocation, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i.evicting = on
}

// evict takes a waiting task away from its worker. After the answer, the worker stops the function of the task.
func (s *durableStream) evict(i *invocation, m *compatv1.DurableTaskEvictInvocationRequest) {
	s.setEvicting(i, true)
	ended := int64(0)
	if l, ok := s.cfg.Backend.View().DurableLog(i.task); ok {
		ended = l.Ended
	}
	if _, ok := s.propose(i, "evict durable task "+string(i.task), &limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: &limpetv1.EvictTask{
		TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, EndedSteps: ended, Unsure: s.mayLackResult(i),
		Reason: transport.CleanReason(m.GetReason()),
	}}}); !ok {
		s.setEvicting(i, false)
		return
	}
	s.forget(i)
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{
		EvictionAck: &compatv1.DurableTaskEvictionAckResponse{DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1},
	}})
}
