package state

import "github.com/limpet-dev/limpet/fsm/cause"

// This file answers how far the latest attempt of a durable task has come. The state machine and the stream of steps must
// agree on that.

// StepAt returns the step at a position of the task's current branch.
func (v View) StepAt(l *DurableLog, node int64) (*DurableStep, bool) {
	return v.DurableStep(l.Task, l.BranchOf(node), node)
}

// AwaitsStep reports whether the latest attempt of a durable task has reached a wait or a child run that has not ended.
func (v View) AwaitsStep(l *DurableLog) bool {
	if l.Open > 0 {
		for x := range v.DurableSteps(l.Task) {
			if x.State == StepOpen && x.Kind != StepMemo && x.Attempt == l.Attempt && l.Contains(x) {
				return true
			}
		}
	}
	return false
}

// NextStepToRepeat returns the first stored step that the latest attempt has not taken yet. It returns nil if the attempt
// has caught up with the earlier ones.
func (v View) NextStepToRepeat(l *DurableLog) *DurableStep {
	for node := l.Node + 1; ; node++ {
		x, ok := v.StepAt(l, node)
		if !ok {
			return nil
		}
		if x.Attempt != l.Attempt && x.State != StepWithdrawn {
			return x
		}
	}
}

// WithholdsResult reports whether the latest attempt has taken a step whose result it can't get yet, because it must
// first repeat another step.
func (v View) WithholdsResult(l *DurableLog) bool {
	next := v.NextStepToRepeat(l)
	if next == nil {
		return false
	}
	isBlocked := false
	for x := range v.EndedSteps(l.Task, 0) {
		switch {
		case !l.Contains(x):
		case x.Attempt != l.Attempt:
			isBlocked = true
		case isBlocked || next.Precedes(x):
			return true
		}
	}
	return false
}

// HoldOf returns the reason why an evicted task gets another attempt after a pause, or nil. The reason applies until
// the task takes a new step, or until an attempt ends for another reason than the loss of its worker.
func (v View) HoldOf(t *TaskRun) *cause.Reason {
	if l, ok := v.DurableLog(t.ID); ok && t.Attempt == l.EvictedAttempt+1 && !t.Status.Final() {
		return l.Hold
	}
	return nil
}

// IsTrial reports whether the current attempt of a task on hold tests if its code has really changed. The second, fourth,
// eighth attempt with this hold are trials, and so on, because a trial can take long. See transport/rpc/durable_stall.go.
func (v View) IsTrial(t *TaskRun) bool {
	hold := v.HoldOf(t)
	if hold == nil || hold.Code != cause.CodeChanged {
		return false
	}
	holds := v.MustDurableLog(t.ID).Holds
	return holds > 1 && holds&(holds-1) == 0
}
