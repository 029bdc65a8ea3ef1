package state

import (
	"iter"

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
