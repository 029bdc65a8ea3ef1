package state

import (
	"fmt"
	"hash/fnv"
	"iter"
	"math"
	"slices"

	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/limitstate"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// slotBorrowerKeysOf returns the n index entries of a queued task run of a child run. The worker in the first one is the
// pinned worker of the run, or the worker that it prefers for its first assignment. There, the task run may use the slots
// of its parent task run.
//
// [View.NextBorrower] skips entries without requirements, which only show that the parent waits. A task run with a sticky
// key has such an entry while its key or a limit holds it back, and at its parent's worker if its key is on another one.
func (v View) slotBorrowerKeysOf(t *TaskRun) (keys [2]slotBorrowerKey, n int) {
	r, ok := v.Run(t.Run)
	if !ok || r.ParentTaskRun == "" {
		return keys, 0
	}
	k := slotBorrowerKey{r.PreferredWorker, r.ParentTaskRun, Requirements{}, t.QueueSeq, t.ID}
	keys = [2]slotBorrowerKey{k, k}
	p, isPinned := v.Pin(t.Run)
	if isPinned {
		keys[0].worker = p.Worker
	}
	if t.IsAssignable() {
		keys[0].needs = v.requirementsOf(t, isPinned)
	}
	if t.IsAssignable() && !isPinned && r.UsesKey() {
		// The worker may suit only some spaces, disks and amounts.
		keys[0].needs.labels += "/" + r.Sticky.ID.Space() + "/" + r.diskCohort() + v.KeyNeed(r.Sticky.ID).cohort()
	}
	switch {
	case keys[0].worker == "", !t.IsAssignable() && (t.Paused || !r.UsesKey()):
		return keys, 0
	case r.UsesKey() && k.worker != "" && k.worker != keys[0].worker:
		return keys, 2
	}
	return keys, 1
}

// indexTask sets the timer of a task run, and adds the task run to the indexes for its status.
func (s *State) indexTask(t *TaskRun) {
	s.setTimer(TaskTimer, t.Deadline, string(t.ID))
	switch {
	case t.Status.Held():
		tablesOf(s.View).heldTasks.Set(heldTaskKeyOf(t))
		s.indexBatchMember(t, 1)
	case t.Status == Blocked:
		s.indexEventConditions(t)
	case t.Status == Queued:
		s.enterQueue(t)
	case t.Status == Evicted:
		tablesOf(s.View).evictedTasks++
	case t.IsHeldInDoubt():
		tablesOf(s.View).tasksInDoubt.Set(tenantTaskKey{t.Tenant, t.ID})
	}
}

// enterQueue adds a queued task run to the queue of its pinned worker. If its run has no pin, it adds the task run to
// the queue of its cohort, which contains the task runs with the same requirements for a worker. Task runs that must not
// be assigned yet are in neither queue; see [TaskRun.IsAssignable].
func (s *State) enterQueue(t *TaskRun) {
	if t.Batch != nil && !t.WaitsForLimit {
		s.indexBatchWaiter(t, 1)
	}
	if t.Paused {
		tablesOf(s.View).pausedTasks.Set(s.pausedKeyOf(t))
	}
	s.indexBorrower(t, true)
	if !t.IsAssignable() {
		if k, ok := s.parkedTaskKeyOf(t); ok && s.isAffectedByWorkerLoss(k, t) { // if the pinned worker is lost, the run fails or moves
			tablesOf(s.View).affectedByLoss.Set(k)
		}
		return
	}
	if k, ok := s.parkedTaskKeyOf(t); ok {
		tablesOf(s.View).parked.Set(k)
		if s.isAffectedByWorkerLoss(k, t) {
			tablesOf(s.View).affectedByLoss.Set(k)
		}
		s.changeParkedCount(k, t, 1)
	} else {
		s.addToCohort(t)
	}
}

func (s *State) leaveQueue(t *TaskRun) {
	if t.Batch != nil && !t.WaitsForLimit {
		s.indexBatchWaiter(t, -1)
	}
	if t.Paused {
		tablesOf(s.View).pausedTasks.Delete(s.pausedKeyOf(t))
	}
	s.indexBorrower(t, false)
	if !t.IsAssignable() {
		if k, ok := s.parkedTaskKeyOf(t); ok && s.isAffectedByWorkerLoss(k, t) {
			tablesOf(s.View).affectedByLoss.Delete(k)
		}
		return
	}
	if k, ok := s.parkedTaskKeyOf(t); ok {
		if _, was := tablesOf(s.View).parked.Delete(k); was {
			if s.isAffectedByWorkerLoss(k, t) {
				tablesOf(s.View).affectedByLoss.Delete(k)
			}
			s.changeParkedCount(k, t, -1)
		}
	} else {
		s.removeFromCohort(t)
	}
}

// reindexTask updates the indexes after a change of a task run from old to t. When a worker starts a task, only the
// timer changes. This case is fast, because every task run passes through it.
func (s *State) reindexTask(old, t *TaskRun) {
	s.reindexLender(old, t)
	if old.Status.Held() && t.Status.Held() && heldTaskKeyOf(old) == heldTaskKeyOf(t) {
		s.updateTaskTimer(old, t)
		return
	}
	s.unindexTask(old)
	s.indexTask(t)
}

func (s *State) updateTaskTimer(old, t *TaskRun) {
	if old.Deadline == t.Deadline {
		return
	}
	s.stopTimer(TaskTimer, old.Deadline, string(old.ID))
	s.setTimer(TaskTimer, t.Deadline, string(t.ID))
}

func (s *State) unindexTask(t *TaskRun) {
	s.stopTimer(TaskTimer, t.Deadline, string(t.ID))
	switch {
	case t.Status.Held():
		tablesOf(s.View).heldTasks.Delete(heldTaskKeyOf(t))
		s.indexBatchMember(t, -1)
	case t.Status == Blocked:
		s.unindexEventConditions(t)
	case t.Status == Queued:
		s.leaveQueue(t)
	case t.Status == Evicted:
		tablesOf(s.View).evictedTasks--
	case t.IsHeldInDoubt():
		tablesOf(s.View).tasksInDoubt.Delete(tenantTaskKey{t.Tenant, t.ID})
	}
}

func (s *State) changeParkedCount(k parkedTaskKey, t *TaskRun, by int) {
	n, _ := tablesOf(s.View).parkedCounts.Get(k.worker)
	n.byQueue[k.list] += by
	if slices.ContainsFunc(s.Task(t).Slots, func(x definition.Slots) bool { return x.Type == definition.DefaultSlotType && x.Units > 0 }) {
		n.needingDefaultSlot += by
	}
	s.updateParkedGroups(&n, k, t, by)
	if n.total() == 0 {
		tablesOf(s.View).parkedCounts.Delete(k.worker)
	} else {
		tablesOf(s.View).parkedCounts.Set(k.worker, n)
	}
	s.updateSchedulerAttentionOf(k.worker)
}

func (s *State) updateSchedulerAttentionOf(id WorkerID) {
	if w, ok := s.Worker(id); ok {
		s.updateSchedulerAttention(w)
	}
}

func (v View) parkedTaskKeyOf(t *TaskRun) (parkedTaskKey, bool) {
	p, ok := v.Pin(t.Run)
	if !ok {
		return parkedTaskKey{}, false
	}
	list := parkSoft
	switch {
	case p.Strategy == definition.StrategyHard:
		list = parkHard
	case t.Overflow:
		list = parkOverflow
	}
	return parkedTaskKey{p.Worker, list, v.queuePositionOf(t)}, true
}

// isAffectedByWorkerLoss reports whether a queued task run belongs to a HARD run that would fail or lose its pin if the
// pinned worker were lost. Other HARD runs would wait for the worker to return. The affected task runs have their own
// index, so the loss of a worker is cheap even if many other task runs wait for it.
func (v View) isAffectedByWorkerLoss(k parkedTaskKey, t *TaskRun) bool {
	if k.list != parkHard {
		return false
	}
	r, ok := v.Run(t.Run)
	return ok && v.OnLost(r) != definition.OnLostWait
}

func (v View) cohortQueueKeyOf(t *TaskRun) cohortQueueKey {
	return cohortQueueKey{v.cohortOf(t), v.cohortPositionOf(t)}
}

// cohortPositionOf is like queuePositionOf, for the queue of a cohort. There, the runs of a displaced key wait further back.
func (v View) cohortPositionOf(t *TaskRun) queuePosition {
	k := queuePosition{seq: t.QueueSeq, task: t.ID}
	r, ok := v.Run(t.Run)
	if !ok {
		return k
	}
	k.priority = -r.Priority
	if r.Sticky != nil && r.Sticky.Displaced != nil {
		after := r.Sticky.Displaced.After
		k.seq, k.rank = after, math.MaxInt32-int32(min(after-t.QueueSeq, math.MaxInt32-1))
	}
	return k
}

func (v View) queuePositionOf(t *TaskRun) queuePosition {
	k := queuePosition{seq: t.QueueSeq, task: t.ID}
	if r, ok := v.Run(t.Run); ok {
		k.priority = -r.Priority
	}
	return k
}

// cohortOf returns the cohort of a task run. Task runs of the same cohort have the same requirements for a worker: they
// execute the same task of the same version, with the same labels from the trigger, the same space of sticky keys, the
// same disk for the key's folder, and the same [KeyNeed]. A HARD run whose pin was cleared gets a cohort of its own. Such a run may
// have fewer unfinished tasks than a new run. So a worker may exist for it, even if no worker can run all tasks of a new run.
func (v View) cohortOf(t *TaskRun) string {
	cohort := v.Task(t).Cohort
	if r, ok := v.Run(t.Run); ok {
		cohort += r.labelCohort
		if r.Sticky != nil {
			cohort += "/" + r.Sticky.Strategy.String() + "/" + r.Sticky.ID.Space()
		}
		if disk := r.diskCohort(); disk != "" {
			cohort += "/" + disk
		}
		if v.CountKeyNeeds() > 0 && r.UsesKey() {
			cohort += v.KeyNeed(r.Sticky.ID).cohort()
		}
		if r.Unpinned > 0 && len(r.Tasks) > 1 && v.StrategyOf(r) == definition.StrategyHard {
			cohort += "/" + string(r.ID)
		}
	}
	return cohort
}

// cohortOfLabels returns the part of a task run's cohort that depends on the labels from the trigger. It is computed once
// for each run, because every change of a task run needs it.
func cohortOfLabels(labels []LabelWish) string {
	if len(labels) == 0 {
		return ""
	}
	h := fnv.New64a()
	for i := range labels {
		_, _ = h.Write(codec.Encode(nil, &labels[i]))
		_, _ = h.Write([]byte{0})
	}
	return fmt.Sprintf("/%x", h.Sum64())
}

// WaitingHardTasks iterates over the queued task runs of a workflow to which its on_lost policy applies: their runs are
// pinned HARD and have no policy of their own. It includes task runs that also wait for a limit, a batch or the end of
// a pause.
func (v View) WaitingHardTasks(w WorkflowID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) {
		on := true
		v.eachParkedHardTask(w, func(t *TaskRun) bool {
			on = yield(t)
			return on
		})
		if on {
			v.eachHardTaskWaitingForLimit(w, yield)
			v.eachHardTaskWaitingForBatch(w, yield)
			v.eachPausedHardTask(w, yield)
		}
	}
}

