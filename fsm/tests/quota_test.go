package fsm_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// newUncheckedCluster returns a test cluster for many large registrations. It checks the invariants only at the end,
// because each check would take long.
func newUncheckedCluster(t *testing.T) *testCluster {
	t.Helper()
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	t.Cleanup(func() {
		if bad := b.m.View().Check(); len(bad) > 0 {
			t.Error(bad)
		}
	})
	return b
}

func generate[T any](n int, each func(i int) T) []T {
	var out []T
	for i := range n {
		out = append(out, each(i))
	}
	return out
}

// Some of these definitions used to be accepted. Others were refused only after very long work: 1,000 tasks with 1,000
// parents each took 9 s on every node.
func TestDefinitionLimits(t *testing.T) {
	task := func(i int) *limpetv1.TaskDefinition {
		return &limpetv1.TaskDefinition{Name: fmt.Sprint("t", i), Action: fmt.Sprint("w:t", i)}
	}
	conditions := func(n int) []*limpetv1.Condition {
		return generate(n, func(int) *limpetv1.Condition {
			return &limpetv1.Condition{Kind: limpetv1.ConditionKind_CONDITION_KIND_SLEEP, Sleep: 1}
		})
	}
	for _, c := range []struct {
		name   string
		limit  int
		field  string
		change func(d *limpetv1.WorkflowDefinition, n int)
	}{
		{"tasks", 1000, "tasks.length", func(d *limpetv1.WorkflowDefinition, n int) { d.Tasks = generate(n, task) }},
		{"parents", 10_000, "tasks.parents.length", func(d *limpetv1.WorkflowDefinition, n int) {
			d.Tasks = generate(11, task)
			for _, t := range d.GetTasks()[1:] {
				t.Parents = generate(1000, func(int) string { return "t0" })
			}
			d.OnFailure = task(11)
			d.OnFailure.Parents = generate(n-10_000, func(int) string { return "t1" })
		}},
		{"conditions of a task", 64, "tasks[0].conditions.length", func(d *limpetv1.WorkflowDefinition, n int) { d.Tasks[0].Conditions = conditions(n) }},
		{"conditions of all", 2048, "tasks.conditions.length", func(d *limpetv1.WorkflowDefinition, n int) {
			d.Tasks = generate(32, task)
			for _, t := range d.GetTasks() {
				t.Conditions = conditions(64)
			}
			d.OnFailure = task(32)
			d.OnFailure.Conditions = conditions(n - 2048)
		}},
		{"labels of a task", 64, "tasks[0].worker_labels.length", func(d *limpetv1.WorkflowDefinition, n int) {
			d.Tasks[0].Labels = generate(n, func(int) *limpetv1.LabelWish { return &limpetv1.LabelWish{} })
		}},
		{"slots of a task", 64, "tasks[0].slot_requests.length", func(d *limpetv1.WorkflowDefinition, n int) {
			d.Tasks[0].Slots = generate(n, func(int) *limpetv1.SlotRequest { return &limpetv1.SlotRequest{Units: 1} })
		}},
		{"a name", 1024, "name.bytes", func(d *limpetv1.WorkflowDefinition, n int) { d.Name = strings.Repeat("x", n) }},
		{"a task's name", 1024, "tasks[0].readable_id.bytes", func(d *limpetv1.WorkflowDefinition, n int) { d.Tasks[0].Name = strings.Repeat("x", n) }},
		{"an action", 1024, "tasks[1].action.bytes", func(d *limpetv1.WorkflowDefinition, n int) {
			d.OnFailure = task(1)
			d.OnFailure.Action = strings.Repeat("x", n)
		}},
		{"bytes", 1 << 20, "definition.bytes", func(d *limpetv1.WorkflowDefinition, n int) { padDefinition(t, d, n) }},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := func(n int) []byte {
				d := &limpetv1.WorkflowDefinition{Name: "w", Tasks: []*limpetv1.TaskDefinition{task(0)}}
				c.change(d, n)
				return marshal(t, d)
			}
			if no := fsm.CheckDefinition(d(c.limit)); no != nil {
				t.Errorf("a definition at the limit is refused: %v", no)
			}
			no := fsm.CheckDefinition(d(c.limit + 1))
			if want := fmt.Sprintf(`INVALID %s "%d": TOO_LARGE/...(%d)`, c.field, c.limit+1, c.limit); !matches(describeRefusal(no), want) {
				t.Errorf("a definition over the limit returns %s, want %s", describeRefusal(no), want)
			}
		})
	}
	b := newTestCluster(t)
	big := newDefinition("w", "a")
	big.Tasks[0].Retries = -1
	b.expectRefusal(putDefinition(b, big), `INVALID tasks[0].retries "-1": MUST_NOT_BE_NEGATIVE`)
	if no := fsm.CheckDefinition([]byte{0xff}); no == nil || no.Field != "definition" || no.Why.Code != cause.DefinitionUnreadable {
		t.Errorf("invalid bytes return %v", no)
	}
}

