package fsm_test

import (
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// looseFlow is like durableFlow, but the run has no pin.
const looseFlow = `
	workflow w NONE a:durable;retries=2;timeout=1m;schedule=20s
	workflow child NONE c
	worker one 2 w child
	trigger r w
`

func TestParallelBranchesTakeStepsInAnyOrder(t *testing.T) {
	playScenarios(t, []scenario{
		{"each step finds its own result", durableFlow + `
			wait r.a sleep/10s
			spawn r.a k=child
			memo r.a m
			fail r.a
			memo r.a m
			? result => 1 3 false
			spawn r.a l=child
			? same k l => true
			? steps r.a => ...; at 0
			wait r.a sleep/10s
			? steps r.a => ...; at 3
			memo r.a m
			? result => 1 4 false`},
		{"a step is repeated only once", durableFlow + `
			wait r.a sleep/10s
			memo r.a m
			fail r.a
			memo r.a m
			memo r.a m
			? refusal => CONFLICT durable_task_external_id "r": STEP_DIFFERS(a, 1, sleep(10s), memo())`},
		{"the scope tells waits apart", durableFlow + `
			wait r.a event/e/eu
			wait r.a event/e/us
			fail r.a
			wait r.a event/e/us
			? result => 1 2 false
			wait r.a event/e/asia
			? refusal => CONFLICT durable_task_external_id "r": STEP_DIFFERS/CONDITION(a, 1, event(e), event(e))`},
		{"a new child run can have the index of a stored one", durableFlow + `
			spawn r.a k=child index=1
			fail r.a
			spawn r.a l=child index=0
			spawn r.a m=child index=1
			? refusal => none
			? same k l => true
			? same k m => false`},
	})
}

func TestRefusedSteps(t *testing.T) {
	const refused = `
		spawn r.a k=late
		? refusal => NOT_FOUND name "late": WORKFLOW_UNKNOWN/TRIGGER
	`
	playScenarios(t, []scenario{
		{"an error that the task has handled stays", durableFlow + refused + `
			wait r.a sleep/10s
			evict r.a
			workflow late NONE l
			sleep 10s` + refused + `
			wait r.a sleep/10s
			? result => 1 2 false
			fail r.a` + refused + `
			give-up r.a
			replay r` + refused},
		{"a retry takes the step again that has ended the attempt", durableFlow + "memo r.a m" + refused + `
			workflow late NONE l
			fail r.a
			? steps r.a => 1/1 memo open, 1/2 run withdrawn; at 2
			memo r.a m
			spawn r.a k=late
			? steps r.a => 1/1 memo open, 1/2 run k open; at 2`},
		{"a branch that is now ahead has the index of a step that is still to be repeated", durableFlow + "spawn r.a first=child" + refused + `
			workflow late NONE l
			fail r.a
			spawn r.a k=late
			spawn r.a again=child
			? same first again => true
			? steps r.a => 1/1 run ... open, 1/2 run k open; at 2`},
		{"the task tries again by itself", durableFlow + refused + `
			workflow late NONE l
			spawn r.a m=late
			fail r.a` + refused + `
			spawn r.a l=late
			? same m l => true`},
	})
}

func TestReplayTakesFailedStepsAgain(t *testing.T) {
	playScenarios(t, []scenario{
		{"only the failed child runs start again", durableFlow + `
			spawn r.a k=child l=child m=child
			complete k.c output=1
			fail l.c
			complete m.c output=3
			fail r.a
			fail r.a
			fail r.a
			? r => FAILED
			replay r
			? steps r.a => 1/1 run k done#1 1, 1/2 run l withdrawn, 1/3 run m done#3 3; at 3
			spawn r.a k2=child l2=child m2=child
			? same k k2 => true
			? same l l2 => false
			? same m m2 => true
			complete l2.c output=2
			? steps r.a => 1/1 run ... done#1 1, 1/2 run l2 done#4 2, 1/3 run ... done#3 3; at 3`},
		{"a failure that the task has handled with another step stays", durableFlow + `
			spawn r.a k=child
			fail k.c
			spawn r.a l=child/other
			give-up r.a
			replay r
			? steps r.a => 1/1 run k failed#1, 1/2 run l open; at 2`},
		{"a later step that didn't know of the failure", durableFlow + `
			spawn r.a k=child
			fail k.c
			spawn r.a l=child/other got=0
			give-up r.a
			replay r
			? steps r.a => 1/1 run k withdrawn, 1/2 run l open; at 2`},
		{"a completed task keeps its failures", durableFlow + `
			spawn r.a k=child
			fail k.c
			complete r.a
			replay r
			? steps r.a => 1/1 run k failed#1; at 1`},
		{"a child run that was replayed itself doesn't start again", durableFlow + `
			spawn r.a k=child
			fail k.c
			give-up r.a
			replay k
			complete k.c output=1
			replay r
			spawn r.a l=child
			? same k l => true
			? steps r.a => 1/1 run k done#2 1; at 1`},
		{"a child run that was replayed itself is still cancelled with its parent", durableFlow + `
			spawn r.a k=child
			fail k.c
			give-up r.a
			replay k
			replay r
			spawn r.a l=child
			? same k l => true
			cancel r children
			? k => CANCELLED`},
		{"a child run whose result was too large starts again", durableFlow + `
			spawn r.a k=child
			complete k.c output=` + strings.Repeat("1", 4<<20+1) + `
			? k => COMPLETED
			give-up r.a
			replay r
			spawn r.a l=child
			? same k l => false
			complete l.c output=1
			? steps r.a => 1/1 run l done#2 1; at 1`},
		{"a new branch keeps the failures before it", durableFlow + `
			spawn r.a k=child
			fail k.c
			memo r.a m
			give-up r.a
			branch r.a 2
			? steps r.a => 1/1 run k failed#1, 1/2 memo open; at 0`},
		{"children that were cancelled with their parent", durableFlow + `
			cancel-children on
			spawn r.a k=child
			cancel r
			replay r
			spawn r.a l=child
			? steps r.a => 1/1 run l open; at 1`},
		{"corrected code takes another step", durableFlow + `
			spawn r.a k=child
			fail k.c
			give-up r.a
			replay r
			wait r.a sleep/1s
			? steps r.a => 1/1 wait open; at 1`},
	})
}

func TestHolds(t *testing.T) {
	const interrupted = `
		wait r.a event/e
		pause one
		evict r.a
		lose one
	`
	pinned := func(policy string) string {
		return "workflow w HARD a:durable\non-lost w " + policy + `
			register one 1 identity=i incarnation=p generation=g w
			attach one
			trigger r w
			worker two 1 w` + interrupted
	}
	playScenarios(t, []scenario{
		{"an interrupted task runs once more when a worker is ready", looseFlow + interrupted + `
			sleep 3s
			sleep 6s
			sleep 9s
			sleep 12s
			? r.a => EVICTED attempt=1
			worker two 1 w
			sleep 15s
			? r.a => ASSIGNED attempt=1 on two ...
			wait r.a event/e
			evict r.a
			sleep 1h
			? r.a => EVICTED attempt=2`},
		{"it has no schedule timeout until a step ends", looseFlow + interrupted + `
			worker two 1 w
			trigger s w
			start s.a
			refresh s.a 1h
			sleep 3s
			sleep 1m
			? r.a => QUEUED attempt=1
			push e
			sleep 20s
			? r => FAILED`},
		{"the end of a step wakes it at once", looseFlow + interrupted + `
			worker two 1 w
			push e
			? r.a => ASSIGNED attempt=1 on two ...`},
		{"its pinned worker has 30 seconds to return", pinned("repin") + `
			sleep 3s
			sleep 6s
			sleep 9s
			sleep 11999ms
			? r.a => EVICTED attempt=1
			sleep 1ms
			? r.a => ASSIGNED attempt=1 on two ...`},
		{"with the policy fail, the worker has as long as the task waits", pinned("fail") + "sleep 3s\nsleep 6s\nsleep 9s\nsleep 12s\nsleep 15s" + `
			? r.a => EVICTED attempt=1
			attach one
			resume one
			sleep 25s
			? r.a => ASSIGNED attempt=1 on one ...`},
		{"with the policy fail, a worker that can't return ends the run", "workflow w HARD a:durable\non-lost w fail\nworker one 1 w\ntrigger r w" + interrupted + `
			sleep 3s
			? r => FAILED`},
		{"the hold outlasts a lost worker", looseFlow + `
			memo r.a m
			evict r.a changed
			restore r.a
			lose one
			sleep 20s
			? r.a => QUEUED attempt=2`},
		{"a result during a long wait gives its branch the whole ttl", looseFlow + `
			wait r.a event/e
			wait r.a event/f
			push f
			evict r.a
			? r.a => ASSIGNED attempt=1...
			wait r.a event/e
			wait r.a event/f
			evict r.a
			sleep 1h
			? r.a => EVICTED attempt=2`},
		{"a call with several child runs continues only after the last one, or after a failure", looseFlow + `
			worker two 1 child
			spawn r.a k=child l=child m=child together
			complete k.c
			evict r.a
			? r.a => EVICTED attempt=1
			restore r.a
			spawn r.a k=child l=child m=child together
			cancel l
			evict r.a
			? r.a => ... attempt=2 on one ...`},
		{"a task that can await each child run of a call continues after the first one", looseFlow + `
			worker two 1 child
			spawn r.a k=child l=child
			complete k.c
			evict r.a
			? r.a => ... attempt=1 on one ...`},
		{"a task that is evicted before it has repeated its steps", looseFlow + `
			wait r.a event/e
			wait r.a event/f
			fail r.a
			wait r.a event/e
			evict r.a
			? why r.a => STEP_NOT_REPEATED(2, event(f))
			sleep 3s
			? r.a => ASSIGNED attempt=2...`},
		{"a withheld result doesn't fail the task at its timeout", looseFlow + `
			wait r.a event/e
			memo r.a m
			push e
			fail r.a
			wait r.a event/e
			sleep 1m
			? why r.a => STEP_NOT_REPEATED(2, memo())
			? retries r.a => 1`},
		{"changed code is tried after longer and longer pauses", looseFlow + `
			wait r.a event/e
			evict r.a changed
			push e
			sleep 2999ms
			? why r.a => CODE_CHANGED
			sleep 1ms
			evict r.a changed
			sleep 5999ms
			? r.a => EVICTED attempt=2
			sleep 1ms
			? r.a => ASSIGNED attempt=2...
			? retries r.a => 0`},
		{"a trial can't end before it has repeated its steps", looseFlow + `
			wait r.a event/e
			evict r.a changed
			restore r.a
			evict r.a changed
			restore r.a
			complete r.a
			? why r.a => CODE_CHANGED
			restore r.a
			evict r.a changed
			restore r.a
			fail r.a
			? why r.a => CODE_CHANGED
			restore r.a
			complete r.a
			? r => COMPLETED`},
	})
}

func TestHoldSurvivesRestoreOfBackup(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(looseFlow + `
		memo r.a m
		evict r.a changed
		restore-backup
		? why r.a => CODE_CHANGED
		attach one
		sleep 3s
		? r.a => ASSIGNED ...`)
}

func TestEvictedParentOfRunWithLostWorker(t *testing.T) {
	flow := func(policy, slots string) string {
		return "workflow w HARD a:durable\non-lost w " + policy + `
			workflow child HARD c
			worker one ` + slots + ` w child
			trigger r w
			spawn r.a k=child
			evict r.a
			worker two 2 w child
		`
	}
	playScenarios(t, []scenario{
		{"restart", flow("restart", "2") + `
			lose one
			? r.a => ASSIGNED attempt=1 on two ...
			spawn r.a l=child
			? l.c => ASSIGNED attempt=0 on two ...`},
		{"restart, and the child run was already queued", flow("restart", "2") + `
			pause one
			replay k
			lose one
			? r.a => ASSIGNED attempt=1 on two ...`},
		{"fail", flow("fail", "2") + "lose one\n? r => FAILED"},
		{"wait, until the policy changes", flow("wait", "2") + "lose one\n? r.a => EVICTED attempt=1\non-lost w fail\n? r => FAILED"},
	})
}

func TestLostWorkersOfDurableTask(t *testing.T) {
	const lose = "lose one\nattach one\n"
	playScenarios(t, []scenario{
		{"a new step gives it all requeues again", durableFlow + strings.Repeat(lose, 10) + "memo r.a m\n" + strings.Repeat(lose, 10) + `
			? r.a => ASSIGNED ...
			memo r.a m
			lose one
			? r => FAILED`},
		{"it survives ten times as many while it waits", durableFlow + strings.Repeat("wait r.a event/e\n"+lose, 110) + `
			? r.a => ASSIGNED ...
			wait r.a event/e
			lose one
			? r => FAILED`},
	})
}

func TestChildRunsStartAsTheyFindRoom(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 3}}}})
	p.playText(durableFlow + `
		spawn r.a k=child l=child m=child n=child
		? steps r.a => 1/1 run k open, 1/2 run l open; at 0
		spawn r.a k2=child l2=child m=child n=child
		? refusal => EXHAUSTED runs ...
		complete k.c
		complete l.c
		spawn r.a k2=child l2=child m=child n=child
		? same k k2 => true
		? steps r.a => ... 1/3 run m open, 1/4 run n open; at 4`)
	verifyReplay(t, p.testCluster)
}

