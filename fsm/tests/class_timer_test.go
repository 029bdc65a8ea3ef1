package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	// settingCall leaves the call r of the key c/1 on its worker, at the time 1s.
	settingCall = storedClass + "sleep 1s\ntrigger r c.a sticky=c/1\n"
	// firedTimer leaves the call of the timer t on its worker, with the name fired.
	firedTimer = settingCall + "commit r.a timer:t=a/1s\nsleep 1s\nname-timer c/1 t fired\n"
)

func arrangeWithText(wait time.Duration, text string) func(*scenarioPlayer) time.Duration {
	return func(p *scenarioPlayer) time.Duration {
		p.t.Helper()
		p.playText(text)
		return wait
	}
}

func TestKeyTimersFireOnTime(t *testing.T) {
	const s = time.Second
	due := func(name string, wait time.Duration, text, before string) deadlineCase {
		return deadlineCase{name, arrangeWithText(wait, text), "timers c/1", before, "t running"}
	}
	checkDeadlines(t, []deadlineCase{
		due("a delay", 10*s, settingCall+"commit r.a timer:t=a/10s", "t set"),
		// The wall clock of the tests is one nanosecond ahead.
		due("a date", 9*s-1, settingCall+"commit r.a timer:t=a/@10s", "t set"),
		due("a delay while the clock goes back", 10*s, settingCall+"jump 1h\ncommit r.a timer:t=a/10s\njump -1h", "t set"),
		due("a date while the clock goes back", 14*s-1, settingCall+"jump 1h\ncommit r.a timer:t=a/@1h10s\njump -5s", "t set"),
		due("a date while the clock goes forward", 4*s-1, settingCall+"commit r.a timer:t=a/@10s\njump 5s", "t set"),
		due("a delay across an outage, in which only the wall clock runs", 3*s, settingCall+"commit r.a timer:t=a/10s\njump 7s", "t set"),
		due("replaced by a later time", 20*s, settingCall+"commit r.a timer:t=a/10s\ntrigger s c.a sticky=c/1\ncommit s.a timer:t=a/20s", "t set"),
		due("replaced within the same second", 200*time.Millisecond, settingCall+"commit r.a timer:t=a/500ms\ntrigger s c.a sticky=c/1\ncommit s.a timer:t=a/200ms", "t set"),
		due("set by its own call", s, firedTimer+"commit fired.a timer:t=a/1s", "t set"),
		due("after a failure", 2*s, firedTimer+"fail fired.a", "t failed 1..."),
		due("after a failure, whatever the wall clock does", 2*s, firedTimer+"fail fired.a\njump 1h", "t failed 1..."),
		due("after the pause that its method asks for", time.Hour, firedTimer+"fail-for fired.a 1h", "t failed 1..."),
		due("after the shortest pause, if its method asks for none", 2*s, firedTimer+"fail-for fired.a 0s", "t failed 1..."),
		due("after the longest pause that a method can ask for", 24*time.Hour, firedTimer+"fail-for fired.a 100h", "t failed 1..."),
		due("after a cancellation", 2*s, firedTimer+"cancel fired", "t failed 1..."),
		due("after a timeout", 2*s, firedTimer+"start fired.a\nsleep 1h", "t failed 1..."),
		due("after a commit beyond a limit", 2*s, firedTimer+"commit fired.a a="+jsonText(1<<20), "t failed 1..."),
		due("after the queue TTL of a pause", 2*s, settingCall+"hold c.b ttl=3s\ncommit r.a timer:t=b/1s\nsleep 4s", "t failed 1..."),
		{"the second timer", arrangeWithText(5*s, settingCall+"commit r.a timer:u=a/@10s timer:t=a/4s\nsleep 4s\njump -1ns"), "timers c/1", "t running; u set", "t running; u running"},
	})
}

