package state

import "github.com/limpet-dev/limpet/fsm/definition"

// RunCounts contains the number of runs in memory for each status.
type RunCounts [Skipped + 1]int

// CountRuns returns the numbers of a tenant's runs by status. It visits the runs of all tenants.
//
//go:noinline
func (v View) CountRuns(t TenantID) (out RunCounts) {
	tablesOf(v).runs().Scan(func(_ RunID, r *Run) bool {
		if r.Tenant == t {
			out[r.Status]++
		}
		return true
	})
	return out
}

// PinCount contains the number of live runs that are pinned to a worker, by strategy.
type PinCount struct {
	Worker     WorkerID
	Soft, Hard int
}

// CountPins returns the number of a tenant's pinned live runs for each worker that has any, ordered by worker. It
// visits the pins of all tenants.
//
//go:noinline
func (v View) CountPins(t TenantID) (out []PinCount) {
	tablesOf(v).pinnedRuns.Scan(func(k pinKey) bool {
		p, ok := tablesOf(v).pins().Get(k.run)
		if !ok || p.Tenant != t {
			return true
		}
		if n := len(out); n == 0 || out[n-1].Worker != k.worker {
			out = append(out, PinCount{Worker: k.worker})
		}
		at := &out[len(out)-1]
		if p.Strategy == definition.StrategyHard {
			at.Hard++
		} else {
			at.Soft++
		}
		return true
	})
	return out
}

// RunsBefore visits the runs before a position in the list of runs, newest first. If the position is 0, it visits all
// runs. It stops when visit returns false.
//
//go:noinline
func (v View) RunsBefore(place Seq, visit func(*Run) bool) {
	each := func(_ Seq, id RunID) bool {
		r, ok := tablesOf(v).runs().Get(id)
		return !ok || visit(r)
	}
	if place == 0 {
		tablesOf(v).runOrder.Reverse(each)
		return
	}
	tablesOf(v).runOrder.Descend(place, func(at Seq, id RunID) bool { return at == place || each(at, id) })
}

// PinsAfter visits the pins of live runs that follow the pin of run r to worker w, ordered by worker and run. It stops
// when visit returns false.
//
//go:noinline
func (v View) PinsAfter(w WorkerID, r RunID, visit func(*Pin) bool) {
	after := pinKey{w, r}
	tablesOf(v).pinnedRuns.Ascend(after, func(k pinKey) bool {
		p, ok := tablesOf(v).pins().Get(k.run)
		return k == after || !ok || visit(p)
	})
}

// SpawnedRuns returns up to limit runs that a task run has spawned.
//
//go:noinline
func (v View) SpawnedRuns(parent TaskRunID, limit int) (out []*Run) {
	v.visitSpawnedRuns(parent, func(_ string, id RunID) {
		if r, ok := v.Run(id); ok && len(out) < limit {
			out = append(out, r)
		}
	})
	return out
}
