package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// busyKeys fills a worker with the keys c/1 and c/2, which it has got in this order. Each has a running call and a waiting one.
const busyKeys = classWorkflows + `workflow c.read NONE read:key=input.key;shared;timeout=1h
	worker one 5 shared-slots=5 c.read` + classWorker + `,max=2
	trigger a0 c.a sticky=c/1
	complete a0.a
	trigger a1 c.a sticky=c/1
	trigger a2 c.a sticky=c/1
	sleep 1s
	trigger b0 c.a sticky=c/2
	complete b0.a
	trigger b1 c.a sticky=c/2
	trigger b2 c.a sticky=c/2
	start a1.a
	start b1.a
	sleep 10s
`

// tick adds a second log entry after a pause, which shows whether the scheduler does more than it should.
func tick(pause string) string { return "\nsleep " + pause + "\nlabel one tick=" + pause + "\n" }

func TestCallDisplacesTheKeyThatWasHeldLongest(t *testing.T) {
	const waiter = "trigger new c.a sticky=c/3"
	const bothStay = "? key c/1 => one busy\n? key c/2 => one busy\n"
	playWithRestores(t, busyKeys, []scenario{
		{"after ten seconds", waiter + tick("9999ms") + bothStay + tick("1ms") + `
			? key c/1 => one finishing aged
			? key c/2 => one busy
			complete a1.a
			? frees => c/1:1:evicted:...
			free c/1
			? gets new.a => one cold...
			? a2.a => QUEUED attempt=0`},
		{"the displaced key returns when there is room", waiter + tick("10s") + `
			complete a1.a
			free c/1
			complete new.a
			free c/3
			? gets a2.a => one cold...`},
		{"the calls of the displaced key wait anew", waiter + tick("10s") + "complete a1.a\nfree c/1\nstart new.a" + tick("9999ms") +
			"? key c/2 => one busy" + tick("1ms") + "? key c/2 => one finishing aged"},
		{"one key for two calls of a key", waiter + "\ntrigger again c.a sticky=c/3" + tick("10s") + "? key c/2 => one busy"},
		{"two keys for two keys", waiter + "\ntrigger other c.a sticky=c/4" + tick("10s") + "? key c/2 => one finishing aged"},
		{"none for a key that has come later", waiter + "\nsleep 1s\ntrigger other c.a sticky=c/4" + tick("9s") + "? key c/2 => one busy"},
		{"an idle key goes first", waiter + "\nsleep 9s\ncomplete b1.a\ncomplete b2.a" + tick("2s") + "? key c/1 => one busy\n? key c/2 => one freeing evicted"},
		{"not the key that waits for the call", "trigger new c.a sticky=c/3 parent=a1.a" + tick("10s") + "? key c/1 => one busy\n? key c/2 => one finishing aged"},
		{"not for a sticky workflow", "trigger new plain sticky=c/3" + tick("1m") + bothStay},
		{"not for a paused method", waiter + "\nhold c.a" + tick("1m") + bothStay},
		{"not for a call that was cancelled", waiter + "\ncancel new" + tick("1m") + bothStay},
		{"not if another worker has room", waiter + "\nworker two 1" + classWorker + tick("1m") + bothStay},
	})
}

func TestMetricsCountADisplacedKeyAsEvicted(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(busyKeys + "trigger new c.a sticky=c/3" + tick("10s") + "complete a1.a\nno-scheduler\nfree c/1")
	var ends []state.KeyEnd
	for _, news := range currentNews(p.m) {
		if news.Kind == fsm.KeyFreed {
			ends = append(ends, news.KeyEnd)
		}
	}
	if len(ends) != 1 || ends[0] != state.KeyEvicted {
		t.Errorf("got the ends %v, want one eviction", ends)
	}
}

func TestKeyStaysAsLongAsItsFirstCallHasTaken(t *testing.T) {
	const given = classWorkflows + "worker one 5" + classWorker + `,max=1
		trigger first c.a sticky=c/1
		trigger second c.a sticky=c/1
		trigger new c.a sticky=c/2
		start first.a`
	stays := func(load, almost string) string {
		return tick(load) + "? key c/1 => one busy\ncomplete first.a\nstart second.a" + tick(almost) + "? key c/1 => one busy" + tick("1ms") + "? key c/1 => one finishing aged"
	}
	playWithRestores(t, given, []scenario{
		{"at least ten seconds", stays("1s", "9999ms")},
		{"after a slow load", stays("30s", "29999ms")},
		{"at most a minute", stays("2m", "59999ms")},
		{"after a failed call", strings.Replace(stays("1s", "9999ms"), "complete", "fail", 1)},
		{"a cancelled call that never ran doesn't count", "cancel second" + tick("1m") + "? key c/1 => one busy"},
	})
}

