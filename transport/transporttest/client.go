package transporttest

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Client calls a node over gRPC, as SDKs do.
type Client struct {
	Dispatcher compat.DispatcherClient
	Workflows  compat.WorkflowServiceClient
	Events     compat.EventsServiceClient
	Admin      compatv1.AdminServiceClient
	Durable    compatv1.V1DispatcherClient
	Streams    compatv1.V1StreamsClient
	Conn       *grpc.ClientConn
}

// Client connects to the node with the token that all SDKs of the cluster share.
func (n *Node) Client(tb testing.TB, opts ...grpc.DialOption) *Client {
	tb.Helper()
	return n.ClientWith(tb, n.cluster.Token, opts...)
}

// ClientWith connects to the node with the given token.
func (n *Node) ClientWith(tb testing.TB, token string, opts ...grpc.DialOption) *Client {
	tb.Helper()
	conn := n.Dial(tb, token, opts...)
	return &Client{
		Dispatcher: compat.NewDispatcherClient(conn), Workflows: compat.NewWorkflowServiceClient(conn),
		Events: compat.NewEventsServiceClient(conn), Admin: compatv1.NewAdminServiceClient(conn),
		Durable: compatv1.NewV1DispatcherClient(conn), Streams: compatv1.NewV1StreamsClient(conn), Conn: conn,
	}
}

// Context returns a context for a single call. It ends after the maximum wait of tests, or at the end of the test.
func Context(tb testing.TB) context.Context {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	tb.Cleanup(cancel)
	return ctx
}

// Register registers a worker and returns its ID.
func (c *Client) Register(tb testing.TB, r *compat.WorkerRegisterRequest) state.WorkerID {
	tb.Helper()
	if r.GetWorkerName() == "" {
		r.WorkerName = "worker"
	}
	resp, err := c.Dispatcher.Register(Context(tb), r)
	if err != nil {
		tb.Fatal(err)
	}
	return state.WorkerID(resp.GetWorkerId())
}

// PutWorkflow registers a workflow.
func (c *Client) PutWorkflow(tb testing.TB, r *compatv1.CreateWorkflowVersionRequest) {
	tb.Helper()
	if _, err := c.Admin.PutWorkflow(Context(tb), r); err != nil {
		tb.Fatal(err)
	}
}

// Trigger starts a run and returns its ID.
func (c *Client) Trigger(tb testing.TB, r *compatv1.TriggerWorkflowRequest) state.RunID {
	tb.Helper()
	resp, err := c.Workflows.TriggerWorkflow(Context(tb), r)
	if err != nil {
		tb.Fatal(err)
	}
	return state.RunID(resp.GetWorkflowRunId())
}

// Stream is the open stream on which a worker receives its task runs.
type Stream struct {
	*Inbox[*compat.AssignedAction]

	client *Client
	worker state.WorkerID
	cancel context.CancelFunc
}

// Listen opens a worker's stream. It returns when the cluster has accepted the stream.
func (c *Client) Listen(tb testing.TB, worker state.WorkerID) *Stream {
	tb.Helper()
	return c.ListenWithContext(Context(tb), tb, worker)
}

// ListenWithContext is like Listen, but the stream ends with ctx, and the call has the headers in ctx.
func (c *Client) ListenWithContext(ctx context.Context, tb testing.TB, worker state.WorkerID) *Stream {
	tb.Helper()
	ctx, cancel := context.WithCancel(ctx)
	stream, err := c.Dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: string(worker)})
	if err == nil {
		_, err = stream.Header()
	}
	if err != nil {
		cancel()
		tb.Fatal(err)
	}
	return &Stream{Inbox: NewInbox(stream.Recv), client: c, worker: worker, cancel: cancel}
}

// Close cancels the stream, as if the worker had disconnected.
func (s *Stream) Close() { s.cancel() }

// ReportingTo returns the same stream, but its reports go through the given client.
func (s *Stream) ReportingTo(c *Client) *Stream {
	other := *s
	other.client = c
	return &other
}

// Report sends a report about an attempt, as an SDK does.
func (s *Stream) Report(tb testing.TB, a *compat.AssignedAction, kind compat.StepActionEventType, payload string) {
	tb.Helper()
	_, err := s.client.Dispatcher.SendStepActionEvent(Context(tb), &compat.StepActionEvent{
		WorkerId: string(s.worker), JobId: a.GetJobId(), JobRunId: a.GetJobRunId(), TaskId: a.GetTaskId(),
		TaskRunExternalId: a.GetTaskRunExternalId(), ActionId: a.GetActionId(), EventType: kind, EventPayload: payload,
		RetryCount: new(a.GetRetryCount()),
	})
	if err != nil {
		tb.Fatal(err)
	}
}

// Started reports that an attempt has started.
func (s *Stream) Started(tb testing.TB, a *compat.AssignedAction) {
	tb.Helper()
	s.Report(tb, a, compat.StepActionEventType_STEP_EVENT_TYPE_STARTED, "")
}

// Completed reports that an attempt has completed with an output.
func (s *Stream) Completed(tb testing.TB, a *compat.AssignedAction, output string) {
	tb.Helper()
	s.Report(tb, a, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED, output)
}

// Failed reports that an attempt has failed with an error.
func (s *Stream) Failed(tb testing.TB, a *compat.AssignedAction, text string) {
	tb.Helper()
	s.Report(tb, a, compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, text)
}

// WithUnknownFields adds fields with the given numbers to m, and returns m.
func WithUnknownFields[M proto.Message](m M, numbers ...protowire.Number) M {
	var wire []byte
	for _, number := range numbers {
		wire = protowire.AppendVarint(protowire.AppendTag(wire, number, protowire.VarintType), 1)
	}
	m.ProtoReflect().SetUnknown(wire)
	return m
}
