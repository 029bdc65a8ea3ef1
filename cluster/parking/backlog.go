package parking

import (
	"context"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file starts the timers of resident keys that wait in backlogs; see fsm/class_backlog.go. Each backlog has a window, like
// the parked keys of a class in due.go.

// backlogStarter contains the state of startBacklogTimers.
type backlogStarter struct {
	*Duty

	windows map[state.BacklogID]window // none is empty
	turns   int
}

func (d *Duty) startBacklogTimers(ctx context.Context) {
	s := &backlogStarter{Duty: d, windows: map[state.BacklogID]window{}}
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

// updateWindows forgets the keys that no longer wait.
func (s *backlogStarter) updateWindows(v state.View) {
	for id, w := range s.windows {
		w = slices.DeleteFunc(w.stillWaiting(v), func(key state.KeyID) bool { return hasLeftActiveWorker(v, key, id.Worker) })
		if len(w) == 0 {
			delete(s.windows, id)
		} else {
			s.windows[id] = w
		}
	}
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
	all = slices.DeleteFunc(all, func(e state.BacklogEntry) bool { return room(e.Backlog) == 0 })
	for _, e := range inTurn(all, s.turns) {
		id := e.Backlog
		for _, key := range v.OldestInBacklog(id, min(room(id), maxKeysPerCommand-len(b.ids))) {
			b.ids, s.windows[id] = append(b.ids, string(key)), append(s.windows[id], key)
		}
	}
	return b
}
