package explain

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Task runs with other requirements may need the same workers as the explained one. maxOtherCohorts limits how many
// groups of such task runs are checked, and maxSharedProfiles limits how many groups of equal workers each is compared
// with.
const (
	maxOtherCohorts   = 256
	maxSharedProfiles = 64
)

// queuePosition returns the position of a queued task run in its queue, and how many task runs come first because of a
// higher priority, an older run, or a pin. For a SOFT run, the last number counts the HARD task runs that wait for the
// same worker. For an unpinned run, it counts the pinned task runs that wait for any worker that could run t. They are
// not part of the position, because t may get a worker that they don't wait for. Calls have no precedence by their pins, so they
// share one queue with the unpinned task runs.
func queuePosition(v *tenantWorkers, t *state.TaskRun) *limpetv1.QueuePlace {
	out := &limpetv1.QueuePlace{Position: 1}
	p, isPinned := v.Pin(t.Run)
	switch {
	case t.WaitsForLimit:
		out.Of = fsm.WaitReason(v.View, t).Code.Name()
		n := v.CountLimitQueue(t)
		addEarlier(out, state.QueueCounts{HigherPriority: n.HigherPriority, Older: n.Older})
	case isPinned:
		out.Of = workerName(v.View, p.Worker)
		addQueueOfWorker(v.View, out, t, p)
	default:
		out.Of = v.Task(t).Action
		addUnpinnedQueue(v, out, t)
	}
	return out
}

func addEarlier(place *limpetv1.QueuePlace, n state.QueueCounts) {
	place.AheadByPriority += int64(n.HigherPriority)
	place.AheadByAge += int64(n.Older)
	place.Position += int64(n.HigherPriority + n.Older)
}

// addQueueOfWorker counts the task runs that come before t, which has the pin p.
func addQueueOfWorker(v state.View, place *limpetv1.QueuePlace, t *state.TaskRun, p *state.Pin) {
	hard := v.CountParkedQueue(p.Worker, true, t)
	if p.Strategy != definition.StrategyHard {
		addEarlier(place, v.CountParkedQueue(p.Worker, false, t))
	}
	if p.Strategy == definition.StrategyHard || hasCallsInQueue(v, p.Worker) {
		addEarlier(place, hard)
	} else {
		place.AheadByPins = int64(hard.All)
		place.Position += place.GetAheadByPins()
	}
	if w, ok := v.Worker(p.Worker); ok && w.IsServing() && v.IsCall(t) {
		addCohorts(v, place, t, func(other *state.TaskRun) bool {
			r := v.MustRun(other.Run)
			return fsm.CanRun(v, w, other) && (!r.UsesKey() || v.HasRoomFor(w, r.Sticky.ID))
		})
	}
}

// addUnpinnedQueue counts the task runs that come before t, whose run has no pin.
func addUnpinnedQueue(v *tenantWorkers, place *limpetv1.QueuePlace, t *state.TaskRun) {
	var shared []*state.Worker
	for p := range v.Profiles(t.Tenant, v.Task(t).Action) {
		if p.Serving > 0 && len(shared) < maxSharedProfiles {
			shared = append(shared, p.Worker())
		}
	}
	addEarlier(place, v.CountCohortQueue(v.CohortOf(t), t))
	addCohorts(v.View, place, t, func(other *state.TaskRun) bool {
		return v.CohortOf(other) != v.CohortOf(t) && slices.ContainsFunc(shared, func(w *state.Worker) bool { return fsm.CanRun(v.View, w, other) })
	})
	able := v.newCanRunCheck(t)
	v.visitWorkersWithParked(func(id state.WorkerID, w *state.Worker, waiting int) {
		if w == nil || w.Lease.State != state.LeaseLive || !able(w) {
			return
		}
		if hasCallsInQueue(v.View, id) {
			calls := v.CountParkedQueue(id, true, t)
			addEarlier(place, calls)
			waiting -= calls.All
		}
		place.AheadByPins += int64(waiting)
	})
}

// addCohorts counts the earlier task runs of the tenant's cohorts whose first task run competes with t.
func addCohorts(v state.View, place *limpetv1.QueuePlace, t *state.TaskRun, competes func(*state.TaskRun) bool) {
	head, ok := v.NextCohort(state.QueueHead{})
	for examined := 0; ok && examined < maxOtherCohorts; examined++ {
		if other, exists := v.TaskRun(head.Task); exists && other.Tenant == t.Tenant && competes(other) {
			addEarlier(place, v.CountCohortQueue(head.Cohort, t))
		}
		head, ok = v.NextCohort(head)
	}
}

// hasCallsInQueue reports whether the first HARD task run that waits for a worker is a call. The queue can be too long to read, so
// its other task runs then count as calls too.
func hasCallsInQueue(v state.View, id state.WorkerID) bool {
	for t := range v.Parked(id, true) {
		return v.IsCall(t)
	}
	return false
}
