package fsm_test

import (
	"bytes"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
)

// Live runs need memory on every node, so their number is limited. At the limit, requests that start no new run are
// still accepted. Each run that ends makes room for another.
func TestLiveRunsHaveALimit(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}, {name: "b"}})
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 3}))
	spec := func(run string) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: b.id(run), Workflow: "w"} }
	b.apply(triggerCommand(spec("r0"), spec("r1")))
	b.expectRefusal(triggerCommand(spec("r2"), spec("r3")), `EXHAUSTED runs "2": NO_ROOM/RUNS(2, 3, 4, 1050000)`)
	if res := b.apply(triggerCommand(spec("r0"), spec("r2"))); res.Refusal != nil { // the first run is not new
		t.Fatal(res.Refusal)
	}
	b.expectRefusal(triggerCommand(spec("r3")), `EXHAUSTED runs "1": NO_ROOM/RUNS(3, 3, 6, 1050000)`)
	if again := b.trigger(spec("r0")); again.Refusal != nil || !again.Ignored {
		t.Errorf("a repeated trigger returns %+v, want it ignored", again)
	}
	b.apply(cancelRunsCommand(b.id("r0")))
	if res := b.trigger(spec("r3")); res.Refusal != nil {
		t.Error(res.Refusal)
	}
	// If the limit is now lower than the number of live runs, a repeated trigger still gets its answer.
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1, MaxLiveBytes: 1}))
	if again := b.trigger(spec("r3")); again.Refusal != nil || !again.Ignored {
		t.Errorf("with a lower limit a repeated trigger returns %+v, want it ignored", again)
	}
	if res := b.apply(pushManyEventsCommand(b.nextID(), 1, "none", 0)); res.Refusal != nil {
		t.Errorf("an event that starts no run is refused: %v", res.Refusal)
	}
}

// Events that start no run are accepted at the limit, because tasks may wait for them.
func TestEventsAtRunLimit(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(1)
	b.registerWorkflowForEvent("e", "starts")
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1}))
	b.trigger(&limpetv1.RunSpec{RunId: b.id("r0"), Workflow: "w"})
	push := func(key string) fsm.Result {
		return b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
			TenantId: testTenant, Events: []*limpetv1.Event{{Id: b.nextID(), Key: key}},
		}}})
	}
	if res := push("other"); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res := push("starts"); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Fatalf("an event that starts a run beyond the limit returns %+v, want EXHAUSTED", res)
	}
	b.reportTaskRun("completed", "r0", 0, "")
	if res := push("starts"); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if n := b.m.Peek().Counts().LiveRuns; n != 1 {
		t.Fatalf("after the event %d runs are live, want 1", n)
	}
}

// registerWorkflowForEvent registers a workflow that an event with the given key starts.
func (b *testCluster) registerWorkflowForEvent(name, key string) {
	b.t.Helper()
	raw := marshal(b.t, &limpetv1.WorkflowDefinition{
		Name: name, EventTriggers: []string{key},
		Tasks: []*limpetv1.TaskDefinition{{Name: "a", Action: name + ":a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}}},
	})
	res := b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: raw,
	}}})
	if res.Refusal != nil {
		b.t.Fatal(res.Refusal)
	}
}

// Finished runs stay in memory for some seconds, but do not count for the limit of live runs.
func TestFinishedRunsDoNotCountAsLive(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerOneWorker(1)
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveRuns: 1000}))
	for range 200 { // 4,500 runs a second, each of which ends at once
		ids := generate(900, func(int) string { return b.nextID() })
		runs := generate(900, func(i int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: ids[i], Workflow: "w"} })
		if res := b.apply(triggerCommand(runs...)); res.Refusal != nil {
			t.Fatalf("after %s: %v", time.Duration(b.now), res.Refusal)
		}
		b.apply(cancelRunsCommand(ids...))
		b.now = b.now.Add(200 * time.Millisecond)
	}
}

// All fields of a run that can have any length count towards the limit for payloads, to the last byte.
func TestPayloadsHaveALimit(t *testing.T) {
	const most = 1000
	text := func(n int) []byte { return bytes.Repeat([]byte("1"), n) }
	wish := &limpetv1.LabelWish{Label: &limpetv1.Label{Key: "zone", Text: "north"}}
	for _, c := range []struct {
		name  string
		spec  *limpetv1.RunSpec
		bytes int
	}{
		{"input", &limpetv1.RunSpec{}, 0},
		{"metadata", &limpetv1.RunSpec{Metadata: text(300)}, 300},
		{"the key of a child, which its parent also stores", &limpetv1.RunSpec{ChildKey: string(text(150))}, 300},
		{"labels", &limpetv1.RunSpec{Labels: []*limpetv1.LabelWish{wish, wish}}, 2 * proto.Size(wish)},
	} {
		b := newTestCluster(t)
		b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
		b.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: most}))
		c.spec.RunId, c.spec.Workflow = b.nextID(), "w"
		c.spec.Input = text(most - c.bytes + 1)
		b.expectRefusal(triggerCommand(c.spec), `EXHAUSTED input "1001 bytes": NO_ROOM/PAYLOADS(0, 1000)`)
		c.spec.Input = text(most - c.bytes)
		if res := b.trigger(c.spec); res.Refusal != nil {
			t.Errorf("%s: a run with 1,000 bytes is refused: %v", c.name, res.Refusal)
		}
	}
}

// The refusal used to say "try again in a minute", but finished runs made room only after their retention period.
func TestFinishedRunsMakeRoomForPayloads(t *testing.T) {
	b := newTestCluster(t)
	b.registerOneWorker(1)
	b.apply(settingsCommand(&limpetv1.Settings{MaxLiveBytes: 1000, RetentionAge: int64(time.Hour)}))
	spec := func(run string) *limpetv1.RunSpec {
		return &limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: bytes.Repeat([]byte("1"), 900)}
	}
	b.trigger(spec("r0"))
	b.reportTaskRun("completed", "r0", 0, `{}`)
	b.now = b.now.Add(14 * time.Second)
	if res := b.trigger(spec("r1")); res.Refusal == nil || res.Refusal.Code != fsm.CodeExhausted {
		t.Fatalf("a payload beyond the limit returns %+v, want EXHAUSTED", res)
	}
	b.now = b.now.Add(time.Second)
	if res := b.trigger(spec("r1")); res.Refusal != nil {
		t.Fatalf("a run that ended 15 s ago still uses the room of a new one: %v", res.Refusal)
	}
}
