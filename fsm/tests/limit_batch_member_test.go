package fsm_test

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// A batch skips a run for which a concurrency limit has no place, and takes the runs behind it.
func TestBatchSkipsRunsWithoutPlace(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{
		batch: &limpetv1.Batch{MaxSize: 4, MaxInterval: int64(time.Second)}, limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")},
	}, 9)
	for _, x := range []struct{ run, user string }{{"a", "ada"}, {"b", "ada"}, {"c", "bob"}, {"d", "eve"}} {
		b.triggerWithInput(x.run, "w", `{"user":"`+x.user+`"}`)
	}
	if got := b.assignedBatches("a", "b", "c", "d"); got != "acd" {
		t.Errorf("assigned are %q, want all except the second run of ada", got)
	}
	b.reportTaskRun("completed", "a", -1, "{}")
	b.advance(time.Second)
	if got := b.assignedBatches("b", "c", "d"); got != "b cd" {
		t.Errorf("after the first run has ended %q are assigned, want also the second run of ada", got)
	}
	verifyReplay(t, b)
}

// One task run of a batch may have lent the slots of the batch to a child. It may end before the child, and before the
// rest of the batch.
func TestBatchLendsSlotsToChild(t *testing.T) {
	for _, order := range [][]string{{"a", "child", "b"}, {"a", "b", "child"}, {"child", "a", "b"}, {"b", "a", "child"}} {
		b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Minute)}}, 1)
		b.registerWorkflowWithLimits(limitedWorkflow{name: "c", sticky: limpetv1.Strategy_STRATEGY_SOFT, taskLimits: [][]*limpetv1.Concurrency{nil}})
		b.registerNamedWorker("two", 1, nil, "c:t0", "w:t0")
		b.attach("two", "n1")
		b.loseWorker("one")
		b.startRuns("a", "b")
		b.reportTaskRun("started", "a", -1, "")
		b.reportTaskRun("started", "b", -1, "")
		b.triggerChildOf("child", "c", "a")
		b.expectRunStates("RUNNING RUNNING ASSIGNED", "a", "b", "child")
		b.startRuns("next", "last") // these runs wait for the slot
		for i, run := range order {
			b.reportTaskRun("completed", run, -1, "{}")
			if used := b.worker("two").Used[0].Units; used != 1 {
				t.Errorf("%v: after the end of %s %d slots are taken, want 1", order, run, used)
			}
			if got := b.assignedBatches("next", "last") != ""; got != (i == 2) {
				t.Errorf("%v: after the end of %s the next batch is assigned: %t; want this only after the last member", order, run, got)
			}
		}
		b.reportTaskRun("completed", "next", -1, "{}")
		b.reportTaskRun("completed", "last", -1, "{}")
		if used := b.worker("two").Used[0].Units; used != 0 {
			t.Errorf("%v: after all runs have ended, %d slots are taken, want 0", order, used)
		}
		verifyReplay(t, b)
	}
}

// A batch of children may borrow the slots of their parent. When a member ends, the next member has the slots. After
// the last member, the parent has them back.
func TestBatchBorrowsSlotsOfParent(t *testing.T) {
	for _, order := range [][]string{{"x", "y", "parent"}, {"y", "x", "parent"}, {"x", "parent", "y"}, {"parent", "x", "y"}} {
		b := newBatchCluster(t, batchWorkflow{sticky: limpetv1.Strategy_STRATEGY_SOFT, batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Minute)}})
		b.registerWorkflowWithLimits(limitedWorkflow{name: "p", taskLimits: [][]*limpetv1.Concurrency{nil}})
		b.registerNamedWorker("one", 1, nil, "p:t0", "w:t0")
		b.attach("one", "n1")
		b.triggerWithInput("parent", "p", "{}")
		b.reportTaskRun("started", "parent", -1, "")
		b.triggerChildOf("x", "w", "parent")
		b.triggerChildOf("y", "w", "parent")
		b.expectRunStates("RUNNING ASSIGNED ASSIGNED", "parent", "x", "y")
		b.triggerWithInput("next", "p", "{}") // this run waits for the slot
		has := "x"
		for i, run := range order {
			if got := b.task("parent"); got.Status.Held() && string(got.LentTo) != b.names[has] {
				t.Errorf("%v: before the end of %s the slots are lent to %q, want %q", order, run, b.nameOf(string(got.LentTo)), has)
			}
			b.reportTaskRun("completed", run, -1, "{}")
			if run == has {
				if has = "y"; b.task("y").Status.Final() {
					has = ""
				}
			}
			if b.task("x").Status.Final() && b.task("y").Status.Final() {
				has = ""
			}
			if got := b.task("next").Status.Held(); got != (i == 2) || b.usedSlots() != 1 {
				t.Errorf("%v: after the end of %s the next run is assigned: %t, and %d slots are taken, want 1", order, run, got, b.usedSlots())
			}
		}
		verifyReplay(t, b)
	}
}

