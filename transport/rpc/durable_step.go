package rpc

import (
	"cmp"
	"context"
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
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/expression"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/grpcserver"
)

const (
	// stepTimeout limits how long a step waits for a leader. One SDK gives up after 60 seconds.
	stepTimeout = 50 * time.Second
	// catchUpPause is the time between two attempts to catch up with the leader.
	catchUpPause = 100 * time.Millisecond
	// maxStepConditions limits the conditions of one wait, and maxChildren the child runs of one step.
	maxStepConditions = 1000
	maxChildren       = 4096
	stepRequestIDSize = 16
	// memoAnswerSize is the space for the other fields of a message that contains the value of a memo, in bytes.
	memoAnswerSize = 1024
	// maxMemoKey limits the key of a memo, in bytes, as the state machine does.
	maxMemoKey = 1024
)

// handle processes one frame. Steps are queued behind earlier steps of the same task. An error ends the stream.
func (s *durableStream) handle(r *compatv1.DurableTaskRequest) error {
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskRequest_RegisterWorker:
		return s.registerWorker(m.RegisterWorker.GetWorkerId())
	case *compatv1.DurableTaskRequest_WorkerStatus:
		return s.handleStatus(r)
	case *compatv1.DurableTaskRequest_Memo:
		s.enqueue(r, m.Memo, s.addMemo)
	case *compatv1.DurableTaskRequest_TriggerRuns:
		s.enqueue(r, m.TriggerRuns, s.addChildren)
	case *compatv1.DurableTaskRequest_WaitFor:
		s.enqueue(r, m.WaitFor, s.addWait)
	case *compatv1.DurableTaskRequest_EvictInvocation:
		s.enqueue(r, m.EvictInvocation, s.evict)
	case *compatv1.DurableTaskRequest_CompleteMemo:
		s.enqueue(r, m.CompleteMemo.GetRef(), s.setMemo)
	}
	return nil
}

func (s *durableStream) registerWorker(id string) error {
	if err := input.OptionalName("register_worker.worker_id", id); err != nil {
		return err
	}
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_RegisterWorker{
		RegisterWorker: &compatv1.DurableTaskResponseRegisterWorker{WorkerId: id},
	}})
	s.mu.Lock()
	s.worker = state.WorkerID(id)
	s.mu.Unlock()
	s.findTasks()
	s.sendDelayedResults()
	return nil
}

// invocationFields are the fields with which a frame names its task and attempt.
type invocationFields interface {
	GetDurableTaskExternalId() string
	GetInvocationCount() int32
}

// enqueue processes a frame of a task after all earlier frames of this task. It blocks while the stream has too many
// queued frames.
func (s *durableStream) enqueue(
	r *compatv1.DurableTaskRequest, fields invocationFields, process func(*invocation, *compatv1.DurableTaskRequest),
) {
	task, count := fields.GetDurableTaskExternalId(), fields.GetInvocationCount()
	id, err := input.ID("durable_task_external_id", task)
	if err == nil && count < 1 {
		err = input.Invalid("invocation_count", itoa(count), "must be at least 1", "")
	}
	if err == nil {
		err = input.OptionalName("request_id", r.GetRequestId())
	}
	if err != nil {
		ref := &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: input.Shorten(task), InvocationCount: count}
		s.sendError(ref, err)
		return
	}
	slots := min(1+proto.Size(r)/bytesPerSlot, maxQueuedFrames)
	// Only this goroutine takes slots, so two frames can't wait for each other.
	for range slots {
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
	i.frames = append(i.frames, queuedFrame{r, process, slots})
	if len(i.frames) == 1 {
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
			next.process(i, next.request)
		}
		for range next.slots {
			<-s.slots
		}
		s.mu.Lock()
		// Release the frame, which can be large.
		i.frames[0] = queuedFrame{}
		i.frames = i.frames[1:]
		done := len(i.frames) == 0
		s.mu.Unlock()
		// Results that had to wait for the answer can follow.
		s.sendResults(i.task)
		if done {
			return
		}
	}
}

