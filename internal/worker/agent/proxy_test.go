package agent

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/worker/nodes"
	"github.com/limpet-dev/limpet/internal/worker/nodetest"
)

func discardLogger() *slog.Logger { return slog.New(slog.NewTextHandler(io.Discard, nil)) }

// testBed connects a program to two nodes through the proxy of an agent.
type testBed struct {
	network nodetest.Network
	proxy   *proxy
	addr    string // address of the proxy
	nodes   [2]*nodetest.Node
	// program is the client with which the program calls the proxy.
	program compat.DispatcherClient
}

// bearerToken adds a token to each call, as SDKs do.
type bearerToken string

// GetRequestMetadata implements [credentials.PerRPCCredentials].
func (b bearerToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "bearer " + string(b)}, nil
}

// RequireTransportSecurity implements [credentials.PerRPCCredentials].
func (bearerToken) RequireTransportSecurity() bool { return false }

func newTestBed(t *testing.T) *testBed {
	t.Helper()
	testkit.RequireVirtualTime(t)
	b := &testBed{}
	b.nodes = [2]*nodetest.Node{b.network.Start(t), b.network.Start(t)}
	set := b.network.Connect(t, b.nodes[:]...)
	place, err := openDataDir(t.TempDir(), "gpu-1")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = place.close() })
	b.proxy = newProxy(set, place, "t", func() string { return "member-1" }, discardLogger())
	b.proxy.recordStart("incarnation-1", "generation-1")
	ln, addr := b.network.Listen()
	server, done := b.proxy.server(), make(chan struct{})
	go func() {
		defer close(done)
		_ = server.Serve(ln)
	}()
	t.Cleanup(func() {
		server.Stop()
		<-done
	})
	b.addr = addr
	b.program = compat.NewDispatcherClient(b.dialProxy(t, "t"))
	return b
}

// dialProxy returns a connection of a program to the proxy. If token is empty, its calls contain no token.
func (b *testBed) dialProxy(t *testing.T, token string) *grpc.ClientConn {
	t.Helper()
	opts := []grpc.DialOption{b.network.DialOption(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUserAgent("sdk/1")}
	if token != "" {
		opts = append(opts, grpc.WithPerRPCCredentials(bearerToken(token)))
	}
	conn, err := grpc.NewClient("passthrough:///"+b.addr, opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// startNode starts a node in memory, and returns it with a set that contains only this node.
func startNode(t *testing.T) (*nodetest.Node, *nodes.Set) {
	t.Helper()
	testkit.RequireVirtualTime(t)
	var network nodetest.Network
	node := network.Start(t)
	return node, network.Connect(t, node)
}

func (b *testBed) registerWorker(t *testing.T) {
	t.Helper()
	if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w", Actions: []string{"a:b"}}); err != nil {
		t.Fatal(err)
	}
}

func (b *testBed) listen(t *testing.T) compat.Dispatcher_ListenV2Client {
	t.Helper()
	s, err := b.program.ListenV2(t.Context(), &compat.WorkerListenRequest{WorkerId: "w"})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func newStartAction(run string, attempt int32) *compat.AssignedAction {
	return &compat.AssignedAction{ActionType: compat.ActionType_START_STEP_RUN, TaskRunExternalId: run, RetryCount: attempt}
}

func TestRegistrationContainsIdentity(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		c := b.nodes[0].Next(t, "Register")
		labels := c.Request.(*compat.WorkerRegisterRequest).GetLabels() //nolint:forcetypeassert // requests of Register have this type
		for k, want := range map[string]string{limpetv1.LabelIdentity: "gpu-1/w", limpetv1.LabelGeneration: "generation-1"} {
			if got := labels[k].GetStrValue(); got != want {
				t.Errorf("label %s is %q, want %q", k, got, want)
			}
		}
		for k, want := range map[string]string{
			limpetv1.HeaderIncarnation: "incarnation-1", limpetv1.HeaderMember: "member-1", "authorization": "bearer t",
		} {
			if got := c.Header.Get(k); len(got) != 1 || got[0] != want {
				t.Errorf("header %s is %q, want %q", k, got, want)
			}
		}
		if got := c.Header.Get(limpetv1.HeaderUserAgent); len(got) != 1 || got[0][:5] != "sdk/1" {
			t.Errorf("the node received the user agent %q, want one that begins with sdk/1", got)
		}
		if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w", Actions: []string{"a:c"}}); err != nil {
			t.Fatal(err)
		}
		again := b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of Register have this type
		if got := again.GetLabels()[limpetv1.LabelIdentity].GetStrValue(); got != "gpu-1/w#2" {
			t.Errorf("a second worker with the same name has the identity %q, want gpu-1/w#2", got)
		}
		b.proxy.recordStart("incarnation-2", "generation-1")
		b.registerWorker(t)
		again = b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of Register have this type
		if got := again.GetLabels()[limpetv1.LabelIdentity].GetStrValue(); got != "gpu-1/w" {
			t.Errorf("after a restart, the worker has the identity %q, want gpu-1/w", got)
		}
	})
}

