package state

import (
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/limitstate"
)

// IsAssignable reports whether the scheduler looks for a worker for a queued task run. It doesn't while a limit, a key or
// a pause holds the task run back. In a batch, it looks only for a worker for the leader, which the others follow.
func (t *TaskRun) IsAssignable() bool {
	return !t.WaitsForLimit && !t.Paused && !t.WaitsForKey && (t.Batch == nil || t.Batch.Leads)
}

// BatchQueueOf returns the queue in which a task run waits for a batch.
//
//go:noinline
func (v View) BatchQueueOf(t *TaskRun) (queue limitstate.BatchQueue) {
	r, _ := v.Run(t.Run)
	queue.Group, queue.Labels = v.Task(t).Cohort+"\x00"+t.Batch.Group, r.labelCohort
	if p, ok := v.Pin(t.Run); ok && (p.Strategy == definition.StrategyHard || !t.Overflow) {
		queue.Worker = string(p.Worker)
	}
	return queue
}

// indexBatchWaiter adds a queued task run to its batch queue if by is 1, and removes it if by is -1.
func (s *State) indexBatchWaiter(t *TaskRun, by int) {
	k, queue := s.queuePositionOf(t), s.BatchQueueOf(t)
	changeBatches(s, func(all *limitstate.Batches) {
		all.AddWaiter(limitstate.BatchWaiter{
			BatchQueue: queue, QueuePosition: limitstate.QueuePosition{Priority: -k.priority, Seq: uint64(k.seq), ID: string(t.ID)},
			Bytes: t.Batch.Bytes, TimedOut: t.Batch.WaitsUntil == 0, Leads: t.Batch.Leads,
		}, by)
	})
	s.addPendingChange(MarkBatch + queue.Key())
}

// indexBatchMember adds an assigned task run to its running batch if by is 1, and removes it if by is -1.
func (s *State) indexBatchMember(t *TaskRun, by int) {
	if t.Batch != nil {
		group := s.BatchQueueOf(t).Group
		wasFull := s.isBatchGroupFull(t, group)
		changeBatches(s, func(all *limitstate.Batches) { all.AddMember(group, t.Batch.Batch, string(t.ID), by) })
		// The other queues of the group depend only on whether another batch may start.
		if s.isBatchGroupFull(t, group) != wasFull || !s.Has(feature.FewerQueueChecks) {
			s.addPendingChange(MarkGroup + group)
		}
	}
}

// isBatchGroupFull reports whether as many batches of a group are running as the task of t allows.
func (v View) isBatchGroupFull(t *TaskRun, group string) bool {
	batch := v.Task(t).Batch
	return batch != nil && v.RunningBatches(group) >= int(batch.MaxRuns)
}

// changeBatches calls do, which may change the batches of the state. It isn't a method, because signatures of State's
// methods must not contain the types of tables; see [View].
func changeBatches(s *State, do func(all *limitstate.Batches)) {
	all := tablesOf(s.View).batches
	if all == nil {
		all = limitstate.NewBatches()
	}
	do(all)
	if all.Empty() {
		all = nil
	}
	tablesOf(s.View).batches = all
}

// BatchCounts returns the number and the total size of the task runs in a batch queue.
//
//go:noinline
func (v View) BatchCounts(queue limitstate.BatchQueue) limitstate.BatchCounts {
	return tablesOf(v).batches.Count(queue)
}

// RunningBatches returns the number of running batches whose task runs have this group key.
//
//go:noinline
func (v View) RunningBatches(group string) int { return tablesOf(v).batches.Running(group) }

// BatchQueuesOf returns the batch queues of a group.
//
//go:noinline
func (v View) BatchQueuesOf(group string) []limitstate.BatchQueue {
	return tablesOf(v).batches.QueuesOfGroup(group)
}

// BatchQueuesFor returns the batch queues whose task runs are pinned to a worker.
//
//go:noinline
func (v View) BatchQueuesFor(worker string) []limitstate.BatchQueue {
	return tablesOf(v).batches.QueuesForWorker(worker)
}

// BatchLeader returns the task run that leads the next batch of a queue: the scheduler looks for a worker only for this
// task run, and the others follow it. BatchLeader ignores the task run with the ID other. So callers can find an
// earlier leader after they have chosen a new one.
//
//go:noinline
func (v View) BatchLeader(queue limitstate.BatchQueue, other TaskRunID) (*TaskRun, bool) {
	id, _ := tablesOf(v).batches.Leader(queue, string(other))
	return v.TaskRun(TaskRunID(id))
}

// FirstInBatchQueue returns up to limit task runs from the front of a batch queue.
//
//go:noinline
func (v View) FirstInBatchQueue(queue limitstate.BatchQueue, limit int) (out []*TaskRun) {
	tablesOf(v).batches.EachWaiter(queue, func(id string) bool {
		if len(out) < limit {
			t, _ := v.TaskRun(TaskRunID(id))
			out = append(out, t)
		}
		return len(out) < limit
	})
	return out
}

// BatchIsRunning reports whether a worker still holds task runs of a batch.
//
//go:noinline
func (v View) BatchIsRunning(batch string) bool { return tablesOf(v).batches.IsRunning(batch) }

// BatchMembers returns the IDs of all task runs in a running batch.
//
//go:noinline
func (v View) BatchMembers(batch string) []string { return tablesOf(v).batches.Members(batch) }
