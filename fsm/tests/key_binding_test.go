package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// The wall time of these scenarios begins at 0, so the first fences are 1, 2 and so on.
const chatWorkflows = `
	workflow say NONE a:timeout=1h;schedule=1h
	workflow turn NONE a:runlimit=1;retries=1;backoff=2;timeout=1h
	workflow each NONE a:runlimit=1;key=input.chat;timeout=1h
	workflow pair NONE a b<a
	workflow forget NONE a:timeout=1h
`

// playChats plays scenarios after the registration of chatWorkflows.
func playChats(t *testing.T, all []scenario) {
	t.Helper()
	for i := range all {
		all[i].text = chatWorkflows + all[i].text
	}
	playScenarios(t, all)
}

// The scheduler may have chosen a task run before its key began to close.
func TestAssignmentOfHeldRunIsRefused(t *testing.T) {
	playChats(t, []scenario{{"while a started run keeps the closing key", `
		worker one 2 say
		trigger r1 say sticky=c/1
		release-key c/1
		trigger r2 say sticky=c/1
		assign r2.a one
		? refusal => STALE task_run_id "...": KEY_CLOSING...`}})
}

func TestRunsOfKeyStayOnItsWorker(t *testing.T) {
	playChats(t, []scenario{
		{"the key is cold until a task completes", `
			worker one 2 say
			trigger r1 say sticky=c/1
			worker two 2 say
			trigger r2 say sticky=c/1
			trigger r3 say sticky=c/1
			trigger other say sticky=d/1
			? gets r2.a => one cold 1
			? gets other.a => two cold 2
			? why r3.a => PIN_WORKER_FULL...
			? pin r3 => HARD one (sticky key)...
			fail r1.a
			? gets r3.a => one cold 1
			complete r2.a
			complete r3.a
			? key c/1 => one idle
			trigger r4 say sticky=c/1
			? gets r4.a => one warm 1`},
		{"first runs that race get one binding, and keep their order at a limit", `
			trigger r1 turn sticky=c/1
			trigger r2 turn sticky=c/1
			trigger r3 turn sticky=c/1
			worker one 2 turn
			worker two 2 turn
			trigger r4 turn sticky=c/1
			fail r1.a
			? why r2.a => CONCURRENCY_LIMIT...
			sleep 2s
			complete r1.a
			? gets r2.a => one warm 1
			complete r2.a
			? r3.a => ASSIGNED attempt=0 on one PINNED
			? r4.a => QUEUED attempt=0`},
		{"runs with both strategies start together", `
			workflow soft SOFT a
			trigger r1 say sticky=c/1
			trigger r2 soft sticky=c/1
			worker one 2 say soft
			? gets r2.a => one cold 1`},
		{"an assignment to another worker is refused", `
			worker one 1 say
			trigger r1 say sticky=c/1
			worker two 1 say
			trigger r2 say sticky=c/1
			assign r2.a two
			? refusal => ...PINNED_ELSEWHERE(one)
			move r2 two
			? refusal => ...STICKY_KEY_DECIDES(c/1)
			release r2
			? refusal => ...STICKY_KEY_DECIDES(c/1)
			trigger r3 say sticky=c/1 desired=two
			? refusal => ...STICKY_KEY_DECIDES(c/1)
			trigger r3 say sticky=c/1 desired=one
			? refusal => none`},
		{"a SOFT task overflows without the key", `
			set-key say strategy=SOFT
			worker one 1 say
			trigger r1 say sticky=c/1
			worker two 1 say
			trigger r2 say sticky=c/1
			? r2.a => QUEUED attempt=0
			sleep 20s
			? gets r2.a => two away 0
			complete r2.a
			complete r1.a
			trigger r3 say sticky=c/1
			? gets r3.a => one warm 1`},
		{"a child with the key borrows the slot, and one with another key goes elsewhere", `
			worker one 1 say
			trigger r say sticky=c/1
			start r.a
			worker two 1 say
			trigger same say sticky=c/1 parent=r.a key=x
			trigger other say sticky=c/2 parent=r.a key=y
			? gets same.a => one cold 1
			? gets other.a => two cold 2`},
		{"a replay follows the present binding", `
			worker one 1 say
			trigger r1 say sticky=c/1
			complete r1.a
			replay r1
			? gets r1.a => one warm 1
			complete r1.a
			release-key c/1
			worker two 1 say
			trigger r2 say sticky=c/1
			replay r1
			? pin r1 => HARD two...
			complete r2.a
			? gets r1.a => two warm 2`},
		{"a paused workflow holds its runs, also through a hand-over", `
			worker one 1 say
			trigger r1 say sticky=c/1
			trigger r2 say sticky=c/1
			hold say
			drain one
			complete r1.a
			worker two 1 say
			? why r2.a => WORKFLOW_PAUSED(say)
			let-go say
			? gets r2.a => two cold 2`},
	})
}

