package state

import (
	"iter"
	"time"
)

// These constants are the times after which lost workers are deleted, if no live run is pinned to them.
const (
	lostWorkerRetention = time.Hour
	// lostIdentityRetention is for workers with an identity, which may be offline over a weekend.
	lostIdentityRetention = 7 * 24 * time.Hour
)

// deleteAt returns the time at which a lost worker without live pins is deleted.
func (w *Worker) deleteAt() Instant {
	if w.Identity != "" && !w.IsSuperseded() {
		return w.Lease.Since.Add(lostIdentityRetention)
	}
	return w.Lease.Since.Add(lostWorkerRetention)
}

// LostWorkers iterates over the lost workers without live pins, and the times at which they are deleted, earliest
// first. The state must not change during the iteration.
func (v View) LostWorkers() iter.Seq2[*Worker, Instant] {
	return func(yield func(*Worker, Instant) bool) { v.eachLostWorker(yield) }
}

func (v View) eachLostWorker(yield func(*Worker, Instant) bool) {
	tablesOf(v).lostWorkers.Scan(func(k timedObjectKey) bool {
		w, ok := v.Worker(WorkerID(k.id))
		return !ok || yield(w, k.at)
	})
}
