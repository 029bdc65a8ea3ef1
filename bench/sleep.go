package bench

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/google/uuid"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// SleepPlan contains the options of the workload [Sleep].
type SleepPlan struct {
	Tasks  int
	Sleep  time.Duration // time from the first trigger until the first sleep ends
	Spread time.Duration // time from the end of the first sleep to the end of the last one
	Kill   bool          // kill the leader when half of the sleeps have ended
}

func (p *SleepPlan) check(o *Options, c Cluster) error {
	switch {
	case p.Tasks < 1 || p.Tasks > maxWaitingRuns:
		return &OptionError{"tasks", fmt.Sprint(p.Tasks), fmt.Sprintf("1 to %d", maxWaitingRuns)}
	case p.Sleep <= o.Duration:
		return &OptionError{"sleep", p.Sleep.String(), "longer than --duration"}
	case p.Spread < 0:
		return &OptionError{"spread", p.Spread.String(), "0s or more"}
	case p.Kill && (c == nil || len(o.Target.Addrs) == 1):
		return &OptionError{"kill", "true", "false without --self-cluster 3 or 5, because this workload kills only nodes that it started itself"}
	}
	return nil
}

// Sleep starts durable tasks that sleep and leave their workers. It measures the memory and the processor time of the nodes
// while the tasks sleep. The latency of a task is the time from the end of its sleep until a worker has the result.
// A sleep begins when the leader accepts it, so the latency also includes the time that the request for it took.
func Sleep(ctx context.Context, o *Options, c Cluster, p SleepPlan) (*Result, error) {
	if err := p.check(o, c); err != nil {
		return nil, err
	}
	r := o.newResult("sleep", map[string]any{"tasks": p.Tasks, "spread": p.Spread.String(), "kill": p.Kill, "outstanding": o.Outstanding, "sticky": o.Sticky})
	flow, z := oneTaskWorkflow("sleep", o.Sticky), &sleepers{streams: map[*worker]*stepStream{}}
	flow.durable = true
	ctx, s, err := o.newSession(ctx, func(spec *workerPoolConfig) {
		spec.slotType, spec.execute = "durable", z.execute
		spec.onCompleted = func(*compat.AssignedAction) { z.completed.Add(1) }
	}, flow)
	if err != nil {
		return nil, err
	}
	defer s.close(ctx)
	z.connect(ctx, s.pool)
	s.measureIdleCPU(ctx, r, "idle_nodes_cpu_percent_without_tasks")
	empty, wake, input := residentBytes(o.Target.PIDs), time.Now().Add(p.Sleep), inputWithDueTime(o.runInput())
	asleepBy := wake.Add(-o.Duration - time.Second)
	starting, cancel := context.WithDeadline(ctx, asleepBy)
	defer cancel()
	if err := s.startWaitingRuns(starting, 0, p.Tasks, func(k int) *compatv1.TriggerWorkflowRequest {
		return &compatv1.TriggerWorkflowRequest{Name: flow.name, Input: input(wake.Add(p.Spread / time.Duration(p.Tasks) * time.Duration(k)))}
	}); err != nil && (time.Now().Before(asleepBy) || errors.Is(err, errStillRefused)) {
		return nil, fmt.Errorf("start the sleeping tasks, of which %d of %d are asleep: %w", z.evicted.Load(), p.Tasks, err)
	}
	if !s.awaitCount(ctx, &z.evicted, p.Tasks, asleepBy, "tasks sleep") {
		return nil, fmt.Errorf("only %d of %d tasks were asleep in time: use a longer --sleep", z.evicted.Load(), p.Tasks)
	}
	r.set("seconds_until_all_sleep", (p.Sleep - time.Until(wake)).Seconds())
	pause(ctx, time.Until(asleepBy))
	s.measureIdleCPU(ctx, r, "idle_nodes_cpu_percent_while_asleep")
	if r.NodesRSS = residentBytes(o.Target.PIDs); sum(empty) > 0 {
		r.set("bytes_per_task_and_node", float64(sum(r.NodesRSS)-sum(empty))/float64(p.Tasks*len(empty)))
	}
	from, survivors := measureUsage(o.Target.PIDs), slices.Clone(o.Target.PIDs)
	var killed processorUsage // the last measurement of the killed node
	if p.Kill {
		n, err := findLeaderBefore(ctx, c, wake.Add(p.Spread/2))
		if err == nil {
			killed, survivors = measureUsage(o.Target.PIDs[n:n+1]), slices.Delete(survivors, n, n+1)
			err = c.Kill(n)
		}
		if err != nil {
			return nil, err
		}
	}
	const patience = 5 * time.Minute
	s.awaitCount(ctx, &z.completed, p.Tasks, wake.Add(p.Spread+patience), "tasks have ended")
	r.Runs, r.Seconds, r.Errors = z.completed.Load(), time.Since(wake).Seconds(), s.pool.errs.snapshot()
	r.RunsPerSecond, r.Failed = float64(r.Runs)/r.Seconds, max(0, int64(p.Tasks)-r.Runs)
	r.setLatency(&z.delays)
	to := measureUsage(survivors)
	to.nodeSeconds += killed.nodeSeconds
	r.setCPU(from, to)
	r.set("awake_within_a_second", float64(z.punctual.Load()))
	r.addWarnings()
	return r, ctx.Err()
}

