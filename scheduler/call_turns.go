package scheduler

import (
	"container/heap"
	"iter"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A call of a key that has a worker is pinned, but must not get the precedence of a pinned task. A started workflow ends some day,
// whereas a few busy keys would take every slot for ever, and no other key could start. So a call waits for its turn in the order of
// the queue, among the task runs without a pin.
//
// The visit of a worker therefore postpones the first call that could start, and all task runs behind it that wait for this worker.
// assignCohorts continues the visit when it has tried all cohorts that come before the call. But a pinned task of a workflow keeps
// its precedence, so the calls in front of it have their turn at once.
//
// The calls can't simply stay in the queues of their cohorts. A cohort is skipped if its first task run finds no worker, and the
// calls of a method need different workers.

// callTurns decides which pinned calls a pass may assign at the moment.
type callTurns struct {
	// end is the position in the queue before which calls have their turn.
	end state.QueueHead
	// postponed has the position of the first postponed call of each worker. It is never iterated.
	postponed map[state.WorkerID]state.QueueHead
	// inOrder is a heap of these positions. It can also contain positions that an earlier one has replaced.
	inOrder cohortQueue
}

// extremePriority is higher than the priority of any run, and its negation is lower.
const extremePriority = 1 << 30

func frontOfQueue() state.QueueHead { return state.QueueHead{Priority: extremePriority} }
func backOfQueue() state.QueueHead  { return state.QueueHead{Priority: -extremePriority} }

// positionAt returns the position of a task run that is pinned to the worker id. The worker stands in the place of the cohort.
func (d *decider) positionAt(id state.WorkerID, t *state.TaskRun) state.QueueHead {
	return state.QueueHead{Cohort: string(id), Priority: d.view.MustRun(t.Run).Priority, Seq: t.QueueSeq, Task: t.ID}
}

// isPostponed reports whether a task run is the postponed call of its pinned worker, or comes after that call.
func (d *decider) isPostponed(t *state.TaskRun, id state.WorkerID) bool {
	first, ok := d.turns.postponed[id]
	return ok && !d.positionAt(id, t).Before(first)
}

// hasTurn reports whether a task run may take the free slots of its pinned worker now. If it is a call whose turn hasn't come,
// hasTurn postpones it.
func (d *decider) hasTurn(t *state.TaskRun, id state.WorkerID) bool {
	if d.isPostponed(t, id) {
		return false
	}
	if !d.view.IsCall(t) {
		return true
	}
	position := d.positionAt(id, t)
	if position.Before(d.turns.end) || d.holdsBackPinnedTask(position) {
		return true
	}
	if d.turns.postponed == nil {
		d.turns.postponed = map[state.WorkerID]state.QueueHead{}
	}
	d.turns.postponed[id] = position
	d.turns.inOrder = append(d.turns.inOrder, position)
	heap.Fix(&d.turns.inOrder, len(d.turns.inOrder)-1)
	d.spend(taskRunCost)
	return false
}

// holdsBackPinnedTask reports whether the call at a position comes before the first task of a workflow that could start on its worker.
func (d *decider) holdsBackPinnedTask(call state.QueueHead) bool {
	if d.view.Counts().Queued == 0 { // then the call gets its turn before any task run without a pin
		return false
	}
	w, isBeforeTask := d.view.MustWorker(state.WorkerID(call.Cohort)), false
	for _, hard := range [...]bool{true, false} {
		for t := range d.firstOfEachKind(w.ID, hard) {
			if d.spend(1); d.view.IsCall(t) || fsm.RejectReason(d.view, w, t) != "" {
				continue
			}
			if d.positionAt(w.ID, t).Before(call) {
				return false
			}
			isBeforeTask = true
		}
	}
	return isBeforeTask
}

// firstOfEachKind iterates over the task runs of a short queue of a worker. In a long queue, it visits only the first task run of up to
// [state.LongQueue] groups with the same requirements.
func (d *decider) firstOfEachKind(id state.WorkerID, hard bool) iter.Seq[*state.TaskRun] {
	if d.view.CountParked(id) <= state.LongQueue {
		return d.view.Parked(id, hard)
	}
	return func(yield func(*state.TaskRun) bool) {
		groups := 0
		for h := range d.view.ParkedHeads(id, hard, state.Requirements{}) {
			if groups++; groups > state.LongQueue || !yield(d.view.MustTaskRun(h.Task())) {
				return
			}
		}
	}
}

// assignCallsBefore continues the visits of the workers whose postponed call comes before the position end.
func (d *decider) assignCallsBefore(end state.QueueHead) {
	d.turns.end = end
	for q := &d.turns.inOrder; q.Len() > 0 && (*q)[0].Before(end); {
		if d.reachedMaxAssignments() || d.isExhausted() {
			return
		}
		first := q.removeFirst()
		id := state.WorkerID(first.Cohort)
		if d.turns.postponed[id] != first {
			continue
		}
		delete(d.turns.postponed, id)
		if _, all := d.visitWorker(id, state.VisitPosition{}); !all && d.addedCommands > 0 {
			d.incomplete = true
		}
	}
}