func TestKeyIsFreedBeforeItStartsElsewhere(t *testing.T) {
	const warm = `
		worker one 2 say forget keys.c=idle=1m,free=forget
		trigger r1 say sticky=c/1
		complete r1.a
		worker two 2 say forget keys.c=free=forget
	`
	playChats(t, []scenario{
		{"after the idle time", warm + `
			sleep 1m
			trigger r2 say sticky=c/1
			? frees => c/1:1:idle:QUEUED
			? why r2.a => KEY_CLOSING(c/1, one, one, idle)
			free c/1
			? gets r2.a => two cold 60000000
			replay free
			? refusal => ...FREE_RUN_NOT_REPEATED(c/1)`},
		{"but a run keeps it warm if the worker hasn't got the free run", warm + `
			pause one
			sleep 1m
			trigger r2 say sticky=c/1
			resume one
			? frees => c/1:1:idle:CANCELLED
			? gets r2.a => one warm 1`},
		{"even if the free run fails", warm + `
			release-key c/1
			trigger r2 say sticky=c/1
			free c/1 failed
			? gets r2.a => two cold 2
			? audit => ops key release c/1 one-> test
			release-key c/9
			? refusal => ...STICKY_KEY_UNKNOWN`},
		{"at the end of a run that releases it", warm + `
			pause one
			trigger r2 say sticky=c/1 release
			trigger r3 pair sticky=c/1
			resume one
			complete r2.a
			? frees => c/1:1:released:QUEUED
			? pin r3 => none`},
		{"in a drain, after started runs and their children", warm + `
			trigger r2 say sticky=c/1
			start r2.a
			drain one
			trigger r3 say sticky=c/1
			trigger child say sticky=c/1 parent=r2.a
			? key c/1 => one finishing drained
			? why r3.a => KEY_CLOSING...
			? gets child.a => one warm 1
			complete child.a
			? frees =>
			complete r2.a
			? frees => c/1:1:drained:QUEUED
			? worker one => live epoch=1 draining
			free c/1
			? worker one => lost epoch=1 draining drained
			? gets r3.a => two cold 2`},
		{"in a drain, those with waiting runs first", `
			worker one 1 say forget keys.c=free=forget
			trigger r1 say sticky=c/1
			complete r1.a
			trigger r2 say sticky=c/2
			complete r2.a
			trigger r3 say sticky=c/3
			complete r3.a
			drain one
			trigger r4 say sticky=c/3
			? frees => c/1:1:drained:QUEUED
			free c/1
			? key c/3 => one freeing drained
			resume one
			free c/3
			? key c/2 => one idle`},
		{"but not before its turn in a drain that is called off", `
			worker one 1 say forget keys.c=idle=1m,free=forget
			trigger r1 say sticky=c/2
			complete r1.a
			sleep 50s
			trigger r2 say sticky=c/1
			complete r2.a
			trigger r3 say sticky=c/2
			complete r3.a
			drain one
			? key c/1 => one freeing drained
			sleep 15s
			resume one
			free c/1
			? key c/2 => one idle`},
		{"in a drain until idle", warm + `
			drain-keys one UNTIL_IDLE
			drain one 1h
			trigger r2 say sticky=c/1
			trigger new say sticky=c/2
			? gets r2.a => one warm 1
			? gets new.a => two cold 2
			complete r2.a
			? worker one => live epoch=1 draining
			sleep 1m
			free c/1
			? worker one => lost epoch=1 draining drained`},
		{"in a drain after a pause, whatever an earlier drain said", warm + `
			drain-keys one UNTIL_IDLE
			pause one
			drain one
			? frees => c/1:1:drained:QUEUED`},
		{"in a drain until idle, when the worker stops", warm + `
			drain-keys one UNTIL_IDLE
			hand-over one
			? frees => c/1:1:drained:QUEUED`},
		{"and its held runs keep their priority at a limit", `
			worker one 2 turn forget keys.c=free=forget
			trigger r1 turn sticky=c/1 release
			trigger low turn sticky=c/1
			trigger high turn sticky=c/1 priority=3
			complete r1.a
			free c/1
			? gets high.a => one cold 2`},
		{"but not after the deadline of a drain", warm + `
			drain one 10s
			trigger r2 say sticky=c/1
			sleep 10s
			? frees => c/1:1:drained:CANCELLED
			? gets r2.a => two cold ...`},
		{"or the drain counts it as unsaved", warm + `
			pause two
			trigger r2 say sticky=c/2
			drain one 10s
			free c/1 failed
			? drain one => drained=false ... unsaved=1 ...
			sleep 10s
			? drain one => drained=true ... unsaved=2
			resume one
			drain one
			? drain one => drained=true deadline=-1ns eta=0s`},
		{"even if an operator has given the free workflow a key", warm + `
			set-key forget key=input.key
			release-key c/1
			? frees => c/1:1:released:QUEUED`},
		{"when it is old, although it is busy", `
			worker one 1 turn forget keys.c=age=1m,free=forget
			trigger r1 turn sticky=c/1
			start r1.a
			trigger r2 turn sticky=c/1
			trigger r3 turn sticky=c/1
			sleep 1m
			complete r1.a
			? frees => c/1:1:aged:QUEUED
			free c/1
			? gets r2.a => one cold 60000000
			? r3.a => QUEUED attempt=0`},
		{"and the timeout of a held run continues", `
			workflow brief NONE a:schedule=10s
			worker one 1 say brief
			trigger r1 say sticky=c/1
			trigger r2 brief sticky=c/1
			sleep 5s
			release-key c/1
			sleep 5s
			? error r2.a => SCHEDULE_TIMEOUT(a, 10s)[KEY_CLOSING(c/1, one, one, released)]`},
		{"whatever its text is", `
			worker one 1 say forget keys.c=free=forget
			trigger r1 say sticky=c/"a\/<ü> release
			complete r1.a
			? frees => c/"a\/<ü>:1:released:QUEUED`},
	})
}

