package fsm_test

import (
	"fmt"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/definition"
)

// Waiting runs get places by priority, and then by age, whether the limit belongs to the workflow or to its task.
func TestPlacesAreGivenByPriority(t *testing.T) {
	for _, ofTask := range []bool{false, true} {
		t.Run(fmt.Sprintf("task=%t", ofTask), func(t *testing.T) {
			b := newTestCluster(t)
			b.registerWorkflowWithLimits(oneLimitWorkflow(ofTask, concurrencyLimit(definition.GroupRoundRobin, 1, "'all'")))
			b.registerNamedWorker("one", 10, nil, "w:t0")
			b.attach("one", "n1")
			runs := []string{"first", "low", "high", "normal", "high too"}
			for i, priority := range []int32{1, 1, 3, 2, 3} {
				b.trigger(&limpetv1.RunSpec{RunId: b.id(runs[i]), Workflow: "w", Priority: priority})
			}
			for _, next := range []string{"first", "high", "high too", "normal", "low"} {
				b.expectRunStates("ASSIGNED", next)
				b.reportTaskRun("completed", next, -1, "")
			}
			verifyReplay(t, b)
		})
	}
}
