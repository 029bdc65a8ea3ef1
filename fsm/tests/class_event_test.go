package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// afterEvents has the key c/1 with two events of the run first. The call r is on its worker, and the call next behind it.
const afterEvents = storedClass + `
	sleep 1s
	trigger first c.a sticky=c/1
	commit first.a version=v1 n=1 event="a" event="b"
	trigger r c.a sticky=c/1
	trigger next c.a sticky=c/1
`

// completedCall returns the script of a call with the given changes.
func completedCall(run, key, changes string) string {
	return fmt.Sprintf("\ntrigger %[1]s c.a sticky=%[2]s\ncommit %[1]s.a %[3]s\n? %[1]s => COMPLETED\n", run, key, changes)
}

func TestOnlyCompletedCallsPublish(t *testing.T) {
	const unchanged = "\n" + `? events c/1 => 1="a" 2="b"` + "\n? position c/1 => run first 2"
	playWithRestores(t, afterEvents, []scenario{
		{"in the order of their commits", `
			commit r.a event=3 event=null
			commit next.a n=2 event={"n":5}
			? events c/1 => 1="a" 2="b" 3=3 4=null 5={"n":5}
			? position c/1 => run first 5`},
		{"each key for itself", completedCall("s", "c/10", "event=1") + `
			? events c/10 => 1=1
			? position c/10 => run s 1
			? state c/10 => none` + unchanged},
		{"a call without events", "commit r.a n=2" + unchanged},
		{"the call of a timer", `
			commit r.a timer:t=a/1s
			commit next.a
			sleep 1s
			name-timer c/1 t fired
			commit fired.a event=3
			? events c/1 => 1="a" 2="b" 3=3`},
		{"a repeated report", `
			commit r.a event=3
			commit r.a event=3
			? events c/1 => 1="a" 2="b" 3=3`},
		{"after a failure", "fail r.a\ncommit r.a attempt=0 event=3\n? r => FAILED" + unchanged},
		{"after a cancellation", "cancel r\ncommit r.a event=3\n? refusal => STALE..." + unchanged},
		{"from a lost worker", `
			lose one
			worker two 5` + storedWorker + `
			commit r.a attempt=0 event=3
			? refusal => STALE...` + unchanged + `
			commit r.a event=4
			? events c/1 => 1="a" 2="b" 3=4`},
		{"with another base version", "commit r.a base=v0 event=3\n? r.a => ASSIGNED attempt=1..." + unchanged},
		{"with an unfit change", "commit r.a destroy event=3 n+=[1]\n? r => FAILED" + unchanged},
		{"beyond the limits of the key", "commit r.a event=3 " + strings.Join(generate(limpetv1.MaxKeyTimers+1, func(i int) string {
			return fmt.Sprintf("timer:t%d=a/1h", i)
		}), " ") + "\n? error r.a => STATE_LIMIT..." + unchanged},
		{"a shared call", `
			workflow c.s NONE s:key=input.key;shared;stored
			lose one
			worker two 5 c.s shared-slots=1` + storedWorker + `
			trigger s c.s sticky=c/1
			commit s.s shared event=3
			? s => COMPLETED` + unchanged},
	})
}

