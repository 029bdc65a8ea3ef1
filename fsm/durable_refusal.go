package fsm

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A task can catch the error of a step, and continue in another way. So later attempts must get the same error, even if
// its cause is gone. But if the task has failed without another step, nothing stored depends on the error. Then the step
// can be withdrawn, and the next attempt takes it anew.

// IsTemporaryRefusal reports whether a step that the state machine has refused can succeed later in the same form.
func IsTemporaryRefusal(r *Refusal) bool {
	isLimitOfTask := r.Why.Code == cause.StepsTooMany || r.Why.Code.Name() == cause.StepsTooLarge.Name()
	mayGetRoom := r.Code == CodeExhausted && !isLimitOfTask
	return r.Code == CodeBusy || mayGetRoom
}

// mustStoreRefusal reports whether the refusal of a new step is stored as a step. A log without room for another step
// refuses all further steps of all attempts anyway.
func (m *Machine) mustStoreRefusal(l *state.DurableLog, r *Refusal) bool {
	return m.st.Has(feature.StoredRefusals) && !IsChangedStep(r) && !IsTemporaryRefusal(r) && l.Steps < maxSteps
}

// refuseStep answers the new step x with a refusal. If the refusal is stored, the command counts as accepted, and its
// caller finds the refusal in the step. The caller must own l and x.
func (m *Machine) refuseStep(l *state.DurableLog, x *state.DurableStep, r *Refusal) (Result, *Refusal) {
	if !m.mustStoreRefusal(l, r) {
		return positionResult(x), r
	}
	x.Key, x.Conds = stepKey(x), nil
	x.State, x.EndWall, x.Why = state.StepFailed, m.st.Wall(), new(truncateReason(r.Why))
	x.Name = truncate(x.Name, maxQuotedValue)
	x.Refused = &state.StepRefusal{Code: r.Code, Field: r.Field, Got: r.Got}
	m.markTaskStarted(l.Task)
	m.storeTakenStep(l, x)
	m.addRunChangedEffect(m.st.MustTaskRun(l.Task))
	return positionResult(x), nil
}

// prepareStepsForReplay is called before a replay resets the durable task t. If the task has not completed, the failed
// steps that have ended it are withdrawn.
func (m *Machine) prepareStepsForReplay(t *state.TaskRun) {
	if !t.Status.Final() || !m.st.Has(feature.RetakenSteps) {
		return
	}
	l := *m.st.MustDurableLog(t.ID)
	l.Replayed = true
	m.st.SetDurableLog(&l)
	m.withdrawSteps(t.ID, failuresToRetake(m.st.View, t))
}

// failuresToRetake returns the failed steps that have ended the durable task t. Its replay takes them again.
func failuresToRetake(s state.View, t *state.TaskRun) []*state.DurableStep {
	l, hasLog := s.DurableLog(t.ID)
	if !hasLog || !t.Status.Final() || t.Status == state.Completed {
		return nil
	}
	// A branch without steps of its own has replaced the steps that followed the failures.
	if n := len(l.Forks); n > 0 {
		if _, hasStep := s.DurableStep(t.ID, l.Branch, l.Forks[n-1].First); !hasStep {
			return nil
		}
	}
	// Such a child has completed, so a new one would repeat its work.
	lacksOnlyResult := func(x *state.DurableStep) bool {
		return x.Cause == cause.EndNone && x.Why != nil && x.Why.Code == cause.ResultNotRecorded
	}
	return slices.DeleteFunc(lastFailures(s, l, true), lacksOnlyResult)
}

// withdrawLastRefusals withdraws the refused steps after which a durable task has taken no other step.
func (m *Machine) withdrawLastRefusals(id state.TaskRunID) {
	if m.st.Has(feature.RetakenSteps) {
		m.withdrawSteps(id, lastFailures(m.st.View, m.st.MustDurableLog(id), false))
	}
}

// lastFailures returns the refused steps after which a durable task has taken no other step. If withEnded is true, it also
// returns such waits and child runs that have failed.
func lastFailures(s state.View, l *state.DurableLog, withEnded bool) []*state.DurableStep {
	var failed []*state.DurableStep
	var lastAccepted, nextOrder, lastOldWall int64
	for x := range s.DurableSteps(l.Task) {
		if !l.Contains(x) || x.State == state.StepWithdrawn {
			continue
		}
		if x.State == state.StepFailed {
			failed = append(failed, x)
		}
		if x.Refused == nil {
			lastAccepted = max(lastAccepted, x.Node)
		}
		nextOrder = max(nextOrder, x.NextOrder)
		// Only their time shows which results the steps from below level 7 have followed.
		if x.NextOrder == 0 {
			lastOldWall = max(lastOldWall, x.Wall)
		}
	}
	return slices.DeleteFunc(failed, func(x *state.DurableStep) bool {
		isLastRefusal := x.Refused != nil && x.Node > lastAccepted
		isLastResult := x.Refused == nil && x.Order >= nextOrder && x.EndWall > lastOldWall
		return !isLastRefusal && (!isLastResult || !withEnded)
	})
}

// withdrawSteps withdraws failed steps of a durable task, so that its next attempt takes them anew.
func (m *Machine) withdrawSteps(id state.TaskRunID, steps []*state.DurableStep) {
	s := m.st
	children := map[state.RunID]bool{} // never iterated, because the order of a map is random
	for _, x := range steps {
		children[x.Child] = true
		s.SetDurableStep(new(*s.MustDurableLog(id)), &state.DurableStep{
			Task: id, Branch: x.Branch, Node: x.Node, Kind: x.Kind, State: state.StepWithdrawn, Attempt: notTaken,
			Key: stepKey(x), Name: x.Name, Wall: x.Wall, Child: x.Child,
		})
	}
	s.DeleteChildKeys(id, func(run state.RunID) bool { return children[run] })
}
