package rpc_test

import (
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Streams can be open for days, and the token is verified only when a stream opens. So a revocation must end the
// streams of the token.
func TestRevokedTokenEndsStreams(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) { // the node checks tokens once a second
		c := transporttest.New(t, transporttest.Config{})
		node := c.Nodes[0]
		owner := node.Client(t)
		owner.PutWorkflow(t, oneTaskWorkflow("w"))
		run := owner.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "w", Input: "{}"})
		calls := func(id string) map[string]proto.Message {
			return map[string]proto.Message{
				"/Dispatcher/ListenV2":                  &compat.WorkerListenRequest{WorkerId: id},
				"/Dispatcher/SubscribeToWorkflowRuns":   &compat.SubscribeToWorkflowRunsRequest{WorkflowRunId: "no run"},
				"/Dispatcher/SubscribeToWorkflowEvents": &compat.SubscribeToWorkflowEventsRequest{WorkflowRunId: new(string(run))},
				"/v1.V1Dispatcher/DurableTask": &compatv1.DurableTaskRequest{Message: &compatv1.DurableTaskRequest_RegisterWorker{
					RegisterWorker: &compatv1.DurableTaskRequestRegisterWorker{WorkerId: id},
				}},
				"/v1.V1Dispatcher/ListenForDurableEvent": &compatv1.ListenForDurableEventRequest{},
			}
		}
		begin := func(token string) map[string]grpc.ClientStream {
			conn, out := node.Dial(t, token), map[string]grpc.ClientStream{}
			w, err := compat.NewDispatcherClient(conn).Register(transporttest.Context(t), workerRequest("w:w"))
			if err != nil {
				t.Fatal(err)
			}
			for method, first := range calls(w.GetWorkerId()) {
				out[method] = openCall(transporttest.Context(t), t, conn, method)
				if err := out[method].SendMsg(first); err != nil {
					t.Fatal(err)
				}
				if method == "/Dispatcher/ListenV2" || method == "/Dispatcher/SubscribeToWorkflowEvents" { // these methods accept only one message
					_ = out[method].CloseSend()
				}
			}
			// ListenV2, SubscribeToWorkflowRuns and DurableTask answer at once, which shows that the streams are open. The
			// other two methods send nothing.
			if _, err := out["/Dispatcher/ListenV2"].Header(); err != nil {
				t.Fatal(err)
			}
			if err := out["/Dispatcher/SubscribeToWorkflowRuns"].RecvMsg(&compat.WorkflowRunEvent{}); err != nil {
				t.Fatal(err)
			}
			if err := out["/v1.V1Dispatcher/DurableTask"].RecvMsg(&compatv1.DurableTaskResponse{}); err != nil {
				t.Fatal(err)
			}
			return out
		}
		stolen, other := node.Token(t, auth.RoleSDK), node.Token(t, auth.RoleSDK)
		streams, others := begin(stolen), begin(other)
		claims, err := node.Verifier.Verify(stolen)
		if err != nil {
			t.Fatal(err)
		}
		c.Propose(t, &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{TenantId: string(c.Tenant), TokenId: claims.TokenID}}})
		for method, s := range streams {
			err := error(nil)
			for err == nil { // skip the messages that the node sent before it ended the stream
				err = s.RecvMsg(&emptypb.Empty{})
			}
			if !tokenError(node, "Bearer "+stolen).Matches(err) {
				t.Errorf("%s ended with %v, want an error that the token was revoked", method, err)
			}
		}
		if _, err := compat.NewDispatcherClient(node.Dial(t, stolen)).GetVersion(transporttest.Context(t), &compat.GetVersionRequest{}); status.Code(err) != codes.Unauthenticated {
			t.Errorf("a call with the revoked token returned %v", err)
		}
		for method, s := range others {
			if err := s.Context().Err(); err != nil {
				t.Errorf("%s of another token ended: %v", method, err)
			}
		}
		if _, err := compat.NewDispatcherClient(node.Dial(t, other)).GetVersion(transporttest.Context(t), &compat.GetVersionRequest{}); err != nil {
			t.Errorf("a call with another token returned %v", err)
		}
	})
}
