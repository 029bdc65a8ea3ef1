package rpc_test

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	noSuchID       = "0190d3a4-0000-7000-8000-00000000000a"
	maxTestMessage = 64 << 10
)

// The few sentences in this table are those of the published engine, on which programs can depend.
func TestInvalidCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{MaxMessage: maxTestMessage}, oneTaskWorkflow("w"), hardWorkflow("s"))
		put := func(r *compatv1.CreateWorkflowVersionRequest) func(context.Context) error {
			return func(ctx context.Context) error { _, err := f.client.Admin.PutWorkflow(ctx, r); return err }
		}
		start := func(change func(*compatv1.TriggerWorkflowRequest)) func(context.Context) error {
			return func(ctx context.Context) error {
				r := triggerRequest("w", "{}")
				change(r)
				_, err := f.client.Workflows.TriggerWorkflow(ctx, r)
				return err
			}
		}
		event := func(id string, kind compat.StepActionEventType) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := f.client.Dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{TaskRunExternalId: id, EventType: kind, EventPayload: "{}"})
				return err
			}
		}
		listen := func(id string) func(context.Context) error {
			return func(ctx context.Context) error {
				stream, err := f.client.Dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: id})
				if err == nil {
					_, err = stream.Recv()
				}
				return err
			}
		}
		for _, c := range []struct {
			name string
			call func(context.Context) error
			want transporttest.Error
		}{
			{"unknown workflow", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name = "nowhere" }), transporttest.Error{Code: codes.NotFound, Field: "name", Got: "nowhere"}},
			{"no workflow", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name = "" }), transporttest.Invalid("name")},
			{"bad priority", start(func(r *compatv1.TriggerWorkflowRequest) { r.Priority = proto.Int32(7) }), transporttest.Invalid("priority", "priority must be between 1 and 3, got 7")},
			{"bad input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `{"a":` }), transporttest.Error{Code: codes.InvalidArgument, Field: "input", Got: `{"a":`}},
			{"bad metadata", start(func(r *compatv1.TriggerWorkflowRequest) { r.AdditionalMetadata = new("[1]") }), transporttest.Error{Code: codes.InvalidArgument, Field: "additional_metadata", Got: "[1]"}},
			{"bad desired worker", start(func(r *compatv1.TriggerWorkflowRequest) { r.DesiredWorkerId = new("x") }), transporttest.Error{Code: codes.InvalidArgument, Field: "desired_worker_id", Got: "x", Reason: fsm.CodeInvalid.String()}},
			{"bad parent", start(func(r *compatv1.TriggerWorkflowRequest) { r.ParentTaskRunExternalId = new("x") }), transporttest.Invalid("parent_task_run_external_id", `"x"`)},
			{"unknown desired worker", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name, r.DesiredWorkerId = "s", new(noSuchID) }), transporttest.Error{Code: codes.InvalidArgument, Cause: cause.DesiredWorkerUnknown, Got: noSuchID}},
			{"large input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `"` + strings.Repeat("x", maxTestMessage-1) + `"` }), transporttest.Invalid("request", "65536")},
			{"very large input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `"` + strings.Repeat("x", 8*maxTestMessage) + `"` }), transporttest.Error{Code: codes.ResourceExhausted, Names: []string{"262144"}}},
			{"bulk", func(ctx context.Context) error {
				_, err := f.client.Workflows.BulkTriggerWorkflow(ctx, &compat.BulkTriggerWorkflowRequest{
					Workflows: []*compatv1.TriggerWorkflowRequest{triggerRequest("w", "{}"), triggerRequest("w", "x")},
				})
				return err
			}, transporttest.Invalid("workflows[1].input", `"x"`)},
			{"cycle", put(workflowWithTasks("loop", "a<b", "b<a")), transporttest.Error{Code: codes.InvalidArgument, Cause: cause.ParentsInCircle}},
			{"unknown parent", put(workflowWithTasks("lost", "a<z")), transporttest.Error{Code: codes.InvalidArgument, Cause: cause.TaskParentUnknown, Got: "z"}},
			{"task twice", put(workflowWithTasks("twice", "a", "a")), transporttest.Error{Code: codes.InvalidArgument, Cause: cause.TaskNameTaken, Got: "a"}},
			{"no tasks", put(workflowWithTasks("none")), transporttest.Invalid("tasks")},
			{"unknown worker listens", listen(noSuchID), transporttest.Error{Code: codes.NotFound, Field: "worker_id", Got: noSuchID}},
			{"bad worker listens", listen("x"), transporttest.Invalid("worker_id", `"x"`)},
			{"unknown worker's heartbeat", func(ctx context.Context) error {
				_, err := f.client.Dispatcher.Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: noSuchID})
				return err
			}, transporttest.Error{Code: codes.NotFound, Field: "worker_id", Got: noSuchID}},
			{"unknown worker's labels", func(ctx context.Context) error {
				_, err := f.client.Dispatcher.UpsertWorkerLabels(ctx, &compat.UpsertWorkerLabelsRequest{WorkerId: noSuchID})
				return err
			}, transporttest.Error{Code: codes.NotFound, Field: "worker_id", Got: noSuchID}},
			{"bad task run", event("x", compat.StepActionEventType_STEP_EVENT_TYPE_STARTED), transporttest.Invalid("task_run_external_id", `"x"`)},
			{"unknown task run", event(noSuchID, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED), transporttest.Invalid("task_run_external_id", "invalid task external run id")},
			{"no event type", event(noSuchID, compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN), transporttest.Invalid("event_type")},
			{"unknown run", func(ctx context.Context) error {
				_, err := f.client.Admin.GetRunDetails(ctx, &compatv1.GetRunDetailsRequest{ExternalId: noSuchID})
				return err
			}, transporttest.Error{Code: codes.NotFound, Cause: cause.RunNotHere, Names: []string{"workflow run not found"}}},
			{"cancel nothing", func(ctx context.Context) error {
				_, err := f.client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{})
				return err
			}, transporttest.Invalid("external_ids", "filter")},
			{"bad filter", func(ctx context.Context) error {
				_, err := f.client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{Statuses: []string{"LOST"}}})
				return err
			}, transporttest.Invalid("filter.statuses[0]", "LOST")},
			{"an input that is not an object", func(ctx context.Context) error {
				_, err := f.client.Admin.TriggerWorkflowRun(ctx, &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", Input: []byte("[1,2]")})
				return err
			}, transporttest.Error{Code: codes.InvalidArgument, Field: "input", Got: "[1,2]"}},
			{"a method that is not supported", func(ctx context.Context) error {
				_, err := f.client.Dispatcher.SendGroupKeyActionEvent(ctx, &compat.GroupKeyActionEvent{})
				return err
			}, transporttest.Error{Code: codes.Unimplemented, Names: []string{"/Dispatcher/SendGroupKeyActionEvent", "Limpet"}}},
			{"a rate limit without a key", func(ctx context.Context) error {
				_, err := f.client.Workflows.PutRateLimit(ctx, &compat.PutRateLimitRequest{Limit: 1})
				return err
			}, transporttest.Invalid("key")},
			{"a call for a durable task", func(ctx context.Context) error {
				_, err := f.client.Durable.RegisterDurableEvent(ctx, &compatv1.RegisterDurableEventRequest{})
				return err
			}, transporttest.Error{Code: codes.Unimplemented, Names: []string{"/v1.V1Dispatcher/RegisterDurableEvent"}}},
			{"an unknown method", func(ctx context.Context) error {
				return f.client.Conn.Invoke(ctx, "/Dispatcher/Dance", &compat.GetVersionRequest{}, &compat.GetVersionResponse{})
			}, transporttest.Error{Code: codes.Unimplemented, Names: []string{"/Dispatcher/Dance"}}},
		} {
			transporttest.Case(t, c.name, func() {
				transporttest.WantError(t, c.call(transporttest.Context(t)), c.want)
			})
		}
	})
}

