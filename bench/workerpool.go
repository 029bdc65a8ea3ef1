package bench

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
)

const (
	// heartbeatInterval is the time between two heartbeats of a worker, as in the published SDKs.
	heartbeatInterval = 4 * time.Second
	// If no node accepts a report, the worker repeats it up to reportTries times, with a pause of reportPause.
	reportTries = 100
	reportPause = 100 * time.Millisecond
	// heartbeatSenders is the number of goroutines that send heartbeats.
	heartbeatSenders = 8
	taskOutput       = `{"ok":true}`
)

// workerPool contains workers whose tasks do nothing: for each assignment, they only report STARTED and COMPLETED. The
// workers share connections and goroutines. Like the published SDKs, they don't wait for the answer to STARTED before
// they execute the task, so separate goroutines send the two reports.
type workerPool struct {
	conns         *connections
	config        workerPoolConfig
	starts        chan *job
	completions   chan *job
	freeJobs      sync.Pool
	mu            sync.Mutex
	workers       []*worker
	brokenStreams atomic.Int64 // number of streams that ended unexpectedly
	errs          errorCounts
	goroutines    sync.WaitGroup
}

type workerPoolConfig struct {
	actions   []string
	slots     int
	slotType  string // empty for the default type
	reporters int
	// onAssigned, if not nil, is called for each assignment. If it returns false, the worker ignores the assignment.
	onAssigned func(w *worker, a *compat.AssignedAction) bool
	// execute, if not nil, is called before the worker reports the completion of a task. If it returns false, the
	// worker reports no completion.
	execute func(ctx context.Context, w *worker, a *compat.AssignedAction) bool
	// onCompleted, if not nil, is called after the server has accepted a completion.
	onCompleted func(a *compat.AssignedAction)
}

type worker struct {
	id        string
	number    int // chooses the first connection
	connIndex int
	stop      context.CancelFunc
}

// job is an assignment for which the worker has not sent both reports yet.
type job struct {
	worker         *worker
	connIndex      int // connection of the assignment and its reports
	assignment     *compat.AssignedAction
	missingReports atomic.Int32
}

// newWorkerPool starts the goroutines of a pool without workers. Call addWorkers to add them.
func newWorkerPool(ctx context.Context, w *connections, spec workerPoolConfig) *workerPool {
	f := &workerPool{conns: w, config: spec, starts: make(chan *job, spec.reporters), completions: make(chan *job, spec.reporters)}
	for range spec.reporters {
		f.goroutines.Go(func() { f.runReporter(ctx, f.starts, f.reportStart) })
		f.goroutines.Go(func() { f.runReporter(ctx, f.completions, f.executeJob) })
	}
	for i := range heartbeatSenders {
		f.goroutines.Go(func() { f.sendHeartbeats(ctx, i) })
	}
	return f
}

// addWorkers adds n workers. Each worker has its own stream.
func (f *workerPool) addWorkers(ctx context.Context, n int) error {
	const atOnce = 32
	var group sync.WaitGroup
	var next atomic.Int64
	errs := make(chan error, atOnce)
	for range min(atOnce, n) {
		group.Go(func() {
			for next.Add(1) <= int64(n) {
				if err := f.addWorker(ctx); err != nil {
					errs <- err
					return
				}
			}
		})
	}
	group.Wait()
	close(errs)
	return <-errs
}

func (f *workerPool) addWorker(ctx context.Context) error {
	n := f.conns.nextWorkerNumber()
	d := compat.NewDispatcherClient(f.conns.workerConn(n))
	reg, err := d.Register(ctx, &compat.WorkerRegisterRequest{
		WorkerName: fmt.Sprintf("bench-%d", n), Actions: f.config.actions, SlotConfig: map[string]int32{cmp.Or(f.config.slotType, "default"): int32(f.config.slots)},
	})
	if err != nil {
		return fmt.Errorf("register a worker: %w", err)
	}
	w := &worker{id: reg.GetWorkerId(), number: n, connIndex: n}
	ctx, w.stop = context.WithCancel(ctx) //nolint:gosec // the context ends with its parent
	stream, err := d.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: w.id})
	if err != nil {
		return fmt.Errorf("open the stream of worker %s: %w", w.id, err)
	}
	f.mu.Lock()
	f.workers = append(f.workers, w)
	f.mu.Unlock()
	f.goroutines.Go(func() { f.listen(ctx, w, stream) })
	return nil
}

// currentWorkers returns a copy of the list of workers, because addWorkers may change the list at any time.
func (f *workerPool) currentWorkers() []*worker {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]*worker(nil), f.workers...)
}

// listen receives the assignments of a worker and passes them to the goroutines that send reports. If the stream
// breaks, it opens a new one.
func (f *workerPool) listen(ctx context.Context, w *worker, stream grpc.ServerStreamingClient[compat.AssignedAction]) {
	for {
		for stream != nil && f.receive(ctx, w, stream) == nil {
		}
		if ctx.Err() != nil {
			return
		}
		if stream != nil {
			f.brokenStreams.Add(1)
		}
		if !pause(ctx, reconnectPause) {
			return
		}
		w.connIndex++
		next, err := compat.NewDispatcherClient(f.conns.workerConn(w.connIndex)).ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: w.id})
		if err != nil {
			next = nil
		}
		stream = next
	}
}

