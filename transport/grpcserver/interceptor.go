package grpcserver

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/internal/cpubudget"
	"github.com/limpet-dev/limpet/internal/input"
	"github.com/limpet-dev/limpet/internal/logs"
	"github.com/limpet-dev/limpet/internal/netlimit"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/request"
)

// reportMethod receives the reports of workers on their task runs. If a report exceeds the size limit, but gRPC can
// still read it, the node accepts the report and ends the attempt with an error. If the node refused the report, the
// attempt would continue until its timeout.
const reportMethod = "/Dispatcher/SendStepActionEvent"

// errConnClosed ends a call whose connection the node has closed. No client receives it.
var errConnClosed = status.Error(codes.Unavailable, "the node has closed the connection")

// interceptor does the work that all calls have in common. In this order, it recovers from panics, checks that the node
// is part of the cluster, verifies the token, waits for a permit if the call is expensive, checks the size of the
// message and decodes it, calls the handler, converts the error, and updates metrics and the log.
//
// The interceptor wraps the handlers, because gRPC runs its own interceptors only after it has read the message of a
// unary call, which may be large. A tap ([grpc.InTapHandle]) also runs before the message is read. But if a tap refuses
// a call, gRPC keeps the timer of the call until its deadline.
type interceptor struct {
	outsideReason func() string
	waitCaughtUp  func(context.Context)
	verifier      *auth.Verifier
	metrics       *metrics.Metrics
	// unknownMethodCalls counts the calls of all unknown methods together, because callers can invent any number of names.
	unknownMethodCalls *metrics.Method
	log                hclog.Logger
	maxMessage         int
	streams            *tokenStreams
	budget             *cpubudget.Budget
	// undecoded limits the size of the requests that wait for a permit before the node reads their fields.
	undecoded *unreadLimiter
	// tenantTurns limits how many requests of each tenant the node reads while much of that memory is in use.
	tenantTurns tenantTurns
}

// wrapService returns a copy of a service in which all calls go through the interceptor.
func (i *interceptor) wrapService(desc *grpc.ServiceDesc) *grpc.ServiceDesc {
	own := *desc
	own.Methods, own.Streams = slices.Clone(desc.Methods), slices.Clone(desc.Streams)
	for k := range own.Methods {
		m := &own.Methods[k]
		method := "/" + desc.ServiceName + "/" + m.MethodName
		m.Handler = i.wrapUnary(i.metrics.Method(method, false), auth.RequiredPermissions(method), m.Handler)
	}
	for k := range own.Streams {
		m := &own.Streams[k]
		method, handler := "/"+desc.ServiceName+"/"+m.StreamName, m.Handler
		rules := streamRules{
			metrics: i.metrics.Method(method, true), need: auth.RequiredPermissions(method), cost: auth.CostOf(method),
			maxMessageSize: maxStreamRequestSize, bidirectional: m.ClientStreams && m.ServerStreams,
		}
		if acceptsLargeMessages(desc.ServiceName, m.StreamName) {
			rules.maxMessageSize = readLimitFactor * i.maxMessage
		}
		m.Handler = func(srv any, stream grpc.ServerStream) error {
			return i.serveStream(srv, stream, method, rules, handler)
		}
	}
	return &own
}

func (i *interceptor) wrapUnary(methodMetrics *metrics.Method, need auth.Permissions, handler grpc.MethodHandler) grpc.MethodHandler {
	method, cost := methodMetrics.Name, auth.CostOf(methodMetrics.Name)
	essential, maxSize := essentialCalls[method], i.maxMessage
	if method == reportMethod {
		maxSize *= readLimitFactor
	}
	// Cheap calls, such as heartbeats, must not wait behind large requests. Expensive calls have their permit before they read.
	rules := readRules{maxSize: maxSize, takesTurns: cost == auth.Sized || cost == auth.Cheap && essential}
	return func(srv any, ctx context.Context, read func(any) error, _ grpc.UnaryServerInterceptor) (resp any, err error) {
		growStack()
		start := time.Now()
		defer func() {
			if p := recover(); p != nil {
				err = i.panicError(method, p)
			}
			why := i.countRefusal(ctx, method, err)
			err = apierror.Status(why)
			i.recordCall(methodMetrics, start, err, why)
		}()
		if err = ctx.Err(); err != nil {
			return nil, err // the client has cancelled the call before it started
		}
		of := netlimit.ConnOfCall(ctx)
		open := of.Begin()
		defer of.End()
		if !open {
			return nil, errConnClosed
		}
		if ctx, err = i.authenticate(ctx, method, need); err != nil {
			return nil, err
		}
		conn := disableCompression(ctx)
		ctx, end := i.contextForUnaryCall(ctx, need)
		defer end()
		ctx, ended, err := i.withBudget(ctx, cost, essential)
		defer ended()
		if err != nil {
			return nil, err
		}
		resp, err = handler(srv, ctx, func(req any) error { return i.decodeRequest(ctx, req, read, rules) }, nil)
		if err == nil {
			err = ctx.Err() // don't encode a large response that nobody waits for
		}
		if err = i.checkTokenStillValid(ctx, need, err); err != nil {
			return nil, err
		}
		if m, ok := resp.(proto.Message); ok {
			if n := proto.Size(m); n > readLimitFactor*i.maxMessage { // check this before the response is encoded
				i.metrics.Oversized.Inc()
				return nil, input.Size("answer", n, readLimitFactor*i.maxMessage)
			}
		}
		return withReceiver(conn, resp), nil
	}
}