func TestKeyTimers(t *testing.T) {
	used := func(label string, more ...string) []string {
		return append(append([]string{"workflow say NONE a:timeout=1h", "worker one 1 say keys.c=" + label}, more...), "trigger r say sticky=c/1", "start r.a", "sleep 5s")
	}
	const s = time.Second
	checkDeadlines(t, []deadlineCase{
		{"idle by default", arrangeWithCommands(900*s, append(used(""), "complete r.a")...), "key c/1", "one idle", "none"},
		{"idle from the workflow", arrangeWithCommands(20*s, append(used("", "set-key say ttl=20s"), "complete r.a")...), "key c/1", "one idle", "none"},
		{"idle from the label", arrangeWithCommands(30*s, append(used("idle=30s", "set-key say ttl=20s"), "complete r.a")...), "key c/1", "one idle", "none"},
		{"age", arrangeWithCommands(55*s, used("age=1m")...), "key c/1", "one busy", "one finishing aged"},
	})
}

func TestWorkerAtMaxEvictsLongestIdleKey(t *testing.T) {
	const full = `
		worker one 4 say forget keys.c=max=2,free=forget
		trigger r1 say sticky=c/1
		trigger r2 say sticky=c/2
	`
	playChats(t, []scenario{
		{"never a key with runs", full + `
			trigger r3 say sticky=c/3
			trigger again say sticky=c/3
			trigger other say sticky=d/1
			? why r3.a => NO_ROOM_FOR_KEY(c, 1)
			? other.a => ASSIGNED...
			assign r3.a one
			? refusal => ...NO_ROOM_FOR_KEY/WORKER(c)
			complete r2.a
			complete r1.a
			? frees => c/2:2:evicted:QUEUED
			? r3.a => QUEUED attempt=0
			free c/2
			? gets again.a => one cold 4
			? key c/1 => one idle`},
		{"across workers, and at once without a free workflow", `
			worker one 4 say keys.c=max=1
			trigger r1 say sticky=c/1
			worker two 4 say keys.c=max=1
			trigger r2 say sticky=c/2
			complete r2.a
			complete r1.a
			trigger r3 say sticky=c/3
			? keys one => 1
			? keys two => 3`},
		{"one key for each that waits", full + `
			complete r1.a
			complete r2.a
			trigger r3 say sticky=c/3
			trigger r4 say sticky=c/4
			? frees => c/1:1:evicted:QUEUED c/2:2:evicted:QUEUED`},
		{"not while another worker has room", full + `
			complete r1.a
			worker two 1 say
			trigger r3 say sticky=c/3
			trigger r4 say sticky=c/4
			? frees =>
			? why r4.a => SLOTS_FULL(1)`},
	})
}

