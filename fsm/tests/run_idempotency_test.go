package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/tables"
)

// registerWorkflowWithKeys registers a workflow whose runs have idempotency keys, and returns its version.
func (b *testCluster) registerWorkflowWithKeys(name string, ttl time.Duration, method int32, change ...func(*limpetv1.WorkflowDefinition)) *state.Version {
	b.t.Helper()
	def := newDefinition(name, "a")
	def.Tasks[0].Retries = 1
	def.Idempotency = &limpetv1.Idempotency{Expression: "input.id", Ttl: int64(ttl), Method: method}
	for _, f := range change {
		f(def)
	}
	return b.registerVersion(def)
}

// runSpecWithKey returns a request for a run with the given idempotency key.
func (b *testCluster) runSpecWithKey(v *state.Version, key string) *limpetv1.RunSpec {
	return &limpetv1.RunSpec{RunId: b.nextID(), Workflow: v.Name, Verdict: &limpetv1.Verdict{VersionId: string(v.ID), Key: key}}
}

func releaseKey(key, run string) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_ReleaseKey{ReleaseKey: &limpetv1.ReleaseKey{TenantId: testTenant, Key: key, RunId: run, Actor: "ada"}}}
}

// A failed run used to hold its key for the full time, so that nobody could repeat the run.
func TestAKeyIsReleased(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Hour, 0)
	first := b.trigger(b.runSpecWithKey(v, "k")).IDs[0]
	b.expectRefusal(releaseKey("other", ""), `NOT_FOUND key "other": IDEMPOTENCY_KEY_FREE`)
	b.expectRefusal(releaseKey("k", b.nextID()), `CONFLICT run "...": IDEMPOTENCY_KEY_TAKEN/RELEASE(k, `+first+`)`)
	if res := b.apply(releaseKey("k", first)); res.Refusal != nil || !slices.Equal(res.IDs, []string{first}) {
		t.Errorf("the release returns %+v, want the first run", res)
	}
	second := b.trigger(b.runSpecWithKey(v, "k"))
	if len(second.Taken) != 0 || second.IDs[0] == first {
		t.Errorf("after the release, a trigger returns %+v, want a new run", second)
	}
	b.expectRefusal(releaseKey("k", first), `CONFLICT run "...": IDEMPOTENCY_KEY_TAKEN/RELEASE(k, ...)`)
	if x, _ := b.m.Peek().IdempotencyRecord(testTenant, "k"); string(x.Run) != second.IDs[0] {
		t.Errorf("the key belongs to run %s, want the second run", x.Run)
	}
	verifyReplay(t, b)
}

// A run that repeats a run in the history takes over its key. It can't take over the key of another run, or of a run in
// memory.
func TestARepeatedRunTakesOverTheKey(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", 24*time.Hour, 0)
	first := b.trigger(b.runSpecWithKey(v, "k")).IDs[0]
	again := func(of string) fsm.Result {
		spec := b.runSpecWithKey(v, "k")
		spec.Repeats = of
		return b.trigger(spec)
	}
	if res := again(first); len(res.Taken) != 1 {
		t.Errorf("a run in memory lost its key: %+v", res)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{first}}}})
	for range 3 {
		b.advance(time.Hour)
		b.apply()
	}
	if _, there := b.m.Peek().Run(state.RunID(first)); there {
		t.Fatal("the run is still in memory")
	}
	if res := again(b.nextID()); len(res.Taken) != 1 || res.IDs[0] != first {
		t.Errorf("a run that repeats another one returns %+v, want the first run", res)
	}
	second := again(first)
	if len(second.Taken) != 0 {
		t.Fatalf("a run that repeats the first one returns %+v, want a new run", second)
	}
	if res := again(first); len(res.Taken) != 1 || res.IDs[0] != second.IDs[0] {
		t.Errorf("repeating the first run again returns %+v, want the second run", res)
	}
	verifyReplay(t, b)
}

