package scheduler

import (
	"iter"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file chooses the worker for a sticky key without a binding. Workers of a profile differ in their keys and in their max,
// so it examines single workers.

// chooseWorkerForKey returns the worker for a task run whose key has no binding, or nil. It follows the label score and the
// load like chooseWorker, but only among workers with room for the key. Among equal scores, it skips workers with far
// more keys than the others. Always choosing the fewest keys would send all new keys to a new worker. A key with a folder
// goes to its disk; see fsm/class_disk.go.
func (d *decider) chooseWorkerForKey(run *state.Run, t *state.TaskRun) (*state.Worker, string) {
	// A shared call would otherwise bring a key back to the worker that it has just left for the next call.
	next := fsm.OvertakenCall(d.view, run)
	if wait := run.Sticky.Disk; wait != nil {
		workers := d.view.WorkersOfDisk(t.Tenant, wait.Disk)
		w, _ := d.bestPreferredWorker(workers, run, t, next)
		if w == nil && next != nil && wait.IsHard() {
			w, _ = d.bestPreferredWorker(workers, run, t, nil)
		}
		if w != nil || !wait.IsOver {
			return w, ReasonDisk
		}
	}
	if next != nil {
		if w, reason := d.bestWorkerForKey(run, t, next); w != nil {
			return w, reason
		}
	}
	return d.bestWorkerForKey(run, t, nil)
}

// bestPreferredWorker is like bestWorkerAmong, but leaves out the workers that the key avoids in favour of others in the list.
func (d *decider) bestPreferredWorker(workers iter.Seq[*state.Worker], run *state.Run, t, next *state.TaskRun) (*state.Worker, int64) {
	best, score := d.bestWorkerAmong(workers, run, t, next)
	if best == nil || !d.mayBeAvoided(best, run) {
		return best, score
	}
	suitable := slices.DeleteFunc(slices.Collect(workers), func(w *state.Worker) bool { return !w.IsServing() || !d.suitsRun(w, run, t) })
	return d.bestWorkerAmong(slices.Values(d.withoutAvoidedWorkers(suitable, run, t)), run, t, next)
}

// bestWorkerAmong is like bestWorkerForKey, but examines each of some workers. The worker of the key's reservation comes first.
func (d *decider) bestWorkerAmong(workers iter.Seq[*state.Worker], run *state.Run, t, next *state.TaskRun) (best *state.Worker, bestScore int64) {
	need := d.view.KeyNeed(run.Sticky.ID)
	for w := range workers {
		d.spend(1 + len(w.Labels))
		canStart := d.hasSlot(w, t) && d.view.HasRoomFor(w, run.Sticky.ID) && d.suitsRun(w, run, t)
		if !canStart || (next != nil && !fsm.CanRunAll(d.view, w, next)) {
			continue
		}
		score, _ := LabelScore(d.view.Wishes(t), w.Labels)
		if need != nil && need.Worker == w.ID {
			return w, score
		}
		if best == nil || score > bestScore || (score == bestScore && LessLoaded(w, best)) {
			best, bestScore = w, score
		}
	}
	return best, bestScore
}

// bestWorkerForKey is the search of chooseWorkerForKey. Unless next is nil, the worker must be able to run it too.
func (d *decider) bestWorkerForKey(run *state.Run, t, next *state.TaskRun) (*state.Worker, string) {
	if d.view.KeyNeed(run.Sticky.ID) == nil {
		// The quick search skips the workers that may be avoided. That is right if it finds another one.
		if w, score, hasSkipped := d.bestWorkerOfProfiles(run, t, next); w != nil || !hasSkipped {
			return w, reasonForScore(score)
		}
	}
	w, score := d.bestPreferredWorker(d.view.ServingWorkers(t.Tenant), run, t, next)
	return w, reasonForScore(score)
}

// bestWorkerOfProfiles is like bestWorkerAmong, but examines only the first workers of each profile. hasSkipped is true if it has left
// out a worker that may be avoided.
func (d *decider) bestWorkerOfProfiles(run *state.Run, t, next *state.TaskRun) (best *state.Worker, bestScore int64, hasSkipped bool) {
	space, among := run.Sticky.ID.Space(), d.candidatesForRun(run, t)
	if len(among.profiles) == 0 && run.Sticky.Strategy == definition.StrategySoft {
		among = d.candidatesForTask(t)
	}
	fairShare := d.fairShareOfKeys(t, space)
	bestIsCrowded := false
	for _, p := range among.profiles {
		score, ok := LabelScore(d.view.Wishes(t), p.Labels)
		if hasLowerScore := best != nil && score < bestScore; !ok || hasLowerScore {
			continue
		}
		if next != nil && !fsm.CanRunAll(d.view, p.Worker(), next) {
			continue
		}
		w, isCrowded, hasSkippedHere := d.leastLoadedWorkerForKey(p, run, t, fairShare)
		hasSkipped = hasSkipped || hasSkippedHere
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
	return best, bestScore, hasSkipped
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
func (d *decider) leastLoadedWorkerForKey(
	p *state.Profile, run *state.Run, t *state.TaskRun, fairShare int,
) (found *state.Worker, isCrowded, hasSkipped bool) {
	space := run.Sticky.ID.Space()
	for _, quiet := range []bool{false, true} {
		for w := range d.view.FreeWorkers(p, quiet) {
			d.spend(1 + len(w.Labels))
			if !d.view.HasRoomFor(w, run.Sticky.ID) || !d.hasSlot(w, t) || !d.suitsRun(w, run, t) {
				continue
			}
			if d.mayBeAvoided(w, run) {
				hasSkipped = true
				continue
			}
			if d.view.CountKeysOn(w.ID, space) <= fairShare {
				return w, false, hasSkipped
			}
			if found == nil {
				found = w
			}
		}
		if found != nil {
			break
		}
	}
	return found, true, hasSkipped
}

// suitsRun reports whether a worker could take the key of a run if it were idle and had room.
func (d *decider) suitsRun(w *state.Worker, run *state.Run, t *state.TaskRun) bool {
	if !run.SuitsDisk(w) || d.view.IsOutdatedFor(w, run.Sticky.ID) || !d.view.CouldHold(w, run.Sticky.ID) {
		return false
	}
	if run.Sticky.Strategy == definition.StrategyHard {
		return fsm.CanRunAll(d.view, w, t)
	}
	return fsm.CanRun(d.view, w, t)
}

// moveKey frees the key of a task run that its worker can't run, if another worker could. It reports whether it has.
func (d *decider) moveKey(t *state.TaskRun) bool {
	if d.view.CountBindings() == 0 || !fsm.MustMoveKey(d.view, t) {
		return false
	}
	run := d.view.MustRun(t.Run)
	folder := d.view.ResidentFolder(run.Sticky.ID)
	for w := range d.view.ServingWorkers(t.Tenant) {
		d.spend(1 + len(w.Labels))
		if lacksHardFolder := folder != nil && folder.IsHard && folder.Disk != w.Disk; !lacksHardFolder && d.suitsRun(w, run, t) {
			hasMoved := d.tryCommand(fsm.NewEviction(t, run.Sticky.ID))
			d.incomplete = d.incomplete || hasMoved
			return hasMoved
		}
	}
	return false
}
