package scheduler_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// randomCluster returns a state with many runs that need different workers, and many different workers. Some workers
// are lost while runs are pinned to them.
func randomCluster(tb testing.TB, t *rapid.T) *schedulertest.Machine {
	tb.Helper()
	w := schedulertest.NewMachine(tb)
	for i, sticky := range []limpetv1.Strategy{limpetv1.Strategy_STRATEGY_NONE, limpetv1.Strategy_STRATEGY_SOFT, limpetv1.Strategy_STRATEGY_HARD} {
		w.RegisterWorkflow(fmt.Sprint("w", i), sticky, &limpetv1.TaskDefinition{Name: "a"}, &limpetv1.TaskDefinition{Name: "b"})
	}
	kind := rapid.IntRange(0, rapid.IntRange(0, 5).Draw(t, "kinds"))
	workers := rapid.IntRange(1, 12).Draw(t, "workers")
	var ids []string
	for range workers {
		ids = append(ids, w.AddWorker(int32(rapid.SampledFrom([]int{1, 2, 50}).Draw(t, "slots")), []*limpetv1.Label{schedulertest.NewLabel("kind", fmt.Sprint(kind.Draw(t, "have")))},
			"w0:a", "w0:b", "w1:a", "w1:b", "w2:a", "w2:b"))
	}
	for range rapid.IntRange(1, 60).Draw(t, "runs") {
		w.Trigger(fmt.Sprint("w", rapid.IntRange(0, 2).Draw(t, "workflow")), func(s *limpetv1.RunSpec) {
			s.Priority = int32(rapid.IntRange(1, 3).Draw(t, "priority"))
			if rapid.Bool().Draw(t, "wishes") {
				s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("kind", fmt.Sprint(kind.Draw(t, "want")), 1, rapid.Bool().Draw(t, "required"))}
			}
		})
	}
	for range rapid.IntRange(0, 2).Draw(t, "lost") {
		w.AssignAll()
		if lost, _ := w.FSM.View().Worker(state.WorkerID(rapid.SampledFrom(ids).Draw(t, "which"))); lost.Lease.State == state.LeaseLive {
			w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
				WorkerId: string(lost.ID), Epoch: lost.Lease.Epoch, Session: string(lost.Lease.Session), Reason: "test",
			}}})
		}
	}
	return w
}

// If each call of Decide may use only a few steps, several calls are necessary. They must come to an end, and together
// assign all task runs that a single call without a limit would assign.
func TestShortPassesAssignEverything(t *testing.T) {
	testkit.Check(t, func(r *rapid.T) {
		w := randomCluster(t, r)
		steps := rapid.SampledFrom([]int{70, 300, 1e9}).Draw(r, "steps")
		draft := w.FSM.Draft(w.FSM.Stamp())
		var at state.Cursor
		for passes := 0; passes == 0 || at != (state.Cursor{}); passes++ {
			if passes > 1000 {
				r.Fatalf("not finished after %d passes, at %+v", passes, at)
			}
			at = scheduler.DecideWithin(draft, at, steps)
		}
		if left := scheduler.Plan(w.FSM.View()); len(left) > 0 {
			r.Errorf("%d task runs could still be assigned, such as %v", len(left), left[0])
		}
	})
}

// Clients choose how many labels workers have, and how many labels task runs ask for. The leader must not compare all
// of them for one log entry, because other commands wait for the entry.
func TestPassLimitsLabelComparisons(t *testing.T) {
	const many = 600
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.RegisterWorkflow("honest", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	for i := range many {
		w.AddWorker(1, []*limpetv1.Label{schedulertest.NewLabel("k", fmt.Sprint(i))}, "w:a")
		w.Trigger("w", func(s *limpetv1.RunSpec) {
			s.Priority = 3
			s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("k", fmt.Sprint("none ", i), 0, true)}
		})
	}
	w.AddWorker(1, nil, "honest:a")
	w.Trigger("honest")
	var at state.Cursor
	passes, placed := 0, 0
	for ; passes == 0 || at != (state.Cursor{}); passes++ {
		if passes > 100 {
			t.Fatalf("not finished after %d passes, at %+v", passes, at)
		}
		draft := w.FSM.Draft(w.FSM.Stamp())
		at = scheduler.Decide(draft, at)
		placed += draft.Len()
	}
	if placed != 1 {
		t.Errorf("assigned %d task runs, want only the one of workflow honest", placed)
	}
	if want := 2 * many * many / 100_000; passes < want {
		t.Errorf("compared %d wishes with %d workers in %d passes, want at least %d", many, many, passes, want)
	}
}

// The task run with the highest priority is assigned first, even if thousands of others wait for different workers.
func TestHighestPriorityFirstAmongManyCohorts(t *testing.T) {
	const many = 6000
	for _, urgent := range []int{0, many / 2, many - 1} {
		w := schedulertest.NewMachine(t)
		w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
		want := ""
		for i := range many {
			id := w.Trigger("w", func(s *limpetv1.RunSpec) {
				s.Priority = 1
				s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("user", fmt.Sprint(i), 10, false)}
				if i == urgent {
					s.Priority = 2
				}
				if i%2 == 1 && i != urgent { // half of the runs require a label that no worker has
					s.Priority = 3
					s.Labels[0].Required = true
				}
			})
			if i == urgent {
				want = id
			}
		}
		w.AddWorker(1, nil, "w:a")
		run, _ := w.FSM.View().Run(state.RunID(want))
		placed := w.Decide()
		if len(placed) != 1 {
			t.Fatalf("got %d assignments, want 1", len(placed))
		}
		if got := placed[0].GetTaskRunId(); got != string(run.Tasks[0]) {
			t.Errorf("of %d runs, run %d has the highest priority, but another was assigned first", many, urgent)
		}
	}
}

