package fsm_test

import (
	"math"
	"strconv"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// childRunSpec returns a request for a run that the given task run spawns.
func childRunSpec(parent string) *limpetv1.RunSpec { return &limpetv1.RunSpec{ParentTaskRunId: parent} }

// pushEvent returns a command that pushes an event of testTenant.
func (b *testCluster) pushEvent(id string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
		TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.id(id), Key: "go", Payload: []byte(`{"a":1}`)}},
	}}}
}

// A running task waits for the runs that it spawns. If a limit of the tenant refused them, neither would ever end.
func TestTenantLimitsAcceptChildren(t *testing.T) {
	for name, limit := range map[string]int64{"the share of a tenant without a limit": 0, "the limit of the tenant": 40} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.skipsInvariantChecks = true
			b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 120}))
			b.createTenant("idle", nil)
			b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveRuns: &limit}}), b.tenantWorkflowCommand(testTenant))
			b.addTenantWorker(testTenant, "own")
			b.addTenantWorker(testTenant, "second")
			var parents []string
			for res := b.apply(b.tenantRunsCommand(testTenant, runSpecs(1)...)); res.Refusal == nil; res = b.apply(b.tenantRunsCommand(testTenant, runSpecs(1)...)) {
				parents = append(parents, res.IDs...)
			}
			if len(parents) != 40 && len(parents) != 60 {
				t.Fatalf("%d runs were accepted, want 40 or 60", len(parents))
			}
			for depth := range 2 {
				for i, parent := range parents[:30] {
					res := b.apply(b.tenantRunsCommand(testTenant, childRunSpec(parent)))
					if res.Refusal != nil {
						t.Fatalf("child %d at depth %d: %v", i, depth+1, res.Refusal)
					}
					parents[i] = res.IDs[0]
				}
			}
			b.expectRefusal(b.tenantRunsCommand(testTenant, runSpecs(1)...), `EXHAUSTED runs "1": `+map[int64]string{0: "NO_ROOM/RUNS(120, 120, ...)", 40: "TENANT_LIMIT/LIVE_RUNS(100, 40, default)"}[limit])
			verifyReplay(t, b)
		})
	}
}

func TestHighestTenantLimits(t *testing.T) {
	b := newTestCluster(t)
	most := int64(math.MaxInt64)
	a := b.createTenant("acme", &limpetv1.TenantLimits{LiveRuns: &most, LiveBytes: &most, NewRuns: &most})
	b.apply(b.tenantWorkflowCommand(a))
	b.addTenantWorker(a, "theirs")
	res := b.apply(b.tenantRunsCommand(a, runSpecs(1)...))
	if res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res = b.apply(b.tenantRunsCommand(a, childRunSpec(res.IDs[0]))); res.Refusal != nil {
		t.Errorf("a child is refused: %v", res.Refusal)
	}
	verifyReplay(t, b)
}

// Runs that wait for an event end only after the event has arrived. A limit that is reached by these runs must not
// refuse the event.
func TestAwaitedEventIsAcceptedAtTenantLimit(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go"}}})
	b.registerWorkflowForEvent("starts", "go")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r1"), Workflow: "waits"})
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r2"), Workflow: "waits"})
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(2))}}))
	if res := b.apply(b.pushEvent("e1")); res.Refusal != nil {
		t.Fatalf("the event that two runs wait for is refused: %v", res.Refusal)
	}
	for _, id := range []string{"r1", "r2"} {
		if got := b.task(id).Status; got != state.Queued {
			t.Errorf("the task of %s is %s, want QUEUED", id, got)
		}
	}
	v := b.m.View()
	e, ok := v.Event(b.id("e1"))
	if !ok || len(e.Starts) != 1 || e.Starts[0].Cause != cause.Started || v.UsageOf(testTenant).Live != 3 {
		t.Errorf("the event is stored as %+v, and the tenant uses %+v; want the event with its run, and three live runs", e, v.UsageOf(testTenant))
	}
	// Now no run waits for the event. It is refused, so that the caller can try again until there is room for the run
	// that it starts.
	b.expectRefusal(b.pushEvent("e2"), `EXHAUSTED events "1": TENANT_LIMIT/LIVE_RUNS(3, 2, default)`)
	verifyReplay(t, b)
}

