package fsm_test

import (
	"strconv"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
)

const (
	continuesKid  = startsNew + "\n? call-id again => kid"
	hasStartedPay = "\n? method-steps again.a => pay#1=started@-1"
	findsWallet   = "\ntrigger found c.a sticky=c/3 parent=again.a key=k\n? same wallet found => true"
)

// triggerWithRecord repeats a trigger with the history if it continues a call from there, as a node does.
func (p *scenarioPlayer) triggerWithRecord(spec *limpetv1.RunSpec) fsm.Result {
	res := p.trigger(spec)
	if res.Refusal == nil || res.Refusal.Why.Code != cause.CallRecordNeeded {
		return res
	}
	c := &limpetv1.TriggerRuns{TenantId: testTenant, Runs: []*limpetv1.RunSpec{spec}, Past: p.pastRuns()}
	if c.GetPast() == nil {
		c.Past = &limpetv1.PastRuns{}
	}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}})
	return p.last
}

func TestRetryContinuesAFailedCall(t *testing.T) {
	const given = classWithOptions + "trigger order c.b sticky=c/1\ntrigger kid c.a sticky=c/2 parent=order.b key=refund\n"
	const pays, hasReceipt = "step kid.a pay 1\nfail kid.a\n", "\n? method-steps again.a => pay#1=1@-1"
	const asks = "\ntrigger again c.a sticky=c/2 parent=order.b key=refund"
	const retry, wallet = "\nfail order.b\nsleep 5s" + asks, "trigger wallet c.a sticky=c/3 parent=kid.a key=k\n"
	playWithRestores(t, given, []scenario{
		{"with its steps", pays + retry + continuesKid + hasReceipt},
		{"with a step that runs at most once", "step kid.a pay started\nfail kid.a" + retry + continuesKid + hasStartedPay},
		{"with its kept errors only", "step kid.a card raised:1:kept\nstep kid.a mail raised:2\nfail kid.a" + retry + "\n? method-steps again.a => card#1=raised:1@-1"},
		{"from the history", pays + "archive" + retry + continuesKid + hasReceipt},
		{"if it leaves the memory before the trigger", pays + "fail order.b\nsleep 5s\narchive" + asks + continuesKid + hasReceipt},
		{"after a later call of its key", pays + "trigger other c.a sticky=c/2\ncommit other.a n=1" + retry + continuesKid + hasReceipt},
		{"in a step that the attempt retries", pays + "step order.b kid retried" + asks + continuesKid + hasReceipt + "\n? method-steps order.b => none"},
		{"in such a step, from the history", pays + "archive\nstep order.b kid retried" + asks + continuesKid + hasReceipt},
		{"not in such a step after a fallback", pays + "step order.b kid failed\nstep order.b kid retried" + asks + findsKid},
		{
			"not again after a repeated request",
			pays + "step order.b kid retried" + asks + "\nfail again.a\nstep order.b kid retried\ntrigger repeated c.a sticky=c/2 parent=order.b key=refund\n? same again repeated => true",
		},
		{"only once in an attempt", pays + retry + "\nfail again.a\ntrigger repeated c.a sticky=c/2 parent=order.b key=refund\n? same again repeated => true"},
		{"with the first ID in an operator's retry", pays + retry + "\nfail again.a\ncancel order\nretry order\n? again.a => ASSIGNED attempt=1..." + continuesKid + hasReceipt},
		{"with its completed calls", wallet + "commit wallet.a n=1\nfail kid.a\narchive" + retry + findsWallet},
		{"with its unfinished calls", wallet + "fail kid.a" + retry + findsWallet},
		{
			"and with its failed calls",
			wallet + "step wallet.a pay 1\nfail wallet.a\narchive\nfail kid.a\narchive" + retry +
				"\ntrigger found c.a sticky=c/3 parent=again.a key=k\n? call-id found => wallet\n? method-steps found.a => pay#1=1@-1",
		},
		{
			"and with a call that has failed after it has left the memory",
			wallet + "step wallet.a pay started\nfail kid.a\narchive\nfail wallet.a\narchive" + retry +
				"\ntrigger found c.a sticky=c/3 parent=again.a key=k\n? call-id found => wallet\n? method-steps found.a => pay#1=started@-1",
		},
		{
			"not after a deploy has made its method run at most once",
			"step kid.a pay started\nfail kid.a\nworkflow c.a NONE a:key=input.key;turns;stored;reassignments=0" + retry + findsKid,
		},
		{"an operator can't retry it after a fallback", pays + "step order.b kid failed\nretry kid\n? refusal => CONFLICT...CALL_FAILURE_KEPT"},
		{
			"a ticket can't cancel it if a call below it has paid",
			wallet + "step wallet.a pay started\ncommit wallet.a n=1\nfail kid.a\narchive" + retry + "\nticket-cancel again\n? refusal => CONFLICT...CALL_BEGUN_AT_MOST_ONCE",
		},
		{"with its fallback", wallet + "fail wallet.a\nstep kid.a wallet failed\nfail kid.a" + retry + findsWallet},
		{"with a late result", "fail kid.a" + retry + "\nstep kid.a pay 1 0 one" + hasReceipt},
		{"with its ID, if it has no steps and its record is gone", "fail kid.a\narchive\nlose-history" + retry + continuesKid},
		{"not if its steps are gone", pays + "archive\nlose-history" + retry + findsKid},
		{"nor in the next attempt", pays + "archive\nlose-history" + retry + otherWorker + asks + findsKid},
		{"not if its calls are gone", wallet + "commit wallet.a n=1\nfail kid.a\nfail order.b\nsleep 5s\narchive\nlose-history" + asks + findsKid},
		{"not if an operator has retried it", pays + "fail order.b\nsleep 5s\nretry kid\ncommit kid.a n=1" + asks + findsKid},
		{"not after a fallback", pays + "step order.b kid failed" + retry + findsKid},
		{"not after a fallback, from the history", pays + "step order.b kid failed\narchive" + retry + findsKid},
		{"not after a fallback, in an operator's retry", pays + "step order.b kid failed\ncancel order\nretry order\n? kid.a => FAILED..." + asks + findsKid},
		{"an operator's retry leaves it until it is asked for", pays + "fail order.b\nsleep 5s\ncancel order\nretry order\n? kid.a => FAILED..." + asks + continuesKid},
		{"a forgotten call starts anew", pays + "step order.b kid failed\ncancel order\nforget-call kid order\nretry order" + asks + "\n? method-steps again.a => none"},
		{"the failed run can't be retried any more", pays + retry + "\nretry kid\n? refusal => CONFLICT...CALL_WAS_CONTINUED"},
		{"the failed run can't call any more", pays + retry + "\n" + wallet + "? refusal => CONFLICT...STEP_CALL_AFTER_TRY"},
	})
}

