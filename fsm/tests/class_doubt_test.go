package fsm_test

import (
	"cmp"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

func settleHeldCalls(interrupt bool, runs ...string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_SettleHeldCalls{SettleHeldCalls: &limpetv1.SettleHeldCalls{
		TenantId: testTenant, RunIds: runs, Interrupt: interrupt, Actor: "ops",
	}}}
}

// describeHeldCalls answers `? held` with RUN:STEP for each held call.
func (p *scenarioPlayer) describeHeldCalls() string {
	var all []string
	for t := range p.m.Peek().HeldCalls(testTenant, "") {
		all = append(all, p.nameOf(string(t.Run))+":"+fsm.HeldStep(t).GetName())
	}
	return cmp.Or(strings.Join(all, " "), "none")
}

// playRestores plays scenarios whose logs can't be replayed, because a restore is no command.
func playRestores(t *testing.T, given string, all []scenario) {
	t.Helper()
	for _, s := range all {
		t.Run(s.name, func(t *testing.T) { newStoredPlayer(t, given+"\n"+s.text) })
	}
}

const afterRestore = "\nrestore-backup\nattach one\n"

// twoHeldCalls must come first in a scenario, because its restore affects all workers and runs.
const twoHeldCalls = `
	workflow h.a NONE a:key=input.key;space=h;turns;stored
	worker doubter 2 h.a class.h=0
	trigger held h.a sticky=h/1
	trigger also-held h.a sticky=h/2
	restore-backup
	attach doubter
	step held.a pay started
	step also-held.a pay started`

func TestCallInDoubtIsHeldAtAStepThatRunsAtMostOnce(t *testing.T) {
	const pays, isHeld, isFree = "step r.a pay started\n", "? held => r:pay\n", "? held => none\n"
	playRestores(t, classWithOptions+"trigger r c.a sticky=c/1\nstep r.a early started"+afterRestore, []scenario{
		{"it is held, and stores no start", pays + isHeld + "? why r.a => HELD_IN_DOUBT...\n? method-steps r.a => early#1=started@0"},
		{"for any time", pays + "sleep 48h\n" + isHeld},
		{"not at an ordinary step", "step r.a plan 1\n" + isFree},
		{"other calls of its key go on", "trigger other c.a sticky=c/1\n" + pays + "? other.a => ASSIGNED...\nstep other.a pay started\n" + isHeld},
		{"its worker can drain", pays + "drain one\nfree c/1\n? worker one => ...drained...\n" + isHeld},
		{"it outlives its worker", pays + otherWorker + isHeld + "release-held r\n? r.a => ASSIGNED..."},
		{"a release ends the doubt", pays + "release-held r\n? r.a => ASSIGNED...\n" + pays + "step r.a mail started\n" + isFree},
		{"it then waits for its turn", pays + "trigger other c.a sticky=c/1\nrelease-held r\n? r.a => QUEUED...\ncommit other.a n=1\n? r.a => ASSIGNED..."},
		{"an interrupted step doesn't begin", pays + "interrupt-held r\n" + pays + "? refusal => CONFLICT...STEP_WAS_INTERRUPTED"},
		{"the step after it is held too", pays + "interrupt-held r\nstep r.a mail started\n? held => r:mail"},
		{"a cancellation ends the hold", pays + "cancel r\n" + isFree + "retry r\n" + pays + isHeld},
		{"a ticket can't cancel it", pays + "ticket-cancel r\n" + isHeld},
		{"a second restore keeps it", pays + afterRestore + isHeld},
		{"its calls are in doubt", "trigger kid c.a sticky=c/2 parent=r.a key=k\nstep kid.a pay started\n? held => kid:pay"},
		{"not after its release", pays + "release-held r\ntrigger kid c.a sticky=c/2 parent=r.a key=k\nstep kid.a pay started\n" + isFree},
		{"a method that runs at most once is held", "trigger kid c.once sticky=c/2 parent=r.a key=k\n? held => kid:\nrelease-held kid\n? kid.once => ASSIGNED..."},
		{
			"it fails for good if it is interrupted",
			"trigger kid c.once sticky=c/2 parent=r.a key=k\ninterrupt-held kid\n? kid.once => FAILED...\nfail r.a\ntrigger again c.once sticky=c/2 parent=r.a key=k" + findsKid,
		},
	})
}

