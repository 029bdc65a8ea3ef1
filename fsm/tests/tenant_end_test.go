package fsm_test

import (
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/reflect/protoreflect"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

func pushTenantEventCommand(tenant, id string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: tenant, Events: []*limpetv1.Event{{Id: id, Key: "nobody listens", Payload: []byte("{}")}},
	}}}
}

// All requests wait while an entry is applied. A deletion used to cancel 256 runs in one entry, and to end all leases
// at once.
func TestTenantDeletionIsLimitedPerEntry(t *testing.T) {
	const runs, workers, most = 600, 600, 250
	b := newTestCluster(t)
	b.skipsInvariantChecks, b.withoutScheduler = true, true
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(a))
	b.apply(b.tenantRunsCommand(a, runSpecs(runs)...))
	for range workers {
		b.addTenantWorker(a, b.nextID())
	}
	b.apply(deleteTenant(a, true))
	id := state.TenantID(a)
	has := func() (live, leases, kept int) {
		v := b.m.View()
		for _, w := range v.WorkersOf(id) {
			if w.Lease.State != state.LeaseLost {
				leases++
			}
		}
		return v.UsageOf(id).Live, leases, v.UsageOf(id).Workers
	}
	live, leases, kept := has()
	if live != runs || leases != workers || kept != workers {
		t.Fatalf("the tenant has %d runs, %d leases and %d workers; want all of them to exist before the deletion", live, leases, kept)
	}
	for entries := 0; ; entries++ {
		if _, there := b.m.View().Tenant(id); !there {
			break
		}
		if entries > 1000 {
			t.Fatalf("after %d entries the tenant still has %d runs, %d leases and %d workers", entries, live, leases, kept)
		}
		if at, ok := b.m.Peek().NextTimer(); ok {
			b.now = max(b.now, at)
		}
		b.apply()
		l, s, k := has()
		if ended := live - l + leases - s + kept - k; ended > most {
			t.Errorf("entry %d ends %d runs and %d leases, and removes %d workers; want at most %d in total", entries, live-l, leases-s, kept-k, most)
		}
		live, leases, kept = l, s, k
	}
	if bad := b.m.View().Check(); len(bad) > 0 {
		t.Error(bad)
	}
	verifyReplay(t, b)
}

// The payloads of a deleted tenant used to stay until others had pushed a thousand events, and the records of its
// tokens until the tokens would have expired.
func TestTenantDeletionRemovesEventsAndTokens(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	theirs, own := b.nextID(), b.nextID()
	b.apply(pushTenantEventCommand(a, theirs), pushTenantEventCommand(testTenant, own))
	for _, of := range []string{a, testTenant} {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_KeepToken{KeepToken: &limpetv1.KeepToken{TenantId: of, TokenId: b.nextID(), Ttl: int64(time.Hour), ActorTenantId: testTenant}}})
	}
	b.apply(deleteTenant(a, false))
	b.advance(time.Minute)
	v := b.m.View()
	if _, there := v.Tenant(state.TenantID(a)); there {
		t.Fatal("the tenant still exists")
	}
	if _, there := v.Event(theirs); there {
		t.Error("an event of the deleted tenant still exists")
	}
	if _, there := v.Event(own); !there {
		t.Error("an event of the other tenant is missing")
	}
	if all := v.Tokens(""); len(all) != 1 || all[0].Tenant != testTenant {
		t.Errorf("the records of tokens are %+v, want only the record of the other tenant", all)
	}
	verifyReplay(t, b)
}

// withTenant changes a command so that it comes from the given tenant.
func withTenant(id string, c fsm.Command) fsm.Command {
	kind := c.ProtoReflect()
	body := kind.Mutable(kind.WhichOneof(commandKind)).Message()
	body.Set(body.Descriptor().Fields().ByName("tenant_id"), protoreflect.ValueOfString(id))
	return c
}

