package fsm_test

import (
	"slices"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func putTenant(c *limpetv1.PutTenant) fsm.Command {
	c.ActorTenantId, c.Actor = testTenant, "ops"
	return &limpetv1.Command{Kind: &limpetv1.Command_PutTenant{PutTenant: c}}
}

func deleteTenant(id string, cancel bool) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DeleteTenant{DeleteTenant: &limpetv1.DeleteTenant{
		TenantId: id, CancelRuns: cancel, ActorTenantId: testTenant, Actor: "ops",
	}}}
}

// createTenant creates a tenant and returns its ID.
func (b *testCluster) createTenant(name string, limits *limpetv1.TenantLimits) string {
	b.t.Helper()
	res := b.apply(putTenant(&limpetv1.PutTenant{TenantId: b.id(name), Name: name, Create: true, Limits: limits}))
	if res.Refusal != nil {
		b.t.Fatal(res.Refusal)
	}
	return res.IDs[0]
}

// tenantWorkflowCommand returns a command that registers a workflow "w" with one task. All tenants have the same
// action.
func (b *testCluster) tenantWorkflowCommand(tenant string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: tenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
			Name: "w", EventTriggers: []string{"e"},
			Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a", ScheduleTimeout: int64(time.Hour), Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}},
		}),
	}}}
}

// tenantRunsCommand returns a command that starts runs of the workflow "w" of a tenant.
func (b *testCluster) tenantRunsCommand(tenant string, specs ...*limpetv1.RunSpec) fsm.Command {
	for _, s := range specs {
		s.RunId, s.Workflow = b.nextID(), "w"
	}
	return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: tenant, Runs: specs}}}
}

func runSpecs(n int) []*limpetv1.RunSpec {
	out := make([]*limpetv1.RunSpec, n)
	for i := range out {
		out[i] = &limpetv1.RunSpec{}
	}
	return out
}

func (b *testCluster) addTenantWorker(tenant, name string) {
	b.t.Helper()
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: tenant, WorkerId: b.id(name), Name: name, Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 100}},
	}}})
	b.attach(name, "n1")
}

func TestPutTenant(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", &limpetv1.TenantLimits{LiveRuns: new(int64(5))})
	for _, c := range []struct {
		put  *limpetv1.PutTenant
		want string
	}{
		{&limpetv1.PutTenant{TenantId: "x", Name: "b", Create: true}, `INVALID tenant_id "x": MUST_BE_UUID`},
		{&limpetv1.PutTenant{TenantId: b.nextID(), Create: true}, `INVALID name "": MUST_NOT_BE_EMPTY/TENANT`},
		{&limpetv1.PutTenant{TenantId: b.nextID(), Name: "ACME", Create: true}, `CONFLICT name "ACME": NAME_TAKEN/TENANT`},
		{&limpetv1.PutTenant{TenantId: a, Name: "default"}, `CONFLICT name "default": NAME_TAKEN/TENANT`},
		{&limpetv1.PutTenant{TenantId: a, Limits: &limpetv1.TenantLimits{NewRuns: new(int64(-1))}}, `INVALID limits.new_runs "-1": MUST_NOT_BE_NEGATIVE/LIMIT`},
		{&limpetv1.PutTenant{TenantId: b.id("nobody"), Name: "n"}, `NOT_FOUND tenant "` + b.id("nobody") + `": TENANT_UNKNOWN/NAME`},
	} {
		b.expectRefusal(putTenant(c.put), c.want)
	}
	set := &limpetv1.PutTenant{TenantId: a, Name: "Acme", Limits: &limpetv1.TenantLimits{LiveBytes: new(int64(7))}}
	for _, again := range []bool{false, true} {
		if res := b.apply(putTenant(set)); res.Refusal != nil || res.Ignored != again {
			t.Errorf("changing the tenant, again: %t, returns %+v; want it accepted, and a repetition ignored", again, res)
		}
	}
	got, _ := b.m.View().Tenant(state.TenantID(a))
	if got.Name != "Acme" || got.Limits != (state.TenantLimits{LiveRuns: 5, LiveBytes: 7}) || got.First() {
		t.Errorf("the tenant is %+v, want the new name and limits", got)
	}
	acts := b.m.View().Audits(testTenant, 0)
	if len(acts) != 2 || acts[0].Action != "tenant set" || acts[0].From != "acme live-runs=5" || acts[0].To != "Acme live-runs=5 live-bytes=7" || acts[1].Action != "tenant create" {
		t.Errorf("the acts are %+v, want the creation and the change with its old and new values", acts)
	}
	verifyReplay(t, b)
}