func TestKeyOfLostWorker(t *testing.T) {
	given := func(first string) string {
		return "worker one 2 say pair forget keys.c=idle=1m,free=forget " + first + `
			trigger r1 say sticky=c/1
			complete r1.a
			worker two 2 say pair forget
		`
	}
	anonymous, named := given(""), given("identity=i generation=g incarnation=p1")
	const halfDone = "trigger r2 pair sticky=c/1 on-lost=%s\ncomplete r2.a\nlose one\n"
	playChats(t, []scenario{
		{"stays while it is idle", anonymous + `
			lose one
			attach one
			trigger r2 say sticky=c/1
			? gets r2.a => one warm 1`},
		{"is freed in time after the worker's return", anonymous + `
			sleep 20s
			trigger r2 say sticky=c/1
			complete r2.a
			sleep 35s
			lose one
			sleep 10s
			attach one
			sleep 14s
			? key c/1 => one idle
			sleep 1s
			? key c/1 => one freeing idle`},
		{"moves with its next run", anonymous + `
			lose one
			trigger r2 say sticky=c/1 on-lost=fail
			? gets r2.a => two cold 2
			? frees =>`},
		{"takes a run without finished work along", anonymous + `
			trigger r2 say sticky=c/1
			start r2.a
			lose one
			? gets r2.a => two cold 2`},
		{"keeps the order of its runs at a limit", `
			worker one 2 turn
			trigger r1 turn sticky=c/1
			complete r1.a
			detach one
			trigger r2 turn sticky=c/1
			trigger r3 turn sticky=c/1
			trigger r4 turn sticky=c/1
			worker two 2 turn
			lose one
			? gets r2.a => two cold 2
			complete r2.a
			? gets r3.a => two warm 2`},
		{"keeps the priority of its runs at a limit", `
			worker one 2 turn
			trigger r1 turn sticky=c/1
			complete r1.a
			detach one
			trigger low turn sticky=c/1
			trigger high turn sticky=c/1 priority=3
			worker two 2 turn
			lose one
			? gets high.a => two cold 2`},
		{"fails a run that would wait for ever", anonymous + fmt.Sprintf(halfDone, "wait") + `
			? error r2.b => PIN_LOST(b)[PIN_WORKER_LOST(...`},
		{"repins a run", named + fmt.Sprintf(halfDone, "repin") + `
			? gets r2.b => two cold 2`},
		{"restarts a run", named + fmt.Sprintf(halfDone, "restart") + `
			? gets r2.a => two cold 2`},
		{"stays with an identity if runs fail", named + fmt.Sprintf(halfDone, "fail") + `
			? r2 => FAILED
			? key c/1 => one idle`},
		{"is warm for a new process, with a new fence", named + fmt.Sprintf(halfDone, "wait") + `
			worker one 2 say pair identity=i generation=g incarnation=p2
			? gets r2.b => one warm 2`},
		{"moves if the state is gone", named + `
			lose one
			trigger r2 say sticky=c/1
			? why r2.a => PIN_WORKER_LOST...
			register three 2 say identity=i generation=h incarnation=p2
			? gets r2.a => two cold 2`},
		{"moves after the idle time", named + `
			lose one
			sleep 30s
			trigger r2 say sticky=c/1
			sleep 30s
			? gets r2.a => two cold ...`},
		{"moves if it was closing", named + `
			release-key c/1
			trigger r2 say sticky=c/1
			lose one
			? frees => c/1:1:released:CANCELLED
			? gets r2.a => two cold 2`},
		{"moves with a paused run if the restart is called off", named + `
			drain-keys one KEEP
			hold say
			trigger r2 say sticky=c/1 on-lost=repin
			resume one
			? key c/1 => none`},
		{"waits for a restart that keeps the keys", named + `
			drain-keys one KEEP
			trigger r2 say sticky=c/1 on-lost=repin
			? worker one => lost epoch=1 draining drained
			? why r2.a => KEY_WORKER_AWAY(c/1, one, one)
			worker one 2 say identity=i generation=g incarnation=p2
			? gets r2.a => one warm 2`},
	})
}

func TestKeyDuringDeploy(t *testing.T) {
	const deployed = `
		workflow chat NONE a
		worker old 2 chat
		trigger r1 chat sticky=c/1
		complete r1.a
		workflow chat NONE a b<a
		worker new 2 chat:a chat:b
	`
	playChats(t, []scenario{
		{"an old worker serves its keys with its version", deployed + `
			trigger r2 chat sticky=c/1
			trigger r3 chat sticky=c/2
			complete r2.a
			? r2 => COMPLETED
			? gets r3.a => new cold 2
			drain old
			trigger r4 chat sticky=c/1
			complete r4.a
			? gets r4.b => new warm 3`},
		{"a child of a started run gets the version of the draining worker", deployed + `
			trigger r2 chat sticky=c/1
			start r2.a
			drain old
			trigger child chat sticky=c/1 parent=r2.a
			complete child.a
			? child => COMPLETED`},
		{"but not with a version that has another key", deployed + `
			workflow chat NONE a:key=input.chat b<a
			trigger r2 chat sticky=c/1
			? gets r2.a => new cold 2`},
		{"a chosen worker gets its version too", `
			workflow chat HARD a
			worker old 2 chat
			workflow chat HARD a b<a
			trigger r chat desired=old
			complete r.a
			? r => COMPLETED`},
		{"the key moves when only another worker can run its next run", deployed + `
			trigger r2 pair sticky=c/1
			? why r2.a => PIN_AFFINITY_CONFLICT(...)[ACTION_MISSING(pair:a)]
			worker half 2 pair:a
			? key c/1 => old busy
			worker third 2 pair
			? gets r2.a => third cold 2`},
		{"a run doesn't start on a worker that can't finish it", `
			worker half 2 say pair:a
			trigger r1 say sticky=c/1
			trigger r2 pair sticky=c/1
			? why r2.a => PIN_AFFINITY_CONFLICT(...)[ACTION_MISSING(pair:b)]`},
	})
}

