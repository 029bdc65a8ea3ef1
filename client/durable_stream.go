package limpet

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// statusInterval is how often the worker repeats which results it waits for, and looks for tasks to evict.
	statusInterval = time.Second
	// minWaitBeforeEviction is how long a task must have waited before it is evicted to free its slot for other tasks.
	minWaitBeforeEviction = 10 * time.Second
)

// stepStream carries the steps of a worker's durable tasks to the cluster, and their results back. All tasks share one gRPC
// stream. If it breaks, the worker opens another one and repeats the requests that have no answer, so the tasks don't notice.
type stepStream struct {
	worker *Worker

	mu          sync.Mutex
	attempts    map[durableKey]*durableAttempt
	awaited     map[*step]struct{} // steps whose results the tasks wait for
	isConnected bool
	unsent      []*compatv1.DurableTaskRequest // for the current stream
	unsentAdded chan struct{}                  // capacity 1: receives a value when a request was queued
}

func newStepStream(w *Worker) *stepStream {
	return &stepStream{worker: w, attempts: map[durableKey]*durableAttempt{}, awaited: map[*step]struct{}{}, unsentAdded: make(chan struct{}, 1)}
}

// run keeps a stream open until ctx ends.
func (s *stepStream) run(ctx context.Context) {
	var b backoff
	for {
		conn, err := s.worker.client.nodes.Get()
		if err != nil {
			return
		}
		err = s.serve(ctx, conn, &b)
		if ctx.Err() != nil {
			return
		}
		s.worker.log.Debug("stream of durable tasks failed, connecting to another node", "node", conn.Addr, "error", err)
		switch status.Code(err) {
		case codes.Unimplemented:
			s.refuseAll("the server does not support durable tasks")
		case codes.InvalidArgument, codes.ResourceExhausted:
			s.refuseLargest(status.Convert(err).Message())
		}
		s.worker.client.nodes.MarkFailed(conn)
		b.wait(ctx)
	}
}

// serve opens a stream to one node and handles its messages. It returns the error that ended the stream.
func (s *stepStream) serve(ctx context.Context, conn *nodes.Conn, b *backoff) error {
	ctx, cancel := context.WithCancel(s.worker.withIncarnation(ctx))
	defer cancel()
	stream, err := compatv1.NewV1DispatcherClient(conn.ClientConn).DurableTask(ctx)
	if err != nil {
		return err
	}
	s.begin()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		s.sendRequests(ctx, stream, cancel)
	}()
	defer func() {
		cancel()
		<-sent
		s.mu.Lock()
		defer s.mu.Unlock()
		s.unsent, s.isConnected = nil, false
	}()
	for {
		r, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			return status.Error(codes.Unavailable, "the node has closed the stream")
		}
		if err != nil {
			return err
		}
		b.Reset()
		s.handle(r)
	}
}

// begin queues the first messages of a new stream: the id of the worker, the results that its tasks wait for, and all
// requests without an answer.
func (s *stepStream) begin() {
	id := s.worker.ID()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isConnected = true
	s.unsent = []*compatv1.DurableTaskRequest{{Message: &compatv1.DurableTaskRequest_RegisterWorker{
		RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: id},
	}}}
	s.queueStatus(id)
	for _, a := range s.attempts {
		if a.unanswered != nil {
			s.queue(a.unanswered)
		}
	}
}

// queue queues a request for the current stream. The caller must hold the mutex.
func (s *stepStream) queue(r *compatv1.DurableTaskRequest) {
	s.unsent = append(s.unsent, r)
	select {
	case s.unsentAdded <- struct{}{}:
	default:
	}
}

// queueStatus queues the list of results that the tasks wait for. The node then sends those that it has already sent on an
// earlier stream. The caller must hold the mutex.
func (s *stepStream) queueStatus(workerID string) {
	if len(s.awaited) == 0 {
		return
	}
	r := &compatv1.DurableTaskWorkerStatusRequest{WorkerId: workerID}
	for x := range s.awaited {
		r.WaitingEntries = append(r.WaitingEntries, &compatv1.DurableTaskAwaitedCompletedEntry{
			DurableTaskExternalId: x.attempt.key.taskRun, InvocationCount: x.attempt.key.invocation, BranchId: x.position.branch, NodeId: x.position.node,
		})
	}
	s.queue(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WorkerStatus{WorkerStatus: r}})
}

