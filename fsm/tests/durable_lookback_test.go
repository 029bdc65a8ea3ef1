package fsm_test

import (
	"slices"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// threeMessages pushes three events to the mailbox m/s.
const threeMessages = `
	push m scope=s {"n":1}
	push m scope=s {"n":2}
	push m scope=s {"n":3}
`

func TestTaskReceivesEachEventOnce(t *testing.T) {
	playScenarios(t, []scenario{
		{"a backlog, across a retry and an eviction", durableFlow + threeMessages + `
			wait r.a earlier/m/s
			fail r.a
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			evict r.a
			push m scope=s {"n":4}
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}, 1/3 wait done#3 m{"n":3}, 1/4 wait done#4 m{"n":4}; at 4
			? r.a => ASSIGNED attempt=2...`},
		{"each task reads the mailbox", durableFlow + "trigger s w" + threeMessages + `
			wait r.a earlier/m/s
			wait s.a earlier/m/s
			? steps s.a => 1/1 wait done#1 m{"n":1}; at 1`},
		{"the first wait has no window and no scope", durableFlow + "wait r.a event/m" + threeMessages + `
			wait r.a earlier/m/s
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}; at 2`},
		{"an open wait without a window takes nothing away", durableFlow + "wait r.a event/m/s\nwait r.a earlier/m/s" + threeMessages + `
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":1}; at 2`},
		{"parallel waits", durableFlow + "wait r.a earlier/m/s\nwait r.a earlier/m/s" + threeMessages + `
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}; at 2`},
		{"a wait that has lost a race comes last", durableFlow + `
			wait r.a earlier/m/s
			wait r.a sleep/1s
			sleep 1s
			wait r.a earlier/m/s
			push m scope=s {"n":1}
			wait r.a earlier/m/s
			push m scope=s {"n":2}
			push m scope=s {"n":3}
			? steps r.a => 1/1 wait done#4 m{"n":3}, 1/2 wait done#1 1s, 1/3 wait done#2 m{"n":1}, 1/4 wait done#3 m{"n":2}; at 4`},
		{"a timeout takes no event", durableFlow + "wait r.a earlier/m/s|sleep/1s\nsleep 1s" + threeMessages + `
			wait r.a earlier/m/s|sleep/1s
			wait r.a earlier/m/s|sleep/0s
			? steps r.a => 1/1 wait done#1 1s, 1/2 wait done#2 m{"n":1}, 1/3 wait done#3 m{"n":2} 0s; at 3`},
		{"the oldest of two alternatives wins, and the other stays", durableFlow + "push stop scope=s" + threeMessages + `
			wait r.a earlier/m/s|earlier/stop/s event/go
			push m scope=s {"n":4}
			wait r.a earlier/m/s|earlier/stop/s
			? steps r.a => 1/1 wait open stop, 1/2 wait done#1 m{"n":1}; at 2`},
		{"one event meets two groups of a wait", durableFlow + threeMessages + `
			wait r.a earlier/m/s earlier/m/s/input.n<9
			wait r.a earlier/m/s
			? steps r.a => 1/1 wait done#1 m{"n":1} m{"n":1}, 1/2 wait done#2 m{"n":2}; at 2`},
		{"a rejected event stays", durableFlow + threeMessages + `
			wait r.a earlier/m/s/input.n>1
			wait r.a earlier/m/s/input.n>1
			wait r.a earlier/m/s
			? steps r.a => 1/1 wait done#1 m{"n":2}, 1/2 wait done#2 m{"n":3}, 1/3 wait done#3 m{"n":1}; at 3`},
		{"a backlog doesn't leave the window", durableFlow + `
			push m scope=s {"n":0}
			sleep 2s` + threeMessages + `
			wait r.a recent/m/s
			sleep 1m
			wait r.a recent/m/s
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}; at 2`},
		{"replaced steps free their events", durableFlow + threeMessages + `
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			wait r.a earlier/m/s/input.n>3
			branch r.a 2
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			push m scope=s {"n":4}
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}, 1/3 wait open, 2/2 wait done#3 m{"n":2}; at 2`},
		{"a new branch frees an event for an open wait with an expression", durableFlow + `
			wait r.a earlier/m/s/input.n>0
			wait r.a sleep/1s
			sleep 1s
			wait r.a earlier/m/s
			push m scope=s {"n":1}
			? steps r.a => 1/1 wait open, 1/2 wait done#1 1s, 1/3 wait done#2 m{"n":1}; at 3
			branch r.a 3
			wait r.a earlier/m/s/input.n>0
			? steps r.a => 1/1 wait done#3 m{"n":1}, ...`},
		{"a cancelled task skips events", durableFlow + "wait r.a earlier/m/s\ncancel r" + threeMessages + `
			replay r
			wait r.a earlier/m/s
			push m scope=s {"n":4}
			wait r.a earlier/m/s
			? steps r.a => 1/1 wait done#1 m{"n":4}, 1/2 wait open; at 2`},
		{"a failed task loses no events", durableFlow + "wait r.a earlier/m/s\nfail r.a\nfail r.a\nfail r.a" + threeMessages + `
			replay r
			wait r.a earlier/m/s
			wait r.a earlier/m/s
			? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":2}; at 2`},
	})
}

// The leader evaluates expressions in any order, and more events arrive in the meantime.
func TestLateVerdictsKeepTheOrderOfEvents(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + "no-scheduler\nwait r.a earlier/m/s/input.n>1\nwait r.a earlier/m/s/input.n>1\nwait r.a earlier/m/s" + threeMessages)
	for p.m.Peek().Counts().Cases > 0 {
		for _, q := range slices.Backward(p.m.Peek().Questions(9, func(*state.Case) bool { return true })) {
			p.apply(&limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{JudgeCondition: &limpetv1.JudgeCondition{
				TaskRunId: string(q.Case.Task), Condition: int32(q.Case.Cond), EventId: q.Case.Event, Step: q.Case.Step, Holds: string(q.Payload) != `{"n":1}`,
			}}})
		}
	}
	p.playText(`? steps r.a => 1/1 wait done#2 m{"n":2}, 1/2 wait done#3 m{"n":3}, 1/3 wait done#1 m{"n":1}; at 3`)
	verifyReplay(t, p.testCluster)
}

