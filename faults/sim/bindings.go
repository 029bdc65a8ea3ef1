package sim

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file records what happens to sticky keys in the state, and finds their deadlines.

// keyOptionsOf returns the options in a worker's label. It doesn't use the state machine's code, so that it can find errors
// there.
func keyOptionsOf(v state.View, id state.WorkerID) (o keyOptions) {
	w, ok := v.Worker(id)
	if !ok {
		return o
	}
	for _, l := range w.Labels {
		if l.Key == limpetv1.StickyKeyPrefix+keySpace {
			return parseKeyOptions(l.Text)
		}
	}
	return o
}

// parseKeyOptions reads the text of a label. The simulation writes only valid labels.
func parseKeyOptions(text string) (o keyOptions) {
	for word := range strings.FieldsSeq(text) {
		switch name, value, _ := strings.Cut(word, "="); name {
		case "max":
			o.max, _ = strconv.Atoi(value)
		case "idle":
			o.idle, _ = time.ParseDuration(value)
		case "age":
			o.age, _ = time.ParseDuration(value)
		case "free":
			o.free = value
		}
	}
	return o
}

// recordBindings records the keys that the log entry has bound to workers or removed from them.
func (d *entryDiff) recordBindings() {
	for _, id := range slices.Sorted(maps.Keys(d.previous.bindings)) {
		old := d.previous.bindings[id]
		b, ok := d.view.Binding(id)
		if ok && b.Worker == old.Worker && b.Since == old.Since {
			d.recordKeyDeadline(old, b)
			d.recordBindingChange(old, b)
			continue
		}
		e := history.Event{Kind: history.KeyUnbound, Key: id.Name(), Worker: string(old.Worker), Cause: old.End.String()}
		if e.Mode = d.restartMode(old); d.hasOutdatedProcess(old) {
			e.Mode = history.OutdatedProcess
		}
		if d.refusedKeys[id] {
			e.Mode = history.RefusedClaim
		} else if d.hasDroppedInstance(id) {
			e.Mode = history.DroppedInstance
		}
		d.bindings = append(d.bindings, e)
		delete(d.previous.bindings, id)
	}
	for b := range d.view.Bindings(tenant, "") {
		if d.previous.bindings[b.ID] == nil {
			o := keyOptionsOf(d.view, b.Worker)
			if d.observer.resources != nil { // only a claimed key needs room, which the checker of I46 counts
				o.max = 0
			}
			d.bindings = append(d.bindings, history.Event{
				Kind: history.KeyBound, Key: b.ID.Name(), Worker: string(b.Worker), Fence: b.Fence, Slots: o.max, Task: o.free, Folder: d.folderOf(b.ID),
			})
			d.recordBindingChange(&state.Binding{Fence: b.Fence}, b)
		}
		d.previous.bindings[b.ID] = b
	}
}

// drainsForRestart reports whether the drain of a worker keeps its keys for the worker's next process.
func drainsForRestart(w *state.Worker) bool {
	return w.DrainKeys == limpetv1.DrainKeys_DRAIN_KEYS_KEEP && w.Identity != ""
}

// handsOverKeys reports whether a worker drains, and gives its keys to other workers without waiting until they are idle.
func handsOverKeys(w *state.Worker) bool {
	return w.Mode == state.ModeDraining && !drainsForRestart(w) && w.DrainKeys != limpetv1.DrainKeys_DRAIN_KEYS_UNTIL_IDLE
}

// restartMode returns the Mode of the event for an open key that has left its worker, if the worker has drained for a restart
// that keeps its keys. It returns "" in all other cases.
func (d *entryDiff) restartMode(b *state.Binding) string {
	hasDrainedForRestart := func(v state.View) bool {
		w, ok := v.Worker(b.Worker)
		return ok && w.Drained && drainsForRestart(w) && !w.IsSuperseded()
	}
	switch {
	case b.End != 0 || !hasDrainedForRestart(d.view):
		return ""
	case !d.before.Has(feature.SoftRunsInRestarts) || d.releasesKey(b):
		return history.MayLeaveRestart
	case !hasDrainedForRestart(d.before):
		return ""
	}
	idle := cmp.Or(keyOptionsOf(d.view, b.Worker).idle, b.TTL)
	if d.instant >= d.before.MustWorker(b.Worker).Lease.Since.Add(idle) {
		return history.MayLeaveRestart
	}
	return history.MustAwaitRestart
}

// releasesKey reports whether the log entry has released a key in a way for which no drain must wait: by an operator, by the end
// of a run that has not started, or after the deadline of the drain.
func (d *entryDiff) releasesKey(b *state.Binding) bool {
	id := b.ID
	for r := range d.view.Runs(true) {
		if !r.UsesKey() || r.Sticky.ID != id || !r.Sticky.Release || r.FinishedAt != d.instant {
			continue
		}
		earlier, ok := d.before.Run(r.ID)
		if !ok || earlier.Sticky.Stage != state.KeyStaying || d.observer.lossCauses[b.Worker] != cause.Drained {
			return true
		}
	}
	return slices.ContainsFunc(d.entry.Commands, func(c fsm.Command) bool {
		return c.GetReleaseStickyKey().GetSpace() == id.Space() && c.GetReleaseStickyKey().GetKey() == id.Key()
	})
}