func (v View) eachParkedHardTask(w WorkflowID, yield func(*TaskRun) bool) {
	tablesOf(v).parked.Scan(func(k parkedTaskKey) bool {
		t, _ := v.TaskRun(k.task)
		r, ok := v.Run(t.Run)
		return k.list != parkHard || !ok || r.Workflow != w || r.OnLost != definition.OnLostUnset || yield(t)
	})
}

// eachHardTaskWaitingForLimit visits the task runs of [View.WaitingHardTasks] that wait for a limit, ordered by worker.
func (v View) eachHardTaskWaitingForLimit(w WorkflowID, yield func(*TaskRun) bool) {
	tablesOf(v).claimEntries.Ascend(claimIndexEntry{key: MarkWorker}, func(k claimIndexEntry) bool {
		if k.role != hardPinnedRole {
			return false
		}
		c, _ := tablesOf(v).claims.Get(k.claim)
		r, ok := v.Run(c.Run)
		if !ok || r.Workflow != w || r.OnLost != definition.OnLostUnset {
			return true
		}
		for _, id := range r.Tasks {
			if t, _ := v.TaskRun(id); t.Status == Queued && t.WaitsForLimit && v.BlockingClaim(t) == c && !yield(t) {
				return false
			}
		}
		return true
	})
}

