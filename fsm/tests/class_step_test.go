package fsm_test

import (
	"bytes"
	"cmp"
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// playMethodStep plays `step RUN.TASK NAME[#COUNT] OUTCOME [ATTEMPT [WORKER]]`. The OUTCOME is JSON, started, error, failed or retried if NAME is a
// call, or raised:ORDER, cancelled:ORDER or unstorable:ORDER, with a further :kept. With a WORKER, the result is late.
func (p *scenarioPlayer) playMethodStep(args []string) {
	t := p.task(args[0])
	name, count, _ := strings.Cut(args[1], "#")
	step := &limpetv1.MethodStep{Name: name, Count: int32(atoi(p.t, cmp.Or(count, "1"))), Status: limpetv1.MethodStep_DONE}
	switch kind, order, _ := strings.Cut(args[2], ":"); kind {
	case "raised", "unstorable", "cancelled":
		order, step.IsKept = strings.CutSuffix(order, ":kept")
		step.Status, step.Error = limpetv1.MethodStep_Status(limpetv1.MethodStep_Status_value[strings.ToUpper(kind)]), kind+":"+order
		step.Order = int64(atoi(p.t, order))
	case "failed", "retried":
		step.Status, step.Name, step.Order = limpetv1.MethodStep_Status(limpetv1.MethodStep_Status_value["CALL_"+strings.ToUpper(kind)]), p.id(name), 1
	case "started":
		step.Status = limpetv1.MethodStep_STARTED
	case "error":
		step.Status, step.Error = limpetv1.MethodStep_FAILED, "declined"
	default:
		step.Value = args[2]
	}
	attempt := t.Attempt
	if len(args) > 3 {
		attempt = int32(atoi(p.t, args[3]))
	}
	c := putStep(string(t.ID), attempt, step)
	if len(args) > 4 {
		c.GetPutStep().Late = &limpetv1.LateStep{WorkerId: p.id(args[4]), CallId: p.names["timer"]}
	}
	if r := p.m.Peek().MustRun(t.Run); r.IsTimerCall() && p.names["timer"] == "" {
		p.names["timer"] = fsm.CallID(p.m.Peek(), r) // of the first timer that takes a step
	}
	p.apply(c)
}

// stepID returns the ID of the first step with a name in a call, or in the latest try of a timer.
func (p *scenarioPlayer) stepID(run, name string) string {
	v := p.m.Peek()
	return ids.ForStep(cmp.Or(fsm.CallID(v, v.MustRun(state.RunID(run))), run), name, 1)
}

func putStep(task string, attempt int32, step *limpetv1.MethodStep) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutStep{PutStep: &limpetv1.PutStep{TenantId: testTenant, TaskRunId: task, Attempt: attempt, Step: step}}}
}

// describeMethodSteps answers `? method-steps RUN.TASK` with NAME#COUNT=OUTCOME@ATTEMPT for each step.
func describeMethodSteps(v state.View, t state.TaskRunID) string {
	var all []string
	for x := range v.MethodSteps(t, 0) {
		all = append(all, fmt.Sprintf("%s#%d=%.20s@%d", x.Name, x.Count, cmp.Or(x.Error, string(x.Value()), "started"), x.Attempt))
	}
	return cmp.Or(strings.Join(all, " "), "none")
}

const (
	// callWithStep leaves the call r of the key c/1 on its worker, after its step plan.
	callWithStep = storedClass + "trigger r c.a sticky=c/1\nstep r.a plan 1\n"
	keepsStep    = "\n? method-steps r.a => plan#1=1@0\n"
	otherWorker  = "\nlose one\nworker two 5" + storedWorker
)

