// Package nodetest provides a fake node for tests of clients and workers. The test decides what the
// node answers.
package nodetest

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// callWaitTimeout limits how long a test waits for a call. Usually, calls arrive at once.
const callWaitTimeout = 30 * time.Second

// Call is a unary call that a node has received.
type Call struct {
	Method  string
	Request any
	Header  metadata.MD
}

// Node is a fake node. It listens in memory, or on a port of its own.
type Node struct {
	compat.UnimplementedDispatcherServer
	compatv1.UnimplementedAdminServiceServer
	limpetv1.UnimplementedMemberServer

	Addr string
	// Calls contains all unary calls in the order of their arrival.
	Calls chan Call
	// Streams contains the assignment streams that workers have opened.
	Streams chan *Stream
	// Tunnels contains the tunnels that workers have opened.
	Tunnels chan *Tunnel
	// Connections counts the connections that the node has accepted at Addr.
	Connections atomic.Int32

	server         *grpc.Server
	mu             sync.Mutex
	queuedErrors   map[string][]error
	resultRequests chan resultRequest
	stepStreams    chan *StepStream
	identityStatus *limpetv1.GetPlaceResponse
	httpAddr       string
	hasTasks       bool
}

// Stream is the node's side of an assignment stream.
type Stream struct {
	Request *compat.WorkerListenRequest
	Header  metadata.MD

	assignments chan *compat.AssignedAction
	endError    chan error
	ctx         context.Context //nolint:containedctx // the context of the stream
}

// StartOnPort starts a node that other processes can call. It stops at the end of the test.
func StartOnPort(tb testing.TB) *Node {
	tb.Helper()
	var lc net.ListenConfig
	ln, err := lc.Listen(tb.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		tb.Fatal(err)
	}
	return serve(tb, ln, ln.Addr().String())
}

func serve(tb testing.TB, ln net.Listener, addr string) *Node {
	tb.Helper()
	const many = 1000
	n := &Node{
		Addr: addr, Calls: make(chan Call, many), Streams: make(chan *Stream, many), queuedErrors: map[string][]error{},
		resultRequests: make(chan resultRequest, many), stepStreams: make(chan *StepStream, many), Tunnels: make(chan *Tunnel, many),
	}
	n.server = grpc.NewServer(grpc.UnaryInterceptor(n.unary))
	compat.RegisterDispatcherServer(n.server, n)
	compat.RegisterWorkflowServiceServer(n.server, workflowService{})
	compatv1.RegisterAdminServiceServer(n.server, n)
	compatv1.RegisterV1DispatcherServer(n.server, durableService{streams: n.stepStreams})
	limpetv1.RegisterMemberServer(n.server, n)
	done := make(chan struct{})
	go func() {
		defer close(done)
		_ = n.server.Serve(countingListener{ln, &n.Connections})
	}()
	tb.Cleanup(func() {
		n.Stop()
		<-done
	})
	return n
}

// Stop stops the node and breaks all connections.
func (n *Node) Stop() { n.server.Stop() }

// FailCalls makes the next calls of a method return the given errors, one for each call. The parameter
// method is the name without the service, such as "Register".
func (n *Node) FailCalls(method string, errs ...error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.queuedErrors[method] = append(n.queuedErrors[method], errs...)
}

// UnavailableError returns the error of a node that has no leader.
func UnavailableError() error { return status.Error(codes.Unavailable, "no leader") }

func (n *Node) unary(ctx context.Context, request any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	md, _ := metadata.FromIncomingContext(ctx)
	name := info.FullMethod
	for i := len(name) - 1; i >= 0; i-- {
		if name[i] == '/' {
			name = name[i+1:]
			break
		}
	}
	n.Calls <- Call{name, request, md}
	if err := n.nextError(name); err != nil {
		return nil, err
	}
	return handler(ctx, request)
}

// nextError returns the error for the next call of a method, as set by [Node.FailCalls].
func (n *Node) nextError(method string) (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if list := n.queuedErrors[method]; len(list) > 0 {
		err, n.queuedErrors[method] = list[0], list[1:]
	}
	return err
}

