package rpc_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// The tests in this file make calls with several elements, of which the first is ordinary.

// describeRun returns the properties of a run that a caller can choose.
func describeRun(view state.View, id string) string {
	r, _ := view.Run(state.RunID(id))
	v, _ := view.Version(r.Version)
	return fmt.Sprintf("%s %s %d on_lost=%v red=%t", v.Name, r.Input, r.Priority, r.OnLost != 0, strings.Contains(string(r.Metadata), `"team":"red"`))
}

func TestEachRunOfBulkTriggerKeepsItsOwnOptions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newTwoNodes(t)
		parent := e.start("w")
		answer, err := e.remote.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{
			{Name: "unserved", Input: `{"n":0}`},
			{Name: "picky", Input: `{"n":1}`, Priority: new(int32(3)), AdditionalMetadata: new(`{"limpet.on_lost":"fail"}`)},
			{Name: "unserved", Input: `{"n":2}`, ParentTaskRunExternalId: new(parent.GetTaskRunExternalId())},
			{Name: "unserved", Input: `{"n":3}`, ParentTaskRunExternalId: new(parent.GetTaskRunExternalId())},
			{Name: "unserved", Input: `{"n":4}`},
		}})
		e.must(answer, err)
		var got []string
		for _, id := range answer.GetWorkflowRunIds() {
			got = append(got, describeRun(e.cluster.View(), id))
		}
		if diff := cmp.Diff([]string{
			`unserved {"n":0} 1 on_lost=false red=false`, `picky {"n":1} 3 on_lost=true red=false`, `unserved {"n":2} 1 on_lost=false red=true`,
			`unserved {"n":3} 1 on_lost=false red=true`, `unserved {"n":4} 1 on_lost=false red=false`,
		}, got); diff != "" {
			t.Error(diff)
		}
	})
}

func TestEachEventOfBulkPushKeepsItsOwnOptions(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newTwoNodes(t)
		sent := []*compat.PushEventRequest{
			{Key: "other", Payload: `{"n":0}`},
			{Key: "go", Payload: `{"n":1}`, Priority: new(int32(3)), Scope: new("eu"), AdditionalMetadata: new(`{"team":"red"}`)},
			{Key: "go", Payload: `{"n":2}`},
		}
		answer, err := e.remote.Events.BulkPush(t.Context(), &compat.BulkPushEventRequest{Events: sent})
		if err != nil || len(answer.GetEvents()) != len(sent) {
			t.Fatalf("got %v, %v, want %d events", answer, err, len(sent))
		}
		view := e.cluster.View()
		for i, x := range answer.GetEvents() {
			stored, ok := view.Event(x.GetEventId())
			if !ok || x.GetKey() != sent[i].GetKey() || x.GetPayload() != sent[i].GetPayload() || x.GetScope() != sent[i].GetScope() ||
				stored.Scope != x.GetScope() || string(stored.Payload) != x.GetPayload() || !strings.Contains(string(stored.Metadata), x.GetEventId()) {
				t.Errorf("event %d: got the answer %v and the stored event %+v, want %v", i, x, stored, sent[i])
			}
		}
		var got []string
		for _, a := range e.tasks.Arrived(t) {
			got = append(got, describeRun(view, a.GetWorkflowRunId()))
		}
		slices.Sort(got)
		if diff := cmp.Diff([]string{`w {"n":1} 3 on_lost=false red=true`, `w {"n":2} 1 on_lost=false red=false`}, got); diff != "" {
			t.Error(diff)
		}
	})
}

