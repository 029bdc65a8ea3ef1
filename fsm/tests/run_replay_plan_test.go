package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// playAtBothAges plays a script twice. At each line AGE, the finished runs stay in memory in the first round, and move to
// the history in the second one.
func playAtBothAges(t *testing.T, script string) {
	t.Helper()
	for name, age := range map[string]string{"in memory": "sleep 15s", "in the history": "archive"} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.now = state.Instant(time.Second)
			p.playText(strings.ReplaceAll(script, "AGE\n", age+"\n"))
			verifyReplay(t, p.testCluster)
			p.restore()
		})
	}
}

const failedInC = `
	workflow w HARD a b<a c<b d<c f:onfailure
	worker one 9 w
	trigger r w
	complete r.a
	complete r.b
	fail r.c
	complete r.f
	? r => FAILED
`

func TestARunIsTheSameAtAnyAge(t *testing.T) {
	for name, script := range map[string]string{
		"a retry keeps completed tasks and the worker": failedInC + `
			worker two 9 w
			AGE
			retry r
			? replayed => r.c r.d
			? r.b => COMPLETED attempt=0 on one...
			? r.c => ASSIGNED attempt=1 on one PINNED
			? r.f => BLOCKED attempt=1
			retry r
			? refusal => ...RUN_NOT_ENDED...
			complete r.c
			complete r.d
			? r => COMPLETED
			AGE
			retry r
			? refusal => ...RUN_NOT_FAILED...`,
		"a failed stored call commits once": storedClass + `
			trigger r c.a sticky=c/1
			fail r.a
			AGE
			retry r
			commit r.a l=[1]
			? state c/1 => l=[1]
			AGE
			replay r
			? refusal => ...CALL_NOT_REPEATED/COMMITTED
			replay r.a latest
			? refusal => ...CALL_NOT_REPEATED/COMMITTED
			retry r
			? refusal => ...CALL_NOT_REPEATED/COMMITTED`,
		"the failed call of a timer is left to the timer": storedClass + `
			import c/1 timer:t=a/0s
			sleep 1ms
			name-timer c/1 t r
			replay r
			? refusal => ...CALL_NOT_REPEATED/TIMER(t)
			fail r.a
			AGE
			retry r
			? refusal => ...CALL_NOT_REPEATED/TIMER(t)`,
		"a call from before its class was stored becomes a stored call": oldClass + `
			trigger r c.a sticky=c/1
			fail r.a` + newClass + `
			AGE
			retry r
			free c/1
			? gets r.a => new cold...`,
		"a call that would ignore stored keys": oldClass + `
			trigger r c.a sticky=c/1
			fail r.a
			import c/1 n=1
			AGE
			retry r
			? refusal => ...METHOD_NOT_STORED(c)`,
		"an unrecorded call": unrecordedClass + `
			trigger r c.a sticky=c/1
			fail r.a
			AGE
			retry r
			? refusal => ...CALL_NOT_REPEATED/UNRECORDED`,
		"a parent continues its failed stored call, and keeps the completed one": storedClass + parentOfTwoCalls + `
			AGE
			retry r
			trigger done2 c.a sticky=c/1 parent=r.a key=done
			trigger bad2 c.a sticky=c/2 parent=r.a key=bad
			? same done done2 => true
			? same bad bad2 => true
			? bad.a => ASSIGNED attempt=1...`,
		"a parent replaces its failed unrecorded call, and keeps the completed one": unrecordedClass + parentOfTwoCalls + `
			AGE
			retry r
			trigger done2 c.a sticky=c/1 parent=r.a key=done
			trigger bad2 c.a sticky=c/2 parent=r.a key=bad
			? same done done2 => true
			? same bad bad2 => false
			? bad2.a => ASSIGNED attempt=0...`,
		"a parent replaces its cancelled unrecorded call": unrecordedClass + strings.Replace(parentOfTwoCalls, "fail bad.a", "cancel bad", 1) + `
			AGE
			retry r
			trigger bad2 c.a sticky=c/2 parent=r.a key=bad
			? bad2.a => ASSIGNED attempt=0...`,
		"a durable parent replaces its failed unrecorded call": unrecordedClass + durableParent + `
			fail kid.a
			sleep 1ms
			fail r.a
			AGE
			retry r
			spawn r.a again=c.a@c/1
			? same kid again => false
			? again.a => ASSIGNED attempt=0...`,
		"a second retry": failedInC + `
			AGE
			retry r
			complete r.c
			fail r.d
			complete r.f
			AGE
			retry r
			? replayed => r.d
			? r.c => COMPLETED attempt=1 on one...`,
		"a replay runs all tasks": failedInC + `
			AGE
			replay r
			? replayed => r.a r.b r.c r.d
			? r.a => ASSIGNED attempt=1 on one PINNED`,
		"the replay of a task": failedInC + `
			AGE
			replay r.b
			? replayed => r.b r.c r.d
			? r.a => COMPLETED attempt=0 on one...`,
		"a late report of the old attempt": failedInC + `
			AGE
			retry r
			complete r.c 0
			? r.c => ASSIGNED attempt=1 on one PINNED`,
		"a cancelled run": `
			workflow w NONE a b<a c
			worker one 9 w
			trigger r w
			complete r.c
			cancel r
			AGE
			retry r
			? replayed => r.a r.b`,
		"a skipped task stays skipped": `
			workflow w NONE a b<a:skip=parent/a/true c<a
			worker one 9 w
			trigger r w
			complete r.a
			fail r.c
			AGE
			retry r
			? replayed => r.c
			? r.b => SKIPPED attempt=0`,
		"a limit of runs": `
			workflow w NONE a:runlimit=1 b<a
			worker one 9 w
			trigger r w
			complete r.a
			fail r.b
			trigger s w
			AGE
			retry r
			? r.b => QUEUED attempt=1
			complete s.a
			complete s.b
			? r.b => ASSIGNED attempt=1...`,
		"a durable task keeps its steps, and its sleep has ended": `
			workflow w NONE a:durable
			worker one 9 w
			trigger r w
			memo r.a now
			remember r.a 1 7
			wait r.a sleep/5s
			fail r.a
			AGE
			retry r
			sleep 1ms
			? steps r.a => ...memo...done...wait...done...`,
		"a branch": `
			workflow w NONE a:durable
			worker one 9 w
			trigger r w
			memo r.a now
			remember r.a 1 7
			memo r.a later
			remember r.a 2 8
			complete r.a
			AGE
			branch r.a 2
			? result => r 2 2 false
			? r.a => ASSIGNED attempt=1...`,
		"an approval for a cancelled run doesn't count": `
			workflow w NONE a:durable
			worker one 9 w
			trigger r w
			wait r.a earlier/go/me
			cancel r
			AGE
			push go scope=me
			retry r
			wait r.a earlier/go/me
			? steps r.a => ...wait...open...
			push go scope=me
			? steps r.a => ...wait...done...`,
		"a mailbox gets the event that came in the meantime": `
			workflow w NONE a:durable
			worker one 9 w
			trigger r w
			wait r.a earlier/go/me
			fail r.a
			AGE
			push go scope=me
			retry r
			? steps r.a => ...wait...done...`,
	} {
		t.Run(name, func(t *testing.T) { playAtBothAges(t, script) })
	}
}

