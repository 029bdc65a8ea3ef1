package fsm

import (
	"slices"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The tasks of a run can keep state in their worker, such as a loaded model. A workflow can name a cleanup workflow
// that frees this state. When a run has ended or has moved to another worker, the state machine starts one run of the
// cleanup workflow on the worker that the run was pinned to. This file contains the rules for these cleanup runs.

const (
	// minCleanupScheduleTimeout is the shortest schedule timeout of a cleanup run. The run may have to wait for a free
	// slot, or for the return of a worker with an identity. The timeout is long, because the state would otherwise stay
	// in the worker.
	minCleanupScheduleTimeout = 24 * time.Hour
	// cleanupPriority is the priority of cleanup runs. It is the highest, because they free memory. The libraries for
	// classes refuse a free run with another priority.
	cleanupPriority = 3
	// cleanupReasonMoved tells a cleanup run that the run whose state it frees continues on another worker. If that run has
	// ended instead, the reason is its final status.
	cleanupReasonMoved = "moved"
)

// pendingCleanup records that a run has left a worker, for example because the run has ended. The worker can then free
// the state that it has kept for the run.
type pendingCleanup struct {
	run    state.RunID
	worker state.WorkerID
	reason string
}

// CheckCleanup returns a refusal if the workflow called name can't be the cleanup workflow of w, for example because it
// has several tasks. A workflow that was accepted once can be refused later, because both workflows can get new
// versions.
func CheckCleanup(v state.View, w *state.Workflow, name string) *Refusal {
	if latest, ok := v.Version(w.Latest); ok && latest.Sticky != definition.StrategyHard {
		return refuse(CodeInvalid, "cleanup", name, cause.CleanupNotHard, w.Name)
	}
	_, refusal := cleanupVersion(v, w.Tenant, name)
	return refusal
}

// cleanupVersion returns the latest version of a cleanup workflow, or a refusal if the workflow can't free the state of
// other runs.
func cleanupVersion(v state.View, tenant state.TenantID, name string) (*state.Version, *Refusal) {
	free, ok := v.Workflow(tenant, name)
	if !ok {
		return nil, refuse(CodeNotFound, "cleanup", name, cause.TriggerUnknown)
	}
	// A cleanup workflow must have exactly one task. With more tasks, the end of many runs could create a huge number
	// of task runs at once.
	latest, ok := v.Version(free.Latest)
	if !ok || latest.Sticky != definition.StrategyHard || len(latest.Tasks) != 1 || len(v.Unserved(latest)) > 0 {
		return nil, refuse(CodeInvalid, "cleanup", name, cause.CleanupUnfit)
	}
	return latest, nil
}

// scheduleCleanup is called when a run no longer needs the worker that it was pinned to. If the workflow of the run has
// a cleanup workflow, startCleanups starts a cleanup run at the end of the command. It can't start earlier, because the
// callers of scheduleCleanup are still changing the run.
func (m *Machine) scheduleCleanup(r *state.Run, worker state.WorkerID, reason string) {
	if m.st.CleanupOf(r) != "" {
		m.pendingCleanups = append(m.pendingCleanups, pendingCleanup{r.ID, worker, reason})
	}
}

// scheduleCleanupAtEnd calls scheduleCleanup for a run that has ended. worker is the worker that the run was pinned to,
// or from which it was released before its end.
func (m *Machine) scheduleCleanupAtEnd(r *state.Run, worker state.WorkerID) {
	// Most runs have no cleanup workflow, so don't build the reason for them.
	if m.st.CleanupOf(r) != "" {
		m.scheduleCleanup(r, worker, strings.ToLower(r.Status.String()))
	}
	m.forgetReleasedWorker(r)
}

// scheduleCleanupAfterRelease is called when the pin p of a run is removed. The run may be pinned to the same worker
// again, which then still needs the state of the run. So the cleanup run starts only when the run gets a new pin or
// ends. A draining worker gets no unpinned runs, so there the cleanup run starts at once. r must be a copy that the
// caller owns.
func (m *Machine) scheduleCleanupAfterRelease(r *state.Run, p *state.Pin) {
	if m.st.CleanupOf(r) == "" {
		return
	}
	if w, ok := m.st.Worker(p.Worker); ok && w.Mode == state.ModeDraining {
		m.scheduleCleanup(r, p.Worker, cleanupReasonMoved)
		return
	}
	r.ReleasedFrom = p.Worker
}

// scheduleCleanupAfterMove is called when the pin of a run has moved, or when the run was pinned again after its pin was
// removed. p is the new pin. If the run has left a worker, a cleanup run starts there at the end of the command. If the
// run has returned to a worker, its cleanup run there is cancelled.
func (m *Machine) scheduleCleanupAfterMove(p *state.Pin) {
	r := m.st.MustRun(p.Run)
	if p.Cause == state.PinOperator {
		m.scheduleCleanup(r, p.From, cleanupReasonMoved)
		m.cancelCleanup(p.Run, p.Worker)
		return
	}
	if m.st.CleanupOf(r) == "" {
		return
	}
	// Only HARD runs have cleanup runs, and an assignment pins a HARD run only after its pin was removed.
	if r.ReleasedFrom != "" && r.ReleasedFrom != p.Worker {
		m.scheduleCleanup(r, r.ReleasedFrom, cleanupReasonMoved)
	}
	m.forgetReleasedWorker(r)
	m.cancelCleanup(p.Run, p.Worker)
}

// forgetReleasedWorker is called when it is decided whether the worker from which a run was released needs a cleanup run.
func (m *Machine) forgetReleasedWorker(r *state.Run) {
	if r.ReleasedFrom != "" {
		next := *r
		next.ReleasedFrom = ""
		m.st.SetRun(&next)
	}
}

// cancelCleanup is called when a run returns to a worker that it had left, for example because it is replayed. The run
// needs its state there again, so cancelCleanup cancels the cleanup run, unless the worker already has it.
func (m *Machine) cancelCleanup(id state.RunID, worker state.WorkerID) {
	s := m.st
	r := s.MustRun(id)
	if r.CleanupRun == "" {
		return
	}
	if p, ok := s.Pin(r.CleanupRun); !ok || p.Worker != worker {
		return
	}
	c := s.MustRun(r.CleanupRun)
	if t, ok := s.TaskRun(c.Tasks[0]); ok && !t.Status.Final() && !t.Status.Held() {
		why := cause.Because(cause.StateStillUsed, string(id))
		m.endTaskRun(t, state.Cancelled, m.newStoredEndReason(cause.CancelRequested, why))
	}
}

// startCleanup starts a cleanup run, unless the worker or the tenant is gone.
func (m *Machine) startCleanup(d pendingCleanup) {
	s := m.st
	r := s.MustRun(d.run)
	w, ok := s.Worker(d.worker)
	if _, lives := s.LiveTenant(r.Tenant); !ok || !lives || !w.MayHaveState() {
		return
	}
	v, refusal := cleanupVersion(s.View, r.Tenant, s.CleanupOf(r))
	if refusal != nil {
		// Users see the reason in the list of workflows.
		return
	}
	id := state.RunID(ids.Derive(string(r.ID), "cleanup/"+string(w.ID)+"/"+itoa(s.Seq())))
	m.startRun(r.Tenant, &runPlan{version: v, desiredWorker: w, isCleanup: true, spec: &limpetv1.RunSpec{
		RunId: string(id), Input: cleanupInput(r, d.reason), ParentRunId: string(r.ID),
		Priority: cleanupPriority, OnLost: limpetv1.OnLost_ON_LOST_FAIL,
	}})
	n := *r
	n.CleanupRun = id
	s.SetRun(&n)
	m.forgetWorkerOfSteps(r, w.ID)
}

// forgetWorkerOfSteps is called when a worker is told to free the state of a run. If a durable task of the run returns to
// this worker later, it must not be told that its state is still there.
func (m *Machine) forgetWorkerOfSteps(r *state.Run, w state.WorkerID) {
	for _, id := range r.Tasks {
		if old, ok := m.st.DurableLog(id); ok && old.Worker == w {
			l := *old
			l.Worker = ""
			m.st.SetDurableLog(&l)
		}
	}
}

// cleanupInput returns the input of a cleanup run as JSON. It contains no texts that JSON would have to escape, because
// all nodes must create the same bytes. The metadata is already JSON.
func cleanupInput(r *state.Run, reason string) []byte {
	metadata := r.Metadata
	if len(metadata) == 0 {
		metadata = []byte("{}")
	}
	return slices.Concat([]byte(`{"run_id":"`+string(r.ID)+`","reason":"`+reason+`","metadata":`), metadata, []byte("}"))
}

// hasPendingCleanup reports whether a run has left the worker in the current command. Then a cleanup run may start
// there at the end of the command.
func (m *Machine) hasPendingCleanup(worker state.WorkerID) bool {
	return slices.ContainsFunc(m.pendingCleanups, func(d pendingCleanup) bool { return d.worker == worker })
}

// waitsForWorkerToReturn reports whether a task run waits until its lost worker returns, although the on_lost policy of
// its run is "fail". Only cleanup runs do this, see [state.Worker.MayHaveState].
func (m *Machine) waitsForWorkerToReturn(t *state.TaskRun, w *state.Worker) bool {
	r := m.st.MustRun(t.Run)
	return r.Cleanup && w.MayHaveState()
}

// statusAfterLostWorker returns the status with which the on_lost policy "fail" ends a task run. A cleanup run is
// cancelled if its worker is gone, because then the state is gone too. It fails if the worker lacks the action.
func (m *Machine) statusAfterLostWorker(r *state.Run, p *state.Pin) state.Status {
	if w, ok := m.st.Worker(p.Worker); r.Cleanup && (!ok || !w.MayHaveState()) {
		return state.Cancelled
	}
	return state.Failed
}
