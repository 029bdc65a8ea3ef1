package fsm_test

import (
	"fmt"
	"testing"

	"github.com/limpet-dev/limpet/fsm/feature"
)

// classWorkflows has the class c as the libraries register it, and ordinary workflows with and without its keys.
const classWorkflows = `
	workflow c.a NONE a:key=input.key;turns;timeout=1h
	workflow c.b NONE b:key=input.key;turns;timeout=1h
	workflow c-free NONE a:timeout=1h
	workflow task NONE a:key=input.key;turns;timeout=1h
	workflow plain NONE a:timeout=1h
`

// classWorker contains the words of a worker that serves all of classWorkflows.
const classWorker = " c.a c.b c-free task plain keys.c=free=c-free,state=memory"

func playClasses(t *testing.T, all []scenario) {
	t.Helper()
	for i := range all {
		all[i].text = classWorkflows + all[i].text
	}
	playScenarios(t, all)
}

// waitingFreeRun leaves the free run of c/1 queued, behind a task that has the worker's only slot.
const waitingFreeRun = `
	worker one 1` + classWorker + `
	trigger r1 c.a sticky=c/1
	complete r1.a
	trigger busy plain
	release-key c/1
	name-free c/1
`

func TestFreeRunIsNotReachedByAccident(t *testing.T) {
	playClasses(t, []scenario{
		{"by a cancellation", waitingFreeRun + `
			cancel free
			complete busy.a
			cancel free
			? free.a => ASSIGNED attempt=0 on one PINNED`},
		{"but by an operator who discards the state", waitingFreeRun + `
			cancel free discard-state
			? frees => c/1:1:released:CANCELLED
			? key c/1 => none`},
		{"but by its own worker", waitingFreeRun + `
			complete busy.a
			give-up free.a
			? key c/1 => none`},
		{"by a pause that begins while it waits", waitingFreeRun + `
			hold c-free ttl=1s
			sleep 2s
			complete busy.a
			? free.a => ASSIGNED attempt=0 on one PINNED`},
		{"by an earlier pause", `
			hold c-free ttl=1s` + waitingFreeRun + `
			sleep 2s
			complete busy.a
			? free.a => ASSIGNED attempt=0 on one PINNED`},
		{"by the deletion of its workflow", `
			worker one 1` + classWorker + `
			delete c-free
			? refusal => ...FREE_WORKFLOW_NEEDED(one)
			trigger r1 c.a sticky=c/1
			complete r1.a
			lose one
			delete c-free
			? refusal => ...FREE_WORKFLOW_NEEDED(one)
			sleep 15m
			delete c-free
			? refusal => none`},
		{"by a new version that can't free keys", `
			worker one 1` + classWorker + `
			trigger r1 c.a sticky=c/1
			complete r1.a
			workflow c-free HARD other:key=input.key
			release-key c/1
			? frees => c/1:1:released:QUEUED`},
		{"by a trigger", `
			worker one 1 c.a c-free keys.c=free=C-Free
			trigger r c-free
			? refusal => ...FREE_WORKFLOW_NOT_STARTED
			label one limpet.key.c=max=1
			trigger r c-free
			? refusal => none`},
		{"by a trigger with a key, if it belongs to a class", `
			worker one 1` + classWorker + `
			trigger r c-free sticky=c/1
			? refusal => ...FREE_WORKFLOW_NOT_STARTED`},
		{"but another workflow can both use and free keys", `
			worker one 1 plain keys.c=free=plain
			trigger r plain sticky=c/1
			? gets r.a => one cold 1`},
	})
}

