package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// conditionsByState contains a condition for each state that a condition can have.
var conditionsByState = map[string]string{"met": "parent/a/output.n==1", "unmet": "parent/a/output.n==2", "open": "event/never"}

// combinedState combines the states of a group's conditions, or the states of several groups. The result is best if any
// state is best. Otherwise, it is "open" if any state is open. In all other cases, it is worst.
func combinedState(states []string, best, worst string) string {
	switch {
	case slices.Contains(states, best):
		return best
	case slices.Contains(states, "open"):
		return "open"
	}
	return worst
}

// TestGroupsOfConditions plays every combination of one or two groups with one or two alternatives, for each action. A
// group needs one of its alternatives, and an action needs all groups.
func TestGroupsOfConditions(t *testing.T) {
	states := []string{"met", "unmet", "open"}
	var groups [][]string
	for _, a := range states {
		groups = append(groups, []string{a})
		for _, b := range states {
			groups = append(groups, []string{a, b})
		}
	}
	outcome := map[string]map[string]string{
		"wait":   {"met": "ASSIGNED", "open": "BLOCKED", "unmet": "CANCELLED"},
		"skip":   {"met": "SKIPPED", "open": "ASSIGNED", "unmet": "ASSIGNED"},
		"cancel": {"met": "CANCELLED", "open": "ASSIGNED", "unmet": "ASSIGNED"},
	}
	for _, one := range groups {
		for _, two := range append(groups, nil) {
			all, text := []string{combinedState(one, "met", "unmet")}, conditionText(one)
			if two != nil {
				all, text = append(all, combinedState(two, "met", "unmet")), text+"&"+conditionText(two)
			}
			holds := combinedState(all, "unmet", "met")
			for action, becomes := range outcome {
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				p.skipsInvariantChecks = true
				p.playLines("workflow w NONE a b<a:"+action+"="+text, "worker one 2 w", "trigger r w", `complete r.a output={"n":1}`)
				if got := p.task("r.b").Status.String(); got != becomes[holds] {
					t.Errorf("%s if %v and %v: the task is %s, want %s", action, one, two, got, becomes[holds])
				}
			}
		}
	}
}

func conditionText(group []string) string {
	var alternatives []string
	for _, state := range group {
		alternatives = append(alternatives, conditionsByState[state])
	}
	return strings.Join(alternatives, "|")
}

// One event can meet several conditions of a task. Then a skip condition has priority over a cancel condition, and both
// have priority over a condition to start.
func TestPrecedenceOfConditions(t *testing.T) {
	playScenarios(t, []scenario{
		{"skip, cancel, wait", `
			workflow w NONE a b<a:wait=event/go;cancel=event/go;skip=event/go c<a:wait=event/go;cancel=event/go d<a:wait=event/go
			worker one 9 w
			trigger r w
			complete r.a
			push go
			? r.b => SKIPPED attempt=0
			? error r.b => SKIP_CONDITION
			? r.c => CANCELLED attempt=0
			? error r.c => CANCEL_CONDITION
			? r.d => ASSIGNED...`},
		{"conditions that are not evaluated yet", `
			workflow w NONE a:wait=event/go;skip=event/go/input.n>5
			worker one 9 w
			trigger r w
			trigger s w
			cancel s
			push go {"n":9}
			? r.a => SKIPPED attempt=0
			? s.a => CANCELLED attempt=0
			trigger q w
			push go {"n":1}
			? q.a => ASSIGNED...`},
		{"skip though the wait can never end", `
			workflow w NONE a b<a:wait=parent/a/output.no;skip=parent/a/output.yes c<a:wait=parent/a/output.no;cancel=parent/a/output.yes d<a:wait=parent/a/output.no
			worker one 9 w
			trigger r w
			complete r.a output={"yes":true,"no":false}
			? r.b => SKIPPED attempt=0
			? error r.c => CANCEL_CONDITION
			? error r.d => CONDITION_UNMET`},
		{"tasks without parents", `
			workflow w NONE a:skip=sleep/5s b<a c d<c f:onfailure
			worker one 9 w
			trigger r w
			? r.a => ASSIGNED...
			? r.c => ASSIGNED...
			? r.d => BLOCKED attempt=0
			? r.f => BLOCKED attempt=0`},
	})
}

