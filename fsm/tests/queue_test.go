package fsm_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// assignmentOrder completes all tasks of worker "one", and returns them in the order in which the worker got them. The
// result doesn't contain the task that the worker already has at the beginning.
func (p *scenarioPlayer) assignmentOrder() string {
	p.t.Helper()
	var order []string
	for first := true; ; first = false {
		held := slices.Collect(p.m.Peek().Assignments(state.WorkerID(p.id("one"))))
		if len(held) == 0 {
			return strings.Join(order, " ")
		}
		if len(held) > 1 {
			p.t.Fatalf("the worker has one slot, but holds %d tasks", len(held))
		}
		if !first {
			order = append(order, p.nameOf(string(held[0].Run))+"."+p.m.Peek().Task(held[0]).Name)
		}
		p.apply(reportCommand("completed", string(held[0].ID), held[0].Attempt, ""))
	}
}

// A free slot goes to the first task in the queues for the worker. Each queue is ordered by priority and age. Runs that
// are pinned to the worker come before other runs. SOFT runs that have waited long enough to use any worker come before
// SOFT runs that still wait for this worker.
func TestQueueOrder(t *testing.T) {
	full := []string{"workflow fill NONE x", "workflow n NONE a", "workflow m NONE a", "workflow s SOFT a", "workflow h HARD a", "worker one 1 fill n m s h", "trigger f fill"}
	for _, c := range []struct {
		name string
		play []string
		want string
	}{
		{"of one cohort, by age", []string{"trigger r1 n", "trigger r2 n", "trigger r3 n"}, "r1.a r2.a r3.a"},
		{"of one cohort, by priority before age", []string{"trigger r1 n", "trigger r2 n priority=3", "trigger r3 n priority=2", "trigger r4 n priority=3"}, "r2.a r4.a r3.a r1.a"},
		{"of two cohorts, by age", []string{"trigger r1 n", "trigger r2 m", "trigger r3 n", "trigger r4 m"}, "r1.a r2.a r3.a r4.a"},
		{"of two cohorts, by priority before age", []string{"trigger r1 n", "trigger r2 m priority=2", "trigger r3 n priority=3", "trigger r4 m priority=3"}, "r3.a r4.a r2.a r1.a"},
		{"HARD, by priority before age", []string{"trigger r1 h desired=one", "trigger r2 h desired=one priority=3", "trigger r3 h desired=one", "trigger r4 h desired=one priority=3"}, "r2.a r4.a r1.a r3.a"},
		{"SOFT and patient, by priority before age", []string{"trigger r1 s desired=one", "trigger r2 s desired=one priority=3", "trigger r3 s desired=one", "trigger r4 s desired=one priority=3"}, "r2.a r4.a r1.a r3.a"},
		{"SOFT and impatient, by priority before age", []string{"trigger r1 s desired=one", "trigger r2 s desired=one priority=3", "trigger r3 s desired=one", "trigger r4 s desired=one priority=3", "sleep 1s"}, "r2.a r4.a r1.a r3.a"},
		{"runs whose patience is over before patient ones", []string{"trigger r1 s desired=one", "sleep 1s", "trigger r2 s desired=one priority=3"}, "r1.a r2.a"},
		{"HARD before SOFT, and both before runs without a worker", []string{"trigger r1 n priority=3", "trigger r2 s desired=one priority=2", "trigger r3 h desired=one"}, "r3.a r2.a r1.a"},
		{"a replayed run keeps its place", []string{"complete f.x", "trigger r1 n", "trigger r2 n", "replay r1", "trigger r3 n"}, "r2.a r3.a"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines(append(slices.Clone(full), c.play...)...)
			if got := p.assignmentOrder(); got != c.want {
				t.Errorf("the order is %s, want %s", got, c.want)
			}
		})
	}
}

// A SOFT run that has waited long enough to use any worker is served before an older run whose next task has only begun
// to wait for the same worker.
func TestOverflowPrecedesNewWaits(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow s SOFT a b<a", "worker one 1 s", "trigger r1 s", "trigger r2 s desired=one", "sleep 1s")
	if got, want := p.assignmentOrder(), "r2.a r1.b r2.b"; got != want {
		t.Errorf("the order is %s, want %s", got, want)
	}
}