func TestKeyTimerStaysUntilItsCallCommits(t *testing.T) {
	const waitingRun = storedClass + `
		import c/1 timer:t=b/1s
		trigger r c.a sticky=c/1
		sleep 1s
		name-timer c/1 t fired
		? fired.b => QUEUED attempt=0
	`
	const backoff = settingCall + `
		commit r.a timer:t=b/0s
		sleep 1ms
		name-timer c/1 t fired
		fail fired.b
		? fired.b => BACKOFF attempt=1
	`
	const isCancelled = "\n? fired => CANCELLED\n? error fired.b => TIMER_REMOVED(t)\n"
	playWithRestores(t, "", []scenario{
		{"an ordinary call with its argument", storedClass + `
			import c/a"b timer:t=a/0s/{"x":1} timer:u=a/0s
			sleep 1ms
			name-timer c/a"b t first
			name-timer c/a"b u second
			? input first => {"key":"a\u0022b","input":{"x":1}}
			? input second => {"key":"a\u0022b"}
			? second.a => QUEUED attempt=0
			complete first.a
			? timers c/a"b => u running
			complete second.a
			? timers c/a"b => none`},
		{"a date in the past", settingCall + `
			commit r.a timer:t=a/@1ms
			sleep 0s
			? timers c/1 => t running`},
		{"cancelled before it is due", settingCall + `
			commit r.a timer:t=a/1s timer:u=a/1h
			trigger s c.a sticky=c/1
			commit s.a cancel:t cancel:unknown
			sleep 2s
			? timers c/1 => u set`},
		{"cancelled while its run waits", waitingRun + "commit r.a cancel:t" + isCancelled + "? timers c/1 => none"},
		{"destroyed while its run waits", waitingRun + "commit r.a destroy" + isCancelled},
		{"replaced while its run waits", waitingRun + "commit r.a timer:t=b/0s" + isCancelled + `
			sleep 0s
			name-timer c/1 t again
			? same fired again => false
			? again.b => ASSIGNED attempt=0...`},
		{"left alone by another call", waitingRun + `
			commit r.a n=1 timer:u=a/1h
			? fired.b => ASSIGNED attempt=0...`},
		{"deleted while its run backs off", backoff + "delete-key c/1" + isCancelled},
		{"replaced by an import while its run backs off", backoff + "import c/1 replace timer:t=b/1h" + isCancelled + "? timers c/1 => t set"},
		{"deleted while its call runs", firedTimer + `
			delete-key c/1
			commit fired.a n=1
			? refusal => STALE...
			? state c/1 => none`},
		{"set again after a failure", firedTimer + `
			fail fired.a
			trigger s c.a sticky=c/1
			commit s.a timer:t=a/1h
			sleep 1m
			? timers c/1 => t set`},
		{"set again at the same instant", firedTimer + `
			commit fired.a timer:t=a/0s
			sleep 0s
			name-timer c/1 t again
			? again.a => ASSIGNED attempt=0...`},
		{"its worker is lost", firedTimer + `
			lose one
			sleep 1h
			? fired.a => QUEUED attempt=1
			? timers c/1 => t running
			worker two 5` + storedWorker + `
			commit fired.a n=1
			? timers c/1 =>`},
		{"its workflow is paused", settingCall + `
			hold c.b
			commit r.a timer:t=b/0s
			sleep 1h
			name-timer c/1 t fired
			trigger s c.a sticky=c/1
			complete s.a
			let-go c.b
			? fired.b => ASSIGNED attempt=0...`},
		{"no worker has its method, and other calls pass it", storedMethods + `
			worker one 5 c.a c-free keys.c=free=c-free,state=memory
			import c/1 timer:t=b/0s
			sleep 6m
			trigger r c.a sticky=c/1
			? gets r.a => one cold...
			complete r.a
			trigger s c.a sticky=c/1
			? gets s.a => one warm...
			commit s.a cancel:t
			? timers c/1 => none`},
		{"its workflow is deleted, and returns", settingCall + `
			commit r.a timer:t=b/1s
			delete c.b
			sleep 1s
			? timers c/1 => t refused 1: METHOD_NOT_STORED
			workflow c.b NONE b:key=input.key;turns;stored
			sleep 1999ms
			? timers c/1 => t refused 1...
			sleep 2001ms
			? timers c/1 => t running`},
		{"its children continue after the commit", firedTimer + `
			cancel-children on
			trigger kid c.a sticky=c/2 parent=fired.a
			commit fired.a timer:t=a/1h
			? kid.a => ASSIGNED attempt=0...`},
		{"its children end with its cancelled run", firedTimer + `
			cancel-children on
			trigger kid c.a sticky=c/2 parent=fired.a
			delete-key c/1
			? kid => CANCELLED`},
	})
}

