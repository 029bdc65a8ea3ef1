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
	// ReasonDisk means that the worker's disk has the folder of the run's key.
	ReasonDisk = "FOLDER_DISK"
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
	AssignUntilDone(draft, func() bool { return draft.Len() >= MaxAssignments })
	return draft.Entry().Commands
}

// AssignUntilDone evaluates the open conditions, and then assigns task runs in several passes until nothing is left to
// do. It calls shouldStop after each pass, and stops early if the result is true.
func AssignUntilDone(draft *fsm.Draft, shouldStop func() bool) {
	questions := draft.View().Questions(MaxAssignments, func(*state.Case) bool { return true })
	cursor := decide(draft, state.Cursor{}, maxDecideSteps, questions)
	for cursor != (state.Cursor{}) && !shouldStop() {
		cursor = decide(draft, cursor, maxDecideSteps, nil)
	}
}

// decider makes one pass of the scheduler, which is one call of [Decide]. The leader makes a pass for each log entry,
// after it has added the commands of callers to the draft of the entry. So a run that finds a free worker is started
// and assigned in the same entry.
//
// # Queues
//
// The state keeps task runs that wait only for a worker in two kinds of queues:
//
//   - A task run of a pinned run is parked: it waits in the queue of the pinned worker.
//   - Any other task run waits in the queue of its cohort. All task runs of a cohort have the same requirements for a
//     worker, so if the first one finds no worker, the pass skips the others.
//
// A pass doesn't see a cohort at all while no connected worker has its action and its required labels. A new rule that
// lets such task runs start must also change isServed in fsm/state/cohort.go.
//
// # Phases of a pass
//
//  1. evaluateConditions evaluates cheap expressions, because their results can queue more task runs.
//  2. assignPinned visits the workers that have parked task runs. These come first, so that new runs can't take the
//     slots that started runs need. This phase also decides that a SOFT task overflows, or that its pin moves. It
//     postpones the calls of classes (call_turns.go).
//  3. selectCohorts reads the first task run of as many cohorts as the pass can afford. Calls that have waited long for
//     room displace busy keys (make_room.go).
//  4. assignCohorts serves these cohorts and the postponed calls in the order of the queue. chooseWorker picks the worker
//     for each task run of a cohort. If an assignment pins a run, the other queued task runs of the run are parked, and are
//     tried at once.
//  5. lendSlotsOnUsedWorkers lets child runs use the slots of their waiting parents on the workers that phases 2 and 4
//     have chosen. Draining workers also get the children of their tasks that found no other worker (drain.go).
//
// Each choice is a command, which the draft applies at once or refuses. So later choices see the earlier ones, and the
// scheduler can't break a rule of the state machine. fsm/worker_eligible.go and fsm/run_pin.go decide which workers can run a task
// run; the scheduler only chooses among them.
//
// # Limits, and the cursor
//
// The next log entry waits for the pass, so its work is limited, however many task runs wait. A pass adds up to
// MaxAssignments commands, and each step of the phases 2 to 5 has a budget of maxDecideSteps. The budget counts work and not
// time, because a pass must not read a clock.
//
// A pass that reaches a limit returns a [state.Cursor] with its positions in the list of workers and in the list of
// cohorts. The proposer starts the next pass there without waiting for a command. If an assignment may have helped a
// task run that the pass has already skipped, the pass sets incomplete, and later passes read both lists again.
//
// # Invariants
//
//   - A pass is a function of the state and the cursor. It uses no clock, no random numbers and no order of a Go map.
//   - A zero cursor as the result means that nothing else can be assigned. The pass can miss one case: its assignments
//     queue one task run, and make a limit block another. The next log entry then assigns the queued task run.
//   - A search that stops at a limit can continue there. Task runs that can't start never hide a task run that can.
//     Only the searches in break_deadlock.go and drain.go have fixed limits.
//   - Workers only get fuller during a pass. The caches rely on that, so they last for one pass. The exception is a
//     child that leaves some of its parent's slots free; borrowSlots then clears them, and asks for another pass.
//
// A decider belongs to one goroutine and needs no locks.
type decider struct {
	draft         *fsm.Draft
	view          state.View // the state after the commands of the draft
	addedCommands int
	budget
	caches
	turns callTurns
	// abandonedRuns contains each run with a task run that found no worker in this call of Decide. The other task runs
	// with the same requirements were skipped then; see abandonCohort.
	abandonedRuns map[state.RunID]bool
	// usedWorkers lists the workers to which this call of Decide has tried to assign something.
	usedWorkers []state.WorkerID
}

