package state

import (
	"iter"
	"strconv"
	"strings"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state/codec"
)

// This file has the records of folders and disks. fsm/class_folder.go and fsm/class_disk.go explain the rules.

// FolderOptions describes the folder that a class has in the code of one worker.
type FolderOptions struct {
	IsHard bool
	// Wait is how long a call of a SOFT key waits for its disk. Keep is the expiry of a key that has only a folder, or 0.
	Wait, Keep time.Duration
}

// Fields implements codec.Object.
func (x *FolderOptions) Fields(c *codec.Codec) {
	codec.Flag(c, 1, &x.IsHard)
	codec.Num(c, 2, &x.Wait)
	codec.Num(c, 3, &x.Keep)
}

// KeyFolder says where the files of a stored key are. It exists from the end of the folder's first load on.
type KeyFolder struct {
	// ID is a random name that the worker has chosen.
	ID string
	// Disk and DiskSeq are the ID and the CreatedSeq of the [Disk].
	Disk    string
	DiskSeq Seq
	// Fence is the key's fence at the latest load.
	Fence int64
	// IsHard and Wait are the [FolderOptions] at the latest load. They must apply while the class has no worker too.
	IsHard bool
	Wait   time.Duration
	// Code is the version of the class at the key's latest load or commit.
	Code CodeVersion
}

// CodeVersion is the version of a class in a worker's code. IsKnown is false in the records from below level 11.
type CodeVersion struct {
	IsKnown bool
	Version int32
}

// Fields implements codec.Object.
func (f *KeyFolder) Fields(c *codec.Codec) {
	codec.Str(c, 1, &f.ID)
	codec.Name(c, 2, &f.Disk)
	codec.Num(c, 3, &f.DiskSeq)
	codec.Num(c, 4, &f.Fence)
	codec.Flag(c, 5, &f.IsHard)
	codec.Num(c, 6, &f.Wait)
	codec.Flag(c, 10, &f.Code.IsKnown)
	codec.Num(c, 11, &f.Code.Version)
}

// FolderOf returns the folder of a key, which can be nil. It returns nil if the key has none, or if its folder or its disk was given up.
func (v View) FolderOf(k *StoredKey) *KeyFolder {
	if k == nil || k.Folder == nil {
		return nil
	}
	if d, ok := v.Disk(k.ID.Tenant(), k.Folder.Disk); !ok || d.CreatedSeq != k.Folder.DiskSeq {
		return nil
	}
	return k.Folder
}

// ResidentFolder is like [View.FolderOf], for a key that isn't parked. It costs almost nothing in a cluster without disks.
func (v View) ResidentFolder(id KeyID) *KeyFolder {
	if !v.HasDisks() {
		return nil
	}
	k, _ := v.StoredKey(id)
	return v.FolderOf(k)
}

// FolderHome returns the name under which all disks keep the folders of a tenant. It is empty until the tenant has had a disk.
func (v View) FolderHome(id TenantID) string {
	if t, ok := v.Tenant(id); ok {
		return t.FolderHome
	}
	return ""
}

// DiskWait directs a ready run to the disk that has the folder of its key. Only the runs of a key without a worker have one.
type DiskWait struct {
	Disk string
	// Since is when the key began to wait. Until is when the wait of a SOFT key ends. It is 0 for HARD, and if IsOver is true.
	Since, Until Instant
	// IsOver is true if a SOFT key has waited long enough, and only prefers its disk.
	IsOver bool
	// Code is a copy of [KeyFolder.Code], because it decides which workers suit the run.
	Code CodeVersion
}

// Fields implements codec.Object.
func (w *DiskWait) Fields(c *codec.Codec) {
	codec.Name(c, 1, &w.Disk)
	codec.Num(c, 2, &w.Since)
	codec.Num(c, 3, &w.Until)
	codec.Flag(c, 4, &w.IsOver)
	codec.Flag(c, 10, &w.Code.IsKnown)
	codec.Num(c, 11, &w.Code.Version)
}

// diskCohort returns the part of a run's cohort that depends on the folder of its key.
func (r *Run) diskCohort() string {
	if r.Sticky == nil || r.Sticky.Disk == nil || !r.Sticky.Disk.Code.IsKnown {
		return r.NeededDisk()
	}
	wait := r.Sticky.Disk
	return wait.Disk + "/" + strconv.Itoa(int(wait.Code.Version)) + "/" + strconv.FormatBool(wait.IsOver)
}

