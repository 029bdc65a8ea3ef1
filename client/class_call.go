package limpet

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// maxKeyBytes is the cluster's limit for a sticky key.
const maxKeyBytes = 256

// Method calls a method of a class. It is safe for use by multiple goroutines.
type Method[In, Out any] struct {
	workflow    *workflow
	class, name string
	problem     error
	// isForeign is true if another program declares the method, so that only the cluster knows its options.
	isForeign bool
}

// NewCaller returns a [Method] for a class that another program declares, in any language. If that program has a namespace,
// it is part of the class's name.
func NewCaller[In, Out any](c *Client, class, method string) *Method[In, Out] {
	return &Method[In, Out]{
		workflow: newWorkflow(c, class+"."+method), class: class, name: method, isForeign: true,
		problem: errors.Join(checkName("the name of the class", class), checkName("the name of the method", method)),
	}
}

// Call calls the method on the instance of a key, and waits for the result. It returns the errors of [Method.Start] and
// [Call.Result].
func (m *Method[In, Out]) Call(ctx context.Context, key string, in In, opts ...RunOption) (Out, error) {
	var none Out
	if err := refuseOwnKey(ctx, m.class, key); err != nil {
		return none, fmt.Errorf("limpet: call %s: %w", m.workflow.request.GetName(), err)
	}
	call, err := m.Start(ctx, key, in, withAwaitedResult(opts)...)
	if err != nil {
		return none, err
	}
	out, err := call.Result(ctx)
	if failed, ok := errors.AsType[*RunError](err); ok && failed.Code == CodeCircle && failed.RunID == call.RunID() {
		call.child.handOver(ctx, failed)
		err = errors.Join(err, call.Cancel(ctx)) // the call must not run after its caller has failed
	}
	return out, err
}

// refuseOwnKey returns [ErrOwnKey] if ctx belongs to a running method or hook of the key.
func refuseOwnKey(ctx context.Context, class, key string) error {
	if parent := parentOf(ctx); parent != nil && parent.scope != nil && parent.scope.class == class && parent.scope.key == key {
		return NonRetryable(ErrOwnKey)
	}
	return nil
}

// WithIdempotencyKey makes the call of a method safe to repeat. Within an hour, calls of one method and key with the same
// text share one run, also with calls over HTTP. The text has 1 to 255 bytes. A repeated call with another argument fails.
func WithIdempotencyKey(text string) RunOption {
	return func(t *runOptions) { t.idempotencyKey = &text }
}

// startOnce starts the run of a call with an idempotency key.
func (c *Client) startOnce(ctx context.Context, trigger *compatv1.TriggerWorkflowRequest, key string) (*RunRef, error) {
	encoded, err := proto.Marshal(trigger)
	if err != nil {
		return nil, err
	}
	var res *limpetv1.StartCallResponse
	err = c.call(ctx, "call "+trigger.GetName(), func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
		res, err = limpetv1.NewMemberClient(warningConn{conn, c}).StartCall(withParentIncarnation(ctx), &limpetv1.StartCallRequest{Trigger: encoded, IdempotencyKey: key})
		return err
	})
	if err != nil {
		return nil, explainOldNode(err)
	}
	return &RunRef{client: c, id: res.GetRunId()}, nil
}

// Attach returns a call that any process has started. It returns an error unless the run is a call of this method and key,
// so the ID can come from a user.
func (m *Method[In, Out]) Attach(ctx context.Context, key, runID string) (*Call[Out], error) {
	name := m.workflow.request.GetName()
	run, err := m.workflow.client.getCall(ctx, runID)
	if err == nil && (run.GetWorkflow() != name || run.GetKey() != key) {
		err = fmt.Errorf("the run is not a call of %s with the key %q", name, key)
	}
	if err != nil {
		return nil, fmt.Errorf("limpet: attach to run %.100q: %w", runID, err)
	}
	return &Call[Out]{run: &RunRef{client: m.workflow.client, id: strings.ToLower(runID)}, class: m.class, workflow: name, key: key}, nil
}