// prepareFunc checks the values of a frame, and builds its command.
type prepareFunc func(context.Context) (*limpetv1.Command, error)

// submit checks a frame, builds its command with prepare, and proposes the command. It waits through elections. After a
// broken connection between nodes, the command is sent again, and its id prevents that it is applied twice. part counts the
// earlier commands for the same frame that were applied.
func (s *durableStream) submit(i *invocation, r *compatv1.DurableTaskRequest, what string, part int, prepare prepareFunc) (res fsm.Result, err error) {
	if err := s.checkSender(i, r); err != nil {
		return res, err
	}
	err = grpcserver.HandleMessage(s.ctx, r, func(ctx context.Context) error {
		cmd, err := prepare(ctx)
		if err != nil {
			return err
		}
		cmd.RequestId = stepRequestID(s.tenant, i, r.GetRequestId(), part)
		res, err = s.cluster.ProposeFor(ctx, what+" durable task "+string(i.task), stepTimeout, cmd)
		return err
	})
	return res, err
}

// propose stores the step of a frame, and returns the IDs from the result of its command. If the step isn't taken, propose
// has sent the worker an answer that says so, and returns false.
func (s *durableStream) propose(i *invocation, r *compatv1.DurableTaskRequest, what string, prepare prepareFunc) (ids []string, ok bool) {
	var cmd *limpetv1.Command
	res, err := s.submitWhenRoom(i, r, what, func(ctx context.Context) (_ *limpetv1.Command, err error) {
		cmd, err = prepare(ctx)
		return cmd, err
	})
	s.noteFirstStep(i, r, res)
	if err == nil {
		err = s.storedRefusal(i, res)
	}
	if err != nil || r.GetMemo() != nil || r.GetCompleteMemo() != nil {
		s.mu.Lock()
		i.continuedAt = time.Now()
		s.mu.Unlock()
	}
	no, isRefusal := apierror.RefusalOf(err)
	isStepRefused := isRefusal && !isOver(no)
	switch {
	case (err == nil || isStepRefused) && s.endTrial(i):
		return nil, false
	case err == nil:
		return res.IDs, true
	case isRefusal && isOver(no):
		s.sendStop(i, no.Error())
		return nil, false
	case isRefusal && fsm.IsChangedStep(no) && s.canHold(i, true):
		return s.handleChangedStep(i, no, cmd)
	case isRefusal && isTemporary(no) && s.canHold(i, false):
		s.stopAttempt(i, roomHold(no))
		return nil, false
	case isRefusal && r.GetCompleteMemo() != nil && no.Field == "payload" && !s.awaitsMemoAnswers(i):
		// The task has continued with the value, and later attempts would compute another one.
		s.failTask(i, "the value of the memo in step "+itoa(r.GetCompleteMemo().GetRef().GetNodeId())+" can't be stored: "+no.Error())
		return nil, false
	}
	ref := i.ref(0, 0)
	if memo := r.GetCompleteMemo().GetRef(); memo != nil {
		ref = i.ref(memo.GetBranchId(), memo.GetNodeId())
	} else if len(res.IDs) == 2 {
		ref = i.ref(parseStepNumber(res.IDs[0]), parseStepNumber(res.IDs[1]))
	}
	s.sendError(ref, err)
	return nil, false
}

// noteFirstStep records whether the first frame of an attempt on this stream is about the first step of its task.
func (s *durableStream) noteFirstStep(i *invocation, r *compatv1.DurableTaskRequest, res fsm.Result) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !i.hasStepped {
		i.hasStepped, i.beganHere = true, r.GetCompleteMemo() == nil && len(res.IDs) > 1 && res.IDs[1] == "1"
	}
}

