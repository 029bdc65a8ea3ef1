package rpc_test

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// callStream is an open stream for calls.
type callStream struct {
	*transporttest.Inbox[*limpetv1.StreamCallsResponse]
	t    *testing.T
	wire limpetv1.Member_StreamCallsClient
}

func openCallStream(t *testing.T, client *transporttest.Client) *callStream {
	t.Helper()
	wire, err := limpetv1.NewMemberClient(client.Conn).StreamCalls(transporttest.Context(t))
	if err != nil {
		t.Fatal(err)
	}
	s := &callStream{transporttest.NewInbox(wire.Recv), t, wire}
	s.Next(t)
	return s
}

func (s *callStream) send(calls ...*limpetv1.StreamedCall) {
	_ = s.wire.Send(&limpetv1.StreamCallsRequest{Calls: calls}) // if the stream has ended, Recv returns its error
	synctest.Wait()
}

// answer waits for the next answer, which must have the given code.
func (s *callStream) answer(want codes.Code) *limpetv1.StreamedAnswer {
	s.t.Helper()
	answer := s.Next(s.t).GetAnswers()[0]
	if got := decodeInto(s.t, answer.GetStatus(), &spb.Status{}); codes.Code(got.GetCode()) != want {
		s.t.Fatalf("call %d ended with %v, want %v", answer.GetId(), status.ErrorProto(got), want)
	}
	return answer
}

func decodeInto[M proto.Message](t *testing.T, encoded []byte, m M) M {
	t.Helper()
	if err := proto.Unmarshal(encoded, m); err != nil {
		t.Fatal(err)
	}
	return m
}

func streamedCall(id uint64, kind limpetv1.StreamedCall_Kind, request proto.Message) *limpetv1.StreamedCall {
	encoded, _ := proto.Marshal(request)
	return &limpetv1.StreamedCall{Id: id, Kind: kind, Request: encoded}
}

func streamedTrigger(id uint64) *limpetv1.StreamedCall {
	return streamedCall(id, limpetv1.StreamedCall_TRIGGER, triggerRequest("w", "{}"))
}

func streamedTriggerAndWait(id uint64) *limpetv1.StreamedCall {
	return streamedCall(id, limpetv1.StreamedCall_TRIGGER_AND_WAIT, triggerRequest("w", "{}"))
}

func TestStreamedTriggerWaitsForResult(t *testing.T) {
	for name, c := range map[string]struct {
		then   func(*fixture, *callStream)
		takes  time.Duration
		output string
	}{
		"short run": {func(f *fixture, _ *callStream) { f.stream.Completed(f.t, f.stream.Next(f.t), `{"a":1}`) }, 0, `{"a":1}`},
		"large result": {func(f *fixture, _ *callStream) {
			f.stream.Completed(f.t, f.stream.Next(f.t), `"`+strings.Repeat("x", limpetv1.MaxStreamedBytes)+`"`)
		}, 0, ""},
		"long run":       {func(*fixture, *callStream) {}, 250 * time.Millisecond, ""},
		"end of input":   {func(_ *fixture, s *callStream) { _ = s.wire.CloseSend() }, 250 * time.Millisecond, ""},
		"cancelled call": {func(_ *fixture, s *callStream) { s.send(streamedCall(7, limpetv1.StreamedCall_CANCEL, nil)) }, 0, ""},
		"stopped node":   {func(f *fixture, _ *callStream) { f.node.Hub.Shutdown("stop") }, 0, ""},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, c.takes, func(t *testing.T) {
				f := newFixture(t, oneTaskWorkflow("w")).withWorker("w:w")
				s := openCallStream(t, f.client)
				s.send(streamedTriggerAndWait(7))
				s.WantNothing(t)
				c.then(f, s)
				var answer *limpetv1.StreamedAnswer
				testkit.Takes(t, c.takes, func() { answer = s.answer(codes.OK) })
				output := ""
				if results := decodeInto(t, answer.GetResult(), &compat.WorkflowRunEvent{}).GetResults(); len(results) > 0 {
					output = results[0].GetOutput()
				}
				run := decodeInto(t, answer.GetResponse(), &compat.TriggerWorkflowResponse{}).GetWorkflowRunId()
				if answer.GetId() != 7 || run == "" || output != c.output {
					t.Errorf("got call %d with run %q and output %.20q, want 7 with a run and %q", answer.GetId(), run, output, c.output)
				}
			})
		})
	}
}

