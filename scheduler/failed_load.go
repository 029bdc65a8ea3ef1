package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A key whose load has failed prefers the workers on which it hasn't; see fsm/class_need.go. It is only a preference. The key waits for
// another worker only if that one has a free slot and can get room quickly, and for no longer than fsm.RoomPatience.

// avoidedWorkers returns the workers that the key of a task run shouldn't get at the moment. If the load has failed on all possible
// workers, it leaves out the one with the oldest failure, so that the attempts go round.
func (d *decider) avoidedWorkers(run *state.Run, t *state.TaskRun) []state.WorkerID {
	need := d.view.KeyNeed(run.Sticky.ID)
	if need == nil || len(need.FailedOn) == 0 {
		return nil
	}
	mayWait := d.view.IsCall(t) && fsm.WaitForRoom(d.view, t) < fsm.RoomPatience
	oldest := -1 // the first position in FailedOn that has a possible worker
	for w := range d.view.ServingWorkers(t.Tenant) {
		d.spend(1 + len(w.Labels))
		if !d.suitsRun(w, run, t) {
			continue
		}
		canStart := d.view.HasRoomFor(w, need.ID) && fsm.RejectReason(d.view, w, t) == ""
		if !canStart && (!mayWait || !d.couldStartSoon(w, run, t)) {
			continue
		}
		i := slices.Index(need.FailedOn, w.ID)
		if i < 0 {
			return need.FailedOn
		}
		if oldest < 0 || i < oldest {
			oldest = i
		}
	}
	if oldest < 0 {
		return nil
	}
	return need.FailedOn[oldest+1:]
}

// couldStartSoon reports whether a task run whose key has no worker would wait only for free runs on a worker.
func (d *decider) couldStartSoon(w *state.Worker, run *state.Run, t *state.TaskRun) bool {
	id := run.Sticky.ID
	switch {
	case !d.hasSlotSoon(w, t):
		return false
	case d.view.HasRoomFor(w, id):
		return true
	case d.view.DemandOn(w, id).Amount > 0:
		return d.planRoom(w, t) != nil
	}
	mayEvict := !w.Class(id.Space()).NeverEvicts && d.view.OldestBinding(w.ID, state.BindingIdle, id.Space()) != nil
	return mayEvict || d.roomAfterClosing(w, id.Space()) > 0
}