func TestChangesThatEndTheEventsOfAKey(t *testing.T) {
	const gone = "\n? events c/1 => none\n? position c/1 => none\n"
	const beginsAgain = "free c/1\ncommit next.a event=1\n? events c/1 => 1=1\n? position c/1 => run next 1"
	playWithRestores(t, afterEvents, []scenario{
		{"destroy", "commit r.a destroy" + gone + beginsAgain},
		{"destroy with a new state", `
			commit r.a destroy m=1
			? events c/1 => none
			? position c/1 => quiet r 0
			free c/1
			commit next.a event=1
			? position c/1 => quiet r 1`},
		{"destroy with events continues the stream", `
			commit r.a destroy event=3
			? state c/1 => none
			? events c/1 => 3=3
			free c/1
			commit next.a m=1 event=4
			? events c/1 => 3=3 4=4
			? position c/1 => run first 4`},
		{"destroy with events after many events", `
			commit r.a event:250=0
			commit next.a destroy m=1 event=1
			? events c/1 => 253=1
			sleep 1s
			? events c/1 => 253=1`},
		{"a deletion", "cancel r\ncancel next\ndelete-key c/1" + gone + "free c/1" + completedCall("s", "c/1", "event=1") + "? position c/1 => run s 1"},
		{"a deletion during a call", "delete-key c/1\ncommit r.a base=v1 event=3" + gone},
		{"a deletion of a key that has only events", completedCall("s", "c/2", "event=1") + `
			delete-key c/2
			? result => 2 false
			? events c/2 => none
			delete-key c/2
			? result => ... false`},
		{"an import counts as a lost event", `
			import c/1 replace n=5
			? events c/1 => none
			? position c/1 => import ... 1
			commit r.a event=3
			? events c/1 => 2=3
			? position c/1 => import ... 2`},
		{"an import into a key that has only events", completedCall("s", "c/2", "event=1 event=2") + `
			import c/2 n=1
			? events c/2 => none
			? position c/2 => import ... 1`},
		{"a refused import", `
			import c/1 n=5
			? refusal => CONFLICT...
			? events c/1 => 1="a" 2="b"`},
		{"the expiry of the key", `
			commit r.a
			commit next.a keep=10s event=3
			sleep 10s` + gone},
	})
}

func TestStoredKeyHasAPositionBeforeItsFirstEvent(t *testing.T) {
	const continues = "? events c/1 => 1=1\n? position c/1 => quiet r 1"
	then := func(changes string) string { return "? position c/1 => quiet r 0" + completedCall("s", "c/1", changes) }
	playWithRestores(t, storedClass, []scenario{
		{"with a state", completedCall("r", "c/1", "n=1") + completedCall("q", "c/1", "n=2") + then("event=1") + continues},
		{"with a timer", completedCall("r", "c/1", "timer:t=a/1h") + then("event=1") + continues},
		{"until destroy", completedCall("r", "c/1", "n=1") + then("destroy") + "? position c/1 => none"},
		{"but not without data", completedCall("r", "c/1", "") + "? position c/1 => none"},
	})
}

func TestEachImportedKeyGetsItsOwnStream(t *testing.T) {
	p, streams := newStoredPlayer(t, ""), map[state.TaskRunID]bool{}
	for range 2 {
		p.applyAll(importKeys(true, p.importedKey("c/1", "n=1"), p.importedKey("c/2", "n=1")))
		for _, key := range []string{"c/1", "c/2"} {
			streams[p.m.Peek().LastKeyEvent(testKeyID(key)).Stream] = true
		}
	}
	if len(streams) != 4 {
		t.Errorf("two imports of two keys have the streams %v, want four", streams)
	}
}

func TestEventsSurviveARestore(t *testing.T) {
	newStoredPlayer(t, afterEvents+`
		restore-backup
		attach one
		commit r.a event=3
		? events c/1 => 1="a" 2="b" 3=3
		? position c/1 => run first 3`)
}

func TestKeyKeepsItsLatestEvents(t *testing.T) {
	for name, c := range map[string]struct {
		changes string
		count   int
	}{
		"1,000 events": {"event:250=0", 1000},
		"1 MiB":        {"event:2=" + jsonText(limpetv1.MaxCallEventBytes/2), 8},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass+strings.Repeat(completedCall("r", "c/1", c.changes), 4))
			p.playText(fmt.Sprintf("? events c/1 => 1=...\n? position c/1 => ... %d", c.count))
			p.playText(completedCall("r", "c/1", "event=7") + fmt.Sprintf("? events c/1 => 2=... %d=7", c.count+1))
			verifyReplay(t, p.testCluster)
		})
	}
}

