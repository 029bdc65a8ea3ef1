package rpc

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/net/outbox"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/apierror"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/request"
)

// maxResultWait limits how long the answer to a trigger waits for the end of the run. It is short, because a client
// that lacks the ID of its run must repeat the trigger if this node fails, and request ids expire.
const maxResultWait = 250 * time.Millisecond

// callStream serves triggers and reports that share one gRPC stream. A separate gRPC call needs headers, trailers and a
// check of the token's text, which cost more than the work for a small trigger or report.
//
//	client --> receiveCalls --> a goroutine for each open call --> answers --> serveCallStream --> client
//
// Each call goes through [grpcserver.Server.Call]. So it has the permissions, limits, errors, metrics and request id of
// the separate call, and a client can repeat it in either way.
//
// # Invariants
//
//   - Each call gets one answer, also a cancelled call, unless the stream breaks. A failed call doesn't end the stream,
//     but a repeated ID or too many open calls do.
//   - A call counts against the limits of the stream and of the connection until its answer is taken for sending. So a
//     client that doesn't read can't fill the memory.
//   - If the node stops or is isolated, or the token becomes invalid, the stream refuses new calls. It ends after it has
//     answered the open ones, because their callers must learn the outcome.
//
// mu protects openCalls, and is not held during a wait.
type callStream struct {
	*memberService
	claims  *auth.Claims
	conn    *netlimit.Conn
	closing <-chan struct{} // closed when the stream accepts no more calls
	answers *outbox.Outbox[*limpetv1.StreamedAnswer]
	pool    goroutinePool

	mu        sync.Mutex
	openCalls map[uint64]context.CancelFunc // by ID; nil after the stream has ended
}

// StreamCalls serves many small calls in one stream; see [callStream].
func (m *memberService) StreamCalls(stream limpetv1.Member_StreamCallsServer) error {
	err := m.serveCallStream(stream)
	if errors.Is(err, context.Canceled) || status.Code(err) == codes.Canceled {
		return nil // clients cancel unused streams, which must not count as failures
	}
	return err
}

func (m *memberService) serveCallStream(stream limpetv1.Member_StreamCallsServer) error {
	gate, err := m.cfg.Hub.EndSignal()
	if err != nil {
		return err
	}
	ctx, stop := gate.Context(stream.Context())
	defer stop()
	claims, _ := auth.FromContext(ctx) // the method needs a token
	s := &callStream{
		memberService: m, claims: claims, conn: netlimit.ConnOfCall(ctx), closing: ctx.Done(),
		answers: outbox.New[*limpetv1.StreamedAnswer](), openCalls: map[uint64]context.CancelFunc{},
	}
	defer s.cancelOpenCalls()
	if err := stream.Send(&limpetv1.StreamCallsResponse{IsLeader: m.isLeader(), AcceptsText: true}); err != nil {
		return err
	}
	inputEnded := make(chan error, 1)
	// This goroutine ends with the stream, whose context is cancelled when the method returns.
	go func() { inputEnded <- s.receiveCalls(stream) }()
	for closing := s.closing; closing != nil || s.hasOpenCalls(); {
		select {
		case <-s.answers.Ready():
			answers := s.answers.Take()
			s.removeCalls(answers)
			if err := stream.Send(&limpetv1.StreamCallsResponse{Answers: answers, IsLeader: m.isLeader()}); err != nil {
				return err
			}
		case <-closing:
			closing = nil
		case err := <-inputEnded:
			if !errors.Is(err, io.EOF) {
				return err
			}
			closing = nil
		}
	}
	return gate.Reason(context.Cause(ctx))
}

func (m *memberService) isLeader() bool { return m.cfg.Leading != nil && m.cfg.Leading() }

// receiveCalls starts the calls of the client, and returns the error that ends the input.
func (s *callStream) receiveCalls(stream limpetv1.Member_StreamCallsServer) error {
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		for _, c := range r.GetCalls() {
			if err := s.startCall(c); err != nil {
				return err
			}
		}
	}
}

// startCall starts or cancels a call. An error means that the stream must end.
func (s *callStream) startCall(c *limpetv1.StreamedCall) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	cancel, isOpen := s.openCalls[c.GetId()]
	switch {
	case s.openCalls == nil:
		return context.Canceled
	case c.GetKind() == limpetv1.StreamedCall_CANCEL:
		if isOpen {
			cancel()
		}
		return nil
	case isOpen:
		return input.Invalid("calls.id", fmt.Sprint(c.GetId()), "must differ from the IDs of all calls without an answer", "")
	case len(s.openCalls) == limpetv1.MaxStreamedCalls:
		return apierror.Exhausted("calls.id", fmt.Sprint(c.GetId()),
			"a stream can have at most "+itoa(limpetv1.MaxStreamedCalls)+" calls without an answer", "make further calls separately")
	}
	// The context of the stream would end the call too early, and has the headers of the stream.
	ctx, cancel := context.WithCancel(context.Background())
	s.openCalls[c.GetId()] = cancel
	if !s.conn.Begin() {
		return context.Canceled
	}
	s.pool.run(func() {
		answer := &limpetv1.StreamedAnswer{Id: c.GetId()}
		if err := s.serveCall(ctx, c, answer); err != nil {
			failure := grpcserver.ReplaceInvalidUTF8(status.Convert(apierror.Status(err)).Proto())
			answer.Status, _ = proto.Marshal(failure) // only invalid UTF-8 would be an error
		}
		s.answers.Put(answer)
	})
	return nil
}

