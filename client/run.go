package limpet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/client/internal/callstream"
	"github.com/limpet-dev/limpet/internal/text/input"
)

// OnLost decides what happens to a run that is pinned to a worker with [Hard] if this worker can't
// continue the run. Usually, the process of the worker has died.
type OnLost string

// Values of [OnLost].
const (
	// OnLostWait makes the tasks wait until the worker returns or their schedule timeout is over.
	OnLostWait OnLost = "wait"
	// OnLostFail makes the tasks fail at once.
	OnLostFail OnLost = "fail"
	// OnLostRepin moves the run to another worker, which does not have the state of the lost one.
	OnLostRepin OnLost = "repin"
	// OnLostRestart runs all tasks of the run again on another worker, up to three times, so that they create the state
	// again.
	OnLostRestart OnLost = "restart"
)

// RunOption configures a run.
type RunOption func(*runOptions)

// runOptions collects the options of a run.
type runOptions struct {
	sticky       bool
	metadata     map[string]any
	priority     *int32
	key          string
	worker       string
	awaitsResult bool
	// idempotencyKey is only for calls of methods.
	idempotencyKey *string
	child          *childCall // nil unless a method calls a method
	problem        error      // set by an option with an invalid value
}

// WithRunSticky starts a child run on the worker of its parent task. Starting the run fails if its
// workflow has no sticky strategy, or if this worker doesn't execute the workflow. Outside of a
// task, the option has no effect.
func WithRunSticky(sticky bool) RunOption { return func(t *runOptions) { t.sticky = sticky } }

// WithRunWorker starts the run on the worker with the given id. Starting the run fails if the
// workflow has no sticky strategy, or if the worker is unknown or does not execute the workflow.
// The option overrides [WithRunSticky].
func WithRunWorker(id string) RunOption { return func(t *runOptions) { t.worker = id } }

// WithRunMetadata adds entries to the metadata of the run. The values must be encodable as JSON.
func WithRunMetadata(m map[string]any) RunOption {
	return func(t *runOptions) {
		maps.Copy(t.metadata, m)
	}
}

// WithOnLost sets the policy for a [Hard] run whose worker is lost. It overrides the policy of the
// workflow for this run.
func WithOnLost(o OnLost) RunOption {
	return func(t *runOptions) { t.metadata[limpetv1.MetadataOnLost] = string(o) }
}

// WithRunPriority sets the priority of the run: 1 is low, 2 is medium and 3 is high.
func WithRunPriority(p int32) RunOption { return func(t *runOptions) { t.priority = &p } }

// WithRunKey identifies a child run within its parent task. If the task is retried, a call with the
// same key returns the existing child instead of starting another. Without a key, children are
// matched by the order in which the task starts them.
func WithRunKey(key string) RunOption { return func(t *runOptions) { t.key = key } }

// withAwaitedResult returns the options for a run whose caller waits for the result at once. If the run is short, the
// answer to the trigger contains the result.
func withAwaitedResult(opts []RunOption) []RunOption {
	return append(slices.Clip(opts), func(t *runOptions) { t.awaitsResult = true })
}

func applyRunOptions(opts []RunOption) *runOptions {
	t := &runOptions{metadata: map[string]any{}}
	for _, o := range opts {
		o(t)
	}
	return t
}

// RunRef refers to a run that was started.
type RunRef struct {
	client *Client
	id     string
	end    *compat.WorkflowRunEvent // the result, if the answer to the trigger contained it
	// step and workflow are set if a durable task has started the run.
	step     *step
	workflow *workflow
}

// ID returns the id of the run.
func (r *RunRef) ID() string { return r.id }

// Result waits until the run has ended. It returns a [*RunError] if the run has failed or was cancelled.
func (r *RunRef) Result(ctx context.Context) (*Result, error) {
	if r.step != nil {
		return r.stepResult(ctx)
	}
	if r.end != nil {
		return resultOf(r.end)
	}
	return r.client.results.wait(ctx, r.id)
}

// TypedRef refers to a run of a [StandaloneTask].
type TypedRef[Out any] struct {
	*RunRef
	task string
}

// Result waits until the run has ended, and returns the output of the task. It returns a [*RunError] if the run has
// failed, and another error if the task has no output because it was cancelled.
func (r *TypedRef[Out]) Result(ctx context.Context) (Out, error) {
	var out Out
	res, err := r.RunRef.Result(ctx)
	if err != nil {
		return out, err
	}
	err = res.Into(r.task, &out)
	return out, err
}

// Run starts a run and waits until it has ended. It returns a [*RunError] if the run has failed. The input must encode
// to a JSON object.
func (w *Workflow[In]) Run(ctx context.Context, in In, opts ...RunOption) (*Result, error) {
	ref, err := w.RunNoWait(ctx, in, withAwaitedResult(opts)...)
	if err != nil {
		return nil, err
	}
	return ref.Result(ctx)
}

