package fsm

import (
	"bytes"
	"slices"
	"strings"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A durable task can wait, start child runs and remember values. The state stores each of these steps with its result.
// If the task needs another attempt, its function runs again from the start. It receives the stored results at once, and
// so continues where the last attempt has stopped. See [state.DurableLog].
//
// A task that waits for long is evicted: it leaves its worker, and is queued again when a step ends. Each of these
// attempts has its own number, so that reports and steps of an earlier one are refused.

// These constants limit the steps of one task run. A task that needs more can start a child run that continues its work.
const (
	maxSteps     = 10_000
	maxOpenSteps = 2_000
	// maxStepBytes limits the size of all steps together with their results. maxResultBytes limits the result of one
	// step, because workers accept no larger message.
	maxStepBytes   = 16 << 20
	maxResultBytes = 4 << 20
	// maxStepConditions limits the conditions of a wait.
	maxStepConditions = 1000
	// maxMemoKey limits the key of a memo, in bytes.
	maxMemoKey = 1024
	// maxBranches limits how often a task run can start again from one of its steps.
	maxBranches = 1000
)

// stepMessage contains the getters that all commands for steps have.
type stepMessage interface {
	GetTenantId() string
	GetTaskRunId() string
	GetAttempt() int32
}

// findStepTask returns the durable task run that takes a step, and a copy of its log. It refuses steps of an earlier
// attempt.
func (m *Machine) findStepTask(c stepMessage) (*state.TaskRun, *state.DurableLog, *Refusal) {
	s := m.st
	t, ok := s.TaskRun(state.TaskRunID(c.GetTaskRunId()))
	if !ok || string(t.Tenant) != c.GetTenantId() {
		return nil, nil, refuse(CodeNotFound, "durable_task_external_id", c.GetTaskRunId(), cause.TaskRunUnknown)
	}
	if !t.Status.Held() || t.Attempt != c.GetAttempt() {
		return nil, nil, refuse(CodeStale, "invocation_count", itoa(c.GetAttempt()+1), cause.AttemptOver, itoa(t.Attempt))
	}
	return t, m.copyLog(t), nil
}

// copyLog returns a copy of the log of a durable task. If the task run is in a new attempt, the copy points to the start
// of the log.
func (m *Machine) copyLog(t *state.TaskRun) *state.DurableLog {
	l := state.DurableLog{Task: t.ID, Branch: 1}
	if old, ok := m.st.DurableLog(t.ID); ok {
		l = *old
	}
	if t.Status.Held() && (l.Attempt != t.Attempt || l.Worker != t.Worker) {
		l.Attempt, l.Node, l.Worker = t.Attempt, 0, t.Worker
	}
	return &l
}

// findStep looks for the step that an earlier attempt has taken at the same position as x, the next step of the task. If
// there is none, it sets the position of x. It refuses x if the earlier attempt has taken a different step, because its
// result would be wrong, or if there is no room for x. ahead is the number of steps that the same command adds before x.
func (m *Machine) findStep(t *state.TaskRun, l *state.DurableLog, x *state.DurableStep, ahead int) (*state.DurableStep, *Refusal) {
	s := m.st
	x.Task, x.Node = t.ID, l.Node+1+int64(ahead)
	x.Branch = l.BranchOf(x.Node)
	if old, ok := s.DurableStep(t.ID, x.Branch, x.Node); ok {
		if !isSameStep(old, x) {
			return nil, refuse(CodeConflict, "durable_task_external_id", string(t.ID), cause.StepDiffers,
				s.Task(t).Name, x.Position(), describeStep(old), describeStep(x))
		}
		return old, nil
	}
	x.Attempt, x.Seq, x.Wall = t.Attempt, s.NextEventSeq(), s.Wall()
	return nil, m.checkRoomForStep(l, x, ahead)
}

// checkRoomForStep refuses a step that would exceed a limit of its task or of the cluster. Tasks that wait may be the
// reason why the memory is full, so a step can use the same extra memory as an event that tasks wait for.
func (m *Machine) checkRoomForStep(l *state.DurableLog, x *state.DurableStep, ahead int) *Refusal {
	const field = "durable_task_external_id"
	s, task := m.st, string(x.Task)
	switch most := s.MaxLiveBytes(); {
	case int(l.Steps)+ahead >= maxSteps:
		return refuse(CodeExhausted, field, task, cause.StepsTooMany, itoa(maxSteps))
	case int(l.Open)+ahead >= maxOpenSteps && x.Kind != state.StepMemo:
		return refuse(CodeExhausted, field, task, cause.OpenStepsTooMany, itoa(maxOpenSteps))
	case l.Bytes+x.Size() > maxStepBytes:
		return refuse(CodeExhausted, field, task, cause.StepsTooLarge, itoa(maxStepBytes>>20))
	case s.PayloadBytes()+x.Size() > most+most/awaitedEventMemoryDivisor:
		return refuse(CodeExhausted, field, task, cause.NoRoomForPayloads, itoa(s.PayloadBytes()), itoa(most))
	}
	return nil
}

// checkResultSize returns the reason why a result is too large to be stored with a step, or nil. have is the size of the
// results that the step already has, and more is the size of the new one.
func checkResultSize(l *state.DurableLog, have, more int) *cause.Reason {
	var why cause.Reason
	switch {
	case have+more > maxResultBytes:
		why = cause.Because(cause.StepResultTooLarge, itoa(have+more), itoa(maxResultBytes))
	case l.Bytes+more > maxStepBytes:
		why = cause.Because(cause.StepsTooLarge, itoa(maxStepBytes>>20))
	default:
		return nil
	}
	return &why
}

// isSameStep reports whether two steps ask for the same. Groups of conditions have random names, so they are not compared.
func isSameStep(a, b *state.DurableStep) bool {
	return a.Kind == b.Kind && bytes.Equal(a.Key, b.Key) && slices.Equal(sortedConditions(a), sortedConditions(b))
}

// sortedConditions returns a text for each condition of a wait, in alphabetical order. The order of the conditions has no
// meaning, and can differ between two attempts.
func sortedConditions(x *state.DurableStep) []string {
	out := make([]string, len(x.Conds))
	for i := range x.Conds {
		c := &x.Conds[i]
		out[i] = strings.Join([]string{c.Key, c.Text, c.EventKey, c.Expression}, "\x00")
	}
	slices.Sort(out)
	return out
}

// describeStep describes a step in the notation of a program, for errors.
func describeStep(x *state.DurableStep) string {
	switch x.Kind {
	case state.StepChild:
		return "run(" + truncate(x.Name, maxQuotedValue) + ")"
	case state.StepMemo:
		return "memo()"
	case state.StepWait:
	}
	var all []string
	for i := range x.Conds {
		if c := &x.Conds[i]; c.IsSleep() {
			all = append(all, "sleep("+truncate(c.Text, maxQuotedValue)+")")
		} else {
			all = append(all, "event("+truncate(c.EventKey, maxQuotedValue)+")")
		}
	}
	return truncate(strings.Join(all, ", "), 2*maxQuotedValue)
}

// takeAgain records that the current attempt has taken a step that an earlier attempt had already taken. The caller must
// own l.
func (m *Machine) takeAgain(l *state.DurableLog, old *state.DurableStep) {
	n := *old
	n.Attempt, l.Node = l.Attempt, old.Node
	m.st.SetDurableStep(l, &n)
}

// hasDurableLog reports whether a task run has taken a step or was evicted.
func (m *Machine) hasDurableLog(t *state.TaskRun) bool {
	_, ok := m.st.DurableLog(t.ID)
	return ok
}

// markTaskStarted marks a task run as running, if the worker's report about its start has not arrived yet.
func (m *Machine) markTaskStarted(id state.TaskRunID) {
	if t, ok := m.st.TaskRun(id); ok && t.Status == state.Assigned {
		m.startAttempt(t)
	}
}

// endStep ends a wait or a child run. The caller must own x. If the task was evicted, it is queued again.
func (m *Machine) endStep(x *state.DurableStep, as state.StepState) {
	s := m.st
	old := s.MustDurableLog(x.Task)
	l := *old
	l.Ended++
	x.State, x.Order, x.EndWall = as, l.Ended, s.Wall()
	s.SetDurableStep(&l, x)
	t, ok := s.TaskRun(x.Task)
	if !ok {
		return
	}
	m.addRunChangedEffect(t)
	if t.Status == state.Evicted && x.Attempt == l.Attempt && l.Contains(x) {
		m.tasksToRestore = append(m.tasksToRestore, t.ID)
	}
}

// restoreTasks queues evicted task runs for which a step has ended. This happens at the end of a command, because the
// rules that end steps still work with other runs.
func (m *Machine) restoreTasks() {
	for len(m.tasksToRestore) > 0 {
		id := m.tasksToRestore[0]
		m.tasksToRestore = m.tasksToRestore[1:]
		if t, ok := m.st.TaskRun(id); ok && t.Status == state.Evicted {
			n := *t
			m.enqueue(&n)
		}
	}
	m.tasksToRestore = nil
}

// startNewBranch lets a durable task continue with new steps from the position first. Earlier steps of the branch parent
// keep their results, and the new branch has them too. Child runs of the replaced steps can start again. The caller must
// own l.
func (m *Machine) startNewBranch(l *state.DurableLog, parent, first int64) {
	s := m.st
	l.Branch = parent
	replaced := map[state.RunID]bool{} // never iterated, because the order of a map is random
	for x := range s.DurableSteps(l.Task) {
		if x.Kind == state.StepChild && x.Node >= first && l.Contains(x) {
			replaced[x.Child] = true
		}
	}
	s.DeleteChildKeys(l.Task, func(id state.RunID) bool { return replaced[id] })
	l.Forks = append(slices.Clip(l.Forks), state.Fork{Parent: parent, First: first})
	l.Branch, l.Node = int64(len(l.Forks))+1, 0
	s.SetDurableLog(l)
}

// skipAttempts continues the attempt numbers of durable tasks with higher ones. It is called after the cluster was
// restored from a backup. Workers may still run later attempts than those in the backup, and steps contain no era, so the
// new attempts must have other numbers.
func (m *Machine) skipAttempts() {
	const least, most = 100, 1000
	s := m.st
	skipped := least + int32(s.Era()%(most-least))
	var durable []*state.TaskRun
	for t := range s.TaskRuns() {
		if _, ok := s.DurableLog(t.ID); !t.Status.Final() && (ok || s.Task(t).Durable) {
			durable = append(durable, t)
		}
	}
	for _, t := range durable {
		n, l := *t, m.copyLog(t)
		n.Attempt += skipped
		l.Evictions += skipped
		s.SetTaskRun(&n)
		s.SetDurableLog(l)
	}
}
