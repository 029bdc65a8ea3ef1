package scheduler_test

import (
	"fmt"
	"strings"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	labels "github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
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
func TestPinnedTaskDoesNotBlockItsCohort(t *testing.T) {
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
func TestLatePinDoesNotBlockItsCohort(t *testing.T) {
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

// Workers that don't meet a required label wish are excluded, for every comparator. If the wish is optional, the
// scheduler only prefers workers that meet it.
func TestLabelComparators(t *testing.T) {
	of := map[string]*limpetv1.Label{
		"none": nil, "text": {Key: "k", Text: "5"}, "other text": {Key: "k", Text: "6"},
		"less": {Key: "k", IsNumber: true, Number: 4}, "number": {Key: "k", IsNumber: true, Number: 5}, "more": {Key: "k", IsNumber: true, Number: 6},
	}
	for comparator := range limpetv1.Comparator_name {
		for _, wished := range []string{"text", "number"} {
			for name, have := range of {
				wish := &limpetv1.LabelWish{Label: of[wished], Comparator: limpetv1.Comparator(comparator), Weight: 10}
				var its []*limpetv1.Label
				if have != nil {
					its = append(its, have)
				}
				meets := labels.Wishes([]*limpetv1.LabelWish{wish})[0]
				holds := meets.IsMetBy(labels.All(its))
				for _, required := range []bool{false, true} {
					wish.Required = required
					w := schedulertest.NewMachine(t)
					w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
					w.AddWorker(1, its, "w:a")
					w.Trigger("w", func(s *limpetv1.RunSpec) { s.Labels = []*limpetv1.LabelWish{wish} })
					want := ""
					switch {
					case holds:
						want = scheduler.ReasonLabels
					case !required:
						want = scheduler.ReasonLeastLoaded
					}
					got := ""
					for _, a := range w.Decide() {
						got = a.GetReason()
					}
					if got != want {
						t.Errorf("%s %s, required %t, worker with %s: %q, want %q", limpetv1.Comparator(comparator), wished, required, name, got, want)
					}
				}
			}
		}
	}
}

// Task runs that are still blocked by their parents need no slots yet, so a run can start on a worker that has no room
// for all of its tasks.
func TestBlockedTasksNeedNoSlots(t *testing.T) {
	for _, sticky := range []limpetv1.Strategy{limpetv1.Strategy_STRATEGY_SOFT, limpetv1.Strategy_STRATEGY_HARD} {
		for free := int32(1); free <= 3; free++ {
			w := schedulertest.NewMachine(t)
			w.RegisterWorkflow("fill", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
			w.RegisterWorkflow("chain", sticky, &limpetv1.TaskDefinition{Name: "a"},
				&limpetv1.TaskDefinition{Name: "b", Parents: []string{"a"}}, &limpetv1.TaskDefinition{Name: "c", Parents: []string{"b"}})
			w.AddWorker(3, nil, "chain:a", "chain:b", "chain:c", "fill:a")
			for range 3 - free {
				w.Trigger("fill")
			}
			w.AssignAll()
			w.Trigger("chain")
			if got := w.Decide(); len(got) != 1 {
				t.Errorf("%s with %d of 3 slots free: got %d assignments, want 1 for the first task", sticky, free, len(got))
			}
		}
	}
}

// If several workers are equally loaded, the scheduler chooses the one whose last assignment was the longest ago.
// Workers without assignments come first, by ID. This also holds if the workers have different labels.
func TestEquallyLoadedWorkersAlternate(t *testing.T) {
	for _, alike := range []bool{true, false} {
		w := schedulertest.NewMachine(t)
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
		var workers []string
		for i := range 3 {
			var group []*limpetv1.Label
			if !alike {
				group = []*limpetv1.Label{{Key: "group", Text: fmt.Sprint(i * 2 % 3)}}
			}
			workers = append(workers, w.AddWorker(9, group, "w:a"))
		}
		for turn := range 9 {
			id := w.Trigger("w")
			got := w.Decide()
			if len(got) != 1 || got[0].GetWorkerId() != workers[turn%3] {
				t.Fatalf("alike %t, turn %d: %v, want worker %s", alike, turn, got, workers[turn%3])
			}
			w.AssignAll()
			// Make the worker idle again, so that only the time of its last assignment differs.
			w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: id}}})
		}
	}
}

// The worker with the best label score wins, in whatever order the scheduler examines the workers.
func TestBestLabelScoreWins(t *testing.T) {
	for best := range 6 {
		w := schedulertest.NewMachine(t)
		wishes := []*limpetv1.LabelWish{}
		for i := range 6 {
			wishes = append(wishes, schedulertest.NewWish(fmt.Sprint("group", i), "yes", int32(1+(i-best+6)%6), false))
		}
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", Labels: wishes})
		var workers []string
		for i := range 6 {
			workers = append(workers, w.AddWorker(1, []*limpetv1.Label{schedulertest.NewLabel(fmt.Sprint("group", i), "yes")}, "w:a"))
		}
		for turn := range 6 {
			w.Trigger("w")
			want := workers[(best+5-turn)%6]
			if got := w.Decide(); len(got) != 1 || got[0].GetWorkerId() != want {
				t.Errorf("turn %d: got assignments %v, want one to the best free worker %s", turn, got, want)
			}
			w.AssignAll()
		}
	}
}