func TestKeyWithOneEndlessSharedCallIsDisplacedAfterAMinute(t *testing.T) {
	playWithRestores(t, classWorkflows+"workflow c.read NONE read:key=input.key;shared;timeout=1h", []scenario{{"by a call", `
		worker one 5 shared-slots=5 c.read` + classWorker + `,max=1
		trigger stream c.read sticky=c/1
		start stream.read
		trigger new c.a sticky=c/2` + tick("59999ms") + "? key c/1 => one busy" + tick("1ms") + "sleep 5s\nfree c/1\n? gets new.a => one cold..."}})
}

func TestCallBehindABacklogMakesRoomOnlyOnce(t *testing.T) {
	playWithRestores(t, classWorkflows, []scenario{{"on one of two workers", `
		worker one 1` + classWorker + `,max=1
		trigger a c.a sticky=c/1
		worker two 1` + classWorker + `,max=1
		trigger b c.a sticky=c/2
		complete a.a
		trigger p1 plain
		complete b.a
		trigger p2 plain
		start p1.a
		start p2.a
		trigger p3 plain
		trigger p4 plain
		trigger new c.a sticky=c/3
		complete p1.a
		free c/1
		start p3.a
		sleep 30s
		complete p2.a
		? key c/2 => two idle
		? p4.a => ASSIGNED...
		complete p3.a
		? gets new.a => one cold...`}})
}

func TestKeyOfAWorkflowIsNotDisplaced(t *testing.T) {
	playWithRestores(t, classWorkflows+"worker one 5"+classWorker+",max=1", []scenario{{"by a call", `
		trigger first task sticky=c/1
		trigger second task sticky=c/1
		complete first.a
		start second.a
		trigger new c.a sticky=c/2` + tick("1m") + "? key c/1 => one busy"}})
}

func TestWaitForRoomHasATimer(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(busyKeys + "trigger new c.a sticky=c/3")
	queuedAt := p.m.Peek().Now()
	for _, step := range []struct {
		pause string
		want  time.Duration
	}{{"9s", 10 * time.Second}, {"8s", 20 * time.Second}} {
		if p.playText("sleep " + step.pause); p.task("new.a").Deadline.Sub(queuedAt).Round(time.Millisecond) != step.want {
			t.Errorf("got the next timer %s after the call, want %s", p.task("new.a").Deadline.Sub(queuedAt), step.want)
		}
	}
}

func TestSecondKeyLeavesIfTheFirstIsInALongCall(t *testing.T) {
	const given = busyKeys + "trigger b3 c.a sticky=c/2\ntrigger new c.a sticky=c/3\nsleep 10s\nlabel one x=y\n"
	playWithRestores(t, given, []scenario{
		{"not before twenty seconds", "sleep 9999ms\ncomplete b1.a\n? b2.a => ASSIGNED...\n? key c/2 => one busy"},
		{"not during its own call", tick("1m") + "? key c/2 => one busy"},
		{"although it has shared calls", `
			trigger s c.read sticky=c/2
			start s.read
			sleep 10s
			complete b1.a
			? key c/2 => one finishing aged
			sleep 5s
			free c/2
			? gets new.a => one cold...`},
		{"between two calls", `
			sleep 10s
			complete b1.a
			? key c/2 => one freeing aged
			free c/2
			? gets new.a => one cold...`},
	})
}

func TestWaitingKeysShareThePlacesOfSeveralWorkers(t *testing.T) {
	worker := func(name string) string { return plainWorker(name, 5, "c-free,", "c-free,max=2,") }
	const busy = "trigger KEY1 c.a sticky=c/KEY\ntrigger KEY2 c.a sticky=c/KEY\nstart KEY1.a"
	given := resourceClasses + worker("one") + idleKey("a") + "sleep 1ms" + idleKey("b") + "sleep 1ms" +
		onlyOn("one", worker("two")+idleKey("c")+"sleep 1ms"+idleKey("d")) + "sleep 10s"
	holds := func(one, two string) string { return "\n? holds one => " + one + "\n? holds two => " + two + "\n" }
	playWithRestores(t, given, []scenario{
		{"one idle key for each", forEachKey(callKey, "x", "y", "z") + holds("a=0- b=0-", "c=0- d=0")},
		{"closing keys count on any worker", "release-key c/d" + forEachKey(callKey, "x", "y") + holds("a=0- b=0", "c=0 d=0-")},
		{"one busy key for each", forEachKey(busy, "a", "b", "c", "d") + forEachKey(callKey, "x", "y", "z") + "sleep 10s" + holds("a=0- b=0-", "c=0- d=0")},
		{"a second key after twenty seconds", forEachKey(busy, "a", "b", "c", "d") + forEachKey(callKey, "x") + "sleep 19s\ncomplete c1.a" +
			holds("a=0- b=0", "c=0 d=0") + "sleep 1s\ncomplete d1.a" + holds("a=0- b=0", "c=0 d=0-")},
		{"a busy key in place of a slow close", forEachKey(busy, "b", "c", "d") + forEachKey(callKey, "x") + "name-free c/a\nstart free.a\nsleep 10s" +
			holds("a=0- b=0", "c=0- d=0")},
		{"after the max was lowered", "pause two\nlabel one limpet.key.c=max=1" + forEachKey(callKey, "x") + holds("x=0", "c=0 d=0")},
	})
}