func TestRestoreMakesKeysCold(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(chatWorkflows + `
		worker one 1 say
		trigger r1 say sticky=c/1
		complete r1.a
		restore-backup
		attach one
		sleep 1s
		trigger r2 say sticky=c/1
		? gets r2.a => one cold 1000000
		complete r2.a
		trigger r3 say sticky=c/1
		? gets r3.a => one warm 1000000`)
}

func TestInvalidKeysAndSettingsAreRefused(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(chatWorkflows + "workflow many NONE a:batch=2/1s\nworkflow a/b NONE a\nmax-keys 1\ntrigger r say sticky=c/" + strings.Repeat("k", 256))
	for _, c := range [][2]string{
		{"trigger x say sticky=c/", "MUST_NOT_BE_EMPTY/STICKY_KEY"},
		{"trigger x say sticky=c/" + strings.Repeat("k", 257), "TOO_LARGE/STICKY_KEY(256, 257)"},
		{"trigger x say sticky=c/a\x00", "STICKY_KEY_NOT_TEXT"},
		{"trigger x say sticky=/1", "KEY_SPACE_INVALID"},
		{"trigger x many sticky=c/1", "STICKY_KEY_OF_BATCH(a)"},
		{"trigger x say sticky=c/2", "TENANT_LIMIT/STICKY_KEYS(1, 1,"},
		{"set-key many key=input.x", "STICKY_KEY_OF_BATCH(a)"},
		{"set-key a/b key=input.x", "KEY_SPACE_INVALID"},
		{"set-key say ttl=999ms", "KEY_OPTION_OUT_OF_RANGE/TIME"},
		{"worker w 1 say keys.c=max=0", "KEY_OPTION_OUT_OF_RANGE/MAX"},
		{"worker w 1 say keys.c=idle=8d", "KEY_OPTION_OUT_OF_RANGE/TIME"},
		{"worker w 1 say keys.c=age=5", "KEY_OPTION_OUT_OF_RANGE/TIME"},
		{"worker w 1 say keys.c=max=1,max=2", "KEY_OPTION_UNKNOWN(max=2)"},
		{"worker w 1 say keys.c=free", "KEY_OPTION_UNKNOWN(free)"},
		{"worker w 1 say keys.c=state=disk", "KEY_OPTION_UNKNOWN(state=disk)"},
		{"worker w 1 say keys.=max=1", "KEY_SPACE_INVALID"},
	} {
		if p.playLines(c[0]); !strings.Contains(describeRefusal(p.last.Refusal), c[1]) {
			t.Errorf("%.40s: the refusal is %.200s, want %s", c[0], describeRefusal(p.last.Refusal), c[1])
		}
	}
	p.playText("set-key say key=input.chat\ntrigger x say\n? refusal => ...VERDICT_OLD\ncancel r\ntrigger x say sticky=c/2\n? refusal => none")
}

// No command pins or holds more than 1,000 runs of a key, and the others follow in their order.
func TestLongLineOfOneKey(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(chatWorkflows)
	p.skipsInvariantChecks = true
	for i := range 1003 {
		p.playLines(fmt.Sprintf("trigger r%d say sticky=c/1", i))
	}
	p.skipsInvariantChecks = false
	p.playText(`
		worker one 1 say
		? why r1000.a => PIN_WORKER_FULL...
		? why r1001.a => BEHIND_IN_QUEUE/KEY(c/1, 1000)
		cancel r5
		? pin r1001 => HARD one...
		? pin r1002 => none`)
}

// A drain or a loss handles only some keys in its own entry, and forgets none.
func TestManyKeysLeaveInSteps(t *testing.T) {
	const keys = 300
	for _, c := range []struct {
		name, last string
		isIdle     bool
	}{{"idle keys in a drain", "drain one", true}, {"busy keys at a loss", "lose one", false}} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(chatWorkflows + "worker one 1 say")
			p.skipsInvariantChecks = true
			for i := range keys {
				p.playLines(fmt.Sprintf("trigger r%d say sticky=c/%d", i, i), fmt.Sprintf("complete r%d.a", i))
			}
			for i := 0; i < keys && !c.isIdle; i++ {
				p.playLines(fmt.Sprintf("trigger again%d say sticky=c/%d", i, i))
			}
			p.skipsInvariantChecks = false
			p.playLines(c.last)
			if left := p.m.Peek().CountBindings(); left == 0 || left == keys {
				t.Errorf("%d of %d keys are left after the first entry", left, keys)
			}
			p.playLines("sleep 1ms")
			if left := p.m.Peek().CountBindings(); left != 0 || p.worker("one").Lease.State != state.LeaseLost {
				t.Errorf("%d keys are left, and the lease is %s", left, p.worker("one").Lease.State)
			}
		})
	}
}

