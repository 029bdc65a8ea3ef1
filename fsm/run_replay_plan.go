package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// ReplayPlan describes what a replay or retry does with one run.
type ReplayPlan struct {
	// Record contains the run, in the version in which it continues.
	Record *state.Archived
	// Tasks is the number of tasks that run again, and Kept the number of completed tasks that don't. Neither counts the
	// on-failure task.
	Tasks, Kept int
	// HasMoved is true if the run changes to the latest version. IsOutdated is true if it keeps another one.
	HasMoved, IsOutdated bool
	// StateGone is set if the state that a retry's completed tasks have left on a worker is gone. If Restarts is true, all
	// tasks run again for this reason.
	StateGone *cause.Reason
	Restarts  bool
	// Children are the child runs that the command needs.
	Children []PlannedChild
	// MayRepeatChildren is true if the record doesn't tell which child runs the tasks of a retry have started.
	MayRepeatChildren bool

	isPast bool          // the run isn't in the state
	chosen []int         // indexes of the tasks that run again, without those that depend on them
	worker *state.Worker // the worker to which the run is pinned again, or nil
}

// PlannedChild is a child run that the replay of its parent needs.
type PlannedChild struct {
	Run state.RunID
	// IsContinued is true if the child must be retried too, unless it is unfinished or has completed.
	IsContinued bool
	// IsStep is true if a durable task needs the result of the child. If the child is in the history, the command must
	// contain its record.
	IsStep bool

	key string // the dedupe key by which the task finds a child again that is no step
}

// PlanReplay plans the replay or retry of the run in a, which is in the state s or comes from the history. chosen contains
// the indexes of the tasks that the caller has named. c contains the options, and can be nil. A refusal names field.
func PlanReplay(s state.View, a *state.Archived, chosen []int, c *limpetv1.ReplayTasks, field string) (*ReplayPlan, *Refusal) {
	r := a.Run
	reject := func(why cause.Reason) (*ReplayPlan, *Refusal) {
		return nil, refuseWithReason(CodeConflict, field, string(r.ID), why)
	}
	isRetry := c.GetKeepCompleted()
	switch endedBy := state.Instant(c.GetEndedBy()); {
	case r.FreesKey():
		return reject(cause.Because(cause.FreeRunNotRepeated, r.Sticky.ID.Name()))
	case r.Unrecorded:
		return reject(cause.Because(cause.RunNotRecorded))
	case r.Status == state.Completed && a.Tasks[0].Commits:
		return reject(cause.Because(cause.CommitNotRepeated))
	case r.IsTimerCall():
		return reject(cause.Because(cause.TimerNotRepeated, r.Sticky.Timer))
	case r.Status != state.Completed && isFailureKept(s, r.ParentTaskRun, r.ID):
		return reject(cause.Because(cause.CallFailureKept, string(r.ParentRun)))
	case r.ContinuedBy() != "":
		return reject(cause.Because(cause.CallWasContinued, string(r.ContinuedBy())))
	case !r.Status.Final() && (isRetry || endedBy != 0):
		return reject(cause.Because(cause.RunNotEnded))
	case isRetry && r.Status == state.Completed:
		return reject(cause.Because(cause.RunNotFailed))
	case endedBy != 0 && r.FinishedAt > endedBy:
		return reject(cause.Because(cause.RunStartedAgain))
	}
	_, isInState := s.Run(r.ID)
	p := &ReplayPlan{Record: a, isPast: !isInState, chosen: chosen}
	if why := p.chooseVersion(s, c); why != nil {
		return reject(*why)
	}
	own := s.Past(p.Record)
	if refusal := checkMethodIsStored(s, own.MustVersion(p.Record.Run.Version)); refusal != nil && !s.IsStoredMethod(r.Workflow) {
		return reject(refusal.Why)
	}
	if isRetry {
		if why := p.chooseFailedTasks(own, s, c.GetIfStateGone()); why != nil {
			return reject(*why)
		}
	}
	var refusal *Refusal
	if p.worker, refusal = planWorkerOfReplay(own, p.Record.Run, field); refusal != nil {
		return nil, refusal
	}
	// The replay of a call keeps its steps, so it continues its calls as a retry does.
	continuesCall := own.KeepsCalls(p.Record.Tasks[0]) && (r.Status == state.Failed || r.Status == state.Cancelled)
	p.countTasksAndFindChildren(own, continuesCall || isRetry && !p.Restarts)
	if !isRetry && p.Kept > 0 && needsItsState(own, p.Record.Run) && s.Has(feature.ReplaysNeedState) {
		if gone := whyStateIsGone(own, s, p.Record.Run); gone != nil {
			return reject(cause.Reason{Code: cause.ReplayWithoutState, Args: []string{string(r.ID)}, Causes: []cause.Reason{*gone}})
		}
	}
	return p, nil
}

