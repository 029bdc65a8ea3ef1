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
// a lost worker, its pin is removed. If it has named its worker, the name is then looked up again.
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
	workers := make([]*state.Worker, len(order))
	for i, id := range order {
		var refusal *Refusal
		if workers[i], refusal = planWorkerOfReplay(s.View, s.MustRun(id), "external_ids"); refusal != nil {
			return Result{}, refusal
		}
	}
	var res Result
	for i, id := range order {
		res.IDs = append(res.IDs, m.replayRun(id, chosen[id], workers[i], taskevent.Event{Kind: taskevent.Replayed})...)
	}
	res.Ignored = len(res.IDs) == 0
	m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), "run replay", c.GetIds(), "", res)
	return res, nil
}

// checkRoomForReplays refuses replays that would exceed the limits of the tenant. The replay of a finished run counts
// as a new run. It also refuses to replay the free run of a sticky key.
func (m *Machine) checkRoomForReplays(tenant state.TenantID, runs []state.RunID) *Refusal {
	more := requestedRunCounts{field: "external_ids"}
	for _, id := range runs {
		r := m.st.MustRun(id)
		if r.FreesKey() {
			return refuse(CodeConflict, more.field, string(id), cause.FreeRunNotRepeated, r.Sticky.ID.Name())
		}
		if r.Status.Final() {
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
		r := s.MustRun(t.Run)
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

// replayRun replays the task runs with the chosen indexes, and all task runs that depend on them. It adds the event why
// to the history of those that a worker holds or that have ended. It returns the IDs of the replayed task runs. If the
// replay removes the pin, and pinTo is not nil, the run is pinned to this worker.
func (m *Machine) replayRun(id state.RunID, chosen []int, pinTo *state.Worker, why taskevent.Event) (replayed []string) {
	s := m.st
	r := s.MustRun(id)
	v := s.MustVersion(r.Version)
	indexes := withDependentTasks(v, chosen)
	// The on-failure task is always replayed, but reported only if the caller has chosen it and not the whole run.
	reportsOnFailure := slices.Contains(chosen, v.OnFailure) && len(chosen) < len(r.Tasks)
	for _, i := range indexes {
		m.resetTaskRun(s.MustTaskRun(r.Tasks[i]), why)
		if i != v.OnFailure || reportsOnFailure {
			replayed = append(replayed, string(r.Tasks[i]))
		}
	}
	needsKeys := m.reopenRun(r, v)
	if pinTo != nil {
		m.pinRun(newPin(s.View, s.MustRun(id), pinTo.ID, state.PinDesired))
	}
	var ready []state.TaskRunID
	for _, i := range indexes {
		t := *s.MustTaskRun(r.Tasks[i])
		for _, parent := range v.Tasks[i].Parents {
			if !s.MustTaskRun(r.Tasks[parent]).Status.Final() {
				t.Waiting++
			}
		}
		s.SetTaskRun(&t)
		if t.Waiting == 0 && i != v.OnFailure && !needsKeys {
			ready = append(ready, t.ID)
		}
	}
	for _, task := range ready {
		if t := s.MustTaskRun(task); t.Status == state.Blocked {
			m.applyPlannedEnd(m.unblock(new(*t)))
		}
	}
	if unneeded := m.queueOnFailureTask(id); unneeded != nil {
		m.endTaskRun(unneeded, state.Skipped, endReason{cause: cause.NotNeeded})
	}
	m.addEffect(RunChanged, string(id))
	return replayed
}

// replayRemovesPin reports whether the replay of a run removes its pin. Otherwise, the run returns to the pinned worker.
func replayRemovesPin(s state.View, p *state.Pin) bool {
	return isWorkerLost(s, p.Worker)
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