// IsHard reports whether the wait has no end.
func (w *DiskWait) IsHard() bool { return w.Until == 0 && !w.IsOver }

// NeededDisk returns the only disk whose workers may get the run's key now, or an empty string.
func (r *Run) NeededDisk() string {
	if r.Sticky == nil || r.Sticky.Disk == nil || r.Sticky.Disk.IsOver {
		return ""
	}
	return r.Sticky.Disk.Disk
}

// SuitsDisk reports whether the run's key may go to the disk of a worker.
func (r *Run) SuitsDisk(w *Worker) bool {
	disk := r.NeededDisk()
	return disk == "" || disk == w.Disk
}

// KeysQueuedForDisk returns the keys whose runs are in a cohort that needs a disk. A key can occur several times.
func (v View) KeysQueuedForDisk(t TenantID, disk string) (keys []KeyID) {
	v.eachHead(func(head QueueHead) bool {
		if first := v.MustRun(v.MustTaskRun(head.Task).Run); first.Tenant == t && first.NeededDisk() == disk {
			v.eachWaiter(head.Cohort, func(waiter *TaskRun) bool {
				keys = append(keys, v.MustRun(waiter.Run).Sticky.ID)
				return true
			})
		}
		return true
	})
	return keys
}

// Disk is a directory in which workers keep folders. Its record outlives the records of its workers.
type Disk struct {
	Tenant TenantID
	ID     string
	// CreatedSeq tells the disk from an earlier one with the same ID, which an operator has forgotten.
	CreatedSeq Seq
	// HardKeys and SoftKeys count the keys whose folder is here, including parked keys.
	HardKeys, SoftKeys int
	// DeletedFolders counts the results of [View.DeletedFolders].
	DeletedFolders int
	// LastWorker is the name of the worker that has come or gone last.
	LastWorker string
	// LostAt and LostWall are when the cluster last heard from a worker of the disk. They are 0 while a worker has a lease.
	LostAt   Instant
	LostWall int64
}

// Fields implements codec.Object.
func (d *Disk) Fields(c *codec.Codec) {
	codec.Name(c, 1, &d.Tenant)
	codec.Name(c, 2, &d.ID)
	codec.Num(c, 3, &d.CreatedSeq)
	codec.Num(c, 4, &d.HardKeys)
	codec.Num(c, 5, &d.SoftKeys)
	codec.Num(c, 6, &d.DeletedFolders)
	codec.Str(c, 7, &d.LastWorker)
	codec.Num(c, 8, &d.LostAt)
	codec.Num(c, 9, &d.LostWall)
}

func diskKey(t TenantID, id string) string { return string(t) + "/" + id }

func (d *Disk) key() string { return diskKey(d.Tenant, d.ID) }

// HasDisks reports whether any tenant has a disk.
//
//go:noinline
func (v View) HasDisks() bool { return tablesOf(v).disks.Len() > 0 }

// Disk returns a disk by its ID.
//
//go:noinline
func (v View) Disk(t TenantID, id string) (*Disk, bool) { return tablesOf(v).disks.Get(diskKey(t, id)) }

// Disks iterates over the disks of a tenant whose IDs are not less than from. The state must not change during the iteration.
func (v View) Disks(t TenantID, from string) iter.Seq[*Disk] {
	return func(yield func(*Disk) bool) { v.eachDisk(t, from, yield) }
}

func (v View) eachDisk(t TenantID, from string, yield func(*Disk) bool) {
	tablesOf(v).disks.Ascend(diskKey(t, from), func(_ string, d *Disk) bool { return d.Tenant == t && yield(d) })
}

// SetDisk stores a disk. The caller must not change it afterwards.
//
//go:noinline
func (s *State) SetDisk(d *Disk) { tablesOf(s.View).disks.Set(d.key(), d) }

// DeleteDisk deletes a disk with its records of deleted folders.
//
//go:noinline
func (s *State) DeleteDisk(d *Disk) {
	var gone []string
	s.eachDeletedFolder(d.Tenant, d.ID, func(id string) bool {
		gone = append(gone, id)
		return true
	})
	for _, id := range gone {
		tablesOf(s.View).deletedFolders.Delete(deletedFolderKey(d.Tenant, d.ID, id))
	}
	tablesOf(s.View).disks.Delete(d.key())
}

