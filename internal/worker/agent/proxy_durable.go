package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
)

const (
	// askedRecently is how long a step counts as awaited after the program has asked for its result. SDKs that ask do so at
	// least every 5 seconds.
	askedRecently = 10 * time.Second
	// forgetAfter is how long the agent remembers the open steps of an invocation that sends no requests. The stream has no
	// message for the end of a task, so these steps would otherwise stay forever.
	forgetAfter = 20 * time.Minute

	evictionReason = "its agent is stopping"
)

// stepStream is the program's stream for the steps of its durable tasks. If this stream broke, SDKs would fail all steps
// that have no answer. So the agent keeps it open when a node fails, and repeats these steps at another node. Each step
// has a request ID, so that the cluster applies it only once.
type stepStream struct {
	queued chan struct{} // has capacity 1; signals that queue has changed

	mu           sync.Mutex
	registration *compatv1.DurableTaskRequest // nil until the program has named its worker
	isRegistered bool                         // the program has received the answer to the registration
	invocations  map[invocationKey]*invocation
	lastCleanup  time.Time
	isConnected  bool
	queue        []*compatv1.DurableTaskRequest // requests that are not yet sent to the current node
}

// invocationKey identifies one execution of a durable task's function.
type invocationKey struct {
	taskRun string
	count   int32
}

// invocation contains the requests and steps of an invocation that have not ended.
type invocation struct {
	// unanswered is in the order of the requests. A node answers the requests of one invocation in this order.
	unanswered  []*compatv1.DurableTaskRequest
	ownEviction *compatv1.DurableTaskRequest // the agent's latest request to evict the task
	steps       map[stepPosition]*openStep   // waits and child runs whose results the program has not received
	// early contains the steps whose results arrived before the answers to their requests. This can happen when a request is
	// repeated at another node.
	early       []stepPosition
	lastRequest time.Time
}

// stepPosition identifies a step within its task run.
type stepPosition struct{ branch, node int64 }

type openStep struct {
	isWait bool      // false for a child run, whose result the task may never ask for
	asked  time.Time // when the program last asked for the result, or zero
}

// invocationMessage is a message that names an invocation.
type invocationMessage interface {
	GetDurableTaskExternalId() string
	GetInvocationCount() int32
}

func keyOf(m invocationMessage) invocationKey {
	return invocationKey{m.GetDurableTaskExternalId(), m.GetInvocationCount()}
}

// stepMessage is a message that names a step.
type stepMessage interface {
	GetBranchId() int64
	GetNodeId() int64
}

func positionOf(m stepMessage) stepPosition {
	return stepPosition{m.GetBranchId(), m.GetNodeId()}
}

func newStepStream() *stepStream {
	return &stepStream{queued: make(chan struct{}, 1), invocations: map[invocationKey]*invocation{}}
}

