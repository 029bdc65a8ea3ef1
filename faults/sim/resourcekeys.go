package sim

import (
	"fmt"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file records how keys get their amounts, command by command. It reads from the state only which keys are bound, have an
// amount, or have a reservation. All amounts, totals and sums come from the plan.

// keyIDOf returns the ID of a key that is written like "model/a".
func keyIDOf(name string) state.KeyID {
	space, key, _ := strings.Cut(name, "/")
	return state.NewKeyID(tenant, space, key)
}

// resourcesByHost returns the resources of the workers, or nil if the classes declare none.
func (p *Plan) resourcesByHost() map[string]*ResourcePlan {
	if !p.HasResources() {
		return nil
	}
	resources := map[string]*ResourcePlan{}
	for i, w := range p.Workers {
		resources[fmt.Sprintf("w%d", i+1)] = w.Resource
	}
	return resources
}

// recordResources applies the commands of the log entry again, because one entry can refuse a key, evict others and bind the key anew.
// A key that a worker declines for its full disk counts as refused too.
func (d *entryDiff) recordResources() {
	isDecline := func(c fsm.Command) bool {
		return c.GetPutFolder().GetChange().GetOperation() == limpetv1.FolderChange_DECLINE
	}
	if d.observer.resources == nil && !slices.ContainsFunc(d.entry.Commands, isDecline) {
		return
	}
	d.declinedKeys = map[state.KeyID]bool{}
	d.refusedKeys, d.evictedIdleKeys, d.endModes = map[state.KeyID]bool{}, map[state.KeyID]bool{}, map[attempt]string{}
	m := fsm.Fork(d.before)
	m.Begin(d.entry.Stamp)
	for _, c := range d.entry.Commands {
		before := m.View()
		if res := m.ApplyCommands([]fsm.Command{c}).Results[0]; res.Refusal != nil {
			continue
		}
		after := m.View()
		if isDecline(c) {
			id := state.NewKeyID(tenant, c.GetPutFolder().GetSpace(), c.GetPutFolder().GetKey())
			d.declinedKeys[id] = true
			d.noteRefusal(before, after, id)
		}
		if d.observer.resources == nil {
			continue
		}
		switch {
		case c.GetClaimResource() != nil:
			d.noteRefusal(before, after, state.NewKeyID(tenant, c.GetClaimResource().GetSpace(), c.GetClaimResource().GetKey()))
		case c.GetReportFailed().GetTimes() != nil:
			d.noteFailedLoad(before, c.GetReportFailed())
		case c.GetEvictStickyKey() != nil:
			d.recordEviction(before, after, c.GetEvictStickyKey())
		case c.GetAssign() != nil:
			d.recordPlacement(before, after, state.TaskRunID(c.GetAssign().GetTaskRunId()))
		}
		d.recordGrants(before, after)
	}
}

// noteRefusal notes the attempts that a command has ended, if it has taken the key id from its worker.
func (d *entryDiff) noteRefusal(before, after state.View, id state.KeyID) {
	_, wasBound := before.Binding(id)
	if _, isBound := after.Binding(id); isBound || !wasBound {
		return
	}
	d.refusedKeys[id] = true
	for r := range before.KeyRuns(id, state.KeyStaying) {
		if t := before.MustTaskRun(r.Tasks[0]); t.Status.Held() {
			d.endModes[attempt{string(t.ID), t.Attempt}] = history.RefusedClaim
		}
	}
}

func (d *entryDiff) noteFailedLoad(before state.View, c *limpetv1.ReportFailed) {
	if t, ok := before.TaskRun(state.TaskRunID(c.GetTaskRunId())); ok && t.Status.Held() && t.Attempt == c.GetAttempt() {
		d.endModes[attempt{string(t.ID), t.Attempt}] = history.FailedLoad
		if b, isBound := before.Binding(before.MustRun(t.Run).Sticky.ID); isBound {
			d.previous.failedLoads[b.ID] = b.Since
		}
	}
}

// withLoadOutcome adds a refused claim or a failed load to the Ended event of a task run that a worker held before the entry.
func (d *entryDiff) withLoadOutcome(e history.Event, t *state.TaskRun) history.Event {
	r, ok := d.before.Run(t.Run)
	if !ok || !r.UsesKey() {
		return e
	}
	e.Mode = d.endModes[attempt{e.TaskRun, t.Attempt}]
	if e.Mode == history.RefusedClaim && d.declinedKeys[r.Sticky.ID] {
		e.Folder = &history.Folder{}
	}
	switch b, isBound := d.before.Binding(r.Sticky.ID); {
	case !isBound:
	case e.Mode == "" && b.Since == d.previous.failedLoads[b.ID]:
		e.Mode = history.AfterFailedLoad
	case e.Mode == history.FailedLoad:
		isBoundByIdentity := d.before.MustWorker(t.Worker).Identity != "" && !t.Commits // the cluster has the state of a stored key
		flow, isKnown := d.before.WorkflowByID(d.before.MustVersion(t.Version).Workflow)
		mayNeedOldCode := isKnown && flow.Latest != t.Version && d.view.MustRun(r.ID).Sticky.Stage == state.KeyStaying
		isOther := func(id string) bool { return id != e.Worker }
		hasNowhereToGo := b.Amount == 0 && !slices.ContainsFunc(d.observer.workersWithRoom(d.before, t), isOther) // its claim has failed, so it holds nothing
		if isBoundByIdentity || mayNeedOldCode || hasNowhereToGo || d.before.ResidentFolder(r.Sticky.ID) != nil {
			e.Detail = history.StaysAfterFailedLoad
		}
	}
	return e
}

// recordPlacement records the assignment of a task run if it has bound a key.
func (d *entryDiff) recordPlacement(before, after state.View, id state.TaskRunID) {
	t := before.MustTaskRun(id)
	r := before.MustRun(t.Run)
	if !r.UsesKey() {
		return
	}
	_, wasBound := before.Binding(r.Sticky.ID)
	if b, isBound := after.Binding(r.Sticky.ID); isBound && !wasBound {
		d.bindings = append(d.bindings, history.Event{
			Kind: history.KeyPlaced, Key: b.ID.Name(), Worker: string(b.Worker), Candidates: d.observer.workersWithRoom(before, t), Folder: d.folderOf(b.ID),
		})
	}
}

// recordEviction records a command that has reserved room, or has evicted keys for another key.
func (d *entryDiff) recordEviction(before, after state.View, c *limpetv1.EvictStickyKey) {
	w, ok := after.Worker(state.WorkerID(c.GetWorkerId()))
	if !ok {
		return
	}
	t := before.MustTaskRun(state.TaskRunID(c.GetTaskRunId()))
	id := before.MustRun(t.Run).Sticky.ID
	room := d.observer.roomOf(after, w, id)
	for i, x := range room.Holders {
		if old, wasBound := before.Binding(keyIDOf(x.Key)); wasBound && old.End == 0 && x.IsLeaving {
			room.Holders[i].IsEvicted, d.evictedIdleKeys[old.ID] = true, !before.IsInUse(old)
		}
		if x.IsLeaving && isCalledBy(before, t, keyIDOf(x.Key)) { // for example by its free run
			room.Holders[i].IsFinishing = true
		}
	}
	d.bindings = append(d.bindings, history.Event{
		Kind: history.RoomReserved, Key: id.Name(), Worker: string(w.ID), Amount: amountOf(id.Name()), Room: room, Candidates: d.observer.workersWithRoom(before, t),
	})
}

// isCalledBy reports whether an ancestor of a task run uses or frees a key.
func isCalledBy(v state.View, t *state.TaskRun, id state.KeyID) bool {
	for above, ok := v.Run(v.MustRun(t.Run).ParentRun); ok; above, ok = v.Run(above.ParentRun) {
		if above.Sticky != nil && above.Sticky.ID == id {
			return true
		}
	}
	return false
}

// recordGrants records the keys to which one command has given their amount.
func (d *entryDiff) recordGrants(before, after state.View) {
	for b := range after.Bindings(tenant, "") {
		if old, wasBound := before.Binding(b.ID); b.Amount == 0 || (wasBound && old.Amount != 0) {
			continue
		}
		room, own := d.observer.roomOf(before, after.MustWorker(b.Worker), b.ID), before.KeyNeed(b.ID)
		if own.IsAwaitedOn(b.Worker) { // the reservations wait for this key
			continue
		}
		room.Holders = slices.DeleteFunc(room.Holders, func(x history.Holder) bool {
			return x.IsReserved && own != nil && own.Worker == b.Worker && before.KeyNeed(keyIDOf(x.Key)).ReservedSeq > own.ReservedSeq
		})
		d.bindings = append(d.bindings, history.Event{Kind: history.AmountGranted, Key: b.ID.Name(), Worker: string(b.Worker), Amount: amountOf(b.ID.Name()), Room: room})
	}
}

// roomOf describes the keys that hold or have reserved a worker's resource, apart from the key own.
func (t *observer) roomOf(v state.View, w *state.Worker, own state.KeyID) *history.Room {
	plan := t.resources[w.Name]
	class, _ := classOf(w)
	room := &history.Room{Total: plan.Total * limpetv1.AmountsPerUnit, MaxKeys: keyOptionsOf(v, w.ID).max}
	for b := range v.Bindings(tenant, "") {
		if b.Worker == w.ID && b.Amount != 0 && b.ID != own {
			room.Holders = append(room.Holders, history.Holder{
				Key: b.ID.Name(), Amount: amountOf(b.ID.Name()), IsLeaving: b.End != 0,
				IsFinishing: b.End != 0 && (!fsm.IsBetweenCalls(v, b.ID) || (b.SlowCloseAt != 0 && b.SlowCloseAt <= v.Now())),
				NeverEvicts: class.NeverEvicts || (plan.KeepsModels && b.ID.Space() == modelSpace),
			})
		}
	}
	for id := range v.KeysWithRuns(tenant, "") {
		if need := v.KeyNeed(id); need != nil && need.Worker == w.ID && id != own {
			room.Holders = append(room.Holders, history.Holder{Key: id.Name(), Amount: amountOf(id.Name()), IsReserved: true})
		}
	}
	return room
}

// isAvoided reports whether a key may wait rather than go to a worker whose loads fail, or whose disk has no room for a new folder.
func isAvoided(v state.View, w *state.Worker, id state.KeyID) bool {
	f := v.ResidentFolder(id)
	return w.LoadFailuresOf(id.Space()).IsAvoided() || (v.IsDiskFull(w) && (f == nil || f.Disk != w.Disk))
}

// hasRoomFor reports whether a key fits on a worker, beside all its keys and all other reservations. It is false if a load of the
// key has failed there, or if the worker is avoided.
func (t *observer) hasRoomFor(v state.View, w *state.Worker, id state.KeyID) bool {
	if isAvoided(v, w, id) {
		return false
	}
	if t.resources == nil {
		return v.HasRoomFor(w, id)
	}
	need := v.KeyNeed(id)
	hasFailed := need != nil && slices.Contains(need.FailedOn, w.ID)
	return !hasFailed && t.roomOf(v, w, id).Fits(id.Name(), amountOf(id.Name()), func(history.Holder) bool { return true })
}

// suitsKey reports whether a worker could get the unbound key of a task run at once, if it had room.
func suitsKey(v state.View, w *state.Worker, t *state.TaskRun) bool {
	wait, canGet := requiredDiskWait(v, v.MustRun(t.Run), w)
	return w.Tenant == t.Tenant && w.IsServing() && !isOutdatedFor(v, w, v.MustRun(t.Run).Sticky.ID) && fsm.CanRunAll(v, w, t) && canGet && wait == 0
}

// workersWithRoom returns the workers that have room and a slot for a task run whose key has no worker.
func (t *observer) workersWithRoom(v state.View, call *state.TaskRun) (ids []string) {
	for w := range v.Workers() {
		if suitsKey(v, w, call) && w.Fits(v.Task(call).Slots) && t.hasRoomFor(v, w, v.MustRun(call.Run).Sticky.ID) {
			ids = append(ids, string(w.ID))
		}
	}
	return ids
}

// workerForSizedKey is like workerForNewKey, for a key with a resource. No eviction is due while any key is closing or has a
// reservation, or while a busy worker has room.
func (t *observer) workerForSizedKey(v state.View, call *state.TaskRun) state.WorkerID {
	if ids := t.workersWithRoom(v, call); len(ids) > 0 {
		return state.WorkerID(ids[0])
	}
	id := v.MustRun(call.Run).Sticky.ID
	// The loop below could miss the key's own reservation: suitsKey rejects the workers that lack the key's SOFT folder.
	if need := v.KeyNeed(id); need != nil && (need.Worker != "" || len(need.FailedOn) > 0) {
		return ""
	}
	stays := func(x history.Holder) bool {
		b, _ := v.Binding(keyIDOf(x.Key))
		return x.NeverEvicts || v.IsInUse(b)
	}
	var evicting state.WorkerID
	for w := range v.Workers() {
		if !suitsKey(v, w, call) {
			continue
		}
		room := t.roomOf(v, w, id)
		isChanging := slices.ContainsFunc(room.Holders, func(x history.Holder) bool { return x.IsLeaving || x.IsReserved })
		switch {
		case isChanging || isAvoided(v, w, id) || t.hasRoomFor(v, w, id):
			return ""
		case w.Fits(v.Task(call).Slots) && room.Fits(id.Name(), amountOf(id.Name()), stays):
			evicting = w.ID
		}
	}
	return evicting
}

// eachNeedDeadline calls yield with the timers of the keys that wait for room, or whose load has failed. It returns false if yield does.
func eachNeedDeadline(v state.View, yield func(string, state.Instant) bool) bool {
	for need := range v.KeyNeeds(tenant, "") {
		if need.WakeAt != 0 && !yield("the timer of the need of key "+need.ID.Name(), need.WakeAt) {
			return false
		}
	}
	return true
}