func TestRefusedCallLeavesTheStreamOpen(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		s := openCallStream(t, f.node.ClientWith(t, f.node.Token(t, auth.RoleClient)))
		large := `{"a":"` + strings.Repeat("x", limpetv1.MaxStreamedBytes) + `"}`
		for call, want := range map[*limpetv1.StreamedCall]codes.Code{
			streamedCall(1, limpetv1.StreamedCall_REPORT, &compat.StepActionEvent{}):   codes.PermissionDenied,
			streamedCall(2, limpetv1.StreamedCall_TRIGGER, triggerRequest("w", "{")):   codes.InvalidArgument,
			streamedCall(3, limpetv1.StreamedCall_TRIGGER, triggerRequest("w", large)): codes.InvalidArgument,
			streamedCall(4, 99, triggerRequest("w", "{}")):                             codes.InvalidArgument,
			{Id: 5, Kind: limpetv1.StreamedCall_TRIGGER, Request: []byte{0xff}}:        codes.InvalidArgument,
		} {
			s.send(call)
			s.answer(want)
			s.send(streamedTrigger(call.GetId()))
			s.answer(codes.OK)
		}
		for _, role := range []auth.Role{auth.RoleRead, auth.RoleWorker} {
			s = openCallStream(t, f.node.ClientWith(t, f.node.Token(t, role)))
			s.send(streamedTrigger(1))
			s.answer(codes.PermissionDenied)
		}
	})
}

func TestStreamedTriggerCanBeRepeatedSeparately(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("w"))
		s, call := openCallStream(t, f.client), streamedTrigger(1)
		call.RequestId = "once"
		s.send(call)
		first := decodeInto(t, s.answer(codes.OK).GetResponse(), &compat.TriggerWorkflowResponse{})
		ctx := metadata.AppendToOutgoingContext(t.Context(), limpetv1.HeaderRequestID, "once")
		if second, err := f.client.Workflows.TriggerWorkflow(ctx, triggerRequest("w", "{}")); !proto.Equal(first, second) {
			t.Errorf("got %v, %v, want %v", second, err, first)
		}
	})
}

func TestClosingStreamAnswersItsOpenCalls(t *testing.T) {
	for want, begin := range map[codes.Code]func(*fixture){
		codes.Unavailable:     func(f *fixture) { f.node.Hub.SetIsolated(true) },
		codes.Unauthenticated: func(f *fixture) { f.cluster.Advance(2 * time.Hour) }, // the token expires
	} {
		testkit.Within(t, 2*time.Second, func(t *testing.T) {
			f := newFixture(t, oneTaskWorkflow("w"))
			s := openCallStream(t, f.node.ClientWith(t, f.node.Token(t, auth.RoleClient)))
			f.cluster.SetLeader(false)
			s.send(streamedTrigger(1))
			begin(f)
			time.Sleep(2 * time.Second)
			s.send(streamedTrigger(2))
			s.answer(codes.Unavailable)
			f.cluster.SetLeader(true)
			s.answer(codes.OK)
			transporttest.WantError(t, s.WaitForEnd(), transporttest.Error{Code: want})
		})
	}
}

func TestStreamEndsAtItsLimits(t *testing.T) {
	for name, c := range map[string]struct {
		nodeLimit    int
		open, nextID uint64
	}{
		"repeated ID":     {0, 1, 0},
		"calls of stream": {0, limpetv1.MaxStreamedCalls, limpetv1.MaxStreamedCalls},
		"calls of node":   {20, 19, 19}, // the stream itself is a call too
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				f := newFixtureWith(t, transporttest.Config{MaxCalls: c.nodeLimit}, oneTaskWorkflow("w"))
				s := openCallStream(t, f.client)
				for range 30 { // answered calls don't count
					s.send(streamedTrigger(0))
					s.answer(codes.OK)
				}
				f.cluster.SetLeader(false)
				for id := range c.open {
					s.send(streamedTrigger(id))
				}
				s.WantNothing(t)
				s.send(streamedTrigger(c.nextID))
				if _, err := s.Recv(); err == nil {
					t.Error("the stream is still open")
				}
			})
		})
	}
}
