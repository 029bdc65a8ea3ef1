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
// not part of the position, because t may get a worker that they don't wait for.
func queuePosition(v *tenantWorkers, t *state.TaskRun) *limpetv1.QueuePlace {
	if t.WaitsForLimit {
		n := v.CountLimitQueue(t)
		out := &limpetv1.QueuePlace{Of: fsm.WaitReason(v.View, t).Code.Name(), AheadByPriority: int64(n.HigherPriority), AheadByAge: int64(n.Older)}
		out.Position = 1 + out.GetAheadByPriority() + out.GetAheadByAge()
		return out
	}
	if p, ok := v.Pin(t.Run); ok {
		hard := p.Strategy == definition.StrategyHard
		n := v.CountParkedQueue(p.Worker, hard, t)
		out := &limpetv1.QueuePlace{Of: workerName(v.View, p.Worker), AheadByPriority: int64(n.HigherPriority), AheadByAge: int64(n.Older)}
		if !hard {
			out.AheadByPins = int64(v.CountParkedQueue(p.Worker, true, t).All)
		}
		out.Position = 1 + out.GetAheadByPriority() + out.GetAheadByAge() + out.GetAheadByPins()
		return out
	}
	out := &limpetv1.QueuePlace{Of: v.Task(t).Action}
	var shared []*state.Worker
	for p := range v.Profiles(t.Tenant, v.Task(t).Action) {
		if p.Serving > 0 && len(shared) < maxSharedProfiles {
			shared = append(shared, p.Worker())
		}
	}
	own := v.CohortOf(t)
	add := func(cohort string) {
		n := v.CountCohortQueue(cohort, t)
		out.AheadByPriority += int64(n.HigherPriority)
		out.AheadByAge += int64(n.Older)
	}
	add(own)
	var at state.QueueHead
	for range maxOtherCohorts {
		h, ok := v.NextCohort(at)
		if !ok {
			break
		}
		at = h
		if other, ok := v.TaskRun(h.Task); ok && h.Cohort != own && other.Tenant == t.Tenant &&
			slices.ContainsFunc(shared, func(w *state.Worker) bool { return fsm.CanRun(v.View, w, other) }) {
			add(h.Cohort)
		}
	}
	out.Position = 1 + out.GetAheadByPriority() + out.GetAheadByAge()
	able := v.newCanRunCheck(t)
	v.visitWorkersWithParked(func(_ state.WorkerID, w *state.Worker, waiting int) {
		if w != nil && w.Lease.State == state.LeaseLive && able(w) {
			out.AheadByPins += int64(waiting)
		}
	})
	return out
}
