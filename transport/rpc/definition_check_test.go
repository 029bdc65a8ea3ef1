package rpc_test

import (
	"math"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// Published SDKs exit when a registration is refused. So Limpet must accept every registration that Hatchet accepts,
// unless it is too large or too costly. The test has a row for each field and each kind of value. If Limpet can't run
// such a workflow, its runs are refused with the reason.
func TestRegistrationCompatibility(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type (
			flow = *compatv1.CreateWorkflowVersionRequest
			task = *compatv1.CreateTaskOpts
		)
		onFlow := func(change func(flow)) func(flow) { return change }
		onTask := func(change func(task)) func(flow) { return func(r flow) { change(r.Tasks[0]) } }
		limit := func(c *compatv1.Concurrency) func(flow) {
			return onFlow(func(r flow) { r.ConcurrencyArr = []*compatv1.Concurrency{c} })
		}
		rate := func(l *compatv1.CreateTaskRateLimit) func(flow) {
			return onTask(func(t task) { t.RateLimits = []*compatv1.CreateTaskRateLimit{l} })
		}
		label := func(key string, l *compatv1.DesiredWorkerLabels) func(flow) {
			return onTask(func(t task) { t.WorkerLabels = map[string]*compatv1.DesiredWorkerLabels{key: l} })
		}
		key := func(x *compatv1.IdempotencyConfig) func(flow) { return onFlow(func(r flow) { r.Idempotency = x }) }
		filter := func(x *compatv1.DefaultFilter) func(flow) {
			return onFlow(func(r flow) { r.DefaultFilters = []*compatv1.DefaultFilter{x} })
		}
		batch := func(x *compatv1.TaskBatchConfig) func(flow) { return onTask(func(t task) { t.Batch = x }) }
		event := func(x *compatv1.UserEventMatchCondition) func(flow) {
			return onTask(func(t task) {
				t.Conditions = &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{x}}
			})
		}
		sleep := func(length string, base *compatv1.BaseMatchCondition) func(flow) {
			return onTask(func(t task) {
				t.Conditions = &compatv1.TaskConditions{SleepConditions: []*compatv1.SleepMatchCondition{{Base: base, SleepFor: length}}}
			})
		}
		backoff := func(factor float32, seconds int32) func(flow) {
			return onTask(func(t task) { t.BackoffFactor, t.BackoffMaxSeconds = &factor, &seconds })
		}
		base := &compatv1.BaseMatchCondition{ReadableDataKey: "k", Action: compatv1.Action_QUEUE}
		long := strings.Repeat("x", 2000)
		const (
			runs    = "" // the workflow is registered and runs
			refused = "refused: "
		)
		f := newFixture(t)
		for name, c := range map[string]struct {
			change func(flow)
			// want is the constant runs, or a part of the reason why a run is refused. If the registration itself must be
			// refused, want is the constant refused followed by a part of the reason.
			want string
		}{
			"a long description":         {onFlow(func(r flow) { r.Description = strings.Repeat("x", 100_000) }), runs},
			"a long version":             {onFlow(func(r flow) { r.Version = long }), runs},
			"an empty event key":         {onFlow(func(r flow) { r.EventTriggers = []string{"", "e"} }), runs},
			"a long event key":           {onFlow(func(r flow) { r.EventTriggers = []string{long} }), runs},
			"101 crons":                  {onFlow(func(r flow) { r.CronTriggers = distinctCrons(101) }), "limpet schedule create"},
			"an invalid cron expression": {onFlow(func(r flow) { r.CronTriggers = []string{"often"} }), refused + "cron_triggers[0]"},
			"an invalid JSON schema":     {onFlow(func(r flow) { r.InputJsonSchema = []byte("7") }), runs},
			"an unknown sticky strategy": {onFlow(func(r flow) { r.Sticky = compatv1.StickyStrategy(9).Enum() }), refused + "sticky"},
			"priority 4":                 {onFlow(func(r flow) { r.DefaultPriority = proto.Int32(4) }), refused + "priority"},
			"an on-failure task with the name of a task": {onFlow(func(r flow) {
				r.OnFailureTask = &compatv1.CreateTaskOpts{ReadableId: r.GetTasks()[0].GetReadableId(), Action: "x:y"}
			}), "on_failure_task.readable_id"},
			"no tasks":   {onFlow(func(r flow) { r.Tasks = nil }), refused + "tasks"},
			"1001 tasks": {onFlow(func(r flow) { r.Tasks = workflowWithTasks("x", distinctNames(1001)...).GetTasks() }), refused + "tasks.length"},

			"a task without a name":               {onTask(func(t task) { t.ReadableId = "" }), refused + "readable_id"},
			"a task with a long name":             {onTask(func(t task) { t.ReadableId = long }), "readable_id"},
			"a task without an action":            {onTask(func(t task) { t.Action = "" }), refused + "action"},
			"task names that differ in case":      {onFlow(func(r flow) { r.Tasks = workflowWithTasks("x", "a", "A").GetTasks() }), "readable_id"},
			"a timeout without a unit":            {onTask(func(t task) { t.Timeout = "60" }), refused + "timeout"},
			"a negative timeout":                  {onTask(func(t task) { t.Timeout = "-5s" }), `timeout "-5s"`},
			"a timeout of 200 years":              {onTask(func(t task) { t.Timeout = "1752000h" }), runs},
			"a schedule timeout of 200 years":     {onTask(func(t task) { t.ScheduleTimeout = new("1752000h") }), runs},
			"negative retries":                    {onTask(func(t task) { t.Retries = -1 }), refused + "retries"},
			"a maximum delay without a factor":    {onTask(func(t task) { t.BackoffMaxSeconds = proto.Int32(0) }), runs},
			"a factor below 1":                    {onTask(func(t task) { t.BackoffFactor = proto.Float32(0.5) }), refused + "backoff_factor"},
			"the smallest factor and delay":       {backoff(1, 1), runs},
			"the largest factor and delay":        {backoff(1000, 86400), runs},
			"a factor above 1000":                 {backoff(1001, 1), refused + "backoff_factor"},
			"a factor that is not a number":       {backoff(float32(math.NaN()), 1), refused + "backoff_factor"},
			"a maximum delay of 0 s":              {backoff(2, 0), refused + "backoff_max_seconds"},
			"a maximum delay above a day":         {backoff(2, 86401), refused + "backoff_max_seconds"},
			"a long action":                       {onTask(func(t task) { t.Action = long }), "action"},
			"a parent with a long name":           {onTask(func(t task) { t.Parents = []string{long} }), "parents"},
			"a slot type without a name":          {onTask(func(t task) { t.SlotRequests = map[string]int32{"": 1} }), refused + "slot_requests"},
			"negative slots":                      {onTask(func(t task) { t.SlotRequests = map[string]int32{"gpu": -1} }), refused + "slot_requests"},
			"a parent that does not exist":        {onTask(func(t task) { t.Parents = []string{"nobody"} }), refused + "parents"},
			"65 labels":                           {onTask(func(t task) { t.WorkerLabels = distinctLabels(65) }), refused + "worker_labels"},
			"a label without a key":               {label("", &compatv1.DesiredWorkerLabels{StrValue: new("x")}), runs},
			"a label without a value":             {label("x", &compatv1.DesiredWorkerLabels{}), runs},
			"a required label without a value":    {label("x", &compatv1.DesiredWorkerLabels{Required: new(true)}), "worker_labels"},
			"a label with two values":             {label("x", &compatv1.DesiredWorkerLabels{StrValue: new("a"), IntValue: proto.Int32(1)}), `worker_labels["x"]`},
			"a label with an unknown operator":    {label("x", &compatv1.DesiredWorkerLabels{StrValue: new("a"), Comparator: compatv1.WorkerLabelComparator(99).Enum()}), refused + "comparator"},
			"a durable task":                      {onTask(func(t task) { t.IsDurable = true }), runs},
			"a limit of 0 runs":                   {limit(&compatv1.Concurrency{Expression: "'a'", MaxRuns: proto.Int32(0)}), `max_runs "0"`},
			"a limit without an expression":       {limit(&compatv1.Concurrency{}), refused + "expression"},
			"a limit with a syntax error":         {limit(&compatv1.Concurrency{Expression: "input."}), refused + "expression"},
			"a limit with an unknown name":        {limit(&compatv1.Concurrency{Expression: "inputt.a"}), refused + "expression"},
			"a limit whose key is a number":       {limit(&compatv1.Concurrency{Expression: "size(input.a)"}), "string(...)"},
			"a limit with a function of CEL":      {limit(&compatv1.Concurrency{Expression: "'%s'.format([input.a])"}), "'format'"},
			"a limit with a long expression":      {limit(&compatv1.Concurrency{Expression: "'" + strings.Repeat("x", 5000) + "'"}), refused + "4096"},
			"a limit with an old strategy":        {limit(&compatv1.Concurrency{Expression: "'a'", LimitStrategy: compatv1.ConcurrencyLimitStrategy_DROP_NEWEST.Enum()}), refused + "limit_strategy"},
			"a shared limit without a name":       {limit(&compatv1.Concurrency{Expression: "'a'", IsTenantScoped: new(true)}), "concurrency[0].name"},
			"a limit in the older field":          {onFlow(func(r flow) { r.Concurrency = &compatv1.Concurrency{Expression: "input."} }), refused + "concurrency[0].expression"},
			"10 limits":                           {onFlow(func(r flow) { r.ConcurrencyArr = distinctLimits(10) }), runs},
			"11 limits":                           {onFlow(func(r flow) { r.ConcurrencyArr = distinctLimits(11) }), `concurrency "11"`},
			"11 limits of a task":                 {onTask(func(t task) { t.Concurrency = distinctLimits(11) }), `concurrency "11"`},
			"a rate limit of -1 units":            {rate(&compatv1.CreateTaskRateLimit{Key: "k", Units: proto.Int32(-1)}), `units "-1"`},
			"a rate limit by a parent's output":   {rate(&compatv1.CreateTaskRateLimit{Key: "k", KeyExpr: new("parents.a.x")}), "'parents'"},
			"a rate limit without a key":          {rate(&compatv1.CreateTaskRateLimit{Units: proto.Int32(1)}), refused + "key"},
			"a rate limit with an unknown window": {rate(&compatv1.CreateTaskRateLimit{Key: "k", Duration: compatv1.RateLimitDuration(99).Enum()}), "duration"},

			"a key that is kept for ever":      {key(&compatv1.IdempotencyConfig{Expression: "'a'", TtlMs: 1 << 62}), runs},
			"a key without a time":             {key(&compatv1.IdempotencyConfig{Expression: "'a'"}), refused + "ttl_ms"},
			"a key that is not a string":       {key(&compatv1.IdempotencyConfig{Expression: "input.a == 1", TtlMs: 1}), "string(...)"},
			"a filter without a scope":         {filter(&compatv1.DefaultFilter{Expression: "true"}), "scope"},
			"a filter with a syntax error":     {filter(&compatv1.DefaultFilter{Expression: "input.n >", Scope: "s"}), "default_filters[0].expression"},
			"a filter without an expression":   {filter(&compatv1.DefaultFilter{Scope: "s"}), "default_filters[0].expression"},
			"a filter whose payload is a list": {filter(&compatv1.DefaultFilter{Expression: "true", Scope: "s", Payload: []byte("[]")}), refused + "payload"},
			"a batch of 0 runs":                {batch(&compatv1.TaskBatchConfig{}), refused + "batch_max_size"},
			"the largest batch":                {batch(&compatv1.TaskBatchConfig{BatchMaxSize: 100_000, BatchMaxIntervalMs: new(int32(86_400_000)), BatchGroupMaxRuns: new(int32(10_000))}), runs},
			"a batch that is too large":        {batch(&compatv1.TaskBatchConfig{BatchMaxSize: 100_001}), refused + "batch_max_size"},
			"a batch that waits too long":      {batch(&compatv1.TaskBatchConfig{BatchMaxSize: 1, BatchMaxIntervalMs: new(int32(86_400_001))}), refused + "batch_max_interval_ms"},
			"a key with a negative time":       {key(&compatv1.IdempotencyConfig{Expression: "'a'", TtlMs: -1}), refused + "ttl_ms"},
			"a batch key with a syntax error":  {batch(&compatv1.TaskBatchConfig{BatchMaxSize: 1, BatchGroupKey: new("input.")}), "batch_group_key"},

			"earlier events":               {event(&compatv1.UserEventMatchCondition{Base: base, UserEventKey: "e", ConsiderEventsSince: timestamppb.New(time.Unix(1, 0))}), "consider_events_since"},
			"an event without a key":       {event(&compatv1.UserEventMatchCondition{Base: base}), "user_event_key"},
			"an event with a long scope":   {event(&compatv1.UserEventMatchCondition{Base: base, UserEventKey: "e", EventScope: &long}), "event_scope"},
			"an event without a base":      {event(&compatv1.UserEventMatchCondition{}), runs},
			"an event with a syntax error": {event(&compatv1.UserEventMatchCondition{Base: &compatv1.BaseMatchCondition{ReadableDataKey: "k", Action: compatv1.Action_QUEUE, Expression: "input."}, UserEventKey: "e"}), "base.expression"},
			"an unknown action":            {event(&compatv1.UserEventMatchCondition{Base: &compatv1.BaseMatchCondition{Action: 9}, UserEventKey: "e"}), refused + "base.action"},
			"a sleep of 0 s":               {sleep("0s", base), runs},
			"a sleep without a duration":   {sleep("", base), refused + "sleep_for"},
			"a sleep with a long group":    {sleep("1s", &compatv1.BaseMatchCondition{OrGroupId: long}), "or_group_id"},
			"a negative sleep":             {sleep("-1s", base), runs},
			"a sleep without a unit":       {sleep("5", base), refused + "sleep_for"},
			"a condition on a task that is not a parent": {onTask(func(t task) {
				t.Conditions = &compatv1.TaskConditions{ParentOverrideConditions: []*compatv1.ParentOverrideMatchCondition{{Base: base, ParentReadableId: "nobody"}}}
			}), "parent_readable_id"},
		} {
			r := oneTaskWorkflow(strings.ReplaceAll(name, " ", "-"))
			c.change(r)
			_, err := f.client.Admin.PutWorkflow(transporttest.Context(t), r)
			if part, ok := strings.CutPrefix(c.want, refused); ok {
				if status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), part) {
					t.Errorf("%s: the registration returned %v, want a refusal with %q", name, err, part)
				}
				continue
			}
			if err != nil {
				t.Errorf("%s: the registration was refused: %v", name, err)
				continue
			}
			_, err = f.client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest(r.GetName(), "{}"))
			if c.want == runs && err != nil || c.want != runs && (status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("%s: starting a run returned %v, want %q", name, err, c.want)
			}
		}
	})
}