// AttachLatest is like [Method.Attach], but [Call.Stream] begins with the call's latest attempt, without the text of the attempts
// before it. Attempts that begin later still arrive after a chunk with NewAttempt.
func (m *Method[In, Out]) AttachLatest(ctx context.Context, key, runID string) (*Call[Out], error) {
	call, err := m.Attach(ctx, key, runID)
	if err == nil {
		call.skipsDeadAttempts = true
	}
	return call, err
}

// UnfinishedCall is a call that runs or waits.
type UnfinishedCall struct {
	RunID, Method string
	// IsRunning is true while a worker has the call. Otherwise, it waits for its turn, for a worker, or for its next attempt.
	IsRunning bool
	// User is the user of the ticket that has started the call, or empty.
	User string
	// Argument is empty if the call has none.
	Argument json.RawMessage
	Created  time.Time
}

// ListCalls returns the calls of a key that run or wait, the oldest first, including shared calls and the calls of timers. It needs
// no worker. Pass a RunID to [Method.AttachLatest] to follow an answer that is under way.
func (c *Client) ListCalls(ctx context.Context, class, key string) ([]UnfinishedCall, error) {
	if err := errors.Join(checkName("the name of the class", class), checkKey(key)); err != nil {
		return nil, fmt.Errorf("limpet: list calls: %w", err)
	}
	var calls []UnfinishedCall
	for after := ""; ; {
		var page *limpetv1.ListCallsResponse
		err := c.call(ctx, "list calls", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
			page, err = limpetv1.NewMemberClient(conn).ListCalls(ctx, &limpetv1.ListCallsRequest{Space: class, Key: key, After: after})
			return err
		})
		if err != nil {
			return nil, explainOldNode(err)
		}
		for _, call := range page.GetCalls() {
			var in struct{ Input json.RawMessage }
			_ = json.Unmarshal([]byte(call.GetInput()), &in) //nolint:musttag // a run that was triggered by hand can have any input
			calls = append(calls, UnfinishedCall{
				RunID: call.GetRunId(), Method: call.GetMethod(), IsRunning: call.GetIsRunning(), User: call.GetUser(),
				Argument: in.Input, Created: time.UnixMilli(call.GetCreatedUnixMs()),
			})
		}
		if after = page.GetNext(); after == "" {
			return calls, nil
		}
	}
}

// Start starts a call, and returns when the cluster has stored it. The key has 1 to 256 bytes. In a task or a method, pass
// its [Context], so that the call is a child run. If the task is retried, its calls with the same key and argument get the
// runs of the earlier attempt. A method or hook can start a call of its own key, which runs after the key's waiting calls. If
// it waits for that call, it gets [ErrOwnKey].
func (m *Method[In, Out]) Start(ctx context.Context, key string, in In, opts ...RunOption) (*Call[Out], error) {
	argument, hints, err := encodeValue("input", in)
	if err := errors.Join(m.problem, cmp.Or(checkKey(key), err)); err != nil {
		return nil, fmt.Errorf("limpet: call %s: %w", m.workflow.request.GetName(), err)
	}
	var child *childCall
	if parent := parentOf(ctx); parent != nil && parent.durable != nil {
		hints = nil // a step must have the same input in every attempt, also after an upgrade
	} else if parent != nil {
		identity := argument
		if text := applyRunOptions(opts).idempotencyKey; text != nil {
			identity = fmt.Appendf(nil, "%s %q", argument, *text)
		}
		counter := parent.classCalls
		isShared := m.workflow.classOptions.GetShared()
		if parent.step != nil && m.isForeign {
			options, err := methodStepsOf(parent).methodOptions(m.workflow.request.GetName()) //nolint:contextcheck // see class_step_store.go
			if err != nil && parent.attempt.Err() == nil {                                    // a cancelled attempt can still try to clean up with a call
				return nil, denyAfterCancellation(ctx, err)
			}
			isShared = options.GetIsShared()
		}
		if parent.step != nil && isShared { // it only reads, so a retry of the step asks anew
			counter = &parent.step.calls
		}
		childKey := counter.nextKey(m.workflow.request.GetName(), key, identity)
		opts = append([]RunOption{WithRunKey(childKey)}, opts...) // the caller's own key replaces it
		if parent.scope != nil && !parent.scope.isHook {
			child = &childCall{caller: parent, title: m.class + "/" + key + " " + m.name}
			opts = append(opts, func(t *runOptions) { t.child = child })
		}
	}
	run, err := m.workflow.start(ctx, callInput{Key: key, Input: argument, Hints: hints}, opts)
	if status.Code(err) == codes.ResourceExhausted && len(argument) > alwaysAcceptedReport { // gRPC can refuse the size before a node can explain it
		return nil, fmt.Errorf("%w; the argument has %d bytes, and must fit the nodes' setting max-message", err, len(argument))
	}
	if err != nil {
		return nil, denyAfterCancellation(ctx, err)
	}
	if child != nil {
		child.runID, child.isFound = run.id, child.earlierRunID == run.id
	}
	return &Call[Out]{run: run, child: child, class: m.class, workflow: m.workflow.request.GetName(), key: key}, nil
}

