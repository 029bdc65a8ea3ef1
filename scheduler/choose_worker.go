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
	if w == nil && d.view.CountBindings() > 0 {
		if d.view.MustRun(t.Run).UsesKey() && d.makeRoom(t, 0) {
			w, reason = d.chooseWorker(t)
		}
	}
	if w != nil && d.mayOvertakeInThisPass(t, w) {
		d.incomplete = true
		return false
	}
	return w != nil && d.assign(t, w, reason)
}

// mayOvertakeInThisPass reports whether an earlier call of the key of t must try the worker w first. Although workers only get fuller, a
// command of this pass can have opened w for the key: by ending a reservation, or by making a better worker unavailable.
func (d *decider) mayOvertakeInThisPass(t *state.TaskRun, w *state.Worker) bool {
	if d.addedCommands == 0 {
		return false
	}
	run := d.view.MustRun(t.Run)
	return run.UsesKey() && (d.needOf(t) != nil || d.mayBeAvoided(w, run)) && fsm.WouldOvertake(d.view, t)
}

// chooseWorker returns the worker for a task run whose run has no pin, and the reason for the choice. The worker is nil
// if the task run has to wait. Among the workers that can run the task run now, the rules have this order:
//
//  1. The preferred worker of the run, such as the worker of its parent.
//  2. If the assignment pins the run, a worker that has room for all queued task runs of the run, and can run all of
//     its unfinished tasks. A HARD run requires the latter (see bestWorkerForRun).
//  3. The highest label score.
//  4. The lowest [loadRank].
//
// A run with a sticky key has rules of its own, in choose_worker_for_key.go.
//
// The search compares profiles, which are groups of workers with the same actions, labels and slots. So its cost
// doesn't grow with the number of equal workers. A change of the rules must consider three consequences:
//
//   - The worker that stands for a profile has no ID and no used slots. It can only be checked for permanent
//     objections, such as a missing action.
//   - leastLoadedWorker takes the first suitable worker of a profile, in the order of the index free of fsm/state.
//     Another order of workers needs another order of that index.
//   - If there are many profiles, a pass ranks them once for task runs with the same requirements, unless these ask for
//     one particular worker (ranking.go). So an assignment must never improve the loadRank of a worker.
func (d *decider) chooseWorker(t *state.TaskRun) (*state.Worker, string) {
	run, ok := d.view.Run(t.Run)
	if !ok {
		return nil, ""
	}
	if _, ok := d.view.Version(t.Version); !ok {
		return nil, ""
	}
	if run.UsesKey() {
		return d.chooseWorkerForKey(run, t)
	}
	strategy := d.view.StrategyOf(run)
	isHard := strategy == definition.StrategyHard
	if preferred, ok := d.view.Worker(run.PreferredWorker); ok {
		if fsm.RejectReason(d.view, preferred, t) == "" && (!isHard || fsm.CanRunAll(d.view, preferred, t)) {
			return preferred, ReasonParent
		}
	}
	taskCandidates := d.candidatesForTask(t)
	slots := d.view.Task(t).Slots
	if len(taskCandidates.profiles) == 0 {
		return nil, ""
	}
	if strategy == definition.StrategyNone {
		return d.bestWorker(t, taskCandidates, slots)
	}
	// The first assignment pins the run. Choose a worker with room for all queued task runs of the run, so that they
	// can run in parallel.
	need := d.slotsOfQueuedTasks(t)
	w, reason := d.bestWorkerForRun(run, t, need, isHard)
	// A SOFT run first waits a little for a worker with enough room.
	if w == nil && (isHard || t.Overflow || !d.canFitWhenIdle(t, need)) {
		w, reason = d.bestWorkerForRun(run, t, slots, isHard)
	}
	return w, reason
}