// As in other topics, the removal waits one second for more expired messages.
func TestEventsExpireAfterAnHour(t *testing.T) {
	const wait = time.Hour + time.Second
	one := storedClass + "sleep 1s" + completedCall("r", "c/1", "n=1 event=1")
	then := func(pause string) string { return one + "sleep " + pause + completedCall("s", "c/1", "event=2") }
	withTopicAge := func(age time.Duration) func(*scenarioPlayer) time.Duration {
		return func(p *scenarioPlayer) time.Duration {
			p.playText(one)
			p.applyAll(publish("chat", "a"), setTopicLimits(0, age))
			return wait
		}
	}
	checkDeadlines(t, []deadlineCase{
		{"the only event", arrangeWithText(wait, one), "events c/1", "1=1", "none"},
		{"with an event that is exactly an hour old", arrangeWithText(time.Hour, then("1s")), "events c/1", "1=1 2=2", "none"},
		{"without a younger event", arrangeWithText(time.Hour-1, then("1000000001ns")), "events c/1", "1=1 2=2", "2=2"},
		{"in the second key", arrangeWithText(wait, one+"sleep 1m"+completedCall("s", "c/2", "event=1")), "events c/2", "1=1", "none"},
		{"although other messages expire earlier", withTopicAge(time.Minute), "events c/1", "1=1", "none"},
		{"although other messages expire later", withTopicAge(2 * time.Hour), "events c/1", "1=1", "none"},
	})
}

func TestStreamAfterTheEndOfItsTopic(t *testing.T) {
	after := func(changes string) string {
		return completedCall("r", "c/1", changes) + "sleep 61m\n? events c/1 => none" + completedCall("s", "c/1", "event=3")
	}
	const continues = "? events c/1 => 3=3\n? position c/1 => run r 3"
	playWithRestores(t, storedClass, []scenario{
		{"continues with a state", after("n=1 event:2=0") + continues},
		{"continues with a timer", after("timer:t=a/9h event:2=0") + continues},
		{"continues with a state that came after the events", completedCall("q", "c/1", "event:2=0") + after("n=1") + "? position c/1 => run q 3"},
		{"begins again without data", after("event:2=0") + "? events c/1 => 1=3\n? position c/1 => run s 1"},
	})
}

func TestWatchersAreWoken(t *testing.T) {
	commit := func(changes ...string) func(*scenarioPlayer) []fsm.Command {
		return func(p *scenarioPlayer) []fsm.Command {
			p.playLines("trigger r c.a sticky=c/1")
			report := reportCommand("completed", p.id("r"), -1, "")
			report.GetReportCompleted().Commit = p.parseCommit(changes)
			report.GetReportCompleted().GetCommit().BaseVersion = p.m.Peek().StoredVersion(testKeyID("c/1"))
			return []fsm.Command{report}
		}
	}
	endTimer := func(isShared bool) func(*scenarioPlayer) []fsm.Command {
		return func(p *scenarioPlayer) []fsm.Command {
			p.playText("sleep 1s\nname-timer c/1 t fired")
			report := reportCommand("completed", p.id("fired"), -1, "")
			report.GetReportCompleted().Commit = &limpetv1.Commit{IsShared: isShared}
			return []fsm.Command{report}
		}
	}
	withTimer := completedCall("q", "c/1", "timer:t=a/1s")
	deletion := func(*scenarioPlayer) []fsm.Command { return []fsm.Command{deleteKeys("c", "1")} }
	skipHour := func(p *scenarioPlayer) []fsm.Command { p.playLines("skip 61m"); return nil }
	withState := completedCall("q", "c/1", "n=1 event=1")
	for name, c := range map[string]struct {
		given string
		entry func(*scenarioPlayer) []fsm.Command
		want  bool
	}{
		"the first event":              {"", commit("event=1"), true},
		"the first state":              {"", commit("n=1"), true},
		"a commit that stores nothing": {"", commit(), false},
		"the end of the last timer":    {withTimer, endTimer(false), true},
		"its end in a shared call":     {withTimer, endTimer(true), true},
		"a later event":                {withState, commit("event=2"), true},
		"a commit without events":      {withState, commit("n=2"), false},
		"destroy":                      {withState, commit("destroy"), true},
		"a deletion":                   {withState, deletion, true},
		"a deletion without a topic":   {withState + "sleep 61m", deletion, true},
		"an import": {"", func(p *scenarioPlayer) []fsm.Command {
			return []fsm.Command{importKeys(false, p.importedKey("c/1", "n=1"))}
		}, true},
		"the expiry of the key":              {completedCall("q", "c/1", "n=1 keep=2h event=1") + "sleep 61m", skipHour, true},
		"the end of a stream without a copy": {completedCall("q", "c/1", "event=1"), skipHour, true},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass+c.given)
			commands := c.entry(p)
			effects := p.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: p.now}, Commands: commands}).Effects
			if got := slices.Contains(effects, fsm.Effect{Kind: fsm.TopicChanged, ID: string(state.KeyTopicID(testKeyID("c/1")))}); got != c.want {
				t.Errorf("the effects %v wake the watchers: %t, want %t", effects, got, c.want)
			}
		})
	}
}

