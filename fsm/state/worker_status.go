package state

import (
	"iter"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// WorkerStatus is the condition of a worker as operators see it. For the rules, every lease that has ended is lost.
// Operators also need to know whether it ended on purpose.
type WorkerStatus string

// The statuses of a worker. The last three all mean that its lease has ended.
const (
	WorkerLive    WorkerStatus = "live"
	WorkerSuspect WorkerStatus = "suspect"
	// WorkerDrained means that the drain of an operator has ended. The process may still run.
	WorkerDrained WorkerStatus = "drained"
	// WorkerStopped means that the process has shut down in an orderly way.
	WorkerStopped WorkerStatus = "stopped"
	// WorkerLost means that the process has died, or that the cluster has given up waiting for it.
	WorkerLost WorkerStatus = "lost"
)

// WorkerStatuses returns all statuses of workers.
func WorkerStatuses() []WorkerStatus {
	return []WorkerStatus{WorkerLive, WorkerSuspect, WorkerDrained, WorkerStopped, WorkerLost}
}

// Status returns the condition of the worker.
func (w *Worker) Status() WorkerStatus {
	drained := w.Lease.Cause == cause.Drained || w.Lease.Cause == cause.DrainDeadline
	switch {
	case w.Lease.State == LeaseLive:
		return WorkerLive
	case w.Lease.State == LeaseSuspect:
		return WorkerSuspect
	case w.DiedAfterUnsubscribing():
		return WorkerLost
	case w.HasUnsubscribed(), drained && w.OwnMode:
		return WorkerStopped
	case w.Lease.Cause == cause.ProcessExited && w.OwnMode && w.Mode == ModeDraining:
		return WorkerStopped // its agent began the shutdown, and the program exited without unsubscribing
	case drained:
		return WorkerDrained
	}
	return WorkerLost
}

// DiedAfterUnsubscribing reports whether the worker has unsubscribed, although its process did not shut down in an
// orderly way: it fell silent with unfinished tasks, or its main process was killed.
func (w *Worker) DiedAfterUnsubscribing() bool {
	return w.HasUnsubscribed() && (w.Lease.Why != nil || w.skippedPythonShutdown())
}

// skippedPythonShutdown reports whether a worker of the Python SDK has unsubscribed without pausing first. That SDK
// begins every shutdown with a pause. It also has a second process, which unsubscribes when the main process has died.
func (w *Worker) skippedPythonShutdown() bool {
	if w.SDK != "PYTHON" {
		return false
	}
	for _, x := range slices.Backward(w.Past) {
		wasSubscribed := x.Lease == LeaseLive || (x.Lease == LeaseSuspect && x.Mode != ModeDraining)
		if wasSubscribed { // the last change before the worker unsubscribed
			return x.Mode == ModeActive
		}
	}
	return false
}

// StatusReason returns why the worker is not live, or nil if it is live.
func (w *Worker) StatusReason() *cause.Reason {
	switch {
	case w.HasUnsubscribed() && w.skippedPythonShutdown():
		return &cause.Reason{Code: cause.MainProcessDied}
	case w.DiedAfterUnsubscribing():
		return &cause.Reason{Code: cause.TasksAbandoned}
	case w.HasUnsubscribed() && w.Lease.State == LeaseSuspect:
		return &cause.Reason{Code: cause.ShuttingDown}
	case w.Status() == WorkerStopped && w.Lease.Cause == cause.Drained:
		return new(cause.Unsubscribed.Because())
	}
	return w.Lease.Because()
}

// StatusMode returns the mode that operators see. A worker pauses or drains itself to shut down. When its process is
// gone, that mode means nothing any more, and StatusMode returns the mode that a new process would get.
func (w *Worker) StatusMode() Mode {
	gone := w.Lease.State == LeaseLost || w.DiedAfterUnsubscribing()
	hasUnsubscribedInDrain := w.HasUnsubscribed() && w.Mode == ModeDraining
	endsWithProcess := w.OwnMode || hasUnsubscribedInDrain
	switch {
	case w.Identity == "" && w.Status() == WorkerStopped:
		return ModeActive // no new process continues as this worker
	case !gone || !endsWithProcess:
		return w.Mode
	case w.Paused:
		return ModePaused
	}
	return ModeActive
}

// StatusText returns the status of the worker, followed by its mode if it is paused or draining, as in "live, paused".
func (w *Worker) StatusText() string {
	status, mode := w.Status(), w.StatusMode()
	if isModeImplied := status == WorkerDrained && mode == ModeDraining; mode == ModeActive || isModeImplied {
		return string(status)
	}
	if mode == ModeDraining && w.Drained { // SDKs connect again after a drain, and get no tasks
		return string(status) + ", drained"
	}
	return string(status) + ", " + mode.String()
}

// WorkerChange contains the lease and the mode of a worker after a change, and the time of the change.
type WorkerChange struct {
	Wall    int64
	Lease   LeaseState
	Mode    Mode
	Drained bool
}

// Fields implements codec.Object.
func (x *WorkerChange) Fields(c *codec.Codec) {
	codec.Num(c, 1, &x.Wall)
	codec.Num(c, 2, &x.Lease)
	codec.Num(c, 3, &x.Mode)
	codec.Flag(c, 4, &x.Drained)
}

// AcceptedRuns reports whether the worker accepted new runs after the change.
func (x *WorkerChange) AcceptedRuns() bool {
	return x.Lease == LeaseLive && x.Mode == ModeActive && !x.Drained
}

// maxWorkerChanges is how many changes of its lease and mode are stored for a worker. Older ones are dropped.
const maxWorkerChanges = 16

// recordChange stores the lease and the mode of the worker if they differ from old, which is nil for a new worker.
// Assignments change neither, so they don't call it.
func (w *Worker) recordChange(old *Worker, wall int64) {
	if old != nil && old.Lease.State == w.Lease.State && old.Mode == w.Mode && old.Drained == w.Drained {
		return
	}
	kept := w.Past[max(0, len(w.Past)-maxWorkerChanges+1):]
	w.Past = append(slices.Clip(kept), WorkerChange{wall, w.Lease.State, w.Mode, w.Drained})
}

// These constants are the times after which lost workers are deleted, if no live run is pinned to them.
const (
	lostWorkerRetention = time.Hour
	// lostIdentityRetention is for workers with an identity, which may be offline over a weekend.
	lostIdentityRetention = 7 * 24 * time.Hour
)

// deleteAt returns the time at which a lost worker without live pins is deleted.
func (w *Worker) deleteAt() Instant {
	if w.Identity != "" && !w.IsSuperseded() {
		return w.Lease.Since.Add(lostIdentityRetention)
	}
	return w.Lease.Since.Add(lostWorkerRetention)
}

// LostWorkers iterates over the lost workers without live pins, and the times at which they are deleted, earliest
// first. The state must not change during the iteration.
func (v View) LostWorkers() iter.Seq2[*Worker, Instant] {
	return func(yield func(*Worker, Instant) bool) { v.eachLostWorker(yield) }
}

func (v View) eachLostWorker(yield func(*Worker, Instant) bool) {
	tablesOf(v).lostWorkers.Scan(func(k timedObjectKey) bool {
		w, ok := v.Worker(WorkerID(k.id))
		return !ok || yield(w, k.at)
	})
}