// A replay withdraws a failed wait, although the leader still has to evaluate one of its expressions.
func TestVerdictForAWithdrawnWait(t *testing.T) {
	for _, kind := range []string{"event", "earlier"} {
		t.Run(kind, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playText(durableFlow + "no-scheduler\nwait r.a earlier/other/s\nwait r.a " + kind + "/m/s/input.n>1|event/large\npush m scope=s\npush other scope=s")
			p.pushMany(testTenant, 1, 5<<20, "large", "")
			p.playText("cancel r\nreplay r")
			questions := p.m.Peek().Questions(9, func(*state.Case) bool { return true })
			if len(questions) != 1 {
				t.Fatalf("got the questions %+v, want one", questions)
			}
			q := questions[0].Case
			p.apply(&limpetv1.Command{Kind: &limpetv1.Command_JudgeCondition{JudgeCondition: &limpetv1.JudgeCondition{
				TaskRunId: string(q.Task), Condition: int32(q.Cond), EventId: q.Event, Step: q.Step,
			}}})
			p.playText("? steps r.a => 1/1 wait done#... other, 1/2 wait withdrawn...")
		})
	}
}

func TestEventsOfLevel6AreNotRepeated(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestClusterAt(t, 6)}
	p.playText(durableFlow + `
		push m scope=s {"n":1}
		wait r.a earlier/m/s
		wait r.a earlier/m/s
		wait r.a event/m/s
		push m scope=s {"n":2}
		wait r.a earlier/m/s/input.n>2`)
	p.apply(raiseLevel(7))
	p.playText(`
		push m scope=s {"n":3}
		push m scope=s {"n":1}
		wait r.a earlier/m/s
		wait r.a earlier/m/s
		? steps r.a => 1/1 wait done#1 m{"n":1}, 1/2 wait done#2 m{"n":1}, 1/3 wait done#3 m{"n":2}, 1/4 wait done#4 m{"n":3}, 1/5 wait done#5 m{"n":1}, 1/6 wait open; at 6`)
}