func TestClassThatNeverEvictsKeepsItsBusyKeys(t *testing.T) {
	playWithRestores(t, strings.Replace(busyKeys, "max=2", "max=2 class.c=0,no-evict", 1), []scenario{
		{"for a minute", "trigger new c.a sticky=c/3" + tick("1m") + "? key c/1 => one busy\n? new.a => QUEUED attempt=0"},
	})
}

func TestNoKeyIsDisplacedBelowItsLevel(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.DisplacedKeys.Level()-1))}
	p.playText(busyKeys + "trigger new c.a sticky=c/3" + tick("1m") + "? key c/1 => one busy")
}

func TestRoomBehindALongCallCountsForTenSeconds(t *testing.T) {
	// Worker one has no room, and the only slot of worker two is taken.
	given := func(slots, keysOfTwo, between string) string {
		return classWorkflows + "worker two 1" + classWorker + ",max=" + keysOfTwo + `
			trigger oldest c.a sticky=c/9
			complete oldest.a
			trigger long plain
			start long.a
			worker one ` + slots + classWorker + `,max=1
			pause two
			trigger first c.a sticky=c/1
			complete first.a
			resume two
			sleep 10s
			` + between + "\ntrigger new c.a sticky=c/3"
	}
	const starts = "free c/1\n? gets new.a => one cold..."
	const busy = "trigger a1 c.a sticky=c/1\nstart a1.a"
	playWithRestores(t, "", []scenario{
		{"room without a slot", given("5", "2", "") + tick("9999ms") + "? key c/1 => one idle" + tick("1ms") + starts},
		{"a free run without a slot", given("5", "1", "") + tick("9999ms") + "? key c/9 => two freeing evicted\n? key c/1 => one idle" + tick("1ms") + starts},
		{"a busy key whose next call is much later", given("1", "2", busy) + tick("10s") + "trigger a2 c.a sticky=c/1\ncomplete a1.a\n" + starts},
		{"not a busy key whose next call waits as long", given("1", "2", busy) + tick("1ms") + "trigger a2 c.a sticky=c/1" + tick("1m") + "complete a1.a\n? a2.a => ASSIGNED..."},
	})
}

// The calls of a displaced key share one position in the queue, which must not change their order.
func TestDisplacedKeyKeepsTheOrderOfItsCalls(t *testing.T) {
	checkOrderAfterDisplacement(t, 0)
	checkOrderAfterDisplacement(t, 1)
}

// Only 1,000 calls of a key look for a worker at once. The others follow when these have ended.
func TestDisplacedKeyKeepsTheOrderOfALongLine_Release(t *testing.T) {
	checkOrderAfterDisplacement(t, 999)
}

// checkOrderAfterDisplacement cancels the first calls of a displaced key, and expects the next three to start in their order.
func checkOrderAfterDisplacement(t *testing.T, cancelled int) {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(classWorkflows + "worker one 5" + classWorker + ",max=1\ntrigger load c.a sticky=c/1\ncomplete load.a\ntrigger first c.a sticky=c/1\nstart first.a")
	method := func(i int) string { return []string{"c.b", "c.a"}[i%2] }
	for i := range cancelled + 3 {
		p.playText(fmt.Sprintf("trigger r%d %s sticky=c/1", i, method(i)))
	}
	p.playText("trigger new c.a sticky=c/2" + tick("10s") + "complete first.a\nfree c/1\n? gets new.a => one cold...\ntrigger last c.a sticky=c/1")
	for i := range cancelled {
		p.playText(fmt.Sprintf("cancel r%d", i))
	}
	p.playText("complete new.a\nfree c/2")
	for i := cancelled; i < cancelled+3; i++ {
		task := fmt.Sprintf("r%d.%s", i, method(i)[2:])
		p.playText("? " + task + " => ASSIGNED...\ncomplete " + task)
	}
	p.playText("? last.a => ASSIGNED...")
}
