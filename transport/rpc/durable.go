package rpc

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/session"
)

// durableService implements the service V1Dispatcher. Workers use it for durable tasks.
type durableService struct {
	compatv1.UnimplementedV1DispatcherServer
	*Services
}

// maxQueuedFrames limits how many frames of a stream wait until the cluster has processed them. Then the node reads no
// more from the stream. A large frame counts as one frame for each bytesPerSlot, so that they use at most 64 MB.
const (
	maxQueuedFrames = 1000
	bytesPerSlot    = 64 << 10
)

// durableCheckInterval is how often a stream looks for results that the worker may not have received.
const durableCheckInterval = time.Second

// isolationPatience is how long a stream stays open while this node can't reach a majority of the cluster.
const isolationPatience = 15 * time.Second

// durableStream is the stream of one worker process. It carries the steps of all its durable tasks, and their results.
//
// A step is a wait, a group of child runs or a memo. The worker gets an answer when the cluster has stored the step,
// and a result when the step has ended, which can be days later. Steps and results are in the state. The stream only
// records what it has sent (see invocation), so a worker can continue on a new stream at any node.
// durable_break.go deals with the frames that a worker loses between two streams.
//
// Three kinds of goroutines serve a stream:
//
//	receive         one               reads frames; queues steps, and handles registrations and status frames itself
//	processFrames   one per attempt   processes the queued frames, and ends when there are none (durable_step.go)
//	run             one               sends results when a run changes, and checks all tasks every second
//
// Further goroutines run only to end an attempt or to record the stream, so that run doesn't wait for the leader.
//
// A step passes through these stages:
//
//  1. enqueue adds the frame to the queue of its attempt. If the stream has maxQueuedFrames, it stops reading.
//  2. checkSender makes sure that the task exists and belongs to the worker.
//  3. prepare checks the values and builds the command. Large steps and expressions wait here for a permit of the budget
//     for processor time, as long as the stream is open, because SDKs don't repeat a step.
//  4. propose sends the command to the leader and waits through elections. Then the worker gets its answer. A step
//     that can't be taken now waits, or its attempt is stopped until a later try (durable_stall.go).
//  5. When a wait or a child run has ended, sendResults sends the result (durable_result.go). All three kinds of
//     goroutines call it.
//
// SDKs depend on these rules:
//
//   - They match an answer to a step by the task and its attempt. So the steps of an attempt are processed one after
//     the other, and every step gets an answer while the stream is open. Each attempt has its own queue.
//   - They read only certain answers. A request for an eviction needs its own answer, even if the attempt is over. An error
//     fails whichever step has no answer yet, so it is never sent for anything else.
//   - A result follows the answer to its step, and only the task's own worker gets it.
//   - The results of a task are sent in the order in which its steps ended, so that each attempt continues in the same
//     order, however slow it is.
//   - Workers don't confirm results. So a result is sent again if the worker asks again. For a worker that never asks,
//     it is sent again if the task doesn't react.
//
// The locks are taken in this order, and any of them can be skipped:
//
//  1. handling is held while receive handles a frame. DurableTask takes it before it returns, so that no goroutine is
//     started and no frame is sent afterwards.
//  2. delivering is held while the results of a task are chosen and sent, so that two goroutines can't reorder them. It
//     also protects invocation.endedAt.
//  3. sending is held while a frame is built and sent, because gRPC allows only one sender. It also guards the permit of
//     the stream.
//  4. mu protects the fields below it, and the other mutable fields of each invocation. Its holder never waits for the
//     worker, the cluster or a permit.
//  5. The locks of the hub and the watcher are taken within changes.Add and changes.Remove.
//
// The holders of the first three can wait for a worker that doesn't read. So a goroutine that has a permit must not take
// them, or such a worker could keep a processor from all other calls.
type durableStream struct {
	*durableService
	ctx     context.Context //nolint:containedctx // the context of the call, which the goroutines of the stream need
	tenant  state.TenantID
	changes *session.Watcher

	sending longLock
	stream  grpc.BidiStreamingServer[compatv1.DurableTaskRequest, compatv1.DurableTaskResponse]

	delivering longLock

	slots    chan struct{}  // contains one value for each slot that queued frames use
	working  sync.WaitGroup // counts the goroutines of processFrames
	ending   sync.WaitGroup // counts the goroutines of inBackground
	handling sync.Mutex

	mu     sync.Mutex
	worker state.WorkerID // the registered worker, or empty
	tasks  map[state.TaskRunID]*invocation
	// asksForResults is true if the worker sends its open waits again and again. Other workers must receive each result
	// unasked.
	asksForResults bool
	lag            askLag

	life streamLife // has its own lock (durable_break.go)
}

// longLock is a mutex whose holder can wait for the worker or for a permit. It is a channel with a capacity of 1,
// because virtual time stands still while a goroutine waits for a sync.Mutex.
type longLock chan struct{}

