package request_test

import (
	"slices"
	"testing"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/transport/request"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Every report of a worker is searched for unknown fields.
func TestSearchForUnknownFieldsAllocatesNothing(t *testing.T) {
	report := &compat.StepActionEvent{WorkerId: "w", EventTimestamp: timestamppb.Now()}
	if n := testing.AllocsPerRun(10, func() { request.UnknownFields(report) }); n != 0 {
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
	if got := request.UnknownFields(bulk); len(got) != 10 || !slices.Contains(got, "workflows[9].(field 77)") {
		t.Errorf("got %q, want the first ten fields", got)
	}
}

func TestPathsOfUnknownFieldsAndValues(t *testing.T) {
	for _, c := range []struct {
		request        proto.Message
		fields, values []string
	}{
		{request: transporttest.WithUnknownFields(&compat.StepActionEvent{}, 78, 77, 78), fields: []string{"(field 77)", "(field 78)"}},
		{request: &compat.StepActionEvent{EventTimestamp: transporttest.WithUnknownFields(timestamppb.Now(), 77)}, fields: []string{"event_timestamp.(field 77)"}},
		{
			request: &compat.WorkerRegisterRequest{SlotConfig: map[string]int32{"default": 1}, Labels: map[string]*compat.WorkerLabels{
				"a": transporttest.WithUnknownFields(&compat.WorkerLabels{}, 77), "b": {}, "c": transporttest.WithUnknownFields(&compat.WorkerLabels{}, 78),
			}},
			fields: []string{`labels["a"].(field 77)`, `labels["c"].(field 78)`},
		},
		{
			request: transporttest.WithUnknownFields(&compatv1.CreateWorkflowVersionRequest{Tasks: []*compatv1.CreateTaskOpts{{}, transporttest.WithUnknownFields(&compatv1.CreateTaskOpts{}, 77)}}, 16),
			fields:  []string{"requires_auth", "tasks[1].(field 77)"},
		},
		{request: transporttest.WithUnknownFields(&compatv1.DurableTaskWorkerStatusRequest{}, 3)},
		{request: transporttest.WithUnknownFields(&limpetv1.TaskDefinition{}, 15)}, // a reserved number
		{request: &compatv1.CreateWorkflowVersionRequest{Name: "w", Sticky: compatv1.StickyStrategy_HARD.Enum()}},
		{request: &compatv1.CreateWorkflowVersionRequest{Name: "w", Sticky: compatv1.StickyStrategy(9).Enum()}, values: []string{"sticky = 9"}},
	} {
		if fields, values := request.UnknownFields(c.request), request.UnknownValues(c.request); !slices.Equal(fields, c.fields) || !slices.Equal(values, c.values) {
			t.Errorf("%v: got the fields %q and the values %q, want %q and %q", c.request, fields, values, c.fields, c.values)
		}
	}
}
