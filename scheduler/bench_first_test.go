package scheduler_test

import (
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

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