// padDefinition adds data to the definition, so that its encoding has n bytes.
func padDefinition(tb testing.TB, d *limpetv1.WorkflowDefinition, n int) *limpetv1.WorkflowDefinition {
	tb.Helper()
	task := d.GetTasks()[0]
	for range 5 { // the encoded lengths grow with the data
		task.UserData = strings.Repeat("x", len(task.GetUserData())+n-len(marshal(tb, d)))
	}
	if got := len(marshal(tb, d)); got != n {
		tb.Fatalf("the definition has %d bytes, want %d", got, n)
	}
	return d
}

// Every node keeps all data of a registration in memory.
func TestRegistrationsAreBounded(t *testing.T) {
	const each = 512 // number of bytes that are added to the size of each registration
	label := func(i int) *limpetv1.Label { return &limpetv1.Label{Key: fmt.Sprint(i)} }
	slot := func(int) *limpetv1.SlotRequest { return &limpetv1.SlotRequest{Units: 1} }
	text := func(n int) string { return strings.Repeat("x", n) }
	for _, c := range []struct {
		field  string
		limit  int
		change func(w *limpetv1.RegisterWorker, n int)
	}{
		{"labels.length", 256, func(w *limpetv1.RegisterWorker, n int) { w.Labels = generate(n, label) }},
		{"actions.length", 10_000, func(w *limpetv1.RegisterWorker, n int) { w.Actions = make([]string, n) }},
		{"slot_config.length", 64, func(w *limpetv1.RegisterWorker, n int) { w.Slots = generate(n, slot) }},
		{"slot_config.units", 50_000, func(w *limpetv1.RegisterWorker, n int) {
			w.Slots = append(generate(2, slot), &limpetv1.SlotRequest{Units: int32(n)}, slot(0))
		}},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Name = text(n - each) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Identity = text(n - each) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Incarnation = text(n - each) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Generation = text(n - each) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Member = text(n - each) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Sdk, w.SdkVersion = text(1000), text(n-each-1000) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Os, w.LanguageVersion = text(1000), text(n-each-1000) }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Actions = []string{text(1000), text(n - each - 1000)} }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) { w.Slots = []*limpetv1.SlotRequest{{Type: text(n - each)}} }},
		{"registration.bytes", 256 << 10, func(w *limpetv1.RegisterWorker, n int) {
			w.Labels = []*limpetv1.Label{{Key: text(1000), Text: text(n - each - 1000)}}
		}},
	} {
		b := newTestCluster(t)
		worker := func(n int) *limpetv1.RegisterWorker {
			w := &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: b.nextID()}
			c.change(w, n)
			return w
		}
		b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: worker(c.limit + 1)}},
			fmt.Sprintf("INVALID %s \"%d\": TOO_LARGE/WORKER(%d)", c.field, c.limit+1, c.limit))
		if res := b.registerWorker(worker(c.limit)); res.Refusal != nil {
			t.Errorf("a registration at the limit is refused: %v", res.Refusal)
		}
	}
}

