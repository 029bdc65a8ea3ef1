package scheduler

import (
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// assignUnpinned assigns a task run whose run has no pin yet. It reports whether the task run was assigned.
func (d *decider) assignUnpinned(t *state.TaskRun) bool {
	w, reason := d.chooseWorker(t)
	return w != nil && d.assign(t, w, reason)
}

// chooseWorker returns the worker for a task run whose run has no pin, and the reason for the choice. The worker is nil
// if the task run has to wait.
func (d *decider) chooseWorker(t *state.TaskRun) (*state.Worker, string) {
	run, ok := d.view.Run(t.Run)
	if !ok {
		return nil, ""
	}
	v, ok := d.view.Version(t.Version)
	if !ok {
		return nil, ""
	}
	hard := v.Sticky == definition.StrategyHard
	if w, ok := d.view.Worker(run.PreferredWorker); ok && fsm.RejectReason(d.view, w, t) == "" && (!hard || fsm.CanRunAll(d.view, w, t)) {
		return w, ReasonParent
	}
	some, slots := d.candidatesForTask(t), d.view.Task(t).Slots
	if len(some.profiles) == 0 {
		return nil, ""
	}
	if v.Sticky == definition.StrategyNone {
		return d.bestWorker(t, some, slots)
	}
	// The first assignment pins the run. Choose a worker with room for all queued task runs of the run, so that they
	// can run in parallel.
	need := d.slotsOfQueuedTasks(t)
	w, reason := d.bestWorkerForRun(run, t, need, hard)
	if w == nil && (hard || t.Overflow || !d.canFitWhenIdle(t, need)) { // a SOFT run first waits a little for a worker with enough room
		w, reason = d.bestWorkerForRun(run, t, slots, hard)
	}
	return w, reason
}

// canFitWhenIdle reports whether a connected and active worker could run the task run and has the slots in need,
// ignoring other task runs that use them now.
func (d *decider) canFitWhenIdle(t *state.TaskRun, need []definition.Slots) bool {
	wishes, ranked := d.view.Wishes(t), d.hasRanking(t)
	for p := range d.view.Profiles(t.Tenant, d.view.Task(t).Action) {
		if ranked { // otherwise, searchCost includes this loop
			d.spend(1 + len(wishes))
		}
		if p.Serving == 0 || !p.Worker().CouldFit(need) {
			continue
		}
		if _, ok := labelScore(wishes, p.Labels); ok {
			return true
		}
	}
	return false
}

// slotsOfQueuedTasks returns the total slots of all queued task runs of the run that t belongs to.
func (d *decider) slotsOfQueuedTasks(t *state.TaskRun) []definition.Slots {
	run, ok := d.view.Run(t.Run)
	if !ok {
		return d.view.Task(t).Slots
	}
	var sum []definition.Slots
	waiting := 0
	for _, id := range run.Tasks {
		o, ok := d.view.TaskRun(id)
		if !ok || o.Status != state.Queued {
			continue
		}
		slots := d.view.Task(o).Slots
		switch waiting++; waiting {
		case 1: // with a single queued task run, the usual case, the slots need no copy
			sum = slots
		case 2:
			sum = addSlots(slices.Clone(sum), slots)
		default:
			sum = addSlots(sum, slots)
		}
	}
	return sum
}

// bestWorker returns the best worker for t that has the free slots in need, and the reason for the choice. This is the
// worker with the highest label score, or the least loaded of several. It returns nil if no worker is eligible.
// candidateWorkers contains groups of workers with the same actions and labels, so one score for each group is enough.
func (d *decider) bestWorker(t *state.TaskRun, candidateWorkers *candidates, need []definition.Slots) (*state.Worker, string) {
	var found *state.Worker
	var score int64
	if d.usesRanking(t, candidateWorkers) {
		found, score = d.firstOfRanking(d.rankingFor(t, candidateWorkers, need), t)
	} else {
		found, score = d.compareAllProfiles(t, candidateWorkers, need)
	}
	if score > 0 {
		return found, ReasonLabels
	}
	return found, ReasonLeastLoaded
}

// compareAllProfiles returns the worker for [decider.bestWorker] and its label score, by looking at each group of equal
// workers.
func (d *decider) compareAllProfiles(t *state.TaskRun, candidateWorkers *candidates, need []definition.Slots) (found *state.Worker, score int64) {
	wishes := d.view.Wishes(t)
	if d.hasRanking(t) { // otherwise, searchCost includes this loop
		d.spend((2 + len(wishes)) * len(candidateWorkers.profiles))
	}
	for _, p := range candidateWorkers.profiles {
		s, ok := labelScore(wishes, p.Labels)
		if !ok || (found != nil && s < score) {
			continue
		}
		w := d.leastLoadedWorker(p, t, need, candidateWorkers)
		if w == nil || (found != nil && s == score && !lessLoaded(w, found)) {
			continue
		}
		found, score = w, s
	}
	return found, score
}

// candidates contains the workers that may run a task run, grouped into profiles. All workers of a profile have the
// same actions, labels and slots.
type candidates struct {
	profiles         []*state.Profile // groups of equal workers in which a worker has free slots
	examinedProfiles int              // number of groups that were checked, including those without free slots
	// checkEachWorker is true if a task of the run asks for one particular worker. Then it isn't enough to check one
	// worker of each profile.
	checkEachWorker bool
}

// candidatesForTask returns the groups of equal workers that have registered the task run's action. It omits groups
// that had no free slots when this call of Decide first asked for them.
func (d *decider) candidatesForTask(t *state.TaskRun) *candidates {
	by := candidatesKey{t.Tenant, d.view.Task(t).Action}
	if d.lastCandidatesKey == by && d.lastCandidates != nil {
		return d.lastCandidates
	}
	if o, ok := d.candidatesByAction[by]; ok {
		d.lastCandidatesKey, d.lastCandidates = by, o
		return o
	}
	o := new(candidates)
	for p := range d.view.Profiles(by.tenant, by.action) {
		o.examinedProfiles++
		if d.view.HasFree(p) {
			o.profiles = append(o.profiles, p)
		}
	}
	if d.candidatesByAction == nil {
		d.candidatesByAction = map[candidatesKey]*candidates{}
	}
	d.candidatesByAction[by] = o
	d.spend(o.examinedProfiles)
	return o
}

// leastLoadedWorker returns the least loaded worker of p, a group of equal workers, that has the free slots in need and
// may run t. It returns nil if there is none. If a task of the run asks for one particular worker, only a worker that
// can also run the rest of the run is returned.
func (d *decider) leastLoadedWorker(p *state.Profile, t *state.TaskRun, need []definition.Slots, open *candidates) *state.Worker {
	if missing, ok := d.missingSlots[p]; ok && slices.Equal(missing, need) {
		return nil
	}
	looked, anyFits := 0, false
	defer func() { d.spend(looked - 1) }() // the step for the first worker is counted elsewhere
	for _, quiet := range []bool{false, true} {
		for w := range d.view.FreeWorkers(p, quiet) {
			looked++
			fits := w.Fits(need)
			anyFits = anyFits || fits
			if fits && fsm.RejectReason(d.view, w, t) == "" && (!open.checkEachWorker || fsm.CanRunAll(d.view, w, t)) {
				return w
			}
			if !fits && hasMostFreeSlots(w) {
				break
			}
		}
	}
	if !anyFits && looked > 1 {
		if d.missingSlots == nil {
			d.missingSlots = map[*state.Profile][]definition.Slots{}
		}
		d.missingSlots[p] = need
	}
	return nil
}

// hasMostFreeSlots reports whether all workers with a higher load than w have at most as many free slots. This is true
// for workers with one type of slots, unless they have so many that a single slot does not change the load. With
// several types, a worker with a higher load may still have the slots that a task needs.
func hasMostFreeSlots(w *state.Worker) bool {
	return len(w.Slots) == 1 && w.Slots[0].Units <= state.FullLoad
}

// labelScore returns the label score of a worker with the given labels: the total weight of the wishes that they meet.
// ok is false if the labels don't meet a required wish.
func labelScore(wishes []state.LabelWish, labels []state.Label) (score int64, ok bool) {
	for i := range wishes {
		switch {
		case identifiesWorker(wishes[i]):
			// Ignore wishes for one particular worker, because labels can belong to a group of workers. RejectReason
			// checks these wishes later for each worker.
		case wishes[i].Holds(labels):
			score += int64(wishes[i].Weight)
		case wishes[i].Required:
			return 0, false
		}
	}
	return score, true
}

// identifiesWorker reports whether the wish is for one particular worker, and not for an ability that several workers
// can have.
func identifiesWorker(w state.LabelWish) bool {
	return strings.HasPrefix(w.Label.Key, state.IdentityPrefix)
}

func lessLoaded(a, b *state.Worker) bool { return loadRankOf(a).before(loadRankOf(b)) }
