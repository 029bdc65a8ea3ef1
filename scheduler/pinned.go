package scheduler

import (
	"slices"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The scheduler visits each worker for which pinned task runs wait. It tries the front of the worker's queue in order.
// If these task runs can't start and the queue is long, it tries the first task run of each group with the same
// requirements (fsm/state/queue_parked.go). A visit that runs out of steps continues in the next call of Decide, so no
// task run is overlooked.

// Stages of a visit to a worker, in their order; see [state.VisitPosition].
const (
	stageHardGroups = iota
	stageSoftFront
	stageSoftGroups
	stageLenders
)

// assignPinned assigns the task runs of pinned runs, worker by worker. It begins at the position at, where the previous
// call of Decide ended, and returns the position for the next call. end is true if it has reached the last worker.
func (d *decider) assignPinned(at state.CursorPosition) (next state.CursorPosition, end bool) {
	next = state.CursorPosition{Worker: at.Worker, Visit: at.Visit}
	for !d.reachedMaxAssignments() {
		w, ok := d.view.NextWorkerToVisit(next.Worker)
		if !ok {
			return state.CursorPosition{}, true
		}
		if next.Visit, ok = d.visitWorker(w.ID, next.Visit); !ok {
			return next, false
		}
		next = state.CursorPosition{Worker: w.ID}
		if d.remainingSteps <= 0 {
			return next, false
		}
	}
	return next, false
}

// visitWorker assigns the task runs that wait for one worker, beginning at the position at. If it has to stop early,
// all is false, and next is the position for the next call.
func (d *decider) visitWorker(id state.WorkerID, at state.VisitPosition) (next state.VisitPosition, all bool) {
	d.assignParked(id, true, 0)
	if d.view.MustWorker(id).Mode == state.ModeDraining {
		d.usedWorkers = append(d.usedWorkers, id) // the end of the pass shows which children no other worker takes
	}
	for ; at.Stage <= stageLenders; at = (state.VisitPosition{Stage: at.Stage + 1}) {
		switch at.Stage {
		case stageHardGroups, stageSoftGroups:
			at.After, all = d.assignGroups(id, at.Stage == stageHardGroups, at.After)
		case stageSoftFront:
			at.Skip, all = d.assignParked(id, false, at.Skip)
		case stageLenders:
			if _, isContinuedLater := d.turns.postponed[id]; isContinuedLater {
				return state.VisitPosition{}, true
			}
			at, all = d.lendSlots(id, at)
		}
		if !all {
			return at, false
		}
	}
	return state.VisitPosition{}, true
}

// assignGroups assigns task runs from a long queue of a worker, however far back they are. It reads the groups that
// follow after, as many as its steps allow, and serves them in the order of the queue. If groups are left, all is
// false, and last is the argument for the next call.
func (d *decider) assignGroups(id state.WorkerID, hard bool, after state.Requirements) (last state.Requirements, all bool) {
	if d.view.CountParked(id) <= state.LongQueue {
		return state.Requirements{}, true // assignParked has tried the whole queue
	}
	if hard && d.isFull(id) {
		return state.Requirements{}, true
	}
	var heads []state.ParkedHead
	last, all = after, true
	for h := range d.view.ParkedHeads(id, hard, after) {
		if len(heads) > 0 && d.remainingSteps <= 0 {
			all = false
			break
		}
		t := d.view.MustTaskRun(h.Task())
		d.spend(taskRunCost + len(d.view.Wishes(t)))
		if !hard {
			d.spend(d.searchCost(t, true))
		}
		heads, last = append(heads, h), h.Requirements()
	}
	slices.SortFunc(heads, state.ParkedHead.Compare)
	for len(heads) > 0 {
		if d.reachedMaxAssignments() {
			return after, false
		}
		// An assignment can remove other task runs from the queue too.
		h, ok := d.view.CurrentHead(heads[0])
		heads = heads[1:]
		if !ok {
			continue
		}
		if !d.assignParkedTask(d.view.MustTaskRun(h.Task()), id, hard) {
			continue
		}
		if d.isExhausted() {
			return last, false
		}
		if h, ok = d.view.CurrentHead(h); ok {
			i, _ := slices.BinarySearchFunc(heads, h, state.ParkedHead.Compare)
			heads = slices.Insert(heads, i, h)
		}
	}
	return last, all
}

// isFull reports whether a worker certainly has no room for any task run that waits for it.
func (d *decider) isFull(id state.WorkerID) bool {
	w, ok := d.view.Worker(id)
	return !ok || !d.view.MayFitParked(w)
}

// lendSlots assigns task runs of child runs to a worker that has no free slots for them. They use the slots of their
// parent task runs, which wait for them on the same worker. It begins at the position at. If it has to stop early, all
// is false, and next is the position for the next call.
func (d *decider) lendSlots(id state.WorkerID, at state.VisitPosition) (next state.VisitPosition, all bool) {
	hasSearched := false // each call searches at least once, so that the position advances
	for parent := range d.view.Lenders(id, at.Lender) {
		if parent.ID != at.Lender {
			at.Lender, at.After = parent.ID, state.Requirements{}
		}
		for isLast := false; !isLast; isLast = at.After == (state.Requirements{}) {
			if isOutOfSteps := hasSearched && d.remainingSteps <= 0; isOutOfSteps || d.reachedMaxAssignments() {
				return at, false
			}
			var child *state.TaskRun
			if child, at.After = fsm.FindBorrower(d.view, parent, at.After); child != nil {
				d.borrowSlots(child, parent)
			}
			d.spend(taskRunCost)
			hasSearched = true
		}
		d.lendSlotsToFreeRun(parent.ID)
	}
	d.breakDeadlock(id)
	return at, true
}

// lendSlotsToFreeRun assigns a free run for which the child of a task run waits, with the slots of this task run.
func (d *decider) lendSlotsToFreeRun(id state.TaskRunID) {
	parent := d.view.MustTaskRun(id)
	t, examined := fsm.FindAwaitedFreeRun(d.view, parent)
	d.spend(examined)
	if t != nil && !d.reachedMaxAssignments() {
		d.borrowSlots(t, parent)
	}
}

// borrowSlots assigns a task run to the worker of parent, with the slots of parent. It reports whether it has.
func (d *decider) borrowSlots(child, parent *state.TaskRun) bool {
	w, run := d.view.MustWorker(parent.Worker), d.view.MustRun(child.Run)
	reason := ReasonParent
	if _, pinned := d.view.Pin(run.ID); pinned {
		reason = ReasonPinned
	} else if run.UsesKey() {
		// A key outlasts the run, so it goes to a full worker only if no other one can take it.
		if other, _ := d.chooseWorkerForKey(run, child); other != nil {
			d.incomplete = true // an older task run may get this worker instead
			return false
		}
		if run.PreferredWorker != w.ID {
			reason = ReasonLeastLoaded
		}
	}
	borrow := fsm.NewBorrow(child, w, reason)
	if run.Sticky != nil {
		borrow.GetAssign().LenderTaskRunId = string(parent.ID)
	}
	if !d.tryCommand(borrow) {
		return false
	}
	if !slices.Equal(d.view.Task(child).Slots, d.view.Task(parent).Slots) {
		// Other task runs can use the slots that the child leaves free. They must get them in the usual order, although
		// this pass has found the worker full for some of them.
		d.incomplete, d.caches = true, caches{}
		d.assignParked(w.ID, true, 0)
		d.assignParked(w.ID, false, 0)
	}
	d.assignSiblings(child)
	return true
}

// assignSiblings is called after the first assignment of a run has pinned the run. It assigns the other queued task
// runs of the run, which now wait for the same worker.
func (d *decider) assignSiblings(t *state.TaskRun) {
	if p, ok := d.view.Pin(t.Run); ok {
		if _, all := d.assignParked(p.Worker, p.Strategy == definition.StrategyHard, 0); !all {
			d.incomplete = true
		}
		if d.view.CountParked(p.Worker) > state.LongQueue && !d.isFull(p.Worker) {
			d.incomplete = true // they may be behind the front of the queue, where only a visit finds them
		}
		if d.view.CountParked(p.Worker) > 0 && d.view.MustRun(t.Run).UsesKey() {
			d.incomplete = true // a new binding also pins the runs of the key that have the other strategy
		}
	}
}

// assignParked assigns task runs from the front of a worker's queue: of HARD runs if hard is true, and otherwise of SOFT
// runs. They go to the worker itself if it has room. SOFT task runs may go to another worker under the rules of their
// strategy. The first skip task runs are left out, because the previous call of Decide could not assign them. If the
// steps run out, or MaxAssignments is reached, all is false, and failed is the number of task runs that the next call
// can leave out.
func (d *decider) assignParked(id state.WorkerID, hard bool, skip int) (failed int, all bool) {
	failed = skip
	for !d.reachedMaxAssignments() {
		placed := false
		looked := 0
		for t := range d.view.Parked(id, hard) {
			looked++
			if looked <= failed {
				continue
			}
			if looked > state.LongQueue {
				return 0, true
			}
			// HARD task runs are cheap, because only their own worker is considered.
			if !hard && d.remainingSteps <= 0 {
				return failed, false
			}
			if d.assignParkedTask(t, id, hard) {
				// The assignment has changed the list, so start again. Leave out the task runs that could not be
				// assigned before: workers only get fuller during a call of Decide, so the next attempt would fail too.
				placed = true
				if pin, ok := d.view.Pin(t.Run); !ok || pin.Worker != id || d.view.Task(t).Limited() {
					// The assignment may also have removed some of the left out task runs from the list: other task
					// runs of the same run, or task runs that wait for the same limit. Then failed is wrong.
					failed = 0
				}
				break
			}
			if hard && (d.isPostponed(t, id) || failed == 0 && d.isFull(id)) {
				return 0, true
			}
			failed = looked
		}
		if !placed {
			return 0, true
		}
	}
	return failed, false
}

func (d *decider) assignParkedTask(t *state.TaskRun, id state.WorkerID, hard bool) bool {
	d.spend(1)
	w, reason := d.chooseWorkerForPinned(t, id, hard)
	if reason == ReasonPinned && !d.hasTurn(t, id) {
		return false
	}
	if w == nil || !d.assign(t, w, reason) {
		return hard && d.moveKey(t)
	}
	if reason == ReasonPinMoved {
		// The scheduler may already have visited the new worker in this call of Decide, and won't return to it.
		d.assignSiblings(t)
	}
	return true
}

// chooseWorkerForPinned returns the worker for a task run of a pinned run, and the reason for the choice. The worker is
// nil if the task run has to wait.
func (d *decider) chooseWorkerForPinned(t *state.TaskRun, id state.WorkerID, hard bool) (*state.Worker, string) {
	w, ok := d.view.Worker(id)
	if ok && fsm.RejectReason(d.view, w, t) == "" {
		return w, ReasonPinned
	}
	switch {
	case hard:
	case !ok, w.IsLostOrDraining():
		if d.view.MustRun(t.Run).UsesKey() {
			return d.chooseElsewhere(t, ReasonOverflow)
		}
		return d.chooseElsewhere(t, ReasonPinMoved)
	case w.Mode == state.ModePaused, t.Overflow && w.Lease.State == state.LeaseLive:
		return d.chooseElsewhere(t, ReasonOverflow)
	}
	return nil, ""
}

// chooseElsewhere returns the best worker for a SOFT task run that cannot use its pinned worker, and the reason for the
// choice. If the pin will move to the new worker, chooseElsewhere prefers one with room for all queued task runs of the
// run.
func (d *decider) chooseElsewhere(t *state.TaskRun, reason string) (*state.Worker, string) {
	d.spend(d.searchCost(t, reason == ReasonPinMoved))
	var w *state.Worker
	if reason == ReasonPinMoved {
		if run, ok := d.view.Run(t.Run); ok {
			w, _ = d.bestWorkerForRun(run, t, d.slotsOfQueuedTasks(t), false)
		}
	}
	if w == nil {
		w, _ = d.bestWorker(t, d.candidatesForTask(t), d.view.Task(t).Slots)
	}
	return w, reason
}