func TestCallBetweenAttemptsDoesNotBlockItsKeyWithoutAnEnd(t *testing.T) {
	const (
		timerRuns = settingCall + "commit r.a timer:t=b/0s\nsleep 1ms\nname-timer c/1 t first\n"
		callRuns  = storedClass + "trigger first c.b sticky=c/1\n"
		next      = "trigger next c.a sticky=c/1\n"
		passes    = "? next.a => ASSIGNED attempt=0...\n"
		// The first call gets the next turn, although another call waits too.
		resumes = `
			trigger last c.a sticky=c/1
			sleep 5s
			? first.b => QUEUED attempt=1
			complete next.a
			? first.b => ASSIGNED attempt=1...
			? last.a => QUEUED attempt=0`
		plainCallRuns = classWorkflows + "workflow c.b NONE b:key=input.key;turns;timeout=10s;retries=1;backoff=5\nworker one 5" + classWorker +
			"\ntrigger first c.b sticky=c/1\n" + next
		olderCode = "lose one\nworker two 5 c.a c-free keys.c=free=c-free,state=memory\n"
	)
	playWithRestores(t, "", []scenario{
		{"a timer in its backoff", timerRuns + "fail first.b\n" + next + passes + resumes},
		{"a timer in its backoff, with a call behind it", timerRuns + next + "fail first.b\n" + passes + resumes},
		{"a timer in its backoff lets its key leave", timerRuns + `
			fail first.b
			worker two 5` + storedWorker + `
			drain one
			name-free c/1
			complete free.a
			sleep 5s
			? first.b => ASSIGNED attempt=1 on two...`},
		{"a timer in its backoff lets its key move for a new method", timerRuns + `
			fail first.b
			workflow c.new NONE new:key=input.key;turns;stored
			worker two 5 c.new` + storedWorker + `
			trigger next c.new sticky=c/1
			name-free c/1
			complete free.a
			? next.new => ASSIGNED attempt=0 on two...`},
		{"a timer keeps its order through a lost worker", timerRuns + next + "lose one\nworker two 5" + storedWorker + `
			? first.b => ASSIGNED attempt=1 on two...
			? next.a => QUEUED attempt=0`},
		{"a timer whose method a rollback has removed", timerRuns + olderCode + next + passes + `
			sleep 1999ms
			? timers c/1 => t running
			sleep 1ms
			? timers c/1 => t failed 1...
			? error first.b => NO_METHOD...`},
		{"an ordinary call keeps its turn in its backoff", callRuns + next + "fail first.b\n? next.a => QUEUED attempt=0"},
		{"paused in its backoff", callRuns + next + "fail first.b\nhold c.b\n" + passes + "let-go c.b" + resumes},
		{"paused before it fails", callRuns + "hold c.b\n" + next + "? next.a => QUEUED attempt=0\nfail first.b\n" + passes + "let-go c.b" + resumes},
		{"paused after an error, in a class that isn't stored", plainCallRuns + "fail first.b\nhold c.b\n" + passes + "let-go c.b" + resumes},
		{"a call that may have saved its result ignores the pause", plainCallRuns + "lose one\nhold c.b\nworker two 5" + classWorker + `
			? first.b => ASSIGNED attempt=1...
			? next.a => QUEUED attempt=0`},
		{"also after its timeout", plainCallRuns + `
			start first.b
			hold c.b
			sleep 15s
			? first.b => ASSIGNED attempt=1...
			? next.a => QUEUED attempt=0`},
		{"paused after its worker was lost", callRuns + next + "lose one\nhold c.b\nworker two 5" + storedWorker + passes + "let-go c.b" + resumes},
	})
}