// Each member of a batch takes a place at the concurrency limit.
func TestBatchMembersNeedPlaces(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{
		batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Second)}, limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 2, "'all'")},
	}, 9)
	b.startRuns("a", "b", "c", "d")
	b.advance(2 * time.Second)
	if got := b.assignedBatches("a", "b", "c", "d"); got != "ab" {
		t.Errorf("assigned are %q, want two runs, which is the limit", got)
	}
	b.reportTaskRun("completed", "a", -1, "{}")
	b.reportTaskRun("completed", "b", -1, "{}")
	b.advance(2 * time.Second)
	b.expectRunStates("COMPLETED COMPLETED ASSIGNED ASSIGNED", "a", "b", "c", "d")
	verifyReplay(t, b)
}

// On a draining worker, runs don't wait until their batch is full. HARD runs start there at once. SOFT runs join
// batches that can use any worker.
func TestBatchStartsEarlyOnDrainingWorker(t *testing.T) {
	for sticky, want := range map[limpetv1.Strategy]string{limpetv1.Strategy_STRATEGY_HARD: "ab", limpetv1.Strategy_STRATEGY_SOFT: ""} {
		b := newBatchCluster(t, batchWorkflow{sticky: sticky, batch: &limpetv1.Batch{MaxSize: 3, MaxInterval: int64(time.Hour)}}, 9, 9)
		for _, run := range []string{"a", "b"} {
			b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", DesiredWorker: b.id("one")})
		}
		if got := b.assignedBatches("a", "b"); got != "" {
			t.Fatalf("%s: %q are assigned before the batch is full", sticky, got)
		}
		b.drain("one", "")
		if got := b.assignedBatches("a", "b"); got != want {
			t.Errorf("%s: after the worker began to drain %q are assigned, want %q", sticky, got, want)
		}
		if want == "" {
			b.startRuns("c")
			if got := b.assignedBatches("a", "b", "c"); got != "abc" || b.task("a").Worker != b.worker("two").ID {
				t.Errorf("%s: after the next trigger %q are assigned, want all three on worker two", sticky, got)
			}
		}
		verifyReplay(t, b)
	}
}

// A SOFT run waits for its batch at its own worker. If that worker is still full after the time in the setting
// soft-patience, the run joins batches that can use any worker. It waits longer for a worker with a suspect lease,
// which may come back.
func TestSoftRunWaitsForBatchAtPinnedWorker(t *testing.T) {
	for name, c := range map[string]struct {
		play                  func(b *testCluster)
		soon, later, back, at string // expected batches: soon after run c was triggered (soon), after the batch interval (later), and after worker one has returned (back); at is the worker of run a
	}{
		"with room": {func(*testCluster) {}, "", "a c", "a c", "one"},
		"full": {func(b *testCluster) {
			b.trigger(&limpetv1.RunSpec{RunId: b.id("fill"), Workflow: "w", DesiredWorker: b.id("one")})
			b.advance(10 * time.Second)
		}, "ac", "ac", "ac", "two"},
		"suspect": {func(b *testCluster) { b.detach("one") }, "", "c", "a c", "one"},
	} {
		b := newBatchCluster(t, batchWorkflow{sticky: limpetv1.Strategy_STRATEGY_SOFT, batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(10 * time.Second)}}, 1, 9)
		c.play(b)
		b.trigger(&limpetv1.RunSpec{RunId: b.id("a"), Workflow: "w", DesiredWorker: b.id("one")})
		b.advance(time.Second)
		b.startRuns("c")
		soon := b.assignedBatches("a", "c")
		b.advance(10 * time.Second)
		later := b.assignedBatches("a", "c")
		b.attach("one", "n1")
		if back, at := b.assignedBatches("a", "c"), b.nameOf(string(b.task("a").Worker)); soon != c.soon || later != c.later || back != c.back || at != c.at {
			t.Errorf("%s: assigned are %q, %q and %q, the first on %s; want %q, %q and %q on %s", name, soon, later, back, at, c.soon, c.later, c.back, c.at)
		}
		verifyReplay(t, b)
	}
}
