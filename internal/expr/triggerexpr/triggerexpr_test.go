package triggerexpr_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/expr/triggerexpr"
)

const tenant = "11111111-1111-4111-8111-111111111111"

func id(n int) string { return fmt.Sprintf("00000000-0000-7000-8000-%012x", n) }

func apply(t *testing.T, m *fsm.Machine, c *limpetv1.Command) {
	t.Helper()
	m.Begin(state.Stamp{Instant: 1, Wall: 1})
	if res := m.ApplyCommands([]fsm.Command{c}).Results[0]; res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
}

// newMachine returns the state machine of a new cluster.
func newMachine(t *testing.T) *fsm.Machine {
	t.Helper()
	m := fsm.NewMachine()
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: tenant, TenantName: "default", ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel,
	}}})
	return m
}

// putWorkflow registers a version of a workflow.
func putWorkflow(t *testing.T, m *fsm.Machine, workflow, version string, def *limpetv1.WorkflowDefinition) {
	t.Helper()
	raw, err := proto.Marshal(def)
	if err != nil {
		t.Fatal(err)
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: workflow, VersionId: version, Definition: raw}}})
}

func TestEventMatchesFiltersOfItsScope(t *testing.T) {
	m := newMachine(t)
	def := &limpetv1.WorkflowDefinition{Name: "w", EventTriggers: []string{"user:*"}, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}}
	putWorkflow(t, m, id(1), id(2), def)
	for i, x := range []struct{ scope, expression, payload string }{
		{"eu", "input.n > payload.least && additional_metadata.vip", `{"least":5}`},
		{"eu", "event_key == 'user:new' && event_id != ''", ""},
		{"eu", "input.missing == 1", ""},
		{"eu", "input.n == 0", ""},
		{"us", "true", ""},
	} {
		apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
			TenantId: tenant, FilterId: id(10 + i), Workflow: "w", Scope: &x.scope, Expression: &x.expression, Payload: []byte(x.payload),
		}}})
	}
	var evaluator triggerexpr.Evaluator
	events := []*limpetv1.Event{
		{Id: id(20), Key: "user:new", Scope: "eu", Payload: []byte(`{"n":6}`), Metadata: []byte(`{"vip":true}`)},
		{Id: id(21), Key: "user:old", Scope: "eu", Payload: []byte(`{"n":5}`), Metadata: []byte(`{"vip":true}`)},
		{Id: id(22), Key: "user:old", Payload: []byte(`{"n":6}`)},
		{Id: id(23), Key: "other", Scope: "us"},
		// A long payload needs many steps to decode, but must not fail.
		{Id: id(24), Key: "user:new", Scope: "eu", Payload: []byte(`{"n":6,"x":"` + strings.Repeat("x", 3<<20) + `"}`), Metadata: []byte(`{"vip":true}`)},
	}
	for range 2 { // the second round reuses the evaluators
		evaluator.Fill(m.View, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: events}}})
		both, none := []string{id(10), id(11)}, []string(nil)
		for i, want := range [][]string{both, none, none, none, both} {
			got := events[i].GetVerdicts()
			if i == 2 || i == 3 {
				if len(got) != 0 {
					t.Errorf("event %d: got verdict %v, want none", i, got)
				}
				continue
			}
			if len(got) != 1 || fmt.Sprint(got[0].GetMatches()) != fmt.Sprint(want) || got[0].GetFilterBroken() != id(12) || !strings.Contains(got[0].GetFilterFault(), "no such key") {
				t.Errorf("event %d: got %v, want filters %v and one error", i, got, want)
			}
		}
	}
	apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: events}}})
	if n := m.View().Counts().Runs; n != 4 {
		t.Errorf("got %d runs, want 4", n)
	}
}

