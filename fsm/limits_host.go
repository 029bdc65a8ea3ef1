package fsm

import (
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// limitsHost implements [limits.Host], which documents the methods. It is a separate type, so that callers of the
// machine can't use these methods to change the state without a command.
type limitsHost struct{ m *Machine }

func (h limitsHost) StartRootTasks(r *state.Run) {
	v := h.m.st.MustVersion(r.Version)
	h.m.startRootTasks(r, v)
}

func (h limitsHost) Enqueue(t *state.TaskRun) { h.m.enqueue(new(*t)) }

func (h limitsHost) Block(t *state.TaskRun) { h.m.blockForKeys(t) }

func (h limitsHost) EndTaskRuns(tasks []*state.TaskRun, status state.Status, end cause.End, why cause.Reason) {
	reason := h.m.newStoredEndReason(end, why)
	if status == state.Cancelled {
		h.m.cancelTaskRuns(tasks, false, reason) // this may also cancel child runs
		return
	}
	for _, t := range tasks {
		// Read the task run again: the end of an earlier task run in the list may have ended it too.
		if current, ok := h.m.st.TaskRun(t.ID); ok && !current.Status.Final() {
			h.m.endTaskRun(current, status, reason)
		}
	}
}

func (h limitsHost) RequestEvaluation(question *state.Case) { h.m.requestEvaluation(question) }

func (h limitsHost) NextDeadline(t *state.TaskRun) state.Instant { return h.m.nextDeadline(t) }

func (h limitsHost) CanAccept(w *state.Worker, t *state.TaskRun) bool {
	return currentObjection(h.m.st.View, w, t).code == ""
}
