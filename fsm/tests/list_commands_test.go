package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// newPlayerForLists returns a machine with the running runs r and s, the queued run t, and the schedules and stored keys x and y.
func newPlayerForLists(t *testing.T) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(twoHeldCalls)
	p.playLines(
		"workflow w HARD a b<a", "workflow waits NONE e:wait=event/one f:wait=event/two", "worker one 2 w",
		"trigger r w", "trigger s w", "trigger t w", "trigger e waits", "trigger f waits", "start r.a", "start s.a",
	)
	p.apply(putSchedules(&limpetv1.ScheduleSpec{Id: p.id("x"), Workflow: "w", Due: 100}, &limpetv1.ScheduleSpec{Id: p.id("y"), Workflow: "w", Due: 200}))
	p.playLines("import c/x n=1", "import c/y n=1", "import d/x n=1", "import d/y n=1", "park d/x d/y")
	p.playText(storedMethods + diskWorker("keeper", "a", "hard"))
	for _, folder := range []string{"x", "y"} {
		p.playLines("trigger filled c.a sticky=c/"+folder+"-files", "folder filled.a CREATE "+folder, "commit filled.a destroy")
	}
	p.playText("pause keeper\n" + strings.TrimSuffix(portMethods, "sleep 1s\n") + portWorker("server", "idle=1h") + idleKey("served") + idleKey("also-served"))
	return p
}

// listCommands returns a command of each kind that has a list of independent elements. Each list has three elements. The
// second one repeats the first or is of the same object, so that a loop which stops there misses the third.
func listCommands(p *scenarioPlayer) []fsm.Command {
	r, s := string(p.task("r.a").ID), string(p.task("s.a").ID)
	run := func(name string) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: p.id(name), Workflow: "w"} }
	event := func(key string) *limpetv1.Event { return &limpetv1.Event{Id: p.id("event " + key), Key: key} }
	schedule := func(name string) *limpetv1.ScheduleSpec {
		return &limpetv1.ScheduleSpec{Id: p.id(name), Workflow: "w", Due: 300}
	}
	traffic := func(key string) *limpetv1.KeyTraffic {
		b, _ := p.m.Peek().Binding(testKeyID("c/" + key))
		return &limpetv1.KeyTraffic{TenantId: testTenant, Space: "c", Key: key, Fence: b.Fence, State: limpetv1.KeyTraffic_STATE_ACTIVE}
	}
	return []fsm.Command{
		reportTraffic("n1", traffic("served"), traffic("served"), traffic("also-served")),
		triggerCommand(run("new"), run("r"), run("newer")),
		pushEvents(event("one"), event("one"), event("two")),
		putLogs(&limpetv1.LogLine{TaskRunId: r, Message: "1"}, &limpetv1.LogLine{TaskRunId: r, Message: "2"}, &limpetv1.LogLine{TaskRunId: s, Message: "3"}),
		putChunks(&limpetv1.Chunk{TaskRunId: r}, &limpetv1.Chunk{TaskRunId: r}, &limpetv1.Chunk{TaskRunId: s}),
		putSchedules(schedule("z"), schedule("x"), schedule("zz")),
		publish("chat", "1", "1", "2"),
		importKeys(true, p.importedKey("c/z", "n=1"), p.importedKey("c/x", "n=2"), p.importedKey("c/zz", "n=3")),
		deleteKeys("c", "x", "x", "y"),
		settleHeldCalls(true, p.id("held"), p.id("held"), p.id("also-held")),
		confirmRemovedFolders("a", "x", "x", "y"),
		parkKeys("c/x", "c/x", "c/y"),
		p.loadKeys("d/x", "d/x", "d/y"),
		{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{p.id("r"), p.id("r"), s}}}},
		{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{p.id("r"), string(p.task("r.b").ID), s}}}},
		{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{TenantId: testTenant, Ids: []string{p.id("x"), p.id("x"), p.id("y")}}}},
		{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{TenantId: testTenant, Changes: []*limpetv1.ScheduleChange{
			{Id: p.id("x"), Due: 7}, {Id: p.id("x"), Due: 7}, {Id: p.id("y"), Due: 8},
		}}}},
		{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{TenantId: testTenant, WorkerId: p.id("one"), Labels: []*limpetv1.Label{
			{Key: "b", Text: "1"}, {Key: "b", Text: "2"}, {Key: "a", Text: "3"},
		}}}},
		{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: r, Runs: generate(3, func(i int) *limpetv1.RunSpec {
			return &limpetv1.RunSpec{RunId: p.id(fmt.Sprint("child", i)), Workflow: "w", ParentRunId: p.id("r"), ParentTaskRunId: r, ChildIndex: int32(i)}
		})}}},
	}
}

