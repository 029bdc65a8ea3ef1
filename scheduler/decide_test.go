package scheduler_test

import (
	"fmt"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// placementCase is a test case: commands for a schedulertest.Script, and the assignments that the scheduler should make
// after them.
type placementCase struct {
	name  string
	given string
	want  string // in the format of the function assignments
}

// checkPlacements runs each test case as a subtest. Each subtest runs the commands in before first.
func checkPlacements(t *testing.T, before string, all []placementCase) {
	t.Helper()
	for _, c := range all {
		t.Run(c.name, func(t *testing.T) {
			s := schedulertest.NewScript(t)
			s.Play(before + "\n" + c.given)
			if got := assignments(s); got != c.want {
				t.Errorf("got\n  %q, want\n  %q", got, c.want)
			}
		})
	}
}

// assignments lists the assignments that the scheduler would make now, as RUN.TASK on WORKER REASON.
func assignments(s *schedulertest.Script) string {
	var out []string
	v := s.FSM.View()
	for _, c := range scheduler.Plan(v) {
		a := c.GetAssign()
		if a == nil {
			out = append(out, "a verdict")
			continue
		}
		t, _ := v.TaskRun(state.TaskRunID(a.GetTaskRunId()))
		text := fmt.Sprintf("%s.%s on %s %s", s.NameOf(string(t.Run)), v.Task(t).Name, s.NameOf(a.GetWorkerId()), a.GetReason())
		if a.GetBorrow() {
			text += " borrowed"
		}
		if a.GetMovePin() != (a.GetReason() == scheduler.ReasonPinMoved) {
			text += " with the wrong pin"
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

// decideWithSteps calls Decide with the given number of steps until nothing is left to do, and returns the runs that
// were assigned.
func decideWithSteps(s *schedulertest.Script, steps int) (runs []string) {
	s.TB.Helper()
	draft := s.FSM.Draft(s.FSM.Stamp())
	var at state.Cursor
	for n := 0; n == 0 || at != (state.Cursor{}); n++ {
		if n > 1000 {
			s.TB.Fatalf("not finished after %d passes", n)
		}
		at = scheduler.DecideWithin(draft, at, steps)
	}
	for _, c := range draft.Entry().Commands {
		t, _ := draft.View().TaskRun(state.TaskRunID(c.GetAssign().GetTaskRunId()))
		runs = append(runs, s.NameOf(string(t.Run)))
	}
	return runs
}

func TestRequiredLabelsThenWeightThenLoad(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{
		Name: "a", Labels: []*limpetv1.LabelWish{schedulertest.NewWish("gpu", "yes", 100, true), schedulertest.NewWish("zone", "b", 50, false)},
	})
	w.AddWorker(9, []*limpetv1.Label{schedulertest.NewLabel("zone", "b")}, "w:a") // idle and in the preferred zone, but without a GPU
	far := w.AddWorker(9, []*limpetv1.Label{schedulertest.NewLabel("gpu", "yes")}, "w:a")
	near := w.AddWorker(2, []*limpetv1.Label{schedulertest.NewLabel("gpu", "yes"), schedulertest.NewLabel("zone", "b")}, "w:a")
	want := []string{near, near, far, far}
	for range want {
		w.Trigger("w")
	}
	got := w.Decide()
	if len(got) != len(want) {
		t.Fatalf("got %d assignments, want %d", len(got), len(want))
	}
	for i, a := range got {
		if a.GetWorkerId() != want[i] {
			t.Errorf("assignment %d went to %s, want %s", i, a.GetWorkerId(), want[i])
		}
	}
}

func TestLeastLoadedWorkerFirst(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	one, two := w.AddWorker(4, nil, "w:a"), w.AddWorker(4, nil, "w:a")
	for range 6 {
		w.Trigger("w")
	}
	count := map[string]int{}
	for _, a := range w.Decide() {
		count[a.GetWorkerId()]++
	}
	if count[one] != 3 || count[two] != 3 {
		t.Errorf("assignments by worker: %v, want 3 each", count)
	}
}

func TestParallelRootsStartTogether(t *testing.T) {
	w := schedulertest.NewMachine(t)
	for _, s := range []limpetv1.Strategy{limpetv1.Strategy_STRATEGY_SOFT, limpetv1.Strategy_STRATEGY_HARD} {
		name := strings.ToLower(s.String())
		w.RegisterWorkflow(name, s, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	}
	soft, hard := "strategy_soft", "strategy_hard"
	small := w.AddWorker(1, nil, hard+":a", hard+":b", soft+":a", soft+":b")
	large := w.AddWorker(9, nil, hard+":a", hard+":b", soft+":a", soft+":b")
	w.Trigger(soft)
	w.Trigger(hard)
	for _, a := range w.Decide() {
		if a.GetWorkerId() == small {
			t.Errorf("a first task went to the worker that has no room for both")
		}
	}
	if n := len(w.Decide()); n != 4 {
		t.Errorf("got %d assignments, want 4 on %s", n, large)
	}
}

// When a pin moves, the same entry must assign the other queued task runs of the run too. Otherwise, they wait until
// another command creates an entry. This also applies if the scheduler has already examined the new worker for this
// entry.
func TestMovedRunIsAssignedInOnePass(t *testing.T) {
	for lost := range 2 {
		w := schedulertest.NewMachine(t)
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
		ids := []string{w.AddWorker(2, nil, "w:a", "w:b"), w.AddWorker(2, nil, "w:a", "w:b")}
		w.Trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = ids[lost] })
		w.AssignAll()
		at, _ := w.FSM.View().Worker(state.WorkerID(ids[lost]))
		w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
			WorkerId: ids[lost], Epoch: at.Lease.Epoch, Session: string(at.Lease.Session), Reason: "test",
		}}})
		if got := w.Decide(); len(got) != 2 {
			t.Errorf("got %d assignments after the loss of worker %d, want 2: %v", len(got), lost, got)
		}
	}
}