func TestStepStaysWithItsCall(t *testing.T) {
	playWithRestores(t, callWithStep, []scenario{
		{"it starts the attempt", "? r.a => RUNNING attempt=0..." + keepsStep},
		{"a lost worker", otherWorker + "? r.a => ASSIGNED attempt=1 on two..." + keepsStep},
		{"a deletion of the key", "import c/1 n=1\ndelete-key c/1\nimport c/1 n=2\ncommit r.a base= n=3\n? r.a => ... attempt=1..." + keepsStep},
		{"a retry of the run", "fail r.a\nretry r\n? r.a => ASSIGNED attempt=1..." + keepsStep},
		{"a retry after the key has moved", "fail r.a" + otherWorker + "retry r\n? r.a => ASSIGNED attempt=1 on two..." + keepsStep},
		{"a retry from the history", "fail r.a\narchive\nretry r\nstep r.a plan 2\nstep r.a pay 3\n? method-steps r.a => plan#1=1@0 pay#1=3@1"},
		{"a retry in a newer version", "fail r.a\narchive\nworkflow c.a NONE a:key=input.key;turns;stored;timeout=2h\nretry r latest" + keepsStep},
		{"a replay after a cancellation", "cancel r\nreplay r\n? r.a => ASSIGNED attempt=1..." + keepsStep},
		{"a retry of the method", `
			trigger s c.b sticky=c/2
			step s.b plan 7
			fail s.b
			sleep 10s
			? s.b => ASSIGNED attempt=1...
			? method-steps s.b => plan#1=7@0`},
		{"the next call has none", "commit r.a n=1\ntrigger s c.a sticky=c/1\n? method-steps s.a => none" + keepsStep},
	})
}

func TestOnlyTheFirstOutcomeOfTheCurrentAttemptCounts(t *testing.T) {
	const isStale = "\n? refusal => STALE..." + keepsStep
	playWithRestores(t, callWithStep, []scenario{
		{"another value", "step r.a plan 2\n? refusal => none" + keepsStep},
		{"another value in a later attempt", otherWorker + "step r.a plan 2" + keepsStep},
		{"a start after the outcome", "step r.a plan started" + keepsStep},
		{"the second step of a name", "step r.a plan#2 2\n? method-steps r.a => plan#1=1@0 plan#2=2@0"},
		{"an attempt that is queued again", "lose one\nstep r.a pay 2 0" + isStale},
		{"an attempt that another one has replaced", otherWorker + "step r.a pay 2 0" + isStale},
		{"an attempt that has not begun", "lose one\nstep r.a pay 2 1" + isStale},
		{"a cancelled call", "cancel r\nstep r.a pay 2" + isStale},
		{"a completed call", "commit r.a n=1\nstep r.a pay 2" + isStale},
		{"a task that is no call", "workflow w NONE a\nworker two 1 w\ntrigger s w\nstep s.a pay 2\n? refusal => INVALID...STEP_OUTSIDE_OF_CALL"},
	})
}

func TestStepThatRunsAtMostOnce(t *testing.T) {
	const isInterrupted = "\n? refusal => CONFLICT...STEP_WAS_INTERRUPTED\n? method-steps r.a => pay#1=started@0"
	playWithRestores(t, storedClass+"trigger r c.a sticky=c/1\nstep r.a pay started", []scenario{
		{"a repeated start", "step r.a pay started\n? refusal => none\n? method-steps r.a => pay#1=started@0"},
		{"its value", "step r.a other 1\nstep r.a pay 2\n? method-steps r.a => pay#1=2@0 other#1=1@0"},
		{"its error", "step r.a pay error\nstep r.a pay 2\n? method-steps r.a => pay#1=declined@0"},
		{"a start by a later attempt", otherWorker + "step r.a pay started" + isInterrupted},
		{"a value from a later attempt", otherWorker + "step r.a pay 2" + isInterrupted},
	})
}

func TestStepOfAnEarlierEraIsRefused(t *testing.T) {
	p := newStoredPlayer(t, callWithStep+"restore-backup\nattach one")
	late := putStep(p.id("r"), p.task("r.a").Attempt, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_STARTED})
	late.GetPutStep().Era = p.m.Peek().Era() + 1
	p.apply(late)
	p.playText("? refusal => STALE...ATTEMPT_...\n? r.a => ASSIGNED attempt=1..." + keepsStep)
}

// A durable task keeps its failed children, and a call with steps must not be taken for one.
func TestStepsDoNotChangeTheChildrenOfACall(t *testing.T) {
	const parent = storedClass + `
		trigger r c.b sticky=c/1
		step r.b plan 1
		trigger kid c.a sticky=c/2 parent=r.b key=k
	`
	const again = `
		fail kid.a
		fail r.b
		sleep 10s
		trigger again c.a sticky=c/2 parent=r.b key=k
	`
	playWithRestores(t, parent, []scenario{
		{"a failed child continues in a new run", "step kid.a plan 1" + again + continuesKid},
	})
}

