package fsm

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A durable task starts child runs as steps. addChildren handles one command, which can have several runs:
//
//  1. matchChildren finds the position of each run: a stored step that the attempt repeats, or a new step.
//  2. planChildren checks the runs of the new steps, and that no index names two different runs.
//  3. refuseChildren stores a lasting refusal as a step, or starts the part of the runs that has room.
//  4. Otherwise, repeatChildren marks the stored steps as taken, and startChildren starts the new runs.
//
// endChildSteps later copies the result of a run into its steps, so the result outlives the run. durable.go has the overview.

// notTaken is the attempt of a stored step that no attempt has taken.
const notTaken = -1

// childSteps contains the steps of one command that starts child runs.
type childSteps struct {
	all      []*state.DurableStep // in the order of the command
	repeated []*state.DurableStep // the steps that are already stored
	added    []*state.DurableStep // the new steps
	specs    []*limpetv1.RunSpec  // the runs of the new steps
}

// addChildren starts child runs of a durable task. Each child run is a step, which ends with the run.
func (m *Machine) addChildren(c *limpetv1.AddChildren) (Result, *Refusal) {
	t, l, refusal := m.findStepTask(c)
	if refusal != nil {
		return Result{}, refusal
	}
	steps, res, refusal := m.matchChildren(t, l, c)
	if refusal != nil && (len(steps.added) == 0 || !m.mustStoreRefusal(l, refusal)) {
		return res, refusal
	}
	if i := slices.IndexFunc(steps.repeated, func(x *state.DurableStep) bool { return x.Refused != nil }); i >= 0 {
		m.repeatChildren(l, steps.repeated)
		return positionResult(steps.repeated[i]), nil
	}
	var plans []runPlan
	if refusal == nil {
		plans, refusal = m.planChildren(t, l, steps)
	}
	if refusal != nil {
		return m.refuseChildren(t, l, steps, plans, refusal)
	}
	m.markTaskStarted(t.ID)
	if len(steps.added) > 0 {
		m.recordProgress(l)
	}
	l.AwaitsOneCall = c.GetAwaitedTogether() && len(steps.all) > 1 &&
		l.Open == countOpenSteps(steps.repeated) && m.st.Has(feature.DurableHolds)
	m.repeatChildren(l, steps.repeated)
	m.startChildren(t, steps.added, plans)
	for _, x := range steps.all {
		res.IDs = append(res.IDs, itoa(x.Branch), itoa(x.Node), string(x.Child))
	}
	return res, nil
}

func countOpenSteps(steps []*state.DurableStep) (n int32) {
	for _, x := range steps {
		if x.State == state.StepOpen {
			n++
		}
	}
	return n
}

// matchChildren finds the positions of the child runs in a command, up to the first one that is or was refused. It notes
// in l if the attempt numbers its child runs in a new way.
func (m *Machine) matchChildren(t *state.TaskRun, l *state.DurableLog, c *limpetv1.AddChildren) (childSteps, Result, *Refusal) {
	var steps childSteps
	matcher, isParallel := m.newStepMatcher(t, l), m.st.Has(feature.ParallelSteps)
	for _, spec := range c.GetRuns() {
		if spec.GetParentTaskRunId() != string(t.ID) {
			return childSteps{}, Result{}, refuse(CodeInvalid, "parent_task_run_external_id", spec.GetParentTaskRunId(), cause.ParentOther)
		}
		x := &state.DurableStep{Kind: state.StepChild, Name: spec.GetWorkflow(), Key: childStepKey(spec)}
		old, refusal := matcher.match(x)
		if old == nil {
			if isParallel {
				x.ChildIndex = spec.GetChildIndex()
				if !l.Reordered && refusal == nil {
					l.Reordered = matcher.hasIndexOfFreeStep(spec)
				}
			}
			if isParallel && c.LastResult != nil {
				x.NextOrder = min(x.NextOrder, max(0, c.GetLastResult())+1)
			}
			steps.all, steps.added, steps.specs = append(steps.all, x), append(steps.added, x), append(steps.specs, spec)
		} else {
			steps.all, steps.repeated = append(steps.all, old), append(steps.repeated, old)
			if !l.Reordered && isParallel {
				l.Reordered = m.hasOtherIndex(old, spec)
			}
		}
		if wasRefused := old != nil && old.Refused != nil; refusal != nil || wasRefused {
			return steps, positionResult(x), refusal
		}
	}
	return steps, Result{}, nil
}

