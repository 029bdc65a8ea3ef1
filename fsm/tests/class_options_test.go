package fsm_test

import (
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/scheduler/explain"
)

// smallWorker is like classWorker, with room for one key that is idle after a minute.
const smallWorker = " c.a c.b c-free keys.c=free=c-free,state=memory,max=1,idle=1m\n"

func TestKeysGoOnlyToTheNewestVersion(t *testing.T) {
	const given = classWorkflows + `
		worker old 5 class.c=1` + classWorker + `
		trigger first c.a sticky=c/old
		complete first.a
		worker new 1 class.c=2` + smallWorker
	const call = "\ntrigger r c.a sticky=c/1\n"
	playWithRestores(t, given, []scenario{
		{"a new key", call + "? gets r.a => new cold 2"},
		{"a key stays with its old worker", "trigger r c.a sticky=c/old\n? gets r.a => old warm 1"},
		{"the state machine refuses an old worker", "no-scheduler" + call + "assign r.a old\n? refusal => ...NEWER_VERSION_AWAITED/WORKER(c)"},
		{"a worker without a version is older", "worker plain 5" + classWorker + "\npause new" + call + "? r.a => QUEUED attempt=0"},
		{"another tenant's or class's version doesn't count", "worker other 1 class.b=9 class.d=9" + call + "? gets r.a => new cold 2"},
		{"it waits for room, and evicts only there", `
			trigger busy c.a sticky=c/2` + call + `
			? why r.a => NO_ROOM_FOR_KEY(c, 1)
			complete busy.a
			? frees => c/2:2:evicted:QUEUED
			free c/2
			? gets r.a => new cold 3`},
		{"it waits while the new worker reconnects", "detach new" + call + `
			? why r.a => NEWER_VERSION_AWAITED(c, 2)
			attach new
			? gets r.a => new cold 2`},
		{"it waits while the new worker is paused", "pause new" + call + "? why r.a => NEWER_VERSION_AWAITED(c, 2)"},
		{"a lost worker is a rollback", "detach new" + call + "lose new\n? gets r.a => old cold 2"},
		{"a drain is a rollback", call + `
			drain new
			trigger s c.a sticky=c/1
			complete r.a
			free c/1
			? gets s.a => old cold 3`},
		{"a drained old worker hands over to the new one", `
			worker older 5` + classWorker + `
			drain old
			trigger r c.a sticky=c/old
			free c/old
			? gets r.a => new cold 2`},
		{"a key leaves a worker that returns with older code", `
			worker again 1 identity=i incarnation=1 class.c=2` + smallWorker + `
			pause new` + call + `
			complete r.a
			resume new
			lose again
			worker again 1 identity=i incarnation=2 class.c=1` + smallWorker + `
			trigger s c.a sticky=c/1
			? gets s.a => new cold 3`},
		{"also if the process before it never connected", `
			pause new
			worker again 1 identity=i incarnation=1 class.c=2` + smallWorker + `
			trigger r c.a sticky=c/1 on-lost=wait
			resume new
			lose again
			register again 1 identity=i incarnation=2 class.c=2` + smallWorker + `
			worker again 1 identity=i incarnation=3 class.c=1` + smallWorker + `
			? gets r.a => new cold 3`},
	})
}

func TestClassCanForbidEvictions(t *testing.T) {
	const given = classWorkflows + "worker one 5 class.c=0,no-evict" + smallWorker + `
		trigger first c.a sticky=c/1
		complete first.a
	`
	playWithRestores(t, given, []scenario{
		{"a new key waits for the idle time", `
			trigger r c.a sticky=c/2
			? why r.a => NO_ROOM_FOR_KEY/NO_EVICTION(c, 1)
			sleep 59s
			? key c/1 => one idle
			sleep 1s
			free c/1
			? gets r.a => one cold...`},
		{"or for a release", `
			trigger r c.a sticky=c/2
			release-key c/1
			free c/1
			? gets r.a => one cold 2`},
		{"another worker evicts its younger key", "worker two 5" + smallWorker + `
			trigger second c.a sticky=c/2
			complete second.a
			trigger r c.a sticky=c/3
			? frees => c/2:2:evicted:QUEUED`},
	})
	p := newStoredPlayer(t, given+"trigger r c.a sticky=c/2")
	p.expectRefusal(fsm.NewEviction(p.task("r.a"), testKeyID("c/1")), `STALE key "1": STICKY_KEY_IN_USE`)
}

