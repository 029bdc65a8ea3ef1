package scheduler

import (
	"fmt"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// stickyKeyName returns the name of the key that a run uses or frees, or "" if it has none.
func stickyKeyName(r *state.Run) string {
	if r.Sticky == nil {
		return ""
	}
	return r.Sticky.ID.Name()
}

// bindingOf returns the binding of the key that a run uses or frees.
func bindingOf(v state.View, r *state.Run) (*state.Binding, bool) {
	if r.Sticky == nil {
		return nil, false
	}
	return v.Binding(r.Sticky.ID)
}

// adviseOnKey adapts the advice for a pinned run to a run with a sticky key.
func adviseOnKey(v state.View, r *state.Run, x *limpetv1.ExplainedReason) {
	g := say.Guide{Clears: x.GetClearsWhen(), Do: x.GetAction(), Solves: x.GetActionSolves(), Caution: x.GetCaution()}
	g = g.ForStickyKey(stickyKeyName(r), releaseLetsRunGo(v, r))
	x.ClearsWhen, x.Action, x.ActionSolves, x.Caution = g.Clears, g.Do, g.Solves, g.Caution
}

// releaseLetsRunGo reports whether a run stops waiting for its worker if its key is released. A released key stays with a
// worker that isn't lost until its started runs have ended.
func releaseLetsRunGo(v state.View, r *state.Run) bool {
	b, ok := bindingOf(v, r)
	if !ok || b.End != 0 {
		return false
	}
	w, ok := v.Worker(b.Worker)
	return !ok || w.Lease.State == state.LeaseLost || r.Sticky.Stage != state.KeyStarted
}

// heldKeyFacts returns what the key of a held run waits for.
func heldKeyFacts(v state.View, id state.KeyID) (out []string) {
	b, ok := v.Binding(id)
	if !ok {
		return nil
	}
	if r := v.OldestKeyRun(id, state.KeyStarted); r != nil {
		out = append(out, fmt.Sprintf("%d started run(s) of the key are unfinished; the oldest is %s", v.CountKeyRuns(id, state.KeyStarted), r.ID))
	}
	if r, ok := v.Run(b.FreeRun); ok {
		out = append(out, fmt.Sprintf("the free run %s is %s", r.ID, r.Status))
	}
	if b.Phase == state.BindingDue || b.Phase == state.BindingDueWithRuns {
		out = append(out, "its free run starts when the worker has freed other keys")
	}
	if w, ok := v.Worker(b.Worker); ok && w.Lease.State != state.LeaseLive {
		out = append(out, w.Name+": "+leaseFact(v, w))
	}
	return out
}

// fullWorkerFacts lists the workers that could run a task run, but have no room for its key.
func fullWorkerFacts(v *tenantWorkers, t *state.TaskRun, space string) []string {
	return firstFacts(func(yield func(string) bool) {
		for _, w := range v.workers() {
			if w.Lease.State != state.LeaseLive || v.HasRoomForKey(w, space) || !fsm.CanRunTask(v.View, w, v.Task(t)) {
				continue
			}
			keys, busy := v.CountKeysOn(w.ID, space), v.CountInPhase(w.ID, state.BindingBusy, space)
			closing := keys - busy - v.CountInPhase(w.ID, state.BindingIdle, space)
			if !yield(fmt.Sprintf("%s holds %d of at most %d keys: %d busy, %d closing", w.Name, keys, w.KeyOptions(space).Max, busy, closing)) {
				return
			}
		}
	})
}
