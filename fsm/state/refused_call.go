package state

import (
	"slices"

	"github.com/limpet-dev/limpet/internal/taskerror"
)

// refusedMark is an argument of the reason in a record without contents. It replaces the error of a refused call.
const refusedMark = "refused"

// RefusalOf returns the code of the AppError with which a method has refused the call r, or "" for all other runs. tasks
// contains the task runs of r. If the error was not recorded, the code is [taskerror.NotRecorded]. No rule reads the result.
func RefusalOf(r *Run, tasks []*TaskRun) string {
	isFailedCall := r.Status == Failed && r.UsesKey() && len(tasks) == 1
	if !isFailedCall {
		return ""
	}
	t := tasks[0]
	if t.LacksContents() && slices.Contains(t.Why.Args, refusedMark) {
		return taskerror.NotRecorded
	}
	if code := taskerror.Code(t.Error); taskerror.IsAppCode(code) {
		return code
	}
	return ""
}

// Refusal is like [RefusalOf] for a run in the view.
func (v View) Refusal(r *Run) string {
	if r.Status != Failed {
		return ""
	}
	return RefusalOf(r, v.TasksOf(r))
}
