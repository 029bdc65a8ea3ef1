package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// registerWorkflowWithFilters registers a workflow that events with the key "go" start, and that declares the filters.
func (b *testCluster) registerWorkflowWithFilters(name string, filters ...*limpetv1.DefaultFilter) *state.Version {
	b.t.Helper()
	def := newDefinition(name, "a")
	def.EventTriggers, def.DefaultFilters = []string{"go"}, filters
	return b.registerVersion(def)
}

func putFilter(id, workflow, scope, expression, payload string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: &limpetv1.PutFilter{
		TenantId: testTenant, FilterId: id, Workflow: workflow, Scope: &scope, Expression: &expression, Payload: []byte(payload), Actor: "ops",
	}}}
}

func deleteFilter(id string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteFilter{DeleteFilter: &limpetv1.DeleteFilter{TenantId: testTenant, FilterId: id, Actor: "ops"}}}
}

// filterVerdict returns the verdict that a node adds to an event after it has evaluated the current filters of a
// workflow. matches are the IDs of the filters that match.
func (b *testCluster) filterVerdict(v *state.Version, matches ...string) *limpetv1.Verdict {
	w, _ := b.m.Peek().WorkflowByID(v.Workflow)
	return &limpetv1.Verdict{VersionId: string(v.ID), Filters: int64(w.FiltersChanged), Matches: matches}
}