// canFitWhenIdle reports whether a connected and active worker could run the task run and has the slots in need,
// ignoring other task runs that use them now.
func (d *decider) canFitWhenIdle(t *state.TaskRun, need []definition.Slots) bool {
	wishes := d.view.Wishes(t)
	isRanked := d.hasRanking(t)
	for p := range d.view.Profiles(t.Tenant, d.view.Task(t).Action) {
		// Without a ranking, searchCost includes this loop.
		if isRanked {
			d.spend(1 + len(wishes))
		}
		if p.Serving == 0 || !p.Worker().CouldFit(need) {
			continue
		}
		if _, ok := LabelScore(wishes, p.Labels); ok {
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
	queued := 0
	for _, id := range run.Tasks {
		sibling, ok := d.view.TaskRun(id)
		if !ok || sibling.Status != state.Queued {
			continue
		}
		slots := d.view.Task(sibling).Slots
		queued++
		switch queued {
		case 1:
			// With a single queued task run, the usual case, the slots need no copy.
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
// among contains groups of workers with the same actions and labels, so one score for each group is enough.
func (d *decider) bestWorker(t *state.TaskRun, among *candidates, need []definition.Slots) (*state.Worker, string) {
	var best *state.Worker
	var score int64
	if d.usesRanking(t, among) {
		best, score = d.firstOfRanking(d.rankingFor(t, among, need), t)
	} else {
		best, score = d.compareAllProfiles(t, among, need)
	}
	return best, reasonForScore(score)
}

// reasonForScore returns the reason for the choice of the worker with the best label score.
func reasonForScore(score int64) string {
	if score > 0 {
		return ReasonLabels
	}
	return ReasonLeastLoaded
}

// compareAllProfiles returns the worker for [decider.bestWorker] and its label score, by looking at each group of equal
// workers.
func (d *decider) compareAllProfiles(
	t *state.TaskRun, among *candidates, need []definition.Slots,
) (best *state.Worker, bestScore int64) {
	wishes := d.view.Wishes(t)
	// Without a ranking, searchCost includes the loop below.
	if d.hasRanking(t) {
		d.spend((2 + len(wishes)) * len(among.profiles))
	}
	for _, p := range among.profiles {
		profileScore, ok := LabelScore(wishes, p.Labels)
		if !ok || (best != nil && profileScore < bestScore) {
			continue
		}
		w := d.leastLoadedWorker(p, t, need, among)
		if w == nil || (best != nil && profileScore == bestScore && !LessLoaded(w, best)) {
			continue
		}
		best, bestScore = w, profileScore
	}
	return best, bestScore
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
	key := candidatesKey{t.Tenant, d.view.Task(t).Action}
	if d.lastCandidatesKey == key && d.lastCandidates != nil {
		return d.lastCandidates
	}
	if found, ok := d.candidatesByAction[key]; ok {
		d.lastCandidatesKey, d.lastCandidates = key, found
		return found
	}
	found := new(candidates)
	for p := range d.view.Profiles(key.tenant, key.action) {
		found.examinedProfiles++
		if d.view.HasFree(p) {
			found.profiles = append(found.profiles, p)
		}
	}
	if d.candidatesByAction == nil {
		d.candidatesByAction = map[candidatesKey]*candidates{}
	}
	d.candidatesByAction[key] = found
	d.spend(found.examinedProfiles)
	return found
}

// leastLoadedWorker returns the least loaded worker of p, a group of equal workers, that has the free slots in need and
// may run t. It returns nil if there is none. If a task of the run asks for one particular worker, only a worker that
// can also run the rest of the run is returned.
func (d *decider) leastLoadedWorker(
	p *state.Profile, t *state.TaskRun, need []definition.Slots, among *candidates,
) *state.Worker {
	if missing, ok := d.missingSlots[p]; ok && slices.Equal(missing, need) {
		return nil
	}
	examined, anyFits := 0, false
	// The step for the first worker is counted elsewhere.
	defer func() { d.spend(examined - 1) }()
	for _, quiet := range []bool{false, true} {
		for w := range d.view.FreeWorkers(p, quiet) {
			examined++
			fits := w.Fits(need)
			anyFits = anyFits || fits
			if fits && fsm.RejectReason(d.view, w, t) == "" && (!among.checkEachWorker || fsm.CanRunAll(d.view, w, t)) {
				return w
			}
			if !fits && hasMostFreeSlots(w) {
				break
			}
		}
	}
	if !anyFits && examined > 1 {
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

// LabelScore returns the label score of a worker with the given labels: the total weight of the wishes that they meet.
// ok is false if the labels don't meet a required wish.
func LabelScore(wishes []state.LabelWish, labels []state.Label) (score int64, ok bool) {
	for i := range wishes {
		switch {
		case identifiesWorker(wishes[i]):
			// Ignore wishes for one particular worker, because labels can belong to a group of workers. RejectReason
			// checks these wishes later for each worker.
		case wishes[i].IsMetBy(labels):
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

// LessLoaded reports whether the scheduler prefers worker a to worker b if their label scores are equal.
func LessLoaded(a, b *state.Worker) bool { return loadRankOf(a).before(loadRankOf(b)) }

// runRequirements is the key of the cache candidatesByRequirements. Runs with the same key have the same requirements
// for a worker that runs all of their tasks.
type runRequirements struct {
	tasks, labels string // from [state.Run.RequirementsKey]
	action        string
}

// cachedRunCandidates is one entry of the cache candidatesByRequirements, with its key.
type cachedRunCandidates struct {
	runRequirements
	*candidates
}

// bestWorkerForRun returns the best worker for a run that will be pinned by the assignment of t, and the reason for the
// choice. The worker has the free slots in need and can run all unfinished tasks of the run. If there is none, a SOFT
// run gets a worker that can run at least t, and a HARD run gets nil.
func (d *decider) bestWorkerForRun(run *state.Run, t *state.TaskRun, need []definition.Slots, hard bool) (*state.Worker, string) {
	all := d.candidatesForRun(run, t)
	w, reason := d.bestWorker(t, all, need)
	if w != nil || hard {
		return w, reason
	}
	if some := d.candidatesForTask(t); len(all.profiles) < len(some.profiles) {
		return d.bestWorker(t, some, need)
	}
	return nil, reason
}

// candidatesForRun returns the groups of equal workers from candidatesForTask that can run all unfinished tasks of the
// run. A call of Decide computes them only once for all runs with the same requirements.
func (d *decider) candidatesForRun(run *state.Run, t *state.TaskRun) *candidates {
	asks := runRequirements{action: d.view.Task(t).Action}
	asks.tasks, asks.labels = run.RequirementsKey()
	if d.lastRunCandidates.runRequirements == asks && d.lastRunCandidates.candidates != nil {
		return d.lastRunCandidates.candidates
	}
	if o, ok := d.candidatesByRequirements[asks]; ok {
		d.lastRunCandidates = cachedRunCandidates{asks, o}
		return o
	}
	o, some := new(candidates), d.candidatesForTask(t)
	for _, p := range some.profiles {
		if fsm.CanRunAll(d.view, p.Worker(), t) {
			o.profiles = append(o.profiles, p)
		}
	}
	steps := 0
	for _, id := range run.Tasks {
		if other, ok := d.view.TaskRun(id); ok && !other.Status.Final() {
			wishes := d.view.Wishes(other)
			o.checkEachWorker = o.checkEachWorker || slices.ContainsFunc(wishes, identifiesWorker)
			steps += 1 + len(wishes)
		}
	}
	if d.candidatesByRequirements == nil {
		d.candidatesByRequirements = map[runRequirements]*candidates{}
	}
	d.candidatesByRequirements[asks] = o
	d.lastRunCandidates = cachedRunCandidates{asks, o}
	d.spend(len(some.profiles) * steps)
	return o
}

// addSlots returns the sum of two lists of slots, by type. It may overwrite the list into.
func addSlots(into, more []definition.Slots) []definition.Slots {
next:
	for _, m := range more {
		for i := range into {
			if into[i].Type == m.Type {
				into[i].Units += m.Units
				continue next
			}
		}
		into = append(into, m)
	}
	return into
}
