package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/limpet-dev/limpet/fsm/feature"
)

// busyKeys fills a worker with the keys c/1 and c/2, which it has got in this order. Each has a running call and a waiting one.
const busyKeys = classWorkflows + "worker one 5" + classWorker + `,max=2
	trigger a1 c.a sticky=c/1
	trigger a2 c.a sticky=c/1
	sleep 1s
	trigger b1 c.a sticky=c/2
	trigger b2 c.a sticky=c/2
	start a1.a
	start b1.a
	sleep 10s
`

// tick adds two log entries after a pause. The second one shows whether the scheduler does more than it should.
func tick(pause string) string { return "\nsleep " + pause + "\nlabel one tick=" + pause + "\n" }

func TestCallDisplacesTheKeyThatWasHeldLongest(t *testing.T) {
	const waiter = "trigger new c.a sticky=c/3"
	const bothStay = "? key c/1 => one busy\n? key c/2 => one busy\n"
	playWithRestores(t, busyKeys, []scenario{
		{"after ten seconds", waiter + tick("9999ms") + bothStay + tick("1ms") + `
			? key c/1 => one finishing aged
			? key c/2 => one busy
			complete a1.a
			? frees => c/1:1:aged:...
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
		{"a new key stays for ten seconds", waiter + "\ntrigger other c.a sticky=c/4\ntrigger third c.a sticky=c/5" + tick("10s") + `
			complete a1.a
			free c/1
			start new.a
			complete b1.a
			free c/2
			start other.a` + tick("9999ms") + "? key c/3 => one busy" + tick("1ms") + "? key c/3 => one finishing aged"},
		{"not the key that waits for the call", "trigger new c.a sticky=c/3 parent=a1.a" + tick("10s") + "? key c/1 => one busy\n? key c/2 => one finishing aged"},
		{"not for a sticky workflow", "trigger new plain sticky=c/3" + tick("1m") + bothStay},
		{"not for a paused method", waiter + "\nhold c.a" + tick("1m") + bothStay},
		{"not for a call that was cancelled", waiter + "\ncancel new" + tick("1m") + bothStay},
		{"not if another worker has room", waiter + "\nworker two 1" + classWorker + tick("1m") + bothStay},
	})
}

func TestSecondKeyLeavesIfTheFirstIsInALongCall(t *testing.T) {
	const given = busyKeys + "trigger b3 c.a sticky=c/2\ntrigger new c.a sticky=c/3\nsleep 10s\nlabel one x=y\n"
	playWithRestores(t, given, []scenario{
		{"not before twenty seconds", "sleep 9999ms\ncomplete b1.a\n? b2.a => ASSIGNED...\n? key c/2 => one busy"},
		{"not during its own call", tick("1m") + "? key c/2 => one busy"},
		{"between two calls", `
			sleep 10s
			complete b1.a
			? key c/2 => one freeing aged
			free c/2
			? gets new.a => one cold...`},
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

func TestRoomOnAWorkerWithoutSlotsCountsForTenSeconds(t *testing.T) {
	const given = classWorkflows + "worker one 5" + classWorker + `,max=1
		trigger old c.a sticky=c/1
		complete old.a
		worker two 1` + classWorker + `
		trigger long c.a sticky=c/2
		start long.a
		trigger new c.a sticky=c/3`
	playWithRestores(t, given, []scenario{
		{"before", tick("9999ms") + "? key c/1 => one idle"},
		{"afterwards", tick("10s") + "free c/1\n? gets new.a => one cold..."},
	})
}

// The calls of a displaced key share one position in the queue, which must not change their order.
func TestDisplacedKeyKeepsTheOrderOfItsCalls(t *testing.T) {
	checkOrderAfterDisplacement(t, 0)
	checkOrderAfterDisplacement(t, 1)
}

// Only 1,000 calls of a key look for a worker at once. The others follow when these have ended.
func TestDisplacedKeyKeepsTheOrderOfALongLine_Long(t *testing.T) {
	checkOrderAfterDisplacement(t, 999)
}

// checkOrderAfterDisplacement cancels the first calls of a displaced key, and expects the next three to start in their order.
func checkOrderAfterDisplacement(t *testing.T, cancelled int) {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(classWorkflows + "worker one 5" + classWorker + ",max=1\ntrigger first c.a sticky=c/1\nstart first.a")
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
