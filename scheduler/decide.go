package scheduler

import (
	"container/heap"
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// MaxAssignments limits the commands that one call of [Decide] adds: assignments, and results of expressions. After a
// call that reaches the limit, there may be more to assign.
const MaxAssignments = 1024

// Reasons for the choice of a worker, as stored in [state.TaskRun.Reason].
const (
	// ReasonPinned means that the run is pinned to the worker.
	ReasonPinned = "PINNED"
	// ReasonPinMoved means that the run's pinned worker is lost or draining, and that the pin has moved to this worker.
	ReasonPinMoved = "PIN_MOVED"
	// ReasonOverflow means that the run's pinned worker was full or paused. The pin stays there.
	ReasonOverflow = "OVERFLOW"
	// ReasonParent means that a child run starts on the worker of its parent task run.
	ReasonParent = "PARENT_WORKER"
	// ReasonLabels means that the worker had the highest score for the preferred labels.
	ReasonLabels = "LABEL_WEIGHT"
	// ReasonLeastLoaded means that the worker was the least loaded eligible one.
	ReasonLeastLoaded = "LEAST_LOADED"
)

// Decide evaluates the expressions that the draft's commands need, if they are cheap, and adds the assignments that are
// possible now. It adds up to [MaxAssignments] commands to the draft. It is a pure function: the same state and cursor
// produce the same commands. Each choice takes the earlier ones into account, because the draft already includes them.
//
// The number of steps of one call is limited, however many task runs wait. A call starts at the cursor from and returns
// the cursor for the next call. A zero cursor means that nothing is left to do.
func Decide(draft *fsm.Draft, from state.Cursor) (next state.Cursor) {
	return decide(draft, from, maxDecideSteps, draft.Questions())
}

// Plan returns the commands that the scheduler would add to an empty log entry now. It evaluates open conditions, and
// then calls [Decide] until nothing is left to do or about MaxAssignments commands were added.
func Plan(v state.View) []fsm.Command {
	draft := fsm.Fork(v).Draft(state.Stamp{Instant: v.Now(), Wall: v.Wall()})
	assignUntilDone(draft, func() bool { return draft.Len() >= MaxAssignments })
	return draft.Entry().Commands
}

// assignUntilDone evaluates the open conditions, and then assigns task runs in several steps until nothing is left to
// do. It calls shouldStop after each step, and stops early if the result is true.
func assignUntilDone(draft *fsm.Draft, shouldStop func() bool) {
	questions := draft.View().Questions(MaxAssignments, func(*state.Case) bool { return true })
	for at := decide(draft, state.Cursor{}, maxDecideSteps, questions); at != (state.Cursor{}) && !shouldStop(); {
		at = decide(draft, at, maxDecideSteps, nil)
	}
}

func decide(draft *fsm.Draft, from state.Cursor, steps int, questions []state.Question) (next state.Cursor) {
	d := &decider{draft: draft, view: draft.View()}
	d.evaluateConditions(questions)
	if !d.view.HasWork() {
		return state.Cursor{}
	}
	queuedAndAdded := d.countQueued() + d.addedCommands
	var seen [2]bool
	if !from.Workers.Done {
		d.remainingSteps = steps
		next.Workers, seen[0] = d.assignPinned(from.Workers)
	}
	if !from.Classes.Done {
		d.remainingSteps = steps
		heads, last, end := d.selectClasses(from.Classes.Head)
		next.Classes, seen[1] = state.CursorPosition{Head: last}, end
		d.remainingSteps = steps
		d.assignClasses(heads)
	}
	slices.Sort(d.usedWorkers)
	d.remainingSteps = steps
	for _, id := range slices.Compact(d.usedWorkers) { // waiting child runs may now be able to use the slots of their parents on these workers
		if _, all := d.lendSlots(id, state.VisitPosition{}); !all && d.addedCommands > 0 {
			d.incomplete = true
		}
	}
	// Each assignment removes a task run from the queues. If more are left, an assignment has queued another one, for
	// example a cleanup run on the worker that a run has left. This call may have passed its queue before.
	if left := d.countQueued(); left > 0 && left+d.addedCommands > queuedAndAdded {
		d.incomplete = true
	}
	next.Workers, next.Classes = d.nextPosition(from.Workers, next.Workers, seen[0]), d.nextPosition(from.Classes, next.Classes, seen[1])
	if next.Workers.Done && next.Classes.Done {
		return state.Cursor{}
	}
	return next
}

type decider struct {
	draft         *fsm.Draft
	view          state.View // the state after the commands of the draft
	addedCommands int
	budget
	// candidatesByAction caches the groups of equal workers in which a worker has free slots, by tenant and action.
	// During a call of Decide, workers only get fuller, so a group without free slots is not checked again. Otherwise,
	// many waiting task runs and many groups of workers would delay every log entry.
	candidatesByAction map[candidatesKey]*candidates
	// lastCandidatesKey and lastCandidates are the entry of candidatesByAction that was used last, because the next
	// task run often needs the same one.
	lastCandidatesKey candidatesKey
	lastCandidates    *candidates
	// candidatesByRequirements caches the groups of equal workers that can run all tasks of a run. It is for runs that
	// need a single worker for all of their tasks.
	candidatesByRequirements map[runRequirements]*candidates
	// lastRunCandidates is the entry of candidatesByRequirements that was used last, because the next run often needs
	// the same one.
	lastRunCandidates cachedRunCandidates
	// rankings contains the rankings of groups of equal workers, by the class of the task runs that they are for.
	rankings map[string][]*ranking
	// missingSlots records, for each group of equal workers, the latest request for slots that none of its workers had
	// room for. Workers with several types of slots usually have some free ones, so each search would visit them all.
	missingSlots map[*state.Profile][]definition.Slots
	// abandonedRuns contains each run with a task run that found no worker in this call of Decide. The other task runs
	// with the same requirements were skipped then; see abandonClass.
	abandonedRuns map[state.RunID]bool
	// usedWorkers lists the workers to which this call of Decide has tried to assign something.
	usedWorkers []state.WorkerID
}

// candidatesKey is the key of candidatesByAction. Task runs with the same key can run on the same workers, apart from
// the labels that they require.
type candidatesKey struct {
	tenant state.TenantID
	action string
}

// countQueued returns the number of task runs that wait only for a worker.
func (d *decider) countQueued() int {
	n := d.view.Counts()
	return n.Queued + n.Parked
}

func (d *decider) reachedMaxAssignments() bool { return d.addedCommands >= MaxAssignments }

// tryCommand adds a command to the draft if the command is valid there. It reports whether it was added.
func (d *decider) tryCommand(cmd fsm.Command) bool {
	if d.draft.Try(cmd) != nil {
		return false
	}
	d.addedCommands++
	return true
}

// assign adds an assignment to the draft. It reports whether the state machine accepted it.
func (d *decider) assign(t *state.TaskRun, w *state.Worker, reason string) bool {
	if n := len(d.usedWorkers); n == 0 || d.usedWorkers[n-1] != w.ID {
		d.usedWorkers = append(d.usedWorkers, w.ID)
	}
	return d.tryCommand(fsm.NewAssign(t, w, reason, reason == ReasonPinMoved))
}

// selectClasses returns the first task run of each class that this call of Decide can afford to examine. A class
// contains the task runs with the same requirements. Half of the steps are for the classes with the highest priority,
// and the other half for the classes after from, where the previous call ended. So classes that find no worker never
// block the others forever. last is the last class that was read. end is true if no classes follow it.
func (d *decider) selectClasses(from state.QueueHead) (q classQueue, last state.QueueHead, end bool) {
	first, half := from == state.QueueHead{}, d.remainingSteps/2
	for {
		if !first && d.remainingSteps <= half && last.Before(from) {
			last = from
		}
		if d.remainingSteps <= 0 && (first || from.Before(last)) { // stop only after this call has got further than the previous one
			return q, last, false
		}
		h, ok := d.view.NextServedClass(last)
		if !ok {
			return q, state.QueueHead{}, true
		}
		if t, ok := d.view.TaskRun(h.Task); ok {
			d.spend(d.searchCost(t, true))
		}
		q, last = append(q, h), h
	}
}

// assignClasses assigns task runs of the given classes, the class with the highest priority first. All task runs of a
// class have the same requirements. So if the first one finds no worker, the others of the class are skipped. q is
// sorted, so it already is a valid heap.
func (d *decider) assignClasses(q classQueue) {
	for q.Len() > 0 && !d.reachedMaxAssignments() && !d.isExhausted() {
		head := q[0]
		t, ok := d.view.TaskRun(head.Task)
		if !ok {
			heap.Pop(&q)
			continue
		}
		if _, followed := d.view.Pin(t.Run); !followed { // the task runs of a pinned run wait for its worker, and are not part of a class
			if !d.assignUnpinned(t) {
				heap.Pop(&q)
				d.abandonClass(t)
				continue
			}
			d.incomplete = d.incomplete || d.abandonedRuns[t.Run] // the run has left the queue of another class that this call had given up, so the next task run there needs another try
			d.spend(d.searchCost(t, true))                        // counts the search for the next task run; selectClasses has counted the search for the first one of each class
			d.assignSiblings(t)
		}
		if next, ok := d.view.Class(head.Class); ok {
			q[0] = next
			heap.Fix(&q, 0)
		} else {
			heap.Pop(&q)
		}
	}
}

// classQueue is a heap of classes, which are groups of task runs with the same requirements. It is ordered by the first
// task run of each class, and implements [heap.Interface].
type classQueue []state.QueueHead

func (q *classQueue) Len() int { return len(*q) }

func (q *classQueue) Less(i, j int) bool { return (*q)[i].Before((*q)[j]) }

func (q *classQueue) Swap(i, j int) { (*q)[i], (*q)[j] = (*q)[j], (*q)[i] }

// Push is called by container/heap only.
func (q *classQueue) Push(x any) {
	if h, ok := x.(state.QueueHead); ok {
		*q = append(*q, h)
	}
}

// Pop is called by container/heap only.
func (q *classQueue) Pop() any {
	old := *q
	h := old[len(old)-1]
	*q = old[:len(old)-1]
	return h
}

// abandonClass is called when the first task run of a class has found no worker. The rest of the class is skipped then,
// because it has the same requirements. But if another task of the same run finds a worker later, the whole run is
// pinned to it and leaves the class. Then the rest of the class needs another try. So abandonClass remembers the run,
// unless it has only one task.
func (d *decider) abandonClass(t *state.TaskRun) {
	if r, _ := d.view.Run(t.Run); len(r.Tasks) < 2 {
		return
	}
	if d.abandonedRuns == nil {
		d.abandonedRuns = map[state.RunID]bool{}
	}
	d.abandonedRuns[t.Run] = true
}
