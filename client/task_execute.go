package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"runtime/debug"
	"slices"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// minRememberedAssignments is the minimum number of assignments that the worker remembers to detect repeated
// ones. A node repeats an assignment soon after the worker has reconnected.
const minRememberedAssignments = 50_000

// alwaysAcceptedReport is the size in bytes of an output or error that every node reads, whatever its max-message is.
const alwaysAcceptedReport = 64 << 10

// assignmentKey identifies one assignment of an attempt. The worker must return the proof in its reports. After a
// restore from a backup, the cluster can assign the same attempt number again, but with another proof. The worker then
// executes the attempt. A durable task that was evicted has the same attempt number again, but another invocation number.
type assignmentKey struct {
	taskRun             string
	attempt, invocation int32
	proof               string
}

// execution is a running attempt.
type execution struct {
	attempt     int32
	invocation  int32 // 0 if the task is not durable
	run, action string
	metadata    string // JSON
	cancel      context.CancelCauseFunc
	done        chan struct{} // closed when the attempt has returned
	isOver      atomic.Bool   // the handler has returned, or the attempt was taken back
	// discardsResult is true if a step or the read of a list has returned the cancellation of the attempt to a method.
	discardsResult atomic.Bool
	// hasResource is true once the attempt of a call has got its claim granted, or has begun its method.
	hasResource atomic.Bool
	// hasLoaded is true if the attempt has completed the load of an instance.
	hasLoaded atomic.Bool
	logs      logOrder
	text      textSender
	times     *callTimes // nil unless the task belongs to a class
}

// start executes an attempt in a new goroutine, unless the worker already knows the assignment. A
// node repeats an assignment if the worker reconnects before the node has received the report of
// its start.
func (w *Worker) start(a *compat.AssignedAction) {
	w.mu.Lock()
	defer w.mu.Unlock()
	key := assignmentKey{a.GetTaskRunExternalId(), a.GetRetryCount(), a.GetDurableTaskInvocationCount(), a.GetJobRunId()}
	if w.stopped || w.seenAssignments.Add(key) {
		return
	}
	ctx, cancel := context.WithCancelCause(w.reportContext)
	if old := w.running[key.taskRun]; old != nil {
		w.takeBack(old, ErrSuperseded)
	}
	e := &execution{
		attempt: key.attempt, invocation: key.invocation, run: a.GetWorkflowRunId(), action: a.GetActionId(),
		metadata: a.GetAdditionalMetadata(), cancel: cancel, done: make(chan struct{}),
	}
	if w.isClassAction(e.action) {
		e.times = new(callTimes)
	}
	w.running[key.taskRun], w.unfinished[e] = e, struct{}{}
	w.backgroundWork.Go(func() {
		defer cancel(nil)
		durable := w.beginDurable(ctx, a, w.durableTasks[naming.Fold(a.GetActionId())], cancel)
		w.execute(ctx, a, durable, e)
		if durable != nil {
			w.steps.end(durable)
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.running[key.taskRun] == e {
			delete(w.running, key.taskRun)
		}
		delete(w.unfinished, e)
		close(e.done)
	})
}

// cancel cancels the context of an attempt if it is running.
func (w *Worker) cancel(a *compat.AssignedAction) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if e := w.running[a.GetTaskRunExternalId()]; e != nil && e.attempt == a.GetRetryCount() && e.invocation == a.GetDurableTaskInvocationCount() {
		w.takeBack(e, ErrCancelled)
	}
}

// takeBack cancels an attempt that the cluster has ended. It logs the attempt of a class that may still block its key.
func (w *Worker) takeBack(e *execution, cause error) {
	if w.isClassAction(e.action) && !e.isOver.Swap(true) {
		key, _ := decodeStickyKey(decodeMetadata(e.metadata))
		w.client.cfg.warningLogger().Log(w.reportContext, w.levelOfCancellation(e, slog.LevelInfo), "limpet: cancelling, because the cluster has taken this attempt back",
			"action", e.action, "key", key.Key, "run", e.run, "attempt", e.attempt, "cause", cause)
	}
	e.cancel(cause)
}