// The total size of all stored workflow definitions is limited, and unused definitions are removed.
func TestTotalSizeOfDefinitionsIsLimited(t *testing.T) {
	const half = 32 << 20
	b := newUncheckedCluster(t)
	large := func(name string, size int) fsm.Command {
		d := newDefinition(name, "a")
		d.Version = b.nextID() // every definition is different
		return putDefinition(b, padDefinition(t, d, size))
	}
	b.apply(putDefinition(b, newDefinition("kept", "a")))
	b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "kept"})
	kept, first := b.m.View(), b.apply(large("one", 1<<20)).IDs[0]
	for i := range 50 { // the old versions of one workflow make room for the new ones
		if no := b.apply(large("one", 1<<20)).Refusal; no != nil {
			t.Fatalf("version %d: %v", i, no)
		}
		b.apply(putDefinition(b, newDefinition("kept", "a", fmt.Sprint(i))))
	}
	b.apply()
	if n := b.m.View().Counts().Definitions; n > half || n < half-1<<20-2000 {
		t.Errorf("the versions of one workflow have %d bytes, want half of the limit", n)
	}
	w, _ := kept.Workflow(testTenant, "kept")
	if v := b.m.View(); isFound(v.Version(state.VersionID(first))) || !isFound(v.Version(w.Latest)) {
		t.Errorf("the first of 50 versions exists: %t, want false; an older version with a run exists: %t, want true", isFound(v.Version(state.VersionID(first))), isFound(v.Version(w.Latest)))
	}
	for i := 0; ; i++ {
		c := b.m.View().Counts()
		if left := fsm.MaxDefinitions - c.Definitions - 2*512; left <= 1<<20 {
			b.expectRefusal(large("last", left+1), fmt.Sprintf("EXHAUSTED definition \"%d bytes\": NO_ROOM/DEFINITIONS(%d, %d)", left+1+2*512, c.Definitions, 64<<20))
			if no := b.apply(large("last", left)).Refusal; no != nil {
				t.Errorf("a definition that uses the last free byte is refused: %v", no)
			}
			break
		}
		if no := b.apply(large(fmt.Sprint("w", i), 1<<20)).Refusal; no != nil {
			t.Fatalf("workflow %d, beside %+v: %v", i, c, no)
		}
	}
	if w, ok := b.m.View().Workflow(testTenant, "one"); !ok || !isFound(b.m.View().Version(w.Latest)) {
		t.Error("a workflow or its latest version is missing")
	}
}

func TestRegistrationsOfWorkersAreBoundedTogether(t *testing.T) {
	const large = 256 << 10
	b := newUncheckedCluster(t)
	worker := func(size int) *limpetv1.RegisterWorker {
		return &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: b.nextID(), Labels: []*limpetv1.Label{{Key: "k", Text: strings.Repeat("x", size-512-1)}}}
	}
	label := func(id string, size int) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkerLabels{PutWorkerLabels: &limpetv1.PutWorkerLabels{TenantId: testTenant, WorkerId: id, Labels: worker(size).GetLabels()}}}
	}
	for range 255 {
		if no := b.registerWorker(worker(large)).Refusal; no != nil {
			t.Fatal(no)
		}
	}
	small := b.registerWorker(worker(large - 1000)).IDs[0]
	b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: worker(1001)}},
		fmt.Sprintf(`EXHAUSTED workers "1001 bytes": NO_ROOM/WORKERS(%d, %d)`, 64<<20-1000, 64<<20))
	if no := b.registerWorker(worker(1000)).Refusal; no != nil {
		t.Errorf("a worker that uses the last free byte is refused: %v", no)
	}
	// For an existing worker, only the additional bytes count.
	b.expectRefusal(label(small, large-999), `EXHAUSTED workers "1 bytes": NO_ROOM/WORKERS(67108864, 67108864)`)
	for _, size := range []int{large - 1000, large - 1001, large - 1000} {
		if no := b.apply(label(small, size)).Refusal; no != nil {
			t.Errorf("labels that are not longer than before are refused: %v", no)
		}
	}
}

// When a workflow is deleted, its definitions must be removed. They used to stay, and new workflows were refused
// permanently.
func TestDeletedWorkflowFreesItsDefinitions(t *testing.T) {
	b := newTestCluster(t)
	remove := &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: "w", Actor: "x"}}}
	empty := b.m.View().Counts().Definitions
	b.registerWorkflowForEvent("W", "e")
	first, run := b.last.IDs[1], b.nextID()
	b.trigger(&limpetv1.RunSpec{RunId: run, Workflow: "w"})
	b.apply(cancelRunsCommand(run))
	if no := b.apply(remove).Refusal; no != nil {
		t.Fatal(no)
	}
	b.advance(24 * time.Hour) // then its run is no longer in memory
	if got := b.m.View().Counts().Definitions; got != empty {
		t.Errorf("%d bytes of definitions are left, want %d", got, empty)
	}
	if isFound(b.m.View().Workflow(testTenant, "w")) {
		t.Error("the deleted workflow still exists")
	}
	if no := b.apply(pushManyEventsCommand(b.nextID(), 1, "e", 0)).Refusal; no != nil {
		t.Error(no)
	}
	if b.registerWorkflowForEvent("W", "e"); b.last.IDs[1] == first {
		t.Error("a new workflow has the ID of the deleted one")
	}
}

