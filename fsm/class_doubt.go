package fsm

import (
	"slices"
	"strconv"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The cluster that a backup comes from has gone on, and may have paid. So after a restore, these are in doubt:
//
//   - the runs that are unfinished in the backup, and its timers and ticks of schedules that were due before the restore,
//   - the runs that a run in doubt starts,
//   - the timers that it sets, if the original could have fired them before the restore.
//
// For the last rule, a doubt is a duration: how long before the restore the original can have done this work. Each timer subtracts
// its delay, so the doubt of a timer that sets itself again ends. A parked key can't be changed by the restore, so a timer gets its
// doubt when it starts a try.
//
// A call in doubt runs as usual until it would begin a step or a method that runs at most once. Then it is held, and gives up its
// turn, until an operator has checked that work:
//
//	release      Neither this work nor later work of the call has taken effect. The doubt ends, and the work runs.
//	interrupt    The step counts as begun by an earlier attempt, or the method fails. The call's next such step is held again.

// beginDoubt is called by a restore at the date wall, for a state of the date saved.
func (m *Machine) beginDoubt(saved, wall int64) {
	s := m.st
	if !s.Has(feature.CallsInDoubt) {
		return
	}
	s.SetRestoreDates(saved, wall)
	for _, old := range slices.Collect(s.Runs(false)) {
		if !old.Status.Final() && !old.FreesKey() {
			r := *old
			r.Doubt += max(1, time.Duration(wall-max(saved, r.CreatedWall)))
			s.SetRun(&r)
		}
	}
}

// doubtOfTimer returns the doubt of the next try of t.
func doubtOfTimer(s state.View, t *state.KeyTimer) time.Duration {
	if t.Era == s.Era() || t.DueWall > s.RestoredWall() {
		return t.Doubt
	}
	return t.Doubt + doubtOfDueDate(s, t.DueWall)
}

// doubtOfTick returns the doubt of the run that x starts for a tick.
func doubtOfTick(s state.View, x *state.Schedule, tick int64) time.Duration {
	if max(x.CreatedWall, tick) >= s.RestoredWall() {
		return 0
	}
	return doubtOfDueDate(s, tick)
}

func doubtOfDueDate(s state.View, due int64) time.Duration {
	return max(1, time.Duration(s.RestoredWall()-max(s.SavedWall(), due)))
}

// passDoubtToTimer completes a timer that the commit of a run sets. The ID is empty for an import.
func passDoubtToTimer(s state.View, t *state.KeyTimer, run state.RunID) {
	if !s.Has(feature.CallsInDoubt) {
		return
	}
	t.Era = s.Era()
	if r, ok := s.Run(run); ok {
		t.Doubt = max(0, r.Doubt-max(0, time.Duration(t.DueWall-s.Wall())))
		t.HasNewID = t.Doubt > 0
	}
}

// doubtOfParent returns the doubt that a new run inherits.
func doubtOfParent(s state.View, tenant state.TenantID, spec *limpetv1.RunSpec) time.Duration {
	if parent, ok := s.TaskRun(state.TaskRunID(spec.GetParentTaskRunId())); ok && parent.Tenant == tenant {
		return s.MustRun(parent.Run).Doubt
	}
	return 0
}

// holdStepInDoubt holds the call t instead of storing the start of a step, and reports whether it has done so.
func (m *Machine) holdStepInDoubt(t *state.TaskRun, step *limpetv1.MethodStep) bool {
	if step.GetStatus() != limpetv1.MethodStep_STARTED || m.st.MustRun(t.Run).Doubt == 0 {
		return false
	}
	m.holdInDoubt(t, cause.Because(cause.StepInDoubt, limpetv1.StepTitle(step.GetName()), itoa(step.GetCount()), step.GetName()))
	return true
}

// holdMethodInDoubt is called after an assignment, because only the worker's own code tells whether a method runs at most once.
// The worker never gets this assignment.
func (m *Machine) holdMethodInDoubt(id state.TaskRunID) {
	if m.st.RestoredWall() == 0 {
		return
	}
	if t := m.st.MustTaskRun(id); m.st.MustRun(t.Run).Doubt > 0 && m.runsAtMostOnce(t) {
		m.holdInDoubt(t, cause.Because(cause.MethodInDoubt))
	}
}

// HeldStep returns the step at which the call t is held, or nil if its whole method is held.
func HeldStep(t *state.TaskRun) *limpetv1.StepName {
	if t.Why.Code != cause.StepInDoubt {
		return nil
	}
	count, _ := strconv.ParseInt(t.Why.Args[1], 10, 32)
	return &limpetv1.StepName{Name: t.Why.Args[2], Count: int32(count)}
}

// settleHeldCalls lets held calls go on. The result has the IDs of their runs.
func (m *Machine) settleHeldCalls(c *limpetv1.SettleHeldCalls) (res Result, _ *Refusal) {
	s := m.st
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	for _, id := range c.GetRunIds() {
		if t, ok := s.TaskRun(state.TaskRunID(id)); ok && string(t.Tenant) == c.GetTenantId() && t.IsHeldInDoubt() {
			m.settleHeldCall(t, c.GetInterrupt())
			res.IDs = append(res.IDs, id)
		}
	}
	action := "step release"
	if c.GetInterrupt() {
		action = "step interrupt"
	}
	res.Ignored = len(res.IDs) == 0
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), action, res.IDs, "", res)
	return res, nil
}

func (m *Machine) settleHeldCall(t *state.TaskRun, interrupt bool) {
	s := m.st
	switch step := HeldStep(t); {
	case !interrupt:
		r := *s.MustRun(t.Run)
		r.Doubt = 0
		s.SetRun(&r)
	case step == nil:
		m.endTaskRun(t, state.Failed, m.newStoredEndReason(cause.Requeues, cause.Because(cause.RanAtMostOnce).From(cause.Because(cause.HeldMethodInterrupted))))
		return
	default:
		if _, exists := s.NamedStep(t.ID, step.GetName(), step.GetCount()); !exists {
			s.SetMethodStep(&state.DurableStep{Task: t.ID, Attempt: t.Attempt - 1, Name: step.GetName(), Count: step.GetCount(), Wall: s.Wall(), IsAtMostOnce: true})
			m.markCallsAbove(s.MustRun(t.Run))
		}
	}
	next := *t
	next.Why = nil
	s.SetTaskRun(&next) // the limiter may store it with its old status
	m.enqueue(new(next))
}