// forwardSteps keeps the program's stream for durable tasks open when nodes fail.
func (p *proxy) forwardSteps(program grpc.ServerStream) error {
	ctx, cancel := context.WithCancelCause(outgoingContext(program.Context(), limpetv1.HeaderIncarnation, p.currentIncarnation()))
	defer cancel(nil)
	s := newStepStream()
	p.stepStreams.Store(s, nil)
	defer p.stepStreams.Delete(s)
	go func() { cancel(s.readRequests(program)) }() // returns when the program's stream has ended
	var b backoff
	for ctx.Err() == nil {
		conn, err := p.nodes.Get()
		if err != nil {
			return status.Error(codes.Unavailable, err.Error())
		}
		if err = s.forwardFromNode(ctx, conn, program, &b); ctx.Err() != nil {
			break
		}
		if !isStreamBreak(err) {
			return err
		}
		p.log.Debug("stream of durable tasks failed, connecting to another node", "node", conn.Addr, "error", status.Convert(err).Message())
		p.nodes.MarkFailed(conn)
		b.wait(ctx)
	}
	if err := context.Cause(ctx); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// evictWaitingTasks asks the cluster to evict the durable tasks that wait in the program. SDKs do this themselves only when
// they get the signal to stop, and the agent sends this signal after the drain.
func (p *proxy) evictWaitingTasks() {
	for s := range p.stepStreams.Range {
		s.(*stepStream).evictWaitingTasks() //nolint:forcetypeassert // all keys have this type
	}
}

// readRequests receives the program's requests. It returns the error that has ended the program's stream.
func (s *stepStream) readRequests(program grpc.ServerStream) error {
	for {
		var f rawMessage
		if err := program.RecvMsg(&f); err != nil {
			return err
		}
		r := &compatv1.DurableTaskRequest{}
		if err := proto.Unmarshal(f.data, r); err != nil {
			return status.Error(codes.InvalidArgument, fmt.Sprintf("could not decode the request of a durable task: %v", err))
		}
		s.addRequest(r)
	}
}

// forwardFromNode exchanges messages with one node. It returns the error that has ended the stream.
func (s *stepStream) forwardFromNode(ctx context.Context, conn *nodes.Conn, program grpc.ServerStream, b *backoff) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	up, err := compatv1.NewV1DispatcherClient(conn).DurableTask(ctx)
	if err != nil {
		return err
	}
	s.connect()
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		s.sendQueuedRequests(ctx, up)
	}()
	defer func() {
		cancel()
		<-sent
		s.mu.Lock()
		defer s.mu.Unlock()
		s.queue, s.isConnected = nil, false
	}()
	for {
		r, err := up.Recv()
		if errors.Is(err, io.EOF) {
			return status.Error(codes.Unavailable, "the node ended the stream")
		}
		if err != nil {
			return err
		}
		b.Reset()
		for _, answer := range s.handleResponse(r) {
			data, err := proto.Marshal(answer)
			if err != nil {
				return status.Error(codes.Internal, fmt.Sprintf("encode the answer to a durable task: %v", err))
			}
			if err := program.SendMsg(&rawMessage{data}); err != nil {
				return err
			}
		}
	}
}

// sendQueuedRequests sends the queued requests to a node. It has a goroutine of its own, so that the agent can receive
// answers while the node reads slowly.
func (s *stepStream) sendQueuedRequests(ctx context.Context, up compatv1.V1Dispatcher_DurableTaskClient) {
	for {
		s.mu.Lock()
		queue := s.queue
		s.queue = nil
		s.mu.Unlock()
		for _, r := range queue {
			if up.Send(r) != nil {
				return // forwardFromNode returns the error of this stream
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-s.queued:
		}
	}
}

// connect queues the first requests for a new node: the registration, the requests without an answer, and the steps whose
// results the program has asked for. The program doesn't know of the new node, so it would ask again only seconds later.
func (s *stepStream) connect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.isConnected = true
	if s.registration != nil {
		s.enqueue(s.registration)
	}
	awaited := &compatv1.DurableTaskWorkerStatusRequest{WorkerId: s.registration.GetRegisterWorker().GetWorkerId()}
	for key, i := range s.invocations {
		for _, r := range i.unanswered {
			s.enqueue(r)
		}
		for at, x := range i.steps {
			if time.Since(x.asked) < askedRecently {
				awaited.WaitingEntries = append(awaited.WaitingEntries, &compatv1.DurableTaskAwaitedCompletedEntry{
					DurableTaskExternalId: key.taskRun, InvocationCount: key.count, BranchId: at.branch, NodeId: at.node,
				})
			}
		}
	}
	if len(awaited.GetWaitingEntries()) > 0 { // a node no longer repeats results unasked after such a request, even an empty one
		s.enqueue(&compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_WorkerStatus{WorkerStatus: awaited}})
	}
}

// enqueue queues a request for the current node, if there is one. The caller must hold the mutex.
func (s *stepStream) enqueue(r *compatv1.DurableTaskRequest) {
	if !s.isConnected {
		return
	}
	s.queue = append(s.queue, r)
	select {
	case s.queued <- struct{}{}:
	default:
	}
}