// pushMany pushes n events with payloads of size bytes in one command. A # in the key or the scope is replaced by a text
// that is different for each event.
func (p *scenarioPlayer) pushMany(tenant string, n, size int, key, scope string) {
	c, payload := &limpetv1.PushEvents{TenantId: tenant}, make([]byte, size)
	for range n {
		id := p.nextID()
		c.Events = append(c.Events, &limpetv1.Event{
			Id: id, Key: strings.Replace(key, "#", id, 1), Scope: strings.Replace(scope, "#", id, 1), Payload: payload, Wall: int64(p.now) + 1,
		})
	}
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: c}})
}

func TestFloodsDoNotDisplaceAnApproval(t *testing.T) {
	const large, limit = 1 << 20, 64 << 20
	for _, c := range []struct {
		name, key, scope          string
		count, size               int
		ofOtherTenant, isDropping bool
	}{
		{name: "no scope", key: "ok", count: 1000},
		{name: "large events without a scope", key: "ok", count: 40, size: large},
		{name: "many small events", key: "#", scope: "#", count: 1000},
		{name: "another key", key: "other", scope: "#", count: 40, size: large},
		{name: "another scope", key: "ok", scope: "other", count: 40, size: large},
		{name: "another tenant", key: "#", scope: "#", count: 40, size: large, ofOtherTenant: true},
		{name: "many scopes of the same key", key: "ok", scope: "#", count: 40, size: large, isDropping: true},
		{name: "many keys", key: "#", scope: "#", count: 70, size: large, isDropping: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			p, tenant := &scenarioPlayer{testCluster: newTestCluster(t)}, testTenant
			p.skipsInvariantChecks = true // they would read 64 MiB after each command
			if c.ofOtherTenant {
				tenant = p.createTenant("flood", nil)
			}
			p.playText(durableFlow + "push ok scope=s")
			p.pushMany(tenant, c.count, c.size, c.key, c.scope)
			p.pushMany(tenant, c.count, c.size, c.key, c.scope)
			p.playText("sleep 2s\nwait r.a earlier/ok/s\nwait r.a recent/ok/new")
			v := p.m.Peek()
			approval, _ := v.DurableStep(p.task("r.a").ID, 1, 1)
			later, _ := v.DurableStep(p.task("r.a").ID, 1, 2)
			if (approval.State == state.StepOpen) != c.isDropping || approval.Conds[0].Dropped != c.isDropping || later.Conds[0].Dropped {
				t.Errorf("got the waits %+v and %+v, want a dropped event only for the first: %t", approval, later, c.isDropping)
			}
			if v.ScopedEventBytes() > limit {
				t.Errorf("events with a scope need %d bytes, want at most %d", v.ScopedEventBytes(), limit)
			}
			if c.isDropping {
				if why := fsm.RunningTaskReasons(v, p.task("r.a")); len(why) != 1 || !strings.Contains(describeReason(&why[0]), string(cause.EventsDropped)) {
					t.Errorf("got the reasons %v for the task on its worker, want one with dropped events", why)
				}
				p.playText("evict r.a\n? why r.a => CONDITIONS_PENDING/STEPS(...)[EVENT_PENDING(ok, ...)[...EVENT_PENDING/DROPPED]...")
			}
		})
	}
}

