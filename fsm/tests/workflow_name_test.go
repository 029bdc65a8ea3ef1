package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func putDefinition(b *testCluster, d *limpetv1.WorkflowDefinition) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, d),
	}}}
}

func newDefinition(name string, tasks ...string) *limpetv1.WorkflowDefinition {
	d := &limpetv1.WorkflowDefinition{Name: name}
	for _, task := range tasks {
		d.Tasks = append(d.Tasks, &limpetv1.TaskDefinition{Name: task, Action: "w:" + task})
	}
	return d
}

// Some SDKs convert parts of a name to lower case, and their rules for Unicode differ.
func TestWorkflowNamesIgnoreCase(t *testing.T) {
	for registered, others := range map[string][]string{
		"Invoice":    {"invoice", "INVOICE"},
		"\u0130ade":  {"i\u0307ade"},
		"i\u0307ade": {"\u0130ade"},
		"ΟΔΟΣ":       {"οδο\u03c2"},
		"οδο\u03c2":  {"ΟΔΟΣ"},
	} {
		b := newTestCluster(t)
		b.apply(putDefinition(b, newDefinition(registered, "a")))
		for _, name := range append(others, registered) {
			if res := b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: name}); res.Refusal != nil {
				t.Errorf("workflow %+q is not found as %+q: %v", registered, name, res.Refusal)
			}
			if _, ok := b.m.View().Workflow(testTenant, name); !ok {
				t.Errorf("readers cannot find workflow %+q as %+q", registered, name)
			}
		}
	}
}

func TestNamesDifferingInCaseBelowLevel6(t *testing.T) {
	for one, two := range map[string]string{"Invoice": "invoice", "ΟΔΟΣ": "οδο\u03c2"} {
		b := newTestClusterAt(t, 5)
		b.apply(putDefinition(b, newDefinition(one, "a")))
		res := b.apply(putDefinition(b, newDefinition(two, "b")))
		if res.Refusal == nil || !strings.Contains(res.Refusal.Error(), one) || !strings.Contains(res.Refusal.Error(), two) {
			t.Errorf("%q beside %q: %+v, want a refusal with both names", two, one, res)
		}
		if res := b.apply(putDefinition(b, newDefinition(one, "b"))); res.Refusal != nil {
			t.Errorf("the next version of %q is refused: %v", one, res.Refusal)
		}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: two}}})
		if res := b.apply(putDefinition(b, newDefinition(two, "b"))); res.Refusal != nil {
			t.Errorf("%q is refused although %q is deleted: %v", two, one, res.Refusal)
		}
	}
}

// Hatchet's engine accepts names that differ only in case, and its SDKs exit if a registration is refused. So Limpet
// must accept them too.
func TestNamesDifferingInCaseAreSeparate(t *testing.T) {
	for _, order := range [][]string{{"Invoice", "invoice"}, {"invoice", "Invoice"}} {
		for _, swap := range []bool{false, true} { // whether the second workflow has the smaller ID
			b := newTestCluster(t)
			first, second := putDefinition(b, newDefinition(order[0], "a")), putDefinition(b, newDefinition(order[1], "b"))
			if swap {
				first.GetPutWorkflow().WorkflowId, second.GetPutWorkflow().WorkflowId = second.GetPutWorkflow().GetWorkflowId(), first.GetPutWorkflow().GetWorkflowId()
			}
			b.apply(first)
			b.apply(second)
			ids := []string{first.GetPutWorkflow().GetWorkflowId(), second.GetPutWorkflow().GetWorkflowId()}
			for i, name := range order {
				id := b.nextID()
				if res := b.trigger(&limpetv1.RunSpec{RunId: id, Workflow: name}); res.Refusal != nil {
					t.Fatal(res.Refusal)
				}
				if r, _ := b.m.Peek().Run(state.RunID(id)); string(r.Workflow) != ids[i] {
					t.Errorf("%q: %s runs as workflow %s, want %s", order, name, r.Workflow, ids[i])
				}
				if res := b.apply(putDefinition(b, newDefinition(name, "c", name))); res.Refusal != nil || res.IDs[1] != ids[i] {
					t.Errorf("%q: the next version of %s returns %+v, want one of workflow %s", order, name, res, ids[i])
				}
			}
			if v := b.m.Peek(); v.IsSameWorkflow(testTenant, order[0], order[1]) || !v.IsSameWorkflow(testTenant, "ORDER", "order") || v.IsSameWorkflow(testTenant, "a", "b") {
				t.Errorf("%q: IsSameWorkflow compares the names wrongly", order)
			}
			if _, ok := b.m.Peek().Workflow(testTenant, "INVOICE"); !ok {
				t.Errorf("%q: the name in capitals finds no workflow", order)
			}
			verifyReplay(t, b)
			b.skipsInvariantChecks = true
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: runsOf(b.m.Peek())}}})
			b.advance(24 * time.Hour)
			b.apply()
			for i, name := range order {
				if res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: name}}}); res.Refusal != nil || res.IDs[0] != ids[i] {
					t.Errorf("%q: deleting %s returns %+v, want the ID of the workflow with this name", order, name, res)
				}
				verifyReplay(t, b)
			}
		}
	}
}

