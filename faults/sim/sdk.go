package sim

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
)

// sdk simulates the client of a published SDK in one process. It makes real gRPC calls over the simulated network. It
// knows the addresses of all nodes, and connects to the next node when it has lost its connection.
type sdk struct {
	sdkRules
	world    *world
	host     string
	endpoint *nettest.Endpoint
	ctx      context.Context //nolint:containedctx // ends with the process

	mu                 sync.Mutex
	conn               *grpc.ClientConn
	resultWaiters      map[string][]chan struct{} // run -> channels that are closed when its result arrives
	pendingAdded       chan struct{}              // contains a value after a run was added to resultWaiters
	isFollowingResults bool
	streams            map[*openStream]bool
}

// newSDK starts an SDK client in a process. The client stops when ctx ends.
func (w *world) newSDK(ctx context.Context, host, name string) *sdk {
	s := &sdk{
		sdkRules: publishedSDKs()[name], world: w, host: host, endpoint: w.net.NewClientEndpoint(host), ctx: ctx, resultWaiters: map[string][]chan struct{}{}, pendingAdded: make(chan struct{}, 1),
		streams: map[*openStream]bool{},
	}
	s.conn = s.connect()
	w.mu.Lock()
	w.sdks = append(w.sdks, s)
	w.mu.Unlock()
	context.AfterFunc(ctx, func() {
		s.endpoint.Close()
		s.mu.Lock()
		conn := s.conn
		s.mu.Unlock()
		_ = conn.Close()
	})
	return s
}

// connect returns a gRPC channel that can connect to all nodes, like the channels of the SDKs.
func (s *sdk) connect() *grpc.ClientConn {
	names := slices.Clone(s.world.initialNodes)
	s.world.shuffle(names)
	var at resolver.State
	for _, n := range names {
		at.Addresses = append(at.Addresses, resolver.Address{Addr: n})
	}
	behind := manual.NewBuilderWithScheme("sim")
	behind.InitialState(at)
	const ping, patience = 10 * time.Second, 60 * time.Second
	conn, err := grpc.NewClient("sim:///limpet", grpc.WithResolvers(behind), grpc.WithNoProxy(),
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithPerRPCCredentials(bearer(s.world.token)),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: ping, Timeout: patience, PermitWithoutStream: true}),
		grpc.WithContextDialer(func(ctx context.Context, node string) (net.Conn, error) {
			return s.endpoint.Dial(ctx, s.world.net.AddrOf(node, callPort))
		}),
	)
	if err != nil {
		s.world.fail("make a channel: %v", err)
	}
	return conn
}

// reconnect replaces the gRPC channel, as some SDKs do after a failed call.
func (s *sdk) reconnect() {
	conn := s.connect()
	s.mu.Lock()
	s.conn, conn = conn, s.conn
	s.mu.Unlock()
	_ = conn.Close()
}

// channel returns the current gRPC channel.
func (s *sdk) channel() *grpc.ClientConn {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conn
}

// bearer adds a token to every call.
type bearer string

