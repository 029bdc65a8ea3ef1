package fsm_test

import (
	"fmt"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// BenchmarkOneTaskRun measures a run from its trigger to its end, with the scheduler and the views for readers. One
// operation is one run. The value of together in the name is the number of runs in each log entry.
func BenchmarkOneTaskRun(b *testing.B) {
	for _, parked := range []int{0, 10_000, 100_000} {
		for _, together := range []int{1, 32} {
			b.Run(fmt.Sprintf("parked=%d/together=%d", parked, together), func(b *testing.B) { benchOneTaskRun(b, parked, together) })
		}
	}
}

func benchOneTaskRun(b *testing.B, parked, runsPerEntry int) {
	b.Helper()
	cluster := newTestCluster(b)
	cluster.skipsInvariantChecks = true
	cluster.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{"schedule": "1000h"}}})
	if parked > 0 {
		cluster.registerNamedWorker("gone", 1, nil, "w:a")
		cluster.attach("gone", "node-1")
		cluster.loseWorker("gone")
		for range parked {
			cluster.trigger(&limpetv1.RunSpec{RunId: cluster.nextID(), Workflow: "w", DesiredWorker: cluster.id("gone")})
		}
	}
	cluster.registerNamedWorker("one", 100, nil, "w:a")
	cluster.attach("one", "node-1")
	b.ReportAllocs()
	ids := make([]string, runsPerEntry)
	batch := make([]fsm.Command, runsPerEntry)
	step := func(command func(id string) fsm.Command) {
		for i, id := range ids {
			batch[i] = command(id)
		}
		cluster.apply(batch...)
		cluster.m.View()
	}
	b.ResetTimer()
	for n := 0; n < b.N; n += runsPerEntry {
		cluster.entries = nil
		for i := range ids {
			ids[i] = cluster.nextID()
		}
		step(func(id string) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
				TenantId: testTenant,
				Runs:     []*limpetv1.RunSpec{{RunId: id, Workflow: "w", Input: []byte(`{}`)}},
			}}}
		})
		step(func(id string) fsm.Command { return reportCommand("started", id, 0, "") })
		step(func(id string) fsm.Command { return reportCommand("completed", id, 0, "") })
	}
	if r, ok := cluster.m.Peek().Run(state.RunID(fmt.Sprintf("00000000-0000-7000-8000-%012x", cluster.createdIDs))); !ok || !r.Status.Final() {
		b.Fatal("the last run did not end")
	}
}

// BenchmarkALostWorker measures the loss and the return of a worker for which HARD runs wait. The time must not depend
// on the number of these runs.
func BenchmarkALostWorker(b *testing.B) {
	for _, parked := range []int{0, 100_000} {
		b.Run(fmt.Sprintf("parked=%d", parked), func(b *testing.B) {
			cluster := newTestCluster(b)
			cluster.skipsInvariantChecks = true
			cluster.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a", opts: map[string]string{"schedule": "1000h"}}})
			cluster.registerNamedWorker("gone", 1, nil, "w:a")
			for range parked {
				cluster.trigger(&limpetv1.RunSpec{RunId: cluster.nextID(), Workflow: "w", DesiredWorker: cluster.id("gone")})
			}
			cluster.changeWorkerMode("gone", limpetv1.WorkerMode_WORKER_MODE_PAUSED)
			b.ReportAllocs()
			for b.Loop() {
				cluster.attach("gone", "node-1")
				cluster.loseWorker("gone")
				cluster.entries = nil
			}
		})
	}
}

// BenchmarkScheduleTimeouts measures the schedule timeouts of 100 SOFT runs whose worker is paused, beside workers that
// can't run them. From 1,000 workers on, the time must not grow.
func BenchmarkScheduleTimeouts(b *testing.B) {
	for _, workers := range []int{100, 999, 10_000} {
		b.Run(fmt.Sprintf("workers=%d", workers), func(b *testing.B) {
			cluster := newTestCluster(b)
			cluster.queuePinnedSoftRuns(100, workers)
			stamp := cluster.m.View().Stamp()
			stamp.Instant = stamp.Instant.Add(5 * time.Minute)
			for b.Loop() {
				if ended := cluster.m.Clone().Draft(stamp).View().CountFinished(); ended != 100 {
					b.Fatalf("%d runs have ended, want 100", ended)
				}
			}
		})
	}
}