func TestRetryOfARunWhoseStateIsGone(t *testing.T) {
	const lost = "\nworker two 9 w\nlose one\nAGE\n"
	const withCleanup = "workflow w HARD a b<a\nworkflow free HARD f\ncleanup w free\nworker one 9 w free\ntrigger r w\ncomplete r.a\nfail r.b\n"
	const withKey = "workflow w NONE a b<a\nworker one 9 w\ntrigger r w sticky=c/1\ncomplete r.a\nfail r.b\n"
	for name, script := range map[string]string{
		"it is refused":      failedInC + lost + "retry r\n? refusal => ...STATE_GONE/WORKER...",
		"it starts again":    failedInC + lost + "retry r restart\n? replayed => r.a r.b r.c r.d\n? r.a => ASSIGNED attempt=1 on two...",
		"it continues":       failedInC + lost + "retry r continue\n? r.c => ASSIGNED attempt=1 on two...\n? r.a => COMPLETED attempt=0...",
		"the state is there": failedInC + "AGE\nretry r restart\n? replayed => r.c r.d",
		"SOFT continues":     strings.Replace(failedInC, "HARD", "SOFT", 1) + lost + "retry r\n? replayed => r.c r.d",
		"repin continues":    failedInC + "on-lost w repin" + lost + "retry r\n? replayed => r.c r.d",
		"no task had completed": `
			workflow w HARD a f:onfailure
			worker one 9 w
			trigger r w
			fail r.a
			complete r.f` + lost + "retry r\n? r.a => ASSIGNED attempt=1 on two...",
		"a restart leaves the durable steps": `
			workflow w HARD a:durable
			worker one 9 w
			trigger r w
			memo r.a now
			remember r.a 1 7
			fail r.a` + lost + `retry r
			? refusal => ...STATE_GONE/WORKER...
			retry r restart
			memo r.a now
			? result => 2 1 false`,
		"a cleanup run has freed it":      withCleanup + "freed r\nAGE\nretry r\n? refusal => ...STATE_GONE/CLEANUP...",
		"the cleanup run has not started": strings.Replace(withCleanup, "fail r.b", "pause one\nfail r.b", 1) + "AGE\nretry r\n? replayed => r.b\n? cleanups => ...CANCELLED...",
		"the key is still bound":          withKey + "AGE\nretry r\n? r.b => ASSIGNED attempt=1 on one...",
		"the key was freed":               withKey + "release-key c/1\nAGE\nretry r\n? refusal => ...STATE_GONE/KEY...",
		"the key was bound again":         withKey + "release-key c/1\nsleep 1s\ntrigger s w sticky=c/1\nAGE\nretry r\n? refusal => ...STATE_GONE/KEY...",
	} {
		t.Run(name, func(t *testing.T) { playAtBothAges(t, script) })
	}
}

