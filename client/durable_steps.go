package limpet

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// durableAttempt is a running attempt of a durable task. It sends the steps of the task over the [stepStream] of the worker.
type durableAttempt struct {
	stream *stepStream
	key    durableKey
	ctx    context.Context //nolint:containedctx // the context of the attempt
	cancel context.CancelCauseFunc
	slots  int32
	// evictAfter is how long the task can wait on the worker. At evictBy, its execution timeout is almost over.
	evictAfter time.Duration
	evictBy    time.Time

	// turn has a capacity of 1, and contains a value while a request of the attempt has no answer. So there is only one
	// such request at a time. This is necessary because the answers of a node name the attempt, but not the request.
	turn chan struct{}

	// The mutex of the stream protects the following fields.

	unanswered *compatv1.DurableTaskRequest       // nil if there is none
	answer     chan *compatv1.DurableTaskResponse // gets the answer to the unanswered request; nil for an eviction
	steps      map[stepPosition]*step
	failedMemo *failedMemo // the latest step, if it is a memo whose function has failed
	waiting    int         // number of steps whose results the task is waiting for
	since      time.Time   // when waiting was last 0
}

// failedMemo is a memo step without a value. If the task repeats the memo as its next step, it must use the same step again.
// Otherwise, a later attempt whose first call succeeds would take one step fewer.
type failedMemo struct {
	key string
	ref *compatv1.DurableEventLogEntryRef
}

// durableKey identifies an attempt of a durable task. Each attempt has its own invocation number, also after an eviction.
type durableKey struct {
	taskRun    string
	invocation int32
}

// stepPosition identifies a step within its task run.
type stepPosition struct{ branch, node int64 }

// step is a step that the cluster has stored, and whose result arrives later.
type step struct {
	attempt  *durableAttempt
	position stepPosition
	done     chan struct{} // closed when result is set
	result   *compatv1.DurableTaskEventLogEntryCompletedResponse
	waiters  int // protected by the mutex of the stream
}

// request sends a request and returns the answer. If the stream breaks before the answer, the request is repeated on the next
// stream. The node recognizes it by its id.
func (a *durableAttempt) request(ctx context.Context, r *compatv1.DurableTaskRequest) (*compatv1.DurableTaskResponse, error) {
	select {
	case a.turn <- struct{}{}:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-a.ctx.Done(): // ctx may live longer
		return nil, a.cause()
	}
	answer := make(chan *compatv1.DurableTaskResponse, 1)
	a.stream.mu.Lock()
	a.failedMemo = nil
	a.send(r, answer)
	a.stream.mu.Unlock()
	select {
	case res := <-answer:
		if e := res.GetError(); e != nil {
			return nil, a.errorOf(e)
		}
		return res, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx) // the turn ends when the answer arrives
	case <-a.ctx.Done():
		return nil, a.cause()
	}
}

// cause returns why the attempt has ended.
func (a *durableAttempt) cause() error { return context.Cause(a.ctx) }

// send queues a request. The caller must have the turn and hold the mutex of the stream.
func (a *durableAttempt) send(r *compatv1.DurableTaskRequest, answer chan *compatv1.DurableTaskResponse) {
	r.RequestId = uuid.NewString()
	a.unanswered, a.answer = r, answer
	if a.stream.isConnected { // otherwise, the next stream begins with all unanswered requests
		a.stream.queue(r)
	}
}

// receiveAnswer ends the turn of the unanswered request. The caller must hold the mutex of the stream.
func (a *durableAttempt) receiveAnswer(res *compatv1.DurableTaskResponse) {
	if a.unanswered == nil {
		return
	}
	if a.answer != nil {
		a.answer <- res // never blocks: the channel has a buffer of 1 and gets one answer
	}
	a.unanswered, a.answer = nil, nil
	<-a.turn
}

// stop ends the attempt. Its function can't take further steps, because the turn never ends. The caller must hold the mutex of
// the stream.
func (a *durableAttempt) stop(cause error) {
	a.cancel(cause)
	a.unanswered, a.answer = nil, nil
	select {
	case a.turn <- struct{}{}:
	default:
	}
}