// caches contains the results of searches for workers, which stay valid while workers only get fuller.
type caches struct {
	// candidatesByAction caches the groups of equal workers in which a worker has free slots, by tenant and action.
	// A group without free slots is not checked again. Otherwise, many waiting task runs and many groups of workers
	// would delay every log entry.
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
	// rankings contains the rankings of groups of equal workers, by the cohort of the task runs that they are for.
	rankings map[string][]*ranking
	// missingSlots records, for each group of equal workers, the latest request for slots that none of its workers had
	// room for. Workers with several types of slots usually have some free ones, so each search would visit them all.
	missingSlots map[*state.Profile][]definition.Slots
}

// candidatesKey is the key of candidatesByAction. Task runs with the same key can run on the same workers, apart from
// the labels that they require.
type candidatesKey struct {
	tenant state.TenantID
	action string
}

// decide makes one pass that begins at the cursor from. steps is the budget for each part of the pass.
func decide(draft *fsm.Draft, from state.Cursor, steps int, questions []state.Question) (next state.Cursor) {
	d := &decider{draft: draft, view: draft.View(), turns: callTurns{end: frontOfQueue()}}
	d.evaluateConditions(questions)
	if !d.view.HasWork() {
		return state.Cursor{}
	}
	queuedAndAdded := d.countQueued() + d.addedCommands

	var reachedLastWorker, reachedLastCohort bool
	if !from.Workers.Done {
		d.remainingSteps = steps
		next.Workers, reachedLastWorker = d.assignPinned(from.Workers)
	}
	if !from.Cohorts.Done {
		var cohorts cohortQueue
		d.remainingSteps = steps
		cohorts, next.Cohorts.Head, reachedLastCohort = d.selectCohorts(from.Cohorts.Head)
		d.remainingSteps = steps
		d.makeRoomForOverdueCalls(cohorts)
		d.remainingSteps = steps
		d.assignCohorts(cohorts)
	}
	d.remainingSteps = steps
	d.assignCallsBefore(backOfQueue())
	d.remainingSteps = steps
	d.lendSlotsOnUsedWorkers()

	// Each assignment removes a task run from the queues. If more are left, an assignment has queued another one, for
	// example a cleanup run on the worker that a run has left. This call may have passed its queue before.
	if queued := d.countQueued(); queued > 0 && queued+d.addedCommands > queuedAndAdded {
		d.incomplete = true
	}
	next.Workers = d.nextPosition(from.Workers, next.Workers, reachedLastWorker)
	next.Cohorts = d.nextPosition(from.Cohorts, next.Cohorts, reachedLastCohort)
	if next.Workers.Done && next.Cohorts.Done {
		return state.Cursor{}
	}
	return next
}

// lendSlotsOnUsedWorkers assigns waiting child runs to the workers in usedWorkers. The assignments of this pass may
// have made it possible for them to use the slots of their parents there.
func (d *decider) lendSlotsOnUsedWorkers() {
	slices.Sort(d.usedWorkers)
	for _, id := range slices.Compact(d.usedWorkers) {
		d.assignChildrenInDrain(id)
		_, finished := d.lendSlots(id, state.VisitPosition{})
		if !finished && d.addedCommands > 0 {
			d.incomplete = true
		}
	}
}