// measureIdleCPU adds the processor time of all nodes during Duration to the result, in percent of one core. The figure
// with the given name is for the median second, and a second figure is the mean.
//
// The mean alone would mislead: 30 s after its last work, each node collects its heap once to return memory to the system.
// With many tasks, this one collection takes longer than all other work in the measurement.
func (s *targetSession) measureIdleCPU(ctx context.Context, r *Result, name string) {
	s.progress(0, "measuring the idle nodes")
	intervals := max(1, int(s.Duration/time.Second))
	samples := []processorUsage{measureUsage(s.Target.PIDs)}
	for range intervals {
		if !pause(ctx, s.Duration/time.Duration(intervals)) {
			return
		}
		samples = append(samples, measureUsage(s.Target.PIDs))
	}
	if !slices.ContainsFunc(samples, func(u processorUsage) bool { return !u.nodesKnown }) {
		usual, mean := nodesCPUPercent(samples)
		r.set(name, usual)
		r.set(name+"_mean", mean)
	}
}

// nodesCPUPercent returns the processor time of the nodes in percent of one core: the median of the intervals between two
// or more samples, and the mean of the whole time.
func nodesCPUPercent(samples []processorUsage) (usual, mean float64) {
	between := func(from, to processorUsage) float64 {
		return 100 * (to.nodeSeconds - from.nodeSeconds) / to.at.Sub(from.at).Seconds()
	}
	shares := make([]float64, len(samples)-1)
	for i := range shares {
		shares[i] = between(samples[i], samples[i+1])
	}
	slices.Sort(shares)
	return median(shares), between(samples[0], samples[len(shares)])
}

// awaitCount waits until count has reached n, and returns false if this has not happened by the deadline.
func (s *targetSession) awaitCount(ctx context.Context, count *atomic.Int64, n int, deadline time.Time, text string) bool {
	const interval = 20 * time.Millisecond
	for count.Load() < int64(n) && time.Now().Before(deadline) && pause(ctx, interval) {
		s.progress(float64(count.Load())/float64(n), text)
	}
	return count.Load() >= int64(n)
}

// findLeaderBefore looks for the leader shortly before a time, and returns its index at this time.
func findLeaderBefore(ctx context.Context, c Cluster, at time.Time) (int, error) {
	const lookup = 500 * time.Millisecond
	pause(ctx, time.Until(at)-lookup)
	n, err := c.Leader(ctx)
	pause(ctx, time.Until(at))
	return n, err
}

// sleepers executes the tasks of the workload [Sleep].
type sleepers struct {
	streams   map[*worker]*stepStream // doesn't change after connect
	durations sync.Map                // task run -> duration of its sleep, which must be the same in each attempt
	running   sync.Map                // contains the attemptKey of each running call of execute
	delays    Histogram

	evicted, punctual, completed atomic.Int64
}

// connect opens a stream for the steps of each worker.
func (z *sleepers) connect(ctx context.Context, pool *workerPool) {
	for _, w := range pool.currentWorkers() {
		s := &stepStream{pending: map[string]*pendingStep{}}
		z.streams[w] = s
		pool.goroutines.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				s.receive(ctx, compatv1.NewV1DispatcherClient(pool.conns.workerConn(w.number+n)), w.id)
				pause(ctx, reconnectPause)
			}
		})
	}
}

