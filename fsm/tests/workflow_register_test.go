package fsm_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// exampleDefinition returns a definition with two tasks and an on-failure task. Tests change one field of it.
func exampleDefinition() *limpetv1.WorkflowDefinition {
	return &limpetv1.WorkflowDefinition{
		Name: "Flow",
		Tasks: []*limpetv1.TaskDefinition{
			{Name: "a", Action: "flow:a"},
			{Name: "b", Action: "flow:b", Parents: []string{"a"}},
		},
		OnFailure: &limpetv1.TaskDefinition{Name: "f", Action: "flow:f"},
	}
}

func TestInvalidDefinitionIsRefused(t *testing.T) {
	type def = limpetv1.WorkflowDefinition
	expectRefusals(t, "workflow other SOFT a", func(p *scenarioPlayer) fsm.Command { return putDefinition(p.testCluster, exampleDefinition()) }, []refusalCase{
		{"an unknown tenant", "", func(c fsm.Command) { c.GetPutWorkflow().TenantId = "x" }, `NOT_FOUND tenant_id "x": TENANT_UNKNOWN`},
		{"an invalid workflow ID", "", func(c fsm.Command) { c.GetPutWorkflow().WorkflowId = "x" }, `INVALID workflow_id "x": MUST_BE_UUID`},
		{"an invalid version ID", "", func(c fsm.Command) { c.GetPutWorkflow().VersionId = "x" }, `INVALID workflow_id "...": MUST_BE_UUID`},
		{"no definition", "", func(c fsm.Command) { c.GetPutWorkflow().Definition = []byte{1} }, `INVALID definition "...": DEFINITION_UNREADABLE`},
		{"no name", "", changeDefinition(t, func(d *def) { d.Name = " \t" }), `INVALID name " \t": MUST_NOT_BE_EMPTY/WORKFLOW`},
		{"no tasks", "", changeDefinition(t, func(d *def) { d.Tasks = nil }), `INVALID tasks "Flow": TASKS_MISSING`},
		{"an unknown strategy", "", changeDefinition(t, func(d *def) { d.Sticky = 3 }), `INVALID sticky "3": STICKY_UNKNOWN`},
		{"a strategy that overflows a byte", "", changeDefinition(t, func(d *def) { d.Sticky = 257 }), `INVALID sticky "257": STICKY_UNKNOWN`},
		{"a negative strategy", "", changeDefinition(t, func(d *def) { d.Sticky = -1 }), `INVALID sticky "-1": STICKY_UNKNOWN`},
		{"two tasks with one name", "", changeDefinition(t, func(d *def) { d.Tasks[1].Name, d.Tasks[1].Parents = "a", nil }), `INVALID tasks[1].readable_id "a": NAME_TAKEN/TASK`},
		{"an on-failure task with the name of another task", "", changeDefinition(t, func(d *def) { d.OnFailure.Name = "a" }), `INVALID tasks[2].readable_id "a": NAME_TAKEN/TASK`},
		{"a task without a name", "", changeDefinition(t, func(d *def) { d.OnFailure.Name = "" }), `INVALID tasks[2].readable_id "": MUST_NOT_BE_EMPTY/TASK`},
		{"several tasks without a name", "", changeDefinition(t, func(d *def) { d.Tasks[0].Name, d.Tasks[1].Name, d.Tasks[1].Parents = "", "", nil }), `INVALID tasks[0].readable_id "": MUST_NOT_BE_EMPTY/TASK`},
		{"a task without an action", "", changeDefinition(t, func(d *def) { d.Tasks[1].Action = "" }), `INVALID tasks[1].action "": MUST_NOT_BE_EMPTY/ACTION`},
		{"negative retries", "", changeDefinition(t, func(d *def) { d.Tasks[0].Retries = -1 }), `INVALID tasks[0].retries "-1": MUST_NOT_BE_NEGATIVE`},
		{"no units of a slot", "", changeDefinition(t, func(d *def) { d.Tasks[0].Slots = []*limpetv1.SlotRequest{{Type: "cpu", Units: 1}, {Type: "gpu"}} }), `INVALID tasks[0].slot_requests.gpu "0": MUST_BE_POSITIVE`},
		{"an unknown parent", "", changeDefinition(t, func(d *def) { d.Tasks[1].Parents = []string{"a", "x"} }), `INVALID tasks[1].parents "x": PARENT_UNKNOWN`},
		{"the on-failure task as a parent", "", changeDefinition(t, func(d *def) { d.Tasks[1].Parents = []string{"f"} }), `INVALID tasks[1].parents "f": PARENT_UNKNOWN`},
		{"a task that waits for itself", "", changeDefinition(t, func(d *def) { d.Tasks[0].Parents = []string{"a"} }), `INVALID tasks "a <- a": PARENTS_IN_CIRCLE`},
	})
}