// contextForUnaryCall returns the context for a unary call. If the call only reads, its context ends when the token becomes
// invalid, because the call may wait for a long time. Other calls continue, so that their callers learn the result of
// the change.
func (i *interceptor) contextForUnaryCall(ctx context.Context, need auth.Permissions) (within context.Context, end func()) {
	claims, ok := auth.FromContext(ctx)
	if !ok || !need.Reads() {
		return ctx, func() {}
	}
	return i.streams.begin(ctx, claims)
}

// checkTokenStillValid returns an error if the token of a call has become invalid during the call, and the call only reads,
// so that the caller gets no response. Otherwise it returns err, the error of the call.
func (i *interceptor) checkTokenStillValid(ctx context.Context, need auth.Permissions, err error) error {
	if over, ok := errors.AsType[*auth.Error](context.Cause(ctx)); ok {
		return over
	}
	if claims, ok := auth.FromContext(ctx); ok && err == nil && need.Reads() {
		return i.verifier.CheckValid(claims)
	}
	return err
}

// streamRules contains the rules for the calls of a streaming method.
type streamRules struct {
	metrics        *metrics.Method // all unknown methods share one value
	need           auth.Permissions
	cost           auth.Cost
	maxMessageSize int // size limit of each received message, in bytes
	bidirectional  bool
}

// serveStream serves one call of a streaming method. A busy node never refuses a stream or its messages, because SDKs don't
// repeat them. They wait for their permits, and the flow control of the stream stops the client meanwhile.
func (i *interceptor) serveStream(srv any, stream grpc.ServerStream, method string, rules streamRules, handler grpc.StreamHandler) (err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			err = i.panicError(method, p)
		}
		why := i.countRefusal(stream.Context(), method, err)
		err = apierror.StreamStatus(why)
		i.recordCall(rules.metrics, start, err, why)
	}()
	ctx := stream.Context()
	if err = ctx.Err(); err != nil {
		return err // the client has cancelled the call before it started
	}
	of := netlimit.ConnOfCall(ctx)
	open := of.Begin()
	defer of.End()
	if !open {
		return errConnClosed
	}
	if ctx, err = i.authenticate(ctx, method, rules.need); err != nil {
		return err
	}
	if claims, ok := auth.FromContext(ctx); ok {
		var end func()
		ctx, end = i.streams.begin(ctx, claims)
		defer end()
	}
	withWork, end, err := i.withBudget(ctx, rules.cost, true)
	defer end()
	if err == nil {
		err = handler(srv, &streamWithContext{
			ServerStream: stream, interceptor: i, rules: rules, ctx: withWork, ctxWithoutWork: ctx, conn: disableCompression(ctx),
			releasePermit: func() { cpubudget.Release(withWork) },
		})
	}
	if over, ok := errors.AsType[*auth.Error](context.Cause(ctx)); ok {
		return over
	}
	return err
}

// serveUnknownMethod serves calls of unknown services and methods. It returns an error that names the method.
func (i *interceptor) serveUnknownMethod(srv any, stream grpc.ServerStream) error {
	const longest = 200
	method, _ := grpc.MethodFromServerStream(stream)
	if len(method) > longest {
		method = method[:longest] + "..."
	}
	rules := streamRules{metrics: i.unknownMethodCalls, need: auth.AnyToken, cost: auth.Cheap}
	return i.serveStream(srv, stream, method, rules, func(any, grpc.ServerStream) error { return unsupportedMethodError(method) })
}

// streamWithContext is a stream whose context contains the claims of the caller, and the work of the stream in the budget
// for processor time. The handler uses this work to build its responses. The stream returns the permit whenever it waits
// for the client.
type streamWithContext struct {
	grpc.ServerStream
	interceptor    *interceptor
	rules          streamRules
	ctx            context.Context //nolint:containedctx // the method Context must return it
	ctxWithoutWork context.Context //nolint:containedctx // decoding gets a permit of its own
	conn           responseReceiver
	releasePermit  func()
}

// SendMsg sends a message. The message counts as unread until the client has read it. If the stream has a permit, SendMsg
// returns the permit after it has encoded the message.
func (s *streamWithContext) SendMsg(m any) error {
	defer s.releasePermit()
	m = withReceiver(s.conn, m)
	if r, ok := m.(*response); ok {
		r.encoded = s.releasePermit
	} else {
		s.releasePermit()
	}
	return s.ServerStream.SendMsg(m)
}

