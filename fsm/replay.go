package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// replayTasks runs task runs again, together with the task runs that depend on them. If the command names a run, all
// task runs of the run are replayed. Each starts a new attempt and gets all its retries again. If the run is pinned to
// a lost worker, its pin is removed.
func (m *Machine) replayTasks(c *limpetv1.ReplayTasks) (Result, *Refusal) {
	s := m.st
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	chosen := map[state.RunID][]int{}
	var order []state.RunID
	seen := map[string]bool{} // never iterated, because the order of a map is random
	for i, id := range c.GetIds() {
		if seen[id] {
			continue
		}
		seen[id] = true
		r, at := findRunAndTaskIndexes(s.View, c.GetTenantId(), id)
		if r == nil {
			return Result{}, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, cause.ReplayedUnknown)
		}
		if _, seen := chosen[r.ID]; !seen {
			order = append(order, r.ID)
		}
		chosen[r.ID] = append(chosen[r.ID], at...)
	}
	if refusal := m.checkRoomForReplays(state.TenantID(c.GetTenantId()), order); refusal != nil {
		return Result{}, refusal
	}
	var res Result
	for _, id := range order {
		res.IDs = append(res.IDs, m.replayRun(id, chosen[id], taskevent.Event{Kind: taskevent.Replayed})...)
	}
	res.Ignored = len(res.IDs) == 0
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "run replay", c.GetIds(), "", res)
	return res, nil
}

// checkRoomForReplays refuses replays that would exceed the limits of the tenant. The replay of a finished run counts
// as a new run.
func (m *Machine) checkRoomForReplays(tenant state.TenantID, runs []state.RunID) *Refusal {
	more := requestedRunCounts{field: "external_ids"}
	for _, id := range runs {
		if r, _ := m.st.Run(id); r.Status.Final() {
			more.runs, more.bytes = more.runs+1, more.bytes+len(r.Input)+len(r.Metadata)
		}
	}
	more.roots = more.runs
	return m.checkTenantLimits(tenant, more)
}

// findRunAndTaskIndexes returns the run with an ID, and the indexes of all its task runs. If the ID belongs to a task
// run, it returns the run of this task run, and only its index.
func findRunAndTaskIndexes(s state.View, tenant, id string) (*state.Run, []int) {
	if r, ok := s.Run(state.RunID(id)); ok && string(r.Tenant) == tenant {
		return r, allTaskIndexes(r)
	}
	if t, ok := s.TaskRun(state.TaskRunID(id)); ok && string(t.Tenant) == tenant {
		r, _ := s.Run(t.Run)
		return r, []int{t.Index}
	}
	return nil, nil
}

// allTaskIndexes returns the indexes of all task runs of a run.
func allTaskIndexes(r *state.Run) []int {
	all := make([]int, len(r.Tasks))
	for i := range all {
		all[i] = i
	}
	return all
}

// replayRun replays the task runs with the given indexes, and all task runs that depend on them. It adds the event why
// to the history of those that a worker holds or that have ended. It returns the IDs of the replayed task runs.
func (m *Machine) replayRun(id state.RunID, replayedTasks []int, why taskevent.Event) []string {
	s := m.st
	r, _ := s.Run(id)
	v, _ := s.Version(r.Version)
	again := withDependentTasks(v, replayedTasks)
	var ids []string
	for _, i := range again {
		t, _ := s.TaskRun(r.Tasks[i])
		m.resetTaskRun(t, why)
		if i != v.OnFailure || slices.Contains(replayedTasks, i) && len(replayedTasks) < len(r.Tasks) { // the on-failure task is always replayed, but reported only if the caller has chosen it and not the whole run
			ids = append(ids, string(t.ID))
		}
	}
	m.reopenRun(r)
	m.clearPinToLostWorker(id)
	if p, ok := s.Pin(id); ok {
		m.cancelCleanup(id, p.Worker)
	}
	needsKeys := m.limits.RunReplayed(r, v)
	var ready []state.TaskRunID
	for _, i := range again {
		t, _ := s.TaskRun(r.Tasks[i])
		n := *t
		for _, p := range v.Tasks[i].Parents {
			if parent, _ := s.TaskRun(r.Tasks[p]); !parent.Status.Final() {
				n.Waiting++
			}
		}
		s.SetTaskRun(&n)
		if n.Waiting == 0 && i != v.OnFailure && !needsKeys { // if the limits of the run must be evaluated first, its task runs start after that
			ready = append(ready, n.ID)
		}
	}
	for _, id := range ready {
		if t, _ := s.TaskRun(id); t.Status == state.Blocked {
			n := *t
			m.applyPlannedEnd(m.unblock(&n))
		}
	}
	if f, status := m.queueOnFailureTask(id); f != nil {
		m.endTaskRun(f, status, endReason{cause: cause.NotNeeded})
	}
	m.addEffect(RunChanged, string(id))
	return ids
}