func TestClassKeepsItsKeysInADrain(t *testing.T) {
	const given = classWorkflows + `
		worker one 5 class.c=0,keeps plain keys.d=free=c-free c.a c.b c-free keys.c=free=c-free,state=memory,idle=1m
		trigger first c.a sticky=c/1
		complete first.a
		trigger other plain sticky=d/1
		complete other.a
		worker two 5` + classWorker + "\n"
	playWithRestores(t, given, []scenario{
		{"until they are idle", `
			drain one 1h
			? frees => d/1:2:drained:QUEUED
			free d/1
			sleep 50s
			trigger r c.a sticky=c/1
			trigger s c.a sticky=c/2
			? gets r.a => one warm 1
			? gets s.a => two cold...
			complete r.a
			sleep 59s
			? key c/1 => one idle
			sleep 1s
			free c/1
			? worker one => lost epoch=1 draining drained`},
		{"until the last tenth of the deadline", `
			drain one 30s
			free d/1
			sleep 26999ms
			? key c/1 => one idle
			sleep 1ms
			? key c/1 => one freeing drained
			free c/1
			? drain one => drained=true deadline=-1ns eta=0s`},
		{"a running call ends first, and the next one moves", `
			drain one 5s
			trigger r c.a sticky=c/1
			trigger s c.a sticky=c/1
			sleep 4s
			? key c/1 => one finishing drained
			complete r.a
			free c/1
			? gets s.a => two cold...`},
		{"a shared call leaves time for the free run", `
			workflow c.b NONE b:key=input.key;shared;timeout=1h
			worker live 1 class.c=1,keeps,shared/b` + classWorker + `
			trigger p c.b sticky=c/2
			start p.b
			drain live 30s
			sleep 27749ms
			? key c/2 => live finishing drained
			sleep 1ms
			? key c/2 => live freeing drained`},
		{"a second drain sets an earlier deadline", `
			drain one
			free d/1
			sleep 10s
			drain one 10s
			drain one 1h
			sleep 9s
			? key c/1 => one freeing drained`},
		{"a drain that is called off hands nothing over", `
			drain one 10s
			free d/1
			resume one
			sleep 20s
			? key c/1 => one idle`},
		{"a lost worker keeps nothing", `
			drain one 1h
			lose one
			trigger r c.a sticky=c/1
			? gets r.a => two cold 3`},
	})
}