// Each request has one invalid field, and names objects that don't exist. So the error must be about the form.
func TestInvalidFieldIsNamed(t *testing.T) {
	type requests = map[string]proto.Message // by the name of the invalid field
	long, times := strings.Repeat("x", 1025), []*timestamppb.Timestamp{{Seconds: 1}}
	twoValues := map[string]*compat.WorkerLabels{"k": {StrValue: new("a"), IntValue: new(int32(1))}}
	type v0 = *compat.CreateWorkflowVersionOpts
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		for method, cases := range map[string]requests{
			compatv1.AdminService_TriggerWorkflowRun_FullMethodName: {
				"workflow_name":       &compatv1.TriggerWorkflowRunRequest{},
				"priority":            &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", Priority: new(int32(0))},
				"additional_metadata": &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", AdditionalMetadata: []byte("[]")},
				`desired_worker_labels["k"]`: &compatv1.TriggerWorkflowRunRequest{
					WorkflowName: "w", DesiredWorkerLabels: map[string]*compatv1.DesiredWorkerLabels{"k": {Required: new(true)}},
				},
			},
			compatv1.AdminService_GetRunDetails_FullMethodName: {"external_id": &compatv1.GetRunDetailsRequest{ExternalId: "x"}},
			compatv1.AdminService_ReplayTasks_FullMethodName: {
				"external_ids[0]":               &compatv1.ReplayTasksRequest{ExternalIds: []string{"x"}, Filter: &compatv1.TasksFilter{}},
				"filter.workflow_ids[1]":        &compatv1.ReplayTasksRequest{Filter: &compatv1.TasksFilter{WorkflowIds: []string{noSuchID, "x"}}},
				"filter.additional_metadata[1]": &compatv1.ReplayTasksRequest{Filter: &compatv1.TasksFilter{AdditionalMetadata: []string{"k:v", "k"}}},
			},
			compat.WorkflowService_TriggerWorkflow_FullMethodName: {
				"child_key": &compatv1.TriggerWorkflowRequest{Name: "w", ChildKey: &long},
				`desired_worker_labels["k"]`: &compatv1.TriggerWorkflowRequest{
					Name: "w", DesiredWorkerLabels: map[string]*compatv1.DesiredWorkerLabels{"k": {Required: new(true)}},
				},
			},
			compat.WorkflowService_PutWorkflow_FullMethodName: {
				"opts.name":                     workflowV0(func(o v0) { o.Name = "" }),
				"opts.jobs":                     workflowV0(func(o v0) { o.Jobs = nil }),
				"opts.default_priority":         workflowV0(func(o v0) { o.DefaultPriority = new(int32(4)) }),
				"opts.schedule_timeout":         workflowV0(func(o v0) { o.ScheduleTimeout = new("soon") }),
				"opts.on_failure_job.steps":     workflowV0(func(o v0) { o.OnFailureJob = &compat.CreateWorkflowJobOpts{} }),
				"opts.jobs[0].steps[0].timeout": workflowV0(func(o v0) { o.Jobs[0].Steps[0].Timeout = "60" }),
				"opts.jobs[0].steps[0].retries": workflowV0(func(o v0) { o.Jobs[0].Steps[0].Retries = -1 }),
				"sticky":                        workflowV0(func(o v0) { o.Sticky = new(compat.StickyStrategy(9)) }),
			},
			compat.WorkflowService_ScheduleWorkflow_FullMethodName: {
				"name":                        &compat.ScheduleWorkflowRequest{Schedules: times},
				"input":                       &compat.ScheduleWorkflowRequest{Name: "w", Schedules: times, Input: "[]"},
				"priority":                    &compat.ScheduleWorkflowRequest{Name: "w", Schedules: times, Priority: new(int32(4))},
				"parent_id":                   &compat.ScheduleWorkflowRequest{Name: "w", Schedules: times, ParentId: new("x")},
				"parent_task_run_external_id": &compat.ScheduleWorkflowRequest{Name: "w", Schedules: times, ParentTaskRunExternalId: new("x")},
			},
			compat.WorkflowService_PutRateLimit_FullMethodName: {
				"limit":    &compat.PutRateLimitRequest{Key: "k", Limit: -1},
				"duration": &compat.PutRateLimitRequest{Key: "k", Duration: 7},
			},
			compat.WorkflowService_PauseRateLimit_FullMethodName: {
				"paused_until": &compat.PauseRateLimitRequest{Key: "k", PausedUntil: &timestamppb.Timestamp{Seconds: -1}},
			},
			compat.EventsService_ReplaySingleEvent_FullMethodName: {"event_id": &compat.ReplayEventRequest{EventId: "x"}},
			compat.EventsService_PutLog_FullMethodName: {
				"task_run_external_id": &compat.PutLogRequest{TaskRunExternalId: "x"},
				"metadata":             &compat.PutLogRequest{TaskRunExternalId: noSuchID, Metadata: "{"},
			},
			compat.EventsService_PutStreamEvent_FullMethodName: {
				"task_run_external_id": &compat.PutStreamEventRequest{TaskRunExternalId: "x"},
				"event_index":          &compat.PutStreamEventRequest{TaskRunExternalId: noSuchID, EventIndex: new(int64(-1))},
			},
			compat.Dispatcher_Register_FullMethodName: {
				"worker_name":                   &compat.WorkerRegisterRequest{},
				"actions[1]":                    workerRequest("w:w", ""),
				"slots":                         &compat.WorkerRegisterRequest{WorkerName: "w", Slots: new(int32(0))},
				`slot_config["gpu"]`:            &compat.WorkerRegisterRequest{WorkerName: "w", SlotConfig: map[string]int32{"gpu": -1}},
				`labels["k"]`:                   &compat.WorkerRegisterRequest{WorkerName: "w", Labels: twoValues},
				"runtime_info.os":               &compat.WorkerRegisterRequest{WorkerName: "w", RuntimeInfo: &compat.RuntimeInfo{Os: &long}},
				"runtime_info.sdk_version":      &compat.WorkerRegisterRequest{WorkerName: "w", RuntimeInfo: &compat.RuntimeInfo{SdkVersion: &long}},
				"runtime_info.language_version": &compat.WorkerRegisterRequest{WorkerName: "w", RuntimeInfo: &compat.RuntimeInfo{LanguageVersion: &long}},
				"labels[limpet.generation]": &compat.WorkerRegisterRequest{
					WorkerName: "w", Labels: map[string]*compat.WorkerLabels{limpetv1.LabelGeneration: {StrValue: new(long[:257])}},
				},
			},
			compat.Dispatcher_UpsertWorkerLabels_FullMethodName: {
				"worker_id":   &compat.UpsertWorkerLabelsRequest{WorkerId: "x"},
				`labels["k"]`: &compat.UpsertWorkerLabelsRequest{WorkerId: noSuchID, Labels: twoValues},
			},
			compat.Dispatcher_SendStepActionEvent_FullMethodName: {"event_type": &compat.StepActionEvent{TaskRunExternalId: noSuchID, EventType: 99}},
			compat.Dispatcher_Heartbeat_FullMethodName:           {"worker_id": &compat.HeartbeatRequest{WorkerId: "x"}},
			compat.Dispatcher_Unsubscribe_FullMethodName:         {"worker_id": &compat.WorkerUnsubscribeRequest{WorkerId: "x"}},
			compat.Dispatcher_RefreshTimeout_FullMethodName:      {"task_run_external_id": &compat.RefreshTimeoutRequest{TaskRunExternalId: "x"}},
			compat.Dispatcher_ReleaseSlot_FullMethodName:         {"task_run_external_id": &compat.ReleaseSlotRequest{TaskRunExternalId: "x"}},
			compat.Dispatcher_RestoreEvictedTask_FullMethodName:  {"task_run_external_id": &compat.RestoreEvictedTaskRequest{TaskRunExternalId: "x"}},
			limpetv1.Member_GetPlace_FullMethodName:              {"worker_id": &limpetv1.GetPlaceRequest{WorkerId: "x"}},
			limpetv1.Member_ReportExit_FullMethodName:            {"worker_id": &limpetv1.ReportExitRequest{WorkerId: "x", Incarnation: "p1"}},
			limpetv1.Member_FindStaleKeys_FullMethodName:         {"keys[0].fence": &limpetv1.FindStaleKeysRequest{WorkerId: noSuchID, Keys: []*limpetv1.FencedKey{{Space: "chat", Key: "1"}}}},
			limpetv1.Member_RenewFence_FullMethodName:            {"task_run_id": &limpetv1.RenewFenceRequest{WorkerId: noSuchID, TaskRunId: "x"}},
			limpetv1.Member_DrainWorker_FullMethodName:           {"deadline_ms": &limpetv1.DrainWorkerRequest{WorkerId: noSuchID, DeadlineMs: -1}},
		} {
			for field, r := range cases {
				if err := f.client.Conn.Invoke(t.Context(), method, r, &compat.HeartbeatResponse{}); !transporttest.Invalid(field).Matches(err) {
					t.Errorf("%s returned %v, want InvalidArgument for %s", method, err, field)
				}
			}
		}
	})
}

func TestInvalidSubscriptionToEventsIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		for _, r := range []*compat.SubscribeToWorkflowEventsRequest{{}, {WorkflowRunId: new("x")}, {AdditionalMetaKey: new("team")}, {AdditionalMetaValue: new("red")}} {
			stream, err := f.client.Dispatcher.SubscribeToWorkflowEvents(transporttest.Context(t), r)
			f.must(stream, err)
			transporttest.WantError(t, secondError(stream.Recv()), transporttest.Invalid("workflow_run_id"))
		}
		transporttest.WantError(t, followRun(t, f.client, noSuchID).WaitForEnd(), transporttest.Error{Code: codes.NotFound, Got: noSuchID})
	})
}

// tokenError describes the error with which the node's verifier refuses an authorization header.
func tokenError(node *transporttest.Node, header string) transporttest.Error {
	_, err := node.Verifier.VerifyCall(metadata.NewIncomingContext(context.Background(), metadata.Pairs("authorization", header)))
	return transporttest.Error{Code: codes.Unauthenticated, Is: err}
}

func TestCallsAndStreamsNeedToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		node := cluster.Nodes[0]
		client := compat.NewDispatcherClient(node.Dial(t, ""))
		for _, c := range []struct{ name, header string }{
			{"none", ""},
			{"no scheme", "x"},
			{"not a JWT", "bearer x.y"},
		} {
			transporttest.Case(t, c.name, func() {
				ctx, want := transporttest.Context(t), tokenError(node, c.header)
				if c.header != "" {
					ctx = metadata.AppendToOutgoingContext(ctx, "authorization", c.header)
				}
				_, err := client.GetVersion(ctx, &compat.GetVersionRequest{})
				transporttest.WantError(t, err, want)
				stream, err := client.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: noSuchID})
				if err == nil {
					_, err = stream.Recv()
				}
				transporttest.WantError(t, err, want)
			})
		}
		if n := transporttest.MetricValue(t, node.Metrics, `limpet_calls_total{code="Unauthenticated",method="/Dispatcher/GetVersion"}`); n == 0 {
			t.Error("the calls are not in the metric")
		}
	})
}

