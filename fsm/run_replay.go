package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// A replay runs tasks of a run again, together with the tasks that depend on them. Each starts a new attempt and gets all
// its retries again. A retry is a replay of the failed and cancelled tasks, so completed tasks keep their results.
//
// # Steps
//
//  1. readPastRuns decodes the records that the proposing node has read from its history.
//  2. [PlanReplay] decides for each run which tasks run again, in which version and on which worker (run_replay_plan.go).
//     It changes nothing, so nodes call it too, for previews.
//  3. storePlannedRuns returns the runs from the history to the state. From here on, their age makes no difference.
//  4. replayPlannedRun resets the tasks.
//
// # No completed task runs again
//
//   - A retry chooses the tasks when it is applied, and leaves out runs that are unfinished or have completed.
//   - A record counts only if its run isn't in the state, and if it was read less than minRunRetention ago. A run that
//     another command has returned since then is still in the state, so a later end can't have been missed.
//   - A retry continues the failed child runs of its tasks too, and the tasks find all their children again. Otherwise,
//     they would start new children, which repeat the completed tasks of the old ones. The only exception is a
//     failed call that isn't recorded: it has no completed task, and its input may be gone. See [IsReplacedInRetry].

// replayTasks replays or retries runs and task runs. The result contains the IDs of the task runs that start again.
func (m *Machine) replayTasks(c *limpetv1.ReplayTasks) (Result, *Refusal) {
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	past, refusal := m.readPastRuns(c.GetTenantId(), c.GetPast())
	if refusal != nil {
		return Result{}, refusal
	}
	plans, refusal := m.planReplays(c, past)
	if refusal == nil {
		plans, refusal = m.planChildRetries(c, past, plans)
	}
	if refusal == nil {
		refusal = m.checkRoomForReplays(state.TenantID(c.GetTenantId()), plans)
	}
	if refusal != nil {
		return Result{}, refusal
	}
	m.storePlannedRuns(plans, past)
	var res Result
	for _, p := range plans {
		res.IDs = append(res.IDs, m.replayPlannedRun(p, past)...)
	}
	for _, p := range plans { // the failed calls that weren't retried just now are continued if their parent asks for them
		if t := m.st.MustTaskRun(p.Record.Run.Tasks[0]); p.Record.Run.Status.Final() && continuesCalls(m.st.View, t) {
			m.releaseFailedCalls(t.ID)
		}
	}
	res.Ignored = len(res.IDs) == 0
	m.addReplayToAudit(c, plans, res)
	return res, nil
}

// planReplays plans the replays of the runs and task runs that a command names.
func (m *Machine) planReplays(c *limpetv1.ReplayTasks, past pastRuns) (plans []*ReplayPlan, refusal *Refusal) {
	var runs []*state.Run
	chosen, seen := map[state.RunID][]int{}, map[string]bool{} // never iterated, because the order of a map is random
	for i, id := range c.GetIds() {
		if seen[id] {
			continue
		}
		seen[id] = true
		r := past.findRun(m.st.View, c.GetTenantId(), id)
		if r == nil {
			return nil, refuse(CodeNotFound, "external_ids["+itoa(i)+"]", id, cause.ReplayedUnknown)
		}
		if _, isKnown := chosen[r.ID]; !isKnown {
			runs = append(runs, r)
		}
		chosen[r.ID] = append(chosen[r.ID], TaskIndexesOf(r, id)...)
	}
	for _, r := range runs {
		p, refusal := PlanReplay(m.st.View, past.recordOf(m.st.View, r), chosen[r.ID], c, "external_ids")
		switch {
		case refusal == nil:
			plans = append(plans, p)
		case c.GetEndedBy() == 0:
			return nil, refusal
		}
	}
	return plans, nil
}

// planChildRetries adds the plans for the child runs that the planned retries continue. It leaves out children that
// need no retry, for example because they have just completed.
func (m *Machine) planChildRetries(c *limpetv1.ReplayTasks, past pastRuns, plans []*ReplayPlan) ([]*ReplayPlan, *Refusal) {
	if len(c.GetChildren()) == 0 {
		return plans, nil
	}
	isPlanned, isAwaited := map[state.RunID]bool{}, map[state.RunID]bool{} // never iterated, because the order of a map is random
	note := func(p *ReplayPlan) {
		isPlanned[p.Record.Run.ID] = true
		for _, child := range p.Children {
			isAwaited[child.Run] = isAwaited[child.Run] || child.IsContinued
		}
	}
	for _, p := range plans {
		note(p)
	}
	for i, id := range c.GetChildren() {
		if isPlanned[state.RunID(id)] || !isAwaited[state.RunID(id)] {
			continue
		}
		r := past.findRun(m.st.View, c.GetTenantId(), id)
		if r == nil {
			return nil, refuse(CodeNotFound, "children["+itoa(i)+"]", id, cause.ReplayedUnknown)
		}
		if p, refusal := PlanChildRetry(m.st.View, past.recordOf(m.st.View, r), c); refusal == nil {
			plans = append(plans, p)
			note(p)
		}
	}
	return plans, nil
}

