//go:build linux

package fsm_test

import (
	"runtime"
	"syscall"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// BenchmarkSleepingTasks measures 100,000 evicted durable tasks whose sleeps end at the same time: their memory, and the
// processor time and the log entries until all of them are queued again. Run it with -benchtime 1x.
func BenchmarkSleepingTasks(b *testing.B) {
	const tasks = 100_000
	for b.Loop() {
		before := heapBytes()
		cluster := newClusterWithSleepingTasks(b, tasks)
		b.ReportMetric(float64(heapBytes()-before)/tasks, "B/task")
		cpu := cpuTime(b, syscall.RUSAGE_SELF)
		entries := wakeTasks(b, cluster, tasks)
		b.ReportMetric((cpuTime(b, syscall.RUSAGE_SELF) - cpu).Seconds(), "wake-cpu-s")
		b.ReportMetric(float64(entries), "wake-entries")
		runtime.KeepAlive(cluster)
	}
}

// The leader only writes an entry for a command or a timer, so tasks without an earlier timer cost nothing.
func TestSleepingTasksHaveNoTimerBeforeTheirTime(t *testing.T) {
	const tasks = 2*fsm.MaxTimers + 1
	cluster := newClusterWithSleepingTasks(t, tasks)
	if at, _ := cluster.m.Peek().NextTimer(); at != cluster.now.Add(time.Hour) {
		t.Errorf("the next timer is due in %v, want 1h", at.Sub(cluster.now))
	}
	if entries := wakeTasks(t, cluster, tasks); entries != 3 {
		t.Errorf("%d entries have woken the tasks, want 3", entries)
	}
}

// newClusterWithSleepingTasks returns a cluster with evicted HARD durable tasks that sleep for an hour.
func newClusterWithSleepingTasks(tb testing.TB, tasks int) *testCluster {
	tb.Helper()
	const together = 500
	cluster := newTestCluster(tb)
	cluster.skipsInvariantChecks = true
	cluster.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{"durable": "true"}}})
	cluster.registerNamedWorker("one", together, nil, "w:a")
	cluster.attach("one", "node-1")
	for from := 0; from < tasks; from += together {
		trigger, steps := &limpetv1.TriggerRuns{TenantId: testTenant}, []fsm.Command{}
		for n := from; n < min(from+together, tasks); n++ {
			trigger.Runs = append(trigger.Runs, &limpetv1.RunSpec{RunId: scaleID(n), Workflow: "w", Input: []byte("{}")})
			sleep := &limpetv1.StepCondition{Key: "sleep:1h-0", Group: cluster.nextID(), Sleep: int64(time.Hour), SleepText: "1h"}
			steps = append(steps,
				&limpetv1.Command{Kind: &limpetv1.Command_AddWait{AddWait: &limpetv1.AddWait{TenantId: testTenant, TaskRunId: scaleID(n), Conditions: []*limpetv1.StepCondition{sleep}}}},
				&limpetv1.Command{Kind: &limpetv1.Command_EvictTask{EvictTask: &limpetv1.EvictTask{TenantId: testTenant, TaskRunId: scaleID(n)}}})
		}
		cluster.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: trigger}})
		cluster.apply(steps...)
		cluster.entries = nil
	}
	expectTaskRuns(tb, cluster, state.Evicted, tasks)
	return cluster
}

// wakeTasks applies entries without commands until no sleep is left, and returns their number. Like a node, it makes a
// view for readers after each entry.
func wakeTasks(tb testing.TB, cluster *testCluster, tasks int) (entries int) {
	tb.Helper()
	for at := cluster.now.Add(time.Hour); cluster.m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: at, Wall: int64(at)}}).Timers > 0; at++ {
		cluster.m.View()
		entries++
	}
	expectTaskRuns(tb, cluster, state.Queued, tasks)
	return entries
}

func expectTaskRuns(tb testing.TB, cluster *testCluster, status state.Status, want int) {
	tb.Helper()
	got := 0
	for t := range cluster.m.Peek().TaskRuns() {
		if t.Status == status {
			got++
		}
	}
	if got != want {
		tb.Fatalf("%d task runs are %s, want %d", got, status, want)
	}
}
