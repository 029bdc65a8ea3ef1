package fsm_test

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

func (b *testCluster) push(key string) fsm.Result {
	b.t.Helper()
	return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: key}},
	}}})
}

func (b *testCluster) registerWorkflowForEvents(name string, keys ...string) fsm.Result {
	b.t.Helper()
	return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
			Name: name, EventTriggers: keys,
			Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: name + ":a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}},
		}),
	}}})
}

// Triggers can contain a star, as in `subscription:*`. Such triggers used to be accepted, but no event matched them.
func TestEventTriggersWithPatterns(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvents("each", "subscription:*")
	b.registerWorkflowForEvents("twice", "*:renewed", "subscription:renewed", "subscription:*")
	b.registerWorkflowForEvents("other", "order:*")
	for _, c := range []struct {
		key  string
		runs int
	}{{"subscription:renewed", 2}, {"subscription:ended", 2}, {"subscription", 0}, {"order:made", 1}, {"order:*", 1}, {"card:renewed", 1}} {
		before := b.m.Peek().Counts().LiveRuns
		if res := b.push(c.key); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		e, _ := b.m.Peek().Event(b.last.IDs[0])
		if n := b.m.Peek().Counts().LiveRuns - before; n != c.runs || len(e.Starts) != n || b.m.Peek().CountStartedWorkflows(testTenant, c.key) != n {
			t.Errorf("the event %s starts %d runs and lists %+v, want %d", c.key, n, e.Starts, c.runs)
		}
	}
	b.registerWorkflowForEvents("each", "elsewhere") // the new definition has another trigger, so the old trigger no longer applies
	before := b.m.Peek().Counts().LiveRuns
	b.push("subscription:ended")
	if n := b.m.Peek().Counts().LiveRuns - before; n != 1 {
		t.Errorf("after the change the event starts %d runs, want 1", n)
	}
}

func TestTriggersWithStarsHaveALimit(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	keys := make([]string, 600)
	for i := range keys {
		keys[i] = fmt.Sprint("k", i, ":*")
	}
	if res := b.registerWorkflowForEvents("a", keys...); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res := b.registerWorkflowForEvents("a", append(keys, "k600")...); res.Refusal != nil {
		t.Fatalf("a new version of the same workflow: %v", res.Refusal)
	}
	if res := b.registerWorkflowForEvents("b", keys...); res.Refusal == nil || !strings.Contains(res.Refusal.Error(), "event_triggers") {
		t.Fatalf("1,200 triggers with a star: %v", res.Refusal)
	}
}

// The number of triggers with a star is limited, also when an earlier version of a workflow is registered again. One
// command must not compare many events with many such triggers.
func TestComparisonsWithPatternsAreLimited(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	keys := make([]string, 900)
	for i := range keys {
		keys[i] = fmt.Sprint("k", i, ":*")
	}
	for _, name := range []string{"a", "b"} {
		if res := b.registerWorkflowForEvents(name, keys...); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		if res := b.registerWorkflowForEvents(name, "none"); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	if res := b.registerWorkflowForEvents("a", keys...); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res := b.registerWorkflowForEvents("b", keys...); res.Refusal == nil {
		t.Error("registering an earlier version again is accepted, although it exceeds the limit of triggers with a star")
	}
	events := make([]*limpetv1.Event, 100)
	for i := range events {
		events[i] = &limpetv1.Event{Id: b.nextID(), Key: "order"}
	}
	push := &limpetv1.PushEvents{TenantId: testTenant, Events: events}
	if res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: push}}); res.Refusal == nil {
		t.Error("comparing 100 events with 900 triggers with a star in one entry is accepted")
	}
	push.Events = events[:10]
	if res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: push}}); res.Refusal != nil {
		t.Error(res.Refusal)
	}
}

func pushEvents(events ...*limpetv1.Event) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: events}}}
}