// execute executes an attempt, and reports its start and its end. Nodes accept the reports in any order, so the
// end doesn't wait for the answer to the start. A short task may report only its end; see [startReport].
//
// The parameter durable is nil if the task is not durable. The caller closes e.done after execute has returned.
func (w *Worker) execute(ctx context.Context, a *compat.AssignedAction, durable *durableAttempt, e *execution) {
	start := w.reportStart(a, durable == nil)
	out, err := w.callHandler(ctx, a, durable, start, e)
	e.text.flush(ctx) // nodes ignore text after the end of its attempt
	e.isOver.Store(true)
	var raw []byte
	if err == nil {
		if raw, err = json.Marshal(out); err != nil {
			err = NonRetryable(fmt.Errorf("could not encode the output as JSON: %w", err))
		}
	}
	cause := context.Cause(ctx)
	call, _ := out.(callOutput)
	if cause == nil && err == nil && len(raw)+proto.Size(call.commit) < limpetv1.MaxStreamedBytes {
		start.drop()
	} else {
		start.sendNow()
	}
	needsNoReport := errors.Is(cause, ErrCancelled) || errors.Is(cause, ErrSuperseded) || errors.Is(cause, ErrFenced) || errors.Is(cause, ErrStopped)
	switch {
	case errors.Is(cause, ErrEvicted):
		return // the task continues in another attempt
	case needsNoReport && (err != nil || e.discardsResult.Load()):
		return // no report is needed, because the cluster has ended this attempt or assigns it again
	case err == nil && call.commit != nil:
		w.commit(a, string(raw), call.commit, e.times)
	case err == nil:
		w.report(a, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, string(raw), nil, e.times)
	default:
		w.log.Warn("task failed", "task", a.GetActionId(), "task_run", a.GetTaskRunExternalId(), "attempt", a.GetRetryCount(), "error", err)
		text := err.Error()
		if w.isClassAction(a.GetActionId()) {
			if text = methodErrorText(err); isFinalMethodError(err) {
				err = NonRetryable(err)
			}
		}
		if e.hasLoaded.Load() {
			// Nodes would take a failure without a time for the method for a failed load, and free the amount of a loaded instance.
			e.times[methodPart].CompareAndSwap(0, 1)
		}
		e.logs.latest.Load().wait()
		w.report(a, compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, text, err, e.times)
	}
}

// callHandler calls the task's function inside the interceptors. If the function panics,
// callHandler returns an error with the stack.
func (w *Worker) callHandler(ctx context.Context, a *compat.AssignedAction, durable *durableAttempt, start *startReport, e *execution) (out any, err error) {
	action := naming.Fold(a.GetActionId())
	run := w.handlerOf(action)
	if run == nil {
		return nil, NonRetryable(fmt.Errorf("worker %q has no task %q", w.name, a.GetActionId()))
	}
	task := &taskContext{
		worker: w, action: a, durable: durable, start: start, execution: e, attempt: ctx, cancel: e.cancel, reported: e.done, logs: &e.logs, times: e.times,
		workflow: w.workflowByAction[action], childCount: new(atomic.Int32), classCalls: new(callCounter), streamed: new(streamedText),
	}
	if err := json.Unmarshal([]byte(a.GetActionPayload()), &task.payload); err != nil {
		return nil, NonRetryable(fmt.Errorf("could not decode the assignment of task %q: %w", a.GetTaskName(), err))
	}
	if p := w.client.cfg.propagator; p != nil {
		carrier := map[string]string{}
		_ = json.Unmarshal([]byte(a.GetAdditionalMetadata()), &carrier) // ignore values that are not strings, because the propagator writes only strings
		ctx = p.Extract(ctx, carrier)
	}
	next := func(ctx context.Context) (err error) {
		defer func() {
			if p := recover(); p != nil {
				err = fmt.Errorf("panic: %v\n%s", p, debug.Stack())
			}
		}()
		out, err = run(task.withContext(ctx), task.payload.Input)
		return err
	}
	info := task.info()
	for _, interceptor := range slices.Backward(w.client.cfg.interceptors) {
		inner := next
		next = func(ctx context.Context) error { return interceptor(ctx, info, inner) }
	}
	err = next(ctx)
	return out, err
}

// handlerOf returns the handler for one attempt, or nil if the worker lacks the action.
func (w *Worker) handlerOf(action string) handler {
	if m := w.methods[w.workflowByAction[action]]; m != nil && m.isAtMostOnce {
		return executeOnce(w.handlers[action])
	}
	return w.handlers[action]
}

