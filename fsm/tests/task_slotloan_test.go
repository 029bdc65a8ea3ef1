package fsm_test

import (
	"slices"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// lendingWorkflowsScript is a script that starts a worker with one slot. The task of run r uses this slot, and waits
// for children that need it too.
const lendingWorkflowsScript = `
	workflow p NONE a
	workflow c SOFT x
	workflow big SOFT x:slots=2
	workflow plain NONE x
	workflow fill NONE x
	worker one 1 p c plain fill
	trigger r p
	start r.a
	`

func TestAParentLendsItsSlotsToOneChildAtATime(t *testing.T) {
	playWithRestores(t, lendingWorkflowsScript, []scenario{
		{"in turns", `
			trigger k1 c parent=r.a key=1
			trigger k2 c parent=r.a key=2
			? k1.x => ASSIGNED attempt=0 on one PARENT_WORKER
			? k2.x => QUEUED attempt=0
			? slots one => default 1 of 1
			complete k1.x
			? k2.x => ASSIGNED attempt=0 on one PARENT_WORKER
			complete k2.x
			? slots one => default 1 of 1
			complete r.a
			? slots one => default 0 of 1`},
		{"the parent gets them back before other tasks", `
			trigger f fill
			trigger k1 c parent=r.a
			complete k1.x
			? f.x => QUEUED attempt=0
			complete r.a
			? f.x => ASSIGNED...`},
		{"the child is cancelled", `
			trigger k1 c parent=r.a
			cancel k1
			? slots one => default 1 of 1
			trigger f fill
			? f.x => QUEUED attempt=0`},
		{"to a child of the child", `
			trigger k1 c parent=r.a
			start k1.x
			trigger k2 c parent=k1.x
			? k2.x => ASSIGNED attempt=0 on one PARENT_WORKER
			? slots one => default 1 of 1
			complete k2.x
			complete k1.x
			complete r.a
			? slots one => default 0 of 1`},
		{"the parent ends before the child", `
			trigger k1 c parent=r.a
			complete r.a
			? slots one => default 1 of 1
			complete k1.x
			? slots one => default 0 of 1`},
		{"not after the parent has released them", `
			release-slot r.a
			trigger f fill
			trigger k1 c parent=r.a
			? f.x => ASSIGNED...
			? k1.x => QUEUED attempt=0`},
		{"not to a child that is not sticky", `
			trigger k1 plain parent=r.a
			? k1.x => QUEUED attempt=0`},
		{"not to a child that is pinned elsewhere", `
			worker two 1 c
			pause two
			trigger k1 c parent=r.a desired=two
			? k1.x => QUEUED attempt=0`},
		{"only while the worker is live", `
			detach one
			trigger k1 c parent=r.a
			? k1.x => QUEUED attempt=0
			attach one
			? k1.x => ASSIGNED attempt=0 on one PARENT_WORKER`},
		{"to the next task of a pinned child", `
			workflow two SOFT x y<x
			worker one 1 incarnation=z two p
			trigger q p
			start q.a
			trigger k1 two parent=q.a
			complete k1.x
			? k1.y => ASSIGNED attempt=0 on one PINNED`},
	})
}

// While a child uses the slots of its parent, other tasks may use the slots that the child doesn't need. If these are
// still in use when the child ends, the parent continues without slots.
func TestOccupiedSlotsStayLent(t *testing.T) {
	playScenarios(t, []scenario{
		{"the parent ends without taking them back", `
			workflow p NONE a:slots=2
			workflow c SOFT x
			workflow fill NONE x
			worker one 2 p c fill
			trigger r p
			start r.a
			trigger k c parent=r.a
			trigger f fill
			? slots one => default 2 of 2
			complete k.x
			? slots one => default 1 of 2
			complete r.a
			? slots one => default 1 of 2
			complete f.x
			? slots one => default 0 of 2`},
	})
}

// Workers of the Ruby SDK keep a lock for each slot. A task beyond their slots would block the whole worker.
func TestRubyWorkersLendNoSlots(t *testing.T) {
	for sdk, want := range map[string]state.Status{"": state.Assigned, "PYTHON": state.Assigned, "RUBY": state.Queued, "ruby": state.Queued} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playLines("workflow p NONE a", "workflow c SOFT x")
		p.registerWorker(&limpetv1.RegisterWorker{WorkerId: p.nextID(), Name: "one", Sdk: sdk, Actions: []string{"c:x", "p:a"}, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}})
		p.playLines("attach one", "trigger r p", "start r.a", "trigger k c parent=r.a")
		if got := p.task("k.x").Status; got != want {
			t.Errorf("SDK %q: the child is %s, want %s", sdk, got, want)
		}
	}
}

