package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file returns runs from the history to the state. replay.go has the overview.

// pastRuns contains the records of a command whose runs aren't in the state, by the IDs of their runs and task runs. It is
// never iterated, because the order of a map is random.
type pastRuns map[string]*state.Archived

// readPastRuns decodes the records of a command. It refuses them if a run can have returned, ended and left the state
// again since the node has read them.
func (m *Machine) readPastRuns(tenant string, in *limpetv1.PastRuns) (pastRuns, *Refusal) {
	if len(in.GetRecords()) == 0 {
		return nil, nil
	}
	s := m.st
	if readAt := state.Instant(in.GetReadAt()); readAt > s.Now() || s.Now().Sub(readAt) >= minRunRetention {
		return nil, refuse(CodeBusy, "past.read_at", itoa(in.GetReadAt()), cause.RecordOld)
	}
	past := pastRuns{}
	for i, record := range in.GetRecords() {
		a, err := state.DecodeArchived(record)
		if err != nil || string(a.Run.Tenant) != tenant || !isWhole(a) {
			return nil, refuse(CodeInvalid, "past.records", itoa(i), cause.RecordUnfit)
		}
		if _, isInState := s.Run(a.Run.ID); isInState {
			continue
		}
		past[string(a.Run.ID)] = a
		for _, t := range a.Tasks {
			if _, isTaken := s.TaskRun(t.ID); isTaken {
				return nil, refuse(CodeInvalid, "past.records", itoa(i), cause.RecordUnfit)
			}
			past[string(t.ID)] = a
		}
	}
	return past, nil
}

// isWhole reports whether a record contains a finished run with all its task runs, and nothing that belongs to other runs.
func isWhole(a *state.Archived) bool {
	r := a.Run
	hasForeignPin := a.Pin != nil && a.Pin.Run != r.ID
	if !r.Status.Final() || len(r.Tasks) == 0 || len(a.Tasks) != len(r.Tasks) || hasForeignPin {
		return false
	}
	isOwn, hasLog := map[state.TaskRunID]bool{}, map[state.TaskRunID]bool{} // never iterated, because the order of a map is random
	for i, t := range a.Tasks {
		if t.ID != r.Tasks[i] || t.Index != i || t.Run != r.ID || t.Version != r.Version || !t.Status.Final() {
			return false
		}
		isOwn[t.ID] = true
	}
	for _, l := range a.DurableLogs {
		hasLog[l.Task] = true
	}
	return !slices.ContainsFunc(a.DurableLogs, func(l *state.DurableLog) bool { return !isOwn[l.Task] }) &&
		!slices.ContainsFunc(a.Steps, func(x *state.DurableStep) bool { return !hasLog[x.Task] })
}

// findRun is like [RunOfID], but also searches the records.
func (past pastRuns) findRun(s state.View, tenant, id string) *state.Run {
	if a := past[id]; a != nil {
		return a.Run
	}
	return RunOfID(s, state.TenantID(tenant), id)
}

// recordOf returns a run that findRun has returned, with everything that belongs to it.
func (past pastRuns) recordOf(s state.View, r *state.Run) *state.Archived {
	if a := past[string(r.ID)]; a != nil {
		return a
	}
	return s.Archive(r)
}

// RunOfID looks up a run in the state by its own ID or by the ID of one of its task runs. It returns nil if the tenant has
// no such run.
func RunOfID(s state.View, tenant state.TenantID, id string) *state.Run {
	if r, ok := s.Run(state.RunID(id)); ok && r.Tenant == tenant {
		return r
	}
	if t, ok := s.TaskRun(state.TaskRunID(id)); ok && t.Tenant == tenant {
		return s.MustRun(t.Run)
	}
	return nil
}

// storePlannedRuns makes the state contain all planned runs, in their planned versions. It also tells their durable tasks what
// has become of their child runs.
func (m *Machine) storePlannedRuns(plans []*ReplayPlan, past pastRuns) {
	if !m.st.Has(feature.RunRetries) {
		return
	}
	startsAgain := map[state.RunID]bool{} // never iterated, because the order of a map is random
	for _, p := range plans {
		startsAgain[p.Record.Run.ID] = true
		if p.isPast || p.HasMoved {
			m.returnRun(p.Record)
		}
	}
	for _, p := range plans {
		for _, l := range p.Record.DurableLogs {
			m.catchUpWithChildren(p, l.Task, past, startsAgain)
			if p.isPast || p.HasMoved {
				m.catchUpWithMailboxes(m.st.MustTaskRun(l.Task))
			}
		}
	}
}

// catchUpWithMailboxes handles the events that arrived while a durable task was in the history. A failed task receives them,
// as it would have from offerEventToReader. A cancelled or completed task skips them.
func (m *Machine) catchUpWithMailboxes(t *state.TaskRun) {
	s := m.st
	if t.Status == state.Failed {
		m.deliverEvents(t.ID)
		return
	}
	for _, x := range s.MailboxWaits(t.ID) {
		next := *x
		next.Conds = slices.Clone(x.Conds)
		for i := range next.Conds {
			if c := &next.Conds[i]; c.ReadsMailbox() && c.State == state.CondOpen {
				c.Next = s.NextEventSeq()
			}
		}
		s.SetDurableStep(new(*s.MustDurableLog(t.ID)), &next)
	}
}

// catchUpWithChildren updates the steps of a finished durable task that is about to be replayed. A child run can have ended
// while the task was in the history. And a child whose failure has ended the task can have started again, or does so in this
// command. The task then gets the new result of this child, instead of starting another one.
func (m *Machine) catchUpWithChildren(p *ReplayPlan, task state.TaskRunID, past pastRuns, startsAgain map[state.RunID]bool) {
	s := m.st
	findChild := func(id state.RunID) (state.View, *state.Run) {
		if a := past[string(id)]; a != nil && !startsAgain[id] {
			return s.Past(a), a.Run
		}
		r, _ := s.Run(id)
		return s.View, r
	}
	settle := func(x *state.DurableStep) {
		switch v, child := findChild(x.Child); {
		case child == nil:
			x.Why = new(cause.Because(cause.ChildResultGone, string(x.Child)))
			m.endStep(x, state.StepFailed)
		case child.Status.Final() && !startsAgain[child.ID]:
			m.endChildStep(x, v, child)
		}
	}
	for _, x := range slices.Collect(s.DurableSteps(task)) {
		if x.Child != "" && x.State == state.StepOpen {
			settle(new(*x))
		}
	}
	t := s.MustTaskRun(task)
	if p.Restarts || !slices.Contains(withDependentTasks(s.MustVersion(t.Version), p.chosen), t.Index) {
		return
	}
	for _, x := range failuresToRetake(s.View, t) {
		_, child := findChild(x.Child)
		if child == nil {
			continue
		}
		maySucceed := child.ReplayedWall != 0 && child.Status != state.Failed && child.Status != state.Cancelled
		if !maySucceed && !startsAgain[child.ID] {
			continue
		}
		open := *x
		open.State, open.Order, open.EndWall, open.Cause, open.Error, open.Why = state.StepOpen, 0, 0, cause.EndNone, "", nil
		s.SetDurableStep(new(*s.MustDurableLog(task)), &open)
		settle(new(open))
	}
}