func runsOf(v state.View) (out []string) {
	for r := range v.Runs(false) {
		out = append(out, string(r.ID))
	}
	return out
}

// The TypeScript SDK sends all names in lower case, even if Python workers serve the same workflow.
func TestSpellingsOfSeveralSDKs(t *testing.T) {
	b := newTestCluster(t)
	var ids []string
	for _, def := range []*limpetv1.WorkflowDefinition{
		newDefinition("Invoice", "a"), newDefinition("invoice", "a"), newDefinition("Invoice", "a", "b"), newDefinition("invoice", "a", "b"), newDefinition("invoice", "a", "b", "c"),
	} {
		res := b.apply(putDefinition(b, def))
		if res.Refusal != nil {
			t.Fatalf("%s with %d tasks is refused: %v", def.GetName(), len(def.GetTasks()), res.Refusal)
		}
		ids = append(ids, res.IDs[1])
	}
	if len(slices.Compact(ids)) != 1 {
		t.Errorf("the definitions belong to several workflows: %q", ids)
	}
}

func TestTasksWhoseNamesDifferInCaseOnlyAreRefused(t *testing.T) {
	no := fsm.CheckDefinition(marshal(t, newDefinition("w", "Load", "load")))
	if no == nil || no.Field != "tasks[1].readable_id" || !strings.Contains(no.Error(), `"Load"`) || !strings.Contains(no.Error(), `"load"`) {
		t.Errorf("two tasks with one name return %v, want a refusal with both names", no)
	}
}

func TestEarlierDefinitionReusesItsVersion(t *testing.T) {
	b := newTestCluster(t)
	one, two := newDefinition("w", "a", "b"), newDefinition("w", "a")
	one.EventTriggers = []string{"x", "y", "z"}
	first, second := b.apply(putDefinition(b, one)).IDs[0], b.apply(putDefinition(b, two)).IDs[0]
	for i := range 6 {
		one.EventTriggers = append(one.EventTriggers[1:], one.EventTriggers[0]) // the order of the triggers does not matter
		if got := b.apply(putDefinition(b, one)).IDs[0]; got != first {
			t.Fatalf("turn %d: the first definition is version %s, want %s", i, got, first)
		}
		if n := b.m.View().CountStartedWorkflows(testTenant, "y"); n != 1 {
			t.Errorf("turn %d: an event starts %d runs, want 1", i, n)
		}
		if got := b.apply(putDefinition(b, two)).IDs[0]; got != second {
			t.Fatalf("turn %d: the second definition is version %s, want %s", i, got, second)
		}
		if n := b.m.View().CountStartedWorkflows(testTenant, "y"); n != 0 {
			t.Errorf("turn %d: an event starts %d runs of a version that is not in use, want 0", i, n)
		}
	}
	if w, _ := b.m.View().Workflow(testTenant, "w"); w.Versions != 2 {
		t.Errorf("two definitions have created %d versions, want 2", w.Versions)
	}
	verifyReplay(t, b)
}

func TestVersionsWithoutRunsAreRemoved(t *testing.T) {
	const most = 1000 // maximum number of unused versions; the latest version isn't one of them
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	var ids []string
	for i := range most + 100 {
		d := newDefinition("w", "a")
		d.Description = fmt.Sprint(i)
		ids = append(ids, b.apply(putDefinition(b, d)).IDs[0])
		if i == 0 {
			b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
		}
	}
	b.apply()
	kept := 0
	for _, id := range ids {
		if _, ok := b.m.View().Version(state.VersionID(id)); ok {
			kept++
		}
	}
	if kept != most+2 {
		t.Errorf("%d versions are stored, want %d: the latest, one with a run, and %d others", kept, most+2, most)
	}
	if _, ok := b.m.View().Version(state.VersionID(ids[0])); !ok {
		t.Error("a version with a run was removed")
	}
	verifyReplay(t, b)
}