// An event that is pushed twice, for example after a lost answer, starts one run.
func TestRepeatedEventIsIgnored(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvents("w", "paid")
	b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/paid"}}})
	one, two := b.nextID(), b.nextID()
	first := b.apply(pushEvents(&limpetv1.Event{Id: one, Key: "paid"}, &limpetv1.Event{Id: two, Key: "paid"}, &limpetv1.Event{Id: one, Key: "paid"}))
	if first.Refusal != nil || !slices.Equal(first.IDs, []string{one, two, one}) || b.m.Peek().Counts().Runs != 2 {
		t.Fatalf("the first command returns %+v and starts %d runs, want 2", first, b.m.Peek().Counts().Runs)
	}
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "waits"})
	if res := b.apply(pushEvents(&limpetv1.Event{Id: one, Key: "paid"})); res.Refusal != nil || b.task("r.a").Status != state.Blocked || b.m.Peek().Counts().Runs != 3 {
		t.Errorf("the repeated event returns %+v; the waiting task is %s, and there are %d runs, want 3", res, b.task("r.a").Status, b.m.Peek().Counts().Runs)
	}
	// The event may have been removed from the state before its run. Then the repeated event must not start that run
	// again.
	b.registerNamedWorker("one", 5, nil, "w:a")
	b.attach("one", "node-1")
	b.skipsInvariantChecks = true
	for range 10 {
		b.apply(pushEvents(generate(100, func(int) *limpetv1.Event { return &limpetv1.Event{Id: b.nextID(), Key: "x"} })...))
	}
	w, _ := b.m.Peek().Workflow(testTenant, "w")
	if _, ok := b.m.Peek().Event(one); ok {
		t.Fatal("the event is still known")
	}
	b.names["r"] = string((&state.Event{ID: one}).RunOf(w.ID, ""))
	b.reportTaskRun("completed", "r.a", -1, "")
	b.apply(pushEvents(&limpetv1.Event{Id: one, Key: "paid"}))
	if got := b.task("r.a"); got.Status != state.Completed || got.Attempt != 0 {
		t.Errorf("the repeated event has restarted a completed run, which is %s, want it to stay completed", got.Status)
	}
}

func TestEventListsRunsThatItWoke(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/paid"}}, {name: "b", opts: map[string]string{"wait": "event/paid"}}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "waits"})
	other, paid, again := b.nextID(), b.nextID(), b.nextID()
	b.apply(pushEvents(&limpetv1.Event{Id: other, Key: "sent"}, &limpetv1.Event{Id: paid, Key: "paid"}, &limpetv1.Event{Id: again, Key: "paid"}))
	for id, want := range map[string][]state.RunID{other: nil, paid: {state.RunID(b.id("r"))}, again: nil} {
		if e, ok := b.m.Peek().Event(id); !ok || !slices.Equal(e.Woke, want) {
			t.Errorf("the event %+v lists the wrong runs, want %v", e, want)
		}
	}
}

// A caller that got no answer may repeat its events together with new ones.
func TestRepeatedEventsWithNewOnes(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvents("w", "paid")
	known, next, last := b.nextID(), b.nextID(), b.nextID()
	b.apply(pushEvents(&limpetv1.Event{Id: known, Key: "paid"}))
	res := b.apply(pushEvents(&limpetv1.Event{Id: known, Key: "paid"}, &limpetv1.Event{Id: next, Key: "paid"}, &limpetv1.Event{Id: last, Key: "paid"}))
	if n := b.m.Peek().Counts().Runs; n != 3 || !slices.Equal(res.IDs, []string{known, next, last}) {
		t.Errorf("three events have started %d runs, and the result has the IDs %q; want 3 runs, with the IDs in the order of the events", n, res.IDs)
	}
}

func TestInvalidEventRefusesCommand(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvents("w", "paid")
	good := func() *limpetv1.Event { return &limpetv1.Event{Id: b.nextID(), Key: "paid"} }
	if res := b.apply(pushEvents(good(), good())); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	b.expectRefusal(pushEvents(good(), &limpetv1.Event{Id: "7", Key: "paid"}), `INVALID events[1].id "7": MUST_BE_UUID`)
	b.expectRefusal(pushEvents(good(), &limpetv1.Event{Id: b.nextID()}), `INVALID events[1].key "": MUST_NOT_BE_EMPTY/EVENT_KEY`)
}