func TestTooLargeTaskFails(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{MaxMessage: maxTestMessage})
		client := cluster.Nodes[0].Client(t, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxTestMessage)))
		client.PutWorkflow(t, workflowWithTasks("big", "a", "b", "c<a,b"))
		stream := client.Listen(t, client.Register(t, workerRequest("big:a", "big:b", "big:c")))
		s := subscribe(t, client, client.Trigger(t, triggerRequest("big", "{}")))
		for range 2 {
			stream.Completed(t, stream.Next(t), `"`+strings.Repeat("x", maxTestMessage*3/4)+`"`)
		}
		if got := resultsByTask(s.next())["c"]; !strings.HasPrefix(got, "!") || !strings.Contains(got, "65536") {
			t.Errorf("got result %.200q", got)
		}
	})
}

// In an earlier build, reports that were larger than a message were refused and lost. So the attempt ran until its
// timeout, and so did each retry.
func TestTooLargeReportEndsAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixtureWith(t, transporttest.Config{MaxMessage: maxTestMessage}, oneTaskWorkflow("w")).withWorker("w:w")
		for _, c := range []struct {
			name, want string
			report     func(a *compat.AssignedAction, text string)
		}{
			{"an output", "131074", func(a *compat.AssignedAction, text string) { f.stream.Completed(t, a, `"`+text+`"`) }},
			{"an error", "xxxx", func(a *compat.AssignedAction, text string) { f.stream.Failed(t, a, text) }},
		} {
			run := f.trigger("w")
			c.report(f.stream.Next(t), strings.Repeat("x", 2*maxTestMessage))
			r, _ := f.cluster.View().Run(run)
			if task, _ := f.cluster.View().TaskRun(r.Tasks[0]); task.Status != state.Failed || !strings.Contains(task.Error, c.want) || len(task.Error) > maxTestMessage {
				t.Errorf("%s: the task run is %s with %d bytes: %.100s", c.name, task.Status, len(task.Error), task.Error)
			}
		}
		a := f.assignTask()
		f.stream.Completed(t, a, `"`+strings.Repeat("x", maxTestMessage-2)+`"`)
		wantTaskStatus(t, f.cluster, a, state.Completed)
		if n := transporttest.MetricValue(t, f.node.Metrics, "limpet_oversized_total"); n != 1 {
			t.Errorf("got %v oversized payloads in the metric, want 1", n)
		}
	})
}
