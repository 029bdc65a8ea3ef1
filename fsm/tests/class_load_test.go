package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm/feature"
)

// forEachKey repeats some lines for keys of the class c, and puts each key in the place of KEY.
func forEachKey(lines string, keys ...string) string {
	var text strings.Builder
	for _, key := range keys {
		text.WriteString("\n" + strings.ReplaceAll(lines, "KEY", key) + "\n")
	}
	return text.String()
}

const (
	callKey = "trigger KEY c.a sticky=c/KEY\n"
	// failsAlone is for a key that has no other worker to go to.
	failsAlone = callKey + "fail-load KEY.a\nrelease-key c/KEY\nfree c/KEY"
)

// onlyOn plays some lines while the worker other is paused.
func onlyOn(other, lines string) string {
	return "\npause " + other + "\n" + lines + "\nresume " + other + "\n"
}

// The worker good has a task, so the scheduler would prefer the worker bad.
var goodAndBad = resourceClasses + plainWorker("good", 4) + "trigger long plain\nstart long.a" + plainWorker("bad", 9)

func TestWorkerIsAvoidedAfterThreeFailedLoads(t *testing.T) {
	next := func(worker string) string {
		return "\ntrigger next c.a sticky=c/next\n? gets next.a => " + worker + "...\n"
	}
	fails := func(keys ...string) string { return onlyOn("good", forEachKey(failsAlone, keys...)) }
	playWithRestores(t, goodAndBad, []scenario{
		{"three keys", fails("a", "b", "c") + next("good")},
		{"not two keys", fails("a", "b") + next("bad")},
		{"not one key three times", fails("a", "a", "a") + next("bad")},
		{"not with a completed load between them", fails("a", "b") + idleKey("x") + fails("c") + next("bad")},
		{"not with a failed method between them", fails("a", "b") + "trigger x c.a sticky=c/x\nfail-method x.a" + fails("c") + next("bad")},
		{"although a loaded key works", idleKey("x") + fails("a", "b") + idleKey("x") + fails("c") + next("good")},
		{"although the other worker has an older failure", onlyOn("bad", forEachKey(failsAlone, "x")) + "sleep 1m" + fails("a", "b", "c") + next("good")},
		{"not after a completed reload", onlyOn("good", idleKey("x")+forEachKey(failsAlone, "a", "b")+forEachKey(callKey+"fail-load KEY.a", "x")+idleKey("x")) + next("bad")},
		{"not for refusals", forEachKey(callKey+"refuse-load KEY.a\nfree c/KEY", "a", "b", "c") + next("bad")},
		{"for loads that hang", onlyOn("good", forEachKey("trigger KEY c.a sticky=c/KEY\nstart KEY.a", "a", "b", "c")) +
			"sleep 59m\ncomplete long.a\nsleep 1m\npause bad\ntrigger long plain\nresume bad" + next("good")},
		{"not for another class", fails("a", "b", "c") + "trigger x d.a sticky=d/x\n? gets x.a => bad..."},
	})
	playWithRestores(t, goodAndBad+fails("a", "b", "c"), []scenario{
		{"keys wait for a busy worker", forEachKey(callKey, "k", "l", "m", "n") + "sleep 29s\n? why n.a => WORKER_AVOIDED(c, bad)\ncomplete k.a\n? gets n.a => good..."},
		{"keys go to the only worker", "pause good" + next("bad")},
		{"a completed load ends it", onlyOn("good", idleKey("x")) + next("bad")},
		{"one key goes there after the pause", "sleep 30s" + forEachKey(callKey, "k", "l") + "? gets k.a => bad...\n? gets l.a => good..."},
		{"and all keys if its load completes", "sleep 30s" + idleKey("x") + next("bad")},
		{"the pauses grow", "sleep 50s" + forEachKey(callKey+"fail-load KEY.a\nfree c/KEY", "k") + "sleep 49s" + idleKey("x") + "? key c/x => good...\nsleep 1s" + next("bad")},
		{"up to two minutes", "sleep 10m" + forEachKey(callKey+"fail-load KEY.a\nfree c/KEY", "k") + "sleep 119s" + idleKey("x") + "? key c/x => good...\nsleep 1s" + next("bad")},
		{"bad keys don't send other keys there", "sleep 1s" + onlyOn("bad", forEachKey(failsAlone, "k", "l", "m")) + next("good")},
		{"nor after its pause", "sleep 30s" + onlyOn("bad", forEachKey(failsAlone, "k", "l", "m")) + forEachKey(callKey, "n", "o") + "? gets o.a => good..."},
	})
	checkDeadlines(t, []deadlineCase{{"the pause ends for a waiting key", func(p *scenarioPlayer) time.Duration {
		p.playText(goodAndBad + fails("a", "b", "c") + forEachKey(callKey, "k", "l", "m", "n"))
		for _, key := range []string{"k", "l", "m"} {
			p.playText("start " + key + ".a")
		}
		return 30 * time.Second
	}, "n.a", "QUEUED...", "ASSIGNED..."}})
}