// applyFormat1 applies commands as an entry of log format 1, and fails if one is refused.
func (b *testCluster) applyFormat1(cmds ...fsm.Command) []fsm.Result {
	b.t.Helper()
	raw, err := proto.Marshal(&limpetv1.Entry{Format: 1, Instant: int64(b.now), Commands: cmds})
	if err != nil {
		b.t.Fatal(err)
	}
	e, err := fsm.DecodeEntry(raw)
	if err != nil {
		b.t.Fatal(err)
	}
	out := b.m.Apply(e).Results
	for i, r := range out {
		if r.Refusal != nil {
			b.t.Fatalf("an earlier build accepted %v, but now it is refused: %v", cmds[i], r.Refusal)
		}
	}
	return out
}

// The log contains commands that an earlier build accepted by other rules. Later entries depend on their results.
func TestFormat1Log(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	old := b.applyFormat1
	hard := newDefinition("Invoice", "a", "b")
	hard.Sticky = limpetv1.Strategy_STRATEGY_HARD
	again := proto.CloneOf(hard)
	again.Name = "invoice"
	b.registerNamedWorker("half", 5, nil, "w:a")
	b.attach("half", "node-1")
	merged := old(putDefinition(b, hard), putDefinition(b, again))
	if merged[0].IDs[1] != merged[1].IDs[1] {
		t.Errorf("the two names must refer to one workflow: %v", merged)
	}
	if res := old(putDefinition(b, newDefinition("Order", "a")), putDefinition(b, newDefinition("order", "b"))); res[0].IDs[1] != res[1].IDs[1] {
		t.Errorf("a name in other letters must be another version, and not another workflow: %v", res)
	}
	two := old(putDefinition(b, newDefinition("\u0130ade", "a")), putDefinition(b, newDefinition("i\u0307ade", "a", "b")))
	if two[0].IDs[1] == two[1].IDs[1] {
		t.Errorf("the two names must refer to two workflows: %v", two)
	}
	b.names["r"] = b.nextID()
	old(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
		TenantId: testTenant, Runs: []*limpetv1.RunSpec{{RunId: b.names["r"], Workflow: "INVOICE"}},
	}}})
	w := b.worker("half")
	old(fsm.NewAssign(b.task("r.a"), w, "LEAST_LOADED", false))
	if got := b.task("r.a"); got.Worker != w.ID {
		t.Errorf("the task run is on worker %q, want %q", got.Worker, w.ID)
	}
	// The following commands are applied with the current rules.
	if res := b.apply(putDefinition(b, newDefinition("INVOICE", "a", "c"))); res.Refusal == nil {
		t.Error("a name that differs only in case is accepted")
	}
}

// Entries of format 1 change another state than later ones. Each method of the machine must first convert that state.
func TestEachMethodSeesEntriesOfFormat1(t *testing.T) {
	for name, read := range map[string]func(*fsm.Machine) state.View{
		"View": (*fsm.Machine).View, "Peek": (*fsm.Machine).Peek,
		"Clone": func(m *fsm.Machine) state.View { return m.Clone().View() },
		"Draft": func(m *fsm.Machine) state.View {
			v := m.Draft(state.Stamp{Instant: 7}).View()
			if v.Now() != 7 {
				t.Error("the conversion has undone the stamp of the draft")
			}
			return v
		},
		"ContinueAfterRestore": func(m *fsm.Machine) state.View {
			if m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "c2", Era: 2}); m.View().Era() != 2 {
				t.Error("the conversion has undone ContinueAfterRestore")
			}
			return m.View()
		},
	} {
		b := newTestClusterAt(t, state.FirstLevel)
		for _, workflow := range []string{"first", "second"} {
			b.applyFormat1(putDefinition(b, newDefinition(workflow, "a")))
			if _, ok := read(b.m).Workflow(testTenant, workflow); !ok {
				t.Errorf("%s doesn't show the workflow %s", name, workflow)
			}
		}
	}
}