// addRequest records and queues a request of the program.
func (s *stepStream) addRequest(r *compatv1.DurableTaskRequest) {
	s.mu.Lock()
	defer s.mu.Unlock()
	now := time.Now()
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskRequest_RegisterWorker:
		s.registration, s.isRegistered = r, false
	case *compatv1.DurableTaskRequest_WorkerStatus:
		for _, e := range m.WorkerStatus.GetWaitingEntries() {
			if i := s.invocations[keyOf(e)]; i != nil && i.steps[positionOf(e)] != nil {
				i.steps[positionOf(e)].asked, i.lastRequest = now, now
			}
		}
	case *compatv1.DurableTaskRequest_Memo:
		s.expectAnswer(keyOf(m.Memo), r)
	case *compatv1.DurableTaskRequest_CompleteMemo:
		s.expectAnswer(keyOf(m.CompleteMemo.GetRef()), r)
	case *compatv1.DurableTaskRequest_WaitFor:
		s.expectAnswer(keyOf(m.WaitFor), r)
	case *compatv1.DurableTaskRequest_TriggerRuns:
		s.expectAnswer(keyOf(m.TriggerRuns), r)
	case *compatv1.DurableTaskRequest_EvictInvocation:
		s.expectAnswer(keyOf(m.EvictInvocation), r)
	}
	s.enqueue(r)
	if now.Sub(s.lastCleanup) > time.Minute {
		s.lastCleanup = now
		maps.DeleteFunc(s.invocations, func(_ invocationKey, i *invocation) bool {
			return len(i.unanswered) == 0 && now.Sub(i.lastRequest) > forgetAfter
		})
	}
}

// expectAnswer stores a request until its answer arrives. The caller must hold the mutex.
func (s *stepStream) expectAnswer(key invocationKey, r *compatv1.DurableTaskRequest) {
	if r.GetRequestId() == "" { // Limpet's own SDK sets the ID, and uses it again on its next stream
		r.RequestId = uuid.NewString()
	}
	i := s.invocations[key]
	if i == nil {
		i = &invocation{steps: map[stepPosition]*openStep{}}
		s.invocations[key] = i
	}
	i.unanswered, i.lastRequest = append(i.unanswered, r), time.Now()
}

// evictWaitingTasks queues a request to evict each task that waits for the result of a step.
func (s *stepStream) evictWaitingTasks() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, i := range s.invocations {
		if len(i.unanswered) > 0 || !i.isWaiting() {
			continue
		}
		i.ownEviction = &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_EvictInvocation{EvictInvocation: &compatv1.DurableTaskEvictInvocationRequest{
			DurableTaskExternalId: key.taskRun, InvocationCount: key.count, Reason: new(evictionReason),
		}}}
		s.expectAnswer(key, i.ownEviction)
		s.enqueue(i.ownEviction)
	}
}

func (i *invocation) isWaiting() bool {
	for _, x := range i.steps {
		if x.isWait || time.Since(x.asked) < askedRecently {
			return true
		}
	}
	return false
}