// RunNoWait starts a run and returns when the cluster has stored it. In a task, pass the [Context]
// of the task, so that the run is a child of the task.
func (w *Workflow[In]) RunNoWait(ctx context.Context, in In, opts ...RunOption) (*RunRef, error) {
	return w.start(ctx, in, opts)
}

// RunMany starts one run for each input. Either all runs start, or none.
func (w *Workflow[In]) RunMany(ctx context.Context, in []In, opts ...RunOption) ([]*RunRef, error) {
	list := make([]any, len(in))
	for i := range in {
		list[i] = in[i]
	}
	return w.startMany(ctx, list, opts)
}

// Run starts a run and waits for the output of the task. It returns the same errors as [TypedRef.Result].
func (t *StandaloneTask[In, Out]) Run(ctx context.Context, in In, opts ...RunOption) (Out, error) {
	ref, err := t.RunNoWait(ctx, in, withAwaitedResult(opts)...)
	if err != nil {
		var none Out
		return none, err
	}
	return ref.Result(ctx)
}

// RunNoWait starts a run and returns when the cluster has stored it; see [Workflow.RunNoWait].
func (t *StandaloneTask[In, Out]) RunNoWait(ctx context.Context, in In, opts ...RunOption) (*TypedRef[Out], error) {
	ref, err := t.start(ctx, in, opts)
	if err != nil {
		return nil, err
	}
	return &TypedRef[Out]{ref, t.name}, nil
}

// RunMany starts one run for each input. Either all runs start, or none.
func (t *StandaloneTask[In, Out]) RunMany(ctx context.Context, in []In, opts ...RunOption) ([]*TypedRef[Out], error) {
	list := make([]any, len(in))
	for i := range in {
		list[i] = in[i]
	}
	refs, err := t.startMany(ctx, list, opts)
	out := make([]*TypedRef[Out], len(refs))
	for i, r := range refs {
		out[i] = &TypedRef[Out]{r, t.name}
	}
	return out, err
}

func (w *workflow) start(ctx context.Context, in any, opts []RunOption) (*RunRef, error) {
	options := applyRunOptions(opts)
	request, err := w.triggerRequest(ctx, in, options)
	if err != nil {
		return nil, err
	}
	if options.idempotencyKey != nil {
		return w.client.startOnce(ctx, request, *options.idempotencyKey)
	}
	action := fmt.Sprintf("start workflow %q", w.request.GetName())
	if parent := durableParent(ctx); parent != nil {
		refs, err := parent.startRuns(ctx, action, w, []*compatv1.TriggerWorkflowRequest{request})
		if err != nil {
			return nil, err
		}
		return refs[0], nil
	}
	var id string
	var await callstream.AwaitResult
	var callOptions []grpc.CallOption
	// A caller with a near deadline gets the ID of its run first, so that the error of a timeout can name the run.
	deadline, hasDeadline := ctx.Deadline()
	isDeadlineNear := hasDeadline && time.Until(deadline) <= time.Second
	if options.awaitsResult && !isDeadlineNear {
		callOptions = append(callOptions, &await)
	}
	err = w.client.call(ctx, action, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		if request.GetAdditionalMetadata() != "" || len(request.GetDesiredWorkerLabels()) > 0 { // other runs cause no warnings, and reading headers takes time
			conn = warningConn{conn, w.client}
		}
		res, err := compat.NewWorkflowServiceClient(conn).TriggerWorkflow(withParentIncarnation(ctx), request, callOptions...)
		id = res.GetWorkflowRunId()
		return err
	})
	if cause := context.Cause(ctx); err != nil && cause != nil && options.awaitsResult && !errors.Is(err, cause) {
		// Callers check for the cause, and can't know whether the trigger or the wait for the result has ended.
		err = fmt.Errorf("%w (%w; the run may have started)", err, cause)
	}
	if err != nil {
		return nil, err
	}
	return &RunRef{client: w.client, id: id, end: await.Result}, nil
}

