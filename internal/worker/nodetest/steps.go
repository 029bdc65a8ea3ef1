package nodetest

import (
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
)

// StepStream is the node's side of a stream for durable tasks.
type StepStream struct {
	Header metadata.MD

	stream   compatv1.V1Dispatcher_DurableTaskServer
	endError chan error
}

// durableService implements the service V1Dispatcher.
type durableService struct {
	compatv1.UnimplementedV1DispatcherServer

	streams chan *StepStream
}

// DurableTask implements the service V1Dispatcher. It leaves the stream to the test.
func (d durableService) DurableTask(stream compatv1.V1Dispatcher_DurableTaskServer) error {
	md, _ := metadata.FromIncomingContext(stream.Context())
	s := &StepStream{Header: md, stream: stream, endError: make(chan error, 1)}
	d.streams <- s
	select {
	case err := <-s.endError:
		return err
	case <-stream.Context().Done():
		return nil
	}
}

// StepStream returns the next stream for durable tasks. The test fails if no worker opens one within 30 seconds.
func (n *Node) StepStream(tb testing.TB) *StepStream {
	tb.Helper()
	select {
	case s := <-n.stepStreams:
		return s
	case <-time.After(callWaitTimeout):
		tb.Fatalf("nobody opens a stream for durable tasks at node %s", n.Addr)
		return nil
	}
}

// Receive returns the next request of the worker.
func (s *StepStream) Receive(tb testing.TB) *compatv1.DurableTaskRequest {
	tb.Helper()
	r, err := s.stream.Recv()
	if err != nil {
		tb.Fatal(err)
	}
	return r
}

// Send sends a message to the worker.
func (s *StepStream) Send(tb testing.TB, r *compatv1.DurableTaskResponse) {
	tb.Helper()
	if err := s.stream.Send(r); err != nil {
		tb.Fatal(err)
	}
}

// End ends the stream with the given error.
func (s *StepStream) End(err error) { s.endError <- err }
