package fsm_test

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// A HARD run is only pinned to a worker that can run all its unfinished tasks.
func TestHardRunNeedsWorkerForAllTasks(t *testing.T) {
	given := `
		workflow w HARD a b<a:slots=2 c<b:label=disk=ssd;required f:onfailure
		register all 2 disk=ssd w
		register small 1 disk=ssd w
		register bare 2 w
		register hdd 2 disk=hdd w
		register nof 2 disk=ssd w:a w:b w:c
		attach small
		attach bare
		attach hdd
		attach nof
		trigger r w`
	playWithRestores(t, given, []scenario{
		{"the run waits for such a worker", `
			? r.a => QUEUED attempt=0
			? why r.a => NO_WORKER_FOR_ALL_TASKS[WORKER_LACKS(small, small)[SLOTS_TOO_FEW(b)]; WORKER_LACKS(bare, bare)[LABEL_MISSING(disk)]; WORKER_LACKS(hdd, hdd)[LABEL_MISSING(disk)]]
			attach all
			? r.a => ASSIGNED attempt=0 on all LEAST_LOADED`},
		{"finished tasks do not count", `
			attach all
			complete r.a
			complete r.b
			drain all 1s
			sleep 1s
			release r
			? r.c => ASSIGNED attempt=1 on small LABEL_WEIGHT`},
		{"the on-failure task counts", `
			attach all
			complete r.a
			lose all
			release r
			? r.b => QUEUED attempt=1
			? why r.b => NO_WORKER_FOR_ALL_TASKS[WORKER_LACKS(bare, bare)[LABEL_MISSING(disk)]; WORKER_LACKS(hdd, hdd)[LABEL_MISSING(disk)]; WORKER_LACKS(nof, nof)[ACTION_MISSING(w:f)]]`},
	})
}

func TestServesUnfinishedTasks(t *testing.T) {
	for _, c := range []struct{ play, worker, want string }{
		{"trigger r w", "all", "true"},
		{"trigger r w", "small", "false"},
		{"trigger r w", "half", "false"},
		{"trigger r w\nassign r.a all\ncomplete r.a", "half", "true"},
		{"trigger r w\nassign r.a all\ncomplete r.a", "small", "false"},
	} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("no-scheduler", "workflow w HARD a b<a:slots=2", "worker all 2 w", "register small 1 w", "register half 2 w:b")
		p.playText(c.play)
		if got := fmt.Sprint(fsm.CanRunAll(p.m.View(), p.worker(c.worker), p.task("r.b"))); got != c.want {
			t.Errorf("%q: worker %s can run all unfinished tasks: %s, want %s", c.play, c.worker, got, c.want)
		}
	}
}

// The scheduler searches for a worker only once for all runs with equal RequirementsKey. So only runs with the same
// requirements may have equal keys.
func TestRunClass(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w NONE a b", "workflow v NONE a b", "worker one 9 w v",
		"trigger r1 w", "trigger r2 w", "trigger other v", "trigger red w label=c:red", "trigger red2 w label=c:red", "trigger blue w label=c:blue",
		"trigger begun w", "trigger begun2 w", "assign begun.a one", "assign begun2.a one", "complete begun.a", "complete begun2.a")
	asks := func(name string) [2]string {
		r, _ := p.m.View().Run(state.RunID(p.id(name)))
		of, labels := r.RequirementsKey()
		return [2]string{of, labels}
	}
	for _, c := range []struct {
		a, b string
		same bool
	}{{"r1", "r2", true}, {"r1", "other", false}, {"r1", "red", false}, {"red", "red2", true}, {"red", "blue", false}, {"r1", "begun", false}, {"begun", "begun2", false}} {
		if (asks(c.a) == asks(c.b)) != c.same {
			t.Errorf("%s requires %q and %s requires %q; want equal requirements: %t", c.a, asks(c.a), c.b, asks(c.b), c.same)
		}
	}
}