func (l longLock) lock()   { l <- struct{}{} }
func (l longLock) unlock() { <-l }

// DurableTask serves the steps of a worker's durable tasks.
func (d *durableService) DurableTask(
	stream grpc.BidiStreamingServer[compatv1.DurableTaskRequest, compatv1.DurableTaskResponse],
) error {
	tenant, err := call.Tenant(stream.Context())
	if err != nil {
		return err
	}
	endSignal, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	s := &durableStream{
		durableService: d, ctx: ctx, tenant: tenant, changes: d.cfg.Hub.WatchChanges(), stream: stream,
		sending: make(longLock, 1), delivering: make(longLock, 1),
		slots: make(chan struct{}, maxQueuedFrames), tasks: map[state.TaskRunID]*invocation{},
		life: streamLife{recording: make(longLock, 1)},
	}
	defer func() {
		cancel()
		// From now on, receive ignores all frames.
		s.handling.Lock()
		defer s.handling.Unlock()
		s.working.Wait()
		s.ending.Wait()
		s.changes.Close()
		s.recordEnd()
	}()
	ended := make(chan error, 1)
	// The goroutine ends with the stream, whose context is cancelled when the method returns.
	go func() { ended <- s.receive() }()
	return s.run(endSignal, ended)
}

// run sends the results of steps until the stream ends. If this node loses the majority of the cluster, the stream
// stays open for isolationPatience. Its end would fail all steps without an answer in the code of their tasks, and most
// elections are shorter.
func (s *durableStream) run(signal *session.EndSignal, ended <-chan error) error {
	ticker := time.NewTicker(durableCheckInterval)
	defer ticker.Stop()
	keepAlive := time.NewTicker(keepAliveInterval)
	defer keepAlive.Stop()
	mustEnd := signal.Done()
	var isolatedAt time.Time
	for {
		if !isolatedAt.IsZero() {
			newSignal, err := s.cfg.Hub.EndSignal()
			switch {
			case err == nil:
				mustEnd = newSignal.Done()
				isolatedAt = time.Time{}
			case s.cfg.Hub.IsStopped():
				s.handOver()
				return err
			case time.Since(isolatedAt) > isolationPatience:
				return err
			}
		}
		select {
		case <-mustEnd:
			mustEnd = nil
			isolatedAt = time.Now()
		case <-s.ctx.Done():
			return s.ctx.Err()
		case err := <-ended:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case <-s.changes.C():
			for _, run := range s.changes.Changed() {
				s.sendResultsOfRun(run)
			}
		case <-ticker.C:
			s.findTasks()
			s.sendDelayedResults()
			s.checkLife()
		case <-keepAlive.C:
			s.sendKeepAlive()
		}
	}
}

func (s *durableStream) receive() error {
	for {
		r, err := s.stream.Recv()
		if errors.Is(err, io.EOF) {
			// The worker sends nothing more, but its queued frames must still take effect.
			s.working.Wait()
		}
		if err != nil {
			return err
		}
		s.handling.Lock()
		if err = s.ctx.Err(); err == nil && s.admit(r) {
			if err = s.handle(r); err == nil && r.GetRegisterWorker() != nil {
				s.recordStart(state.WorkerID(r.GetRegisterWorker().GetWorkerId()))
			}
		}
		s.handling.Unlock()
		if err != nil {
			return err
		}
	}
}

// send sends a frame to the worker. It needs no result: if it fails, the stream has ended.
func (s *durableStream) send(r *compatv1.DurableTaskResponse) {
	s.sendBuilt(0, func() *compatv1.DurableTaskResponse { return r })
}

// sendBuilt sends the frame that build returns, if any. size is the number of bytes of data in the frame. A large frame is
// built and encoded with the permit of the stream.
func (s *durableStream) sendBuilt(size int, build func() *compatv1.DurableTaskResponse) {
	s.sending.lock()
	defer s.sending.unlock()
	if cpubudget.YieldIfLarge(s.ctx, size) == nil {
		if frame := build(); frame != nil {
			_ = s.stream.Send(frame)
		}
	}
}

// ListenForDurableEvent belongs to the first version of durable tasks. SDKs that use DurableTask still open this stream
// for each wait, and open it again at once if it ends. So it stays open, and never sends an event.
func (d *durableService) ListenForDurableEvent(
	stream grpc.BidiStreamingServer[compatv1.ListenForDurableEventRequest, compatv1.DurableEvent],
) error {
	endSignal, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ended := make(chan error, 1)
	go func() {
		for {
			if _, err := stream.Recv(); err != nil {
				ended <- err
				return
			}
		}
	}()
	select {
	case <-endSignal.Done():
		return endSignal.Err()
	case <-stream.Context().Done():
		return stream.Context().Err()
	case err := <-ended:
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
}
