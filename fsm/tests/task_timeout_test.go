package fsm_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A task run that no worker accepts in time reports the length of the wait and the reason.
func TestTimeoutReasons(t *testing.T) {
	playScenarios(t, []scenario{
		{"schedule", `
			workflow w NONE a:schedule=20s b
			worker one 1 w:b
			trigger r w
			sleep 20s
			? error r.a => SCHEDULE_TIMEOUT(a, 20s)[NO_WORKER_REGISTERED(w:a)]
			? r => QUEUED`},
		{"schedule, by default", `
			workflow w HARD a
			worker one 1 w
			detach one
			trigger r w desired=one
			sleep 5m
			? error r.a => SCHEDULE_TIMEOUT(a, 5m0s)[PIN_STREAM_DOWN(HARD, one, one, r, 5m0s)[stream broke]]`},
		{"execution", `
			workflow w NONE a:timeout=7s;retries=1 b
			worker one 2 w
			trigger r w
			start r.a
			start r.b
			sleep 1m
			? r.a => ASSIGNED attempt=2...
			? error r.b => EXECUTION_TIMEOUT(1m0s)`},
	})
	for path, want := range map[string]string{"r.a": "SCHEDULE_TIMEOUT", "r.b": "EXECUTION_TIMEOUT"} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText("workflow w NONE a b\nworker one 1 w:b\ntrigger r w\nstart r.b\nsleep 5m")
		if got := p.task(path); got.Status != state.Failed || got.Cause.String() != want {
			t.Errorf("%s is %s with the cause %s, want %s", path, got.Status, got.Cause, want)
		}
	}
}

// A SOFT run keeps waiting if the lease of its worker is only suspect, because the worker probably comes back. It
// doesn't wait for a lost or a paused worker.
func TestSoftRunWaitsForSuspectWorker(t *testing.T) {
	const begun = `
		workflow w SOFT a b<a
		worker one 1 w
		trigger r w
		worker two 1 w
		start r.a
		detach one
		complete r.a
		`
	playScenarios(t, []scenario{
		{"it comes back", begun + `sleep 10s
			? r.b => QUEUED attempt=0
			attach one
			? r.b => ASSIGNED attempt=0 on one PINNED`},
		{"it is lost", begun + `sleep 10s
			lose one
			? r.b => ASSIGNED attempt=0 on two PIN_MOVED`},
		{"it is paused", begun + `sleep 10s
			pause one
			? r.b => ASSIGNED attempt=0 on two OVERFLOW`},
		{"it is back, and full", `
			workflow w SOFT a b<a
			workflow x NONE a
			worker one 1 w x
			trigger r w
			worker two 1 w
			detach one
			complete r.a
			sleep 10s
			trigger f x
			attach one
			? r.b => ASSIGNED attempt=0 on one PINNED`},
	})
	// A SOFT run waits for its worker for the time in the setting soft-patience. Each time this is over, the machine
	// decides whether the run waits again. The schedule timeout ends the wait in any case.
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText("workflow w SOFT a b<a:schedule=1200ms\nworker one 1 w\ntrigger r w\ndetach one\ncomplete r.a")
	for _, want := range []time.Duration{500 * time.Millisecond, time.Second, 1200 * time.Millisecond} {
		if at, ok := p.m.Peek().NextTimer(); !ok || at != state.Instant(want) {
			t.Errorf("the next deadline is at %s, want %s", time.Duration(at), want)
		}
		p.advance(time.Duration(p.task("r.b").Deadline) - time.Duration(p.now))
	}
	if got := p.task("r.b").Status; got != state.Failed {
		t.Errorf("after its schedule timeout the task is %s, want FAILED", got)
	}
}

// A SOFT run that has waited long enough for its own worker may use another one, unless its own worker probably comes
// back.
func TestSoftRunLeavesBusyWorker(t *testing.T) {
	for play, want := range map[string]bool{"": true, "pause one": true, "detach one": false, "detach one\npause one": true} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText("workflow w SOFT a\nworkflow x NONE a\nworker one 1 w x\ntrigger f x\ntrigger r w desired=one\n" + play)
		p.advanceUntilJustBefore(500 * time.Millisecond)
		if p.task("r.a").Overflow {
			t.Errorf("%q: the run may use another worker before its patience is over", play)
		}
		p.advanceToWaitEnd()
		until := p.task("r.a").ScheduleBy
		if !want {
			until = p.now.Add(500 * time.Millisecond)
		}
		if got := p.task("r.a"); got.Overflow != want || got.Deadline != until {
			t.Errorf("%q: the run may use another worker: %t, with a deadline at %s; want %t, %s", play, got.Overflow, time.Duration(got.Deadline), want, time.Duration(until))
		}
		verifyReplay(t, p.testCluster)
	}
}