// Several tenants may use the same names, actions and events.
func TestWorkersServeOneTenant(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(testTenant), b.tenantWorkflowCommand(a))
	b.addTenantWorker(testTenant, "own")
	b.apply(b.tenantRunsCommand(a, runSpecs(3)...))
	if n := b.m.View().Counts(); n.Held != 0 || n.Queued != 3 {
		t.Fatalf("with only a worker of another tenant the counts are %+v, want three queued runs", n)
	}
	b.addTenantWorker(a, "theirs")
	b.apply(b.tenantRunsCommand(testTenant, runSpecs(2)...))
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: a, Events: []*limpetv1.Event{{Id: b.nextID(), Key: "e"}}}}})
	got := map[string]int{}
	for w := range b.m.View().Workers() {
		for range b.m.View().Assignments(w.ID) {
			got[w.Name]++
		}
	}
	if got["own"] != 2 || got["theirs"] != 4 {
		t.Errorf("the numbers of task runs on the workers are %v, want 2 and 4", got)
	}
	verifyReplay(t, b)
}

// A tenant may know the ID of another tenant's task run. If a trigger names this task run as its parent, this must have
// no effect on the other tenant.
func TestParentOfOtherTenantIsIgnored(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(testTenant), b.tenantWorkflowCommand(a))
	b.addTenantWorker(testTenant, "own")
	parent := b.apply(b.tenantRunsCommand(testTenant, &limpetv1.RunSpec{})).IDs[0]
	for range 2 { // the second request must return the same child run
		b.apply(b.tenantRunsCommand(a, &limpetv1.RunSpec{ParentTaskRunId: parent, ChildKey: "k"}))
	}
	v := b.m.View()
	if n := v.UsageOf(state.TenantID(a)); n.Live != 1 {
		t.Errorf("the other tenant uses %+v, want one live run", n)
	}
	if got := v.SpawnedTaskRuns(state.TaskRunID(parent)); len(got) != 0 {
		t.Errorf("the parent has %d children of another tenant, want none", len(got))
	}
	res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{parent}, Children: true}}})
	if len(res.IDs) != 1 {
		t.Errorf("the cancel ended %v, want only the parent", res.IDs)
	}
	verifyReplay(t, b)
}

func TestDeleteTenantWithLiveRuns(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(testTenant), b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	b.addTenantWorker(testTenant, "own")
	for range 300 { // more runs than one entry can end
		b.apply(b.tenantRunsCommand(a, runSpecs(1)...))
	}
	b.apply(b.tenantRunsCommand(testTenant, runSpecs(5)...))
	b.expectRefusal(deleteTenant(a, false), `CONFLICT tenant "acme": TENANT_HAS_RUNS(300)`)
	b.expectRefusal(deleteTenant(testTenant, true), `CONFLICT tenant "default": TENANT_OPERATES`)
	b.apply(deleteTenant(a, true))
	for what, c := range map[string]fsm.Command{"a run": b.tenantRunsCommand(a, runSpecs(1)...), "a workflow": b.tenantWorkflowCommand(a), "a second deletion": deleteTenant(a, true)} {
		if res := b.apply(c); res.Refusal == nil || res.Refusal.Code != fsm.CodeNotFound {
			t.Errorf("%s after the deletion returns %+v, want NOT_FOUND", what, res)
		}
	}
	b.advance(time.Second)
	if n := b.m.View().UsageOf(state.TenantID(a)); n.Live != 0 || n.Runs != 300 {
		t.Errorf("a second after the deletion the tenant uses %+v; want all its runs ended, but still in memory", n)
	}
	if w := b.worker("theirs"); w.Lease.State != state.LeaseLost {
		t.Errorf("the worker of the deleted tenant is %s, want it lost", w.Lease.State)
	}
	if n := b.m.View().UsageOf(testTenant); n.Live != 5 {
		t.Errorf("a second after the deletion the other tenant uses %+v; want its five live runs", n)
	}
	b.createTenant("ACME", nil) // the name is free again
	b.advance(time.Hour)
	v := b.m.View()
	if _, ok := v.Tenant(state.TenantID(a)); ok || len(v.WorkersOf(state.TenantID(a))) > 0 {
		t.Error("an hour after the deletion the tenant or a worker of it still exists")
	}
	for range v.Workflows(state.TenantID(a)) {
		t.Error("a workflow of the deleted tenant still exists")
	}
	verifyReplay(t, b)
}