// countQueued returns the number of task runs that wait only for a worker.
func (d *decider) countQueued() int {
	counts := d.view.Counts()
	return counts.Queued + counts.Parked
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

// selectCohorts returns the first task run of each cohort that this call of Decide can afford to examine. Half of the
// steps are for the cohorts with the highest priority, and the other half for the cohorts after from, where the
// previous call ended. So cohorts that find no worker never block the others forever. last is the last cohort that was
// read. end is true if no cohorts follow it.
func (d *decider) selectCohorts(from state.QueueHead) (cohorts cohortQueue, last state.QueueHead, end bool) {
	isAtStart := from == state.QueueHead{}
	halfOfSteps := d.remainingSteps / 2
	for {
		if !isAtStart && d.remainingSteps <= halfOfSteps && last.Before(from) {
			last = from
		}
		// Stop only after this call has got further than the previous one.
		if d.remainingSteps <= 0 && (isAtStart || from.Before(last)) {
			return cohorts, last, false
		}
		head, ok := d.view.NextServedCohort(last)
		if !ok {
			return cohorts, state.QueueHead{}, true
		}
		if t, ok := d.view.TaskRun(head.Task); ok {
			d.spend(d.searchCost(t, true))
		}
		cohorts = append(cohorts, head)
		last = head
	}
}

// assignCohorts assigns task runs of the given cohorts, the cohort with the highest priority first. cohorts is sorted,
// so it already is a valid heap.
func (d *decider) assignCohorts(cohorts cohortQueue) {
	for cohorts.Len() > 0 && !d.reachedMaxAssignments() && !d.isExhausted() {
		head := cohorts[0]
		if d.assignCallsBefore(head); d.reachedMaxAssignments() || d.isExhausted() {
			return
		}
		t, ok := d.view.TaskRun(head.Task)
		if !ok {
			cohorts.removeFirst()
			continue
		}
		// An earlier assignment may have removed the task run from its cohort: by pinning its run, or by taking the last
		// place at its limit. That says nothing about the rest of the cohort.
		if _, isPinned := d.view.Pin(t.Run); !isPinned && t.IsAssignable() {
			need := d.needOf(t)
			if steps := d.remainingSteps; !d.assignUnpinned(t) {
				// selectCohorts has paid for this search. If it used up the steps too, each pass would end at the same cohorts.
				if need != nil {
					d.remainingSteps = steps
				}
				cohorts.removeFirst()
				d.abandonCohort(t)
				continue
			}
			if need != nil && need.Worker != "" { // other keys may fit into the room that was reserved
				d.incomplete = true
			}
			if d.abandonedRuns[t.Run] {
				// The run has left the queue of another cohort that this call had given up, so the next task run there
				// needs another try.
				d.incomplete = true
			}
			// Count the search for the next task run. selectCohorts has counted the first search of each cohort.
			d.spend(d.searchCost(t, true))
			d.assignSiblings(t)
		}
		if next, ok := d.view.CohortHead(head.Cohort); ok {
			cohorts[0] = next
			heap.Fix(&cohorts, 0)
		} else {
			cohorts.removeFirst()
		}
	}
}

// cohortQueue is a heap of cohorts, which are groups of task runs with the same requirements. It is ordered by the first
// task run of each cohort, and implements [heap.Interface].
type cohortQueue []state.QueueHead

func (q *cohortQueue) Len() int { return len(*q) }

func (q *cohortQueue) Less(i, j int) bool { return (*q)[i].Before((*q)[j]) }

func (q *cohortQueue) Swap(i, j int) { (*q)[i], (*q)[j] = (*q)[j], (*q)[i] }

// removeFirst is like heap.Pop, but allocates no memory.
func (q *cohortQueue) removeFirst() state.QueueHead {
	first, last := (*q)[0], len(*q)-1
	q.Swap(0, last)
	if *q = (*q)[:last]; last > 0 {
		heap.Fix(q, 0)
	}
	return first
}

// Push is called by container/heap only.
func (q *cohortQueue) Push(x any) {
	if h, ok := x.(state.QueueHead); ok {
		*q = append(*q, h)
	}
}

// Pop is called by container/heap only.
func (q *cohortQueue) Pop() any {
	old := *q
	h := old[len(old)-1]
	*q = old[:len(old)-1]
	return h
}

// abandonCohort is called when the first task run of a cohort has found no worker. The rest of the cohort is skipped then,
// because it has the same requirements. But if another task of the same run finds a worker later, the whole run is
// pinned to it and leaves the cohort. Then the rest of the cohort needs another try. So abandonCohort remembers the run,
// unless it has only one task.
func (d *decider) abandonCohort(t *state.TaskRun) {
	if len(d.view.MustRun(t.Run).Tasks) < 2 {
		return
	}
	if d.abandonedRuns == nil {
		d.abandonedRuns = map[state.RunID]bool{}
	}
	d.abandonedRuns[t.Run] = true
}
