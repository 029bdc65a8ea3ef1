package call_test

import (
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/uuid"
	"github.com/hashicorp/go-hclog"
	"google.golang.org/protobuf/testing/protocmp"

	"github.com/limpet-dev/limpet/api/compat"
	compatv1 "github.com/limpet-dev/limpet/api/compat/v1"
	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/transporttest"
)

// A client can push a stored event again. The new event must have all fields of the old one, because otherwise it would
// start other runs.
func TestRepeatedEventKeepsAllFields(t *testing.T) {
	for _, old := range []*state.Event{
		{Key: "order:paid", Payload: []byte(`{"a":1}`), Metadata: []byte(`{"b":"c"}`), Scope: "shop", Priority: 3},
		{Key: "order:paid", Payload: []byte(`{}`)},
	} {
		r := call.RepeatedEventRequest(old)
		if r.GetKey() != old.Key || r.GetPayload() != string(old.Payload) || r.GetAdditionalMetadata() != string(old.Metadata) || r.GetScope() != old.Scope || r.GetPriority() != old.Priority {
			t.Errorf("%+v was repeated as %+v", old, r)
		}
		if (r.Scope != nil) != (old.Scope != "") || (r.AdditionalMetadata != nil) != (old.Metadata != nil) || (r.Priority != nil) != (old.Priority != 0) {
			t.Errorf("%+v was repeated with additional fields: %+v", old, r)
		}
	}
}

// eventCluster is a test cluster to which a test pushes events.
type eventCluster struct {
	*transporttest.Cluster

	t      *testing.T
	client *transporttest.Client
	calls  *call.Cluster
}

func newEventCluster(t *testing.T, cfg transporttest.Config) *eventCluster {
	t.Helper()
	c := transporttest.New(t, cfg)
	return &eventCluster{c, t, c.Nodes[0].Client(t), &call.Cluster{Backend: c.Nodes[0]}}
}

// putWorkflow registers a workflow with one task that the event key triggers.
func (c *eventCluster) putWorkflow(key string, r *compatv1.CreateWorkflowVersionRequest) {
	c.t.Helper()
	r.EventTriggers, r.Tasks = []string{key}, []*compatv1.CreateTaskOpts{{ReadableId: "t", Action: "w:t"}}
	c.client.PutWorkflow(c.t, r)
}

// pushedEvent is a stored event, with the answers to its sender.
type pushedEvent struct {
	*state.Event

	withoutRun []call.WorkflowWithoutRun
	listeners  []*limpetv1.EventListener
}

func (c *eventCluster) push(reportFiltered bool, key, scope, payload string) pushedEvent {
	c.t.Helper()
	e := &call.EventPusher{Cluster: c.calls, Metrics: c.Nodes[0].Metrics, Logger: hclog.NewNullLogger(), MaxMessage: 100, ReportFiltered: reportFiltered}
	x, err := e.NewEvent("", &compat.PushEventRequest{Key: key, Scope: &scope, Payload: payload})
	if err != nil {
		c.t.Fatal(err)
	}
	withoutRun, err := e.Push(c.t.Context(), &limpetv1.PushEvents{TenantId: string(c.Tenant), Events: []*limpetv1.Event{x}})
	if err != nil {
		c.t.Fatal(err)
	}
	stored, _ := c.View().Event(x.GetId())
	return pushedEvent{stored, withoutRun, e.Listeners}
}