// A command with a list does the same as one command for each element. It doesn't matter whether these commands are in
// their own entries, or in one entry after a command that is refused.
func TestCommandHandlesEachElementOfItsList(t *testing.T) {
	start := newPlayerForLists(t)
	// The elements of the lists in these commands describe one object together.
	covered := map[protoreflect.Name]bool{
		"register_worker": true, "add_wait": true, "evict_task": true, "evict_sticky_key": true, "put_settings": true, "mark_unused_steps": true,
	}
	for _, whole := range listCommands(start) {
		kind := whole.ProtoReflect().WhichOneof(commandKind).Name()
		covered[kind] = true
		t.Run(string(kind), func(t *testing.T) {
			parts := splitCommand(whole)
			separate := start.branch(t, "an entry for each element")
			for i, part := range parts {
				before := separate.describeObjects()
				if separate.apply(part); i != 1 && slices.Equal(before, separate.describeObjects()) {
					t.Fatalf("element %d changes nothing: %+v", i, separate.last)
				}
			}
			for name, cmds := range map[string][]fsm.Command{
				"one command":            {whole},
				"after a refused one":    {reportCommand("completed", string(start.task("r.a").ID), 7, ""), whole},
				"a command for each one": slices.Concat([]fsm.Command{triggerCommand(&limpetv1.RunSpec{})}, parts),
			} {
				p := start.branch(t, name)
				p.apply(cmds...)
				if diff := cmp.Diff(separate.describeObjects(), p.describeObjects()); diff != "" {
					t.Errorf("%s (-an entry for each element +got):\n%s", name, diff)
				}
			}
		})
	}
	for i := range commandKind.Fields().Len() {
		if kind := commandKind.Fields().Get(i); listField(kind.Message()) != nil && !covered[kind.Name()] {
			t.Errorf("the command %s has a list: add it to listCommands", kind.Name())
		}
	}
}

// listField returns the first repeated field of a message, or nil.
func listField(m protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	for i := range m.Fields().Len() {
		if f := m.Fields().Get(i); f.IsList() {
			return f
		}
	}
	return nil
}

// splitCommand returns a copy of a command for each element of its list, with only this element.
func splitCommand(whole fsm.Command) []fsm.Command {
	kind := whole.ProtoReflect().WhichOneof(commandKind)
	field := listField(kind.Message())
	return generate(whole.ProtoReflect().Get(kind).Message().Get(field).List().Len(), func(i int) fsm.Command {
		part := proto.CloneOf(whole)
		list := part.ProtoReflect().Mutable(kind).Message().Mutable(field).List()
		list.Set(0, list.Get(i))
		list.Truncate(1)
		return part
	})
}

// describeObjects describes the objects that commands with lists change. It omits sequence numbers, which depend on the
// number of commands.
func (p *scenarioPlayer) describeObjects() []string {
	v := p.m.Peek()
	out := []string{fmt.Sprintf("%+v", v.UsageOf(testTenant)), p.answerQuery([]string{"labels", "one"}), p.readTopic("chat"), p.answerQuery([]string{"disk", "a"})}
	for r := range v.Runs(false) {
		for _, id := range r.Tasks {
			t, _ := v.TaskRun(id)
			var lines []string
			for l := range v.Logs(id) {
				lines = append(lines, l.Message)
			}
			out = append(out, fmt.Sprintf("%s.%s: %s, attempt %d, lines %s, next chunk %d, steps %s",
				p.nameOf(string(r.ID)), v.Task(t).Name, t.Status, t.Attempt, strings.Join(lines, " "), v.NextChunk(t), p.describeSteps(t)))
		}
	}
	for k := range v.ResidentKeys(testKeyID(""), "") {
		out = append(out, k.ID.Name()+": "+p.answerQuery([]string{"state", k.ID.Name()}))
	}
	for b := range v.Bindings(testTenant, "") {
		out = append(out, b.ID.Name()+": "+p.answerQuery([]string{"key", b.ID.Name()}))
	}
	for _, x := range v.Schedules(testTenant) {
		out = append(out, fmt.Sprintf("schedule %s: %d", p.nameOf(string(x.ID)), x.Due))
	}
	return out
}
