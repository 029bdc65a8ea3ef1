package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// eventHistory returns the events of a task run, grouped by attempt, with the names of workers.
func (b *testCluster) eventHistory(path string) string {
	var out []string
	last := int32(-1)
	for _, e := range b.task(path).Events() {
		if e.Attempt != last {
			last = e.Attempt
			out = append(out, fmt.Sprintf("%d:", e.Attempt))
		}
		text := e.Name()
		switch e.Kind { //nolint:exhaustive // the other kinds have no details that the test shows
		case taskevent.PinMoved, taskevent.Overflowed:
			text += "(" + b.nameOf(e.Text) + ">" + b.nameOf(e.Worker) + ")"
		case taskevent.Assigned:
			text += "(" + b.nameOf(e.Worker) + ")"
		case taskevent.Failed:
			text += "(" + e.Text + describeReason(e.Why) + ")"
		case taskevent.Reassigned:
			text += "(" + e.Cause.String() + ")"
		}
		out = append(out, text)
	}
	return strings.Join(out, " ")
}

// The history of a task run contains the events of all its attempts, and not only of the last one.
func TestEachAttemptKeepsItsEvents(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a", opts: map[string]string{"retries": "2", "timeout": "5s", "backoff": "1"}}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	b.reportTaskRun("started", "r.a", 0, "")
	b.reportTaskRun("failed", "r.a", 0, "no paper")
	b.advance(parseDuration(t, "2s"))
	b.reportTaskRun("started", "r.a", 1, "")
	b.registerNamedWorker("two", 1, nil, "w:a")
	b.attach("two", "node-1")
	b.loseWorker("one")
	b.reportTaskRun("started", "r.a", 2, "")
	b.advance(parseDuration(t, "10s"))
	b.reportTaskRun("started", "r.a", 3, "")
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{TenantId: testTenant, TaskRunId: string(b.task("r.a").ID)}}})
	b.reportTaskRun("completed", "r.a", 3, `{}`)
	want := "0: QUEUED ASSIGNED(one) STARTED FAILED(no paper) RETRYING " +
		"1: QUEUED ASSIGNED(one) STARTED REASSIGNED(LEASE_LOST) " +
		"2: QUEUED PIN_MOVED(one>two) ASSIGNED(two) STARTED TIMED_OUT RETRYING " +
		"3: QUEUED ASSIGNED(two) STARTED SLOT_RELEASED COMPLETED"
	got := strings.ReplaceAll(b.eventHistory("r.a"), "TIMED_OUT(EXECUTION_TIMEOUT(5s))", "TIMED_OUT")
	if got != want {
		t.Errorf("the events are\n%s, want\n%s", got, want)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("r")}}}})
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{b.id("r")}}}})
	if got, want := b.eventHistory("r.a"), " SLOT_RELEASED COMPLETED REPLAYED 4: QUEUED ASSIGNED(two) CANCELLED"; !strings.HasSuffix(got, want) {
		t.Errorf("after a replay the events are\n%s, want at their end\n%s", got, want)
	}
	verifyReplay(t, b)
}

func TestTaskEventsAreLimited(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, []taskSpec{{name: "a", opts: map[string]string{"retries": "100", "timeout": "5s"}}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	for attempt := range int32(101) {
		b.reportTaskRun("started", "r.a", attempt, "")
		b.reportTaskRun("failed", "r.a", attempt, strings.Repeat("x", 100_000))
	}
	events := b.task("r.a").Events()
	if n := len(events); n > 110 || events[0].Attempt != 0 || events[n-1].Name() != "FAILED" || events[n-1].Attempt != 100 {
		t.Errorf("%d events are stored, from %+v to %+v", n, events[0], events[n-1])
	}
	size := events[:len(events)-1].Size()
	if size > 200_000 {
		t.Errorf("the events before the last take %d bytes, want at most 200,000", size)
	}
	if !slices.ContainsFunc(events, func(e taskevent.Event) bool { return e.Kind == taskevent.Omitted && e.Count > 300 }) {
		t.Error("no event shows that others were omitted")
	}
}

// An event must record for each workflow whether a run has started. If a workflow can't run, users would otherwise not
// see why there is no run.
func TestEventOutcomePerWorkflow(t *testing.T) {
	b := newTestCluster(t)
	for name, def := range map[string]*limpetv1.WorkflowDefinition{
		"good":     {},
		"unserved": {Concurrency: []*limpetv1.Concurrency{{Strategy: 1}}},
		"filtered": {DefaultFilters: []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "true"}}},
	} {
		def.Name, def.EventTriggers = name, []string{"paid"}
		def.Tasks = []*limpetv1.TaskDefinition{{Name: "a", Action: name + ":a"}}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, def),
		}}})
	}
	id := b.nextID()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: id, Key: "paid", Payload: []byte(`{}`)}},
	}}})
	if b.last.Refusal != nil {
		t.Fatal(b.last.Refusal)
	}
	v := b.m.Peek()
	e, ok := v.Event(id)
	if !ok {
		t.Fatal("the event is not stored")
	}
	got := map[string]string{}
	for _, s := range e.Starts {
		w, _ := v.WorkflowByID(s.Workflow)
		got[w.Name] = s.Cause.String()
		if _, runs := v.Run(e.RunOf(s.Workflow, "")); runs != (w.Name == "good") {
			t.Errorf("workflow %s has a run: %t; want one only for the workflow good", w.Name, runs)
		}
	}
	if fmt.Sprint(got) != "map[filtered:NO_SCOPE good:STARTED unserved:UNSERVED]" {
		t.Errorf("the outcomes of the event are %v, want one run, one filtered and one unsupported workflow", got)
	}
	verifyReplay(t, b)
}

