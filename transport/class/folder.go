package class

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/definition"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/refusal"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/internal/text/naming"
	"github.com/limpet-dev/limpet/transport/request"
)

// This file serves the workers that keep the folders of keys on their disks. fsm/class_folder.go has the rules.
//
// A worker sets files aside and deletes them because of these answers. So each read first waits until this node is up to date,
// and then takes its whole answer from one state. A node that is behind could otherwise call a new folder outdated, or report a
// deletion that a restore has undone. For the same reason, a parked key that can't be read fails the whole call.
//
// A worker of release 0.4.0, which sends no measurement of its disk, would take a folder with a short path for a missing one. So a disk
// with such a worker gets no short paths, and such a worker is never told about a short path on its disk.

const (
	// maxFoldersPerCheck limits each list in the request and the response of CheckFolders.
	maxFoldersPerCheck = 1000
	maxFolderWait      = 24 * time.Hour
	maxHolderBytes     = 256
)

var diskIDPattern = regexp.MustCompile(`^[a-z0-9-]{1,64}$`)

// GetFolder returns the record of the folder of a key that the calling worker holds. If the key has none, and its tenant has no
// room for the record, the call fails, so that no load fills a folder in vain.
func (s *Service) GetFolder(ctx context.Context, r *limpetv1.GetFolderRequest) (*limpetv1.GetFolderResponse, error) {
	if err := checkFencedKey(r.GetKey()); err != nil {
		return nil, err
	}
	w, err := s.acceptDiskSpace(ctx, r.GetWorkerId(), r.GetDiskSpace())
	if err != nil {
		return nil, err
	}
	id, view := state.NewKeyID(w.Tenant, r.GetKey().GetSpace(), r.GetKey().GetKey()), s.Cluster.Backend.View()
	out := &limpetv1.GetFolderResponse{Home: view.FolderHome(w.Tenant), NeedsLongPath: needsLongPaths(view, w)}
	if current, exists := view.Worker(w.ID); !exists || !fsm.HoldsKey(view, current, id, r.GetKey().GetFence()) {
		// The worker stops its attempts without a report. The command queues them again, or they would wait for their timeouts.
		out.IsStale = true
		_, err := s.proposeFolderChange(ctx, w, r.GetKey(), &limpetv1.FolderChange{Operation: limpetv1.FolderChange_WAIT})
		return out, err
	}
	switch f := view.ResidentFolder(id); { // a key that a worker holds is never parked
	case f == nil:
		if no := fsm.CheckRoomForFolder(view, id); no != nil {
			return nil, no
		}
	case f.Disk == w.Disk && naming.HasShortPath(f.ID) && r.GetDiskSpace() == nil:
		return nil, &fsm.Refusal{
			Code: fsm.CodeConflict, Field: "key", Got: id.Name(), Want: "has a folder that a worker of release 0.4.0 can't find on its disk",
			Hint: "upgrade the worker's library and its program limpet; the files are unchanged",
		}
	default:
		out.FolderId, out.Disk, out.Fence, out.Hard = f.ID, f.Disk, f.Fence, f.IsHard
	}
	return out, nil
}

// needsLongPaths reports whether a worker of release 0.4.0 may use the disk of w.
func needsLongPaths(view state.View, w *state.Worker) bool {
	for other := range view.WorkersOfDisk(w.Tenant, w.Disk) {
		if other.Lease.State != state.LeaseLost && other.DiskSpace != nil && other.DiskSpace.NeedsLongPaths {
			return true
		}
	}
	return !view.Has(feature.DiskSpace)
}

// acceptDiskSpace waits until this node is up to date, and returns the calling worker. It stores the worker's measurement, which
// can be nil, if that is news.
func (s *Service) acceptDiskSpace(ctx context.Context, workerID string, measured *limpetv1.DiskSpace) (*state.Worker, error) {
	if err := checkDiskSpace(measured); err != nil {
		return nil, err
	}
	if err := s.Cluster.WaitUpToDate(ctx); err != nil {
		return nil, err
	}
	w, err := s.ownWorkerWithDisk(ctx, workerID)
	if view := s.Cluster.Backend.View(); err != nil || !view.Has(feature.DiskSpace) || !fsm.IsDiskSpaceNews(view, w, measured) {
		return w, err
	}
	by := request.Caller(ctx)
	_, err = s.Cluster.Propose(ctx, "report the free space of a disk", &limpetv1.Command{Kind: &limpetv1.Command_ReportDiskSpace{
		ReportDiskSpace: &limpetv1.ReportDiskSpace{
			TenantId: string(w.Tenant), WorkerId: string(w.ID), DiskSpace: measured, Token: by.Token, Incarnation: by.Incarnation,
		},
	}})
	return w, err
}

