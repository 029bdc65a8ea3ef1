package scheduler_test

import (
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// addLabelledWorker registers a worker with a label for its place, and with slots of the types "default" and "gpu".
func addLabelledWorker(w *schedulertest.Machine, place string, units, gpus int32, actions ...string) string {
	w.TB.Helper()
	id := w.NewID()
	w.Apply(
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: schedulertest.Tenant, WorkerId: id, Name: id, Actions: actions, Labels: []*limpetv1.Label{schedulertest.NewLabel("limpet.place", place)},
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: units}, {Type: "gpu", Units: gpus}},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: "s" + id}}},
	)
	return id
}

// The scheduler must find a worker that fits, even behind many idle workers that don't.
func TestFittingWorkerBehindManyIdleOnes(t *testing.T) {
	const many = 200
	gpu := []*limpetv1.SlotRequest{{Type: "gpu", Units: 1}}
	for _, c := range []struct {
		name  string
		slots []*limpetv1.SlotRequest
		crowd func(w *schedulertest.Machine) (fits string)
		wish  []*limpetv1.LabelWish
	}{
		{"others are too small", []*limpetv1.SlotRequest{{Type: "default", Units: 2}}, func(w *schedulertest.Machine) string {
			for range many {
				addLabelledWorker(w, "there", 1, 1, "w:a")
			}
			return addLabelledWorker(w, "here", 2, 1, "w:a")
		}, nil},
		{"others have no free GPU", gpu, func(w *schedulertest.Machine) string {
			all := []string{"cpu:a", "gpu:a", "w:a"}
			w.RegisterWorkflow("cpu", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 4}}})
			w.RegisterWorkflow("gpu", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a", Slots: gpu})
			id := addLabelledWorker(w, "here", 8, 1, all...)
			w.Trigger("cpu")
			w.AssignAll()
			for range many {
				addLabelledWorker(w, "there", 8, 1, all...)
				w.Trigger("gpu")
			}
			w.AssignAll()
			return id
		}, nil},
		{"a particular worker is required", gpu, func(w *schedulertest.Machine) string {
			for range many {
				addLabelledWorker(w, "there", 1, 1, "w:a")
			}
			return addLabelledWorker(w, "here", 1, 1, "w:a")
		}, []*limpetv1.LabelWish{schedulertest.NewWish("limpet.place", "here", 0, true)}},
	} {
		for _, sticky := range []limpetv1.Strategy{limpetv1.Strategy_STRATEGY_NONE, limpetv1.Strategy_STRATEGY_SOFT, limpetv1.Strategy_STRATEGY_HARD} {
			t.Run(c.name+"/"+sticky.String(), func(t *testing.T) {
				w := schedulertest.NewMachine(t)
				w.RegisterWorkflow("w", sticky, &limpetv1.TaskDefinition{Name: "a", Slots: c.slots})
				want := c.crowd(w)
				w.Trigger("w", func(s *limpetv1.RunSpec) { s.Labels = c.wish })
				if got := w.Decide(); len(got) != 1 || got[0].GetWorkerId() != want {
					t.Errorf("got assignments %v, want one to worker %s", got, want)
				}
			})
		}
	}
}