func TestTriesOfATimerShareTheirSteps(t *testing.T) {
	const next = "\nsleep 2s\nname-timer c/1 t next\n"
	const isShared = next + "? same fired next => false\n? method-steps next.a => plan#1=1@-1 pay#1=started@-1\n"
	playWithRestores(t, firedTimer+"step fired.a plan 1\nstep fired.a pay started", []scenario{
		{"after a failure", "\nfail fired.a" + isShared + "step next.a pay started\n? refusal => CONFLICT..."},
		{"after a cancellation", "\ncancel fired" + isShared},
		{"after the run has left the memory", "\nfail-for fired.a 17s\narchive" + isShared},
		{"after another call's commit", "\nfail fired.a\ntrigger s c.a sticky=c/1\ncommit s.a n=1 timer:u=a/1h" + isShared},
		{"in the third try", "\nfail fired.a" + next + `
			step next.a plan#2 2
			fail next.a
			sleep 4s
			name-timer c/1 t third
			? method-steps third.a => plan#1=1@-1 pay#1=started@-1 plan#2=2@-1`},
		{"not after its replacement", "\nfail fired.a\ntrigger s c.a sticky=c/1\ncommit s.a timer:t=a/1s" + next + "? method-steps next.a => none"},
		{"not after its own call has set it again", "\ncommit fired.a timer:t=a/1s" + next + "? method-steps next.a => none"},
		{"not after an import", "\nfail fired.a\nimport c/1 replace timer:t=a/1s" + next + "? method-steps next.a => none"},
	})
}

func TestStepsOfAPausedTimerCountAsStoredBytes(t *testing.T) {
	p := newStoredPlayer(t, firedTimer)
	before := p.m.Peek().StoredTotal().Bytes
	for _, c := range []struct {
		line string
		want int
	}{{"step fired.a plan " + jsonText(1000), 0}, {"fail fired.a", 1204}, {"sleep 2s", 0}} {
		p.playLines(c.line)
		if got := p.m.Peek().StoredTotal().Bytes - before; got != c.want {
			t.Errorf("after %.20s, the key has %d more bytes, want %d", c.line, got, c.want)
		}
	}
}

func TestTimesOfSteps(t *testing.T) {
	p := newStoredPlayer(t, storedClass+"trigger r c.a sticky=c/1\nstep r.a pay started\nsleep 5s\nstep r.a pay 1")
	p.apply(putStep(p.id("r"), 0, &limpetv1.MethodStep{Name: "plan", Count: 1, Status: limpetv1.MethodStep_DONE, Value: "1", DurationUs: 2_000_000}))
	for name, want := range map[string]time.Duration{"pay": 5 * time.Second, "plan": 2 * time.Second} {
		x, _ := p.m.Peek().NamedStep(p.task("r.a").ID, name, 1)
		if got := time.Duration(x.EndWall - x.Wall); got != want || x.EndWall != p.m.Peek().Wall() {
			t.Errorf("the step %s has taken %s until %d, want %s until now", name, got, x.EndWall, want)
		}
	}
}

func TestLimitsOfTheStepsOfACall(t *testing.T) {
	const tooMany, tooLarge = "INVALID...STEPS_TOO_MANY/CALL(10000)", "INVALID...STEPS_TOO_LARGE/CALL(16)"
	const sizeOfStep = 200 + len("n") + len("1")
	for _, c := range []struct {
		name         string
		steps, bytes int
		line, want   string
	}{
		{"the last step", limpetv1.MaxCallSteps - 1, 0, "step r.a n 1", "none"},
		{"one step more", limpetv1.MaxCallSteps, 0, "step r.a n 1", tooMany},
		{"the outcome of the last step", limpetv1.MaxCallSteps, 0, "step r.a pay 1", "none"},
		{"the last byte", 1, limpetv1.MaxCallStepBytes - sizeOfStep, "step r.a n 1", "none"},
		{"one byte more", 1, limpetv1.MaxCallStepBytes - sizeOfStep, "step r.a n 12", tooLarge},
		{"an outcome adds only its value", 1, limpetv1.MaxCallStepBytes - 1, "step r.a pay 1", "none"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(storedClass + "trigger r c.a sticky=c/1\nstep r.a pay started")
			p.skipsInvariantChecks = true // the changed log is wrong
			p.changeLog(func(l *state.DurableLog) { l.Steps, l.Bytes = int32(c.steps), c.bytes })
			p.playText(c.line + "\n? refusal => " + c.want)
		})
	}
}