// Next returns the next call of a method, and drops earlier calls of other methods. The test fails
// if there is no such call within 30 seconds.
func (n *Node) Next(tb testing.TB, method string) Call {
	tb.Helper()
	limit := time.After(callWaitTimeout)
	for {
		select {
		case c := <-n.Calls:
			if c.Method == method {
				return c
			}
		case <-limit:
			tb.Fatalf("nobody called %s at node %s", method, n.Addr)
		}
	}
}

// Stream returns the next assignment stream. The test fails if no worker opens one within 30
// seconds.
func (n *Node) Stream(tb testing.TB) *Stream {
	tb.Helper()
	select {
	case s := <-n.Streams:
		return s
	case <-time.After(callWaitTimeout):
		tb.Fatalf("nobody listens at node %s", n.Addr)
		return nil
	}
}

// Send sends an assignment to the worker.
func (s *Stream) Send(a *compat.AssignedAction) { s.assignments <- a }

// End ends the stream with the given error.
func (s *Stream) End(err error) { s.endError <- err }

// WaitUntilClosed waits until the worker has closed the stream.
func (s *Stream) WaitUntilClosed(tb testing.TB) {
	tb.Helper()
	select {
	case <-s.ctx.Done():
	case <-time.After(callWaitTimeout):
		tb.Fatal("the stream is still open")
	}
}

// Register implements the Dispatcher service. The id of the worker is its name.
func (n *Node) Register(_ context.Context, r *compat.WorkerRegisterRequest) (*compat.WorkerRegisterResponse, error) {
	return &compat.WorkerRegisterResponse{TenantId: "tenant", WorkerId: r.GetWorkerName(), WorkerName: r.GetWorkerName()}, nil
}

// ListenV2 implements the Dispatcher service.
func (n *Node) ListenV2(r *compat.WorkerListenRequest, out compat.Dispatcher_ListenV2Server) error {
	md, _ := metadata.FromIncomingContext(out.Context())
	const many = 100
	s := &Stream{Request: r, Header: md, assignments: make(chan *compat.AssignedAction, many), endError: make(chan error, 1), ctx: out.Context()}
	if err := out.SendHeader(nil); err != nil {
		return err
	}
	n.Streams <- s
	for {
		select {
		case a := <-s.assignments:
			if err := out.Send(a); err != nil {
				return err
			}
		case err := <-s.endError:
			return err
		case <-out.Context().Done():
			return nil
		}
	}
}

// Listen implements the Dispatcher service for older SDKs.
func (n *Node) Listen(r *compat.WorkerListenRequest, out compat.Dispatcher_ListenServer) error {
	return n.ListenV2(r, out)
}

// Heartbeat implements the Dispatcher service.
func (n *Node) Heartbeat(context.Context, *compat.HeartbeatRequest) (*compat.HeartbeatResponse, error) {
	return &compat.HeartbeatResponse{}, nil
}

// Unsubscribe implements the Dispatcher service.
func (n *Node) Unsubscribe(context.Context, *compat.WorkerUnsubscribeRequest) (*compat.WorkerUnsubscribeResponse, error) {
	return &compat.WorkerUnsubscribeResponse{}, nil
}

// SendStepActionEvent implements the Dispatcher service.
func (n *Node) SendStepActionEvent(context.Context, *compat.StepActionEvent) (*compat.ActionEventResponse, error) {
	return &compat.ActionEventResponse{}, nil
}

// PutWorkflow implements the AdminService.
func (n *Node) PutWorkflow(context.Context, *compatv1.CreateWorkflowVersionRequest) (*compatv1.CreateWorkflowVersionResponse, error) {
	return &compatv1.CreateWorkflowVersionResponse{Id: "version", WorkflowId: "workflow"}, nil
}

// workflowService implements the WorkflowService.
type workflowService struct {
	compat.UnimplementedWorkflowServiceServer
}

// TriggerWorkflow implements the WorkflowService.
func (workflowService) TriggerWorkflow(context.Context, *compatv1.TriggerWorkflowRequest) (*compat.TriggerWorkflowResponse, error) {
	return &compat.TriggerWorkflowResponse{WorkflowRunId: "run"}, nil
}

// resultRequest is a request for the result of a run.
type resultRequest struct {
	run      string
	stream   compat.Dispatcher_SubscribeToWorkflowRunsServer
	answered chan struct{}
}

