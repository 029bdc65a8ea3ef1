package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A step of a method is a function whose outcome is stored with the call, so that later attempts don't run it again. It is like
// the memo of a durable task, but its name and count identify it, and not its position. So no rule compares the order of two
// attempts. The worker reads all steps before the first one of an attempt, and decides itself which functions to skip.
//
//	            the function has returned
//	(no step) ---------------------------------> done
//	    |                                         ^
//	    | runs at most once        has returned   |
//	    +-------------------> open ---------------+
//	                           |
//	                           +---------------> failed
//	                               has raised
//
// # Invariants
//
//   - Only the current attempt changes a step, and an outcome is never replaced.
//   - Only the attempt that has opened a step can end it. For all later attempts, it is interrupted.
//   - Steps leave the state only with their run. Neither a retry nor a replay removes one.
//   - Each try of a timer is a run of its own. Between two tries, the timer stores the steps, so they are deleted with the timer.

// timerStepAllowance is how many bytes the steps of a timer can exceed the tenant's quota for stored keys. The quota applies
// because a failed try stores its steps with the key. The allowance lets a timer run that is about to delete data. It is part
// of the log's meaning.
const timerStepAllowance = 64 << 10

// putStep stores the start or the outcome of a step. The result is Ignored if the step had an outcome already.
func (m *Machine) putStep(c *limpetv1.PutStep) (Result, *Refusal) {
	s, step := m.st, c.GetStep()
	t, refusal := m.findReportedTaskRun(c)
	switch {
	case refusal != nil:
		return Result{}, refusal
	case t == nil:
		return Result{}, refuse(CodeStale, "attempt", itoa(c.GetAttempt()), cause.AttemptLost)
	case !s.IsCall(t):
		return Result{}, refuse(CodeInvalid, "task_run_id", string(t.ID), cause.StepOutsideOfCall)
	}
	old, exists := s.NamedStep(t.ID, step.GetName(), step.GetCount())
	switch {
	case !exists:
	case old.State != state.StepOpen:
		return Result{Ignored: true}, nil
	case old.Attempt != t.Attempt:
		return Result{}, refuse(CodeConflict, "step.name", step.GetName(), cause.StepWasInterrupted)
	case step.GetStatus() == limpetv1.MethodStep_STARTED: // a repeated request
		return Result{}, nil
	}
	x := newMethodStep(s.View, t, step, old)
	if refusal := checkRoomForMethodStep(s.View, t, x, old); refusal != nil {
		return Result{}, refusal
	}
	m.markTaskStarted(t.ID)
	s.SetMethodStep(x)
	m.addRunChangedEffect(t)
	return Result{}, nil
}

// newMethodStep returns the step that a command stores for the current attempt of t. open is its stored start, or nil.
func newMethodStep(s state.View, t *state.TaskRun, step *limpetv1.MethodStep, open *state.DurableStep) *state.DurableStep {
	x := &state.DurableStep{Task: t.ID, Attempt: t.Attempt, Name: step.GetName(), Count: step.GetCount(), Wall: s.Wall()}
	if step.GetStatus() == limpetv1.MethodStep_STARTED {
		x.IsAtMostOnce = true
		return x
	}
	x.State, x.EndWall = state.StepDone, s.Wall()
	x.Wall -= step.GetDurationUs() * int64(time.Microsecond)
	if open != nil {
		x.Node, x.Wall, x.IsAtMostOnce = open.Node, open.Wall, true
	}
	if step.GetStatus() == limpetv1.MethodStep_FAILED {
		x.State, x.Error = state.StepFailed, step.GetError()
	}
	x.Results, x.Streamed = []state.StepResult{{Data: []byte(step.GetValue())}}, []byte(step.GetStreamed())
	return x
}

// checkRoomForMethodStep refuses the step x of the call t if x exceeds a limit. open is the stored start of x, or nil.
// The limits of a call are final, but after a lack of memory the worker tries again. Running calls may have filled the memory,
// so a step can use the same extra memory as an event that tasks wait for.
func checkRoomForMethodStep(s state.View, t *state.TaskRun, x, open *state.DurableStep) *Refusal {
	const field = "step.name"
	steps, bytes, more := 0, 0, x.Size()
	if l, ok := s.StepLog(t.ID); ok {
		steps, bytes = int(l.Steps), l.Bytes
	}
	if open != nil {
		steps, more = steps-1, more-open.Size()
	}
	withExtra := func(limit int) int { return limit + limit/awaitedEventMemoryDivisor }
	switch r := s.MustRun(t.Run); {
	case steps >= limpetv1.MaxCallSteps:
		return refuse(CodeInvalid, field, x.Name, cause.CallStepsTooMany, itoa(limpetv1.MaxCallSteps))
	case bytes+more > limpetv1.MaxCallStepBytes:
		return refuse(CodeInvalid, field, x.Name, cause.CallStepsTooLarge, itoa(limpetv1.MaxCallStepBytes>>20))
	case s.PayloadBytes()+more > withExtra(s.MaxPayloadBytes()):
		return refuse(CodeExhausted, field, x.Name, cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(s.MaxPayloadBytes()))
	case !r.IsTimerCall():
	case s.StoredTotal().Bytes > withExtra(maxStoredBytes(s)):
		return refuse(CodeExhausted, field, x.Name, cause.NoRoomForState, r.Sticky.ID.Name(), itoa(more))
	case s.StoredTotal().MemoryBytes > withExtra(maxStoredMemory(s)):
		return refuse(CodeExhausted, field, x.Name, cause.NoMemoryForState, r.Sticky.ID.Name(), itoa(more))
	default:
		excess := bytes + more - timerStepAllowance
		if why := checkRoomForState(s, r.Sticky.ID, storedGrowth{excess, excess}); why != nil {
			return refuseWithReason(CodeExhausted, field, x.Name, *why)
		}
	}
	return nil
}

// hasAtMostOnceStep reports whether a call has begun a step that must not run twice.
func hasAtMostOnceStep(s state.View, t state.TaskRunID) bool {
	for x := range s.MethodSteps(t, 0) {
		if x.IsAtMostOnce {
			return true
		}
	}
	return false
}

// stepsForNextTry returns the steps that a timer keeps after its call t has ended without a commit.
func stepsForNextTry(s state.View, t state.TaskRunID) (steps []state.DurableStep) {
	for x := range s.MethodSteps(t, 0) {
		kept := *x
		kept.Task, kept.Attempt = "", state.EarlierTry
		steps = append(steps, kept)
	}
	return slices.Clip(steps)
}

// passStepsToTry moves the steps of a timer to its new run. If the run has ended at once, the timer keeps them.
func (m *Machine) passStepsToTry(id state.KeyID, run state.RunID) {
	k, _ := m.st.StoredKey(id)
	i := findTimerOfRun(k, run)
	if i < 0 || len(k.Timers[i].Steps) == 0 {
		return
	}
	t := k.Timers[i]
	for _, x := range t.Steps {
		x.Task = m.st.MustRun(run).Tasks[0]
		m.st.SetMethodStep(&x)
	}
	t.Steps = nil
	m.setKeyTimer(id, i, t)
}
