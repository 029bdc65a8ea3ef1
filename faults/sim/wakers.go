package sim

import (
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler/explain"
)

// This file finds what can wake each unfinished task run, for invariant I27. It reads only the objects of the state, and
// then compares them with the explanation that `limpet explain` shows.

// maxExplainedWakers is the number of sleeps, events and child runs that an explanation names at least.
const maxExplainedWakers = 5

// waker is something that lets a task run continue.
type waker struct {
	what string
	// codes contains the reasons that can name the waker. If it is nil, any reason for a wait can.
	codes []cause.Code
	// text is the key of an event or the ID of a run, which this reason must contain.
	text string
	// isSleep is true if a sleep must be among the causes of the reason.
	isSleep bool
	// isTimer is true if the explanation must have a deadline. No reason is needed then, unless codes has one.
	isTimer bool
}

// checkWakers returns an event if nothing can wake a task run, or if its explanation leaves out what can.
func checkWakers(v state.View, t *state.TaskRun) (history.Event, bool) {
	if t.Status.Final() {
		return history.Event{}, false
	}
	e := history.Event{Kind: history.CannotWake, Run: string(t.Run), TaskRun: string(t.ID), Status: t.Status.String()}
	all := findWakers(v, t)
	if len(all) == 0 {
		return e, true
	}
	explanation, named := explain.Explainer{}.TaskRun(v, t), 0
	for _, w := range all {
		if w.isNamedBy(explanation) && (!w.isSleep || namesSleep(v, t)) {
			named++
		} else {
			e.Cause = w.what
		}
	}
	if named >= min(len(all), maxExplainedWakers) {
		return history.Event{}, false
	}
	e.Kind, e.Detail = history.NotExplained, fmt.Sprint(explanation.GetReasons())
	return e, true
}

func (w waker) isNamedBy(e *limpetv1.Explanation) bool {
	if w.isTimer && (e.GetDeadline() == nil || w.codes == nil) {
		return e.GetDeadline() != nil
	}
	return slices.ContainsFunc(e.GetReasons(), func(r *limpetv1.ExplainedReason) bool {
		hasCode := slices.ContainsFunc(w.codes, func(c cause.Code) bool { return c.Name() == r.GetCode() })
		isAnyWaitReason := w.codes == nil && r.GetCode() != cause.NotWaiting.Name()
		return (hasCode || isAnyWaitReason) && strings.Contains(r.GetSummary(), w.text)
	})
}

// findWakers returns everything that lets an unfinished task run continue.
func findWakers(v state.View, t *state.TaskRun) (all []waker) {
	timer := func(what string, at state.Instant, codes ...cause.Code) {
		if at != 0 {
			all = append(all, waker{what: what, codes: codes, isTimer: true})
		}
	}
	switch t.Status {
	case state.Blocked:
		return blockedWakers(v, t)
	case state.Queued:
		timer("the schedule timeout", t.ScheduleBy)
		all = append(all, queueWaker(t))
	case state.Backoff:
		timer("the next retry", t.Deadline, cause.RetryBackoff)
		if t.IsHeldInDoubt() {
			all = append(all, waker{what: "an operator", codes: []cause.Code{cause.StepInDoubt, cause.MethodInDoubt}})
		}
	case state.Assigned:
		timer("the delivery timeout", t.Deadline, cause.DispatchedNotStarted)
	case state.Running:
		timer("the execution timeout", t.ExecuteBy)
		all = append(all, stepWakers(v, t, t.Attempt, cause.StepsPendingOnWorker)...)
	case state.Evicted:
		l := v.MustDurableLog(t.ID)
		if l.Hold != nil {
			timer("the end of its hold", t.Deadline, l.Hold.Code)
		}
		if l.Hold == nil || l.Hold.Code == cause.StepsInterrupted {
			all = append(all, stepWakers(v, t, l.Attempt, cause.StepsPending)...)
		}
	case state.Completed, state.Failed, state.Cancelled, state.Skipped:
	}
	return all
}

