package sim

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// stepStreamPause is the time between two attempts to open the stream for steps.
	stepStreamPause = time.Second
	// statusInterval is how often the SDKs for Python and TypeScript repeat which results they wait for.
	statusInterval = 2 * time.Second
	// stepPatience is how long a node may take to answer a step or to send a result, in addition to the limit of I8b.
	// Nodes hold some results back for a second, and look for missed ones once a second.
	stepPatience = 2 * time.Second
	// listsPatience is how much longer a result may take if the result of a later step has arrived on an earlier stream. The
	// node of the new stream needs several lists of awaited results to see that the worker won't ask for that step.
	listsPatience = 6 * time.Second
)

// stepStream is the gRPC stream on which the SDK of a process takes the steps of all its durable tasks.
type stepStream struct {
	mu     sync.Mutex
	stream compatv1.V1Dispatcher_DurableTaskClient // nil until a node has accepted the stream
	hangUp context.CancelFunc                      // ends the stream
	// inboxes contains the received messages of each attempt. A nil message means that the stream has ended. The inbox
	// of an attempt that is over is nil.
	inboxes map[attempt]chan *compatv1.DurableTaskResponse
}

// openInbox returns the messages for the attempt. It returns false if the process has received the attempt twice, because
// two functions would disturb each other's steps. The first durable task of a process opens the stream.
func (b *execution) openInbox() (<-chan *compatv1.DurableTaskResponse, bool) {
	s := &b.steps
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.inboxes == nil {
		s.inboxes = map[attempt]chan *compatv1.DurableTaskResponse{}
		b.world.background.Go(func() {
			for b.waitThawed() {
				b.receiveSteps()
				_ = sleep(b.workerProcess.ctx, stepStreamPause)
			}
		})
	}
	if _, twice := s.inboxes[b.key]; twice {
		return nil, false
	}
	s.inboxes[b.key] = make(chan *compatv1.DurableTaskResponse, 256)
	return s.inboxes[b.key], true
}

func (b *execution) closeInbox() {
	b.steps.mu.Lock()
	defer b.steps.mu.Unlock()
	b.steps.inboxes[b.key] = nil
}

// receiveSteps opens the stream for steps, and passes its messages to the attempts until the stream ends.
func (in *workerProcess) receiveSteps() {
	s, over := &in.steps, in.sdk.channel()
	ctx, hangUp := context.WithCancel(in.ctx)
	defer hangUp()
	stream, err := compatv1.NewV1DispatcherClient(over).DurableTask(ctx)
	if err != nil {
		return
	}
	node := in.sdk.nodeOf(stream)
	_ = stream.Send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{ // Recv returns the error
		RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: in.workerID()},
	}})
	for err == nil {
		var r *compatv1.DurableTaskResponse
		r, err = stream.Recv()
		s.mu.Lock()
		if r.GetRegisterWorker() != nil && s.stream == stream { // the frame only keeps the stream alive
			s.mu.Unlock()
			continue
		}
		if s.stream, s.hangUp = stream, hangUp; err != nil {
			s.stream = nil
		}
		for key, inbox := range s.inboxes {
			if inbox != nil && (r == nil || r.GetRegisterWorker() != nil || receiverOf(r) == key) {
				select {
				case inbox <- r:
				default:
					in.world.fail("task run %s has too many unread messages", key.task)
				}
			}
		}
		s.mu.Unlock()
	}
	in.sdk.recordStreamEnd(ctx, over, history.OpSteps, node, err)
}

// receiverOf returns the attempt that a message is for.
func receiverOf(r *compatv1.DurableTaskResponse) attempt {
	for _, m := range []interface {
		GetDurableTaskExternalId() string
		GetInvocationCount() int32
	}{stepRefOf(r), r.GetTriggerRunsAck(), r.GetEvictionAck(), r.GetServerEvict()} {
		if id := m.GetDurableTaskExternalId(); id != "" {
			return attempt{id, m.GetInvocationCount() - 1}
		}
	}
	return attempt{}
}

func stepRefOf(r *compatv1.DurableTaskResponse) *compatv1.DurableEventLogEntryRef {
	return cmp.Or(r.GetWaitForAck().GetRef(), r.GetMemoAck().GetRef(), r.GetEntryCompleted().GetRef(), r.GetError().GetRef())
}

