package state

import (
	"iter"
	"math"

	"github.com/limpet-dev/limpet/fsm/definition"
)

// This file counts queued task runs and pins for statistics. It counts index entries, and reads only the first few
// objects of each queue.

// QueueSummary describes a queue of task runs. They have either the same requirements for a worker (a cohort), or runs
// that are pinned to the same worker.
type QueueSummary struct {
	// Worker is the pinned worker. It is empty if the runs are not pinned. Hard is true if the runs are pinned HARD.
	Worker WorkerID
	Hard   bool
	Count  int
	// First contains the first task runs of the queue.
	First []*TaskRun
}

// QueueSummaries iterates over all queues. The field First of each summary contains up to maxFirst task runs. Its array
// is reused for the next queue.
func (v View) QueueSummaries(maxFirst int) iter.Seq[QueueSummary] {
	return func(yield func(QueueSummary) bool) { v.eachQueueSummary(maxFirst, yield) }
}

// MaxQueueSummaries returns an upper bound of the number of queues, in constant time.
//
//go:noinline
func (v View) MaxQueueSummaries() int {
	return tablesOf(v).servedHeads.Len() + tablesOf(v).unservedHeads.Len() + 2*tablesOf(v).parkedCounts.Len()
}

func (v View) eachQueueSummary(maxFirst int, yield func(QueueSummary) bool) {
	var l QueueSummary
	on := true
	end := func(next QueueSummary) bool {
		if l.Count > 0 {
			on = yield(l)
		}
		next.First = l.First[:0]
		l = next
		return on
	}
	add := func(id TaskRunID) {
		if l.Count++; len(l.First) < maxFirst {
			if t, ok := tablesOf(v).tasks().Get(id); ok {
				l.First = append(l.First, t)
			}
		}
	}
	cohort := ""
	tablesOf(v).waiting.Scan(func(k cohortQueueKey) bool {
		if k.cohort != cohort && !end(QueueSummary{}) {
			return false
		}
		cohort = k.cohort
		add(k.task)
		return true
	})
	if !on || !end(QueueSummary{}) {
		return
	}
	tablesOf(v).parked.Scan(func(k parkedTaskKey) bool {
		if hard := k.list == parkHard; (k.worker != l.Worker || hard != l.Hard) && !end(QueueSummary{Worker: k.worker, Hard: hard}) {
			return false
		}
		add(k.task)
		return true
	})
	if on {
		end(QueueSummary{})
	}
}

// WorkerPins contains the number of live runs that are pinned to a worker.
type WorkerPins struct {
	Worker WorkerID
	// Soft and Hard are exact if the worker has no more pins than [View.PinsByWorker] reads. Otherwise, only their sum
	// is exact, and the shares are estimated from the first pins.
	Soft, Hard int
}

// PinsByWorker iterates over the workers to which live runs are pinned. It reads up to maxPins pins of each worker, and
// estimates the numbers for workers with more pins.
func (v View) PinsByWorker(maxPins int) iter.Seq[WorkerPins] {
	return func(yield func(WorkerPins) bool) { v.eachWorkerPins(maxPins, yield) }
}

func (v View) eachWorkerPins(maxPins int, yield func(WorkerPins) bool) {
	var at WorkerID
	count, looked, hard := 0, 0, 0
	end := func() bool {
		if count == 0 {
			return true
		}
		n := WorkerPins{Worker: at, Hard: hard}
		if looked > 0 {
			n.Hard = (count*hard + looked/2) / looked
		}
		n.Soft = count - n.Hard
		return yield(n)
	}
	on := true
	tablesOf(v).pinnedRuns.Scan(func(k pinKey) bool {
		if k.worker != at {
			if on = end(); !on {
				return false
			}
			at, count, looked, hard = k.worker, 0, 0, 0
		}
		if count++; looked < maxPins {
			if p, ok := tablesOf(v).pins().Get(k.run); ok {
				if looked++; p.Strategy == definition.StrategyHard {
					hard++
				}
			}
		}
		return true
	})
	if on {
		end()
	}
}

// WorkflowNames returns the names of up to limit workflows, of all tenants.
//
//go:noinline
func (v View) WorkflowNames(limit int) (names []string) {
	tablesOf(v).workflows.Scan(func(_ WorkflowID, w *Workflow) bool {
		if len(names) == limit {
			return false
		}
		names = append(names, w.Name)
		return true
	})
	return names
}

// RunEnd is the position of a run in the order in which runs have ended. This order is the same on all nodes.
type RunEnd struct {
	At  Instant
	Run RunID
}

// EndOf returns the position of a finished run.
func EndOf(r *Run) RunEnd { return RunEnd{r.FinishedAt, r.ID} }

// Before reports whether e comes before o.
func (e RunEnd) Before(o RunEnd) bool { return e.At < o.At || (e.At == o.At && e.Run < o.Run) }

// VisitEndedBefore calls visit for the runs in memory that have ended before a position, latest first, until visit returns
// false.
//
//go:noinline
func (v View) VisitEndedBefore(before RunEnd, visit func(*Run) bool) {
	k := timedObjectKey{before.At, string(before.Run)}
	tablesOf(v).finishedRuns.Descend(k, func(x timedObjectKey) bool { return x == k || visit(v.MustRun(RunID(x.id))) })
}