// The scheduler examines the call y1 while a worker is between two pauses, and y2 after another key has begun the next pause.
func TestCallsKeepTheirOrderWhenAWorkerBecomesAvoided(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(resourceClasses + plainWorker("old", 5) + forEachKey(failsAlone, "a", "b", "c") + "sleep 30s" +
		onlyOn("old", plainWorker("new", 5)+forEachKey(failsAlone, "k", "l", "m")) + onlyOn("new", strings.Repeat("trigger long plain\n", 5)) + `
		no-scheduler
		trigger y1 c.a sticky=c/y
		trigger z c.read sticky=c/z
		trigger y2 c.b sticky=c/y`)
	p.scheduleUntilDone()
	p.playText("? gets z.read => old...\n? gets y1.a => new...\n? y2.b => QUEUED...")
}

func TestAvoidedWorkerAndRoom(t *testing.T) {
	broken := plainWorker("bad", 5) + forEachKey(failsAlone, "a", "b", "c")
	brokenGPU := gpuWorker("bad", 5, 24) + forEachKey(failsAlone, "a", "b", "c")
	playWithRestores(t, resourceClasses, []scenario{
		{"an idle key makes room elsewhere", broken + plainWorker("good", 5, "c-free,", "c-free,max=1,") + idleKey("x") + idleKey("x") + forEachKey(callKey, "k") +
			"free c/x\n? gets k.a => good..."},
		{"also for an amount", brokenGPU + gpuWorker("good", 5, 24) + loaded("c/x=24") + asks("c/k=24") + "free c/x\n? holds good => k=24"},
		{"no key waits for a worker that never evicts", broken + plainWorker("good", 5, "c-free,", "c-free,max=1,", "class.c=0", "class.c=0,no-evict") + idleKey("x") +
			forEachKey(callKey, "k") + "? gets k.a => bad..."},
		{"nor for a worker that is too small", brokenGPU + gpuWorker("good", 5, 2) + asks("c/k=24") + "? holds bad => k=24"},
		{"a key that doesn't fit uses up no turn", brokenGPU + gpuWorker("good", 5, 24) + "sleep 30s" + onlyOn("good", asks("c/huge=30")) + "cancel huge" +
			onlyOn("bad", "trigger long plain") + forEachKey(callKey, "k") + "? gets k.a => bad..."},
		{"a new process starts afresh", plainWorker("bad", 5, "plain", "plain identity=i incarnation=first") + forEachKey(failsAlone, "a", "b", "c") + "exit bad" +
			plainWorker("good", 5) + "trigger long plain" + plainWorker("bad", 5, "plain", "plain identity=i incarnation=next") + forEachKey(callKey, "k") + "? gets k.a => bad..."},
	})
}

func TestKeyGoesToItsFilesOnAnAvoidedWorker(t *testing.T) {
	for _, folder := range []string{"hard", "soft/0s"} {
		playWithRestores(t, keyWithFolder(folder)+onlyOn("two", forEachKey(failsAlone, "a", "b", "c")), []scenario{
			{folder, callOfFolder + "? gets r.a => one..."},
			{folder + " with a second worker", diskWorker("three", "a", folder) + "trigger x c.a sticky=c/x\ntrigger y c.a sticky=c/y" + callOfFolder + "? gets r.a => three..."},
		})
	}
}

