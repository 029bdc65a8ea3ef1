package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A replay keeps the pin to a worker that is busy or may come back.
func TestAReplayClearsOnlyThePinToALostWorker(t *testing.T) {
	for _, sticky := range []string{"SOFT", "HARD"} {
		for _, c := range []struct {
			name string
			play []string
			want string
		}{
			{"live", nil, sticky + " one (first assignment) moves=0 overflows=0"},
			{"suspect", []string{"detach one"}, sticky + " one (first assignment) moves=0 overflows=0"},
			{"paused", []string{"pause one"}, sticky + " one (first assignment) moves=0 overflows=0"},
			{"paused and suspect", []string{"pause one", "detach one"}, sticky + " one (first assignment) moves=0 overflows=0"},
			{"lost", []string{"lose one"}, "none"},
			{"lost and suspect again", []string{"lose one", "attach one", "detach one"}, sticky + " one (first assignment) moves=0 overflows=0"},
			{"back", []string{"lose one", "attach one"}, sticky + " one (first assignment) moves=0 overflows=0"},
		} {
			t.Run(sticky+"/"+c.name, func(t *testing.T) {
				p := &scenarioPlayer{testCluster: newTestCluster(t)}
				p.playLines("workflow w "+sticky+" a b<a", "worker one 1 w", "trigger r w", "complete r.a", "complete r.b")
				p.playLines(c.play...)
				p.playLines("replay r")
				if got := p.answerQuery([]string{"pin", "r"}); got != c.want {
					t.Errorf("the pin is %s, want %s", got, c.want)
				}
			})
		}
	}
}

// A replay restarts the given tasks and all tasks that depend on them. Other tasks keep their results.
func TestReplayIncludesDependentTasks(t *testing.T) {
	for _, c := range []struct{ name, ids, again, blocked, kept string }{
		{"the whole run", "r", "r.a r.b r.c r.d", "r.b r.d", ""},
		{"the first task", "r.a", "r.a r.b r.d", "r.b r.d", "r.c"},
		{"one in the middle", "r.b", "r.b r.d", "r.d", "r.a r.c"},
		{"the last", "r.d", "r.d", "", "r.a r.b r.c"},
		{"two", "r.b r.c", "r.b r.c r.d", "r.d", "r.a"},
		{"two, and one twice", "r.c r.b r.c", "r.b r.c r.d", "r.d", "r.a"},
		{"a task and its run", "r.d r", "r.a r.b r.c r.d", "r.b r.d", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(`
				workflow w NONE a b<a c d<b,c f:onfailure
				worker one 9 w
				trigger r w
				trigger s w
				complete r.a
				complete r.b
				complete r.c
				complete r.d
				? r => COMPLETED
				sleep 3s`)
			var ids []string
			for name := range strings.FieldsSeq(c.ids) {
				ids = append(ids, p.idOf(name))
			}
			again := func(tenant string, ids ...string) fsm.Command {
				return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: tenant, Ids: ids, Actor: "ops"}}}
			}
			p.expectRefusal(again(p.createTenant("another", nil), ids...), `NOT_FOUND external_ids[0] "...": RUN_UNKNOWN/REPLAY`)
			p.expectRefusal(again(testTenant, append(slices.Clone(ids), "x")...), `NOT_FOUND external_ids[`+fmt.Sprint(len(ids))+`] "x": RUN_UNKNOWN/REPLAY`)
			p.apply(again(testTenant, ids...))
			if got := p.changedTaskRuns(); got != c.again || p.last.Ignored {
				t.Errorf("the replay restarts %q, want %q", got, c.again)
			}
			for name := range strings.FieldsSeq(c.again) {
				want := state.Assigned
				if slices.Contains(strings.Fields(c.blocked), name) {
					want = state.Blocked
				}
				if got := p.task(name); got.Status != want || got.Attempt != 1 || got.Output != nil || got.FinishedWall != 0 || got.Failures != 0 {
					t.Errorf("%s is %+v, want %s at attempt 1", name, got, want)
				}
			}
			for name := range strings.FieldsSeq(c.kept) {
				if got := p.task(name); got.Status != state.Completed || got.Attempt != 0 {
					t.Errorf("%s was restarted: %+v, want it completed at its first attempt", name, got)
				}
			}
			r, _ := p.m.View().Run(state.RunID(p.id("r")))
			if r.Status != state.Queued || int(r.Open) != 1+len(strings.Fields(c.again)) || r.StartedWall != 0 || r.FinishedAt != 0 || r.FinishedWall != 0 {
				t.Errorf("the run is %+v, want it queued", r)
			}
			if count(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: p.id("r")}) == 0 || !strings.HasPrefix(p.answerQuery([]string{"audit"}), "ops run replay ") {
				t.Errorf("the replay wakes %v, and the audit has %q; want the readers of run r, and a record of the replay", p.effects, p.answerQuery([]string{"audit"}))
			}
			p.playText("? s.a => ASSIGNED attempt=0...\n? s.b => BLOCKED attempt=0")
			verifyReplay(t, p.testCluster)
		})
	}
}

