package scheduler_test

import (
	"fmt"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	labels "github.com/limpet-dev/limpet/fsm/label"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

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
