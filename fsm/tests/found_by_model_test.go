package fsm_test

import (
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// These tests reproduce bugs that TestMachineMatchesModel has found.

func TestReplayOfOnlyOnFailureTaskIsAudited(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a mend:onfailure", "worker one 1 w", "trigger r w", "fail r.a", "complete r.mend")
	mend := string(p.task("r.mend").ID)
	again := &limpetv1.ReplayTasks{TenantId: testTenant, Ids: []string{mend}, Actor: "ops"}
	if got := p.apply(&limpetv1.Command{Kind: &limpetv1.Command_ReplayTasks{ReplayTasks: again}}); got.Ignored || !slices.Equal(got.IDs, []string{mend}) {
		t.Errorf("the replay returns %+v, want the ID of the on-failure task", got)
	}
	if got := p.task("r.mend"); got.Status != state.Assigned || got.Attempt != 1 {
		t.Errorf("the task run is %s, attempt %d, want ASSIGNED at attempt 1", got.Status, got.Attempt)
	}
	if got := p.answerQuery([]string{"audit"}); got == "" {
		t.Error("the audit does not contain the replay")
	}
}

func TestRunStaysRunningDuringReplayOfOtherTask(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a b", "worker one 2 w", "trigger r w", "start r.a", "complete r.b", "replay r.b")
	if got := p.answerQuery([]string{"r"}); got != "RUNNING" {
		t.Errorf("the run is %s, want RUNNING", got)
	}
	p.playLines("complete r.a", "replay r")
	if got := p.answerQuery([]string{"r"}); got != "QUEUED" {
		t.Errorf("after a replay of all tasks the run is %s, want QUEUED", got)
	}
}

func TestOperatorPauseAppliesToNextProcess(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "register one 1 w identity=i incarnation=1", "attach one", "leave one", "pause one", "register one 1 w identity=i incarnation=2", "attach one")
	if got, want := p.answerQuery([]string{"worker", "one"}), "live epoch=2 paused"; got != want {
		t.Errorf("the worker is %s, want %s", got, want)
	}
}

func TestDrainOfLostWorkerEndsWhenItReturns(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "register one 1 w identity=i incarnation=1", "attach one", "lose one", "drain one", "register one 1 w identity=i incarnation=2")
	if got, want := p.answerQuery([]string{"worker", "one"}), "lost epoch=2 draining drained"; got != want {
		t.Errorf("the worker is %s, want %s", got, want)
	}
}

// A SOFT run waits briefly for a worker that has room for all its tasks, but not for one that accepts no new runs.
func TestSoftRunSkipsUnavailableWorker(t *testing.T) {
	for name, c := range map[string]struct {
		play []string
		want string
	}{
		"busy":              {nil, "QUEUED"},
		"lost":              {[]string{"lose large"}, "ASSIGNED"},
		"paused":            {[]string{"pause large"}, "ASSIGNED"},
		"draining":          {[]string{"drain large"}, "ASSIGNED"},
		"without the label": {[]string{"label"}, "ASSIGNED"},
	} {
		t.Run(name, func(t *testing.T) {
			p := &scenarioPlayer{testCluster: newTestCluster(t)}
			p.playLines("workflow fill HARD a:slots=2", "workflow w SOFT a b", "worker large 2 fill w", "worker small 1 zone=north w", "trigger f fill desired=large", "start f.a")
			trigger := "trigger r w"
			if len(c.play) > 0 && c.play[0] == "label" {
				trigger += " label=zone:north"
			} else {
				p.playLines(c.play...)
			}
			p.playLines(trigger)
			if got := p.task("r.a").Status.String(); got != c.want {
				t.Errorf("the first task is %s, want %s", got, c.want)
			}
		})
	}
}

// Task runs with the same requirements form a class, and the scheduler tries the first one of each class. When a run
// gets a worker, its other task runs leave their classes. The scheduler must consider the task runs behind them in the
// same pass, and not only after the next command.
func TestSchedulerConsidersRunsBehindAssignedOne(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow fill NONE x", "workflow w SOFT a b:label=zone=north;required", "worker north 1 zone=north fill w", "worker south 2 fill w",
		"trigger f1 fill label=zone:north", "trigger f2 fill", "trigger f3 fill",
		"trigger old w", "sleep 1s", "trigger young w priority=2", "complete f2.x", "complete f1.x")
	if got := p.task("young.b").Status; got != state.Assigned {
		t.Fatalf("the newer run is %s, want it assigned", got)
	}
	if got := p.task("old.a").Status; got != state.Assigned {
		t.Errorf("the older run is %s, although a worker has a slot for it", got)
	}
}
