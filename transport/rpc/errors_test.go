package rpc_test

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

const (
	noSuchID       = "0190d3a4-0000-7000-8000-00000000000a"
	maxTestMessage = 64 << 10
)

func TestInvalidCalls(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{MaxMessage: maxTestMessage})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		sticky := oneTaskWorkflow("s")
		sticky.Sticky = compatv1.StickyStrategy_HARD.Enum()
		client.PutWorkflow(t, sticky)
		put := func(r *compatv1.CreateWorkflowVersionRequest) func(context.Context) error {
			return func(ctx context.Context) error { _, err := client.Admin.PutWorkflow(ctx, r); return err }
		}
		start := func(change func(*compatv1.TriggerWorkflowRequest)) func(context.Context) error {
			return func(ctx context.Context) error {
				r := triggerRequest("w", "{}")
				change(r)
				_, err := client.Workflows.TriggerWorkflow(ctx, r)
				return err
			}
		}
		event := func(id string, kind compat.StepActionEventType) func(context.Context) error {
			return func(ctx context.Context) error {
				_, err := client.Dispatcher.SendStepActionEvent(ctx, &compat.StepActionEvent{TaskRunExternalId: id, EventType: kind, EventPayload: "{}"})
				return err
			}
		}
		listen := func(id string) func(context.Context) error {
			return func(ctx context.Context) error {
				stream, err := client.Dispatcher.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: id})
				if err == nil {
					_, err = stream.Recv()
				}
				return err
			}
		}
		for _, c := range []struct {
			name string
			call func(context.Context) error
			code codes.Code
			part string
		}{
			{"unknown workflow", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name = "nowhere" }), codes.NotFound, `name "nowhere"`},
			{"no workflow", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name = "" }), codes.InvalidArgument, "name"},
			{"bad priority", start(func(r *compatv1.TriggerWorkflowRequest) { r.Priority = proto.Int32(7) }), codes.InvalidArgument, "priority must be between 1 and 3, got 7"},
			{"bad input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `{"a":` }), codes.InvalidArgument, `input "{\"a\":": must be valid JSON`},
			{"bad metadata", start(func(r *compatv1.TriggerWorkflowRequest) { r.AdditionalMetadata = textPointer("[1]") }), codes.InvalidArgument, "must be a JSON object"},
			{"bad desired worker", start(func(r *compatv1.TriggerWorkflowRequest) { r.DesiredWorkerId = textPointer("x") }), codes.InvalidArgument, `desired_worker_id "x": must be a valid UUID`},
			{"bad parent", start(func(r *compatv1.TriggerWorkflowRequest) { r.ParentTaskRunExternalId = textPointer("x") }), codes.InvalidArgument, `parent_task_run_external_id "x"`},
			{"unknown desired worker", start(func(r *compatv1.TriggerWorkflowRequest) { r.Name, r.DesiredWorkerId = "s", textPointer(noSuchID) }), codes.InvalidArgument, noSuchID},
			{"large input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `"` + strings.Repeat("x", maxTestMessage-1) + `"` }), codes.InvalidArgument, "the limit is 65536 bytes"},
			{"very large input", start(func(r *compatv1.TriggerWorkflowRequest) { r.Input = `"` + strings.Repeat("x", 8*maxTestMessage) + `"` }), codes.ResourceExhausted, "larger than max"},
			{"bulk", func(ctx context.Context) error {
				_, err := client.Workflows.BulkTriggerWorkflow(ctx, &compat.BulkTriggerWorkflowRequest{
					Workflows: []*compatv1.TriggerWorkflowRequest{triggerRequest("w", "{}"), triggerRequest("w", "x")},
				})
				return err
			}, codes.InvalidArgument, `workflows[1].input "x"`},
			{"cycle", put(workflowWithTasks("loop", "a<b", "b<a")), codes.InvalidArgument, "the parents form a cycle"},
			{"unknown parent", put(workflowWithTasks("lost", "a<z")), codes.InvalidArgument, "z"},
			{"task twice", put(workflowWithTasks("twice", "a", "a")), codes.InvalidArgument, "a"},
			{"no tasks", put(workflowWithTasks("none")), codes.InvalidArgument, "must have at least one task"},
			{"unknown worker listens", listen(noSuchID), codes.NotFound, noSuchID},
			{"bad worker listens", listen("x"), codes.InvalidArgument, `worker_id "x"`},
			{"unknown worker's heartbeat", func(ctx context.Context) error {
				_, err := client.Dispatcher.Heartbeat(ctx, &compat.HeartbeatRequest{WorkerId: noSuchID})
				return err
			}, codes.NotFound, noSuchID},
			{"unknown worker's labels", func(ctx context.Context) error {
				_, err := client.Dispatcher.UpsertWorkerLabels(ctx, &compat.UpsertWorkerLabelsRequest{WorkerId: noSuchID})
				return err
			}, codes.NotFound, noSuchID},
			{"bad task run", event("x", compat.StepActionEventType_STEP_EVENT_TYPE_STARTED), codes.InvalidArgument, `task_run_external_id "x"`},
			{"unknown task run", event(noSuchID, compat.StepActionEventType_STEP_EVENT_TYPE_COMPLETED), codes.InvalidArgument, "invalid task external run id"},
			{"no event type", event(noSuchID, compat.StepActionEventType_STEP_EVENT_TYPE_UNKNOWN), codes.InvalidArgument, "event_type"},
			{"unknown run", func(ctx context.Context) error {
				_, err := client.Admin.GetRunDetails(ctx, &compatv1.GetRunDetailsRequest{ExternalId: noSuchID})
				return err
			}, codes.NotFound, "workflow run not found"},
			{"cancel nothing", func(ctx context.Context) error {
				_, err := client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{})
				return err
			}, codes.InvalidArgument, "either external_ids or filter"},
			{"bad filter", func(ctx context.Context) error {
				_, err := client.Admin.CancelTasks(ctx, &compatv1.CancelTasksRequest{Filter: &compatv1.TasksFilter{Statuses: []string{"LOST"}}})
				return err
			}, codes.InvalidArgument, `filter.statuses[0] "LOST"`},
			{"an input that is not an object", func(ctx context.Context) error {
				_, err := client.Admin.TriggerWorkflowRun(ctx, &compatv1.TriggerWorkflowRunRequest{WorkflowName: "w", Input: []byte("[1,2]")})
				return err
			}, codes.InvalidArgument, `input "[1,2]": must be a JSON object`},
			{"a method that is not supported", func(ctx context.Context) error {
				_, err := client.Dispatcher.SendGroupKeyActionEvent(ctx, &compat.GroupKeyActionEvent{})
				return err
			}, codes.Unimplemented, "method /Dispatcher/SendGroupKeyActionEvent is not supported by this version of Limpet"},
			{"a rate limit without a key", func(ctx context.Context) error {
				_, err := client.Workflows.PutRateLimit(ctx, &compat.PutRateLimitRequest{Limit: 1})
				return err
			}, codes.InvalidArgument, "key"},
			{"a call for a durable task", func(ctx context.Context) error {
				_, err := client.Durable.RegisterDurableEvent(ctx, &compatv1.RegisterDurableEventRequest{})
				return err
			}, codes.Unimplemented, "method /v1.V1Dispatcher/RegisterDurableEvent is not supported"},
			{"an unknown method", func(ctx context.Context) error {
				return client.Conn.Invoke(ctx, "/Dispatcher/Dance", &compat.GetVersionRequest{}, &compat.GetVersionResponse{})
			}, codes.Unimplemented, "method /Dispatcher/Dance is not supported"},
		} {
			transporttest.Case(t, c.name, func() {
				wantStatus(t, c.call(transporttest.Context(t)), c.code, c.part)
			})
		}
	})
}

func TestCallsAndStreamsNeedToken(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{})
		node := cluster.Nodes[0]
		client := compat.NewDispatcherClient(node.Dial(t, ""))
		for _, c := range []struct{ name, header, part string }{
			{"none", "", "missing token"},
			{"no scheme", "x", "malformed authorization"},
			{"not a JWT", "bearer x.y", "malformed token: it must have 3 parts"},
		} {
			transporttest.Case(t, c.name, func() {
				ctx := transporttest.Context(t)
				if c.header != "" {
					ctx = metadata.AppendToOutgoingContext(ctx, "authorization", c.header)
				}
				_, err := client.GetVersion(ctx, &compat.GetVersionRequest{})
				wantStatus(t, err, codes.Unauthenticated, c.part)
				stream, err := client.ListenV2(ctx, &compat.WorkerListenRequest{WorkerId: noSuchID})
				if err == nil {
					_, err = stream.Recv()
				}
				wantStatus(t, err, codes.Unauthenticated, c.part)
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
		if got := resultsByTask(s.next())["c"]; !strings.Contains(got, "!the task cannot be delivered") || !strings.Contains(got, "the limit is 65536 bytes") {
			t.Errorf("got result %.200q", got)
		}
	})
}

// In an earlier build, reports that were larger than a message were refused and lost. So the attempt ran until its
// timeout, and so did each retry.
func TestTooLargeReportEndsAttempt(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		cluster := transporttest.New(t, transporttest.Config{MaxMessage: maxTestMessage})
		client := cluster.Nodes[0].Client(t)
		client.PutWorkflow(t, oneTaskWorkflow("w"))
		stream := client.Listen(t, client.Register(t, workerRequest("w:w")))
		for _, c := range []struct {
			name, want string
			report     func(a *compat.AssignedAction, text string)
		}{
			{"an output", "the output of the task has 131074 bytes, but the limit is 65536 bytes", func(a *compat.AssignedAction, text string) { stream.Completed(t, a, `"`+text+`"`) }},
			{"an error", "xxxx", func(a *compat.AssignedAction, text string) { stream.Failed(t, a, text) }},
		} {
			run := client.Trigger(t, triggerRequest("w", "{}"))
			c.report(stream.Next(t), strings.Repeat("x", 2*maxTestMessage))
			r, _ := cluster.View().Run(run)
			if task, _ := cluster.View().TaskRun(r.Tasks[0]); task.Status != state.Failed || !strings.Contains(task.Error, c.want) || len(task.Error) > maxTestMessage {
				t.Errorf("%s: the task run is %s with %d bytes: %.100s", c.name, task.Status, len(task.Error), task.Error)
			}
		}
	})
}
