package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file is the only place where a key avoids workers that could take it. Each rule removes workers only if a better one remains, so
// a key always has somewhere to go. The choice of a worker and the choice of keys to evict both use the result. fsm/class_load.go
// records the failed loads.

// preferredWorkers returns the serving workers that the key of a task run should get, whether or not they have room and a slot now.
func (d *decider) preferredWorkers(run *state.Run, t *state.TaskRun) (workers []*state.Worker) {
	for w := range d.view.ServingWorkers(t.Tenant) {
		if d.spend(1 + len(w.Labels)); d.suitsRun(w, run, t) {
			workers = append(workers, w)
		}
	}
	return d.withoutAvoidedWorkers(workers, run, t)
}

// withoutAvoidedWorkers applies all rules to the serving workers that suit a run. It overwrites the list.
func (d *decider) withoutAvoidedWorkers(workers []*state.Worker, run *state.Run, t *state.TaskRun) []*state.Worker {
	workers = d.withoutFullDisks(workers, run, t)
	workers = d.withoutFailuresOfKey(workers, run, t)
	return d.withoutBrokenWorkers(workers, run, t)
}

// mayBeAvoided reports whether a rule could remove a worker. Searches use it to end early, without comparing all workers.
func (d *decider) mayBeAvoided(w *state.Worker, run *state.Run) bool {
	if need := d.view.KeyNeed(run.Sticky.ID); need != nil && slices.Contains(need.FailedOn, w.ID) {
		return true
	}
	return w.LoadFailuresOf(run.Sticky.ID.Space()).IsAvoided() || d.lacksSpace(w, run)
}

// hasFiles reports whether the key of a run has a folder on the worker's disk.
func hasFiles(w *state.Worker, run *state.Run) bool {
	return run.Sticky.Disk != nil && run.Sticky.Disk.Disk == w.Disk
}

// lacksSpace reports whether the key of a run would need a new folder on a full disk.
func (d *decider) lacksSpace(w *state.Worker, run *state.Run) bool {
	return d.view.IsDiskFull(w) && w.Class(run.Sticky.ID.Space()).Folder != nil && !hasFiles(w, run)
}

// withoutFullDisks removes the workers that have no space for the key's new folder.
func (d *decider) withoutFullDisks(workers []*state.Worker, run *state.Run, t *state.TaskRun) []*state.Worker {
	lacksSpace := func(w *state.Worker) bool { return d.lacksSpace(w, run) }
	isBetter := func(w *state.Worker) bool { return !lacksSpace(w) && d.couldGetRoom(w, run, t) }
	if !slices.ContainsFunc(workers, lacksSpace) || !slices.ContainsFunc(workers, isBetter) {
		return workers
	}
	return slices.DeleteFunc(workers, lacksSpace)
}

// withoutFailuresOfKey removes the workers on which the key's load has failed. If it has failed on all, the one with the oldest failure
// remains, so that the attempts go round. One failure is little evidence, so the key waits for another worker only if that one has
// a free slot and can get room quickly, and for no longer than fsm.RoomPatience.
func (d *decider) withoutFailuresOfKey(workers []*state.Worker, run *state.Run, t *state.TaskRun) []*state.Worker {
	need := d.view.KeyNeed(run.Sticky.ID)
	if need == nil || len(need.FailedOn) == 0 {
		return workers
	}
	mayWait := d.view.IsCall(t) && !d.isOverdue(t)
	oldest := len(need.FailedOn) // the first position in FailedOn of a possible worker, or -1 for a worker without a failure
	for _, w := range workers {
		if (d.view.HasRoomFor(w, need.ID) && d.hasSlot(w, t)) || (mayWait && d.couldStartSoon(w, run, t)) {
			oldest = min(oldest, slices.Index(need.FailedOn, w.ID))
		}
	}
	return slices.DeleteFunc(workers, func(w *state.Worker) bool { return slices.Index(need.FailedOn, w.ID) > oldest })
}

// couldStartSoon reports whether a task run whose key has no worker would wait only for free runs on a worker.
func (d *decider) couldStartSoon(w *state.Worker, run *state.Run, t *state.TaskRun) bool {
	id := run.Sticky.ID
	switch {
	case !d.hasSlotSoon(w, t):
		return false
	case d.view.HasRoomFor(w, id):
		return true
	case d.view.RoomNeededOn(w, id).Amount > 0:
		return d.planRoom(w, t) != nil
	}
	mayEvict := !w.Class(id.Space()).NeverEvicts && d.view.OldestBinding(w.ID, state.BindingIdle, id.Space()) != nil
	return mayEvict || d.roomAfterClosing(w, id.Space()) > d.countSlowCloses(w, id.Space())
}

// withoutBrokenWorkers removes the workers that are avoided for their failed loads, unless they have the key's files. A call waits
// for a busy worker rather than go to one of them, because a broken worker always has free slots, and would fail the whole queue.
//
// Bad keys make healthy workers fail too, but those have completed a load more recently than a broken one. So a worker is removed only
// in favour of one whose failures have begun later, or are too few to count.
func (d *decider) withoutBrokenWorkers(workers []*state.Worker, run *state.Run, t *state.TaskRun) []*state.Worker {
	space := run.Sticky.ID.Space()
	isAvoided := func(w *state.Worker) bool { return w.LoadFailuresOf(space).IsAvoided() }
	if !slices.ContainsFunc(workers, isAvoided) || !d.view.IsCall(t) {
		return workers
	}
	workedUntil := func(w *state.Worker) state.Instant {
		if f := w.LoadFailuresOf(space); f.IsBroken() {
			return f.Since
		}
		return d.view.Now() + 1
	}
	var latest, latestWithFiles state.Instant
	for _, w := range workers {
		if !d.couldGetRoom(w, run, t) {
			continue
		}
		if latest = max(latest, workedUntil(w)); hasFiles(w, run) {
			latestWithFiles = max(latestWithFiles, workedUntil(w))
		}
	}
	return slices.DeleteFunc(workers, func(w *state.Worker) bool {
		if hasFiles(w, run) {
			return isAvoided(w) && workedUntil(w) < latestWithFiles
		}
		return isAvoided(w) && workedUntil(w) < latest
	})
}

// couldGetRoom reports whether a worker has room for the key of a run, or may evict keys for it.
func (d *decider) couldGetRoom(w *state.Worker, run *state.Run, t *state.TaskRun) bool {
	id := run.Sticky.ID
	switch {
	case d.view.HasRoomFor(w, id):
		return true
	case d.view.RoomNeededOn(w, id).Amount > 0:
		return fsm.MayReserve(d.view, w, t)
	}
	return !w.Class(id.Space()).NeverEvicts
}
