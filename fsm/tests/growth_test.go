package fsm_test

import (
	"fmt"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// growthCase builds a state with n waiting objects, and returns an operation that can be repeated on it.
type growthCase func(tb testing.TB, n int) (operation func())

// benchGrowth measures an operation at its usual size, and at ten and a hundred times this size.
func benchGrowth(b *testing.B, usual int, build growthCase) {
	b.Helper()
	for _, n := range []int{usual, 10 * usual, 100 * usual} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			operation := build(b, n)
			b.ReportAllocs()
			for b.Loop() {
				operation()
			}
		})
	}
}

func BenchmarkWaitingParents(b *testing.B) { benchGrowth(b, 10, runBesideWaitingParents) }

func BenchmarkRateLimitQueues(b *testing.B) { benchGrowth(b, 10, runBesideRateLimitQueues) }

func BenchmarkPinnedBatchQueues(b *testing.B) { benchGrowth(b, 10, batchBesidePinnedQueues) }

func BenchmarkReconnectAtLimit(b *testing.B) { benchGrowth(b, 100, reconnectWithRunsAtLimit) }

// leadRun starts a run in its own log entry, and returns its ID.
func (b *testCluster) leadRun(spec *limpetv1.RunSpec) string {
	spec.RunId = b.nextID()
	b.lead(triggerCommand(spec))
	return spec.GetRunId()
}

// connectWorker registers a worker, opens its stream, and returns its ID.
func (b *testCluster) connectWorker(name string, slots int32, actions ...string) string {
	b.registerNamedWorker(name, slots, nil, actions...)
	b.attach(name, "node-1")
	return b.id(name)
}

// runBesideWaitingParents completes a run while n parents fill other workers, ten on each. Each parent has lent its slot
// to one child, and has a second child that waits.
func runBesideWaitingParents(tb testing.TB, n int) func() {
	tb.Helper()
	b := newTestCluster(tb)
	b.skipsInvariantChecks = true
	b.registerWorkflow("family", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}})
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	b.connectWorker("free", 1, "w:a")
	run := func() { b.lead(reportCommand("completed", b.leadRun(&limpetv1.RunSpec{Workflow: "w"}), 0, "")) }
	for range 1000 { // a change copies each level of the table of runs, so the table must have about the same depth for each n
		run()
	}
	for i := range n / 10 {
		worker := b.connectWorker(fmt.Sprint("full ", i), 10, "family:a")
		parents := generate(10, func(int) string { return b.leadRun(&limpetv1.RunSpec{Workflow: "family"}) })
		for k := range int32(20) {
			b.leadRun(&limpetv1.RunSpec{Workflow: "family", DesiredWorker: worker, ParentTaskRunId: parents[k/2], ChildIndex: k})
		}
	}
	b.apply()
	if got := b.m.Peek().Counts().Parked; got != n {
		tb.Fatalf("%d children wait, want %d", got, n)
	}
	return run
}

// runBesideRateLimitQueues completes a run with a rate limit that has n other queues. Each of them contains a task run
// that requires a label which no worker has.
func runBesideRateLimitQueues(tb testing.TB, n int) func() {
	tb.Helper()
	b := newTestCluster(tb)
	b.skipsInvariantChecks = true
	b.lead(putRateLimitCommand("api", 1<<30, time.Hour))
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"rate": "api"}}})
	b.connectWorker("one", 1, "w:a")
	for i := range n {
		wish := &limpetv1.LabelWish{Label: &limpetv1.Label{Key: "model", Text: fmt.Sprint(i)}, Required: true}
		b.leadRun(&limpetv1.RunSpec{Workflow: "w", Labels: []*limpetv1.LabelWish{wish}})
	}
	return func() { b.lead(reportCommand("completed", b.leadRun(&limpetv1.RunSpec{Workflow: "w"}), 0, "")) }
}

// batchBesidePinnedQueues completes a batch of ten runs, while incomplete batches wait for n other workers.
func batchBesidePinnedQueues(tb testing.TB, n int) func() {
	tb.Helper()
	const size = 10
	batch := &limpetv1.Batch{MaxSize: size, MaxInterval: int64(time.Hour)}
	b := newBatchCluster(tb, batchWorkflow{sticky: limpetv1.Strategy_STRATEGY_HARD, batch: batch}, 1)
	b.skipsInvariantChecks = true
	for i := range n {
		b.leadRun(&limpetv1.RunSpec{Workflow: "w", DesiredWorker: b.connectWorker(fmt.Sprint("other ", i), 1, "w:t0")})
	}
	return func() {
		b.lead(generate(size, func(int) fsm.Command {
			return reportCommand("completed", b.leadRun(&limpetv1.RunSpec{Workflow: "w", DesiredWorker: b.id("one")}), 0, "")
		})...)
	}
}

