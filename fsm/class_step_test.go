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
	"github.com/limpet-dev/limpet/fsm/state"
)

// playMethodStep plays `step RUN.TASK NAME[#COUNT] OUTCOME [ATTEMPT]`. The OUTCOME is JSON, started, or error.
func (p *scenarioPlayer) playMethodStep(args []string) {
	t := p.task(args[0])
	name, count, _ := strings.Cut(args[1], "#")
	step := &limpetv1.MethodStep{Name: name, Count: int32(atoi(p.t, cmp.Or(count, "1"))), Status: limpetv1.MethodStep_DONE}
	switch args[2] {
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
	p.apply(putStep(string(t.ID), attempt, step))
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
		{"a failed child starts anew", "step kid.a plan 1" + again + "? same kid again => false"},
		{"not if it has begun a step that runs at most once", "step kid.a pay started" + again + "? same kid again => true"},
		{"nor if that step is done", "step kid.a pay started\nstep kid.a pay 1" + again + "? same kid again => true"},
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