// withDependentTasks returns the indexes of the given tasks, of all tasks that depend on them, and of the on-failure task,
// in ascending order.
func withDependentTasks(v *state.Version, from []int) (out []int) {
	seen := make([]bool, len(v.Tasks))
	todo := slices.Clone(from)
	if v.OnFailure >= 0 {
		todo = append(todo, v.OnFailure)
	}
	for len(todo) > 0 {
		i := todo[0]
		todo = todo[1:]
		if !seen[i] {
			seen[i], out = true, append(out, i)
			todo = append(todo, v.Tasks[i].Children...)
		}
	}
	slices.Sort(out)
	return out
}

// resetTaskRun resets a task run, so that it waits for its parents again. Its attempt numbers continue, because a
// worker may still run the last attempt. The event why is added to the history of this attempt.
func (m *Machine) resetTaskRun(t *state.TaskRun, why taskevent.Event) {
	s := m.st
	m.releaseTaskSlots(t)
	t, _ = s.TaskRun(t.ID)
	old := *t
	if t.Status.Held() || t.Status.Final() {
		s.NextAttempt(&old, why)
	}
	n := &state.TaskRun{
		ID: t.ID, Run: t.Run, Tenant: t.Tenant, Version: t.Version, Index: t.Index, Status: state.Blocked,
		Attempt: old.Attempt, Worker: t.Worker, Epoch: t.Epoch, Past: old.Past.Before(old.Attempt),
	}
	s.DeleteCases(t.ID)                             // conditions of the last attempt may still wait for the leader's evaluation
	if _, durable := s.DurableLog(t.ID); !durable { // a durable task continues with the child runs in its log
		s.DeleteChildKeys(t.ID, nil)
	}
	s.SetTaskRun(n)
	m.limits.TaskEnded(n, t.StartedWall != 0)
	if t.Worker != "" {
		m.endLeaseIfDrained(t.Worker)
	}
}

// reopenRun marks a run as unfinished because some of its tasks are replayed, and counts its unfinished task runs.
func (m *Machine) reopenRun(r *state.Run) {
	s := m.st
	n := *r
	n.Open, n.Status = 0, state.Queued
	n.StartedWall, n.FinishedAt, n.FinishedWall = 0, 0, 0
	if r.Status.Final() { // an operator or a client replays the run, so it may start again as often as a new run
		n.Restarts, n.RestartWhy = 0, nil
	}
	for _, id := range r.Tasks {
		if t, _ := s.TaskRun(id); t.Status.Simple() == state.Running { // this task run isn't replayed, and continues
			n.Open, n.Status, n.StartedWall = n.Open+1, state.Running, r.StartedWall
		} else if !t.Status.Final() {
			n.Open++
		}
	}
	s.SetRun(&n)
}

// clearPinToLostWorker removes the pin of a run if the pinned worker has lost its lease.
func (m *Machine) clearPinToLostWorker(id state.RunID) {
	s := m.st
	p, ok := s.Pin(id)
	if !ok {
		return
	}
	if w, known := s.Worker(p.Worker); !known || w.Lease.State == state.LeaseLost {
		r, _ := s.Run(id)
		m.clearPin(r, p)
	}
}