// A run whose pin moves can have a task run that no worker can take yet. The runs behind it must still be assigned.
func TestMovedRunDoesNotBlockOthers(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"},
		&limpetv1.TaskDefinition{Name: "b", Labels: []*limpetv1.LabelWish{schedulertest.NewWish("gpu", "yes", 1, true)}})
	w.RegisterWorkflow("x", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	first := w.AddWorker(9, []*limpetv1.Label{schedulertest.NewLabel("gpu", "yes")}, "w:a", "w:b", "x:a")
	w.Trigger("w")
	w.Trigger("x")
	w.AssignAll()
	w.AddWorker(9, nil, "w:a", "w:b", "x:a")
	lost, _ := w.FSM.View().Worker(state.WorkerID(first))
	w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
		WorkerId: first, Epoch: lost.Lease.Epoch, Session: string(lost.Lease.Session), Reason: "test",
	}}})
	if got := w.Decide(); len(got) != 2 {
		t.Errorf("got %d assignments, want 2: %v", len(got), got)
	}
}

func TestSmallWorkersCauseNoDelay(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	w.AddWorker(1, nil, "w:a", "w:b")
	w.Trigger("w")
	if n := len(w.Decide()); n != 1 {
		t.Errorf("got %d assignments, want 1 without a delay", n)
	}
}

func TestHigherPriorityAndOlderRunsGoFirst(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.RegisterWorkflow("x", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.Trigger("w")
	first := w.Trigger("x", func(s *limpetv1.RunSpec) { s.Priority = 3 })
	second := w.Trigger("w", func(s *limpetv1.RunSpec) { s.Priority = 3 })
	w.AddWorker(2, nil, "w:a", "x:a")
	got := w.Decide()
	if len(got) != 2 || got[0].GetTaskRunId() != first || got[1].GetTaskRunId() != second {
		t.Errorf("got %v, want %s then %s", got, first, second)
	}
}

func TestHardRunsOfFullWorkerAreIgnored(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"})
	gone := w.AddWorker(1, nil, "w:a")
	for range 50 {
		w.Trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = gone })
	}
	w.AssignAll()
	if _, ok := w.FSM.View().NextWorkerToVisit(""); ok || w.FSM.View().HasWork() {
		t.Error("the scheduler examines HARD runs of a full worker, want it to ignore them until a slot is free")
	}
	if n := len(w.Decide()); n != 0 {
		t.Errorf("got %d assignments, want none", n)
	}
}

func TestDecideIsPureAndLimited(t *testing.T) {
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	w.AddWorker(5000, nil, "w:a")
	for range scheduler.MaxAssignments + 10 {
		w.Trigger("w")
	}
	v := w.FSM.View()
	before := v.Hash()
	pass := func() []fsm.Command {
		draft := fsm.Fork(v).Draft(state.Stamp{Instant: v.Now(), Wall: v.Wall()})
		if next := scheduler.Decide(draft, state.Cursor{}); next == (state.Cursor{}) {
			t.Error("got a zero cursor though task runs could still be assigned")
		}
		return draft.Entry().Commands
	}
	one, two := pass(), pass()
	if len(one) == 0 || len(one) > scheduler.MaxAssignments || len(two) != len(one) {
		t.Fatalf("got %d and %d assignments, want up to %d", len(one), len(two), scheduler.MaxAssignments)
	}
	for i := range one {
		if !proto.Equal(one[i], two[i]) {
			t.Fatalf("assignment %d differs between two calls: %v, %v", i, one[i], two[i])
		}
	}
	if v.Hash() != before {
		t.Error("Decide changed the view")
	}
}

