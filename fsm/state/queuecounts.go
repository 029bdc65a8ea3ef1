package state

import (
	"iter"
	"math"
)

// endOfQueue is a position behind all task runs of a queue.
var endOfQueue = queuePosition{priority: math.MaxInt32} //nolint:gochecknoglobals // never changed

// QueueCounts contains numbers of task runs in a queue.
type QueueCounts struct {
	// HigherPriority and Older count the task runs that are served before a given one: because of a higher priority, or
	// because their run is older. All is the length of the queue.
	HigherPriority, Older, All int
}

// CountCohortQueue returns the number of task runs that wait in a cohort, which is a queue of task runs with the same
// requirements. It also returns how many of them are served before t. The task run t may wait in another cohort.
//
//go:noinline
func (v View) CountCohortQueue(cohort string, t *TaskRun) QueueCounts {
	at := func(k queuePosition) int { return tablesOf(v).waiting.Rank(cohortQueueKey{cohort, k}) }
	return countInQueue(at, v.queuePositionOf(t))
}

// CountParkedQueue returns the number of task runs that wait for a worker because their runs are pinned to it, and how
// many of them are served before t. hard selects either HARD or SOFT runs. SOFT task runs that may already run on other
// workers are served first.
//
//go:noinline
func (v View) CountParkedQueue(w WorkerID, hard bool, t *TaskRun) (out QueueCounts) {
	lists := []parkedQueue{parkSoft, parkOverflow}
	if hard {
		lists = []parkedQueue{parkHard}
	}
	for _, l := range lists {
		n := countInQueue(func(k queuePosition) int { return tablesOf(v).parked.Rank(parkedTaskKey{w, l, k}) }, v.queuePositionOf(t))
		if l == parkSoft && t.Overflow {
			n.HigherPriority, n.Older = 0, 0
		}
		if l == parkOverflow && !t.Overflow {
			n.HigherPriority, n.Older = 0, n.All
		}
		out = out.plus(n)
	}
	return out
}

func (w QueueCounts) plus(n QueueCounts) QueueCounts {
	return QueueCounts{w.HigherPriority + n.HigherPriority, w.Older + n.Older, w.All + n.All}
}

func countInQueue(at func(queuePosition) int, own queuePosition) QueueCounts {
	first := at(queuePosition{priority: frontPriority})
	same := at(queuePosition{priority: own.priority})
	return QueueCounts{HigherPriority: same - first, Older: at(own) - same, All: at(endOfQueue) - first}
}

// CohortOf returns the cohort in which the task run waits, or would wait if its run had no pin. Task runs of a cohort have
// the same requirements for a worker.
//
//go:noinline
func (v View) CohortOf(t *TaskRun) string { return v.cohortOf(t) }

// Waiters iterates over the queued task runs of a cohort, in the order in which they are served. A cohort contains the
// task runs with the same requirements for a worker. The state must not change during the iteration.
func (v View) Waiters(cohort string) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachWaiter(cohort, yield) }
}

// OldestInCohort returns the time since which the oldest task run of a cohort has been waiting. It checks only the first
// task run of each priority. These belong to the oldest runs, but another task run may have waited longer.
//
//go:noinline
func (v View) OldestInCohort(cohort string) Instant {
	since, from := v.Now(), int32(frontPriority)
	for {
		k, ok := tablesOf(v).waiting.First(cohortQueueKey{cohort, queuePosition{priority: from}})
		if !ok || k.cohort != cohort {
			return since
		}
		if t, ok := tablesOf(v).tasks().Get(k.task); ok {
			since = min(since, t.QueuedAt)
		}
		from = k.priority + 1
	}
}

func (v View) eachWaiter(cohort string, yield func(*TaskRun) bool) {
	tablesOf(v).waiting.Ascend(cohortQueueKey{cohort: cohort, queuePosition: queuePosition{priority: frontPriority}}, func(k cohortQueueKey) bool {
		if k.cohort != cohort {
			return false
		}
		t, ok := tablesOf(v).tasks().Get(k.task)
		return !ok || yield(t)
	})
}

// WorkersWithParked iterates over the workers for which pinned task runs wait, ordered by ID, with the number of these
// task runs. The state may no longer contain the worker.
func (v View) WorkersWithParked() iter.Seq2[WorkerID, int] {
	return func(yield func(WorkerID, int) bool) { v.eachWorkerWithParked(yield) }
}

func (v View) eachWorkerWithParked(yield func(WorkerID, int) bool) {
	tablesOf(v).parkedCounts.Scan(func(id WorkerID, n parkedTaskCounts) bool { return yield(id, n.total()) })
}

// CountParked returns the number of task runs that wait for a worker because their runs are pinned to it.
//
//go:noinline
func (v View) CountParked(w WorkerID) int {
	n, _ := tablesOf(v).parkedCounts.Get(w)
	return n.total()
}

// TaskRuns iterates over all task runs, ordered by ID.
func (v View) TaskRuns() iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachTaskRun(yield) }
}

func (v View) eachTaskRun(yield func(*TaskRun) bool) {
	tablesOf(v).tasks().Scan(func(_ TaskRunID, t *TaskRun) bool { return yield(t) })
}

// CountHeld returns the number of task runs that a worker holds. It does not visit them.
//
//go:noinline
func (v View) CountHeld(w WorkerID) int {
	return tablesOf(v).heldTasks.Rank(heldTaskKey{worker: w + "\x00"}) - tablesOf(v).heldTasks.Rank(heldTaskKey{worker: w})
}

// CountPinned returns the number of live runs that are pinned to a worker. It does not visit them.
//
//go:noinline
func (v View) CountPinned(w WorkerID) int {
	return tablesOf(v).pinnedRuns.Rank(pinKey{worker: w + "\x00"}) - tablesOf(v).pinnedRuns.Rank(pinKey{worker: w})
}