// A child borrows its parent's slots only if the worker has no other room. If another run takes that room in the same
// call of Decide, this call must let the child borrow the slots.
func TestChildBorrowsSlotsInSamePass(t *testing.T) {
	w := schedulertest.NewMachine(t)
	for _, name := range []string{"child", "other", "parent"} {
		w.RegisterWorkflow(name, limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	}
	w.AddWorker(2, nil, "child:a", "other:a", "parent:a")
	parent := w.Trigger("parent")
	w.AssignAll()
	w.Trigger("child", func(s *limpetv1.RunSpec) { s.ParentRunId, s.ParentTaskRunId = parent, parent })
	w.Trigger("other", func(s *limpetv1.RunSpec) { s.Priority = 3 })
	if got := w.Decide(); len(got) != 2 || got[0].GetBorrow() || !got[1].GetBorrow() {
		t.Errorf("got assignments %v, want the other run's, then the child's with its parent's slots", got)
	}
}

// Task runs with the same requirements form a queue. The first one can leave the queue without an assignment, because
// another task has pinned its run to a worker. The scheduler must then go on with the rest of the queue.
func TestPinnedTaskDoesNotBlockItsClass(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	w.AddWorker(1, nil, "w:a")
	w.AddWorker(1, nil, "w:b")
	w.Trigger("w")
	w.Trigger("w")
	if got := w.Decide(); len(got) != 2 {
		t.Errorf("got %d assignments, want one for each run: %v", len(got), got)
	}
}

// A child that borrows the slots of its parent may need only some of them. The same call of Decide must offer the rest
// to other tasks of the child's run, and to other runs.
func TestUnusedParentSlotsAreAssigned(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("child", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	w.RegisterWorkflow("other", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.RegisterWorkflow("parent", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 3}}})
	w.AddWorker(3, nil, "child:a", "child:b", "other:a", "parent:a")
	parent := w.Trigger("parent")
	w.AssignAll()
	w.Trigger("other")
	w.Trigger("child", func(s *limpetv1.RunSpec) { s.ParentRunId, s.ParentTaskRunId = parent, parent })
	if got := w.Decide(); len(got) != 3 {
		t.Errorf("got %d assignments, want two for the child and one for the other run: %v", len(got), got)
	}
}

// A child that borrows its parent's slots pins its run to that worker. The same call of Decide must assign the other
// task runs of the run if there is room.
func TestSiblingsOfBorrowingChildAreAssigned(t *testing.T) {
	w := schedulertest.NewMachine(t)
	gpu := []*limpetv1.SlotRequest{{Type: "default", Units: 1}, {Type: "gpu", Units: 2}}
	w.RegisterWorkflow("child", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a", Slots: gpu}, &limpetv1.TaskDefinition{Name: "b"})
	w.RegisterWorkflow("parent", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a", Slots: gpu})
	addLabelledWorker(w, "here", 2, 2, "child:a", "child:b", "parent:a")
	parent := w.Trigger("parent")
	w.AssignAll()
	w.Trigger("child", func(s *limpetv1.RunSpec) { s.ParentRunId, s.ParentTaskRunId = parent, parent })
	if got := w.Decide(); len(got) != 2 {
		t.Errorf("got %d assignments for the child, want 2: %v", len(got), got)
	}
}

// A parent may wait for any of its children. A child that the parent's worker can't run must not keep the others from
// borrowing the parent's slots.
func TestUnfitChildDoesNotBlockSiblings(t *testing.T) {
	w := schedulertest.NewMachine(t)
	for _, name := range []string{"child", "foreign", "parent"} {
		w.RegisterWorkflow(name, limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	}
	w.AddWorker(1, nil, "child:a", "parent:a")
	parent := w.Trigger("parent")
	w.AssignAll()
	spawned := func(s *limpetv1.RunSpec) { s.ParentRunId, s.ParentTaskRunId = parent, parent }
	w.Trigger("foreign", spawned)
	child := w.Trigger("child", spawned)
	if got := w.Decide(); len(got) != 1 || got[0].GetTaskRunId() != child || !got[0].GetBorrow() {
		t.Errorf("got assignments %v, want one for the second child with its parent's slots", got)
	}
}

// Tasks of one run can have different actions. The cached workers for the first task must not be used for the others.
func TestTasksOfRunCanUseDifferentWorkers(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	lost := w.AddWorker(1, nil, "w:a", "w:b")
	id := w.Trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = lost })
	first, _ := w.FSM.View().Run(state.RunID(id))
	w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_CancelTasks{CancelTasks: &limpetv1.CancelTasks{TenantId: schedulertest.Tenant, Ids: []string{string(first.Tasks[1])}}}})
	w.AssignAll()
	at, _ := w.FSM.View().Worker(state.WorkerID(lost))
	w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: lost, Epoch: at.Lease.Epoch, Session: string(at.Lease.Session)}}})
	both, other := w.AddWorker(1, nil, "w:a", "w:b"), w.AddWorker(1, nil, "w:b")
	w.Trigger("w")
	if got := w.Decide(); len(got) != 2 || got[0].GetWorkerId() != both || got[1].GetWorkerId() != other {
		t.Errorf("got assignments %v, want the first run on the worker with both actions, and one task run on the other worker", got)
	}
}