// If a key has no value or needs too many steps, the leader must evaluate it.
func TestKeysOfConcurrencyLimits(t *testing.T) {
	m := newMachine(t)
	many := "input.all.exists(x, input.all.exists(y, input.all.exists(z, x + y + z < 0))) ? 'a' : 'b'"
	for i, c := range []struct {
		limits []string
		key    string // expression of the workflow's idempotency key
		want   []string
	}{
		{[]string{"input.user", "additional_metadata.team + workflow_run_id"}, "", []string{"ada", "blue" + id(90)}},
		{[]string{"input.user"}, "input.user", []string{"ada"}},
		{[]string{"input.user", "input.nobody"}, "", nil},
		{[]string{many}, "", nil},
		{nil, "", nil},
		{nil, "input.user", nil},
	} {
		name := fmt.Sprint("w", i)
		def := &limpetv1.WorkflowDefinition{Name: name, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}}
		for _, x := range c.limits {
			def.Concurrency = append(def.Concurrency, &limpetv1.Concurrency{Expression: x, MaxRuns: 1, Strategy: 2})
		}
		if c.key != "" {
			def.Idempotency = &limpetv1.Idempotency{Expression: c.key, Ttl: 1000}
		}
		version := id(20 + i)
		putWorkflow(t, m, id(10+i), version, def)
		spec := &limpetv1.RunSpec{RunId: id(90), Workflow: name, Input: []byte(`{"user":"ada","all":[1,2,3,4,5,6,7,8,9,10,11,12,13,14,15,16,17,18,19,20]}`), Metadata: []byte(`{"team":"blue"}`)}
		cmd := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{spec}}}}
		var evaluator triggerexpr.Evaluator
		evaluator.Fill(m.View, cmd)
		got := spec.GetVerdict()
		if fmt.Sprint(got.GetLimits()) != fmt.Sprint(c.want) || (got != nil && got.GetVersionId() != version) || (got != nil) != (c.want != nil || c.key != "") {
			t.Errorf("limits %v: got %v, want keys %q", c.limits, got, c.want)
		}
		if cmd.GetRemember() != (c.key != "") { // nodes must remember the answer only if there is an idempotency key, because this needs memory
			t.Errorf("limits %v with idempotency key %q: got Remember %t", c.limits, c.key, cmd.GetRemember())
		}
	}
}

// A command with many runs must not fail because the keys of its limits are expensive.
func TestExpensiveLimitsDoNotBlockIdempotencyKeys(t *testing.T) {
	m := newMachine(t)
	putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}, Idempotency: &limpetv1.Idempotency{Expression: "input.user", Ttl: 1000},
		Concurrency: []*limpetv1.Concurrency{{Expression: "input.all.exists(x, input.all.exists(y, x + y < 0)) ? 'a' : 'b'", MaxRuns: 1, Strategy: 2}},
	})
	c := &limpetv1.TriggerRuns{TenantId: tenant}
	all := strings.Repeat("1,", 200) + "1"
	for n := range 400 {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: id(100 + n), Workflow: "w", Input: fmt.Appendf(nil, `{"user":"u%d","all":[%s]}`, n, all)})
	}
	var evaluator triggerexpr.Evaluator
	evaluator.Fill(m.View, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
	for n, spec := range c.GetRuns() {
		if got := spec.GetVerdict(); got.GetKey() != fmt.Sprint("u", n) || len(got.GetLimits()) > 0 {
			t.Fatalf("run %d: got %v", n, got)
		}
	}
}

// After an expensive key, the node does not evaluate the keys of the other runs. The leader evaluates them later.
func TestLimitsAreSkippedAfterAnExpensiveOne(t *testing.T) {
	m := newMachine(t)
	putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
		Concurrency: []*limpetv1.Concurrency{{Expression: "input.all.exists(x, input.all.exists(y, x + y < 0)) ? 'a' : 'b'", MaxRuns: 1, Strategy: 2}},
	})
	c := &limpetv1.TriggerRuns{TenantId: tenant}
	for n, items := range []int{1, 1, 200, 1} {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: id(100 + n), Workflow: "w", Input: fmt.Appendf(nil, `{"all":[%s1]}`, strings.Repeat("1,", items))})
	}
	var evaluator triggerexpr.Evaluator
	evaluator.Fill(m.View, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
	for n, want := range []string{"[b]", "[b]", "[]", "[]"} {
		if got := fmt.Sprint(c.GetRuns()[n].GetVerdict().GetLimits()); got != want {
			t.Errorf("run %d: got keys %s, want %s", n, got, want)
		}
	}
}

