package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

const (
	findsKid  = "\n? same kid again => true"
	startsNew = "\n? same kid again => false"
	// classWithOptions also has the method once, which runs at most once, the shared method read, and charge, which is only for timers.
	classWithOptions = storedMethods + `
		workflow c.once NONE once:key=input.key;turns;stored;reassignments=0
		workflow c.read NONE read:key=input.key;stored;shared
		workflow c.charge NONE charge:key=input.key;turns;stored;timeronly
		worker one 5 c.once c.read c.charge` + storedWorker
)

func TestIDOfAStepIsAUUIDOfVersion5(t *testing.T) {
	// Python's uuid.uuid5(uuid.NAMESPACE_DNS, "2:pay é")
	if got := ids.ForStep("6ba7b810-9dad-11d1-80b4-00c04fd430c8", "pay é", 2); got != "c2ae2c95-9d9a-52c2-a39f-a21ee3b9165d" {
		t.Errorf("got the ID %s", got)
	}
}

func TestFailedCallIsFoundUntilAnAttemptFails(t *testing.T) {
	const given = storedClass + "trigger r c.b sticky=c/1\ntrigger kid c.a sticky=c/2 parent=r.b key=card\nfail kid.a\n"
	const again, failure = "\n? r.b => ASSIGNED...\ntrigger again c.a sticky=c/2 parent=r.b key=card", "\nfail r.b\nsleep 5s"
	const secondLoss = "lose two\nworker three 5" + storedWorker + "sleep 2s"
	playWithRestores(t, given, []scenario{
		{"a lost worker", otherWorker + again + findsKid},
		{"a lost worker, after the call has left the memory", "archive" + otherWorker + again + findsKid},
		{"two lost workers", otherWorker + secondLoss + again + findsKid},
		{"a failed attempt", failure + again + startsNew},
		{"a failed attempt, after the call has left the memory", "archive" + failure + again + startsNew},
		{"a replay in the pause after a failed attempt", "fail r.b\nreplay r" + again + startsNew},
		{"a lost worker in the pause after a failed attempt", "fail r.b" + otherWorker + "sleep 5s" + again + startsNew},
	})
}

