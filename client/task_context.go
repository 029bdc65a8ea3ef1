package limpet

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

// Context is the context of one attempt of a task. It ends when the attempt must stop, and
// [context.Cause] then returns one of [ErrCancelled], [ErrSuperseded], [ErrEvicted], [ErrStopped],
// [ErrFenced] and [ErrInstanceClosing].
//
// Pass it to the Run methods of workflows, so that the new runs are children of the task. A context
// that is derived from it works too.
type Context interface {
	context.Context

	// Worker returns the worker that executes the task.
	Worker() WorkerRef
	// RunID and TaskRunID return the ids of the run and of the task run. Workflow and TaskName
	// return the names of the workflow and of the task.
	RunID() string
	TaskRunID() string
	Workflow() string
	TaskName() string
	// RetryCount returns the number of the attempt. The first attempt has the number 0.
	RetryCount() int32
	// ParentOutput returns the output of a parent task as JSON. It returns false if the task is not
	// a parent of this task. If the parent was skipped, the cluster returns {"skipped":true} as its
	// output. [Task.Output] also decodes the output.
	ParentOutput(task string) (raw json.RawMessage, ok bool)
	// Errors returns the error messages of the failed tasks by task name. Only on-failure tasks get
	// them.
	Errors() map[string]string
	// Metadata returns the metadata of the run, or nil if there is none.
	Metadata() map[string]json.RawMessage
	// Log stores a line with the task run. It doesn't wait for the cluster. If no node accepts the
	// line within 12 seconds, the line is lost.
	Log(format string, args ...any)
	// Stream sends a chunk of output to the subscribers of the run. In a task, it returns when a node
	// has accepted the chunk. In a method, it queues the chunk, and fails only if the context or the
	// method has ended; text beyond a limit is dropped, see [Chunk.Dropped].
	// The chunks of a method are UTF-8 text, and one of them can end inside a character.
	// Bytes that form no character arrive as a question mark.
	// [StreamValue] sends other values.
	Stream(chunk []byte) error
	// RefreshTimeout extends the execution timeout of the attempt by the given time.
	RefreshTimeout(by time.Duration) error
	// ReleaseSlot frees the worker's slots that the task uses, so that the worker can get other
	// tasks while this task continues.
	ReleaseSlot() error
}

// CallID returns an ID that is the same in all attempts of a call, and in all tries of a timer. Use it as an idempotency key for
// other services. It is the ID of the run, except in the call of a timer, each of whose tries is a new run, and in a call that
// continues a failed call for the retry of its caller.
func CallID(ctx Context) string { return cmp.Or(pinnedCallID(ctx), ctx.RunID()) }

// pinnedCallID returns the ID that the run shares with the other tries of its timer, or with the call that it continues, or "".
func pinnedCallID(ctx Context) (id string) {
	_ = json.Unmarshal(ctx.Metadata()[limpetv1.MetadataPinCall], &id) // other calls lack the entry
	return id
}

// isTimerCall reports whether a timer has made the call. A call that continues a failed call is always a child run.
func isTimerCall(task *taskContext) bool {
	return task.action.ChildWorkflowIndex == nil && announces(task, limpetv1.MetadataPinCall)
}

// WorkerRef gives a task access to the worker that executes it.
type WorkerRef struct{ worker *Worker }

// ID returns the id of the worker in the cluster.
func (w WorkerRef) ID() string { return w.worker.ID() }

// Name returns the name that was passed to [NewWorker].
func (w WorkerRef) Name() string { return w.worker.name }

// HasWorkflow reports whether the worker executes the workflow with the given name, in upper or
// lower case.
func (w WorkerRef) HasWorkflow(name string) bool {
	for _, d := range w.worker.definitions {
		if naming.Fold(d.request.GetName()) == naming.Fold(name) {
			return true
		}
	}
	return false
}

// UpsertLabels adds labels to the worker, or replaces their values. Other labels stay. Values must
// be strings or ints.
func (w WorkerRef) UpsertLabels(ctx context.Context, labels map[string]any) error {
	list, err := encodeLabels(labels)
	if err != nil {
		return err
	}
	return w.worker.client.call(ctx, "change labels of the worker", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(warningConn{conn, w.worker.client}).UpsertWorkerLabels(w.worker.withIncarnation(ctx), &compat.UpsertWorkerLabelsRequest{WorkerId: w.ID(), Labels: list})
		return err
	})
}

// taskContextKey is the context key under which the SDK finds the taskContext, also in contexts
// that are derived from the one of the task.
type taskContextKey struct{}