// The first assignment of a run also pins the run.
func TestPlacementOfFirstTask(t *testing.T) {
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b\nflow h HARD a b", []placementCase{
		{"SOFT prefers a worker with room for all queued tasks", "worker busy 4 w x\nrun q x\nsettle\nworker idle 1 w\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
		{"SOFT waits for a large worker that is busy", "worker large 2 w x\nrun q x\nsettle\nworker small 1 w\nrun r w", ""},
		{"SOFT stops waiting after a while", "worker large 2 w x\nrun q x\nsettle\nworker small 1 w\nrun r w\nsleep 500ms", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a paused worker", "worker large 2 w\npause large\nworker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a lost worker", "worker large 2 w\nlose large\nworker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait for a worker without a required label", "worker large 2 w\nworker small 1 zone=a w\nrun r w need=zone:a", "r.a on small LEAST_LOADED"},
		{"SOFT does not wait if no worker is large enough", "worker small 1 w\nrun r w", "r.a on small LEAST_LOADED"},
		{"HARD does not wait for room for all tasks", "worker large 2 h x\nrun q x\nsettle\nworker small 1 h\nrun r h", "r.a on small LEAST_LOADED"},
		{"SOFT prefers a worker that can run all tasks", "worker all 4 w x\nrun q x\nsettle\nworker part 4 w:a\nrun r w", "r.a on all LEAST_LOADED, r.b on all PINNED"},
		{"SOFT accepts a worker that can run the first task", "worker part 4 w:a\nrun r w", "r.a on part LEAST_LOADED"},
		{"SOFT accepts such a worker if better ones are full", "worker all 1 w x\nrun q x\nsettle\nworker part 4 w:a\nrun r w\nsleep 500ms", "r.a on part LEAST_LOADED"},
		{"HARD needs a worker that can run all tasks", "worker all 4 h x\nrun q x\nsettle\nworker part 4 h:a\nrun r h", "r.a on all LEAST_LOADED, r.b on all PINNED"},
		{"HARD waits for such a worker", "worker part 4 h:a\nrun r h", ""},
		{"finished tasks need no room", "worker busy 2 w x\nrun q x\nsettle\nworker idle 1 w\nrun r w\ncancel r.b", "r.a on idle LEAST_LOADED"},
	})
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b c\nworker busy 4 w x\nrun q x\nsettle", []placementCase{
		{"room for three queued tasks", "worker idle 2 w\nrun r w", "r.a on busy LEAST_LOADED, r.c on busy PINNED, r.b on busy PINNED"},
	})
	checkPlacements(t, "flow x NONE a\nflow w SOFT a b*1+1\nworker busy 4+1 w x\nrun q x\nsettle", []placementCase{
		{"room for each slot type", "worker idle 4 w\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
		{"slot type that is fully in use", "flow g NONE a*1+1\nworker idle 19+1 w g\nrun y g\nsettle\nrun r w", "r.a on busy LEAST_LOADED, r.b on busy PINNED"},
	})
}

// A child run starts on its parent's worker if that worker can run it now. Otherwise it starts elsewhere.
func TestPlacementOfChildRuns(t *testing.T) {
	checkPlacements(t, "flow p NONE a\nflow n NONE a\nflow w SOFT a b<a\nflow h HARD a b<a", []placementCase{
		{"SOFT on its parent's worker", "worker one 3 p w\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER"},
		{"HARD on its parent's worker", "worker one 3 p h\nrun r p\nsettle\nworker two 3 h\nrun c h child=r.a", "c.a on one PARENT_WORKER"},
		{"NONE on any worker", "worker one 3 p n\nrun r p\nsettle\nworker two 3 n\nrun c n child=r.a", "c.a on two LEAST_LOADED"},
		{"parent's worker cannot run it", "worker one 3 p\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on two LEAST_LOADED"},
		{"SOFT where only the first task can run", "worker one 3 p w:a\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER"},
		{"HARD not where only the first task can run", "worker one 3 p h:a\nrun r p\nsettle\nworker two 3 h\nrun c h child=r.a", "c.a on two LEAST_LOADED"},
		{"with its parent's slots if the worker is full", "worker one 1 p w\nrun r p\nsettle\nworker two 3 w\nrun c w child=r.a", "c.a on one PARENT_WORKER borrowed"},
		{"with its parent's slots if it is pinned to the worker", "worker one 1 p w\nrun r p\nsettle\nrun c w child=r.a on=one", "c.a on one PINNED borrowed"},
		{
			"with its parent's slots if another run has just filled the worker",
			"flow o NONE a\nworker one 2 o p w\nrun r p\nsettle\nworker two 1 n\nrun x n priority=3\nrun y o priority=3\nrun c w child=r.a",
			"x.a on two LEAST_LOADED, y.a on one LEAST_LOADED, c.a on one PARENT_WORKER borrowed",
		},
	})
}

