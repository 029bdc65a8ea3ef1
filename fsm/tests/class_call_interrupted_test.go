package fsm_test

import "testing"

func TestTimeoutOfACallNamesAnInterruptedCall(t *testing.T) {
	const (
		given = classWorkflows + `
			workflow c.a NONE a:key=input.key;turns;timeout=5s
			workflow c.b NONE b:key=input.key;turns;timeout=5s
			worker one 5 class.c=0,once/b` + classWorker + `
			trigger first c.a sticky=c/1
			start first.a
		`
		timeOut = "\ntrigger r c.a sticky=c/1\nstart r.a\nsleep 5s\n? error r.a => "
		named   = timeOut + "EXECUTION_TIMEOUT/CALL(5s)[KEY_MAY_BE_BLOCKED(...)]"
		plain   = timeOut + "EXECUTION_TIMEOUT(5s)"
		second  = "trigger second c.a sticky=c/1\n"
	)
	playWithRestores(t, given, []scenario{
		{"after a timeout", "sleep 5s" + named},
		{"after a cancellation", "cancel first" + named},
		{"not after a completion", "sleep 5s\n" + second + "complete second.a" + plain},
		{"not after an error", "sleep 5s\n" + second + "fail second.a" + plain},
		{"not after the cancellation of a waiting call", second + "cancel second\nsleep 5s\n? error first.a => EXECUTION_TIMEOUT(5s)"},
		{"not the call itself", "workflow c.a NONE a:key=input.key;turns;timeout=5s;retries=1\ntrigger r c.a sticky=c/2\n" +
			"start r.a\nsleep 5s\nstart r.a\nsleep 5s\n? error r.a => EXECUTION_TIMEOUT(5s)"},
		{"not if the call waits for a call of its own", "sleep 5s\ntrigger r c.a sticky=c/1\nstart r.a\ntrigger kid c.a sticky=c/2 parent=r.a\nsleep 5s\n" +
			"? error r.a => EXECUTION_TIMEOUT/CALL(5s)[OWN_CALL_UNFINISHED(kid, c.a)]"},
		{"if its own call has ended", "sleep 5s\ntrigger r c.a sticky=c/1\nstart r.a\ntrigger kid c.a sticky=c/2 parent=r.a\ncomplete kid.a\nsleep 5s\n" +
			"? error r.a => EXECUTION_TIMEOUT/CALL(5s)[KEY_MAY_BE_BLOCKED(...)]"},
		{"at most once", "trigger r c.b sticky=c/2\nstart r.b\nsleep 5s\n? error r.b => EXECUTION_TIMEOUT/CALL(5s)[EFFECT_UNKNOWN]"},
	})
}
