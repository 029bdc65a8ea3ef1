package rpc_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// SDKs convert the details of the gRPC status to an exception, which contains the id of the existing run.
func TestCollisionNamesExistingRun(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		def := oneTaskWorkflow("pay")
		def.Idempotency = &compatv1.IdempotencyConfig{Expression: "'order:' + input.id", TtlMs: 60_000}
		client.PutWorkflow(t, def)
		first := string(client.Trigger(t, triggerRequest("pay", `{"id":"a"}`)))

		_, err := client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("Pay", `{"id":"a","more":1}`))
		one, ok := statusDetail[*compatv1.IdempotencyCollisionError](err)
		if status.Code(err) != codes.AlreadyExists || !ok || one.GetExistingRunExternalId() != first {
			t.Errorf("reusing the key returned %v with details %v, want run %s", err, one, first)
		}
		_, err = client.Admin.TriggerWorkflowRun(transporttest.Context(t), &compatv1.TriggerWorkflowRunRequest{WorkflowName: "pay", Input: []byte(`{"id":"a"}`)})
		if one, ok = statusDetail[*compatv1.IdempotencyCollisionError](err); !ok || one.GetExistingRunExternalId() != first {
			t.Errorf("TriggerWorkflowRun with the same key returned %v", err)
		}
		_, err = client.Workflows.BulkTriggerWorkflow(transporttest.Context(t), &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{
			triggerRequest("pay", `{"id":"b"}`), triggerRequest("pay", `{"id":"a"}`), triggerRequest("pay", `{"id":"b"}`),
		}})
		all, ok := statusDetail[*compatv1.BulkTriggerIdempotencyCollisionError](err)
		if status.Code(err) != codes.AlreadyExists || !ok || len(all.GetSuccessfulWorkflowRunExternalIds()) != 1 || len(all.GetCollisions()) != 2 {
			t.Fatalf("starting several runs with collisions returned %v with details %v", err, all)
		}
		started := all.GetSuccessfulWorkflowRunExternalIds()[0]
		if a, b := all.GetCollisions()[0], all.GetCollisions()[1]; a.GetExistingRunExternalId() != first || b.GetExistingRunExternalId() != started || a.GetCollidingRunExternalId() == "" {
			t.Errorf("got collisions %v, want collisions with %s and %s", all.GetCollisions(), first, started)
		}

		_, err = client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("pay", `{}`))
		if text := status.Convert(err).Message(); status.Code(err) != codes.InvalidArgument || !strings.Contains(text, "no such key: id") || !strings.Contains(text, "'order:' + input.id") {
			t.Errorf("an input without the field that the key needs returned %v", err)
		}
		def.Idempotency.Expression = "input.id == 'a'"
		client.PutWorkflow(t, def)
		if _, err = client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("pay", `{}`)); status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), "idempotency.expression") {
			t.Errorf("a key expression whose result is not a string returned %v", err)
		}
	})
}

func statusDetail[T any](err error) (found T, ok bool) {
	for _, d := range status.Convert(err).Details() {
		if found, ok = d.(T); ok {
			return found, true
		}
	}
	return found, false
}