// sendRequests sends the queued requests until the stream ends. It has a goroutine of its own, so that the worker can receive
// messages while a node reads slowly. The function end must end the stream.
func (s *stepStream) sendRequests(ctx context.Context, stream compatv1.V1Dispatcher_DurableTaskClient, end func()) {
	tick := time.NewTicker(statusInterval)
	defer tick.Stop()
	for {
		s.mu.Lock()
		unsent := s.unsent
		s.unsent = nil
		s.mu.Unlock()
		for _, r := range unsent {
			err := stream.Send(r)
			if errors.Is(err, io.EOF) || ctx.Err() != nil {
				return // serve gets the error of the stream
			}
			if err != nil { // gRPC can't encode the message, for example because a text is not valid UTF-8
				s.refuse(r, status.Convert(err).Message())
				end()
				return
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.unsentAdded:
		case <-tick.C:
			id := s.worker.ID()
			s.mu.Lock()
			s.queueStatus(id)
			s.evictLongWaiting()
			s.mu.Unlock()
		}
	}
}

// handle handles a message from a node.
func (s *stepStream) handle(r *compatv1.DurableTaskResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskResponse_MemoAck:
		if a := s.attemptOf(m.MemoAck.GetRef()); a != nil {
			a.receiveAnswer(r)
		}
	case *compatv1.DurableTaskResponse_WaitForAck:
		ref := m.WaitForAck.GetRef()
		if a := s.attemptOf(ref); a != nil {
			a.addStep(ref.GetBranchId(), ref.GetNodeId())
			a.receiveAnswer(r)
		}
	case *compatv1.DurableTaskResponse_TriggerRunsAck:
		if a := s.attempts[durableKey{m.TriggerRunsAck.GetDurableTaskExternalId(), m.TriggerRunsAck.GetInvocationCount()}]; a != nil {
			for _, e := range m.TriggerRunsAck.GetRunEntries() {
				a.addStep(e.GetBranchId(), e.GetNodeId())
			}
			a.receiveAnswer(r)
		}
	case *compatv1.DurableTaskResponse_EntryCompleted:
		s.handleResult(r, m.EntryCompleted)
	case *compatv1.DurableTaskResponse_Error:
		if a := s.attemptOf(m.Error.GetRef()); a != nil {
			if a.isEvicting() {
				s.worker.log.Warn("the cluster has refused to evict a durable task", "task_run", a.key.taskRun, "error", m.Error.GetErrorMessage())
			}
			a.receiveAnswer(r)
		}
	case *compatv1.DurableTaskResponse_EvictionAck:
		if a := s.attempts[durableKey{m.EvictionAck.GetDurableTaskExternalId(), m.EvictionAck.GetInvocationCount()}]; a != nil {
			a.stop(ErrEvicted)
		}
	case *compatv1.DurableTaskResponse_ServerEvict:
		if a := s.attempts[durableKey{m.ServerEvict.GetDurableTaskExternalId(), m.ServerEvict.GetInvocationCount()}]; a != nil {
			a.stop(ErrSuperseded)
		}
	}
}

// handleResult handles the result of a step. The result of a memo is the answer to the request that has sent its value. The
// caller must hold the mutex.
func (s *stepStream) handleResult(r *compatv1.DurableTaskResponse, result *compatv1.DurableTaskEventLogEntryCompletedResponse) {
	a := s.attemptOf(result.GetRef())
	if a == nil {
		return
	}
	at := stepPosition{result.GetRef().GetBranchId(), result.GetRef().GetNodeId()}
	if x := a.steps[at]; x != nil && x.result == nil {
		x.result = result
		close(x.done)
	}
	if memo := a.unanswered.GetCompleteMemo().GetRef(); memo != nil && at == (stepPosition{memo.GetBranchId(), memo.GetNodeId()}) {
		a.receiveAnswer(r)
	}
}

func (s *stepStream) attemptOf(ref *compatv1.DurableEventLogEntryRef) *durableAttempt {
	return s.attempts[durableKey{ref.GetDurableTaskExternalId(), ref.GetInvocationCount()}]
}

// refuseAll answers all requests with an error.
func (s *stepStream) refuseAll(why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.attempts {
		a.receiveAnswer(errorAnswer(why))
	}
}

// refuse answers a request with an error.
func (s *stepStream) refuse(r *compatv1.DurableTaskRequest, why string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.attempts {
		if a.unanswered == r {
			a.receiveAnswer(errorAnswer(why))
		}
	}
}

// refuseLargest answers the largest request with an error. Nodes end the stream if they get a larger message than they accept.
// Without the answer, the worker would repeat the message again and again, and no durable task could continue.
func (s *stepStream) refuseLargest(why string) {
	const alwaysAccepted = 16 << 10
	s.mu.Lock()
	defer s.mu.Unlock()
	var largest *durableAttempt
	size := alwaysAccepted
	for _, a := range s.attempts {
		if a.unanswered != nil && proto.Size(a.unanswered) > size {
			largest, size = a, proto.Size(a.unanswered)
		}
	}
	if largest != nil {
		largest.receiveAnswer(errorAnswer(why))
	}
}

func errorAnswer(text string) *compatv1.DurableTaskResponse {
	return &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_Error{Error: &compatv1.DurableTaskErrorResponse{ErrorMessage: text}}}
}

// end removes an attempt whose function has returned.
func (s *stepStream) end(a *durableAttempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.attempts[a.key] == a {
		delete(s.attempts, a.key)
	}
}

// evictLongWaiting evicts tasks that have waited for too long. If all durable slots are in use, it also evicts the task that
// has waited longest. The caller must hold the mutex.
func (s *stepStream) evictLongWaiting() {
	free, now := s.worker.durableSlots, time.Now()
	var longest *durableAttempt
	for _, a := range s.attempts {
		if !a.isEvicting() {
			free -= a.slots
		}
		switch {
		case a.waiting == 0 || a.evictAfter == 0 || a.isEvicting():
		case now.Sub(a.since) >= a.evictAfter:
			a.evict("it has waited for " + a.evictAfter.String())
		case !a.evictBy.IsZero() && !now.Before(a.evictBy):
			a.evict("its execution timeout is almost over")
		case now.Sub(a.since) >= minWaitBeforeEviction && (longest == nil || a.since.Before(longest.since)):
			longest = a
		}
	}
	if free <= 0 && longest != nil {
		longest.evict("other tasks need its slot")
	}
}

// evictWaiting evicts all waiting tasks, because the worker stops. It returns false if no task is waiting any more.
func (s *stepStream) evictWaiting() (more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range s.attempts {
		if a.waiting > 0 {
			more = true
			a.evict("its worker is stopping")
		}
	}
	return more
}

// hasWaiting reports whether any task waits for a step.
func (s *stepStream) hasWaiting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.awaited) > 0
}