func TestIdempotencyKeyReturnsExistingRun(t *testing.T) {
	b := newTestCluster(t)
	v, w := b.registerWorkflowWithKeys("w", time.Minute, 0), b.registerWorkflowWithKeys("other", time.Minute, 0)
	first := b.trigger(b.runSpecWithKey(v, "k"))
	for name, spec := range map[string]*limpetv1.RunSpec{"the same": b.runSpecWithKey(v, "k"), "another": b.runSpecWithKey(w, "k")} {
		if res := b.trigger(spec); res.Refusal != nil || !slices.Equal(res.IDs, first.IDs) || !slices.Equal(res.Taken, []int{0}) {
			t.Errorf("a trigger of %s workflow with the same key returns %+v, want the run that holds the key", name, res)
		}
	}
	if res := b.trigger(b.runSpecWithKey(v, "K")); len(res.Taken) != 0 {
		t.Errorf("a trigger with another key returns %+v, want a new run", res)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: first.IDs}}})
	b.advance(time.Minute - time.Nanosecond)
	if res := b.trigger(b.runSpecWithKey(v, "k")); len(res.Taken) != 1 {
		t.Errorf("a nanosecond before it expires, the key is free: %+v", res)
	}
	b.advance(time.Nanosecond)
	if res := b.trigger(b.runSpecWithKey(v, "k")); len(res.Taken) != 0 || slices.Equal(res.IDs, first.IDs) {
		t.Errorf("after its expiry, the key is still taken: %+v", res)
	}
	verifyReplay(t, b)
}

// A retry belongs to the same run, so the run keeps its key. If a key has passed to another run, the end of the earlier
// run must not free it.
func TestTheEndOfARunFreesItsKey(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Minute, definition.IdempotencyStatus)
	taken := func() bool { return len(b.trigger(b.runSpecWithKey(v, "k")).Taken) == 1 }
	end := func(run string) {
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: testTenant, Ids: []string{run}}}})
	}
	first := b.trigger(b.runSpecWithKey(v, "k")).IDs[0]
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "n1")
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportFailed{ReportFailed: &limpetv1.ReportFailed{TenantId: testTenant, TaskRunId: first, Error: "x"}}})
	if x, _ := b.m.Peek().TaskRun(state.TaskRunID(first)); x.Failures != 1 || !taken() {
		t.Errorf("after a failure with a retry, the run has %d failures, and its key is free; want 1, and the key taken", x.Failures)
	}
	end(first)
	if taken() {
		t.Error("the key is still taken after its run has ended")
	}
	second, _ := b.m.Peek().IdempotencyRecord(testTenant, "k")
	b.advance(time.Minute)
	if taken() {
		t.Error("the key is still taken after its expiry, although its run is live")
	}
	third, _ := b.m.Peek().IdempotencyRecord(testTenant, "k")
	end(string(second.Run))
	if x, ok := b.m.Peek().IdempotencyRecord(testTenant, "k"); !ok || x.Run != third.Run {
		t.Error("the end of the second run frees the key of the third")
	}
	verifyReplay(t, b)
}

// If several runs of one command have the same key, the first starts. Runs with other keys start too.
func TestEqualKeysInOneCommand(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Minute, 0)
	before := b.trigger(b.runSpecWithKey(v, "old")).IDs[0]
	specs := []*limpetv1.RunSpec{b.runSpecWithKey(v, "new"), b.runSpecWithKey(v, "old"), b.runSpecWithKey(v, "new"), b.runSpecWithKey(v, "third")}
	cmd := triggerCommand(specs...)
	cmd.RequestId, cmd.Remember = []byte("once"), true
	res := b.apply(cmd)
	want := []string{specs[0].GetRunId(), before, specs[0].GetRunId(), specs[3].GetRunId()}
	if !slices.Equal(res.IDs, want) || !slices.Equal(res.Taken, []int{1, 2}) || b.m.Peek().Counts().Runs != 3 {
		t.Errorf("the command returns %+v, want the runs %v", res, want)
	}
	if again := b.apply(cmd); !slices.Equal(again.IDs, res.IDs) || !slices.Equal(again.Taken, res.Taken) {
		t.Errorf("the repeated command returns %+v, want the same result", again)
	}
}