func TestCallOfOwnKeyJoinsEndOfLine(t *testing.T) {
	const running = `
		worker one 5` + classWorker + `
		trigger first c.a sticky=c/1
		start first.a
		trigger second c.b sticky=c/1
	`
	playClasses(t, []scenario{
		{"if a method starts it", running + `
			trigger own c.a sticky=c/1 parent=first.a
			? own.a => QUEUED attempt=0
			complete first.a
			? own.a => QUEUED attempt=0
			complete second.b
			? gets own.a => one warm 1`},
		{"if the method starts it through another key", running + `
			trigger other c.a sticky=c/2 parent=first.a
			trigger own c.a sticky=c/1 parent=other.a
			complete first.a
			? own.a => QUEUED attempt=0
			? gets second.b => one warm 1`},
		{"if the key is closing", running + `
			release-key c/1
			trigger own c.a sticky=c/1 parent=first.a
			complete first.a
			free c/1
			? gets second.b => one cold 2
			? own.a => QUEUED attempt=0`},
		{"if the key begins to close later", running + `
			trigger own c.a sticky=c/1 parent=first.a
			hand-over one
			complete first.a
			free c/1
			? worker one => lost epoch=1 draining drained
			worker two 5` + classWorker + `
			? gets second.b => two cold 2
			? own.a => QUEUED attempt=0`},
		{"if the method's worker is killed", running + `
			trigger own c.a sticky=c/1 parent=first.a
			lose one
			worker two 5` + classWorker + `
			? gets first.a => two cold 2
			complete first.a
			? gets second.b => two warm 2
			? own.a => QUEUED attempt=0`},
		{"but a method can wait for an ordinary task, and this task for a call", running + `
			trigger between task sticky=c/1 parent=first.a
			trigger own c.a sticky=c/1 parent=between.a
			? gets own.a => one cold 1`},
		{"but a call that an ordinary task waits for starts at once, unlike the calls of this call", `
			worker one 5` + classWorker + `
			trigger parent task sticky=c/1
			trigger call c.a sticky=c/1 parent=parent.a
			trigger own c.a sticky=c/1 parent=call.a
			? gets call.a => one cold 1
			complete call.a
			? own.a => QUEUED attempt=0`},
		{"but not without a library", `
			worker one 5 c.a
			trigger first c.a sticky=c/1
			trigger own c.a sticky=c/1 parent=first.a
			? gets own.a => one cold 1`},
	})
}