// A run gets the payload, the metadata and the options of the event that starts it, and stores the ID of the event.
func TestRunCopiesDataOfEvent(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvents("w", "paid*")
	b.registerWorkflowForEvents("x", "paid")
	id := b.nextID()
	b.apply(pushEvents(&limpetv1.Event{Id: id, Key: "paid", Payload: []byte(`{"n":1}`), Metadata: []byte(`{"m":1}`), Scope: "s", Priority: 3, OnLost: limpetv1.OnLost_ON_LOST_REPIN, Wall: 5}))
	e, _ := b.m.View().Event(id)
	if string(e.Payload) != `{"n":1}` || string(e.Metadata) != `{"m":1}` || e.Scope != "s" || e.Wall != 5 || e.Key != "paid" || e.Tenant != testTenant {
		t.Errorf("the event is stored as %+v, want all fields of the pushed event", e)
	}
	seen := map[state.RunID]bool{}
	for _, name := range []string{"w", "x"} {
		w, _ := b.m.View().Workflow(testTenant, name)
		r, ok := b.m.View().Run(e.RunOf(w.ID, ""))
		if !ok || r.Workflow != w.ID || r.EventID != id || r.EventKey != "paid" || string(r.Input) != `{"n":1}` || string(r.Metadata) != `{"m":1}` ||
			r.Priority != 3 || r.OnLost != definition.OnLostRepin || r.Tenant != testTenant {
			t.Errorf("workflow %s has the run %+v, want the data and options of the event", name, r)
		}
		seen[r.ID] = ids.Valid(string(r.ID))
	}
	if len(seen) != 2 || fmt.Sprint(seen) != strings.ReplaceAll(fmt.Sprint(seen), "false", "true") {
		t.Errorf("the IDs of the runs are valid: %v, want two valid IDs", seen)
	}
	verifyReplay(t, b)
}

// The state stores a limited number of events, with a limited total size. All fields of an event count for its size.
func TestTheOldestEventsAreForgotten(t *testing.T) {
	const mib = 1 << 20
	long, known := strings.Repeat("x", mib-1), func(b *testCluster, id string) bool { _, ok := b.m.Peek().Event(id); return ok }
	small := func(b *testCluster) *limpetv1.Event { return &limpetv1.Event{Id: b.nextID(), Key: "k"} }
	for name, c := range map[string]struct {
		most int
		make func(b *testCluster) *limpetv1.Event
	}{
		"by number": {1000, small},
		"by key":    {64, func(b *testCluster) *limpetv1.Event { return &limpetv1.Event{Id: b.nextID(), Key: long + "y"} }},
		"by payload": {64, func(b *testCluster) *limpetv1.Event {
			return &limpetv1.Event{Id: b.nextID(), Key: "k", Payload: []byte(long)}
		}},
		"by metadata": {64, func(b *testCluster) *limpetv1.Event {
			return &limpetv1.Event{Id: b.nextID(), Key: "k", Metadata: []byte(long)}
		}},
		"by outcome": {64, func(b *testCluster) *limpetv1.Event {
			return &limpetv1.Event{Id: b.nextID(), Key: "start", Payload: []byte(long[:mib-len("start")-64])}
		}},
		// Events with a scope have their own room, in which each counts with a kilobyte more.
		"by scope": {63, func(b *testCluster) *limpetv1.Event { return &limpetv1.Event{Id: b.nextID(), Key: "k", Scope: long} }},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.skipsInvariantChecks = true
			filtered := newDefinition("w", "a") // its filter lets no event start a run, and each event stores this result
			filtered.EventTriggers, filtered.DefaultFilters = []string{"start"}, []*limpetv1.DefaultFilter{{Scope: "eu", Expression: "true"}}
			b.apply(putDefinition(b, filtered))
			var ids []string
			for range c.most {
				e := c.make(b)
				ids = append(ids, e.GetId())
				b.apply(pushEvents(e))
			}
			if !known(b, ids[0]) {
				t.Fatalf("after %d events the first is forgotten", c.most)
			}
			last := small(b)
			if name == "by scope" {
				last = c.make(b)
			}
			b.apply(pushEvents(last))
			if known(b, ids[0]) || !known(b, ids[1]) || !known(b, ids[c.most-1]) {
				t.Errorf("one more event removes the first event: %t, the second: %t, the last: %t; want only the first",
					!known(b, ids[0]), !known(b, ids[1]), !known(b, ids[c.most-1]))
			}
		})
	}
}