// A restart that keeps the keys, or a short loss, must not cost a key its free run.
func TestKeyIsFreedDespiteRestart(t *testing.T) {
	used := func(label string) string {
		return "worker one 1 say pair forget keys.c=free=forget," + label + ` identity=i generation=g incarnation=p1
			trigger r1 say sticky=c/1
			complete r1.a
		`
	}
	playChats(t, []scenario{
		{"if it was closing", used("idle=1m") + `
			trigger r2 say sticky=c/1
			release-key c/1
			drain-keys one KEEP
			complete r2.a
			? frees => c/1:1:released:QUEUED
			free c/1
			? worker one => lost epoch=1 draining drained`},
		{"if the last run releases it", used("idle=1m") + `
			trigger r2 say sticky=c/1 release
			drain-keys one KEEP
			complete r2.a
			? frees => c/1:1:released:QUEUED`},
		{"if it waits for its turn", used("idle=1m") + `
			trigger r2 say sticky=c/2
			complete r2.a
			release-key c/1
			release-key c/2
			drain-keys one KEEP
			free c/1
			? key c/2 => one freeing released`},
		{"if its idle time ends meanwhile", used("idle=1m") + `
			sleep 55s
			drain-keys one KEEP
			sleep 10s
			worker one 1 say forget keys.c=free=forget,idle=1m identity=i generation=g incarnation=p2
			sleep 50s
			? frees => c/1:1:idle:QUEUED`},
		{"if it becomes too old meanwhile", used("age=1m") + `
			sleep 55s
			trigger r2 pair sticky=c/1
			complete r2.a
			lose one
			sleep 10s
			attach one
			complete r2.b
			? r2 => COMPLETED
			? frees => c/1:1:aged:QUEUED`},
	})
}

// A SOFT run needs neither its key nor its worker, so a restart doesn't wait for it, and it doesn't wait for the restart.
func TestSoftRunDuringRestart(t *testing.T) {
	const restart = "worker one 1 say soft forget keys.c=free=forget,idle=1m identity=i generation=g incarnation="
	started := func(options string) string {
		return `workflow soft SOFT a:retries=1;backoff=2 b<a
			` + restart + `p1
			trigger r1 say sticky=c/1
			complete r1.a
			trigger r2 soft sticky=c/1 ` + options + `
			worker two 1 say soft forget
			drain-keys one KEEP
		`
	}
	playChats(t, []scenario{
		{"its next task runs elsewhere, and the key stays", started("") + `
			complete r2.a
			? worker one => lost epoch=1 draining drained
			? gets r2.b => two away 0
			complete r2.b
			trigger r3 say sticky=c/1
			` + restart + `p2
			? gets r3.a => one warm 2`},
		{"the key stays whatever on_lost says", started("on-lost=repin") + `
			complete r2.a
			? key c/1 => one busy`},
		{"the key stays if a task is queued later", started("") + `
			fail r2.a
			? worker one => lost epoch=1 draining drained
			sleep 10s
			? gets r2.a => two away 0
			? key c/1 => one busy`},
		{"the key moves if the worker stays away for the idle time", started("") + `
			complete r2.a
			complete r2.b
			trigger r3 say sticky=c/1
			sleep 59s
			? key c/1 => one busy
			sleep 1s
			? gets r3.a => two cold ...`},
		{"the restart waits for a run that releases the key", started("release") + `
			complete r2.a
			? worker one => live epoch=1 draining
			complete r2.b
			? frees => c/1:1:released:QUEUED
			free c/1
			? worker one => lost epoch=1 draining drained`},
	})
	t.Run("before level 9, the key moves", func(t *testing.T) {
		p := &scenarioPlayer{testCluster: newTestClusterAt(t, 8)}
		p.playText(chatWorkflows + started("release") + `
			complete r2.a
			? gets r2.b => two cold 2`)
	})
}

