package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// batchWorkflow is a workflow with one batch task.
type batchWorkflow struct {
	sticky  limpetv1.Strategy
	retries int32
	batch   *limpetv1.Batch
	limits  []*limpetv1.Concurrency
	rates   []*limpetv1.RateLimit
}

// newBatchCluster registers a workflow "w" with one batch task, and one worker for each number in slots.
func newBatchCluster(tb testing.TB, f batchWorkflow, slots ...int32) *testCluster {
	tb.Helper()
	b := newTestCluster(tb)
	b.now = state.Instant(time.Second)
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{
		TenantId: testTenant, WorkflowId: b.nextID(), VersionId: b.nextID(), Definition: marshal(tb, &limpetv1.WorkflowDefinition{
			Name: "w", Sticky: f.sticky, Tasks: []*limpetv1.TaskDefinition{{
				Name: "t0", Action: "w:t0", Batch: f.batch, Retries: f.retries, Concurrency: f.limits, RateLimits: f.rates, ScheduleTimeout: int64(100 * time.Hour), ExecutionTimeout: int64(100 * time.Hour),
			}},
		}),
	}}})
	if b.last.Refusal != nil {
		tb.Fatal(b.last.Refusal)
	}
	for i, n := range slots {
		name := []string{"one", "two", "three"}[i]
		b.registerNamedWorker(name, n, nil, "w:t0")
		b.attach(name, "n1")
	}
	return b
}

func (b *testCluster) startRuns(runs ...string) {
	b.t.Helper()
	for _, run := range runs {
		b.triggerWithInput(run, "w", "")
	}
}

// assignedBatches returns the runs that are assigned to workers, grouped by batch.
func (b *testCluster) assignedBatches(runs ...string) string {
	b.t.Helper()
	at := map[string]int{}
	var out []string
	for _, run := range runs {
		x := b.task(run)
		if !x.Status.Held() {
			continue
		}
		i, ok := at[x.Batch.Batch]
		if !ok {
			i = len(out)
			at[x.Batch.Batch], out = i, append(out, "")
		}
		out[i] += run
	}
	return strings.Join(out, " ")
}

func (b *testCluster) usedSlots() int32 { return b.worker("one").Used[0].Units }

func TestFullBatchStarts(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 3, MaxInterval: int64(time.Minute)}}, 5)
	b.startRuns("a", "b")
	why := fsm.WaitReason(b.m.Peek(), b.task("a"))
	if want := []string{"2", "3", "1m0s"}; why.Code != cause.BatchPending || !slices.Equal(why.Args, want) || b.assignedBatches("a", "b") != "" {
		t.Errorf("run a waits because of %s %q, want %q", why.Code, why.Args, want)
	}
	b.startRuns("c", "d")
	if got := b.assignedBatches("a", "b", "c", "d"); got != "abc" || b.usedSlots() != 1 {
		t.Errorf("assigned are %q, want abc; they take %d slots, want 1", got, b.usedSlots())
	}
	var names []string
	for _, e := range b.task("b").Events() {
		names = append(names, e.Name()+e.Text)
	}
	if got := strings.Join(names, " "); got != "QUEUED WAITING_FOR_BATCH BATCH_FLUSHED3 ASSIGNED" {
		t.Errorf("the events of run b are %s, want them queued, waiting, flushed in a batch of 3, and assigned", got)
	}
	verifyReplay(t, b)
}

// The interval starts with the first queued run, and not with the previous batch.
func TestBatchStartsAfterInterval(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 9, MaxInterval: int64(time.Minute)}}, 5)
	b.advance(time.Hour)
	b.startRuns("a")
	b.advance(50 * time.Second)
	b.startRuns("b")
	b.advance(10*time.Second - 1)
	if got := b.assignedBatches("a", "b"); got != "" {
		t.Errorf("%q are assigned before the interval is over", got)
	}
	b.advance(1)
	if got := b.assignedBatches("a", "b"); got != "ab" {
		t.Errorf("after the interval %q are assigned, want both", got)
	}
	verifyReplay(t, b)
}