// serveCall makes a call, and fills its answer.
func (s *callStream) serveCall(ctx context.Context, c *limpetv1.StreamedCall, answer *limpetv1.StreamedAnswer) error {
	method, err := s.checkCall(c)
	if err != nil {
		return err
	}
	callCtx := request.WithStreamedCall(ctx, c)
	response, err := s.server.CallEncoded(callCtx, s.claims, method, c.GetRequest())
	answer.Warnings = request.Warnings(callCtx)
	if err != nil {
		return err
	}
	if run, ok := response.(*compat.TriggerWorkflowResponse); ok && c.GetKind() == limpetv1.StreamedCall_TRIGGER_AND_WAIT {
		answer.Result = s.awaitResult(ctx, state.RunID(run.GetWorkflowRunId()))
	}
	answer.Response, err = proto.Marshal(response)
	return err
}

// checkCall returns the gRPC method of a call, or the reason why the stream doesn't serve the call.
func (s *callStream) checkCall(c *limpetv1.StreamedCall) (method string, err error) {
	select {
	case <-s.closing:
		return "", apierror.Unavailable("the stream is closing; repeat the call")
	default:
	}
	if size := proto.Size(c); size > limpetv1.MaxStreamedBytes {
		return "", input.Invalid("calls", itoa(size)+" bytes",
			"a call in a stream can have at most "+itoa(limpetv1.MaxStreamedBytes)+" bytes", "make the call separately")
	}
	switch c.GetKind() {
	case limpetv1.StreamedCall_REPORT:
		return compat.Dispatcher_SendStepActionEvent_FullMethodName, nil
	case limpetv1.StreamedCall_COMMIT:
		return limpetv1.Member_CommitCall_FullMethodName, nil
	case limpetv1.StreamedCall_STEP:
		return limpetv1.Member_PutStep_FullMethodName, nil
	case limpetv1.StreamedCall_TEXT:
		return limpetv1.Member_PutText_FullMethodName, nil
	case limpetv1.StreamedCall_TRIGGER, limpetv1.StreamedCall_TRIGGER_AND_WAIT:
		return compat.WorkflowService_TriggerWorkflow_FullMethodName, nil
	case limpetv1.StreamedCall_KIND_UNSPECIFIED, limpetv1.StreamedCall_CANCEL:
	}
	return "", input.Invalid("calls.kind", c.GetKind().String(), "must be TRIGGER, TRIGGER_AND_WAIT, REPORT, TEXT, COMMIT, STEP or CANCEL", "")
}

// awaitResult returns the encoded result of a run that this node has started. It returns nil if the run doesn't end
// within maxResultWait, or if the result is large. The client then subscribes to the run.
func (s *callStream) awaitResult(ctx context.Context, id state.RunID) []byte {
	if !s.claims.Role.May(auth.RequiredPermissions(compat.Dispatcher_SubscribeToWorkflowRuns_FullMethodName)) {
		return nil
	}
	waiter := class.Waiter{Backend: s.cfg.Backend, Hub: s.cfg.Hub, Limit: maxResultWait, NodeEnd: s.closing}
	last, err := waiter.Wait(ctx, id)
	if err != nil || last.Run == nil || !last.Run.Status.Final() {
		return nil
	}
	return s.encodeSmallResult(last.View, last.Run)
}

// encodeSmallResult returns the encoded result of a run that has ended, or nil if it doesn't fit into an answer.
func (s *callStream) encodeSmallResult(view state.View, run *state.Run) []byte {
	limit := min(limpetv1.MaxStreamedBytes, s.cfg.MaxMessage)
	if estimateResultSize(view, run) > limit {
		return nil
	}
	result, err := proto.Marshal(runFinishedEvent(view, run, s.cfg.MaxMessage))
	if err != nil || len(result) > limit {
		return nil
	}
	s.cfg.Metrics.Results.Inc()
	return result
}

func (s *callStream) hasOpenCalls() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.openCalls) > 0
}

// removeCalls makes room for new calls. It must be called before the client can have the answers.
func (s *callStream) removeCalls(answers []*limpetv1.StreamedAnswer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, a := range answers {
		s.openCalls[a.GetId()]()
		delete(s.openCalls, a.GetId())
		s.conn.End()
	}
}

// cancelOpenCalls ends the calls of a stream that has ended.
func (s *callStream) cancelOpenCalls() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, cancel := range s.openCalls {
		cancel()
		s.conn.End()
	}
	s.openCalls = nil
	s.pool.empty()
}

// poolLifetime is how long the goroutines of a [goroutinePool] accept further jobs.
const poolLifetime = 5 * time.Second

// goroutinePool runs each job at once, on an idle goroutine or else on a new one. A new goroutine must grow its stack
// first, which costs a fifth of a small call.
//
// The pool is emptied poolLifetime after its first job. So the goroutines of a burst don't stay, and no job needs a timer.
// The zero value is ready for use, and all methods are safe for concurrent use.
type goroutinePool struct {
	mu     sync.Mutex
	jobs   chan func() // idle goroutines receive from it; nil while the pool is empty
	expiry *time.Timer
}

// run starts a job, and never waits for other jobs.
func (p *goroutinePool) run(job func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.jobs == nil {
		p.jobs = make(chan func())
		p.expiry = time.AfterFunc(poolLifetime, p.empty)
	}
	select {
	case p.jobs <- job:
	default:
		go runJobs(job, p.jobs)
	}
}

func runJobs(first func(), further <-chan func()) {
	first()
	for job := range further {
		job()
	}
}

// empty ends the idle goroutines, and lets the others end after their jobs. It doesn't wait for them.
func (p *goroutinePool) empty() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.jobs != nil {
		p.expiry.Stop()
		close(p.jobs)
		p.jobs = nil
	}
}
