package parking

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// This file starts the timers of resident keys that wait in backlogs; see fsm/class_backlog.go. Each backlog has a window, like
// the parked keys of a class in due.go.

func (d *Duty) startBacklogTimers(ctx context.Context) {
	windows, turns := map[state.BacklogID]window{}, 0
	d.repeat(ctx, d.wakeBacklogs, duePause, func() (bool, error) {
		v := d.cfg.Node.View()
		for id, w := range windows {
			windows[id] = slices.DeleteFunc(w.stillWaiting(v), func(key state.KeyID) bool { return hasLeftActiveWorker(v, key, id.Worker) })
		}
		maps.DeleteFunc(windows, func(_ state.BacklogID, w window) bool { return len(w) == 0 })
		b := d.chooseFromBacklogs(v, windows, turns)
		if len(b.ids) == 0 {
			return false, nil
		}
		turns++
		began := time.Now()
		err := propose(ctx, d.cfg.Node, b.loadCommand())
		if len(b.ids) < v.CountBacklogKeys() {
			pauseAfterCommand(ctx, began)
		}
		return true, err
	})
}

// hasLeftActiveWorker reports whether a key no longer competes with the other keys of a worker. In a drain, they all follow it.
func hasLeftActiveWorker(v state.View, key state.KeyID, worker state.WorkerID) bool {
	if w, ok := v.Worker(worker); !ok || w.Mode == state.ModeDraining || w.Lease.State == state.LeaseLost {
		return false
	}
	b, isBound := v.Binding(key)
	return !isBound || b.Worker != worker
}

// chooseFromBacklogs returns the keys for one command, and adds them to the windows. They are resident, so the batch has no heads.
func (d *Duty) chooseFromBacklogs(v state.View, windows map[state.BacklogID]window, turn int) *batch {
	all, b := v.Backlogs(), newBatch(state.KeyReader{View: v})
	backlogsOfClass := map[state.KeyID]int{}
	for _, e := range all {
		backlogsOfClass[e.Backlog.Class]++
	}
	for _, e := range inTurn(all, turn) {
		id := e.Backlog
		room := windows[id].room(d.usageOf(id.Class).waitingKeys / backlogsOfClass[id.Class])
		for _, key := range v.OldestInBacklog(id, min(room, maxKeysPerCommand-len(b.ids))) {
			b.ids, windows[id] = append(b.ids, string(key)), append(windows[id], key)
		}
	}
	return b
}