// PutFolder changes the record of the folder of a key that the calling worker holds.
func (s *Service) PutFolder(ctx context.Context, r *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	if err := cmp.Or(checkFencedKey(r.GetKey()), checkFolderChange(r.GetChange())); err != nil {
		return nil, err
	}
	w, err := s.ownWorkerWithDisk(ctx, r.GetWorkerId())
	if err != nil {
		return nil, err
	}
	change := r.GetChange()
	if change.GetOperation() == limpetv1.FolderChange_DECLINE && !s.Cluster.Backend.View().Has(feature.DiskSpace) {
		change.Operation = limpetv1.FolderChange_DROP
	}
	isStale, err := s.proposeFolderChange(ctx, w, r.GetKey(), change)
	return &limpetv1.PutFolderResponse{IsStale: isStale}, err
}

func (s *Service) proposeFolderChange(ctx context.Context, w *state.Worker, key *limpetv1.FencedKey, change *limpetv1.FolderChange) (isStale bool, _ error) {
	by := request.Caller(ctx)
	res, err := s.Cluster.Propose(ctx, "change the record of a folder", &limpetv1.Command{Kind: &limpetv1.Command_PutFolder{PutFolder: &limpetv1.PutFolder{
		TenantId: string(w.Tenant), WorkerId: string(w.ID), Space: key.GetSpace(), Key: key.GetKey(), Fence: key.GetFence(), Change: change,
		Token: by.Token, Incarnation: by.Incarnation,
	}}})
	return res.Ignored, err
}

// CheckFolders returns the folders that the calling worker's disk no longer needs. Each worker with a disk calls it every few
// seconds. Without lists in the request, it reads nothing from the node's disk, and writes a log entry only for news about the space.
func (s *Service) CheckFolders(ctx context.Context, r *limpetv1.CheckFoldersRequest) (*limpetv1.CheckFoldersResponse, error) {
	if err := checkFolderLists(r); err != nil {
		return nil, err
	}
	w, err := s.acceptDiskSpace(ctx, r.GetWorkerId(), r.GetDiskSpace())
	if err != nil {
		return nil, err
	}
	if err := s.confirmRemovedFolders(ctx, w, r); err != nil {
		return nil, err
	}
	if len(r.GetFolders()) == 0 {
		return listDeletedFolders(s.Cluster.Backend.View(), w, r), nil
	}
	values, err := s.Cluster.ReadValues(ctx)
	if err != nil {
		return nil, err
	}
	defer values.Close()
	out := listDeletedFolders(values.View, w, r)
	if r.GetHome() != out.GetHome() {
		return out, nil
	}
	for _, local := range r.GetFolders() {
		if err := cpubudget.Yield(ctx); err != nil {
			return nil, err
		}
		k, err := values.Keys().Get(state.NewKeyID(w.Tenant, local.GetSpace(), local.GetKey()))
		if err != nil {
			return nil, err
		}
		if f := values.View.FolderOf(k); f == nil || f.Disk != w.Disk || f.ID != local.GetFolderId() {
			out.NotCurrent = append(out.NotCurrent, local.GetFolderId())
		}
	}
	return out, nil
}

func listDeletedFolders(view state.View, w *state.Worker, r *limpetv1.CheckFoldersRequest) *limpetv1.CheckFoldersResponse {
	out := &limpetv1.CheckFoldersResponse{Home: view.FolderHome(w.Tenant)}
	if r.DeletedAfter != nil {
		out.Era = view.Era()
		for d := range view.KeyDeletions(w.Tenant, r.GetDeletedAfter()) {
			if out.DeletedKeys = append(out.DeletedKeys, &limpetv1.DeletedKey{Hash: d.Hash, Fence: d.Fence}); len(out.GetDeletedKeys()) == maxFoldersPerCheck {
				break
			}
		}
	}
	for id := range view.DeletedFolders(w.Tenant, w.Disk) {
		if r.GetDiskSpace() == nil && naming.HasShortPath(id) { // the worker would confirm the removal, and leave the files
			continue
		}
		if out.Deleted = append(out.Deleted, id); len(out.GetDeleted()) == maxFoldersPerCheck {
			break
		}
	}
	return out
}

// confirmRemovedFolders proposes only the IDs that the cluster still lists, so a repeated request writes no log entry.
func (s *Service) confirmRemovedFolders(ctx context.Context, w *state.Worker, r *limpetv1.CheckFoldersRequest) error {
	view := s.Cluster.Backend.View()
	recorded := slices.DeleteFunc(slices.Clone(r.GetRemoved()), func(id string) bool { return !view.IsFolderDeleted(w.Tenant, w.Disk, id) })
	if len(recorded) == 0 || r.GetHome() != view.FolderHome(w.Tenant) {
		return nil
	}
	_, err := s.Cluster.Propose(ctx, "confirm the removal of folders", &limpetv1.Command{Kind: &limpetv1.Command_ConfirmRemovedFolders{
		ConfirmRemovedFolders: &limpetv1.ConfirmRemovedFolders{TenantId: string(w.Tenant), Disk: w.Disk, FolderIds: recorded},
	}})
	return err
}