// eachHardTaskWaitingForBatch visits the task runs of [View.WaitingHardTasks] that wait for their batch.
func (v View) eachHardTaskWaitingForBatch(w WorkflowID, yield func(*TaskRun) bool) {
	tablesOf(v).batches.EachQueue(func(at limitstate.BatchQueue, n limitstate.BatchCounts) bool {
		for _, t := range v.FirstInBatchQueue(at, n.Waiters) {
			r, _ := v.Run(t.Run)
			if k, ok := v.parkedTaskKeyOf(t); ok && k.list == parkHard && !t.Batch.Leads && r.Workflow == w && r.OnLost == definition.OnLostUnset && !yield(t) {
				return false
			}
		}
		return true
	})
}

// reindexAffectedByLoss updates the index of [View.AffectedByLoss] after the workflow's policy for lost workers has
// changed.
func (s *State) reindexAffectedByLoss(w WorkflowID) {
	for t := range s.WaitingHardTasks(w) {
		if k, _ := s.parkedTaskKeyOf(t); s.isAffectedByWorkerLoss(k, t) {
			tablesOf(s.View).affectedByLoss.Set(k)
		} else {
			tablesOf(s.View).affectedByLoss.Delete(k)
		}
	}
}

// AffectedByLoss iterates over the queued task runs of HARD runs that would fail or lose their pin if their pinned
// worker w were lost. Other HARD runs would wait for it. The state must not change during the iteration.
func (v View) AffectedByLoss(w WorkerID) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachAffectedByLoss(w, yield) }
}