// eventOutcomes lists the results of an event: for each workflow and filter, whether a run started, or why not.
func eventOutcomes(b *testCluster, id string) string {
	e, ok := b.m.Peek().Event(id)
	if !ok {
		return "the event is not kept"
	}
	var out []string
	for _, x := range e.Starts {
		text := x.Cause.String()
		if r, ok := b.m.Peek().Run(e.RunOf(x.Workflow, x.Filter)); ok != (x.Cause == cause.Started) {
			text += fmt.Sprintf(" and has a run: %t", ok)
		} else if ok && x.Filter != "" {
			text += " " + string(r.FilterPayload)
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func TestEventStartsRunForEachMatchingFilter(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithFilters("w")
	b.registerWorkflowWithFilters("free")
	one, two, other, foreign := b.nextID(), b.nextID(), b.nextID(), b.nextID()
	b.apply(putFilter(one, "w", "eu", "input.n > 1", `{"a":1}`), putFilter(two, "W", "eu", "input.n > 2", `{"a":2}`),
		putFilter(other, string(v.Workflow), "eu", "input.n > 3", ``), putFilter(foreign, "w", "us", "true", ``))
	broken := b.filterVerdict(v, two)
	broken.FilterFault, broken.FilterBroken = "no such key", other
	for name, c := range map[string]struct {
		scope   string
		verdict *limpetv1.Verdict
		want    string
	}{
		"two":                      {"eu", b.filterVerdict(v, two, one, two), `STARTED {"a":1}, STARTED {"a":2}, STARTED`},
		"none":                     {"eu", b.filterVerdict(v), "NO_MATCH, STARTED"},
		"one of another scope":     {"eu", b.filterVerdict(v, foreign), "NO_MATCH, STARTED"},
		"a scope without a filter": {"asia", nil, "OTHER_SCOPE, STARTED"},
		"no scope":                 {"", nil, "NO_SCOPE, STARTED"},
		"one, and one is broken":   {"eu", broken, `STARTED {"a":2}, FILTER_BROKEN, STARTED`},
	} {
		id := b.nextID()
		event := &limpetv1.Event{Id: id, Key: "go", Scope: c.scope, Payload: []byte(`{}`)}
		if c.verdict != nil {
			event.Verdicts = []*limpetv1.Verdict{c.verdict}
		}
		for range 2 { // the command may be repeated
			b.apply(pushEvents(event))
		}
		if got := eventOutcomes(b, id); got != c.want || b.last.Refusal != nil {
			t.Errorf("%s: %s (%v), want %s", name, got, b.last.Refusal, c.want)
		}
	}
	verifyReplay(t, b)
}

// One event may match the filters of several workflows. Each workflow has its own result.
func TestFilterVerdictPerWorkflow(t *testing.T) {
	b := newTestCluster(t)
	var verdicts []*limpetv1.Verdict
	for _, name := range []string{"a", "b", "c"} {
		v, id := b.registerWorkflowWithFilters(name), b.nextID()
		b.apply(putFilter(id, name, "eu", "true", `{"of":"`+name+`"}`))
		verdicts = append(verdicts, b.filterVerdict(v, id))
	}
	verdicts[1].Matches = nil
	for range 2 {
		id := b.nextID()
		b.apply(pushEvents(&limpetv1.Event{Id: id, Key: "go", Scope: "eu", Verdicts: verdicts}))
		if got, want := eventOutcomes(b, id), `STARTED {"of":"a"}, NO_MATCH, STARTED {"of":"c"}`; got != want {
			t.Errorf("the outcomes of the event are %s, want %s", got, want)
		}
		slices.Reverse(verdicts) // their order does not matter
	}
}

// After an event is evaluated, a user may change the filters, or another node may become the leader. Results for old
// filters must not count.
func TestOutdatedFilterVerdictIsRefused(t *testing.T) {
	b := newTestCluster(t)
	v, id := b.registerWorkflowWithFilters("w"), b.nextID()
	event := func(x ...*limpetv1.Verdict) fsm.Command {
		return pushEvents(&limpetv1.Event{Id: "00000000-0000-7000-8000-0000000000ff", Key: "go", Scope: "eu", Verdicts: x})
	}
	const want = `BUSY name "w": VERDICT_OLD`
	b.apply(putFilter(id, "w", "eu", "true", ""))
	b.expectRefusal(event(), want)
	old := b.filterVerdict(v, id)
	b.apply(putFilter(id, "", "eu", "false", ""))
	b.expectRefusal(event(old), want)
	old = b.filterVerdict(v, id)
	b.apply(putFilter(b.nextID(), "w", "eu", "true", ""))
	b.expectRefusal(event(old), want)
	old = b.filterVerdict(v, id)
	b.apply(deleteFilter(id))
	b.expectRefusal(event(old), want)
	old = b.filterVerdict(v)
	if res := b.apply(putFilter(b.nextID(), "w", "us", "true", ""), putFilter(b.nextID(), "w", "us", "", "")); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	b.expectRefusal(event(old), want)
	v = b.registerWorkflowWithFilters("w") // a result for the current filters is accepted
	if res := b.apply(event(b.filterVerdict(v))); res.Refusal != nil {
		t.Error(res.Refusal)
	}
	verifyReplay(t, b)
}

func TestDeclaredFiltersFollowLatestVersion(t *testing.T) {
	b := newTestCluster(t)
	a, c := &limpetv1.DefaultFilter{Scope: "eu", Expression: "a"}, &limpetv1.DefaultFilter{Scope: "eu", Expression: "c", Payload: []byte(`{}`)}
	v := b.registerWorkflowWithFilters("w", a, c, a)
	own := b.nextID()
	b.apply(putFilter(own, "w", "eu", "own", ""))
	texts := func() (out []string, ids map[string]string) {
		ids = map[string]string{}
		for _, x := range b.m.Peek().FiltersOf(v.Workflow) {
			out, ids[x.Expression] = append(out, x.Expression), string(x.ID)
		}
		slices.Sort(out)
		return out, ids
	}
	got, before := texts()
	if !slices.Equal(got, []string{"a", "c", "own"}) {
		t.Fatalf("the filters are %q, want a, c and own", got)
	}
	b.expectRefusal(deleteFilter(before["a"]), `DENIED id "...": FILTER_IS_DECLARED`)
	b.expectRefusal(putFilter(before["a"], "", "x", "y", ""), `DENIED id "...": FILTER_IS_DECLARED`)
	b.registerWorkflowWithFilters("w", c, &limpetv1.DefaultFilter{Scope: "us", Expression: "d"})
	if got, now := texts(); !slices.Equal(got, []string{"c", "d", "own"}) || now["c"] != before["c"] {
		t.Errorf("after a new version the filters are %q, and the remaining filter has a new ID: %t; want c, d and own, and the same ID for c", got, now["c"] != before["c"])
	}
	b.registerWorkflowWithFilters("w")
	if got, _ := texts(); !slices.Equal(got, []string{"own"}) {
		t.Errorf("after a version without filters the filters are %q, want only the one of the user", got)
	}
	b.registerWorkflowWithFilters("w", a, c, a) // the first version again
	if got, _ := texts(); !slices.Equal(got, []string{"a", "c", "own"}) {
		t.Errorf("with the first version again the filters are %q, want a, c and own", got)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: "w"}}})
	if n, bytes := b.m.Peek().CountFilters(); n+bytes != 0 {
		t.Errorf("%d filters are left after their workflow was deleted", n)
	}
	verifyReplay(t, b)
}