func TestRepeatedCallsHaveSameRequestID(t *testing.T) {
	testkit.Within(t, (1+2+4)*firstPause, func(t *testing.T) {
		b := newTestBed(t)
		b.nodes[0].FailCalls("SendStepActionEvent", nodetest.UnavailableError())
		b.nodes[1].FailCalls("SendStepActionEvent", nodetest.UnavailableError(), nodetest.UnavailableError())
		if _, err := b.program.SendStepActionEvent(t.Context(), &compat.StepActionEvent{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		seen := map[string]bool{}
		for _, n := range b.nodes {
			for len(n.Calls) > 0 {
				seen[n.Next(t, "SendStepActionEvent").Header.Get(limpetv1.HeaderRequestID)[0]] = true
			}
		}
		if len(seen) != 1 {
			t.Errorf("the attempts had the request IDs %v, want only one", seen)
		}
	})
}

func TestCallKeepsTheRequestIDOfItsProgram(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderRequestID, "own")
		if _, err := b.program.SendStepActionEvent(ctx, &compat.StepActionEvent{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		if ids := b.nodes[0].Next(t, "SendStepActionEvent").Header.Get(limpetv1.HeaderRequestID); len(ids) != 1 || ids[0] != "own" {
			t.Errorf("the call has the request IDs %v", ids)
		}
	})
}

// The agent has no stream for calls, so libraries send their commits and steps as separate calls.
func TestCommitsAndStepsReachTheNodeUnchanged(t *testing.T) {
	for method, request := range map[string]proto.Message{
		"CommitCall":        &limpetv1.CommitCallRequest{TaskRunId: "r", Attempt: 1, Proof: "p", Output: "{}"},
		"LoadSteps":         &limpetv1.LoadStepsRequest{TaskRunId: "r", Attempt: 1, Proof: "p", After: 2},
		"PutStep":           &limpetv1.PutStepRequest{TaskRunId: "r", Attempt: 1, Proof: "p", Step: &limpetv1.MethodStep{Name: "pay", Value: "1"}, Late: &limpetv1.LateStep{WorkerId: "w"}},
		"ReportUnusedSteps": &limpetv1.ReportUnusedStepsRequest{TaskRunId: "r", Attempt: 1, Proof: "p", Steps: []*limpetv1.StepName{{Name: "pay", Count: 1}}},
		"LoadChildKeys":     &limpetv1.LoadChildKeysRequest{TaskRunId: "r", Attempt: 1, Proof: "p", After: "a"},
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			b := newTestBed(t)
			b.nodes[0].FailCalls(method, status.Error(codes.ResourceExhausted, "no memory"))
			err := b.dialProxy(t, "t").Invoke(t.Context(), "/limpet.v1.Member/"+method, request, &limpetv1.CommitCallResponse{})
			got, _ := b.nodes[0].Next(t, method).Request.(proto.Message)
			if !proto.Equal(got, request) || status.Code(err) != codes.ResourceExhausted {
				t.Errorf("the node got %v, and the program the error %v, want %v and the node's error", got, err, request)
			}
		})
	}
}

func TestRefusalIsNotRepeated(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.nodes[0].FailCalls("SendStepActionEvent", status.Error(codes.InvalidArgument, "no such task"))
		_, err := b.program.SendStepActionEvent(t.Context(), &compat.StepActionEvent{})
		if status.Code(err) != codes.InvalidArgument || status.Convert(err).Message() != "no such task" || len(b.nodes[1].Calls) != 0 {
			t.Errorf("got the error %v, and %d calls at the other node, want InvalidArgument from the first node, and no call at the other", err, len(b.nodes[1].Calls))
		}
	})
}