func checkKey(key string) error {
	if key == "" || len(key) > maxKeyBytes || !utf8.ValidString(key) {
		return fmt.Errorf("the key is %.100q: must be UTF-8 text of 1 to %d bytes", key, maxKeyBytes)
	}
	return nil
}

// callCounter creates the child keys for the calls of one attempt, so that a retry gets the same run for the same call. By
// default, only the position of a child counts, and a retry could get the run of another key or argument.
type callCounter struct {
	// prefix is random in a hook, because each Load must read the store again, and each Save must write again.
	prefix string
	// stepID is empty unless the calls belong to a step.
	stepID string

	mu     sync.Mutex
	counts map[string]int // by the hash in the child key
}

func (c *callCounter) nextKey(workflow, key string, argument []byte) string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%s %s %q %s", c.prefix, workflow, key, argument))
	hash := hex.EncodeToString(sum[:16])
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.counts == nil {
		c.counts = map[string]int{}
	}
	c.counts[hash]++
	if c.stepID != "" {
		return fmt.Sprintf("%s-%d-%s", c.stepID, c.counts[hash]-1, hash)
	}
	if c.prefix != "" {
		return fmt.Sprintf("%s%s-%d", limpetv1.HookChildKeyPrefix, hash, c.counts[hash])
	}
	return fmt.Sprintf("%s-%d", hash, c.counts[hash])
}

// Call is a call of a method that was started.
type Call[Out any] struct {
	run                  *RunRef
	child                *childCall // nil unless a method has started the call
	class, workflow, key string
	skipsDeadAttempts    bool
}

// RunID returns the id of the call's run, for example for [Method.Attach].
func (c *Call[Out]) RunID() string { return c.run.id }

// Cancel cancels the call, unless it has ended. For the later attempts of the method that has started the call, this counts as a
// failure; see [Call.Result].
func (c *Call[Out]) Cancel(ctx context.Context) error {
	if c.child != nil && !c.child.hasEnded.Load() {
		c.child.handOver(ctx, c.cancellation()) // a request that fails can still have cancelled the call
	}
	return c.run.client.Cancel(ctx, c.run.id)
}

func (c *Call[Out]) cancellation() *RunError {
	return &RunError{RunID: c.run.id, Message: "the call was cancelled", Code: CodeCancelled}
}

// Result waits until the call has ended, and returns the result of the method. It returns a [*RunError] if the call has
// failed or was cancelled. If ctx ends first, the call continues.
//
// Once a method has begun a step or a call after such a failure, its later attempts get the same failure. Otherwise, a retry of the
// method continues the failed call, with its stored steps.
func (c *Call[Out]) Result(ctx context.Context) (out Out, err error) {
	if err := refuseOwnKey(ctx, c.class, c.key); err != nil {
		return out, fmt.Errorf("limpet: wait for run %s: %w", c.run.id, err)
	}
	wait, done := watchWait(ctx, c.run.id)
	defer done()
	res, err := c.run.Result(wait)
	if failed := c.failureIn(err); failed != nil {
		failed = c.run.client.describeFailure(ctx, failed, c.child != nil && c.child.isFound)
		c.child.handOver(ctx, failed)
		return out, failed
	}
	if err != nil {
		return out, denyAfterCancellation(ctx, err)
	}
	for task := range res.Outputs { // the run has one task, whose name depends on the language
		c.child.handOver(ctx, nil)
		var result callOutput
		if err := res.Into(task, &result); err != nil {
			return out, err
		}
		if out, err = decodeResult[Out](result); err != nil {
			return out, fmt.Errorf("limpet: could not decode the result of run %s as %T: %w", c.run.id, out, err)
		}
		return out, nil
	}
	cancelled := c.cancellation()
	c.child.handOver(ctx, cancelled)
	return out, cancelled
}

