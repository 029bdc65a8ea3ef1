package state

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state/codec"
	"github.com/limpet-dev/limpet/fsm/taskevent"
)

// TaskRun is one task of one run, with all its attempts.
type TaskRun struct {
	ID      TaskRunID
	Run     RunID
	Tenant  TenantID
	Version VersionID
	Index   int // index in Version.Tasks

	// Fields of small types are next to each other to save memory. There are millions of task runs, and each change
	// copies one.

	Status Status
	// Overflow is true if the task run of a SOFT run has waited long enough for its pinned worker, or for a worker with
	// room for all tasks of the run. It may then run on any worker.
	Overflow bool
	// Released is true if the task has given back its slots with ReleaseSlot and continues to run on its worker.
	Released bool
	// WaitsForLimit is true if the task run is queued but must not be assigned, because a limit has no room for it.
	WaitsForLimit bool
	// Paused is true if the task run is queued but must not be assigned, because its workflow is paused.
	Paused bool
	// WaitsForKey is true if the task run is queued but must not be assigned, because its run has the stage [KeyDeferred].
	WaitsForKey bool
	// Commits is true if the latest attempt is a call of a stored class, so that its completion needs a commit.
	Commits bool
	// HasNewFence is true if no run had completed with Fence before the latest attempt; see [Binding.HasNewFence].
	HasNewFence bool
	// IsSpent is true if a call that runs at most once has failed, although its method may have had its effect. The calls
	// above it inherit this when they fail or are cancelled.
	IsSpent bool
	// LostWorkers counts the attempts of a call that have ended with their worker's lease, up to a small limit. Since level 10.
	LostWorkers uint8
	// KeyState tells the latest attempt whether its worker has the state of the sticky key. It is 0 without a key.
	KeyState KeyState
	// Cause is the reason why the task run has failed, or was cancelled or skipped.
	Cause cause.End
	// Attempt is the number of the current or next attempt, from 0. SDKs call it retry_count. Reports with an earlier
	// number are rejected.
	Attempt int32
	// Failures is the number of attempts that have failed because of the task. They count towards the task's retries.
	// Requeues is the number of attempts that ended for other reasons, such as a lost worker.
	Failures int32
	Requeues int32
	// Reassignments counts towards the task's own limit on lost attempts. It stays 0 if the task has no such limit.
	Reassignments int32
	// Waiting is the number of parents that are not final.
	Waiting int32

	// Worker and Epoch identify the worker that holds the task run, or the last worker that held it.
	Worker WorkerID
	Epoch  int64
	Fence  int64  // the fence of the sticky key for the latest attempt, or 0
	Reason string // the scheduler's reason for choosing the worker

	// QueueSeq is the position of the run in the list of runs. It determines the order of queues.
	QueueSeq Seq
	// Deadline is the time of the only timer that the task run has, or 0. Its meaning depends on the status. For a
	// queued task run, it is the schedule timeout, or the end of the wait for the pinned worker or for other task runs
	// of a batch. For an assigned one, it is the time by which the worker must report the start, and for a running one,
	// the execution timeout. During a backoff, it is the start of the next attempt. For a blocked task run, it is the
	// end of its next sleep, and for an evicted one, the end of the pause of its hold.
	Deadline Instant
	// ScheduleBy is the time by which the task run must be assigned.
	ScheduleBy Instant
	// DelayedUntil is the time until which the draining worker of its parent doesn't accept the queued task run, or 0.
	DelayedUntil Instant
	// ExecuteBy is the time by which the attempt must end.
	ExecuteBy Instant
	// Timeout is the execution timeout of the attempt, with all extensions. It is 0 until the attempt starts, and below
	// level 7.
	Timeout time.Duration

	Output []byte // JSON, if completed
	// Error is the text with which the worker or a caller has explained the end of the task run. Why is the reason if
	// the cluster ended it. Both may be empty.
	Error string
	Why   *cause.Reason

	QueuedAt     Instant
	QueuedWall   int64
	AssignedWall int64
	StartedWall  int64
	FinishedWall int64

	// Conds contains the states of the task's conditions, in the same order. It is empty until the parents have ended.
	Conds []Cond
	// LentTo is the task run that uses the slots of this task run. Lender is the task run whose slots this task run uses:
	// its parent, or with sticky keys any waiting task run. Both are usually empty.
	LentTo TaskRunID
	Lender TaskRunID
	// Past contains the events of earlier attempts. It also contains events of the latest attempt, unless the other
	// fields describe them.
	Past taskevent.List
	// Batch is nil if the task is not a batch task.
	Batch *limitstate.BatchMember
	// Times is nil unless the worker of a class has reported them with the end of the latest attempt.
	Times *CallTimes
}

// MarkStarted records the time at which the worker started the task, unless it is known. The report about the end of a
// short task can arrive before the report about its start.
func (t *TaskRun) MarkStarted(wall int64) {
	if t.StartedWall == 0 {
		t.StartedWall = wall
	}
}

// taskPayloadBytes returns the total size of the task run's fields of variable length, in bytes.
func (t *TaskRun) taskPayloadBytes() int {
	return len(t.Output) + len(t.Error) + t.Why.Size() + t.CondBytes() + t.Past.Size()
}

// TakesSlots reports whether the worker counts the slots of the task run as used.
func (t *TaskRun) TakesSlots() bool {
	return t.Status.Held() && !t.Released && t.LentTo == "" && (t.Batch == nil || !t.Batch.SharesSlots)
}