func TestStepWaitsForMemory(t *testing.T) {
	const limit = 80_000
	setLimit := func(p *scenarioPlayer) { p.applyAll(settingsCommand(&limpetv1.Settings{MaxLiveBytes: limit})) }
	t.Run("any call", func(t *testing.T) {
		p := newStoredPlayer(t, storedClass+"trigger r c.a sticky=c/1")
		setLimit(p)
		left := limit + limit/8 - p.m.Peek().PayloadBytes() - 201
		p.playText("step r.a n " + jsonText(left+1) + "\n? refusal => EXHAUSTED...NO_ROOM/PAYLOADS...")
		p.playText("step r.a n " + jsonText(left) + "\n? refusal => none")
	})
	t.Run("the call of a timer, whose steps can become stored data", func(t *testing.T) {
		p := newStoredPlayer(t, firedTimer+"import c/2 n="+jsonText(limit/2)+"\ntrigger s c.a sticky=c/3")
		setLimit(p)
		p.playText("step fired.a n 1\n? refusal => none")
		p.applyAll(settingsCommand(&limpetv1.Settings{MaxLiveBytes: limit / 2}))
		p.playText("step fired.a m 1\n? refusal => EXHAUSTED...NO_ROOM/STORED_STATE...\nstep s.a m 1\n? refusal => none")
	})
}

func TestStepsOfATimerMustFitTheTenantsQuota(t *testing.T) {
	p := newStoredPlayer(t, firedTimer+"trigger s c.a sticky=c/2")
	used := int64(p.m.Peek().UsageOf(testTenant).StoredBytes)
	p.applyAll(&limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: &limpetv1.PutTenant{
		TenantId: testTenant, Limits: &limpetv1.TenantLimits{StoredBytes: new(used + 1000)},
	}}})
	const left = 64<<10 + 1000 - 201
	p.playText("step fired.a n " + jsonText(left+1) + "\n? refusal => EXHAUSTED...TENANT_LIMIT/STORED_BYTES...")
	p.playText("step s.a n " + jsonText(left+1) + "\n? refusal => none")
	p.playText("step fired.a n " + jsonText(left) + "\n? refusal => none")
}

func TestRetriedParentReplacesAnUnrecordedCallOnlyWithoutAStepThatRunsAtMostOnce(t *testing.T) {
	given := unrecordedClass + strings.TrimSuffix(strings.TrimSpace(parentOfTwoCalls), "fail bad.a\n\t\tfail r.a")
	const fail, again = "\nfail bad.a\nfail r.a\n", "retry r\ntrigger again c.a sticky=c/2 parent=r.a key=bad\n"
	playWithRestores(t, given, []scenario{
		{"an ordinary step", "step bad.a plan 1" + fail + again + "? same bad again => false"},
		{"at most once", "step bad.a pay started" + fail + again + "? same bad again => true"},
		{"at most once, in the history", "step bad.a pay started" + fail + "archive\n" + again + "? same bad again => true"},
	})
}

func TestHistoryHasNoValuesOfUnrecordedSteps(t *testing.T) {
	p := newStoredPlayer(t, unrecordedClass+"trigger r c.a sticky=c/1")
	p.applyAll(
		putStep(p.id("r"), 0, &limpetv1.MethodStep{Name: "plan", Count: 1, Status: limpetv1.MethodStep_DONE, Value: `"secret"`, Streamed: `["secret"]`}),
		putStep(p.id("r"), 0, &limpetv1.MethodStep{Name: "pay", Count: 1, Status: limpetv1.MethodStep_FAILED, Value: `"secret"`, Error: "secret"}),
	)
	p.playLines("commit r.a n=1", "archive")
	record := p.history[0].Encode(nil)
	a, err := state.DecodeArchived(record)
	if err != nil || bytes.Contains(record, []byte("secret")) || len(a.Steps) != 2 || a.Steps[0].Name != "plan" || a.Steps[1].State != state.StepFailed {
		t.Errorf("the history has the record %q, want the names and outcomes of both steps, and no contents; error: %v", record, err)
	}
}

