package state

import (
	"cmp"
	"iter"
	"strings"
)

// The task runs at the front of a worker's queue may be unable to start, for example because they need slots of another
// type. The scheduler must find the later ones that can start, without reading the whole queue in each log entry. So a
// long queue has a second index, which groups its task runs by their requirements. If the first task run of a group
// can't start, the others can't either.

// LongQueue is the number of task runs that can wait for a worker before they are also grouped by their requirements.
const LongQueue = 64

// Requirements is equal for task runs that need the same from a worker. The zero value comes before all others.
type Requirements struct {
	task   string // identifies the task and the version of its workflow
	labels string // identifies the labels that the trigger asks for
	// isBound is true if the task run can't choose another worker at the moment.
	isBound bool
}

func (r Requirements) compare(o Requirements) int {
	if r.isBound != o.isBound {
		if o.isBound {
			return -1
		}
		return 1
	}
	return cmp.Or(strings.Compare(r.task, o.task), strings.Compare(r.labels, o.labels))
}

// successor returns the lowest value that comes after r.
func (r Requirements) successor() Requirements {
	r.labels += "\x00"
	return r
}

func (v View) requirementsOf(t *TaskRun, isBound bool) Requirements {
	out := Requirements{task: v.Task(t).Cohort, isBound: isBound}
	if r, ok := v.Run(t.Run); ok {
		out.labels = r.labelCohort
	}
	return out
}

// parkedGroupKey orders the task runs that wait for a worker by their requirements, and then as in the worker's queue.
type parkedGroupKey struct {
	worker WorkerID
	hard   bool
	needs  Requirements
	queuePosition
}

func lessParkedGroup(a, b parkedGroupKey) bool {
	if a.worker != b.worker {
		return a.worker < b.worker
	}
	if a.hard != b.hard {
		return a.hard
	}
	if a.needs != b.needs {
		return a.needs.compare(b.needs) < 0
	}
	return a.before(b.queuePosition)
}

func (v View) parkedGroupKeyOf(k parkedTaskKey, t *TaskRun) parkedGroupKey {
	return parkedGroupKey{k.worker, k.list == parkHard, v.requirementsOf(t, k.list != parkOverflow), k.queuePosition}
}

// updateParkedGroups is called after t has entered (by is 1) or left (by is -1) the queue of its worker. n contains the
// new counts of the worker. Once a queue is grouped, it stays so until it is empty, because a queue whose length stays
// near the limit would otherwise be grouped again and again.
func (s *State) updateParkedGroups(n *parkedTaskCounts, k parkedTaskKey, t *TaskRun, by int) {
	tables := tablesOf(s.View)
	switch {
	case n.isGrouped && by > 0:
		tables.parkedGroups.Set(s.parkedGroupKeyOf(k, t))
	case n.isGrouped:
		tables.parkedGroups.Delete(s.parkedGroupKeyOf(k, t))
	case n.total() > LongQueue:
		n.isGrouped = true
		tables.parked.Ascend(parkedTaskKey{worker: k.worker, queuePosition: queuePosition{priority: frontPriority}}, func(other parkedTaskKey) bool {
			if other.worker != k.worker {
				return false
			}
			waiting, _ := s.TaskRun(other.task)
			tables.parkedGroups.Set(s.parkedGroupKeyOf(other, waiting))
			return true
		})
	}
}

// ParkedHead is the first of the task runs that wait for a worker and have the same requirements.
type ParkedHead struct{ key parkedGroupKey }

// Task returns the ID of the task run.
func (h ParkedHead) Task() TaskRunID { return h.key.task }

// Requirements returns the requirements of the group.
func (h ParkedHead) Requirements() Requirements { return h.key.needs }

// Compare orders two heads of the same queue as [View.Parked] orders their task runs.
func (h ParkedHead) Compare(o ParkedHead) int {
	switch {
	case h.key.needs.isBound != o.key.needs.isBound:
		return h.key.needs.compare(o.key.needs)
	case h.key.before(o.key.queuePosition):
		return -1
	case o.key.before(h.key.queuePosition):
		return 1
	}
	return 0
}

// ParkedHeads iterates over the groups of task runs that are pinned to a worker, either HARD or SOFT, beginning with
// the group after the given requirements. It returns nothing unless more than [LongQueue] task runs wait for the worker.
func (v View) ParkedHeads(w WorkerID, hard bool, after Requirements) iter.Seq[ParkedHead] {
	return func(yield func(ParkedHead) bool) {
		if v.CountParked(w) <= LongQueue {
			return
		}
		for {
			h, ok := v.firstParkedHead(w, hard, after.successor())
			if !ok || !yield(h) {
				return
			}
			after = h.key.needs
		}
	}
}

// CurrentHead returns the task run that is now the first in the group of h. It returns false if the group is empty.
func (v View) CurrentHead(h ParkedHead) (ParkedHead, bool) {
	now, ok := v.firstParkedHead(h.key.worker, h.key.hard, h.key.needs)
	return now, ok && now.key.needs == h.key.needs
}

func (v View) firstParkedHead(w WorkerID, hard bool, from Requirements) (ParkedHead, bool) {
	k, ok := tablesOf(v).parkedGroups.First(parkedGroupKey{w, hard, from, queuePosition{priority: frontPriority}})
	return ParkedHead{k}, ok && k.worker == w && k.hard == hard
}

// MayFitParked reports whether the free slots of a worker may be enough for one of the task runs that wait for it.
func (v View) MayFitParked(w *Worker) bool {
	n, _ := tablesOf(v).parkedCounts.Get(w.ID)
	return w.mayFitParked(n)
}