// isOver reports whether a refusal means that the sender's attempt is no longer the current one.
func isOver(no *fsm.Refusal) bool { return no.Code == fsm.CodeStale || no.Code == fsm.CodeDenied }

// storedRefusal returns the error that is stored in the step that a result names, or nil.
func (s *durableStream) storedRefusal(i *invocation, res fsm.Result) error {
	if len(res.IDs) != 2 {
		return nil
	}
	step, ok := s.cfg.Backend.View().DurableStep(i.task, parseStepNumber(res.IDs[0]), parseStepNumber(res.IDs[1]))
	switch {
	case !ok || step.State == state.StepWithdrawn:
		return refusal.New(fsm.CodeStale, "invocation_count", itoa(i.attempt+1), cause.Because(cause.AttemptOver, itoa(i.attempt+1)))
	case step.Refused != nil:
		return step.Refusal()
	}
	return nil
}

// awaitsMemoAnswers reports whether the worker of a task waits until the value of a memo is stored. Only Limpet's SDK does.
func (s *durableStream) awaitsMemoAnswers(i *invocation) bool {
	view := s.cfg.Backend.View()
	t, ok := view.TaskRun(i.task)
	if !ok {
		return false
	}
	w, ok := view.Worker(t.Worker)
	return ok && w.SDKVersion == limpetv1.OwnSDKVersion
}

// checkSender returns a refusal if the sender of a frame may not take the step. This node may not have applied the
// assignment yet, so it refuses only after it has caught up with the leader, for which it waits through elections.
func (s *durableStream) checkSender(i *invocation, r *compatv1.DurableTaskRequest) error {
	if s.refuseSender(i, r) == nil {
		return nil
	}
	// Without its own work in the budget, the wait would return the permit of a result that is being sent.
	ctx, end := cpubudget.Fork(s.ctx)
	defer end()
	giveUp := time.Now().Add(stepTimeout)
	for {
		err := s.cluster.WaitUpToDate(ctx)
		if err == nil {
			return s.refuseSender(i, r)
		}
		if time.Now().After(giveUp) {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(catchUpPause):
		}
	}
}

// refuseSender returns a refusal if, in the present state of this node, the task doesn't exist or belongs to another
// worker. Waits and child runs can be expensive, so their attempt must still be running. Other frames can arrive after
// its end.
func (s *durableStream) refuseSender(i *invocation, r *compatv1.DurableTaskRequest) error {
	const field = "durable_task_external_id"
	view := s.cfg.Backend.View()
	t, ok := view.TaskRun(i.task)
	switch {
	case !ok || t.Tenant != s.tenant:
		return refusal.New(fsm.CodeNotFound, field, string(i.task), cause.Because(cause.TaskRunUnknown))
	case s.ownWorker(view, t.Worker) == nil:
		return &fsm.Refusal{
			Code: fsm.CodeDenied, Field: field, Got: string(i.task),
			Want: "the task run is not assigned to the worker that makes this call",
			Hint: "only the worker that executes a task run can take its steps",
		}
	case (r.GetWaitFor() != nil || r.GetTriggerRuns() != nil) && (!t.Status.Held() || t.Attempt != i.attempt):
		return refusal.New(fsm.CodeStale, "invocation_count", itoa(i.attempt+1), cause.Because(cause.AttemptOver, itoa(t.Attempt)))
	}
	return nil
}

// stepRequestID returns the id of the command for a frame. frameID is the id that the worker has given the frame, or
// empty. If the worker sends the frame again with the same id, the command gets the same id too, and isn't applied
// again.
func stepRequestID(tenant state.TenantID, i *invocation, frameID string, part int) []byte {
	if frameID == "" {
		id := make([]byte, stepRequestIDSize)
		// rand.Read never returns an error.
		_, _ = rand.Read(id)
		return id
	}
	if part > 0 {
		frameID += "\x00" + itoa(part)
	}
	sum := sha256.Sum256([]byte(string(tenant) + "/" + string(i.task) + "/" + itoa(i.attempt) + "/" + frameID))
	return sum[:stepRequestIDSize]
}