func TestWrongSecondElementRefusesWholeCall(t *testing.T) {
	type request struct {
		method string
		build  func(held *compat.AssignedAction) proto.Message
		want   transporttest.Error
	}
	invalid := transporttest.Invalid
	runs := func(second *compatv1.TriggerWorkflowRequest, want transporttest.Error) request {
		return request{compat.WorkflowService_BulkTriggerWorkflow_FullMethodName, func(*compat.AssignedAction) proto.Message {
			return &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{{Name: "w"}, second, {Name: "w"}}}
		}, want}
	}
	events := func(second *compat.PushEventRequest, field string) request {
		return request{compat.EventsService_BulkPush_FullMethodName, func(*compat.AssignedAction) proto.Message {
			return &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{{Key: "go"}, second, {Key: "go"}}}
		}, invalid("events[1]." + field)}
	}
	reports := func(second *compat.BatchActionEventItem, field string) request {
		return request{compat.Dispatcher_SendBatchActionEvent_FullMethodName, func(a *compat.AssignedAction) proto.Message {
			return &compat.BatchActionEvent{JobId: a.GetJobRunId(), EventType: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED, Items: []*compat.BatchActionEventItem{
				{TaskRunExternalId: a.GetTaskRunExternalId()}, second,
			}}
		}, invalid("items[1]." + field)}
	}
	for name, c := range map[string]request{
		"the name of a run":     runs(&compatv1.TriggerWorkflowRequest{}, invalid("workflows[1].name")),
		"an unknown workflow":   runs(&compatv1.TriggerWorkflowRequest{Name: "nowhere"}, transporttest.Error{Code: codes.NotFound, Got: "nowhere"}),
		"the priority of a run": runs(&compatv1.TriggerWorkflowRequest{Name: "w", Priority: new(int32(4))}, invalid("workflows[1].priority")),
		"the metadata of a run": runs(&compatv1.TriggerWorkflowRequest{Name: "w", AdditionalMetadata: new("[]")}, invalid("workflows[1].additional_metadata")),
		"the parent of a run":   runs(&compatv1.TriggerWorkflowRequest{Name: "w", ParentId: new("x")}, invalid("workflows[1].parent_id")),
		"the parent task of another worker": {compat.WorkflowService_BulkTriggerWorkflow_FullMethodName, func(a *compat.AssignedAction) proto.Message {
			return &compat.BulkTriggerWorkflowRequest{Workflows: []*compatv1.TriggerWorkflowRequest{
				{Name: "w"}, {Name: "w", ParentTaskRunExternalId: new(a.GetTaskRunExternalId())},
			}}
		}, transporttest.Error{Code: codes.PermissionDenied, Field: "parent_task_run_external_id"}},
		"the key of an event":         events(&compat.PushEventRequest{}, "key"),
		"the priority of an event":    events(&compat.PushEventRequest{Key: "go", Priority: new(int32(4))}, "priority"),
		"the metadata of an event":    events(&compat.PushEventRequest{Key: "go", AdditionalMetadata: new("[]")}, "additional_metadata"),
		"the task run of a report":    reports(&compat.BatchActionEventItem{TaskRunExternalId: "x"}, "task_run_external_id"),
		"the retry count of a report": reports(&compat.BatchActionEventItem{TaskRunExternalId: noSuchID, RetryCount: new(int32(-1))}, "retry_count"),
		"the time of a schedule": {compat.WorkflowService_ScheduleWorkflow_FullMethodName, func(*compat.AssignedAction) proto.Message {
			return &compat.ScheduleWorkflowRequest{Name: "w", Schedules: []*timestamppb.Timestamp{timestamppb.New(time.Now()), {Nanos: -1}}}
		}, invalid("schedules[1]")},
		"an ID to cancel": {compatv1.AdminService_CancelTasks_FullMethodName, func(a *compat.AssignedAction) proto.Message {
			return &compatv1.CancelTasksRequest{ExternalIds: []string{a.GetWorkflowRunId(), "x"}}
		}, invalid("external_ids[1]")},
		"an ID to replay": {compatv1.AdminService_ReplayTasks_FullMethodName, func(a *compat.AssignedAction) proto.Message {
			return &compatv1.ReplayTasksRequest{ExternalIds: []string{a.GetWorkflowRunId(), "x"}}
		}, invalid("external_ids[1]")},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				held, node := e.start("w"), e.cluster.Nodes[1]
				err := node.Dial(t, node.Token(t, auth.RoleSDK)).Invoke(t.Context(), c.method, c.build(held), &compat.HeartbeatResponse{})
				transporttest.WantError(t, err, c.want)
				wantTaskStatus(t, e.cluster, held, state.Running)
				if n := e.cluster.View().Counts().Runs; n != 1 {
					t.Errorf("the refused call has started %d runs", n-1)
				}
			})
		})
	}
}

