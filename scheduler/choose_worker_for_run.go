package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