// handleResponse records a message of a node. It returns the messages that the program must receive.
func (s *stepStream) handleResponse(r *compatv1.DurableTaskResponse) []*compatv1.DurableTaskResponse {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch m := r.GetMessage().(type) {
	case *compatv1.DurableTaskResponse_RegisterWorker:
		if s.isRegistered {
			return nil
		}
		s.isRegistered = true
	case *compatv1.DurableTaskResponse_MemoAck:
		s.update(m.MemoAck.GetRef(), func(i *invocation) { i.removeOldestRequest() })
	case *compatv1.DurableTaskResponse_WaitForAck:
		s.update(m.WaitForAck.GetRef(), func(i *invocation) {
			i.addStep(positionOf(m.WaitForAck.GetRef()), true)
			i.removeOldestRequest()
		})
	case *compatv1.DurableTaskResponse_TriggerRunsAck:
		s.update(m.TriggerRunsAck, func(i *invocation) {
			for _, e := range m.TriggerRunsAck.GetRunEntries() {
				i.addStep(positionOf(e), false)
			}
			i.removeOldestRequest()
		})
	case *compatv1.DurableTaskResponse_EntryCompleted:
		at := positionOf(m.EntryCompleted.GetRef())
		s.update(m.EntryCompleted.GetRef(), func(i *invocation) {
			if i.steps[at] == nil && len(i.unanswered) > 0 {
				i.early = append(i.early, at)
			}
			delete(i.steps, at)
			i.unanswered = slices.DeleteFunc(i.unanswered, func(q *compatv1.DurableTaskRequest) bool { // the result of a memo confirms its value
				return q.GetCompleteMemo() != nil && positionOf(q.GetCompleteMemo().GetRef()) == at
			})
		})
	case *compatv1.DurableTaskResponse_Error:
		isOwn := false
		s.update(m.Error.GetRef(), func(i *invocation) {
			q := i.removeOldestRequest()
			isOwn = q != nil && q == i.ownEviction
		})
		if isOwn {
			return nil // the program would fail its next step
		}
	case *compatv1.DurableTaskResponse_EvictionAck:
		key := keyOf(m.EvictionAck)
		if i := s.invocations[key]; i != nil && slices.Contains(i.unanswered, i.ownEviction) { // SDKs ignore an answer to no request
			return s.stopInvocation(key, evictionReason)
		}
		delete(s.invocations, key)
	case *compatv1.DurableTaskResponse_ServerEvict:
		return s.stopInvocation(keyOf(m.ServerEvict), m.ServerEvict.GetReason())
	}
	return []*compatv1.DurableTaskResponse{r}
}

// stopInvocation removes an invocation that is over, and returns the messages that make the program stop it. The caller
// must hold the mutex.
//
// If a node dies right after an eviction, the next node only reports that the invocation is over. SDKs would still wait 30
// seconds for the answer to their request, and evict no other task in this time. So the agent adds the answer.
func (s *stepStream) stopInvocation(key invocationKey, reason string) (messages []*compatv1.DurableTaskResponse) {
	if i := s.invocations[key]; i != nil && slices.ContainsFunc(i.unanswered, func(q *compatv1.DurableTaskRequest) bool {
		return q.GetEvictInvocation() != nil && q != i.ownEviction
	}) {
		messages = append(messages, &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_EvictionAck{
			EvictionAck: &compatv1.DurableTaskEvictionAckResponse{DurableTaskExternalId: key.taskRun, InvocationCount: key.count},
		}})
	}
	delete(s.invocations, key)
	return append(messages, &compatv1.DurableTaskResponse{Message: &compatv1.DurableTaskResponse_ServerEvict{
		ServerEvict: &compatv1.DurableTaskServerEvictNotice{DurableTaskExternalId: key.taskRun, InvocationCount: key.count, Reason: reason},
	}})
}

// update calls change with the invocation that m names, if the agent knows it. It removes the invocation if nothing is
// open afterwards. The caller must hold the mutex.
func (s *stepStream) update(m invocationMessage, change func(*invocation)) {
	i := s.invocations[keyOf(m)]
	if i == nil {
		return
	}
	if change(i); len(i.unanswered) == 0 && len(i.steps) == 0 {
		delete(s.invocations, keyOf(m))
	}
}

// removeOldestRequest removes and returns the oldest request without an answer. It returns nil if there is none.
func (i *invocation) removeOldestRequest() *compatv1.DurableTaskRequest {
	if len(i.unanswered) == 0 {
		return nil
	}
	r := i.unanswered[0]
	if i.unanswered = slices.Delete(i.unanswered, 0, 1); len(i.unanswered) == 0 {
		i.early = nil
	}
	return r
}

// addStep records a step that a node has confirmed, unless the program already has its result.
func (i *invocation) addStep(at stepPosition, isWait bool) {
	if !slices.Contains(i.early, at) {
		i.steps[at] = &openStep{isWait: isWait}
	}
}