func TestCallOfARemovedMethodFailsEarly(t *testing.T) {
	const withoutB = " c.a c-free keys.c=free=c-free,state=memory\n"
	const call = "\ntrigger r c.b sticky=c/1\n"
	const waits = "sleep 1m\n? r.b => QUEUED attempt=0"
	playWithRestores(t, classWorkflows, []scenario{
		{"after two seconds", "worker new 1" + withoutB + call + `
			sleep 1999ms
			? r => QUEUED
			sleep 1ms
			? error r.b => NO_METHOD(c, b)`},
		{"the key's next call runs", "worker new 1" + withoutB + "trigger first c.a sticky=c/1" + call + `
			trigger next c.a sticky=c/1
			complete first.a
			sleep 2s
			? error r.b => NO_METHOD(c, b)
			? gets next.a => new warm 1`},
		{"when the last worker with the method has left", "worker old 1" + classWorker + "\npause old\nworker new 1" + withoutB + call + `
			sleep 7s
			lose old
			sleep 1s
			? error r.b => NO_METHOD(c, b)`},
		{"its key doesn't return to an older version", "worker old 1" + classWorker + "\nworker new 1 class.c=1" + withoutB + `
			trigger first c.a sticky=c/1
			complete first.a` + call + `
			sleep 2s
			? error r.b => NO_METHOD(c, b)
			? key c/1 => new idle`},
		{"not if the key's own old worker is only busy", "worker old 1" + classWorker + `
			trigger first c.a sticky=c/1
			complete first.a
			trigger busy plain
			start busy.a
			worker new 1 class.c=1` + withoutB + call + waits},
		{"not if the draining worker of its parent will take it", "worker old 1" + classWorker + `
			trigger parent plain
			start parent.a
			trigger busy c.b sticky=c/2 parent=parent.a key=1
			start busy.b
			worker new 1` + withoutB + `
			drain old
			trigger r c.b sticky=c/1 parent=parent.a key=2
			trigger other c.b sticky=c/3
			sleep 2s
			? error other.b => NO_METHOD(c, b)
			complete busy.b
			? gets r.b => old cold...`},
		{"not if the worker has it, but isn't stored yet", "worker old 1" + classWorker + "\nworkflow c.b NONE b:key=input.key;turns;stored" + call + waits},
		{"also for a timer", storedMethods + "worker new 1" + withoutB + `
			import c/1 timer:t=b/1s
			sleep 1s
			name-timer c/1 t r
			sleep 2s
			? error r.b => NO_METHOD...`},
		{"not without any worker", call + waits + "\nsleep 4m\n? error r.b => SCHEDULE_TIMEOUT..."},
		{"not while a worker with the method reconnects", "register old 1" + classWorker + "\nworker new 1" + withoutB + call + waits},
		{"not for an ordinary workflow", "worker new 1" + withoutB + "trigger r task sticky=c/1\nsleep 1m\n? r => QUEUED"},
	})
}

func TestParentDoesNotRepeatACallThatRunsAtMostOnce(t *testing.T) {
	const given = classWorkflows + "workflow c.a NONE a:key=input.key;turns;timeout=5s;reassignments=0\nworker one 5" + classWorker + `
		trigger r plain
		trigger kid c.a sticky=c/1 parent=r.a key=k
	`
	const again = "lose one\nworker two 5" + classWorker + "\ntrigger again c.a sticky=c/1 parent=r.a key=k\n"
	playWithRestores(t, given, []scenario{
		{"after a lost worker", again + "? error again.a => REQUEUES/AT_MOST_ONCE..."},
		{"after a timeout", "start kid.a\nsleep 5s\n? kid => FAILED\n" + again + "? same again kid => true"},
		{"after a timeout, and after the call has left the state", "start kid.a\nsleep 5s\narchive\n" + again + "? same again kid => true"},
		{"after a cancellation", "cancel kid\n" + again + "? same again kid => true"},
		{"after an error that forbids a retry", "fail-finally kid.a\n" + again + "? same again kid => true"},
		{"nor the call in between", `
			trigger middle c.b sticky=c/2 parent=r.a key=m
			trigger inner c.a sticky=c/3 parent=middle.b key=k
			fail-finally inner.a
			fail-finally middle.b
			` + again + "trigger second c.b sticky=c/2 parent=r.a key=m\n? same second middle => true"},
		{"but after an error", "fail kid.a\n" + again + "? again.a => ASSIGNED attempt=0 on two..."},
		{"after the call has left the state", "lose one\narchive\n" + strings.TrimPrefix(again, "lose one") + "? same again kid => true"},
	})
}