// Everything that a deadline causes happens in the same log entry, without another command.
func TestDeadlineTakesEffectInOneEntry(t *testing.T) {
	checkDeadlines(t, []deadlineCase{
		{
			"a retry whose worker is lost", arrangeWithCommands(2*time.Second, "workflow w HARD a:retries=1;backoff=2", "on-lost w fail", "worker one 1 w", "trigger r w", "fail r.a", "lose one"),
			"r.a", "BACKOFF...", "FAILED...",
		},
		{
			"the end of a drain", arrangeWithCommands(9*time.Second, "workflow w HARD a b", "on-lost w fail", "worker one 1 w", "trigger r w", "start r.a", "drain one 9s"),
			"r.b", "QUEUED...", "FAILED...",
		},
	})
	// An entry also fires deadlines of workers. The maximum applies to the deadlines of tasks and workers together.
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.skipsInvariantChecks = true
	p.playLines("workflow h HARD a:timeout=1h", "workflow w NONE a:schedule=9s")
	for i := range 60 {
		worker := fmt.Sprint("worker", i)
		p.playLines("worker "+worker+" 1 h", fmt.Sprint("trigger r", i, " h desired=", worker), fmt.Sprint("start r", i, ".a"), "drain "+worker+" 9s")
	}
	for range 200 {
		p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "w"})
	}
	at := state.Stamp{Instant: p.now.Add(9 * time.Second)}
	for i, want := range []int{256, 4, 0} {
		if got := p.m.Apply(&fsm.Entry{Stamp: at}).Timers; got != want {
			t.Errorf("entry %d fires %d deadlines, want %d", i, got, want)
		}
	}
}

// An entry fires a limited number of deadlines, the oldest first, so that it takes a limited time.
func TestDeadlinesPerEntryAreLimited(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", 0, []taskSpec{{name: "a", opts: map[string]string{"schedule": "10s"}}})
	var ids []string
	for range 3 {
		for range 100 {
			ids = append(ids, b.nextID())
		}
		b.apply(triggerCommand(generate(100, func(i int) *limpetv1.RunSpec { return &limpetv1.RunSpec{RunId: ids[len(ids)-1-i], Workflow: "w"} })...))
		b.now = b.now.Add(time.Second)
	}
	over := func() (n int) {
		for r := range b.m.Peek().Runs(false) {
			if r.Status.Final() {
				n++
			}
		}
		return n
	}
	at := state.Stamp{Instant: state.Instant(time.Minute), Wall: 1}
	for i, want := range []int{256, 300, 300} {
		fired := over()
		out := b.m.Apply(&fsm.Entry{Stamp: at})
		if got := over(); got != want || out.Timers != want-fired {
			t.Errorf("after entry %d %d runs have timed out, and %d deadlines have fired; want %d runs", i, got, out.Timers, want)
		}
		if i == 0 && slices.ContainsFunc(ids[:200], func(id string) bool { r, _ := b.m.Peek().Run(state.RunID(id)); return !r.Status.Final() }) {
			t.Error("a newer deadline has fired before an older one")
		}
	}
}

// The leader proposes an entry when the next deadline is due, whether it belongs to a task or to a worker.
func TestNextDeadline(t *testing.T) {
	for _, c := range []struct {
		play string
		want time.Duration // 0 for none
	}{
		{"worker one 1 w", 0},
		{"worker one 1 w\ntrigger r w\nstart r.a", 60 * time.Second},
		{"worker one 1 w\ntrigger r w\nstart r.a\ndrain one 9s", 9 * time.Second},
		{"worker one 1 w\ntrigger r w\nstart r.a\ndrain one 90s", 60 * time.Second},
		{"worker one 1 w\ntrigger r w\nstart r.a\ndrain one 9s\nrelease-slot r.a\nrefresh r.a 9s", 9 * time.Second},
		{"worker one 1 w\ntrigger r w\ndrain one 9s\ncancel r", 0},
		{"worker one 1 w\nlose one\nattach one\nlose one\nattach one\nlose one", 5 * time.Second},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText("workflow w NONE a\n" + c.play)
		if at, ok := p.m.View().NextTimer(); ok != (c.want > 0) || time.Duration(at) != c.want {
			t.Errorf("%q: the next deadline is at %s (%t), want %s", c.play, time.Duration(at), ok, c.want)
		}
	}
}