// A task run that no worker can run may only delay task runs with the same requirements.
func TestUnassignableTaskBlocksOnlySimilarTasks(t *testing.T) {
	playScenarios(t, []scenario{
		{"other labels", `
			workflow w NONE a
			worker one 3 gpu=yes w
			trigger r1 w label=gpu:no priority=3
			trigger r2 w label=gpu:yes
			trigger r3 w
			trigger r4 w label=cpu:no priority=3
			trigger r5 w label=gpu:yes
			? r1.a => QUEUED attempt=0
			? r2.a => ASSIGNED...
			? r3.a => ASSIGNED...
			? r4.a => QUEUED attempt=0
			? r5.a => ASSIGNED...`},
		{"another task", `
			workflow w NONE a:slots=3 b
			worker one 2 w
			trigger r1 w
			trigger r2 w
			? r1.a => QUEUED attempt=0
			? r1.b => ASSIGNED...
			? r2.b => ASSIGNED...`},
		{"a child that needs more slots than its parent's worker has", `
			workflow p NONE a
			workflow c SOFT x:slots=2
			worker one 1 p c
			trigger r p
			start r.a
			trigger kid c parent=r.a
			? kid.x => QUEUED attempt=0
			cancel kid
			complete r.a
			trigger s p
			? s.a => ASSIGNED...`},
		{"another version", `
			workflow w NONE a:slots=3
			worker one 2 w
			trigger r1 w priority=3
			workflow w NONE a
			trigger r2 w
			? r1.a => QUEUED attempt=0
			? r2.a => ASSIGNED...`},
	})
}

// A task run that is queued again starts a new wait, but keeps its place in the queue.
func TestRequeuedTaskRestartsWait(t *testing.T) {
	for _, c := range []struct {
		sticky string
		first  time.Duration // the time until the first deadline
	}{{"NONE", 20 * time.Second}, {"HARD", 20 * time.Second}, {"SOFT", 500 * time.Millisecond}} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow w "+c.sticky+" a:schedule=20s;retries=1 b", "worker one 4 w", "trigger old w", "trigger r w", "sleep 7s", "start r.a", "release-slot r.a", "pause one", "fail r.a")
		got, run := p.task("r.a"), p.now
		r, _ := p.m.View().Run(got.Run)
		if got.Status != state.Queued || got.QueuedAt != run || got.QueuedWall != int64(run)+1 || got.ScheduleBy != run.Add(20*time.Second) ||
			got.Deadline != run.Add(c.first) || got.ExecuteBy != 0 || got.Released || got.QueueSeq != r.Seq {
			t.Errorf("%s: after a failure at %s the task run is %+v, want it queued with new deadlines and its old position", c.sticky, time.Duration(run), got)
		}
		if !slices.Contains(p.effects, fsm.Effect{Kind: fsm.RunChanged, ID: string(got.Run)}) {
			t.Errorf("%s: readers of the run are not woken: %v", c.sticky, p.effects)
		}
	}
}

// When a worker is lost, the on-lost rules also apply to the runs in its queue.
func TestOnLostPolicyOfQueuedRuns(t *testing.T) {
	var stories []scenario
	for _, c := range []struct{ sticky, policy, want string }{
		{"HARD", "wait", "QUEUED attempt=0"},
		{"HARD", "fail", "FAILED attempt=0"},
		{"HARD", "repin", "ASSIGNED attempt=0 on two..."},
		{"SOFT", "wait", "ASSIGNED attempt=0 on two..."},
		{"SOFT", "fail", "ASSIGNED attempt=0 on two..."},
		{"SOFT", "repin", "ASSIGNED attempt=0 on two..."},
	} {
		stories = append(stories, scenario{c.sticky + ", " + c.policy, `
			workflow f NONE x
			workflow w ` + c.sticky + ` a
			worker one 1 f w
			trigger fill f
			trigger r w desired=one on-lost=` + c.policy + `
			? r.a => QUEUED attempt=0
			worker two 2 w
			lose one
			? r.a => ` + c.want})
	}
	playScenarios(t, stories)
}
