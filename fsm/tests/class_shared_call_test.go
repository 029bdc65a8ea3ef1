package fsm_test

import (
	"fmt"
	"strings"
	"testing"
)

const (
	// sharedClass has the class c with the shared method s.
	sharedClass  = classWorkflows + "workflow c.s NONE s:key=input.key;shared;timeout=1h\n"
	sharedWorker = " c.s shared-slots=3" + classWorker + "\n"
	// longCall leaves the call long in the only slot of the worker one, and the call next behind it.
	longCall = sharedClass + "worker one 1" + sharedWorker + `
		trigger long c.a sticky=c/1
		start long.a
		trigger next c.a sticky=c/1
	`
)

func TestSharedCallRunsBesideOtherCalls(t *testing.T) {
	playWithRestores(t, longCall, []scenario{
		{"on a full worker, although another one is free", "worker two 1" + sharedWorker + `
			trigger p c.s sticky=c/1
			trigger q c.s sticky=c/1
			? gets p.s => one cold 1
			? gets q.s => one cold 1
			? next.a => QUEUED attempt=0
			complete long.a
			? next.a => ASSIGNED attempt=0 on one PINNED`},
		{"it binds a new key", `
			trigger p c.s sticky=c/2
			? gets p.s => one cold 2`},
		{"a new key goes where ordinary slots are free", "worker two 2" + sharedWorker + `
			trigger busy plain
			trigger p c.s sticky=c/2
			? gets p.s => two cold 2`},
		{"one more than the shared slots", `
			trigger p c.s sticky=c/1
			trigger q c.s sticky=c/1
			trigger r c.s sticky=c/1
			trigger s c.s sticky=c/1
			complete long.a
			? next.a => ASSIGNED attempt=0 on one PINNED
			? s.s => QUEUED attempt=0
			complete p.s
			? s.s => ASSIGNED attempt=0 on one PINNED`},
		{"it follows the key from a lost worker", `
			trigger p c.s sticky=c/1
			lose one
			worker two 1` + sharedWorker + `
			? gets p.s => two cold 2
			? gets long.a => two cold 2`},
		{"after a rollback, it takes an ordinary slot", `
			cancel long
			cancel next
			lose one
			worker old 1 c.s` + classWorker + `
			trigger p c.s sticky=c/1
			? slots old => default 1 of 1
			complete p.s
			? slots old => default 0 of 1`},
		{"only a method without limits can be shared", `
			workflow w NONE a:shared
			? refusal => ...SHARED_WORKFLOW_UNFIT...
			workflow c.t NONE t:key=input.key;turns;shared
			? refusal => ...SHARED_WORKFLOW_UNFIT...`},
	})
}

func TestSharedCallSkipsAFullLine(t *testing.T) {
	var line strings.Builder
	for i := range 1001 {
		fmt.Fprintf(&line, "trigger r%d c.a sticky=c/1\n", i)
	}
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(longCall + line.String() + `
		? why r1000.a => BEHIND_IN_QUEUE/KEY...
		trigger p c.s sticky=c/1
		? gets p.s => one cold 1`)
}

func TestSharedCallsDoNotKeepAClosingKey(t *testing.T) {
	const draining = longCall + "worker two 1" + sharedWorker + "drain one\n"
	playWithRestores(t, draining, []scenario{
		{"they reach a call that is still running", `
			sleep 1m
			trigger p c.s sticky=c/1
			start p.s
			sleep 1m
			? p.s => RUNNING attempt=0 on one PINNED`},
		{"new ones wait for the next worker", `
			trigger p c.s sticky=c/1
			complete long.a
			trigger q c.s sticky=c/1
			? why q.s => KEY_CLOSING...
			? key c/1 => one finishing drained
			complete p.s
			free c/1
			? gets q.s => two cold 2
			? gets next.a => two cold 2`},
		{"a running one starts again after five seconds", `
			trigger p c.s sticky=c/1
			start p.s
			complete long.a
			sleep 4999ms
			? p.s => RUNNING attempt=0 on one PINNED
			? frees =>
			sleep 1ms
			? p.s => QUEUED attempt=1...
			? frees => c/1:1:drained:QUEUED
			free c/1
			? gets p.s => two cold...
			? worker one => lost epoch=1 draining drained`},
		{"one that may run only once fails", `
			workflow c.s NONE s:key=input.key;shared;timeout=1h;reassignments=0
			trigger p c.s sticky=c/1
			start p.s
			complete long.a
			sleep 5s
			? error p.s => REQUEUES/AT_MOST_ONCE...KEY_LEFT...
			? key c/1 => one freeing drained`},
		{"one in its pause before a retry follows too", `
			workflow c.s NONE s:key=input.key;shared;retries=1;backoff=20
			trigger p c.s sticky=c/1
			fail p.s
			complete long.a
			sleep 5s
			free c/1
			sleep 15s
			? gets p.s => two cold...`},
		{"one of a paused workflow follows too", `
			hold c.s
			trigger p c.s sticky=c/1
			complete long.a
			sleep 5s
			free c/1
			let-go c.s
			? gets p.s => two cold...`},
		{"the worker is lost during the grace", `
			trigger p c.s sticky=c/1
			complete long.a
			lose one
			start p.s
			sleep 6s
			? p.s => RUNNING attempt=1 on two...`},
	})
	playWithRestores(t, longCall, []scenario{
		{"one that waits for a slot stays when the key begins to close", `
			trigger p c.s sticky=c/1
			trigger q c.s sticky=c/1
			trigger r c.s sticky=c/1
			trigger s c.s sticky=c/1
			release-key c/1
			complete p.s
			? gets s.s => one warm 1`},
		{"they don't prevent a move to a worker with a new method", `
			workflow c.new NONE new:key=input.key;turns
			worker two 1 c.new` + sharedWorker + `
			cancel next
			trigger p c.s sticky=c/1
			start p.s
			complete long.a
			trigger r c.new sticky=c/1
			? key c/1 => one finishing moved
			sleep 5s
			free c/1
			? gets r.new => two cold...`},
		{"they don't bring a moved key back", `
			cancel next
			trigger p c.s sticky=c/1
			start p.s
			complete long.a
			workflow c.new NONE new:key=input.key;turns
			worker two 1 c.new` + sharedWorker + `
			trigger busy c.new sticky=c/2
			trigger r c.new sticky=c/1
			sleep 5s
			free c/1
			? gets p.s => two cold...`},
		{"they start although no worker has the next call's method", `
			workflow c.new NONE new:key=input.key;turns
			trigger r c.new sticky=c/2
			trigger p c.s sticky=c/2
			? gets p.s => one cold 2`},
	})
}