func TestBorrowersAndLenders(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(lendingWorkflowsScript)
	p.playLines("no-scheduler", "worker two 1 p c", "trigger k1 c parent=r.a key=1 priority=1", "trigger k2 c parent=r.a key=2 priority=3", "trigger q p", "assign q.a two")
	v := p.m.View()
	lenders := func(worker string) (out []string) {
		for l := range v.Lenders(state.WorkerID(p.id(worker)), "") {
			out = append(out, p.nameOf(string(l.Run)))
		}
		return out
	}
	if got := lenders("one"); !slices.Equal(got, []string{"r"}) || len(lenders("two")) != 0 {
		t.Errorf("the lenders are %v and %v, want r and none", got, lenders("two"))
	}
	if k, _ := fsm.FindBorrower(v, p.task("r.a"), state.Requirements{}); k == nil || p.nameOf(string(k.Run)) != "k1" {
		t.Errorf("the first to borrow is %+v, want the older child", k)
	}
	if k, _ := fsm.FindBorrower(v, p.task("q.a"), state.Requirements{}); k != nil {
		t.Errorf("%+v borrows from a task run without children", k)
	}
	p.playText("assign k1.x one borrow\n? refusal => none")
	if k, _ := fsm.FindBorrower(p.m.View(), p.task("r.a"), state.Requirements{}); k != nil {
		t.Errorf("%+v borrows slots that are already lent", k)
	}
	p.playText("assign k2.x one borrow\n? refusal => STALE borrow \"k2\": NOTHING_TO_LEND")
}

// Children that can't use the slots of their parent don't hide a later child that can.
func TestBorrowerIsFoundBehindOtherChildren(t *testing.T) {
	for _, before := range []int{0, 15, 16, 40} {
		p := &scenarioPlayer{testCluster: newTestCluster(t)}
		p.playText(lendingWorkflowsScript)
		p.playLines("no-scheduler", "worker wide 2 big")
		for range before {
			p.trigger(&limpetv1.RunSpec{RunId: p.nextID(), Workflow: "big", ParentRunId: p.id("r"), ParentTaskRunId: string(p.task("r.a").ID), ChildKey: p.nextID()})
		}
		p.playLines("trigger k c parent=r.a key=last")
		if k, _ := fsm.FindBorrower(p.m.View(), p.task("r.a"), state.Requirements{}); k == nil || p.nameOf(string(k.Run)) != "k" {
			t.Errorf("behind %d other children the borrower is %+v, want k", before, k)
		}
	}
}

// A worker must learn that a task has ended even if the task no longer holds a slot. Otherwise, the worker would
// continue it.
func TestEndOfTaskWithoutSlotsWakesWorker(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playLines("workflow w NONE a", "worker one 1 w", "trigger r w", "start r.a", "release-slot r.a")
	p.effects = nil
	p.playLines("cancel r")
	if woken := (fsm.Effect{Kind: fsm.WorkerChanged, ID: p.id("one")}); count(p.effects, woken) == 0 {
		t.Errorf("the cancel wakes %v, and not the worker", p.effects)
	}
}

// A HARD child that the parent's worker could not run completely used to wait forever. No child behind it could borrow
// the slots of the parent.
func TestUnpinnableChildDoesNotBlockOthers(t *testing.T) {
	playWithRestores(t, "workflow p NONE a\nworkflow h HARD a b<a\nworkflow o SOFT a\nworker one 1 p o h:a\ntrigger r p\ntrigger c h parent=r.a\ntrigger d o parent=r.a", []scenario{
		{"the other child borrows the slot", "? c.a => QUEUED attempt=0\n? d.a => ASSIGNED attempt=0 on one PARENT_WORKER\n? slots one => default 1 of 1"},
		{"the HARD child runs on another worker", "worker two 1 h\n? c.a => ASSIGNED attempt=0 on two LEAST_LOADED\n? d.a => ASSIGNED attempt=0 on one PARENT_WORKER"},
	})
}

// For one child that no worker accepted, the scheduler used to check all task runs of the parent's worker before every
// entry. With 250,000 task runs, this took 0.25 s.
func TestDurationOfSlotLoans(t *testing.T) {
	b := newTestCluster(t)
	b.registerWorkflow("w", 0, []taskSpec{{name: "a"}})
	b.registerWorkflow("c", limpetv1.Strategy_STRATEGY_SOFT, []taskSpec{{name: "a", opts: map[string]string{"label": "no=x", "required": "x"}}})
	b.registerNamedWorker("x", 100, nil, "w:a", "c:a")
	b.attach("x", "n")
	runs := generate(50, func(int) string { return b.nextID() })
	for _, run := range runs {
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: run, Workflow: "w"}))
	}
	for _, parent := range []string{runs[7], runs[7], runs[3]} {
		b.apply(triggerCommand(&limpetv1.RunSpec{RunId: b.nextID(), Workflow: "c", ParentTaskRunId: parent, ChildKey: b.nextID()}))
	}
	var got []string
	for p := range b.m.View().Lenders(state.WorkerID(b.id("x")), "") {
		got = append(got, string(p.ID))
	}
	if len(got) != 2 || got[0] != runs[3] || got[1] != runs[7] {
		t.Errorf("the parents that can lend slots are %q, want %q and %q", got, runs[3], runs[7])
	}
}

func TestParentIsVisitedOnlyWhileItCanLend(t *testing.T) {
	p := &scenarioPlayer{testCluster: newTestCluster(t)}
	p.playText(lendingWorkflowsScript)
	p.playLines("no-scheduler", "trigger k1 c parent=r.a key=1", "trigger k2 c parent=r.a key=2")
	for _, step := range []struct {
		line    string
		canLend bool
	}{
		{"assign k1.x one borrow", false},
		{"complete k1.x", true},
		{"cancel k2", false},
		{"trigger k3 c parent=r.a key=3", true},
		{"release-slot r.a", false},
	} {
		p.playLines(step.line)
		if _, isVisited := p.m.Peek().NextWorkerToVisit(""); isVisited != step.canLend {
			t.Errorf("after %q, the scheduler visits the worker: %t, want %t", step.line, isVisited, step.canLend)
		}
	}
}