// recordBindingChange records that a key begins or ceases to close, or that its worker has got a new fence.
func (d *entryDiff) recordBindingChange(old, b *state.Binding) {
	if old.SharedUntil == 0 && b.SharedUntil != 0 {
		d.noteGraceStart(b)
	}
	e := history.Event{Kind: history.KeyClosing, Key: b.ID.Name(), Worker: string(b.Worker), Fence: b.Fence, Cause: b.End.String(), Since: d.at}
	if b.End == 0 {
		e.Kind = history.KeyOpened
	}
	if awaitsRequests(d.view, b) {
		e.Mode = history.AwaitsRequests
	}
	if (old.End == 0) != (b.End == 0) || awaitsRequests(d.before, old) != awaitsRequests(d.view, b) {
		d.bindings = append(d.bindings, e)
	}
	if e.Kind, e.Mode = history.FenceRenewed, ""; b.Fence != old.Fence && b.Process == old.Process {
		d.bindings = append(d.bindings, e)
	}
}

// recordKeyDeadline records that a key begins to close because of its idle time, its age or a drain.
func (d *entryDiff) recordKeyDeadline(old, b *state.Binding) {
	if d.evictedIdleKeys[b.ID] {
		return
	}
	if old.End == 0 && b.End == state.KeyDrained {
		d.recordLastHandOver(b)
	}
	o, since := keyOptionsOf(d.view, b.Worker), old.Since
	e := history.Event{Kind: history.DeadlineExpired, Key: b.ID.Name(), Worker: string(b.Worker), Cause: "the age of a sticky key", Limit: o.age}
	if b.End == state.KeyIdle {
		e.Cause, e.Limit, since = "the idle time of a sticky key", cmp.Or(o.idle, keyTTL), old.IdleSince
	}
	if b.IsDisplaced {
		e.Cause, e.Limit = "the shortest stay of a busy key", roomPatience
	}
	if b.IsDisplaced || idleTimeAfterReturn(d.before, old) != 0 {
		e.Due = d.at // recordOverdue and the probes of an overload find late ones
	}
	var isKnown bool
	if e.Since, isKnown = d.observer.timesByInstant[since]; isKnown && old.End == 0 && (b.End == state.KeyIdle || b.End == state.KeyAged) {
		d.recordDeadline(e)
	}
}

// recordNewRun records a new run if it has a sticky key or a parent.
func (d *entryDiff) recordNewRun(r *state.Run) {
	e := history.Event{Kind: history.RunCreated, Run: string(r.ID), Parent: string(r.ParentRun), TaskRun: string(r.ParentTaskRun), Order: int64(r.Seq)}
	if r.Sticky != nil {
		e.Key = r.Sticky.ID.Name()
	}
	e.Mode = callMode(d.view.MustVersion(r.Version).Name)
	if e.Mode != "" && e.Mode != history.RemovedMethod && d.observer.resources != nil {
		_, method := taskOf(d.view.Task(d.view.MustTaskRun(r.Tasks[0])).Action)
		e.Amount, e.Slots = amountOf(e.Key), 1+int(method.retries)
	}
	if r.IsTimerCall() {
		d.recordTimerRun(r)
	}
	if r.FreesKey() {
		e.KeyState = history.Freeing
		d.ends = append(d.ends, history.Event{Kind: history.FreeRunCreated, Run: e.Run, Key: e.Key})
	}
	if e.Key != "" || e.TaskRun != "" {
		d.ends = append(d.ends, e)
	}
}

// withKey adds the sticky key of a task run to the event of its assignment.
func (d *entryDiff) withKey(e history.Event, t *state.TaskRun) history.Event {
	if r := d.view.MustRun(t.Run); r.Sticky != nil {
		e.Key, e.KeyState, e.Fence, e.Folder = r.Sticky.ID.Name(), t.KeyState.String(), t.Fence, d.folderOf(r.Sticky.ID)
		if !r.UsesKey() {
			e.KeyState = history.Freeing
		}
		if action := d.missingAction(t.Worker, r.ID); action != "" && e.Strategy == history.Hard {
			d.observer.fail("HARD run %s has started on worker %s, which has not registered %s", r.ID, t.Worker, action)
		}
	}
	return e
}

// withKeyOfPin adds the sticky key of a run to an event about its pin. A key pins runs even if its worker lacks one of their
// actions, but they must not start there.
func (d *entryDiff) withKeyOfPin(e history.Event) history.Event {
	r := d.view.MustRun(state.RunID(e.Run))
	if !r.UsesKey() {
		return e
	}
	if e.Kind == history.Pinned {
		e.Key, e.Detail = r.Sticky.ID.Name(), ""
		return e
	}
	e.Key, e.Strategy = r.Sticky.ID.Name(), r.Sticky.Strategy.String()
	if e.Cause = history.FollowsKey; d.view.OnLost(r) >= definition.OnLostRepin {
		e.Mode = history.OnLost
	}
	return e
}

