package scheduler_test

import (
	"fmt"
	"testing"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
	"github.com/limpet-dev/limpet/scheduler/schedulertest"
)

// A pass is one log entry. With one eviction in each, full workers could load only a few hundred keys per second.
func TestOnePassMakesRoomForAllWaitingKeys(t *testing.T) {
	for name, c := range map[string]struct {
		workers, slots, busySlots, maxKeys, newKeys, runsPerKey int
		wantEvictions, wantFreeRuns                             int
	}{
		"one worker":               {1, 300, 0, 20, 10, 1, 10, 10},
		"two workers":              {2, 300, 0, 20, 10, 1, 10, 10},
		"few slots":                {1, 4, 0, 20, 10, 1, 5, 4},
		"busy slots":               {1, 300, 298, 20, 10, 1, 3, 2},
		"few idle keys":            {1, 300, 0, 6, 10, 1, 6, 6},
		"several runs of each key": {1, 300, 0, 20, 10, 3, 10, 10},
		"more than the limit":      {1, 300, 0, 300, 300, 1, 256, 256},
	} {
		t.Run(name, func(t *testing.T) {
			m := schedulertest.NewMachine(t)
			for _, flow := range []string{"say", "forget"} {
				m.RegisterWorkflow(flow, 0, &limpetv1.TaskDefinition{Name: "a", Slots: []*limpetv1.SlotRequest{{Type: "default", Units: 1}}})
			}
			options := schedulertest.NewLabel(limpetv1.StickyKeyPrefix+"chat", fmt.Sprintf("max=%d free=forget", c.maxKeys))
			for range c.workers {
				m.AddWorker(int32(c.slots), []*limpetv1.Label{options}, "forget:a", "say:a")
			}
			call := func(key string) string {
				return m.Trigger("say", func(r *limpetv1.RunSpec) {
					r.Verdict = &limpetv1.Verdict{StickyKey: &limpetv1.StickyKeyVerdict{Space: "chat", Key: key}}
				})
			}
			for i := range c.workers * c.maxKeys {
				run := call(fmt.Sprint("old", i))
				m.AssignAll()
				m.Apply(&limpetv1.Command{Kind: &limpetv1.Command_ReportCompleted{ReportCompleted: &limpetv1.ReportCompleted{TenantId: schedulertest.Tenant, TaskRunId: run}}})
			}
			for range c.busySlots {
				m.Trigger("say")
			}
			m.AssignAll()
			for i := range c.newKeys * c.runsPerKey {
				call(fmt.Sprint("new", i/c.runsPerKey))
			}

			draft := m.FSM.Draft(m.FSM.Stamp())
			scheduler.Decide(draft, state.Cursor{})
			evictions := 0
			for _, cmd := range draft.Entry().Commands {
				if cmd.GetEvictStickyKey() != nil {
					evictions++
				}
			}
			if held := draft.View().Counts().Held - c.busySlots; evictions != c.wantEvictions || held != c.wantFreeRuns {
				t.Errorf("got %d evictions and %d assigned free runs, want %d and %d", evictions, held, c.wantEvictions, c.wantFreeRuns)
			}
		})
	}
}