func TestKeptErrorsStayAfterAFailedAttempt(t *testing.T) {
	const errors = "step r.b card raised:1:kept\nstep r.b mail raised:2\nstep r.b slow cancelled:3:kept\nstep r.b ping cancelled:4\n"
	playWithRestores(t, storedClass+"trigger r c.b sticky=c/1\n"+errors, []scenario{
		{"a failure", "fail r.b\n? method-steps r.b => card#1=raised:1@0 slow#1=cancelled:3@0"},
		{"an error whose flag was cleared", "step r.b card raised:1\nfail r.b\n? method-steps r.b => slow#1=cancelled:3@0"},
		{"a late request doesn't set the flag again", "step r.b card raised:1\nstep r.b card raised:1:kept\nfail r.b\n? method-steps r.b => slow#1=cancelled:3@0"},
		{"a cancelled step can have a result", "step r.b slow 7\nfail r.b\n? method-steps r.b => card#1=raised:1@0 slow#1=cancelled:3@0 slow#1=7@0"},
	})
	playWithRestores(t, firedTimer, []scenario{
		{"the next try of a timer", "step fired.a card raised:1:kept\nfail fired.a\nsleep 2s\nname-timer c/1 t next\n? method-steps next.a => card#1=raised:1@-1"},
	})
}

func TestTimerHaltsBeyondTheLimitOfItsCalls_Long(t *testing.T) {
	for calls, isHalted := range map[int]bool{10_000: false, 10_001: true} {
		p := newStoredPlayer(t, firedTimer+"hold c.b")
		try := p.task("fired.a")
		var specs []*limpetv1.RunSpec
		for i := range calls {
			specs = append(specs, &limpetv1.RunSpec{
				RunId: p.nextID(), Workflow: "c.b", Input: []byte(`{}`), Verdict: p.stickyKeyVerdict("c.b", "c/k"+strconv.Itoa(i), false),
				ParentRunId: string(try.Run), ParentTaskRunId: string(try.ID), ChildKey: strconv.Itoa(i),
			})
			if len(specs) == 5000 || i == calls-1 {
				p.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: testTenant, Runs: specs}}})
				specs = nil
			}
		}
		p.playText("fail fired.a")
		if k, _ := p.m.Peek().StoredKey(testKeyID("c/1")); k.Timers[0].IsHalted() != isHalted {
			t.Errorf("a timer with %d calls: got the problem %v", calls, k.Timers[0].Problem)
		}
	}
}

func TestStepsAreRefusedAfterTheirKeyHasGotANewFolder(t *testing.T) {
	const isRefused, isAccepted, newFolder = "\n? steps-refused w.a => true", "\n? steps-refused w.a => false", "folder w.a DROP x\nfolder w.a CREATE y\n"
	playWithRestores(t, keyWithFolder("soft/40s")+"trigger w c.a sticky=c/1\n", []scenario{
		{"the same folder", "step w.a write 1\nfolder w.a KEEP x" + isAccepted},
		{"a result", "step w.a write 1\n" + newFolder + isRefused},
		{"a start", "step w.a write started\n" + newFolder + isRefused},
		{"only an error", "step w.a write raised:1:kept\n" + newFolder + isAccepted},
		{"a step in the new folder", newFolder + "step w.a write 1" + isAccepted},
		{"a forgotten step", "step w.a write 1\n" + newFolder + "cancel w\nforget write w\nretry w" + isAccepted},
	})
}
