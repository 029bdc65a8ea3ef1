package rpc

import (
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/testing/protocmp"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/transport/apierror"
)

func TestConvertDefinition(t *testing.T) {
	sticky := compatv1.StickyStrategy_SOFT
	got, err := convertDefinition(t.Context(), &compatv1.CreateWorkflowVersionRequest{
		Name: "Sticky", Description: "d", Version: "v", EventTriggers: []string{"e"}, CronTriggers: []string{"* * * * *"},
		CronInput: new("{}"), Sticky: &sticky, DefaultPriority: proto.Int32(2),
		Concurrency: &compatv1.Concurrency{Expression: "input.a"},
		ConcurrencyArr: []*compatv1.Concurrency{{Expression: "input.a"}, {
			Expression: "input.b", MaxRuns: proto.Int32(3), Name: new("seats"), IsTenantScoped: new(true), MaxRunsExpression: new("input.n"),
			LimitStrategy: compatv1.ConcurrencyLimitStrategy_CANCEL_NEWEST.Enum(),
		}},
		DefaultFilters:  []*compatv1.DefaultFilter{{Expression: "true", Scope: "s", Payload: []byte(`{"a":1}`)}},
		InputJsonSchema: []byte("{}"),
		Idempotency:     &compatv1.IdempotencyConfig{Expression: "input.id", TtlMs: 1500, Method: compatv1.IdempotencyMethod_STATUS.Enum()},
		OnFailureTask:   &compatv1.CreateTaskOpts{ReadableId: "on-failure", Action: "sticky:on-failure"},
		Tasks: []*compatv1.CreateTaskOpts{{
			ReadableId: "a", Action: "Sticky:A", Timeout: "60s", ScheduleTimeout: new("1d"), Inputs: "{}", Retries: 3,
			BackoffFactor: proto.Float32(1.5), BackoffMaxSeconds: proto.Int32(60),
			WorkerLabels: map[string]*compatv1.DesiredWorkerLabels{
				"z": {IntValue: proto.Int32(5), Required: new(true), Weight: proto.Int32(7), Comparator: compatv1.WorkerLabelComparator_GREATER_THAN.Enum()},
				"b": {StrValue: new("x")},
			},
			Conditions:   &compatv1.TaskConditions{},
			SlotRequests: map[string]int32{"gpu": 2, "default": 1, "none": 0},
			RateLimits:   []*compatv1.CreateTaskRateLimit{{Key: "k", Units: proto.Int32(1), Duration: compatv1.RateLimitDuration_HOUR.Enum()}},
			Concurrency:  []*compatv1.Concurrency{{Expression: "input.c"}},
			Batch:        &compatv1.TaskBatchConfig{BatchMaxSize: 4, BatchMaxIntervalMs: proto.Int32(10), BatchGroupKey: new("input.g"), BatchGroupMaxRuns: proto.Int32(5), BroadcastOutput: new(true)},
		}, {
			ReadableId: "b", Action: "sticky:b", Parents: []string{"a"}, IsDurable: true,
			Conditions: &compatv1.TaskConditions{SleepConditions: []*compatv1.SleepMatchCondition{{Base: &compatv1.BaseMatchCondition{}, SleepFor: "1s"}}},
		}},
	})
	if err != nil {
		t.Fatal(err)
	}
	conditions := got.GetTasks()[1].GetConditions()
	if len(conditions) == 0 {
		t.Error("the conditions of task b are missing")
	}
	got.GetTasks()[1].Conditions = nil
	oneDefault := []*limpetv1.SlotRequest{{Type: "default", Units: 1}}
	want := &limpetv1.WorkflowDefinition{
		Name: "Sticky", Description: "d", Version: "v", EventTriggers: []string{"e"}, CronTriggers: []string{"* * * * *"}, CronInput: "{}",
		Sticky: limpetv1.Strategy_STRATEGY_SOFT, DefaultPriority: 2,
		Concurrency: []*limpetv1.Concurrency{{Expression: "input.a", MaxRuns: 1}, {
			Expression: "input.b", MaxRuns: 3, Name: "seats", TenantScoped: true, MaxRunsExpression: "input.n", Strategy: int32(compatv1.ConcurrencyLimitStrategy_CANCEL_NEWEST),
		}},
		DefaultFilters:  []*limpetv1.DefaultFilter{{Expression: "true", Scope: "s", Payload: []byte(`{"a":1}`)}},
		InputJsonSchema: []byte("{}"),
		Idempotency:     &limpetv1.Idempotency{Expression: "input.id", Ttl: int64(1500 * time.Millisecond), Method: 1},
		OnFailure:       &limpetv1.TaskDefinition{Name: "on-failure", Action: "sticky:on-failure", Slots: oneDefault},
		Tasks: []*limpetv1.TaskDefinition{{
			Name: "a", Action: "sticky:a", ExecutionTimeout: int64(time.Minute), ScheduleTimeout: int64(24 * time.Hour), Inputs: "{}", Retries: 3,
			BackoffFactorMilli: 1500, BackoffMax: int64(time.Minute),
			Labels: []*limpetv1.LabelWish{
				{Label: &limpetv1.Label{Key: "b", Text: "x"}, Weight: 100},
				{Label: &limpetv1.Label{Key: "z", IsNumber: true, Number: 5}, Comparator: limpetv1.Comparator_COMPARATOR_GREATER, Required: true, Weight: 7},
			},
			Slots:       []*limpetv1.SlotRequest{{Type: "default", Units: 1}, {Type: "gpu", Units: 2}},
			RateLimits:  []*limpetv1.RateLimit{{Key: "k", Units: 1, Window: 2}},
			Concurrency: []*limpetv1.Concurrency{{Expression: "input.c", MaxRuns: 1}},
			Batch:       &limpetv1.Batch{MaxSize: 4, MaxInterval: int64(10 * time.Millisecond), GroupKey: "input.g", GroupMaxRuns: 5, BroadcastOutput: true},
		}, {
			Name: "b", Action: "sticky:b", Parents: []string{"a"}, Durable: true, Slots: []*limpetv1.SlotRequest{{Type: "durable", Units: 1}},
		}},
	}
	if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
		t.Error(diff)
	}
}

