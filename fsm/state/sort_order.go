package state

import "github.com/limpet-dev/limpet/fsm/table"

// This file contains the keys of derived indexes. Each type is followed by a function that defines its order. These
// functions compare only as many fields as necessary. This saves time, because the text of a string is not in the same
// place in memory as the key.

// heldTaskKey orders task runs by the worker that holds them.
type heldTaskKey struct {
	worker  WorkerID
	task    TaskRunID
	attempt int32 // not part of the order; see [View.AssignedAttempts]
}

func heldTaskKeyOf(t *TaskRun) heldTaskKey { return heldTaskKey{t.Worker, t.ID, t.Attempt} }

func lessHeldTask(a, b heldTaskKey) bool {
	if a.worker != b.worker {
		return a.worker < b.worker
	}
	return a.task < b.task
}

// pinKey orders live runs by the worker that they are pinned to.
type pinKey struct {
	worker WorkerID
	run    RunID
}

func lessPin(a, b pinKey) bool {
	if a.worker != b.worker {
		return a.worker < b.worker
	}
	return a.run < b.run
}

// queuePosition is the position of a task run in a queue.
type queuePosition struct {
	priority int32 // negated, so that high priorities come first
	rank     int32 // orders the calls of a displaced key, which share their seq; otherwise 0
	seq      Seq
	task     TaskRunID
}

// frontPriority is less than the negated priority of any task run. So a search for a position with this priority finds
// the front of the queue.
const frontPriority = -1 << 30

func (a queuePosition) before(b queuePosition) bool {
	if a.priority != b.priority {
		return a.priority < b.priority
	}
	if a.seq != b.seq {
		return a.seq < b.seq
	}
	if a.rank != b.rank {
		return a.rank < b.rank
	}
	return a.task < b.task
}

// cohortQueueKey orders queued task runs without a pin by cohort. All task runs of a cohort have the same requirements for
// a worker.
type cohortQueueKey struct {
	cohort string
	queuePosition
}

func lessInCohort(a, b cohortQueueKey) bool {
	if a.cohort != b.cohort {
		return a.cohort < b.cohort
	}
	return a.before(b.queuePosition)
}

// lessCohortHead is the order in which the scheduler visits the cohorts, which are the queues of task runs with the same
// requirements. a and b are the first task runs of two cohorts. The higher priority comes first, and then the older
// run.
func lessCohortHead(a, b cohortQueueKey) bool {
	if a.priority != b.priority {
		return a.priority < b.priority
	}
	if a.seq != b.seq {
		return a.seq < b.seq
	}
	if a.rank != b.rank {
		return a.rank < b.rank
	}
	return a.cohort < b.cohort
}

// parkedQueue is one of the three queues of a worker for pinned task runs.
type parkedQueue uint8

const (
	parkHard     parkedQueue = iota // HARD: can run only on this worker
	parkSoft                        // SOFT: still waits for this worker
	parkOverflow                    // SOFT: has waited long enough and may run on any worker
)

// parkedTaskKey orders parked task runs. They are queued for the worker that their run is pinned to.
type parkedTaskKey struct {
	worker WorkerID
	list   parkedQueue
	queuePosition
}

func lessParkedTask(a, b parkedTaskKey) bool {
	if a.worker != b.worker {
		return a.worker < b.worker
	}
	if a.list != b.list {
		return a.list < b.list
	}
	return a.before(b.queuePosition)
}

// parkedTaskCounts counts the task runs that wait for one worker.
type parkedTaskCounts struct {
	byQueue            [3]int
	needingDefaultSlot int  // task runs of all queues that need a slot of the default type
	isGrouped          bool // whether the index parkedGroups contains the task runs
}

func (p parkedTaskCounts) total() int {
	return p.byQueue[parkHard] + p.byQueue[parkSoft] + p.byQueue[parkOverflow]
}

// slotBorrowerKey orders the queued task runs of child runs by the worker where their parent task run may lend them its
// slots.
type slotBorrowerKey struct {
	worker WorkerID
	parent TaskRunID
	needs  Requirements
	seq    Seq
	task   TaskRunID
}

func lessSlotBorrower(a, b slotBorrowerKey) bool {
	if a.worker != b.worker {
		return a.worker < b.worker
	}
	if a.parent != b.parent {
		return a.parent < b.parent
	}
	if a.needs != b.needs {
		return a.needs.compare(b.needs) < 0
	}
	if a.seq != b.seq {
		return a.seq < b.seq
	}
	return a.task < b.task
}

// eventConditionKey orders the conditions that wait for an event by tenant and event key.
type eventConditionKey struct {
	tenant TenantID
	key    string
	task   TaskRunID
	cond   int
}

func lessEventCondition(a, b eventConditionKey) bool {
	if a.tenant != b.tenant {
		return a.tenant < b.tenant
	}
	if a.key != b.key {
		return a.key < b.key
	}
	if a.task != b.task {
		return a.task < b.task
	}
	return a.cond < b.cond
}

// timedObjectKey orders objects by a time that depends on the index. For example, this is the end of a run, or the time
// at which a lost worker is deleted.
type timedObjectKey struct {
	at Instant
	id string
}

func lessTimedObject(a, b timedObjectKey) bool {
	if a.at != b.at {
		return a.at < b.at
	}
	return a.id < b.id
}

// freeWorkerKey orders workers with free slots by profile, and then by load. The workers of a profile have the same
// actions, labels and slots.
type freeWorkerKey struct {
	profile profileKey
	load    int64
	last    Seq
	worker  WorkerID
}

func lessFreeWorker(a, b freeWorkerKey) bool {
	if a.profile != b.profile {
		return a.profile < b.profile
	}
	if a.load != b.load {
		return a.load < b.load
	}
	if a.last != b.last {
		return a.last < b.last
	}
	return a.worker < b.worker
}

// profileActionKey orders the profiles of workers (see [Profile]) by the actions that they support.
type profileActionKey struct {
	tenant  TenantID
	action  string
	profile profileKey
}

func lessProfileAction(a, b profileActionKey) bool {
	if a.tenant != b.tenant {
		return a.tenant < b.tenant
	}
	if a.action != b.action {
		return a.action < b.action
	}
	return a.profile < b.profile
}

// first returns the first entry of an index whose object still exists, together with this object. It deletes the
// entries before it, so that later calls need not check them again.
func first[K, V any](x table.Index[K], object func(K) (V, bool)) (k K, of V, ok bool) {
	for {
		if k, ok = x.Min(); !ok {
			return k, of, false
		}
		if of, ok = object(k); ok {
			return k, of, true
		}
		x.Delete(k)
	}
}