// BenchmarkDecide measures the assignment of one task run, with different numbers of workers. Other task runs wait for
// a lost worker.
func BenchmarkDecide(b *testing.B) {
	for _, c := range []struct{ parked, workers int }{{0, 1}, {10_000, 1}, {100_000, 1}, {0, 1_000}, {0, 10_000}} {
		b.Run(fmt.Sprintf("parked=%d/workers=%d", c.parked, c.workers), func(b *testing.B) {
			w := schedulertest.NewMachine(b)
			w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"})
			gone := w.AddWorker(1, nil, "w:a")
			for range c.parked {
				w.Trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = gone })
			}
			w.AssignAll()
			for range c.workers {
				w.AddWorker(4, nil, "w:a")
			}
			w.Trigger("w")
			v := w.FSM.View()
			for b.Loop() {
				if n := len(scheduler.Plan(v)); n != 1 {
					b.Fatalf("got %d assignments, want 1", n)
				}
			}
		})
	}
}

// BenchmarkAbsentWorkers measures the assignment of one task run, while the runs of other workflows, or runs with other
// labels, wait for workers that are not connected. The time must not grow with their number.
func BenchmarkAbsentWorkers(b *testing.B) {
	for _, missing := range []string{"action", "label"} {
		for _, waiting := range []int{0, 20, 200, 2000} {
			b.Run(fmt.Sprintf("missing=%s/waiting=%d", missing, waiting), func(b *testing.B) {
				w := schedulertest.NewMachine(b)
				w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
				w.AddWorker(4, nil, "w:a")
				for i := range waiting {
					if name := fmt.Sprint("other-", i); missing == "action" {
						w.RegisterWorkflow(name, limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
						w.Trigger(name)
					} else {
						w.Trigger("w", func(s *limpetv1.RunSpec) { s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("k", name, 0, true)} })
					}
				}
				w.Trigger("w")
				v := w.FSM.View()
				for b.Loop() {
					if n := len(scheduler.Plan(v)); n != 1 {
						b.Fatalf("got %d assignments, want 1", n)
					}
				}
			})
		}
	}
}

// BenchmarkManyWishes runs the scheduler with 1000 task runs that each require a different label, and 1000 disconnected
// workers that have other labels. The scheduler must not compare each task run with each worker.
func BenchmarkManyWishes(b *testing.B) {
	const many = 1000
	w := schedulertest.NewMachine(b)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	label := func(i int) *limpetv1.Label { return &limpetv1.Label{Key: "k", Text: fmt.Sprint(i)} }
	for i := range many {
		w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: schedulertest.Tenant, WorkerId: w.NewID(), Name: "w", Actions: []string{"w:a"}, Labels: []*limpetv1.Label{label(i)},
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}})
		w.Trigger("w", func(s *limpetv1.RunSpec) {
			s.Labels = []*limpetv1.LabelWish{{Label: label(-i - 1), Required: true}}
		})
	}
	v := w.FSM.View()
	for b.Loop() {
		if n := len(scheduler.Plan(v)); n != 0 {
			b.Fatalf("got %d assignments, want none", n)
		}
	}
}

// BenchmarkManyCohorts measures one call of Decide while many task runs each require a different label. The time must
// stay limited as their number grows.
func BenchmarkManyCohorts(b *testing.B) {
	for _, waiting := range []int{100, 10_000, 100_000} {
		b.Run(fmt.Sprint("waiting=", waiting), func(b *testing.B) {
			w := schedulertest.NewMachine(b)
			w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
			w.AddWorker(4, nil, "w:a")
			for i := range waiting {
				w.Trigger("w", func(s *limpetv1.RunSpec) {
					s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("k", fmt.Sprint(i), 0, true)}
				})
			}
			draft := w.FSM.Draft(w.FSM.Stamp())
			for b.Loop() {
				scheduler.Decide(draft, state.Cursor{})
			}
		})
	}
}