// The worker has one free run at a time, so the key c/2 can leave only after the free run of c/1.
func TestSharedCallStaysWhileAFreeRunWaitsForIt(t *testing.T) {
	const given = sharedClass + "worker one 1" + sharedWorker + `
		trigger first c.a sticky=c/1
		complete first.a
		trigger second c.a sticky=c/2
		complete second.a
		release-key c/1
		release-key c/2
		name-free c/1
		start free.a
		trigger p c.s sticky=c/2 parent=free.a key=k
		start p.s
		sleep 5s
	`
	playWithRestores(t, given, []scenario{
		{"beyond the grace", "sleep 5s\n? p.s => RUNNING attempt=0 on one PINNED"},
		{"but not longer", "free c/1 failed\nsleep 5s\n? key c/2 => one freeing released"},
	})
}

func TestSharedCallCommitsNothing(t *testing.T) {
	const given = storedMethods + `
		workflow c.s NONE s:key=input.key;stored;shared
		worker one 1 c.s shared-slots=3` + storedWorker
	playWithRestores(t, given, []scenario{
		{"it completes after another call has committed", `
			trigger r c.a sticky=c/1
			trigger p c.s sticky=c/1
			commit r.a n=1
			commit p.s base= shared
			? p => COMPLETED
			? state c/1 => n=1`},
		{"it doesn't delay the expiry", `
			import c/1 keep=10s n=1
			sleep 9s
			trigger p c.s sticky=c/1
			commit p.s shared
			sleep 1s
			? state c/1 => none`},
		{"it ends its timer, and no other", `
			import c/1 n=1 timer:t=s/1s timer:u=a/1h
			trigger r c.a sticky=c/1
			start r.a
			sleep 1s
			name-timer c/1 t p
			commit p.s shared
			? timers c/1 => u...
			commit r.a n=2
			? state c/1 => n=2`},
		{"the last timer takes the key along", `
			import c/1 timer:t=s/1s
			sleep 1s
			name-timer c/1 t p
			commit p.s shared
			? state c/1 => none`},
		{"another call commits with the fence that it has renewed", `
			trigger r c.a sticky=c/1
			trigger p c.s sticky=c/1
			renew-fence p.s 1
			commit r.a n=1
			? r => COMPLETED`},
	})
}

func TestCallLearnsOfANewInstance(t *testing.T) {
	const second = "complete long.a\ncomplete next.a\n"
	const third = "trigger r c.a sticky=c/1\n? instance r.a => "
	playWithRestores(t, longCall, []scenario{
		{"only the first call", "complete long.a\n? instance long.a => 1 new=true\n? instance next.a => 1 new=false"},
		{"also after a failed call", "fail long.a\n? instance next.a => 1 new=true"},
		{"also after a shared call", second + "release-key c/1\nfree c/1\ntrigger p c.s sticky=c/1\ncomplete p.s\n" + third + "2 new=true"},
		{"after a lost worker", second + "lose one\nworker two 1" + sharedWorker + third + "2 new=true"},
		{"after a renewed fence", "complete long.a\nrenew-fence next.a 1\n? instance next.a => 2 new=true\ncomplete next.a\n" + third + "2 new=false"},
	})
	playWithRestores(t, sharedClass, []scenario{
		{"after a restart of the worker", "worker one 1 identity=i incarnation=1" + sharedWorker + `
			trigger first c.a sticky=c/1
			complete first.a
			lose one
			worker one 1 identity=i incarnation=2` + sharedWorker + third + "2 new=true"},
	})
}

func TestSharedSlotsDoNotLowerTheLoadOfAWorker(t *testing.T) {
	newStoredPlayer(t, sharedClass+`
		worker small 2 plain shared-slots=100
		worker large 10 plain
		trigger first plain
		trigger second plain
		? slots large => default 1 of 10
		trigger third plain
		? third.a => ASSIGNED attempt=0 on large LEAST_LOADED`)
}