// A parent lends its slots to one child at a time. Other task runs may use the slots that the child doesn't need.
func TestBorrowedSlots(t *testing.T) {
	checkPlacements(t, "flow p NONE a\nflow big NONE a*3\nflow w SOFT a\nflow o NONE a", []placementCase{
		{"two parents on the same worker", "worker one 2 p w\nrun r p\nrun q p\nsettle\nrun c w child=r.a\nrun d w child=q.a", "c.a on one PARENT_WORKER borrowed, d.a on one PARENT_WORKER borrowed"},
		{"only one child at a time", "worker one 1 p w\nrun r p\nsettle\nrun c w child=r.a\nsettle\nrun d w child=r.a", ""},
		{
			"other runs use the slots that the child leaves free", "worker one 4 big w o\nrun r big\nsettle\nrun y o priority=3\nrun c w child=r.a\nrun z o",
			"y.a on one LEAST_LOADED, c.a on one PARENT_WORKER borrowed, z.a on one LEAST_LOADED",
		},
	})
}

// The scheduler chooses the worker with the highest weight of preferred labels. Of several, it chooses the least
// loaded.
func TestChoiceByLabelsAndLoad(t *testing.T) {
	checkPlacements(t, "flow x NONE a\nflow w NONE a", []placementCase{
		{"higher label score", "worker one 9 zone=a w\nworker two 9 zone=b w\nrun r w like=zone:a:1 like=zone:b:2", "r.a on two LABEL_WEIGHT"},
		{"same label score, lower load", "worker one 2 zone=a rack=1 w x\nrun q x\nsettle\nworker two 2 zone=a rack=2 w\nrun r w like=zone:a:5", "r.a on two LABEL_WEIGHT"},
		{"no worker with a negative score", "worker one 9 zone=a w\nworker two 9 w\nrun r w like=zone:a:-5", "r.a on two LEAST_LOADED"},
		{"negative score if there is no other worker", "worker one 9 zone=a w\nrun r w like=zone:a:-5", "r.a on one LEAST_LOADED"},
		{"least negative score", "worker one 9 zone=a w\nworker two 9 zone=b w\nrun r w like=zone:a:-5 like=zone:b:-2", "r.a on two LEAST_LOADED"},
		{"lower share of slots in use", "worker one 9 w x\nrun q x\nsettle\nworker two 3 w x\nrun p x\nsettle\nrun r w", "r.a on one LEAST_LOADED"},
		{"particular worker among equal ones", "worker one 1 limpet.place=there w\nworker two 1 limpet.place=here w\nrun r w need=limpet.place:here", "r.a on two LEAST_LOADED"},
		{"idle worker with very many slots", "flow h NONE a*3000\nworker one 3000 w x h\nworker two 3000 w x h\nrun p x\nrun q x\nsettle\ndone q.a\nrun r h", "r.a on two LEAST_LOADED"},
		{"busy worker before an unstable one", "worker one 3 w x\nworker two 3 w x\nrun q x\nsettle\nlose two\nattach two\nlose two\nattach two\nlose two\nattach two\nrun r w", "r.a on one LEAST_LOADED"},
	})
	checkPlacements(t, "flow h HARD a b<a need=limpet.place:here c<a\nflow s SOFT a b<a need=limpet.place:here c<a\nworker one 1 limpet.place=there h s\nworker two 1 limpet.place=here h s", []placementCase{
		{"HARD on the worker that a later task requires", "run r h", "r.a on two LEAST_LOADED"},
		{"SOFT on the worker that a later task requires", "run r s", "r.a on two LEAST_LOADED"},
	})
}

// A run that no worker can take must not block other runs of its workflow that ask for other labels.
func TestUnplaceableRunDoesNotBlockOtherLabels(t *testing.T) {
	for _, sticky := range []string{"NONE", "SOFT", "HARD"} {
		checkPlacements(t, "flow w "+sticky+" a b<a\nworker one 9 zone=a w", []placementCase{
			{sticky, "run r w need=zone:b\nrun q w need=zone:a\nrun p w", "q.a on one LEAST_LOADED, p.a on one LEAST_LOADED"},
		})
	}
}

// A child that can borrow its parent's slots must not wait behind siblings that can't, or that don't need to.
func TestChildCanBorrowBehindSiblings(t *testing.T) {
	checkPlacements(t, "flow p HARD a*1+1\nflow w SOFT a b\nflow h HARD a b<a\nflow o SOFT a", []placementCase{
		{
			"sibling finds room on another worker", "worker one 2+1 p w:b\nworker two 1 w:a\nrun r p\nsettle\nrun c w child=r.a\nrun d p child=r.a",
			"d.a on one PARENT_WORKER borrowed, c.a on two LEAST_LOADED",
		},
		{"HARD sibling cannot run all tasks there", "worker one 1+1 p h:a o\nrun r p\nsettle\nrun c h child=r.a\nrun d o child=r.a", "d.a on one PARENT_WORKER borrowed"},
		{"HARD sibling cannot run all tasks there, but has room", "worker one 2+1 p h:a\nrun r p\nsettle\nrun c h child=r.a\nrun d p child=r.a", "d.a on one PARENT_WORKER borrowed"},
	})
}