func TestTenantLimitsRefuseOnlyNewRuns(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", &limpetv1.TenantLimits{LiveRuns: new(int64(2))})
	b.apply(b.tenantWorkflowCommand(testTenant), b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	parent := b.apply(b.tenantRunsCommand(a, runSpecs(2)...)).IDs[0]
	b.expectRefusal(b.tenantRunsCommand(a, runSpecs(1)...), `EXHAUSTED runs "1": TENANT_LIMIT/LIVE_RUNS(2, 2, acme)`)
	b.expectRefusal(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: a, Events: []*limpetv1.Event{{Id: b.nextID(), Key: "e"}}}}},
		`EXHAUSTED events "1": TENANT_LIMIT/LIVE_RUNS(2, 2, acme)`)
	// Even at the limit, a running task can start child runs, because it waits for them.
	for i := range 2 {
		if res := b.apply(b.tenantRunsCommand(a, &limpetv1.RunSpec{ParentTaskRunId: parent, ChildIndex: int32(i)})); res.Refusal != nil {
			t.Errorf("child %d: %v", i, res.Refusal)
		}
	}
	// A lower limit does not end any runs.
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: a, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(1)), LiveBytes: new(int64(1))}}))
	if n := b.m.View().Counts(); n.Held != 4 {
		t.Errorf("after the limit was lowered workers have %d task runs, want 4", n.Held)
	}
	if res := b.apply(b.tenantRunsCommand(testTenant, runSpecs(10)...)); res.Refusal != nil {
		t.Errorf("a run of another tenant is refused: %v", res.Refusal)
	}
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: a, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(0)), LiveBytes: new(int64(100))}}))
	b.expectRefusal(b.tenantRunsCommand(a, &limpetv1.RunSpec{Input: make([]byte, 101)}), `EXHAUSTED runs "101 bytes": TENANT_LIMIT/LIVE_BYTES(152, 100, acme)`)
	verifyReplay(t, b)
}

func TestNewRunsPerSecondUseClusterTime(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", &limpetv1.TenantLimits{NewRuns: new(int64(10))})
	b.apply(b.tenantWorkflowCommand(a))
	start := func(n int) string {
		if res := b.apply(b.tenantRunsCommand(a, runSpecs(n)...)); res.Refusal != nil {
			return res.Refusal.Why.Args[1]
		}
		return ""
	}
	b.now = state.Instant(time.Hour)
	for i, c := range []struct {
		after time.Duration
		runs  int
		wait  string
	}{
		{0, 10, ""},
		{0, 1, "100ms"},
		{99 * time.Millisecond, 1, "1ms"},
		{time.Millisecond, 1, ""},
		{0, 1, "100ms"},
		{time.Second, 10, ""},
		{time.Second, 30, ""}, // one command may start more runs than the limit per second if the tenant was below the limit
		{time.Second, 1, "1.1s"},
		{1100 * time.Millisecond, 1, ""},
	} {
		b.now = b.now.Add(c.after)
		if got := start(c.runs); got != c.wait {
			t.Errorf("step %d: the refusal says to wait for %q, want %q", i, got, c.wait)
		}
	}
	verifyReplay(t, b)
}

// Children of a running task do not count for the limit of new runs per second, even if the command contains other
// runs.
func TestChildrenDoNotCountAsNewRuns(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", &limpetv1.TenantLimits{NewRuns: new(int64(10))})
	b.apply(b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	parent := b.apply(b.tenantRunsCommand(a, runSpecs(1)...)).IDs[0]
	b.now = b.now.Add(10 * time.Second)
	family := runSpecs(1)
	for i := range 9 {
		family = append(family, &limpetv1.RunSpec{ParentTaskRunId: parent, ChildIndex: int32(i)})
	}
	b.apply(b.tenantRunsCommand(a, family...))
	if res := b.apply(b.tenantRunsCommand(a, runSpecs(9)...)); res.Refusal != nil {
		t.Errorf("after one run and nine children, nine runs are refused: %v", res.Refusal)
	}
	b.expectRefusal(b.tenantRunsCommand(a, runSpecs(1)...), `EXHAUSTED runs "1": TENANT_LIMIT/NEW_RUNS(10, 100ms, acme)`)
	verifyReplay(t, b)
}

// A tenant without limits may start as many runs as it can, but there must always be room for new runs of other
// tenants.
func TestTenantsShareLiveRuns(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 120}))
	tenants := []string{testTenant, b.createTenant("a", nil), b.createTenant("b", nil)}
	b.apply(b.tenantWorkflowCommand(tenants[0]), b.tenantWorkflowCommand(tenants[1]), b.tenantWorkflowCommand(tenants[2]))
	var got []int
	for _, id := range tenants {
		n := 0
		for b.apply(b.tenantRunsCommand(id, runSpecs(1)...)).Refusal == nil {
			n++
		}
		got = append(got, n)
	}
	if !slices.Equal(got, []int{60, 30, 15}) {
		t.Errorf("one after the other the tenants can start %v runs, want 60, 30 and 15", got)
	}
	if res := b.last; res.Refusal == nil || res.Refusal.Reason() != "TENANT_SHARE" {
		t.Errorf("the last refusal is %v, want TENANT_SHARE", res.Refusal)
	}
	verifyReplay(t, b)
}