func TestErrorsOfAnOrdinaryStepStayUntilAnAttemptFails(t *testing.T) {
	const given = storedClass + `
		trigger r c.b sticky=c/1
		step r.b card raised:1
		step r.b post unstorable:2
		step r.b card raised:3
		step r.b wallet 7
	`
	const all = "\n? method-steps r.b => card#1=raised:1@0 post#1=unstorable:2@0 card#1=raised:3@0 wallet#1=7@0"
	const withoutRaised = "\n? method-steps r.b => post#1=unstorable:2@0 wallet#1=7@0"
	playWithRestores(t, given, []scenario{
		{"a repeated request", "step r.b card raised:1\n? refusal => none" + all},
		{"an outcome after them", "step r.b card 5\nstep r.b card 6" + all + " card#1=5@0"},
		{"a lost worker", otherWorker + all},
		{"a cancellation and a replay from the history", "cancel r\narchive\nreplay r" + all},
		{"the completion", "commit r.b n=1" + all},
		{"a failure", "fail r.b" + withoutRaised},
		{"a timeout", "sleep 1m\n? r.b => BACKOFF..." + withoutRaised},
		{"the same error after a failure", "fail r.b\nsleep 5s\nstep r.b card raised:3" + withoutRaised + " card#1=raised:3@1"},
		{"the outcomes are still found after a failure", "fail r.b\nsleep 5s\nstep r.b wallet 8" + withoutRaised},
	})
	const next = "\nsleep 2s\nname-timer c/1 t next\n? method-steps next.a => "
	playWithRestores(t, firedTimer+"step fired.a card raised:1\nstep fired.a post unstorable:2", []scenario{
		{"a failed try of a timer", "fail fired.a" + next + "post#1=unstorable:2@-1"},
		{"a cancelled try of a timer", "cancel fired" + next + "card#1=raised:1@-1 post#1=unstorable:2@-1"},
	})
}

func TestErrorsOfStepsHaveLimitsOfTheirOwn(t *testing.T) {
	const isRefused = "\n? refusal => INVALID...STEPS_TOO_MANY/ERRORS(1000, 1)"
	putError := func(p *scenarioPlayer, order, bytes int) {
		p.applyAll(putStep(p.id("r"), 0, &limpetv1.MethodStep{
			Name: "e", Count: 1, Status: limpetv1.MethodStep_RAISED, Order: int64(order), Value: strings.Repeat("1", bytes),
		}))
	}
	t.Run("their number", func(t *testing.T) {
		p := newStoredPlayer(t, callWithStep)
		p.skipsInvariantChecks = true // they are slow, and the changed log is wrong
		for i := range limpetv1.MaxCallStepErrors {
			putError(p, i+1, 0)
		}
		p.playText("step r.a e raised:2000" + isRefused)
		p.changeLog(func(l *state.DurableLog) { l.Steps = limpetv1.MaxCallSteps + limpetv1.MaxCallStepErrors - 1 })
		p.playText("step r.a last 1\n? refusal => none\nstep r.a more 1\n? refusal => INVALID...STEPS_TOO_MANY/CALL...")
	})
	t.Run("their size", func(t *testing.T) {
		p := newStoredPlayer(t, callWithStep)
		putError(p, 1, limpetv1.MaxCallStepErrorBytes-201)
		p.playText("step r.a e raised:2" + isRefused)
		p.skipsInvariantChecks = true
		p.changeLog(func(l *state.DurableLog) { l.Bytes = limpetv1.MaxCallStepErrorBytes + limpetv1.MaxCallStepBytes - 202 })
		p.playText("step r.a n 12\n? refusal => INVALID...STEPS_TOO_LARGE/CALL...\nstep r.a n 1\n? refusal => none")
	})
}