// If a workflow conflicts with an earlier one, it is registered anyway, and the earlier one still runs.
func TestConflictingRegistrationIsAccepted(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		shared := func(name string, ofTask bool, strategy compatv1.ConcurrencyLimitStrategy) *compatv1.CreateWorkflowVersionRequest {
			r := oneTaskWorkflow(name)
			limit := []*compatv1.Concurrency{{Expression: "'a'", Name: new("desk"), IsTenantScoped: new(true), LimitStrategy: &strategy}}
			if ofTask {
				r.Tasks[0].Concurrency = limit
			} else {
				r.ConcurrencyArr = limit
			}
			return r
		}
		const waits, cancels = compatv1.ConcurrencyLimitStrategy_GROUP_ROUND_ROBIN, compatv1.ConcurrencyLimitStrategy_CANCEL_NEWEST
		for name, c := range map[string]struct {
			first, second *compatv1.CreateWorkflowVersionRequest
			want          string // part of the reason why a run of the second workflow is refused, or empty
		}{
			"a shared limit with another strategy":        {shared("one", false, waits), shared("two", false, cancels), `concurrency.limit_strategy "CANCEL_NEWEST"`},
			"a shared limit of runs, and of tasks":        {shared("one", false, waits), shared("two", true, waits), `concurrency.name "desk"`},
			"a shared limit that is the same":             {shared("one", false, waits), shared("two", false, waits), ""},
			"names that differ in case, with other tasks": {workflowWithTasks("Chat", "a"), workflowWithTasks("chat", "b"), ""},
			"names that differ in case, with one task":    {workflowWithTasks("Chat", "a"), workflowWithTasks("chat", "a"), ""},
		} {
			client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
			for i, r := range []*compatv1.CreateWorkflowVersionRequest{c.first, c.second, c.first, c.second} {
				if _, err := client.Admin.PutWorkflow(transporttest.Context(t), r); err != nil {
					t.Errorf("%s: registration %d was refused: %v", name, i+1, err)
				}
			}
			if _, err := client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest(c.first.GetName(), "{}")); err != nil {
				t.Errorf("%s: starting the first workflow failed: %v", name, err)
			}
			_, err := client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest(c.second.GetName(), "{}"))
			if c.want == "" && err != nil || c.want != "" && (status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), c.want)) {
				t.Errorf("%s: starting the second workflow returned %v, want %q", name, err, c.want)
			}
		}
	})
}