// PlanChildRetry plans the retry of a child run that is continued with its parent. It doesn't matter when the child has
// ended, because the parent would start a new child otherwise.
func PlanChildRetry(s state.View, a *state.Archived, c *limpetv1.ReplayTasks) (*ReplayPlan, *Refusal) {
	return PlanReplay(s, a, allTaskIndexes(a.Run), &limpetv1.ReplayTasks{KeepCompleted: true, Latest: c.GetLatest(), IfStateGone: c.GetIfStateGone()}, "children")
}

// IsReplacedInRetry reports whether a retried parent starts a new run in place of a child that can't be retried. If the child is
// in the history, the command must contain its record. A new run would repeat a step that runs at most once, so a child with
// such a step, or with such work below it, is never replaced.
func IsReplacedInRetry(child *state.Archived) bool {
	r := child.Run
	if !r.Unrecorded || len(r.Tasks) != 1 || (r.Status != state.Failed && r.Status != state.Cancelled) {
		return false
	}
	return !hasWorkThatRunsOnce(child)
}

// chooseFailedTasks chooses the tasks of a retry. own contains the planned run, and s all runs in the state.
func (p *ReplayPlan) chooseFailedTasks(own, s state.View, ifStateGone limpetv1.IfStateGone) *cause.Reason {
	r, v := p.Record.Run, own.MustVersion(p.Record.Run.Version)
	p.StateGone = whyStateIsGone(own, s, r)
	switch {
	case p.StateGone == nil:
	case ifStateGone == limpetv1.IfStateGone_IF_STATE_GONE_RESTART:
		p.chosen, p.Restarts = allTaskIndexes(r), true
		return nil
	case ifStateGone != limpetv1.IfStateGone_IF_STATE_GONE_CONTINUE && needsItsState(own, r):
		return p.StateGone
	}
	p.chosen = nil
	for i, t := range p.Record.Tasks {
		if t.Status != state.Completed && t.Status != state.Skipped && i != v.OnFailure {
			p.chosen = append(p.chosen, i)
		}
	}
	if len(p.chosen) == 0 {
		if p.HasMoved || v.OnFailure < 0 {
			return new(cause.Because(cause.LatestLacksFailedTask, v.Name))
		}
		p.chosen = []int{v.OnFailure} // only this task was cancelled
	}
	for _, i := range withDependentTasks(v, p.chosen) {
		if p.Record.Tasks[i].Status == state.Completed && i != v.OnFailure {
			return new(cause.Because(cause.LatestRepeatsTask, v.Name, v.Tasks[i].Name))
		}
	}
	return nil
}

// needsItsState reports whether the tasks of a run must find the state that its earlier tasks have left on their worker.
func needsItsState(s state.View, r *state.Run) bool {
	return s.StrategyOf(r) == definition.StrategyHard && s.OnLost(r) != definition.OnLostRepin
}