func TestInvalidIdempotencyKeyIsRefused(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Minute, 0)
	spec := func(x *limpetv1.Verdict) fsm.Command {
		return triggerCommand(&limpetv1.RunSpec{RunId: "00000000-0000-7000-8000-0000000000ff", Workflow: "w", Verdict: x})
	}
	id := string(v.ID)
	b.expectRefusal(spec(nil), `BUSY name "w": VERDICT_OLD`)
	b.expectRefusal(spec(&limpetv1.Verdict{VersionId: "another", Key: "k"}), `BUSY name "w": VERDICT_OLD`)
	b.expectRefusal(spec(&limpetv1.Verdict{VersionId: id, Fault: "no such key"}), `INVALID idempotency.expression "input.id": IDEMPOTENCY_KEY_FAILED(no such key)`)
	b.expectRefusal(spec(&limpetv1.Verdict{VersionId: id}), `INVALID idempotency.expression "input.id": MUST_NOT_BE_EMPTY/IDEMPOTENCY_KEY`)
	b.expectRefusal(spec(&limpetv1.Verdict{VersionId: id, Key: strings.Repeat("k", fsm.MaxKey+1)}), `INVALID idempotency.expression "input.id": TOO_LARGE/IDEMPOTENCY_KEY(1024)`)

	// A key remains valid if a new version has the same expression, and becomes invalid if the expression changes.
	same := b.registerWorkflowWithKeys("w", time.Hour, 0)
	if res := b.trigger(b.runSpecWithKey(v, "k")); res.Refusal != nil || same.ID == v.ID {
		t.Errorf("a key from an older version with the same expression is refused: %v", res.Refusal)
	}
	b.registerWorkflowWithKeys("w", time.Hour, 0, func(d *limpetv1.WorkflowDefinition) { d.Idempotency.Expression = "input.other" })
	b.expectRefusal(spec(&limpetv1.Verdict{VersionId: id, Key: "k"}), `BUSY name "w": VERDICT_OLD`)

	for want, change := range map[string]func(*limpetv1.Idempotency){
		`INVALID idempotency.ttl_ms "0": MUST_BE_POSITIVE/IDEMPOTENCY_TTL`: func(x *limpetv1.Idempotency) { x.Ttl = 0 },
		`INVALID idempotency.method "2": IDEMPOTENCY_METHOD_UNKNOWN`:       func(x *limpetv1.Idempotency) { x.Method = 2 },
	} {
		def := newDefinition("x", "a")
		def.Idempotency = &limpetv1.Idempotency{Expression: "input.id", Ttl: 1}
		change(def.GetIdempotency())
		raw, err := proto.Marshal(def)
		if err != nil {
			t.Fatal(err)
		}
		if no := fsm.CheckDefinition(raw); describeRefusal(no) != want {
			t.Errorf("the check of the definition returns %v, want %s", no, want)
		}
	}
}

