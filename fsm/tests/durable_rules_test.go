package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// durableFlow is the beginning of most scenarios: the run r has a durable task on the worker one.
const durableFlow = `
	workflow w HARD a:durable;retries=2;timeout=1h
	workflow child NONE c
	worker one 2 w child
	trigger r w
`

func TestStepsOfDurableTasks(t *testing.T) {
	playScenarios(t, []scenario{
		{"the next attempt gets the results of the last one", durableFlow + `
			wait r.a sleep/10s
			spawn r.a k=child
			memo r.a m
			? result => 1 3 false
			remember r.a 3 "v"
			complete k.c output={"n":1}
			sleep 10s
			? steps r.a => 1/1 wait done#2 10s, 1/2 run k done#1 {"n":1}, 1/3 memo done "v"; at 3
			fail r.a
			? steps r.a => ...; at 3
			wait r.a sleep/10s
			? result => 1 1 false
			spawn r.a other=child
			? same k other => true
			memo r.a m
			? steps r.a => 1/1 wait done#2 10s, 1/2 run k done#1 {"n":1}, 1/3 memo done "v"; at 3`},
		{"only the first value of a memo counts", durableFlow + `
			memo r.a m
			remember r.a 1 1
			remember r.a 1 2
			? result => ... true
			? steps r.a => 1/1 memo done 1; at 1
			remember r.a 2 1
			? refusal => NOT_FOUND ref.node_id "2": STEP_UNKNOWN`},
		{"another step at the same position is refused", durableFlow + `
			wait r.a sleep/10s
			memo r.a m
			fail r.a
			spawn r.a k=child
			? refusal => CONFLICT durable_task_external_id "r": STEP_DIFFERS(a, 1, sleep(10s), run(child))
			? result => 1 1 false
			wait r.a sleep/11s
			? refusal => CONFLICT durable_task_external_id "r": STEP_DIFFERS(a, ..., ...(...), ...(...))
			wait r.a sleep/10s
			memo r.a n
			? refusal => CONFLICT durable_task_external_id "r": STEP_DIFFERS/MEMO(a, 2, memo(), memo())
			? steps r.a => 1/1 wait open, 1/2 memo open; at 1`},
		{"the order of conditions has no meaning", durableFlow + `
			wait r.a sleep/10s|event/e event/f
			fail r.a
			wait r.a event/f event/e|sleep/10s
			? result => 1 1 false`},
		{"steps of another attempt are refused", durableFlow + `
			start r.a
			fail r.a
			wait r.a sleep/1s attempt=0
			? refusal => STALE invocation_count "1": ATTEMPT_OVER(1)
			evict r.a attempt=0
			? refusal => STALE invocation_count "1": ATTEMPT_OVER(1)
			? steps r.a => none`},
		{"the value of a memo may arrive after the attempt", durableFlow + `
			memo r.a m
			memo r.a n
			complete r.a
			remember r.a 1 1 attempt=0
			replay r
			memo r.a m
			memo r.a n
			remember r.a 2 1 attempt=0
			? refusal => STALE invocation_count "1": ATTEMPT_OVER(1)
			remember r.a 2 2
			? steps r.a => 1/1 memo done 1, 1/2 memo done 2; at 2`},
		{"a sleep keeps its end in the next attempt", durableFlow + `
			wait r.a sleep/10s
			sleep 6s
			fail r.a
			wait r.a sleep/10s
			sleep 3999ms
			? steps r.a => 1/1 wait open; at 1
			sleep 1ms
			? steps r.a => 1/1 wait done#1 10s; at 1`},
		{"a wait without sleep ends at once", durableFlow + `
			wait r.a sleep/0s
			? steps r.a => 1/1 wait done#1 0s; at 1`},
		{"only the condition that was met has a result", durableFlow + `
			wait r.a sleep/10s|event/e sleep/2s
			push e {"n":1}
			? steps r.a => 1/1 wait open e{"n":1}; at 1
			sleep 2s
			? steps r.a => 1/1 wait done#1 e{"n":1} 2s; at 1
			push e {"n":2}
			sleep 1m
			? steps r.a => 1/1 wait done#1 e{"n":1} 2s; at 1`},
		{"the scope and the expression choose the event", durableFlow + `
			wait r.a event/e/eu/input.n>1
			push e {"n":2}
			push e scope=us {"n":3}
			push e scope=eu {"n":1}
			push e scope=eu {"n":4}
			? steps r.a => 1/1 wait done#1 e{"n":4}; at 1`},
		{"an expression that fails accepts no event", durableFlow + `
			wait r.a event/e//input.x.y==1
			push e {"n":2}
			push e {"x":{"y":1}}
			? steps r.a => 1/1 wait done#1 e{"x":{"y":1}}; at 1`},
		{"the oldest earlier event of the same scope counts", durableFlow + `
			push e scope=eu {"n":1}
			push e scope=eu {"n":2}
			push e scope=us {"n":3}
			push f scope=eu {"n":4}
			wait r.a earlier/e/eu
			wait r.a earlier/e/eu/input.n<9
			wait r.a event/e/eu
			? steps r.a => 1/1 wait done#1 e{"n":1}, 1/2 wait done#2 e{"n":2}, 1/3 wait open; at 3`},
		{"events after the end of the task don't count", durableFlow + `
			wait r.a event/e
			complete r.a
			push e {"n":1}
			replay r
			wait r.a event/e
			? steps r.a => 1/1 wait open; at 1
			push e {"n":2}
			? steps r.a => 1/1 wait done#1 e{"n":2}; at 1`},
	})
}

