package fsm

import (
	"cmp"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A timeout or a cancellation ends an attempt in the state, but not the function of its step, which may return a receipt a moment
// later. Without the receipt, the next attempt would pay again. So the worker can still store it.
//
// That is safe only if no later attempt has read the steps yet. Otherwise, one attempt could find a step interrupted, and the next
// one done. Reads leave no trace in the log, so the rule relies on the key instead: its attempts run one after the other on the worker
// that has it, and a library sends a late result only while the old attempt still holds the key there.

// putLateStep stores the result of an attempt that is over, and reports whether it has done so. Otherwise, it changes nothing.
func (m *Machine) putLateStep(c *limpetv1.PutStep) bool {
	s, step := m.st, c.GetStep()
	if c.GetLate() == nil || !s.Has(feature.StepHistory) || step.GetStatus() != limpetv1.MethodStep_DONE {
		return false
	}
	t, ok := s.TaskRun(state.TaskRunID(c.GetTaskRunId()))
	if !ok || !isLateAtWorkerOfKey(s.View, t, c) {
		return false
	}
	r := s.MustRun(t.Run)
	if r.ContinuedBy() != "" {
		next := latestContinuation(s.View, r)
		return next != nil && m.putLateStepOfCall(s.MustTaskRun(next.Tasks[0]), state.EarlierTry, step)
	}
	if !r.IsTimerCall() || !t.Status.Final() {
		return m.putLateStepOfCall(t, c.GetAttempt(), step)
	}
	k, ok := s.StoredKey(r.Sticky.ID)
	if !ok {
		return false
	}
	i := slices.IndexFunc(k.Timers, func(x state.KeyTimer) bool { return x.Name == r.Sticky.Timer && x.CallID == c.GetLate().GetCallId() })
	switch {
	case i < 0:
		return false
	case k.Timers[i].IsRunning:
		return m.putLateStepOfCall(s.MustTaskRun(s.MustRun(k.Timers[i].Run).Tasks[0]), state.EarlierTry, step)
	}
	timer := k.Timers[i]
	isSame := func(x state.DurableStep) bool {
		return x.Name == step.GetName() && x.Count == step.GetCount() && x.ErrorKind == 0
	}
	var open *state.DurableStep
	at := slices.IndexFunc(timer.Steps, isSame)
	if at >= 0 {
		open = &timer.Steps[at]
	}
	x := newMethodStep(s.View, t, step, open)
	// The finished try t still has its own copy of the steps, so it can stand for the timer in the check of the limits.
	if open != nil && open.State != state.StepOpen || checkRoomForMethodStep(s.View, t, x, open) != nil {
		return false
	}
	x.Task, x.Attempt, x.Node = "", state.EarlierTry, cmp.Or(x.Node, int64(len(timer.Steps))+1)
	if timer.Steps = slices.Clone(timer.Steps); at < 0 {
		timer.Steps = append(timer.Steps, *x)
	} else {
		timer.Steps[at] = *x
	}
	m.setKeyTimer(k.ID, i, timer)
	return true
}

// isLateAtWorkerOfKey reports whether the command's attempt of the call t is over, and its worker still has the key.
func isLateAtWorkerOfKey(s state.View, t *state.TaskRun, c *limpetv1.PutStep) bool {
	isOver := c.GetAttempt() < t.Attempt || c.GetAttempt() == t.Attempt && (t.Status == state.Failed || t.Status == state.Cancelled)
	isSameEra := c.GetEra() == 0 || c.GetEra() == s.Era()
	if !isOver || !isSameEra || t.Status == state.Completed || string(t.Tenant) != c.GetTenantId() || !s.IsCall(t) {
		return false
	}
	b, isBound := s.Binding(s.MustRun(t.Run).Sticky.ID)
	return isBound && string(b.Worker) == c.GetLate().GetWorkerId() && !isWorkerLost(s, b.Worker)
}

// putLateStepOfCall adds the result of an earlier attempt to the steps of t, unless the step has an outcome, or a later attempt has
// stored a step.
func (m *Machine) putLateStepOfCall(t *state.TaskRun, attempt int32, step *limpetv1.MethodStep) bool {
	s := m.st
	for x := range s.MethodSteps(t.ID, 0) {
		if x.Attempt > attempt {
			return false
		}
	}
	open, exists := s.NamedStep(t.ID, step.GetName(), step.GetCount())
	if exists && (open.State != state.StepOpen || open.Attempt != attempt) {
		return false
	}
	x := newMethodStep(s.View, t, step, open)
	if x.Attempt = attempt; checkRoomForMethodStep(s.View, t, x, open) != nil {
		return false
	}
	s.SetMethodStep(x)
	m.addRunChangedEffect(t)
	return true
}