// The sender must learn that its event has no effect. But one workflow must not block the event for all others.
func TestEventWithoutAKeyIsRefusedUnlessOthersNeedIt(t *testing.T) {
	for name, prepare := range map[string]func(*testCluster){
		"alone":            nil,
		"another workflow": func(b *testCluster) { b.registerWorkflowForEvent("audit", "go") },
		"a waiting task": func(b *testCluster) {
			b.registerWorkflow("waits", 0, []taskSpec{{name: "a", opts: map[string]string{"wait": "event/go"}}})
			b.trigger(&limpetv1.RunSpec{RunId: b.id("r"), Workflow: "waits"})
		},
	} {
		t.Run(name, func(t *testing.T) {
			b := newTestCluster(t)
			v := b.registerWorkflowWithKeys("pay", time.Minute, 0, func(d *limpetv1.WorkflowDefinition) { d.EventTriggers = []string{"go"} })
			push := b.pushEvent("e")
			push.GetPushEvents().GetEvents()[0].Verdicts = []*limpetv1.Verdict{{VersionId: string(v.ID), Fault: "no id"}}
			if prepare == nil {
				b.expectRefusal(push, `INVALID idempotency.expression "input.id": EVENT_WITHOUT_RUN(go, pay)[IDEMPOTENCY_KEY_FAILED(no id)]`)
				return
			}
			prepare(b)
			b.apply(push)
			e, ok := b.m.Peek().Event(b.id("e"))
			if !ok || !slices.ContainsFunc(e.Starts, func(x state.EventStart) bool { return x.Cause == cause.NoKey }) {
				t.Errorf("got the event %+v and %v, want it stored with NO_KEY", e, b.last.Refusal)
			}
		})
	}
}

func TestEventOfAnUnsupportedWorkflowIsRefused(t *testing.T) {
	b := newTestCluster(t)
	def := newDefinition("w", "a")
	def.EventTriggers, def.Tasks[0].Unserved = []string{"go"}, []string{"x"}
	b.registerVersion(def)
	b.expectRefusal(b.pushEvent("e"), `UNSUPPORTED workflow "w": EVENT_WITHOUT_RUN(go, w)...`)
}

func TestUnsupportedWorkflowWithFiltersRefusesNoEvent(t *testing.T) {
	b := newTestCluster(t)
	def := newDefinition("w", "a")
	def.EventTriggers, def.Tasks[0].Unserved = []string{"go"}, []string{"x"}
	b.registerVersion(def)
	if res := b.apply(putFilter(b.nextID(), "w", "eu", "true", "{}")); res.Refusal != nil {
		t.Fatal(res.Refusal)
	}
	if res := b.apply(b.pushEvent("e")); res.Refusal != nil {
		t.Errorf("an event without the filter's scope is refused: %v", res.Refusal)
	}
}

// A durable task that is busy now can look back for the event later.
func TestScopedEventWithoutAKeyIsKept(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("pay", time.Minute, 0, func(d *limpetv1.WorkflowDefinition) { d.EventTriggers = []string{"go"} })
	push := b.pushEvent("e")
	pushed := push.GetPushEvents().GetEvents()[0]
	pushed.Scope, pushed.Verdicts = "chat-1", []*limpetv1.Verdict{{VersionId: string(v.ID), Fault: "no id"}}
	b.apply(push)
	if e, ok := b.m.Peek().Event(b.id("e")); !ok || e.Starts[0].Cause != cause.NoKey {
		t.Errorf("got the event %+v and %v, want it stored with NO_KEY", e, b.last.Refusal)
	}
}

