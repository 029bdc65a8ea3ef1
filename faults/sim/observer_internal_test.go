package sim

import (
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The checkers excuse keys that leave in a hand-over, so a wrong mark could hide a lost key.
func TestObserverMarksOnlyHandOvers(t *testing.T) {
	const worker = "00000002-0000-7000-8000-000000000001"
	const draining, paused = limpetv1.WorkerMode_WORKER_MODE_DRAINING, limpetv1.WorkerMode_WORKER_MODE_PAUSED
	for _, c := range []struct {
		name string
		mode limpetv1.WorkerMode
		keys limpetv1.DrainKeys
		want string
	}{
		{"a drain hands the keys over", draining, limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER, history.OpHandOver},
		{"a drain waits until the keys are idle", draining, limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE, ""},
		{"a drain keeps the keys", draining, limpetv1.DrainKeys_DRAIN_KEYS_KEEP, ""},
		{"a pause", paused, limpetv1.DrainKeys_DRAIN_KEYS_HAND_OVER, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			o := newObservedRun(t, state.NewestLevel, task{name: "a"})
			o.apply(&limpetv1.Command{Kind: &limpetv1.Command_RegisterWorker{RegisterWorker: &limpetv1.RegisterWorker{
				TenantId: tenant, WorkerId: worker, Name: "w", Identity: "w", Incarnation: "w-1",
			}}})
			set := &limpetv1.SetWorkerMode{TenantId: tenant, WorkerId: worker, Mode: c.mode, Keys: c.keys}
			if c.mode == draining {
				set.Deadline = int64(time.Minute)
			}
			o.apply(&limpetv1.Command{Kind: &limpetv1.Command_SetWorkerMode{SetWorkerMode: set}})
			var last history.Event
			for _, e := range o.observer.rec.History() {
				if e.Kind == history.Lease {
					last = e
				}
			}
			if last.Index != o.index || last.Op != c.want {
				t.Errorf("got the Op %q in entry %d, want %q in entry %d", last.Op, last.Index, c.want, o.index)
			}
		})
	}
}