// GetRequestMetadata implements credentials.PerRPCCredentials.
func (b bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

// RequireTransportSecurity implements credentials.PerRPCCredentials.
func (bearer) RequireTransportSecurity() bool { return false }

// retry makes a call, and repeats it as often as the SDK would, until it succeeds or the SDK gives up.
func (s *sdk) retry(ctx context.Context, a retryPolicy, call func(context.Context) error) error {
	for n := 1; ; n++ {
		one, cancel := context.WithTimeout(ctx, sdkCallTimeout)
		err := call(one)
		cancel()
		if err == nil || ctx.Err() != nil || a.givesUp(n, status.Code(err)) || sleep(ctx, a.delay(s.world, n)) != nil {
			return err
		}
	}
}

// call calls the function ask, and records this call and its outcome in the history. If ask returns the id of a run,
// the record contains it.
func (s *sdk) call(ctx context.Context, e history.Event, ask func(context.Context) (run string, err error)) (string, error) {
	if e.Client = s.host; e.Call == "" {
		e.Call = s.world.clients.nextCallID()
	}
	e.Kind = history.Invoke
	s.world.recorder.Add(e)
	asked := s.world.recorder.Since(time.Now())
	run, err := ask(ctx)
	switch status.Code(err) {
	case codes.OK:
		if e.Kind = history.OK; run != "" {
			e.Run = run
		}
	case codes.AlreadyExists:
		e.Kind, e.Detail = history.Refused, err.Error()
		for _, d := range status.Convert(err).Details() {
			if taken, ok := d.(*compatv1.IdempotencyCollisionError); ok {
				s.world.recorder.Add(history.Event{Kind: history.KeyCollision, Op: e.Op, Call: e.Call, Client: s.host, Run: taken.GetExistingRunExternalId(), Since: asked})
			}
		}
	case codes.InvalidArgument, codes.NotFound, codes.FailedPrecondition, codes.ResourceExhausted, codes.PermissionDenied, codes.Unauthenticated, codes.Unimplemented:
		e.Kind, e.Detail = history.Refused, err.Error()
	default:
		e.Kind = history.Unknown
	}
	s.world.recorder.Add(e)
	return run, err
}

// nodeOf returns the node to which a stream is connected, or "" if it is unknown.
func (s *sdk) nodeOf(stream grpc.ClientStream) string {
	if p, ok := peer.FromContext(stream.Context()); ok {
		if node, _, err := s.world.net.HostOf(p.Addr.String()); err == nil {
			return node
		}
	}
	return ""
}

// recordStreamEnd records that a stream has ended although the process still needs it. If the process itself has closed
// the connection old, the record names no node.
func (s *sdk) recordStreamEnd(ctx context.Context, old *grpc.ClientConn, what, node string, err error) {
	if old.GetState() == connectivity.Shutdown {
		node = ""
	}
	code := status.Code(err)
	if errors.Is(err, io.EOF) {
		code = codes.OK
	}
	if ctx.Err() == nil {
		s.world.recorder.Add(history.Event{Kind: history.StreamEnded, Client: s.host, Node: node, Op: what, Status: code.String(), Detail: status.Convert(err).Message()})
	}
}

// awaitResult requests the result of a run. It returns a channel that is closed when the result has arrived.
func (s *sdk) awaitResult(run string) <-chan struct{} {
	told := make(chan struct{})
	s.mu.Lock()
	s.resultWaiters[run] = append(s.resultWaiters[run], told)
	first := !s.isFollowingResults
	s.isFollowingResults = true
	s.mu.Unlock()
	select {
	case s.pendingAdded <- struct{}{}:
	default:
	}
	if first {
		s.world.background.Go(s.followResults)
	}
	return told
}

// pendingRuns returns the ids of the runs whose results the process still waits for.
func (s *sdk) pendingRuns() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Sorted(maps.Keys(s.resultWaiters))
}

// followResults receives the results of runs. If the stream ends, it opens another one, until the process ends or the
// SDK gives up.
func (s *sdk) followResults() {
	for n := 1; s.ctx.Err() == nil; n++ {
		began := time.Now()
		opened, err := s.receiveResults()
		if s.ctx.Err() != nil || s.resultStreamRetries.givesUp(n, status.Code(err)) {
			return
		}
		if opened && time.Since(began) >= s.resultStreamRetries.stableAfter {
			n = 1
		}
		if sleep(s.ctx, s.resultStreamRetries.delay(s.world, n)) != nil {
			return
		}
	}
}

// receiveResults opens a stream and receives results until the stream ends. It requests the results of all pending runs
// again. The result opened is true if at least one result has arrived.
func (s *sdk) receiveResults() (opened bool, err error) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	over := s.channel()
	stream, err := compat.NewDispatcherClient(over).SubscribeToWorkflowRuns(ctx)
	if err != nil {
		return false, err
	}
	node, forget := s.trackStream(stream, history.OpResults)
	defer func() {
		forget()
		s.recordStreamEnd(ctx, over, history.OpResults, node, err)
	}()
	s.world.background.Go(func() { s.requestResults(stream) })
	for {
		e, err := stream.Recv()
		if err != nil {
			return opened, err
		}
		opened = true
		s.deliverResult(node, e)
	}
}

