package fsm

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A durable task can wait, start child runs and remember values. The state stores each of these steps with its result.
// If the task needs another attempt, its function runs again from the start. It receives the stored results, and so
// continues where the last attempt has stopped. See [state.DurableLog].
//
//	durable_match.go    the stored step that a request repeats, refused steps, and failed steps that are taken anew
//	durable_wait.go     waits for sleeps and events
//	durable_lookback.go events that were pushed before a wait began
//	durable_child.go    child runs and memos
//	durable_evict.go    a task leaves its worker, and is queued again when a step ends or after a pause
//	durable_stream.go   the record of a worker's stream of steps
//	durable_output.go   streamed output that a later attempt sends again
//
// Each attempt has its own number, also after an eviction, so that reports and steps of an earlier one are refused.
//
// # Invariants
//
//   - Whatever a task can have acted on is stored: the result of each step, the order of the results, and each refusal
//     that depends on the state. A refusal that time can cure, such as a lack of room, never reaches the task.
//   - An attempt adds a step only after it has repeated all stored steps, or in the place of a withdrawn one. So changed
//     code starts nothing that the stored steps have already done.
//   - An evicted task has an open step or a hold, so something can wake it.

// These constants limit the steps of one task run. A task that needs more can start a child run that continues its work.
const (
	maxSteps = 10_000
	// maxOpenSteps limits the waits and child runs that are open at the same time, below level 7.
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
		l.Attempt, l.Node, l.Worker, l.Overlapped = t.Attempt, 0, t.Worker, false
	}
	return &l
}

// checkRoomForStep refuses a step that would exceed a limit of its task or of the cluster. Tasks that wait may be the
// reason why the memory is full, so a step can use the same extra memory as an event that tasks wait for. ahead is the
// number of steps that the same command adds before x, or -1 if x replaces a withdrawn step.
func (m *Machine) checkRoomForStep(l *state.DurableLog, x *state.DurableStep, ahead int) *Refusal {
	const field = "durable_task_external_id"
	s, task := m.st, string(x.Task)
	switch most := s.MaxPayloadBytes(); {
	case int(l.Steps)+ahead >= maxSteps:
		return refuse(CodeExhausted, field, task, cause.StepsTooMany, itoa(maxSteps))
	case int(l.Open)+ahead >= maxOpenSteps && x.Kind != state.StepMemo && !s.Has(feature.RoomForChildren):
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

// storeTakenStep stores a step that the current attempt has taken, and moves the attempt's position behind all steps that
// it has taken without a gap. The caller must own l and x.
func (m *Machine) storeTakenStep(l *state.DurableLog, x *state.DurableStep) {
	x.Attempt = l.Attempt
	if x.Node == l.Node+1 {
		l.Node++
		for m.st.Has(feature.ParallelSteps) {
			if next, ok := m.st.StepAt(l, l.Node+1); !ok || next.Attempt != l.Attempt {
				break
			}
			l.Node++
		}
	}
	m.st.SetDurableStep(l, x)
}

// takeStep records that the current attempt has taken a wait or a memo. old is the stored step that it repeats, or nil if
// x is new. The caller must own l and x.
func (m *Machine) takeStep(l *state.DurableLog, x, old *state.DurableStep) {
	m.markTaskStarted(l.Task)
	l.AwaitsOneCall = false
	if old != nil {
		m.storeTakenStep(l, new(*old))
		return
	}
	m.recordProgress(l)
	m.storeTakenStep(l, x)
}

// recordProgress is called when a task takes a new step. Earlier holds and lost workers then stop counting. The caller must
// own l, and must store it.
func (m *Machine) recordProgress(l *state.DurableLog) {
	l.Hold, l.Holds, l.Checks, l.Replayed = nil, 0, 0, false
	m.forgetLosses(l)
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
	t, ok := s.TaskRun(x.Task)
	isAwaited := ok && x.Attempt == l.Attempt && l.Contains(x)
	if isAwaited && l.Hold != nil && l.Hold.Code == cause.StepsInterrupted {
		// The task has a result to act on, so the usual rules for a woken task apply.
		l.Hold = nil
	}
	// Open still includes x.
	continuesBranch := l.Open > 1 && (!l.AwaitsOneCall || as == state.StepFailed)
	if isAwaited && t.Status.Held() && t.Attempt == l.Attempt && continuesBranch && s.Has(feature.DurableHolds) {
		l.Overlapped = true
	}
	s.SetDurableStep(&l, x)
	if !ok {
		return
	}
	m.addRunChangedEffect(t)
	if t.Status == state.Evicted && isAwaited && l.Hold == nil {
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
	l.Hold = nil
	s.SetDurableLog(l)
	m.deliverEvents(l.Task) // the replaced steps have freed their events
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
		// Events of the current attempt, such as a move of its pin, need the events before them under the same number.
		if s.Has(feature.DurableHolds) && len(t.Past) > 0 && t.Past[len(t.Past)-1].Attempt == t.Attempt {
			n.Past = t.Events()
		}
		n.Attempt += skipped
		l.Evictions += skipped
		if s.HoldOf(t) != nil {
			l.EvictedAttempt += skipped
		}
		s.SetTaskRun(&n)
		s.SetDurableLog(l)
	}
}
