package rpc_test

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestScheduleWorkflow(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, oneTaskWorkflow("p"), oneTaskWorkflow("w")).withWorker("p:p")
		in := triggerRequest("p", "{}")
		in.AdditionalMetadata = new(`{"team":"red"}`)
		parent := f.client.Trigger(t, in)
		task := f.stream.Next(t).GetTaskRunExternalId()
		times := []*timestamppb.Timestamp{timestamppb.New(f.cluster.Wall().Add(time.Hour)), timestamppb.New(f.cluster.Wall().Add(2 * time.Hour))}
		r := &compat.ScheduleWorkflowRequest{
			Name: "w", Schedules: times, Input: `{"a":1}`, AdditionalMetadata: new(`{"b":"c"}`), Priority: new(int32(2)), ParentId: new(string(parent)), ParentTaskRunExternalId: &task,
		}
		got, err := f.client.Workflows.ScheduleWorkflow(transporttest.Context(t), r)
		if err != nil || len(got.GetScheduledWorkflows()) != 2 {
			t.Fatal(got, err)
		}
		view := f.cluster.View()
		flow, _ := view.Workflow(f.cluster.Tenant, "w")
		version, _ := view.Version(flow.Latest)
		made := timestamppb.New(time.Unix(0, version.CreatedWall))
		want := &compat.WorkflowVersion{Id: string(version.ID), WorkflowId: string(flow.ID), Order: 1, CreatedAt: made, UpdatedAt: made}
		for i, at := range times {
			id := got.GetScheduledWorkflows()[i].GetId()
			want.ScheduledWorkflows = append(want.ScheduledWorkflows, &compat.ScheduledWorkflow{Id: id, TriggerAt: at})
			x, _ := view.Schedule(state.ScheduleID(id))
			if x.Due != at.AsTime().UnixNano() || x.Workflow != flow.ID || string(x.Input) != `{"a":1}` || x.Priority != 2 || x.ParentRun != parent || string(x.ParentTaskRun) != task {
				t.Errorf("got schedule %+v", x)
			}
			if text := string(x.Metadata); !strings.Contains(text, `"b":"c"`) || !strings.Contains(text, `"team":"red"`) {
				t.Errorf("got metadata %s", text)
			}
		}
		if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
			t.Error(diff)
		}
		for key, warning := range map[string]string{"": "", "k": "child_key"} {
			r.ChildKey = &key
			wantWarning(t, "child key "+key, warningsOf(t, f.client, compat.WorkflowService_ScheduleWorkflow_FullMethodName, r), warning)
		}
		r.Schedules = nil
		_, err = f.client.Workflows.ScheduleWorkflow(transporttest.Context(t), r)
		transporttest.WantError(t, err, transporttest.Invalid("schedules"))
	})
}