// keyLimitName returns the name of the concurrency limit of a run's sticky key. It returns "" for a child that has the key
// of an ancestor, because such a child uses the ancestor's place. A call never uses the place of a method.
func keyLimitName(v state.View, r *state.Run) string {
	if !r.UsesKey() {
		return ""
	}
	for above, ok := v.Run(r.ParentRun); ok; above, ok = v.Run(above.ParentRun) {
		if above.UsesKey() && above.Sticky.ID == r.Sticky.ID && (!isMethod(v.MustVersion(above.Version).Name) || !isMethod(v.MustVersion(r.Version).Name)) {
			return ""
		}
	}
	return "runs of the key " + r.Sticky.ID.Name()
}

// eachKeyDeadline calls yield with the times at which open bindings must close. It returns false if yield does.
func eachKeyDeadline(v state.View, yield func(string, state.Instant) bool) bool {
	for b := range v.Bindings(tenant, "") {
		if end := trafficDeadline(v, b); end != 0 && !yield("the end of the traffic of key "+b.ID.Name(), end) {
			return false
		}
		w, ok := v.Worker(b.Worker)
		if b.End != 0 || !ok || w.Lease.State == state.LeaseLost {
			continue
		}
		o, earliest := keyOptionsOf(v, b.Worker), idleTimeAfterReturn(v, b)
		if idle := cmp.Or(o.idle, b.TTL); idle != 0 && !v.IsInUse(b) && !yield("the end of the idle time of key "+b.ID.Name(), max(earliest, b.IdleSince.Add(idle))) {
			return false
		}
		if o.age != 0 && !yield("the end of the age of key "+b.ID.Name(), max(earliest, b.Since.Add(o.age))) {
			return false
		}
	}
	return true
}

// idleTimeAfterReturn returns the end of one idle time after the return of a key's worker. An idle key whose deadline
// passes while its worker is lost may stay until then. The result is 0 if no deadline passed before the worker returned.
func idleTimeAfterReturn(v state.View, b *state.Binding) state.Instant {
	w, ok := v.Worker(b.Worker)
	if !ok || w.Lease.Epoch == 1 || b.Phase != state.BindingIdle || b.IdleSince > w.Lease.Since {
		return 0
	}
	o := keyOptionsOf(v, b.Worker)
	idle := cmp.Or(o.idle, b.TTL)
	wasIdleTooLong := b.IdleSince.Add(idle) <= w.Lease.Since
	wasTooOld := o.age != 0 && b.Since.Add(o.age) <= w.Lease.Since
	if !wasIdleTooLong && !wasTooOld {
		return 0
	}
	return w.Lease.Since.Add(idle)
}

// workerForNewKey returns a worker that could get the unbound key of a task run, at once or after the eviction of an idle
// key. It returns "" if there is none. No eviction is due while a key is closing, or while a busy worker has room. It ignores
// the workers that could get the key only after a longer wait for its disk than diskWait.
func workerForNewKey(v state.View, t *state.TaskRun, diskWait time.Duration) state.WorkerID {
	keys, idle, mayWait := map[state.WorkerID]int{}, map[state.WorkerID]bool{}, false
	for b := range v.Bindings(tenant, "") {
		keys[b.Worker]++
		idle[b.Worker] = idle[b.Worker] || !v.IsInUse(b)
		mayWait = mayWait || b.End != 0
	}
	var evicting state.WorkerID
	for w := range v.Workers() {
		if w.Tenant != t.Tenant || w.Lease.State != state.LeaseLive || w.Mode != state.ModeActive || w.Drained || !fsm.CanRunAll(v, w, t) {
			continue
		}
		if id := v.MustRun(t.Run).Sticky.ID; isOutdatedFor(v, w, id) {
			continue
		} else if isAvoided(v, w, id) {
			mayWait = true // the key may have this worker as its only choice, and then evicts no key elsewhere
			continue
		}
		if wait, canGet := requiredDiskWait(v, v.MustRun(t.Run), w); !canGet || wait > diskWait {
			continue
		}
		class, _ := classOf(w)
		most, hasSlots := keyOptionsOf(v, w.ID).max, w.Fits(v.Task(t).Slots)
		switch hasRoom := most == 0 || keys[w.ID] < most; {
		case hasRoom && hasSlots:
			return w.ID
		case hasRoom:
			mayWait = true
		case hasSlots && idle[w.ID] && !class.NeverEvicts:
			evicting = w.ID
		}
	}
	if mayWait {
		return ""
	}
	return evicting
}

// hasDroppedInstance reports whether the entry has completed a call of a key whose worker had dropped the instance.
func (d *entryDiff) hasDroppedInstance(id state.KeyID) bool {
	return slices.ContainsFunc(d.entry.Commands, func(c fsm.Command) bool {
		report := c.GetReportCompleted()
		if !report.GetCommit().GetHasDroppedInstance() {
			return false
		}
		t, ok := d.view.TaskRun(state.TaskRunID(report.GetTaskRunId()))
		if !ok || t.Status != state.Completed || t.Attempt != report.GetAttempt() {
			return false
		}
		r := d.view.MustRun(t.Run)
		return r.Sticky.ID == id && r.FinishedAt == d.instant
	})
}