// One command with a thousand events used to remove the events of all other tenants. These could then be neither read
// nor replayed.
func TestTenantsShareEventSpace(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	flood := b.createTenant("flood", nil)
	tell := func(tenant string, n int, payload string) {
		c := &limpetv1.PushEvents{TenantId: tenant}
		for range n {
			c.Events = append(c.Events, &limpetv1.Event{Id: b.nextID(), Key: "k", Payload: []byte(payload)})
		}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: c}})
	}
	kept := func() (own, theirs int) {
		v := b.m.Peek()
		return len(v.Events(testTenant)), len(v.Events(state.TenantID(flood)))
	}
	tell(testTenant, 100, "")
	tell(flood, 1000, "")
	if own, theirs := kept(); own != 100 || theirs != 900 {
		t.Errorf("of 100 events %d are left, beside %d of the busy tenant", own, theirs)
	}
	tell(testTenant, 900, "")
	if own, theirs := kept(); own != 500 || theirs != 500 {
		t.Errorf("of two busy tenants %d and %d events are left, want 500 each", own, theirs)
	}
	verifyReplay(t, b)
	for range 70 {
		tell(flood, 1, strings.Repeat("x", 1<<20))
	}
	if own, theirs := kept(); own < 400 || theirs < 60 {
		t.Errorf("after many large events of the other tenant %d own events are left, and %d of the other", own, theirs)
	}
}

// conditionResultCommand returns the command with which the leader reports the result of a task's first condition.
func conditionResultCommand(b *testCluster, path, event string, holds bool, fault string, costly bool) fsm.Command {
	return fsm.NewJudgement(&state.Case{Task: b.task(path).ID, Event: event}, holds, "", fault, costly)
}

func TestVerdictDecidesOpenCase(t *testing.T) {
	const broken, costly = "(output.n > 1, no n)", "(output.n > 1, )"
	for _, c := range []struct {
		name   string
		holds  bool
		fault  string
		costly bool
		want   string
	}{
		{"holds", true, "", false, "ASSIGNED NONE "},
		{"does not hold", false, "", false, "CANCELLED CONDITION_UNMET CONDITION_UNMET"},
		{"broken", false, "no n", false, "FAILED CONDITION_BROKEN CONDITION_BROKEN" + broken},
		{"broken, though it holds", true, "no n", false, "FAILED CONDITION_BROKEN CONDITION_BROKEN" + broken},
		{"costly", false, "", true, "FAILED CONDITION_TOO_COSTLY CONDITION_TOO_COSTLY" + costly},
		{"broken and costly", false, "no n", true, "FAILED CONDITION_TOO_COSTLY CONDITION_TOO_COSTLY" + broken},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			def := newDefinition("w", "a", "b")
			def.Tasks[1].Parents = []string{"a"}
			def.Tasks[1].Conditions = []*limpetv1.Condition{{Parent: "a", Expression: "output.n > 1"}}
			p.apply(putDefinition(p.testCluster, def))
			p.playText("worker one 2 w:a w:b\ntrigger r w")
			judge := conditionResultCommand(p.testCluster, "r.b", "", c.holds, c.fault, c.costly)
			p.expectRefusal(judge, `STALE task_run_id "...": CASE_CLOSED`)
			end := reportCommand("completed", string(p.task("r.a").ID), -1, `{"n":0}`)
			p.apply(end, judge) // in one entry, before the leader evaluates the condition
			got := p.task("r.b")
			if s := got.Status.String() + " " + got.Cause.String() + " " + describeEndReason(got); s != c.want {
				t.Errorf("the task is %s, want %s", s, c.want)
			}
			p.expectRefusal(judge, `STALE task_run_id "...": CASE_CLOSED`)
			verifyReplay(t, p.testCluster)
		})
	}
}