func TestChildStepsOfDurableTasks(t *testing.T) {
	playScenarios(t, []scenario{
		{"a run with the same key is one run", durableFlow + `
			spawn r.a k=child/x l=child/x m=child
			? same k l => true
			? same k m => false
			complete k.c output=1
			? steps r.a => 1/1 run k done#1 1, 1/2 run k done#2 1, 1/3 run m open; at 3
			spawn r.a n=child/x
			? same k n => true
			? steps r.a => 1/1 run k done#1 1, 1/2 run k done#2 1, 1/3 run m open, 1/4 run k done#3 1; at 4`},
		{"the result of a run that has left the memory", durableFlow + `
			spawn r.a k=child/x
			complete k.c output=1
			sleep 20m
			? k => none
			spawn r.a l=child/x
			? steps r.a => 1/1 run k done#1 1, 1/2 run k done#2 1; at 2`},
		{"the result of an earlier run that was no step", durableFlow + `
			start r.a
			trigger k child parent=r.a key=x
			complete k.c output=1
			sleep 20m
			spawn r.a l=child/x
			? steps r.a => 1/1 run k failed#1; at 1`},
		{"all runs of a command start, or none", durableFlow + `
			spawn r.a k=child l=unknown
			? refusal => NOT_FOUND workflows[1].name "unknown": WORKFLOW_UNKNOWN/TRIGGER
			? k => none
			? steps r.a => 1/1 run refused; at 1
			fail r.a
			spawn r.a k=child
			fail r.a
			spawn r.a k=child l=child m=unknown
			? refusal => NOT_FOUND workflows[2].name "unknown": WORKFLOW_UNKNOWN/TRIGGER
			? steps r.a => 1/1 run ... open, 1/2 run refused; at 2`},
		{"a failed run stays failed for the next attempt", durableFlow + `
			trigger p child parent=r.a key=p
			spawn r.a k=child/k
			fail p.c
			fail k.c
			? steps r.a => 1/1 run k failed#1; at 1
			fail r.a
			spawn r.a l=child/k
			? same k l => true
			trigger q child parent=r.a key=p
			? same p q => false`},
		{"after an eviction, all child runs stay", durableFlow + `
			trigger p child parent=r.a key=p
			fail p.c
			wait r.a sleep/20m
			evict r.a
			sleep 20m
			? r.a => ASSIGNED attempt=1...
			trigger q child parent=r.a key=p
			? same p q => true`},
		{"the end of a run is stored, whatever its parent does", durableFlow + `
			spawn r.a k=child/k l=child/l
			complete r.a
			complete k.c output=1
			cancel l
			? steps r.a => 1/1 run k done#1 1, 1/2 run l failed#2; at 2
			replay k
			complete k.c output=2
			? steps r.a => 1/1 run k done#1 1, ...`},
	})
}