// hasOtherIndex reports whether a request repeats the stored child run old with another index.
func (m *Machine) hasOtherIndex(old *state.DurableStep, spec *limpetv1.RunSpec) bool {
	if old.NextOrder != 0 {
		return old.ChildIndex != spec.GetChildIndex()
	}
	// Steps from below level 7 have no index, but the dedupe key of their run has.
	return spec.GetChildKey() == "" && !slices.Contains(m.st.ChildRunsWithKey(old.Task, "#"+itoa(spec.GetChildIndex())), old.Child)
}

// hasIndexOfFreeStep reports whether a new child run has the index of a stored step that the attempt has yet to repeat.
// This happens if a parallel branch takes a withdrawn step again, and is now ahead of another branch.
func (f *stepMatcher) hasIndexOfFreeStep(spec *limpetv1.RunSpec) bool {
	if spec.GetChildKey() != "" {
		return false
	}
	runs := f.m.st.ChildRunsWithKey(f.task.ID, "#"+itoa(spec.GetChildIndex()))
	if len(runs) == 0 {
		return false
	}
	for x := range f.m.st.DurableSteps(f.task.ID) {
		if slices.Contains(runs, x.Child) && f.log.Contains(x) && f.isFree(x) {
			return true
		}
	}
	return false
}

// planChildren checks the new child runs of a command. If there is only no room for them, it returns the plans too.
func (m *Machine) planChildren(t *state.TaskRun, l *state.DurableLog, steps childSteps) ([]runPlan, *Refusal) {
	for i, spec := range steps.specs {
		steps.specs[i] = m.childSpec(l, steps.added[i], spec)
	}
	plans, refusal := m.planRuns(t.Tenant, steps.specs, len(steps.repeated))
	if refusal == nil {
		refusal = m.checkSpawnedAgain(t, steps.added, plans)
	}
	if refusal == nil {
		refusal = m.checkChildIndexes(t, l, plans)
	}
	if refusal != nil {
		return nil, refusal
	}
	return plans, m.checkRoomForChildren(t, plans)
}

// childSpec returns the run that the new step x starts. It differs from the requested one if the attempt numbers its child
// runs in a new way, or if x replaces a withdrawn step.
func (m *Machine) childSpec(l *state.DurableLog, x *state.DurableStep, requested *limpetv1.RunSpec) *limpetv1.RunSpec {
	withdrawn, isRetaken := m.st.StepAt(l, x.Node)
	if !isRetaken && !l.Reordered {
		return requested
	}
	spec := proto.CloneOf(requested)
	// The run may have the index that an earlier attempt gave to another run. So its position identifies it.
	if l.Reordered && spec.GetChildKey() == "" {
		spec.ChildKey = "#step " + x.Position()
	}
	// The run takes over the idempotency key of the failed one.
	if isRetaken {
		spec.Repeats = string(withdrawn.Child)
		// If a user has replayed the failed run itself, its work must not be done twice.
		if r, ok := m.st.Run(withdrawn.Child); ok && isSameStep(withdrawn, x) && m.mayGiveResult(l, r) {
			spec.RunId = string(r.ID)
		}
	}
	return spec
}

// mayGiveResult reports whether a step of the log could succeed with the child run r.
func (m *Machine) mayGiveResult(l *state.DurableLog, r *state.Run) bool {
	if r.Status != state.Completed {
		return !r.Status.Final()
	}
	_, size := resultsOf(m.st.View, r)
	return checkResultSize(l, 0, size) == nil
}

// The reserve for the child runs of durable tasks is max-live-runs divided by childReserveDivisor, and one more run for each
// of the task's ancestors, up to maxReserveDepth. So the deepest task can continue even if its ancestors have used the reserve.
const (
	childReserveDivisor = 10
	maxReserveDepth     = 100
)

// childReserve returns by how many runs the cluster can exceed max-live-runs when t starts a child run.
func (m *Machine) childReserve(t *state.TaskRun) int {
	depth := 0
	for r, ok := m.st.Run(m.st.MustRun(t.Run).ParentRun); ok && depth < maxReserveDepth; r, ok = m.st.Run(r.ParentRun) {
		depth++
	}
	return m.st.MaxLiveRuns()/childReserveDivisor + depth
}

