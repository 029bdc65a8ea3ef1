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
)

const testTenant = "11111111-1111-4111-8111-111111111111"

// testMachine is a state machine that only the test writes to. The method decide returns what the scheduler would
// assign, and assignAll applies it.
type testMachine struct {
	tb      testing.TB
	machine *fsm.Machine
	lastID  int
}

func newTestMachine(tb testing.TB) *testMachine {
	tb.Helper()
	w := &testMachine{tb: tb, machine: fsm.NewMachine()}
	w.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{TenantId: testTenant, ClusterId: "c", KeyId: "k", Key: []byte{1}, Level: state.NewestLevel}}})
	return w
}

func (w *testMachine) newID() string {
	w.lastID++
	return fmt.Sprintf("00000000-0000-7000-8000-%012x", w.lastID)
}

func (w *testMachine) apply(cmds ...fsm.Command) []fsm.Result {
	w.tb.Helper()
	out := w.machine.ApplyCommands(cmds).Results
	for _, r := range out {
		if r.Refusal != nil {
			w.tb.Fatal(r.Refusal)
		}
	}
	return out
}

func (w *testMachine) registerWorkflow(name string, sticky limpetv1.Strategy, tasks ...*limpetv1.TaskDefinition) {
	w.tb.Helper()
	w.registerWorkflowOf(testTenant, name, sticky, tasks...)
}

func (w *testMachine) registerWorkflowOf(tenant, name string, sticky limpetv1.Strategy, tasks ...*limpetv1.TaskDefinition) {
	w.tb.Helper()
	for _, t := range tasks {
		t.Action = name + ":" + t.GetName()
	}
	raw, err := proto.Marshal(&limpetv1.WorkflowDefinition{Name: name, Sticky: sticky, Tasks: tasks})
	if err != nil {
		w.tb.Fatal(err)
	}
	w.apply(&limpetv1.Command{Kind: &limpetv1.Command_PutWorkflow{PutWorkflow: &limpetv1.PutWorkflow{TenantId: tenant, WorkflowId: w.newID(), VersionId: w.newID(), Definition: raw}}})
}

func (w *testMachine) addWorker(slots int32, labels []*limpetv1.Label, actions ...string) string {
	w.tb.Helper()
	id := w.newID()
	w.apply(
		&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: testTenant, WorkerId: id, Name: id, Actions: actions, Labels: labels, Slots: []*limpetv1.SlotRequest{{Type: "default", Units: slots}},
		}}},
		&limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{WorkerId: id, Node: "node-1", Session: "s" + id}}},
	)
	return id
}

func (w *testMachine) trigger(workflow string, change ...func(*limpetv1.RunSpec)) string {
	w.tb.Helper()
	spec := &limpetv1.RunSpec{RunId: w.newID(), Workflow: workflow, Input: []byte(`{}`)}
	for _, f := range change {
		f(spec)
	}
	return w.apply(&limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{TenantId: testTenant, Runs: []*limpetv1.RunSpec{spec}}}})[0].IDs[0]
}

func (w *testMachine) decide() []*limpetv1.Assign {
	w.tb.Helper()
	var out []*limpetv1.Assign
	for _, c := range scheduler.Plan(w.machine.View()) {
		out = append(out, c.GetAssign())
	}
	return out
}

func (w *testMachine) assignAll() {
	w.tb.Helper()
	w.apply(scheduler.Plan(w.machine.View())...)
}

func newLabel(key, text string) *limpetv1.Label { return &limpetv1.Label{Key: key, Text: text} }

func newWish(key, text string, weight int32, required bool) *limpetv1.LabelWish {
	return &limpetv1.LabelWish{Label: newLabel(key, text), Weight: weight, Required: required}
}

func TestRequiredLabelsThenWeightThenLoad(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{
		Name: "a", Labels: []*limpetv1.LabelWish{newWish("gpu", "yes", 100, true), newWish("zone", "b", 50, false)},
	})
	w.addWorker(9, []*limpetv1.Label{newLabel("zone", "b")}, "w:a") // idle and in the preferred zone, but without a GPU
	far := w.addWorker(9, []*limpetv1.Label{newLabel("gpu", "yes")}, "w:a")
	near := w.addWorker(2, []*limpetv1.Label{newLabel("gpu", "yes"), newLabel("zone", "b")}, "w:a")
	want := []string{near, near, far, far}
	for range want {
		w.trigger("w")
	}
	got := w.decide()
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
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	one, two := w.addWorker(4, nil, "w:a"), w.addWorker(4, nil, "w:a")
	for range 6 {
		w.trigger("w")
	}
	count := map[string]int{}
	for _, a := range w.decide() {
		count[a.GetWorkerId()]++
	}
	if count[one] != 3 || count[two] != 3 {
		t.Errorf("assignments by worker: %v, want 3 each", count)
	}
}