// The workflow keeps its triggers, so that users see why an event or a cron starts no run.
func TestWorkflowThatCannotRunKeepsItsTriggers(t *testing.T) {
	events, crons := []string{"", "e"}, []string{"@daily", "often", "@daily", "@hourly"}
	for _, request := range []proto.Message{
		workflowV0(func(o *compat.CreateWorkflowVersionOpts) {
			o.EventTriggers, o.CronTriggers, o.Jobs[0].Steps[0].Timeout = events, crons, "-5s"
		}),
		workflowV1("w", func(r *compatv1.CreateWorkflowVersionRequest) {
			r.EventTriggers, r.CronTriggers, r.Tasks[0].Timeout = events, crons, "-5s"
		}),
	} {
		testkit.AtOnce(t, func(t *testing.T) {
			f := newFixture(t)
			wantWarning(t, "registration", warningsOf(t, f.client, registerMethod(request), request), `timeout "-5s"`)
			_, err := f.client.Events.Push(t.Context(), &compat.PushEventRequest{Key: "e"})
			transporttest.WantError(t, err, transporttest.Error{Code: codes.Unimplemented, Got: "w", Names: []string{`timeout "-5s"`}})
			w, _ := f.cluster.View().Workflow(f.cluster.Tenant, "w")
			if v, _ := f.cluster.View().Version(w.Latest); !slices.Equal(v.Crons, []string{"@daily", "@hourly"}) {
				t.Errorf("%T: got the crons %q, want each valid one once", request, v.Crons)
			}
		})
	}
}

func distinctCrons(n int) (out []string) {
	for i := range n {
		out = append(out, strings.Join([]string{strconv.Itoa(i % 60), strconv.Itoa(i / 60), "* * *"}, " "))
	}
	return out
}

func distinctNames(n int) (out []string) {
	for i := range n {
		out = append(out, "t"+strconv.Itoa(i))
	}
	return out
}

func distinctLabels(n int) map[string]*compatv1.DesiredWorkerLabels {
	out := map[string]*compatv1.DesiredWorkerLabels{}
	for i := range n {
		out["l"+strconv.Itoa(i)] = &compatv1.DesiredWorkerLabels{StrValue: new("x")}
	}
	return out
}

func distinctLimits(n int) (out []*compatv1.Concurrency) {
	for i := range n {
		out = append(out, &compatv1.Concurrency{Expression: "'" + strconv.Itoa(i) + "'"})
	}
	return out
}