// DeleteDiskOf deletes one disk of a deleted tenant, and reports whether there was any.
func (s *State) DeleteDiskOf(t TenantID) bool {
	var first *Disk
	s.eachDisk(t, "", func(d *Disk) bool { first = d; return false })
	if first != nil {
		s.DeleteDisk(first)
	}
	return first != nil
}

func (w *Worker) diskKey() workerNameKey { return workerNameKey{w.Tenant, w.Disk, w.ID} }

// WorkersOfDisk iterates over the workers with a disk, including lost ones. The state must not change during the iteration.
func (v View) WorkersOfDisk(t TenantID, id string) iter.Seq[*Worker] {
	return func(yield func(*Worker) bool) { v.eachWorkerOfDisk(t, id, yield) }
}

func (v View) eachWorkerOfDisk(t TenantID, id string, yield func(*Worker) bool) {
	tablesOf(v).workersByDisk.Ascend(workerNameKey{tenant: t, name: id}, func(k workerNameKey) bool {
		return k.tenant == t && k.name == id && yield(v.MustWorker(k.worker))
	})
}

// DiskHasWorker reports whether a worker with a disk has a lease.
func (v View) DiskHasWorker(t TenantID, id string) (has bool) {
	v.eachWorkerOfDisk(t, id, func(w *Worker) bool {
		has = w.Lease.State != LeaseLost
		return !has
	})
	return has
}

// DiskSpace is a worker's report about its disk. Each worker has its own, because two workers can see one disk differently, as with
// a read-only mount. A common record would then change with each report.
type DiskSpace struct {
	FreeBytes, TotalBytes int64
	Shortage              limpetv1.DiskSpace_Shortage
	// FullFence is set during a shortage. Keys with a lower fence came to the worker before the cluster knew of the shortage.
	FullFence  int64
	ReportedAt Instant
	// NeedsLongPaths is true for a worker of release 0.4.0, which measures nothing, and finds no folders with short paths.
	NeedsLongPaths bool
}

// Fields implements codec.Object.
func (x *DiskSpace) Fields(c *codec.Codec) {
	codec.Num(c, 1, &x.FreeBytes)
	codec.Num(c, 2, &x.TotalBytes)
	codec.Num(c, 3, &x.Shortage)
	codec.Num(c, 4, &x.FullFence)
	codec.Num(c, 5, &x.ReportedAt)
	codec.Flag(c, 6, &x.NeedsLongPaths)
}

// IsFull reports whether the disk has no room for new folders. It accepts a nil receiver.
func (x *DiskSpace) IsFull() bool { return x != nil && x.Shortage != limpetv1.DiskSpace_NONE }

func (x *DiskSpace) isMeasured() bool { return x != nil && !x.NeedsLongPaths }

// SpaceOfDisk returns a measurement of a disk by a worker with a lease, or nil. It prefers a shortage, and then the latest report.
func (v View) SpaceOfDisk(t TenantID, id string) (found *DiskSpace) {
	v.eachWorkerOfDisk(t, id, func(w *Worker) bool {
		if x := w.DiskSpace; x.isMeasured() && w.Lease.State != LeaseLost && (found == nil || x.IsFull() || x.ReportedAt > found.ReportedAt) {
			found = x
		}
		return !found.IsFull()
	})
	return found
}

// IsDiskFull reports whether a worker's disk has no room for new folders. Without a measurement of its own, the other workers of
// the disk decide.
func (v View) IsDiskFull(w *Worker) bool {
	if w.Disk == "" || w.DiskSpace.isMeasured() {
		return w.DiskSpace.IsFull()
	}
	return v.SpaceOfDisk(w.Tenant, w.Disk).IsFull()
}

// deletedFolder is the cluster's permission to remove a folder. It doesn't name the key, which must leave no trace.
type deletedFolder struct{ Key string }

func (f *deletedFolder) Fields(c *codec.Codec) { codec.Str(c, 1, &f.Key) }

func deletedFolderKey(t TenantID, disk, id string) string { return diskKey(t, disk) + "/" + id }

// DeletedFolders iterates over the IDs of the folders that a disk may still have, although their keys were deleted or have expired.
// The state must not change during the iteration.
func (v View) DeletedFolders(t TenantID, disk string) iter.Seq[string] {
	return func(yield func(string) bool) { v.eachDeletedFolder(t, disk, yield) }
}

