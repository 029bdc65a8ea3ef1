package rpc_test

import (
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// If an expression fails for the input of a run, the error contains the field, the expression and the reason.
func TestFailedExpressionError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		type flow = *compatv1.CreateWorkflowVersionRequest
		limit := func(x *compatv1.Concurrency) func(flow) {
			return func(r flow) { r.Tasks[0].Concurrency = []*compatv1.Concurrency{x} }
		}
		rate := func(x *compatv1.CreateTaskRateLimit) func(flow) {
			return func(r flow) { r.Tasks[0].RateLimits = []*compatv1.CreateTaskRateLimit{x} }
		}
		for name, c := range map[string]struct {
			change func(flow)
			want   []string
		}{
			"limit":     {limit(&compatv1.Concurrency{Expression: "input.none"}), []string{"concurrency expression", `"input.none"`, "no such key: none"}},
			"max runs":  {limit(&compatv1.Concurrency{Expression: "input.there", MaxRunsExpression: new("input.none")}), []string{"max_runs_expression", `"input.none"`, "no such key: none"}},
			"other key": {limit(&compatv1.Concurrency{Expression: "input.none", MaxRunsExpression: new("input.n")}), []string{"concurrency expression", `"input.none"`, "no such key: none"}},
			"of the run": {func(r flow) {
				r.Tasks = workflowWithTasks(r.GetName(), "a", "b").GetTasks()
				r.ConcurrencyArr = []*compatv1.Concurrency{{Expression: "input.none"}}
			}, []string{"concurrency expression", `"input.none"`, "no such key: none"}},
			"rate key":   {rate(&compatv1.CreateTaskRateLimit{Key: "k", KeyExpr: new("input.none"), UnitsExpr: new("input.n")}), []string{"key_expr", `"input.none"`, "no such key: none"}},
			"rate units": {rate(&compatv1.CreateTaskRateLimit{Key: "k", KeyExpr: new("input.there"), UnitsExpr: new("input.none")}), []string{"units_expr", `"input.none"`, "no such key: none"}},
			"rate limit": {rate(&compatv1.CreateTaskRateLimit{Key: "k", KeyExpr: new("input.there"), LimitValuesExpr: new("input.none")}), []string{"limit_values_expr", `"input.none"`, "no such key: none"}},
			"batch": {
				func(r flow) {
					r.Tasks[0].Batch = &compatv1.TaskBatchConfig{BatchMaxSize: 2, BatchGroupKey: new("input.none")}
				},
				[]string{"batch_group_key", `"input.none"`, "failed to parse batch group key expression", "no such key: none"},
			},
			"idempotency": {
				func(r flow) { r.Idempotency = &compatv1.IdempotencyConfig{Expression: "input.none", TtlMs: 1000} },
				[]string{"idempotency.expression", `"input.none"`, "no such key: none"},
			},
			"long key": {limit(&compatv1.Concurrency{Expression: "input.long"}), []string{"concurrency expression", `"input.long"`, "1024"}},
		} {
			r := oneTaskWorkflow("w")
			c.change(r)
			f := newFixture(t, r)
			input := `{"there":"x","n":1,"long":"` + strings.Repeat("x", 2000) + `"}`
			var got string
			answer, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("w", input))
			if err != nil {
				got = err.Error()
			} else {
				view := f.cluster.View()
				run, _ := view.Run(state.RunID(answer.GetWorkflowRunId()))
				task, _ := view.TaskRun(run.Tasks[0])
				got = say.End(task.Cause, task.Error, task.Why)
			}
			for _, part := range c.want {
				if !strings.Contains(got, part) {
					t.Errorf("%s: got error\n%s\nwant it to contain %q", name, got, part)
				}
			}
		}
	})
}

// If a filter's expression fails for an event, the answer contains the filter, its expression and the reason, if the
// caller has asked for this.
func TestFailedFilterError(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		client := transporttest.New(t, transporttest.Config{}).Nodes[0].Client(t)
		filtered, keyed := oneTaskWorkflow("filtered"), oneTaskWorkflow("keyed")
		filtered.EventTriggers, keyed.EventTriggers = []string{"e"}, []string{"e"}
		filtered.DefaultFilters = []*compatv1.DefaultFilter{{Scope: "eu", Expression: "input.amount > 5"}}
		keyed.Idempotency = &compatv1.IdempotencyConfig{Expression: "input.id", TtlMs: 1000}
		client.PutWorkflow(t, filtered)
		client.PutWorkflow(t, keyed)
		client.PutWorkflow(t, workflowV1("track", func(r *compatv1.CreateWorkflowVersionRequest) { r.EventTriggers = []string{"e"} }))
		var header metadata.MD
		ask := metadata.AppendToOutgoingContext(transporttest.Context(t), limpetv1.HeaderNoRun, limpetv1.NoRunAll)
		if _, err := client.Events.Push(ask, &compat.PushEventRequest{Key: "e", Payload: "{}", Scope: new("eu")}, grpc.Header(&header)); err != nil {
			t.Fatal(err)
		}
		texts := strings.Join(header.Get(limpetv1.HeaderNoRunText), "\n")
		for _, part := range []string{`scope "eu"`, `expression "input.amount > 5"`, "no such key: amount", `"input.id"`, "no such key: id"} {
			if !strings.Contains(texts, part) {
				t.Errorf("got texts\n%s\nwant them to contain %q", texts, part)
			}
		}
	})
}

// In an earlier build, a worker exited at its start if one of its workflows used an unknown function in a condition. So
// its other workflows didn't run either.
func TestUnsupportedExpressionRefusesRuns(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		f := newFixture(t)
		waits := func(name, expression string) *compatv1.CreateWorkflowVersionRequest {
			flow := oneTaskWorkflow(name)
			flow.Tasks[0].Conditions = &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{{
				Base:         &compatv1.BaseMatchCondition{ReadableDataKey: "e", Action: compatv1.Action_QUEUE, Expression: expression},
				UserEventKey: "e",
			}}}
			return flow
		}
		f.client.PutWorkflow(t, waits("bad", "input.x.frobnicate() == 'a'"))
		f.client.PutWorkflow(t, waits("good", "input.x.trim().lowerAscii().split(',')[0] == 'a' && additional_metadata.from == 'web' && event_key == 'e'"))

		_, err := f.client.Workflows.TriggerWorkflow(transporttest.Context(t), triggerRequest("bad", "{}"))
		if status.Code(err) != codes.Unimplemented || !strings.Contains(err.Error(), "'frobnicate'") {
			t.Errorf("starting the workflow with the unknown function returned %v", err)
		}

		run := f.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "good", Input: "{}"})
		for _, from := range []string{"mail", "web"} {
			view := f.cluster.View()
			if task, ok := view.TaskRun(state.TaskRunID(run)); !ok || task.Status != state.Blocked {
				t.Errorf("before the event from the %s, got task %+v, want it blocked", from, task)
			}
			_, err := f.client.Events.Push(transporttest.Context(t), &compat.PushEventRequest{
				Key: "e", Payload: `{"x":" A,b"}`, AdditionalMetadata: new(`{"from":"` + from + `"}`),
			})
			if err != nil {
				t.Fatal(err)
			}
		}
		view := f.cluster.View()
		if task, ok := view.TaskRun(state.TaskRunID(run)); !ok || task.Status != state.Queued {
			t.Errorf("got task %+v after the event that it waits for, want it queued", task)
		}
	})
}
