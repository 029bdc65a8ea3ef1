package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A call of another key commits by itself, so a method that starts again must find its earlier calls, or they take effect twice. It
// finds them by their [state.ChildKey]. This file decides which of these keys stay:
//
//	the method starts again after     completed or unfinished calls    failed calls
//	a lost worker                     are found                        are found, so the method takes the same path
//	a failed attempt or try           are found                        are continued; see class_continued_call.go
//	a retry or replay by an operator  are found                        are retried with it; see run_replay.go
//
// A method that runs at most once can't be continued, so a new run replaces it, unless it is spent. A call is spent if a new run would
// repeat work that must not be done twice, at any depth below it. Below level 11, this applies to all calls.
//
// Each try of a timer is a run of its own, so the timer stores the keys between two tries, as it does with the steps. It doesn't keep
// the calls of shared methods, which only read, so that timers can poll other keys. Below level 11, it keeps only the calls of steps.
//
// A kept call can fail while the timer pauses, and leave the state before the next try. So an unfinished call names the timer's
// key, and tells the timer how it has ended. No rule can change a parked key, so the key stays in memory until then.

// firstChildIndexOfSteps is the lowest child index that the libraries give to a call inside a step.
const firstChildIndexOfSteps = 1 << 30

// maxTimerCalls limits the calls that a timer keeps, because a method with a new argument in each try would add calls for ever. It
// is part of the log's meaning.
const maxTimerCalls = 10_000

// keepsFailedCalls reports whether the next attempt of t must get the failures of its calls again. Only a failed attempt leaves
// another cause in a queued task run than a lost worker.
func keepsFailedCalls(s state.View, t *state.TaskRun) bool {
	return s.KeepsCalls(t) && (t.Cause == cause.EndNone || t.Cause == cause.LeaseLost)
}

// endsSpent reports whether a call with a parent must not be replaced. t has its final status, but isn't stored yet.
func endsSpent(s state.View, t *state.TaskRun) bool {
	isReplaceable := t.Status == state.Failed || t.Status == state.Cancelled && s.Has(feature.SpentDescendants)
	if !isReplaceable || !s.Has(feature.SpentCalls) || !s.IsCall(t) || s.MustRun(t.Run).ParentTaskRun == "" || canBeContinued(s, t) {
		return false
	}
	if !s.Has(feature.SpentDescendants) {
		return hasAtMostOnceStep(s, t.ID) || slices.ContainsFunc(s.SpawnedTaskRuns(t.ID), (*state.TaskRun).MustNotStartAgain)
	}
	// Children that have ended have left their mark in their parent, so only the unfinished ones need a visit.
	isVisited := map[state.TaskRunID]bool{t.ID: true} // never iterated, because the order of a map is random
	for todo := []*state.TaskRun{t}; len(todo) > 0; todo = todo[1:] {
		call := todo[0]
		mayRunOnce := (call != t || t.Status == state.Cancelled && t.Worker != "") && isDeclaredAtMostOnce(s.Task(call))
		if mayRunOnce || s.MustRun(call.Run).HasSpentChild || hasAtMostOnceStep(s, call.ID) {
			return true
		}
		for _, child := range s.SpawnedTaskRuns(call.ID) {
			if child.MustNotStartAgain() {
				return true
			}
			if !child.Status.Final() && s.IsCall(child) && !isVisited[child.ID] {
				isVisited[child.ID], todo = true, append(todo, child)
			}
		}
	}
	return false
}

// canBeContinued reports whether a new run in the place of the call t would get its steps and calls.
func canBeContinued(s state.View, t *state.TaskRun) bool {
	parent, hasParent := s.TaskRun(s.MustRun(t.Run).ParentTaskRun) // a parent that has left the state starts no new run
	return s.Has(feature.ContinuedCalls) && (!hasParent || s.IsCall(parent)) && !isDeclaredAtMostOnce(s.Task(t))
}

// endCallOfAnotherKey is called when the run r has ended.
func (m *Machine) endCallOfAnotherKey(r *state.Run) {
	s := m.st
	if r.ParentTaskRun == "" || !s.Has(feature.KeptCalls) {
		return
	}
	t := s.MustTaskRun(r.Tasks[0])
	if r.KeptBy != "" {
		m.settleKeptCall(r.KeptBy, t)
	}
	hasRunOnce := t.Status == state.Completed && m.runsAtMostOnce(t)
	if s.IsCall(t) && (hasRunOnce || t.IsSpent || t.MustNotStartAgain() || r.HasSpentChild || hasAtMostOnceStep(s.View, t.ID)) {
		m.markCallsAbove(r)
	}
}

// markCallsAbove sets HasSpentChild in the ancestors of r, because r does work that must not be done twice. An ancestor that has
// already failed becomes spent, so that a later retry of its parent doesn't replace it.
func (m *Machine) markCallsAbove(r *state.Run) {
	s := m.st
	for s.Has(feature.SpentDescendants) {
		parent, ok := s.TaskRun(r.ParentTaskRun)
		if !ok || parent.Tenant != r.Tenant || !s.IsCall(parent) {
			return
		}
		if r = new(*s.MustRun(parent.Run)); r.HasSpentChild || r.ParentTaskRun == "" && !s.Has(feature.GuardedCalls) {
			return
		}
		r.HasSpentChild = true
		s.SetRun(r)
		if (parent.Status == state.Failed || parent.Status == state.Cancelled) && r.ParentTaskRun != "" && !canBeContinued(s.View, parent) {
			spent := *parent
			spent.IsSpent = true
			s.SetTaskRun(&spent)
		}
	}
}