// costOfEvents returns the size of a topic of a key like c/1 with events of one byte.
func costOfEvents(count int) int64 {
	return int64((&state.Topic{ID: state.KeyTopicID(testKeyID("c/1"))}).Cost() + count*state.MessageCost(1))
}

func TestOldEventsGiveWay(t *testing.T) {
	one := costOfEvents(1)
	for name, c := range map[string]struct {
		room int64
		age  time.Duration // of the event of c/2; the event of c/1 is one second older
		want string        // the events of c/1 and of c/2
	}{
		"not within half of the room": {6 * one, time.Minute, "1=1, 1=1"},
		"the oldest first":            {6*one - 1, time.Minute, "none, 1=1"},
		"as many as necessary":        {4*one - 1, time.Minute, "none, none"},
		"only after a minute":         {4*one - 1, time.Minute - 1, "none, 1=1"},
	} {
		t.Run(name, func(t *testing.T) {
			p := newStoredPlayer(t, storedClass+"sleep 1s"+completedCall("r", "c/1", "n=1 event=1")+"sleep 1s"+completedCall("s", "c/2", "event=1"))
			p.applyAll(setTopicLimits(c.room, 0))
			p.advance(c.age)
			p.playText(completedCall("u", "c/3", "event=1") + "? events c/3 => 1=1\n? position c/1 => run r 1")
			if got := describeEvents(p.m.Peek(), testKeyID("c/1")) + ", " + describeEvents(p.m.Peek(), testKeyID("c/2")); got != c.want {
				t.Errorf("the earlier keys have the events %s, want %s", got, c.want)
			}
			verifyReplay(t, p.testCluster)
		})
	}
}

func TestKeyWithoutDataKeepsItsStreamWhileItMakesRoom(t *testing.T) {
	p := newStoredPlayer(t, storedClass+completedCall("r", "c/1", "event=1")+"sleep 2m")
	p.applyAll(setTopicLimits(costOfEvents(1), 0))
	p.playText(completedCall("s", "c/1", "event=2") + "? events c/1 => 2=2\n? position c/1 => run r 2")
}

func TestOtherMessagesDoNotGiveWayToEvents(t *testing.T) {
	p := newStoredPlayer(t, storedClass)
	other := p.createTenant("acme", nil)
	p.playText(completedCall("r", "c/1", "event=1"))
	p.applyAll(publish("chat", "a"), withTenant(other, publish("chat", "b")))
	p.applyAll(setTopicLimits(int64(p.m.Peek().UsageOf(testTenant).TopicBytes), 0))
	p.playText("sleep 2m" + completedCall("s", "c/2", "event=1") + "? events c/1 => none")
	p.expectTopic("chat", "a")
	if p.m.Peek().UsageOf(state.TenantID(other)).TopicBytes == 0 {
		t.Error("the other tenant has lost its message")
	}
}