func (w *workflow) startMany(ctx context.Context, in []any, opts []RunOption) ([]*RunRef, error) {
	requests := make([]*compatv1.TriggerWorkflowRequest, len(in))
	for i := range in {
		var err error
		if requests[i], err = w.triggerRequest(ctx, in[i], applyRunOptions(opts)); err != nil {
			return nil, err
		}
	}
	action := fmt.Sprintf("start %d runs of workflow %q", len(in), w.request.GetName())
	if parent := durableParent(ctx); parent != nil {
		return parent.startRuns(ctx, action, w, requests)
	}
	var refs []*RunRef
	err := w.client.call(ctx, action, func(ctx context.Context, conn grpc.ClientConnInterface) error {
		res, err := compat.NewWorkflowServiceClient(warningConn{conn, w.client}).BulkTriggerWorkflow(withParentIncarnation(ctx), &compat.BulkTriggerWorkflowRequest{Workflows: requests})
		refs = nil
		for _, id := range res.GetWorkflowRunIds() {
			refs = append(refs, &RunRef{client: w.client, id: id})
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	return refs, nil
}

// withParentIncarnation adds the incarnation of the parent's worker to a call if ctx belongs to a
// task. The incarnation identifies the process of the worker. Nodes accept child runs only from the
// process that executes the parent.
func withParentIncarnation(ctx context.Context) context.Context {
	if parent := parentOf(ctx); parent != nil {
		return parent.worker.withIncarnation(ctx)
	}
	return ctx
}

// triggerRequest returns the request that starts one run.
func (w *workflow) triggerRequest(ctx context.Context, in any, t *runOptions) (*compatv1.TriggerWorkflowRequest, error) {
	payload, err := encodeObject("input", in)
	_, isCall := in.(callInput)
	acceptsIdempotencyKey := isCall && durableParent(ctx) == nil
	if t.idempotencyKey != nil && !acceptsIdempotencyKey {
		err = errors.New("WithIdempotencyKey is only for calls of methods, and not in durable tasks, whose steps run once anyway")
	}
	if err := errors.Join(err, t.problem); err != nil {
		return nil, fmt.Errorf("limpet: start workflow %q: %w", w.request.GetName(), err)
	}
	r := &compatv1.TriggerWorkflowRequest{Name: w.request.GetName(), Input: payload, Priority: t.priority}
	if t.worker != "" {
		r.DesiredWorkerId = &t.worker
	}
	if p := w.client.cfg.propagator; p != nil {
		carrier := map[string]string{}
		p.Inject(ctx, carrier)
		for k, v := range carrier {
			t.metadata[k] = v
		}
	}
	if len(t.metadata) > 0 {
		raw, err := json.Marshal(t.metadata)
		if err != nil {
			return nil, fmt.Errorf("limpet: the metadata of a run of workflow %q: %w", w.request.GetName(), err)
		}
		r.AdditionalMetadata = new(string(raw))
	}
	if err := prepareChildRun(ctx, newChildName(r.GetName(), t.key), t.child); err != nil {
		return nil, err
	}
	if parent := parentOf(ctx); parent != nil {
		parent.addParent(r, t)
	} else if task := taskOf(ctx); isCall && task != nil && belongsToFailedWork(task) && !w.classOptions.GetShared() {
		return nil, NonRetryable(fmt.Errorf("limpet: the call of %s uses the context of a method or step that has failed or was cancelled, so a retry would repeat it: "+
			"wait for all goroutines before it returns, and start lasting background work in Load", r.GetName()))
	}
	return r, nil
}

// encodeObject encodes a value as a JSON object. The field names the value in errors.
func encodeObject(field string, v any) (string, error) {
	raw, err := json.Marshal(v)
	if err != nil {
		return "", fmt.Errorf("%s: %w", field, err)
	}
	raw, err = input.Payload(field, raw)
	return string(raw), err
}

// Cancel cancels runs or single task runs by their ids.
func (c *Client) Cancel(ctx context.Context, ids ...string) error {
	return c.call(ctx, "cancel runs", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compatv1.NewAdminServiceClient(conn).CancelTasks(ctx, &compatv1.CancelTasksRequest{ExternalIds: ids})
		return err
	})
}

// Retry continues failed or cancelled runs at the tasks that have not completed. It ignores runs that are unfinished or have
// completed, so it is safe to repeat. If runs can't continue, for example because the state of a sticky run is gone, Retry
// continues the others and returns an error with the reasons.
func (c *Client) Retry(ctx context.Context, ids ...string) error {
	const maxIDsPerRequest = 1000
	var refused []error
	for part := range slices.Chunk(ids, maxIDsPerRequest) {
		req := &limpetv1.RetryRunsRequest{Ids: part}
		for hasMore := true; hasMore; hasMore = req.GetCursor() != "" {
			var res *limpetv1.RetryRunsResponse
			err := c.call(ctx, "retry runs", func(ctx context.Context, conn grpc.ClientConnInterface) (err error) {
				res, err = limpetv1.NewAdminClient(conn).RetryRuns(ctx, req)
				return err
			})
			if err != nil {
				return err
			}
			for _, left := range res.GetSkipped() {
				if !slices.Contains([]string{"RUN_NOT_ENDED", "RUN_NOT_FAILED", "RUN_STARTED_AGAIN"}, left.GetCode()) {
					refused = append(refused, fmt.Errorf("retry runs: %d run(s) can't continue, such as %s: %s", left.GetRuns(), left.GetExampleRun(), left.GetText()))
				}
			}
			req.Cursor = res.GetNext()
		}
	}
	return errors.Join(refused...)
}

// Replay executes runs again. For the id of a task run, it executes this task and the tasks that
// depend on it again.
func (c *Client) Replay(ctx context.Context, ids ...string) error {
	return c.call(ctx, "replay runs", func(ctx context.Context, conn grpc.ClientConnInterface) error {
		_, err := compatv1.NewAdminServiceClient(conn).ReplayTasks(ctx, &compatv1.ReplayTasksRequest{ExternalIds: ids})
		return err
	})
}