// checkRoomForChildren refuses the planned child runs of a durable task if there is no room for them. Waiting parents may be
// the reason why the cluster is full, and only their children let them end. So a task without an unfinished child run can
// start one above the limits.
func (m *Machine) checkRoomForChildren(t *state.TaskRun, plans []runPlan) *Refusal {
	s, refusal := m.st, m.checkRoomForRuns(t.Tenant, plans)
	if refusal == nil || len(plans) != 1 || !s.Has(feature.RoomForChildren) {
		return refusal
	}
	if isClusterFull := refusal.Why.Code == cause.NoRoomForRuns || refusal.Why.Code == cause.NoRoomForPayloads; !isClusterFull {
		return refusal
	}
	runs, bytes, spec := s.MaxLiveRuns(), s.MaxPayloadBytes(), plans[0].spec
	if s.Counts().LiveRuns > runs+m.childReserve(t) || s.Counts().TaskRuns >= maxTaskRuns(s.View) ||
		s.PayloadBytes()+len(spec.GetInput())+len(spec.GetMetadata()) > bytes+bytes/awaitedEventMemoryDivisor {
		return refusal
	}
	for x := range s.DurableSteps(t.ID) {
		if x.Kind == state.StepChild && x.State == state.StepOpen {
			return refusal
		}
	}
	return checkRoomForIdempotencyKeys(s.View, t.Tenant, plans)
}

// refuseChildren handles a command whose new child runs can't all start. If some have room, they start as steps that the
// attempt has not taken yet. The repeated command finds them, so a step can start more runs than the cluster holds at once.
func (m *Machine) refuseChildren(t *state.TaskRun, l *state.DurableLog, steps childSteps, plans []runPlan, r *Refusal) (Result, *Refusal) {
	if m.mustStoreRefusal(l, r) {
		m.repeatChildren(l, steps.repeated)
		return m.refuseStep(new(*m.st.MustDurableLog(t.ID)), steps.added[0], r)
	}
	for n := len(plans) / 2; n > 0 && m.st.Has(feature.RoomForChildren) && IsTemporaryRefusal(r); n /= 2 {
		if m.checkRoomForChildren(t, plans[:n]) != nil {
			continue
		}
		m.markTaskStarted(t.ID)
		m.recordProgress(l)
		m.st.SetDurableLog(l)
		for _, x := range steps.added[:n] {
			x.Attempt = notTaken
		}
		m.startChildren(t, steps.added[:n], plans[:n])
		return Result{}, nil
	}
	return positionResult(steps.added[0]), r
}

// repeatChildren stores l, and records that the current attempt has taken stored steps. The caller must own l.
func (m *Machine) repeatChildren(l *state.DurableLog, steps []*state.DurableStep) {
	m.markTaskStarted(l.Task)
	for _, x := range steps {
		l = new(*l)
		m.storeTakenStep(l, new(*x))
	}
	m.st.SetDurableLog(l)
}

// startChildren starts the planned runs of new steps. This can end other child runs of the task, because of concurrency
// limits.
func (m *Machine) startChildren(t *state.TaskRun, steps []*state.DurableStep, plans []runPlan) {
	started := m.startPlannedRuns(t.Tenant, plans)
	for i, x := range steps {
		x.Child = state.RunID(started.IDs[i])
		if spec := plans[i].spec; spec.GetRunId() == spec.GetRepeats() {
			m.restoreChildKey(t.Tenant, spec)
		}
		m.addChildStep(x)
	}
}

// restoreChildKey stores the dedupe key for the run of a withdrawn step that a new step uses again. A cancel finds the
// children of a task by these keys.
func (m *Machine) restoreChildKey(tenant state.TenantID, spec *limpetv1.RunSpec) {
	if w, ok := m.st.Workflow(tenant, spec.GetWorkflow()); ok {
		m.st.RestoreChildKey(dedupeKey(spec, w), state.RunID(spec.GetRunId()))
	}
}

// addChildStep adds a child run to the steps of its parent. The run may have ended before, because the parent has started
// it earlier with the same key, or because a concurrency limit has cancelled it at once.
func (m *Machine) addChildStep(x *state.DurableStep) {
	s := m.st
	l := *s.MustDurableLog(x.Task)
	earlier := m.findChildStep(x.Task, x.Child)
	if x.Attempt == notTaken {
		s.SetDurableStep(&l, x)
	} else {
		m.storeTakenStep(&l, x)
	}
	n := *x
	switch r, ok := s.Run(x.Child); {
	case ok && r.Status.Final():
		m.endChildSteps(r)
	case ok:
	case earlier != nil: // the run has left the memory, but an earlier step has its result
		n.Results, n.Cause, n.Error, n.Why = earlier.Results, earlier.Cause, earlier.Error, earlier.Why
		m.endStep(&n, earlier.State)
	default:
		n.Why = new(cause.Because(cause.ChildResultGone, string(x.Child)))
		m.endStep(&n, state.StepFailed)
	}
}