// A cohort is a group of task runs with the same requirements. If one call of Decide has too few steps for all cohorts,
// it spends half of them on the cohorts with the highest priority. The other half goes to the cohorts after the last
// one of the previous call.
func TestCohortsExaminedByPass(t *testing.T) {
	const each = 50 // number of steps for a cohort without free workers; the first cohort needs one more for the worker
	w := schedulertest.NewMachine(t)
	w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a"})
	w.AddWorker(1, nil, "w:a")
	w.Trigger("w")
	w.AssignAll()
	for i := range 10 {
		w.Trigger("w", func(s *limpetv1.RunSpec) {
			s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("k", fmt.Sprint(i), 0, false)}
		})
	}
	draft := w.FSM.Draft(w.FSM.Stamp())
	all, _, _ := scheduler.Heads(draft, state.QueueHead{}, 1e9)
	if len(all) != 10 {
		t.Fatalf("got %d cohorts, want 10", len(all))
	}
	for _, c := range []struct {
		from, steps int
		want        string
	}{
		{-1, 4 * each, "0123"},
		{-1, 4*each - 1, "0123"},
		{-1, 4*each + 2, "01234"},
		{-1, 10 * each, "0123456789"},
		{-1, 10*each + 2, "0123456789 end"},
		{3, 4 * each, "0145"},
		{5, 4 * each, "0167"},
		{7, 4 * each, "0189"},
		{9, 4 * each, "01 end"},
		{8, 4 * each, "019 end"},
		{0, 4 * each, "0123"},
		{1, 4 * each, "0123"},
		{2, 4 * each, "0134"},
		{3, each, "04"},
		{3, 5 * each, "01245"},
	} {
		from := state.QueueHead{}
		if c.from >= 0 {
			from = all[c.from]
		}
		heads, last, end := scheduler.Heads(draft, from, c.steps)
		var places []string
		for _, h := range heads {
			places = append(places, strconv.Itoa(slices.Index(all, h)))
		}
		if want := heads[len(heads)-1]; !end && last != want {
			t.Errorf("after %d in %d steps: next pass starts after %v, want %v", c.from, c.steps, last, want)
		}
		got := strings.Join(places, "")
		if end {
			got += " end"
		}
		if got != c.want {
			t.Errorf("after %d in %d steps: pass examined %s, want %s", c.from, c.steps, got, c.want)
		}
	}
}

// Other commands wait for the log entry while runs are assigned. So the limited number of steps also limits the
// assignments of one call of Decide.
func TestPassLimitsAssignments(t *testing.T) {
	for _, sticky := range []string{"NONE", "SOFT", "HARD"} {
		s := schedulertest.NewScript(t)
		s.Play("flow w " + sticky + " a\nworker one 100 w\n" + strings.Repeat("run r w\n", 100))
		draft := s.FSM.Draft(s.FSM.Stamp())
		if next := scheduler.DecideWithin(draft, state.Cursor{}, 1000); draft.Len() < 5 || draft.Len() > 20 || next == (state.Cursor{}) {
			t.Errorf("%s: assigned %d of 100 runs in 1000 steps, want about one in 50 to 100 steps; next pass starts at %+v", sticky, draft.Len(), next)
		}
	}
}

// The scheduler doesn't look at task runs whose action or labels no connected worker has. It must find them again when
// such a worker appears, however many other workers there are.
func TestTaskRunsWaitWithoutCostForTheirWorker(t *testing.T) {
	for _, others := range []int{0, 1, 31, 32, 40} {
		t.Run(fmt.Sprint(others, " other workers"), func(t *testing.T) {
			w := schedulertest.NewMachine(t)
			expect := func(when string, hasWork bool, assignments int) {
				t.Helper()
				v := w.FSM.View()
				if got := len(w.Decide()); v.HasWork() != hasWork || got != assignments {
					t.Errorf("%s: got work %t and %d assignments, want %t and %d", when, v.HasWork(), got, hasWork, assignments)
				}
				if problems := v.Check(); len(problems) > 0 {
					t.Errorf("%s: %v", when, problems)
				}
			}
			w.RegisterWorkflow("w", limpetv1.Strategy_STRATEGY_NONE, &limpetv1.TaskDefinition{Name: "a", ScheduleTimeout: int64(24 * time.Hour)})
			w.Trigger("w", func(s *limpetv1.RunSpec) {
				s.Labels = []*limpetv1.LabelWish{schedulertest.NewWish("k", "wanted", 0, true)}
			})
			for i := range others {
				w.AddWorker(1, []*limpetv1.Label{schedulertest.NewLabel("k", fmt.Sprint(i))}, "w:a")
			}
			expect("without the worker", others > 32, 0) // the state compares labels with up to 32 groups of workers

			id := w.AddWorker(1, []*limpetv1.Label{schedulertest.NewLabel("k", "wanted")}, "w:a")
			expect("with the worker", true, 1)

			worker, _ := w.FSM.View().Worker(state.WorkerID(id))
			w.Apply(&limpetv1.Command{Kind: &limpetv1.Command_LoseLease{LoseLease: &limpetv1.LoseLease{
				WorkerId: id, Epoch: worker.Lease.Epoch, Session: string(worker.Lease.Session), Reason: "test",
			}}})
			expect("after its loss", others+1 > 32, 0)

			w.FSM.Draft(state.Stamp{Instant: w.FSM.Stamp().Instant.Add(2 * time.Hour)})
			expect("after the lost worker was deleted", others > 32, 0)
		})
	}
}