// A condition without an expression always holds. Each condition without a group is a group of its own.
func TestConditionsWithoutGroupsAreAllNeeded(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	def := newDefinition("w", "a", "b")
	def.Tasks[1].Parents = []string{"a"}
	def.Tasks[1].Conditions = []*limpetv1.Condition{
		{Kind: limpetv1.ConditionKind_CONDITION_KIND_PARENT, Parent: "a"},
		{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "one", Key: "first"},
		{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "two"},
	}
	p.apply(putDefinition(p.testCluster, def))
	p.playText(`
		worker one 2 w:a w:b
		trigger r w
		complete r.a
		? r.b => BLOCKED attempt=0
		push one {"n":1}
		? r.b => BLOCKED attempt=0
		push one {"n":2}
		push two
		? r.b => ASSIGNED...`)
	conds := p.task("r.b").Conds
	if len(conds) != 3 || string(conds[1].Data) != `{"n":1}` || conds[0].Data != nil {
		t.Errorf("the task gets %+v, want only the first event", conds)
	}
	if x := p.m.View().Task(p.task("r.b")).Conditions[1]; x.Key != "first" || x.EventKey != "one" {
		t.Errorf("the condition is %+v, want the event condition with its own key and event key", x)
	}
}

// An event counts only if it comes after the wait began, and has the right key and scope.
func TestConditionIgnoresOtherEvents(t *testing.T) {
	for _, c := range []struct {
		wanted, scope, key string
		want               state.Status
	}{
		{"", "", "go", state.Queued},
		{"", "x", "go", state.Queued},
		{"x", "x", "go", state.Queued},
		{"x", "", "go", state.Blocked},
		{"x", "y", "go", state.Blocked},
		{"x", "x", "gone", state.Blocked},
		{"x", "x", "g", state.Blocked},
	} {
		b := newTestCluster(t)
		def := newDefinition("w", "a")
		def.Tasks[0].Conditions = []*limpetv1.Condition{{Kind: limpetv1.ConditionKind_CONDITION_KIND_EVENT, EventKey: "go", EventScope: c.wanted}}
		b.apply(putDefinition(b, def))
		event := func() fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
				TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: c.key, Scope: c.scope}},
			}}}
		}
		b.apply(event())
		b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
		if got := b.task("r.a").Status; got != state.Blocked {
			t.Fatalf("%+v: after an event from before the wait the task is %s, want BLOCKED", c, got)
		}
		b.apply(event())
		if got := b.task("r.a").Status; got != c.want {
			t.Errorf("%+v: the task is %s, want %s", c, got, c.want)
		}
		verifyReplay(t, b)
	}
}

func TestSleepConditions(t *testing.T) {
	const s = time.Second
	checkDeadlines(t, []deadlineCase{
		{"skip", arrangeWithCommands(5*s, "workflow w NONE a b<a:wait=sleep/9s;skip=sleep/5s", "worker one 1 w", "trigger r w", "sleep 2s", "complete r.a"), "r.b", "BLOCKED...", "SKIPPED..."},
		{"cancel", arrangeWithCommands(5*s, "workflow w NONE a b<a:wait=sleep/9s;cancel=sleep/5s", "worker one 1 w", "trigger r w", "sleep 2s", "complete r.a"), "r.b", "BLOCKED...", "CANCELLED..."},
		{"alternatives end with the shorter sleep", arrangeWithCommands(3*s, "workflow w NONE a:wait=sleep/3s|sleep/5s", "worker one 1 w", "trigger r w"), "r.a", "BLOCKED...", "ASSIGNED..."},
		{"groups end with the longer sleep, the first", arrangeWithCommands(5*s, "workflow w NONE a:wait=sleep/5s&sleep/3s", "worker one 1 w", "trigger r w"), "r.a", "BLOCKED...", "ASSIGNED..."},
		{"groups end with the longer sleep, the second", arrangeWithCommands(5*s, "workflow w NONE a:wait=sleep/3s&sleep/5s", "worker one 1 w", "trigger r w"), "r.a", "BLOCKED...", "ASSIGNED..."},
		{"groups of a sleep and an event", arrangeWithCommands(4*s, "workflow w NONE a:wait=sleep/5s&event/go", "worker one 1 w", "trigger r w", "sleep 1s", "push go"), "r.a", "BLOCKED...", "ASSIGNED..."},
	})
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a:wait=sleep/5s&event/go\ntrigger r w\nsleep 5s\n? r.a => BLOCKED attempt=0")
	if at, ok := p.m.View().NextTimer(); ok {
		t.Errorf("a task that waits only for an event has a deadline at %s, want none", time.Duration(at))
	}
	p.playText("push go\n? r.a => QUEUED attempt=0")
}

// One entry fires at most MaxTimers timers. An event in that entry must not remove the timers of the other sleeps that
// are over. Old logs contain such lost sleeps, so they are still lost before level 6.
func TestSleepThatIsOverSurvivesAnEvent(t *testing.T) {
	for level, want := range map[int32]int{5: fsm.MaxTimers, 6: fsm.MaxTimers + 10} {
		b := newTestClusterAt(t, level)
		b.skipsInvariantChecks = true
		b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "sleep/5s&event/go"}}})
		for range fsm.MaxTimers + 10 {
			b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
		}
		b.now = b.now.Add(5 * time.Second)
		b.apply(pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "go"}))
		b.advance(time.Second)
		if got := b.m.View().Counts().Queued; got != want {
			t.Errorf("level %d: got %d queued task runs, want %d", level, got, want)
		}
	}
}

