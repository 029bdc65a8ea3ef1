package definition_test

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/label"
)

// newTaskDefinition returns a valid task definition, after applying change.
func newTaskDefinition(name string, change func(t *limpetv1.TaskDefinition)) *limpetv1.TaskDefinition {
	t := &limpetv1.TaskDefinition{Name: name, Action: "w:" + name}
	if change != nil {
		change(t)
	}
	return t
}

func newWorkflowDefinition(tasks ...*limpetv1.TaskDefinition) *limpetv1.WorkflowDefinition {
	return &limpetv1.WorkflowDefinition{Name: "w", Tasks: tasks}
}

func readDefinition(t *testing.T, d *limpetv1.WorkflowDefinition) (s definition.Spec) {
	t.Helper()
	if no := s.Read(d); no != nil {
		t.Fatal(no)
	}
	return s
}

// definitionWithAllFields returns a definition that uses every field and no value twice.
func definitionWithAllFields() *limpetv1.WorkflowDefinition {
	return &limpetv1.WorkflowDefinition{
		Name: "Flow", Sticky: limpetv1.Strategy_STRATEGY_SOFT, DefaultPriority: 3, EventTriggers: []string{"k", "l*"}, CronTriggers: []string{"1 * * * *"}, CronInput: `{"a":1}`,
		Concurrency:    []*limpetv1.Concurrency{{Expression: "input.user", MaxRuns: 2, Strategy: int32(definition.GroupRoundRobin), MaxRunsExpression: "input.seats"}},
		DefaultFilters: []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "input.paid", Payload: []byte(`{"b":2}`)}},
		Idempotency:    &limpetv1.Idempotency{Expression: "input.id", Ttl: 4, Method: definition.IdempotencyStatus},
		Tasks: []*limpetv1.TaskDefinition{
			{
				Name: "b", Action: "Flow:B", Parents: []string{"a"}, Retries: 5, BackoffFactorMilli: 6, BackoffMax: 7, ExecutionTimeout: 8, ScheduleTimeout: 9, UserData: "data",
				Slots:       []*limpetv1.SlotRequest{{Type: "cpu", Units: 10}, {Type: "gpu", Units: 11}},
				Labels:      []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "disk", Text: "ssd"}, Comparator: limpetv1.Comparator_COMPARATOR_NOT_EQUAL, Required: true, Weight: 12}},
				Concurrency: []*limpetv1.Concurrency{{Expression: "input.user", MaxRuns: 13, Strategy: int32(definition.CancelNewest)}},
				RateLimits:  []*limpetv1.RateLimit{{Key: "api", Units: 14, Window: 2}},
				Batch:       &limpetv1.Batch{MaxSize: 15, MaxInterval: 16, GroupKey: "input.shop", GroupMaxRuns: 17},
				Conditions: []*limpetv1.Condition{
					{Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Action: limpetv1.ConditionAction_CONDITION_ACTION_SKIP, Group: "g", Key: "first", Expression: "output.ok", Parent: "a"},
					{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Action: limpetv1.ConditionAction_CONDITION_ACTION_CANCEL, Key: "second", Sleep: 18},
					{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, Group: "h", Key: "third", EventKey: "paid", EventScope: "us"},
				},
			},
			newTaskDefinition("a", nil),
		},
		OnFailure: newTaskDefinition("f", nil),
	}
}

