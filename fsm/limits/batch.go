package limits

import (
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The task runs of a batch task wait in batch queues; see [limitstate.BatchQueue]. A batch is due when it is full, or
// when one of its task runs has waited long enough. Then the first task run of the queue becomes its leader. Only the
// leader is visible to the scheduler. The command that assigns the leader to a worker also assigns the others. So a
// batch reserves nothing while it waits, and it grows while all workers are busy.

const (
	// maxBatchBytes limits the size of the message that assigns a batch to a worker. SDKs receive messages of up to 4
	// MiB.
	maxBatchBytes = 3_500_000
	// batchMemberOverhead is how much each task run adds to the message that assigns a batch to a worker, in bytes. It
	// doesn't include the payloads.
	batchMemberOverhead = 512
	// maxSkippedForBatch limits how many task runs of a queue are skipped when a batch is put together. A task run is
	// skipped if one of its limits has no room for it, or if its run can't use the worker.
	maxSkippedForBatch = 64
)

// newBatchMember returns the field Batch for a task run that begins to wait for other task runs to join its batch. It
// returns nil if the task is not a batch task.
func (l *Limiter) newBatchMember(t *state.TaskRun, def *definition.Task) *limitstate.BatchMember {
	if def.Batch == nil {
		return nil
	}
	member := &limitstate.BatchMember{Bytes: l.messageBytes(t, def), WaitsUntil: l.st.Now().Add(def.Batch.Interval)}
	if c, ok := l.st.Claim(limitstate.TaskRunClaim(t.ID)); ok {
		member.Group = c.BatchGroup
	}
	return member
}

// messageBytes returns an upper estimate of the bytes that a task run adds to the message that assigns its batch.
func (l *Limiter) messageBytes(t *state.TaskRun, def *definition.Task) int64 {
	r := l.st.MustRun(t.Run)
	bytes := batchMemberOverhead + len(r.Input) + len(r.FilterPayload) + len(def.UserData) + t.CondBytes()
	for _, i := range def.Parents {
		parent := l.st.MustTaskRun(r.Tasks[i])
		bytes += len(l.st.Task(parent).Name) + len(parent.Output)
	}
	return int64(bytes)
}

// BatchTimerFired handles the deadline of a task run in a batch queue. If the task run has waited long enough for
// others to join its batch, the batch is due. If it belongs to a SOFT run and has also waited long enough for the
// pinned worker, it moves to a queue for any worker.
func (l *Limiter) BatchTimerFired(t *state.TaskRun) {
	s, task, member := l.st, *t, *t.Batch
	task.Batch = &member
	if member.WaitsUntil <= s.Now() {
		member.WaitsUntil = 0
	}
	if !t.Overflow && l.isSoft(t) && l.canStartBatch(t) && l.shouldUseAnyWorker(t) {
		task.Overflow, member.Leads = true, false
	}
	task.Deadline = l.host.NextDeadline(&task)
	s.SetTaskRun(&task)
}

// shouldUseAnyWorker reports whether a batch member of a SOFT run stops waiting for the pinned worker at its deadline.
// It keeps waiting while the stream of this worker is interrupted, because the worker may return.
func (l *Limiter) shouldUseAnyWorker(t *state.TaskRun) bool {
	waitedForWorker := t.Batch.WaitsUntil == 0 // the wait for the batch had ended at an earlier deadline
	pin, pinned := l.st.Pin(t.Run)
	if !pinned {
		return waitedForWorker
	}
	w, known := l.st.Worker(pin.Worker)
	if !known {
		return true
	}
	mayReturn := w.Lease.State == state.LeaseSuspect && !w.Unavailable()
	return !mayReturn && (waitedForWorker || !l.host.CanAccept(w, t))
}

func (l *Limiter) isSoft(t *state.TaskRun) bool {
	v := l.st.MustVersion(t.Version)
	return v.Sticky == definition.StrategySoft
}

// canStartBatch reports whether one more batch can start in the batch group of a task run. The definition of the task
// limits how many batches of a group run at the same time.
func (l *Limiter) canStartBatch(t *state.TaskRun) bool {
	return l.st.RunningBatches(l.st.BatchQueueOf(t).Group) < int(l.st.Task(t).Batch.MaxRuns)
}

func (l *Limiter) chooseBatchLeaders(queues []limitstate.BatchQueue) {
	for _, queue := range queues {
		l.chooseBatchLeader(queue)
	}
}

// chooseBatchLeader makes the first task run of a queue its leader if the next batch can start now. Otherwise, the
// queue has no leader.
func (l *Limiter) chooseBatchLeader(queue limitstate.BatchQueue) {
	s, counts := l.st, l.st.BatchCounts(queue)
	if counts.Waiters == 0 {
		return
	}
	first := s.FirstInBatchQueue(queue, 1)[0]
	due := counts.TimedOut > 0 || counts.Waiters >= int(s.Task(first).Batch.MaxSize) || counts.Bytes > maxBatchBytes
	if w, known := s.Worker(state.WorkerID(queue.Worker)); queue.Worker != "" && (!known || w.Unavailable()) {
		if l.isSoft(first) {
			l.moveToAnyWorker(s.FirstInBatchQueue(queue, counts.Waiters))
			return
		}
		due = true // don't wait for more task runs, because a draining worker may accept no later batch
	}
	leader := state.TaskRunID("")
	if due && l.canStartBatch(first) {
		leader = first.ID
	}
	for former, ok := s.BatchLeader(queue, leader); ok; former, ok = s.BatchLeader(queue, leader) {
		s.SetTaskRun(withLeads(former, false))
	}
	if leader != "" && !first.Batch.Leads {
		s.SetTaskRun(withLeads(first, true))
	}
}

// moveToAnyWorker moves task runs to batch queues for any worker, because the pinned worker of their SOFT runs is
// unavailable.
func (l *Limiter) moveToAnyWorker(tasks []*state.TaskRun) {
	for _, t := range tasks {
		moved := withLeads(t, false)
		moved.Overflow = true
		moved.Deadline = l.host.NextDeadline(moved)
		l.st.SetTaskRun(moved)
	}
}

// withLeads returns a copy of a task run with a new value of Batch.Leads.
func withLeads(t *state.TaskRun, leads bool) *state.TaskRun {
	task, member := *t, *t.Batch
	member.Leads, task.Batch = leads, &member
	return &task
}

// FillBatch offers the other task runs in the queue of a leader that is being assigned, in the order of the queue,
// until the batch is full. add reports whether the task run has joined the batch; if so, add must have called
// [Limiter.TakePlaces] for it.
func (l *Limiter) FillBatch(leader *state.TaskRun, add func(*state.TaskRun) bool) {
	s := l.st
	maxSize := int(s.Task(leader).Batch.MaxSize)
	size, bytes := 1, leader.Batch.Bytes
	for _, t := range s.FirstInBatchQueue(s.BatchQueueOf(leader), maxSize+maxSkippedForBatch) {
		if t.ID == leader.ID {
			continue
		}
		if size >= maxSize || bytes+t.Batch.Bytes > maxBatchBytes {
			return
		}
		if add(t) {
			size, bytes = size+1, bytes+t.Batch.Bytes
		}
	}
}

// AssignedBatchMember returns the field Batch for a task run that is being assigned in a batch of size task runs. The
// leader occupies the slots for the whole batch.
func AssignedBatchMember(t, leader *state.TaskRun, size int) *limitstate.BatchMember {
	member := *t.Batch
	member.WaitsUntil, member.Leads, member.SharesSlots = 0, false, t.ID != leader.ID
	member.Batch, member.Size = ids.Derive(string(leader.ID), "batch/"+itoa(leader.Attempt)), int32(size)
	return &member
}