// The current rules treat these two names as equal, but an old log may contain a workflow for each. Until one of them
// is deleted, all nodes must find the same one.
func TestTwoWorkflowsWithSameName(t *testing.T) {
	const capital, small = "\u0130ade", "i\u0307ade"
	for _, order := range [][]string{{capital, small}, {small, capital}} {
		b := newTestClusterAt(t, state.FirstLevel)
		b.apply(putDefinition(b, newDefinition("another", "a")))
		first, second := putDefinition(b, newDefinition(order[0], "a")), putDefinition(b, newDefinition(order[1], "b"))
		// The second workflow has the smaller ID.
		first.GetPutWorkflow().WorkflowId, second.GetPutWorkflow().WorkflowId = second.GetPutWorkflow().GetWorkflowId(), first.GetPutWorkflow().GetWorkflowId()
		b.applyFormat1(first, second)
		for i, name := range order { // format 1 distinguishes upper and lower case, so each name finds its own workflow
			id := b.nextID()
			b.applyFormat1(triggerCommand(&limpetv1.RunSpec{RunId: id, Workflow: name}))
			if r, _ := b.m.View().Run(state.RunID(id)); string(r.Workflow) != []fsm.Command{first, second}[i].GetPutWorkflow().GetWorkflowId() {
				t.Errorf("%+q: in format 1, %+q was run as workflow %s", order, name, r.Workflow)
			}
			b.applyFormat1(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{id}}}})
		}
		b.advance(time.Hour)
		remove := &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: capital}}}
		for _, want := range []fsm.Command{second, first} {
			for _, name := range order {
				if w, ok := b.m.View().Workflow(testTenant, name); !ok || string(w.ID) != want.GetPutWorkflow().GetWorkflowId() {
					t.Errorf("%+q: %+q is %+v, want %s", order, name, w, want.GetPutWorkflow().GetWorkflowId())
				}
			}
			if res := b.apply(remove); res.Refusal != nil {
				t.Fatal(res.Refusal)
			}
		}
		if _, ok := b.m.View().Workflow(testTenant, small); ok {
			t.Error("a workflow is found, although both are deleted")
		}
	}
}

// A workflow can be registered with every spelling that one of its versions had, and with no other.
func TestWorkflowKeepsEarlierSpellings(t *testing.T) {
	b := newTestClusterAt(t, 5)
	for _, c := range []struct {
		def     *limpetv1.WorkflowDefinition
		refused bool
	}{
		{newDefinition("Invoice", "a"), false},
		{newDefinition("invoice", "a", "b"), true},
		{newDefinition("invoice", "a"), false},
		{newDefinition("invoice", "a", "b"), false},
		{newDefinition("INVOICE", "a"), true},
		{newDefinition("INVOICE", "a", "b"), false},
		{newDefinition("Invoice", "c"), false},
		{newDefinition("zebra", "a"), false},
		{newDefinition("Zebra", "b"), true},
	} {
		if c.refused {
			b.expectRefusal(putDefinition(b, c.def), fmt.Sprintf(`CONFLICT name %q: NAME_TAKEN/WORKFLOW_CASE(...)`, c.def.GetName()))
		} else if res := b.apply(putDefinition(b, c.def)); res.Refusal != nil {
			t.Errorf("%s with %d tasks: %v", c.def.GetName(), len(c.def.GetTasks()), res.Refusal)
		}
	}
	verifyReplay(t, b)
}

// Old logs contain several versions of one definition. If the latest version is one of them, registering the definition
// again changes nothing.
func TestLatestOfEqualVersionsIsKept(t *testing.T) {
	for _, latestFirst := range []bool{false, true} {
		b := newTestClusterAt(t, state.FirstLevel)
		def := newDefinition("w", "a", "b")
		one, two, three := putDefinition(b, def), putDefinition(b, newDefinition("w", "a")), putDefinition(b, def)
		if latestFirst { // the latest version has the smallest ID
			one.GetPutWorkflow().VersionId, three.GetPutWorkflow().VersionId = three.GetPutWorkflow().GetVersionId(), one.GetPutWorkflow().GetVersionId()
		}
		b.applyFormat1(one, two, three)
		slices.Reverse(def.Tasks)
		if res := b.apply(putDefinition(b, def)); !res.Ignored || res.IDs[0] != three.GetPutWorkflow().GetVersionId() {
			t.Errorf("the definition in another order returns %+v, want version %s", res, three.GetPutWorkflow().GetVersionId())
		}
	}
}

// In release 0.0.1, two programs could register workflows whose names differ only in case. After an upgrade, both
// must continue to work, also with new tasks.
func TestOldNamesDifferingInCaseKeepWorking(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	b.applyFormat1(putDefinition(b, newDefinition("Chat", "a")), putDefinition(b, newDefinition("chat", "b")), putDefinition(b, newDefinition("Chat", "a")))
	for _, level := range []int32{state.FirstLevel, state.NewestLevel} {
		if level > state.FirstLevel {
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: level}}})
		}
		for _, def := range []*limpetv1.WorkflowDefinition{newDefinition("chat", "b"), newDefinition("Chat", "a"), newDefinition("chat", "b", "c"), newDefinition("Chat", "d")} {
			if no := b.apply(putDefinition(b, def)).Refusal; no != nil {
				t.Errorf("at level %d, %s with %d tasks is refused: %v", level, def.GetName(), len(def.GetTasks()), no)
			}
		}
	}
	chat, _ := b.m.Peek().Workflow(testTenant, "chat")
	if res := b.apply(putDefinition(b, newDefinition("CHAT", "x"))); res.Refusal != nil || res.IDs[1] == string(chat.ID) {
		t.Errorf("a third spelling returns %+v, want another workflow", res)
	}
}