func TestChangeOneFieldOfFilter(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithFilters("w")
	id := b.nextID()
	b.apply(putFilter(id, "w", "eu", "true", `{"a":1}`))
	text := "false"
	change := &limpetv1.PutFilter{TenantId: testTenant, FilterId: id, Expression: &text}
	b.advance(time.Second)
	for range 2 {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutFilter{PutFilter: change}})
	}
	x, _ := b.m.Peek().Filter(state.FilterID(id))
	if x.Scope != "eu" || x.Expression != "false" || string(x.Payload) != `{"a":1}` || x.ChangedWall <= x.CreatedWall || !b.last.Ignored {
		t.Errorf("the filter is %+v; the second change is %+v; want all changes stored, and the second one ignored", x, b.last)
	}
}

// A filter that gets another scope applies only to events of that scope.
func TestAFilterMovesToAnotherScope(t *testing.T) {
	b := newTestCluster(t)
	flow := b.registerWorkflowWithFilters("w")
	id := b.nextID()
	b.apply(putFilter(id, "w", "eu", "true", `{}`))
	b.apply(putFilter(id, "w", "us", "true", `{}`))
	if v := b.m.Peek(); len(v.FiltersIn(flow.Workflow, "eu")) != 0 || len(v.FiltersIn(flow.Workflow, "us")) != 1 {
		t.Errorf("the filters of the scope eu are %v, and of the scope us %v; want none and one", v.FiltersIn(flow.Workflow, "eu"), v.FiltersIn(flow.Workflow, "us"))
	}
	b.apply(deleteFilter(id))
	if b.m.Peek().IsFiltered(flow.Workflow) {
		t.Error("the workflow counts as filtered, although it has no filter")
	}
	verifyReplay(t, b)
}

func TestInvalidFilterIsRefused(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowWithFilters("w")
	id, long := b.nextID(), strings.Repeat("x", fsm.MaxFilterPayload+1)
	b.expectRefusal(putFilter(id, "", "eu", "true", ""), `NOT_FOUND id "...": FILTER_UNKNOWN`)
	b.expectRefusal(putFilter("x", "w", "eu", "true", ""), `INVALID id "x": MUST_BE_UUID`)
	b.expectRefusal(putFilter(id, "none", "eu", "true", ""), `NOT_FOUND workflow "none": WORKFLOW_UNKNOWN`)
	b.expectRefusal(putFilter(id, "w", "", "true", ""), `INVALID scope "": MUST_NOT_BE_EMPTY/FILTER_SCOPE`)
	b.expectRefusal(putFilter(id, "w", "eu", "", ""), `INVALID expression "": MUST_NOT_BE_EMPTY/FILTER_EXPRESSION`)
	b.expectRefusal(putFilter(id, "w", "eu", long[:5000], ""), `INVALID expression.bytes "5000": TOO_LARGE/FILTER(4096)`)
	b.expectRefusal(putFilter(id, "w", "eu", "true", long), `INVALID payload.bytes "65537": TOO_LARGE/FILTER(65536)`)
	b.expectRefusal(deleteFilter(id), `NOT_FOUND id "...": FILTER_UNKNOWN`)
	for want, f := range map[string]*limpetv1.DefaultFilter{
		`INVALID default_filters[0].scope "": MUST_NOT_BE_EMPTY/FILTER_SCOPE`:           {Expression: "true"},
		`INVALID default_filters[0].expression "": MUST_NOT_BE_EMPTY/FILTER_EXPRESSION`: {Scope: "eu"},
	} {
		def := newDefinition("w", "a")
		def.DefaultFilters = []*limpetv1.DefaultFilter{f}
		b.expectRefusal(putDefinition(b, def), want)
	}
	for range fsm.MaxFilters {
		b.apply(putFilter(b.nextID(), "w", "eu", "true", ""))
	}
	b.expectRefusal(putFilter(id, "w", "eu", "true", ""), `INVALID filters "1001": TOO_LARGE/FILTERS(1000)`)
	def := newDefinition("w", "a")
	def.DefaultFilters = []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "true"}}
	b.expectRefusal(putDefinition(b, def), `INVALID default_filters "1001": TOO_LARGE/FILTERS(1000)`)
}