// checkRoomForReplays refuses replays that would exceed the limits of the cluster or of the tenant. For the tenant, the
// replay of a finished run counts as a new run.
func (m *Machine) checkRoomForReplays(tenant state.TenantID, plans []*ReplayPlan) *Refusal {
	s, more := m.st, requestedRunCounts{field: "external_ids"}
	returned, payload, output := 0, 0, 0
	for _, p := range plans {
		a := p.Record
		if a.Run.Status.Final() {
			more.runs, more.bytes = more.runs+1, more.bytes+len(a.Run.Input)+len(a.Run.Metadata)
		}
		if p.isPast {
			returned, more.tasks = returned+1, more.tasks+len(a.Tasks)
			payload, output = payload+a.Size()-a.OutputBytes(), output+a.OutputBytes()
		}
	}
	switch {
	case returned == 0:
	case !hasRoomForRuns(s.View, returned, more.tasks):
		return noRoomForRuns(s.View, more.field, returned)
	case s.PayloadBytes()+payload > s.MaxPayloadBytes():
		return refuse(CodeExhausted, more.field, itoa(payload)+" bytes", cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(s.MaxPayloadBytes()))
	case s.OutputBytes()+output > state.MaxAllLineBytes:
		return refuse(CodeExhausted, more.field, itoa(output)+" bytes", cause.NoRoomForReturnedOutput)
	}
	more.roots = more.runs
	return m.checkTenantLimits(tenant, more)
}

// TaskIndexesOf returns the indexes of all task runs of a run if id is the ID of the run, and otherwise the index of the
// task run with this ID.
func TaskIndexesOf(r *state.Run, id string) []int {
	if id == string(r.ID) {
		return allTaskIndexes(r)
	}
	return []int{slices.Index(r.Tasks, state.TaskRunID(id))}
}

// replayPlannedRun replays a run that is in the state, and returns the IDs of the replayed task runs.
func (m *Machine) replayPlannedRun(p *ReplayPlan, past pastRuns) []string {
	s, r := m.st, p.Record.Run
	if p.Restarts {
		m.leaveSteps(r)
	}
	replayed := m.replayRun(r.ID, p.chosen, p.worker, taskevent.Event{Kind: taskevent.Replayed})
	for _, child := range p.Children {
		switch run := past.findRun(s.View, string(r.Tenant), string(child.Run)); {
		case child.key == "":
		case run != nil && IsReplacedInRetry(past.recordOf(s.View, run)):
			// Without a mark, it may have ended after its parent had left the state, and its record doesn't list its calls.
			mark, isMarked := s.FailedChild(child.key)
			_, isInState := s.Run(child.Run)
			if s.ForgetChildKey(child.key, child.Run); continuesCalls(s.View, p.Record.Tasks[0]) {
				s.MarkChildKey(child.key, child.Run, mark.HasBegun() || !isMarked && !isInState)
			}
		default:
			if s.Has(feature.KeptCalls) { // otherwise, the mark of an earlier failure would remove the key after a failed attempt
				s.ForgetChildKey(child.key, child.Run)
			}
			s.RestoreChildKey(child.key, child.Run)
		}
	}
	return replayed
}

// addReplayToAudit records a command in the audit log. The commands of one request share an entry, which counts their runs.
func (m *Machine) addReplayToAudit(c *limpetv1.ReplayTasks, plans []*ReplayPlan, res Result) {
	action := "run replay"
	if c.GetKeepCompleted() {
		action = "run retry"
	}
	if c.GetOperation() == "" || len(plans) == 0 {
		m.addBatchAuditRecord(c.GetTenantId(), c.GetActor(), action, c.GetIds(), "", res)
		return
	}
	a := &state.Audit{Tenant: state.TenantID(c.GetTenantId()), Actor: c.GetActor(), Action: action, Reason: c.GetSelection(), Operation: c.GetOperation()}
	m.addToOperation(a, string(plans[0].Record.Run.ID), len(plans))
}

// usesRunRetries reports whether a command has a field that belongs to [feature.RunRetries].
func usesRunRetries(c Command) bool {
	r := c.GetReplayTasks()
	return c.GetBranchTask().GetPast() != nil || r.GetPast() != nil || r.GetKeepCompleted() || r.GetLatest() || r.GetIfStateGone() != 0 ||
		r.GetEndedBy() != 0 || r.GetOperation() != "" || r.GetSelection() != "" || len(r.GetChildren()) > 0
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

// The following functions return runs from the history to the state.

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
				m.catchUpWithMailboxes(m.st.MustTaskRun(l.Task), p.isPast)
			}
		}
	}
}

// catchUpWithMailboxes handles the events that arrived while a durable task was in the history. A failed task receives them,
// as it would have from offerEventToReader. A cancelled or completed task skips them. isPast is false for a task that has stayed in
// memory, where it was offered each event.
func (m *Machine) catchUpWithMailboxes(t *state.TaskRun, isPast bool) {
	s := m.st
	if t.Status == state.Failed {
		for _, x := range s.MailboxWaits(t.ID) {
			m.failWaitAfterDrops(x, func(c *state.StepCond, dropped state.DropMark) bool {
				return isPast && dropped.Seq >= c.Next && dropped.Wall >= s.MustRun(t.Run).FinishedWall
			})
		}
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