// BenchmarkLimitedRun measures a run without a concurrency limit, with a limit, and with a limit at which runs with
// other keys wait.
func BenchmarkLimitedRun(b *testing.B) {
	for _, c := range []struct {
		name          string
		limited       bool
		waiting, keys int
	}{{"none", false, 0, 0}, {"key-of-its-own", true, 0, 0}, {"waiting=10k/keys=1k", true, 10_000, 1000}, {"waiting=100k/keys=10k", true, 100_000, 10_000}, {"waiting=1M/keys=100k", true, 1_000_000, 100_000}} {
		b.Run(c.name, func(b *testing.B) {
			cluster := newTestCluster(b)
			cluster.skipsInvariantChecks, cluster.withoutScheduler = true, c.waiting > 0
			f := limitedWorkflow{name: "w", scheduleTimeout: 1000 * time.Hour, taskLimits: [][]*limpetv1.Concurrency{nil}}
			if c.limited {
				f.limits = []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")}
			}
			cluster.registerWorkflowWithLimits(f)
			for n := range 1 + c.keys/10_000 { // the workers need enough slots for one run of each key
				cluster.registerNamedWorker(fmt.Sprint("worker ", n), 20_000, nil, "w:t0")
				cluster.attach(fmt.Sprint("worker ", n), "node-1")
			}
			const together = 32
			start := func(user string) (ids []string) {
				c := &limpetv1.TriggerRuns{TenantId: testTenant}
				for n := range together {
					ids = append(ids, cluster.nextID())
					c.Runs = append(c.Runs, &limpetv1.RunSpec{RunId: ids[n], Workflow: "w", Input: fmt.Appendf(nil, `{"user":"%s-%d"}`, user, n)})
				}
				cmd := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: c}}
				cluster.expressionEvaluator.Fill(cluster.m.Peek, cmd) // evaluates the limit key, as the node that receives the request does
				cluster.apply(cmd)
				return ids
			}
			for n := range c.waiting / together {
				start(fmt.Sprint("waits-", n%(c.keys/together)))
				for _, q := range cluster.m.Peek().Questions(together, func(*state.Case) bool { return true }) {
					cluster.apply(fsm.NewJudgement(q.Case, false, string(q.Payload), "", false))
				}
				cluster.entries = nil
			}
			cluster.withoutScheduler = false
			cluster.apply()
			b.ReportAllocs()
			b.ResetTimer()
			for n := 0; n < b.N; n += together {
				cluster.entries = nil
				ids := start(fmt.Sprint("new-", n))
				var begun, done []fsm.Command
				for _, id := range ids {
					begun, done = append(begun, reportCommand("started", id, 0, "")), append(done, reportCommand("completed", id, 0, ""))
				}
				cluster.apply(begun...)
				cluster.apply(done...)
			}
			if n := cluster.m.Peek().Counts().LiveRuns; n < c.waiting/together*together || n > c.waiting {
				b.Fatalf("%d runs have not ended", n)
			}
		})
	}
}

// BenchmarkTwoLimits measures a run of a workflow that has a limit for all runs and another for each user, while the runs
// of many users wait. The time must not grow with the number of users.
func BenchmarkTwoLimits(b *testing.B) {
	for _, users := range []int{10, 100, 1000} {
		b.Run(fmt.Sprint("users=", users), func(b *testing.B) {
			cluster := newTestCluster(b)
			cluster.skipsInvariantChecks = true
			cluster.registerWorkflowWithLimits(limitedWorkflow{
				name: "w", scheduleTimeout: 1000 * time.Hour, taskLimits: [][]*limpetv1.Concurrency{nil},
				limits: []*limpetv1.Concurrency{concurrencyLimit(definition.GroupRoundRobin, 1, "'all'"), concurrencyLimit(definition.GroupRoundRobin, 1, "input.user")},
			})
			cluster.registerNamedWorker("one", 10, nil, "w:t0")
			cluster.attach("one", "node-1")
			for n := range users {
				cluster.triggerForUser(fmt.Sprint("run ", n), fmt.Sprint("user-", n))
			}
			for n := 0; b.Loop(); n++ {
				cluster.entries = nil
				cluster.triggerForUser(fmt.Sprint("run ", users+n), fmt.Sprint("user-", n%users))
				cluster.apply(reportCommand("completed", cluster.id(fmt.Sprint("run ", n)), 0, ""))
			}
			if n := cluster.m.Peek().Counts().LiveRuns; n != users {
				b.Fatalf("got %d unfinished runs, want %d", n, users)
			}
		})
	}
}