func TestReplayOfOneTaskNeedsTheStateOfTheOthers(t *testing.T) {
	const lost, refused = "\nworker two 9 w\nlose one\nAGE\n", "\n? refusal => ...REPLAY_WITHOUT_STATE..."
	const withKey = "workflow w NONE a b<a\nworker one 9 w\ntrigger r w sticky=c/1\ncomplete r.a\n"
	for name, script := range map[string]string{
		"the worker is lost": failedInC + lost + "replay r.c" + refused + "STATE_GONE/WORKER...",
		"the whole run":      failedInC + lost + "replay r\n? r.a => ASSIGNED attempt=1 on two...",
		"the first task":     failedInC + lost + "replay r.a\n? r.a => ASSIGNED attempt=1 on two...",
		"the state is there": failedInC + "AGE\nreplay r.c\n? r.c => ASSIGNED attempt=1 on one...",
		"SOFT":               strings.Replace(failedInC, "HARD", "SOFT", 1) + lost + "replay r.c\n? replayed => r.c r.d",
		"repin":              failedInC + "on-lost w repin" + lost + "replay r.c\n? replayed => r.c r.d",
		"an unfinished run":  "workflow w HARD a b<a\nworker one 9 w\ntrigger r w\ncomplete r.a\nlose one\nreplay r.b" + refused,
		"the key was freed":  withKey + "fail r.b\nrelease-key c/1\nAGE\nreplay r.b" + refused + "STATE_GONE/KEY...",
		"the key is in use":  "sleep 1s\n" + withKey + "replay r.b\n? replayed => r.b",
		"a cleanup run has run": "workflow w HARD a b<a\nworkflow free HARD f\ncleanup w free\nworker one 9 w free\ntrigger r w\ncomplete r.a\nfail r.b\n" +
			"freed r\nAGE\nreplay r.b" + refused + "STATE_GONE/CLEANUP...",
	} {
		t.Run(name, func(t *testing.T) { playAtBothAges(t, script) })
	}
}