// The replicated state identifies limits by their checksums. If a build computed other checksums, it would not find the
// runs that have a place at a limit.
func TestReadAllFields(t *testing.T) {
	one := []definition.Slots{{Type: "default", Units: 1}}
	want := definition.Spec{
		Name: "Flow", Sticky: definition.StrategySoft, DefaultPriority: 3, OnFailure: 2, EventTriggers: []string{"k", "l*"}, Crons: []string{"1 * * * *"}, CronInput: []byte(`{"a":1}`),
		Filters:       []definition.Filter{{Scope: "eu", Expression: "input.paid", Payload: []byte(`{"b":2}`)}},
		Idempotency:   &definition.Idempotency{Expression: "input.id", TTL: 4, WhileLive: true},
		GatedFeatures: []string{"concurrency", "idempotency", "rate limits", "batch tasks"},
		Limits:        []definition.Limit{{Expression: "input.user", Max: 2, Strategy: definition.GroupRoundRobin, MaxExpression: "input.seats", Sum: 16503463646299963143}},
		Conditional:   true,
		Tasks: []definition.Task{
			{
				Name: "b", Action: "flow:b", Parents: []int{1}, Retries: 5, BackoffFactor: 6, BackoffMax: 7, ExecutionTimeout: 8, ScheduleTimeout: 9, UserData: "data",
				Slots:  []definition.Slots{{Type: "cpu", Units: 10}, {Type: "gpu", Units: 11}},
				Labels: []label.Wish{{Label: label.Label{Key: "disk", Text: "ssd"}, Comparator: limpetv1.Comparator_COMPARATOR_NOT_EQUAL, Required: true, Weight: 12}},
				Limits: []definition.Limit{
					{Expression: "input.user", Max: 13, Strategy: definition.CancelNewest, Sum: 14569547468547478671},
					{Strategy: definition.RateLimitUnits, Rate: &definition.Rate{Name: "api", Units: 14, Limit: definition.Undeclared, Window: time.Hour}},
					{Strategy: definition.BatchGroupKey, Expression: "input.shop"},
				},
				Batch: &definition.Batch{MaxSize: 15, Interval: 16, MaxRuns: 17},
				Conditions: []definition.Condition{
					{Kind: definition.CondParent, Action: definition.ActionSkip, Group: "g", Key: "first", Expression: "output.ok", Parent: 1},
					{Kind: definition.CondSleep, Action: definition.ActionCancel, Group: "tasks[0].conditions[1]", Key: "second", Sleep: 18},
					{Kind: definition.CondEvent, Action: definition.ActionQueue, Group: "h", Key: "third", EventKey: "paid", EventScope: "us"},
				},
			},
			{Name: "a", Action: "w:a", Children: []int{0}, Slots: one},
			{Name: "f", Action: "w:f", Slots: one},
		},
	}
	got := readDefinition(t, definitionWithAllFields())
	if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(definition.Spec{}, definition.Task{}, definition.Limit{})); diff != "" {
		t.Errorf("unexpected spec (-want +got):\n%s", diff)
	}
	for _, l := range []definition.Limit{got.Limits[0], got.Tasks[0].Limits[0]} {
		if found, ok := got.Limit(l.Sum); found != l || !ok {
			t.Errorf("Limit(%x) = %+v, %t", l.Sum, found, ok)
		}
	}
	if l, ok := got.Limit(1); ok {
		t.Errorf("Limit(1) = %+v, want none", l)
	}
}

// Read must clear fields of the definition that s had before.
func TestReadClearsOldFields(t *testing.T) {
	plain := newWorkflowDefinition(newTaskDefinition("a", nil))
	want, got := readDefinition(t, plain), readDefinition(t, definitionWithAllFields())
	if no := got.Read(plain); no != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got\n%+v\nwant\n%+v (%v)", got, want, no)
	}
	if want.OnFailure != -1 || want.CronInput != nil || want.Idempotency != nil || want.Conditional || want.HasLimits() {
		t.Errorf("plain workflow: got %+v", want)
	}
	d := definitionWithAllFields()
	d.Idempotency.Method = 0
	if got := readDefinition(t, d); got.Idempotency.WhileLive {
		t.Error("WhileLive is set for a method that keeps the key")
	}
}

func TestLimited(t *testing.T) {
	limit := []*limpetv1.Concurrency{{Expression: "'k'"}}
	for _, c := range []struct {
		name      string
		change    func(d *limpetv1.WorkflowDefinition)
		a, b, has bool // expected results of Limited for the tasks a and b, and of HasLimits
	}{
		{"nothing", func(*limpetv1.WorkflowDefinition) {}, false, false, false},
		{"a limit of the workflow", func(d *limpetv1.WorkflowDefinition) { d.Concurrency = limit }, true, true, true},
		{"a limit of a task", func(d *limpetv1.WorkflowDefinition) { d.Tasks[1].Concurrency = limit }, false, true, true},
		{"a rate limit", func(d *limpetv1.WorkflowDefinition) { d.Tasks[0].RateLimits = []*limpetv1.RateLimit{{Key: "k"}} }, true, false, true},
		{"a batch", func(d *limpetv1.WorkflowDefinition) { d.Tasks[1].Batch = &limpetv1.Batch{} }, false, true, false},
	} {
		d := newWorkflowDefinition(newTaskDefinition("a", nil), newTaskDefinition("b", nil))
		c.change(d)
		s := readDefinition(t, d)
		if a, b := s.Tasks[0].Limited(), s.Tasks[1].Limited(); a != c.a || b != c.b || s.HasLimits() != c.has {
			t.Errorf("%s: a is limited = %t, b is limited = %t, workflow has limits = %t; want the values of the test case", c.name, a, b, s.HasLimits())
		}
	}
}

// The API sends strategies and policies as numbers, while users read and write their names. Both must match.
func TestNamesMatchAPI(t *testing.T) {
	for i, name := range limpetv1.Strategy_name {
		if got := definition.Strategy(i).String(); "STRATEGY_"+got != name {
			t.Errorf("name of %s is %s, want the name in the API without its prefix", name, got)
		}
	}
	for i, name := range limpetv1.OnLost_name {
		if got := definition.OnLost(i).String(); i > 0 && "ON_LOST_"+strings.ToUpper(got) != name {
			t.Errorf("name of %s is %s, want the name in the API without its prefix", name, got)
		}
	}
}
