package fsm

import (
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// Durable tasks send their steps through a second stream of their worker, which can lead to another node than the stream
// of assignments. If it breaks, Hatchet's SDKs fail the steps that have no answer, and may lose further steps until they
// have a new stream. Some never open one. So the state records this stream ([state.StepStream]).
//
//	        attachSession            detachSession, suspectSessions
//	none ------------------> open -----------------------------------> closed
//	                          ^                                           |
//	                          +-------------- attachSession --------------+
//
// SDKs open the stream only when they have a task, so a worker without a record accepts durable tasks. Workers that repeat
// their steps after a break never have a record. While the stream is closed:
//
//   - The worker gets no durable tasks (checkStepStream).
//   - The failure of a durable attempt uses no retry, because the break has probably caused it.
//   - After closedStepsPatience, the durable tasks leave the worker.
//
// The node of the next stream restarts attempts that may have lost a step; see transport/rpc/durable_break.go.

// closedStepsPatience is how long durable tasks stay on a worker whose stream of steps is closed. SDKs try to open a new
// stream every three seconds.
const closedStepsPatience = 15 * time.Second

// openStepStream records a new stream of steps. The result lists the worker's durable attempts that may have lost a frame
// since its previous stream, each as the ID of the task run and the number of the attempt.
func (m *Machine) openStepStream(w *state.Worker, c *limpetv1.AttachSession) (Result, *Refusal) {
	if refusal := CheckProcess(w, newCaller(c)); refusal != nil {
		return Result{}, refusal
	}
	next := *w
	next.Steps = state.StepStream{Node: state.NodeID(c.GetNode()), Session: state.SessionID(c.GetSession())}
	m.storeWorker(&next)
	var res Result
	if w.Steps.Session == next.Steps.Session {
		// The stream was recorded as closed, but it has not broken.
		return res, nil
	}
	for t := range m.st.Assignments(w.ID) {
		// A first stream that no node has accepted leaves no record, but it fails the attempt that has opened it.
		if m.st.Task(t).Durable && (w.Steps.Session != "" || t.Failures > 0) {
			res.IDs = append(res.IDs, string(t.ID), itoa(t.Attempt))
		}
	}
	return res, nil
}

// detachStepStream records that a stream of steps has ended, unless the worker has a newer one.
func (m *Machine) detachStepStream(w *state.Worker, session state.SessionID) Result {
	if session == "" || w.Steps.Session != session || w.Steps.Closed {
		return Result{Ignored: true}
	}
	m.closeStepStream(w)
	return Result{IDs: []string{string(w.ID)}}
}

// closeStepStreamsAt records that the streams of steps at a node have ended, except for sessions with the prefix keep.
func (m *Machine) closeStepStreamsAt(node state.NodeID, keep string) {
	var found []*state.Worker
	for w := range m.st.Workers() {
		if w.Steps.IsOpenAt(node) && (keep == "" || !strings.HasPrefix(string(w.Steps.Session), keep)) {
			found = append(found, w)
		}
	}
	for _, w := range found {
		m.closeStepStream(w)
	}
}

func (m *Machine) closeStepStream(w *state.Worker) {
	next, now := *w, m.st.Now()
	next.Steps.Closed, next.Steps.ClosedAt, next.Steps.EvictAt = true, now, now.Add(closedStepsPatience)
	m.storeWorker(&next)
}

// forgetStepStreams removes the records of all streams, because the records in a backup are out of date. Streams that are
// open record themselves again.
func (m *Machine) forgetStepStreams() {
	for _, w := range slices.Collect(m.st.Workers()) {
		if w.Steps.Session != "" {
			next := *w
			next.Steps = state.StepStream{}
			m.st.SetWorker(&next)
		}
	}
}

// evictAfterClosedSteps takes the durable tasks away from a worker that has not opened its stream of steps again. A worker
// that is shutting down closes the stream on purpose, and can still finish the tasks that don't wait.
func (m *Machine) evictAfterClosedSteps(w *state.Worker) {
	s, next := m.st, *w
	next.Steps.EvictAt = 0
	s.SetWorker(&next)
	for _, held := range slices.Collect(s.Assignments(w.ID)) {
		// Read the task run again, because the eviction of another one may have changed it.
		t := s.MustTaskRun(held.ID)
		if !t.Status.Held() || !s.Task(t).Durable {
			continue
		}
		// The worker may be dead although its lease has not ended yet, so this eviction counts as a reassignment.
		_, hasLimit := m.reassignmentLimit(t)
		diedDuringWait := hasLimit && w.DiedAfterUnsubscribing() && s.AwaitsStep(m.copyLog(t))
		if hasLimit && (!w.HasUnsubscribed() || diedDuringWait) {
			var mayRun bool
			if t, mayRun = m.countReassignment(t, cause.Because(cause.StepsStayedClosed, truncate(w.Name, maxQuotedValue))); !mayRun {
				continue
			}
			s.SetTaskRun(t)
		}
		// A task that waits gets a hold, so that it can't fail for lack of a worker before a step has ended.
		if s.AwaitsStep(m.copyLog(t)) {
			m.evictAfterBreak(t, "", new(cause.Because(cause.StepsInterrupted)))
		} else if !w.HasUnsubscribed() {
			m.evictAfterBreak(t, "", nil)
		}
	}
}

// excuseFailure queues a durable task again without using a retry, if it has failed while its worker's stream of steps is
// closed. It reports whether it has done so. If the task has failed for a reason of its own, it fails again in the next
// attempt. Reports in which the task itself decides about the retry are never excused, and an excuse counts as a reassignment.
func (m *Machine) excuseFailure(t *state.TaskRun, c *limpetv1.ReportFailed) bool {
	w, ok := m.st.Worker(t.Worker)
	if !ok || !w.Steps.Closed || !m.st.Task(t).Durable || c.GetNoRetry() || c.RetryAfter != nil {
		return false
	}
	if limit, has := m.reassignmentLimit(t); has {
		if t.Reassignments >= limit {
			return false
		}
		t = new(*t)
		t.Reassignments++
		m.st.SetTaskRun(t)
	}
	m.evictAfterBreak(t, ": "+truncate(c.GetError(), maxTextBytes), nil)
	return true
}

// evictAfterBreak evicts a durable task that a worker holds. It runs again, at once or after the pause of hold, because it
// may have lost a step or a result. detail follows the code of the reason in the history of the task run.
func (m *Machine) evictAfterBreak(t *state.TaskRun, detail string, hold *cause.Reason) {
	event := taskevent.Event{Kind: taskevent.Evicted, Worker: string(t.Worker), Text: string(cause.StepStreamClosed) + detail}
	m.evictAttempt(t, m.copyLog(t), event, hold, true)
}