// Names refer only to objects of the same tenant, whichever tenant comes first in the tables.
func TestNamesBelongToOneTenant(t *testing.T) {
	b := newTestCluster(t)
	tenants := []string{testTenant, b.createTenant("acme", nil), b.createTenant("bolt", nil)}
	for _, id := range tenants {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
			TenantId: id, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(b.t, &limpetv1.WorkflowDefinition{
				Name: "w", EventTriggers: []string{"e", "f:*"}, Sticky: limpetv1.Strategy_STRATEGY_SOFT,
				Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: "w:a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}},
			}),
		}}})
		b.addTenantWorker(id, "of "+id)
	}
	runs := func() (n []int) {
		for _, id := range tenants {
			n = append(n, b.m.View().UsageOf(state.TenantID(id)).Runs)
		}
		return n
	}
	for i, id := range tenants {
		want := runs()
		want[i] += 2
		for _, key := range []string{"e", "f:1"} {
			b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: id, Events: []*limpetv1.Event{{Id: b.nextID(), Key: key}}}}})
		}
		if got := runs(); !slices.Equal(got, want) {
			t.Errorf("after two events of tenant %d the tenants have %v runs, want %v", i, got, want)
		}
		for j, other := range tenants {
			if res := b.apply(b.tenantRunsCommand(id, &limpetv1.RunSpec{DesiredWorker: b.id("of " + other)})); (res.Refusal != nil) != (i != j) {
				t.Errorf("tenant %d requests a worker of tenant %d: %v; want a refusal only for the worker of another tenant", i, j, res.Refusal)
			}
		}
	}
	verifyReplay(t, b)
}

// Workers of several tenants may have the same actions. The workers of other tenants must not prevent the deletion of a
// workflow.
func TestWorkersOfOtherTenantsDoNotPreventDeletion(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", nil)
	b.apply(b.tenantWorkflowCommand(testTenant), b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	remove := func(tenant string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_DeleteWorkflow{DeleteWorkflow: &limpetv1.DeleteWorkflow{TenantId: tenant, Workflow: "w"}}}
	}
	b.expectRefusal(remove(a), `CONFLICT workflow "w": WORKFLOW_IS_SERVED(theirs)`)
	if res := b.apply(remove(testTenant)); res.Refusal != nil {
		t.Errorf("a workflow that only workers of other tenants serve cannot be deleted: %v", res.Refusal)
	}
}

// Worker IDs are not secret. A tenant must not be able to use the worker of another tenant by its ID.
func TestWorkerOfOtherTenantIsRefused(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w HARD a", "worker one 1 w", "trigger r w")
	another := p.createTenant("another", nil)
	p.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
		TenantId: another, WorkerId: p.id("theirs"), Name: "theirs", Actions: []string{"w:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
	}}})
	p.attach("theirs", "node-1")
	p.expectRefusal(fsm.NewAssign(p.task("r.a"), p.worker("theirs"), "WHY", false), `STALE worker_id "...": EPOCH_OVER`)
	p.expectRefusal(triggerCommand(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w", DesiredWorker: p.id("theirs")}), `INVALID desired_worker_id "...": WORKER_UNKNOWN/DESIRED`)
	if v := p.m.View(); fsm.CanMoveTo(v, findRunR(p), p.worker("theirs")) || !fsm.CanMoveTo(v, findRunR(p), p.worker("one")) {
		t.Error("CanTake accepts the worker of the other tenant, or rejects the worker of the same tenant")
	}
	p.apply(p.tenantWorkflowCommand(another), &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
		TenantId: another, Runs: []*limpetv1.RunSpec{{RunId: p.id("parent"), Workflow: "w"}},
	}}})
	p.playLines("assign parent.a theirs", "trigger kid w parent=parent.a")
	if kid, _ := p.m.View().Run(state.RunID(p.id("kid"))); !p.task("parent.a").Status.Held() || kid.PreferredWorker != "" {
		t.Errorf("a run that names a parent of another tenant prefers the worker %q", kid.PreferredWorker)
	}
}