func (f *workerPool) receive(ctx context.Context, w *worker, stream grpc.ServerStreamingClient[compat.AssignedAction]) error {
	j, ok := f.freeJobs.Get().(*job)
	if !ok {
		j = &job{assignment: &compat.AssignedAction{}}
	}
	if err := stream.RecvMsg(j.assignment); err != nil {
		return err
	}
	shouldRun := j.assignment.GetActionType() == compat.ActionType_START_STEP_RUN
	if shouldRun && f.config.onAssigned != nil {
		shouldRun = f.config.onAssigned(w, j.assignment)
	}
	if !shouldRun {
		f.freeJobs.Put(j)
		return nil
	}
	reporters := [...]chan *job{f.starts, f.completions}
	j.worker, j.connIndex = w, w.connIndex
	j.missingReports.Store(int32(len(reporters)))
	for _, to := range reporters {
		select {
		case to <- j:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// runReporter calls do for each job until ctx ends. The function do sends one of the two reports of a job: that the
// task has started or that it is completed.
func (f *workerPool) runReporter(ctx context.Context, jobs <-chan *job, do func(context.Context, *compat.StepActionEvent, *job)) {
	event := &compat.StepActionEvent{}
	for {
		select {
		case <-ctx.Done():
			return
		case j := <-jobs:
			do(ctx, event, j)
			f.releaseJob(j)
		}
	}
}

// reportStart reports the start of a task.
func (f *workerPool) reportStart(ctx context.Context, event *compat.StepActionEvent, j *job) {
	f.report(ctx, event, j, compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "")
}

// executeJob executes a task and reports its completion.
func (f *workerPool) executeJob(ctx context.Context, event *compat.StepActionEvent, j *job) {
	if f.config.execute != nil && !f.config.execute(ctx, j.worker, j.assignment) {
		return
	}
	if f.report(ctx, event, j, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, taskOutput) && f.config.onCompleted != nil {
		f.config.onCompleted(j.assignment)
	}
}

// releaseJob puts a job back into the pool of unused jobs after both reports were sent.
func (f *workerPool) releaseJob(j *job) {
	if j.missingReports.Add(-1) == 0 {
		f.freeJobs.Put(j)
	}
}

// report sends a report of the given kind, and returns whether a node has accepted it. If a node is not available, it
// sends the report to another node. The parameter event is a message that the caller uses for all of its reports, to
// save memory.
func (f *workerPool) report(ctx context.Context, event *compat.StepActionEvent, j *job, kind compat.StepActionEventType, payload string) bool {
	a := j.assignment
	attempt := a.GetRetryCount()
	event.WorkerId, event.JobId, event.JobRunId, event.TaskId = j.worker.id, a.GetJobId(), a.GetJobRunId(), a.GetTaskId()
	event.TaskRunExternalId, event.ActionId, event.EventType = a.GetTaskRunExternalId(), a.GetActionId(), kind
	event.EventPayload, event.RetryCount = payload, &attempt
	for try := range reportTries {
		_, err := compat.NewDispatcherClient(f.conns.workerConn(j.connIndex+try)).SendStepActionEvent(ctx, event)
		if err == nil {
			return true
		}
		f.errs.add(err)
		code := status.Code(err)
		canRepeat := code == codes.Unavailable || code == codes.ResourceExhausted
		if !canRepeat || !pause(ctx, reportPause) {
			return false
		}
	}
	return false
}

// sendHeartbeats sends the heartbeats of some workers: the worker with index first, and every eighth worker after it.
func (f *workerPool) sendHeartbeats(ctx context.Context, first int) {
	req := &compat.HeartbeatRequest{}
	for ctx.Err() == nil {
		all := f.currentWorkers()
		mine := (len(all) - first + heartbeatSenders - 1) / heartbeatSenders
		if mine <= 0 {
			pause(ctx, heartbeatInterval/heartbeatSenders)
			continue
		}
		// Distribute the heartbeats evenly over the interval, as if the workers were independent processes.
		for i := first; i < len(all); i += heartbeatSenders {
			if !pause(ctx, heartbeatInterval/time.Duration(mine)) {
				return
			}
			req.WorkerId = all[i].id
			for next := range f.conns.workerConns { // a workload may have killed a node
				if _, err := compat.NewDispatcherClient(f.conns.workerConn(i+next)).Heartbeat(ctx, req); status.Code(err) != codes.Unavailable {
					break
				}
			}
		}
	}
}

// unsubscribe unsubscribes all workers, so that the server doesn't wait for the end of their leases.
func (f *workerPool) unsubscribe(ctx context.Context) {
	const patience, atOnce = 5 * time.Second, 32
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	all := f.currentWorkers()
	var group sync.WaitGroup
	var next atomic.Int64
	for range min(atOnce, len(all)) {
		group.Go(func() {
			for i := next.Add(1) - 1; i < int64(len(all)); i = next.Add(1) - 1 {
				_, _ = compat.NewDispatcherClient(f.conns.workerConn(int(i))).Unsubscribe(ctx, &compat.WorkerUnsubscribeRequest{WorkerId: all[i].id})
			}
		})
	}
	group.Wait()
}

// errorCounts counts errors by gRPC code.
type errorCounts struct {
	mu     sync.Mutex
	counts map[string]int64
}

func (t *errorCounts) add(err error) {
	if err == nil || status.Code(err) == codes.Canceled {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.counts == nil {
		t.counts = map[string]int64{}
	}
	t.counts[status.Code(err).String()]++
}

func (t *errorCounts) total() (n int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, v := range t.counts {
		n += v
	}
	return n
}

func (t *errorCounts) snapshot() map[string]int64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return maps.Clone(t.counts)
}
