package sim

import (
	"fmt"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/scheduler"
)

// This file looks for work that waits without end while other work is served. The other workloads leave the workers idle now and
// then, which lets every queue drain. So here, some keys always have calls, and probes measure how long other work waits beside them.
// checkTurns applies to all scenarios.

// Resources that the busy keys of the operation Overload use up.
const (
	allSlots = "slots"
	allRoom  = "room"
)

const (
	// roomPatience is how long a call waits for room before a busy key must leave.
	roomPatience = 10 * time.Second
	// In an overload, no task takes longer than maxOverloadTask. The methods of a stored class take a quarter of that.
	maxOverloadTask = 600 * time.Millisecond
	// maxSlotWait is how long a probe may wait for a slot.
	maxSlotWait = 2 * time.Second
	// maxRoomWait includes the last call of the displaced key with its retry, and the attempts of its free run.
	maxRoomWait = roomPatience + 6*maxOverloadTask + maxSlotWait
)

// overloadPlans returns the scenarios with a steady overload. They have no faults, so that the probes can have a tight limit.
func overloadPlans() []Named {
	const s = time.Second
	return []Named{
		{"busy-keys-take-all-slots", []Step{{At: s, For: 10 * s, Operation: Overload, Targets: []string{allSlots}}}},
		{"busy-keys-take-all-room", []Step{{At: s, For: 20 * s, Operation: Overload, Targets: []string{allRoom}}}},
	}
}

// limitWorkers lowers the workers' slots or their room for keys, whichever the step Overload uses up.
func (p *Plan) limitWorkers(resource string) {
	p.useOnlyThreeWorkers()
	if resource == allSlots {
		p.Workers = p.Workers[:1]
		p.Workers[0].Slots, p.Workers[0].Keys = 4, ""
		p.StoreClass()
		return
	}
	for i := range p.Workers {
		p.Workers[i].Slots, p.Workers[i].Keys = 3, keyOptions{max: 1}.String()
	}
	p.ServeClass()
}

// hasProbes reports whether the plan measures waits. All tasks are short then, and methods change nothing.
func (p *Plan) hasProbes() bool {
	return slices.ContainsFunc(p.Steps, func(s Step) bool {
		return s.Operation == Overload || s.Operation.probesDisks() || s.Operation == ProbeResources || s.Operation == ProbePorts
	})
}

// overload keeps some keys busy for the given time, and fails the scenario if other work doesn't start soon.
func (w *world) overload(host, resource string, length time.Duration) {
	end := time.Now().Add(length)
	if !w.registerClassBy(end, func() bool { return w.registerWorkflows(host, classWorkflows()) }) {
		return
	}
	if resource == allSlots {
		w.takeAllSlots(host, end)
		return
	}
	for i := range w.plan.Workers { // the calls of a displaced key are older than the probe, so they compete with it for the room
		w.background.Go(func() { w.keepKeyBusy(host, stickyKey(i), 40, end) })
	}
	if sleep(w.ctx, 3*time.Second) == nil {
		w.probe(host, sayMethod, "new", maxRoomWait)
	}
}

// takeAllSlots calls twelve keys in a loop. The probes are a new key, a parked key, the timer of a parked key, and a workflow.
func (w *world) takeAllSlots(host string, end time.Time) {
	if !w.registerClassBy(end, func() bool { return w.registerStored(host, storedMethods()) }) {
		return
	}
	w.isClassStored.Store(true)
	const warmUp = 4 * time.Second
	parked, withTimer := quietKey(0), quietKey(2)
	w.importKey(host, parked, &history.KeyData{Destroys: true, List: []string{w.uuid()}}, w.drawItems())
	w.importKey(host, withTimer, &history.KeyData{Destroys: true, List: []string{w.uuid()}, Timers: []history.KeyTimer{{Name: "0", ID: w.uuid(), Delay: warmUp}}}, w.drawItems())
	for i := range 12 {
		w.background.Go(func() { w.keepKeyBusy(host, fmt.Sprint("busy-", i), 1, end) })
	}
	if sleep(w.ctx, warmUp/2) != nil {
		return
	}
	w.parkKeys(host, []string{string(storedKeyID(parked)), string(storedKeyID(withTimer))})
	if keys := w.observer.latest().view.StoredTotal().ParkedKeys; keys < 2 {
		w.fail("only %d keys are parked, so the probes would test nothing", keys)
	}
	if sleep(w.ctx, warmUp/2) != nil {
		return
	}
	w.background.Go(func() { w.probe(host, sayMethod, "new", maxSlotWait) })
	w.background.Go(func() { w.probe(host, sayMethod, parked, maxSlotWait) })
	w.background.Go(func() { w.probe(host, "plain", "", maxSlotWait) })
	if sleep(w.ctx, maxSlotWait) != nil {
		return
	}
	v := w.observer.latest().view
	hasStarted := slices.ContainsFunc(slices.Collect(v.Runs(false)), func(r *state.Run) bool {
		return r.IsTimerCall() && r.Sticky.ID == storedKeyID(withTimer) && v.MustTaskRun(r.Tasks[0]).Worker != ""
	})
	if !hasStarted {
		w.fail("the timer of the key %s has not started within %s, while busy keys were served", withTimer, maxSlotWait)
	}
}