func TestEviction(t *testing.T) {
	playScenarios(t, []scenario{
		{"a task leaves its worker until a step ends", durableFlow + `
			wait r.a event/e
			wait r.a event/f
			? slots one => default 1 of 2
			evict r.a
			? r.a => EVICTED attempt=1
			? r => RUNNING
			? slots one => default 0 of 2
			? why r.a => CONDITIONS_PENDING/STEPS(e, , JSON)[EVENT_PENDING(e, 00:00:00); EVENT_PENDING(f, 00:00:00)]
			sleep 48h
			push f
			? r.a => ASSIGNED attempt=1 on one ...
			? retries r.a => 0
			fail r.a
			? retries r.a => 1`},
		{"a repeated request changes nothing", durableFlow + `
			wait r.a event/e
			evict r.a
			evict r.a attempt=0
			? result => ... true
			push e
			evict r.a attempt=0
			? result => ... true
			? r.a => ASSIGNED attempt=1...`},
		{"a step that has ended in the meantime restores the task at once", durableFlow + `
			wait r.a event/e
			wait r.a event/f
			push e
			evict r.a seen=0
			? r.a => ASSIGNED attempt=1...
			wait r.a event/e
			wait r.a event/f
			evict r.a unsure
			? r.a => ASSIGNED attempt=2...
			wait r.a event/e
			wait r.a event/f
			push f
			evict r.a
			? r.a => ASSIGNED attempt=3...`},
		{"a task that has not started counts as started", durableFlow + `
			evict r.a
			? r.a => ASSIGNED attempt=1...
			? r => RUNNING`},
		{"an operator restores a task", durableFlow + `
			wait r.a event/e
			evict r.a
			restore r.a
			? r.a => ASSIGNED attempt=1...
			restore r.a
			? result => ... true
			? audit => ...ops task restore...`},
		{"cancel and replay", durableFlow + `
			wait r.a sleep/10s
			evict r.a
			cancel r
			? r => CANCELLED
			sleep 10s
			? steps r.a => 1/1 wait done#1 10s; at 1
			replay r
			? r.a => ASSIGNED attempt=2...
			wait r.a sleep/10s
			wait r.a event/e
			evict r.a
			replay r
			? r.a => ASSIGNED attempt=3...`},
		{"a paused workflow", durableFlow + `
			wait r.a event/e
			evict r.a
			hold w
			push e
			? r.a => QUEUED attempt=1
			? why r.a => WORKFLOW_PAUSED(w)
			let-go w
			? r.a => ASSIGNED attempt=1...`},
		{"a child run that fails because of the on_lost policy", `
			workflow w NONE a:durable
			workflow hard HARD c d<c
			on-lost hard fail
			worker one 2 w
			worker two 1 hard
			trigger r w
			spawn r.a k=hard
			evict r.a
			complete k.c
			lose two
			? k => FAILED
			? r.a => ASSIGNED attempt=1...`},
		{"the parent has lent its slots", `
			workflow w HARD a:durable;timeout=1h
			workflow hard HARD c
			worker one 1 w hard
			trigger r w
			spawn r.a k=hard
			? k.c => ASSIGNED attempt=0 on one ...
			evict r.a
			? r.a => EVICTED attempt=1
			? slots one => default 1 of 1
			complete k.c
			? r.a => ASSIGNED attempt=1...
			? slots one => default 1 of 1`},
	})
}