// findChildStep returns the step of a durable task that has started a run, if the run has left the memory. Otherwise it
// returns nil, without a search through all steps.
func (m *Machine) findChildStep(t state.TaskRunID, run state.RunID) *state.DurableStep {
	if _, ok := m.st.Run(run); ok || run == "" {
		return nil
	}
	for x := range m.st.DurableSteps(t) {
		if x.Child == run {
			return x
		}
	}
	return nil
}

// childStepKey returns a key that is equal for child runs of the same workflow with the same input.
func childStepKey(spec *limpetv1.RunSpec) []byte {
	h := sha256.New()
	_, _ = h.Write([]byte(spec.GetWorkflow()))
	_, _ = h.Write([]byte{0})
	_, _ = h.Write(spec.GetInput())
	return h.Sum(nil)
}

// checkSpawnedAgain refuses new steps that would return the child run of another step, although they have another input.
// This happens if a program uses the index of a child run twice. A key of its own choice always returns the existing run.
func (m *Machine) checkSpawnedAgain(t *state.TaskRun, steps []*state.DurableStep, plans []runPlan) *Refusal {
	inputs := map[string][]byte{} // by the dedupe keys of the new runs; never iterated, because the order of a map is random
	for i := range plans {
		p := &plans[i]
		if p.childKey == "" || p.spec.GetChildKey() != "" {
			continue
		}
		before, again := inputs[p.childKey]
		if r, ok := m.st.Run(p.existingRun); ok {
			before, again = r.Input, true
		}
		x := m.findChildStep(t.ID, p.existingRun)
		hasOtherInput := again && !bytes.Equal(before, p.spec.GetInput())
		hasOtherStep := x != nil && !isSameStep(x, steps[i]) // the run has left the memory, so only its step knows the input
		if hasOtherInput || hasOtherStep {
			return refuse(CodeConflict, "child_index", itoa(p.spec.GetChildIndex()), cause.ChildIndexTaken, m.st.Task(t).Name)
		}
		inputs[p.childKey] = p.spec.GetInput()
	}
	return nil
}

// checkChildIndexes refuses new child runs whose index belongs to an earlier step with a child run of another workflow.
// The keys of child runs contain the workflow, so checkSpawnedAgain doesn't find such a step.
func (m *Machine) checkChildIndexes(t *state.TaskRun, l *state.DurableLog, plans []runPlan) *Refusal {
	keys := map[int32]string{} // dedupe keys of the new runs by their index; never iterated, because the order of a map is random
	for i := range plans {
		p := &plans[i]
		if p.childKey == "" || p.spec.GetChildKey() != "" {
			continue
		}
		index := p.spec.GetChildIndex()
		key, isUsed := keys[index]
		isTakenInCommand := isUsed && key != p.childKey
		isOtherStep := func(run state.RunID) bool { return run != p.existingRun && m.isChildStep(l, run) }
		if isTakenInCommand || slices.ContainsFunc(m.st.ChildRunsWithKey(t.ID, "#"+itoa(index)), isOtherStep) {
			return refuse(CodeConflict, "child_index", itoa(index), cause.ChildIndexTaken, m.st.Task(t).Name)
		}
		keys[index] = p.childKey
	}
	return nil
}

// isChildStep reports whether a step in the current branch of a durable task has started the run.
func (m *Machine) isChildStep(l *state.DurableLog, run state.RunID) bool {
	for x := range m.st.DurableSteps(l.Task) {
		if x.Child == run && l.Contains(x) {
			return true
		}
	}
	return false
}

// endChildSteps ends the steps that wait for a run, and stores its result with them.
func (m *Machine) endChildSteps(r *state.Run) {
	for _, key := range m.st.StepsOfChild(r.ID) {
		if x, ok := m.st.StepByKey(key); ok {
			m.endChildStep(new(*x), m.st.View, r)
		}
	}
}

// endChildStep ends a step, which the caller owns, with the result of the finished run r in the view v.
func (m *Machine) endChildStep(x *state.DurableStep, v state.View, r *state.Run) {
	as := state.StepFailed
	if r.Status == state.Completed && !v.MustTaskRun(r.Tasks[0]).LacksContents() {
		results, size := resultsOf(v, r)
		if x.Why = checkResultSize(m.st.MustDurableLog(x.Task), 0, size); x.Why == nil {
			x.Results, as = results, state.StepDone
		}
	} else {
		x.Cause, x.Error, x.Why = failureOf(v, r)
	}
	m.endStep(x, as)
}

