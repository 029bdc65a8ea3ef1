// Package callstream sends the triggers and reports of a client over one stream for each node, because a separate gRPC
// call costs the client and the node more than a small trigger or report does.
//
// The stream is an interceptor below the client's retries, and only an optimisation:
//
//   - A call never waits for a stream to open. It is made separately until the node has confirmed the stream. So
//     agents and other servers get only separate calls.
//   - Large calls, calls with other headers, and calls beyond the stream's limits are made separately too.
//   - If a stream breaks, its calls fail with Unavailable, and the client repeats them with the same request ids.
//   - An unused stream is closed, so that an idle client sends nothing and proxies needn't end the stream.
package callstream

import (
	"context"
	"sync"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

const (
	// reopenDelay is the time without a stream after a stream has ended. unsupportedDelay replaces it if the server has
	// no such streams.
	reopenDelay      = time.Second
	unsupportedDelay = time.Minute
	// envelopeBytes is more than the size of a streamed call without its request and its headers.
	envelopeBytes = 64
)

// Streams contains the streams of a client. They end with their connections. The zero value is ready to use.
type Streams struct {
	// OnFollower is called for each message from a node that is not the leader. It must not block, and may be nil.
	OnFollower func()

	byConn sync.Map // *grpc.ClientConn to *stream
}

// AwaitResult is an option for a trigger. If the call uses a stream and the run ends soon, Result is set.
type AwaitResult struct {
	grpc.EmptyCallOption
	Result *compat.WorkflowRunEvent
}

// IsOpen reports whether the calls of a connection use a stream now.
func (s *Streams) IsOpen(conn *grpc.ClientConn) bool {
	found, _ := s.byConn.Load(conn)
	st, ok := found.(*stream)
	return ok && st.isOpen()
}

// Intercept is a [grpc.UnaryClientInterceptor]. It must be the last one, because it may not call next.
//
//nolint:revive // gRPC defines the parameters of interceptors
func (s *Streams) Intercept(
	ctx context.Context, method string, request, reply any, conn *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption,
) error {
	call := encodeCall(ctx, method, request, opts)
	if call == nil || ctx.Err() != nil {
		return next(ctx, method, request, reply, conn, opts...)
	}
	if st, exists := s.streamOf(conn); exists { //nolint:contextcheck // the stream outlives the call
		if answered := st.send(call); answered != nil {
			answer, err := st.await(ctx, call.GetId(), answered)
			if err != nil {
				return err
			}
			return decodeAnswer(answer, reply, opts)
		}
	}
	return next(ctx, method, request, reply, conn, opts...)
}

// streamOf returns the stream of a connection. If there is none, it begins to open one, and exists is false.
func (s *Streams) streamOf(conn *grpc.ClientConn) (st *stream, exists bool) {
	found, exists := s.byConn.Load(conn)
	if !exists {
		found, exists = s.byConn.LoadOrStore(conn, newStream())
	}
	st, _ = found.(*stream)
	if !exists {
		go func() {
			delay := reopenDelay
			if status.Code(st.run(conn, s.OnFollower)) == codes.Unimplemented {
				delay = unsupportedDelay
			}
			time.AfterFunc(delay, func() { s.byConn.Delete(conn) })
		}()
	}
	return st, exists
}

// encodeCall returns a call without its ID, or nil if a stream can't carry it.
func encodeCall(ctx context.Context, method string, request any, opts []grpc.CallOption) *limpetv1.StreamedCall {
	call := &limpetv1.StreamedCall{}
	switch method {
	case compat.Dispatcher_SendStepActionEvent_FullMethodName:
		call.Kind = limpetv1.StreamedCall_REPORT
	case limpetv1.Member_CommitCall_FullMethodName:
		call.Kind = limpetv1.StreamedCall_COMMIT
	case limpetv1.Member_PutStep_FullMethodName:
		call.Kind = limpetv1.StreamedCall_STEP
	case compat.WorkflowService_TriggerWorkflow_FullMethodName:
		call.Kind = limpetv1.StreamedCall_TRIGGER
		if _, ok := findOption[*AwaitResult](opts); ok {
			call.Kind = limpetv1.StreamedCall_TRIGGER_AND_WAIT
		}
	default:
		return nil
	}
	headers, _ := metadata.FromOutgoingContext(ctx)
	for name, values := range headers {
		switch {
		case name == limpetv1.HeaderRequestID && len(values) == 1:
			call.RequestId = values[0]
		case name == limpetv1.HeaderIncarnation && len(values) == 1:
			call.Incarnation = values[0]
		case name == limpetv1.HeaderCallTimes && len(values) == 1:
			call.CallTimes = values[0]
		default:
			return nil
		}
	}
	message, ok := request.(proto.Message)
	if !ok || proto.Size(message)+proto.Size(call)+envelopeBytes > limpetv1.MaxStreamedBytes {
		return nil
	}
	var err error
	if call.Request, err = proto.Marshal(message); err != nil {
		return nil // the separate call reports the error
	}
	return call
}

// decodeAnswer fills reply and the options of a call, and returns the call's error.
func decodeAnswer(answer *limpetv1.StreamedAnswer, reply any, opts []grpc.CallOption) error {
	if header, ok := findOption[grpc.HeaderCallOption](opts); ok && len(answer.GetWarnings()) > 0 {
		*header.HeaderAddr = metadata.MD{limpetv1.HeaderWarning: answer.GetWarnings()}
	}
	if err := errorOf(answer); err != nil {
		return err
	}
	if await, ok := findOption[*AwaitResult](opts); ok && len(answer.GetResult()) > 0 {
		await.Result = &compat.WorkflowRunEvent{}
		if err := proto.Unmarshal(answer.GetResult(), await.Result); err != nil {
			return err
		}
	}
	message, _ := reply.(proto.Message) // all these methods have generated types
	return proto.Unmarshal(answer.GetResponse(), message)
}

// errorOf returns the error in an answer, or nil.
func errorOf(answer *limpetv1.StreamedAnswer) error {
	if len(answer.GetStatus()) == 0 {
		return nil
	}
	var failure spb.Status
	if err := proto.Unmarshal(answer.GetStatus(), &failure); err != nil {
		return err
	}
	return status.ErrorProto(&failure)
}

func findOption[T grpc.CallOption](opts []grpc.CallOption) (found T, ok bool) {
	for _, o := range opts {
		if found, ok = o.(T); ok {
			break
		}
	}
	return found, ok
}