// requestResults requests the results of all pending runs on a stream, each of them once.
func (s *sdk) requestResults(stream compat.Dispatcher_SubscribeToWorkflowRunsClient) {
	asked := map[string]bool{}
	for {
		for _, run := range s.pendingRuns() {
			if asked[run] {
				continue
			}
			asked[run] = true
			if s.isClient() {
				s.world.recorder.Add(history.Event{Kind: history.Subscribed, Client: s.host, Run: run})
			}
			if stream.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: run}) != nil {
				return
			}
		}
		select {
		case <-s.pendingAdded:
		case <-stream.Context().Done():
			return
		}
	}
}

// isClient reports whether the process is a client and not a worker. Only clients must receive all results, because a
// worker process may crash and forget the runs that it waited for.
func (s *sdk) isClient() bool { return s.host[0] == 'c' }

// deliverResult records the result of a run, and wakes the goroutines that wait for it.
func (s *sdk) deliverResult(node string, e *compat.WorkflowRunEvent) {
	run := e.GetWorkflowRunId()
	s.mu.Lock()
	waited := s.resultWaiters[run]
	delete(s.resultWaiters, run)
	s.mu.Unlock()
	if waited == nil {
		return
	}
	var out strings.Builder
	for _, r := range e.GetResults() {
		switch {
		case r.Error != nil:
			out.WriteString(history.NoOutput + ";")
		case r.GetOutput() != skippedOutput:
			out.WriteString(r.GetOutput() + ";")
		}
	}
	s.world.recorder.Add(history.Event{Kind: history.Delivered, Client: s.host, Run: run, Node: node, Output: out.String()})
	for _, c := range waited {
		close(c)
	}
}

// watchRun receives the events of a run until the run has ended.
func (s *sdk) watchRun(run string) {
	for s.ctx.Err() == nil {
		over := s.channel()
		stream, err := compat.NewDispatcherClient(over).SubscribeToWorkflowEvents(s.ctx, &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: &run})
		node, forget := "", func() {}
		if err == nil {
			node, forget = s.trackStream(stream, history.OpWatch)
		}
		for err == nil {
			var e *compat.WorkflowEvent
			if e, err = stream.Recv(); err == nil && e.GetHangup() {
				forget()
				return
			}
		}
		forget()
		s.recordStreamEnd(s.ctx, over, history.OpWatch, node, err)
		if status.Code(err) != codes.Unavailable || sleep(s.ctx, s.resultStreamRetries.delay(s.world, 1)) != nil {
			return
		}
	}
}

// workflows returns a client for the gRPC service that triggers runs.
func (s *sdk) workflows() compat.WorkflowServiceClient {
	return compat.NewWorkflowServiceClient(s.channel())
}

// trigger triggers a run. The SDKs send no request id, so each attempt may create another run. The history contains
// each attempt as a separate call.
func (s *sdk) trigger(ctx context.Context, r *compatv1.TriggerWorkflowRequest) (run string, err error) {
	err = s.retry(ctx, s.triggerRetries, func(ctx context.Context) error {
		name := s.world.uuid()
		r.Input = `{"call":"` + name + `"}`
		e := history.Event{Op: history.OpTrigger, Task: r.GetName(), Call: name, Parent: r.GetParentId()}
		run, err = s.call(ctx, e, func(ctx context.Context) (string, error) {
			res, err := s.workflows().TriggerWorkflow(ctx, r)
			return res.GetWorkflowRunId(), err
		})
		return err
	})
	if err == nil {
		s.world.clients.addRun(run)
	}
	return run, err
}

// triggerChild triggers a child run for a task of its parent. In most cases, it also waits for the result.
func (s *sdk) triggerChild(ctx context.Context, r *compatv1.TriggerWorkflowRequest) {
	run, err := s.trigger(ctx, r)
	if err != nil || s.world.chance(0.3) {
		return
	}
	select {
	case <-s.awaitResult(run):
	case <-ctx.Done():
	}
}
