package state

import (
	"cmp"
	"iter"
	"strings"

	"github.com/limpet-dev/limpet/fsm/table"
)

// This file contains the methods with which the scheduler finds queued task runs and free workers.

// Cursor is the position at which the next pass of the scheduler continues. In each pass, the scheduler visits two
// lists: the workers for which pinned task runs wait, and the cohorts of other task runs, which have the same
// requirements. A pass takes a limited number of steps, so it may not reach the end. A zero Cursor as the argument
// means that the scheduler begins at the start of both lists. As the result, it means that no work is left.
type Cursor struct{ Workers, Cohorts CursorPosition }

// CursorPosition is the position in one of the two lists of a [Cursor].
type CursorPosition struct {
	// Worker is the last worker for which the scheduler has tried all pinned task runs. Visit is how far it has got
	// with the next worker.
	Worker WorkerID
	Visit  VisitPosition
	// Head is the first task run of the last cohort that the scheduler has visited. A cohort contains the task runs with
	// the same requirements.
	Head QueueHead
	// RemainingRounds is how often the scheduler must still reach the end of the list, until it has visited all
	// entries since the last change of the state. Then Done is true.
	RemainingRounds int
	Done            bool
}

// VisitPosition is the position in the task runs that wait for one worker. The zero value is the start.
type VisitPosition struct {
	// Stage identifies the kind of task runs that the scheduler was examining.
	Stage uint8
	// Skip is how many task runs at the front of the queue the scheduler has tried.
	Skip int
	// Lender is the parent task run among whose children the scheduler was searching.
	Lender TaskRunID
	// After identifies the last group of task runs that the scheduler has tried.
	After Requirements
}

// AtStart reports whether the position is the start of the list.
func (t CursorPosition) AtStart() bool {
	return t.Worker == "" && t.Visit == VisitPosition{} && t.Head == QueueHead{}
}

// AfterChange returns the cursor to use after a change of the state. The entries that the scheduler has already visited
// must be visited again.
func (c Cursor) AfterChange() Cursor {
	for _, t := range []*CursorPosition{&c.Workers, &c.Cohorts} {
		if t.Done = false; !t.AtStart() {
			t.RemainingRounds = 2
		}
	}
	return c
}

// HasWork reports whether the scheduler may be able to assign a queued task run. This is the case if
// [View.NextServedCohort] returns a cohort, or [View.NextWorkerToVisit] a worker.
//
//go:noinline
func (v View) HasWork() bool {
	return tablesOf(v).servedHeads.Len() > 0 || tablesOf(v).workersToVisit.Len() > 0
}

// NextWorkerToVisit returns the next worker that the scheduler should visit, because it may be able to assign task runs
// that are pinned to this worker, or child runs of task runs there. after is the worker that the scheduler visited
// last.
func (v View) NextWorkerToVisit(after WorkerID) (*Worker, bool) {
	var found *Worker
	tablesOf(v).workersToVisit.Ascend(after, func(id WorkerID, _ struct{}) bool {
		if id == after {
			return true
		}
		found, _ = tablesOf(v).workers.Get(id)
		return found == nil
	})
	return found, found != nil
}

// Parked iterates over the task runs that wait for a worker because their runs are pinned to it, either HARD or SOFT.
// It returns them by priority and age, and begins with SOFT task runs that may already run on other workers. The state
// must not change during the iteration.
func (v View) Parked(w WorkerID, hard bool) iter.Seq[*TaskRun] {
	return func(yield func(*TaskRun) bool) { v.eachParked(w, hard, yield) }
}

func (v View) eachParked(w WorkerID, hard bool, yield func(*TaskRun) bool) {
	lists := []parkedQueue{parkOverflow, parkSoft}
	if hard {
		lists = []parkedQueue{parkHard}
	}
	for _, l := range lists {
		on := true
		tablesOf(v).parked.Ascend(parkedTaskKey{worker: w, list: l, queuePosition: queuePosition{priority: frontPriority}}, func(k parkedTaskKey) bool {
			if k.worker != w || k.list != l {
				return false
			}
			t, ok := tablesOf(v).tasks().Get(k.task)
			on = !ok || yield(t)
			return on
		})
		if !on {
			return
		}
	}
}

// QueueHead is the first task run of a cohort, with the values that determine the order of cohorts. A cohort is a queue
// of task runs that have the same requirements for a worker.
type QueueHead struct {
	Cohort   string
	Priority int32
	Rank     int32 // orders the calls of a displaced key, which share their Seq; otherwise 0
	Seq      Seq
	Task     TaskRunID
}

