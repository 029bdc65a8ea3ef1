package limpet_test

import (
	"context"
	"log/slog"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	limpet "github.com/limpet-dev/limpet/client"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

// fakeCluster answers the calls of a client without leaving the process, so that tests can use
// virtual time.
type fakeCluster struct {
	client  *limpet.Client
	streams chan *fakeStream
	// answer decides how a call ends, and can fill in its reply. If answer is nil, all calls
	// succeed.
	answer func(c fakeCall, reply any) error

	mu    sync.Mutex
	calls []fakeCall
}

// fakeCall is a unary call, or the start of a stream.
type fakeCall struct {
	node, method string
	request      proto.Message
	header       metadata.MD
	at           time.Time
}

// fakeStream is the server side of a stream.
type fakeStream struct {
	fakeCall

	ctx      context.Context //nolint:containedctx // the context of the stream
	requests chan proto.Message
	replies  chan any // messages, or the error that ends the stream
}

// newFakeCluster returns a cluster with the nodes "a:1" and "b:1", and a client that is connected
// to it.
func newFakeCluster(t *testing.T, opts ...limpet.Option) *fakeCluster {
	t.Helper()
	testkit.RequireVirtualTime(t)
	const many = 1000
	w := &fakeCluster{streams: make(chan *fakeStream, many)}
	var err error
	w.client, err = limpet.New(append([]limpet.Option{
		limpet.WithToken(token), limpet.WithEndpoints("a:1"), limpet.WithEndpoints("b:1"), limpet.WithLogger(slog.New(slog.DiscardHandler)),
		limpet.WithDialOptions(grpc.WithUnaryInterceptor(w.unary), grpc.WithStreamInterceptor(w.stream), new(nodetest.Network).DialOption()),
	}, opts...)...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.client.Close() })
	return w
}

func newFakeCall(ctx context.Context, cc *grpc.ClientConn, method string) fakeCall {
	md, _ := metadata.FromOutgoingContext(ctx)
	return fakeCall{node: strings.TrimPrefix(cc.Target(), "passthrough:///"), method: path.Base(method), header: md, at: time.Now()}
}

func (w *fakeCluster) unary(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	c := newFakeCall(ctx, cc, method)
	c.request = proto.Clone(request.(proto.Message)) //nolint:forcetypeassert // all gRPC requests are protobuf messages
	w.mu.Lock()
	w.calls = append(w.calls, c)
	w.mu.Unlock()
	switch r := reply.(type) {
	case *compat.WorkerRegisterResponse:
		r.WorkerId = "w"
	case *limpetv1.DrainWorkerResponse:
		r.Drain = &limpetv1.DrainInfo{Drained: true}
	}
	if w.answer == nil {
		return nil
	}
	return w.answer(c, reply)
}

func (w *fakeCluster) stream(ctx context.Context, _ *grpc.StreamDesc, cc *grpc.ClientConn, method string, _ grpc.Streamer, _ ...grpc.CallOption) (grpc.ClientStream, error) {
	const many = 1000
	l := &fakeStream{fakeCall: newFakeCall(ctx, cc, method), ctx: ctx, requests: make(chan proto.Message, many), replies: make(chan any, many)}
	w.streams <- l
	return l, nil
}

// takeCalls returns the calls of a method since the last takeCalls, and removes them.
func (w *fakeCluster) takeCalls(method string) (list []fakeCall) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.calls = slices.DeleteFunc(w.calls, func(c fakeCall) bool {
		if c.method == method {
			list = append(list, c)
		}
		return c.method == method
	})
	return list
}

// takeReports returns the reports on attempts since the last call, by type, and removes them.
func (w *fakeCluster) takeReports() map[compat.StepActionEventType][]*compat.StepActionEvent {
	out := map[compat.StepActionEventType][]*compat.StepActionEvent{}
	for _, c := range w.takeCalls("SendStepActionEvent") {
		e := c.request.(*compat.StepActionEvent) //nolint:forcetypeassert // requests of this method have this type
		out[e.GetEventType()] = append(out[e.GetEventType()], e)
	}
	return out
}

// startWorker runs a worker, and returns its stream of assignments. The function stop stops the
// worker and returns the error of Run.
func (w *fakeCluster) startWorker(t *testing.T, opts ...limpet.WorkerOption) (stream *fakeStream, stop func() error) {
	t.Helper()
	worker, err := limpet.NewWorker(w.client, "w", append(opts, limpet.WithoutGossip())...)
	if err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- worker.Run(t.Context()) }()
	return <-w.streams, sync.OnceValue(func() error {
		worker.Stop()
		return <-ended
	})
}

// send sends messages, or an error that ends the stream, and waits until the client has handled
// them.
func (l *fakeStream) send(list ...any) {
	for _, m := range list {
		l.replies <- m
	}
	synctest.Wait()
}

// Header implements grpc.ClientStream.
func (*fakeStream) Header() (metadata.MD, error) { return metadata.MD{}, nil }

// Trailer implements grpc.ClientStream.
func (*fakeStream) Trailer() metadata.MD { return nil }

// CloseSend implements grpc.ClientStream.
func (*fakeStream) CloseSend() error { return nil }

// Context implements grpc.ClientStream.
func (l *fakeStream) Context() context.Context { return l.ctx }

// SendMsg implements grpc.ClientStream. Like gRPC, it refuses messages that can't be encoded.
func (l *fakeStream) SendMsg(m any) error {
	if _, err := proto.Marshal(m.(proto.Message)); err != nil { //nolint:forcetypeassert // all gRPC requests are protobuf messages
		return status.Error(codes.Internal, err.Error())
	}
	l.requests <- proto.Clone(m.(proto.Message)) //nolint:forcetypeassert // all gRPC requests are protobuf messages
	return nil
}

// RecvMsg implements grpc.ClientStream.
func (l *fakeStream) RecvMsg(m any) error {
	select {
	case x := <-l.replies:
		if err, ends := x.(error); ends {
			return err
		}
		proto.Merge(m.(proto.Message), x.(proto.Message)) //nolint:forcetypeassert // all gRPC responses are protobuf messages
		return nil
	case <-l.ctx.Done():
		return status.FromContextError(l.ctx.Err()).Err()
	}
}

// cancelMessage returns the message that cancels an attempt.
func cancelMessage(a *compat.AssignedAction) *compat.AssignedAction {
	c := proto.CloneOf(a)
	c.ActionType = compat.ActionType_CANCEL_STEP_RUN
	return c
}