// InstanceInfo describes the instance that a call has met. It is zero if no worker has got the call.
type InstanceInfo struct {
	// ID differs for each instance that a key has had.
	ID string
	// IsNew is true if no call had completed on the instance before, so it lacks the memory of earlier calls. Shared calls
	// don't count.
	IsNew bool
}

// Instance waits until the call has ended, and describes the instance that its latest attempt has met. A call that has failed
// or was cancelled is no error.
func (c *Call[Out]) Instance(ctx context.Context) (InstanceInfo, error) {
	if err := refuseOwnKey(ctx, c.class, c.key); err != nil {
		return InstanceInfo{}, fmt.Errorf("limpet: wait for run %s: %w", c.run.id, err)
	}
	wait, done := watchWait(ctx, c.run.id)
	defer done()
	if _, err := c.run.Result(wait); err != nil && c.failureIn(err) == nil {
		return InstanceInfo{}, err
	}
	run, err := c.run.client.getCall(ctx, c.run.id)
	if err == nil && run.GetInstanceId() == "" && hasReachedWorker(run) {
		err = errors.New("the cluster hasn't recorded it")
	}
	if err != nil {
		return InstanceInfo{}, fmt.Errorf("limpet: read the instance of run %s: %w", c.run.id, err)
	}
	return InstanceInfo{ID: run.GetInstanceId(), IsNew: run.GetIsNewInstance()}, nil
}

// hasReachedWorker reports whether the outcome of a call proves that a worker has got the call.
func hasReachedWorker(run *limpetv1.GetCallResponse) bool {
	code := run.GetCode()
	isAppError := code != "" && !strings.HasPrefix(code, taskerror.OwnPrefix)
	return run.GetStatus() == "COMPLETED" || isAppError || slices.Contains([]string{CodeBadArgument, CodeBadState, CodeTimeout}, code)
}

// failureIn returns the failure of the call, or nil if err only ends a wait for it. The cause of a context can be a RunError too.
func (c *Call[Out]) failureIn(err error) *RunError {
	if failed, ok := errors.AsType[*RunError](err); ok && failed.Code == "" && failed.RunID == c.run.id {
		return failed
	}
	return nil
}

// Chunk is a part of the text that a method has sent with [Context.Stream], a value from [StreamValue], or the mark of a new
// attempt or of dropped text.
type Chunk struct {
	Text string
	// JSON is empty unless the chunk is a value. Text is empty then.
	JSON string
	// NewAttempt is true if the method starts again, for example after a lost worker. Discard the text so far. Text is empty.
	NewAttempt bool
	// Missing counts the lost chunks between the previous chunk and this one.
	Missing int64
	// Dropped is true if the rest of this attempt's text is missing, because it has exceeded a limit. Text is empty. The call goes on,
	// so take the whole answer from its result.
	Dropped bool
}

// Stream returns the text of the call from its beginning, until the call has ended. If a node fails, the stream continues at
// another one. An error ends the stream, and is never the error of the method.
//
// Take the final answer from [Call.Result], because an attempt that finds its result in [Instance.LastCall] sends no text.
func (c *Call[Out]) Stream(ctx context.Context) iter.Seq2[Chunk, error] {
	return func(yield func(Chunk, error) bool) {
		if err := refuseOwnKey(ctx, c.class, c.key); err != nil {
			yield(Chunk{}, fmt.Errorf("limpet: stream run %s: %w", c.run.id, err))
			return
		}
		ctx, done := watchWait(ctx, c.run.id)
		defer done()
		r := &chunkReader{client: c.run.client, run: c.run.id, skipsDeadAttempts: c.skipsDeadAttempts, yield: func(chunk Chunk) bool { return yield(chunk, nil) }}
		if err := r.read(ctx); err != nil {
			yield(Chunk{}, fmt.Errorf("limpet: stream run %s: %w", c.run.id, err))
		}
	}
}