// Orders with long ids must have different idempotency keys. But a key that an earlier release
// wrote with an exponent must still be found.
func TestWholeNumbersAreNotRounded(t *testing.T) {
	const byID = "'order:' + string(input.id)"
	for _, c := range []struct {
		name, id string
		level    int
		liveKey  string // an idempotency key of a live run
		want     string
	}{
		{"long id", "1791234567890123456", state.NewestLevel, "", "order:1791234567890123456"},
		{"next long id", "1791234567890123457", state.NewestLevel, "order:1791234567890123456", "order:1791234567890123457"},
		{"long id during an upgrade", "1791234567890123457", 5, "", "order:1791234567890123457"},
		{"short id", "123456", 5, "", "order:123456"},
		{"id during an upgrade", "1234567", 5, "", "order:1.234567e+06"},
		{"id after an upgrade", "1234567", state.NewestLevel, "", "order:1234567"},
		{"id with a live run of the earlier release", "1234567", state.NewestLevel, "order:1.234567e+06", "order:1.234567e+06"},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := newMachine(t)
			putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{
				Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}, Idempotency: &limpetv1.Idempotency{Expression: byID, Ttl: 1000},
				Concurrency: []*limpetv1.Concurrency{{Expression: byID, MaxRuns: 1, Strategy: 3}},
			})
			if c.liveKey != "" {
				apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{{
					RunId: id(50), Workflow: "w", Input: []byte(`{}`), Verdict: &limpetv1.Verdict{VersionId: id(2), Key: c.liveKey, Limits: []string{c.liveKey}},
				}}}}})
			}
			view := func() state.View {
				s := m.View().Clone()
				s.SetLevel(c.level)
				return s.View
			}
			spec := &limpetv1.RunSpec{RunId: id(90), Workflow: "w", Input: []byte(`{"id":` + c.id + `}`)}
			var evaluator triggerexpr.Evaluator
			evaluator.Fill(view, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: []*limpetv1.RunSpec{spec}}}})
			if got := spec.GetVerdict(); got.GetKey() != c.want || fmt.Sprint(got.GetLimits()) != "["+c.want+"]" {
				t.Errorf("got %v, want key %q twice", got, c.want)
			}
		})
	}
}

// The key of a run must not fail because the other runs of its call have large inputs.
func TestKeyDoesNotDependOnOtherRuns(t *testing.T) {
	m := newMachine(t)
	putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{
		Name: "w", Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
		Idempotency: &limpetv1.Idempotency{Expression: "input.all.all(x, x == 1) ? input.user : ''", Ttl: 1000},
	})
	c := &limpetv1.TriggerRuns{TenantId: tenant}
	for n := range 400 {
		c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: id(100 + n), Workflow: "w", Input: fmt.Appendf(nil, `{"user":"u%d","all":[%s1]}`, n, strings.Repeat("1,", 1000))})
	}
	var evaluator triggerexpr.Evaluator
	evaluator.Fill(m.View, &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
	for n, spec := range c.GetRuns() {
		if got := spec.GetVerdict(); got.GetKey() != fmt.Sprint("u", n) {
			t.Fatalf("run %d: got %v", n, got)
		}
	}
}

// Whether an event matches must not depend on which expressions the node has compiled before.
func TestFiltersMatchWithoutCachedExpressions(t *testing.T) {
	const filters = 50
	m := newMachine(t)
	putWorkflow(t, m, id(1), id(2), &limpetv1.WorkflowDefinition{Name: "w", EventTriggers: []string{"e"}, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}}})
	for n := range filters {
		apply(t, m, &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
			TenantId: tenant, FilterId: id(100 + n), Workflow: "w", Scope: new("s"), Expression: new(fmt.Sprintf("input.a != '%d%s'", n, strings.Repeat("x", 1000))),
		}}})
	}
	e := &limpetv1.Event{Id: id(3), Key: "e", Scope: "s", Payload: []byte(`{"a":"b"}`)}
	var evaluator triggerexpr.Evaluator
	evaluator.Fill(m.View, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{e}}}})
	if got := e.GetVerdicts()[0]; len(got.GetMatches()) != filters {
		t.Errorf("%d of %d filters match, with the fault %q", len(got.GetMatches()), filters, got.GetFilterFault())
	}
}

func TestNodeThatLacksTheWorkflowKeepsTheKeyFromMetadata(t *testing.T) {
	metadata := []byte(`{"limpet.key":"chat/17"}`)
	for name, cmd := range map[string]*limpetv1.Command{
		"trigger": {Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			TenantId: tenant, Runs: []*limpetv1.RunSpec{{RunId: id(3), Workflow: "w", Metadata: metadata}},
		}}},
		"event": {Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: tenant, Events: []*limpetv1.Event{{Id: id(3), Key: "said", Metadata: metadata}},
		}}},
	} {
		t.Run(name, func(t *testing.T) {
			behind, leader := newMachine(t), newMachine(t)
			putWorkflow(t, leader, id(1), id(2), &limpetv1.WorkflowDefinition{
				Name: "w", EventTriggers: []string{"said"}, Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a"}},
			})
			new(triggerexpr.Evaluator).Fill(behind.View, cmd)
			apply(t, leader, cmd)
			if !leader.View().KeyHasRuns(tenant + "/chat/17") {
				t.Error("no run has the key chat/17")
			}
		})
	}
}