func TestReportsOfOneCallAreIndependent(t *testing.T) {
	type items = []*compat.BatchActionEventItem
	for name, c := range map[string]struct {
		// change alters a call that reports the failures of two attempts. Both task runs have one retry.
		change func(e *twoNodes, proofs []string, reports items)
		want   []string // messages to the worker
		err    transporttest.Error
	}{
		"both are valid":             {func(*twoNodes, []string, items) {}, []string{"start retried 1", "start retried 1"}, transporttest.Error{}},
		"the first forbids a retry":  {func(_ *twoNodes, _ []string, r items) { r[0].ShouldNotRetry = new(true) }, []string{"start retried 1"}, transporttest.Error{}},
		"the second forbids a retry": {func(_ *twoNodes, _ []string, r items) { r[1].ShouldNotRetry = new(true) }, []string{"start retried 1"}, transporttest.Error{}},
		"the second delays its retry": {
			func(_ *twoNodes, _ []string, r items) { r[1].RetryAfterMs = new(int64(60_000)) }, []string{"start retried 1"}, transporttest.Error{},
		},
		"the first is outdated": {
			func(e *twoNodes, _ []string, r items) { e.cancel(r[0].GetTaskRunExternalId()); e.orders() }, []string{"start retried 1"}, transporttest.Error{},
		},
		"the second has the proof of the first": {
			func(_ *twoNodes, proofs []string, _ items) { proofs[1] = proofs[0] },
			[]string{"start retried 1"},
			transporttest.Error{Code: codes.PermissionDenied, Field: "task_run_external_id"},
		},
		"the first is unknown": {
			func(_ *twoNodes, _ []string, r items) { r[0].TaskRunExternalId = noSuchID },
			[]string{"start retried 1"},
			transporttest.Error{Code: codes.InvalidArgument, Got: noSuchID},
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				e := newTwoNodes(t)
				r, proofs := &compat.BatchActionEvent{EventType: compat.StepActionEventType_STEP_EVENT_TYPE_FAILED}, []string(nil)
				for range 2 {
					a := e.start("retried")
					proofs = append(proofs, a.GetJobRunId())
					r.Items = append(r.Items, &compat.BatchActionEventItem{TaskRunExternalId: a.GetTaskRunExternalId(), RetryCount: new(int32(0))})
				}
				c.change(e, proofs, r.GetItems())
				r.JobId = strings.Join(proofs, ",")
				_, err := e.remote.Dispatcher.SendBatchActionEvent(t.Context(), r)
				transporttest.WantError(t, err, c.err)
				if got := e.orders(); !slices.Equal(got, c.want) {
					t.Errorf("the worker got %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestLaterElementsCauseWarnings(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		e := newTwoNodes(t)
		typo := new(`{"limpet_onlost":"fail"}`)
		for method, request := range map[string]proto.Message{
			compat.WorkflowService_BulkTriggerWorkflow_FullMethodName: &compat.BulkTriggerWorkflowRequest{
				Workflows: []*compatv1.TriggerWorkflowRequest{{Name: "w"}, {Name: "w", AdditionalMetadata: typo}, {Name: "w"}},
			},
			compat.EventsService_BulkPush_FullMethodName: &compat.BulkPushEventRequest{
				Events: []*compat.PushEventRequest{{Key: "e"}, {Key: "e", AdditionalMetadata: typo}, {Key: "e"}},
			},
		} {
			wantWarning(t, method, warningsOf(t, e.remote, method, request), "limpet_onlost")
		}
	})
}

func TestWrongSecondPartRefusesWorkflow(t *testing.T) {
	type flow = *compatv1.CreateWorkflowVersionRequest
	base := &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE}
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		for field, change := range map[string]func(flow){
			"cron_triggers[1]": func(r flow) { r.CronTriggers = []string{"@daily", "often"} },
			"tasks[1].timeout": func(r flow) { r.Tasks[1].Timeout = "60" },
			"concurrency[1].expression": func(r flow) {
				r.ConcurrencyArr = []*compatv1.Concurrency{{Expression: "'a'"}, {Expression: "input."}}
			},
			"tasks[1].concurrency[1].expression": func(r flow) {
				r.Tasks[1].Concurrency = []*compatv1.Concurrency{{Expression: "'a'"}, {Expression: "input."}}
			},
			"tasks[1].rate_limits[1].key": func(r flow) { r.Tasks[1].RateLimits = []*compatv1.CreateTaskRateLimit{{Key: "k"}, {}} },
			"default_filters[1].payload": func(r flow) {
				r.DefaultFilters = []*compatv1.DefaultFilter{{Expression: "true", Scope: "a"}, {Expression: "true", Scope: "b", Payload: []byte("[]")}}
			},
			"tasks[1].conditions.sleep_conditions[1].sleep_for": func(r flow) {
				r.Tasks[1].Conditions = &compatv1.TaskConditions{SleepConditions: []*compatv1.SleepMatchCondition{{Base: base, SleepFor: "1s"}, {Base: base, SleepFor: "5"}}}
			},
			`tasks[1].slot_requests["b"]`: func(r flow) { r.Tasks[1].SlotRequests = map[string]int32{"a": 1, "b": -1} },
		} {
			r := workflowWithTasks("w", "a", "b")
			change(r)
			transporttest.WantError(t, secondError(client.Admin.PutWorkflow(t.Context(), r)), transporttest.Invalid(field))
		}
	})
}