func (a *durableAttempt) errorOf(e *compatv1.DurableTaskErrorResponse) error {
	if e.GetErrorType() == compatv1.DurableTaskErrorType_DURABLE_TASK_ERROR_TYPE_NONDETERMINISM {
		return &StepChangedError{TaskRunID: a.key.taskRun, Branch: e.GetRef().GetBranchId(), Node: e.GetRef().GetNodeId(), Message: e.GetErrorMessage()}
	}
	return errors.New(e.GetErrorMessage())
}

// addStep adds a step that the cluster has stored. The caller must hold the mutex of the stream.
func (a *durableAttempt) addStep(branch, node int64) {
	at := stepPosition{branch, node}
	if a.steps[at] == nil { // child runs with equal keys are the same step
		a.steps[at] = &step{attempt: a, position: at, done: make(chan struct{})}
	}
}

func (a *durableAttempt) step(branch, node int64) *step {
	a.stream.mu.Lock()
	defer a.stream.mu.Unlock()
	return a.steps[stepPosition{branch, node}]
}

// await waits for the result of a step. In the meantime, the attempt can be evicted.
func (x *step) await(ctx context.Context) (*compatv1.DurableTaskEventLogEntryCompletedResponse, error) {
	x.addWaiter(1)
	defer x.addWaiter(-1)
	select {
	case <-x.done:
		return x.result, nil
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case <-x.attempt.ctx.Done():
		return nil, x.attempt.cause()
	}
}

func (x *step) addWaiter(n int) {
	a, s := x.attempt, x.attempt.stream
	s.mu.Lock()
	defer s.mu.Unlock()
	if a.waiting == 0 {
		a.since = time.Now()
	}
	a.waiting += n
	if x.waiters += n; x.waiters > 0 {
		s.awaited[x] = struct{}{}
	} else {
		delete(s.awaited, x)
	}
}

// wait takes a step that ends when its conditions are met, and returns their data.
func (a *durableAttempt) wait(ctx context.Context, r *compatv1.DurableTaskWaitForRequest) ([]byte, error) {
	r.DurableTaskExternalId, r.InvocationCount = a.key.taskRun, a.key.invocation
	res, err := a.request(ctx, &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: r}})
	if err != nil {
		return nil, fmt.Errorf("limpet: wait in a durable task: %w", err)
	}
	ref := res.GetWaitForAck().GetRef()
	end, err := a.step(ref.GetBranchId(), ref.GetNodeId()).await(ctx)
	if err != nil {
		return nil, fmt.Errorf("limpet: wait in a durable task: %w", err)
	}
	if end.GetIsFailure() {
		return nil, fmt.Errorf("limpet: wait in a durable task: %s", end.GetErrorMessage())
	}
	return end.GetPayload(), nil
}

// memo returns the stored value of a memo. If there is none, it calls compute, and returns when the cluster has stored the
// value.
func (a *durableAttempt) memo(ctx context.Context, key string, compute func() ([]byte, error)) ([]byte, error) {
	ref := a.takeFailedMemo(key)
	if ref == nil {
		res, err := a.request(ctx, &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_Memo{Memo: &compatv1.DurableTaskMemoRequest{
			DurableTaskExternalId: a.key.taskRun, InvocationCount: a.key.invocation, Key: []byte(key),
		}}})
		if err != nil {
			return nil, fmt.Errorf("limpet: memo %q: %w", key, err)
		}
		ack := res.GetMemoAck()
		if ack.GetMemoAlreadyExisted() && len(ack.GetMemoResultPayload()) > 0 {
			return ack.GetMemoResultPayload(), nil
		}
		ref = ack.GetRef()
	}
	value, err := compute()
	if err != nil {
		a.stream.mu.Lock()
		defer a.stream.mu.Unlock()
		a.failedMemo = &failedMemo{key, ref}
		return nil, err
	}
	_, err = a.request(ctx, &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_CompleteMemo{CompleteMemo: &compatv1.DurableTaskCompleteMemoRequest{
		Ref: ref, Payload: value, MemoKey: []byte(key),
	}}})
	if err != nil {
		return nil, fmt.Errorf("limpet: store memo %q: %w", key, err)
	}
	return value, nil
}