// The task runs of a run share the space for stored events. A run with one task stores up to a hundred events. If a run
// has many tasks, each of them can still store a dozen.
func TestTaskRunsShareEventSpace(t *testing.T) {
	for tasks, want := range map[int]int{1: 100, 10: 100, 20: 50, 83: 12, 84: 12, 200: 12} {
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		names := generate(tasks, func(i int) string { return fmt.Sprint("t", i) })
		def := newDefinition("w", names...)
		def.Tasks[0].Retries = 100
		b.apply(putDefinition(b, def))
		b.registerNamedWorker("one", 1, nil, "w:t0")
		b.attach("one", "node-1")
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		for attempt := range int32(60) {
			b.reportTaskRun("failed", "r.t0", attempt, "x")
		}
		if got := b.task("r.t0"); len(got.Past) != want || got.Past[0].Attempt != 0 || got.Past[want-1].Attempt != 59 {
			t.Errorf("with %d tasks one of them stores %d events, want %d", tasks, len(got.Past), want)
		}
	}
}

// Everything in a task run that can have any size counts for max-live-bytes, to the byte.
func TestTaskRunSize(t *testing.T) {
	text := strings.Repeat("x", 900)
	for name, c := range map[string]struct {
		play []string
		size func(p *scenarioPlayer) int
	}{
		"nothing":                       {nil, func(*scenarioPlayer) int { return 0 }},
		"its output":                    {[]string{"complete r.a output=" + text}, func(*scenarioPlayer) int { return len(text) }},
		"its error":                     {[]string{"fail r.a", "fail r.a"}, func(p *scenarioPlayer) int { return len("boom") + p.task("r.a").Past.Size() }},
		"its events":                    {[]string{"fail r.a"}, func(p *scenarioPlayer) int { return p.task("r.a").Past.Size() }},
		"the events for its conditions": {[]string{"push go " + text}, func(p *scenarioPlayer) int { return len(text) }},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w NONE a:retries=1 b:wait=event/go", "worker one 1 w:a", "trigger r w")
		p.playLines(c.play...)
		const room = 5000
		p.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: int64(len(`{}`) + c.size(p) + room)}))
		p.expectRefusal(triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", Input: make([]byte, room+1)}), `EXHAUSTED input "5001 bytes": NO_ROOM/PAYLOADS(..., ...)`)
		if res := p.apply(triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", Input: make([]byte, room)})); res.Refusal != nil {
			t.Errorf("%s: a run that just fits is refused: %v", name, res.Refusal)
		}
	}
}

// After a restart, lent slots are still lent, and released slots are still free.
func TestLentSlotsSurviveRestart(t *testing.T) {
	playScenarios(t, []scenario{
		{"lent", `
			workflow p HARD a
			workflow c HARD x
			worker one 1 p c
			trigger r p
			start r.a
			trigger s p
			trigger kid c parent=r.a desired=one
			? kid.x => ASSIGNED...
			? s.a => QUEUED attempt=0`},
		{"lent and returned", `
			workflow p HARD a
			workflow c HARD x
			worker one 1 p c
			trigger r p
			start r.a
			trigger s p
			trigger kid c parent=r.a desired=one
			complete kid.x
			? s.a => QUEUED attempt=0
			complete r.a
			? s.a => ASSIGNED...`},
		{"released", `
			workflow w NONE a
			worker one 1 w
			trigger r w
			start r.a
			trigger s w
			release-slot r.a
			? r.a => RUNNING...
			? s.a => ASSIGNED...`},
	})
}

// A new attempt has no start or end time of the previous one, and old error texts are cut.
func TestNextAttemptStartsWithoutOldData(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a:retries=1;backoff=2\nworker one 1 w\ntrigger r w\nstart r.a\nfail r.a")
	if got, want := p.eventHistory("r.a"), "0: QUEUED ASSIGNED(one) STARTED FAILED(boom) RETRYING"; got != want {
		t.Errorf("before the next attempt the events are %s, want %s", got, want)
	}
	p.playText("sleep 2s")
	p.reportTaskRun("failed", "r.a", -1, strings.Repeat("x", 100_000))
	if got := p.task("r.a"); got.Status != state.Failed || len(got.Error) != 100_000 {
		t.Fatalf("the task is %s with an error of %d bytes, want it failed with the whole error", got.Status, len(got.Error))
	}
	p.playText("replay r")
	if size := p.task("r.a").Past.Size(); size > 3000 {
		t.Errorf("after a replay the events take %d bytes, want at most 3000", size)
	}
}

// A parent that has ended has no slots to lend, because another task may use them.
func TestFinishedParentLendsNoSlots(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`
		workflow p HARD a
		workflow c HARD x
		worker one 1 p c
		trigger r p
		complete r.a
		trigger s p
		trigger kid c parent=r.a desired=one
		? s.a => ASSIGNED...
		? kid.x => QUEUED attempt=0`)
	p.expectRefusal(fsm.NewBorrow(p.task("kid.x"), p.worker("one"), "x"), `STALE borrow "...": NOTHING_TO_LEND`)
}