// failureOf returns the reason why a run has failed or was cancelled: that of its first task with the status of the run.
func failureOf(v state.View, r *state.Run) (cause.End, string, *cause.Reason) {
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok && t.Status == r.Status {
			return t.Cause, t.Error, t.Why
		}
	}
	return cause.EndNone, "", nil
}

// resultsOf returns the outputs of the tasks of a run, and their size in bytes.
func resultsOf(v state.View, r *state.Run) (out []state.StepResult, size int) {
	for _, id := range r.Tasks {
		t, ok := v.TaskRun(id)
		if !ok || t.Status != state.Completed {
			continue
		}
		name := v.Task(t).Name
		if len(r.Tasks) == 1 {
			name = ""
		}
		out = append(out, state.StepResult{Task: name, Data: t.Output})
		size += len(name) + len(t.Output)
	}
	return out, size
}

// forgetFailedChildren lets the next attempt of a task start its failed child runs again. Otherwise, the attempt would get
// the failed runs of the last attempt instead of new ones, and fail too. A durable task keeps those that are steps.
func (m *Machine) forgetFailedChildren(t state.TaskRunID) {
	if continuesCalls(m.st.View, m.st.MustTaskRun(t)) {
		m.releaseFailedCalls(t)
		return
	}
	s, steps := m.st, map[state.RunID]bool{} // steps is never iterated, because the order of a map is random
	for x := range s.DurableSteps(t) {
		steps[x.Child] = true
	}
	s.DeleteChildKeys(t, func(id state.RunID) bool {
		r, ok := s.Run(id)
		return ok && r.Status == state.Failed && !steps[id] && !s.MustTaskRun(r.Tasks[0]).MustNotStartAgain()
	})
	s.DeleteMarkedChildKeys(t)
}

// addMemo adds a memo to the steps of a durable task. The worker computes its value and sends it with setMemo.
func (m *Machine) addMemo(c *limpetv1.AddMemo) (Result, *Refusal) {
	t, l, refusal := m.findStepTask(c)
	if refusal != nil {
		return Result{}, refusal
	}
	if n := len(c.GetKey()); n > maxMemoKey {
		return Result{}, refuse(CodeInvalid, "key", itoa(n)+" bytes", cause.MemoKeyTooLong, itoa(maxMemoKey))
	}
	x := &state.DurableStep{Kind: state.StepMemo, Key: c.GetKey()}
	old, refusal := m.newStepMatcher(t, l).match(x)
	if refusal != nil {
		return m.refuseStep(l, x, refusal)
	}
	m.takeStep(l, x, old)
	return positionResult(x), nil
}

// setMemo stores the value of a memo. Only the first value counts. The task may already have ended, because the worker sends
// the report about its end in another way. But if a later attempt has taken the step too, it computes its own value.
func (m *Machine) setMemo(c *limpetv1.SetMemo) (Result, *Refusal) {
	s := m.st
	t, ok := s.TaskRun(state.TaskRunID(c.GetTaskRunId()))
	if !ok || string(t.Tenant) != c.GetTenantId() {
		return Result{}, refuse(CodeNotFound, "durable_task_external_id", c.GetTaskRunId(), cause.TaskRunUnknown)
	}
	x, ok := s.DurableStep(t.ID, c.GetBranch(), c.GetNode())
	switch {
	case !ok || x.Kind != state.StepMemo:
		return Result{}, refuse(CodeNotFound, "ref.node_id", itoa(c.GetNode()), cause.StepUnknown)
	case x.State != state.StepOpen:
		return Result{Ignored: true}, nil
	case x.Attempt != c.GetAttempt():
		return Result{}, refuse(CodeStale, "invocation_count", itoa(c.GetAttempt()+1), cause.AttemptOver, itoa(t.Attempt))
	}
	l := m.copyLog(t)
	if why := checkResultSize(l, 0, len(c.GetValue())); why != nil {
		return Result{}, refuseWithReason(CodeExhausted, "payload", itoa(len(c.GetValue()))+" bytes", *why)
	}
	n := *x
	n.State, n.EndWall, n.Results = state.StepDone, s.Wall(), []state.StepResult{{Data: c.GetValue()}}
	s.SetDurableStep(l, &n)
	m.addRunChangedEffect(t)
	return Result{}, nil
}
