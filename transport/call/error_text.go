package call

import (
	"cmp"
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/text/taskerror"
)

// ErrorText returns why a task run failed or was cancelled, or "" if it did neither. The text of a failed or cancelled
// task run is never empty, because SDKs treat an empty text as success. A completed task run whose result was not recorded
// has a text too.
func ErrorText(t *state.TaskRun) string {
	text := say.End(t.Cause, t.Error, t.Why)
	if t.LacksContents() {
		return text
	}
	switch t.Status {
	case state.Failed:
		return cmp.Or(text, "the task failed without an error text")
	case state.Cancelled:
		return cmp.Or(text, "the task was cancelled")
	case state.Blocked, state.Queued, state.Backoff, state.Assigned, state.Running, state.Evicted, state.Completed, state.Skipped:
	}
	return ""
}

// ErrorCode returns the code of a task run that has failed or was cancelled; see package taskerror.
func ErrorCode(t *state.TaskRun) string {
	switch {
	case t.LacksContents():
		return taskerror.NotRecorded
	case t.Cause == cause.StateLimit:
		return taskerror.StateLimit
	case t.Status == state.Cancelled:
		return taskerror.Cancelled
	case t.Cause == cause.ExecutionTimeout:
		return taskerror.Timeout
	case t.Cause == cause.ScheduleTimeout:
		return taskerror.NotStarted
	case t.Cause == cause.Requeues:
		return taskerror.WorkerLost
	case t.Cause == cause.NoMethod:
		return taskerror.NoMethod
	}
	return taskerror.Code(ErrorText(t))
}

// CauseOfEnd returns the task run that explains best why a run has failed or was cancelled, or that its result was not
// recorded. It returns nil for other runs.
func CauseOfEnd(view state.View, run *state.Run) (found *state.TaskRun) {
	if !run.Status.Final() {
		return nil
	}
	for _, id := range run.Tasks {
		t, ok := view.TaskRun(id)
		switch {
		case !ok:
		case t.Status == state.Failed, t.LacksContents():
			return t
		case t.Status == state.Cancelled && (found == nil || found.Cause == cause.ParentEnded):
			found = t
		}
	}
	return found
}

// CancelledWithoutError returns the cancelled task runs of a run for which clients get an empty error text. SDKs treat them as tasks
// without an output, so that the call returns the outputs of the other tasks.
//
// By default, these are the task runs that their own condition has cancelled, and those that were cancelled because of them. The
// workflow's setting can exclude them, or add those that a caller or their worker has cancelled.
func CancelledWithoutError(view state.View, run *state.Run) map[state.TaskRunID]bool {
	version, ok := view.Version(run.Version)
	setting := CancelledSetting(view, run)
	mayHaveCancelledTasks := run.Status == state.Cancelled || run.Status == state.Failed
	if !ok || !mayHaveCancelledTasks || setting == limpetv1.Cancelled_CANCELLED_ERROR {
		return nil
	}
	out := map[state.TaskRunID]bool{}
	var look func(i int) bool
	look = func(i int) bool {
		t, ok := view.TaskRun(run.Tasks[i])
		if !ok || t.Status != state.Cancelled {
			return ok && t.Status != state.Failed
		}
		if wished, known := out[t.ID]; known {
			return wished
		}
		followsParents := t.Cause == cause.ParentEnded && !slices.ContainsFunc(version.Tasks[i].Parents, func(p int) bool { return !look(p) })
		isAllowed := setting == limpetv1.Cancelled_CANCELLED_EMPTY && t.Cause.CancelledOnPurpose()
		out[t.ID] = t.Cause == cause.CancelCondition || isAllowed || followsParents
		return out[t.ID]
	}
	for i := range run.Tasks {
		look(i)
	}
	return out
}

// CancelledSetting returns the setting cancelled of a run's workflow.
func CancelledSetting(view state.View, run *state.Run) limpetv1.Cancelled {
	if w, ok := view.WorkflowByID(run.Workflow); ok {
		return w.Cancelled
	}
	return limpetv1.Cancelled_CANCELLED_UNSET
}