// keepKeyBusy starts a call whenever a key has fewer than the given number of unfinished calls, until the time end.
func (w *world) keepKeyBusy(host, key string, calls int, end time.Time) {
	for time.Now().Before(end) && sleep(w.ctx, 20*time.Millisecond) == nil {
		if w.observer.latest().view.CountUnfinishedKeyRuns(storedKeyID(key)) < calls {
			w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: sayMethod}, classInput{Key: key})
		}
	}
}

// probe starts a run, and fails the scenario unless a worker has got it within limit.
func (w *world) probe(host, workflow, key string, limit time.Duration) {
	id := w.startCall(w.ctx, host, &limpetv1.RunSpec{Workflow: workflow}, classInput{Key: key})
	if sleep(w.ctx, limit) != nil {
		return
	}
	v := w.observer.latest().view
	if r, ok := v.Run(state.RunID(id)); !ok || v.MustTaskRun(r.Tasks[0]).Worker == "" {
		w.fail("the run %s of %s has not started within %s, while busy keys were served", id, workflow, limit)
	}
}

// checkTurns fails the scenario if the log entry gives a slot to the call of a warm key, although an earlier task run without a pin
// could have used it.
func (d *entryDiff) checkTurns() {
	for _, cmd := range d.entry.Commands {
		call, ok := d.view.TaskRun(state.TaskRunID(cmd.GetAssign().GetTaskRunId()))
		if !ok || !call.Status.Held() || call.Lender != "" || !d.view.IsCall(call) || call.Reason != scheduler.ReasonPinned || d.hasPinnedTask(call.Worker) {
			continue
		}
		for head, ok := d.view.NextCohort(state.QueueHead{}); ok; head, ok = d.view.NextCohort(head) {
			if t := d.view.MustTaskRun(head.Task); d.wasPassed(t, call) {
				d.observer.fail("entry %d gives the call %s a slot of worker %s, for which the earlier task run %s waits", d.index, call.ID, call.Worker, t.ID)
			}
		}
	}
}

// hasPinnedTask reports whether a pinned task of a workflow has waited for a worker during the entry. The calls in front of it share
// its precedence.
func (d *entryDiff) hasPinnedTask(id state.WorkerID) bool {
	for _, v := range []state.View{d.before, d.view} {
		for p := range v.PinsOf(id) {
			for _, t := range v.TasksOf(v.MustRun(p.Run)) {
				if isNew := t.Status.Held() && t.AssignedWall == d.view.Wall(); !v.IsCall(t) && (t.Status == state.Queued || isNew) {
					return true
				}
			}
		}
	}
	return false
}

// wasPassed reports whether t comes before an assigned call, and could have run in its place during the whole entry.
func (d *entryDiff) wasPassed(t, call *state.TaskRun) bool {
	r, later := d.view.MustRun(t.Run), d.view.MustRun(call.Run)
	mayWaitLonger := d.view.StrategyOf(r) == definition.StrategySoft || (r.Sticky != nil && r.Sticky.Displaced != nil)
	comesFirst := r.Tenant == later.Tenant && r.Seq < later.Seq && r.Priority >= later.Priority
	if mayWaitLonger || !comesFirst || !slices.Equal(d.view.Task(t).Slots, d.view.Task(call).Slots) {
		return false
	}
	for _, v := range []state.View{d.before, d.view} {
		waiting, exists := v.TaskRun(t.ID)
		w, isKnown := v.Worker(call.Worker)
		if _, isPinned := v.Pin(t.Run); isPinned || !exists || !waiting.IsAssignable() || !isKnown || !w.IsServing() || w.Steps.Closed || !fsm.CanRunAll(v, w, waiting) {
			return false
		}
		if r.UsesKey() && (isOutdatedFor(v, w, r.Sticky.ID) || !d.observer.hasRoomFor(v, w, r.Sticky.ID) || !v.MustRun(t.Run).SuitsDisk(w)) {
			return false
		}
	}
	return true
}