func TestTriesOfATimerFindTheirCalls(t *testing.T) {
	const given = classWithOptions + "trigger r c.a sticky=c/1\ncommit r.a timer:t=a/1s\nsleep 1s\nname-timer c/1 t fired\n"
	const call, fails = "trigger kid c.a sticky=c/2 parent=fired.a step=charge\n", "\nfail fired.a\n"
	const next = "\nsleep 2s\nname-timer c/1 t next\n? same fired next => false\n"
	const again = next + "trigger again c.a sticky=c/2 parent=next.a step=charge"
	const third = "\nfail next.a\nsleep 4s\nname-timer c/1 t third\ntrigger again c.a sticky=c/2 parent=third.a step=charge"
	playWithRestores(t, given, []scenario{
		{"an unfinished call", call + fails + again + findsKid},
		{"a completed call", call + "commit kid.a n=1" + fails + again + findsKid},
		{"a completed call that has left the memory", call + "commit kid.a n=1\narchive" + fails + again + findsKid},
		{"a call that completes in the pause", call + fails + "commit kid.a n=1" + again + findsKid},
		{"in the third try", call + fails + next + third + findsKid},
		{"after an error of the step", call + "step fired.a charge unstorable:1" + fails + again + findsKid},
		{"a failed call continues", call + "step kid.a pay started\nfail kid.a" + fails + again + continuesKid + hasStartedPay},
		{"a cancelled call continues", call + "step kid.a pay started" + fails + "cancel kid" + again + continuesKid + hasStartedPay},
		{"a failed call that an operator has retried", call + "fail kid.a" + fails + "retry kid\ncommit kid.a n=1" + again + findsKid},
		{
			"a failed call continues with a call that pays in the pause",
			call + "trigger wallet c.a sticky=c/3 parent=kid.a key=k\nfail kid.a" + fails + "step wallet.a pay started" + again + continuesKid + findsWallet,
		},
		{"not a failed call", call + "fail kid.a" + fails + again + startsNew},
		{"not a failed call that has left the memory", call + "fail kid.a\narchive" + fails + again + startsNew},
		{"not a cancelled call that has left the memory", call + "cancel kid\narchive" + fails + again + startsNew},
		{"not a call that fails in the pause", call + "fail-for fired.a 1h\nfail kid.a\narchive\nsleep 1h" + again + startsNew},
		{"not a call that fails in the next try", call + fails + next + "fail kid.a\narchive" + third + startsNew},
		{"not the call of a step with an outcome", call + "step fired.a charge 1" + fails + again + startsNew},
		{
			"but its call of a method that runs at most once",
			"trigger kid c.once sticky=c/2 parent=fired.a step=charge\nstep fired.a charge 1" + fails + next + "trigger again c.once sticky=c/2 parent=next.a step=charge" + findsKid,
		},
		{"a call outside of a step", "trigger kid c.a sticky=c/2 parent=fired.a key=k" + fails + next + "trigger again c.a sticky=c/2 parent=next.a key=k" + findsKid},
		{"not the call of a hook", "trigger kid c.a sticky=c/2 parent=fired.a key=hook-1" + fails + next + "trigger again c.a sticky=c/2 parent=next.a key=hook-1" + startsNew},
		{"a failure after which the try has gone on", call + "fail kid.a\nstep fired.a kid failed\narchive" + fails + next + third + findsKid},
		{"not a forgotten call", call + "commit kid.a n=1" + fails + "forget-call kid c/1 t" + again + startsNew},
		{"not a forgotten failure", call + "fail kid.a\nstep fired.a kid failed" + fails + "forget-call kid c/1 t" + again + startsNew + "\n? method-steps next.a => none"},
		{"a failed call continues from the history", call + "step kid.a pay started\nfail kid.a\narchive" + fails + next + third + continuesKid + hasStartedPay},
		{"with its first ID after a second failure", call + "step kid.a pay started\nfail kid.a" + fails + again + "\nfail again.a\narchive" + third + "\n? call-id again => kid" + hasStartedPay},
		{"its failure stays if its steps are gone", call + "step kid.a pay 1" + fails + "fail-for kid.a 1s\narchive\nlose-history\nname-timer c/1 t next\ntrigger again c.a sticky=c/2 parent=next.a step=charge" + findsKid},
		{"no call of the method begins after its try", fails + "trigger kid c.a sticky=c/2 parent=fired.a key=k\n? refusal => CONFLICT...STEP_CALL_AFTER_TRY"},
		{
			"not the call of a shared method",
			"trigger kid c.read sticky=c/2 parent=fired.a step=charge" + fails + next + "trigger again c.read sticky=c/2 parent=next.a step=charge" + startsNew,
		},
		{"no call begins after its try", fails + call + "? refusal => CONFLICT...STEP_CALL_AFTER_TRY"},
	})
}

func TestKeyIsParkedOnlyAfterTheCallsOfItsTimerHaveEnded(t *testing.T) {
	const given = firedTimer + "trigger kid c.a sticky=c/2 parent=fired.a step=charge\nfail-for fired.a 1h\nrelease-key c/1\nfree c/1\npark c/1\n"
	playWithRestores(t, given, []scenario{
		{"before", "? place c/1 => resident"},
		{"afterwards", `
			commit kid.a n=1
			park c/1
			? place c/1 => parked
			sleep 1h
			load c/1
			name-timer c/1 t next
			trigger again c.a sticky=c/2 parent=next.a step=charge` + findsKid},
	})
}

func TestNextTryLendsItsSlotToACallOfAnEarlierTry(t *testing.T) {
	playWithRestores(t, storedMethods+"worker one 1"+storedWorker, []scenario{{"a paused method", `
		trigger r c.a sticky=c/1
		commit r.a timer:t=a/1s
		sleep 1s
		name-timer c/1 t fired
		hold c.b
		trigger kid c.b sticky=c/2 parent=fired.a step=charge
		fail fired.a
		sleep 2s
		name-timer c/1 t next
		? next.a => ASSIGNED...
		let-go c.b
		? kid.b => ASSIGNED...`}})
}

