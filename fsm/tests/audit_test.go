package fsm_test

import (
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

func recordAct(tenant, actor, action string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RecordAct{RecordAct: &limpetv1.RecordAct{
		TenantId: tenant, Actor: actor, Action: action, Target: "node-1", Reason: "its disk is full",
	}}}
}

// The audit log keeps 1,000 records. It used to record that workers paused or drained themselves, and a thousand such
// records displaced all actions of operators.
func TestWorkerModesAreNotAudited(t *testing.T) {
	b := newTestCluster(t)
	b.apply(recordAct(testTenant, "token 1", "cluster remove"))
	b.registerNamedWorker("x", 1, nil, "w:a")
	b.attach("x", "n")
	for i := range 1001 {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: &limpetv1.SetWorkerMode{
			TenantId: testTenant, WorkerId: b.id("x"), Mode: limpetv1.WorkerMode(1 - i%2), ByWorker: true, Actor: "token 2",
		}}})
	}
	if acts := b.m.View().Audits(testTenant, 0); len(acts) != 1 || acts[0].Action != "cluster remove" {
		t.Errorf("the audit has %d acts, want only the act of the operator", len(acts))
	}
}

func TestAuditRecordIsComplete(t *testing.T) {
	b := newTestCluster(t)
	b.expectRefusal(recordAct("another", "ops", "cluster remove"), `INVALID tenant_id "another": TENANT_UNKNOWN/ACT`)
	b.expectRefusal(recordAct(testTenant, "ops", ""), `INVALID action "": MUST_NOT_BE_EMPTY/ACT`)
	b.now = 41
	b.apply(recordAct(testTenant, "ops", "cluster remove"), recordAct(testTenant, "", "cluster add"))
	acts := b.m.View().Audits(testTenant, 0)
	if len(acts) != 2 || acts[0].Actor != "limpet" || acts[0].Action != "cluster add" {
		t.Fatalf("the acts are %+v, want the newest first, and limpet as the actor of an act without one", acts)
	}
	want := state.Audit{Seq: acts[1].Seq, Wall: 42, Tenant: testTenant, Actor: "ops", Action: "cluster remove", Target: "node-1", Reason: "its disk is full"}
	if *acts[1] != want {
		t.Errorf("the first act is %+v, want %+v", *acts[1], want)
	}
	verifyReplay(t, b)
}

// The audit log keeps the 1,000 newest records. Readers may ask for fewer, and see only the records of their tenant.
func TestAuditKeepsNewestRecords(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	for i := range 1002 {
		b.apply(recordAct(testTenant, "ops", fmt.Sprint("act ", i)))
	}
	v := b.m.View()
	for limit, want := range map[int]int{0: 1000, 1: 1, 3: 3, 5000: 1000} {
		acts := v.Audits(testTenant, limit)
		if len(acts) != want || acts[0].Action != "act 1001" || acts[want-1].Action != fmt.Sprint("act ", 1002-want) {
			t.Errorf("with limit %d the audit returns %d acts, want the newest %d", limit, len(acts), want)
		}
	}
	if acts := v.Audits("another", 0); len(acts) != 0 {
		t.Errorf("another tenant sees %d acts", len(acts))
	}
}

// A command that cancels a thousand runs is recorded once. A command that cancels only finished runs is not recorded.
func TestBatchCommandHasOneAuditRecord(t *testing.T) {
	for _, c := range []struct {
		name, actor string
		runs, over  int
		want        string
	}{
		{"one", "ops", 1, 0, "run cancel A"},
		{"two", "ops", 2, 0, "run cancel A and 1 more"},
		{"many", "ops", 5, 0, "run cancel A and 4 more"},
		{"some are over", "ops", 3, 2, "run cancel A and 2 more"},
		{"all are over", "ops", 3, 3, ""},
		{"none", "ops", 0, 0, ""},
		{"without an operator", "", 2, 0, ""},
	} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
		ids := generate(c.runs, func(int) string { return b.nextID() })
		b.apply(triggerCommand(generate(c.runs, func(i int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: ids[i], Workflow: "w"} })...))
		cancel := func(actor string, ids ...string) {
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: ids, Actor: actor, Reason: "why"}}})
		}
		cancel("", ids[:c.over]...)
		cancel(c.actor, ids...)
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Actor: c.actor}}}) // without any IDs, this command replays nothing
		var got []string
		for _, a := range b.m.View().Audits(testTenant, 0) {
			got = append(got, a.Action+" "+strings.Replace(a.Target, append(ids, "")[0], "A", 1))
			if a.Actor != c.actor || a.Reason != "why" {
				t.Errorf("%s: the act is %+v, want the actor and the reason of the command", c.name, a)
			}
		}
		if text := strings.Join(got, "; "); text != c.want {
			t.Errorf("%s: the audit has %q, want %q", c.name, text, c.want)
		}
	}
}