func TestPinsOfEvictedTasks(t *testing.T) {
	flow := func(sticky, policy string) string {
		return "workflow w " + sticky + " b a<b:durable;schedule=20s\non-lost w " + policy + `
			worker one 1 w
			trigger r w
			complete r.b
			worker two 1 w
			wait r.a event/e
			evict r.a
		`
	}
	const single = `
		workflow w HARD a:durable
		on-lost w restart
		worker one 1 w
		trigger r w
		worker two 1 w
	`
	playScenarios(t, []scenario{
		{"HARD, and the worker returns", flow("HARD", "fail") + `
			lose one
			? r.a => EVICTED attempt=1
			attach one
			push e
			? r.a => ASSIGNED attempt=1 on one ...`},
		{"HARD, and the run fails without its worker", flow("HARD", "fail") + `
			lose one
			push e
			? r => FAILED`},
		{"HARD, and the run waits for its worker", flow("HARD", "wait") + `
			lose one
			sleep 1h
			push e
			? r.a => QUEUED attempt=1
			sleep 20s
			? r => FAILED`},
		{"HARD, and the run continues elsewhere", flow("HARD", "repin") + `
			lose one
			push e
			? r.a => ASSIGNED attempt=1 on two ...
			? steps r.a => 1/1 wait done#1 e; at 1`},
		{"HARD, and the run starts again without its steps", flow("HARD", "restart") + `
			lose one
			push e
			? r.b => ASSIGNED attempt=1 on two ...
			complete r.b
			memo r.a m
			? result => 2 1 false
			? steps r.a => 1/1 wait done#1 e, 2/1 memo open; at 1`},
		{"HARD, and a single task starts again without its memo", single + `
			memo r.a model
			remember r.a 1 1
			lose one
			? r.a => ASSIGNED attempt=1 on two ...
			memo r.a model
			? steps r.a => 1/1 memo done 1, 2/1 memo open; at 1`},
		{"HARD, and a single task that has only waited keeps its event", single + `
			wait r.a event/e
			push e
			lose one
			? r.a => ASSIGNED attempt=1 on two ...
			wait r.a event/e
			? steps r.a => 1/1 wait done#1 e; at 1`},
		{"HARD, and the worker drains", flow("HARD", "wait") + `
			drain one
			? worker one => live epoch=1 draining
			? drain one => drained=false deadline=-1ns eta=-1ns run:r
			push e
			? r.a => ASSIGNED attempt=1 on one ...
			complete r.a
			? worker one => lost epoch=1 draining drained`},
		{"SOFT, and the worker is busy", flow("SOFT", "wait") + `
			workflow x NONE x
			worker one1 0 x
			push e
			? r.a => ASSIGNED attempt=1 on one ...
			? pin r => SOFT one ... moves=0 overflows=0`},
		{"SOFT, and the worker is lost", flow("SOFT", "wait") + `
			lose one
			push e
			? r.a => ASSIGNED attempt=1 on two ...
			? pin r => SOFT two (moved) moves=1 overflows=0`},
		{"an operator moves the run", flow("HARD", "wait") + `
			move r two
			? refusal => none
			push e
			? r.a => ASSIGNED attempt=1 on two ...`},
	})
}

