package scheduler

import (
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file chooses the worker for a sticky key without a binding, and the keys that must make room for it. Workers of a
// profile differ in their keys and in their max, so it examines single workers.

// maxEvictionsAtOnce limits the keys that close at the same time for the task runs of one cohort.
const maxEvictionsAtOnce = 256

// chooseWorkerForKey returns the worker for a task run whose key has no binding, or nil. It follows the label score and the
// load like chooseWorker, but only among workers with room for the key. Among equal scores, it skips workers with far
// more keys than the others. Always choosing the fewest keys would send all new keys to a new worker.
func (d *decider) chooseWorkerForKey(run *state.Run, t *state.TaskRun) (*state.Worker, string) {
	// A shared call would otherwise bring a key back to the worker that it has just left for the next call.
	if next := fsm.OvertakenCall(d.view, run); next != nil {
		if w, reason := d.bestWorkerForKey(run, t, next); w != nil {
			return w, reason
		}
	}
	return d.bestWorkerForKey(run, t, nil)
}

// bestWorkerForKey is the search of chooseWorkerForKey. Unless next is nil, the worker must be able to run it too.
func (d *decider) bestWorkerForKey(run *state.Run, t, next *state.TaskRun) (*state.Worker, string) {
	space, among := run.Sticky.ID.Space(), d.candidatesForRun(run, t)
	if len(among.profiles) == 0 && run.Sticky.Strategy == definition.StrategySoft {
		among = d.candidatesForTask(t)
	}
	fairShare := d.fairShareOfKeys(t, space)
	var best *state.Worker
	var bestScore int64
	bestIsCrowded := false
	for _, p := range among.profiles {
		score, ok := LabelScore(d.view.Wishes(t), p.Labels)
		if hasLowerScore := best != nil && score < bestScore; !ok || hasLowerScore {
			continue
		}
		if next != nil && !fsm.CanRunAll(d.view, p.Worker(), next) {
			continue
		}
		w, isCrowded := d.leastLoadedWorkerForKey(p, run, t, fairShare)
		var isBetter bool
		switch {
		case w == nil:
		case best == nil, score > bestScore:
			isBetter = true
		case isCrowded != bestIsCrowded:
			isBetter = !isCrowded
		default:
			isBetter = LessLoaded(w, best)
		}
		if isBetter {
			best, bestScore, bestIsCrowded = w, score, isCrowded
		}
	}
	if bestScore > 0 {
		return best, ReasonLabels
	}
	return best, ReasonLeastLoaded
}

// fairShareOfKeys returns 1.25 times the mean number of keys of a space on the workers for a task run, rounded up.
func (d *decider) fairShareOfKeys(t *state.TaskRun, space string) int {
	workers := 0
	for p := range d.view.Profiles(t.Tenant, d.view.Task(t).Action) {
		workers += p.Serving
		d.spend(1)
	}
	workers = max(1, workers)
	return (5*d.view.CountKeysOf(t.Tenant, space) + 4*workers - 1) / (4 * workers)
}

// leastLoadedWorkerForKey returns the least loaded worker of a profile that can take a task run and its key now, or nil.
// isCrowded is true if each such worker has more keys than fairShare.
func (d *decider) leastLoadedWorkerForKey(p *state.Profile, run *state.Run, t *state.TaskRun, fairShare int) (found *state.Worker, isCrowded bool) {
	space := run.Sticky.ID.Space()
	for _, quiet := range []bool{false, true} {
		for w := range d.view.FreeWorkers(p, quiet) {
			d.spend(1 + len(w.Labels))
			if !d.view.HasRoomForKey(w, space) || fsm.RejectReason(d.view, w, t) != "" || !d.suitsRun(w, run, t) {
				continue
			}
			if d.view.CountKeysOn(w.ID, space) <= fairShare {
				return w, false
			}
			if found == nil {
				found = w
			}
		}
		if found != nil {
			break
		}
	}
	return found, true
}

// suitsRun reports whether a worker could take the key of a run if it were idle and had room.
func (d *decider) suitsRun(w *state.Worker, run *state.Run, t *state.TaskRun) bool {
	if d.view.IsOutdated(w, run.Sticky.ID.Space()) {
		return false
	}
	if run.Sticky.Strategy == definition.StrategyHard {
		return fsm.CanRunAll(d.view, w, t)
	}
	return fsm.CanRun(d.view, w, t)
}

// makeRoomForKey is called when the first task run of a cohort has found no worker for its key. If all suitable workers
// are at their max, it evicts the keys that have been idle longest, but no more than keys wait in the cohort. It returns
// true if a key is gone at once, because its worker has no free workflow.
func (d *decider) makeRoomForKey(run *state.Run, t *state.TaskRun) bool {
	space := run.Sticky.ID.Space()
	if d.view.CountKeysOf(t.Tenant, space) == 0 {
		return false
	}
	var full []state.WorkerID
	closing := 0
	for w := range d.view.ServingWorkers(t.Tenant) {
		d.spend(1 + len(w.Labels))
		if !d.suitsRun(w, run, t) {
			continue
		}
		if d.view.HasRoomForKey(w, space) {
			return false // the task run only waits for a slot
		}
		if !w.Class(space).NeverEvicts {
			full = append(full, w.ID)
		}
		closing += d.roomAfterClosing(w, space)
	}
	return d.evictForCohort(t, full, closing)
}

// evictForCohort makes the evictions of makeRoomForKey on the workers in full. closing is the room that closing keys will leave.
func (d *decider) evictForCohort(t *state.TaskRun, full []state.WorkerID, closing int) (isKeyGone bool) {
	space, waiting := d.view.MustRun(t.Run).Sticky.ID.Space(), 0
	for evicted := 0; max(closing, evicted) < maxEvictionsAtOnce && !d.reachedMaxAssignments(); evicted++ {
		victim := d.longestIdleKey(full, space)
		if victim == nil {
			break
		}
		if waiting <= closing { // a long queue is counted in growing steps, because the first eviction may be the only one
			if waiting = d.countWaitingKeys(t, 2*closing+1); waiting <= closing {
				break
			}
		}
		w, _ := d.view.Worker(victim.Worker)
		closing -= d.roomAfterClosing(w, space)
		if !d.tryCommand(fsm.NewEviction(t, victim.ID)) {
			break
		}
		d.incomplete = true // the free run may need a visit to its worker
		b, isStillBound := d.view.Binding(victim.ID)
		if !isStillBound {
			return true
		}
		closing += d.roomAfterClosing(w, space)
		// Stop at the first free run that gets no slot: queued free runs get slots before new keys, which would wait for them all.
		d.assignParked(w.ID, true, 0)
		if free, ok := d.view.Run(b.FreeRun); !ok || !d.view.MustTaskRun(free.Tasks[0]).Status.Held() {
			break
		}
		if d.spend(len(full)); d.isExhausted() {
			break
		}
	}
	return false
}

// roomAfterClosing returns how many keys of a space a worker can take when its closing keys are gone. If the max was lowered,
// the first keys that close make no room.
func (d *decider) roomAfterClosing(w *state.Worker, space string) int {
	room := w.KeyOptions(space).Max - d.view.CountKeysOn(w.ID, space)
	for phase := state.BindingDue; phase <= state.BindingFreeing; phase++ {
		room += d.view.CountInPhase(w.ID, phase, space)
	}
	return max(0, room)
}

// countWaitingKeys counts the different keys of the task runs in the cohort of t, up to limit.
func (d *decider) countWaitingKeys(t *state.TaskRun, limit int) int {
	keys, looked := map[state.KeyID]bool{}, 0
	for waiter := range d.view.Waiters(d.view.CohortOf(t)) {
		d.spend(1)
		keys[d.view.MustRun(waiter.Run).Sticky.ID] = true
		if looked++; len(keys) == limit || looked == 4*maxEvictionsAtOnce {
			break
		}
	}
	return len(keys)
}

// longestIdleKey returns the binding of a space that has been idle longest on one of the workers, or nil.
func (d *decider) longestIdleKey(workers []state.WorkerID, space string) (oldest *state.Binding) {
	for _, id := range workers {
		if b := d.view.OldestBinding(id, state.BindingIdle, space); b != nil && (oldest == nil || b.LastUse < oldest.LastUse) {
			oldest = b
		}
	}
	return oldest
}

// moveKey frees the key of a task run that its worker can't run, if another worker could. It reports whether it has.
func (d *decider) moveKey(t *state.TaskRun) bool {
	if d.view.CountBindings() == 0 || !fsm.MustMoveKey(d.view, t) {
		return false
	}
	for w := range d.view.ServingWorkers(t.Tenant) {
		d.spend(1 + len(w.Labels))
		if d.suitsRun(w, d.view.MustRun(t.Run), t) {
			hasMoved := d.tryCommand(fsm.NewEviction(t, d.view.MustRun(t.Run).Sticky.ID))
			d.incomplete = d.incomplete || hasMoved
			return hasMoved
		}
	}
	return false
}