// If an event triggers two workflows and both compute the same key, one run starts.
func TestEventsAndSchedulesUseIdempotencyKeys(t *testing.T) {
	b := newTestCluster(t)
	byEvent := func(d *limpetv1.WorkflowDefinition) { d.EventTriggers = []string{"e"} }
	v, w := b.registerWorkflowWithKeys("w", time.Minute, 0, byEvent), b.registerWorkflowWithKeys("x", time.Minute, 0, byEvent)
	push := func(key string) *state.Event {
		e := &limpetv1.Event{Id: b.nextID(), Key: "e", Verdicts: []*limpetv1.Verdict{{VersionId: string(v.ID), Key: key}, {VersionId: string(w.ID), Key: key}}}
		b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{TenantId: testTenant, Events: []*limpetv1.Event{e}}}})
		got, ok := b.m.Peek().Event(e.GetId())
		if !ok {
			t.Fatalf("the event is refused: %v", b.last.Refusal)
		}
		return got
	}
	causes := func(e *state.Event) (out []cause.Start) {
		for _, x := range e.Starts {
			out = append(out, x.Cause)
		}
		return out
	}
	first := push("k")
	if got := causes(first); !slices.Equal(got, []cause.Start{cause.Started, cause.KeyTaken}) || first.Starts[1].Run != first.RunOf(first.Starts[0].Workflow, "") {
		t.Errorf("the first event has the outcomes %+v, want one run", first.Starts)
	}
	if got := causes(push("k")); !slices.Equal(got, []cause.Start{cause.KeyTaken, cause.KeyTaken}) {
		t.Errorf("the second event has the outcomes %v, want the key taken", got)
	}
	id := b.nextID()
	b.apply(putSchedules(&limpetv1.ScheduleSpec{Id: id, Workflow: "w", Due: 100}))
	fire := fireSchedule(id, 100, 100, 0)
	fire.GetFireSchedule().Verdict = &limpetv1.Verdict{VersionId: string(v.ID), Key: "k"}
	b.apply(fire)
	if x, _ := b.m.Peek().Schedule(state.ScheduleID(id)); x.LastResult != cause.KeyTaken || x.Run != first.Starts[1].Run || b.m.Peek().Counts().Runs != 1 {
		t.Errorf("the schedule stores %+v, and there are %d runs, want 1", x, b.m.Peek().Counts().Runs)
	}
	verifyReplay(t, b)
}

func TestExpiredKeysAreRemoved(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", time.Second, 0)
	for i := range 300 {
		b.trigger(b.runSpecWithKey(v, "k"+string(rune('a'+i%26))+strings.Repeat("x", i/26)))
	}
	if n, _ := b.m.Peek().CountIdempotencyRecords(); n != 300 {
		t.Fatalf("there are %d keys, want 300", n)
	}
	b.advance(time.Second)
	for range 5 {
		b.apply()
	}
	if n, bytes := b.m.Peek().CountIdempotencyRecords(); n != 0 || bytes != 0 {
		t.Errorf("%d expired keys with %d bytes are still stored", n, bytes)
	}
}

func TestCallerChoosesAnIdempotencyKey(t *testing.T) {
	b := newTestCluster(t)
	plain, keyed := b.registerVersion(newDefinition("plain", "a")), b.registerWorkflowWithKeys("keyed", time.Hour, 0)
	spec := func(v *state.Version, own, chosen string) *limpetv1.RunSpec {
		r := b.runSpecWithKey(v, own)
		r.CallerKey, r.CallerKeyTtl = chosen, int64(time.Minute)
		return r
	}
	res := b.apply(triggerCommand(spec(plain, "", "a"), spec(plain, "", "a"), spec(keyed, "k", "b"), spec(keyed, "other", "b"), spec(keyed, "k", "c")))
	if !slices.Equal(res.Taken, []int{1, 3, 4}) || res.IDs[1] != res.IDs[0] || res.IDs[3] != res.IDs[2] || res.IDs[4] != res.IDs[2] {
		t.Errorf("got %+v, want two runs", res)
	}
	if used := b.m.Peek().UsageOf(testTenant); used.Keys != 1 || used.CallerKeys != 2 {
		t.Errorf("the runs hold %d and %d keys, want k, and a and b", used.Keys, used.CallerKeys)
	}
	b.advance(time.Minute - 1)
	if res := b.trigger(spec(plain, "", "a")); len(res.Taken) != 1 {
		t.Errorf("just before the key expires, a trigger returns %+v, want the first run", res)
	}
	b.advance(1)
	if res := b.apply(triggerCommand(spec(plain, "", "a"), spec(keyed, "k", "b"))); !slices.Equal(res.Taken, []int{1}) {
		t.Errorf("got %+v, want that only the workflow's key is still taken", res)
	}
	verifyReplay(t, b)
}