// report sends a report about an attempt, and repeats it until a node accepts or rejects it. failure is nil unless the
// attempt has failed. times is nil unless the report ends a task of a class.
func (w *Worker) report(a *compat.AssignedAction, kind compat.StepActionEventType, text string, failure error, times *callTimes) {
	text = input.Clean(text) // gRPC rejects invalid UTF-8, and without the report the attempt would never end
	e := &compat.StepActionEvent{
		WorkerId: w.ID(), JobId: a.GetJobId(), JobRunId: a.GetJobRunId(), TaskId: a.GetTaskId(),
		TaskRunExternalId: a.GetTaskRunExternalId(), ActionId: a.GetActionId(), EventTimestamp: timestamppb.Now(),
		EventType: kind, EventPayload: text, RetryCount: new(a.GetRetryCount()),
	}
	if _, isFinal := errors.AsType[permanentError](failure); isFinal {
		e.ShouldNotRetry = &isFinal
	}
	if delayed, ok := errors.AsType[delayedError](failure); ok {
		e.RetryAfterMs = new(delayed.after.Milliseconds())
	}
	err := w.client.call(w.reportContext, "report "+kind.String(), func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(conn).SendStepActionEvent(times.withHeader(ctx), e)
		if status.Code(err) == codes.ResourceExhausted && len(e.GetEventPayload()) > alwaysAcceptedReport {
			// Nodes don't refuse reports because of load, so gRPC has refused the size, and the node hasn't seen the report.
			shortenReport(e, status.Convert(err).Message())
			_, err = compat.NewDispatcherClient(conn).SendStepActionEvent(times.withHeader(ctx), e)
		}
		return err
	})
	if err != nil {
		w.log.Warn("failed to report the state of a task", "kind", kind, "task_run", a.GetTaskRunExternalId(), "attempt", a.GetRetryCount(), "error", err)
	}
}

// shortenReport changes a report that is too large to be sent, so that the attempt fails at once and not by its timeout.
// why is the error from gRPC, which names the limit.
func shortenReport(e *compat.StepActionEvent, why string) {
	text := e.GetEventPayload()
	if e.GetEventType() != compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED {
		e.EventPayload = fmt.Sprintf("%s (cut off: the error has %d bytes)", input.Cut(text, alwaysAcceptedReport/2), len(text))
		return
	}
	e.EventType, e.ShouldNotRetry = compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, new(true)
	e.EventPayload = fmt.Sprintf("the task completed, but its output of %d bytes is too large (%s); "+
		"store large data elsewhere and return a reference to it", len(text), why)
}

// startReportDelay is how long the report of a task's start waits for the end of the task.
const startReportDelay = 2 * time.Millisecond

// startReport is the delayed report of an attempt's start. If the attempt completes first, the worker drops the report,
// because nodes ignore it after the completion. The methods sendNow and drop do nothing for nil.
type startReport struct {
	worker *Worker
	action *compat.AssignedAction
	timer  *time.Timer
}

// reportStart reports the start of an attempt in the background. The report is delayed only while the worker has a stream
// for calls, which shows that the server accepts a completion without it. reportStart returns nil if there is no delay.
func (w *Worker) reportStart(a *compat.AssignedAction, mayDelay bool) *startReport {
	r := &startReport{worker: w, action: a}
	w.backgroundWork.Add(1)
	if conn, err := w.client.nodes.Get(); err != nil || !mayDelay || !w.client.streams.IsOpen(conn.ClientConn) {
		go r.send()
		return nil
	}
	r.timer = time.AfterFunc(startReportDelay, r.send)
	return r
}

func (r *startReport) send() {
	defer r.worker.backgroundWork.Done()
	r.worker.report(r.action, compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "", nil, nil)
}

// sendNow ends the delay. It doesn't wait for the answer.
func (r *startReport) sendNow() {
	if r != nil && r.timer.Stop() {
		go r.send()
	}
}

// drop cancels the report, unless it was sent.
func (r *startReport) drop() {
	if r != nil && r.timer.Stop() {
		r.worker.backgroundWork.Done()
	}
}

// TaskInfo identifies the attempt that an [Interceptor] wraps. Attempt is 0 for the first attempt.
type TaskInfo struct {
	Workflow, Task, Action     string
	RunID, TaskRunID, WorkerID string
	Attempt                    int32
}

// Interceptor wraps the execution of each attempt. It must call next once, with ctx or a context
// derived from ctx, and return the error of next or an error of its own. If the task panics, next
// returns an error with the stack.
type Interceptor func(ctx context.Context, task TaskInfo, next func(context.Context) error) error

// WithInterceptor adds an interceptor. The interceptor that was added first is the outermost.
func WithInterceptor(i Interceptor) Option {
	return func(c *config) { c.interceptors = append(c.interceptors, i) }
}

// Propagator carries the trace context of the caller that starts a run to the tasks of this run. It
// is stored in the metadata of the run. A TextMapPropagator of OpenTelemetry can implement it, with
// the carrier as a propagation.MapCarrier.
type Propagator interface {
	// Inject writes the trace context of ctx into the carrier.
	Inject(ctx context.Context, carrier map[string]string)
	// Extract returns a copy of ctx with the trace context from the carrier.
	Extract(ctx context.Context, carrier map[string]string) context.Context
}

// WithPropagator sets the propagator that carries traces from callers to tasks.
func WithPropagator(p Propagator) Option { return func(c *config) { c.propagator = p } }
