package transport_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/transport"
)

// Every report of a worker is searched for unknown fields.
func TestSearchForUnknownFieldsAllocatesNothing(t *testing.T) {
	report := &compat.StepActionEvent{WorkerId: "w", EventTimestamp: timestamppb.Now()}
	if n := testing.AllocsPerRun(10, func() { transport.UnknownFields(report) }); n != 0 {
		t.Errorf("got %v allocations, want none", n)
	}
}

func TestUnknownFieldsAreLimited(t *testing.T) {
	bulk := &compat.BulkTriggerWorkflowRequest{}
	for range 1000 {
		run := &compatv1.TriggerWorkflowRequest{}
		run.ProtoReflect().SetUnknown(protowire.AppendString(protowire.AppendTag(nil, 77, protowire.BytesType), "secret"))
		bulk.Workflows = append(bulk.Workflows, run)
	}
	if got := transport.UnknownFields(bulk); len(got) != 10 || !slices.Contains(got, "workflows[9].(field 77)") {
		t.Errorf("got %q, want the first ten fields", got)
	}
}