func TestTimerDoesNotRepeatAMethodThatRunsAtMostOnce(t *testing.T) {
	const given = storedMethods + "workflow c.a NONE a:key=input.key;turns;stored;reassignments=0\nworker one 5" + storedWorker
	const fires, isHalted = "import c/1 replace timer:t=a/0s\nsleep 1ms\nname-timer c/1 t fired\n", "\nsleep 1h\n? timers c/1 => t refused 1: TIMER_HALTED\n"
	playWithRestores(t, given, []scenario{
		{"after a lost worker", fires + "lose one\nworker two 5" + storedWorker + isHalted},
		{"after an error", fires + "fail fired.a" + isHalted},
		{"whatever pause the method asks for", fires + "fail-for fired.a 3s" + isHalted},
		{"after a cancellation", fires + "cancel fired" + isHalted},
		{"but after a cancellation before its start", "pause one\n" + fires + "cancel fired\nsleep 2s\n? timers c/1 => t running"},
		{"but after a new import", fires + "fail fired.a\nimport c/1 replace timer:t=a/0s\nsleep 1ms\n? timers c/1 => t running"},
	})
}

func TestAllTriesOfATimerHaveOneCallID(t *testing.T) {
	for name, given := range map[string]string{"set by a call": settingCall + "commit r.a timer:t=a/1s", "imported": storedClass + "import c/1 timer:t=a/1s"} {
		p := newStoredPlayer(t, given)
		try := func(run, end string) string {
			p.playText("sleep 2s\nname-timer c/1 t " + run)
			id := fsm.CallID(p.m.Peek(), p.m.Peek().MustRun(state.RunID(p.id(run))))
			p.playText(end)
			return id
		}
		first, second, ofNextTimer := try("first", "fail first.a"), try("second", "commit second.a timer:t=a/1s"), try("third", "complete third.a")
		if first == "" || second != first || ofNextTimer == first || ofNextTimer == "" {
			t.Errorf("%s: the tries have the IDs %q and %q, and the next timer has %q", name, first, second, ofNextTimer)
		}
	}
}

func TestPausesOfAKeyTimerGrow(t *testing.T) {
	p := newStoredPlayer(t, firedTimer)
	for i, pause := range strings.Fields("2s 4s 8s 16s 32s 1m4s 2m8s 4m16s 8m32s 10m0s 10m0s") {
		p.playText(fmt.Sprintf("fail fired.a\n? timers c/1 => t failed %d, again in %s\nsleep %[2]s\nname-timer c/1 t fired", i+1, pause))
	}
	if got := p.m.Peek().StoredTotal().FailingTimers; got != 1 {
		t.Errorf("%d timers are failing, want 1", got)
	}
	p.playText("commit fired.a n=1\n? timers c/1 =>")
}

func TestKeyTimerWaitsForRoom(t *testing.T) {
	limit := func(l *limpetv1.TenantLimits) fsm.Command {
		return putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: l})
	}
	for code, c := range map[string]fsm.Command{
		"NO_ROOM/RUNS":             settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1}),
		"TENANT_LIMIT/LIVE_RUNS":   limit(&limpetv1.TenantLimits{LiveRuns: new(int64(1))}),
		"TENANT_LIMIT/NEW_RUNS":    limit(&limpetv1.TenantLimits{NewRuns: new(int64(1))}),
		"TENANT_LIMIT/STICKY_KEYS": limit(&limpetv1.TenantLimits{StickyKeys: new(int64(1))}),
	} {
		t.Run(code, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass)
			p.applyAll(c)
			p.playText(`
				import c/1 timer:t=a/1s
				import c/2 timer:t=a/1s
				sleep 1s
				? timers c/2 => t refused 1: ` + code + `
				name-timer c/1 t fired
				commit fired.a destroy
				free c/1
				sleep 1999ms
				? timers c/2 => t refused 1...
				sleep 2001ms
				? timers c/2 => t running`)
		})
	}
}