// To explain why a task run timed out, the machine checks every worker. With too many workers or task runs, it writes a
// short error instead.
func TestTimeoutReasonWithManyWorkers(t *testing.T) {
	const short, long = `SCHEDULE_TIMEOUT(t0, 5m0s)[NO_WORKER_FREE(%d)]`, `SCHEDULE_TIMEOUT(t0, 5m0s)[NO_WORKER_REGISTERED(w:t0)]`
	for _, c := range []struct {
		workers, tasks int
		pinned         bool
		want           string
	}{{1000, 1, false, long}, {1001, 1, false, short}, {100, 100, false, long}, {100, 101, false, short}, {1001, 1, true, `SCHEDULE_TIMEOUT(t0, 5m0s)[PIN_STREAM_DOWN(HARD, , ..., ..., 5m0s)[REGISTERED]]`}} {
		b := newTestCluster(t)
		b.skipsInvariantChecks = true
		def := newDefinition("w", generate(c.tasks, func(i int) string { return fmt.Sprint("t", i) })...)
		def.Sticky = limpetv1.Strategy_STRATEGY_HARD
		b.apply(putDefinition(b, def))
		b.apply(generate(c.workers, func(i int) fsm.Command {
			w := &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: b.nextID(), Actions: []string{"x"}}
			if i == 0 && c.pinned {
				w.WorkerId, w.Actions, w.Slots = b.id("one"), []string{"w:t0"}, []*limpetv1.SlotRequest{{Type: "default", Units: 1}}
			}
			return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: w}}
		})...)
		spec := &limpetv1.RunSpec{RunId: b.id("r"), Workflow: "w"}
		if c.pinned {
			spec.DesiredWorker = b.id("one")
		}
		b.trigger(spec)
		b.advance(5 * time.Minute)
		if got := describeEndReason(b.task("r.t0")); !matches(got, strings.Replace(c.want, "%d", fmt.Sprint(c.workers), 1)) {
			t.Errorf("%+v: the error is %s, want the text of the test case", c, got)
		}
	}
}

// queuePinnedSoftRuns starts SOFT runs with the names r0, r1 and so on. Their first task pins them to one worker, and
// no worker has the action of the second task.
func (b *testCluster) queuePinnedSoftRuns(runs, otherWorkers int) {
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a"}, {name: "b", parents: []string{"a"}}})
	b.registerNamedWorker("one", 1, nil, "w:a")
	b.attach("one", "node-1")
	for i := range runs {
		run := fmt.Sprint("r", i)
		b.trigger(&limpetv1.RunSpec{RunId: b.id(run), Workflow: "w"})
		b.reportTaskRun("completed", run+".a", 0, "{}")
	}
	b.changeWorkerMode("one", limpetv1.WorkerMode_WORKER_MODE_PAUSED)
	b.apply(generate(otherWorkers, func(int) fsm.Command {
		return &limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{TenantId: testTenant, WorkerId: b.nextID(), Actions: []string{"x"}}}}
	})...)
}

// A SOFT run whose worker is paused may use any worker, so its explanation has the same limit. It still names the
// pinned worker.
func TestTimeoutReasonOfSoftRunWithManyWorkers(t *testing.T) {
	for _, c := range []struct {
		level  int32
		others int
		want   string
	}{
		{6, 999, `SCHEDULE_TIMEOUT(b, 5m0s)[NO_WORKER_REGISTERED(w:b); PIN_AFFINITY_CONFLICT(SOFT, one, ..., ...)[ACTION_MISSING(w:b)]; PIN_WORKER_PAUSED(SOFT, one, ..., ...)]`},
		{6, 1000, `SCHEDULE_TIMEOUT(b, 5m0s)[NO_WORKER_FREE(1001); PIN_AFFINITY_CONFLICT(SOFT, one, ..., ...)[ACTION_MISSING(w:b)]; PIN_WORKER_PAUSED(SOFT, one, ..., ...)]`},
		{5, 1000, `SCHEDULE_TIMEOUT(b, 5m0s)[NO_WORKER_REGISTERED(w:b); PIN_AFFINITY_CONFLICT(SOFT, one, ..., ...)[ACTION_MISSING(w:b)]; PIN_WORKER_PAUSED(SOFT, one, ..., ...)]`},
	} {
		b := newTestClusterAt(t, c.level)
		b.queuePinnedSoftRuns(1, c.others)
		b.advance(5 * time.Minute)
		if got := describeEndReason(b.task("r0.b")); !matches(got, c.want) {
			t.Errorf("level %d, %d other workers: the error is %s, want %s", c.level, c.others, got, c.want)
		}
	}
}

// A schedule timeout that would end after the greatest possible cluster time never ends.
func TestLongestScheduleTimeout(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a:schedule=2562047h", "sleep 1h", "trigger r w", "sleep 1000h")
	if got := p.answerQuery([]string{"r.a"}); got != "QUEUED attempt=0" {
		t.Errorf("a task with an endless schedule timeout is %s, want it queued", got)
	}
}
