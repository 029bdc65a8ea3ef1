package state

import limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"

// unreliableWorkerLoad is added to the load of a worker that has lost its lease too often. So the scheduler chooses it
// only if no other worker can run a task, even if all others have a high load.
const unreliableWorkerLoad = 2 * FullLoad

// FullLoad is the load of a worker whose slots are all in use.
const FullLoad = 1000

// Load returns the share of the worker's slots in use, in thousandths. It adds unreliableWorkerLoad while the scheduler
// avoids the worker because of lost leases.
func (w *Worker) Load() int64 {
	if w.QuietUntil != 0 {
		return w.usedShare() + unreliableWorkerLoad
	}
	return w.usedShare()
}

func (w *Worker) usedShare() int64 {
	var used, total int64
	for j := range w.Slots {
		if w.Slots[j].Type == limpetv1.SharedSlotType { // these many slots would make a full worker look idle
			continue
		}
		used += int64(w.Used[j].Units)
		total += int64(w.Slots[j].Units)
	}
	if total == 0 {
		return FullLoad
	}
	return used * FullLoad / total
}
