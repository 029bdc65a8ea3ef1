package session

import (
	"cmp"
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// sentAttempt is an attempt that the session has sent to the worker, or that the worker had already started before.
type sentAttempt struct {
	task     state.TaskRunID
	attempt  int32
	requeues int32
	batch    string // id of the batch, or empty if the attempt was sent by itself
}

// sentAttempts contains the attempts of a session, ordered by task run like the worker's attempts in the state. A
// worker can hold thousands of long tasks, and the session compares both lists after each short one. With the same
// order, the comparison needs no lookup for an attempt that has not changed.
type sentAttempts []sentAttempt

// add records the current attempt of a task run. The list must not contain the task run yet.
func (l *sentAttempts) add(t *state.TaskRun) {
	sent := sentAttempt{task: t.ID, attempt: t.Attempt, requeues: t.Requeues}
	if t.Batch != nil {
		sent.batch = t.Batch.Batch
	}
	at, _ := slices.BinarySearchFunc(*l, t.ID, func(a sentAttempt, id state.TaskRunID) int { return cmp.Compare(a.task, id) })
	*l = slices.Insert(*l, at, sent)
}

// update removes the attempts that the worker no longer holds, and returns them as ended. unsent contains the worker's
// task runs whose current attempt is not in the list.
func (l *sentAttempts) update(view state.View, w state.WorkerID) (unsent []*state.TaskRun, ended []sentAttempt) {
	rest, kept := *l, (*l)[:0]
	for id, attempt := range view.AssignedAttempts(w) {
		for len(rest) > 0 && (rest[0].task < id || (rest[0].task == id && rest[0].attempt != attempt)) {
			ended, rest = append(ended, rest[0]), rest[1:]
		}
		if len(rest) > 0 && rest[0].task == id {
			kept, rest = append(kept, rest[0]), rest[1:]
		} else if t, ok := view.TaskRun(id); ok {
			unsent = append(unsent, t)
		}
	}
	*l = kept
	return unsent, append(ended, rest...)
}

// endedByOther reports whether the cluster or a caller has ended an attempt, and not the worker itself. Then the worker
// may still be working on it.
func (sent sentAttempt) endedByOther(t *state.TaskRun) bool {
	switch {
	case t.Status == state.Cancelled:
		return true
	case t.Status == state.Completed || t.Status == state.Skipped:
		return false
	case t.Requeues > sent.requeues, t.Status == state.Failed && t.Cause == cause.Requeues:
		// The worker didn't start the attempt in time, or its key has left.
		return true
	default:
		// The attempt has failed: by a timeout, or by a report of the worker.
		return slices.ContainsFunc(t.Events(), func(e taskevent.Event) bool {
			return e.Kind == taskevent.Failed && e.Cause == cause.ExecutionTimeout && e.Attempt == sent.attempt
		})
	}
}
