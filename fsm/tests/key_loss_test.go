package fsm_test

import "testing"

// keyOnWorkerWithIdentity leaves the idle key c/1 on the worker one, beside the empty worker two. end is the line that ends a call.
func keyOnWorkerWithIdentity(methods, generation, end string) string {
	return methods + "worker one 5 identity=i incarnation=p1 generation=" + generation + storedWorker +
		"trigger first c.a sticky=c/1\n" + end + "\nworker two 5" + storedWorker
}

func TestCallTakesItsKeyFromALostWorkerWithAnIdentity(t *testing.T) {
	const (
		call  = "trigger r c.a sticky=c/1\n"
		lose  = "lose one\n"
		moved = "? gets r.a => two cold 2"
		waits = "? why r.a => PIN_WORKER_LOST..."
	)
	stored := keyOnWorkerWithIdentity(storedMethods, "g", "commit first.a n=1")
	inMemory := keyOnWorkerWithIdentity(oldMethods, "memory-g", "complete first.a")
	playWithRestores(t, "", []scenario{
		{"a new call of a stored key", stored + lose + call + moved},
		{"a running call of a stored key", stored + call + lose + moved},
		{"a key whose state has ended with the process", inMemory + lose + call + moved},
		{"a key whose state may be on the worker's disk waits", keyOnWorkerWithIdentity(oldMethods, "g", "complete first.a") + lose + call + waits},
		{"a run that is no call waits", keyOnWorkerWithIdentity(oldMethods+"workflow c.a HARD a\n", "memory-g", "complete first.a") + lose + call + waits},
		{"the method's policy wait", stored + "on-lost c.a wait\n" + lose + call + waits},
		{"the call's policy wait", inMemory + lose + "trigger r c.a sticky=c/1 on-lost=wait\n" + waits},
		{"the policy fail", stored + "on-lost c.a fail\n" + lose + call + "? r => FAILED"},
		{"an idle key stays for the worker's return", stored + lose + "attach one p1\n" + call + "? gets r.a => one warm 1"},
	})
}

// A call stays with its closing key, because another closing key waits for it. Then the loss of the worker frees the key's turn, and
// the limit lets only two calls look for a worker.
func TestDeferredCallsDoNotOvertakeACallOfALostWorker(t *testing.T) {
	playWithRestores(t, classWorkflows+"worker one 5"+classWorker+` class.c=0,once/b
		trigger running c.b sticky=c/1
		start running.b
		worker two 5`+classWorker+`
		trigger parent c.a sticky=c/2
		start parent.a
		release-key c/2
		trigger older c.a sticky=c/1 parent=parent.a
		trigger later c.a sticky=c/1
		trigger last c.a sticky=c/1
		release-key c/1`, []scenario{{"after its stream has ended", `
		detach one
		lose one
		? gets older.a => two ...
		complete older.a
		? gets later.a => two ...`}})
}