// If an expression can't be evaluated, older leaders report an error text without a fault code. Newer ones may report a
// fault code without a text.
func TestFaultWithoutCode(t *testing.T) {
	const broken = limpetv1.JudgementFault_JUDGEMENT_FAULT_BROKEN
	if got := fsm.NewJudgement(&state.Case{}, false, "", "no n", false).GetJudgeCondition(); got.GetFault() != broken || got.GetError() != "no n" {
		t.Errorf("the result is %v, want the error and a fault code", got)
	}
	for _, c := range []*limpetv1.JudgeCondition{{Error: "no n"}, {Fault: broken}} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a"}, {name: "b", parents: []string{"a"}, opts: map[string]string{"wait": "parent/a/output.n > 1"}}})
		b.registerNamedWorker("one", 1, nil, "w:a")
		b.attach("one", "node-1")
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		c.TaskRunId = string(b.task("r.b").ID)
		b.apply(reportCommand("completed", string(b.task("r.a").ID), -1, `{"n":2}`), &limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{JudgeCondition: c}})
		if got := b.task("r.b"); got.Cause != cause.ConditionBroken {
			t.Errorf("%v: the task is %s, %s, want CONDITION_BROKEN", c, got.Status, got.Cause)
		}
	}
}

// If an expression cannot be evaluated for one event, the task waits for the next event.
func TestVerdictCountsForOneEvent(t *testing.T) {
	for _, c := range []struct {
		holds bool
		fault string
		want  state.Status
	}{{true, "", state.Queued}, {false, "", state.Blocked}, {false, "no n", state.Blocked}} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go/input.n > 1"}}})
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		e := &limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(`{"n":0}`)}
		b.apply(pushEvents(e), conditionResultCommand(b, "r.a", e.GetId(), c.holds, c.fault, false))
		if got := b.task("r.a"); got.Status != c.want || (string(got.Conds[0].Data) == `{"n":0}`) != c.holds {
			t.Errorf("%+v: the task is %s with %+v, want %s", c, got.Status, got.Conds, c.want)
		}
		b.apply(pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(`{"n":2}`)}))
		if got := b.task("r.a").Status; got != state.Queued {
			t.Errorf("%+v: after a matching event the task is %s, want QUEUED", c, got)
		}
		verifyReplay(t, b)
	}
	// A result for a task that has ended in the meantime does not change the task.
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go/input.n > 1"}}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	e := &limpetv1.Event{Id: b.nextID(), Key: "go"}
	b.apply(pushEvents(e), &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{b.id("r")}}}},
		conditionResultCommand(b, "r.a", e.GetId(), true, "", false))
	if got := b.task("r.a"); got.Status != state.Cancelled || got.Conds[0].State != state.CondOpen {
		t.Errorf("the task is %s with %+v, want it cancelled, with an open condition", got.Status, got.Conds)
	}
}

// The leader gets all data that an expression may use, and each expression only once.
func TestQuestionContainsData(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{
		{name: "a"},
		{name: "s", opts: map[string]string{"skip": "event/skip", "wait": "event/never"}},
		{name: "b", parents: []string{"a"}, opts: map[string]string{"wait": "parent/a/output.n > 1"}},
		{name: "c", parents: []string{"a", "s"}, opts: map[string]string{"wait": "parent/s/output.skipped"}},
		{name: "e", opts: map[string]string{"wait": "event/go/input.n > 1"}},
	})
	b.registerNamedWorker("one", 5, nil, "w:a")
	b.attach("one", "node-1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	e := &limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(`{"n":1}`), Metadata: []byte(`{"m":1}`)}
	d := b.m.Draft(b.m.Stamp())
	if q := d.Questions(); len(q) != 0 {
		t.Errorf("before the first command there are questions: %+v", q)
	}
	d.Add(reportCommand("completed", string(b.task("r.a").ID), -1, `{"n":0}`), pushEvents(e))
	d.Add(pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "skip"}))
	var got []string
	for _, q := range d.Questions() {
		got = append(got, fmt.Sprintf("%s: %s of %s %s %s %s", b.m.Peek().Task(taskRunByID(b, q.Case.Task)).Name, q.Expression, q.EventKey, q.Output, q.Payload, q.Metadata))
	}
	want := []string{
		`b: output.n > 1 of  {"n":0}  `,
		`e: input.n > 1 of go  {"n":1} {"m":1}`,
		`c: output.skipped of  {"skipped":true}  `,
	}
	if !slices.Equal(got, want) {
		t.Errorf("the questions are\n%q, want\n%q", got, want)
	}
	if q := d.Questions(); len(q) != 0 {
		t.Errorf("a question is returned twice: %+v", q)
	}
	// View.Questions returns the expressions that are not evaluated yet, up to a given number.
	all := func(*state.Case) bool { return true }
	if n, one, none := len(b.m.View().Questions(9, all)), len(b.m.View().Questions(1, all)), len(b.m.View().Questions(9, func(*state.Case) bool { return false })); n != 3 || one != 1 || none != 0 {
		t.Errorf("got %d open questions, %d with the limit 1, and %d if all are excluded; want 3, 1 and 0", n, one, none)
	}
	d.Add(conditionResultCommand(b, "r.b", "", true, "", false))
	if n := len(b.m.View().Questions(9, all)); n != 2 {
		t.Errorf("after one of three questions was answered, %d are open, want 2", n)
	}
}