// A task that waits for ever must not lift a limit for the runs of its events.
func TestAwaitedEventsExceedALimitOnlyALittle(t *testing.T) {
	for name, c := range map[string]struct {
		limits *limpetv1.TenantLimits
		runs   int
	}{
		"few live runs":  {&limpetv1.TenantLimits{LiveRuns: new(int64(1))}, 1 + 100},
		"many live runs": {&limpetv1.TenantLimits{LiveRuns: new(int64(1600))}, 1600 + 1600/8},
		"sticky keys":    {&limpetv1.TenantLimits{StickyKeys: new(int64(1))}, 1 + 1 + 100},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.skipsInvariantChecks = true
			b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go/other"}}})
			b.registerWorkflowForEvent("starts", "go")
			b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: c.limits}))
			b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "waits"})
			for i := range c.runs {
				if res := b.apply(b.pushEventWithStickyKey(strconv.Itoa(i))); res.Refusal != nil {
					t.Fatalf("event %d is refused, so the task could wait for ever: %v", i, res.Refusal)
				}
			}
			last, _ := b.m.View().Event(b.id("e" + strconv.Itoa(c.runs-1)))
			if live := b.m.View().Counts().LiveRuns; live != c.runs || last.Starts[0].Cause != cause.Withheld {
				t.Errorf("got %d live runs and %+v, want %d and WITHHELD", live, last.Starts, c.runs)
			}
			b.registerWorkflowForEvent("orders", "order")
			bulk, order := b.pushEventWithStickyKey("awaited"), b.pushEventWithStickyKey("order").GetPushEvents().GetEvents()[0]
			order.Key = "order"
			bulk.GetPushEvents().Events = append(bulk.GetPushEvents().Events, order)
			b.expectRefusal(bulk, "EXHAUSTED ...")
		})
	}
}

func TestAwaitedEventIsRefusedAtTheRateOfNewRuns(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go"}}})
	b.registerWorkflowForEvent("starts", "go")
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(1)), NewRuns: new(int64(1))}}))
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "waits"})
	if res := b.apply(b.pushEvent("e")); res.Refusal == nil || res.Refusal.Why.Code != cause.TenantNewRuns {
		t.Errorf("got %v, want a refusal for the rate", res.Refusal)
	}
	b.advance(time.Second)
	if res := b.apply(b.pushEvent("e")); res.Refusal != nil || b.m.View().Counts().LiveRuns != 2 {
		t.Errorf("a second later, got %v, want the event with its run", res.Refusal)
	}
}

// pushEventWithStickyKey returns the command for an event whose metadata has a sticky key.
func (b *testCluster) pushEventWithStickyKey(key string) fsm.Command {
	c := b.pushEvent("e" + key)
	c.GetPushEvents().GetEvents()[0].Verdicts = []*limpetv1.Verdict{{StickyKey: &limpetv1.StickyKeyVerdict{Space: "c", Key: key}}}
	return c
}

func TestEventIsRefusedAtTheLimitOfStickyKeys(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflowForEvent("starts", "go")
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{StickyKeys: new(int64(1))}}))
	b.apply(b.pushEventWithStickyKey("1"))
	b.expectRefusal(b.pushEventWithStickyKey("2"), "EXHAUSTED ...STICKY_KEYS...")
}

// The limits of the cluster used to refuse events that the live runs were waiting for, so that none of these runs ever
// ended.
func TestAwaitedEventIsAcceptedAtClusterLimit(t *testing.T) {
	for name, limit := range map[string]*limpetv1.Settings{"live runs": {MaxLiveRuns: 2}, "payloads": {MaxLiveBytes: 1000}} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go"}}})
			b.registerWorkflowForEvent("starts", "go")
			for _, id := range []string{"r1", "r2"} {
				b.trigger(&limpetv1.RunSpec{RunId: b.id(id), Workflow: "waits", Input: make([]byte, 495)})
			}
			b.apply(settingsCommand(limit))
			if res := b.apply(b.pushEvent("e1")); res.Refusal != nil {
				t.Fatalf("the event that two runs wait for is refused: %v", res.Refusal)
			}
			for _, id := range []string{"r1", "r2"} {
				if got := b.task(id).Status; got != state.Queued {
					t.Errorf("the task of %s is %s, want QUEUED", id, got)
				}
			}
			v := b.m.View()
			if e, ok := v.Event(b.id("e1")); !ok || len(e.Starts) != 1 || e.Starts[0].Cause != cause.Started || v.Counts().LiveRuns != 3 {
				t.Errorf("the event is stored as %+v, and the state has %+v; want the event with its run, and three live runs", e, v.Counts())
			}
			if res := b.apply(b.pushEvent("e2")); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
				t.Errorf("an event that no run waits for returns %v, want EXHAUSTED", res.Refusal)
			}
			verifyReplay(t, b)
		})
	}
}