// whyStateIsGone returns why the worker of a replayed run would lack the state that its finished work has left there, or nil.
// own contains the run, and s all runs in the state.
func whyStateIsGone(own, s state.View, r *state.Run) *cause.Reason {
	pin, isPinned := own.Pin(r.ID)
	keepsKey := r.UsesKey() && !r.Status.Final() // a replay changes neither its key nor its pin
	if !isPinned || keepsKey || !hasFinishedWork(own, r) {
		return nil
	}
	if r.UsesKey() {
		b, isBound := s.Binding(r.Sticky.ID)
		if !isBound || b.Worker != pin.Worker || b.Since > r.FinishedAt || isWorkerLost(s, b.Worker) || !reopensForRuns(b, hostOfBinding(s, b)) || !canWithdrawFreeRun(s, b) {
			return new(cause.Because(cause.StateOfFreedKey, r.Sticky.ID.Name()))
		}
		return nil
	}
	if replayRemovesPin(s, pin) {
		name := string(pin.Worker)
		if w, isKnown := s.Worker(pin.Worker); isKnown {
			name = truncate(w.Name, maxQuotedValue)
		}
		return new(cause.Because(cause.StateOnLostWorker, name))
	}
	if r.CleanupRun == "" || !r.Status.Final() {
		return nil
	}
	// A replay cancels a cleanup run that no worker has got yet.
	if cleanup, ok := s.Run(r.CleanupRun); ok && cleanup.Status == state.Queued && !s.MustTaskRun(cleanup.Tasks[0]).Status.Held() {
		return nil
	}
	return new(cause.Because(cause.StateCleanedUp, string(r.CleanupRun)))
}

// countTasksAndFindChildren sets Tasks, Kept and Children. own contains the planned run.
func (p *ReplayPlan) countTasksAndFindChildren(own state.View, continuesChildren bool) {
	a, v := p.Record, own.MustVersion(p.Record.Run.Version)
	isReset := map[state.TaskRunID]bool{} // never iterated, because the order of a map is random
	reset := withDependentTasks(v, p.chosen)
	for i, t := range a.Tasks {
		_, isReset[t.ID] = slices.BinarySearch(reset, i)
		switch {
		case i == v.OnFailure:
			isReset[t.ID] = false // it may not run again, so its children are left alone
		case isReset[t.ID]:
			p.Tasks++
		case t.Status == state.Completed:
			p.Kept++
		}
		if !isReset[t.ID] {
			continue
		}
		if _, hasSteps := own.DurableLog(t.ID); continuesChildren && a.LacksChildren && !hasSteps && t.AssignedWall != 0 {
			p.MayRepeatChildren = true
		}
		for _, x := range failuresToRetake(own, t) {
			if x.Child != "" {
				p.Children = append(p.Children, PlannedChild{Run: x.Child, IsContinued: continuesChildren, IsStep: true})
			}
		}
	}
	isStep := map[state.RunID]bool{} // never iterated, because the order of a map is random
	for _, x := range a.Steps {
		isStep[x.Child] = true
		if x.Child != "" && x.State == state.StepOpen {
			isAwaited := isReset[x.Task] && own.MustDurableLog(x.Task).Contains(x)
			p.Children = append(p.Children, PlannedChild{Run: x.Child, IsContinued: continuesChildren && isAwaited, IsStep: true})
		}
	}
	// The function of a stored step may never run again, so nobody would wait for its calls. A continued one would pay unnoticed.
	isStored := map[string]bool{} // never iterated, because the order of a map is random
	if own.KeepsCalls(a.Tasks[0]) {
		for _, x := range a.Steps {
			isStored[ids.ForStep(CallID(own, a.Run), x.Name, x.Count)] = true
		}
	}
	for _, child := range a.Children {
		_, given := child.Split()
		step := stepOfChildKey(given)
		if continuesChildren && isReset[child.Parent()] && !isStep[child.Run] && (step == "" || !isStored[step]) && mayRetryWithParent(own, a.Tasks[0], child) {
			p.Children = append(p.Children, PlannedChild{Run: child.Run, IsContinued: true, key: child.Unmarked()})
		}
	}
}

