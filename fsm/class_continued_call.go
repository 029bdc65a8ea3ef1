package fsm

import (
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A call can pay in a step, and then fail. If its caller's next attempt made a new call, that would pay again. So the next trigger
// with its child key continues it: a new run takes over its ID, its steps and its own calls, just as the next try of a timer does.
// It is a new run because a caller could otherwise read the old failure from a node that lags behind.
//
//  1. The caller's attempt fails, or it retries a step. releaseIfFailed leaves only the marked child key of the failed call.
//  2. A trigger meets the marked key. If the failed run has left the state, planContinuation makes the node fetch its record.
//  3. continueCall copies its steps and calls to the new run.
//
// There are three exceptions:
//
//   - The caller has gone on after the failure, for example to a fallback. Its library has then stored an entry
//     [state.StepCallFailed], and all later attempts get the same failure.
//   - The failed call had steps or calls, but they are gone, because it wasn't recorded or has left the history. The caller gets the
//     same failure.
//   - A method that runs at most once is never continued. Unless it is spent, a new call replaces it; see class_kept_call.go.

// continuesCalls reports whether the failed calls of t follow the rules of this file.
func continuesCalls(s state.View, t *state.TaskRun) bool {
	return s.Has(feature.ContinuedCalls) && s.IsCall(t)
}

// isFailureKept reports whether the call t has gone on after the failure of its call child.
func isFailureKept(s state.View, t state.TaskRunID, child state.RunID) bool {
	x, ok := s.StepError(t, string(child), 1, 1)
	return ok && x.ErrorKind == state.StepCallFailed
}

// methodOfChild returns the latest version of a child's workflow, or nil unless that is a method.
func methodOfChild(v state.View, child *state.ChildKey) *state.Version {
	workflow, _ := child.Split()
	if flow, exists := v.WorkflowByID(workflow); exists && v.MustVersion(flow.Latest).IsMethod() {
		return v.MustVersion(flow.Latest)
	}
	return nil
}

// IsAtMostOnceMethod reports whether a version, which can be nil, is a method that must not run twice.
func IsAtMostOnceMethod(v *state.Version) bool {
	return v != nil && v.IsMethod() && isDeclaredAtMostOnce(&v.Tasks[0])
}

// releaseFailedCalls lets the next attempt of the call t continue its failed calls, and start its other failed runs anew.
func (m *Machine) releaseFailedCalls(t state.TaskRunID) {
	for _, child := range slices.Collect(m.st.ChildKeys(t, "")) {
		m.releaseIfFailed(&child)
	}
}

// releaseFailedCall is like releaseFailedCalls for one call, whose step the running attempt of t retries.
func (m *Machine) releaseFailedCall(t state.TaskRunID, call state.RunID) {
	s := m.st
	if r, isInState := s.Run(call); isInState {
		if found, _ := s.ChildRun(r.ChildKey); found == call && r.ParentTaskRun == t {
			m.releaseIfFailed(&state.ChildKey{Key: r.ChildKey, Run: call})
		}
		return
	}
	for _, child := range slices.Collect(s.ChildKeys(t, "")) {
		if child.Run == call {
			m.releaseIfFailed(&child)
		}
	}
}

func (m *Machine) releaseIfFailed(child *state.ChildKey) {
	s := m.st
	if child.IsMarked() || isFailureKept(s.View, child.Parent(), child.Run) {
		return
	}
	mark, hasFailed := s.FailedChild(child.Key)
	if r, isInState := s.Run(child.Run); isInState {
		hasFailed = r.Status == state.Failed && !s.MustTaskRun(r.Tasks[0]).MustNotStartAgain()
	}
	if !hasFailed {
		return
	}
	s.ForgetChildKey(child.Key, child.Run)
	if methodOfChild(s.View, child) != nil && !child.IsOfHook() {
		s.MarkChildKey(child.Key, child.Run, mark.HasBegun())
	}
}

// mayRetryWithParent reports whether an operator's retry of t may retry a child at once. It must not if t has gone on after the
// child's failure. And if the latest attempt of t hasn't asked for the child, the next one may not wait for it either.
func mayRetryWithParent(own state.View, t *state.TaskRun, child *state.ChildKey) bool {
	return !continuesCalls(own, t) || !child.IsMarked() && !isFailureKept(own, t.ID, child.Run)
}

// continuedCall is the failed call whose marked child key a trigger has met.
type continuedCall struct {
	run    state.RunID
	record *state.Archived // nil if it is gone
	// isReplaced is true if the new run takes over nothing.
	isReplaced bool
}

// planContinuation completes the plan of a run that takes the place of a failed call.
func (m *Machine) planContinuation(c *limpetv1.TriggerRuns, p *runPlan) *Refusal {
	s := m.st
	if p.childKey == "" || p.existingRun != "" || !s.Has(feature.ContinuedCalls) || !p.version.IsMethod() {
		return nil
	}
	failed, hasFailed := s.FailedChild(p.childKey)
	parent, hasParent := s.TaskRun(state.TaskRunID(p.spec.GetParentTaskRunId()))
	if !hasFailed || !hasParent || !s.IsCall(parent) {
		return nil
	}
	past, refusal := m.readPastRuns(c.GetTenantId(), c.GetPast())
	if refusal != nil {
		return refusal
	}
	x := &continuedCall{run: failed.Run, isReplaced: IsAtMostOnceMethod(p.version)}
	if r := past.findRun(s.View, c.GetTenantId(), string(failed.Run)); r != nil {
		x.record = past.recordOf(s.View, r)
	} else if c.GetPast() == nil && len(c.GetRuns()) == 1 {
		return refuse(CodeConflict, "child_key", p.spec.GetChildKey(), cause.CallRecordNeeded, string(failed.Run))
	}
	p.continued = x
	a := x.record
	isWhole := a != nil && !a.Tasks[0].LacksContents()
	switch {
	case a != nil && !needsNewCall(a.Tasks[0]): // an operator has retried it, or it has become spent
		p.existingRun = failed.Run
	case x.isReplaced && a != nil && hasWorkThatRunsOnce(a): // a deploy has added at_most_once since the failure
		p.existingRun = failed.Run
	case x.isReplaced && a != nil: // a new call needs nothing from the record
	case !isWhole && (failed.HasBegun() || a != nil && a.HasStepsOrCalls()):
		p.existingRun = failed.Run
	case isWhole && s.PayloadBytes()+a.Size() > s.MaxPayloadBytes():
		return refuse(CodeExhausted, "child_key", p.spec.GetChildKey(), cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(s.MaxPayloadBytes()))
	}
	return nil
}

func hasWorkThatRunsOnce(a *state.Archived) bool {
	return a.Run.HasSpentChild || slices.ContainsFunc(a.Steps, func(x *state.DurableStep) bool { return x.IsAtMostOnce })
}

// findFailedCallAgain is called if a trigger returns an existing run. If that is a failed call which can't be continued, all triggers
// of this attempt return it.
func (m *Machine) findFailedCallAgain(p *runPlan) {
	x := p.continued
	if x == nil || p.existingRun != x.run {
		return
	}
	if x.record != nil && !needsNewCall(x.record.Tasks[0]) {
		m.st.ForgetChildKey(p.childKey, x.run)
	}
	m.st.RestoreChildKey(p.childKey, x.run)
}

// copyIdentityTo copies the failed call's ID and its flag HasSpentChild to the new run r. It does nothing if x is nil.
func (x *continuedCall) copyIdentityTo(r *state.Run) {
	if x == nil || x.isReplaced {
		return
	}
	r.Continuation = &state.Continuation{CallID: string(x.run)}
	if x.record != nil {
		r.HasSpentChild = x.record.Run.HasSpentChild
		if earlier := x.record.Run.Continuation; earlier != nil {
			r.Continuation.CallID = earlier.CallID
		}
	}
}

// continueCall copies the steps and the calls of the failed call to the new run r. It does nothing if x is nil.
func (m *Machine) continueCall(x *continuedCall, r *state.Run) {
	s := m.st
	if x == nil || x.isReplaced || x.record == nil {
		return
	}
	t, calls := s.MustTaskRun(r.Tasks[0]), callsForNextRun(s.View, x.record.Children)
	if old, isInState := s.Run(x.run); isInState {
		continued := *old
		continued.Continuation = &state.Continuation{CallID: r.Continuation.CallID, Next: r.ID}
		s.SetRun(&continued)
	} else {
		markUnknownCalls(s.View, calls)
	}
	m.takeOver(t, stepsForNextTry(slices.Values(x.record.Steps)), calls)
	if r.HasSpentChild || hasAtMostOnceStep(s.View, t.ID) {
		m.markCallsAbove(r)
	}
}

// callsForNextRun returns one entry for each child run of a call that has ended, although a failed run can have two child keys.
// It omits the runs that hooks have started.
func callsForNextRun(s state.View, children []*state.ChildKey) (calls []state.TimerCall) {
	positions := map[string]int{} // never iterated, because the order of a map is random
	for _, child := range children {
		if child.IsOfHook() {
			continue
		}
		key := strings.TrimPrefix(child.Unmarked(), string(child.Parent()))
		at, isKnown := positions[key]
		if !isKnown {
			at, positions[key] = len(calls), len(calls)
			calls = append(calls, state.TimerCall{Key: key, Run: child.Run})
		}
		call := &calls[at]
		call.IsReplaceable, call.HasBegun = call.IsReplaceable || child.IsMarked(), call.HasBegun || child.HasBegun()
		if r, isInState := s.Run(child.Run); isInState {
			describeKeptCall(s, call, r)
		}
	}
	return calls
}

// markUnknownCalls treats each call that has left the state as failed, because it can have failed after its caller's record was
// written. A trigger then reads the call's own record, and returns the call if it has completed. A method that runs at most once is always found.
func markUnknownCalls(s state.View, calls []state.TimerCall) {
	for i := range calls {
		call := &calls[i]
		method := methodOfChild(s, &state.ChildKey{Key: call.Key})
		if _, isInState := s.Run(call.Run); !isInState && !call.IsReplaceable && method != nil && !IsAtMostOnceMethod(method) {
			call.IsReplaceable, call.HasBegun = true, true
		}
	}
}

// latestContinuation returns the last of the runs that continue r one after the other, or nil if one of them has left the state.
func latestContinuation(s state.View, r *state.Run) *state.Run {
	for r != nil && r.ContinuedBy() != "" {
		r, _ = s.Run(r.ContinuedBy())
	}
	return r
}

// checkCallerHasNotEnded refuses a call that a method makes after its timer or a later run has taken over its calls. Its next attempt
// wouldn't find this call.
func checkCallerHasNotEnded(s state.View, spec *limpetv1.RunSpec, called *state.Version) *Refusal {
	parent, ok := s.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	if !ok || parent.Status != state.Failed && parent.Status != state.Cancelled || !s.Has(feature.ContinuedCalls) {
		return nil
	}
	r := s.MustRun(parent.Run)
	if called.IsMethod() && (r.IsTimerCall() || r.ContinuedBy() != "") && !strings.HasPrefix(spec.GetChildKey(), limpetv1.HookChildKeyPrefix) {
		return refuse(CodeConflict, "parent_task_run_external_id", string(parent.ID), cause.CallAfterEnd)
	}
	return nil
}
