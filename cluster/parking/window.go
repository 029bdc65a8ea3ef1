package parking

import (
	"context"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file sets the pace of timers that are due together. Only a window of their keys waits for a worker, so that other calls wait
// behind few of them. If other calls wait too, the window grows by their number, so that timers get up to half of the workers' time.

const (
	// minWindow is the smallest window. It also limits the keys of a window in one command, because long entries delay other calls.
	minWindow = 32
	// duePause is the shortest time between two searches that find no timer to start. A busy leader applies far more entries.
	duePause = 5 * time.Millisecond
	// maxCommandPause limits the wait in pauseAfterCommand.
	maxCommandPause = 250 * time.Millisecond
)

// window contains the keys whose timers were started and may have no worker yet.
type window []state.KeyID

// stillWaiting returns the keys that still wait for a slot, a restart or a hand-over. It reuses w's memory.
func (w window) stillWaiting(v state.View) window {
	return slices.DeleteFunc(w, func(id state.KeyID) bool {
		deferred := v.OldestKeyRun(id, state.KeyDeferred)
		isMoving := deferred != nil && deferred.IsTimerCall()
		return !isMoving && fsm.RunWaitingForWorker(v, id) == nil
	})
}

// room returns how many keys the next command may add. It returns 0 if they are too few to be worth a command.
func (w window) room(otherCalls int) int {
	if free := minWindow + otherCalls - len(w); free >= minWindow/2 {
		return min(free, minWindow)
	}
	return 0
}

// pauseAfterCommand waits as long as a command has taken. Starting a call is cheaper than finishing it, so without this pause, a
// busy cluster would fill all slots of the workers.
func pauseAfterCommand(ctx context.Context, began time.Time) {
	sleep(ctx, min(time.Since(began), maxCommandPause))
}

// inTurn rotates a list by turn, because its first elements can fill a command.
func inTurn[T any](all []T, turn int) []T {
	first := turn % max(1, len(all))
	return slices.Concat(all[first:], all[:first])
}

// classUsage describes the keys of a class that are in memory.
type classUsage struct {
	timerBytes  int // memory of the keys whose timers run or fail
	waitingKeys int // sum of countWaitingKeys for all classes that share a worker with this one
}

// measureClasses reads all keys in memory of the classes that have parked timers or a backlog.
func measureClasses(v state.View) map[state.KeyID]classUsage {
	all := map[state.KeyID]classUsage{}
	for _, p := range v.ParkedClasses() {
		if p.Timers > 0 {
			all[p.ID] = classUsage{}
		}
	}
	for _, e := range v.Backlogs() {
		all[e.Backlog.Class] = classUsage{}
	}
	waiting := map[state.KeyID]int{}
	for class, u := range all {
		for k := range v.ResidentKeys(class, "") {
			if slices.ContainsFunc(k.Timers, func(t state.KeyTimer) bool { return t.IsRunning || t.Failures > 0 }) {
				u.timerBytes += k.Memory() + runBytes
			}
		}
		for _, other := range classesOnSameWorkers(v, class) {
			if _, isCounted := waiting[other]; !isCounted {
				waiting[other] = countWaitingKeys(v, other)
			}
			u.waitingKeys += waiting[other]
		}
		all[class] = u
	}
	return all
}

// classesOnSameWorkers returns a class, and the other classes and spaces of sticky keys that use the slots of its workers.
func classesOnSameWorkers(v state.View, class state.KeyID) []state.KeyID {
	all := []state.KeyID{class}
	for w := range v.WorkersOfClass(class.Tenant(), class.Space()) {
		for _, on := range v.SpacesOn(w.ID) {
			all = append(all, state.NewKeyID(class.Tenant(), on.Space, ""))
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// countWaitingKeys counts the keys of a class whose next call waits for a worker, and doesn't come from a timer.
func countWaitingKeys(v state.View, class state.KeyID) (n int) {
	for id := range v.KeysWithRuns(class.Tenant(), class.Name()) {
		if !id.HasSpaceOf(class) {
			break
		}
		if r := fsm.RunWaitingForWorker(v, id); r != nil && !r.IsTimerCall() {
			n++
		}
	}
	return n
}

func (d *Duty) usageOf(class state.KeyID) classUsage { return (*d.usage.Load())[class] }
