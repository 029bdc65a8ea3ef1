package fsm

import (
	"iter"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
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
// A step can also have errors before its outcome, each in an entry of its own. A method that has caught an error or cancelled a step,
// and has gone on, must take the same path in each later attempt, or it would pay with both the card and the wallet. So the library
// stores the error before the next step or call begins. An error that nothing depends on isn't kept: it goes when an attempt fails.
// The failure of a call of another key gets such an entry too; see class_continued_call.go.
//
// An inner step, which the function of another step takes, is an ordinary step with a longer name ([limpetv1.InnerStepName]). A step
// that yields is an ordinary step whose value is the list of its items. So no rule knows about either.
//
// # Invariants
//
//   - Only the current attempt changes a step, except for a late result (class_step_late.go). An outcome is never replaced.
//   - Only the attempt that has opened a step can end it. For all later attempts, it is interrupted.
//   - Outcomes leave the state only with their run, or by an operator's command (class_step_forget.go). Neither a retry nor a replay
//     removes one.
//   - Each try of a timer is a run of its own. Between two tries, the timer stores the steps, so they are deleted with the timer.

// timerStepAllowance is how many bytes the steps of a timer can exceed the tenant's quota for stored keys. The quota applies
// because a failed try stores its steps with the key. The allowance lets a timer run that is about to delete data. It is part
// of the log's meaning.
const timerStepAllowance = 64 << 10

// droppedText replaces the streamed text of a step if the steps of its call have more text than its readers can get.
const droppedText = "[null]"

// hasInnerStep reports whether a command stores or forgets a step inside another step.
func hasInnerStep(c Command) bool {
	return limpetv1.IsInnerStep(c.GetPutStep().GetStep().GetName()) || limpetv1.IsInnerStep(c.GetForgetStep().GetStep().GetName())
}

// hasKeptError reports whether a command stores a kind of error that needs [feature.KeptErrors].
func hasKeptError(c Command) bool {
	step := c.GetPutStep().GetStep()
	return step.GetIsKept() || step.GetStatus() > limpetv1.MethodStep_UNSTORABLE
}

// putStep stores the start, an error or the outcome of a step. The result is Ignored if the step had an outcome already. It
// has an ID only if the attempt is over: a late result was stored, or the call is now held in doubt.
func (m *Machine) putStep(c *limpetv1.PutStep) (Result, *Refusal) {
	s, step := m.st, c.GetStep()
	if m.putLateStep(c) {
		return Result{IDs: []string{c.GetTaskRunId()}}, nil
	}
	t, refusal := m.findRunningCall(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if step.GetStatus() == limpetv1.MethodStep_CALL_RETRIED && s.Has(feature.ContinuedCalls) {
		m.releaseFailedCall(t.ID, state.RunID(step.GetName()))
		return Result{}, nil
	}
	if stepErrorKind(s.View, step) != 0 {
		old, isRepeated := s.StepError(t.ID, step.GetName(), step.GetCount(), step.GetOrder())
		if !isRepeated {
			return Result{}, m.storeStep(t, step, nil)
		}
		if old.IsKept && !step.GetIsKept() && old.ErrorKind != state.StepCallFailed {
			x := *old
			x.IsKept = false
			s.SetMethodStep(&x)
		}
		return Result{}, nil
	}
	old, exists := s.NamedStep(t.ID, step.GetName(), step.GetCount())
	switch {
	case !exists && m.holdStepInDoubt(t, step):
		return Result{IDs: []string{c.GetTaskRunId()}}, nil
	case !exists:
	case old.State != state.StepOpen:
		return Result{Ignored: true}, nil
	case old.Attempt != t.Attempt:
		return Result{}, refuse(CodeConflict, "step.name", limpetv1.StepTitle(step.GetName()), cause.StepWasInterrupted)
	case step.GetStatus() == limpetv1.MethodStep_STARTED: // a repeated request
		return Result{}, nil
	}
	return Result{}, m.storeStep(t, step, old)
}

// storeStep stores the start, an error or the outcome of a step if it has room. open is the step's stored start, or nil.
func (m *Machine) storeStep(t *state.TaskRun, step *limpetv1.MethodStep, open *state.DurableStep) *Refusal {
	s := m.st
	x := newMethodStep(s.View, t, step, open)
	if refusal := checkRoomForMethodStep(s.View, t, x, open); refusal != nil {
		return refusal
	}
	m.markTaskStarted(t.ID)
	s.SetMethodStep(x)
	if x.State == state.StepOpen {
		m.markCallsAbove(s.MustRun(t.Run))
	}
	m.addRunChangedEffect(t)
	return nil
}

// findRunningCall returns the call whose current attempt has sent a command about its steps.
func (m *Machine) findRunningCall(c reportMessage) (*state.TaskRun, *Refusal) {
	t, refusal := m.findReportedTaskRun(c)
	switch {
	case refusal != nil:
		return nil, refusal
	case t == nil:
		return nil, refuse(CodeStale, "attempt", itoa(c.GetAttempt()), cause.AttemptLost)
	case !m.st.IsCall(t):
		return nil, refuse(CodeInvalid, "task_run_id", string(t.ID), cause.StepOutsideOfCall)
	}
	return t, nil
}

// stepErrorKind returns 0 unless a message contains an error that isn't the outcome of a step.
func stepErrorKind(s state.View, step *limpetv1.MethodStep) state.StepErrorKind {
	switch status := step.GetStatus(); {
	case !s.Has(feature.StepHistory) || step.GetOrder() <= 0:
	case status == limpetv1.MethodStep_RAISED:
		return state.StepRaised
	case status == limpetv1.MethodStep_UNSTORABLE:
		return state.StepUnstorable
	case !s.Has(feature.KeptErrors):
	case status == limpetv1.MethodStep_CANCELLED:
		return state.StepCancelled
	case status == limpetv1.MethodStep_CALL_FAILED:
		return state.StepCallFailed
	}
	return 0
}

// forgetRaisedErrors is called when an attempt has failed, so that the next one runs the functions of these steps again.
func (m *Machine) forgetRaisedErrors(t state.TaskRunID) {
	m.st.DeleteMethodSteps(t, func(x *state.DurableStep) bool {
		return x.ErrorKind != 0 && x.ErrorKind != state.StepUnstorable && !x.IsKept
	})
}

// markUnusedSteps records the steps that a method hasn't asked for. No rule reads the marks. The result is Ignored if none is new.
func (m *Machine) markUnusedSteps(c *limpetv1.MarkUnusedSteps) (Result, *Refusal) {
	t, refusal := m.findRunningCall(c)
	if refusal != nil {
		return Result{}, refusal
	}
	type identity struct {
		name  string
		count int32
	}
	isListed := map[identity]bool{} // never iterated, because the order of a map is random
	for _, x := range c.GetSteps() {
		isListed[identity{x.GetName(), x.GetCount()}] = true
	}
	res := Result{Ignored: true}
	for _, old := range slices.Collect(m.st.MethodSteps(t.ID, 0)) {
		if isListed[identity{old.Name, old.Count}] && old.ErrorKind != state.StepRaised && old.UnusedBy != t.Attempt+1 {
			x := *old
			x.UnusedBy, res.Ignored = t.Attempt+1, false
			m.st.SetMethodStep(&x)
		}
	}
	if !res.Ignored {
		m.addRunChangedEffect(t)
	}
	return res, nil
}

// newMethodStep returns the step that a command stores for the current attempt of t. open is its stored start, or nil.
func newMethodStep(s state.View, t *state.TaskRun, step *limpetv1.MethodStep, open *state.DurableStep) *state.DurableStep {
	x := &state.DurableStep{Task: t.ID, Attempt: t.Attempt, Name: step.GetName(), Count: step.GetCount(), Wall: s.Wall()}
	if s.Has(feature.StepFolders) && stepErrorKind(s, step) == 0 {
		x.Folder = folderIDOf(s, t)
	}
	if step.GetStatus() == limpetv1.MethodStep_STARTED {
		x.IsAtMostOnce = true
		return x
	}
	x.State, x.EndWall = state.StepDone, s.Wall()
	x.Wall -= step.GetDurationUs() * int64(time.Microsecond)
	if open != nil {
		x.Node, x.Wall, x.IsAtMostOnce = open.Node, open.Wall, true
	}
	if s.Has(feature.StepHistory) {
		x.Turn, x.ErrorKind = step.GetOrder(), stepErrorKind(s, step)
		x.IsKept = x.ErrorKind == state.StepCallFailed || x.ErrorKind != 0 && step.GetIsKept() && s.Has(feature.KeptErrors)
	}
	if step.GetStatus() == limpetv1.MethodStep_FAILED || x.ErrorKind != 0 {
		x.State, x.Error = state.StepFailed, step.GetError()
	}
	x.Results, x.Streamed = []state.StepResult{{Data: []byte(step.GetValue())}}, []byte(step.GetStreamed())
	if s.Has(feature.LongAnswers) && !hasRoomForStepText(s, t.ID, len(x.Streamed)) {
		x.Streamed = []byte(droppedText)
	}
	return x
}

func folderIDOf(s state.View, t *state.TaskRun) string {
	if f := s.ResidentFolder(s.MustRun(t.Run).Sticky.ID); f != nil {
		return f.ID
	}
	return ""
}

// WhyStepsAreRefused returns a reason if the call t must not use its stored steps, because they may have written into another
// folder than the key has now.
func WhyStepsAreRefused(v state.View, t *state.TaskRun) *cause.Reason {
	if v.CountMethodSteps(t.ID) == 0 {
		return nil
	}
	if current := folderIDOf(v, t); current != "" {
		for x := range v.MethodSteps(t.ID, 0) {
			if x.Folder != "" && x.Folder != current {
				return new(cause.Because(cause.StepFolderGone, limpetv1.StepTitle(x.Name)))
			}
		}
	}
	return nil
}

func hasRoomForStepText(s state.View, t state.TaskRunID, more int) bool {
	l, ok := s.StepLog(t)
	return !ok || more == 0 || l.Bytes+more <= state.MaxLineBytes || measureSteps(s, t).textBytes+more <= state.MaxLineBytes
}

// checkRoomForMethodStep refuses the step x of the call t if x exceeds a limit. open is the stored start of x, or nil.
// The limits of a call are final, but after a lack of memory the worker tries again. Running calls may have filled the memory,
// so a step can use the same extra memory as an event that tasks wait for.
func checkRoomForMethodStep(s state.View, t *state.TaskRun, x, open *state.DurableStep) *Refusal {
	const field = "step.name"
	name := limpetv1.StepTitle(x.Name)
	steps, bytes, more := 0, 0, x.Size()
	if l, ok := s.StepLog(t.ID); ok {
		steps, bytes = int(l.Steps), l.Bytes
	}
	if open != nil {
		steps, more = steps-1, more-open.Size()
	}
	// Errors and streamed text have limits of their own, so that they don't fail a call whose outcomes fit. Counting them reads all steps.
	var used stepUsage
	if x.ErrorKind != 0 || steps >= limpetv1.MaxCallSteps || bytes+more > limpetv1.MaxCallStepBytes {
		used = measureSteps(s, t.ID)
	}
	outcomeBytes := bytes - used.errorBytes + more
	if s.Has(feature.LongAnswers) {
		outcomeBytes -= used.textBytes + len(x.Streamed)
	}
	withExtra := func(limit int) int { return limit + limit/awaitedEventMemoryDivisor }
	switch r := s.MustRun(t.Run); {
	case x.ErrorKind != 0 && (used.errors >= limpetv1.MaxCallStepErrors || used.errorBytes+more > limpetv1.MaxCallStepErrorBytes):
		return refuse(CodeInvalid, field, name, cause.CallStepErrorsTooMany, itoa(limpetv1.MaxCallStepErrors), itoa(limpetv1.MaxCallStepErrorBytes>>20))
	case x.ErrorKind == 0 && steps-used.errors >= limpetv1.MaxCallSteps:
		return refuse(CodeInvalid, field, name, cause.CallStepsTooMany, itoa(limpetv1.MaxCallSteps))
	case x.ErrorKind == 0 && outcomeBytes > limpetv1.MaxCallStepBytes:
		return refuse(CodeInvalid, field, name, cause.CallStepsTooLarge, itoa(limpetv1.MaxCallStepBytes>>20))
	case s.PayloadBytes()+more > withExtra(s.MaxPayloadBytes()):
		return refuse(CodeExhausted, field, name, cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(s.MaxPayloadBytes()))
	case !r.IsTimerCall():
	case s.StoredTotal().Bytes > withExtra(maxStoredBytes(s)):
		return refuse(CodeExhausted, field, name, cause.NoRoomForState, r.Sticky.ID.Name(), itoa(more))
	case s.StoredTotal().MemoryBytes > withExtra(maxStoredMemory(s)):
		return refuse(CodeExhausted, field, name, cause.NoMemoryForState, r.Sticky.ID.Name(), itoa(more))
	default:
		excess := bytes + more - timerStepAllowance
		if why := checkRoomForState(s, r.Sticky.ID, storedGrowth{excess, excess}); why != nil {
			return refuseWithReason(CodeExhausted, field, name, *why)
		}
	}
	return nil
}

// stepUsage counts the errors of a call's ordinary steps, and the streamed text of its outcomes.
type stepUsage struct{ errors, errorBytes, textBytes int }

func measureSteps(s state.View, t state.TaskRunID) (used stepUsage) {
	for x := range s.MethodSteps(t, 0) {
		if x.ErrorKind != 0 {
			used.errors, used.errorBytes = used.errors+1, used.errorBytes+x.Size()
		} else {
			used.textBytes += len(x.Streamed)
		}
	}
	return used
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

// stepsForNextTry returns copies of the steps of a call that has ended without a commit, for the run that continues it.
func stepsForNextTry(all iter.Seq[*state.DurableStep]) (steps []state.DurableStep) {
	for x := range all {
		kept := *x
		kept.Task, kept.Attempt, kept.UnusedBy = "", state.EarlierTry, 0
		steps = append(steps, kept)
	}
	return slices.Clip(steps)
}

// passStepsToTry moves the steps of a timer and their calls to its new run. If the run has ended at once, the timer keeps them.
func (m *Machine) passStepsToTry(id state.KeyID, run state.RunID) {
	k, _ := m.st.StoredKey(id)
	i := findTimerOfRun(k, run)
	if i < 0 || len(k.Timers[i].Steps)+len(k.Timers[i].Calls) == 0 {
		return
	}
	t, try := k.Timers[i], m.st.MustTaskRun(m.st.MustRun(run).Tasks[0])
	m.takeOver(try, t.Steps, t.Calls)
	t.Steps, t.Calls = nil, nil
	m.setKeyTimer(id, i, t)
}

// takeOver stores the steps and the calls of an earlier run or try with the new call t.
func (m *Machine) takeOver(t *state.TaskRun, steps []state.DurableStep, calls []state.TimerCall) {
	for _, x := range steps {
		x.Task = t.ID
		m.st.SetMethodStep(&x)
	}
	m.passCallsToTry(calls, t)
}