func (v View) eachDeletedFolder(t TenantID, disk string, yield func(string) bool) {
	prefix := deletedFolderKey(t, disk, "")
	tablesOf(v).deletedFolders.Ascend(prefix, func(key string, _ *deletedFolder) bool {
		id, isOfDisk := strings.CutPrefix(key, prefix)
		return isOfDisk && yield(id)
	})
}

// IsFolderDeleted reports whether [View.DeletedFolders] returns an ID.
//
//go:noinline
func (v View) IsFolderDeleted(t TenantID, disk, id string) bool {
	_, ok := tablesOf(v).deletedFolders.Get(deletedFolderKey(t, disk, id))
	return ok
}

// CountDeletedFolders returns the sum of [Disk.DeletedFolders] for all tenants.
//
//go:noinline
func (v View) CountDeletedFolders() int { return tablesOf(v).deletedFolders.Len() }

// SetFolderDeleted adds an ID to [View.DeletedFolders] of an existing disk, or removes it.
//
//go:noinline
func (s *State) SetFolderDeleted(t TenantID, disk, id string, isDeleted bool) {
	folders, key := &tablesOf(s.View).deletedFolders, deletedFolderKey(t, disk, id)
	before := folders.Len()
	if isDeleted {
		folders.Set(key, &deletedFolder{key})
	} else {
		folders.Delete(key)
	}
	old, _ := s.Disk(t, disk)
	counted := *old
	counted.DeletedFolders += folders.Len() - before
	s.SetDisk(&counted)
}

// checkDisks checks the counts of disks, the index of their workers, and the runs that wait for them.
func (c *checker) checkDisks() {
	v, t := c.v, tablesOf(c.v)
	workers := 0
	t.workers.Scan(func(id WorkerID, w *Worker) bool {
		if w.Disk == "" {
			return true
		}
		workers++
		checkWorkerIndexed(c, w, "workersByDisk", t.workersByDisk, w.diskKey())
		if _, ok := v.Disk(w.Tenant, w.Disk); !ok && w.Lease.State != LeaseLost {
			c.addProblem("worker %s has a lease, but its disk %s has no record", id, w.Disk)
		}
		return true
	})
	if workers != t.workersByDisk.Len() {
		c.addProblem("indexes: disks of workers %d/%d (true/indexed)", workers, t.workersByDisk.Len())
	}
	hard, soft := map[string]int{}, map[string]int{} // never iterated, because the order of a map is random
	t.storedKeys.Scan(func(id KeyID, k *StoredKey) bool {
		if f := v.FolderOf(k); f != nil && f.IsHard {
			hard[diskKey(id.Tenant(), f.Disk)]++
		} else if f != nil {
			soft[diskKey(id.Tenant(), f.Disk)]++
		}
		return true
	})
	t.runs().Scan(func(_ RunID, r *Run) bool {
		c.checkDiskWait(r)
		return true
	})
	t.disks.Scan(func(key string, d *Disk) bool {
		_, isLive := v.LiveTenant(d.Tenant)
		uncounted := d.HardKeys + d.SoftKeys - hard[key] - soft[key]
		if isLive && (d.HardKeys < hard[key] || d.SoftKeys < soft[key] || uncounted > t.storedTotal.ParkedKeys) {
			c.addProblem("disk %s counts %d HARD and %d SOFT keys, but %d and %d are resident", key, d.HardKeys, d.SoftKeys, hard[key], soft[key])
		}
		if isLive && (d.LostAt == 0) != v.DiskHasWorker(d.Tenant, d.ID) {
			c.addProblem("disk %s is wrong about the loss of its last worker", key)
		}
		return true
	})
}

func (c *checker) checkDiskWait(r *Run) {
	if _, isLive := c.v.LiveTenant(r.Tenant); !isLive || r.Sticky == nil || r.Status.Final() {
		return
	}
	var got, want string
	if r.Sticky.Disk != nil {
		got = r.Sticky.Disk.Disk
	}
	_, isBound := c.v.Binding(r.Sticky.ID)
	if f := c.v.ResidentFolder(r.Sticky.ID); f != nil && !isBound && r.Sticky.Stage == KeyReady {
		want = f.Disk
	}
	if got != want {
		c.addProblem("run %s waits for the disk %q instead of %q", r.ID, got, want)
	}
}