// stepPositionOf returns the position of the step that a message is about.
func stepPositionOf(r *compatv1.DurableTaskResponse) position {
	if runs := r.GetTriggerRunsAck().GetRunEntries(); len(runs) > 0 {
		return position{runs[0].GetBranchId(), runs[0].GetNodeId()}
	}
	return position{stepRefOf(r).GetBranchId(), stepRefOf(r).GetNodeId()}
}

// write sends a message, and returns false if no stream is open.
func (s *stepStream) write(r *compatv1.DurableTaskRequest) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stream != nil && s.stream.Send(r) == nil
}

// interrupt ends the stream, as a proxy may do at any time. A message must have arrived before.
func (s *stepStream) interrupt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hangUp()
}

// streamedSteps takes the steps of one attempt like a published SDK. If the stream ends before the answer to a step, the
// task fails. A task that waits for results continues on the next stream.
type streamedSteps struct {
	*execution
	inbox <-chan *compatv1.DurableTaskResponse
	// answered contains the steps that a node has answered. The value is true if the node may send the result.
	answered map[position]bool
	isWait   map[position]bool
	received []position // steps whose results have arrived, in this order
	results  map[position]string
	isOpen   bool // false if the stream has ended, and no other one has been opened since

	// awaited contains the steps that parallel branches have begun to wait for. lastList is when the SDK last repeated them.
	awaited  []position
	lastList time.Time
	refusal  *compatv1.DurableTaskErrorResponse // the latest error

	unanswered string // the kind of the frame that waits for its answer, or empty
	hasEvicted bool   // the attempt has asked for its eviction
}

// pending returns the awaited steps whose results have not arrived.
func (b *streamedSteps) pending() []position {
	return slices.DeleteFunc(slices.Clone(b.awaited), func(at position) bool { return slices.Contains(b.received, at) })
}

// asksForResults reports whether the SDK tells the node which results it waits for. Such an SDK must not receive the
// result of a wait or a child run before that.
func (b *streamedSteps) asksForResults() bool {
	return b.sdk.language == compat.SDKS_PYTHON || b.sdk.language == compat.SDKS_TYPESCRIPT
}

// next waits up to stepPollInterval for a message, and returns nil if there is none. It records the results of steps.
func (b *streamedSteps) next() (r *compatv1.DurableTaskResponse, outcome stepOutcome) {
	timer := time.NewTimer(stepPollInterval)
	defer timer.Stop()
	select {
	case r = <-b.inbox:
		b.isOpen = r != nil
		b.recordResponse(r)
	case <-timer.C:
	case <-b.ctx.Done():
	}
	switch at, done := stepPositionOf(r), r.GetEntryCompleted(); {
	case !b.waitThawed() || b.ctx.Err() != nil:
		return nil, attemptOver
	case r.GetServerEvict() != nil:
		b.recordAnswer(history.AttemptStopped, r.GetServerEvict().GetReason())
		return nil, attemptOver
	case r.GetError().GetErrorType() == compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM:
		b.recordAnswer(history.StepRefused, r.GetError().GetErrorMessage())
		return nil, stepFailed
	case r.GetError() != nil:
		b.refusal = r.GetError()
		return nil, stepFailed
	case r.GetEvictionAck() != nil && !b.hasEvicted && b.asksForResults():
		// After a break of the stream, a node answers evictions that it may have missed. These SDKs ignore that.
		return nil, stepDone
	case r.GetRegisterWorker() != nil && b.asksForResults() && len(b.pending()) > 0:
		b.askForResults(b.pending())
	case done == nil || slices.Contains(b.received, at):
	case !b.answered[at]:
		b.recordAnswer(history.StrayMessage, "the result of step "+at.String())
	case done.GetIsFailure() && b.isWait[at]:
		e := b.event(history.WaitFailed)
		e.Call, e.Detail = at.String(), b.plan.SDK
		b.world.recorder.Add(e)
		return nil, stepFailed
	case len(done.GetPayload()) > 0 || done.GetIsFailure(): // the message for a memo is empty
		b.received = append(b.received, at)
		e := b.event(history.StepTaken)
		e.Op, e.Call, e.Output = history.OpSteps, at.String(), cmp.Or(string(done.GetPayload()), history.Failed)
		b.results[at] = e.Output
		b.world.recorder.Add(e)
	}
	return r, stepDone
}