func (v View) eachAffectedByLoss(w WorkerID, yield func(*TaskRun) bool) {
	tablesOf(v).affectedByLoss.Ascend(parkedTaskKey{worker: w, queuePosition: queuePosition{priority: frontPriority}}, func(k parkedTaskKey) bool {
		if k.worker != w {
			return false
		}
		t, ok := v.TaskRun(k.task)
		return !ok || yield(t)
	})
}

// AnyAffectedByLoss reports whether there are any task runs that [View.AffectedByLoss] returns for some worker.
//
//go:noinline
func (v View) AnyAffectedByLoss() bool { return tablesOf(v).affectedByLoss.Len() > 0 }

// SlotLender returns the worker on which a queued task run may use the slots of its parent task run, and the ID of the
// parent. The worker is empty if the task run cannot use such slots.
func (v View) SlotLender(t *TaskRun) (WorkerID, TaskRunID) {
	keys, _ := v.slotBorrowerKeysOf(t)
	return keys[0].worker, keys[0].parent
}

// ParentsWaitingAt returns up to limit task runs with queued children that have a sticky strategy or key. Either the task
// run is on worker w, or a child waits for w.
func (v View) ParentsWaitingAt(w WorkerID, limit int) (out []TaskRunID) {
	for at := (slotBorrowerKey{worker: w}); len(out) < limit; {
		k, ok := tablesOf(v).slotBorrowers.First(at)
		if !ok || k.worker != w {
			break
		}
		out, at.parent = append(out, k.parent), k.parent+"\x00"
	}
	return out
}

// QueuedChildren returns up to limit of the queued task runs because of which [View.ParentsWaitingAt] returns parent for
// worker w. Those that can't use the slots of parent come first.
func (v View) QueuedChildren(w WorkerID, parent TaskRunID, limit int) (out []*TaskRun) {
	tablesOf(v).slotBorrowers.Ascend(slotBorrowerKey{worker: w, parent: parent}, func(k slotBorrowerKey) bool {
		if k.worker != w || k.parent != parent {
			return false
		}
		out = append(out, v.MustTaskRun(k.task))
		return len(out) < limit
	})
	return out
}

// NextBorrower returns a queued task run that may use the slots of parent on its worker, and its requirements. It is
// the oldest task run with the next requirements after the given ones. The task run is nil if there are no more.
func (v View) NextBorrower(parent *TaskRun, after Requirements) (*TaskRun, Requirements) {
	k, ok := tablesOf(v).slotBorrowers.First(slotBorrowerKey{worker: parent.Worker, parent: parent.ID, needs: after.successor()})
	if !ok || k.worker != parent.Worker || k.parent != parent.ID {
		return nil, Requirements{}
	}
	t, _ := v.TaskRun(k.task)
	return t, k.needs
}