func TestParallelRootsStartTogether(t *testing.T) {
	w := newTestMachine(t)
	for _, s := range []limpetv1.Strategy{limpetv1.Strategy_STRATEGY_SOFT, limpetv1.Strategy_STRATEGY_HARD} {
		name := strings.ToLower(s.String())
		w.registerWorkflow(name, s, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	}
	soft, hard := "strategy_soft", "strategy_hard"
	small := w.addWorker(1, nil, hard+":a", hard+":b", soft+":a", soft+":b")
	large := w.addWorker(9, nil, hard+":a", hard+":b", soft+":a", soft+":b")
	w.trigger(soft)
	w.trigger(hard)
	for _, a := range w.decide() {
		if a.GetWorkerId() == small {
			t.Errorf("a first task went to the worker that has no room for both")
		}
	}
	if n := len(w.decide()); n != 4 {
		t.Errorf("got %d assignments, want 4 on %s", n, large)
	}
}

// When a pin moves, the same entry must assign the other queued task runs of the run too. Otherwise, they wait until
// another command creates an entry. This also applies if the scheduler has already examined the new worker for this
// entry.
func TestMovedRunIsAssignedInOnePass(t *testing.T) {
	for lost := range 2 {
		w := newTestMachine(t)
		w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
		ids := []string{w.addWorker(2, nil, "w:a", "w:b"), w.addWorker(2, nil, "w:a", "w:b")}
		w.trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = ids[lost] })
		w.assignAll()
		at, _ := w.machine.View().Worker(state.WorkerID(ids[lost]))
		w.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
			WorkerId: ids[lost], Epoch: at.Lease.Epoch, Session: string(at.Lease.Session), Reason: "test",
		}}})
		if got := w.decide(); len(got) != 2 {
			t.Errorf("got %d assignments after the loss of worker %d, want 2: %v", len(got), lost, got)
		}
	}
}

// A run whose pin moves can have a task run that no worker can take yet. The runs behind it must still be assigned.
func TestMovedRunDoesNotBlockOthers(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"},
		&limpetv1.TaskDefinition{Name: "b", Labels: []*limpetv1.LabelWish{newWish("gpu", "yes", 1, true)}})
	w.registerWorkflow("x", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	first := w.addWorker(9, []*limpetv1.Label{newLabel("gpu", "yes")}, "w:a", "w:b", "x:a")
	w.trigger("w")
	w.trigger("x")
	w.assignAll()
	w.addWorker(9, nil, "w:a", "w:b", "x:a")
	lost, _ := w.machine.View().Worker(state.WorkerID(first))
	w.apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
		WorkerId: first, Epoch: lost.Lease.Epoch, Session: string(lost.Lease.Session), Reason: "test",
	}}})
	if got := w.decide(); len(got) != 2 {
		t.Errorf("got %d assignments, want 2: %v", len(got), got)
	}
}

func TestSmallWorkersCauseNoDelay(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	w.addWorker(1, nil, "w:a", "w:b")
	w.trigger("w")
	if n := len(w.decide()); n != 1 {
		t.Errorf("got %d assignments, want 1 without a delay", n)
	}
}

func TestHigherPriorityAndOlderRunsGoFirst(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.registerWorkflow("x", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.trigger("w")
	first := w.trigger("x", func(s *limpetv1.RunSpec) { s.Priority = 3 })
	second := w.trigger("w", func(s *limpetv1.RunSpec) { s.Priority = 3 })
	w.addWorker(2, nil, "w:a", "x:a")
	got := w.decide()
	if len(got) != 2 || got[0].GetTaskRunId() != first || got[1].GetTaskRunId() != second {
		t.Errorf("got %v, want %s then %s", got, first, second)
	}
}

func TestHardRunsOfFullWorkerAreIgnored(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"})
	gone := w.addWorker(1, nil, "w:a")
	for range 50 {
		w.trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = gone })
	}
	w.assignAll()
	if _, ok := w.machine.View().NextWorkerToVisit(""); ok || w.machine.View().HasWork() {
		t.Error("the scheduler examines HARD runs of a full worker, want it to ignore them until a slot is free")
	}
	if n := len(w.decide()); n != 0 {
		t.Errorf("got %d assignments, want none", n)
	}
}