func taskRunByID(b *testCluster, id state.TaskRunID) *state.TaskRun {
	b.t.Helper()
	t, ok := b.m.Peek().TaskRun(id)
	if !ok {
		b.t.Fatalf("no task run %s", id)
	}
	return t
}

// The result for a costly expression may arrive after the run has ended, or after it was removed from the state.
func TestLateVerdict(t *testing.T) {
	for name, wait := range map[string]time.Duration{"ended": 0, "forgotten": time.Hour} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go/input.n > 1|event/other"}}})
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		e := &limpetv1.Event{Id: b.nextID(), Key: "go"}
		late := conditionResultCommand(b, "r.a", e.GetId(), false, "", false)
		apply := func(cmds ...fsm.Command) []fsm.Result { // without the scheduler, which would evaluate the condition
			b.now++
			return b.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: b.now}, Commands: cmds}).Results
		}
		apply(pushEvents(e), pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "other"}), &limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{
			TenantId: testTenant, Ids: []string{b.id("r")},
		}}})
		b.now = b.now.Add(wait)
		apply()
		if res := apply(late)[0]; res.Refusal != nil || b.m.Peek().Counts().Cases != 0 {
			t.Errorf("%s: the late result returns %+v, and %d open conditions are left; want it accepted, and no open conditions", name, res, b.m.Peek().Counts().Cases)
		}
		if r, ok := b.m.Peek().Run(state.RunID(b.id("r"))); ok != (wait == 0) || ok && r.Status != state.Cancelled {
			t.Errorf("%s: the run exists: %t, as %+v; want it cancelled, or removed after a long wait", name, ok, r)
		}
	}
}

// After a restart, the state still contains the expressions that the leader must evaluate, and accepts their results.
func TestCasesSurviveRestart(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/x|event/go/input.n > 1"}}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	e := &limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(`{"n":2}`), Metadata: []byte(`{"m":1}`)}
	b.m.ApplyCommands([]fsm.Command{pushEvents(e)})
	var snapshot bytes.Buffer
	if err := b.m.View().WriteSnapshot(&snapshot); err != nil {
		t.Fatal(err)
	}
	again, err := fsm.ReadSnapshot(&snapshot)
	if err != nil {
		t.Fatal(err)
	}
	all := func(*state.Case) bool { return true }
	asked, asks := b.m.View().Questions(9, all), again.View().Questions(9, all)
	if diff := cmp.Diff(asked, asks); diff != "" || len(asks) != 1 || string(asks[0].Metadata) != `{"m":1}` {
		t.Errorf("the %d questions differ after the restart (-before +after):\n%s", len(asked), diff)
	}
	verdict := fsm.NewJudgement(asks[0].Case, true, "", "", false)
	for _, m := range []*fsm.Machine{b.m, again} {
		m.ApplyCommands([]fsm.Command{verdict})
		if got, _ := m.Peek().TaskRun(state.TaskRunID(b.id("r"))); got.Status != state.Queued || string(got.Conds[1].Data) != `{"n":2}` {
			t.Errorf("after the answer the task is %s with %+v, want it queued", got.Status, got.Conds)
		}
	}
}