func TestPushReportsWorkflowsWithoutARun(t *testing.T) {
	for _, reportFiltered := range []bool{false, true} {
		testkit.AtOnce(t, func(t *testing.T) {
			c := newEventCluster(t, transporttest.Config{})
			c.putWorkflow("paid", &compatv1.CreateWorkflowVersionRequest{Name: "large", DefaultFilters: []*compatv1.DefaultFilter{{Scope: "eu", Expression: "input.sum > 9"}}})
			c.putWorkflow("sent", &compatv1.CreateWorkflowVersionRequest{Name: "once", Idempotency: &compatv1.IdempotencyConfig{Expression: "input.order", TtlMs: 60_000}})
			for _, row := range []struct {
				key, scope, payload string
				outcome             cause.Start
				isReported          bool
				expression          string // the expression that fails
			}{
				{"paid", "eu", `{"sum":10}`, cause.Started, false, ""},
				{"paid", "eu", `{"sum":9}`, cause.NoMatch, reportFiltered, ""},
				{"paid", "us", `{"sum":10}`, cause.OtherScope, reportFiltered, ""},
				{"paid", "", `{"sum":10}`, cause.NoScope, true, ""},
				{"paid", "eu", `{}`, cause.FilterBroken, true, "input.sum > 9"},
				{"sent", "", `{"order":"a"}`, cause.Started, false, ""},
				{"sent", "", `{"order":"a"}`, cause.KeyTaken, true, ""},
			} {
				got := c.push(reportFiltered, row.key, row.scope, row.payload)
				if len(got.Starts) != 1 || got.Starts[0].Cause != row.outcome || (len(got.withoutRun) == 1) != row.isReported {
					t.Fatalf("%+v: got the results %+v and the answer %q", row, got.Starts, got.withoutRun)
				}
				start := got.Starts[0]
				for _, x := range got.withoutRun {
					if want := fmt.Sprint(got.ID, " ", string(start.Workflow), " ", row.outcome.String()); x.ForPrograms != want {
						t.Errorf("%+v: got %q, want %q", row, x.ForPrograms, want)
					}
					if !strings.Contains(x.ForPeople, start.Fault) || !strings.Contains(x.ForPeople, row.expression) || strings.Contains(x.ForPeople, "input.") != (row.expression != "") {
						t.Errorf("%+v: got %q, want the expression and its error %q", row, x.ForPeople, start.Fault)
					}
				}
			}
		})
	}
}

// The answer has room for 20 workflows. Mistakes are more important than the intended effects of filters.
func TestWorkflowsWithoutARunAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newEventCluster(t, transporttest.Config{})
		for i := range 22 {
			expression := "false"
			if i >= 20 {
				expression = "input.missing"
			}
			c.putWorkflow("paid", &compatv1.CreateWorkflowVersionRequest{Name: fmt.Sprint("w", 10+i), DefaultFilters: []*compatv1.DefaultFilter{{Scope: "eu", Expression: expression}}})
		}
		for scope, want := range map[string][]string{
			"":   slices.Repeat([]string{"NO_SCOPE"}, 20),
			"eu": append([]string{"FILTER_BROKEN", "FILTER_BROKEN"}, slices.Repeat([]string{"NO_MATCH"}, 18)...),
		} {
			got := c.push(true, "paid", scope, "{}").withoutRun
			if !slices.EqualFunc(got, want, func(x call.WorkflowWithoutRun, outcome string) bool { return strings.HasSuffix(x.ForPrograms, outcome) }) {
				t.Errorf("scope %q: got %q, want %q", scope, got, want)
			}
		}
		if got := transporttest.MetricValue(t, c.Nodes[0].Metrics, `limpet_event_starts_total{outcome="NO_SCOPE"}`); got != 22 {
			t.Errorf("the metric counts %v workflows, want all 22", got)
		}
	})
}

// Events are stored for longer than a broken filter may exist.
func TestErrorOfAFilterOutlastsTheFilter(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newEventCluster(t, transporttest.Config{})
		c.putWorkflow("paid", &compatv1.CreateWorkflowVersionRequest{Name: "w"})
		filter, err := c.calls.PutFilter(t.Context(), c.Tenant, &limpetv1.PutFilter{Workflow: "w", Scope: new("eu"), Expression: new("input.sum > 9")})
		if err != nil {
			t.Fatal(err)
		}
		start := &c.push(false, "paid", "eu", "{}").Starts[0]
		before := call.DescribeEventStart(c.View(), start)
		if err := c.calls.DeleteFilter(t.Context(), c.Tenant, "", string(filter.ID)); err != nil {
			t.Fatal(err)
		}
		if after := call.DescribeEventStart(c.View(), start); !strings.Contains(before, string(filter.ID)) || start.Fault == "" || !strings.HasSuffix(after, start.Fault) {
			t.Errorf("got %q, and %q after the deletion; want the filter at first, and then still the error %q", before, after, start.Fault)
		}
	})
}