// Fields implements codec.Object.
func (t *TaskRun) Fields(c *codec.Codec) {
	codec.Str(c, 1, &t.ID)
	codec.Str(c, 2, &t.Run)
	codec.Name(c, 3, &t.Tenant)
	codec.Name(c, 4, &t.Version)
	codec.Num(c, 5, &t.Index)
	codec.Num(c, 6, &t.Status)
	codec.Num(c, 7, &t.Attempt)
	codec.Num(c, 8, &t.Failures)
	codec.Num(c, 9, &t.Requeues)
	codec.Num(c, 10, &t.Waiting)
	codec.Name(c, 11, &t.Worker)
	codec.Num(c, 12, &t.Epoch)
	codec.Name(c, 13, &t.Reason)
	codec.Num(c, 14, &t.QueueSeq)
	codec.Flag(c, 15, &t.Overflow)
	codec.Num(c, 16, &t.Deadline)
	codec.Num(c, 17, &t.ScheduleBy)
	codec.Num(c, 18, &t.ExecuteBy)
	codec.Raw(c, 19, &t.Output)
	codec.Str(c, 20, &t.Error)
	codec.Num(c, 21, &t.QueuedAt)
	codec.Num(c, 22, &t.QueuedWall)
	codec.Num(c, 23, &t.AssignedWall)
	codec.Num(c, 24, &t.StartedWall)
	codec.Num(c, 25, &t.FinishedWall)
	codec.Subs(c, 26, &t.Conds)
	codec.Flag(c, 27, &t.Released)
	codec.Str(c, 28, &t.LentTo)
	codec.Str(c, 29, &t.Lender)
	codec.Num(c, 30, &t.Cause)
	codec.Subs(c, 31, (*[]taskevent.Event)(&t.Past))
	codec.Opt(c, 32, &t.Why)
	codec.Flag(c, 33, &t.WaitsForLimit)
	codec.Opt(c, 34, &t.Batch)
	codec.Flag(c, 35, &t.Paused)
	codec.Num(c, 36, &t.Timeout)
	codec.Flag(c, 37, &t.WaitsForKey)
	codec.Num(c, 38, &t.KeyState)
	codec.Num(c, 39, &t.Fence)
	codec.Num(c, 40, &t.Reassignments)
	codec.Num(c, 41, &t.DelayedUntil)
	codec.Flag(c, 42, &t.Commits)
	codec.Flag(c, 43, &t.HasNewFence)
	codec.Opt(c, 44, &t.Times)
	codec.Flag(c, 45, &t.IsSpent)
	codec.Num(c, 46, &t.LostWorkers)
}

// Task returns the definition of the task that a task run executes.
func (v View) Task(t *TaskRun) *definition.Task {
	if version, ok := v.Version(t.Version); ok && t.Index < len(version.Tasks) {
		return &version.Tasks[t.Index]
	}
	return &definition.Task{}
}

// WishesOf returns the labels that a task requires or prefers in a run. Labels from the trigger replace the labels of
// the task.
func (v View) WishesOf(def *definition.Task, r *Run) []LabelWish {
	if len(r.Labels) > 0 {
		return r.Labels
	}
	return def.Labels
}

// SetTaskRun stores a task run. The caller must not change it afterwards.
func (s *State) SetTaskRun(t *TaskRun) {
	old, had := tablesOf(s.View).tasks().Set(t.ID, t)
	more := t.taskPayloadBytes()
	if had {
		more -= old.taskPayloadBytes()
	}
	tablesOf(s.View).payloadBytes += more
	if more != 0 && s.hasLiveRun(t) {
		s.addLiveUsage(t.Tenant, 0, more)
	}
	if !had {
		s.indexTask(t)
		return
	}
	s.reindexTask(old, t)
}

// Events returns the history of the task run, ordered by attempt.
func (t *TaskRun) Events() taskevent.List {
	a := taskevent.Attempt{Number: t.Attempt, Worker: string(t.Worker), Queued: t.QueuedWall, Assigned: t.AssignedWall, Started: t.StartedWall}
	if t.Batch != nil {
		a.InBatch, a.Batch = true, int(t.Batch.Size)
	}
	if t.Status.Final() {
		a.End = taskevent.Event{Kind: taskevent.Completed + taskevent.Kind(t.Status-Completed), Cause: t.Cause, Wall: t.FinishedWall, Text: t.Error, Why: t.Why}
	}
	return t.Past.With(a)
}

// A run stores about maxRunEvents events, which its task runs share equally. But each task run can store at least
// minTaskEvents and at most maxTaskEvents.
const (
	maxRunEvents  = 1000
	maxTaskEvents = 100
	minTaskEvents = 12
)

// AddTaskEvents adds events to the history of the current attempt. The caller must own t. Events that the fields of t
// already describe, such as its assignment, must not be added.
func (s *State) AddTaskEvents(t *TaskRun, events ...taskevent.Event) {
	for i := range events {
		e := &events[i]
		e.Attempt, e.Wall, e.Text = t.Attempt, tablesOf(s.View).stamp.Wall, refusal.Clip(e.Text, refusal.MaxText)
	}
	r, _ := tablesOf(s.View).runs().Get(t.Run)
	t.Past = t.Past.Add(min(maxTaskEvents, max(minTaskEvents, maxRunEvents/len(r.Tasks))), events...)
}

// NextAttempt stores the history of the current attempt, adds events at its end, and begins the next attempt. The
// caller must own t.
func (s *State) NextAttempt(t *TaskRun, events ...taskevent.Event) {
	t.Error = refusal.Clip(t.Error, refusal.MaxText)
	t.Past = t.Events()
	s.AddTaskEvents(t, events...)
	t.Attempt++
	t.QueuedWall, t.AssignedWall, t.StartedWall, t.Times = 0, 0, 0, nil
}
