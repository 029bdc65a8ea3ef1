package rpc_test

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

func TestRunDetailsAndEvents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		flow := workflowWithTasks("w", "a", "b<a", "c<b")
		flow.Tasks[0].Retries = 4
		f := newFixture(t, flow).withWorker("w:a", "w:b", "w:c")
		in := triggerRequest("w", `{"in":1}`)
		in.AdditionalMetadata = new(`{"b":"c"}`)
		run := string(f.client.Trigger(t, in))
		events := followRun(t, f.client, run)
		first := f.stream.Next(t)
		f.cluster.Advance(time.Second)
		began := timestamppb.New(f.cluster.Wall())
		f.stream.Started(t, first)
		f.cluster.Advance(time.Second)
		f.stream.Completed(t, first, `{"out":1}`)
		second := f.stream.Next(t)
		f.stream.Failed(t, second, "no paper")
		got, err := f.client.Admin.GetRunDetails(transporttest.Context(t), &compatv1.GetRunDetailsRequest{ExternalId: run})
		if err != nil {
			t.Fatal(err)
		}
		third := got.GetTaskRuns()["c"]
		if diff := cmp.Diff(&compatv1.GetRunDetailsResponse{
			Input: []byte(`{"in":1}`), Status: compatv1.RunStatus_FAILED, Done: true, AdditionalMetadata: []byte(`{"b":"c"}`), TaskRuns: map[string]*compatv1.TaskRunDetail{
				"a": {ExternalId: first.GetTaskRunExternalId(), ReadableId: "a", Status: compatv1.RunStatus_COMPLETED, Output: []byte(`{"out":1}`)},
				"b": {ExternalId: second.GetTaskRunExternalId(), ReadableId: "b", Status: compatv1.RunStatus_FAILED, Error: new("no paper")},
				"c": {ExternalId: third.GetExternalId(), ReadableId: "c", Status: compatv1.RunStatus_CANCELLED, Error: new(`the parent task "b" ended as FAILED`)},
			},
		}, got, protocmp.Transform()); diff != "" {
			t.Error(diff)
		}
		event := func(kind compat.ResourceEventType, at *timestamppb.Timestamp, payload string) {
			t.Helper()
			got, err := events.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(&compat.WorkflowEvent{
				WorkflowRunId: run, ResourceType: compat.ResourceType_RESOURCE_TYPE_STEP_RUN, ResourceId: first.GetTaskRunExternalId(), EventType: kind, EventTimestamp: at, EventPayload: payload,
				TaskRetries: new(int32(4)), RetryCount: new(int32(0)),
			}, got, protocmp.Transform()); diff != "" {
				t.Error(diff)
			}
		}
		event(compat.ResourceEventType_RESOURCE_EVENT_TYPE_STARTED, began, "")
		event(compat.ResourceEventType_RESOURCE_EVENT_TYPE_COMPLETED, timestamppb.New(began.AsTime().Add(time.Second)), `{"out":1}`)
		for {
			got, err := events.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if !got.GetHangup() {
				continue
			}
			if diff := cmp.Diff(&compat.WorkflowEvent{
				WorkflowRunId: run, ResourceType: compat.ResourceType_RESOURCE_TYPE_WORKFLOW_RUN, ResourceId: run, EventType: compat.ResourceEventType_RESOURCE_EVENT_TYPE_FAILED,
				EventTimestamp: timestamppb.New(f.cluster.Wall()), Hangup: true,
			}, got, protocmp.Transform()); diff != "" {
				t.Error(diff)
			}
			return
		}
	})
}

func TestDetailsLeaveOutTasksThatWaitForParents(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t, workflowWithTasks("w", "a", "b<a"))
		got, err := f.client.Admin.GetRunDetails(t.Context(), &compatv1.GetRunDetailsRequest{ExternalId: string(f.trigger("w"))})
		if a := got.GetTaskRuns()["a"]; err != nil || len(got.GetTaskRuns()) != 1 || a == nil || a.Output != nil {
			t.Errorf("got %v, %v, want only the task a, without an output", got, err)
		}
	})
}