// execute sleeps until the time in the input of the task. If this time has not come yet, the task leaves its worker, and
// execute returns false.
func (z *sleepers) execute(ctx context.Context, w *worker, a *compat.AssignedAction) bool {
	nanos, _ := strconv.ParseInt(textAfter(a.GetActionPayload(), `"due":`), 10, 64) // Sleep has written the number
	id, count, due, s := a.GetTaskRunExternalId(), a.GetDurableTaskInvocationCount(), time.Unix(0, nanos), z.streams[w]
	// After a broken stream, a node sends an attempt again if it has no report of the start. A second call would take the
	// answers of the first one, which would then occupy its goroutine forever.
	if _, isRunning := z.running.LoadOrStore(attemptKey(id, count), nil); isRunning {
		return false
	}
	defer z.running.Delete(attemptKey(id, count))
	duration, _ := z.durations.LoadOrStore(id, fmt.Sprintf("%dms", max(0, time.Until(due).Milliseconds()+1)))
	wait := &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WaitFor{WaitFor: &compatv1.DurableTaskWaitForRequest{
		DurableTaskExternalId: id, InvocationCount: count, WaitForConditions: &compatv1.DurableEventListenerConditions{
			SleepConditions: []*compatv1.SleepMatchCondition{{Base: &compatv1.BaseMatchCondition{ReadableDataKey: "sleep", OrGroupId: id}, SleepFor: fmt.Sprint(duration)}},
		},
	}}}
	if time.Now().Before(due) {
		evict := &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_EvictInvocation{
			EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{DurableTaskExternalId: id, InvocationCount: count},
		}}
		if s.call(ctx, id, count, wait, false) && s.call(ctx, id, count, evict, false) {
			z.evicted.Add(1)
		}
		return false
	}
	if !s.call(ctx, id, count, wait, true) {
		return false
	}
	delay := time.Since(due)
	if z.delays.Record(delay); delay <= time.Second {
		z.punctual.Add(1)
	}
	return true
}

// stepStream carries the steps of one worker's durable tasks. On a new stream, it repeats the requests without an answer.
type stepStream struct {
	sending sync.Mutex
	stream  compatv1.V1Dispatcher_DurableTaskClient // nil before the first connection

	mu      sync.Mutex
	pending map[string]*pendingStep // by attemptKey
}

type pendingStep struct {
	request     *compatv1.DurableTaskRequest
	needsResult bool      // the acknowledgement of the step is not enough
	done        chan bool // receives false if the node has refused the request or stopped the attempt
}

func attemptKey(task string, invocation int32) string {
	return task + "/" + strconv.Itoa(int(invocation))
}

// call sends a request, and waits for its acknowledgement or, with needsResult, for the result of the step.
func (s *stepStream) call(ctx context.Context, task string, invocation int32, r *compatv1.DurableTaskRequest, needsResult bool) bool {
	p := &pendingStep{r, needsResult, make(chan bool, 1)}
	r.RequestId = uuid.NewString()
	s.sending.Lock()
	s.mu.Lock()
	s.pending[attemptKey(task, invocation)] = p
	s.mu.Unlock()
	if s.stream != nil {
		_ = s.stream.Send(r) // after an error, the next stream repeats the request
	}
	s.sending.Unlock()
	select {
	case ok := <-p.done:
		return ok
	case <-ctx.Done():
		return false
	}
}

// receive opens a stream, and handles its messages until it ends.
func (s *stepStream) receive(ctx context.Context, node compatv1.V1DispatcherClient, worker string) {
	stream, err := node.DurableTask(ctx)
	if err != nil {
		return
	}
	s.begin(stream, worker)
	for {
		r, err := stream.Recv()
		if err != nil {
			return
		}
		s.handle(r)
	}
}

// begin registers the worker on a new stream, and repeats the pending requests. Recv reports errors.
func (s *stepStream) begin(stream compatv1.V1Dispatcher_DurableTaskClient, worker string) {
	s.sending.Lock()
	defer s.sending.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stream = stream
	_ = stream.Send(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
		RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: worker},
	}})
	for _, p := range s.pending {
		_ = stream.Send(p.request)
	}
}

func (s *stepStream) handle(r *compatv1.DurableTaskResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range []interface {
		GetDurableTaskExternalId() string
		GetInvocationCount() int32
	}{r.GetWaitForAck().GetRef(), r.GetEntryCompleted().GetRef(), r.GetEvictionAck(), r.GetError().GetRef(), r.GetServerEvict()} {
		if m.GetInvocationCount() == 0 {
			continue
		}
		key, refused := attemptKey(m.GetDurableTaskExternalId(), m.GetInvocationCount()), r.GetError() != nil || r.GetServerEvict() != nil
		p := s.pending[key]
		if p == nil {
			continue
		}
		isAwaited := p.needsResult == (r.GetEntryCompleted() != nil)
		if refused || isAwaited {
			delete(s.pending, key)
			p.done <- !refused
		}
	}
}