func TestEachEventReportsTheRunsThatItDidNotStart(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		for _, name := range []string{"v", "w"} {
			client.PutWorkflow(t, workflowV1(name, func(r *compatv1.CreateWorkflowVersionRequest) {
				r.EventTriggers, r.Idempotency = []string{"e"}, &compatv1.IdempotencyConfig{Expression: "input.id + '" + name + "'", TtlMs: 1000}
			}))
		}
		client.PutWorkflow(t, workflowV1("track", func(r *compatv1.CreateWorkflowVersionRequest) { r.EventTriggers = []string{"e"} }))
		var header metadata.MD
		answer, err := client.Events.BulkPush(t.Context(), &compat.BulkPushEventRequest{Events: []*compat.PushEventRequest{
			{Key: "e", Payload: `{"id":"1"}`}, {Key: "e"}, {Key: "e"},
		}}, grpc.Header(&header))
		if err != nil {
			t.Fatal(err)
		}
		lines := strings.Join(header.Get(limpetv1.HeaderNoRun), "\n")
		for i, want := range []int{0, 2, 2} {
			if got := strings.Count(lines, answer.GetEvents()[i].GetEventId()); got != want {
				t.Errorf("event %d is named %d times in %q, want %d", i, got, lines, want)
			}
		}
	})
}

// Programs pass lists that they have computed, which can be empty.
func TestCallsWithoutElementsSucceed(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		before := f.cluster.View().Seq()
		f.must(f.client.Events.BulkPush(t.Context(), &compat.BulkPushEventRequest{}))
		f.must(f.client.Workflows.BulkTriggerWorkflow(t.Context(), &compat.BulkTriggerWorkflowRequest{}))
		if f.cluster.View().Seq() != before {
			t.Error("a call without elements has added a log entry")
		}
	})
}
