package fsm

import (
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/ids"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A key with a folder goes to a worker of the folder's disk. This file has that rule, and the records of disks. class_folder.go has
// the overview of folders.
//
// While such a key has no worker, its ready runs have a [state.DiskWait]. The runs that need the same disk form their own cohort, so a
// lost disk delays no other key, and the scheduler makes room on that disk as it does for any cohort. checkKey refuses other workers.
//
// A SOFT key waits for its folder's Wait. The time counts from when the key first had ready runs and no worker. The age of its calls
// would be wrong, because a busy key would then leave its files in each drain. If the disk has no worker, the time counts from the loss
// of its last one, if that is earlier. The return of a worker can only delay the end, so it wakes no key: the deadline of the
// task runs computes the end again. After the wait, the key only prefers its disk. While no run of the key wants a worker, as
// during the pause of a method, the time doesn't count.
//
// # Full disks
//
// A worker sends a measurement of its disk every few seconds, and before each load. Only news become a log entry; see [IsDiskSpaceNews].
// The scheduler avoids a full disk for keys that need a new folder. A key with a folder still goes there, so that it can delete files.
// Keys can arrive before the report does, above all when a worker starts. The worker declines them, and they are placed again.

// These constants are part of the log's meaning.
const (
	// deletedFoldersAge is how long a disk without workers and keys can return and still learn which folders to remove.
	deletedFoldersAge = 30 * 24 * time.Hour
	// maxExaminedDisks limits the search for unused disks.
	maxExaminedDisks = 32
)

// minDiskSpaceInterval is the shortest time between two log entries in which only the free bytes of a worker's disk change.
const minDiskSpaceInterval = time.Minute

// IsDiskSpaceNews reports whether a worker's measurement, which can be nil, is worth a log entry. It is if the shortage has changed,
// or if the free bytes have changed by more than a tenth. So a disk in steady use causes no entries.
func IsDiskSpaceNews(v state.View, w *state.Worker, measured *limpetv1.DiskSpace) bool {
	old := w.DiskSpace
	if old == nil || old.Shortage != measured.GetShortage() || old.NeedsLongPaths != (measured == nil) {
		return true
	}
	change := measured.GetFreeBytes() - old.FreeBytes
	return max(change, -change) > old.FreeBytes/10 && v.Now().Sub(old.ReportedAt) >= minDiskSpaceInterval
}

func (m *Machine) reportDiskSpace(c *limpetv1.ReportDiskSpace) (Result, *Refusal) {
	s, measured := m.st, c.GetDiskSpace()
	w, refusal := m.findCallingWorker(c.GetTenantId(), c.GetWorkerId(), newCaller(c))
	if refusal != nil || w.Disk == "" {
		return Result{Ignored: refusal == nil}, refusal
	}
	next := *w
	next.DiskSpace = &state.DiskSpace{
		FreeBytes: measured.GetFreeBytes(), TotalBytes: measured.GetTotalBytes(), Shortage: measured.GetShortage(),
		ReportedAt: s.Now(), NeedsLongPaths: measured == nil,
	}
	if next.DiskSpace.IsFull() && w.DiskSpace.IsFull() {
		next.DiskSpace.FullFence = w.DiskSpace.FullFence
	} else if next.DiskSpace.IsFull() {
		next.DiskSpace.FullFence = s.NextFence()
	}
	m.storeWorker(&next)
	return Result{}, nil
}

// leaveFullDisk takes a key without a folder from the worker w, if the scheduler has chosen w without knowing that the key would need
// room on a full disk. It reports whether it has. If the scheduler chooses w again, the key stays, so no key goes round for ever.
func (m *Machine) leaveFullDisk(id state.KeyID, w *state.Worker, hadFolder bool) bool {
	s := m.st
	b, _ := s.Binding(id)
	isUninformed := w.DiskSpace.IsFull() && (hadFolder || b.Fence < w.DiskSpace.FullFence)
	if !isUninformed || s.ResidentFolder(id) != nil || b.FreeRun != "" || hasStartedWorkflow(s.View, id) {
		return false
	}
	m.turnKeyAway(b)
	return true
}

// directRunsToDisk updates the waits of the ready runs of a key without a binding.
func (m *Machine) directRunsToDisk(id state.KeyID) {
	s := m.st
	oldest := s.OldestKeyRun(id, state.KeyReady)
	if oldest == nil {
		return
	}
	f := s.ResidentFolder(id)
	if f == nil && oldest.Sticky.Disk == nil {
		return
	}
	var wait *state.DiskWait
	if f != nil {
		wait = planDiskWait(s.View, oldest, f)
	}
	for _, r := range slices.Collect(s.KeyRuns(id, state.KeyReady)) {
		m.setDiskWait(r, wait)
	}
}

// planDiskWait returns the wait for the folder f of the key whose oldest ready run is given.
func planDiskWait(s state.View, oldest *state.Run, f *state.KeyFolder) *state.DiskWait {
	wait := &state.DiskWait{Disk: f.Disk, Since: s.Now(), Code: f.Code}
	if earlier := oldest.Sticky.Disk; earlier != nil && (f.IsHard || hasWaitedForDisk(s, oldest.Sticky.ID)) {
		wait.Since = earlier.Since
	}
	if f.IsHard {
		return wait
	}
	from := wait.Since
	if d, _ := s.Disk(oldest.Tenant, f.Disk); d.LostAt != 0 {
		from = min(from, d.LostAt)
	}
	if until := from.Add(f.Wait); until > s.Now() {
		wait.Until = until
	} else {
		wait.IsOver = true
	}
	return wait
}

// hasWaitedForDisk reports whether a task run of a key has wanted a worker of the key's disk before now, and still does.
func hasWaitedForDisk(s state.View, id state.KeyID) bool {
	hasWaited := func(task state.TaskRunID) bool {
		t := s.MustTaskRun(task)
		return t.WantsWorker() && t.QueuedAt < s.Now()
	}
	for r := range s.KeyRuns(id, state.KeyReady) {
		if r.Sticky.Disk != nil && slices.ContainsFunc(r.Tasks, hasWaited) {
			return true
		}
	}
	return false
}

// noteKeyIfWaitMayRestart is called when a task run of the run r is queued, for example after a pause.
func (m *Machine) noteKeyIfWaitMayRestart(r *state.Run) {
	if r.Sticky == nil || r.Sticky.Disk == nil {
		return
	}
	if wait := r.Sticky.Disk; !wait.IsHard() && wait.Since < m.st.Now() {
		m.noteKey(r.Sticky.ID)
	}
}

// limitToDiskWait returns the earlier of deadline and the end of a queued task run's wait for a disk.
func limitToDiskWait(s state.View, t *state.TaskRun, deadline state.Instant) state.Instant {
	if wait := diskWaitOf(s, t); wait != nil && wait.Until != 0 {
		return min(deadline, wait.Until)
	}
	return deadline
}

// setDiskWait stores a run with a wait, which can be nil, and moves the deadlines of its task runs.
func (m *Machine) setDiskWait(r *state.Run, wait *state.DiskWait) {
	s, old := m.st, r.Sticky.Disk
	if old == wait || (old != nil && wait != nil && *old == *wait) {
		return
	}
	next := *r
	next.Sticky = new(*r.Sticky)
	next.Sticky.Disk = wait
	s.SetRun(&next)
	for _, t := range taskRunsWhere(s.View, r, func(t *state.TaskRun) bool { return t.Status == state.Queued && !t.Paused }) {
		if deadline := m.nextDeadline(t); t.Deadline > s.Now() || isAtEndOfDiskWait(t, old) { // any other due timer must still fire
			moved := *t
			moved.Deadline = deadline
			s.SetTaskRun(&moved)
		}
	}
}

// isAtEndOfDiskWait reports whether the deadline of a queued task run is the end of wait, which can be nil.
func isAtEndOfDiskWait(t *state.TaskRun, wait *state.DiskWait) bool {
	return wait != nil && wait.Until != 0 && t.Deadline == wait.Until
}

// diskWaitOf returns the wait of the run of a task run, or nil.
func diskWaitOf(s state.View, t *state.TaskRun) *state.DiskWait {
	if key := s.MustRun(t.Run).Sticky; key != nil {
		return key.Disk
	}
	return nil
}

// hasLeftDisk reports whether the worker of a binding has started again since it got the key, and lacks the key's disk now.
func hasLeftDisk(s state.View, b *state.Binding, w *state.Worker) bool {
	if w == nil || b.Process == w.Process {
		return false
	}
	f := s.ResidentFolder(b.ID)
	return f != nil && f.Disk != w.Disk
}

// diskWaitReason returns why a queued task run waits, if only one disk may get its key.
func diskWaitReason(v state.View, t *state.TaskRun) cause.Reason {
	key := v.MustRun(t.Run).Sticky
	wait := key.Disk
	d, _ := v.Disk(t.Tenant, wait.Disk)
	args := []string{key.ID.Name(), d.ID, formatDuration(max(0, wait.Until.Sub(v.Now())))}
	gone, busy := cause.SoftDiskGone, cause.SoftDiskBusy
	if wait.IsHard() {
		gone, busy = cause.HardDiskGone, cause.HardDiskBusy
	}
	if d.LostAt != 0 {
		return cause.Because(gone, append(args, d.LastWorker, formatDuration(v.Now().Sub(d.LostAt)))...)
	}
	why := cause.Because(busy, args...)
	for w := range v.WorkersOfDisk(t.Tenant, d.ID) {
		if w.Lease.State == state.LeaseLost || len(why.Causes) == maxNamedReasons {
			continue
		}
		objections := Objections(v, w, t)
		if len(objections) == 0 {
			return cause.Because(cause.NextInLine, "1")
		}
		why.Causes = append(why.Causes, cause.Because(cause.DiskWorkerRejects, truncate(w.Name, maxQuotedValue)).From(objections[0]))
	}
	return why
}

// updateDisksOfWorker is called after w has replaced old, which can be nil.
func (m *Machine) updateDisksOfWorker(old, w *state.Worker) {
	hasSameDisk := old != nil && old.Disk == w.Disk
	if hasSameDisk && (old.Lease.State == state.LeaseLost) == (w.Lease.State == state.LeaseLost) {
		return
	}
	if old != nil && !hasSameDisk {
		m.updateDisk(old)
	}
	m.updateDisk(w)
}

// updateDisk is called when a worker has come to its disk, or has left it.
func (m *Machine) updateDisk(w *state.Worker) {
	if w.Disk == "" {
		return
	}
	s := m.st
	d, hasWorker := state.Disk{Tenant: w.Tenant, ID: w.Disk, CreatedSeq: s.Seq()}, s.DiskHasWorker(w.Tenant, w.Disk)
	switch old, exists := s.Disk(w.Tenant, w.Disk); {
	case !hasWorker && (!exists || old.LostAt != 0):
		return
	case exists:
		d = *old
	default:
		m.prepareForNewDisk(w.Tenant, w.Disk)
	}
	d.LastWorker, d.LostAt, d.LostWall = truncate(w.Name, maxQuotedValue), 0, 0
	if !hasWorker {
		d.LostAt, d.LostWall = max(1, s.Now()), s.Wall()
	}
	s.SetDisk(&d)
}

// backdateDiskLoss is called when a worker has lost its lease after a silence. If it was its disk's last worker, the silence counts
// towards the waits for the disk. Otherwise, the calls of a dead machine would wait for the end of the lease and then for their Wait.
func (m *Machine) backdateDiskLoss(w *state.Worker, silence time.Duration) {
	s := m.st
	old, exists := s.Disk(w.Tenant, w.Disk)
	if !exists || old.LostAt == 0 || silence <= 0 {
		return
	}
	for other := range s.WorkersOfDisk(old.Tenant, old.ID) {
		if other.Status() != state.WorkerLost { // it was there until it stopped, and may be restarting
			silence = min(silence, s.Now().Sub(other.Lease.Since))
		}
	}
	d := *old
	d.LostAt, d.LostWall = max(1, d.LostAt.Add(-silence)), d.LostWall-int64(silence)
	s.SetDisk(&d)
	for _, id := range s.KeysQueuedForDisk(d.Tenant, d.ID) { // they may have begun to wait during the silence
		m.noteKey(id)
	}
}

// prepareForNewDisk gives a tenant its home, and removes some unused disks. Workers on temporary volumes leave one behind at each
// start. The IDs of disks are random, so the neighbours of the new one are a fair sample.
func (m *Machine) prepareForNewDisk(tenant state.TenantID, id string) {
	s := m.st
	if t, _ := s.Tenant(tenant); t.FolderHome == "" {
		// The home is stored, because a restore into new nodes changes the ID of the cluster.
		named := *t
		named.FolderHome = ids.Derive(string(tenant), "folders/"+s.ClusterID())
		s.SetTenant(&named)
	}
	var sample []*state.Disk
	for _, from := range []string{id, ""} {
		for d := range s.Disks(tenant, from) {
			if len(sample) == maxExaminedDisks || slices.Contains(sample, d) {
				break
			}
			sample = append(sample, d)
		}
	}
	for _, d := range sample {
		hasNothingToTell := d.DeletedFolders == 0 || s.Now().Sub(d.LostAt) >= deletedFoldersAge
		if d.LostAt != 0 && d.HardKeys+d.SoftKeys == 0 && hasNothingToTell {
			s.DeleteDisk(d)
		}
	}
}

// forgetDisk gives up the folders of a disk. It changes no stored key, because most of them can be parked. Instead, a folder counts
// only while its disk has the same record; see [state.View.FolderOf]. The result has the number of keys.
func (m *Machine) forgetDisk(c *limpetv1.ForgetDisk) (Result, *Refusal) {
	s := m.st
	if refusal := m.checkTenantExists(c.GetTenantId()); refusal != nil {
		return Result{}, refusal
	}
	d, exists := s.Disk(state.TenantID(c.GetTenantId()), c.GetDisk())
	switch {
	case !exists:
		return Result{}, refuse(CodeNotFound, "disk", c.GetDisk(), cause.DiskUnknown)
	case c.GetSpace() != "":
		return m.forgetFolder(c, d)
	case d.LostAt == 0:
		return Result{}, refuse(CodeConflict, "disk", d.ID, cause.DiskInUse)
	}
	// A lost worker can return with its instances. Counting it as a new process gives their keys new fences.
	for _, w := range slices.Collect(s.WorkersOfDisk(d.Tenant, d.ID)) {
		next := *w
		next.Process++
		m.storeWorker(&next)
	}
	for id := range s.KeysWithRuns(d.Tenant, "") {
		if f := s.ResidentFolder(id); f != nil && f.Disk == d.ID {
			m.noteKey(id)
		}
	}
	s.DeleteDisk(d)
	keys := itoa(d.HardKeys + d.SoftKeys)
	m.addAuditRecord(&state.Audit{Tenant: d.Tenant, Actor: c.GetActor(), Action: "disk forget", Target: d.ID, From: keys + " keys"})
	return Result{IDs: []string{keys}}, nil
}