func TestDrainingWorkerTakesChildrenOfItsTasks(t *testing.T) {
	const draining = `
		worker one 2` + classWorker + `
		trigger parent c.a sticky=c/1
		hand-over one
	`
	playClasses(t, []scenario{
		{"a call of a new key, which is saved too", draining + `
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => one cold 2
			complete child.a
			complete parent.a
			free c/1
			? worker one => live epoch=1 draining
			free c/2
			? worker one => lost epoch=1 draining drained`},
		{"a run without a key", draining + `
			trigger child plain parent=parent.a
			? child.a => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"a child that waited before the drain", `
			worker one 2` + classWorker + `
			trigger parent c.a sticky=c/1
			trigger busy plain
			trigger child plain parent=parent.a
			hand-over one
			complete busy.a
			? child.a => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"a child whose slot an older run takes at the other worker", draining + `
			trigger older plain
			no-scheduler
			worker two 1` + classWorker + `
			trigger child plain parent=parent.a
			assign child.a one
			? refusal => ...WORKER_DRAINING...
			assign older.a two
			assign child.a one
			? refusal => none`},
		{"a call from a free run, with its slot", `
			worker one 1` + classWorker + `
			trigger r c.a sticky=c/1
			complete r.a
			hand-over one
			name-free c/1
			trigger child c.a sticky=c/2 parent=free.a
			? gets child.a => one cold 2`},
		{"a call of a key that has just been freed", `
			worker one 2` + classWorker + `
			trigger r c.a sticky=c/2
			complete r.a
			trigger parent c.a sticky=c/1
			hand-over one
			trigger child c.a sticky=c/2 parent=parent.a
			? child.a => QUEUED attempt=0
			free c/2
			? gets child.a => one cold 3`},
		{"a call behind other calls, of which only the first runs", draining + `
			trigger r1 c.a sticky=c/2
			trigger r2 c.a sticky=c/2
			? r1.a => QUEUED attempt=0
			trigger child c.a sticky=c/2 parent=parent.a
			complete r1.a
			? gets child.a => one warm 2
			complete child.a
			? r2.a => QUEUED attempt=0
			? key c/2 => one freeing drained`},
		{"after a delay, if an ancestor has ended", draining + `
			trigger child c.a sticky=c/2 parent=parent.a
			complete parent.a
			free c/1
			trigger next c.a sticky=c/3 parent=child.a
			sleep 749ms
			? next.a => QUEUED attempt=0
			sleep 1ms
			? gets next.a => one cold 750000`},
		{"after a longer delay later in the drain", "sleep 1s" + draining + `
			sleep 10s
			trigger child c.a sticky=c/2 parent=parent.a
			complete parent.a
			sleep 4s
			trigger next plain parent=child.a
			free c/1
			sleep 4999ms
			? next.a => QUEUED attempt=0
			sleep 1ms
			? next.a => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"at once, if the parent is older than the drain", `
			worker one 2` + classWorker + `
			trigger first plain
			trigger parent c.a sticky=c/1 parent=first.a
			complete first.a
			sleep 1s
			hand-over one
			sleep 10s
			trigger child plain parent=parent.a
			? child.a => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"a child for which the other worker has no slot", draining + `
			worker two 1` + classWorker + `
			trigger caller plain
			trigger call c.a sticky=c/1 parent=caller.a
			trigger child plain parent=parent.a
			? child.a => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"a child for whose key the other worker has no room", draining + `
			worker two 5` + classWorker + `,max=1
			trigger caller c.a sticky=c/3
			trigger call c.a sticky=c/1 parent=caller.a
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => one cold 3`},
		{"a child that the other worker could take only after a free run", draining + `
			worker two 5` + classWorker + `,max=1
			trigger r c.a sticky=c/3 release
			complete r.a
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => one cold 3`},
		{"a child for which the other worker evicts no key, because a free run is making room", draining + `
			worker two 5` + classWorker + `,max=2
			trigger idle c.a sticky=c/4
			complete idle.a
			trigger r c.a sticky=c/3 release
			complete r.a
			name-free c/3
			trigger call c.a sticky=c/1 parent=free.a
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => one cold 4`},
		{"a child for which one worker has only room, and another only a slot", draining + `
			worker three 5 c.a c-free keys.c=free=c-free,state=memory,max=1
			trigger idle c.a sticky=c/4
			complete idle.a
			worker two 1` + classWorker + `
			trigger caller plain
			trigger call c.a sticky=c/1 parent=caller.a
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => one cold 3`},
		{"a call from a free run that needs the room of an idle key", `
			worker one 1` + classWorker + ` keys.d=max=1,free=c-free
			trigger r1 c.a sticky=c/1
			complete r1.a
			trigger r2 plain sticky=d/1
			complete r2.a
			hand-over one
			name-free c/1
			trigger child plain sticky=d/2 parent=free.a
			free d/1
			? gets child.a => one cold 3`},
		{"but no call before older ones, once its parent has ended", `
			worker one 5` + classWorker + `
			trigger busy c.a sticky=c/2
			trigger older c.a sticky=c/2
			trigger parent c.a sticky=c/1
			hand-over one
			trigger child c.a sticky=c/2 parent=parent.a
			complete parent.a
			complete busy.a
			? child.a => QUEUED attempt=0
			? key c/2 => one freeing drained`},
		{"but no call before older ones, if its parent ends just before its turn", `
			worker one 2` + classWorker + `
			trigger busy c.a sticky=c/2
			trigger older c.a sticky=c/2
			trigger parent plain
			hand-over one
			trigger child c.a sticky=c/2 parent=parent.a
			no-scheduler
			complete busy.a
			complete parent.a
			? key c/2 => one freeing drained
			assign child.a one
			? child.a => QUEUED attempt=0`},
		{"but no chain of calls that nobody waits for", draining + `
			trigger child c.a sticky=c/2 parent=parent.a
			complete parent.a
			free c/1
			trigger next c.a sticky=c/3 parent=child.a
			complete child.a
			sleep 1s
			free c/2
			? next.a => QUEUED attempt=0
			? worker one => lost epoch=1 draining drained`},
		{"but not if another worker can run it", draining + `
			worker two 1` + classWorker + `
			trigger child c.a sticky=c/2 parent=parent.a
			? gets child.a => two cold 2`},
		{"but not the children of other workers", `
			worker two 1 plain
			trigger other plain` + draining + `
			trigger child c.a sticky=c/2 parent=other.a
			? child.a => QUEUED attempt=0`},
	})
}

func TestDrainFindsAChildBehindManyThatNoWorkerCanRun(t *testing.T) {
	for _, c := range []struct {
		parent string
		others int
	}{{"p2.a", 5000}, {"p1.a", 3000}} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText(classWorkflows + `
			workflow gpu NONE a:timeout=1h
			workflow large NONE a:slots=2
			worker one 4 large` + classWorker + `
			trigger p1 plain
			trigger p2 plain
			hand-over one`)
		p.skipsInvariantChecks, p.withoutScheduler = true, true
		for i := range c.others {
			p.playLines(fmt.Sprintf("trigger g%d gpu key=%[1]d parent=p1.a", i))
		}
		p.withoutScheduler = false
		p.playText(`
			trigger other gpu parent=p2.a
			trigger child large key=child parent=` + c.parent + `
			? child.a => ASSIGNED attempt=0 on one PARENT_WORKER`)
	}
}

func TestWorkerRenewsFenceOfItsKey(t *testing.T) {
	const running = `
		worker one 2` + classWorker + `
		trigger r1 c.a sticky=c/1
	`
	playClasses(t, []scenario{
		{"once, for later calls and the free run", running + `
			renew-fence r1.a 1
			? result => 2 false
			renew-fence r1.a 1
			? result => 2 true
			complete r1.a
			trigger r2 c.a sticky=c/1 release
			? gets r2.a => one warm 2
			complete r2.a
			? frees => c/1:2:released:QUEUED`},
		{"while the key is closing", running + `
			hand-over one
			renew-fence r1.a 1
			complete r1.a
			? frees => c/1:2:drained:QUEUED`},
		{"but not with a fence that it never had", running + `
			renew-fence r1.a 2
			? refusal => ...FENCE_UNKNOWN(1)
			renew-fence r1.a 0
			? refusal => ...FENCE_UNKNOWN(1)`},
		{"but not after the call has ended", running + `
			cancel r1
			renew-fence r1.a 1
			? refusal => CONFLICT...`},
		{"but not for a task without a key", running + `
			trigger r2 plain
			renew-fence r2.a 1
			? refusal => ...TASK_WITHOUT_FENCE`},
	})
}

// Logs of the last release must lead to the same state as before.
func TestRulesForClassesWaitForTheirLevel(t *testing.T) {
	for name, text := range map[string]string{
		"cancel": waitingFreeRun + `
			cancel free
			? key c/1 => none`,
		"pause, trigger and deletion": waitingFreeRun + `
			hold c-free
			complete busy.a
			? free.a => QUEUED attempt=0
			trigger r c-free
			? refusal => none
			delete c-free
			? refusal => none`,
		"own call and drain": `
			worker one 5` + classWorker + `
			trigger first c.a sticky=c/1
			trigger own c.a sticky=c/1 parent=first.a
			? gets own.a => one cold 1
			hand-over one
			trigger child c.a sticky=c/2 parent=first.a key=2
			? child.a => QUEUED attempt=0`,
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.GuardedFreeRuns.Level()-1))}
			p.playText(classWorkflows + text)
		})
	}
}