// A workflow that was deleted while it had live workers could not run again until these workers restarted.
func TestDeleteWorkflowWithLiveWorkers(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(1)
	remove := func(force bool) *fsm.Refusal {
		return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: testTenant, Workflow: "w", Force: force}}}).Refusal
	}
	if no := remove(false); no == nil || no.Code != fsm.CodeConflict {
		t.Errorf("deleting a workflow with a live worker returns %v, want CONFLICT", no)
	}
	if no := remove(true); no != nil {
		t.Errorf("deleting the workflow by force returns %v", no)
	}
}

// pushManyEventsCommand returns a command that pushes n events with the given key and payload size.
func pushManyEventsCommand(id string, n int, key string, size int) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: generate(n, func(i int) *limpetv1.Event {
		return &limpetv1.Event{Id: fmt.Sprintf("%s%04x", id[:32], i), Key: key, Payload: bytes.Repeat([]byte("1"), size)}
	})}}}
}

// Each event is compared with every trigger that contains a star, so the number of such triggers is limited.
func TestTriggersWithAStarAreBounded(t *testing.T) {
	b := newUncheckedCluster(t)
	starts := func(name string, stars, others int) fsm.Command {
		d := newDefinition(name, "a")
		d.EventTriggers = append(generate(stars, func(i int) string { return fmt.Sprint(i, "*") }), generate(others, func(i int) string { return fmt.Sprint(i) })...)
		return putDefinition(b, d)
	}
	b.apply(starts("one", 600, 0))
	b.expectRefusal(starts("two", 401, 0), `INVALID event_triggers with a *, of all workflows "1001": TOO_LARGE/PATTERNS(1000)`)
	for _, c := range []fsm.Command{starts("two", 400, 500), starts("three", 0, 5), starts("one", 599, 0), starts("one", 600, 1)} {
		if no := b.apply(c).Refusal; no != nil {
			t.Errorf("a workflow is refused although there are at most 1,000 triggers with a star: %v", no)
		}
	}
	// The more triggers contain a star, the fewer events one command may contain. A single event is always allowed.
	b.expectRefusal(pushManyEventsCommand(b.nextID(), 51, "none", 0), `INVALID events "51": TOO_LARGE/EVENTS_ON_PATTERNS`)
	for _, n := range []int{50, 1} {
		if no := b.apply(pushManyEventsCommand(b.nextID(), n, "none", 0)).Refusal; no != nil {
			t.Errorf("%d events are refused: %v", n, no)
		}
	}
}

// Logs from older builds may contain more triggers with a star than this limit allows. They stay, and other workflows
// are not refused because of them.
func TestOldPatternsAreKept(t *testing.T) {
	b := newTestClusterAt(t, state.FirstLevel)
	old := newDefinition("old", "a")
	old.EventTriggers = generate(1100, func(i int) string { return fmt.Sprint("old", i, "*") })
	raw := marshal(t, &limpetv1.Entry{Format: 1, Commands: []fsm.Command{putDefinition(b, old), pushManyEventsCommand(b.nextID(), 50, "none", 0)}})
	e, err := fsm.DecodeEntry(raw)
	if err != nil {
		t.Fatal(err)
	}
	for _, res := range b.m.Apply(e).Results {
		if res.Refusal != nil {
			t.Fatalf("a command that an earlier build accepted is refused: %v", res.Refusal)
		}
	}
	if no := b.apply(putDefinition(b, newDefinition("w", "a"))).Refusal; no != nil {
		t.Errorf("a workflow without a star is refused: %v", no)
	}
	b.expectRefusal(pushManyEventsCommand(b.nextID(), 50, "none", 0), `INVALID events "50": TOO_LARGE/EVENTS_ON_PATTERNS`)
	one := newDefinition("one", "a")
	one.EventTriggers = []string{"*"}
	b.expectRefusal(putDefinition(b, one), `INVALID event_triggers with a *, of all workflows "1002": TOO_LARGE/PATTERNS(1000)`)
}