// The payloads of finished runs are removed when memory is short. Until then, they must not count for the limit of
// their tenant.
func TestFinishedRunsDoNotCountForTenantBytes(t *testing.T) {
	for name, limit := range map[string]int64{"the share of a tenant without a limit": 0, "the limit of the tenant": 50_000} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			b.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: 100_000, RetentionAge: int64(time.Hour)}))
			b.createTenant("idle", nil)
			b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveBytes: &limit}}), b.tenantWorkflowCommand(testTenant))
			large := func() fsm.Command {
				return b.tenantRunsCommand(testTenant, &limpetv1.RunSpec{Input: make([]byte, 20_000)})
			}
			for i := range 3 {
				res := b.apply(large())
				if res.Refusal != nil {
					t.Fatalf("run %d: %v", i, res.Refusal)
				}
				b.apply(cancelRunsCommand(res.IDs...))
			}
			v := b.m.View()
			if n := v.UsageOf(testTenant); n.Bytes != 0 || n.Runs != 3 || v.PayloadBytes() < 60_000 {
				t.Errorf("after all runs have ended, the tenant uses %+v, and the payloads have %d bytes; want no live payloads, although the finished runs still have theirs", n, v.PayloadBytes())
			}
			if res := b.apply(b.tenantRunsCommand(testTenant, &limpetv1.RunSpec{Input: make([]byte, 30_000)})); res.Refusal != nil {
				t.Fatalf("with 60,000 bytes of finished runs a run is refused: %v", res.Refusal)
			}
			b.advance(time.Minute)
			if res := b.apply(large()); res.Refusal != nil {
				t.Fatalf("a run that just reaches the limit is refused: %v", res.Refusal)
			}
			b.apply() // removes an old run, which the draft of the refused command would otherwise do
			b.expectRefusal(b.tenantRunsCommand(testTenant, &limpetv1.RunSpec{Input: make([]byte, 5000)}), `EXHAUSTED runs "5000 bytes": `+map[int64]string{0: "TENANT_SHARE/BYTES(50000, default)", 50_000: "TENANT_LIMIT/LIVE_BYTES(50000, 50000, default)"}[limit])
			verifyReplay(t, b)
		})
	}
}

// A higher limit must help at once, without waiting for the runs that exceeded the old limit.
func TestNewRunRateAppliesImmediately(t *testing.T) {
	b := newTestCluster(t)
	a := b.createTenant("acme", &limpetv1.TenantLimits{NewRuns: new(int64(10))})
	b.apply(b.tenantWorkflowCommand(a), b.tenantRunsCommand(a, runSpecs(3000)...))
	b.expectRefusal(b.tenantRunsCommand(a, runSpecs(1)...), `EXHAUSTED runs "1": TENANT_LIMIT/NEW_RUNS(10, 4m59.1s, ...)`)
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: a, Name: "Acme", Limits: &limpetv1.TenantLimits{NewRuns: new(int64(10))}}))
	b.expectRefusal(b.tenantRunsCommand(a, runSpecs(1)...), `EXHAUSTED runs "1": TENANT_LIMIT/NEW_RUNS(10, 4m59.1s, ...)`)
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: a, Limits: &limpetv1.TenantLimits{NewRuns: new(int64(10_000))}}))
	if res := b.apply(b.tenantRunsCommand(a, runSpecs(1)...)); res.Refusal != nil {
		t.Error(res.Refusal)
	}
	verifyReplay(t, b)
}

func TestReplayCountsForTenantLimits(t *testing.T) {
	b := newTestCluster(t)
	b.apply(b.tenantWorkflowCommand(testTenant))
	ids := b.apply(b.tenantRunsCommand(testTenant, runSpecs(3)...)).IDs
	b.apply(cancelRunsCommand(ids...))
	again := func(ids ...string) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: &limpetv1.ReplayTasks{TenantId: testTenant, Ids: ids, Actor: "ops"}}}
	}
	b.apply(putTenant(&limpetv1.PutTenant{TenantId: testTenant, Limits: &limpetv1.TenantLimits{LiveRuns: new(int64(2))}}))
	b.expectRefusal(again(ids...), `EXHAUSTED external_ids "3": TENANT_LIMIT/LIVE_RUNS(0, 2, default)`)
	for range 2 { // unfinished runs count once
		if res := b.apply(again(ids[:2]...)); res.Refusal != nil {
			t.Fatal(res.Refusal)
		}
	}
	b.expectRefusal(again(ids[2]), `EXHAUSTED external_ids "1": TENANT_LIMIT/LIVE_RUNS(2, 2, default)`)
	verifyReplay(t, b)
}