// chunkReader passes each chunk of a run with one task to yield once, although each new subscription repeats all chunks.
type chunkReader struct {
	client *Client
	run    string
	yield  func(Chunk) bool
	// skipsDeadAttempts is true if the text begins with the latest attempt.
	skipsDeadAttempts bool
	// last is the position of the latest chunk that yield has received, and attempt is the attempt that the task had then.
	last    chunkPosition
	attempt int32
	// hasText is true if yield has received text since the latest mark of a new attempt.
	hasText bool
}

// chunkPosition identifies a chunk. text is 1 more than the number of the attempt that has begun its text.
type chunkPosition struct {
	text  int
	index int64
}

func positionOf(e *compat.WorkflowEvent) chunkPosition {
	p := chunkPosition{text: int(e.GetLimpetTextAttempt()) + 1, index: e.GetEventIndex()}
	if e.GetLimpetIsDropped() {
		p.index = math.MaxInt64
	}
	return p
}

func (r *chunkReader) read(ctx context.Context) error {
	var b backoff
	for {
		conn, err := r.client.nodes.Get()
		if err != nil {
			return err
		}
		err = r.readFrom(ctx, conn, &b)
		if err == nil {
			return nil
		}
		if ctx.Err() == nil && !isRetryable(err) {
			return err
		}
		if ctx.Err() == nil {
			r.client.nodes.Abandon(conn, err)
		}
		if !b.wait(ctx) {
			return context.Cause(ctx)
		}
	}
}

// readFrom subscribes at one node. It returns nil if the run has ended, or if yield has returned false.
func (r *chunkReader) readFrom(ctx context.Context, conn *nodes.Conn, b *backoff) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := compat.NewDispatcherClient(conn.ClientConn).SubscribeToWorkflowEvents(ctx, &compat.SubscribeToWorkflowEventsRequest{
		WorkflowRunId: &r.run, LimpetWithDrops: true,
		LimpetLatestAttempt: r.skipsDeadAttempts && r.last.text == 0, // afterwards, the position selects the text, whose attempt may have ended
	})
	if err != nil {
		return err
	}
	for {
		e, err := stream.Recv()
		if err != nil || e.GetHangup() {
			return err
		}
		b.Reset()
		if e.GetRetryCount() > r.attempt && !r.markNewAttempt() {
			return nil
		}
		if e.GetEventType() != compat.ResourceEventType_RESOURCE_EVENT_TYPE_STREAM {
			continue
		}
		if e.LimpetTextAttempt == nil { // the text of a later attempt would look like a repetition
			return explainOldNode(status.Error(codes.Unimplemented, "it doesn't name the attempt of a chunk"))
		}
		if !r.deliver(positionOf(e), e) {
			return nil
		}
	}
}

// deliver passes a chunk to yield, unless it is a repetition, or belongs to a text that the caller has discarded.
func (r *chunkReader) deliver(at chunkPosition, e *compat.WorkflowEvent) bool {
	isSameText := at.text == r.last.text
	isRepetition := isSameText && at.index <= r.last.index
	isDiscarded := isSameText && !r.hasText
	if at.text < r.last.text || isRepetition || isDiscarded {
		return true
	}
	if at.text > r.last.text && !r.markNewAttempt() {
		return false
	}
	missing := at.index
	if at.text == r.last.text {
		missing -= r.last.index + 1
	}
	r.last, r.attempt, r.hasText = at, e.GetRetryCount(), true
	if e.GetLimpetIsDropped() {
		return r.yield(Chunk{Dropped: true})
	}
	if e.GetLimpetIsJson() {
		return r.yield(Chunk{JSON: e.GetEventPayload(), Missing: missing})
	}
	return r.yield(Chunk{Text: e.GetEventPayload(), Missing: missing})
}

// markNewAttempt sends the mark of a new attempt, if the caller has text to discard. It returns false if yield does.
func (r *chunkReader) markNewAttempt() bool {
	hadText := r.hasText
	r.hasText = false
	return !hadText || r.yield(Chunk{NewAttempt: true})
}