// isAnswer reports whether a message answers a request, and is neither a result nor the beginning of a stream.
func isAnswer(r *compatv1.DurableTaskResponse) bool {
	return r != nil && r.GetEntryCompleted() == nil && r.GetRegisterWorker() == nil
}

func (b *streamedSteps) send(step *limpetv1.Command) (position, []byte, stepOutcome) {
	request := b.request(step)
	for len(b.inbox) > 0 || !b.steps.write(request) {
		if outcome := b.skipMessage(); outcome != stepDone {
			return position{}, nil, outcome
		}
	}
	b.isOpen = true
	b.recordRequest(request)
	set := step.GetSetMemo()
	for sent := time.Now(); b.isOpen; b.recordDelay("the answer to a step", sent) {
		r, outcome := b.next()
		at := stepPositionOf(r)
		switch {
		case outcome != stepDone:
			return at, nil, outcome
		case set != nil && r.GetEntryCompleted() != nil && at == position{set.GetBranch(), set.GetNode()}:
			return at, nil, stepDone
		case !isAnswer(r):
		case r.GetWaitForAck() != nil && step.GetAddWait() != nil, r.GetMemoAck() != nil && step.GetAddMemo() != nil,
			r.GetTriggerRunsAck() != nil && step.GetAddChildren() != nil, r.GetEvictionAck() != nil && step.GetEvictTask() != nil:
			b.answered[at], b.isWait[at] = step.GetAddMemo() != nil || !b.asksForResults(), step.GetAddWait() != nil
			return at, r.GetMemoAck().GetMemoResultPayload(), stepDone
		default:
			b.recordAnswer(history.StrayMessage, fmt.Sprintf("the answer %T", r.GetMessage()))
		}
	}
	return position{}, nil, stepFailed
}

// skipMessage calls next while no request waits for an answer.
func (b *streamedSteps) skipMessage() stepOutcome {
	r, outcome := b.next()
	if isAnswer(r) {
		b.recordAnswer(history.StrayMessage, fmt.Sprintf("the answer %T", r.GetMessage()))
	}
	return outcome
}

func (b *streamedSteps) await(open []position) stepOutcome {
	var asked time.Time
	var extraPatience time.Duration
	for began, due := time.Now(), time.Now(); ; {
		if open = slices.DeleteFunc(open, func(at position) bool { return slices.Contains(b.received, at) }); len(open) == 0 {
			return stepDone
		}
		if b.asksForResults() && time.Since(asked) > statusInterval && b.askForResults(open) {
			asked = time.Now()
		}
		if (b.mayEvict() || b.isStopping()) && b.isOpen && b.wantsEviction(began) {
			return b.evict()
		}
		if outcome := b.skipMessage(); outcome != stepDone {
			return outcome
		}
		if !b.isOpen {
			asked = time.Time{}
			if b.asksForResults() && slices.ContainsFunc(b.received, func(at position) bool { return at.node > open[0].node }) {
				extraPatience = listsPatience
			}
		} else if time.Since(began) < time.Second && b.world.chance(0.02) { // later, a new stream would hide that a result is late
			b.steps.interrupt()
		}
		if !b.isOpen || !slices.ContainsFunc(open, b.hasEnded) {
			due = time.Now()
		}
		b.recordDelay("the result of a step", due.Add(extraPatience))
	}
}

// evict takes the task away from its worker. If the request fails, so does the task.
func (b *streamedSteps) evict() stepOutcome {
	if _, _, outcome := b.send(evictCommand(0)); outcome == stepFailed {
		return stepFailed
	}
	return attemptOver
}

// mayEvict is false for every third attempt. An eviction would hide that a result never arrives.
func (b *streamedSteps) mayEvict() bool {
	return (int(b.key.task[len(b.key.task)-1])+int(b.key.number))%3 != 0
}