// One command can start only a limited number of task runs, and its events can be for only a limited number of waiting
// task runs. So each command takes a limited time.
func TestTaskRunsPerCommandAreLimited(t *testing.T) {
	b := newUncheckedCluster(t)
	for i := range 51 {
		d := newDefinition(fmt.Sprint("large", i), generate(1000, func(i int) string { return fmt.Sprint(i) })...)
		d.EventTriggers = []string{[]string{"start", "flood"}[min(i, 1)], "all"}
		b.apply(putDefinition(b, d))
	}
	for i := range 200 {
		d := newDefinition(fmt.Sprint("filtered", i), "a")
		d.EventTriggers, d.DefaultFilters = []string{"look", "flood"}, []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "true"}}
		b.apply(putDefinition(b, d))
	}
	runs := func(n int) fsm.Command {
		return triggerCommand(generate(n, func(int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: b.nextID(), Workflow: "large0"} })...)
	}
	b.expectRefusal(runs(51), `INVALID workflows "51": TOO_LARGE/RUNS(51000, 50000)`)
	b.expectRefusal(pushManyEventsCommand(b.nextID(), 51, "start", 0), `INVALID events "51": TOO_LARGE/EVENTS(50000)`)
	b.expectRefusal(pushManyEventsCommand(b.nextID(), 251, "look", 0), `INVALID events "251": TOO_LARGE/EVENTS(50000)`)
	b.expectRefusal(pushManyEventsCommand(b.nextID(), 1, "all", 0), `INVALID events "1": TOO_LARGE/EVENTS(50000)`)
	// A single event is accepted even if more task runs wait for it, because its sender can't divide it.
	for _, c := range []fsm.Command{runs(50), pushManyEventsCommand(b.nextID(), 1, "flood", 0), pushManyEventsCommand(b.nextID(), 250, "look", 0)} {
		if no := b.apply(c).Refusal; no != nil {
			t.Errorf("a command at the limit is refused: %v", no)
		}
	}
	if n := b.m.View().Counts().TaskRuns; n != 100_000 {
		t.Errorf("there are %d task runs, want 100,000", n)
	}
}

// The payload of an event counts for each run that gets it. It used to count once, so that one command could fill the
// memory of every node.
func TestEventPayloadCountsForEachRun(t *testing.T) {
	for _, c := range []struct {
		size, live int
		no         string
	}{
		{59, 7, ""},
		{60, 7, ""}, // the runs fit into the extra room of awaited events
		{80, 3, ""}, // waiting runs get the event, and no run starts
		{200, 3, `EXHAUSTED events "964 bytes": NO_ROOM/EVENTS`},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.registerWorkflowForEvent("started", "e")
		p.registerWorkflowForEvent("started too", "*")
		p.playLines("workflow w NONE a:wait=event/e", "workflow other NONE a:wait=event/f", "trigger r w", "trigger s w", "trigger q other")
		p.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: 2*4*100 + 3*2})) // the runs have an input of 2 bytes each
		two := pushManyEventsCommand(p.nextID(), 2, "e", c.size)
		for _, e := range two.GetPushEvents().GetEvents() {
			e.Metadata = make([]byte, 40)
		}
		if c.no != "" {
			p.expectRefusal(two, c.no)
		} else if no := p.apply(two).Refusal; no != nil {
			t.Errorf("with %d bytes the events are refused: %v", c.size, no)
		}
		if got := p.m.View().Counts().LiveRuns; got != c.live {
			t.Errorf("with %d bytes there are %d live runs, want %d", c.size, got, c.live)
		}
	}
	// An event that no run waits for is accepted even when there is no memory left.
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.registerWorkflowForEvent("started", "e")
	p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "started", Input: make([]byte, 100)})
	p.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: 1}))
	p.expectRefusal(pushManyEventsCommand(p.nextID(), 1, "e", 0), `EXHAUSTED events "1 bytes": NO_ROOM/EVENTS`)
	if no := p.apply(pushManyEventsCommand(p.nextID(), 1, "other", 1000)).Refusal; no != nil {
		t.Errorf("an event that no run waits for is refused: %v", no)
	}
}