func TestRetryWithTheLatestVersion(t *testing.T) {
	deploy := func(tasks string) string {
		return failedInC + "workflow w HARD " + tasks + "\nworker one 9 w\nAGE\n"
	}
	const free = "workflow w NONE a b<a c<b\nworker one 9 w\ntrigger r w\ncomplete r.a\ncomplete r.b\nfail r.c\n"
	redeploy := func(tasks string) string { return free + "workflow w NONE " + tasks + "\nworker two 9 w\nAGE\n" }
	for name, script := range map[string]string{
		"the old version has no retries": redeploy("a b<a c<b:retries=1") + "retry r\nfail r.c\n? r => FAILED",
		"the new one has":                redeploy("a b<a c<b:retries=1") + "retry r latest\nfail r.c\n? r.c => ASSIGNED attempt=2...\n? r.b => COMPLETED attempt=0...",
		"tasks are matched by name": redeploy("f:onfailure x<c c<b,y y b a") + `retry r latest
			? r.b => COMPLETED attempt=0...
			? r.y => ASSIGNED attempt=0...
			? r.c => BLOCKED attempt=1
			complete r.y
			complete r.c
			complete r.x
			? r => COMPLETED`,
		"a single task gets company": `
			workflow w NONE a:durable
			worker one 9 w
			trigger r w
			memo r.a now
			remember r.a 1 7
			fail r.a
			workflow w NONE charge a<charge:durable
			worker two 9 w
			AGE
			retry r latest
			complete r.charge
			fail r.a
			replay r.a
			? replayed => r.a
			? steps r.a => ...memo...done...
			fail r.a
			workflow w NONE a:durable
			AGE
			retry r latest
			? result => r false
			? steps r.a => ...memo...done...`,
		"a completed task would run again":       redeploy("a x b<a,x c<b") + "retry r latest\n? refusal => ...LATEST_UNFIT/ORDER...\nreplay r latest\n? r.x => ASSIGNED attempt=0...",
		"a completed task was removed":           redeploy("b c<b") + "retry r latest\n? replayed => r.c",
		"a completed task may have been renamed": redeploy("a pay<a c<pay") + "retry r latest\n? refusal => ...LATEST_UNFIT/RENAMED...",
		"the failed task was removed":            redeploy("a b<a") + "retry r latest\n? refusal => ...LATEST_UNFIT/TASKS...",
		"another strategy":                       failedInC + "workflow w SOFT a b<a c<b\nAGE\nretry r latest\n? refusal => ...LATEST_UNFIT/PLACEMENT...",
		"the pin stays":                          strings.Replace(deploy("a b<a c<b:retries=1"), "worker one 9 w\nAGE", "worker two 9 w\nAGE", 1) + "retry r latest\n? r.c => ASSIGNED attempt=1 on one PINNED",
	} {
		t.Run(name, func(t *testing.T) { playAtBothAges(t, script) })
	}
}

