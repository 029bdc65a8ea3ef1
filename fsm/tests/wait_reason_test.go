package fsm_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// The reason of a waiting task run explains what it waits for, and what the user can do.
func TestWaitReasons(t *testing.T) {
	playScenarios(t, []scenario{
		{"parents, then conditions", `
			workflow w NONE a b c<a,b:wait=event/go&sleep/9s|event/x
			worker one 2 w
			trigger r w
			? why r.c => PARENTS_PENDING(2)
			complete r.a
			sleep 61s
			complete r.b
			sleep 2500ms
			? why r.c => CONDITIONS_PENDING(go, , )[EVENT_PENDING(go, 00:01:01); SLEEP_PENDING(6.5s); EVENT_PENDING(x, 00:01:01)]
			push go
			? why r.c => CONDITIONS_PENDING(x, , )[SLEEP_PENDING(6.5s); EVENT_PENDING(x, 00:01:01)]`},
		{"conditions of a task without parents", `
			sleep 61s
			workflow w NONE a:wait=event/go
			trigger r w
			sleep 3s
			? why r.a => CONDITIONS_PENDING(go, , )[EVENT_PENDING(go, 00:01:01)]`},
		{"all other tasks, for the on-failure task", `
			workflow w NONE a f:onfailure
			trigger r w
			? why r.f => PARENTS_PENDING/FAILURE(1)`},
		{"the next attempt", `
			workflow w NONE a:retries=2;backoff=3
			worker one 2 w
			trigger r w
			fail r.a
			sleep 1s
			? why r.a => RETRY_BACKOFF(0, 2s)[boom]
			sleep 2s
			fail r.a
			? why r.a => RETRY_BACKOFF(1, 9s)[boom]`},
		{"nothing", `
			workflow w NONE a
			worker one 2 w
			trigger r w
			? why r.a => DISPATCHED_NOT_STARTED(one)
			start r.a
			? why r.a => NONE
			complete r.a
			? why r.a => NONE`},
	})
}

const hardRunScript = "workflow w HARD a b<a\nworker one 1 w\ntrigger r w\n"

var pinnedRunScenarios = []scenario{
	{"lost", hardRunScript + `lose one
		sleep 2s
		? why r.a => PIN_WORKER_LOST(HARD, one, one, r, 2s)[silence]`},
	{"lost, with an identity", `
		workflow w HARD a
		worker one 1 identity=gpu w
		trigger r w
		lose one
		? why r.a => PIN_WORKER_LOST/PLACE(HARD, one, one, r, 0s, gpu)[silence]`},
	{"its state is gone", `
		workflow w HARD a
		worker one 1 identity=gpu incarnation=p1 generation=g1 w
		trigger r w
		lose one
		worker two 1 identity=gpu incarnation=p2 generation=g2 w
		? why r.a => PIN_STATE_GONE(HARD, one, one, r)[STATE_GONE(g1, g2)]`},
	{"without a stream", hardRunScript + `detach one
		complete r.a
		sleep 3s
		? why r.b => PIN_STREAM_DOWN(HARD, one, one, r, 3s)[stream broke]`},
	{"paused", hardRunScript + `pause one
		complete r.a
		? why r.b => PIN_WORKER_PAUSED(HARD, one, one, r)`},
	{"paused, with an identity", `
		workflow w HARD a b
		worker one 1 identity=gpu w
		trigger r w
		pause one
		? why r.b => PIN_WORKER_PAUSED(HARD, one, one, r)`},
	{"full, SOFT", `
		workflow w SOFT a
		worker one 1 w
		trigger r w
		trigger s w desired=one
		? why s.a => PIN_WORKER_FULL(SOFT, one, one, ...)`},
	{"full, and it drains", `
		workflow w HARD a b
		worker one 1 w
		trigger r w
		drain one 90s
		? why r.b => PIN_WORKER_FULL(HARD, one, one, ...)`},
	{"full", hardRunScript + `trigger s w desired=one
		? why s.a => PIN_WORKER_FULL(HARD, one, one, ...)`},
	{"draining", `
		workflow w SOFT a b<a
		worker one 2 w
		trigger r w
		trigger s w
		drain one
		complete r.a
		? why r.b => NO_WORKER_ALIVE(1, w:b)`},
	{"drained, and connected again", `
		workflow w HARD a
		worker one 1 w
		trigger r w
		start r.a
		drain one 9s
		sleep 9s
		attach one
		? why r.a => PIN_WORKER_DRAINING/DRAINED(HARD, one, one, r)`},
	{"too small", `
		workflow w SOFT a:slots=2
		worker one 1 w
		trigger r w desired=one
		? why r.a => SLOT_COST_TOO_BIG/PIN(SOFT, one, one, r)`},
	{"without the label", `
		workflow w SOFT a
		worker one 1 w
		trigger r w desired=one label=gpu:yes
		? why r.a => PIN_AFFINITY_CONFLICT(SOFT, one, one, r)[LABEL_MISSING(gpu)]`},
}