// reconnectWithRunsAtLimit ends and reopens the stream of a worker whose n HARD runs wait at a concurrency limit. Each
// of these runs leaves the queue of the limit and returns, so the work is proportional to n.
func reconnectWithRunsAtLimit(tb testing.TB, n int) func() {
	tb.Helper()
	b := newTestCluster(tb)
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{"runlimit": "1"}}})
	worker, last := b.connectWorker("one", 10, "w:a"), ""
	for range 1 + n {
		last = b.leadRun(&limpetv1.RunSpec{Workflow: "w", DesiredWorker: worker})
	}
	if !b.m.Peek().MustTaskRun(state.TaskRunID(last)).WaitsForLimit {
		tb.Fatal("the last run doesn't wait at the limit")
	}
	return func() {
		b.detach("one")
		b.attach("one", "node-1")
		b.entries = nil
	}
}

// Each visit of a parent or a queue allocates memory, so the allocations show the work without a clock.
func TestWorkDoesNotGrowWithWaitingObjects(t *testing.T) {
	for name, build := range map[string]growthCase{
		"parents":                runBesideWaitingParents,
		"queues of a rate limit": runBesideRateLimitQueues,
		"queues of a batch":      batchBesidePinnedQueues,
	} {
		few, many := testing.AllocsPerRun(20, build(t, 10)), testing.AllocsPerRun(20, build(t, 300))
		if many > 1.5*few {
			t.Errorf("%s: %.0f allocations beside 300, and %.0f beside 10", name, many, few)
		}
	}
}

// A task run without a worker must wait at its rate limit exactly when other queues have left too few units for it.
func TestTakenUnitsReachOtherQueues(t *testing.T) {
	b := newRateLimitCluster(t, rateLimitedWorkflow{rates: apiRateLimit(1)})
	b.apply(putRateLimitCommand("api", 8, time.Minute))
	needs := []int32{1, 2, 5}
	for _, units := range needs {
		name := fmt.Sprint("needs-", units)
		b.registerWorkflowWithRateLimits(rateLimitedWorkflow{name: name, rates: apiRateLimit(units), scheduleTimeout: time.Hour})
		b.triggerWithInput(name, name, "")
	}
	expectWaits := func(left int32) {
		for _, units := range needs {
			if waits := b.task(fmt.Sprint("needs-", units)).WaitsForLimit; waits != (units > left) {
				t.Errorf("with %d units left, the task run that needs %d waits: %t", left, units, waits)
			}
		}
	}
	for left := int32(7); left >= 0; left-- {
		b.triggerWithInput(fmt.Sprint("run ", left), "w", "")
		expectWaits(left)
		b.m = restoreFromSnapshot(t, b.m)
	}
	b.advance(time.Minute)
	expectWaits(8)
	verifyReplay(t, b)
}

func TestFullBatchGroupStopsAndResumesOtherQueues(t *testing.T) {
	batch := &limpetv1.Batch{MaxSize: 2, MaxInterval: int64(time.Hour), GroupMaxRuns: 2}
	b := newBatchCluster(t, batchWorkflow{sticky: limpetv1.Strategy_STRATEGY_HARD, batch: batch}, 9, 9, 9)
	runs, workers := []string{"a", "b", "c", "d", "e", "f"}, []string{"one", "two", "three"}
	b.apply(generate(len(runs), func(i int) fsm.Command {
		return triggerCommand(&limpetv1.RunSpec{RunId: b.id(runs[i]), Workflow: "w", DesiredWorker: b.id(workers[i/2])})
	})...)
	for i, want := range []string{"ab cd", "b cd", "cd ef"} {
		if got := b.assignedBatches(runs...); got != want {
			t.Fatalf("after %d results, the batches are %q, want %q", i, got, want)
		}
		b.reportTaskRun("completed", runs[i], 0, "")
	}
	verifyReplay(t, b)
}