// hasEnded reports whether any node has applied the end of a step of this attempt.
func (b *streamedSteps) hasEnded(at position) bool {
	v, id := b.world.observer.latest().view, state.TaskRunID(b.key.task)
	x, ok := v.DurableStep(id, at.branch, at.node)
	t, _ := v.TaskRun(id)
	return ok && x.State != state.StepOpen && t.Status.Held() && t.Attempt == b.key.number
}

// recordDelay records that a message is overdue, if it has been due for longer than stepPatience.
func (b *streamedSteps) recordDelay(message string, due time.Time) {
	if time.Since(due) > stepPatience {
		e := b.event(history.Overdue)
		e.Cause, e.Since, e.Limit = message, b.world.recorder.Since(due), stepPatience
		b.world.recorder.Add(e)
	}
}

// askForResults tells the node which results the task waits for. It returns false if no stream is open.
func (b *streamedSteps) askForResults(open []position) bool {
	status := &compatv1.DurableTaskWorkerStatusRequest{WorkerId: b.worker}
	for _, at := range open {
		b.answered[at] = true
		status.WaitingEntries = append(status.WaitingEntries, &compatv1.DurableTaskAwaitedCompletedEntry{
			DurableTaskExternalId: b.key.task, InvocationCount: b.key.number + 1, BranchId: at.branch, NodeId: at.node,
		})
	}
	return b.steps.write(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WorkerStatus{WorkerStatus: status}})
}

// request converts the command for a step to the message that SDKs send.
func (b *streamedSteps) request(step *limpetv1.Command) *compatv1.DurableTaskRequest {
	task, count, r := b.key.task, b.key.number+1, &compatv1.DurableTaskRequest{}
	switch k := step.GetKind().(type) {
	case *limpetv1.Command_AddWait:
		r.Message = &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{
			DurableTaskExternalId: task, InvocationCount: count, WaitForConditions: sdkConditions(k.AddWait.GetConditions()),
		}}
	case *limpetv1.Command_AddMemo:
		r.Message = &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{DurableTaskExternalId: task, InvocationCount: count, Key: k.AddMemo.GetKey()}}
	case *limpetv1.Command_SetMemo:
		ref := &compatv1.DurableEventLogEntryRef{DurableTaskExternalId: task, InvocationCount: count, BranchId: k.SetMemo.GetBranch(), NodeId: k.SetMemo.GetNode()}
		r.Message = &compatv1.DurableTaskRequest_CompleteMemo{CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{Ref: ref, Payload: k.SetMemo.GetValue()}}
	case *limpetv1.Command_AddChildren:
		spec := k.AddChildren.GetRuns()[0]
		r.Message = &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{
			DurableTaskExternalId: task, InvocationCount: count, TriggerOpts: []*compatv1.TriggerWorkflowRequest{{
				Name: spec.GetWorkflow(), Input: string(spec.GetInput()), ParentId: &b.run, ParentTaskRunExternalId: &task, ChildIndex: &spec.ChildIndex,
				AdditionalMetadata: sdkTrigger(spec).AdditionalMetadata,
			}},
		}}
	case *limpetv1.Command_EvictTask:
		r.Message = &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{DurableTaskExternalId: task, InvocationCount: count}}
	}
	return r
}

func sdkConditions(all []*limpetv1.StepCondition) *compatv1.DurableEventListenerConditions {
	out := &compatv1.DurableEventListenerConditions{}
	for _, c := range all {
		base := &compatv1.BaseMatchCondition{ReadableDataKey: c.GetKey(), OrGroupId: c.GetGroup(), Expression: c.GetExpression()}
		if c.GetEventKey() == "" {
			out.SleepConditions = append(out.SleepConditions, &compatv1.SleepMatchCondition{Base: base, SleepFor: c.GetSleepText()})
			continue
		}
		event := &compatv1.UserEventMatchCondition{Base: base, UserEventKey: c.GetEventKey()}
		if c.GetSince() != 0 {
			event.EventScope, event.ConsiderEventsSince = &c.EventScope, timestamppb.New(time.Unix(0, c.GetSince()))
		}
		out.UserEventConditions = append(out.UserEventConditions, event)
	}
	return out
}
