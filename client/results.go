package limpet

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"

	"google.golang.org/grpc"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

// Result contains the outputs of a completed run.
type Result struct {
	// RunID is the id of the run.
	RunID string
	// Outputs contains the outputs of the tasks as JSON, by task name. A skipped task has the output {"skipped":true}.
	// A task that its condition has cancelled has no output; see [RunError].
	Outputs map[string]json.RawMessage
}

// Into decodes the output of a task into out. It returns an error if the task has no output, or if
// out has the wrong type.
func (r *Result) Into(task string, out any) error {
	raw, ok := r.Outputs[task]
	if !ok {
		return fmt.Errorf("limpet: run %s has no output of task %q", r.RunID, task)
	}
	if err := json.Unmarshal(raw, out); err != nil {
		return fmt.Errorf("limpet: output of task %q of run %s: %w", task, r.RunID, err)
	}
	return nil
}

// resultReceiver receives the results of runs for all callers of a client, over one stream. Its goroutine
// starts with the first call of wait and ends with close.
type resultReceiver struct {
	client *Client
	ctx    context.Context //nolint:containedctx // cancelled when the client is closed
	cancel context.CancelFunc
	done   chan struct{}

	mu                  sync.Mutex
	started             bool
	closed              bool
	waiters             map[string][]chan *compat.WorkflowRunEvent
	unrequestedRuns     []string // ids of runs whose results are not yet requested on the current stream
	isConnected         bool
	waiterAdded         chan struct{} // capacity 1: receives a value when a caller starts to wait
	unrequestedRunAdded chan struct{} // capacity 1: receives a value when a request was queued
}

func newResultReceiver(c *Client) *resultReceiver {
	r := &resultReceiver{client: c, done: make(chan struct{}), waiters: map[string][]chan *compat.WorkflowRunEvent{}, waiterAdded: make(chan struct{}, 1), unrequestedRunAdded: make(chan struct{}, 1)}
	r.ctx, r.cancel = context.WithCancel(context.Background())
	return r
}

func (r *resultReceiver) close() {
	r.cancel()
	r.mu.Lock()
	r.closed = true
	started := r.started
	r.mu.Unlock()
	if started {
		<-r.done
	}
}

// wait waits until a run has ended, and returns its result. It returns a *RunError if the run has failed.
func (r *resultReceiver) wait(ctx context.Context, run string) (*Result, error) {
	end := make(chan *compat.WorkflowRunEvent, 1)
	r.addWaiter(run, end) //nolint:contextcheck // The subscription lives as long as the client.
	defer r.removeWaiter(run, end)
	select {
	case e := <-end:
		return resultOf(e)
	case <-ctx.Done():
		return nil, fmt.Errorf("wait for run %s: %w", run, context.Cause(ctx))
	case <-r.ctx.Done():
		return nil, fmt.Errorf("wait for run %s: %w", run, nodes.ErrClosed)
	}
}

// resultOf converts the message about the end of a run to a result. If the message contains the error of a task,
// resultOf returns a *RunError.
func resultOf(e *compat.WorkflowRunEvent) (*Result, error) {
	out := &Result{RunID: e.GetWorkflowRunId(), Outputs: map[string]json.RawMessage{}}
	failed := &RunError{RunID: out.RunID}
	for _, t := range e.GetResults() {
		switch {
		case t.GetError() != "":
			if failed.Message == "" {
				failed.Task, failed.Message = t.GetTaskName(), t.GetError()
			}
		case t.Output != nil:
			out.Outputs[t.GetTaskName()] = json.RawMessage(t.GetOutput())
		}
	}
	if failed.Message != "" {
		return nil, failed
	}
	return out, nil
}

func (r *resultReceiver) addWaiter(run string, end chan *compat.WorkflowRunEvent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.started && !r.closed {
		r.started = true
		go r.run()
	}
	r.waiters[run] = append(r.waiters[run], end)
	if r.isConnected {
		r.unrequestedRuns = append(r.unrequestedRuns, run)
	}
	for _, c := range []chan struct{}{r.waiterAdded, r.unrequestedRunAdded} {
		select {
		case c <- struct{}{}:
		default:
		}
	}
}

