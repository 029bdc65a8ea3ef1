package admin

import (
	"cmp"
	"iter"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/classstats"
)

// This file describes the resources of classes, workers and keys.

// maxListedNeeds limits the waiting keys on the page of a class or a worker.
const maxListedNeeds = 10

// classResource returns nil for a class without a resource.
func classResource(r classstats.Resource) *limpetv1.ClassResource {
	if r.Name == "" {
		return nil
	}
	return &limpetv1.ClassResource{
		Name: r.Name, Total: r.Total.Units(), LargestTotal: r.LargestTotal.Units(), Held: r.Held.Units(), HeldByOthers: r.HeldByOthers.Units(),
		Waiting: r.Waiting.Units(), WaitingKeys: int64(r.WaitingKeys), TooLargeKeys: int64(r.TooLargeKeys), MissingWorkers: int32(r.MissingWorkers),
	}
}

// workerResource returns nil if options is nil.
func workerResource(v state.View, w *state.Worker, options *state.ResourceOptions) *limpetv1.WorkerResource {
	if options == nil {
		return nil
	}
	return &limpetv1.WorkerResource{Name: options.Name, Total: options.Total.Units(), Held: v.HeldAmount(w, options.Name).Units()}
}

func workerResources(v state.View, w *state.Worker) (out []*limpetv1.WorkerResource) {
	for i := range w.Classes {
		options := w.Classes[i].Resource
		if options != nil && !slices.ContainsFunc(out, func(r *limpetv1.WorkerResource) bool { return r.GetName() == options.Name }) {
			out = append(out, workerResource(v, w, options))
		}
	}
	slices.SortFunc(out, func(a, b *limpetv1.WorkerResource) int { return cmp.Compare(a.GetName(), b.GetName()) })
	return out
}

// keyResource returns the amount that a key holds or waits for, or nil if it has no known amount.
func keyResource(v state.View, id state.KeyID) *limpetv1.KeyResource {
	if b, isBound := v.Binding(id); isBound {
		w, isKnown := v.Worker(b.Worker)
		if !isKnown || b.Amount == 0 || w.Resource(id.Space()) == nil {
			return nil
		}
		return &limpetv1.KeyResource{Key: id.Name(), Name: w.Resource(id.Space()).Name, Amount: b.Amount.Units()}
	}
	need := v.KeyNeed(id)
	if need == nil || need.Amount == 0 {
		return nil
	}
	out := &limpetv1.KeyResource{Key: id.Name(), Name: need.Resource, Amount: need.Amount.Units(), IsTooLarge: classstats.IsTooLarge(v, id)}
	if w, ok := v.Worker(need.Worker); ok {
		out.ReservedWorker, out.ReservedWorkerName = string(w.ID), w.Name
	}
	return out
}

// longestWaitingKeys describes up to maxListedNeeds of the keys that wait for their amount, the longest wait first.
func longestWaitingKeys(v state.View, needs iter.Seq[*state.KeyNeed]) (out []*limpetv1.KeyResource) {
	var oldest []*state.KeyNeed
	for need := range needs {
		oldest = append(oldest, need)
		slices.SortStableFunc(oldest, func(a, b *state.KeyNeed) int { return cmp.Compare(a.Since, b.Since) })
		oldest = oldest[:min(len(oldest), maxListedNeeds)]
	}
	for _, need := range oldest {
		out = append(out, keyResource(v, need.ID))
	}
	return out
}

// workersOfFailedLoads returns the names of the workers that the next load of a key avoids.
func workersOfFailedLoads(v state.View, id state.KeyID) (names []string) {
	need := v.KeyNeed(id)
	if need == nil {
		return nil
	}
	for _, id := range need.FailedOn {
		if w, ok := v.Worker(id); ok {
			names = append(names, cmp.Or(w.Name, string(id)))
		}
	}
	return names
}