// takeFailedMemo returns the latest step if it is a memo with this key whose function has failed, and otherwise nil.
func (a *durableAttempt) takeFailedMemo(key string) *compatv1.DurableEventLogEntryRef {
	a.stream.mu.Lock()
	defer a.stream.mu.Unlock()
	failed := a.failedMemo
	if failed == nil || failed.key != key {
		return nil
	}
	a.failedMemo = nil
	return failed.ref
}

// startRuns starts child runs. The result of each run is a step of the task. The action describes the call in errors.
func (a *durableAttempt) startRuns(ctx context.Context, action string, w *workflow, list []*compatv1.TriggerWorkflowRequest) ([]*RunRef, error) {
	if len(list) == 0 {
		return nil, nil
	}
	res, err := a.request(ctx, &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_TriggerRuns{TriggerRuns: &compatv1.DurableTaskTriggerRunsRequest{
		DurableTaskExternalId: a.key.taskRun, InvocationCount: a.key.invocation, TriggerOpts: list,
	}}})
	if err != nil {
		if parent, ok := ctx.Value(taskContextKey{}).(*taskContext); ok && ctx.Err() == nil && a.ctx.Err() == nil {
			// The node has refused the runs, so they are no steps. A later attempt, whose call may succeed at once, must give
			// the following runs the same indexes as this one.
			first := list[0].GetChildIndex()
			parent.childCount.CompareAndSwap(first+int32(len(list)), first)
		}
		return nil, fmt.Errorf("%s: %w", action, err)
	}
	entries := res.GetTriggerRunsAck().GetRunEntries()
	if len(entries) != len(list) {
		return nil, fmt.Errorf("%s: the node has answered with %d runs", action, len(entries))
	}
	refs := make([]*RunRef, len(entries))
	for i, e := range entries {
		refs[i] = &RunRef{client: w.client, id: e.GetWorkflowRunExternalId(), step: a.step(e.GetBranchId(), e.GetNodeId()), workflow: w}
	}
	return refs, nil
}

// beginDurable returns the record of an attempt, or nil if its task is not durable. The caller must call
// stepStream.end when the attempt has ended.
func (w *Worker) beginDurable(ctx context.Context, a *compat.AssignedAction, t *durableTask, cancel context.CancelCauseFunc) *durableAttempt {
	if t == nil {
		return nil
	}
	d := &durableAttempt{
		stream: w.steps, key: durableKeyOf(a), ctx: ctx, cancel: cancel, slots: t.request.GetSlotRequests()[durableSlot], evictAfter: t.evictAfter,
		turn: make(chan struct{}, 1), steps: map[stepPosition]*step{},
	}
	if timeout, err := time.ParseDuration(t.request.GetTimeout()); err == nil {
		const reserve = 10 // the last tenth of the timeout is for the eviction
		d.evictBy = time.Now().Add(timeout - timeout/reserve)
	}
	w.steps.mu.Lock()
	defer w.steps.mu.Unlock()
	w.steps.attempts[d.key] = d
	return d
}

func durableKeyOf(a *compat.AssignedAction) durableKey {
	return durableKey{a.GetTaskRunExternalId(), max(1, a.GetDurableTaskInvocationCount())}
}

// evict asks the cluster to take the attempt away from the worker until a step ends. The caller must hold the mutex of the
// stream. The request is ignored while the attempt has another unanswered request.
func (a *durableAttempt) evict(reason string) {
	select {
	case a.turn <- struct{}{}:
		a.send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{
			DurableTaskExternalId: a.key.taskRun, InvocationCount: a.key.invocation, Reason: new(input.Clean(reason)),
		}}}, nil)
	default:
	}
}

// isEvicting reports whether the eviction of the attempt has no answer yet. The caller must hold the mutex of the stream.
func (a *durableAttempt) isEvicting() bool { return a.unanswered.GetEvictInvocation() != nil }