var replayScenarios = []scenario{
	{"a running task is taken from its worker, whose report is refused", `
		workflow w NONE a:retries=1 b<a
		worker one 1 w
		trigger r w
		fail r.a
		start r.a
		replay r
		? r.a => ASSIGNED attempt=2...
		complete r.a 1
		? refusal => STALE retry_count "1": ATTEMPT_OVER(2)
		fail r.a
		? r.a => ASSIGNED attempt=3...
		fail r.a
		? r => FAILED`},
	{"queued tasks keep their attempt", `
		workflow w NONE a b<a
		trigger r w
		replay r
		? r.a => QUEUED attempt=0
		? r.b => BLOCKED attempt=0`},
	{"a task of a run with unfinished tasks", `
		workflow w NONE a b c<a,b
		worker one 2 w
		trigger r w
		complete r.a
		replay r.c
		? why r.c => PARENTS_PENDING(1)
		? r.c => BLOCKED attempt=0
		complete r.b
		? r.c => ASSIGNED attempt=0...`},
	{"a task below a parent that failed ends again", `
		workflow w NONE a b<a c<b
		worker one 2 w
		trigger r w
		fail r.a
		replay r.b
		? r.b => CANCELLED attempt=1
		? r.c => CANCELLED attempt=1
		? r => FAILED`},
	{"the on-failure task waits for the replayed task", `
		workflow w NONE a b f:onfailure
		worker one 2 w
		trigger r w
		fail r.a
		complete r.b
		complete r.f
		replay r.b
		? r.f => BLOCKED attempt=1
		complete r.b
		? r.f => ASSIGNED attempt=1...
		replay r.a
		complete r.a
		? r.f => SKIPPED attempt=2
		? r => COMPLETED`},
	{"only the on-failure task", `
		workflow w NONE a f:onfailure
		worker one 2 w
		trigger r w
		fail r.a
		complete r.f
		replay r.f
		? r.f => ASSIGNED attempt=1...
		complete r.f
		? r => FAILED
		trigger s w
		complete s.a
		replay s.f
		? s.f => SKIPPED attempt=1
		? s => COMPLETED`},
	{"another task continues its sleep", `
		workflow w NONE a x:wait=sleep/9s
		worker one 2 w
		trigger r w
		complete r.a
		sleep 5s
		replay r.a
		sleep 4s
		? r.x => ASSIGNED...`},
	{"a leaving worker is lost with its last task", `
		workflow w NONE a
		worker one 1 w
		trigger r w
		leave one
		replay r
		? worker one => lost epoch=1 draining
		? r.a => QUEUED attempt=1`},
}

// A replay can include tasks that are still waiting or running.
func TestReplayOfUnfinishedTasks(t *testing.T) { playScenarios(t, replayScenarios) }

// A replayed parent gets new children, because the results of the old ones may be outdated.
func TestReplayedParentSpawnsChildrenAgain(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(`
		workflow p NONE a b
		workflow c NONE a
		worker one 9 p c
		trigger r p
		trigger kid c parent=r.a key=k
		trigger other c parent=r.b key=k
		replay r.a
		trigger new c parent=r.a key=k
		trigger same c parent=r.b key=k
		? same kid new => false
		? same other same => true
		? kid.a => ASSIGNED attempt=0...`)
	verifyReplay(t, p.testCluster)
}

// A replay discards conditions that were not evaluated yet. A result for the old output used to fail a task whose
// parent had just restarted.
func TestReplayDiscardsOpenCases(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{
		{name: "a"},
		{name: "b", parents: []string{"a"}, opts: map[string]string{"wait": "parent/a/output.n > 1"}},
		{name: "e", opts: map[string]string{"wait": "event/go/input.n > 1"}},
	})
	b.registerNamedWorker("one", 5, nil, "w:a", "w:b", "w:e")
	b.attach("one", "node-1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	again := &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{b.id("r")}}}}
	event := &limpetv1.Event{Id: b.nextID(), Key: "go", Payload: []byte(`{"n":2}`)}
	b.apply(reportCommand("completed", string(b.task("r.a").ID), -1, `{}`), pushEvents(event), again)
	for path, status := range map[string]state.Status{"r.a": state.Assigned, "r.b": state.Blocked, "r.e": state.Blocked} {
		if got := b.task(path); got.Status != status {
			t.Errorf("after the replay %s is %s, want %s: %s", path, got.Status, status, got.Error)
		}
	}
	b.expectRefusal(conditionResultCommand(b, "r.b", "", true, "", false), `STALE task_run_id "...": CASE_CLOSED`)
	b.expectRefusal(conditionResultCommand(b, "r.e", event.GetId(), true, "", false), `STALE task_run_id "...": CASE_CLOSED`)
	b.reportTaskRun("completed", "r.a", -1, `{"n":2}`)
	if got := b.task("r.b"); got.Status != state.Assigned {
		t.Errorf("after its parent has ended, the task is %s: %s, want it assigned", got.Status, got.Error)
	}
	verifyReplay(t, b)
}

// A replay of only the on-failure task used to return Ignored, and had no record in the audit log.
func TestReplayOfOnFailureTaskIsReported(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a f:onfailure\nworker one 2 w\ntrigger r w\nfail r.a\ncomplete r.f")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{p.idOf("r.f")}, Actor: "ops"}}})
	if got, audit := p.changedTaskRuns(), p.answerQuery([]string{"audit"}); got != "r.f" || p.last.Ignored || !strings.HasPrefix(audit, "ops run replay ") {
		t.Errorf("the replay restarts %q, ignored: %t; the audit has %q; want r.f, and a record of the replay", got, p.last.Ignored, audit)
	}
}

// A replay wakes the readers of the run, even if no task can start yet.
func TestReplayWakesReaders(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a b c<a,b\nworker one 2 w\ntrigger r w\nfail r.a\ncancel r.c\nreplay r.c\n? r.c => BLOCKED attempt=1")
	if !slices.Contains(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: p.id("r")}) {
		t.Errorf("the readers of the run are not woken: %v", p.effects)
	}
}