// A flood of the task's own scope certainly drops its events. After a flood of other scopes, the cluster can't know.
func TestWaitFailsOnlyAfterACertainDrop(t *testing.T) {
	const (
		wait     = "wait r.a earlier/m/s\n"
		first    = wait + "push m scope=s 1\n"
		bye      = "push m scope=s bye\n"
		archived = wait + "fail r.a\nfail r.a\nfail r.a\narchive\n"
	)
	for name, script := range map[string]string{
		"the task is behind":              first + "FLOOD OWN\n" + wait + wait + "? steps r.a => 1/1 wait done#1 m1, 1/2 wait failed#2, 1/3 wait done...",
		"a failed task is in the history": archived + "FLOOD OWN\nretry r\n" + wait + "? steps r.a => ...wait failed...",
		"a busy task and other scopes":    first + "FLOOD OTHERS\n" + bye + wait + "? steps r.a => 1/1 wait done#1 m1, 1/2 wait done#2 mbye; at 2",
		"the history and other scopes":    archived + "FLOOD OTHERS\n" + bye + "retry r\n" + wait + "? steps r.a => ...wait done#1 mbye...",
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.skipsInvariantChecks = true // they would read 64 MiB after each command
			before, rest, _ := strings.Cut(script, "FLOOD ")
			flood, after, _ := strings.Cut(rest, "\n")
			p.playText(durableFlow + before)
			if flood == "OWN" {
				p.floodOwnScope()
			} else {
				p.floodScopes()
			}
			p.playText(after)
		})
	}
}

// floodOwnScope drops the oldest events with the key m and the scope s.
func (p *scenarioPlayer) floodOwnScope() {
	p.pushMany(testTenant, 300, 128<<10, "m", "s")
	p.pushMany(testTenant, 300, 128<<10, "m", "s")
}

// A caught error must not make each later wait ask the leader again about all rejected events.
func TestWaitAfterADropSkipsRejectedEvents(t *testing.T) {
	const wait = "wait r.a earlier/m/s/input.n>0\n"
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.skipsInvariantChecks = true
	p.playText(durableFlow + "no-scheduler")
	p.floodOwnScope()
	p.playText(wait + wait + "? steps r.a => 1/1 wait failed#1, 1/2 wait open; at 2")
	answer := func(holds bool) state.Seq {
		q := p.m.Peek().Questions(1, func(*state.Case) bool { return true })[0]
		p.apply(fsm.NewJudgement(q.Case, holds, "", "", false))
		return q.Case.EventSeq
	}
	answer(false)
	received := answer(true)
	p.playText(wait)
	if next := answer(false); next <= received {
		t.Errorf("the third wait asks about the event %d, want one after %d", next, received)
	}
}

func (p *scenarioPlayer) floodScopes() {
	p.pushMany(testTenant, 40, 1<<20, "m", "#")
	p.pushMany(testTenant, 40, 1<<20, "m", "#")
}

func TestWaitFailsIfItsEventIsDroppedDuringTheEvaluation(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.skipsInvariantChecks = true
	p.playText(durableFlow + "no-scheduler\nwait r.a earlier/m/s/input.n>0\npush m scope=s {}")
	p.floodScopes()
	q := p.m.Peek().Questions(1, func(*state.Case) bool { return true })[0]
	p.apply(fsm.NewJudgement(q.Case, true, "", "", false))
	p.playText("? steps r.a => 1/1 wait failed#1; at 1")
}

// BenchmarkManyWaitsOfOneMailbox measures one event for a task with 1,000 open waits and 1,000 received events.
func BenchmarkManyWaitsOfOneMailbox(b *testing.B) {
	p := &scenarioPlayer{testCluster: newTestCluster(b)}
	p.skipsInvariantChecks = true
	p.playText(durableFlow + "no-scheduler")
	p.pushMany(testTenant, 1000, 2, "m", "s")
	p.playText(strings.Repeat("wait r.a earlier/m/s\n", 2000))
	for b.Loop() {
		p.pushMany(testTenant, 1, 2, "m", "s")
	}
}