func parseStepNumber(text string) int64 {
	// The state machine has written the text, so it is a number.
	n, _ := strconv.ParseInt(text, 10, 64)
	return n
}

// sendError tells the worker why a step can't be done. SDKs have their own error for changed steps.
func (s *durableStream) sendError(ref *compatv1.DurableEventLogEntryRef, err error) {
	if s.ctx.Err() != nil {
		// The stream has ended, so the worker knows that it gets no answer.
		return
	}
	kind := compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_UNSPECIFIED
	if no, ok := errors.AsType[*fsm.Refusal](err); ok && no.Why.Code.Name() == cause.StepDiffers.Name() {
		kind = compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM
	}
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_Error{
		Error: &compatv1.DurableTaskErrorResponse{Ref: ref, ErrorType: kind, ErrorMessage: input.ShortenError(err.Error())},
	}})
}

// sendStop tells the worker that an invocation is over, so that it stops the task's function.
func (s *durableStream) sendStop(i *invocation, why string) {
	s.send(&compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_ServerEvict{
		ServerEvict: &compatv1.DurableTaskServerEvictNotice{
			DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1, Reason: why,
		},
	}})
}

// sendAnswer sends the answer to a step. size is the number of bytes of data in the answer, and steps are the waits or child runs in it.
//
// An attempt that has ended meanwhile gets a stop instead. It may have got one already, which has made a branch of its
// function go on to the next step. TypeScript would take the answer for the answer to that step, and break its stream.
func (s *durableStream) sendAnswer(i *invocation, size int, answer *compatv1.DurableTaskResponse, steps ...stepPosition) (isSent bool) {
	s.sendBuilt(size, func() *compatv1.DurableTaskResponse {
		if s.isAttemptOver(s.cfg.Backend.View(), i.task, i.attempt) {
			return nil
		}
		// The worker's request for the result can arrive before Send returns. Results need the same lock as this answer.
		if len(steps) > 0 {
			s.markAnswered(i, steps...)
		}
		isSent = true
		return answer
	})
	if !isSent {
		s.sendStop(i, "the attempt has ended")
	}
	return isSent
}

func (s *durableStream) addWait(i *invocation, r *compatv1.DurableTaskRequest) {
	ids, ok := s.propose(i, r, "wait in", func(ctx context.Context) (*limpetv1.Command, error) {
		m := r.GetWaitFor()
		conditions, err := convertStepConditions(ctx, m.GetWaitForConditions())
		return &limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{
			TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Conditions: conditions,
			Label: input.Clean(input.Cut(m.GetLabel(), input.MaxName)),
		}}}, err
	})
	if !ok {
		return
	}
	branch, node := parseStepNumber(ids[0]), parseStepNumber(ids[1])
	s.sendAnswer(i, 0, &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_WaitForAck{
		WaitForAck: &compatv1.DurableTaskEventWaitForAckResponse{Ref: i.ref(branch, node)},
	}}, stepPosition{branch, node})
}

