package sim

import (
	"cmp"
	"iter"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// overdueInterval is the time between two searches of recordOverdue.
const overdueInterval = time.Second

// latestState is the newest state that any node has applied, and the time of its log entry.
type latestState struct {
	view       state.View
	recordedAt time.Duration
	instant    state.Instant
	parked     []*state.StoredKey // the stored keys that view doesn't contain
}

// waitingTask identifies the wait of a queued task run for a worker. With a new attempt or a new pin, another wait
// begins.
type waitingTask struct {
	task    state.TaskRunID
	attempt int32
	pin     *state.Pin
	// diskWait is how long the task run may wait for the disk of its key.
	diskWait time.Duration
}

// recordOverdue searches the state every second until the scenario ends. It records deadlines that have passed without
// an effect, and task runs that stay queued although a worker could execute them. It also checks that something can
// wake each task run.
func (w *world) recordOverdue() {
	defer w.observer.failOnPanic()
	idle := map[waitingTask]time.Duration{} // since when each queued task run could have been executed
	known := map[state.Instant]bool{}       // the deadlines of the previous search
	var awaited map[state.RunID]time.Duration
	for sleep(w.ctx, overdueInterval) == nil {
		n, now := w.observer.latest(), w.recorder.Since(time.Now())
		w.recordWakers(n.view)
		w.checkSilentWorkers(n.view, now)
		w.checkCallsOfLostWorkers(n.view)
		w.checkTimersInBackoff(n.view)
		awaited = w.recordOverdueLoads(n.view, now, awaited)
		deadlines := map[state.Instant]bool{}
		check := func(of string, due state.Instant) {
			// The latest entry may have set a deadline in the past, such as the expiry of a key that has waited for a run.
			isNew := due < n.instant && !known[due]
			deadlines[due] = true
			if since := n.recordedAt + time.Duration(due-n.instant); now-since > overdueInterval && !isNew {
				w.recorder.Add(history.Event{Kind: history.Overdue, Cause: of, Since: since})
			}
		}
		if due, ok := n.view.NextTimer(); ok {
			check("a deadline of the state", due)
		}
		for of, due := range storedDeadlines(n) {
			check(of, due)
		}
		known = deadlines
		seen := map[waitingTask]time.Duration{}
		for t, on := range w.assignableTasks(n.view) {
			pin, _ := n.view.Pin(t.Run)
			diskWait, _ := requiredDiskWait(n.view, n.view.MustRun(t.Run), n.view.MustWorker(on))
			here := waitingTask{t.ID, t.Attempt, pin, diskWait}
			since, ok := idle[here]
			if !ok {
				since = now
			}
			seen[here] = since
			if limit := max(diskWait, allowedWait(n.view, t, on)); now-since > limit+overdueInterval {
				w.recorder.Add(history.Event{Kind: history.Overdue, Cause: "the assignment of a task run", TaskRun: string(t.ID), Run: string(t.Run), Worker: string(on), Since: since, Limit: limit})
			}
		}
		for _, t := range callsWithoutMethod(n.view) {
			here := waitingTask{task: t.ID, attempt: t.Attempt}
			since := cmp.Or(idle[here], now)
			seen[here] = since
			// The cluster doubles the pauses between its checks of a call that has waited for other reasons.
			waited := n.instant.Sub(t.QueuedAt) - (n.recordedAt - since)
			if limit := max(methodPatience, waited); now-since > limit+overdueInterval {
				w.recorder.Add(history.Event{Kind: history.Overdue, Cause: CauseNoMethod, TaskRun: string(t.ID), Run: string(t.Run), Since: since, Limit: limit})
			}
		}
		idle = seen
	}
}

// recordOverdueLoads records the runs that keep waiting until the leader loads their key. It returns since when each run has
// waited. The parameter earlier is the result of the previous search.
func (w *world) recordOverdueLoads(v state.View, now time.Duration, earlier map[state.RunID]time.Duration) map[state.RunID]time.Duration {
	waiting := map[state.RunID]time.Duration{}
	for r := range v.Runs(false) {
		if r.Status.Final() || !r.UsesKey() || !v.MayBeParked(r.Sticky.ID) {
			continue
		}
		since := cmp.Or(earlier[r.ID], now)
		if waiting[r.ID] = since; now-since > overdueInterval {
			w.recorder.Add(history.Event{Kind: history.Overdue, Cause: "the load of key " + r.Sticky.ID.Name(), Run: string(r.ID), Since: since})
		}
	}
	return waiting
}

// checkTimersInBackoff fails the scenario if the call of a timer keeps the turn of its key while it waits for its next attempt.
func (w *world) checkTimersInBackoff(v state.View) {
	for r := range v.Runs(false) {
		if w.plan.OldLevel != 0 || !r.IsTimerCall() || v.MustTaskRun(r.Tasks[0]).Status != state.Backoff {
			continue
		}
		if claim, ok := v.ClaimOfRun(r); ok && claim.Taken > 0 {
			w.fail("the call %s of a timer blocks the key %s between two attempts", r.ID, r.Sticky.ID.Name())
		}
	}
}

// storedDeadlines returns the deadlines that the objects of the state contain, each with a description. It doesn't use
// the timers of the state, so that it also finds deadlines for which there is no timer.
func storedDeadlines(n latestState) iter.Seq2[string, state.Instant] {
	v := n.view
	return func(yield func(string, state.Instant) bool) {
		if !eachKeyDeadline(v, yield) || !eachNeedDeadline(v, yield) || !eachStoredKeyDeadline(n, yield) {
			return
		}
		for w := range v.Workers() {
			if w.Mode == state.ModeDraining && !w.Drained && w.DrainBy != 0 && !yield("the end of the drain of worker "+string(w.ID), w.DrainBy) {
				return
			}
			if w.Steps.EvictAt != 0 && !yield("the end of the wait for a stream of steps of worker "+string(w.ID), w.Steps.EvictAt) {
				return
			}
		}
		for r := range v.Runs(false) {
			for _, id := range r.Tasks {
				t, _ := v.TaskRun(id)
				due := state.Instant(0)
				switch t.Status {
				case state.Queued:
					due = t.ScheduleBy
				case state.Running:
					due = t.ExecuteBy
				case state.Blocked, state.Backoff, state.Assigned, state.Evicted:
					due = t.Deadline
				case state.Completed, state.Failed, state.Cancelled, state.Skipped:
				}
				for x := range v.DurableSteps(id) {
					for i := range x.Conds {
						if c := &x.Conds[i]; x.State == state.StepOpen && c.State == state.CondOpen && c.At != 0 && !yield("a sleep of the durable task run "+string(id), c.At) {
							return
						}
					}
				}
				if due != 0 && !yield("the end of the wait of task run "+string(id)+", "+t.Status.String(), due) {
					return
				}
			}
		}
	}
}

// allowedWait returns how long a task run may stay queued although a worker, the parameter on, could execute it. A task
// of a SOFT run first waits for the worker of its run, and a child can be delayed in a drain.
func allowedWait(v state.View, t *state.TaskRun, on state.WorkerID) time.Duration {
	if pin, ok := v.Pin(t.Run); ok && pin.Worker != on {
		return v.Settings().SoftPatience
	}
	return max(0, t.DelayedUntil.Sub(t.QueuedAt))
}

// assignableTasks returns the queued task runs that could be executed now, each with a worker that could execute it.
func (w *world) assignableTasks(v state.View) iter.Seq2[*state.TaskRun, state.WorkerID] {
	return func(yield func(*state.TaskRun, state.WorkerID) bool) {
		for r := range v.Runs(false) {
			queued := slices.DeleteFunc(slices.Clone(r.Tasks), func(id state.TaskRunID) bool {
				t, ok := v.TaskRun(id)
				// Ignore task runs that wait for a concurrency limit. [state.View.Check] reports an error if the limit
				// has a free place.
				return !ok || t.Status != state.Queued || !t.IsAssignable()
			})
			for _, id := range queued {
				t, _ := v.TaskRun(id)
				if on := assignableWorker(v, t, len(queued) == 1, w.observer); on != "" && !yield(t, on) {
					return
				}
			}
		}
	}
}

// drainingWorkerFor returns the draining worker of a task run's parent, if it could execute the task run now, and all other
// connected workers are draining too. Otherwise, it returns "".
func drainingWorkerFor(v state.View, t *state.TaskRun) state.WorkerID {
	r := v.MustRun(t.Run)
	parent, ok := v.TaskRun(r.ParentTaskRun)
	if !ok || !parent.Status.Held() || !v.Has(feature.ChildrenInDrain) || v.Task(t).Durable {
		return ""
	}
	for w := range v.Workers() {
		if w.Tenant == t.Tenant && w.Lease.State == state.LeaseLive && w.Mode == state.ModeActive {
			return ""
		}
	}
	w := v.MustWorker(parent.Worker)
	most := keyOptionsOf(v, w.ID).max
	hasRoom := !r.UsesKey() || most == 0 || v.CountKeysOn(w.ID, keySpace) < most
	if r.UsesKey() && (isOutdatedFor(v, w, r.Sticky.ID) || !r.SuitsDisk(w)) {
		return ""
	}
	if w.Mode != state.ModeDraining || w.Lease.State != state.LeaseLive || !hasRoom || !w.Fits(v.Task(t).Slots) || !fsm.CanRunAll(v, w, t) {
		return ""
	}
	return w.ID
}

// assignableWorker returns a worker that could execute the task run now, or "". The parameter alone is true if no other
// task run of the same run is queued. Otherwise, a SOFT run that has no worker yet may wait for a worker with enough
// slots for all of its queued tasks.
func assignableWorker(v state.View, t *state.TaskRun, alone bool, o *observer) state.WorkerID {
	pin, pinned := v.Pin(t.Run)
	r := v.MustRun(t.Run)
	strategy := v.StrategyOf(r)
	needsBinding := r.UsesKey() && !pinned
	if needsBinding && o.resources != nil {
		return o.workerForSizedKey(v, t)
	}
	if w := drainingWorkerFor(v, t); w != "" && !pinned {
		return w
	}
	if needsBinding && (strategy == definition.StrategyHard || alone || t.Overflow) {
		return cmp.Or(workerForNewKey(v, t, 0), workerForNewKey(v, t, folderWait))
	}
	var home *state.Worker
	if pinned {
		home, _ = v.Worker(pin.Worker)
	}
	for w := range v.Workers() {
		switch {
		case w.Tenant != t.Tenant, fsm.RejectReason(v, w, t) != "", r.UsesKey() && strategy == definition.StrategyHard && !fsm.CanRunAll(v, w, t):
		case pinned && w.ID != pin.Worker:
			// While the lease of a disconnected worker is suspect, the run waits for the worker.
			if pin.Strategy == definition.StrategySoft && home != nil && home.Lease.State != state.LeaseSuspect {
				return w.ID
			}
		case pinned, strategy == definition.StrategyNone, strategy == definition.StrategyHard && fsm.CanRunAll(v, w, t), strategy == definition.StrategySoft && (alone || t.Overflow):
			return w.ID
		}
	}
	return ""
}