// A batch uses one slot until all its runs have ended, in any order. The next batch includes runs that were triggered
// while the workers were busy.
func TestBatchTakesOneSlot(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 3, MaxInterval: int64(time.Second)}}, 1)
	b.startRuns("a", "b", "c", "d")
	b.advance(time.Minute)
	b.startRuns("e")
	for _, end := range []string{"a", "c"} {
		b.reportTaskRun("completed", end, -1, "{}")
		if got := b.assignedBatches("b", "d", "e"); got != "b" || b.usedSlots() != 1 {
			t.Fatalf("after the end of %s %q are assigned, and take %d slots; want only run b, and one slot", end, got, b.usedSlots())
		}
	}
	b.apply(cancelRunsCommand(b.id("b")))
	if got := b.assignedBatches("d", "e"); got != "de" || b.usedSlots() != 1 {
		t.Errorf("after the end of the batch %q are assigned, want de; they take %d slots, want 1", got, b.usedSlots())
	}
	b.loseWorker("one")
	b.attach("one", "n1")
	if got := b.assignedBatches("d", "e"); got != "" && got != "de" {
		t.Errorf("after the worker was lost %q are assigned", got)
	}
	b.advance(time.Second)
	if got := b.assignedBatches("d", "e"); got != "de" || b.task("e").Attempt != 1 {
		t.Errorf("a second after the worker was lost %q are assigned, want de in their second attempt", got)
	}
	verifyReplay(t, b)
}

func TestBatchGroups(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Hour), GroupKey: "input.of", GroupMaxRuns: 1}}, 9)
	for i, of := range []string{"x", "y", "x", "x", "y", "x", "x"} {
		b.triggerWithInput(fmt.Sprint(i), "w", fmt.Sprintf(`{"of":%q}`, of))
	}
	if got := b.assignedBatches("0", "1", "2", "3", "4", "5", "6"); got != "02 14" {
		t.Errorf("assigned are %q, want one batch for each group", got)
	}
	if why := fsm.WaitReason(b.m.Peek(), b.task("3")); why.Code != cause.BatchGroupFull || !slices.Equal(why.Args, []string{"1", "x"}) {
		t.Errorf("run 3 waits because of %s %q, want the limit of its group", why.Code, why.Args)
	}
	b.reportTaskRun("completed", "0", -1, "{}")
	b.reportTaskRun("failed", "2", -1, "boom")
	if got := b.assignedBatches("3", "5", "6"); got != "35" {
		t.Errorf("after the end of the first batch %q are assigned, want 35", got)
	}
	b.triggerWithInput("bad", "w", `{}`)
	if x := b.task("bad"); x.Status != state.Failed || x.Cause != cause.LimitKeyBroken {
		t.Errorf("a run without a key is %s because of %s, want it failed", x.Status, x.Cause)
	}
	verifyReplay(t, b)
}

// Runs that ask for different labels are in different batches, but all these batches count for the limit of the group.
func TestBatchGroupIncludesAllLabels(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 1, MaxInterval: int64(time.Hour), GroupMaxRuns: 1}}, 9)
	b.startRuns("a")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("b"), Workflow: "w", Labels: []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "h100"}}}})
	if got := b.assignedBatches("a", "b"); got != "a" {
		t.Errorf("assigned are %q, want one batch", got)
	}
	b.reportTaskRun("completed", "a", -1, "{}")
	if got := b.assignedBatches("a", "b"); got != "b" {
		t.Errorf("after the end of the first batch %q are assigned, want b", got)
	}
	verifyReplay(t, b)
}

// A batch is sent in one message, so only some runs with large inputs fit into it.
func TestBatchFitsIntoOneMessage(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 100, MaxInterval: int64(time.Hour)}}, 9)
	runs := []string{"a", "b", "c", "d", "e"}
	for _, run := range runs {
		b.triggerWithInput(run, "w", `{"x":"`+strings.Repeat("x", 1_000_000)+`"}`)
	}
	if got := b.assignedBatches(runs...); got != "abc" {
		t.Errorf("assigned are %q, want the three runs whose inputs fit into a message", got)
	}
}