func TestBranches(t *testing.T) {
	playScenarios(t, []scenario{
		{"earlier steps keep their results", durableFlow + `
			spawn r.a k=child
			spawn r.a l=child/l
			complete k.c
			complete l.c
			sleep 20m
			wait r.a sleep/1s
			sleep 1s
			complete r.a
			branch r 2
			? result => r 2 2 false
			? r.a => ASSIGNED attempt=1...
			spawn r.a k1=child
			? same k k1 => true
			spawn r.a l1=child/l
			? same l l1 => false
			? steps r.a => 1/1 run k..., 1/2 run l..., 1/3 wait done#3 1s, 2/2 run l1 open; at 2
			wait r.a sleep/1m
			evict r.a
			? r.a => EVICTED attempt=2
			branch r.a 1 1
			? result => r 1 3 false
			memo r.a m
			? result => 3 1 false`},
		{"an unknown step or branch", durableFlow + `
			branch r.a 1
			? refusal => INVALID task_external_id "r": TASK_WITHOUT_STEPS
			memo r.a m
			branch r.a 2
			? refusal => NOT_FOUND node_id "2": STEP_UNKNOWN
			branch r.a 1 2
			? refusal => NOT_FOUND branch_id "2": BRANCH_UNKNOWN(1)
			? r.a => RUNNING attempt=0...`},
		{"steps of the old branch restore nobody", durableFlow + `
			wait r.a event/e
			branch r.a 1
			wait r.a event/f
			evict r.a
			push e
			? r.a => EVICTED attempt=2
			push f
			? r.a => ASSIGNED attempt=2...`},
	})
}

// A task that waits without a worker keeps its place at a concurrency limit, as if it waited on its worker. Its own child
// runs can use the limit nevertheless.
func TestLimitsOfEvictedTasks(t *testing.T) {
	for _, ofTask := range []bool{false, true} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.registerWorkflowWithLimits(oneLimitWorkflow(ofTask, concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")))
		p.registerNamedWorker("one", 9, nil, "w:t0")
		p.attach("one", "n1")
		p.triggerForUser("r", "ada")
		p.triggerForUser("s", "ada")
		parent := p.task("r.t0")
		res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_AddChildren{AddChildren: &limpetv1.AddChildren{TenantId: testTenant, TaskRunId: string(parent.ID), Runs: []*limpetv1.RunSpec{{
			RunId: p.id("k"), Workflow: "w", Input: []byte(`{"user":"ada"}`), ParentRunId: p.id("r"), ParentTaskRunId: string(parent.ID),
		}}}}})
		if res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
		p.playText("evict r.t0")
		if got, want := p.runStates("r", "s", "k"), "EVICTED WAITS ASSIGNED"; got != want {
			t.Errorf("limit of the task: %t; the runs are %s, want %s", ofTask, got, want)
		}
		p.playText("complete k.t0")
		if got, want := p.runStates("r", "s", "k"), "ASSIGNED WAITS COMPLETED"; got != want {
			t.Errorf("limit of the task: %t; after the end of the child run, the runs are %s, want %s", ofTask, got, want)
		}
		p.playText("complete r.t0")
		if got, want := p.runStates("r", "s"), "COMPLETED ASSIGNED"; got != want {
			t.Errorf("limit of the task: %t; at the end, the runs are %s, want %s", ofTask, got, want)
		}
		verifyReplay(t, p.testCluster)
	}
}

// The attempt after an eviction continues the work, so it needs no new units. An attempt after a failure does.
func TestRateLimitUnitsOfEvictedTasks(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: "w", retries: 1, scheduleTimeout: time.Hour, rates: apiRateLimit(1)})
	p.registerNamedWorker("one", 9, nil, "w:t0")
	p.attach("one", "n1")
	p.applyAll(putRateLimitCommand("api", 1, time.Hour))
	p.triggerWithInput("r", "w", "{}")
	p.playText(`
		wait r.t0 event/e
		evict r.t0
		no-scheduler
		push e
		? r.t0 => QUEUED attempt=1
		cancel r`)
	if got := p.unitsLeft("api"); got != 0 {
		t.Errorf("after the cancellation, %d units are left, want 0, because the first attempt has used them", got)
	}
	p.withoutScheduler = false
	p.playText(`
		sleep 61m
		trigger s w
		wait s.t0 event/f
		evict s.t0
		push f
		? s.t0 => ASSIGNED attempt=1...
		fail s.t0
		? s.t0 => QUEUED attempt=2`)
	verifyReplay(t, p.testCluster)
}

