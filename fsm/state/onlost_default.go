package state

import (
	"cmp"

	"github.com/limpet-dev/limpet/fsm/definition"
)

// Policy returns what happens to runs of the workflow when their worker is lost. A run can have its own policy.
func (w *Workflow) Policy() definition.OnLost { return cmp.Or(w.OnLost, definition.OnLostWait) }

// OnLost returns what happens to a run when its worker is lost. The policy of the run comes before the policy of its
// workflow. Without either, the run waits.
func (v View) OnLost(r *Run) definition.OnLost {
	return cmp.Or(v.ChosenOnLost(r), definition.OnLostWait)
}

// ChosenOnLost is like [View.OnLost], but returns OnLostUnset if neither the run nor its workflow has a policy.
func (v View) ChosenOnLost(r *Run) definition.OnLost {
	w, ok := tablesOf(v).workflows.Get(r.Workflow)
	if !ok {
		return r.OnLost
	}
	return cmp.Or(r.OnLost, w.OnLost)
}
