package fsm_test

import (
	"testing"
	"time"
)

// plainWorker is like gpuWorker, for classes without a resource.
func plainWorker(name string, slots int, changes ...string) string {
	return gpuWorker(name, slots, 0, append(changes, ",has/gpu/0", "")...)
}

func TestKeyLeavesAfterAFailedLoad(t *testing.T) {
	given := resourceClasses + plainWorker("one", 5) + "trigger r c.b sticky=c/x\ntrigger next c.a sticky=c/x\n"
	two := plainWorker("two", 1)
	const fails = "fail-load r.b\nfree c/x\n"
	playWithRestores(t, given, []scenario{
		{"to another worker", two + "fail-load r.b\n? key c/x => one freeing moved\nfree c/x\n? gets r.b => two cold...\n? next.a => QUEUED attempt=0\n? need c/x => 0 not one"},
		{"also for a later load", two + fails + "cancel next\ncomplete r.b\nrelease-key c/x\nfree c/x\ntrigger later c.a sticky=c/x\n? gets later.a => two..."},
		{"a completed call clears its worker", two + fails + fails + "complete r.b\n? need c/x => 0 not two"},
		{"the attempts go round", two + plainWorker("three", 1) + fails + "? gets r.b => two...\n" + fails + "? gets r.b => three...\n" + fails + "? gets r.b => one..."},
		{"for the next call too", two + "cancel r\nfail-load next.a\nfree c/x\ntrigger later c.a sticky=c/x\n? gets later.a => two..."},
		{"not after a failed method", two + "fail-method r.b\n? gets r.b => one...\n? need c/x => none"},
		{"not without the times of the load", two + "fail r.b\n? gets r.b => one..."},
		{"not without another worker", "fail-load r.b\n? gets r.b => one...\n? frees => "},
		{"not for an outdated worker", two + plainWorker("one", 5, "worker one", "worker new", "class.c=0", "class.c=1") + "pause new\nfail-load r.b\n? gets r.b => one..."},
		{"back if the other worker has no slot", two + "pause one\ntrigger long plain\nresume one\n" + fails + "? gets r.b => one..."},
		{"an idle key makes room", plainWorker("two", 1, "c-free,", "c-free,max=1,") + "pause one" + idleKey("y") + "resume one\n" + fails +
			"? key c/y => two freeing evicted\nfree c/y\n? gets r.b => two..."},
		{"but for no longer than ten seconds", plainWorker("two", 1, "c-free,", "c-free,max=1,") + "pause one" + idleKey("y") + "resume one\n" + fails +
			"sleep 9999ms\n? r.b => QUEUED...\nsleep 1ms\n? gets r.b => one..."},
		{"a call keeps its turn during its backoff", "cancel r\ncancel next\ntrigger s c.slow sticky=c/x\ntrigger later c.a sticky=c/x" + two + `fail-load s.slow
			? key c/x => one finishing moved
			sleep 5s
			free c/x
			? gets s.slow => two...
			? later.a => QUEUED attempt=0`},
	})
	playWithRestores(t, resourceClasses, []scenario{
		{"an identity binds it", plainWorker("one", 5, "plain", "plain identity=i") + "trigger r c.b sticky=c/x" + two + "fail-load r.b\n? gets r.b => one..."},
		{"it gives its amount back", gpuWorker("one", 5, 24) + asks("c/x=24") + "fail-load x.a\nfree c/x\n? holds one => none"},
		{"its amount evicts a key elsewhere", gpuWorker("two", 5, 24) + loaded("c/y=24") + "pause two" + gpuWorker("one", 5, 24) +
			"trigger r c.b sticky=c/x\nclaim r.b 14\nresume two\n" + fails + "? holds two => y=24-\nfree c/y\n? holds two => x=14"},
	})
	checkDeadlines(t, []deadlineCase{{"failures are forgotten", func(p *scenarioPlayer) time.Duration {
		p.playText(given + two + "cancel next\ncancel r\ntrigger last c.a sticky=c/x\nfail-load last.a\nfree c/x")
		return 10 * time.Minute
	}, "need c/x", "0 not one", "none"}})
}