// runSpecWithCallerKey returns a request for a run with a key of its caller.
func (b *testCluster) runSpecWithCallerKey(v *state.Version, key string, ttl time.Duration) *limpetv1.RunSpec {
	spec := b.runSpecWithKey(v, "own "+key)
	spec.CallerKey, spec.CallerKeyTtl = key, int64(ttl)
	return spec
}

func TestCallersKeysWorkBeforeAndAfterTheUpgrade(t *testing.T) {
	b := newTestClusterAt(t, 7)
	v := b.registerVersion(newDefinition("w", "a"))
	start := func(key string) string { return b.trigger(b.runSpecWithCallerKey(v, key, time.Hour)).IDs[0] }
	runs := map[string]string{"old": start("old")}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: state.NewestLevel}}})
	runs["new"] = start("new")
	if used := b.m.Peek().UsageOf(testTenant); used.Keys != 1 || used.CallerKeys != 1 {
		t.Errorf("got %+v, want a key in each form", used)
	}
	for _, key := range []string{"old", "new"} {
		if start(key) != runs[key] {
			t.Errorf("the key %s has started a second run", key)
		}
		if res := b.apply(releaseKey(key, runs[key])); res.Refusal != nil || start(key) == runs[key] {
			t.Errorf("the key %s is not free after its release: %v", key, res.Refusal)
		}
	}
	verifyReplay(t, b)
}

func TestCallersKeysHaveTheirOwnLimit(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerVersion(newDefinition("w", "a"))
	b.skipsInvariantChecks = true
	*tables.Of[int](b.m.Peek(), "callerKeys") = 12_000_000 - 1
	b.trigger(b.runSpecWithCallerKey(v, "last", time.Second))
	if res := b.apply(triggerCommand(b.runSpecWithCallerKey(v, "more", time.Second))); res.Refusal == nil || res.Refusal.Why.Code != cause.NoRoomForKey {
		t.Errorf("got %+v, want no room for another key", res)
	}
	b.advance(time.Second)
	if res := b.apply(triggerCommand(b.runSpecWithCallerKey(v, "more", time.Second))); res.Refusal != nil {
		t.Errorf("after a key has expired, got %v", res.Refusal)
	}
}

// An idle leader writes an entry at the time that NextRemoval returns. If that entry removed nothing, it would write
// entries for ever.
func TestNextRemovalIsTheFirstMomentAtWhichAnEntryRemovesSomething(t *testing.T) {
	b := newTestCluster(t)
	v := b.registerWorkflowWithKeys("w", 3*time.Hour, 0)
	request := triggerCommand(b.runSpecWithCallerKey(v, "chosen", 2*time.Hour))
	request.RequestId, request.Remember = []byte("request"), true
	b.apply(request)
	b.apply(keepToken(b.nextID(), "t", 4*time.Hour), revokeToken(testTenant, b.nextID(), 5*time.Hour))
	count := func() int {
		s := b.m.Peek()
		used := s.UsageOf(testTenant)
		return s.CountStoredResults() + used.Runs + used.Keys + used.CallerKeys + used.Tokens + used.Revocations
	}
	for left := 6; left > 0; left-- {
		at, ok := fsm.NextRemoval(b.m.Peek())
		if timer, isSet := b.m.Peek().NextTimer(); isSet && timer < at { // the run fails
			b.advance(timer.Sub(b.now))
			at, ok = fsm.NextRemoval(b.m.Peek())
		}
		b.advance(at.Sub(b.now) - 1)
		before := count()
		if b.advance(1); !ok || before != left || count() != left-1 {
			t.Fatalf("at %v, %d objects became %d, want %d and %d", time.Duration(at), before, count(), left, left-1)
		}
	}
	if at, ok := fsm.NextRemoval(b.m.Peek()); ok {
		t.Errorf("got a removal at %d without any object", at)
	}
}