func TestMethodThatRunsAtMostOnceIsSpentByWorkAtAnyDepth(t *testing.T) {
	const given = classWithOptions + "trigger order c.b sticky=c/1\ntrigger kid c.once sticky=c/2 parent=order.b key=refund\n"
	const wallet, once = "trigger wallet c.a sticky=c/3 parent=kid.once key=k\n", "trigger wallet c.once sticky=c/3 parent=kid.once key=k\n"
	const pays, deeper = "step wallet.a pay started\n", "trigger mid c.a sticky=c/4 parent=kid.once key=k\ntrigger wallet c.a sticky=c/3 parent=mid.a key=k\n"
	const retry = "\nfail order.b\nsleep 5s\ntrigger again c.once sticky=c/2 parent=order.b key=refund"
	const again = "\nfail kid.once" + retry
	playWithRestores(t, given, []scenario{
		{"a completed call with a step that runs at most once", wallet + pays + "commit wallet.a n=1" + again + findsKid},
		{"that has left the memory", wallet + pays + "commit wallet.a n=1\narchive" + again + findsKid},
		{"an unfinished call with such a step", wallet + pays + again + findsKid},
		{"such a step begins after the failure", wallet + "fail kid.once\n" + pays + retry + findsKid},
		{"three calls below", deeper + pays + "commit wallet.a n=1\ncommit mid.a n=1\narchive" + again + findsKid},
		{"a completed method that runs at most once", once + "commit wallet.once n=1\narchive" + again + findsKid},
		{"an unfinished one", once + again + findsKid},
		{"not one that has raised an error", once + "fail wallet.once" + again + startsNew},
		{"not an ordinary step", wallet + "step wallet.a pay 1\ncommit wallet.a n=1" + again + startsNew},
	})
}

func TestReplayOfACallKeepsItsCalls(t *testing.T) {
	const given = storedClass + "trigger r c.a sticky=c/1\ntrigger kid c.a sticky=c/2 parent=r.a key=k\nstep kid.a pay 1\n"
	const again = "\nreplay r\n? r.a => ASSIGNED attempt=1...\ntrigger again c.a sticky=c/2 parent=r.a key=k" + findsKid
	playWithRestores(t, given, []scenario{
		{"a completed call", "commit kid.a n=1\nfail r.a" + again},
		{"from the history", "commit kid.a n=1\nfail r.a\narchive" + again},
		{"after a cancellation", "commit kid.a n=1\ncancel r" + again},
		{"while it runs", again},
		{"a failed call continues with its steps", "fail kid.a\nfail r.a\narchive" + again + "\n? kid.a => ASSIGNED attempt=1...\n? method-steps kid.a => pay#1=1@0"},
	})
}

func TestRetryFindsACallThatWasRetriedBeforeIt(t *testing.T) {
	playWithRestores(t, storedClass+"trigger r c.b sticky=c/1\ntrigger kid c.a sticky=c/2 parent=r.b key=k", []scenario{{"after a further failure", `
		fail kid.a
		archive
		cancel r
		archive
		retry kid
		commit kid.a n=1
		retry r
		fail r.b
		sleep 5s
		trigger again c.a sticky=c/2 parent=r.b key=k` + findsKid}})
}

func TestRetryContinuesNoCallOfAStoredStep(t *testing.T) {
	const given = storedClass + "trigger r c.a sticky=c/1\ntrigger kid c.a sticky=c/2 parent=r.a step=card\nfail kid.a\n"
	playWithRestores(t, given, []scenario{
		{"with its error", "step r.a card raised:1\ncancel r\nretry r\n? kid.a => FAILED..."},
		{"with its result", "step r.a card 1\nfail r.a\nreplay r\n? kid.a => FAILED..."},
		{"but if its error was forgotten", "step r.a card raised:1\nfail r.a\nretry r\n? kid.a => ASSIGNED attempt=1..."},
	})
}