// Workers in a group of equal workers can differ in labels that identify them. If a run requires such a label, the
// scheduler must check each worker.
func TestIdentityLabelsAreCheckedPerWorker(t *testing.T) {
	playWithRestores(t, "workflow w NONE a\nworker one 1 limpet.place=p1 w\nworker two 1 limpet.place=p2 w", []scenario{
		{"a worker has the label", "trigger r w label=limpet.place:p2\n? r.a => ASSIGNED attempt=0 on two..."},
		{"no worker has the label", "trigger r w label=limpet.place:p3\n? r.a => QUEUED attempt=0\nassign r.a one\n? refusal => STALE worker_id \"one\": WORKER_REJECTS[LABEL_MISSING(limpet.place)]"},
	})
}

// A new deployment adds a task. Old workers cannot run the task, but the first new worker can run all of them.
func TestHardRunsSurviveRollingDeployment(t *testing.T) {
	b := newTestCluster(t)
	b.skipsInvariantChecks = true
	b.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, []taskSpec{{name: "a"}, {name: "b", parents: []string{"a"}}, {name: "c", parents: []string{"b"}}})
	for _, old := range []string{"old-1", "old-2"} {
		b.registerNamedWorker(old, 10, nil, "w:a", "w:b")
		b.attach(old, "node-1")
	}
	const runs = 200
	for i := range runs {
		if i == runs/2 {
			b.registerNamedWorker("new", 10, nil, "w:a", "w:b", "w:c")
			b.attach("new", "node-1")
		}
		b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"})
	}
	for range 3 * runs {
		for held := range b.m.View().Assignments(state.WorkerID(b.id("new"))) {
			b.apply(reportCommand("completed", string(held.ID), held.Attempt, ""))
		}
	}
	status := map[state.Status]int{}
	for r := range b.m.View().Runs(true) {
		status[r.Status]++
	}
	if status[state.Completed] != runs {
		t.Errorf("the final states of %d runs are %v, want all completed", runs, status)
	}
	if bad := b.m.View().Check(); len(bad) > 0 {
		t.Error(bad)
	}
}

// The explanation of a wait names everything that prevents a worker from running the task, in a fixed order.
func TestObjectionsListsAllReasons(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("no-scheduler", "workflow w HARD a:slots=2;label=disk=ssd;required", "workflow p HARD a", "workflow c HARD x", "workflow d HARD x:slots=2",
		"worker good 2 disk=ssd w", "worker one 2 p c d", "register bad 1 p:a", "pause bad", "worker leaves 2 p:a",
		"trigger last p", "assign last.a leaves", "drain leaves", "trigger r w desired=good", "trigger r1 p", "trigger r2 p", "trigger next p", "assign r1.a one", "assign r2.a one",
		"trigger kid c parent=r1.a", "trigger large d parent=r1.a")
	for _, c := range []struct {
		task, worker string
		want         []cause.Reason
		able         bool
	}{
		{"r.a", "good", nil, true},
		{"r.a", "bad", []cause.Reason{
			cause.Because(cause.ActionMissing, "w:a"), cause.Because(cause.LabelMissing, "disk"), cause.Because(cause.SlotsTooFew, "a"),
			cause.Because(cause.LeaseNotLive, "suspect"), cause.Because(cause.WorkerPaused), cause.Because(cause.SlotsTaken),
			cause.Because(cause.PinnedElsewhere, p.id("good")),
		}, false},
		{"next.a", "one", []cause.Reason{cause.Because(cause.SlotsTaken)}, true},
		{"next.a", "leaves", []cause.Reason{cause.Because(cause.WorkerDraining)}, true},
		{"kid.x", "one", nil, true}, // uses the slots of its parent
		{"large.x", "one", []cause.Reason{cause.Because(cause.SlotsTaken)}, true},
	} {
		v, w, x := p.m.View(), p.worker(c.worker), p.task(c.task)
		if got := fsm.Objections(v, w, x); !reflect.DeepEqual(got, c.want) {
			t.Errorf("the objections to %s on worker %s are %v, want %v", c.task, c.worker, got, c.want)
		}
		if able, serving := fsm.CanRun(v, w, x), fsm.CanRunTask(v, w, v.Task(x)); able != c.able || serving != c.able {
			t.Errorf("%s can run %s: %t, and this task of any run: %t; want %t", c.worker, c.task, able, serving, c.able)
		}
	}
	for worker, want := range map[string][]cause.Reason{
		"good": nil, "one": {cause.Because(cause.SlotsTaken)}, "leaves": {cause.Because(cause.WorkerDraining)},
		"bad": {cause.Because(cause.LeaseNotLive, "suspect"), cause.Because(cause.WorkerPaused)},
	} {
		if got := fsm.UnavailableReasons(p.m.View(), p.worker(worker)); !reflect.DeepEqual(got, want) {
			t.Errorf("%s is unavailable because of %v, want %v", worker, got, want)
		}
	}
}