// TasksOf returns the task runs of a run.
func (v View) TasksOf(r *Run) []*TaskRun {
	tasks := make([]*TaskRun, 0, len(r.Tasks))
	for _, id := range r.Tasks {
		if t, ok := v.TaskRun(id); ok {
			tasks = append(tasks, t)
		}
	}
	return tasks
}

// EndedAfter returns up to limit runs in memory that have ended after a position, earliest first.
func (v View) EndedAfter(after RunEnd, limit int) (out []*Run) {
	k := timedObjectKey{after.At, string(after.Run)}
	tablesOf(v).finishedRuns.Ascend(k, func(x timedObjectKey) bool {
		if r, ok := tablesOf(v).runs().Get(RunID(x.id)); ok && x != k {
			out = append(out, r)
		}
		return len(out) < limit
	})
	return out
}

// maxOldestWaitQueues limits how many queues of each kind [View.OldestWait] searches for the oldest waiting task run.
const maxOldestWaitQueues = 2000

// OldestWait returns the time since which the oldest task run has been waiting for a worker, a limit or a batch. It
// returns false if none waits. It checks only the first task run of each queue, so it can miss an older one with a
// lower priority.
//
//go:noinline
func (v View) OldestWait() (since Instant, waits bool) {
	looked := 0
	look := func(id TaskRunID) bool {
		if t, ok := tablesOf(v).tasks().Get(id); ok && (!waits || t.QueuedAt < since) {
			since, waits = t.QueuedAt, true
		}
		looked++
		return looked < maxOldestWaitQueues
	}
	v.eachHead(func(head QueueHead) bool { return look(head.Task) })
	looked = 0
	tablesOf(v).parkedCounts.Scan(func(w WorkerID, _ parkedTaskCounts) bool {
		on := true
		for _, l := range []parkedQueue{parkHard, parkOverflow, parkSoft} {
			k, ok := tablesOf(v).parked.First(parkedTaskKey{worker: w, list: l, queuePosition: queuePosition{priority: frontPriority}})
			if ok && k.worker == w && k.list == l {
				on = look(k.task)
			}
		}
		return on
	})
	looked = 0
	for l := range v.LimitSummaries(1) {
		if !look(l.First[0].ID) {
			break
		}
	}
	return since, waits
}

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
	return countInQueue(at, v.cohortPositionOf(t))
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

// RunCounts contains the number of runs in memory for each status.
type RunCounts [Skipped + 1]int

// CountRuns returns the numbers of a tenant's runs by status. It visits the runs of all tenants.
//
//go:noinline
func (v View) CountRuns(t TenantID) (out RunCounts) {
	tablesOf(v).runs().Scan(func(_ RunID, r *Run) bool {
		if r.Tenant == t {
			out[r.Status]++
		}
		return true
	})
	return out
}

// PinCount contains the number of live runs that are pinned to a worker, by strategy.
type PinCount struct {
	Worker     WorkerID
	Soft, Hard int
}

// CountPins returns the number of a tenant's pinned live runs for each worker that has any, ordered by worker. It
// visits the pins of all tenants.
//
//go:noinline
func (v View) CountPins(t TenantID) (out []PinCount) {
	tablesOf(v).pinnedRuns.Scan(func(k pinKey) bool {
		p, ok := tablesOf(v).pins().Get(k.run)
		if !ok || p.Tenant != t {
			return true
		}
		if n := len(out); n == 0 || out[n-1].Worker != k.worker {
			out = append(out, PinCount{Worker: k.worker})
		}
		at := &out[len(out)-1]
		if p.Strategy == definition.StrategyHard {
			at.Hard++
		} else {
			at.Soft++
		}
		return true
	})
	return out
}

// RunsBefore visits the runs before a position in the list of runs, newest first. If the position is 0, it visits all
// runs. It stops when visit returns false.
//
//go:noinline
func (v View) RunsBefore(place Seq, visit func(*Run) bool) {
	each := func(_ Seq, id RunID) bool {
		r, ok := tablesOf(v).runs().Get(id)
		return !ok || visit(r)
	}
	if place == 0 {
		tablesOf(v).runOrder.Reverse(each)
		return
	}
	tablesOf(v).runOrder.Descend(place, func(at Seq, id RunID) bool { return at == place || each(at, id) })
}

// PinsAfter visits the pins of live runs that follow the pin of run r to worker w, ordered by worker and run. It stops
// when visit returns false.
//
//go:noinline
func (v View) PinsAfter(w WorkerID, r RunID, visit func(*Pin) bool) {
	after := pinKey{w, r}
	tablesOf(v).pinnedRuns.Ascend(after, func(k pinKey) bool {
		p, ok := tablesOf(v).pins().Get(k.run)
		return k == after || !ok || visit(p)
	})
}

// SpawnedRuns returns up to limit runs that a task run has spawned.
//
//go:noinline
func (v View) SpawnedRuns(parent TaskRunID, limit int) (out []*Run) {
	v.visitSpawnedRuns(parent, func(_ string, id RunID) {
		if r, ok := v.Run(id); ok && len(out) < limit {
			out = append(out, r)
		}
	})
	return out
}