// Runs that are pinned to different workers are never in one batch. Batches of a lost worker do not count for the limit
// of their group: SOFT runs start elsewhere, and HARD runs wait for the worker.
func TestBatchHasRunsOfOnePinnedWorker(t *testing.T) {
	for _, c := range []struct {
		sticky limpetv1.Strategy
		next   string // expected batches, separated by commas: after worker one is lost, after the end of the first ones, and after the return of worker one
	}{{limpetv1.Strategy_STRATEGY_HARD, "bd,,ac"}, {limpetv1.Strategy_STRATEGY_SOFT, "ac,bd,"}} {
		b := newBatchCluster(t, batchWorkflow{sticky: c.sticky, batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Hour), GroupMaxRuns: 1}}, 9, 9)
		for _, x := range []string{"a one", "b two", "c one", "d two"} {
			run, worker, _ := strings.Cut(x, " ")
			b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", DesiredWorker: b.id(worker)})
		}
		if got := b.assignedBatches("a", "b", "c", "d"); got != "ac" || b.task("a").Worker != state.WorkerID(b.id("one")) {
			t.Errorf("%s: assigned are %q, want ac on worker one", c.sticky, got)
		}
		b.loseWorker("one")
		for i, want := range strings.Split(c.next, ",") {
			if i == 2 {
				b.attach("one", "n1")
			}
			got := b.assignedBatches("a", "b", "c", "d")
			if got != want {
				t.Errorf("%s: assigned are %q after step %d, want %q", c.sticky, got, i, want)
			}
			for _, run := range got {
				b.reportTaskRun("completed", string(run), -1, "{}")
			}
		}
		verifyReplay(t, b)
	}
}

// Batches never exceed their size, mix groups, or exceed the number of batches of their group. All runs must end at
// last.
func TestBatchInvariants(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		draw := func(to int, of string) int { return rapid.IntRange(0, to).Draw(r, of) }
		def := &limpetv1.Batch{MaxSize: int32(1 + draw(3, "size")), MaxInterval: int64(time.Duration(1+draw(20, "interval")) * time.Second), GroupMaxRuns: int32(1 + draw(2, "batches"))}
		if draw(1, "keyed") == 0 {
			def.GroupKey = "input.of"
		}
		f := batchWorkflow{sticky: limpetv1.Strategy(draw(2, "sticky")), retries: 1, batch: def}
		if draw(2, "limited") == 0 {
			f.limits = []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 2, "'all'")}
		}
		if draw(2, "rated") == 0 {
			f.rates = []*limpetv1.RateLimit{{KeyExpression: "'api'", UnitsExpression: "1", LimitExpression: "4", Window: minuteWindow}}
		}
		b := newBatchCluster(t, f, int32(1+draw(2, "slots")), int32(1+draw(2, "slots")))
		workers, groups := []string{"one", "two"}, map[state.TaskRunID]string{}
		check := func() (held []*state.TaskRun) {
			size, under, of := map[string]int32{}, map[string]int32{}, map[string]string{}
			for x := range b.m.Peek().TaskRuns() {
				if !x.Status.Held() {
					continue
				}
				held = append(held, x)
				id, group := x.Batch.Batch, groups[x.ID]
				if size[id]++; size[id] == 1 {
					under[group]++
					of[id] = group
				}
				if size[id] > def.MaxSize || of[id] != group || under[group] > def.GroupMaxRuns {
					r.Fatalf("batch %s has %d members of the groups %q and %q, which has %d batches: %+v; this exceeds a limit, or mixes groups", id, size[id], of[id], group, under[group], def)
				}
			}
			if bad := b.m.Peek().Check(); len(bad) > 0 {
				r.Fatal(bad)
			}
			return held
		}
		for i := range 40 {
			switch draw(10, "act") {
			case 0, 1, 2, 3:
				run, of := fmt.Sprint("r", i), []string{"x", "y"}[draw(1, "of")]
				if def.GetGroupKey() != "" {
					groups[state.TaskRunID(b.id(run))] = of
				}
				spec := &limpetv1.RunSpec{RunId: b.id(run), Workflow: "w", Input: fmt.Appendf(nil, `{"of":%q}`, of), Priority: int32(draw(3, "priority"))}
				if f.sticky != 0 && draw(1, "desired") == 0 {
					spec.DesiredWorker = b.id(workers[draw(1, "worker")])
				}
				b.trigger(spec)
			case 4, 5:
				if all := check(); len(all) > 0 {
					b.apply(reportCommand([]string{"completed", "failed", "started"}[draw(2, "report")], string(all[draw(len(all)-1, "which")].ID), -1, "{}"))
				}
			case 6:
				b.loseWorker(workers[draw(1, "worker")])
			case 7:
				w := workers[draw(1, "worker")]
				b.changeWorkerMode(w, limpetv1.WorkerMode(draw(2, "mode")))
			case 8:
				b.attach(workers[draw(1, "worker")], "n1")
			case 9:
				b.now += state.Instant(5 * time.Second)
				b.apply()
			case 10:
				for x := range b.m.Peek().Runs(draw(1, "newest first") == 0) {
					b.apply(cancelRunsCommand(string(x.ID)))
					break
				}
			}
			check()
		}
		for _, w := range workers {
			b.changeWorkerMode(w, limpetv1.WorkerMode_WORKER_MODE_ACTIVE)
			b.attach(w, "n1")
		}
		for i := 0; b.m.Peek().Counts().LiveRuns > 0; i++ {
			for _, x := range check() {
				b.apply(reportCommand("completed", string(x.ID), -1, "{}"))
			}
			if i > 100 {
				for x := range b.m.Peek().TaskRuns() {
					if !x.Status.Final() {
						r.Errorf("task run %s is %s because of %+v, with the batch %+v; want it to end", x.ID, x.Status, fsm.WaitReason(b.m.Peek(), x), x.Batch)
					}
				}
				r.Fatalf("%d runs never end", b.m.Peek().Counts().LiveRuns)
			}
			b.now += state.Instant(5 * time.Second)
			b.apply()
		}
		verifyReplay(t, b)
	})
}