// ownWorkerWithDisk returns a worker of the calling process. It returns an error if the worker has registered no disk.
func (s *Service) ownWorkerWithDisk(ctx context.Context, workerID string) (*state.Worker, error) {
	w, err := s.ownWorker(ctx, workerID, feature.Folders)
	if err == nil && w.Disk == "" { // the worker may have registered again at another node
		if err = s.Cluster.WaitUpToDate(ctx); err == nil {
			w, err = s.Cluster.OwnWorker(ctx, w.ID)
		}
	}
	if err == nil && w.Disk == "" {
		return nil, &fsm.Refusal{Code: fsm.CodeConflict, Field: "worker_id", Got: string(w.ID), Want: "must be a worker that has registered a disk and a class with a folder"}
	}
	return w, err
}

// CheckDiskID returns an error unless id has the form of the ID of a disk or a folder.
func CheckDiskID(field, id string) error {
	if !diskIDPattern.MatchString(id) {
		return input.Invalid(field, id, "must have 1 to 64 lower-case letters, digits and hyphens", "")
	}
	return nil
}

// checkFolderOptions checks the folder of a class in a registration. prefix comes before the names of the fields.
func checkFolderOptions(prefix string, c *limpetv1.WorkerClass, disk string) error {
	f := c.GetFolder()
	switch {
	case len(f.ProtoReflect().GetUnknown()) > 0:
		return input.Invalid(prefix+"space", c.GetSpace(), "has an option of its folder that this version doesn't know", "upgrade the nodes")
	case disk == "":
		return input.Invalid(prefix+"disk", "", fmt.Sprintf("must not be empty, because the class %q has a folder", c.GetSpace()),
			"set the worker's option disk, or the variable LIMPET_DISK")
	}
	return cmp.Or(
		CheckDiskID(prefix+"disk", disk),
		input.Range(prefix+"folder.wait_ms", f.GetWaitMs(), 0, maxFolderWait.Milliseconds()),
		input.Range(prefix+"folder.keep_ms", f.GetKeepMs(), 0, maxStoredMillis),
	)
}

func checkFencedKey(k *limpetv1.FencedKey) error {
	if err := checkSpaceAndKey("key.", k.GetSpace(), k.GetKey()); err != nil || k.GetFence() > 0 {
		return err
	}
	return input.Invalid("key.fence", fmt.Sprint(k.GetFence()), "must be a whole number above 0", "send the fence of the assignment")
}

func checkSpaceAndKey(prefix, space, key string) error {
	if why := definition.CheckKeySpace(space); why != nil {
		return refusal.New(fsm.CodeInvalid, prefix+"space", space, *why)
	}
	if why := definition.CheckStickyKey(key); why != nil {
		return refusal.New(fsm.CodeInvalid, prefix+"key", key, *why)
	}
	return nil
}

// checkFolderChange returns an error unless a change is well formed. It shortens the holder, and clears the field that the
// operation doesn't use.
func checkFolderChange(c *limpetv1.FolderChange) error {
	switch c.GetOperation() {
	case limpetv1.FolderChange_KEEP, limpetv1.FolderChange_DROP, limpetv1.FolderChange_CREATE:
		c.Holder = ""
		return CheckDiskID("change.folder_id", c.GetFolderId())
	case limpetv1.FolderChange_DECLINE:
		if c.Holder = ""; c.GetFolderId() == "" {
			return nil
		}
		return CheckDiskID("change.folder_id", c.GetFolderId())
	case limpetv1.FolderChange_WAIT:
		c.FolderId, c.Holder = "", input.Cut(input.Clean(c.GetHolder()), maxHolderBytes)
		return nil
	case limpetv1.FolderChange_OPERATION_UNSPECIFIED:
	}
	return input.Invalid("change.operation", c.GetOperation().String(), "must be KEEP, DROP, CREATE, WAIT or DECLINE", "")
}

func checkDiskSpace(x *limpetv1.DiskSpace) error {
	if _, isKnown := limpetv1.DiskSpace_Shortage_name[int32(x.GetShortage())]; !isKnown {
		return input.Invalid("disk_space.shortage", x.GetShortage().String(), "must be NONE, BYTES, INODES, QUOTA, UNWRITABLE or REPLACED", "upgrade the nodes")
	}
	return cmp.Or(input.NotNegative("disk_space.free_bytes", x.GetFreeBytes()), input.NotNegative("disk_space.total_bytes", x.GetTotalBytes()))
}

func checkFolderLists(r *limpetv1.CheckFoldersRequest) error {
	err := cmp.Or(
		input.OptionalName("home", r.GetHome()),
		input.NotNegative("deleted_after", r.GetDeletedAfter()),
		input.Range("folders.length", len(r.GetFolders()), 0, maxFoldersPerCheck),
		input.Range("removed.length", len(r.GetRemoved()), 0, maxFoldersPerCheck),
	)
	if err != nil {
		return err
	}
	for i, f := range r.GetFolders() {
		prefix := fmt.Sprintf("folders[%d].", i)
		if err := cmp.Or(checkSpaceAndKey(prefix, f.GetSpace(), f.GetKey()), CheckDiskID(prefix+"folder_id", f.GetFolderId())); err != nil {
			return err
		}
	}
	for i, id := range r.GetRemoved() {
		if err := CheckDiskID(fmt.Sprintf("removed[%d]", i), id); err != nil {
			return err
		}
	}
	return nil
}
