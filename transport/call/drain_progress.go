package call

import (
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// DrainInfo returns the progress of a worker's drain. It lists up to limit of the runs and task runs that the drain
// waits for, and as many of the sticky keys.
func DrainInfo(view state.View, w *state.Worker, limit int) *limpetv1.DrainInfo {
	d := fsm.DrainOf(view, w, limit)
	out := &limpetv1.DrainInfo{Drained: d.Drained, DeadlineSeconds: secondsOrMinusOne(d.Deadline), EtaSeconds: secondsOrMinusOne(d.ETA)}
	for p := range view.PinsOf(w.ID) {
		if p.Strategy == definition.StrategyHard {
			out.HardPins++
		} else {
			out.SoftPins++
		}
	}
	for _, b := range d.Blockers {
		x := &limpetv1.DrainBlocker{RunId: string(b.Run.ID), Status: b.Run.Status.String(), EndsInSeconds: secondsOrMinusOne(b.EndsIn)}
		if v, ok := view.Version(b.Run.Version); ok {
			x.Workflow = v.Name
		}
		if b.Task != nil {
			x.TaskRunId, x.Task, x.Status = string(b.Task.ID), view.Task(b.Task).Name, b.Task.Status.String()
		}
		out.Blockers = append(out.Blockers, x)
	}
	out.Keys, out.KeyMode, out.UnsavedKeys = int64(d.Keys), w.DrainKeys, int64(d.UnsavedKeys)
	out.KeyBlockers = drainKeys(view, w, min(limit, d.Keys))
	return out
}

// drainKeys returns up to limit sticky keys of a draining worker. Idle keys come last.
func drainKeys(view state.View, w *state.Worker, limit int) (out []*limpetv1.DrainKey) {
	for _, from := range []state.BindingPhase{state.BindingBusy, state.BindingIdle} {
		for b := range view.BindingsOn(w.ID, from) {
			if isPastIdleKeys := from == state.BindingIdle && b.Phase != from; len(out) == limit || isPastIdleKeys {
				break
			}
			out = append(out, &limpetv1.DrainKey{Name: b.ID.Name(), State: BindingState(b), FreeRun: string(b.FreeRun)})
		}
	}
	return out
}

// secondsOrMinusOne converts a duration to seconds. A negative duration means that there is no time limit, and becomes -1.
func secondsOrMinusOne(d time.Duration) float64 {
	if d < 0 {
		return -1
	}
	return d.Seconds()
}