func TestParentsThatFillTheClusterCanStartChildRuns(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 2}}}})
	p.playText(durableFlow + `
		trigger s w
		spawn r.a k=child
		? refusal => none
		spawn s.a l=child
		? refusal => EXHAUSTED runs ...
		spawn r.a m=child/second
		? refusal => EXHAUSTED runs ...`)
}

func TestNestedParentsThatFillTheReserveCanStartChildRuns(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{Settings: &limpetv1.Settings{MaxLiveRuns: 2}}}})
	p.playText(`
		workflow w NONE a:durable;timeout=1h
		worker one 9 w
		trigger r w
		trigger s w
		spawn r.a k=w
		spawn s.a other=w
		? refusal => EXHAUSTED runs ...
		spawn k.a l=w
		? refusal => none
		spawn l.a m=w
		? refusal => none`)
}

func TestDurableTaskFromLevel6Continues(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 6)}
	p.playText(durableFlow + `
		wait r.a event/e/first
		spawn r.a k=child
		sleep 1s
		fail k.c
		give-up r.a`)
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: 7}}})
	p.playText(`
		replay r
		wait r.a event/e/second
		spawn r.a l=child
		? steps r.a => 1/1 wait open, 1/2 run l open; at 2`)
	verifyReplay(t, p.testCluster)
}

func TestRestoreOfBackupKeepsHistoryOfQueuedTaskInOrder(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + `
		worker two 2 w child
		memo r.a m
		no-scheduler
		fail r.a
		move r two
		restore-backup
		? r.a => QUEUED ...`)
	if bad := p.task("r.a").Events().OrderError(); bad != "" {
		t.Error(bad)
	}
}
