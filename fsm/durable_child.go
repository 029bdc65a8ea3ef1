package fsm

import (
	"bytes"
	"crypto/sha256"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// addChildren starts child runs of a durable task. Each child run is a step, which ends with the run.
func (m *Machine) addChildren(c *limpetv1.AddChildren) (Result, *Refusal) {
	t, l, refusal := m.findStepTask(c)
	if refusal != nil {
		return Result{}, refusal
	}
	specs, steps := c.GetRuns(), make([]*state.DurableStep, len(c.GetRuns()))
	known := 0 // number of steps that an earlier attempt has taken. They always come first, because positions have no gaps.
	for i, spec := range specs {
		if spec.GetParentTaskRunId() != string(t.ID) {
			return Result{}, refuse(CodeInvalid, "parent_task_run_external_id", spec.GetParentTaskRunId(), cause.ParentOther)
		}
		x := &state.DurableStep{Kind: state.StepChild, Name: spec.GetWorkflow(), Key: childStepKey(spec)}
		old, refusal := m.findStep(t, l, x, i)
		if refusal != nil {
			return Result{IDs: []string{itoa(x.Branch), itoa(x.Node)}}, refusal
		}
		if steps[i] = x; old != nil {
			steps[i], known = old, known+1
		}
	}
	plans, refusal := m.planRuns(t.Tenant, specs[known:], known)
	if refusal == nil {
		refusal = m.checkSpawnedAgain(t, steps[known:], plans)
	}
	if refusal == nil {
		refusal = m.checkChildIndexes(t, l, plans)
	}
	if refusal == nil {
		refusal = m.checkRoomForRuns(t.Tenant, plans)
	}
	if refusal != nil {
		return Result{IDs: []string{itoa(steps[known].Branch), itoa(steps[known].Node)}}, refusal
	}
	m.markTaskStarted(t.ID)
	for _, x := range steps[:known] {
		n := *l
		m.takeAgain(&n, x)
		l = &n
	}
	m.st.SetDurableLog(l)
	started := m.startPlannedRuns(t.Tenant, plans) // this can end other child runs of the task, because of concurrency limits
	for i, x := range steps[known:] {
		x.Child = state.RunID(started.IDs[i])
		m.addChildStep(x)
	}
	var res Result
	for _, x := range steps {
		res.IDs = append(res.IDs, itoa(x.Branch), itoa(x.Node), string(x.Child))
	}
	return res, nil
}

// addChildStep adds a child run to the steps of its parent. The run may have ended before, because the parent has started
// it earlier with the same key, or because a concurrency limit has cancelled it at once.
func (m *Machine) addChildStep(x *state.DurableStep) {
	s := m.st
	old := s.MustDurableLog(x.Task)
	l := *old
	l.Node = x.Node
	earlier := m.findChildStep(x.Task, x.Child)
	s.SetDurableStep(&l, x)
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
		if again && !bytes.Equal(before, p.spec.GetInput()) || p.existingRun != "" && x != nil && !isSameStep(x, steps[i]) {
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
		key, taken := keys[index]
		taken = taken && key != p.childKey
		for _, run := range m.st.ChildRunsWithKey(t.ID, "#"+itoa(index)) {
			taken = taken || run != p.existingRun && m.isChildStep(l, run)
		}
		if taken {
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
	s := m.st
	for _, key := range s.StepsOfChild(r.ID) {
		old, ok := s.StepByKey(key)
		if !ok {
			continue
		}
		x, as := *old, state.StepFailed
		if r.Status == state.Completed {
			results, size := m.resultsOf(r)
			l := s.MustDurableLog(x.Task)
			if x.Why = checkResultSize(l, 0, size); x.Why == nil {
				x.Results, as = results, state.StepDone
			}
		} else {
			x.Cause, x.Error, x.Why = m.failureOf(r)
		}
		m.endStep(&x, as)
	}
}

// failureOf returns the reason why a run has failed or was cancelled: that of its first task with the status of the run.
func (m *Machine) failureOf(r *state.Run) (cause.End, string, *cause.Reason) {
	for _, id := range r.Tasks {
		if t, ok := m.st.TaskRun(id); ok && t.Status == r.Status {
			return t.Cause, t.Error, t.Why
		}
	}
	return cause.EndNone, "", nil
}

// resultsOf returns the outputs of the tasks of a run, and their size in bytes.
func (m *Machine) resultsOf(r *state.Run) (out []state.StepResult, size int) {
	for _, id := range r.Tasks {
		t, ok := m.st.TaskRun(id)
		if !ok || t.Status != state.Completed {
			continue
		}
		name := m.st.Task(t).Name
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
	s, steps := m.st, map[state.RunID]bool{} // steps is never iterated, because the order of a map is random
	for x := range s.DurableSteps(t) {
		steps[x.Child] = true
	}
	s.DeleteChildKeys(t, func(id state.RunID) bool {
		r, ok := s.Run(id)
		return ok && r.Status == state.Failed && !steps[id]
	})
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
	old, refusal := m.findStep(t, l, x, 0)
	if refusal != nil {
		return Result{IDs: []string{itoa(x.Branch), itoa(x.Node)}}, refusal
	}
	m.markTaskStarted(t.ID)
	if old != nil {
		m.takeAgain(l, old)
	} else {
		l.Node = x.Node
		m.st.SetDurableStep(l, x)
	}
	return Result{IDs: []string{itoa(x.Branch), itoa(x.Node)}}, nil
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