// putWaitingWorkflow registers a workflow whose task waits for the events "approved" and "signed".
func (c *eventCluster) putWaitingWorkflow(name string) {
	c.t.Helper()
	c.client.PutWorkflow(c.t, &compatv1.CreateWorkflowVersionRequest{Name: name, Tasks: []*compatv1.CreateTaskOpts{{
		ReadableId: "pay", Action: "w:pay", Conditions: &compatv1.TaskConditions{UserEventConditions: []*compatv1.UserEventMatchCondition{
			{Base: &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE, OrGroupId: "a", ReadableDataKey: "a", Expression: "input.ok"}, UserEventKey: "approved", EventScope: new("eu")},
			{Base: &compatv1.BaseMatchCondition{Action: compatv1.Action_QUEUE, OrGroupId: "b", ReadableDataKey: "b"}, UserEventKey: "signed"},
		}},
	}}})
}

// A task with conditions and a durable task wait for the same two events.
func TestPushReportsItsEffectOnWaitingTasks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		var leaderIsSlow atomic.Bool
		c := newEventCluster(t, transporttest.Config{Decide: func(v state.View, now state.Instant) []fsm.Command {
			if leaderIsSlow.Load() {
				return nil
			}
			return transporttest.FirstFit(v, now)
		}})
		c.putWaitingWorkflow("refund")
		run := c.client.Trigger(t, &compatv1.TriggerWorkflowRequest{Name: "refund"})
		durable := c.StartDurableTask(t, c.client)
		durable.Wait(t, "", &limpetv1.StepCondition{Key: "a", Group: "a", EventKey: "approved", EventScope: "eu", Expression: "input.ok"}, transporttest.Event("signed", "b"))

		if got := c.push(false, "approved", "us", "{}").listeners; got != nil {
			t.Errorf("got the listeners %v without asking for them", got)
		}
		for _, row := range []struct{ key, scope, payload, outcome string }{
			{"noise", "", `{}`, ""},
			{"approved", "us", `{"ok":true}`, "OTHER_SCOPE"},
			{"approved", "eu", `{"ok":false}`, "PENDING"},
			{"approved", "eu", `{"ok":false}`, "NO_MATCH"},
			{"approved", "eu", `{"ok":true}`, "MATCHED"},
			{"signed", "", `{}`, "WOKEN"},
			{"signed", "", `{}`, ""},
		} {
			leaderIsSlow.Store(row.outcome == "PENDING")
			var want []*limpetv1.EventListener
			if row.outcome != "" {
				want = []*limpetv1.EventListener{
					{RunId: string(run), Workflow: "refund", Task: "pay", Outcome: row.outcome},
					{RunId: string(durable.Run), Workflow: "order", Task: "order", Outcome: row.outcome},
				}
			}
			got := c.push(true, row.key, row.scope, row.payload).listeners
			if diff := cmp.Diff(want, got, protocmp.Transform(), protocmp.IgnoreFields(&limpetv1.EventListener{}, "message")); diff != "" {
				t.Errorf("%+v: the listeners differ (-want +got):\n%s", row, diff)
			}
		}
	})
}

func TestListenersOfAnEventAreLimited(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		c := newEventCluster(t, transporttest.Config{})
		c.putWaitingWorkflow("refund")
		c.StartDurableTask(t, c.client).Wait(t, "", &limpetv1.StepCondition{Key: "a", Group: "a", EventKey: "approved", EventScope: "eu"})
		for _, more := range []int{99, 1, 1} {
			runs := make([]*limpetv1.RunSpec, more)
			for i := range runs {
				runs[i] = &limpetv1.RunSpec{RunId: uuid.NewString(), Workflow: "refund"}
			}
			if _, err := c.calls.TriggerAll(t.Context(), c.Tenant, runs); err != nil {
				t.Fatal(err)
			}
			if got := c.push(true, "approved", "us", "{}").listeners; len(got) != 100 {
				t.Errorf("got %d listeners, want 100", len(got))
			}
		}
	})
}
