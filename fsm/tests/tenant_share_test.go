package fsm_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
)

// Lost workers stay in memory for some minutes, and used to count for their tenant. With a second tenant in the
// cluster, a deployment that replaced all workers was refused.
func TestLostWorkersDoNotCountForTenantShare(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks, b.withoutScheduler = true, true
	b.createTenant("idle", nil)
	actions := make([]string, 1000)
	for i := range actions {
		actions[i] = fmt.Sprintf("a-service-with-a-name:charge-%04d", i)
	}
	register := func(name string) {
		t.Helper()
		if res := b.registerWorker(&limpetv1.RegisterWorker{WorkerId: b.id(name), Name: name, Incarnation: name, Actions: actions, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 10}}}); res.Refusal != nil {
			t.Fatalf("worker %s: %v", name, res.Refusal)
		}
		b.attach(name, "n1")
	}
	const workers = 700 // they use 24 MB
	for i := range workers {
		register(fmt.Sprintf("old%d", i))
	}
	for i := range workers {
		b.loseWorker(fmt.Sprintf("old%d", i))
		register(fmt.Sprintf("new%d", i))
	}
	if bad := b.m.View().Check(); len(bad) > 0 {
		t.Error(bad)
	}
}

// Even if another tenant has used up all the free memory for workflows, a tenant must be able to change its existing
// workflows.
func TestTenantCanUpdateWorkflowsAtLimit(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks, b.withoutScheduler = true, true
	newcomer := b.createTenant("newcomer", nil)
	put := func(tenant, name, about string) error {
		def := newDefinition(name, "a")
		def.Description = about
		res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: tenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(t, def),
		}}})
		if res.Refusal != nil {
			return res.Refusal
		}
		return nil
	}
	long := strings.Repeat("x", 1<<20-2000)
	for i := range 25 {
		if err := put(testTenant, fmt.Sprintf("w%d", i), long); err != nil {
			t.Fatal(err)
		}
	}
	taken := 0
	for put(newcomer, fmt.Sprintf("w%d", taken), long) == nil {
		taken++
	}
	if taken < 15 || taken > 20 {
		t.Errorf("the new tenant has %d MB of workflows, want 15 to 20", taken)
	}
	if err := put(testTenant, "w0", "changed"); err != nil {
		t.Errorf("a change of a workflow is refused: %v", err)
	}
	if err := put(testTenant, "another", "new"); err == nil {
		t.Error("a new workflow beyond the share is accepted")
	}
}

// When another tenant had used up the room for events, a new event was deleted by the command that pushed it. If the
// event was then pushed again, it started a second run.
func TestNewEventSurvivesFloodOfOtherTenant(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	small, flood := b.createTenant("small", nil), b.createTenant("flood", nil)
	b.registerWorkflowForEvent("w", "go")
	tell := func(tenant, id, key string, size int) {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: tenant, Events: []*limpetv1.Event{
			{Id: id, Key: key, Payload: []byte(`{"a":"` + strings.Repeat("x", size) + `"}`)},
		}}}})
	}
	tell(small, b.nextID(), "x", 1)
	for range 64 {
		tell(flood, b.nextID(), "x", 1<<20-200)
	}
	id := b.nextID()
	tell(testTenant, id, "go", 100_000)
	before := b.m.Peek().Counts().Runs
	b.advance(11 * time.Minute)
	tell(testTenant, id, "go", 100_000)
	if after := b.m.Peek().Counts().Runs; before != 1 || after != 1 {
		t.Errorf("the event has started %d runs, and %d more when it was pushed again; want one run in total", before, after-before)
	}
}