// changeDefinition returns a function that changes the definition in a command.
func changeDefinition(t *testing.T, change func(d *limpetv1.WorkflowDefinition)) func(c fsm.Command) {
	t.Helper()
	return func(c fsm.Command) {
		d := exampleDefinition()
		change(d)
		c.GetPutWorkflow().Definition = marshal(t, d)
	}
}

func TestCycleIsReported(t *testing.T) {
	for _, c := range []struct{ tasks, want string }{ // each task with its parents
		{"a b<a c<b", ""},
		{"c<b b<a a", ""},
		{"a b<a c<a d<b,c", ""},
		{"a<b b<a", "a <- b <- a"},
		{"a b<a,d c<b d<c", "b <- d <- c <- b"},
		{"x<a a<c b<a c<b", "a <- c <- b <- a"}, // the error must not name x, which depends on the cycle but isn't part of it
		{"a b<a c<c", "c <- c"},
	} {
		d := &limpetv1.WorkflowDefinition{Name: "w"}
		for f := range strings.FieldsSeq(c.tasks) {
			name, parents, has := strings.Cut(f, "<")
			task := &limpetv1.TaskDefinition{Name: name, Action: "w:" + name}
			if has {
				task.Parents = strings.Split(parents, ",")
			}
			d.Tasks = append(d.Tasks, task)
		}
		got := ""
		if no := fsm.CheckDefinition(marshal(t, d)); no != nil {
			got = no.Got
		}
		if got != c.want {
			t.Errorf("%s: the cycle is %q, want %q", c.tasks, got, c.want)
		}
	}
}

// registerVersion registers a definition, and returns the latest version of its workflow.
func (b *testCluster) registerVersion(d *limpetv1.WorkflowDefinition) *state.Version {
	b.t.Helper()
	if res := b.apply(putDefinition(b, d)); res.Refusal != nil {
		b.t.Fatal(res.Refusal)
	}
	w, _ := b.m.View().Workflow(testTenant, d.GetName())
	v, _ := b.m.View().Version(w.Latest)
	return v
}