func TestNoScheduleStartsAMethodWithTimerOnly(t *testing.T) {
	const second = int64(time.Second)
	p := newStoredPlayer(t, classWithOptions)
	p.apply(putSchedules(&limpetv1.ScheduleSpec{Id: p.id("new"), Workflow: "c.charge", Due: second}))
	p.playText("? refusal => INVALID...METHOD_IS_TIMER_ONLY")
	p.applyAll(putSchedules(&limpetv1.ScheduleSpec{Id: p.id("old"), Workflow: "c.a", Due: second, Input: []byte(`{"key":"1"}`)}))
	p.playText("workflow c.a NONE a:key=input.key;turns;stored;timeronly")
	tick := fireSchedule(p.id("old"), second, second, 0)
	tick.GetFireSchedule().Verdict = p.stickyKeyVerdict("c.a", "c/1", false)
	p.applyAll(tick)
	for r := range p.m.Peek().Runs(false) {
		t.Errorf("a schedule from before the option has started the run %s", r.ID)
	}
}

func TestOnlyTimersStartAMethodWithTimerOnly(t *testing.T) {
	const isRefused = "\n? refusal => INVALID...METHOD_IS_TIMER_ONLY"
	playWithRestores(t, classWithOptions+"trigger r c.a sticky=c/1\n", []scenario{
		{"a caller", "trigger s c.charge sticky=c/1" + isRefused},
		{"a method of its key", "trigger s c.charge sticky=c/1 parent=r.a key=k" + isRefused},
		{"a timer", "commit r.a timer:t=charge/1s\nsleep 1s\nname-timer c/1 t fired\n? fired.charge => ASSIGNED..."},
		{"a later version without the option", "workflow c.charge NONE charge:key=input.key;turns;stored\ntrigger s c.charge sticky=c/2\n? refusal => none"},
	})
}

func TestCallPausesFromItsSecondLostWorkerOn(t *testing.T) {
	p := newStoredPlayer(t, storedClass+"trigger r c.a sticky=c/1\ntrigger s c.a sticky=c/2\ntrigger behind c.a sticky=c/1")
	p.applyAll(settingsCommand(&limpetv1.Settings{MaxRequeues: 20}))
	p.playText("lose one\nattach one\n? r.a => ASSIGNED attempt=1...")
	for _, seconds := range []int{1, 2, 4, 8, 16, 32, 60, 60} {
		least := time.Duration(seconds) * time.Second
		p.playText("lose one\nattach one\n? why r.a => RETRY_BACKOFF/LOST_WORKERS...")
		if line := fsm.LineReason(p.m.Peek(), p.task("r.a")); line.Causes[0].Code != cause.FrontInCrashPause {
			t.Errorf("the next call waits because of %v", line)
		}
		first, second := p.task("r.a").Deadline.Sub(p.now), p.task("s.a").Deadline.Sub(p.now)
		if min(first, second) < least || max(first, second) > min(least*3/2, time.Minute) || (first == second) != (least == time.Minute) {
			t.Fatalf("the calls pause for %s and %s, want different times from %s on", first, second, least)
		}
		p.playLines("sleep " + (min(first, second) - time.Millisecond).String())
		if a, b := p.task("r.a").Status, p.task("s.a").Status; a != state.Backoff || b != state.Backoff {
			t.Fatalf("just before the end of their pauses, the calls are %s and %s", a, b)
		}
		p.playText("sleep " + ((first - second).Abs() + time.Millisecond).String() + "\nstart r.a\nstart s.a\n? r.a => RUNNING...\n? behind.a => QUEUED...")
	}
}

func TestOtherTasksDoNotPauseAfterLostWorkers(t *testing.T) {
	newStoredPlayer(t, "workflow w NONE a\nworker one 1 w\ntrigger r w\nlose one\nattach one\nlose one\nattach one\n? r.a => ASSIGNED attempt=2...")
}