// A new child run would repeat the completed tasks of the failed one.
func TestRetryContinuesChildRuns(t *testing.T) {
	const plain = `
		workflow w NONE a
		workflow kid NONE x y<x
		worker one 9 w kid
		trigger r w
		trigger good kid parent=r.a key=1
		trigger bad kid parent=r.a key=2
		complete good.x
		complete good.y
		complete bad.x
		fail bad.y
	`
	const findsBoth = `
		trigger good2 kid parent=r.a key=1
		trigger bad2 kid parent=r.a key=2
		? same good good2 => true
		? same bad bad2 => true
	`
	const durable = `
		workflow w NONE a:durable
		workflow kid NONE x y<x
		worker one 9 w kid
		trigger r w
		spawn r.a c=kid
		complete c.x
	`
	for name, script := range map[string]string{
		"parent and child":                              plain + "fail r.a\nAGE\nretry r\n? replayed => r.a bad.y" + findsBoth,
		"the child has left before the parent":          plain + "AGE\nfail r.a\nAGE\nretry r\n? replayed => r.a bad.y" + findsBoth,
		"the child was retried first":                   plain + "AGE\nfail r.a\nAGE\nretry bad\ncomplete bad.y\nAGE\nretry r\n? replayed => r.a" + findsBoth,
		"the child fails before the parent's turn":      plain + "fail r.a\nAGE\nno-scheduler\nretry r\nassign bad.y one\nfail bad.y\nassign r.a one" + findsBoth,
		"the child leaves again before the parent asks": plain + "fail r.a\nAGE\nretry r\nfail bad.y\nAGE\n" + findsBoth,
		"the next attempt after a retry starts a new child": strings.Replace(plain, "NONE a", "NONE a:retries=1", 1) +
			"cancel r\nretry r\nfail bad.y\nAGE\nfail r.a\ntrigger bad2 kid parent=r.a key=2\n? same bad bad2 => false",
		"a durable task's child that is no step": strings.Replace(plain, "NONE a", "NONE a:durable", 1) + "memo r.a now\nfail r.a\nAGE\nretry r\n? replayed => r.a bad.y" + findsBoth,
		"a replay starts new children":           plain + "fail r.a\nAGE\nreplay r\ntrigger good2 kid parent=r.a key=1\n? same good good2 => false",
		"a retry of the task starts a new child": strings.Replace(plain, "NONE a", "NONE a:retries=1", 1) + "AGE\nfail r.a\ntrigger bad2 kid parent=r.a key=2\n? same bad bad2 => false",
		"a durable parent": durable + `fail c.y
			fail r.a
			AGE
			retry r
			? replayed => r.a c.y
			? steps r.a => ...open...
			spawn r.a d=kid
			? same c d => true
			complete c.y
			? steps r.a => ...done...`,
		"the child of a durable parent was retried first": durable + `fail c.y
			fail r.a
			AGE
			retry c
			complete c.y
			AGE
			replay r
			? steps r.a => ...done...`,
		"the child has completed after its durable parent": durable + "fail r.a\nAGE\ncomplete c.y\nAGE\nretry r\n? replayed => r.a\n? steps r.a => ...done...",
		"the child has failed after its durable parent":    durable + "fail r.a\nAGE\nfail c.y\nAGE\nretry r\n? replayed => r.a c.y\n? steps r.a => ...open...",
		"the child still runs":                             durable + "fail r.a\nAGE\nretry r\n? steps r.a => ...open...\ncomplete c.y\n? steps r.a => ...done...",
		"a failure that the parent has handled stays":      durable + "fail c.y\nmemo r.a after\nfail r.a\nAGE\nretry r\n? replayed => r.a\n? steps r.a => ...failed...",
	} {
		t.Run(name, func(t *testing.T) { playAtBothAges(t, script) })
	}
}

func newArchivedFailure(t *testing.T) *scenarioPlayer {
	t.Helper()
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(failedInC + "archive")
	return p
}

// Two nodes have read the same record. However late the second command comes, the run must not return as it was.
func TestAnOutdatedRecordIsNeverUsed(t *testing.T) {
	for _, c := range []struct{ between, refusal, status string }{
		{"", "RUN_NOT_ENDED", "QUEUED"},
		{"complete r.c\ncomplete r.d\nsleep 14s", "RUN_NOT_FAILED", "COMPLETED"},
		{"complete r.c\ncomplete r.d\narchive", "RECORD_OLD", "none"},
	} {
		p := newArchivedFailure(t)
		second := p.replayCommand("retry", []string{"r"})
		p.playText("retry r\n" + c.between)
		p.apply(second)
		p.playText("? refusal => ..." + c.refusal + "...\n? r => " + c.status)
	}
}

func TestARunReturnsWithAllItsData(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.registerOneWorker(1)
	p.completeRun("r", true)
	before := p.m.View().Archive(p.m.View().MustRun(state.RunID(p.id("r"))))
	p.playText("archive\n? r => none\nreplay r")
	after := p.m.View().Archive(p.m.View().MustRun(state.RunID(p.id("r"))))
	if string(after.Run.Input) != `{"in":1}` || after.Run.CreatedWall != before.Run.CreatedWall || after.Run.EarlierEnd != int64(before.Run.FinishedAt) || after.Run.ReplayedWall == 0 {
		t.Errorf("the run has returned as %+v", after.Run)
	}
	if len(after.Logs) != 1 || len(after.Chunks) != 1 || after.OutputBytes() != p.m.View().OutputBytes() || len(after.Tasks[0].Past) < len(before.Tasks[0].Events()) {
		t.Errorf("it has %d log lines, %d chunks and the events %v; want those of the first attempt", len(after.Logs), len(after.Chunks), after.Tasks[0].Past)
	}
}