// chooseVersion decides in which version of its workflow a run continues. It changes to the latest one if the command asks
// for it, or if the run's class has become stored. The replay of a whole run also does so if the run's own version was deleted.
func (p *ReplayPlan) chooseVersion(s state.View, c *limpetv1.ReplayTasks) *cause.Reason {
	r := p.Record.Run
	own, hasOwn := s.Version(r.Version)
	flow, exists := s.WorkflowByID(r.Workflow)
	hasBecomeStored := hasOwn && !own.Stored && s.IsStoredMethod(r.Workflow)
	wantsLatest := c.GetLatest() || hasBecomeStored
	switch {
	case !exists && (p.isPast || c.GetLatest()):
		return new(cause.Because(cause.RunWorkflowGone))
	case hasOwn && len(own.Tasks) != len(r.Tasks):
		return new(cause.Because(cause.RecordUnfit))
	case !exists || flow.Latest == r.Version:
		return nil
	case hasOwn && (!wantsLatest || !r.Status.Final()):
		p.IsOutdated = true
		return nil
	}
	latest := s.MustVersion(flow.Latest)
	repeatsAll := !c.GetKeepCompleted() && len(slices.Compact(slices.Sorted(slices.Values(p.chosen)))) == len(r.Tasks)
	hasOneTask := len(r.Tasks) == 1 && len(latest.Tasks) == 1
	switch {
	case !hasOwn && !hasOneTask && (!repeatsAll || len(p.Record.Steps) > 0):
		return new(cause.Because(cause.RunTasksUnknown, flow.Name))
	case !hasOwn && !repeatsAll && !c.GetLatest():
		return new(cause.Because(cause.RunVersionGone, flow.Name))
	case !placesAlike(p.Record, own, latest):
		return new(cause.Because(cause.LatestPlacesOtherwise, flow.Name))
	case len(s.Unserved(latest)) > 0:
		return new(cause.Because(cause.WorkflowNotServed, s.Unserved(latest)[0]))
	}
	if hasOwn && c.GetKeepCompleted() {
		if why := checkRenamedTask(p.Record, own, latest); why != nil {
			return why
		}
	}
	p.Record, p.HasMoved = recordInVersion(p.Record, own, latest), true
	p.chosen = allTaskIndexes(p.Record.Run)
	return nil
}

// checkRenamedTask returns a reason if the version to lacks a completed task, and has a new one. The task may only have
// another name, and would then run again.
func checkRenamedTask(a *state.Archived, from, to *state.Version) *cause.Reason {
	matches, added := matchTasks(a, from, to), ""
	isKept := make([]bool, len(a.Tasks))
	for i, old := range matches {
		if old != nil {
			isKept[old.Index] = true
		} else if i != to.OnFailure {
			added = to.Tasks[i].Name
		}
	}
	for i, t := range a.Tasks {
		if added != "" && !isKept[i] && t.Status == state.Completed && i != from.OnFailure {
			return new(cause.Because(cause.LatestMayRenameTask, to.Name, from.Tasks[i].Name, added))
		}
	}
	return nil
}

// placesAlike reports whether the pin and the sticky key of a run are right for another version. from is nil if the run's
// version was deleted.
func placesAlike(a *state.Archived, from, to *state.Version) bool {
	if from != nil {
		return from.Sticky == to.Sticky && from.KeySpace == to.KeySpace && from.KeyExpression == to.KeyExpression && batchTaskOf(from) == batchTaskOf(to)
	}
	if a.Run.Sticky != nil {
		return batchTaskOf(to) == ""
	}
	isPinnedOnlyByName := a.Run.NamedWorker != "" && to.Sticky == definition.StrategyNone
	isPinnedAlike := a.Pin == nil || a.Pin.Strategy == to.Sticky || isPinnedOnlyByName
	return to.KeyExpression == "" && isPinnedAlike
}