func TestAssignmentStreamMovesWithoutDuplicates(t *testing.T) {
	testkit.Within(t, 2*firstPause, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		s := b.listen(t)
		first := b.nodes[0].Stream(t)
		if got := first.Header.Get(limpetv1.HeaderIncarnation); len(got) != 1 || got[0] != "incarnation-1" {
			t.Errorf("the stream has the incarnation %q, want incarnation-1", got)
		}
		first.Send(newStartAction("r1", 0))
		if a, err := s.Recv(); err != nil || a.GetTaskRunExternalId() != "r1" {
			t.Fatal(a, err)
		}
		first.End(nodetest.UnavailableError())
		second := b.nodes[1].Stream(t)
		// When a worker connects, the node repeats assignments that the worker has not confirmed.
		second.Send(newStartAction("r1", 0))
		second.Send(newStartAction("r1", 1))
		second.Send(newStartAction("r2", 0))
		for _, want := range []string{"r1", "r2"} {
			a, err := s.Recv()
			if err != nil || a.GetTaskRunExternalId() != want || (want == "r1" && a.GetRetryCount() != 1) {
				t.Fatalf("got %v, %v; want %s", a, err, want)
			}
		}
		b.nodes[1].Stop()
		third := b.nodes[0].Stream(t)
		select {
		case <-b.proxy.fenced:
			t.Error("the program is stopped because of a broken stream")
		default:
		}
		third.End(status.Error(codes.FailedPrecondition, "a newer start took the place"))
		if _, err := s.Recv(); status.Code(err) != codes.FailedPrecondition {
			t.Errorf("a worker that was replaced got the error %v, want FailedPrecondition", err)
		}
		select {
		case <-b.proxy.fenced:
		default:
			t.Error("the program of a replaced worker is not stopped")
		}
	})
}

func TestNewStreamReplacesOldStream(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		s := b.listen(t)
		first := b.nodes[0].Stream(t)
		b.listen(t)
		first.WaitUntilClosed(t)
		if _, err := s.Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("the older stream ended with %v, want Unavailable", err)
		}
		b.nodes[0].Stream(t)
		b.proxy.recordStart("incarnation-2", "generation-1")
		if _, workers := b.proxy.activeWorkers(); len(workers) != 0 {
			t.Errorf("after a new start, the workers are %v, want none", workers)
		}
	})
}

// After the program has ended, the agent must not open its assignment stream again at another node, even if the
// connection of the program is not closed yet. Otherwise, the cluster would have a live worker without a program.
func TestTheStreamOfAProgramThatHasEndedIsNotOpenedAgain(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		s := b.listen(t)
		first := b.nodes[0].Stream(t)
		b.proxy.closeStreams()
		first.WaitUntilClosed(t)
		if _, err := s.Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("the stream ended with %v, want Unavailable", err)
		}
		if _, err := b.listen(t).Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("a new stream of a program that has ended got the error %v, want Unavailable", err)
		}
		if len(b.nodes[0].Streams)+len(b.nodes[1].Streams) > 0 {
			t.Error("a stream was opened at a node")
		}
		b.proxy.recordStart("incarnation-2", "generation-1")
		b.registerWorker(t)
		b.listen(t)
		if got := b.nodes[0].Stream(t).Header.Get(limpetv1.HeaderIncarnation); len(got) != 1 || got[0] != "incarnation-2" {
			t.Errorf("the stream of the next program has the incarnation %q, want incarnation-2", got)
		}
	})
}

func TestHeartbeatSucceedsWithoutNodes(t *testing.T) {
	testkit.Within(t, heartbeatTimeout, func(t *testing.T) {
		b := newTestBed(t)
		b.nodes[0].Stop()
		b.nodes[1].Stop()
		began := time.Now()
		if _, err := b.program.Heartbeat(t.Context(), &compat.HeartbeatRequest{WorkerId: "w"}); err != nil {
			t.Errorf("after %s: %v, want no error", time.Since(began), err)
		}
	})
}