// makeUnstable ends the lease of a worker so often that the scheduler uses the worker only as the last choice.
func makeUnstable(w *schedulertest.Machine, id string) {
	w.TB.Helper()
	for range 20 {
		at, _ := w.FSM.View().Worker(state.WorkerID(id))
		w.Apply(
			&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{WorkerId: id, Epoch: at.Lease.Epoch, Session: string(at.Lease.Session), Reason: "test", Why: fsm.ReasonToProto(cause.Quote("test"))}}},
			&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: "s" + id}}},
		)
	}
	if at, _ := w.FSM.View().Worker(state.WorkerID(id)); at.QuietUntil == 0 {
		w.TB.Fatal("the worker is not quiet")
	}
}

// A worker that has lost its lease too often is used only if no other worker fits. Free workers that are too small
// don't count as others.
func TestUnstableWorkerIsLastChoice(t *testing.T) {
	for others := range 3 {
		w := schedulertest.NewMachine(t)
		w.RegisterWorkflow("fill", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 2}}})
		for range others {
			w.AddWorker(2, nil, "fill:a", "w:a")
			w.Trigger("fill")
		}
		w.AssignAll() // after this, each worker has one free slot
		id := w.AddWorker(2, nil, "fill:a", "w:a")
		makeUnstable(w, id)
		w.Trigger("w")
		if got := w.Decide(); len(got) != 1 || got[0].GetWorkerId() != id {
			t.Errorf("with %d workers that have one free slot: got assignments %v, want one to the unstable worker", others, got)
		}
		steady := w.AddWorker(2, nil, "fill:a", "w:a")
		if got := w.Decide(); len(got) != 1 || got[0].GetWorkerId() != steady {
			t.Errorf("with a stable worker that has room: got assignments %v, want one to the stable worker", got)
		}
	}
}

// The first of several runs with the same requirements may wait for a worker with room for all of its tasks. If another
// of its tasks then finds a worker, the same call of Decide must try the runs behind it again.
func TestLatePinDoesNotBlockItsClass(t *testing.T) {
	for _, c := range [][2]string{{"a", "b"}, {"b", "a"}} { // try both orders of the two tasks in the queues
		waits, goes := c[0], c[1]
		s := schedulertest.NewScript(t)
		s.Play("flow x NONE a\nflow w SOFT a b\nworker large 2 x w:" + waits + "\nrun q x\nsettle\nworker small 1 w:" + waits + "\nworker other 2 x w:" + goes)
		s.Play("run r1 w priority=3\nrun r2 w priority=2\ncancel r2." + goes + "\nrun p x")
		if got, want := assignments(s), "r2."+waits+" on small"; !strings.Contains(got, want) {
			t.Errorf("%s waits: got assignments %q, want them to include %q", waits, got, want)
		}
	}
}

// A SOFT run waits a little for a worker with room for all of its tasks, however many smaller workers there are. A run
// without a strategy does not.
func TestSoftRunWaitsForLargeWorker(t *testing.T) {
	for sticky, want := range map[string]int{"SOFT": 0, "NONE": 2} {
		for n := range 4 { // another label changes the position of the large worker among the others
			s := schedulertest.NewScript(t)
			s.Play(fmt.Sprintf("flow x NONE a\nflow w %s a b\nworker large 2 group=large%d w x\nrun q x\nrun q x\nsettle", sticky, n))
			for i := range 6 {
				s.Play(fmt.Sprintf("worker small%d 1 group=%d w", i, i))
			}
			s.Play("run r w")
			if got := s.Decide(); len(got) != want {
				t.Errorf("%s: got assignments %v, want %d", sticky, got, want)
			}
		}
	}
}

// A parent whose child can't run on its worker must not keep the children of other parents from borrowing slots.
func TestUnfitChildDoesNotBlockOtherParents(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow parent SOFT a\nflow foreign SOFT a\nflow child SOFT a\nworker one 3 parent child\nrun p parent\nrun q parent\nrun o parent\nsettle\n" +
		"run f foreign child=p.a\nrun c child child=q.a\nrun g foreign child=o.a")
	if got, want := assignments(s), "c.a on one PARENT_WORKER borrowed"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
