//go:build linux

package fsm_test

import (
	"fmt"
	"runtime"
	"runtime/debug"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// compareDuration fails the test if an operation needs far more processor time in a large state than in a small one. It
// counts only the time of its own thread, so other processes and the garbage collector don't change the result.
func compareDuration(t *testing.T, what string, small, large func()) {
	t.Helper()
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	took := func(do func()) time.Duration {
		before := cpuTime(t, rusageThread)
		do()
		return cpuTime(t, rusageThread) - before
	}
	// The limit is a ratio, so that it applies on slow machines too. The constant is for the coarse steps in which the
	// kernel counts.
	if few, many := took(small), took(large); many > 20*few+200*time.Millisecond {
		t.Errorf("%s took %v, but only %v in a small state", what, many, few)
	}
}

// To explain its error, each task run that timed out used to check all workers. With 100,000 workers, which one token
// can register in half a minute, 256 timeouts took 5 s.
func TestDurationOfTimeoutsWithManyWorkers(t *testing.T) {
	timeouts := func(workers int) func() {
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"schedule": "1s"}}})
		b.apply(generate(workers, func(int) fsm.Command {
			return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: b.nextID(), Actions: []string{"x"}}}}
		})...)
		run := b.nextID()
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: run, Workflow: "w"}))
		for range 255 {
			b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"}))
		}
		b.now = b.now.Add(2 * time.Second)
		return func() {
			b.apply()
			if task, _ := b.m.Peek().TaskRun(state.TaskRunID(run)); task.Status != state.Failed || workers > 1000 && !strings.Contains(describeEndReason(task), "NO_WORKER_FREE(50000)") {
				t.Errorf("the task run is %s: %s; want it failed, with a short error if there are many workers", task.Status, describeEndReason(task))
			}
		}
	}
	compareDuration(t, "256 schedule timeouts beside 50,000 workers", timeouts(50), timeouts(50_000))
}

// When a task of a SOFT run used another worker than the pinned one, all other tasks of the run used to leave the queue
// and come back. An entry for runs with 1,000 tasks took 1.5 s.
func TestDurationOfOverflow(t *testing.T) {
	overflows := func(tasks int) func() {
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, generate(tasks, func(i int) taskSpec { return taskSpec{name: fmt.Sprint("t", i)} }))
		actions := generate(tasks, func(i int) string { return fmt.Sprint("w:t", i) })
		b.registerNamedWorker("full", 1, nil, actions...)
		b.attach("full", "n")
		for range 2 * fsm.MaxTasks / tasks {
			b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w", DesiredWorker: b.id("full")}))
		}
		b.now = b.now.Add(time.Second)
		for range 2*fsm.MaxTasks/fsm.MaxTimers + 1 {
			b.apply()
		}
		b.registerNamedWorker("wide", 50_000, nil, actions...)
		draft := b.m.Draft(state.Stamp{Instant: b.now})
		draft.Add(&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: b.id("wide"), Node: "n", Session: "s"}}})
		return func() {
			if scheduler.Decide(draft, state.Cursor{}); draft.Len() < scheduler.MaxAssignments {
				t.Errorf("the entry has %d commands, want a full entry", draft.Len())
			}
		}
	}
	compareDuration(t, "an entry with overflows of runs with 1,000 tasks", overflows(20), overflows(fsm.MaxTasks))
}