func TestUnsubscribedWorkerIsNotReconnected(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.registerWorker(t)
		s := b.listen(t)
		stream := b.nodes[0].Stream(t)
		if _, workers := b.proxy.activeWorkers(); len(workers) != 1 {
			t.Errorf("the workers are %v, want one worker", workers)
		}
		if _, err := b.program.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: "w"}); err != nil {
			t.Fatal(err)
		}
		if _, workers := b.proxy.activeWorkers(); len(workers) != 0 {
			t.Errorf("after the worker has unsubscribed, the workers are %v, want none", workers)
		}
		stream.End(nodetest.UnavailableError())
		if _, err := s.Recv(); status.Code(err) != codes.Unavailable {
			t.Errorf("its stream ended with %v, want Unavailable", err)
		}
		if len(b.nodes[1].Streams) != 0 {
			t.Error("the agent opened a stream for the worker at another node")
		}
	})
}

// A refused registration must free its number. Otherwise, the next registration would get another identity.
func TestRefusedRegistrationFreesNumber(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		b.nodes[0].FailCalls("Register", status.Error(codes.InvalidArgument, "no such slots"))
		if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w"}); status.Code(err) != codes.InvalidArgument {
			t.Fatalf("got the error %v, want InvalidArgument", err)
		}
		b.nodes[0].Next(t, "Register")
		for _, own := range []string{"", "my own"} { // a program can also set its identity itself
			r := &compat.WorkerRegisterRequest{WorkerName: "w", Labels: map[string]*compat.WorkerLabels{}}
			want := "gpu-1/w"
			if own != "" {
				want = own
				r.Labels[limpetv1.LabelIdentity], r.Labels[limpetv1.LabelGeneration] = &compat.WorkerLabels{StrValue: &own}, &compat.WorkerLabels{StrValue: &own}
			}
			if _, err := b.program.Register(t.Context(), r); err != nil {
				t.Fatal(err)
			}
			got := b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest).GetLabels() //nolint:forcetypeassert // requests of Register have this type
			if got[limpetv1.LabelIdentity].GetStrValue() != want || own != "" && got[limpetv1.LabelGeneration].GetStrValue() != own {
				t.Errorf("the worker has the labels %v, want the identity %q", got, want)
			}
		}
	})
}

// A program can have several workers with the same name, one after the other. All of them must get the same identity.
func TestNextWorkerGetsFreedIdentity(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b := newTestBed(t)
		for i := range 3 {
			b.registerWorker(t)
			r := b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest) //nolint:forcetypeassert // requests of Register have this type
			if got := r.GetLabels()[limpetv1.LabelIdentity].GetStrValue(); got != "gpu-1/w" {
				t.Errorf("after %d earlier workers, the worker has the identity %q, want gpu-1/w", i, got)
			}
			if _, err := b.program.Unsubscribe(t.Context(), &compat.WorkerUnsubscribeRequest{WorkerId: "w"}); err != nil {
				t.Fatal(err)
			}
			b.nodes[0].Next(t, "Unsubscribe")
		}
	})
}

func TestResultStreamMovesToOtherNode(t *testing.T) {
	testkit.Within(t, firstPause, func(t *testing.T) {
		b := newTestBed(t)
		s, err := b.program.SubscribeToWorkflowRuns(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range []string{"r1", "r2"} {
			if err := s.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: id}); err != nil {
				t.Fatal(err)
			}
		}
		b.nodes[0].SendResult(t, &compat.WorkflowRunEvent{WorkflowRunId: "r1"})
		if e, err := s.Recv(); err != nil || e.GetWorkflowRunId() != "r1" {
			t.Fatal(e, err)
		}
		b.nodes[0].Stop()
		b.nodes[1].SendResult(t, &compat.WorkflowRunEvent{WorkflowRunId: "r2"})
		if e, err := s.Recv(); err != nil || e.GetWorkflowRunId() != "r2" {
			t.Fatal(e, err)
		}
	})
}