// recordInVersion returns a copy of a finished run for another version. A task with the same name keeps its task run, with its
// result and steps. New tasks get blocked task runs, and the task runs of removed tasks are dropped. If from is nil, the names
// are unknown, and tasks keep their positions.
//
// A task run also keeps its ID, except that it has the ID of its run if and only if it is the only one.
func recordInVersion(a *state.Archived, from, to *state.Version) *state.Archived {
	r := *a.Run
	r.Version, r.Tasks = to.ID, nil
	out := &state.Archived{Run: &r, Pin: a.Pin, LacksChildren: a.LacksChildren}
	// The maps contain the new IDs of the task runs that stay, and of those that also keep their steps. They are never
	// iterated, because the order of a map is random.
	kept, keptSteps := map[state.TaskRunID]state.TaskRunID{}, map[state.TaskRunID]state.TaskRunID{}
	for i, old := range matchTasks(a, from, to) {
		t := state.TaskRun{Run: r.ID, Tenant: r.Tenant}
		if old != nil {
			t = *old
		}
		if len(to.Tasks) == 1 {
			t.ID = state.TaskRunID(r.ID)
		} else if old == nil || len(a.Tasks) == 1 {
			t.ID = state.TaskRunID(ids.Derive(string(r.ID), "task/"+itoa(int64(r.FinishedAt))+"/"+itoa(i)))
		}
		if old != nil {
			if kept[old.ID] = t.ID; from == nil || !from.Tasks[old.Index].Durable || to.Tasks[i].Durable {
				keptSteps[old.ID] = t.ID
			}
		}
		t.Version, t.Index, t.Conds = to.ID, i, nil
		r.Tasks, out.Tasks = append(r.Tasks, t.ID), append(out.Tasks, &t)
	}
	out.Logs = withTaskIDs(a.Logs, kept, func(l *state.LogLine) *state.TaskRunID { return &l.Task })
	out.Chunks = withTaskIDs(a.Chunks, kept, func(c *state.Chunk) *state.TaskRunID { return &c.Task })
	out.DurableLogs = withTaskIDs(a.DurableLogs, keptSteps, func(l *state.DurableLog) *state.TaskRunID { return &l.Task })
	out.Steps = withTaskIDs(a.Steps, keptSteps, func(x *state.DurableStep) *state.TaskRunID { return &x.Task })
	for _, child := range a.Children {
		if parent := kept[child.Parent()]; parent != "" {
			out.Children = append(out.Children, &state.ChildKey{Key: string(parent) + child.Key[len(child.Parent()):], Run: child.Run})
		}
	}
	return out
}

// matchTasks returns the task run that each task of the version to continues, or nil for a new task.
func matchTasks(a *state.Archived, from, to *state.Version) []*state.TaskRun {
	matches := make([]*state.TaskRun, len(to.Tasks))
	// A single task that was renamed is still the same task.
	if isSingleTask := len(a.Tasks) == 1 && len(to.Tasks) == 1; from == nil || isSingleTask {
		copy(matches, a.Tasks)
		return matches
	}
	byName := map[string]*state.TaskRun{} // never iterated, because the order of a map is random
	for i, t := range a.Tasks {
		byName[from.Tasks[i].Name] = t
	}
	for i := range to.Tasks {
		if t := byName[to.Tasks[i].Name]; t != nil && (t.Index == from.OnFailure) == (i == to.OnFailure) {
			matches[i] = t
		}
	}
	return matches
}

// withTaskIDs returns copies of the objects whose task runs are in newIDs, with the new IDs. taskOf returns the field with the ID.
func withTaskIDs[T any](list []*T, newIDs map[state.TaskRunID]state.TaskRunID, taskOf func(*T) *state.TaskRunID) (out []*T) {
	for _, x := range list {
		if id := newIDs[*taskOf(x)]; id != "" {
			out = append(out, new(*x))
			*taskOf(out[len(out)-1]) = id
		}
	}
	return out
}