func TestNewFolderAvoidsAFullDisk(t *testing.T) {
	const newKey = "trigger r c.a sticky=c/2\n"
	playWithRestores(t, keyWithFolder("soft/0s")+"disk-space two BYTES\n", []scenario{
		{"a new key", newKey + "? gets r.a => one..."},
		{"although it must wait for a slot", forEachKey(callKey, "a", "b", "c", "d", "e") + newKey + "sleep 20s\n? r.a => QUEUED...\ncomplete a.a\n? gets r.a => one..."},
		{"or evict a key", "lose one" + strings.Replace(diskWorker("three", "a", "soft/0s"), "state=memory", "state=memory,max=1", 1) + idleKey("x") + newKey +
			"free c/x\n? gets r.a => three..."},
		{"unless all disks are full", "disk-space one BYTES\n" + newKey + "? gets r.a => two..."},
		{"until it has space", "disk-space two NONE\n" + newKey + "? gets r.a => two..."},
		{"but not a key with its files there", "disk-space two NONE\ndisk-space one BYTES" + callOfFolder + "? gets r.a => one..."},
	})
}

func TestKeyKeepsItsRoomWhileItsLoadOutlastsItsCall(t *testing.T) {
	const quick = "workflow c.a NONE a:key=input.key;turns;timeout=20s\n"
	for name, worker := range map[string]string{
		"max_keys": plainWorker("one", 5, "c-free,", "c-free,max=1,") + "trigger x c.a sticky=c/x\ntrigger y c.a sticky=c/y\n",
		"amounts":  gpuWorker("one", 5, 24) + asks("c/x=24", "c/y=24"),
	} {
		given := resourceClasses + quick + worker + "start x.a\n"
		const again = "trigger x c.a sticky=c/x\nstart x.a\n"
		t.Run(name, func(t *testing.T) {
			playWithRestores(t, given, []scenario{
				{"for a repeated call", "sleep 20s\n? x.a => FAILED...\nsleep 19s\n" + again + "sleep 19s\n? key c/x => one busy\ncomplete x.a\nfree c/x\n? gets y.a => one..."},
				{"and for its next calls", "sleep 20s\n" + again + "trigger z c.a sticky=c/x\nsleep 15s\ncomplete x.a\nstart z.a\nsleep 19s\n? key c/x => one busy"},
				{"for up to ten minutes", strings.Repeat("sleep 20s\n"+again, 30) + "trigger y c.a sticky=c/y\nsleep 19s\n? key c/x => one busy\nsleep 1s\nsleep 1m\n? key c/x => one freeing..."},
				{"not after a method has run", "fail-method x.a\n? key c/x => one freeing..."},
				{"not if it is released", "sleep 20s\nrelease-key c/x\nfree c/x\n? gets y.a => one..."},
			})
			checkDeadlines(t, []deadlineCase{{"for as long as it has been there", func(p *scenarioPlayer) time.Duration {
				p.playText(given)
				return 40 * time.Second
			}, "key c/x", "one busy", "one freeing..."}})
		})
	}
	playWithRestores(t, resourceClasses+quick+plainWorker("one", 5), []scenario{
		{"a load that hangs moves at last", "trigger x c.a sticky=c/x\nstart x.a" + plainWorker("two", 5) + strings.Repeat("sleep 20s\ntrigger x c.a sticky=c/x\nstart x.a\n", 30) +
			"sleep 20s\nfree c/x\ntrigger x c.a sticky=c/x\n? gets x.a => two..."},
		{"a slow method of a loaded key doesn't count", idleKey("x") + "trigger x c.a sticky=c/x\nstart x.a\nsleep 20s\n? key c/x => one idle"},
	})
}

