package explain

import (
	"cmp"
	"iter"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// tenantWorkers is a view of the state with a cache of the workers of one tenant. It reads the workers once for a whole
// explanation, and checks only a few workers of each group of equal workers. So an explanation in a cluster with 10,000
// workers costs little more than in a cluster with ten.
type tenantWorkers struct {
	state.View

	tenant      state.TenantID
	loaded      bool
	workersByID []*state.Worker // sorted by ID
	groups      []fsm.WorkerGroup
}

func newTenantWorkers(v state.View, tenant state.TenantID) *tenantWorkers {
	return &tenantWorkers{View: v, tenant: tenant}
}

func (c *tenantWorkers) loadWorkers() {
	if !c.loaded {
		c.loaded, c.workersByID = true, c.WorkersOf(c.tenant)
		c.groups = fsm.GroupWorkers(c.workersByID)
	}
}

// workers returns the workers of the tenant, sorted by ID.
func (c *tenantWorkers) workers() []*state.Worker { c.loadWorkers(); return c.workersByID }

// workerGroups returns the workers in groups. The workers of a group have the same actions, labels, slots, lease state
// and mode.
func (c *tenantWorkers) workerGroups() []fsm.WorkerGroup { c.loadWorkers(); return c.groups }

// waitReasons returns all reasons why a task run waits. See [fsm.WaitReasons].
func (c *tenantWorkers) waitReasons(t *state.TaskRun) []cause.Reason {
	if t.Status != state.Queued {
		return fsm.WaitReasons(c.View, t)
	}
	return fsm.WaitReasonsAmong(c.View, t, c.workerGroups())
}

// newCanRunCheck returns a function that reports whether a worker could run the task run if the worker were idle.
func (c *tenantWorkers) newCanRunCheck(t *state.TaskRun) func(*state.Worker) bool {
	if fsm.NeedsSpecificWorker(c.View, t) {
		return func(w *state.Worker) bool { return fsm.CanRun(c.View, w, t) }
	}
	known := map[string]bool{} // by group of equal workers; never iterated, because the order of a map is random
	last, can := "", false
	return func(w *state.Worker) bool {
		p := w.Profile()
		if p == last {
			return can
		}
		var ok bool
		if can, ok = known[p]; !ok {
			can = fsm.CanRun(c.View, w, t)
			known[p] = can
		}
		last = p
		return can
	}
}

// visitWorkersWithParked calls visit for each worker that task runs of pinned runs wait for. waiting is the number of
// these task runs. w is nil if the state no longer has the worker, or if the worker belongs to another tenant.
func (c *tenantWorkers) visitWorkersWithParked(visit func(id state.WorkerID, w *state.Worker, waiting int)) {
	rest := c.workers()
	for id, n := range c.WorkersWithParked() {
		for len(rest) > 0 && rest[0].ID < id { // both are sorted by ID
			rest = rest[1:]
		}
		if len(rest) > 0 && rest[0].ID == id {
			visit(id, rest[0], n)
		} else {
			visit(id, nil, n)
		}
	}
}

type verdict struct {
	worker     *state.Worker
	objections []cause.Reason
	score      int64
	load       int64
}

// comesBefore reports whether worker x comes before worker o in an explanation. Workers with fewer objections come first,
// then those with a higher label score, then those with a lower load.
func (x *verdict) comesBefore(o *verdict) bool {
	if a, b := len(x.objections), len(o.objections); a != b {
		return a < b
	}
	if x.score != o.score {
		return x.score > o.score
	}
	if x.load != o.load {
		return x.load < o.load
	}
	return x.worker.ID < o.worker.ID
}

// compareWorkers returns, for each worker of the tenant, its label score and the objections to assigning the queued
// task run to it. Of each group of equal workers, it usually checks only one with enough free slots and one without.
func (c *tenantWorkers) compareWorkers(t *state.TaskRun) iter.Seq[verdict] {
	need, wishes := c.Task(t).Slots, c.Wishes(t)
	single := fsm.NeedsSpecificWorker(c.View, t) || c.MustRun(t.Run).UsesKey() // equal workers can differ in their room for keys
	lender, _ := c.SlotLender(t)
	pin, pinned := c.Pin(t.Run)
	of := func(w *state.Worker) (x verdict) {
		x.objections = objectionsTo(c.View, w, t)
		x.score, _ = scheduler.LabelScore(wishes, w.Labels)
		return x
	}
	return func(yield func(verdict) bool) {
		for _, crowd := range c.workerGroups() {
			var known [2]*verdict // verdicts on the group: [0] for workers without enough free slots, [1] for workers with enough
			for _, w := range crowd.Workers {
				var x verdict
				if isPinnedWorker := pinned && pin.Worker == w.ID; single || w.ID == lender || isPinnedWorker {
					x = of(w)
				} else {
					at := 0
					if w.Fits(need) {
						at = 1
					}
					if known[at] == nil {
						first := of(w)
						known[at] = &first
					}
					x = *known[at]
				}
				if x.worker, x.load = w, w.Load(); !yield(x) {
					return
				}
			}
		}
	}
}

// bestVerdicts returns a limited number of verdicts. Workers that may take the task run come first, then those with the
// fewest objections. others counts the remaining workers by the code of their first objection.
func (c *tenantWorkers) bestVerdicts(t *state.TaskRun, limit int) (top []verdict, others []*limpetv1.VerdictCount) {
	count := func(x *verdict) {
		code := ""
		if len(x.objections) > 0 {
			code = x.objections[0].Code.Name()
		}
		others = addToVerdictCount(others, code)
	}
	for x := range c.compareWorkers(t) {
		if len(top) == limit {
			if last := &top[limit-1]; !x.comesBefore(last) {
				count(&x)
				continue
			}
			count(&top[limit-1])
			top = top[:limit-1]
		}
		at := len(top)
		for at > 0 && x.comesBefore(&top[at-1]) {
			at--
		}
		top = slices.Insert(top, at, x)
	}
	slices.SortStableFunc(others, func(a, b *limpetv1.VerdictCount) int {
		return cmp.Or(cmp.Compare(b.GetCount(), a.GetCount()), cmp.Compare(a.GetCode(), b.GetCode()))
	})
	return top, others
}

// maxVerdicts limits how many workers are listed in the explanation of a waiting task run.
const maxVerdicts = 20

const (
	eligibleVerdict = "eligible"
	rejectedVerdict = "rejected"
)

// workerVerdicts reports which workers may take a task run. best lists the eligible workers first, and then those with the
// fewest objections. rest counts the others by their first objection.
func workerVerdicts(c *tenantWorkers, t *state.TaskRun) (best []*limpetv1.WorkerVerdict, rest []*limpetv1.VerdictCount) {
	top, rest := c.bestVerdicts(t, maxVerdicts)
	for _, x := range top {
		best = append(best, verdictMessage(c.View, t, x))
	}
	return best, rest
}

func verdictMessage(v state.View, t *state.TaskRun, x verdict) *limpetv1.WorkerVerdict {
	out := &limpetv1.WorkerVerdict{Id: string(x.worker.ID), Name: x.worker.Name, Verdict: eligibleVerdict, LabelScore: x.score, Load: x.load}
	for _, why := range x.objections {
		out.Verdict = rejectedVerdict
		out.Reasons = append(out.Reasons, &limpetv1.Objection{Code: why.Code.Name(), Text: objectionText(v, x.worker, t, why)})
	}
	return out
}

func addToVerdictCount(list []*limpetv1.VerdictCount, code string) []*limpetv1.VerdictCount {
	for _, c := range list {
		if c.GetCode() == code {
			c.Count++
			return list
		}
	}
	return append(list, &limpetv1.VerdictCount{Code: code, Count: 1})
}