// Two filters may start runs with the same idempotency key for one event. Only the first run starts.
func TestFiltersWithSameIdempotencyKey(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Minute, 0, func(def *limpetv1.WorkflowDefinition) { def.EventTriggers = []string{"go"} })
	one, two, id := b.nextID(), b.nextID(), b.nextID()
	b.apply(putFilter(one, "w", "eu", "true", ""), putFilter(two, "w", "eu", "true", ""))
	x := b.filterVerdict(v, one, two)
	x.Key = "k"
	b.apply(pushEvents(&limpetv1.Event{Id: id, Key: "go", Scope: "eu", Verdicts: []*limpetv1.Verdict{x}}))
	if got := eventOutcomes(b, id); got != "STARTED , KEY_TAKEN" {
		t.Errorf("the outcomes are %s (%v), want one started run", got, b.last.Refusal)
	}
}

// Older nodes ignore filters, and would start a run for each event. So before the level is raised, events start no runs
// of workflows with filters.
func TestFiltersStartWhenLevelIsRaised(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	v := b.registerWorkflowWithFilters("w", &limpetv1.DefaultFilter{Scope: "eu", Expression: "true"}, &limpetv1.DefaultFilter{})
	before, after := b.nextID(), b.nextID()
	b.apply(pushEvents(&limpetv1.Event{Id: before, Key: "go", Scope: "eu"}))
	if got := eventOutcomes(b, before); got != "FILTERED" {
		t.Errorf("before the level is raised, the outcome is %s, want FILTERED", got)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 5}}})
	all := b.m.Peek().FiltersIn(v.Workflow, "eu")
	if len(all) != 1 {
		t.Fatalf("at the new level the workflow has %d filters of the scope, want one", len(all))
	}
	b.apply(pushEvents(&limpetv1.Event{Id: after, Key: "go", Scope: "eu", Verdicts: []*limpetv1.Verdict{b.filterVerdict(v, string(all[0].ID))}}))
	if got := eventOutcomes(b, after); got != "STARTED " {
		t.Errorf("after the level is raised, the outcome is %s (%v), want STARTED", got, b.last.Refusal)
	}
	verifyReplay(t, b)
}

// Another tenant cannot read, change or delete a filter, even if it knows the ID.
func TestFiltersOfOtherTenants(t *testing.T) {
	b := newTestCluster(t)
	v, id := b.registerWorkflowWithFilters("w"), b.nextID()
	b.apply(putFilter(id, "w", "eu", "true", ""))
	a := b.createTenant("acme", nil)
	by := func(c fsm.Command) fsm.Command {
		if c.GetPutFilter() != nil {
			c.GetPutFilter().TenantId = a
		} else {
			c.GetDeleteFilter().TenantId = a
		}
		return c
	}
	b.expectRefusal(by(putFilter(id, "", "eu", "false", "")), `NOT_FOUND id "...": FILTER_UNKNOWN`)
	b.expectRefusal(by(putFilter(b.nextID(), string(v.Workflow), "eu", "true", "")), `NOT_FOUND workflow "...": WORKFLOW_UNKNOWN`)
	b.expectRefusal(by(deleteFilter(id)), `NOT_FOUND id "...": FILTER_UNKNOWN`)
	b.apply(b.tenantWorkflowCommand(a)) // a workflow with the same name
	own := b.nextID()
	if res := b.apply(by(putFilter(own, "w", "eu", "own", ""))); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if all := b.m.Peek().FiltersOf(v.Workflow); len(all) != 1 || string(all[0].ID) != id || all[0].Expression != "true" {
		t.Errorf("the workflow has the filters %+v, want only its own", all)
	}
}
