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
	"github.com/limpet-dev/limpet/internal/cpubudget"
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
// SDKs match an answer to a step by the task and its invocation. So the steps of a task are processed one after the other,
// and every step gets an answer. The steps of different tasks don't wait for each other.
//
// A step passes through these stages:
//
//  1. checkSender makes sure that the task exists and belongs to the worker.
//  2. prepare checks the values and builds the command. Large steps and expressions wait here for a permit of the budget for
//     processor time, as long as the stream is open, because SDKs don't repeat a step.
//  3. propose sends the command to the leader, and the worker gets its answer.
//
// The mutexes are locked in this order: handling, delivering, sending, mu. A goroutine that has a permit locks only mu,
// because the holders of the others can wait for a worker that doesn't read.
type durableStream struct {
	*durableService
	ctx     context.Context //nolint:containedctx // the context of the call, which the goroutines of the stream need
	tenant  state.TenantID
	changes *session.Watcher

	sending longLock
	stream  grpc.BidiStreamingServer[compatv1.DurableTaskRequest, compatv1.DurableTaskResponse]

	delivering longLock // held while the results of a task are chosen and sent

	slots    chan struct{} // contains one value for each slot that queued frames use
	working  sync.WaitGroup
	handling sync.Mutex // held while a received frame is queued, or answered at once

	mu     sync.Mutex
	worker state.WorkerID // the registered worker, or empty
	tasks  map[state.TaskRunID]*invocation
	// asksForResults is true if the worker sends its open waits again and again. Other workers must receive each result
	// unasked.
	asksForResults bool
}

// longLock is a mutex whose holder can wait for the worker or for a permit. It is a channel with a capacity of 1, because
// virtual time stands still while a goroutine waits for a sync.Mutex.
type longLock chan struct{}

func (l longLock) lock()   { l <- struct{}{} }
func (l longLock) unlock() { <-l }

// DurableTask serves the steps of a worker's durable tasks.
func (d *durableService) DurableTask(stream grpc.BidiStreamingServer[compatv1.DurableTaskRequest, compatv1.DurableTaskResponse]) error {
	t, err := call.Tenant(stream.Context())
	if err != nil {
		return err
	}
	gate, err := d.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(stream.Context())
	s := &durableStream{
		durableService: d, ctx: ctx, tenant: t, changes: d.cfg.Hub.WatchChanges(), stream: stream,
		sending: make(longLock, 1), delivering: make(longLock, 1),
		slots: make(chan struct{}, maxQueuedFrames), tasks: map[state.TaskRunID]*invocation{},
	}
	defer func() {
		cancel()
		s.handling.Lock() // from now on, receive ignores all frames
		defer s.handling.Unlock()
		s.working.Wait()
		s.changes.Close()
	}()
	ended := make(chan error, 1)
	go func() { ended <- s.receive() }() // it ends with the stream, whose context is cancelled when the method returns
	return s.run(gate, ended)
}

// run sends the results of steps until the stream ends. If this node loses the majority of the cluster, the stream stays open
// for isolationPatience. Its end would fail all steps without an answer in the code of their tasks, and most elections are
// shorter.
func (s *durableStream) run(signal *session.EndSignal, ended <-chan error) error {
	ticker := time.NewTicker(durableCheckInterval)
	defer ticker.Stop()
	done, isolated := signal.Done(), time.Time{}
	for {
		if !isolated.IsZero() {
			now, err := s.cfg.Hub.EndSignal()
			switch {
			case err == nil:
				done, isolated = now.Done(), time.Time{}
			case s.cfg.Hub.IsStopped(), time.Since(isolated) > isolationPatience:
				return err
			}
		}
		select {
		case <-done:
			done, isolated = nil, time.Now()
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
		}
	}
}

func (s *durableStream) receive() error {
	for {
		r, err := s.stream.Recv()
		if errors.Is(err, io.EOF) { // the worker sends nothing more, but its queued frames must still take effect
			s.working.Wait()
		}
		if err != nil {
			return err
		}
		s.handling.Lock()
		if err = s.ctx.Err(); err == nil {
			err = s.handle(r)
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

// sendBuilt sends the frame that build returns. size is the number of bytes of data in the frame. A large frame is built and
// encoded with the permit of the stream.
func (s *durableStream) sendBuilt(size int, build func() *compatv1.DurableTaskResponse) {
	s.sending.lock()
	defer s.sending.unlock()
	if cpubudget.YieldIfLarge(s.ctx, size) == nil {
		_ = s.stream.Send(build())
	}
}

// ListenForDurableEvent belongs to the first version of durable tasks. SDKs that use DurableTask still open this stream for
// each wait, and open it again at once if it ends. So it stays open, and never sends an event.
func (d *durableService) ListenForDurableEvent(stream grpc.BidiStreamingServer[compatv1.ListenForDurableEventRequest, compatv1.DurableEvent]) error {
	gate, err := d.cfg.Hub.EndSignal()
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
	case <-gate.Done():
		return gate.Err()
	case <-stream.Context().Done():
		return stream.Context().Err()
	case err := <-ended:
		if errors.Is(err, io.EOF) {
			return nil
		}
		return err
	}
}
