package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file is the only place where a key avoids workers that could take it. The choice of a worker and the choice of keys to evict both
// use the result. fsm/class_load.go records the failed loads.

// withoutAvoidedWorkers removes the workers on which the key of a run would probably fail to load. All workers in the list must suit the
// run. It overwrites the list.
func (d *decider) withoutAvoidedWorkers(workers []*state.Worker, run *state.Run, t *state.TaskRun) []*state.Worker {
	id := run.Sticky.ID
	couldGetRoom := func(w *state.Worker) bool {
		return d.view.HasRoomFor(w, id) || fsm.MayReserve(d.view, w, t) || (w.Resource(id.Space()) == nil && !w.Class(id.Space()).NeverEvicts)
	}
	workers = keepBest(workers, couldGetRoom, func(w *state.Worker) int64 { return oneIf(d.lacksSpace(w, run)) })

	// The key's own failures count from the oldest, so that its attempts go round. One failure is little evidence, so a call waits only
	// for closing keys, and for no longer than fsm.RoomPatience.
	if need := d.view.KeyNeed(id); need != nil {
		mayWait := d.view.IsCall(t) && fsm.WaitForRoom(d.view, t) < fsm.RoomPatience
		couldStartSoon := func(w *state.Worker) bool {
			if d.view.HasRoomFor(w, id) {
				return d.hasSlot(w, t) || (mayWait && d.hasSlotSoon(w, t))
			}
			return mayWait && d.hasSlotSoon(w, t) && d.planRoom(&roomSearch{task: t, key: id}, w).delay == forCloses
		}
		workers = keepBest(workers, couldStartSoon, func(w *state.Worker) int64 { return int64(1 + slices.Index(need.FailedOn, w.ID)) })
	}

	// A call waits for a busy worker rather than go to a broken one, which always has free slots, and would fail the whole queue. Bad keys
	// make healthy workers fail too, but those have completed a load more recently.
	return keepBest(workers, couldGetRoom, func(w *state.Worker) int64 {
		if f := w.LoadFailuresOf(id.Space()); f.IsAvoided() && d.view.IsCall(t) {
			return 1 + int64(d.view.Now()-f.Since)
		}
		return 0
	})
}

// keepBest removes each worker that has a higher risk than an available one. So a key always has somewhere to go.
func keepBest(workers []*state.Worker, isAvailable func(*state.Worker) bool, risk func(*state.Worker) int64) []*state.Worker {
	var limit int64
	for _, w := range workers {
		limit = max(limit, risk(w))
	}
	if limit == 0 {
		return workers
	}
	for _, w := range workers {
		if risk(w) < limit && isAvailable(w) {
			limit = risk(w)
		}
	}
	return slices.DeleteFunc(workers, func(w *state.Worker) bool { return risk(w) > limit })
}

// mayBeAvoided reports whether a worker has any risk for the key of a run. Searches use it to end early, without comparing all workers.
func (d *decider) mayBeAvoided(w *state.Worker, run *state.Run) bool {
	if need := d.view.KeyNeed(run.Sticky.ID); need != nil && slices.Contains(need.FailedOn, w.ID) {
		return true
	}
	return w.LoadFailuresOf(run.Sticky.ID.Space()).IsAvoided() || d.lacksSpace(w, run)
}

// lacksSpace reports whether the key of a run would need a new folder on a full disk.
func (d *decider) lacksSpace(w *state.Worker, run *state.Run) bool {
	hasFiles := run.Sticky.Disk != nil && run.Sticky.Disk.Disk == w.Disk
	return d.view.IsDiskFull(w) && w.Class(run.Sticky.ID.Space()).Folder != nil && !hasFiles
}