// RecvMsg receives a message, and returns an error if the message is larger than the limit.
func (s *streamWithContext) RecvMsg(m any) error {
	receive := func() error {
		return s.interceptor.decodeRequest(s.ctxWithoutWork, m, s.ServerStream.RecvMsg, readRules{maxSize: s.rules.maxMessageSize})
	}
	if s.rules.bidirectional { // the permit of the stream belongs to the goroutine that sends
		return receive()
	}
	return cpubudget.Wait(s.ctx, receive)
}

// Context returns the context with the claims.
func (s *streamWithContext) Context() context.Context { return s.ctx }

// authenticate verifies the token, checks that its role may call the method, and returns a context with the claims.
func (i *interceptor) authenticate(ctx context.Context, method string, need auth.Permissions) (context.Context, error) {
	if need == auth.Open {
		netlimit.ConnOfCall(ctx).CountRefusal() // the node closes connections that make too many calls without a token
		return ctx, nil
	}
	if why := i.outsideReason(); why != "" {
		return ctx, apierror.Unavailable("%s", why)
	}
	claims, err := i.verifyToken(ctx)
	if err != nil {
		if e, ok := errors.AsType[*auth.Error](err); !ok || e.Kind != auth.NotReady { // don't count the refusal while the node can't verify tokens, because the token may be valid
			netlimit.ConnOfCall(ctx).CountRefusal()
			if ok && e.Flaw == auth.KeyUnknown {
				i.log.Warn(logs.UnknownToken, "from", callerAddr(ctx))
			}
		}
		return ctx, err
	}
	i.verifier.AssignConn(netlimit.ConnOfCall(ctx), claims)
	if err := claims.Require(need); err != nil {
		return ctx, fmt.Errorf("%s: %w", method, err)
	}
	if NeedsCaughtUpState(method, need) {
		i.waitCaughtUp(ctx)
	}
	return auth.WithClaims(request.WithID(request.WithGRPCWarnings(ctx), method, claims, request.Header(ctx, limpetv1.HeaderRequestID)), claims), nil
}

// NeedsCaughtUpState reports whether a node that has just started must catch up with the cluster before it serves a call.
// name is a gRPC method or the route of an HTTP request.
//
// Calls that only read have to wait. Calls that change something don't, because they return after the node has applied
// their change. Calls that show the status of the node or the cluster don't wait either, because they are needed when
// the node can't catch up.
func NeedsCaughtUpState(name string, need auth.Permissions) bool {
	switch name {
	case limpetv1.Admin_GetClusterStatus_FullMethodName, limpetv1.Admin_GetOverview_FullMethodName, limpetv1.Admin_Explain_FullMethodName,
		limpetv1.Admin_GetCaller_FullMethodName, "GET /api/v1/cluster", "GET /api/v1/tenants/{tenant}/explain/{id}":
		return false
	default:
		return need.Reads()
	}
}

// countRefusal counts a refusal in the metrics. If err is gRPC's error for a method without an implementation,
// countRefusal returns Limpet's error for such methods instead. It returns other errors unchanged.
func (i *interceptor) countRefusal(ctx context.Context, method string, err error) error {
	if refusal, ok := apierror.RefusalOf(err); ok {
		i.metrics.Refused(refusal.Code)
		if refusal.Why.Code == cause.WorkerNotHere && strings.HasPrefix(method, "/Dispatcher/") {
			i.log.Warn(logs.UnknownWorker, "from", callerAddr(ctx))
		}
		return err
	}
	if status.Code(err) == codes.Unimplemented {
		return unsupportedMethodError(method)
	}
	return err
}

// callerAddr returns the address from which a call came.
func callerAddr(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok && p.Addr != nil {
		return p.Addr.String()
	}
	return ""
}

func (i *interceptor) panicError(method string, p any) error {
	i.log.Error("panic in gRPC call", "method", method, "panic", p, "stack", string(debug.Stack()))
	return status.Errorf(codes.Internal, "%s: internal error; see the log of this node", method)
}

// recordCall updates the metrics of a finished call, and logs the call at level debug. err is the error that the client
// receives, and original is the handler's error, from which err was converted.
func (i *interceptor) recordCall(methodMetrics *metrics.Method, start time.Time, err, original error) {
	code, took := status.Code(err), time.Since(start)
	methodMetrics.Ended(code, took)
	if !i.log.IsDebug() { // don't build the arguments if they are not logged
		return
	}
	if code == codes.OK {
		i.log.Debug("call", "method", methodMetrics.Name, "took", took)
		return
	}
	i.log.Debug("call", "method", methodMetrics.Name, "took", took, "code", code, "error", apierror.ErrorForLog(original))
}

func unsupportedMethodError(method string) error {
	return status.Errorf(codes.Unimplemented, "method %s is not supported by this version of Limpet", method)
}

// callStackSize is about the size of the stack that a call needs below the interceptor, in bytes.
const callStackSize = 6 << 10

// growStack makes the stack of the goroutine large enough for a call, while it has only a few frames. Otherwise, the
// runtime would double a new stack several times during the call, and adjust every frame each time.
//
//go:noinline
func growStack() {
	var frame [callStackSize]byte
	keep(&frame)
}

// keep prevents the compiler from removing the frame of growStack.
//
//go:noinline
func keep(*[callStackSize]byte) {}