func TestOptionsOfAMethodFollowTheCodeOfItsWorker(t *testing.T) {
	const (
		plainMethods = "\nworkflow c.a NONE a:key=input.key;turns;timeout=1h\nworkflow c.b NONE b:key=input.key;turns;timeout=1h\n"
		liveMethods  = "\nworkflow c.a NONE a:key=input.key;turns;timeout=1h;reassignments=0\nworkflow c.b NONE b:key=input.key;shared\n"
		liveWorker   = ",shared/b,once/a shared-slots=3" + classWorker + "\n"
		calls        = "\ntrigger r c.a sticky=c/1\ntrigger p c.b sticky=c/1\n"
		isLive       = "? p.b => ASSIGNED attempt=0 on live...\nlose live\n? error r.a => REQUEUES/AT_MOST_ONCE..."
	)
	playWithRestores(t, classWorkflows+liveMethods, []scenario{
		{"an outdated worker has started last", "worker live 5 class.c=2" + liveWorker + plainMethods + "worker old 5" + classWorker + calls + isLive},
		{"also for a key without a worker", "worker live 5 class.c=2" + liveWorker + plainMethods + `
			pause live` + calls + "resume live\n" + isLive},
		{"a rollback without versions", "worker live 5 class.c=0" + liveWorker + plainMethods + "worker new 5" + classWorker + `
			lose new
			pause live` + calls + "resume live\n" + isLive},
		{"a deploy that keeps the version", plainMethods + "worker old 5 class.c=2" + classWorker + liveMethods + "worker live 5 class.c=2" + liveWorker + `
			pause old
			pause live` + calls + "resume live\n" + isLive},
		{"a key that is closing", "worker live 5 class.c=0" + liveWorker + plainMethods + `
			trigger r c.a sticky=c/1
			drain live
			trigger p c.b sticky=c/1
			` + isLive},
		{"a call from before the deploy runs once too", plainMethods + "trigger r c.a sticky=c/1\nworker live 5 class.c=0" + liveWorker + `
			lose live
			? error r.a => REQUEUES/AT_MOST_ONCE...`},
		{"and loses the retries of the older code", `
			workflow c.a NONE a:key=input.key;turns;retries=3
			trigger r c.a sticky=c/1
			worker live 5 class.c=0` + liveWorker + `
			fail r.a
			? r => FAILED`},
		{"a worker without shared methods gets its calls in turn", "worker old 5" + classWorker + calls + `
			? p.b => QUEUED attempt=0
			complete r.a
			? p.b => ASSIGNED attempt=0 on old PINNED`},
	})
}

func TestOldCallsTakeTurnsAfterAllMethodsHaveBecomeShared(t *testing.T) {
	const given = classWorkflows + "worker old 5" + classWorker + `
		workflow task NONE a:timeout=1h
		workflow c.a NONE a:key=input.key;shared
		workflow c.b NONE b:key=input.key;shared
	`
	playWithRestores(t, given, []scenario{
		{"on a worker without shared methods", `
			trigger p c.b sticky=c/1
			trigger q c.a sticky=c/1
			trigger r c.b sticky=c/1
			? q.a => QUEUED attempt=0
			? why q.a => ...limpet.key.c...
			complete p.b
			? q.a => ASSIGNED attempt=0 on old PINNED
			? r.b => QUEUED attempt=0
			complete q.a
			? r.b => ASSIGNED attempt=0 on old PINNED`},
	})
}

func TestPlanOfADrainKnowsWhichVersionGetsTheKeys(t *testing.T) {
	const given = classWorkflows + "worker new 1 class.c=2" + classWorker + `
		trigger first c.a sticky=c/1
		trigger next c.a sticky=c/1
		worker old 5 class.c=1` + classWorker + "\n"
	for name, c := range map[string]struct{ text, want string }{
		"the only worker with the newest version": {"", "old"},
		"another one is paused":                   {"worker other 1 class.c=2" + classWorker + "\npause other", ""},
	} {
		p := newStoredPlayer(t, given+c.text)
		runs := explain.Explainer{}.PlanDrain(p.m.View(), p.worker("new"), 0).GetRuns()
		i := slices.IndexFunc(runs, func(r *limpetv1.PlannedRun) bool { return r.GetRunId() == p.id("next") })
		if i < 0 || runs[i].GetToWorkerName() != c.want {
			t.Errorf("%s: the plan has the runs %v, want the waiting call on the worker %q", name, runs, c.want)
		}
	}
}