// taskContext implements Context.
type taskContext struct {
	context.Context //nolint:containedctx // taskContext implements context.Context

	worker     *Worker
	action     *compat.AssignedAction
	payload    assignmentPayload
	workflow   string
	durable    *durableAttempt // nil if the task is not durable
	start      *startReport
	execution  *execution
	attempt    context.Context         //nolint:containedctx // the context of the whole attempt
	cancel     context.CancelCauseFunc // ends attempt
	childCount *atomic.Int32
	classCalls *callCounter
	streamed   *streamedText
	logs       *logOrder
	times      *callTimes   // nil unless the task belongs to a class
	scope      *classScope  // nil outside of the methods and hooks of classes
	step       *runningStep // nil outside of the function of a method's step
	// reported is closed when the attempt has returned, and a node has answered the report of its end.
	reported <-chan struct{}
}

// taskOf returns the task, the method, the hook or the step to which ctx belongs, or nil.
func taskOf(ctx context.Context) *taskContext {
	task, _ := ctx.Value(taskContextKey{}).(*taskContext)
	return task.inRunningStep()
}

// parentOf returns the task whose child a new run is, or nil. Work that has outlived its method or hook has no parent.
func parentOf(ctx context.Context) *taskContext {
	task := taskOf(ctx)
	if task != nil && task.scope != nil && task.scope.hasEnded.Load() {
		return nil
	}
	return task
}

// streamedText numbers the chunks of a task, and joins the characters in the text of a method or a step.
type streamedText struct {
	mu   sync.Mutex
	next int64
	// tail is the beginning of a character, with which the latest chunk of a method has ended.
	tail []byte
}

// takeIndex returns the index of the next chunk.
func (s *streamedText) takeIndex() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.next++
	return s.next - 1
}

// takeCharacters returns the tail together with a chunk of text. It keeps an incomplete character at the end as the new tail.
func (s *streamedText) takeCharacters(chunk []byte) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	chunk = slices.Concat(s.tail, chunk)
	end := len(chunk)
	for i := end - 1; i >= max(0, len(chunk)-utf8.UTFMax+1); i-- {
		if utf8.RuneStart(chunk[i]) && !utf8.FullRune(chunk[i:]) {
			end = i
		}
	}
	s.tail = chunk[end:]
	return chunk[:end]
}

// takeTail removes and returns the incomplete character at the end of the text.
func (s *streamedText) takeTail() (tail []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	tail, s.tail = s.tail, nil
	return tail
}

// assignmentPayload is the JSON payload of an assignment.
type assignmentPayload struct {
	Input   json.RawMessage            `json:"input"`
	Parents map[string]json.RawMessage `json:"parents"`
	Errors  map[string]string          `json:"step_run_errors"`
}

// withContext returns a copy of the task context that ends with ctx, and has the values of ctx.
func (c *taskContext) withContext(ctx context.Context) *taskContext {
	n := *c
	n.Context = context.WithValue(ctx, taskContextKey{}, &n)
	return &n
}

func (c *taskContext) Worker() WorkerRef { return WorkerRef{c.worker} }
func (c *taskContext) RunID() string     { return c.action.GetWorkflowRunId() }
func (c *taskContext) TaskRunID() string { return c.action.GetTaskRunExternalId() }
func (c *taskContext) Workflow() string  { return c.workflow }
func (c *taskContext) TaskName() string  { return c.action.GetTaskName() }
func (c *taskContext) RetryCount() int32 { return c.action.GetRetryCount() }

func (c *taskContext) ParentOutput(task string) (json.RawMessage, bool) {
	raw, ok := c.payload.Parents[task]
	return raw, ok
}

func (c *taskContext) Errors() map[string]string { return c.payload.Errors }

func (c *taskContext) Metadata() map[string]json.RawMessage {
	return decodeMetadata(c.action.GetAdditionalMetadata())
}

// decodeMetadata decodes the metadata of an assignment. It returns nil for empty or invalid JSON.
func decodeMetadata(text string) map[string]json.RawMessage {
	var m map[string]json.RawMessage
	if err := json.Unmarshal([]byte(text), &m); err != nil {
		return nil
	}
	return m
}

func (c *taskContext) Stream(chunk []byte) error {
	if c.scope == nil {
		return c.putChunk(c.streamed.takeIndex(), chunk)
	}
	// A goroutine that a hook has started can stream for as long as the hook's call runs.
	isHookOfCall := c.scope.isHook && c.TaskRunID() != ""
	if c.scope.hasEnded.Load() && !isHookOfCall {
		return errors.New("limpet: the method or hook of this context has returned, so the chunk is discarded")
	}
	if task := c.inRunningStep(); task != c {
		return task.withContext(c.Context).Stream(chunk)
	}
	return c.putText(c.text().takeCharacters(chunk))
}