// importTimers imports n keys with one timer each.
func (p *scenarioPlayer) importTimers(prefix string, n int, timer string) {
	p.t.Helper()
	p.applyAll(importKeys(false, generate(n, func(i int) *limpetv1.ImportedKey { return p.importedKey(fmt.Sprint("c/", prefix, i), timer) })...))
}

func TestManyKeyTimersFireOnceAndLetOthersFire(t *testing.T) {
	const many = 3 * fsm.MaxTimers
	p := newStoredPlayer(t, storedMethods+"sleep 1s")
	p.skipsInvariantChecks = true
	gone := p.createTenant("acme", nil)
	p.importTimers("first", many, "timer:t=a/2s")
	p.playLines("import c/date timer:t=a/@2s", "import c/last timer:t=a/3s")
	p.applyAll(deleteTenant(gone, false))
	p.playText(`
		skip 1m
		jump 0s
		? timers c/date => t running
		? timers c/last => t set`)
	v := p.m.Peek()
	if _, exists := v.Tenant(state.TenantID(gone)); exists || v.Counts().LiveRuns != fsm.MaxTimers-1 {
		t.Errorf("the first entry has started %d runs, want %d and the deletion of the tenant", v.Counts().LiveRuns, fsm.MaxTimers-1)
	}
	entries := len(p.entries)
	p.advance(0)
	if got, runs := len(p.entries)-entries, p.m.Peek().Counts().LiveRuns; got != 4 || runs != directTimers {
		t.Errorf("%d more entries have led to %d runs, want 4 and %d", got, runs, directTimers)
	}
	p.applyAll(p.loadKeys(append(generate(many, func(i int) string { return fmt.Sprint("c/first", i) }), "c/last")...))
	if runs := p.m.Peek().Counts().LiveRuns; runs != many+2 {
		t.Errorf("the backlog has led to %d runs, want %d", runs, many+2)
	}
	if bad := p.m.Peek().Check(); len(bad) > 0 {
		t.Error(bad)
	}
}

// An idle leader writes an entry whenever NextTimer has come.
func TestKeyTimersNeedNoIdleEntries(t *testing.T) {
	for name, c := range map[string]struct {
		text string
		want time.Duration // 0 means no timer
	}{
		"a key without timers":      {"import c/1 n=1", 0},
		"a date":                    {"import c/1 timer:t=a/@2h", time.Hour - 1},
		"a clock that went back":    {"import c/1 timer:t=a/@2h\njump -1h", 2*time.Hour - 1},
		"a run without a worker":    {"import c/1 keep=1s timer:t=a/0s\nsleep 20m", 5 * time.Minute},
		"an expired key with a run": {"import c/1 keep=1s n=1\nworker one 1" + storedWorker + "trigger r c.a sticky=c/1\nstart r.a\nsleep 1m", 59 * time.Minute},
		"a pause after a past date": {"import c/1 timer:t=a/@1s\nsleep 0s\nname-timer c/1 t r\ncancel r", 2 * time.Second},
	} {
		p := newStoredPlayer(t, storedMethods+"jump 1h\n"+c.text)
		if at, ok := p.m.Peek().NextTimer(); ok != (c.want != 0) || ok && at.Sub(p.now) != c.want {
			t.Errorf("%s: the next timer is in %s (%t), want %s", name, at.Sub(p.now), ok, c.want)
		}
	}
}