// The slots of a batch used to pass to a member that had released its slots, and were never freed.
func TestBatchSlotsSkipMembersThatReleasedTheirs(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Second)}}, 1)
	b.startRuns("a", "b")
	if got := b.assignedBatches("a", "b"); got != "ab" || b.usedSlots() != 1 {
		t.Fatalf("assigned are %q, want ab; they take %d slots, want 1", got, b.usedSlots())
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReleaseSlot{ReleaseSlot: &limpetv1.ReleaseSlot{
		TenantId: testTenant, TaskRunId: string(b.task("b").ID), Incarnation: b.worker("one").Incarnation,
	}}})
	b.reportTaskRun("completed", "a", -1, "{}")
	if !b.task("b").Released || b.usedSlots() != 0 {
		t.Errorf("member b has released its slots: %t, and %d are taken, want 0", b.task("b").Released, b.usedSlots())
	}
	b.reportTaskRun("completed", "b", -1, "{}")
	if b.usedSlots() != 0 {
		t.Errorf("after all members have ended, %d slots are taken, want 0", b.usedSlots())
	}
	verifyReplay(t, b)
}

// A batch runs on one worker, so all its runs ask for the same labels.
func TestBatchHasRunsWithSameLabels(t *testing.T) {
	b := newBatchCluster(t, batchWorkflow{batch: &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Minute)}}, 9)
	b.registerNamedWorker("gpu", 9, []*limpetv1.Label{{Key: "gpu", Text: "h100"}}, "w:t0")
	b.attach("gpu", "n1")
	gpu := []*limpetv1.LabelWish{{Label: &limpetv1.Label{Key: "gpu", Text: "h100"}, Required: true}}
	b.startRuns("a")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("b"), Workflow: "w", Labels: gpu})
	b.startRuns("c")
	b.trigger(&limpetv1.RunSpec{RunId: b.id("d"), Workflow: "w", Labels: gpu})
	if got := b.assignedBatches("a", "b", "c", "d"); got != "ac bd" || b.task("b").Worker != b.worker("gpu").ID {
		t.Errorf("assigned are %q, want one batch for each label, and bd on the worker gpu", got)
	}
	verifyReplay(t, b)
}
