package parking

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file starts the timers of resident keys that wait in backlogs; see fsm/class_backlog.go. Each backlog has a window, like
// the parked keys of a class in due.go.
//
// The scheduler gives a free slot to the worker's own keys first. So if a worker's windows were always filled, new keys, parked keys
// and workflows would never get a slot. While such tasks wait, the windows aren't refilled. They then stay empty for at most the
// time that they took to empty.

// maxExaminedQueues limits the search for tasks that wait for any worker.
const maxExaminedQueues = 64

// workerRound describes the latest timers that were started for a worker. emptiedAt is 0 while any of them waits for a slot.
type workerRound struct{ filledAt, emptiedAt state.Instant }

// backlogStarter contains the state of startBacklogTimers.
type backlogStarter struct {
	*Duty

	windows map[state.BacklogID]window // none is empty
	rounds  map[state.WorkerID]workerRound
	turns   int
}

func (d *Duty) startBacklogTimers(ctx context.Context) {
	s := &backlogStarter{Duty: d, windows: map[state.BacklogID]window{}, rounds: map[state.WorkerID]workerRound{}}
	d.repeat(ctx, d.wakeBacklogs, duePause, func() (bool, error) {
		v := d.cfg.Node.View()
		s.updateWindows(v)
		b := s.chooseKeys(v)
		if len(b.ids) == 0 {
			return false, nil
		}
		s.turns++
		began := time.Now()
		err := propose(ctx, d.cfg.Node, b.loadCommand())
		if len(b.ids) < v.CountBacklogKeys() {
			pauseAfterCommand(ctx, began)
		}
		return true, err
	})
}

// updateWindows forgets the keys that no longer wait, and the rounds that are over.
func (s *backlogStarter) updateWindows(v state.View) {
	hasWaitingKeys := map[state.WorkerID]bool{}
	for id, w := range s.windows {
		w = slices.DeleteFunc(w.stillWaiting(v), func(key state.KeyID) bool { return hasLeftActiveWorker(v, key, id.Worker) })
		if len(w) == 0 {
			delete(s.windows, id)
		} else {
			s.windows[id], hasWaitingKeys[id.Worker] = w, true
		}
	}
	for id, r := range s.rounds {
		if r.emptiedAt == 0 && !hasWaitingKeys[id] {
			s.rounds[id] = workerRound{r.filledAt, v.Now()}
		}
	}
	maps.DeleteFunc(s.rounds, func(_ state.WorkerID, r workerRound) bool {
		return r.emptiedAt != 0 && v.Now().Sub(r.emptiedAt) >= r.emptiedAt.Sub(r.filledAt)
	})
}

// hasLeftActiveWorker reports whether a key no longer competes with the other keys of a worker. Keys of a lost or draining
// worker still compete, because they all move.
func hasLeftActiveWorker(v state.View, key state.KeyID, worker state.WorkerID) bool {
	if w, ok := v.Worker(worker); !ok || w.IsLostOrDraining() {
		return false
	}
	b, isBound := v.Binding(key)
	return !isBound || b.Worker != worker
}

// chooseKeys returns the keys for one command, and adds them to the windows. They are resident, so the batch has no heads.
func (s *backlogStarter) chooseKeys(v state.View) *batch {
	all, b := v.Backlogs(), newBatch(state.KeyReader{View: v})
	backlogsOfClass := map[state.KeyID]int{}
	for _, e := range all {
		backlogsOfClass[e.Backlog.Class]++
	}
	room := func(id state.BacklogID) int {
		return s.windows[id].room(s.usageOf(id.Class).waitingKeys / backlogsOfClass[id.Class])
	}
	all = slices.DeleteFunc(all, func(e state.BacklogEntry) bool { return room(e.Backlog) == 0 || s.mustLeaveSlots(v, e.Backlog.Worker) })
	for _, e := range inTurn(all, s.turns) {
		id := e.Backlog
		for _, key := range v.OldestInBacklog(id, min(room(id), maxKeysPerCommand-len(b.ids))) {
			b.ids, s.windows[id] = append(b.ids, string(key)), append(s.windows[id], key)
			s.rounds[id.Worker] = workerRound{filledAt: v.Now()}
		}
	}
	return b
}

// mustLeaveSlots reports whether a worker's next free slots are for a task without a pin, which has waited during the worker's
// latest round. While a default slot is free, that task needs other slots than most timers do.
func (s *backlogStarter) mustLeaveSlots(v state.View, id state.WorkerID) bool {
	round, hasRound := s.rounds[id]
	w, isKnown := v.Worker(id)
	if !hasRound || !isKnown || w.Fits([]definition.Slots{{Type: definition.DefaultSlotType, Units: 1}}) {
		return false
	}
	head, ok := v.NextServedCohort(state.QueueHead{})
	for i := 0; ok && i < maxExaminedQueues; i++ {
		t := v.MustTaskRun(head.Task)
		hasWaited := t.QueuedAt <= cmp.Or(round.emptiedAt, v.Now())
		if hasWaited && t.Tenant == w.Tenant && fsm.RejectReason(v, w, t) == cause.SlotsTaken {
			return true
		}
		head, ok = v.NextServedCohort(head)
	}
	return false
}