func TestConvertSticky(t *testing.T) {
	hard := compatv1.StickyStrategy_HARD
	soft := compatv1.StickyStrategy_SOFT
	for _, c := range []struct {
		in   *compatv1.StickyStrategy
		want limpetv1.Strategy
	}{{nil, limpetv1.Strategy_STRATEGY_NONE}, {&soft, limpetv1.Strategy_STRATEGY_SOFT}, {&hard, limpetv1.Strategy_STRATEGY_HARD}} {
		d, err := convertDefinition(t.Context(), &compatv1.CreateWorkflowVersionRequest{
			Name: "w", Sticky: c.in, Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}},
		})
		if err != nil || d.GetSticky() != c.want {
			t.Errorf("%v was converted to %v, %v; want %v", c.in, d.GetSticky(), err, c.want)
		}
	}
}

func TestConvertDefinitionV0(t *testing.T) {
	hard := compat.StickyStrategy_HARD
	got, err := convertDefinitionV0(t.Context(), &compat.CreateWorkflowVersionOpts{
		Name: "w", Description: "d", Version: "v", EventTriggers: []string{"e"}, CronTriggers: []string{"* * * * *"}, CronInput: new("{}"),
		Kind: compat.WorkflowKind_DURABLE.Enum(), DefaultPriority: proto.Int32(2), Sticky: &hard, ScheduleTimeout: new("10s"),
		ScheduledTriggers: []*timestamppb.Timestamp{{Seconds: 1}},
		Concurrency:       &compat.WorkflowConcurrencyOpts{Action: new("key"), Expression: new("input.a"), MaxRuns: proto.Int32(2), LimitStrategy: compat.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN.Enum()},
		Jobs: []*compat.CreateWorkflowJobOpts{{Name: "j", Steps: []*compat.CreateWorkflowStepOpts{
			{
				ReadableId: "a", Action: "w:A", Timeout: "1m", UserData: "{}", Inputs: "[]", BackoffFactor: proto.Float32(2), BackoffMaxSeconds: proto.Int32(30),
				WorkerLabels: map[string]*compatv1.DesiredWorkerLabels{"b": {StrValue: new("x")}},
				RateLimits:   []*compat.CreateStepRateLimit{{Key: "k", Units: proto.Int32(3), KeyExpr: new("input.k"), UnitsExpr: new("input.n"), LimitValuesExpr: new("10")}},
			},
			{ReadableId: "b", Action: "w:b", Parents: []string{"a"}, Retries: 1},
		}}},
		OnFailureJob: &compat.CreateWorkflowJobOpts{Steps: []*compat.CreateWorkflowStepOpts{{ReadableId: "f", Action: "w:f"}}},
	})
	if err != nil {
		t.Fatal(err)
	}
	slots := []*limpetv1.SlotRequest{{Type: "default", Units: 1}}
	wait := int64(10 * time.Second)
	want := &limpetv1.WorkflowDefinition{
		Name: "w", Description: "d", Version: "v", EventTriggers: []string{"e"}, CronTriggers: []string{"* * * * *"}, CronInput: "{}",
		Kind: int32(compat.WorkflowKind_DURABLE), DefaultPriority: 2, Sticky: limpetv1.Strategy_STRATEGY_HARD, ScheduledTriggers: []int64{int64(time.Second)},
		Concurrency: []*limpetv1.Concurrency{{Name: "key", Expression: "input.a", MaxRuns: 2, Strategy: int32(compat.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN)}},
		Tasks: []*limpetv1.TaskDefinition{
			{
				Name: "a", Action: "w:a", ExecutionTimeout: int64(time.Minute), ScheduleTimeout: wait, UserData: "{}", Inputs: "[]", Slots: slots,
				BackoffFactorMilli: 2000, BackoffMax: int64(30 * time.Second), Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "b", Text: "x"}, Weight: 100}},
				RateLimits: []*limpetv1.RateLimit{{Key: "k", Units: 3, Window: 1, KeyExpression: "input.k", UnitsExpression: "input.n", LimitExpression: "10"}},
			},
			{Name: "b", Action: "w:b", Parents: []string{"a"}, Retries: 1, ScheduleTimeout: wait, Slots: slots},
		},
		OnFailure: &limpetv1.TaskDefinition{Name: "f", Action: "w:f", ScheduleTimeout: wait, Slots: slots},
	}
	if diff := cmp.Diff(want, got, protocmp.Transform()); diff != "" {
		t.Error(diff)
	}
}