func TestDecideIsPureAndLimited(t *testing.T) {
	w := newTestMachine(t)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_SOFT, &limpetv1.TaskDefinition{Name: "a"})
	w.addWorker(5000, nil, "w:a")
	for range scheduler.MaxAssignments + 10 {
		w.trigger("w")
	}
	v := w.machine.View()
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
			w := newTestMachine(b)
			w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_HARD, &limpetv1.TaskDefinition{Name: "a"})
			gone := w.addWorker(1, nil, "w:a")
			for range c.parked {
				w.trigger("w", func(s *limpetv1.RunSpec) { s.DesiredWorker = gone })
			}
			w.assignAll()
			for range c.workers {
				w.addWorker(4, nil, "w:a")
			}
			w.trigger("w")
			v := w.machine.View()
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
				w := newTestMachine(b)
				w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
				w.addWorker(4, nil, "w:a")
				for i := range waiting {
					if name := fmt.Sprint("other-", i); missing == "action" {
						w.registerWorkflow(name, limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
						w.trigger(name)
					} else {
						w.trigger("w", func(s *limpetv1.RunSpec) { s.Labels = []*limpetv1.LabelWish{newWish("k", name, 0, true)} })
					}
				}
				w.trigger("w")
				v := w.machine.View()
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
	w := newTestMachine(b)
	w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	label := func(i int) *limpetv1.Label { return &limpetv1.Label{Key: "k", Text: fmt.Sprint(i)} }
	for i := range many {
		w.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
			TenantId: testTenant, WorkerId: w.newID(), Name: "w", Actions: []string{"w:a"}, Labels: []*limpetv1.Label{label(i)},
			Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}},
		}}})
		w.trigger("w", func(s *limpetv1.RunSpec) {
			s.Labels = []*limpetv1.LabelWish{{Label: label(-i - 1), Required: true}}
		})
	}
	v := w.machine.View()
	for b.Loop() {
		if n := len(scheduler.Plan(v)); n != 0 {
			b.Fatalf("got %d assignments, want none", n)
		}
	}
}

// BenchmarkManyClasses measures one call of Decide while many task runs each require a different label. The time must
// stay limited as their number grows.
func BenchmarkManyClasses(b *testing.B) {
	for _, waiting := range []int{100, 10_000, 100_000} {
		b.Run(fmt.Sprint("waiting=", waiting), func(b *testing.B) {
			w := newTestMachine(b)
			w.registerWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
			w.addWorker(4, nil, "w:a")
			for i := range waiting {
				w.trigger("w", func(s *limpetv1.RunSpec) { s.Labels = []*limpetv1.LabelWish{newWish("k", fmt.Sprint(i), 0, true)} })
			}
			draft := w.machine.Draft(w.machine.Stamp())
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
			s, many := newScriptedMachine(t), scheduler.MaxAssignments+10
			s.play(fmt.Sprintf("flow p NONE a\nflow w %s a\nworker zero 1 w\nworker one %d p w\n", c.sticky, many))
			if c.name != "children" {
				s.play(strings.Repeat("run r w"+c.on+"\n", many))
			} else { // the children borrow their parents' slots
				s.play(strings.Repeat("run r p\n", many) + "settle\nsettle")
				for p := range s.machine.View().Runs(false) {
					s.trigger("w", func(spec *limpetv1.RunSpec) {
						spec.ParentRunId, spec.ParentTaskRunId = string(p.ID), string(p.Tasks[0])
					})
				}
				s.play("run z w on=zero")
				many++
			}
			if got := len(s.decide()); got != scheduler.MaxAssignments {
				t.Errorf("plan has %d assignments, want %d", got, scheduler.MaxAssignments)
			}
			draft := fsm.Fork(s.machine.View()).Draft(s.machine.Stamp())
			if scheduler.Decide(draft, state.Cursor{}); draft.Len() != scheduler.MaxAssignments {
				t.Errorf("entry has %d assignments, want %d", draft.Len(), scheduler.MaxAssignments)
			}
			if got := len(s.decideWithSteps(1e6)); got != many {
				t.Errorf("got %d assignments in all entries, want %d", got, many)
			}
		})
	}
}

// After each assignment, the scheduler continues with the waiting task run that has the highest priority, even if that
// one needs another worker.
func TestClassesTakeTurns(t *testing.T) {
	checkPlacements(t, "flow w NONE a\nflow x NONE a\nrun w1 w priority=3\nrun x1 x priority=2\nrun x2 x priority=1\nrun w2 w priority=2\nrun w3 w priority=1", []placementCase{
		{"", "worker one 4 w x", "w1.a on one LEAST_LOADED, x1.a on one LEAST_LOADED, w2.a on one LEAST_LOADED, x2.a on one LEAST_LOADED"},
	})
}

// A command that the state machine rejects is not added to the entry and does not count as a decision.
func TestRejectedCommandDoesNotCount(t *testing.T) {
	s := newScriptedMachine(t)
	s.play("flow w NONE a\nworker one 1 w\nrun r w")
	v := s.machine.View()
	task, _ := v.TaskRun(state.TaskRunID(s.taskRunIDOf("r.a")))
	w, _ := v.Worker(state.WorkerID(s.idsByName["one"]))
	for i, want := range []bool{true, false} { // the second command is refused, because the task run is already assigned
		draft := s.machine.Draft(s.machine.Stamp())
		taken, counted := scheduler.Try(draft, fsm.NewAssign(task, w, "", false))
		if taken != want || counted != draft.Len() || (counted == 1) != want {
			t.Errorf("attempt %d: accepted %t, counted %d, but the entry has %d commands", i+1, taken, counted, draft.Len())
		}
	}
}