func TestLateResultCountsOnlyFromTheWorkerOfTheKey(t *testing.T) {
	const given = storedClass + "worker two 5" + storedWorker + "pause two\ntrigger r c.b sticky=c/1\nstep r.b once started\n"
	const late, stored = "\nstep r.b pay 1 0 one", "\n? refusal => none\n? method-steps r.b => once#1=started@0 pay#1=1@0"
	const isStale = "\n? refusal => STALE...\n? method-steps r.b => once#1=started@0"
	playWithRestores(t, given, []scenario{
		{"after a cancellation", "cancel r" + late + stored},
		{"after a timeout", "sleep 1m" + late + stored},
		{"while the next attempt waits at the worker", "sleep 1m\nsleep 5s\n? r.b => ASSIGNED attempt=1..." + late + stored},
		{"of a step that runs at most once", "cancel r\nstep r.b once 2 0 one\n? method-steps r.b => once#1=2@0"},
		{"not a second one", "cancel r" + late + "\nstep r.b pay 2 0 one" + isStale + " pay#1=1@0"},
		{"not an error", "cancel r\nstep r.b once error 0 one" + isStale},
		{"not from another worker", "cancel r\nstep r.b pay 1 0 two" + isStale},
		{"not from a lost worker", "lose one" + late + isStale},
		{"not after a later attempt has stored a step", "sleep 1m\nsleep 5s\nstep r.b ask 3" + late + isStale + " ask#1=3@1"},
		{"not after the completion", "sleep 1m\nsleep 5s\ncommit r.b n=1" + late + isStale},
	})
}

func TestLateResultReachesTheNextTryOfATimer(t *testing.T) {
	const late, next = "\nstep fired.a pay 1 0 one", "\nsleep 2s\nname-timer c/1 t next"
	playWithRestores(t, firedTimer+"step fired.a once started\ncancel fired", []scenario{
		{"in the pause", late + next + "\n? method-steps next.a => once#1=started@-1 pay#1=1@-1"},
		{"of a step that runs at most once", "step fired.a once 2 0 one" + next + "\n? method-steps next.a => once#1=2@-1"},
		{"during the next try", next + late + "\n? method-steps next.a => once#1=started@-1 pay#1=1@-1"},
		{"after the next try", next + "\ncancel next" + late + "\nsleep 4s\nname-timer c/1 t third\n? method-steps third.a => once#1=started@-1 pay#1=1@-1"},
		{"not a second one", late + "\nstep fired.a pay 2 0 one" + next + "\n? method-steps next.a => once#1=started@-1 pay#1=1@-1"},
		{"not after the next try has stored a step", next + "\nstep next.a ask 3" + late + "\n? method-steps next.a => once#1=started@-1 ask#1=3@0"},
		{"not a new timer with the same name", "trigger s c.a sticky=c/1\ncommit s.a timer:t=a/2s" + late + next + "\n? method-steps next.a => none"},
	})
}

func TestUnusedStepsAreMarkedForOneAttempt(t *testing.T) {
	p := newStoredPlayer(t, callWithStep+"step r.a plan#2 2\nstep r.a pay raised:3\nstep r.a pay 4"+otherWorker)
	mark := func(attempt int32) fsm.Result {
		p.apply(&limpetv1.Command{Kind: &limpetv1.Command_MarkUnusedSteps{MarkUnusedSteps: &limpetv1.MarkUnusedSteps{
			TenantId: testTenant, TaskRunId: p.id("r"), Attempt: attempt,
			Steps: []*limpetv1.StepName{{Name: "plan", Count: 2}, {Name: "unknown", Count: 1}, {Name: "pay", Count: 1}},
		}}})
		return p.last
	}
	if stale, first, again := mark(0), mark(1), mark(1); stale.Refusal == nil || first.Ignored || first.Refusal != nil || !again.Ignored {
		t.Errorf("got %+v, %+v and %+v, want a refusal, a change and no change", stale, first, again)
	}
	var marks []int32
	for x := range p.m.Peek().MethodSteps(p.task("r.a").ID, 0) {
		marks = append(marks, x.UnusedBy)
	}
	if got := fmt.Sprint(marks); got != "[0 2 0 2]" {
		t.Errorf("the steps are unused by the attempts %s, want [0 2 0 2]", got)
	}
}