func TestDefinitionIsDecodedCompletely(t *testing.T) {
	d := exampleDefinition()
	d.Sticky, d.DefaultPriority = limpetv1.Strategy_STRATEGY_HARD, 3
	d.EventTriggers, d.CronTriggers, d.DefaultFilters = []string{"k"}, []string{"* * * * *"}, []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "true"}}
	d.Tasks[0] = &limpetv1.TaskDefinition{
		Name: "a", Action: "Flow:A", Retries: 2, BackoffFactorMilli: 1500, BackoffMax: 7, ExecutionTimeout: 8, ScheduleTimeout: 9,
		Slots: []*limpetv1.SlotRequest{{Type: "cpu", Units: 1}, {Type: "gpu", Units: 2}}, UserData: "data",
		Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "disk", Text: "ssd"}, Required: true, Weight: 5, Comparator: limpetv1.Comparator_COMPARATOR_NOT_EQUAL}},
	}
	d.Tasks[1].Parents = []string{"a", "a"} // duplicates are removed
	b := newTestCluster(t)
	b.advance(time.Second)
	got := b.registerVersion(d)
	one := []definition.Slots{{Type: "default", Units: 1}}
	want := &state.Version{
		ID: got.ID, Workflow: got.Workflow, Tenant: testTenant, Order: 1, CreatedWall: 1e9 + 1, Definition: marshal(t, d),
		Spec: definition.Spec{
			Name: "Flow", Sticky: definition.StrategyHard, DefaultPriority: 3, OnFailure: 2, EventTriggers: []string{"k"}, Filters: []definition.Filter{{Scope: "eu", Expression: "true"}}, Crons: []string{"* * * * *"},
			Tasks: []definition.Task{
				{
					Name: "a", Action: "flow:a", Children: []int{1}, Retries: 2, BackoffFactor: 1500, BackoffMax: 7, ExecutionTimeout: 8, ScheduleTimeout: 9,
					Slots: []definition.Slots{{Type: "cpu", Units: 1}, {Type: "gpu", Units: 2}}, UserData: "data",
					Labels: []state.LabelWish{{Label: state.Label{Key: "disk", Text: "ssd"}, Required: true, Weight: 5, Comparator: limpetv1.Comparator_COMPARATOR_NOT_EQUAL}},
				},
				{Name: "b", Action: "flow:b", Parents: []int{0}, Slots: one},
				{Name: "f", Action: "flow:f", Slots: one},
			},
		},
	}
	for i := range want.Tasks {
		want.Tasks[i].Cohort = string(got.ID) + "/" + strconv.Itoa(i)
	}
	if diff := cmp.Diff(want, got, cmpopts.IgnoreUnexported(state.Version{}, definition.Spec{}, definition.Task{})); diff != "" {
		t.Errorf("the version differs (-want +got):\n%s", diff)
	}
	if w, _ := b.m.View().WorkflowByID(got.Workflow); w.CreatedWall != 1e9+1 || w.Versions != 1 || w.Name != "Flow" {
		t.Errorf("the workflow is %+v, want the time and name of its first registration, and one version", w)
	}
	plain := b.registerVersion(newDefinition("plain", "a"))
	if plain.OnFailure != -1 || len(plain.Filters) > 0 || len(plain.Crons) > 0 || plain.Sticky != definition.StrategyNone {
		t.Errorf("a plain workflow is %+v, want no options", plain)
	}
}

func TestNewDefinitionCreatesVersion(t *testing.T) {
	b := newTestCluster(t)
	first := b.registerVersion(exampleDefinition())
	if got := b.registerVersion(exampleDefinition()); got.ID != first.ID || !b.last.Ignored || b.last.IDs[0] != string(first.ID) || b.last.IDs[1] != string(first.Workflow) {
		t.Errorf("the same definition is version %s, and the result is %+v, want version %s", got.ID, b.last, first.ID)
	}
	run := b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "flow"}).IDs[0]
	d := exampleDefinition()
	d.Tasks[0].Retries = 1
	second := b.registerVersion(d)
	if second.ID == first.ID || second.Workflow != first.Workflow || second.Order != 2 || b.last.Ignored || b.last.IDs[0] != string(second.ID) {
		t.Errorf("another definition is %+v, and the result is %+v; want the second version of the same workflow", second, b.last)
	}
	if r, _ := b.m.View().Run(state.RunID(run)); r.Version != first.ID {
		t.Errorf("a live run has version %s, want its own, %s", r.Version, first.ID)
	}
	if third := b.registerVersion(exampleDefinition()); third.ID != first.ID || b.last.Ignored {
		t.Errorf("the first definition again is version %s, and the result is %+v, want version %s in use again", third.ID, b.last, first.ID)
	}
	w, _ := b.m.View().WorkflowByID(first.Workflow)
	if w.Versions != 2 || w.Name != "Flow" {
		t.Errorf("the workflow is %+v, want 2 versions", w)
	}
	verifyReplay(t, b)
}