// convertStepConditions converts the sleeps and events that a durable task waits for. It compiles the expressions last,
// because that is expensive work.
func convertStepConditions(ctx context.Context, c *compatv1.DurableEventListenerConditions) ([]*limpetv1.StepCondition, error) {
	const at = "wait_for_conditions."
	if n := len(c.GetSleepConditions()) + len(c.GetUserEventConditions()); n > maxStepConditions {
		return nil, input.Invalid("wait_for_conditions", itoa(n), "must have at most "+itoa(maxStepConditions)+" conditions", "")
	}
	var out []*limpetv1.StepCondition
	for i, p := range c.GetSleepConditions() {
		field := fmt.Sprintf("%ssleep_conditions[%d]", at, i)
		if err := cmp.Or(checkConditionNames(field, p.GetBase()), input.OptionalName(field+".sleep_for", p.GetSleepFor())); err != nil {
			return nil, err
		}
		d := &limpetv1.StepCondition{
			Key: p.GetBase().GetReadableDataKey(), Group: p.GetBase().GetOrGroupId(), SleepText: p.GetSleepFor(),
		}
		if length, err := time.ParseDuration(p.GetSleepFor()); err != nil || length > 0 {
			if d.Sleep, err = parseTimeout(field+".sleep_for", p.GetSleepFor()); err != nil {
				return nil, err
			}
		}
		out = append(out, d)
	}
	for i, p := range c.GetUserEventConditions() {
		field := fmt.Sprintf("%suser_event_conditions[%d]", at, i)
		d := &limpetv1.StepCondition{
			Key: p.GetBase().GetReadableDataKey(), Group: p.GetBase().GetOrGroupId(),
			EventKey: p.GetUserEventKey(), EventScope: p.GetEventScope(),
		}
		if err := cmp.Or(
			checkConditionNames(field, p.GetBase()),
			input.Name(field+".user_event_key", d.GetEventKey()),
			input.OptionalName(field+".event_scope", d.GetEventScope()),
		); err != nil {
			return nil, err
		}
		if p.GetConsiderEventsSince() != nil && d.GetEventScope() != "" {
			// Earlier events count only with a scope, as in Hatchet.
			d.Since = max(1, input.Nanos(p.GetConsiderEventsSince().AsTime()))
		}
		d.Expression = p.GetBase().GetExpression()
		if d.GetExpression() == "true" {
			d.Expression = ""
		}
		out = append(out, d)
	}
	for i, d := range out[len(c.GetSleepConditions()):] {
		if d.GetExpression() == "" {
			continue
		}
		field := fmt.Sprintf("%suser_event_conditions[%d].base.expression", at, i)
		if err := call.CheckExpression(ctx, field, d.GetExpression(), expression.Conditions, ""); err != nil {
			return nil, err
		}
	}
	return out, nil
}

// convertChildren converts the child runs that a durable task starts.
func (s *durableStream) convertChildren(
	ctx context.Context, i *invocation, children []*compatv1.TriggerWorkflowRequest,
) ([]*limpetv1.RunSpec, error) {
	if n := len(children); n == 0 || n > maxChildren {
		return nil, input.Invalid("trigger_opts", itoa(n), "must have between 1 and "+itoa(maxChildren)+" runs",
			"start the others in further calls")
	}
	specs, size := make([]*limpetv1.RunSpec, len(children)), 0
	for k, child := range children {
		size += proto.Size(child)
		if err := cpubudget.YieldIfLarge(ctx, size); err != nil {
			return nil, err
		}
		// A step starts its runs only once, so it needs no request id.
		spec, _, err := runSpec(fmt.Sprintf("trigger_opts[%d].", k), child, s.cfg.MaxMessage)
		if err != nil {
			return nil, err
		}
		spec.ParentTaskRunId = string(i.task)
		specs[k] = spec
	}
	return specs, s.prepareChildren(ctx, s.tenant, specs...)
}

// lastResult returns the highest Order of a result that the worker can have received, or nil if that isn't known.
func (s *durableStream) lastResult(i *invocation) *int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !i.beganHere || !s.cfg.Backend.View().Has(feature.ParallelSteps) {
		return nil
	}
	return new(i.lastSent)
}

// awaitsChildrenTogether reports whether the worker's SDK returns the results of one call's child runs all at once. In Go, a
// task can await each of them separately.
func (s *durableStream) awaitsChildrenTogether() bool {
	s.mu.Lock()
	id := s.worker
	s.mu.Unlock()
	view := s.cfg.Backend.View()
	return view.Has(feature.DurableHolds) && asksForEach(s.ownWorker(view, id))
}

