package fsm_test

import (
	"fmt"
	"strings"
	"testing"
)

// failSaves returns the lines that fail the free run of a key, each time after its pause.
func failSaves(key string, times int) string {
	return strings.Repeat("\nsleep 2s\nfree "+key+" failed", times) + "\n"
}

func TestKeyStaysWhileItsFreeRunFails(t *testing.T) {
	given := `
		workflow say NONE a:timeout=1h;schedule=1h
		workflow forget NONE a:timeout=1h;retries=1000;backoff=1
		worker one 1 say forget keys.c=max=2,free=forget
		trigger r1 say sticky=c/1
		complete r1.a
		trigger r2 say sticky=c/2
		complete r2.a
		trigger new say sticky=c/3` + failSaves("c/1", 3) + `
		? key c/1 => one freeing evicted
		? key c/2 => one idle` + failSaves("c/1", 1) + `
		? key c/1 => one stuck evicted
	`
	playWithRestores(t, given, []scenario{
		{"another key leaves in its place, although the worker has one slot", `
			? key c/2 => one freeing evicted
			free c/2
			? new.a => ASSIGNED...
			? keys one => 1 3`},
		{"its runs wait until it is saved", `
			worker two 2 say forget keys.c=free=forget
			free c/2
			trigger next say sticky=c/1` + failSaves("c/1", 20) + `
			? why next.a => KEY_STUCK...
			sleep 2s
			free c/1
			? next.a => ASSIGNED...`},
		{"a drain waits for it", `
			drain one
			free c/2` + failSaves("c/1", 2) + `
			? worker one => live epoch=1 draining
			sleep 2s
			free c/1
			? worker one => lost epoch=1 draining drained`},
		{"it leaves a lost worker", `
			worker two 2 say forget keys.c=free=forget
			trigger next say sticky=c/1
			detach one
			lose one
			? next.a => ASSIGNED attempt=0 on two...`},
	})
}

func TestStuckKeySuppliesNoAmount(t *testing.T) {
	given := strings.Replace(resourceClasses, "c-free NONE a:timeout=1h", "c-free NONE a:timeout=1h;retries=1000;backoff=1", 1) +
		gpuWorker("one", 5, 24) + loaded("c/a=12", "c/b=12") + asks("c/x=12")
	playWithRestores(t, given, []scenario{{"so another key leaves", failSaves("c/a", 3) + `
		? holds one => a=12- b=12` + failSaves("c/a", 1) + `
		? holds one => a=12- b=12-
		free c/b
		? holds one => a=12- x=12`}})
}

func TestOnlyItsHookOrAnOperatorEndsTheFreeRunOfAClass(t *testing.T) {
	given := strings.Replace(firstLoad("hard"), "c-free NONE a:", "c-free NONE a:retries=1000;backoff=1;", 1) + `
		workflow audit NONE a
		folder first.a CREATE x
		complete first.a
		release-key c/1` + failSaves("c/1", 4) + "? key c/1 => one stuck released\n"
	const isStuck = "\n? key c/1 => one stuck released"
	playWithRestores(t, given, []scenario{
		{"not lost assignments", strings.Repeat("sleep 2s\nsleep 1m"+failSaves("c/1", 1), 12) + isStuck},
		{"not a long wait in the queue", "no-scheduler\nsleep 2s\nsleep 25h" + isStuck},
		{"each attempt makes new calls", `
			sleep 2s
			name-free c/1
			trigger one audit parent=free.a key=k
			cancel one` + failSaves("c/1", 1) + `
			sleep 2s
			trigger two audit parent=free.a key=k
			? two => QUEUED...`},
		{"not the loss of its folder", "forget-disk a c/1\n? folder c/1 => none" + isStuck},
		{"a deletion does", "delete-key c/1\n? key c/1 => none"},
	})

	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(given + "forget-disk a c/1")
	if b, _ := p.m.Peek().Binding(testKeyID("c/1")); b.Fence != p.task("first.a").Fence {
		t.Error("the loss of its folder has raised the key's fence, so its worker would drop the instance as stale")
	}
}

func TestDrainShortensThePausesOfAFailingSave(t *testing.T) {
	const failsAfter = "\nname-free c/1\n? free.a => BACKOFF...\nsleep %s\n? free.a => ASSIGNED...\nfree c/1 failed"
	given := strings.Replace(firstLoad("hard"), "c-free NONE a:", "c-free NONE a:retries=1000;backoff=20;", 1) +
		"complete first.a\nrelease-key c/1\nfree c/1 failed\nsleep 1s\nname-free c/1"
	playWithRestores(t, given, []scenario{
		{"without a drain", "sleep 15s\n? free.a => BACKOFF..."},
		{"to a quarter of the time left", "drain one 16s" + fmt.Sprintf(failsAfter, "4s") + fmt.Sprintf(failsAfter, "3s")},
		{"but to no less than a second", "drain one 2s\nsleep 900ms" + fmt.Sprintf(failsAfter, "100ms")},
	})
}

func TestLaterDeadlineOfADrainShortensThePauseOfAStuckKey(t *testing.T) {
	given := strings.Replace(firstLoad("hard"), "c-free NONE a:", "c-free NONE a:retries=1000;backoff=2;", 1) +
		"complete first.a\ndrain one" + strings.Repeat("\nsleep 9s\nfree c/1 failed", 4) + "\nname-free c/1\n? key c/1 => one stuck drained"
	playWithRestores(t, given, []scenario{
		{"without a deadline", "sleep 2s\n? free.a => BACKOFF..."},
		{"with a deadline", "drain one 8s\nsleep 2s\n? free.a => ASSIGNED..."},
	})
}

// The cluster has no data of such a class, so a deletion only ends the key's tickets.
func TestDeletionKeepsTheStuckKeyOfAClassWithItsOwnStore(t *testing.T) {
	given := strings.Replace(classWorkflows, "c-free NONE a:", "c-free NONE a:retries=1000;backoff=1;", 1) + "worker one 2" + classWorker + `
		trigger r c.a sticky=c/1
		complete r.a
		release-key c/1` + failSaves("c/1", 4)
	playWithRestores(t, given, []scenario{{"so it can still be saved", `
		delete-key c/1
		? refusal => none
		? key c/1 => one stuck released`}})
}
