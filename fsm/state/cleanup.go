package state

import "github.com/limpet-dev/limpet/fsm/definition"

// CleanupOf returns the name of the workflow that frees the state which a worker has kept for a run, or an empty string
// if there is none. Only HARD runs have one, because in other runs a task may still use the state on a worker after
// another task has moved the pin. Cleanup runs have none.
func (v View) CleanupOf(r *Run) string {
	if v.StrategyOf(r) != definition.StrategyHard || r.Cleanup {
		return ""
	}
	w, ok := tablesOf(v).workflows.Get(r.Workflow)
	if !ok {
		return ""
	}
	return w.Cleanup
}

// MustOutlast reports whether a draining worker must stay connected until the pinned run has ended. This is the case
// for HARD runs, because no other worker can continue them.
func (v View) MustOutlast(p *Pin) bool { return p.Strategy == definition.StrategyHard }

// MustOutlastAny reports whether a draining worker must stay connected for any of the unfinished runs that are pinned
// to it.
func (v View) MustOutlastAny(id WorkerID) bool {
	for p := range v.PinsOf(id) {
		if v.MustOutlast(p) {
			return true
		}
	}
	return false
}

// MayHaveState reports whether a worker may still have the state that it has kept for runs. The state of a lost process
// is gone, unless the worker has an identity: its next process may find the state on the disk.
func (w *Worker) MayHaveState() bool {
	switch {
	case w.IsSuperseded(), w.Drained:
		return false
	case w.Identity != "":
		return true
	}
	return w.Lease.State != LeaseLost && !w.HasUnsubscribed()
}