func (s *durableStream) addChildren(i *invocation, r *compatv1.DurableTaskRequest) {
	lastResult, together := s.lastResult(i), s.awaitsChildrenTogether()
	ids, ok := s.propose(i, r, "start child runs of", func(ctx context.Context) (*limpetv1.Command, error) {
		specs, err := s.convertChildren(ctx, i, r.GetTriggerRuns().GetTriggerOpts())
		return &limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{
			TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Runs: specs, LastResult: lastResult, AwaitedTogether: together,
		}}}, err
	})
	if !ok {
		return
	}
	ack := &compatv1.DurableTaskEventTriggerRunsAckResponse{
		DurableTaskExternalId: string(i.task), InvocationCount: i.attempt + 1,
	}
	var steps []stepPosition
	for k := 0; k+2 < len(ids); k += 3 {
		branch, node := parseStepNumber(ids[k]), parseStepNumber(ids[k+1])
		steps = append(steps, stepPosition{branch, node})
		ack.RunEntries = append(ack.RunEntries, &compatv1.DurableTaskRunAckEntry{
			BranchId: branch, NodeId: node, WorkflowRunExternalId: ids[k+2],
		})
	}
	s.sendAnswer(i, 0, &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_TriggerRunsAck{TriggerRunsAck: ack}}, steps...)
}

func (s *durableStream) addMemo(i *invocation, r *compatv1.DurableTaskRequest) {
	ids, ok := s.propose(i, r, "remember a value in", func(context.Context) (*limpetv1.Command, error) {
		key := r.GetMemo().GetKey()
		if len(key) > maxMemoKey {
			return nil, refusal.New(fsm.CodeInvalid, "key", itoa(len(key))+" bytes", cause.Because(cause.MemoKeyTooLong, itoa(maxMemoKey)))
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_AddMemo{AddMemo: &limpetv1.AddMemo{
			TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt, Key: key,
		}}}, nil
	})
	if !ok {
		return
	}
	ref := i.ref(parseStepNumber(ids[0]), parseStepNumber(ids[1]))
	ack := &compatv1.DurableTaskEventMemoAckResponse{Ref: ref}
	step, found := s.cfg.Backend.View().DurableStep(i.task, ref.GetBranchId(), ref.GetNodeId())
	if found && step.State == state.StepDone {
		ack.MemoAlreadyExisted, ack.MemoResultPayload = true, step.Results[0].Data
	}
	answer := &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_MemoAck{MemoAck: ack}}
	if s.sendAnswer(i, len(ack.GetMemoResultPayload()), answer) && ack.GetMemoAlreadyExisted() {
		s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: ref})
	}
}

func (s *durableStream) setMemo(i *invocation, r *compatv1.DurableTaskRequest) {
	ref, value := r.GetCompleteMemo().GetRef(), r.GetCompleteMemo().GetPayload()
	if ref.GetNodeId() > maxStepPosition {
		// The step is a placeholder of a trial.
		s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: ref})
		return
	}
	if _, ok := s.propose(i, r, "remember a value in", func(context.Context) (*limpetv1.Command, error) {
		if maxSize := s.cfg.MaxMessage - memoAnswerSize; len(value) > maxSize {
			// Later attempts must be able to receive the value.
			return nil, input.Invalid("payload", itoa(len(value)), "must be at most "+itoa(maxSize)+" bytes",
				"store large data elsewhere and remember a reference to it")
		}
		return &limpetv1.Command{Kind: &limpetv1.Command_SetMemo{SetMemo: &limpetv1.SetMemo{
			TenantId: string(s.tenant), TaskRunId: string(i.task), Attempt: i.attempt,
			Branch: ref.GetBranchId(), Node: ref.GetNodeId(), Value: value,
		}}}, nil
	}); ok {
		s.sendCompletion(&compatv1.DurableTaskEventLogEntryCompletedResponse{Ref: ref})
	}
}