// All slots of the worker belong to a parent, and its child has another key.
func TestParentLendsItsSlotForKeyOfChild(t *testing.T) {
	given := func(label string) string {
		return "worker one 1 say turn forget keys.c=free=forget," + label + `
			trigger r1 say sticky=c/1
			complete r1.a
			trigger r say
			start r.a
		`
	}
	playChats(t, []scenario{
		{"if the key is closing", given("idle=1m") + `
			sleep 1m
			release-key c/1
			trigger child turn sticky=c/1 parent=r.a
			free c/1
			? gets child.a => one cold ...
			complete child.a
			trigger other say
			? other.a => QUEUED attempt=0`},
		{"if another key must make room", given("max=1") + `
			trigger child say sticky=c/2 parent=r.a
			free c/1
			? gets child.a => one cold 2`},
		{"if the key waits for the free run of another key", given("max=2") + `
			release-slot r.a
			trigger r2 say sticky=c/2
			complete r2.a
			trigger parent say
			start parent.a
			release-key c/1
			release-key c/2
			trigger child say sticky=c/2 parent=parent.a
			free c/1
			free c/2
			? gets child.a => one cold 3`},
		{"but not to a free run that the child doesn't need", given("max=2") + `
			release-key c/1
			trigger child say sticky=c/2 parent=r.a
			? gets child.a => one cold 2`},
		{"even if another free run is too large", `
			workflow big NONE a:slots=2
			worker one 2 say forget big keys.b=free=big keys.c=free=forget
			trigger r1 say sticky=b/1
			trigger r2 say sticky=c/1
			complete r1.a
			complete r2.a
			trigger parent say
			trigger other say
			release-key b/1
			release-key c/1
			trigger child say sticky=c/1 parent=parent.a
			free c/1
			? gets child.a => one cold 3`},
		{"if a busy key must first become idle", given("max=1") + `
			trigger busy say sticky=c/1
			trigger child say sticky=c/2 parent=r.a
			complete busy.a
			free c/1
			? gets child.a => one cold 2`},
		{"but not for a space without room", `
			worker one 2 say keys.c=max=1
			trigger busy say sticky=c/1
			trigger r say
			trigger first say sticky=c/2 parent=r.a key=x
			? first.a => QUEUED attempt=0
			trigger second say sticky=d/2 parent=r.a key=y
			? gets second.a => one cold 2`},
	})
}

// The scheduler first finds room for the child on another worker, and then gives this room to an older run.
func TestChildBorrowsIfOlderRunTakesOtherWorker(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(chatWorkflows + `
		worker one 1 say
		trigger r say
		start r.a
		no-scheduler
		worker two 1 say
		trigger older say
		trigger child say sticky=c/2 parent=r.a`)
	p.withoutScheduler = false
	p.apply()
	p.playText("? older.a => ASSIGNED attempt=0 on two...\n? gets child.a => one cold 1")
}

func TestRunStaysWithKeyIfItCouldWaitForEver(t *testing.T) {
	const bothStarted = `
		worker one 4 say turn pair forget keys.c=free=forget identity=i generation=g incarnation=p1
		trigger left say sticky=c/1
		trigger right say sticky=c/2
		start left.a
		start right.a
		worker two 4 say turn pair
	`
	playChats(t, []scenario{
		{"two parents call each other's keys in a drain", bothStarted + `
			drain one
			trigger toRight say sticky=c/2 parent=left.a
			trigger toLeft say sticky=c/1 parent=right.a
			? gets toRight.a => one cold 2
			? gets toLeft.a => one cold 1`},
		{"or have called them before", bothStarted + `
			pause one
			trigger toRight say sticky=c/2 parent=left.a
			trigger toLeft say sticky=c/1 parent=right.a
			drain one
			? gets toRight.a => one cold 2
			? gets toLeft.a => one cold 1`},
		{"other runs stay held", bothStarted + `
			drain one
			trigger older turn sticky=c/2
			trigger child turn sticky=c/2 parent=left.a
			? gets child.a => one cold 2
			complete child.a
			complete right.a
			? why older.a => KEY_CLOSING...
			? frees => c/2:2:drained:QUEUED`},
		{"earlier children of the parent come first", bothStarted + `
			release-key c/2
			trigger first turn sticky=c/2 parent=left.a key=x
			? why first.a => KEY_CLOSING...
			release-key c/1
			trigger second turn sticky=c/2 parent=left.a key=y
			? gets first.a => one cold 2
			? why second.a => CONCURRENCY_LIMIT...`},
		{"the calls wait for the end of a pause", bothStarted + `
			drain one
			hold pair
			trigger toRight pair sticky=c/2 parent=left.a
			let-go pair
			? gets toRight.a => one cold 2`},
		{"not if the worker can't run it", bothStarted + `
			workflow foreign NONE a
			drain one
			trigger child foreign sticky=c/2 parent=left.a
			complete right.a
			? frees => c/2:2:drained:QUEUED`},
		{"it follows the key from a lost worker if it hasn't started", bothStarted + `
			drain one 10s
			detach one
			trigger child say sticky=c/2 parent=left.a on-lost=fail
			lose one
			? gets child.a => two cold ...`},
		{"a free run calls a key that waits for its turn", `
			worker one 1 say forget keys.c=free=forget
			trigger r1 say sticky=c/1
			complete r1.a
			trigger r2 say sticky=c/2
			complete r2.a
			drain one
			free c/1 started
			trigger child say sticky=c/2 parent=free.a
			? gets child.a => one warm 2`},
		{"a restart waits for its parent, and its key was closing as idle", `
			worker one 1 say forget keys.c=free=forget,idle=1m identity=i generation=g incarnation=p1
			trigger r1 say sticky=c/1
			complete r1.a
			trigger parent say
			start parent.a
			sleep 1m
			drain-keys one KEEP
			trigger child say sticky=c/1 parent=parent.a
			? gets child.a => one warm 1`},
		{"a deploy has removed its task, and the worker restarts", `
			workflow chat NONE before
			worker old 1 say chat identity=i generation=g incarnation=p1
			trigger r1 chat sticky=c/1
			workflow chat NONE after
			trigger older say sticky=c/1
			trigger r2 chat sticky=c/1
			trigger later say sticky=c/1
			drain-keys old KEEP
			complete r1.before
			complete older.a
			complete r2.before
			? r2 => COMPLETED
			? why later.a => KEY_WORKER_AWAY...`},
		{"not for a parent whose own key stays", bothStarted + `
			release-key c/2
			trigger child say sticky=c/2 parent=left.a
			? why child.a => KEY_CLOSING...`},
		{"not if the key waits only for its free run", bothStarted + `
			complete right.a
			drain one
			trigger child say sticky=c/2 parent=left.a
			free c/2
			? gets child.a => two cold 3`},
		{"the restart of its worker waits for its parent", bothStarted + `
			complete left.a
			complete right.a
			pause two
			trigger parent say
			start parent.a
			drain-keys one KEEP
			trigger child say sticky=c/2 parent=parent.a
			complete child.a
			complete parent.a
			? worker one => lost epoch=1 draining drained
			? key c/2 => one idle`},
		{"it has kept its place through a loss", `
			worker one 1 turn
			trigger first turn sticky=c/1
			lose one
			trigger parent say sticky=c/1 priority=3
			worker two 1 say turn
			start parent.a
			release-key c/1
			trigger child turn sticky=c/1 parent=parent.a
			release-slot parent.a
			complete first.a
			? gets child.a => two warm 2`},
		{"a deploy has removed its task", `
			workflow chat NONE before
			worker old 1 chat
			trigger r1 chat sticky=c/1
			workflow chat NONE after
			worker new 1 chat:after
			trigger r2 chat sticky=c/1
			drain old
			trigger r3 chat sticky=c/1
			complete r1.before
			complete r2.before
			? r2 => COMPLETED
			? gets r3.after => new cold 2`},
	})
}