func TestWaitReasonsOfPinnedRuns(t *testing.T) {
	playScenarios(t, pinnedRunScenarios)
	// If a task run is the first in the queue of a worker with a free slot, it only waits for the scheduler, which
	// assigns it next.
	b := newTestCluster(t)
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	b.m.ApplyCommands([]fsm.Command{triggerCommand(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w", DesiredWorker: b.id("one")})})
	if text := describeWaitReason(b.m.View(), b.task("r.a")); b.namesForIDs(text) != "BEHIND_IN_QUEUE(HARD, one, one, r)" {
		t.Errorf("the reason is %q, want BEHIND_IN_QUEUE", text)
	}
}

// The reason names conditions that the leader has not evaluated yet.
func TestWaitReasonOfOpenCases(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{
		{name: "s", opts: map[string]string{"wait": "event/never", "skip": "event/skip"}},
		{name: "a"},
		{name: "b", parents: []string{"s", "a"}, opts: map[string]string{"wait": "parent/s/output.skipped"}},
	})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"})
	b.reportTaskRun("completed", "r.a", -1, "")
	b.m.ApplyCommands([]fsm.Command{pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "skip"})})
	if text := describeWaitReason(b.m.View(), b.task("r.b")); text != "CONDITIONS_PENDING[VERDICT_PENDING(output.skipped)]" {
		t.Errorf("the reason is %q, want CONDITIONS_PENDING with the expression", text)
	}
}

func TestWaitReasonsOfUnpinnedRuns(t *testing.T) {
	playScenarios(t, []scenario{
		{"none with the action", `
			workflow w NONE a
			worker one 1 w:b
			trigger r w
			? why r.a => NO_WORKER_REGISTERED(w:a)`},
		{"none that is live and active", `
			workflow w NONE a
			worker zero 1 w:b
			register one 1 w
			worker two 1 w
			pause two
			worker three 1 w
			lose three
			worker four 1 w:b
			trigger r w
			? why r.a => NO_WORKER_ALIVE(3, w:a)`},
		{"none with the label", `
			workflow w NONE a:label=gpu=yes;required
			worker one 1 w
			worker two 1 gpu=no w
			register three 1 gpu=yes w
			trigger r w
			? why r.a => AFFINITY_UNMET(2, w:a, gpu)`},
		{"none that is large enough", `
			workflow w NONE a:slots=3;label=gpu=yes
			worker one 1 w
			worker two 2 w
			trigger r w
			? why r.a => SLOT_COST_TOO_BIG(2)`},
		{"all full", `
			workflow w NONE a:slots=2
			worker one 2 w
			worker two 2 w
			worker small 1 w
			trigger x w
			trigger y w
			trigger r w
			? why r.a => SLOTS_FULL(2)`},
		{"all workers full that can run a whole HARD run", `
			workflow w HARD a b<a
			worker one 1 w
			worker two 1 w:a
			trigger x w
			trigger r w
			? why r.a => SLOTS_FULL(1)`},
		{"none that can run a whole HARD run: three workers are named with the reasons", `
			workflow w HARD a b<a c<a:slots=2 d<a e<a
			worker one 1 w:a w:b w:d w:e
			worker two 2 w:a
			worker three 1 w:a w:b w:d w:e w:c
			worker four 1 w:a
			trigger r w
			? why r.a => NO_WORKER_FOR_ALL_TASKS[WORKER_LACKS(one, one)[ACTION_MISSING(w:c)]; WORKER_LACKS(two, two)[ACTION_MISSING(w:b); ACTION_MISSING(w:c); ACTION_MISSING(w:d)]; WORKER_LACKS(three, three)[SLOTS_TOO_FEW(c)]]`},
	})
}