// SubscribeToWorkflowRuns implements the Dispatcher service. It stores the requests until
// [Node.SendResult] answers them. If the client closes its side, the stream ends after the last answer.
func (n *Node) SubscribeToWorkflowRuns(s compat.Dispatcher_SubscribeToWorkflowRunsServer) error {
	var all []resultRequest
	for {
		r, err := s.Recv()
		if err != nil {
			break
		}
		q := resultRequest{r.GetWorkflowRunId(), s, make(chan struct{})}
		all = append(all, q)
		n.resultRequests <- q
	}
	for _, q := range all {
		select {
		case <-q.answered:
		case <-s.Context().Done(): // the client has closed the stream
		}
	}
	return nil
}

// SubscribeToWorkflowEvents implements the Dispatcher service. It sends one event, and returns the
// error set by [Node.FailCalls].
func (n *Node) SubscribeToWorkflowEvents(r *compat.SubscribeToWorkflowEventsRequest, out compat.Dispatcher_SubscribeToWorkflowEventsServer) error {
	if err := out.Send(&compat.WorkflowEvent{WorkflowRunId: r.GetWorkflowRunId()}); err != nil {
		return err
	}
	return n.nextError("SubscribeToWorkflowEvents")
}

// SendResult answers the next request for the result of a run.
func (n *Node) SendResult(tb testing.TB, e *compat.WorkflowRunEvent) {
	tb.Helper()
	n.nextResultRequest(tb).answer(tb, e)
}

// AnswerResultRequest answers the next request for the result of a run with an empty result, and returns the run's id.
func (n *Node) AnswerResultRequest(tb testing.TB) string {
	tb.Helper()
	q := n.nextResultRequest(tb)
	q.answer(tb, &compat.WorkflowRunEvent{WorkflowRunId: q.run})
	return q.run
}

func (n *Node) nextResultRequest(tb testing.TB) (q resultRequest) {
	tb.Helper()
	select {
	case q = <-n.resultRequests:
	case <-time.After(callWaitTimeout):
		tb.Fatalf("nobody waits for a result at node %s", n.Addr)
	}
	return q
}

func (q resultRequest) answer(tb testing.TB, e *compat.WorkflowRunEvent) {
	tb.Helper()
	if err := q.stream.Send(e); err != nil {
		tb.Fatal(err)
	}
	close(q.answered)
}

// SetDrained sets whether the cluster has no more tasks for draining workers. The default is true.
func (n *Node) SetDrained(drained bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hasTasks = !drained
}

// DrainWorker implements the Member service, with the state set by [Node.SetDrained].
func (n *Node) DrainWorker(context.Context, *limpetv1.DrainWorkerRequest) (*limpetv1.DrainWorkerResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return &limpetv1.DrainWorkerResponse{Drain: &limpetv1.DrainInfo{Drained: !n.hasTasks}}, nil
}

// ReportExit implements the Member service.
func (n *Node) ReportExit(context.Context, *limpetv1.ReportExitRequest) (*limpetv1.ReportExitResponse, error) {
	return &limpetv1.ReportExitResponse{}, nil
}

// SetIdentityStatus makes the node report that the given worker uses every identity. With nil, all
// identities are free.
func (n *Node) SetIdentityStatus(p *limpetv1.GetPlaceResponse) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.identityStatus = p
}

// GetPlace implements the Member service, with the worker set by [Node.SetIdentityStatus].
func (n *Node) GetPlace(context.Context, *limpetv1.GetPlaceRequest) (*limpetv1.GetPlaceResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.identityStatus == nil {
		return &limpetv1.GetPlaceResponse{}, nil
	}
	return n.identityStatus, nil
}

// SetHTTP sets the address of the node's HTTP server.
func (n *Node) SetHTTP(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.httpAddr = addr
}

// GetNodes implements the Member service, without gossip.
func (n *Node) GetNodes(context.Context, *limpetv1.GetNodesRequest) (*limpetv1.GetNodesResponse, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.httpAddr == "" {
		return &limpetv1.GetNodesResponse{}, nil
	}
	return &limpetv1.GetNodesResponse{Nodes: []*limpetv1.MemberNode{{Name: "node", Http: n.httpAddr, Alive: true}}}, nil
}