// stepOfChildKey returns the ID of the step that has made a call, or an empty string. In all libraries, the key that a step gives to
// a call begins with the step's ID and a hyphen.
func stepOfChildKey(given string) string {
	const idBytes = 36
	if len(given) <= idBytes || given[idBytes] != '-' || !ids.Valid(given[:idBytes]) {
		return ""
	}
	return given[:idBytes]
}

// needsNewCall reports whether the next try of a timer must replace the call t.
func needsNewCall(t *state.TaskRun) bool {
	return (t.Status == state.Failed || t.Status == state.Cancelled) && !t.IsSpent && !t.MustNotStartAgain()
}

// keepCallsOfTry returns the calls that a timer keeps after its try r has ended without a commit.
func (m *Machine) keepCallsOfTry(r *state.Run, callID string) (kept []state.TimerCall) {
	s, try := m.st, r.Tasks[0]
	if !s.Has(feature.KeptCalls) {
		return nil
	}
	children := slices.Collect(s.ChildKeys(try, ""))
	if len(children) == 0 {
		return nil
	}
	hasOutcome, hasMark := map[string]bool{}, map[state.RunID]bool{} // never iterated, because the order of a map is random
	for x := range s.MethodSteps(try, 0) {
		if x.ErrorKind == 0 && x.State != state.StepOpen { // an operator can forget an interrupted step, and must then know its calls
			hasOutcome[ids.ForStep(callID, x.Name, x.Count)] = true
		}
	}
	keepsAll := s.Has(feature.ContinuedCalls)
	for _, child := range children {
		hasMark[child.Run] = hasMark[child.Run] || child.IsMarked() && !keepsAll
	}
	var needed []*state.ChildKey
	for _, child := range children {
		workflow, given := child.Split()
		flow, exists := s.WorkflowByID(workflow)
		if !exists || hasMark[child.Run] {
			continue
		}
		called, step := s.MustVersion(flow.Latest), stepOfChildKey(given)
		// The next try must know each call that runs at most once, in case a deploy has renamed its step.
		isNeeded := step != "" && !hasOutcome[step] || keepsAll && (step == "" && called.IsMethod() || IsAtMostOnceMethod(called))
		if isNeeded && !called.SharedMethod {
			needed = append(needed, &child)
		}
	}
	kept = callsForNextRun(s.View, needed)
	for _, call := range kept {
		if call.IsUnfinished {
			named := *s.MustRun(call.Run)
			named.KeptBy = r.Sticky.ID
			s.SetRun(&named)
		}
	}
	return kept
}

// describeKeptCall copies the status of its run r, which is in the state, to a call.
func describeKeptCall(s state.View, call *state.TimerCall, r *state.Run) {
	call.IsUnfinished, call.IsReplaceable = !r.Status.Final(), needsNewCall(s.MustTaskRun(r.Tasks[0]))
	call.HasBegun = call.IsReplaceable && s.Has(feature.ContinuedCalls) && s.Archive(r).HasStepsOrCalls()
}

// settleKeptCall records the end of the call t in the timer that keeps it. id is the timer's key. It does nothing if the timer is gone.
func (m *Machine) settleKeptCall(id state.KeyID, t *state.TaskRun) {
	k, ok := m.st.StoredKey(id)
	for i := 0; ok && i < len(k.Timers); i++ {
		timer := k.Timers[i]
		at := slices.IndexFunc(timer.Calls, func(c state.TimerCall) bool { return c.Run == t.Run })
		if at < 0 {
			continue
		}
		timer.Calls = slices.Clone(timer.Calls)
		describeKeptCall(m.st.View, &timer.Calls[at], m.st.MustRun(t.Run))
		m.setKeyTimer(id, i, timer)
	}
}

// keepsUnfinishedCall reports whether settleKeptCall still needs a key, which can be nil.
func keepsUnfinishedCall(k *state.StoredKey) bool {
	return k != nil && slices.ContainsFunc(k.Timers, func(t state.KeyTimer) bool {
		return slices.ContainsFunc(t.Calls, func(c state.TimerCall) bool { return c.IsUnfinished })
	})
}

// passCallsToTry makes the calls of an earlier try or run the children of the new one.
func (m *Machine) passCallsToTry(calls []state.TimerCall, try *state.TaskRun) {
	for _, call := range calls {
		r, isInState := m.st.Run(call.Run)
		if isInState { // a failed call can have become spent since, or an operator can have retried it
			call.IsReplaceable = needsNewCall(m.st.MustTaskRun(r.Tasks[0]))
		}
		child := state.ChildKey{Key: string(try.ID) + call.Key, Run: call.Run}
		switch {
		case !call.IsReplaceable || isFailureKept(m.st.View, try.ID, call.Run):
			m.st.RestoreChildKey(child.Key, call.Run)
		case m.st.Has(feature.ContinuedCalls) && methodOfChild(m.st.View, &child) != nil:
			m.st.MarkChildKey(child.Key, call.Run, call.HasBegun)
		default:
			continue
		}
		if isInState {
			m.st.MoveChildRun(r, try)
		}
	}
}

// checkTryHasNotEnded refuses a call that a step makes after the try of its timer has failed. The timer has taken over the try's
// calls by then, so the next try wouldn't find this one.
func checkTryHasNotEnded(s state.View, spec *limpetv1.RunSpec) *Refusal {
	if spec.GetChildIndex() < firstChildIndexOfSteps || !s.Has(feature.KeptCalls) || stepOfChildKey(spec.GetChildKey()) == "" {
		return nil
	}
	try, ok := s.TaskRun(state.TaskRunID(spec.GetParentTaskRunId()))
	if ok && (try.Status == state.Failed || try.Status == state.Cancelled) && s.MustRun(try.Run).IsTimerCall() {
		return refuse(CodeConflict, "parent_task_run_external_id", string(try.ID), cause.StepCallAfterTry)
	}
	return nil
}
