package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/limpet-dev/limpet/faults/history"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file records when keys leave their disks, and lets the observer follow the restore of a backup. It records nothing about
// the contents of folders: the checkers get those only from workers.

// recordKeysLeavingDisks records the keys that the log entry has bound to a worker without their folder. It must be called before
// recordBindings.
func (d *entryDiff) recordKeysLeavingDisks() {
	v, earlier := d.view, d.previous.diskWaits
	if !v.HasDisks() {
		return
	}
	d.previous.diskWaits = map[state.KeyID]state.Instant{}
	for id := range v.KeysWithRuns(tenant, "") {
		f := v.FolderOf(d.observer.newest.storedKey(id))
		if f == nil {
			continue
		}
		since, hasWaited := earlier[id]
		if !hasWaited {
			since = v.Now()
		}
		for _, view := range []state.View{d.before, v} {
			if disk, ok := view.Disk(tenant, f.Disk); ok && disk.LostAt != 0 {
				since = min(since, disk.LostAt)
			}
		}
		b, isBound := v.Binding(id)
		if !isBound {
			d.previous.diskWaits[id] = since
			continue
		}
		old := d.previous.bindings[id]
		if isNew := old == nil || old.Worker != b.Worker || old.Since != b.Since; isNew && v.MustWorker(b.Worker).Disk != f.Disk {
			e := history.Event{
				Kind: history.KeyLeftDisk, Key: id.Name(), Worker: string(b.Worker), Strategy: history.Soft,
				Since: d.at - v.Now().Sub(since), Due: d.at, Limit: folderWait, Detail: string(d.idleWorkerOfDisk(id, f.Disk)),
			}
			if f.IsHard {
				e.Strategy = history.Hard
			}
			d.bindings = append(d.bindings, e)
		}
	}
}

// idleWorkerOfDisk returns a worker of a disk that had room for a key and slots for its assigned calls during the whole entry, or "".
func (d *entryDiff) idleWorkerOfDisk(id state.KeyID, disk string) state.WorkerID {
	var calls []*state.TaskRun
	for r := range d.view.KeyRuns(id, state.KeyStaying) {
		if t := d.view.MustTaskRun(r.Tasks[0]); t.Status.Held() {
			calls = append(calls, t)
		}
	}
	isIdle := func(v state.View, worker state.WorkerID) bool {
		w, ok := v.Worker(worker)
		lacksSlots := func(t *state.TaskRun) bool { return !w.Fits(d.view.Task(t).Slots) }
		return ok && w.Disk == disk && w.IsServing() && !isOutdatedFor(v, w, id) && d.observer.hasRoomFor(v, w, id) && !slices.ContainsFunc(calls, lacksSlots)
	}
	for w := range d.view.WorkersOfDisk(tenant, disk) {
		if len(calls) > 0 && isIdle(d.before, w.ID) && isIdle(d.view, w.ID) {
			return w.ID
		}
	}
	return ""
}

// recordForgottenDisk records the success of a command ForgetDisk. before is the state before the command.
func (d *entryDiff) recordForgottenDisk(before state.View, c fsm.Command, res fsm.Result) {
	x := c.GetForgetDisk()
	if x == nil || res.Refusal != nil || fsm.WasApplied(before, c) {
		return
	}
	e := history.Event{Kind: history.DiskForgotten, Folder: &history.Folder{Disk: x.GetDisk()}}
	if x.GetSpace() != "" {
		e.Key = x.GetSpace() + "/" + x.GetKey()
	}
	d.recordStored(e)
}

// requiredDiskWait returns how long a run may wait for the disk of its key, before the worker w must get the key. The result
// canGet is false if the key is HARD, and w lacks its disk.
func requiredDiskWait(v state.View, r *state.Run, w *state.Worker) (wait time.Duration, canGet bool) {
	if !r.UsesKey() {
		return 0, true
	}
	f := v.ResidentFolder(r.Sticky.ID)
	if _, isPinned := v.Pin(r.ID); isPinned || f == nil || f.Disk == w.Disk {
		return 0, true
	}
	if disk, _ := v.Disk(r.Tenant, f.Disk); disk.LostAt != 0 && v.Now().Sub(disk.LostAt) >= folderWait {
		return 0, !f.IsHard
	}
	return folderWait, !f.IsHard
}

// plannedRestore describes the backup that a scenario will restore.
type plannedRestore struct {
	seq       state.Seq
	requested time.Duration
}

// parkedWrites contains the changes of the rows of parked keys that one log entry has made.
type parkedWrites struct {
	seq    state.Seq
	writes []state.ValueWrite
}

func (t *observer) expectRestore(seq state.Seq, requested time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.restore = &plannedRestore{seq, requested}
}

// followRestore makes the observer continue from v, if it is the state from the expected backup. The caller must hold mu.
func (t *observer) followRestore(v state.View) {
	r := t.restore
	if r == nil || v.Era() == t.newest.view.Era() {
		return
	}
	t.restore = nil
	t.rec.Add(history.Event{Kind: history.ClusterRestored, Since: r.requested})
	t.parkedRows.Clear()
	for _, x := range t.parkedLog {
		if x.seq <= r.seq {
			t.parkedRows.Add(x.writes)
		}
	}
	t.newest = latestState{view: v, recordedAt: t.rec.Since(time.Now()), instant: v.Now(), parked: t.listParkedKeys(v)}
	replacements := t.lastSeen.replacements
	maps.DeleteFunc(replacements, func(_ string, seq state.Seq) bool { return seq > r.seq })
	t.lastSeen = newLastSeen()
	t.lastSeen.replacements = replacements
	for b := range v.Bindings(tenant, "") {
		t.lastSeen.bindings[b.ID] = b
	}
	for id := range v.KeysWithRuns(tenant, "") {
		t.lastSeen.diskWaits[id] = 0 // the key may have waited in the backup
	}
}