// If a command causes several audit records, all of them are stored. Long reasons are truncated.
func TestCommandWithSeveralAuditRecords(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w HARD a", "worker one 5 w", "on-lost w repin", "trigger r w", "trigger s w", "trigger q w")
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
		WorkerId: p.id("one"), Epoch: 1, Session: string(p.worker("one").Lease.Session), Reason: strings.Repeat("x", 5000), Why: fsm.ReasonToProto(cause.Quote(strings.Repeat("x", 5000))),
	}}})
	acts := p.m.View().Audits(testTenant, 3)
	for i, run := range []string{"q", "s", "r"} {
		if a := acts[i]; a.Action != "pin release" || a.Actor != "limpet" || a.Target != p.id(run) || a.From != p.id("one") || len(say.AuditReason(a.Reason, a.Why)) > 2048 || !strings.Contains(say.AuditReason(a.Reason, a.Why), strings.Repeat("x", 1024)+"...") {
			t.Errorf("act %d is %+v, want the release of run %s", i, a, run)
		}
	}
}

// Tenants share the space of the audit log. A tenant with many records must not displace the records of other tenants.
func TestTenantsShareAuditSpace(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	a := b.createTenant("acme", nil)
	for range 20 {
		b.apply(recordAct(testTenant, "ops", "look"))
	}
	had := len(b.m.View().Audits(testTenant, 0))
	for range 1100 {
		b.apply(recordAct(a, "theirs", "look"))
	}
	v := b.m.View()
	if own, theirs := len(v.Audits(testTenant, 0)), len(v.Audits(state.TenantID(a), 0)); own != had || theirs != 1000-had {
		t.Errorf("of %d acts %d are left, beside %d acts of the busy tenant", had, own, theirs)
	}
	verifyReplay(t, b)
}

// Each of these commands of an operator adds one record with its actor, also when it is used a second time.
func TestCommandsOfOperatorsAreAudited(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(durableFlow + "wait r.a event/e")
	for round := range 2 {
		id := p.nextID()
		apply := func(c fsm.Command) func() { return func() { p.apply(c) } }
		for _, c := range []struct {
			action string
			do     func()
		}{
			{"schedule create", apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Due: 1}))},
			{"schedule set", apply(&limpetv1.Command{Kind: &limpetv1.Command_SetSchedules{SetSchedules: &limpetv1.SetSchedules{
				TenantId: testTenant, Actor: "ops", Changes: []*limpetv1.ScheduleChange{{Id: id, Due: 2}},
			}}})},
			{"schedule delete", apply(&limpetv1.Command{Kind: &limpetv1.Command_DeleteSchedules{DeleteSchedules: &limpetv1.DeleteSchedules{
				TenantId: testTenant, Actor: "ops", Ids: []string{id},
			}}})},
			{"filter set", apply(putFilter(id, "w", "eu", "true", ""))},
			{"filter delete", apply(deleteFilter(id))},
			{"webhook set", apply(putWebhook("hook", id, "'key'"))},
			{"webhook delete", apply(deleteWebhook("hook"))},
			{"task restore", func() { p.playLines("wait r.a event/e", "evict r.a", "restore r.a") }},
			{"task branch", func() { p.playLines("branch r.a 1") }},
			{"workflow pause", func() { p.playLines("hold w") }},
			{"workflow unpause", func() { p.playLines("let-go w") }},
			{"workflow set cleanup", func() { p.playLines("cleanup w") }},
		} {
			before := len(p.m.Peek().Audits(testTenant, 0))
			c.do()
			if got := p.m.Peek().Audits(testTenant, 0); len(got) != before+1 || got[0].Action != c.action || got[0].Actor != "ops" || got[0].Target == "" {
				t.Errorf("%s, round %d: the audit is %q, want one more record (refusal: %v)", c.action, round, p.answerQuery([]string{"audit"}), p.last.Refusal)
			}
		}
	}
}