// A program may close its side of the stream after its last request. It must still receive all results.
func TestResultsAfterCloseSend(t *testing.T) {
	testkit.Within(t, firstPause, func(t *testing.T) {
		b := newTestBed(t)
		s, err := b.program.SubscribeToWorkflowRuns(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		ids := []string{"r1", "r2", "r3"}
		for _, id := range ids {
			if err := s.Send(&compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: id}); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.CloseSend(); err != nil {
			t.Fatal(err)
		}
		for i, id := range ids {
			b.nodes[min(i, 1)].SendResult(t, &compat.WorkflowRunEvent{WorkflowRunId: id})
			if e, err := s.Recv(); err != nil || e.GetWorkflowRunId() != id {
				t.Fatal(e, err)
			}
			if i == 0 {
				b.nodes[0].Stop()
			}
		}
		if e, err := s.Recv(); !errors.Is(err, io.EOF) {
			t.Errorf("after the last result, got %v, %v, want EOF", e, err)
		}
	})
}

// Most streams are only forwarded, and must end with the status that the node returns. If another node could continue,
// the status must be Unavailable, so that the SDK opens a new stream. The agent must open the new stream at another
// node.
func TestOtherStreamsAreForwardedUnchanged(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		for _, c := range []struct {
			ends, again error
			want, then  codes.Code
		}{
			{nil, nil, codes.OK, codes.OK},
			{status.Error(codes.NotFound, "no such run"), nil, codes.NotFound, codes.OK},
			{nodetest.UnavailableError(), status.Error(codes.NotFound, "the first node again"), codes.Unavailable, codes.OK},
			{status.Error(codes.Aborted, "the node stops"), status.Error(codes.NotFound, "the first node again"), codes.Unavailable, codes.OK},
		} {
			b := newTestBed(t)
			b.nodes[0].FailCalls("SubscribeToWorkflowEvents", c.ends, c.again)
			for _, want := range []codes.Code{c.want, c.then} {
				s, err := b.program.SubscribeToWorkflowEvents(t.Context(), &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: new("r")})
				if err != nil {
					t.Fatal(err)
				}
				if e, err := s.Recv(); err != nil || e.GetWorkflowRunId() != "r" {
					t.Errorf("got the first event %v, %v; want an event of run r", e, err)
				}
				_, err = s.Recv()
				if errors.Is(err, io.EOF) {
					err = nil
				}
				if status.Code(err) != want {
					t.Errorf("the node ended a stream with %v, and the program got %v, want %v", c.ends, err, want)
				}
			}
		}
	})
}

// If another process uses the identity of the worker, the registration waits. The log must then name that process.
func TestWaitingRegistrationLogsOtherProcess(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		b, log := newTestBed(t), &programOutput{hasText: make(chan struct{}, 1)}
		b.proxy.log = slog.New(slog.NewTextHandler(log, nil))
		b.registerWorker(t)
		if strings.Contains(log.String(), "level=WARN") {
			t.Errorf("the identity is free, but the log contains %s, want no line about a wait", log)
		}
		b.nodes[0].SetIdentityStatus(&limpetv1.GetPlaceResponse{Held: true, WorkerId: "w-1", Lease: "live", Node: "node-2"})
		b.proxy.recordStart("incarnation-2", "generation-1")
		b.registerWorker(t)
		for _, want := range []string{"level=WARN", "--identity", "identity=gpu-1/w", "worker=w-1", "connected_to=node-2"} {
			if !strings.Contains(log.String(), want) {
				t.Errorf("the log does not contain %q: %s", want, log)
			}
		}
	})
}

// With state in memory, a program's own generation must not make its next start the same worker.
func TestStateInMemoryOverridesTheGenerationOfTheProgram(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		const generation = limpetv1.MemoryGenerationPrefix + "2"
		b := newTestBed(t)
		b.proxy.recordStart("second", generation)
		own := map[string]*compat.WorkerLabels{limpetv1.LabelGeneration: {StrValue: new("constant")}}
		if _, err := b.program.Register(t.Context(), &compat.WorkerRegisterRequest{WorkerName: "w", Labels: own}); err != nil {
			t.Fatal(err)
		}
		got := b.nodes[0].Next(t, "Register").Request.(*compat.WorkerRegisterRequest).GetLabels() //nolint:forcetypeassert // requests of Register have this type
		if got[limpetv1.LabelGeneration].GetStrValue() != generation {
			t.Errorf("the worker has the labels %v, want the generation %q", got, generation)
		}
	})
}