// simpleWorker is a worker in a simple second implementation of the rules, from which this test gets the expected
// results.
type simpleWorker struct {
	name    string
	actions []string
	gpu     bool
	slots   int32
}

// canRun reports whether the worker could run the task if it were idle.
func (c simpleWorker) canRun(task taskSpec) bool {
	return slices.Contains(c.actions, "w:"+task.name) && (task.opts["label"] == "" || c.gpu) && fmt.Sprint(c.slots) >= task.opts["slots"]
}

func (c simpleWorker) canRunAll(tasks []taskSpec) bool {
	return !slices.ContainsFunc(tasks, func(t taskSpec) bool { return !c.canRun(t) })
}

// The first assignment pins a run to its worker, so it considers all tasks of the run.
func TestFirstAssignmentConsidersAllTasks(t *testing.T) {
	testkit.Check(t, func(rt *rapid.T) {
		b := newTestCluster(t)
		var tasks []taskSpec
		for i := range rapid.IntRange(1, 4).Draw(rt, "tasks") {
			task := taskSpec{name: fmt.Sprintf("t%d", i), opts: map[string]string{"slots": fmt.Sprint(rapid.IntRange(1, 2).Draw(rt, "units"))}}
			if i > 0 {
				task.parents = []string{tasks[i-1].name}
			}
			if rapid.IntRange(0, 3).Draw(rt, "labelled") == 0 {
				task.opts["label"], task.opts["required"] = "gpu=yes", "yes"
			}
			tasks = append(tasks, task)
		}
		sticky := rapid.SampledFrom([]limpetv1.Strategy{limpetv1.Strategy_STRATEGY_HARD, limpetv1.Strategy_STRATEGY_SOFT}).Draw(rt, "sticky")
		b.registerWorkflow("w", sticky, tasks)
		var crew []simpleWorker
		for i := range rapid.IntRange(1, 5).Draw(rt, "workers") {
			c := simpleWorker{name: fmt.Sprintf("worker-%d", i), gpu: rapid.Bool().Draw(rt, "gpu"), slots: int32(rapid.IntRange(1, 2).Draw(rt, "slots"))}
			for _, task := range tasks {
				if rapid.IntRange(0, 4).Draw(rt, "has") > 0 {
					c.actions = append(c.actions, "w:"+task.name)
				}
			}
			var labels []*limpetv1.Label
			if c.gpu {
				labels = []*limpetv1.Label{{Key: "gpu", Text: "yes"}}
			}
			b.registerNamedWorker(c.name, c.slots, labels, slices.Clone(c.actions)...)
			b.attach(c.name, "node-1")
			crew = append(crew, c)
		}
		b.names["r"] = b.trigger(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "w"}).IDs[0]
		first := b.task("r." + tasks[0].name)
		whole := slices.ContainsFunc(crew, func(c simpleWorker) bool { return c.canRunAll(tasks) })
		some := slices.ContainsFunc(crew, func(c simpleWorker) bool { return c.canRun(tasks[0]) })
		want := whole || some && sticky == limpetv1.Strategy_STRATEGY_SOFT
		if got := first.Status == state.Assigned; got != want {
			rt.Fatalf("%s: the first task is assigned: %t, want %t (%s)", sticky, got, want, describeWaitReason(b.m.View(), first))
		}
		if want {
			on := crew[slices.IndexFunc(crew, func(c simpleWorker) bool { return b.id(c.name) == string(first.Worker) })]
			if on.canRunAll(tasks) != whole {
				rt.Fatalf("%s: the run is on %+v, which can run all its tasks: %t; another worker can: %t; want a worker for all tasks if there is one", sticky, on, !whole, whole)
			}
		}
	})
}
