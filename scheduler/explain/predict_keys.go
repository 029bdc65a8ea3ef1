package explain

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// maxListedKeys limits the sticky keys of one space that the plan of a drain lists.
const maxListedKeys = 100

// planKeys describes, by space, the sticky keys that a drain would take from a worker.
func planKeys(v state.View, w *state.Worker) (out []*limpetv1.PlannedKeys) {
	kinds := classKinds(v, w.Tenant)
	for _, c := range v.SpacesOn(w.ID) {
		x := &limpetv1.PlannedKeys{Space: c.Space, Count: int64(c.Keys), FreeWorkflow: w.KeyOptions(c.Space).Free}
		x.Saved, x.Why = predictFreeRuns(v, w, c.Space)
		kind := kinds[c.Space]
		x.IsClass = kind != noClass
		if isSavedOnClose := kind == memoryClass && x.GetSaved(); kind == storedClass || isSavedOnClose {
			x.Why = kind.savingText()
		}
		if w.Class(c.Space).KeepsUntilIdle {
			x.Why = "their class keeps them until they are idle, or until shortly before the deadline; " + x.GetWhy()
		}
		for _, phase := range []state.BindingPhase{state.BindingBusy, state.BindingFinishing, state.BindingDueWithRuns} {
			x.Busy += int64(v.CountInPhase(w.ID, phase, c.Space))
			addKeyNames(v, w, phase, x)
		}
		for _, phase := range []state.BindingPhase{state.BindingFreeing, state.BindingDue, state.BindingIdle} {
			addKeyNames(v, w, phase, x)
		}
		out = append(out, x)
	}
	return out
}

// addKeyNames adds the keys of one phase to the plan for a space, as far as the plan has room.
func addKeyNames(v state.View, w *state.Worker, phase state.BindingPhase, plan *limpetv1.PlannedKeys) {
	for b := range v.BindingsInPhase(w.ID, phase, plan.GetSpace()) {
		if len(plan.GetKeys()) == maxListedKeys {
			return
		}
		plan.Keys = append(plan.Keys, b.ID.Key())
	}
}

// predictFreeRuns reports whether free runs can save the state of a worker's keys in a space, and explains the answer.
func predictFreeRuns(v state.View, w *state.Worker, space string) (saved bool, why string) {
	const lost = "their state is not saved, because "
	free := w.KeyOptions(space).Free
	if free == "" {
		return false, fmt.Sprintf(lost+"the worker has no label %s with the option free", limpetv1.StickyKeyPrefix+space)
	}
	if w.Lease.State == state.LeaseLost {
		return false, lost + "the worker is not connected"
	}
	if no := fsm.CheckFreeWorkflow(v, w, free); no != nil {
		return false, lost + "no free run can start: " + no.Error()
	}
	return true, fmt.Sprintf("a run of %q saves the state of each key before the key moves", free)
}

// staysOutdated reports whether the worker w would still be outdated for a class after a drain of the worker drained.
func staysOutdated(v state.View, w, drained *state.Worker, space string) bool {
	if !v.IsOutdated(w, space) {
		return false
	}
	for other := range v.WorkersOfClass(w.Tenant, space) {
		counts := other.ID != drained.ID && !other.IsLostOrDraining()
		if counts && other.Class(space).Version > w.Class(space).Version {
			return true
		}
	}
	return false
}