// text returns the text of the running step, or else the text of the attempt.
func (c *taskContext) text() *streamedText {
	if c.step != nil {
		return &c.step.text
	}
	return c.streamed
}

// endText sends the beginning of a character that no later chunk will complete.
func (c *taskContext) endText() error { return c.putText(c.text().takeTail()) }

var errStreamNotUTF8 = errors.New(`must be UTF-8 text; stream bytes.ToValidUTF8(chunk, []byte("?")), or a []byte with StreamValue`)

// putText sends a chunk of a class unless it is empty.
func (c *taskContext) putText(text []byte) error {
	if len(text) == 0 {
		return nil
	}
	if !utf8.Valid(text) {
		return NonRetryable(fmt.Errorf("limpet: the streamed text has %.100q: %w", text, errStreamNotUTF8))
	}
	return c.sendChunk(string(text), false)
}

func (c *taskContext) putChunk(index int64, chunk []byte) error {
	c.start.sendNow() // so that subscribers usually see the start of the task before its output
	r := &compat.PutStreamEventRequest{
		TaskRunExternalId: c.TaskRunID(), CreatedAt: timestamppb.Now(), Message: chunk, Metadata: "{}", EventIndex: &index,
	}
	return c.worker.client.call(c, "stream a chunk", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewEventsServiceClient(conn).PutStreamEvent(c.worker.withIncarnation(ctx), r)
		return err
	})
}

// StreamValue sends a JSON value to the readers of a call, in order with the text from [Context.Stream]; see [Chunk.JSON]. ctx
// must belong to a running method. The value is encoded like a result, and must not be null. If its JSON is a string, it is
// sent as text. Like text, values are queued, and dropped at a limit.
func StreamValue(ctx context.Context, value any) error {
	task := parentOf(ctx)
	if task == nil || task.scope == nil {
		return errors.New("limpet: only a running method or hook can stream a value, with its own context")
	}
	if err := task.withContext(ctx).streamValue(value); err != nil { //nolint:contextcheck // withContext wraps ctx
		return fmt.Errorf("limpet: stream a value: %w", err)
	}
	return nil
}

func (c *taskContext) streamValue(value any) error {
	raw, _, err := encodeValue("value", value)
	switch {
	case err != nil:
		return err
	case raw == nil || string(raw) == "null":
		return errors.New("value is null: must be another JSON value")
	case raw[0] == '"':
		var text string
		_ = json.Unmarshal(raw, &text) // it was encoded just now
		return c.Stream([]byte(text))
	}
	if err := c.endText(); err != nil {
		return err
	}
	return c.sendChunk(string(raw), true)
}

func (c *taskContext) RefreshTimeout(by time.Duration) error {
	return c.worker.client.call(c, "refresh the timeout", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(conn).RefreshTimeout(c.worker.withIncarnation(ctx), &compat.RefreshTimeoutRequest{
			TaskRunExternalId: c.TaskRunID(), IncrementTimeoutBy: by.String(),
		})
		return err
	})
}

func (c *taskContext) ReleaseSlot() error {
	return c.worker.client.call(c, "release the slot", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compat.NewDispatcherClient(conn).ReleaseSlot(c.worker.withIncarnation(ctx), &compat.ReleaseSlotRequest{TaskRunExternalId: c.TaskRunID()})
		return err
	})
}

// addParent makes the task the parent of the run that the request starts.
func (c *taskContext) addParent(r *compatv1.TriggerWorkflowRequest, t *runOptions) {
	r.ParentId, r.ParentTaskRunExternalId = new(c.RunID()), new(c.TaskRunID())
	if t.key != "" {
		r.ChildKey = &t.key
	}
	r.ChildIndex = new(c.childCount.Add(1) - 1)
	if t.sticky && r.DesiredWorkerId == nil {
		r.DesiredWorkerId = new(c.worker.ID())
	}
}

func (c *taskContext) info() TaskInfo {
	return TaskInfo{
		Workflow: c.workflow, Task: c.TaskName(), Action: c.action.GetActionId(), RunID: c.RunID(), TaskRunID: c.TaskRunID(),
		WorkerID: c.worker.ID(), Attempt: c.RetryCount(),
	}
}

// LogValue implements slog.LogValuer.
func (t TaskInfo) LogValue() slog.Value {
	return slog.GroupValue(slog.String("workflow", t.Workflow), slog.String("task", t.Task), slog.String("run", t.RunID),
		slog.String("task_run", t.TaskRunID), slog.Int("attempt", int(t.Attempt)))
}