func TestCallWithoutRoomForItsEventsChangesNothing(t *testing.T) {
	p := newStoredPlayer(t, storedClass+completedCall("r", "c/1", "n=1 event=1"))
	p.applyAll(setTopicLimits(costOfEvents(1)+costOfEvents(2), 0))
	for _, changes := range []string{"n=2 timer:t=a/1h", "destroy"} {
		p.playText(fmt.Sprintf(`
			trigger s c.b sticky=c/1
			commit s.b event:3=2 %s
			? s => FAILED
			? error s.b => STATE_LIMIT[NO_ROOM/KEY_EVENTS(c/1, %d)]
			? state c/1 => n=1
			? timers c/1 =>
			? events c/1 => 1=1
			? position c/1 => run r 1`, changes, costOfEvents(3)))
	}
	p.playText(completedCall("u", "c/1", "event:2=3") + "? events c/1 => 1=1 2=3 3=3")
	p.applyAll(setTopicLimits(1, 0))
	p.playText(completedCall("v", "c/1", "n=3") + "? state c/1 => n=3")
	verifyReplay(t, p.testCluster)
}

// All other commands wait for a deletion, which can have a thousand keys.
func TestDeletionLeavesMostEventsToLaterEntries(t *testing.T) {
	p := newStoredPlayer(t, storedClass+completedCall("r", "c/1", "n=1 event:250=0")+completedCall("s", "c/2", "n=1 event:250=0"))
	p.m.ApplyCommands([]fsm.Command{deleteKeys("c", "1", "2")})
	if got := int64(p.m.Peek().TopicBytes()); got < costOfEvents(400) {
		t.Errorf("topics use only %d bytes after the command", got)
	}
	p.playText("? events c/1 => none\n? position c/2 => none\nsleep 1ms")
	p.expectNoTopicData()
}

func TestDeletedTenantLosesOnlyItsOwnEvents(t *testing.T) {
	p := newStoredPlayer(t, storedClass+completedCall("r", "c/1", "n=1 event=1"))
	gone, v := p.createTenant("acme", nil), p.m.Peek()
	flow, _ := v.Workflow(testTenant, "c.a")
	p.applyAll(
		&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: gone, WorkflowId: p.nextID(), VersionId: p.nextID(), Definition: v.MustVersion(flow.Latest).Definition,
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: gone, WorkerId: p.id("theirs"), Name: "theirs", Actions: p.actionsOfWorkflows["c.a"], Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}},
		withTenant(gone, importKeys(false, p.importedKey("c/1", "n=2", "timer:t=a/0s"))),
		withTenant(gone, uploadPart(p.id("u"), 1, "a")), withTenant(gone, publish("chat", "@"+p.id("u"))),
	)
	p.attach("theirs", "node-1")
	p.advance(time.Millisecond)
	id := state.NewKeyID(state.TenantID(gone), "c", "1")
	k, _ := p.m.Peek().StoredKey(id)
	report := reportCommand("completed", string(p.m.Peek().MustRun(k.Timers[0].Run).Tasks[0]), -1, "")
	report.GetReportCompleted().Commit = &limpetv1.Commit{BaseVersion: k.Version, Events: []string{"7"}}
	p.applyAll(withTenant(gone, report))
	if got := describeEvents(p.m.Peek(), id); got != "2=7" {
		t.Fatalf("the key of the second tenant has the events %s, want 2=7", got)
	}
	p.applyAll(deleteTenant(gone, true))
	p.advance(0)
	if got := int64(p.m.Peek().TopicBytes()); got != costOfEvents(1) {
		t.Errorf("topics use %d bytes, want %d for the first tenant", got, costOfEvents(1))
	}
	p.playText("? events c/1 => 1=1")
}

func TestTopicOfAKeyHasNoName(t *testing.T) {
	p := newStoredPlayer(t, afterEvents)
	if listed := slices.Collect(p.m.Peek().PublishedTopics(testTenant)); len(listed) > 0 {
		t.Errorf("the tenant lists the topic %q", listed[0].ID)
	}
	for _, name := range []string{"c/1", "$c/1", string(state.KeyTopicID(testKeyID("c/1")))} {
		p.expectRefusal(deleteTopic(name), "NOT_FOUND topic...")
		p.expectRefusal(publish("chat", "@"+name), "INVALID payload_ref...")
		p.applyAll(publish(name, "x"))
		p.expectTopic(name, "x")
		p.applyAll(deleteTopic(name))
	}
	p.playText(`? events c/1 => 1="a" 2="b"`)
}
