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
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/host/logs"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/tunnel"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/request"
)

// reportMethod and commitMethod receive the reports of workers on their task runs. If a report exceeds the size limit, but gRPC can
// still read it, the node accepts the report and ends the attempt with an error. If the node refused the report, the
// attempt would continue until its timeout.
const (
	reportMethod = "/Dispatcher/SendStepActionEvent"
	commitMethod = "/limpet.v1.Member/CommitCall"
)

// errConnClosed ends a call whose connection the node has closed. No client receives it.
var errConnClosed = status.Error(codes.Unavailable, "the node has closed the connection")

// interceptor takes the steps that all gRPC calls have in common. It wraps every handler of every service, so no method
// can miss a step. The dashboard's calls take the same steps without the network: see [Server.Call].
//
// A unary call takes these steps (wrapUnary):
//
//  1. It ends at once if its client has cancelled it, or if the node has closed its connection.
//  2. authenticate checks that this node is still part of the cluster, verifies the token, and compares its role with
//     the method's row in auth/role_permissions.go. If the node has just started, most reads wait until it has caught up. Methods
//     that need no token skip this step.
//  3. If the row says that the call is expensive, withBudget waits for a permit to use a processor ([cpubudget]).
//  4. decodeRequest reads the request, checks its size, decodes it, and warns about unknown fields. A request of 64 KiB
//     or more needs a permit before it is decoded. If many such requests wait, the node delays reading further ones:
//     see readTurn.
//  5. The handler runs. It returns its permit while it waits for another node or the disk.
//  6. A read fails if its token has become invalid meanwhile. A change doesn't, because its caller must learn the
//     result. A response that is too large is refused before it is encoded.
//  7. After any of these steps has failed or panicked, and also after success, the error is converted to a gRPC status,
//     and the call is counted and logged.
//  8. gRPC encodes the response with the codec, which counts its bytes until the client has read them: see
//     unreadLimiter.
//
// A stream takes the same steps (serveStream), with these differences:
//
//   - Steps 4 and 8 apply to each message. [HandleMessage] gives a received message a permit of its own, and large
//     responses use the permit of the stream. The stream returns its permit whenever it waits for the client.
//   - Reading a message is never delayed by readTurn, and step 6 doesn't check the size of responses.
//   - A busy node never refuses a stream or its messages, because SDKs don't repeat them. They wait for their permits,
//     and flow control stops the client meanwhile.
//   - The stream ends when its token becomes invalid: see tokenStreams.
//   - Codes after which SDKs would stop for good become Unavailable: see [apierror.StreamStatus].
//
// The order ensures that the node decodes no request for a protected method before it has accepted the token. That is
// why the interceptor wraps the handlers: gRPC runs its own interceptors only after it has read the message of a unary
// call, which may be large. A tap ([grpc.InTapHandle]) also runs before the message is read. But if a tap refuses a
// call, gRPC keeps the timer of the call until its deadline.
//
// The steps run on the goroutines of the call, and the interceptor has no lock of its own. The locks in streams,
// undecoded and tenantTurns each protect one map, and are never held together or while a call waits for a turn or a
// permit. A call takes the turn of its connection, then the turn of its tenant, then a permit. It must not wait for a
// turn while it has a permit, because the holders of turns wait for permits.
type interceptor struct {
	outsideReason func() string
	waitCaughtUp  func(context.Context)
	verifier      *auth.Verifier
	metrics       *metrics.Metrics
	// unknownMethodCalls counts the calls of all unknown methods together, because callers can invent any number of
	// names.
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
	wrapped := *desc
	wrapped.Methods, wrapped.Streams = slices.Clone(desc.Methods), slices.Clone(desc.Streams)
	for k := range wrapped.Methods {
		m := &wrapped.Methods[k]
		method := "/" + desc.ServiceName + "/" + m.MethodName
		m.Handler = i.wrapUnary(i.metrics.Method(method, false), auth.RequiredPermissions(method), m.Handler)
	}
	for k := range wrapped.Streams {
		m := &wrapped.Streams[k]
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
	return &wrapped
}

func (i *interceptor) wrapUnary(
	methodMetrics *metrics.Method, need auth.Permissions, handler grpc.MethodHandler,
) grpc.MethodHandler {
	method, cost := methodMetrics.Name, auth.CostOf(methodMetrics.Name)
	essential, maxSize := essentialCalls[method], i.maxMessage
	if method == reportMethod || method == commitMethod {
		maxSize *= readLimitFactor
	}
	// Cheap calls, such as heartbeats, must not wait behind large requests. Expensive calls have their permit before
	// they read.
	rules := readRules{maxSize: maxSize, takesTurns: cost == auth.Sized || (cost == auth.Cheap && essential)}
	return func(srv any, ctx context.Context, read func(any) error, _ grpc.UnaryServerInterceptor) (resp any, err error) {
		growStack()
		start := time.Now()
		defer func() {
			if p := recover(); p != nil {
				err = i.panicError(method, p)
			}
			original := i.countRefusal(ctx, method, err)
			err = apierror.Status(original)
			i.recordCall(methodMetrics, start, err, original)
		}()
		if err = ctx.Err(); err != nil {
			// The client has cancelled the call before it started.
			return nil, err
		}
		netConn := netlimit.ConnOfCall(ctx)
		open := netConn.Begin()
		defer netConn.End()
		if !open {
			return nil, errConnClosed
		}
		if ctx, err = i.authenticate(ctx, method, need); err != nil {
			return nil, err
		}
		receiver := disableCompression(ctx)
		ctx, endTokenCheck := i.contextForUnaryCall(ctx, need)
		defer endTokenCheck()
		ctx, endWork, err := i.withBudget(ctx, cost, essential)
		defer endWork()
		if err != nil {
			return nil, err
		}
		resp, err = handler(srv, ctx, func(req any) error { return i.decodeRequest(ctx, req, read, rules) }, nil)
		if err == nil {
			// Don't encode a large response that nobody waits for.
			err = ctx.Err()
		}
		if err = i.checkTokenStillValid(ctx, need, err); err != nil {
			return nil, err
		}
		if m, ok := resp.(proto.Message); ok {
			if n := proto.Size(m); n > readLimitFactor*i.maxMessage {
				i.metrics.Oversized.Inc()
				return nil, input.Size("answer", n, readLimitFactor*i.maxMessage)
			}
		}
		return withReceiver(receiver, resp), nil
	}
}

// contextForUnaryCall returns the context for a unary call. If the call only reads, its context ends when the token
// becomes invalid, because the call may wait for a long time. Other calls continue, so that their callers learn the
// result of the change.
func (i *interceptor) contextForUnaryCall(ctx context.Context, need auth.Permissions) (within context.Context, end func()) {
	claims, ok := auth.FromContext(ctx)
	if !ok || !need.Reads() {
		return ctx, func() {}
	}
	return i.streams.begin(ctx, claims)
}

// checkTokenStillValid returns an error if the token of a call has become invalid during the call, and the call only
// reads, so that the caller gets no response. Otherwise it returns err, the error of the call.
func (i *interceptor) checkTokenStillValid(ctx context.Context, need auth.Permissions, err error) error {
	if tokenErr, ok := errors.AsType[*auth.Error](context.Cause(ctx)); ok {
		return tokenErr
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

// serveStream serves one call of a streaming method.
func (i *interceptor) serveStream(
	srv any, stream grpc.ServerStream, method string, rules streamRules, handler grpc.StreamHandler,
) (err error) {
	start := time.Now()
	defer func() {
		if p := recover(); p != nil {
			err = i.panicError(method, p)
		}
		original := i.countRefusal(stream.Context(), method, err)
		if err = apierror.StreamStatus(original); method == limpetv1.Member_WatchKey_FullMethodName || method == limpetv1.Member_OpenTunnel_FullMethodName {
			err = apierror.Status(original) // only our own libraries open these streams, and they report a refusal
		}
		i.recordCall(rules.metrics, start, err, original)
	}()
	ctx := stream.Context()
	if err = ctx.Err(); err != nil {
		// The client has cancelled the call before it started.
		return err
	}
	netConn := netlimit.ConnOfCall(ctx)
	open := netConn.Begin()
	defer netConn.End()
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
			ServerStream: stream, interceptor: i, rules: rules, ctx: withWork, ctxWithoutWork: ctx,
			conn: disableCompression(ctx), releasePermit: func() { cpubudget.Release(withWork) },
		})
	}
	if tokenErr, ok := errors.AsType[*auth.Error](context.Cause(ctx)); ok {
		return tokenErr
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
	refuse := func(any, grpc.ServerStream) error { return unsupportedMethodError(method) }
	return i.serveStream(srv, stream, method, rules, refuse)
}

// streamWithContext is a stream whose context contains the claims of the caller, and the work of the stream in the
// budget for processor time. The handler uses this work to build its responses. The stream returns the permit whenever
// it waits for the client.
type streamWithContext struct {
	grpc.ServerStream
	interceptor    *interceptor
	rules          streamRules
	ctx            context.Context //nolint:containedctx // the method Context must return it
	ctxWithoutWork context.Context //nolint:containedctx // decoding gets a permit of its own
	conn           responseReceiver
	releasePermit  func()
}

// SendMsg sends a message. The message counts as unread until the client has read it. If the stream has a permit,
// SendMsg returns the permit after it has encoded the message.
func (s *streamWithContext) SendMsg(m any) error {
	if _, ok := m.(*tunnel.Message); ok { // a tunnel has its own backpressure
		return s.ServerStream.SendMsg(m)
	}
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
	if _, ok := m.(*tunnel.Message); ok { // a wait for a permit would delay all connections in the tunnel
		return s.ServerStream.RecvMsg(m)
	}
	receive := func() error {
		return s.interceptor.decodeRequest(s.ctxWithoutWork, m, s.ServerStream.RecvMsg, readRules{maxSize: s.rules.maxMessageSize})
	}
	if s.rules.bidirectional {
		// The permit of the stream belongs to the goroutine that sends.
		return receive()
	}
	return cpubudget.Wait(s.ctx, receive)
}

// Context returns the context with the claims.
func (s *streamWithContext) Context() context.Context { return s.ctx }

// authenticate verifies the token, checks that its role may call the method, and returns a context with the claims.
func (i *interceptor) authenticate(ctx context.Context, method string, need auth.Permissions) (context.Context, error) {
	if need == auth.Open {
		// The node closes connections that make too many calls without a token.
		netlimit.ConnOfCall(ctx).CountRefusal()
		return ctx, nil
	}
	if why := i.outsideReason(); why != "" {
		return ctx, apierror.Unavailable("%s", why)
	}
	claims, err := i.verifyToken(ctx)
	if err != nil {
		// Don't count the refusal while the node can't verify tokens, because the token may be valid.
		if e, ok := errors.AsType[*auth.Error](err); !ok || e.Kind != auth.NotReady {
			netlimit.ConnOfCall(ctx).CountRefusal()
			if ok && e.Flaw == auth.KeyUnknown {
				i.log.Warn(logs.UnknownToken, logs.StaleField, logs.StaleToken, "from", callerAddr(ctx))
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
	requestID := request.Header(ctx, limpetv1.HeaderRequestID)
	ctx = request.WithGRPCWarnings(ctx)
	ctx = request.WithID(ctx, method, claims, requestID)
	return auth.WithClaims(ctx, claims), nil
}

// NeedsCaughtUpState reports whether a node that has just started must catch up with the cluster before it serves a
// call. name is a gRPC method or the route of an HTTP request.
//
// Calls that only read have to wait. Calls that change something don't, because they return after the node has applied
// their change. Calls that show the status of the node or the cluster don't wait either, because they are needed when
// the node can't catch up.
func NeedsCaughtUpState(name string, need auth.Permissions) bool {
	switch name {
	case limpetv1.Admin_GetClusterStatus_FullMethodName, limpetv1.Admin_GetOverview_FullMethodName,
		limpetv1.Admin_Explain_FullMethodName, limpetv1.Admin_GetCaller_FullMethodName,
		"GET /api/v1/cluster", "GET /api/v1/tenants/{tenant}/explain/{id}":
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
			i.log.Warn(logs.UnknownWorker, logs.StaleField, logs.StaleWorkerID, "from", callerAddr(ctx))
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
	// Don't build the arguments if they are not logged.
	if !i.log.IsDebug() {
		return
	}
	if code == codes.OK {
		i.log.Debug("call", "method", methodMetrics.Name, "took", took)
		return
	}
	i.log.Debug("call", "method", methodMetrics.Name, "took", took, "code", code,
		"error", apierror.ErrorForLog(original))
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
