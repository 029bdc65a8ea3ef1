package classstats

import (
	"cmp"
	"fmt"
	"iter"
	"math"
	"slices"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file compares the amounts of a class's keys with the totals of its workers. A key can't be split, so sums don't show how
// many workers are missing: four keys of 13 need four workers of 24. So the waiting keys are packed into the room that evictions
// could make, the largest first, and the rest into new workers.

// maxPackedKeys limits the waiting keys that are packed. So Resource.MissingWorkers can be too low.
const maxPackedKeys = 1000

// Resource describes the resource of a class. Name is empty if the class has none, or if the cluster has forgotten its workers.
type Resource struct {
	Name string
	// Total and LargestTotal are the sum and the maximum of the totals of the workers that can get new keys. Held and HeldByOthers
	// are the amounts that the keys of this class and of other classes hold there.
	Total, LargestTotal, Held, HeldByOthers state.Amount
	// Waiting and WaitingKeys are the amount and the number of the waiting keys whose size is known, except for the TooLargeKeys,
	// which no worker could hold. A class without a worker has no such keys, because its next worker can have any total.
	Waiting                   state.Amount
	WaitingKeys, TooLargeKeys int
	// LargestWaiting is the largest amount of any waiting key.
	LargestWaiting state.Amount
	// UsedWorkers counts the workers that can get new keys, and hold some of the resource for any class. MissingWorkers counts the
	// further workers with LargestTotal that the waiting keys of their classes need.
	UsedWorkers, MissingWorkers int
}

// resourceOf returns the resource of a class. During a deploy, the workers can disagree, so the workers that accept keys decide.
// They all count, even if the deploy renames the resource, because a key keeps its amount.
func resourceOf(v state.View, tenant state.TenantID, class string) (r Resource) {
	var workers []*state.Worker
	var formerName string
	isServed := false
	for w := range v.WorkersOfClass(tenant, class) {
		options, accepts := w.Resource(class), AcceptsKeys(v, w, class)
		isServed = isServed || accepts
		if options == nil {
			continue
		}
		if !accepts {
			formerName = options.Name
			continue
		}
		r.Name, r.LargestTotal, workers = cmp.Or(r.Name, options.Name), max(r.LargestTotal, options.Total), append(workers, w)
		all := v.HeldAmount(w, options.Name)
		own, _ := v.HeldByClass(w.ID, class)
		r.Total, r.Held, r.HeldByOthers = addAmounts(r.Total, options.Total), addAmounts(r.Held, own), addAmounts(r.HeldByOthers, all-own)
		if all > 0 {
			r.UsedWorkers++
		}
	}
	if !isServed {
		r.Name = formerName
	}
	if r.Name != "" {
		r.addWaitingKeys(v, tenant, class, workers)
	}
	return r
}

// addAmounts limits the sum, because the largest amounts of 10,000 workers or keys would overflow.
func addAmounts(a, b state.Amount) state.Amount { return min(a+b, math.MaxInt64/2) }

// WaitingNeeds iterates over the needs of the keys of a class that wait for their amount. It reads up to maxKeyReads needs.
func WaitingNeeds(v state.View, tenant state.TenantID, class string) iter.Seq[*state.KeyNeed] {
	return func(yield func(*state.KeyNeed) bool) {
		reads := 0
		for need := range v.KeyNeeds(tenant, class+"/") {
			if reads++; reads > maxKeyReads || need.ID.Space() != class {
				return
			}
			if need.Amount > 0 && !yield(need) {
				return
			}
		}
	}
}

// addWaitingKeys counts the waiting keys of a class, and the workers that are missing beside its present workers.
func (r *Resource) addWaitingKeys(v state.View, tenant state.TenantID, class string, workers []*state.Worker) {
	var packed []*state.KeyNeed
	pack := func(need *state.KeyNeed) {
		if len(packed) < maxPackedKeys && !r.isTooLarge(need) && !waitsForDisk(v, need.ID) {
			packed = append(packed, need)
		}
	}
	for need := range WaitingNeeds(v, tenant, class) {
		r.LargestWaiting = max(r.LargestWaiting, need.Amount)
		if r.isTooLarge(need) {
			r.TooLargeKeys++
			continue
		}
		r.WaitingKeys++
		r.Waiting = addAmounts(r.Waiting, need.Amount)
		pack(need)
	}
	for _, rival := range rivalClasses(workers, class) {
		for need := range WaitingNeeds(v, tenant, rival) {
			if len(packed) == maxPackedKeys {
				break
			}
			// A key for which a worker without this class is making room takes nothing from these workers.
			if w, isReserved := v.Worker(need.Worker); !isReserved || w.SharesResource(class, rival) {
				pack(need)
			}
		}
	}
	r.MissingWorkers = r.countMissingWorkers(v, class, workers, packed)
}

// rivalClasses returns the other classes that share the resource of a class on any of the workers.
func rivalClasses(workers []*state.Worker, class string) (rivals []string) {
	for _, w := range workers {
		rivals = append(rivals, w.RivalSpaces(class)[1:]...)
	}
	slices.Sort(rivals)
	return slices.Compact(rivals)
}

// isTooLarge is like [IsTooLarge], for a key of the class or of a class with the same workers. need can be nil.
func (r *Resource) isTooLarge(need *state.KeyNeed) bool {
	return need != nil && r.LargestTotal > 0 && need.Amount > r.LargestTotal
}

// countMissingWorkers ignores the keys that none of the workers could hold, such as the keys of a class with other workers.
func (r *Resource) countMissingWorkers(v state.View, class string, workers []*state.Worker, keys []*state.KeyNeed) int {
	if len(keys) == 0 {
		return 0
	}
	rooms := make([]state.Amount, len(workers)) // the new workers follow
	for i, w := range workers {
		rooms[i] = roomAfterEvictions(v, w, w.Resource(class).Name)
	}
	slices.SortStableFunc(keys, func(a, b *state.KeyNeed) int { return cmp.Compare(b.Amount, a.Amount) })
	for _, need := range keys {
		couldHold := func(w *state.Worker) bool {
			return w.Resource(need.ID.Space()) != nil && AcceptsKeys(v, w, need.ID.Space()) && v.CouldHold(w, need.ID)
		}
		if need.Amount > r.LargestTotal || !slices.ContainsFunc(workers, couldHold) {
			continue
		}
		i := 0
		for i < len(rooms) && (rooms[i] < need.Amount || i < len(workers) && !couldHold(workers[i])) {
			i++
		}
		if i == len(rooms) {
			rooms = append(rooms, r.LargestTotal)
		}
		rooms[i] -= need.Amount
	}
	return len(rooms) - len(workers)
}

// roomAfterEvictions returns the part of a worker's total that neither busy keys hold, nor keys that are never evicted.
func roomAfterEvictions(v state.View, w *state.Worker, resource string) state.Amount {
	var total, kept state.Amount
	for i := range w.Classes {
		c := &w.Classes[i]
		if c.Resource == nil || c.Resource.Name != resource {
			continue
		}
		total = c.Resource.Total
		phases := []state.BindingPhase{state.BindingBusy, state.BindingFinishing}
		if c.NeverEvicts {
			phases = append(phases, state.BindingIdle)
		}
		for _, phase := range phases {
			for b := range v.BindingsInPhase(w.ID, phase, c.Space) {
				kept += b.Amount
			}
		}
	}
	return total - kept
}

// IsTooLarge reports whether the class of a key has workers that accept keys, but none of them could hold the key.
func IsTooLarge(v state.View, id state.KeyID) (hasWorker bool) {
	for w := range v.WorkersOfClass(id.Tenant(), id.Space()) {
		if !AcceptsKeys(v, w, id.Space()) {
			continue
		}
		if v.CouldHold(w, id) {
			return false
		}
		hasWorker = true
	}
	return hasWorker
}

// WorkersNeeded returns the number of workers that an autoscaler should run for a class with a resource: the workers in use, and the
// missing ones. It doesn't assume that keys could be packed more tightly, because the cluster moves no key for that purpose.
func (r *Room) WorkersNeeded() int {
	needed := r.Resource.UsedWorkers
	if missing := r.missingWorkers(); missing > 0 {
		needed = r.Workers + missing
	}
	if r.Waiting+r.Keys-r.Away > 0 {
		return max(needed, 1)
	}
	return needed
}

// startAdvice returns the advice for a class without a worker.
func (r *Resource) startAdvice() string {
	switch {
	case r.Name == "":
		return "Start one."
	case r.LargestWaiting > 0:
		return fmt.Sprintf("Start one with at least %s %s.", r.LargestWaiting, r.Name)
	}
	return fmt.Sprintf("Start one that has %s in its resources.", r.Name)
}

func adviseOnMissingAmount(room Room) Advice {
	r := room.Resource
	text := fmt.Sprintf("Add %s with %s %s. %s for %s in total, because the keys in memory have calls, or are never evicted.",
		count(room.missingWorkers(), "worker", "workers"), r.LargestTotal, r.Name, count(r.WaitingKeys, "key waits", "keys wait"), r.Waiting)
	if r.HeldByOthers > 0 {
		text += " The number of workers includes the needs of the other classes on them."
	}
	if r.TooLargeKeys > 0 {
		text += " " + adviseOnTooLargeKeys(r).Text
	}
	return Advice{"NO_ROOM", text}
}

func adviseOnTooLargeKeys(r Resource) Advice {
	return Advice{"TOO_LARGE", fmt.Sprintf("%s no worker, because the largest has %s. Start a worker with at least %s %s, or correct the amount, and restart all workers.",
		count(r.TooLargeKeys, "key fits", "keys fit"), r.LargestTotal, r.LargestWaiting, r.Name)}
}

func adviseOnEnoughAmount(r Resource) Advice {
	use := fmt.Sprintf("Keys hold %s of %s %s.", r.Held+r.HeldByOthers, r.Total, r.Name)
	if r.WaitingKeys > 0 {
		return Advice{"ENOUGH", fmt.Sprintf("No further worker is needed: evicting idle keys makes enough room for %s. %s", count(r.WaitingKeys, "waiting key", "waiting keys"), use)}
	}
	return Advice{"ENOUGH", "No key waits for room or for a slot. " + use}
}