// The scheduler may add only a limited number of commands to one entry, whatever their kind. It adds the rest to the
// next entries.
func TestEntryLimitsAssignments(t *testing.T) {
	for _, c := range []struct{ name, sticky, on string }{{"new runs", "NONE", ""}, {"SOFT runs with a worker", "SOFT", " on=one"}, {"HARD runs with a worker", "HARD", " on=one"}, {"children", "SOFT", ""}} {
		t.Run(c.name, func(t *testing.T) {
			s, many := schedulertest.NewScript(t), scheduler.MaxAssignments+10
			s.Play(fmt.Sprintf("flow p NONE a\nflow w %s a\nworker zero 1 w\nworker one %d p w\n", c.sticky, many))
			if c.name != "children" {
				s.Play(strings.Repeat("run r w"+c.on+"\n", many))
			} else { // the children borrow their parents' slots
				s.Play(strings.Repeat("run r p\n", many) + "settle\nsettle")
				for p := range s.FSM.View().Runs(false) {
					s.Trigger("w", func(spec *limpetv1.RunSpec) {
						spec.ParentRunId, spec.ParentTaskRunId = string(p.ID), string(p.Tasks[0])
					})
				}
				s.Play("run z w on=zero")
				many++
			}
			if got := len(s.Decide()); got != scheduler.MaxAssignments {
				t.Errorf("plan has %d assignments, want %d", got, scheduler.MaxAssignments)
			}
			draft := fsm.Fork(s.FSM.View()).Draft(s.FSM.Stamp())
			if scheduler.Decide(draft, state.Cursor{}); draft.Len() != scheduler.MaxAssignments {
				t.Errorf("entry has %d assignments, want %d", draft.Len(), scheduler.MaxAssignments)
			}
			if got := len(decideWithSteps(s, 1e6)); got != many {
				t.Errorf("got %d assignments in all entries, want %d", got, many)
			}
		})
	}
}

// After each assignment, the scheduler continues with the waiting task run that has the highest priority, even if that
// one needs another worker.
func TestCohortsTakeTurns(t *testing.T) {
	checkPlacements(t, "flow w NONE a\nflow x NONE a\nrun w1 w priority=3\nrun x1 x priority=2\nrun x2 x priority=1\nrun w2 w priority=2\nrun w3 w priority=1", []placementCase{
		{"", "worker one 4 w x", "w1.a on one LEAST_LOADED, x1.a on one LEAST_LOADED, w2.a on one LEAST_LOADED, x2.a on one LEAST_LOADED"},
	})
}

// A command that the state machine rejects is not added to the entry and does not count as a decision.
func TestRejectedCommandDoesNotCount(t *testing.T) {
	s := schedulertest.NewScript(t)
	s.Play("flow w NONE a\nworker one 1 w\nrun r w")
	v := s.FSM.View()
	task, _ := v.TaskRun(state.TaskRunID(s.TaskRunIDOf("r.a")))
	w, _ := v.Worker(state.WorkerID(s.IDsByName["one"]))
	for i, want := range []bool{true, false} { // the second command is refused, because the task run is already assigned
		draft := s.FSM.Draft(s.FSM.Stamp())
		taken, counted := scheduler.Try(draft, fsm.NewAssign(task, w, "", false))
		if taken != want || counted != draft.Len() || (counted == 1) != want {
			t.Errorf("attempt %d: accepted %t, counted %d, but the entry has %d commands", i+1, taken, counted, draft.Len())
		}
	}
}

// BenchmarkFirstAssignments assigns 100 runs that have no worker yet. Every worker can run all of them.
func BenchmarkFirstAssignments(b *testing.B) {
	for name, sticky := range map[string]limpetv1.Strategy{
		"NONE": limpetv1.Strategy_STRATEGY_NONE, "SOFT": limpetv1.Strategy_STRATEGY_SOFT, "HARD": limpetv1.Strategy_STRATEGY_HARD,
	} {
		b.Run(name, func(b *testing.B) {
			const runs = 100
			w := schedulertest.NewMachine(b)
			w.RegisterWorkflow("w", sticky, &limpetv1.TaskDefinition{Name: "a"},
				&limpetv1.TaskDefinition{Name: "b", Parents: []string{"a"}}, &limpetv1.TaskDefinition{Name: "c", Parents: []string{"b"}})
			for range 50 {
				w.AddWorker(10, nil, "w:a", "w:b", "w:c")
			}
			for range runs {
				w.Trigger("w")
			}
			v := w.FSM.View()
			for b.Loop() {
				if n := len(scheduler.Plan(v)); n != runs {
					b.Fatalf("got %d assignments, want %d", n, runs)
				}
			}
		})
	}
}