func TestOnlyCallsFromTheBackupKeepTheirIDs(t *testing.T) {
	p := newStoredPlayer(t, classWithOptions+"trigger r c.a sticky=c/1\ncommit r.a timer:t=a/1h\nskip 3h"+afterRestore+`
		name-timer c/1 t old
		trigger kid c.a sticky=c/2 parent=old.a key=k
		commit old.a timer:t=a/1s
		sleep 1s
		name-timer c/1 t next`)
	for name, want := range map[string]bool{"old": false, "kid": true, "next": true} {
		if r := p.m.Peek().MustRun(p.task(name + ".a").Run); r.HasNewID != want || r.Doubt == 0 {
			t.Errorf("%s has the doubt %v and a new ID: %t, want %t", name, r.Doubt, r.HasNewID, want)
		}
	}
}

func TestDoubtOfATimerBeginsWithTheBackup(t *testing.T) {
	p := newStoredPlayer(t, classWithOptions+"trigger r c.a sticky=c/1\ncommit r.a timer:t=a/1h\nskip 3h")
	now := int64(p.now) + 1
	p.checkStep(func() fsm.Outcome {
		p.m.ContinueAfterRestore(fsm.RestoreOptions{ClusterID: "next", Era: p.m.Peek().Era() + 1, Wall: now, SavedWall: now - int64(time.Minute)})
		return fsm.Outcome{}
	})
	p.playLines("attach one", "name-timer c/1 t try")
	if got := p.m.Peek().MustRun(p.task("try.a").Run).Doubt; got != time.Minute {
		t.Errorf("a timer that was overdue in the backup has the doubt %v, want the minute since the backup", got)
	}
}

func TestTimersThatWereDueBeforeARestoreAreInDoubt(t *testing.T) {
	const pays, isHeld, isFree = "name-timer c/1 t try\nstep try.a pay started\n", "? held => try:pay\n", "? held => none\n"
	const late = "skip 3h" + afterRestore
	playRestores(t, classWithOptions+"trigger r c.a sticky=c/1\ncommit r.a timer:t=a/1h\n", []scenario{
		{"a timer that was due", late + pays + isHeld},
		{"in its next try", late + "name-timer c/1 t first\nfail first.a\nsleep 2s\n" + pays + isHeld},
		{"not in the try after a release", late + pays + "release-held try\nfail try.a\nsleep 2s\nname-timer c/1 t next\nstep next.a mail started\n" + isFree},
		{"a timer of a parked key", "release-key c/1\nfree c/1\npark c/1\n" + late + "load c/1\n" + pays + isHeld},
		{"not a timer that is due later", afterRestore + "sleep 1h\n" + pays + isFree},
		{"not a timer that is set later for an old date", late + "trigger s c.a sticky=c/2\ncommit s.a timer:t=a/@1s\nsleep 1s\nname-timer c/2 t try\nstep try.a pay started\n" + isFree},
		{"a timer that it sets", late + "name-timer c/1 t first\ncommit first.a timer:t=a/90m\nsleep 90m\n" + pays + isHeld},
		{
			"not one that the original can't have fired",
			late + "name-timer c/1 t first\ncommit first.a timer:t=a/90m\nsleep 90m\nname-timer c/1 t second\ncommit second.a timer:t=a/90m\nsleep 90m\n" + pays + isFree,
		},
	})
}

func TestScheduledCallsThatWereDueBeforeARestoreAreInDoubt(t *testing.T) {
	const restore = "skip 3h" + afterRestore
	for name, c := range map[string]struct {
		due                 time.Duration
		before, after, held string
	}{
		"a schedule that was due":               {time.Hour, "", restore, "scheduled:pay"},
		"not one that is due later":             {4 * time.Hour, "", restore + "sleep 1h", "none"},
		"not one made later for an old date":    {time.Hour, restore + "sleep 1s", "", "none"},
		"not one in a cluster without a backup": {time.Hour, "", "sleep 1h", "none"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, classWithOptions+c.before)
			p.applyAll(putSchedules(&limpetv1.ScheduleSpec{Id: p.id("once"), Workflow: "c.a", Due: int64(c.due), Input: []byte(`{"key":"1"}`)}))
			p.playText(c.after)
			tick := fireSchedule(p.id("once"), int64(c.due), int64(c.due), 0)
			tick.GetFireSchedule().Verdict = p.stickyKeyVerdict("c.a", "c/1", false)
			p.names["scheduled"] = p.apply(tick).IDs[1]
			p.playText("step scheduled.a pay started\n? held => " + c.held)
		})
	}
}