// A sleep can end while the leader still evaluates the expression of another condition.
func TestSleepEndsWhileAnExpressionIsEvaluated(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "sleep/5s&event/go/input.n > 1"}}})
	p.playText("trigger r w\nno-scheduler\npush go {\"n\":2}")
	p.now = p.now.Add(5 * time.Second)
	p.apply()
	if at, ok := p.m.View().NextTimer(); ok {
		t.Errorf("the timer of the sleep is still due at %s, so the leader would propose entries without a pause", time.Duration(at))
	}
	p.withoutScheduler = false
	p.playText("sleep 1s\n? r.a => QUEUED attempt=0")
}

func TestWrongConditionsAreRefused(t *testing.T) {
	const parent, sleep, event = limpetv1.ConditionKind_CONDITION_KIND_PARENT, limpetv1.ConditionKind_CONDITION_KIND_SLEEP, limpetv1.ConditionKind_CONDITION_KIND_EVENT
	for _, c := range []struct {
		good, bad *limpetv1.Condition
		want      string
	}{
		{&limpetv1.Condition{Kind: parent, Parent: "a"}, &limpetv1.Condition{Kind: parent, Parent: "x"}, `.parent_readable_id "x": CONDITION_PARENT_UNKNOWN`},
		{&limpetv1.Condition{Kind: parent, Parent: "a"}, &limpetv1.Condition{Kind: parent, Parent: "b"}, `.parent_readable_id "b": CONDITION_PARENT_UNKNOWN`},
		{&limpetv1.Condition{Kind: sleep, Sleep: 1}, &limpetv1.Condition{Kind: sleep}, `.sleep_for "0s": MUST_BE_POSITIVE/DURATION(10s)`},
		{&limpetv1.Condition{Kind: sleep, Sleep: 1}, &limpetv1.Condition{Kind: sleep, Sleep: -1}, `.sleep_for "-1ns": MUST_BE_POSITIVE/DURATION(10s)`},
		{&limpetv1.Condition{Kind: event, EventKey: "e"}, &limpetv1.Condition{Kind: event}, `.user_event_key "": MUST_NOT_BE_EMPTY/AWAITED_EVENT`},
		{&limpetv1.Condition{Kind: event, EventKey: "e"}, &limpetv1.Condition{Kind: 3, EventKey: "e"}, `.kind "3": CONDITION_KIND_UNKNOWN`},
		{&limpetv1.Condition{Kind: sleep, Sleep: 1, Action: 2}, &limpetv1.Condition{Kind: sleep, Sleep: 1, Action: 3}, `.action "3": CONDITION_ACTION_UNKNOWN`},
	} {
		b := newTestCluster(t)
		def := newDefinition("w", "a", "b", "c")
		def.Tasks[2].Parents, def.Tasks[2].Conditions = []string{"a"}, []*limpetv1.Condition{c.good, c.good}
		if res := b.apply(putDefinition(b, def)); res.Refusal != nil {
			t.Fatalf("%v: %v", c.good, res.Refusal)
		}
		def.Tasks[2].Conditions = []*limpetv1.Condition{c.good, c.bad}
		b.expectRefusal(putDefinition(b, def), `INVALID tasks[2].conditions[1]`+c.want)
	}
}

// If several events of one command meet a condition, the task gets the first of them.
func TestTaskGetsFirstMatchingEvent(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go/input.n > 1"}}})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	var events []*limpetv1.Event
	for _, payload := range []string{`{"n":1}`, `{"n":2}`, `{"n":3}`} {
		events = append(events, &limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(payload)})
	}
	b.apply(pushEvents(events...))
	if got := b.task("r.a"); got.Status != state.Queued || string(got.Conds[0].Data) != `{"n":2}` {
		t.Errorf("the task is %s and gets %s, want it queued with the second event", got.Status, got.Conds[0].Data)
	}
	verifyReplay(t, b)
}

// A condition on a parent without an expression holds when the parent has ended, for every action.
func TestAConditionWithoutAnExpressionHolds(t *testing.T) {
	for action, want := range map[limpetv1.ConditionAction]state.Status{0: state.Queued, 1: state.Cancelled, 2: state.Skipped} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		def := newDefinition("w", "a", "b")
		def.Tasks[1].Parents = []string{"a"}
		def.Tasks[1].Conditions = []*limpetv1.Condition{{Parent: "a", Action: action}}
		p.apply(putDefinition(p.testCluster, def))
		p.playText("worker one 2 w:a\ntrigger r w\ncomplete r.a")
		if got := p.task("r.b"); got.Status != want || len(got.Conds) != 1 || got.Conds[0].State != state.CondMet {
			t.Errorf("%s: the task is %s with %+v, want %s", action, got.Status, got.Conds, want)
		}
		verifyReplay(t, p.testCluster)
	}
}
