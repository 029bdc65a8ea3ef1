package fsm

import (
	"slices"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A key of a stored class can have a folder on the disk of a worker. The cluster never sees its files. It only records which folder
// is the key's current one ([state.KeyFolder]), so that no instance gets older files. This file changes that record, and
// class_disk.go sends keys to their disks. The worker's side is in internal/worker/workerdisk.
//
// # A load
//
// The worker that holds a key compares the record with its disk, and reports one of these changes:
//
//	KEEP      before the load      The folder is here. The worker has written the key's fence into it, and the record gets that fence.
//	DROP      before the load      A SOFT folder is elsewhere, older or missing. From now on, no copy of it is current.
//	CREATE    after the load       A new folder is complete. Until then, the key has no record, so half a clone binds it to no disk.
//	DECLINE   before the load      The key needs a new folder, but the disk is full. The key may leave at once; see class_disk.go.
//
// A copy of the folder with a lower fence has missed a load, so its files are older. The worker writes first: in the other order, a
// crash would make the only copy look old. A plain count of loads would fail. If a cloned disk raises its count and dies before it
// reports, the original's next load reaches the same count. Fences are unique, and grow even across a restore.
//
// # A deletion
//
// A missing record proves nothing, because a restore can lose it. So deleting a key records its folder's ID with the disk, until a
// worker has removed the files. Only this record, or the record in class_deletion.go, allows a worker to remove a HARD folder.
//
// # Invariants
//
//   - Only the holder of the key's current fence changes the record. Whatever else removes the record raises the fence, so no call
//     commits whose files have gone with the folder.
//   - A HARD record ends only with its key, or by the command of an operator.

// These constants are part of the log's meaning.
const (
	// Beyond these numbers of deleted folders that wait for their disk, further folders stay until a person removes them.
	maxDeletedFoldersOfDisk = 100_000
	maxDeletedFolders       = 500_000
	maxFolderHolderBytes    = 256
)

// HoldsKey reports whether the current process of a worker has a key with a fence.
func HoldsKey(v state.View, w *state.Worker, id state.KeyID, fence int64) bool {
	b, isBound := v.Binding(id)
	return isBound && b.Worker == w.ID && b.Fence == fence && hasCurrentFence(v, b, w)
}

// hasCurrentFence reports whether w, the worker of a binding, has a lease, and whether its current process has got the fence in this era.
func hasCurrentFence(v state.View, b *state.Binding, w *state.Worker) bool {
	return b.Era == v.Era() && b.Process == w.Process && w.Lease.State != state.LeaseLost
}

// findCallingWorker returns a worker of a live tenant. It refuses a call that doesn't come from the worker's current process.
func (m *Machine) findCallingWorker(tenant, id string, by state.Caller) (*state.Worker, *Refusal) {
	w, refusal := m.findWorker(tenant, id)
	if refusal == nil {
		refusal = m.checkTenantExists(tenant)
	}
	if refusal == nil {
		refusal = CheckProcess(w, by)
	}
	return w, refusal
}

// putFolder applies a worker's report about the folder of a key. Result.Ignored is true if the worker doesn't hold the key.
func (m *Machine) putFolder(c *limpetv1.PutFolder) (Result, *Refusal) {
	s, change := m.st, c.GetChange()
	w, refusal := m.findCallingWorker(c.GetTenantId(), c.GetWorkerId(), newCaller(c))
	if refusal != nil {
		return Result{}, refusal
	}
	options := w.Class(c.GetSpace()).Folder
	if options == nil {
		return Result{}, refuse(CodeInvalid, "space", c.GetSpace(), cause.ClassWithoutFolder)
	}
	id := state.NewKeyID(w.Tenant, c.GetSpace(), c.GetKey())
	if !HoldsKey(s.View, w, id, c.GetFence()) {
		m.restartCallsWithFence(id, w.ID, c.GetFence())
		return Result{Ignored: true}, nil
	}
	disk, _ := s.Disk(w.Tenant, w.Disk)
	reported := state.KeyFolder{
		ID: change.GetFolderId(), Disk: disk.ID, DiskSeq: disk.CreatedSeq, Fence: c.GetFence(), IsHard: options.IsHard, Wait: options.Wait,
		Code: codeVersionOf(s.View, w, id.Space()),
	}
	holder := ""
	switch operation := change.GetOperation(); {
	case operation == limpetv1.FolderChange_KEEP:
		refusal = m.keepFolder(id, &reported)
	case operation == limpetv1.FolderChange_DROP:
		refusal = m.dropFolder(id, &reported)
	case operation == limpetv1.FolderChange_CREATE:
		refusal = m.createFolder(id, &reported, w)
	case operation == limpetv1.FolderChange_DECLINE && s.Has(feature.DiskSpace):
		hadFolder := s.ResidentFolder(id) != nil
		if refusal = m.dropFolder(id, &reported); refusal == nil && m.leaveFullDisk(id, w, hadFolder) {
			return Result{Ignored: true}, nil
		}
	case operation == limpetv1.FolderChange_WAIT:
		holder = truncate(change.GetHolder(), maxFolderHolderBytes)
	default:
		refusal = refuse(CodeInvalid, "change.operation", change.GetOperation().String(), cause.FolderOperationUnknown)
	}
	if b, _ := s.Binding(id); refusal == nil && b.FolderHolder != holder {
		next := *b
		next.FolderHolder = holder
		s.SetBinding(&next)
	}
	return Result{}, refusal
}

// restartCallsWithFence queues the calls again that a worker holds with an outdated fence. The worker reports nothing about them.
func (m *Machine) restartCallsWithFence(id state.KeyID, worker state.WorkerID, fence int64) {
	s := m.st
	for _, r := range slices.Collect(s.KeyRuns(id, state.KeyStaying)) {
		if t := s.MustTaskRun(r.Tasks[0]); s.IsCall(t) && t.Status.Held() && t.Worker == worker && t.Fence == fence {
			m.requeue(t, m.newEndReason(cause.StateChanged))
		}
	}
}

func (m *Machine) keepFolder(id state.KeyID, reported *state.KeyFolder) *Refusal {
	old := m.st.ResidentFolder(id)
	if old == nil || old.ID != reported.ID || old.Disk != reported.Disk {
		return refuse(CodeConflict, "change.folder_id", reported.ID, cause.FolderNotCurrent, id.Name())
	}
	if *old != *reported {
		m.setFolder(id, reported)
		m.addKeyNews(News{Kind: FolderKept, Key: id})
	}
	return nil
}

func (m *Machine) dropFolder(id state.KeyID, reported *state.KeyFolder) *Refusal {
	old := m.st.ResidentFolder(id)
	switch {
	case old == nil || old.ID != reported.ID: // the command is repeated
		return nil
	case old.IsHard:
		return refuse(CodeConflict, "change.folder_id", reported.ID, cause.FolderIsHard, id.Name(), old.Disk)
	case old.Disk == reported.Disk:
		m.addKeyNews(News{Kind: FolderMissing, Key: id})
	default:
		m.addKeyNews(News{Kind: FolderMoved, Key: id})
	}
	m.setFolder(id, nil)
	return nil
}

func (m *Machine) createFolder(id state.KeyID, reported *state.KeyFolder, w *state.Worker) *Refusal {
	s := m.st
	if current := s.ResidentFolder(id); current != nil && current.ID == reported.ID { // the command is repeated
		return nil
	} else if current != nil {
		return refuse(CodeConflict, "change.folder_id", reported.ID, cause.FolderNotCurrent, id.Name())
	}
	if refusal := CheckRoomForFolder(s.View, id); refusal != nil {
		return refusal
	}
	old, _ := s.StoredKey(id)
	next := state.StoredKey{ID: id, UpdatedWall: s.Wall(), LastEvent: s.LastKeyEvent(id)}
	if old != nil {
		next = *old
	} else if keep := w.Class(id.Space()).Folder.Keep; keep > 0 {
		setExpiry(s.View, &next, s.Now().Add(keep))
	}
	next.Folder = reported
	if !s.HasStoredKeys(w.Tenant, id.Space()) {
		m.makeClassStored(w, id.Space())
	}
	m.setStoredKey(id, &next)
	if next.LastEvent.Stream == "" && s.Has(feature.ReplacedFolders) { // the key's watchers need the cursor that ends with the key
		m.addEffect(TopicChanged, string(state.KeyTopicID(id)))
	}
	m.addKeyNews(News{Kind: FolderCreated, Key: id})
	return nil
}

// CheckRoomForFolder returns the refusal that the CREATE of a resident key would get now for lack of room, or nil.
func CheckRoomForFolder(v state.View, id state.KeyID) *Refusal {
	old, _ := v.StoredKey(id)
	next := state.StoredKey{ID: id}
	if old != nil {
		next = *old
	}
	next.Folder = &state.KeyFolder{}
	if why := checkRoomForState(v, id, storedGrowth{}.add(v, old, &next)); why != nil {
		return refuseWithReason(CodeExhausted, "key", id.Name(), *why)
	}
	return nil
}

// setFolder replaces the folder of a resident key. If f is nil, and the key has nothing else, the key keeps a folder on no disk, as
// after [Machine.forgetDisk]. Deleting the key would end its stream, although the running call already has a cursor in this stream.
func (m *Machine) setFolder(id state.KeyID, f *state.KeyFolder) {
	old, _ := m.st.StoredKey(id)
	next := new(*old)
	if next.Folder = f; next.IsEmpty() && m.st.Has(feature.ReplacedFolders) {
		next.Folder = &state.KeyFolder{}
	} else if next.IsEmpty() {
		next = nil
	}
	m.setStoredKey(id, next)
}

// countFolder is called before next, which can be nil, replaces the data of a key. It updates the disks' numbers of keys.
func (m *Machine) countFolder(id state.KeyID, next *state.StoredKey) {
	s := m.st
	from, to := s.ResidentFolder(id), s.FolderOf(next)
	if from == to {
		return
	}
	count := func(f *state.KeyFolder, by int) {
		if f == nil {
			return
		}
		old, _ := s.Disk(id.Tenant(), f.Disk)
		d := *old
		if f.IsHard {
			d.HardKeys += by
		} else {
			d.SoftKeys += by
		}
		s.SetDisk(&d)
	}
	count(from, -1)
	count(to, 1)
	m.noteKey(id) // its runs may wait for the disk
}

// deleteFolder is called before the data of a resident key is deleted or destroyed. It allows the disk to remove the key's files.
func (m *Machine) deleteFolder(id state.KeyID) {
	s := m.st
	if f := s.ResidentFolder(id); f != nil {
		d, _ := s.Disk(id.Tenant(), f.Disk)
		if d.DeletedFolders < maxDeletedFoldersOfDisk && s.CountDeletedFolders() < maxDeletedFolders {
			s.SetFolderDeleted(d.Tenant, d.ID, f.ID, true)
		}
	}
	m.fenceOffFolder(id)
}

// fenceOffFolder raises the fence of a key whose instance may have a folder, even one whose first load is still running. The running
// call then starts again with a new instance. The stored version can't cause that, because a key with only a folder has none.
func (m *Machine) fenceOffFolder(id state.KeyID) {
	s := m.st
	b, isBound := s.Binding(id)
	if !isBound || b.Phase == state.BindingStuck { // a stuck key gets no more calls, and a higher fence would drop it unsaved
		return
	}
	if w, known := s.Worker(b.Worker); known && w.Class(id.Space()).Folder != nil {
		next := *b
		next.Fence, next.HasNewFence, next.FolderHolder = s.NextFence(), true, ""
		s.SetBinding(&next)
	}
}

// confirmRemovedFolders ends the records of deleted folders.
func (m *Machine) confirmRemovedFolders(c *limpetv1.ConfirmRemovedFolders) (Result, *Refusal) {
	s, tenant, res := m.st, state.TenantID(c.GetTenantId()), Result{Ignored: true}
	for _, id := range c.GetFolderIds() {
		if s.IsFolderDeleted(tenant, c.GetDisk(), id) {
			s.SetFolderDeleted(tenant, c.GetDisk(), id, false)
			res.Ignored = false
		}
	}
	return res, nil
}

func keysOfForgottenFolder(c *limpetv1.ForgetDisk) []state.KeyID {
	if c.GetSpace() == "" {
		return nil
	}
	return []state.KeyID{state.NewKeyID(state.TenantID(c.GetTenantId()), c.GetSpace(), c.GetKey())}
}

// forgetFolder gives up the folder of one key on the disk d, so that its next load gets a new one. The files stay.
func (m *Machine) forgetFolder(c *limpetv1.ForgetDisk, d *state.Disk) (Result, *Refusal) {
	s := m.st
	if why := definition.CheckKeySpace(c.GetSpace()); why != nil {
		return Result{}, refuseWithReason(CodeInvalid, "space", c.GetSpace(), *why)
	}
	keys := keysOfForgottenFolder(c)
	read, refusal := verifyRead(s.View, keys, c.GetRead())
	if refusal != nil {
		return Result{}, refusal
	}
	id := keys[0]
	if f := s.FolderOf(read.storedKey(s.View, id)); f == nil || f.Disk != d.ID {
		return Result{}, refuse(CodeNotFound, "key", id.Name(), cause.FolderNotOnDisk, d.ID)
	}
	m.applyRead(read)
	m.setFolder(id, nil)
	m.fenceOffFolder(id)
	m.releaseIfBound(id)
	m.addAuditRecord(&state.Audit{Tenant: d.Tenant, Actor: c.GetActor(), Action: "disk forget", Target: id.Name(), From: d.ID})
	return Result{IDs: []string{"1"}}, nil
}