// All objects that count towards the usage of a tenant must be removed with the tenant. Otherwise, it would stay in the
// memory of every node.
func TestTenantDeletionRemovesEverything(t *testing.T) {
	const long = 96 * time.Hour
	b := newTestCluster(t)
	a, once := b.createTenant("acme", nil), b.nextID()
	keyed := newDefinition("keyed", "a")
	keyed.Idempotency = &limpetv1.Idempotency{Expression: "input.id", Ttl: int64(long)}
	v, _ := b.m.Peek().Version(state.VersionID(b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: a, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, keyed),
	}}}).IDs[0]))
	b.apply(b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	for _, c := range []fsm.Command{
		triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", Verdict: &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Space: "c", Key: "1"}}}),
		triggerCommand(b.runSpecWithCallerKey(v, "chosen", long)),
		triggerCommand(b.runSpecWithKey(v, "k")), putSchedules(&limpetv1.ScheduleSpec{Id: b.nextID(), Workflow: "w", Cron: "@daily"}, &limpetv1.ScheduleSpec{Id: once, Workflow: "w", Due: 1}),
		putFilter(b.nextID(), "w", "eu", "true", ""), putRateLimitCommand("mails", 5, long), keepToken(b.nextID(), "t", long), revokeToken(a, b.nextID(), long), revokeToken(a, b.nextID(), 0), pushEvents(&limpetv1.Event{Id: b.nextID(), Key: "k"}),
		uploadPart(once, 1, "large"), publishAs("p", 0, "chat", "small", "@"+once), importKeys(false, b.importedKey("c/1", "n=1", "timer:t=a/0s")),
	} {
		if res := b.apply(withTenant(a, c)); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	b.apply(fireSchedule(once, 1, 1, 0))
	has := reflect.ValueOf(b.m.View().UsageOf(state.TenantID(a)))
	for i := range has.NumField() {
		if has.Field(i).IsZero() {
			t.Errorf("the tenant has no %s: add some to this test", has.Type().Field(i).Name)
		}
	}
	b.apply(deleteTenant(a, true))
	b.advance(time.Hour)
	if left := b.m.View().UsageOf(state.TenantID(a)); left != (state.Usage{}) {
		t.Errorf("an hour after its deletion the tenant still has %+v", left)
	}
	verifyReplay(t, b)
}

// A command may arrive after its tenant was deleted, because the request began before.
func TestCommandsForDeletedTenantAreRefused(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	b.apply(deleteTenant(a, false))
	b.advance(time.Minute)
	if _, there := b.m.View().Tenant(state.TenantID(a)); there {
		t.Fatal("the tenant still exists")
	}
	b.expectRefusal(pushTenantEventCommand(a, b.nextID()), `NOT_FOUND tenant_id "`+a+`": TENANT_UNKNOWN`)
	b.expectRefusal(withTenant(a, importKeys(false, b.importedKey("c/1", "n=1"))), `NOT_FOUND tenant_id "`+a+`": TENANT_UNKNOWN`)
	b.expectRefusal(withTenant(a, deleteKeys("c", "1")), `NOT_FOUND tenant_id "`+a+`": TENANT_UNKNOWN`)
	b.expectRefusal(b.tenantRunsCommand(a, runSpecs(1)...), `NOT_FOUND tenant_id "`+a+`": TENANT_UNKNOWN`)
	verifyReplay(t, b)
}

// The error of a task run that timed out must not show how many workers other tenants have.
func TestTimeoutHidesWorkersOfOtherTenants(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks, b.withoutScheduler = true, true
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(a))
	for range 1001 {
		b.addTenantWorker(testTenant, b.nextID())
	}
	run := b.apply(b.tenantRunsCommand(a, runSpecs(1)...)).IDs[0]
	b.now = b.now.Add(time.Hour)
	b.apply()
	got, ok := b.m.View().TaskRun(state.TaskRunID(run))
	if !ok || got.Status != state.Failed || got.Cause != cause.ScheduleTimeout || got.Why == nil || len(got.Why.Causes) != 1 {
		t.Fatalf("the task run is %+v, want it failed because of its schedule timeout, with one reason", got)
	}
	if why := got.Why.Causes[0]; why.Code != cause.NoWorkerRegistered {
		t.Errorf("the reason is %s %q, want %s", why.Code, why.Args, cause.NoWorkerRegistered)
	}
	verifyReplay(t, b)
}