func TestInvalidDefinitionError(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*compatv1.CreateWorkflowVersionRequest)
		want   string
	}{
		{"no name", func(r *compatv1.CreateWorkflowVersionRequest) { r.Name = " " }, `name " "`},
		{"no tasks", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks = nil }, `tasks`},
		{"no task name", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].ReadableId = "" }, `tasks[0].readable_id`},
		{"no action", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].Action = "" }, `tasks[0].action`},
		{"timeout", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].Timeout = "60" }, `tasks[0].timeout "60"`},
		{"retries", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].Retries = -1 }, `tasks[0].retries "-1"`},
		{"backoff", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].BackoffFactor = proto.Float32(0.5) }, `tasks[0].backoff_factor "0.5"`},
		{"slots", func(r *compatv1.CreateWorkflowVersionRequest) { r.Tasks[0].SlotRequests = map[string]int32{"x": -1} }, `tasks[0].slot_requests["x"] "-1"`},
		{"empty label", func(r *compatv1.CreateWorkflowVersionRequest) {
			r.Tasks[0].WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{"x": {Required: new(true)}}
		}, `tasks[0].worker_labels["x"]`},
		{"double label", func(r *compatv1.CreateWorkflowVersionRequest) {
			r.Tasks[0].WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{"x": {StrValue: new("a"), IntValue: proto.Int32(1)}}
		}, `tasks[0].worker_labels["x"]`},
		{"priority", func(r *compatv1.CreateWorkflowVersionRequest) { r.DefaultPriority = proto.Int32(4) }, "priority must be between 1 and 3, got 4"},
		{"sticky", func(r *compatv1.CreateWorkflowVersionRequest) { r.Sticky = compatv1.StickyStrategy(9).Enum() }, `sticky "9"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			r := &compatv1.CreateWorkflowVersionRequest{Name: "w", Tasks: []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}}}
			c.change(r)
			_, err := convertDefinition(t.Context(), r)
			refusal, ok := apierror.RefusalOf(err)
			if !ok || refusal.Code != fsm.CodeInvalid || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got error %v, want %q", err, c.want)
			}
		})
	}
}

func TestTooLargeResultIsReplacedByError(t *testing.T) {
	event := &compat.WorkflowRunEvent{WorkflowRunId: "r", Results: []*compat.StepRunResult{
		{TaskName: "big", Output: new(`"` + strings.Repeat("x", 3000) + `"`)},
		{TaskName: "small", Output: new(`{"a":1}`)},
	}}
	shrinkResultEvent(event, 2000)
	if n := proto.Size(event); n > 2000 {
		t.Errorf("the event has %d bytes, want at most 2000", n)
	}
	big, small := event.GetResults()[0], event.GetResults()[1]
	if big.Output != nil || !strings.Contains(big.GetError(), `"big" (3002 bytes)`) {
		t.Errorf("got %v for the large result", big)
	}
	if small.GetOutput() != `{"a":1}` || small.Error != nil {
		t.Errorf("got %v for the small result", small)
	}
}

func TestWorkerSlots(t *testing.T) {
	for _, c := range []struct {
		name string
		in   *compat.WorkerRegisterRequest
		want []*limpetv1.SlotRequest
		err  string
	}{
		{"none", &compat.WorkerRegisterRequest{}, []*limpetv1.SlotRequest{{Type: "default", Units: 100}}, ""},
		{"old", &compat.WorkerRegisterRequest{Slots: proto.Int32(5)}, []*limpetv1.SlotRequest{{Type: "default", Units: 5}}, ""},
		{
			"new", &compat.WorkerRegisterRequest{SlotConfig: map[string]int32{"durable": 2, "default": 1}},
			[]*limpetv1.SlotRequest{{Type: "default", Units: 1}, {Type: "durable", Units: 2}},
			"",
		},
		{
			"both", &compat.WorkerRegisterRequest{Slots: proto.Int32(5), SlotConfig: map[string]int32{"default": 1}}, nil,
			"either slot_config or slots (deprecated) must be provided, not both",
		},
		{"webhook", &compat.WorkerRegisterRequest{WebhookId: new("x")}, nil, `webhook_id "x"`},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.in.WorkerName = "w"
			c.in.Actions = []string{"B:x", "a:x", "b:X"}
			got, err := convertRegistration("t", c.in)
			if c.err != "" {
				if err == nil || !strings.Contains(err.Error(), c.err) {
					t.Errorf("got error %v, want %q", err, c.err)
				}
				return
			}
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(c.want, got.GetSlots(), protocmp.Transform()); diff != "" {
				t.Error(diff)
			}
			if diff := cmp.Diff([]string{"a:x", "b:x"}, got.GetActions()); diff != "" {
				t.Error(diff)
			}
		})
	}
}

// The Python SDK accepts messages of up to 4 MiB. If the results of a run were larger, it reported that the run doesn't
// exist.
func TestRunDetailsFitIntoMessage(t *testing.T) {
	text := []byte(`"` + strings.Repeat("x", 3000) + `"`)
	d := &compatv1.GetRunDetailsResponse{Input: text, Done: true, Status: compatv1.RunStatus_COMPLETED, TaskRuns: map[string]*compatv1.TaskRunDetail{
		"big":   {ReadableId: "big", Output: text, Status: compatv1.RunStatus_COMPLETED},
		"small": {ReadableId: "small", Output: []byte(`{"a":1}`), Status: compatv1.RunStatus_COMPLETED},
	}}
	shrinkRunDetails(d, 4000)
	if big := d.GetTaskRuns()["big"]; string(d.GetInput()) != "{}" || len(big.GetOutput()) != len(text) || d.GetStatus() != compatv1.RunStatus_COMPLETED {
		t.Errorf("only the input had to be left out, got %v", d)
	}
	shrinkRunDetails(d, 2000)
	big, small := d.GetTaskRuns()["big"], d.GetTaskRuns()["small"]
	if proto.Size(d) > 2000 || big.Output != nil || !strings.Contains(big.GetError(), `"big" (3002 bytes)`) || d.GetStatus() != compatv1.RunStatus_FAILED {
		t.Errorf("got %v for the large result", big)
	}
	if string(small.GetOutput()) != `{"a":1}` || small.Error != nil {
		t.Errorf("got %v for the small result", small)
	}
}
