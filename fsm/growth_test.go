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
	b.lead(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
		TenantId: testTenant, Runs: []*limpetv1.RunSpec{spec},
	}}})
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
	return func() { b.lead(reportCommand("completed", b.leadRun(&limpetv1.RunSpec{Workflow: "w"}), 0, "")) }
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
	if !b.m.Peek().MustTaskRun(state.TaskRunID(last)).HeldByLimit {
		tb.Fatal("the last run doesn't wait at the limit")
	}
	return func() {
		b.detach("one")
		b.attach("one", "node-1")
		b.entries = nil
	}
}