func TestUnsupportedFeatureRefusesOnlyRuns(t *testing.T) {
	type def = limpetv1.WorkflowDefinition
	for _, c := range []struct {
		name   string
		change func(d *def)
		want   []string
	}{
		{"none", func(*def) {}, nil},
		{"of the workflow", func(d *def) { d.Concurrency = []*limpetv1.Concurrency{{Strategy: 1}} }, []string{"an old concurrency strategy"}},
		{"of a task", func(d *def) { d.Tasks[1].Concurrency = []*limpetv1.Concurrency{{Strategy: 1}} }, []string{"an old concurrency strategy"}},
		{"of the on-failure task", func(d *def) { d.OnFailure.Concurrency = []*limpetv1.Concurrency{{Strategy: 1}} }, []string{"an old concurrency strategy"}},
		{"an on-failure task with a batch", func(d *def) { d.OnFailure.Batch = &limpetv1.Batch{} }, []string{"a batch task for failures"}},
		{"the same feature in several places", func(d *def) {
			d.Concurrency = []*limpetv1.Concurrency{{Strategy: 1}}
			d.Tasks[0].Concurrency, d.Tasks[1].Concurrency = d.Concurrency, d.Concurrency
		}, []string{"an old concurrency strategy"}},
		{"features that a node has reported", func(d *def) { d.Tasks[0].Unserved, d.Tasks[1].Unserved = []string{"x", "y"}, []string{"y"} }, []string{"x", "y"}},
	} {
		t.Run(c.name, func(t *testing.T) {
			b := newTestCluster(t)
			d := exampleDefinition()
			c.change(d)
			if diff := cmp.Diff(c.want, b.m.View().Unserved(b.registerVersion(d))); diff != "" {
				t.Errorf("the unsupported features differ (-want +got):\n%s", diff)
			}
			res := b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "flow"})
			if (res.Refusal != nil) != (len(c.want) > 0) || res.Refusal != nil && (res.Refusal.Code != fsm.CodeUnsupported || !strings.Contains(res.Refusal.Error(), strings.Join(c.want, ", "))) {
				t.Errorf("a run returns %v, want a refusal that names the unsupported features, if there are any", res.Refusal)
			}
		})
	}
}

func deletion(name string) *limpetv1.DeleteWorkflow {
	return &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: name, Actor: "ops"}
}

func TestDeleteWorkflowRefusals(t *testing.T) {
	expectRefusals(t, "workflow w NONE a b\nworkflow other NONE a\nregister one 1 w:b", func(*scenarioPlayer) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: deletion("W")}}
	}, []refusalCase{
		{"unknown workflow", "", func(c fsm.Command) { c.GetDeleteWorkflow().Workflow = "x" }, `NOT_FOUND workflow "x": WORKFLOW_UNKNOWN`},
		{"workflow of another tenant", "", func(c fsm.Command) { c.GetDeleteWorkflow().TenantId = "x" }, `NOT_FOUND workflow "W": WORKFLOW_UNKNOWN`},
		{"with a live worker", "attach one", nil, `CONFLICT workflow "W": WORKFLOW_IS_SERVED(one)`},
	})
}

func TestDeleteWorkflow(t *testing.T) {
	for name, c := range map[string]struct {
		play  string
		force bool
	}{
		"without workers":               {"", false},
		"with a suspect worker":         {"worker one 1 w\ndetach one", false},
		"with a live worker of another": {"worker one 1 other", false},
		"with a live worker, by force":  {"worker one 1 w", true},
		"with runs of another":          {"trigger r other", false},
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow w NONE a", "workflow other NONE a")
			first, started := p.registerVersion(newDefinition("w", "a", "b")), newDefinition("w", "a")
			started.EventTriggers = []string{"k", "l*"}
			second := p.registerVersion(started)
			p.playText(c.play)
			d := deletion("w")
			d.Force = c.force
			if res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: d}}); res.Refusal != nil || fmt.Sprint(res.IDs) != fmt.Sprint([]state.WorkflowID{first.Workflow}) {
				t.Fatalf("the deletion returns %+v, want the ID of the workflow", res)
			}
			v := p.m.View()
			_, named := v.Workflow(testTenant, "w")
			_, one := v.Version(first.ID)
			_, two := v.Version(second.ID)
			_, other := v.Workflow(testTenant, "other")
			if named || one || two || !other || v.CountStartedWorkflows(testTenant, "k") != 0 {
				t.Errorf("the workflow exists: %t, its versions: %t, %t, another workflow: %t; an event starts %d runs; want only the other workflow, and no runs", named, one, two, other, v.CountStartedWorkflows(testTenant, "k"))
			}
			if got := p.answerQuery([]string{"audit"}); !strings.HasPrefix(got, "ops workflow delete w 3 versions->") {
				t.Errorf("the audit has %s, want a record of the deletion with 3 versions", got)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}