func TestRecordsThatCannotReturn(t *testing.T) {
	change := func(edit func(*state.Archived)) func(*scenarioPlayer) {
		return func(p *scenarioPlayer) {
			a, _ := state.DecodeArchived(p.history[0].Encode(nil))
			edit(a)
			p.history[0] = a
		}
	}
	loseVersion := change(func(a *state.Archived) {
		a.Run.Version = "gone"
		for _, task := range a.Tasks {
			task.Version = "gone"
		}
	})
	for name, c := range map[string]struct {
		prepare    func(*scenarioPlayer)
		line, want string
	}{
		"another tenant":        {change(func(a *state.Archived) { a.Run.Tenant = "other" }), "retry r", "RECORD_UNFIT"},
		"a task run is missing": {change(func(a *state.Archived) { a.Tasks = a.Tasks[1:] }), "retry r", "RECORD_UNFIT"},
		"a step without a log":  {change(func(a *state.Archived) { a.Steps = []*state.DurableStep{{Task: a.Tasks[0].ID}} }), "retry r", "RECORD_UNFIT"},
		"a deleted workflow":    {func(p *scenarioPlayer) { p.playText("delete w") }, "replay r", "WORKFLOW_GONE"},
		"a deleted version":     {loseVersion, "retry r latest", "TASKS_UNKNOWN"},
		"a full cluster": {func(p *scenarioPlayer) {
			p.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1}))
			p.playText("trigger s w")
		}, "retry r", "NO_ROOM"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newArchivedFailure(t)
			c.prepare(p)
			p.playText(c.line + "\n? refusal => ..." + c.want + "...\n? r => none")
		})
	}
	p := newArchivedFailure(t)
	loseVersion(p)
	p.playText("replay r\n? replayed => r.a r.b r.c r.d")
}

// The commands of one request leave out runs that have started again since it began, and share an entry in the audit log.
func TestCommandsOfOneRequest(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w NONE a\nworker one 9 w\ntrigger r w\ntrigger s w\ntrigger u w\nsleep 1s\nfail r.a\nfail s.a\nfail u.a")
	began := p.now
	send := func(operation string, runs ...string) fsm.Result {
		cmd := p.replayCommand("replay", runs)
		c := cmd.GetReplayTasks()
		c.EndedBy, c.Operation, c.Selection, c.Actor = int64(began), operation, "status=failed", "ops"
		return p.apply(cmd)
	}
	send("first", "r")
	p.playText("sleep 1s\nfail r.a\narchive")
	if res := send("first", "r", "s", "u"); res.Refusal != nil || !slices.Equal(res.IDs, []string{p.id("s"), p.id("u")}) {
		t.Errorf("the repeated command has the result %+v, want s and u", res)
	}
	send("second", "s")
	p.playText("? audit => ops run replay r and 2 more -> status=failed")
}

// Nodes of release 0.0.3 apply the same command, and ignore the second ID.
func TestReplayIgnoresARepeatedID(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 6)}
	p.playText("workflow w NONE a f:onfailure\nworker one 9 w\ntrigger r w\nfail r.a\nfail r.f\nreplay r.f r.f\n? replayed => r.f")
}

func TestRecordOfAnEarlierReleaseLacksItsChildren(t *testing.T) {
	p := newArchivedFailure(t)
	for _, lacks := range []bool{false, true} {
		p.history[0].LacksChildren = lacks // such a record is encoded as that release did
		a, err := state.DecodeArchived(p.history[0].Encode(nil))
		if err != nil {
			t.Fatal(err)
		}
		plan, no := fsm.PlanReplay(p.m.View(), a, nil, &limpetv1.ReplayTasks{KeepCompleted: true}, "")
		if no != nil || a.Children != nil || plan.MayRepeatChildren != lacks {
			t.Errorf("got the plan %+v and the refusal %v; want a warning about children: %t", plan, no, lacks)
		}
	}
}