// Before reports whether h comes before o. A higher priority comes first, then an older run.
func (h QueueHead) Before(o QueueHead) bool {
	return cmp.Or(cmp.Compare(o.Priority, h.Priority), cmp.Compare(h.Seq, o.Seq), cmp.Compare(h.Rank, o.Rank), strings.Compare(h.Cohort, o.Cohort)) < 0
}

// CohortHead returns the first queued task run of a cohort, which contains the task runs with the same requirements for a
// worker.
func (v View) CohortHead(cohort string) (QueueHead, bool) {
	k, ok := v.firstOfCohort(cohort)
	return newQueueHead(k), ok
}

// NextCohort returns the first task run of the cohort that follows the given one in the scheduler's order. For the
// zero QueueHead, it returns the first task run of the first cohort.
func (v View) NextCohort(after QueueHead) (QueueHead, bool) {
	served, anyServed := v.NextServedCohort(after)
	if other, ok := nextHead(&tablesOf(v).unservedHeads, after); ok && (!anyServed || other.Before(served)) {
		return other, true
	}
	return served, anyServed
}

// NextServedCohort is like [View.NextCohort], but skips cohorts whose action or required labels no connected and active
// worker has.
func (v View) NextServedCohort(after QueueHead) (QueueHead, bool) {
	return nextHead(&tablesOf(v).servedHeads, after)
}

func nextHead(heads *table.Index[cohortQueueKey], after QueueHead) (found QueueHead, ok bool) {
	from := cohortQueueKey{cohort: after.Cohort, queuePosition: queuePosition{priority: -after.Priority, rank: after.Rank, seq: after.Seq}}
	if after == (QueueHead{}) {
		from.priority = frontPriority
	}
	heads.Ascend(from, func(k cohortQueueKey) bool {
		found = newQueueHead(k)
		ok = after.Before(found) || after == (QueueHead{})
		return !ok
	})
	return found, ok
}

func newQueueHead(k cohortQueueKey) QueueHead {
	return QueueHead{k.cohort, -k.priority, k.rank, k.seq, k.task}
}

// Profiles iterates over the groups of equal workers that support an action.
func (v View) Profiles(t TenantID, action string) iter.Seq[*Profile] {
	return func(yield func(*Profile) bool) { v.eachProfile(t, action, yield) }
}

func (v View) eachProfile(t TenantID, action string, yield func(*Profile) bool) {
	tablesOf(v).profilesByAction.Ascend(profileActionKey{tenant: t, action: action}, func(k profileActionKey) bool {
		if k.tenant != t || k.action != action {
			return false
		}
		p, ok := tablesOf(v).profiles.Get(k.profile)
		return !ok || yield(p)
	})
}

// FreeWorkers iterates over the workers of a profile (a group of equal workers) that have free slots, least loaded
// first. Workers that have lost their leases too often are the scheduler's last choice for some time. If quiet is true,
// FreeWorkers returns only these, and otherwise only the others.
func (v View) FreeWorkers(p *Profile, quiet bool) iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) { v.eachFreeWorker(p, quiet, yield) }
}

func (v View) eachFreeWorker(p *Profile, unreliableOnes bool, yield func(*Worker) bool) {
	from := int64(0)
	if unreliableOnes {
		from = unreliableWorkerLoad
	}
	tablesOf(v).freeWorkers.Ascend(freeWorkerKey{profile: profileKey(p.Key), load: from}, func(k freeWorkerKey) bool {
		isPastReliableOnes := !unreliableOnes && k.load >= unreliableWorkerLoad
		if string(k.profile) != p.Key || isPastReliableOnes {
			return false
		}
		w, ok := tablesOf(v).workers.Get(k.worker)
		return !ok || yield(w)
	})
}

// HasFree reports whether any worker of the profile, which is a group of equal workers, has free slots.
func (v View) HasFree(p *Profile) (found bool) {
	tablesOf(v).freeWorkers.Ascend(freeWorkerKey{profile: profileKey(p.Key)}, func(k freeWorkerKey) bool {
		found = string(k.profile) == p.Key
		return false
	})
	return found
}

// Wishes returns the labels that a task run requires or prefers. Labels from the trigger replace the labels of the
// task.
func (v View) Wishes(t *TaskRun) []LabelWish {
	r, _ := tablesOf(v).runs().Get(t.Run)
	return v.WishesOf(v.Task(t), r)
}