// Workers may still run attempts that began after the backup. Their steps have no era, so the new attempts need other
// numbers.
func TestDurableTasksAfterRestore(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + `
		trigger s w
		wait r.a event/e
		evict r.a
		memo s.a m`)
	saved := p.m.View()
	p.resumeFrom(saved, time.Hour, 7)
	p.playText("attach one\n? r.a => EVICTED attempt=108\n? retries r.a => 0\n? s.a => ASSIGNED attempt=108...\n? retries s.a => 1")
	for _, late := range []string{"memo s.a m attempt=0", "memo s.a m attempt=1", "evict s.a attempt=1"} {
		if p.playText(late); p.last.Refusal == nil {
			t.Errorf("the step %q of an attempt from before the restore is accepted: %+v", late, p.last)
		}
	}
	p.playText("push e\n? r.a => ASSIGNED attempt=108...\nwait r.a event/e\n? result => 1 1 false")
}

// A verdict can arrive after the task has ended or started again. The step is still there, so the verdict counts. After
// the run has left the memory, it is refused.
func TestLateVerdictOfStep(t *testing.T) {
	for _, c := range []struct{ name, before, want string }{
		{"evicted", "evict r.a", "1/1 wait done#1 e{\"n\":1}; at 1"},
		{"ended", "complete r.a", "1/1 wait done#1 e{\"n\":1}; at 1"},
		{"started again", "fail r.a", "1/1 wait done#1 e{\"n\":1}; at 1"},
		{"gone", "complete r.a\nsleep 20m", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(durableFlow + "wait r.a event/e//input.n==1\nno-scheduler\npush e {\"n\":1}")
			questions := p.m.Peek().Questions(9, func(*state.Case) bool { return true })
			if len(questions) != 1 || questions[0].Expression != "input.n==1" || string(questions[0].Payload) != `{"n":1}` {
				t.Fatalf("the leader must evaluate %+v, want the expression of the wait", questions)
			}
			q := questions[0].Case
			p.playText(c.before)
			res := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{JudgeCondition: &limpetv1.JudgeCondition{
				TaskRunId: string(q.Task), Condition: int32(q.Cond), EventId: q.Event, Step: q.Step, Holds: true,
			}}})
			switch {
			case c.want == "" && res.Refusal == nil:
				t.Errorf("the verdict about a removed run returns %+v, want a refusal", res)
			case c.want != "":
				p.playText("? steps r.a => " + c.want)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}

// A command that changes several steps, or a later step of a task, must treat each like the first.
func TestLaterStepsOfDurableTasks(t *testing.T) {
	playScenarios(t, []scenario{
		{"one event meets a part of the waits of two tasks", durableFlow + `
			trigger s w
			wait r.a event/e event/f
			wait s.a event/e event/g
			evict r.a
			evict s.a
			push e
			? steps r.a => 1/1 wait open e; at 1
			? steps s.a => 1/1 wait open e; at 1
			push f
			? r.a => ASSIGNED attempt=1...
			? s.a => EVICTED attempt=1
			push g
			? s.a => ASSIGNED attempt=1...`},
		{"an earlier event meets a part of a wait", durableFlow + `
			push e scope=eu
			wait r.a earlier/e/eu event/f
			? steps r.a => 1/1 wait open e; at 1
			push f
			? steps r.a => 1/1 wait done#1 e f; at 1`},
		{"the reason for a wait names the step after those that have ended", durableFlow + `
			wait r.a event/e
			push e
			wait r.a event/f
			evict r.a
			? why r.a => CONDITIONS_PENDING/STEPS(f, ...)[EVENT_PENDING(f, ...)]`},
		{"an index is used twice after a child with a key", durableFlow + `
			workflow other NONE o
			spawn r.a x=child/k y=child
			spawn r.a z=child/l u=other
			? refusal => CONFLICT child_index "1": STEP_DIFFERS/CHILD_INDEX(a)`},
	})
}