// queueWaker returns what a queued task run waits for. [state.View.Check] checks that the queues and limits contain it.
func queueWaker(t *state.TaskRun) waker {
	switch {
	case t.Paused:
		return waker{what: "the end of the workflow's pause", codes: []cause.Code{cause.WorkflowPaused, cause.PausedUntil}}
	case t.WaitsForKey:
		return waker{what: "its sticky key", codes: []cause.Code{cause.KeyClosing, cause.KeyStuck, cause.KeyWorkerAway, cause.KeyLineFull, cause.KeyOnDisk}}
	case t.WaitsForLimit:
		return waker{what: "a limit"}
	}
	return waker{what: "a worker"}
}

// blockedWakers returns the task runs, conditions and keys that a blocked task run waits for.
func blockedWakers(v state.View, t *state.TaskRun) (all []waker) {
	r, def := v.MustRun(t.Run), v.Task(t)
	isUnfinished := func(id state.TaskRunID) bool { return id != t.ID && !v.MustTaskRun(id).Status.Final() }
	if slices.ContainsFunc(def.Parents, func(i int) bool { return isUnfinished(r.Tasks[i]) }) {
		return []waker{{what: "a parent task", codes: []cause.Code{cause.ParentsPending}}}
	}
	if v.BlockingClaim(t) != nil {
		return []waker{{what: "the key of a limit"}}
	}
	codes := []cause.Code{cause.ConditionsPending}
	for i := range t.Conds {
		switch c := &def.Conditions[i]; {
		case t.Conds[i].State != state.CondOpen:
		case c.Kind == definition.CondEvent:
			all = append(all, waker{what: "an event", codes: codes, text: c.EventKey})
		case c.Kind == definition.CondParent:
			all = append(all, waker{what: "an expression", codes: codes})
		case t.Deadline != 0:
			all = append(all, waker{what: "a sleep", codes: codes, isSleep: true, isTimer: true})
		}
	}
	if len(def.Parents)+len(t.Conds) == 0 && slices.ContainsFunc(r.Tasks, isUnfinished) {
		all = append(all, waker{what: "the failure of another task", codes: []cause.Code{cause.FailurePending}})
	}
	if len(all) == 0 && v.Counts().Cases > 0 {
		all = append(all, waker{what: "an expression"})
	}
	return all
}

// stepWakers returns the sleeps, the event listeners and the unfinished child runs of the steps that an attempt has taken.
func stepWakers(v state.View, t *state.TaskRun, attempt int32, code cause.Code) (all []waker) {
	codes := []cause.Code{code}
	for x := range v.DurableSteps(t.ID) {
		if x.Kind == state.StepOfMethod { // only its own attempt can end it
			continue
		}
		if x.State != state.StepOpen || x.Attempt != attempt || !v.MustDurableLog(t.ID).Contains(x) {
			continue
		}
		what := " of step " + x.Position()
		if child, ok := v.Run(x.Child); ok && !child.Status.Final() {
			all = append(all, waker{what: "the child run" + what, codes: codes, text: string(x.Child)})
		}
		isListener := func(w state.StepListener) bool {
			listening, _ := v.StepByKey(w.Step)
			return listening == x
		}
		for i := range x.Conds {
			switch c := &x.Conds[i]; {
			case c.State != state.CondOpen:
			case c.At != 0:
				all = append(all, waker{what: "the sleep" + what, codes: codes, isSleep: true})
			case slices.ContainsFunc(v.StepListeners(t.Tenant, c.EventKey, c.Scope), isListener):
				all = append(all, waker{what: "the event" + what, codes: codes, text: c.EventKey})
			}
		}
	}
	return all
}

// namesSleep reports whether the reasons from which the explanation of a task run is made contain a sleep.
func namesSleep(v state.View, t *state.TaskRun) bool {
	reasons := fsm.WaitReasons(v, t)
	if t.Status == state.Running {
		reasons = fsm.RunningTaskReasons(v, t)
	}
	return slices.ContainsFunc(reasons, func(r cause.Reason) bool {
		return slices.ContainsFunc(r.Causes, func(c cause.Reason) bool { return c.Code == cause.SleepPending })
	})
}

// recordWakers checks all unfinished task runs of a state.
func (w *world) recordWakers(v state.View) {
	for r := range v.Runs(false) {
		for _, id := range r.Tasks {
			if t, ok := v.TaskRun(id); ok {
				if e, found := checkWakers(v, t); found {
					w.recorder.Add(e)
				}
			}
		}
	}
}