func TestSlotReturnsThroughChainOfLoans(t *testing.T) {
	playChats(t, []scenario{{"if the task in the middle ends first", `
		worker one 1 say
		trigger parent say sticky=c/1
		trigger child say sticky=c/1 parent=parent.a
		trigger grandchild say sticky=c/1 parent=child.a
		trigger other say
		complete child.a
		complete grandchild.a
		? other.a => QUEUED attempt=0
		complete parent.a
		? other.a => ASSIGNED...`}})
}

func TestCallsBetweenFullWorkersDontDeadlock(t *testing.T) {
	// Each worker has one key in both spaces, and its only slot belongs to a parent.
	const full = `
		worker one 1 say each
		trigger u1 say sticky=c/1
		complete u1.a
		trigger left say sticky=room/1
		worker two 1 say each
		trigger u2 say sticky=c/2
		complete u2.a
		trigger right say sticky=room/2
		start left.a
		start right.a
	`
	playChats(t, []scenario{
		{"a parent lends nothing while the other worker works", full + `
			trigger toTwo say sticky=c/2 parent=left.a
			trigger plain say sticky=c/1
			? toTwo.a => QUEUED attempt=0
			? plain.a => QUEUED attempt=0`},
		{"nor while a new key waits for a worker that works", full + `
			worker three 1 pair
			trigger busy pair
			trigger child pair sticky=c/9 parent=left.a
			trigger toOne say sticky=c/1 parent=right.a
			? toOne.a => QUEUED attempt=0`},
		{"but it does when both are stalled", full + `
			trigger plain say sticky=c/1
			trigger toTwo say sticky=c/2 parent=left.a
			trigger toOne say sticky=c/1 parent=right.a
			? gets toOne.a => one warm 1
			? plain.a => QUEUED attempt=0
			? toTwo.a => QUEUED attempt=0
			complete toOne.a
			complete right.a
			? gets toTwo.a => two warm 3`},
		{"also to the run before the child at a limit", full + `
			trigger before1 each sticky=c/1
			trigger before2 each sticky=c/2
			trigger toTwo each sticky=c/2 parent=left.a
			trigger toOne each sticky=c/1 parent=right.a
			? gets before1.a => one warm 1
			complete before1.a
			? gets toOne.a => one warm 1`},
		{"a parent's own child doesn't overtake at a limit either", `
			worker one 2 say each
			trigger first each sticky=c/1
			complete first.a
			trigger parent say
			trigger other say
			trigger older each sticky=c/1
			trigger child each sticky=c/1 parent=parent.a
			? child.a => QUEUED attempt=0
			? gets older.a => one warm 1
			complete older.a
			? gets child.a => one warm 1`},
		{"an ancestor lends to a call that returns to its worker", full + `
			complete right.a
			trigger middle say sticky=c/2 parent=left.a
			start middle.a
			trigger back say sticky=c/1 parent=middle.a
			? gets back.a => one warm 1`},
	})
}
