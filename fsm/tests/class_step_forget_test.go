package fsm_test

import (
	"cmp"
	"strconv"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// playForgetStep plays `forget NAME[#COUNT] RUN` and `forget NAME[#COUNT] SPACE/KEY TIMER`.
func (p *scenarioPlayer) playForgetStep(name string, owner []string, isCall bool) {
	space, key, isTimer := strings.Cut(owner[0], "/")
	if isTimer {
		p.apply(p.withHeads(forgetStep(name, &limpetv1.ForgetStep{Space: space, Key: key, Timer: owner[1], IsCall: isCall})))
	} else {
		p.apply(forgetStep(name, &limpetv1.ForgetStep{RunId: p.id(owner[0]), Past: p.pastRuns(), IsCall: isCall}))
	}
}

func forgetStep(step string, c *limpetv1.ForgetStep) fsm.Command {
	name, text, _ := strings.Cut(step, "#")
	count, _ := strconv.ParseInt(cmp.Or(text, "1"), 10, 32)
	c.TenantId, c.Actor, c.Step = testTenant, "ada", &limpetv1.StepName{Name: name, Count: int32(count)}
	return &limpetv1.Command{Kind: &limpetv1.Command_ForgetStep{ForgetStep: c}}
}

func TestForgettingAStepOfACall(t *testing.T) {
	const given = storedClass + `
		trigger r c.a sticky=c/1
		step r.a post unstorable:1
		step r.a post 2
		step r.a post#2 3
		trigger kid c.a sticky=c/2 parent=r.a step=post
		trigger other c.a sticky=c/3 parent=r.a step=pay
		commit kid.a n=1
		commit other.a n=1
	`
	const isGone = `
		forget post r
		? refusal => none
		retry r
		? r.a => ASSIGNED attempt=1...
		? method-steps r.a => post#2=3@0
		trigger kid2 c.a sticky=c/2 parent=r.a step=post
		trigger other2 c.a sticky=c/3 parent=r.a step=pay
		? same kid kid2 => false
		? same other other2 => true`
	const stays = "\n? method-steps r.a => post#1=unstorable:1@0 post#1=2@0 post#2=3@0"
	playWithRestores(t, given, []scenario{
		{"in memory", "fail r.a" + isGone},
		{"in the history", "fail r.a\narchive" + isGone},
		{"the call leaves the memory again", "fail r.a\narchive\nforget post r\narchive\nretry r\n? method-steps r.a => post#2=3@0"},
		{"between two attempts", "lose one\nforget post#2 r\n? method-steps r.a => post#1=unstorable:1@0 post#1=2@0"},
		{"a step that has only a call", "fail r.a\nforget pay r\nretry r\ntrigger again c.a sticky=c/3 parent=r.a step=pay\n? same other again => false" + stays},
		{"the audit log", "fail r.a\nforget post#2 r\n? audit => ...ada step forget r -> step \"post\" #2..."},
		{"not while an attempt runs", "forget post r\n? refusal => CONFLICT...STEP_IN_USE..." + stays},
		{"not with an unfinished call", "trigger slow c.a sticky=c/4 parent=r.a step=wait\nfail r.a\nforget wait r\n? refusal => CONFLICT...STEP_IN_USE/CALL(slow)"},
		{"not with an unfinished call below one that has left the memory", `
			trigger refund c.a sticky=c/4 parent=r.a step=wait
			trigger slow c.a sticky=c/5 parent=refund.a key=k
			fail refund.a
			fail r.a
			archive
			forget wait r
			? refusal => CONFLICT...STEP_IN_USE/CALL(slow)`},
		{"not an unknown step", "fail r.a\nforget post#3 r\n? refusal => NOT_FOUND...STEP_UNKNOWN/NAME(3)" + stays},
		{"not of a call that can't run again", "commit r.a n=1\nforget post r\n? refusal => CONFLICT...CALL_NOT_REPEATED..." + stays},
	})
}

func TestForgettingAStepOfATimer(t *testing.T) {
	const given = firedTimer + `
		step fired.a post unstorable:1
		step fired.a plan 2
		trigger kid c.a sticky=c/2 parent=fired.a step=post
		commit kid.a n=1
		fail fired.a
	`
	const isGone = `
		name-timer c/1 t next
		? method-steps next.a => plan#1=2@-1
		step next.a post 3
		? method-steps next.a => plan#1=2@-1 post#1=3@0
		trigger again c.a sticky=c/2 parent=next.a step=post
		? same kid again => false`
	const forget, parked = "\nforget post c/1 t\n? refusal => none\n", "release-key c/1\nfree c/1\npark c/1\n? place c/1 => parked"
	playWithRestores(t, given, []scenario{
		{"in its pause", forget + "sleep 2s" + isGone},
		{"while its try waits for a worker", "lose one\nsleep 2s" + forget + "worker two 5" + storedWorker + isGone},
		{"of a parked key", parked + forget + "sleep 2s" + isGone},
		{"of a parked key for which a call waits", parked + "\ntrigger s c.a sticky=c/1" + forget + "commit s.a n=2\nsleep 2s" + isGone},
		{"a refusal leaves the key parked", parked + "\nforget other c/1 t\n? refusal => NOT_FOUND...STEP_UNKNOWN...\n? place c/1 => parked"},
		{"not while its try runs", "sleep 2s\nforget post c/1 t\n? refusal => CONFLICT...STEP_IN_USE..."},
		{"not of an unknown timer", "forget post c/1 u\n? refusal => NOT_FOUND...TIMER_UNKNOWN"},
		{"not of an unknown key", "forget post c/9 t\n? refusal => NOT_FOUND...TIMER_UNKNOWN"},
		{"not of a try that has ended", "forget post fired\n? refusal => CONFLICT...STEP_OF_TIMER(t, c/1)"},
		{"a long pause ends after two seconds", "sleep 2s\nname-timer c/1 t second\nfail-for second.a 1h" + forget + "sleep 1999ms\nname-timer c/1 t still\n? same second still => true\nsleep 1ms" + isGone},
		{"not an interrupted step with an unfinished call", `
			sleep 2s
			name-timer c/1 t second
			step second.a wait started
			trigger slow c.a sticky=c/4 parent=second.a step=wait
			fail second.a
			forget wait c/1 t
			? refusal => CONFLICT...STEP_IN_USE/CALL(slow)`},
		{"not of a timer that has no further try", `
			workflow c.a NONE a:key=input.key;turns;stored;reassignments=0
			sleep 2s
			name-timer c/1 t second
			fail second.a
			forget post c/1 t
			? refusal => CONFLICT...HALTED...`},
		{"not with an unfinished call", `
			sleep 2s
			name-timer c/1 t second
			trigger slow c.a sticky=c/4 parent=second.a step=wait
			fail second.a
			forget wait c/1 t
			? refusal => CONFLICT...STEP_IN_USE/CALL(slow)
			cancel slow
			forget wait c/1 t
			? refusal => none`},
	})
}