func TestKeysDontWaitForACloseThatHangs(t *testing.T) {
	for name, c := range map[string]struct {
		worker func(name string, keys int) string
		idle   func(key string) string
		waits  func(key string) string
	}{
		"max_keys": {
			func(name string, keys int) string {
				return plainWorker(name, 5, "c-free,", fmt.Sprintf("c-free,max=%d,", keys))
			},
			idleKey, func(key string) string { return forEachKey(callKey, key) },
		},
		"amounts": {
			func(name string, keys int) string { return gpuWorker(name, 5, keys) },
			func(key string) string { return loaded("c/" + key + "=1") }, func(key string) string { return asks("c/" + key + "=1") },
		},
	} {
		hangs := func(key string) string { return "name-free c/" + key + "\nstart free.a\n" }
		one := resourceClasses + c.worker("one", 3) + c.idle("a") + c.idle("b") + c.idle("c")
		two := onlyOn("one", c.worker("two", 1)+c.idle("d"))
		t.Run(name, func(t *testing.T) {
			playWithRestores(t, one, []scenario{
				{"an idle key leaves another worker", two + c.waits("x") + hangs("a") + "sleep 9999ms\n? key c/d => two idle\nsleep 1ms\n? key c/b => one idle\nfree c/d\n? gets x.a => two..."},
				{"at once for a later key", two + "release-key c/a\n" + hangs("a") + "sleep 10s" + c.waits("x") + "free c/d\n? gets x.a => two..."},
				{"also after several closes hang", two + "release-key c/a\n" + hangs("a") + "release-key c/b\n" + hangs("b") + "sleep 10s" + c.waits("x") + "free c/d\n? gets x.a => two..."},
				{"or the only worker", c.waits("x") + hangs("a") + "sleep 10s\nfree c/b\n? gets x.a => one..."},
				{"but not all its keys", c.waits("x") + hangs("a") + "sleep 10s\n" + hangs("b") + "sleep 1m\n? key c/c => one idle\nfree c/a\n? gets x.a => one..."},
			})
			checkDeadlines(t, []deadlineCase{{"a timer ends the wait", func(p *scenarioPlayer) time.Duration {
				p.playText(one + two + "release-key c/a\n" + hangs("a") + "sleep 3s" + c.waits("x"))
				return map[string]time.Duration{"max_keys": 7 * time.Second, "amounts": 10 * time.Second}[name]
			}, "key c/d", "two idle", "two freeing..."}})
		})
	}
}

func TestKeyWithAFolderComparesTheVersionsOfItsDisk(t *testing.T) {
	for _, folder := range []string{"hard", "soft/40s"} {
		newer := func(name, disk string) string {
			return strings.Replace(diskWorker(name, disk, folder), "=0,", "=2,", 1)
		}
		const leaves = "complete r.a\nrelease-key c/1\nfree c/1\n"
		hasHadNewerCode := newer("three", "a") + callOfFolder + "folder r.a KEEP x\n" + leaves + "lose three" + callOfFolder
		t.Run(folder, func(t *testing.T) {
			playWithRestores(t, keyWithFolder(folder)+newer("canary", "b"), []scenario{
				{"a canary on another disk", callOfFolder + "? gets r.a => one..."},
				{"gets the new keys", "trigger r c.a sticky=c/2\n? gets r.a => canary..."},
				{"a newer worker of its disk", newer("three", "a") + "pause three" + callOfFolder + "? r.a => QUEUED...\nresume three\n? gets r.a => three..."},
				{"not after newer code has loaded it", hasHadNewerCode + "? r.a => QUEUED..." + newer("four", "a") + "? gets r.a => four..."},
				{"or has committed", newer("three", "a") + callOfFolder + leaves + "lose three" + callOfFolder + "? r.a => QUEUED..."},
				{"until a rollback", hasHadNewerCode + "lose canary\n? gets r.a => one..."},
				{"which delays no other key of the disk", "lose canary" + onlyOn("two", "trigger s c.a sticky=c/2\nfolder s.a CREATE y\ncomplete s.a\nrelease-key c/2\nfree c/2") +
					newer("other", "b") + hasHadNewerCode + "trigger s c.a sticky=c/2\n? r.a => QUEUED...\n? gets s.a => one..."},
			})
		})
	}
}

func TestRulesForLoadsNeedTheirLevel(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, int32(feature.AvoidedWorkers.Level()-1))}
	p.playText(goodAndBad + onlyOn("good", forEachKey(failsAlone, "a", "b", "c")) + forEachKey(callKey, "k") + "? gets k.a => bad...")
}