func (r *resultReceiver) removeWaiter(run string, end chan *compat.WorkflowRunEvent) {
	r.mu.Lock()
	defer r.mu.Unlock()
	list := r.waiters[run]
	for i := range list {
		if list[i] == end {
			r.waiters[run] = append(list[:i:i], list[i+1:]...)
			break
		}
	}
	if len(r.waiters[run]) == 0 {
		delete(r.waiters, run)
	}
}

func (r *resultReceiver) run() {
	defer close(r.done)
	var b backoff
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.waiterAdded:
		}
		for r.ctx.Err() == nil && r.hasWaiters() {
			conn, err := r.client.nodes.Get()
			if err != nil {
				return
			}
			err = r.receive(conn, &b)
			if r.ctx.Err() != nil {
				return
			}
			r.client.cfg.log.Debug("result stream failed, connecting to another node", "node", conn.Addr, "error", err)
			r.client.nodes.Abandon(conn, err)
			b.wait(r.ctx)
		}
	}
}

func (r *resultReceiver) hasWaiters() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.waiters) > 0
}

// receive opens a stream to one node and passes results to the waiting callers. It returns the
// error that ended the stream.
func (r *resultReceiver) receive(conn *nodes.Conn, b *backoff) error {
	ctx, cancel := context.WithCancel(r.ctx)
	defer cancel()
	stream, err := compat.NewDispatcherClient(grpc.ClientConnInterface(conn.ClientConn)).SubscribeToWorkflowRuns(ctx)
	if err != nil {
		return err
	}
	r.queueAwaitedRuns()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		r.requestResults(ctx, stream)
	}()
	defer func() {
		cancel()
		<-sent
		r.mu.Lock()
		defer r.mu.Unlock()
		r.unrequestedRuns, r.isConnected = nil, false
	}()
	for {
		e, err := stream.Recv()
		if err != nil {
			return err
		}
		b.Reset()
		r.mu.Lock()
		list := r.waiters[e.GetWorkflowRunId()]
		delete(r.waiters, e.GetWorkflowRunId())
		r.mu.Unlock()
		for _, end := range list {
			end <- e // never blocks: the channel has a buffer of 1 and gets one result
		}
	}
}

// queueAwaitedRuns queues requests for the results of all runs that callers wait for. A new stream needs all of these
// requests again.
func (r *resultReceiver) queueAwaitedRuns() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.unrequestedRuns, r.isConnected = nil, true
	for run := range r.waiters {
		r.unrequestedRuns = append(r.unrequestedRuns, run)
	}
}

// requestResults sends the queued requests for results to the node. It has a goroutine of its own, so that the client
// can receive results in the meantime. Otherwise, the node and the client could wait for each other.
func (r *resultReceiver) requestResults(ctx context.Context, stream compat.Dispatcher_SubscribeToWorkflowRunsClient) {
	for {
		r.mu.Lock()
		unsent := r.unrequestedRuns
		r.unrequestedRuns = nil
		r.mu.Unlock()
		for _, run := range unsent {
			if stream.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: run}) != nil {
				return // the method receive returns the error of this stream
			}
		}
		if len(unsent) > 0 {
			continue
		}
		select {
		case <-ctx.Done():
			return
		case <-r.unrequestedRunAdded:
		}
	}
}

// stepResult waits for a run that a durable task has started, and returns its result. The result is a step of the task, so
// later attempts get it again.
func (r *RunRef) stepResult(ctx context.Context) (*Result, error) {
	end, err := r.step.await(ctx)
	if err != nil {
		return nil, fmt.Errorf("wait for run %s: %w", r.id, err)
	}
	tasks, onlyTask := r.workflow.request.GetTasks(), ""
	if len(tasks) == 1 && r.workflow.request.GetOnFailureTask() == nil {
		onlyTask = tasks[0].GetReadableId()
	}
	if end.GetIsFailure() {
		return nil, &RunError{RunID: r.id, Task: onlyTask, Message: end.GetErrorMessage()}
	}
	out := &Result{RunID: r.id, Outputs: map[string]json.RawMessage{}}
	switch {
	case len(tasks) == 0: // it is not clear whether the payload is the output of a single task, so another call must find out
		return r.client.results.wait(ctx, r.id)
	case onlyTask != "":
		out.Outputs[onlyTask] = end.GetPayload()
	default:
		if err := json.Unmarshal(end.GetPayload(), &out.Outputs); err != nil {
			return nil, fmt.Errorf("limpet: could not decode the outputs of run %s: %w", r.id, err)
		}
	}
	return out, nil
}
