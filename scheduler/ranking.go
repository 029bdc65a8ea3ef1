package scheduler

import (
	"cmp"
	"container/heap"
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// minRankedProfiles is the number of groups of equal workers from which the scheduler keeps them in a ranking. For fewer
// groups, it is cheaper to compare all of them for each task run.
const minRankedProfiles = 16

// ranking orders groups of equal workers by how well they suit the task runs of one cohort. If each worker has a label
// of its own, such as its host name, each one is a group. Without a ranking, every assignment would compare all workers.
//
// A ranking is valid during one call of Decide. Workers only get fuller in this time, so an outdated entry can only be
// too far ahead. Therefore it is enough to check the first entry before it is used.
type ranking struct {
	candidates *candidates
	need       []definition.Slots
	entries    []rankedProfile // a heap
}

// rankedProfile is a group of equal workers with its label score, and with the rank that its least loaded worker had.
type rankedProfile struct {
	profile *state.Profile
	score   int64
	worker  loadRank
}

// loadRank orders workers with the same label score. The worker with the lowest rank gets the next task run.
type loadRank struct {
	load         int64
	lastAssigned state.Seq
	id           state.WorkerID
}

func loadRankOf(w *state.Worker) loadRank { return loadRank{w.Load(), w.LastAssigned, w.ID} }

func (a loadRank) before(b loadRank) bool {
	return cmp.Or(cmp.Compare(a.load, b.load), cmp.Compare(a.lastAssigned, b.lastAssigned), cmp.Compare(a.id, b.id)) < 0
}

// Len implements [heap.Interface].
func (r *ranking) Len() int { return len(r.entries) }

// Less implements [heap.Interface].
func (r *ranking) Less(i, j int) bool {
	a, b := &r.entries[i], &r.entries[j]
	if a.score != b.score {
		return a.score > b.score
	}
	return a.worker.before(b.worker)
}

// Swap implements [heap.Interface].
func (r *ranking) Swap(i, j int) { r.entries[i], r.entries[j] = r.entries[j], r.entries[i] }

// Push implements [heap.Interface]. It is never called, because a ranking only shrinks.
func (*ranking) Push(any) {}

// Pop implements [heap.Interface].
func (r *ranking) Pop() any {
	r.entries = r.entries[:len(r.entries)-1]
	return nil
}

// usesRanking reports whether the workers for a task run are taken from a ranking.
func (d *decider) usesRanking(t *state.TaskRun, c *candidates) bool {
	return len(c.profiles) >= minRankedProfiles && !c.checkEachWorker && !slices.ContainsFunc(d.view.Wishes(t), identifiesWorker)
}

// hasRanking reports whether this call of Decide has ranked the workers for the cohort of a task run.
func (d *decider) hasRanking(t *state.TaskRun) bool {
	return len(d.rankings) > 0 && len(d.rankings[d.view.CohortOf(t)]) > 0
}

// rankingFor returns the ranking of candidates for task runs like t that need the slots in need.
func (d *decider) rankingFor(t *state.TaskRun, c *candidates, need []definition.Slots) *ranking {
	cohort := d.view.CohortOf(t)
	known := d.rankings[cohort]
	if at := slices.IndexFunc(known, func(r *ranking) bool { return r.candidates == c && slices.Equal(r.need, need) }); at >= 0 {
		return known[at]
	}
	wishes := d.view.Wishes(t)
	if len(known) > 0 { // searchCost includes only the first ranking of a cohort
		d.spend((1 + len(wishes)) * len(c.profiles))
	}
	r := &ranking{candidates: c, need: need}
	for _, p := range c.profiles {
		if score, ok := LabelScore(wishes, p.Labels); ok {
			if w := d.leastLoadedWorker(p, t, need, c); w != nil {
				r.entries = append(r.entries, rankedProfile{p, score, loadRankOf(w)})
			}
		}
	}
	heap.Init(r)
	if d.rankings == nil {
		d.rankings = map[string][]*ranking{}
	}
	d.rankings[cohort] = append(known, r)
	return r
}

// firstOfRanking returns the best worker of a ranking for t, and its label score. The worker is nil if none has room.
func (d *decider) firstOfRanking(r *ranking, t *state.TaskRun) (*state.Worker, int64) {
	for r.Len() > 0 {
		d.spend(1)
		first := &r.entries[0]
		switch w := d.leastLoadedWorker(first.profile, t, r.need, r.candidates); {
		case w == nil:
			heap.Pop(r)
		case loadRankOf(w) != first.worker:
			first.worker = loadRankOf(w)
			heap.Fix(r, 0)
		default:
			return w, first.score
		}
	}
	return nil, 0
}
