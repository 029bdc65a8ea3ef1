package limpettest

import (
	"context"
	"maps"
	"slices"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/worker/workerdisk"
)

// This file has the folders of the fake cluster. The worker uses the same code as in production, on one temporary disk.

const folderHome = "00000000-0000-0000-0000-000000000000"

// openDisk opens the disk of a new worker. Tests need no syncs, and must not lose folders on a machine with little space.
func (n *node) openDisk(path string, cfg workerdisk.Config) (*workerdisk.Disk, error) {
	cfg.SkipsSync, cfg.SkipsProbe, cfg.Usage = true, true, func() workerdisk.Usage { return workerdisk.Usage{} }
	disk, err := workerdisk.Open(path, cfg)
	n.update(func() { n.disk = disk })
	return disk, err
}

// releaseLocks ends the locks of a worker that has stopped, like the end of its process. Its methods may never return.
func (n *node) releaseLocks() {
	var disk *workerdisk.Disk
	n.update(func() { disk = n.disk })
	if disk != nil {
		disk.Kill()
	}
}

// removeDeletedFolders makes the worker remove the folders of deleted keys now, so that a test needn't wait for its next
// check. It must be called outside of update.
func (n *node) removeDeletedFolders(ctx context.Context) {
	var disk *workerdisk.Disk
	if n.read(func() bool { disk = n.disk; return len(n.deletedFolders) > 0 }) && disk != nil {
		_ = disk.Sweep(ctx) // if the worker has stopped, the next one removes them
	}
}

// deleteFolder is called before a key is deleted or destroyed. The new fence makes a running call start again with a new folder.
func (n *node) deleteFolder(key keyName) {
	if id := n.storedKey(key).folder; id != "" {
		n.deletedFolders[id] = true
	}
	if n.folderOptions[key.space] != nil && n.fences[key] != 0 {
		n.raiseFence(key)
	}
}

// hasLostFolder reports whether the key of a running call was deleted, together with the folder that the call has used.
func (n *node) hasLostFolder(r *run) bool {
	return n.folderOptions[r.key.space] != nil && r.fence != n.fences[r.key]
}

// refuseOldFence reports whether a fence is outdated. It then queues the calls with this fence again.
func (n *node) refuseOldFence(key keyName, fence int64) bool {
	if n.fences[key] == fence {
		return false
	}
	for _, r := range slices.Clone(n.unfinished) {
		if r.key == key && r.fence == fence && r.timeout != nil {
			n.reassign(r)
		}
	}
	return true
}

func (s memberService) GetFolder(_ context.Context, request *limpetv1.GetFolderRequest) (res *limpetv1.GetFolderResponse, _ error) {
	key := keyName{request.GetKey().GetSpace(), request.GetKey().GetKey()}
	s.update(func() {
		res = &limpetv1.GetFolderResponse{
			IsStale: s.refuseOldFence(key, request.GetKey().GetFence()), Home: folderHome,
			FolderId: s.storedKey(key).folder, Disk: s.disk.ID(), Hard: s.folderOptions[key.space].GetHard(),
		}
	})
	return res, nil
}

// PutFolder stores no fence, because the only disk has no older copies.
func (s memberService) PutFolder(_ context.Context, request *limpetv1.PutFolderRequest) (*limpetv1.PutFolderResponse, error) {
	key, res := keyName{request.GetKey().GetSpace(), request.GetKey().GetKey()}, &limpetv1.PutFolderResponse{}
	s.update(func() {
		if res.IsStale = s.refuseOldFence(key, request.GetKey().GetFence()); res.GetIsStale() {
			return
		}
		next := *s.storedKey(key)
		if operation := request.GetChange().GetOperation(); operation == limpetv1.FolderChange_DROP {
			next.folder = ""
		} else if operation == limpetv1.FolderChange_CREATE {
			if keep := s.folderOptions[key.space].GetKeepMs(); keep > 0 && !next.hasData() {
				next.expires = s.now.Add(time.Duration(keep) * time.Millisecond)
			}
			next.folder = request.GetChange().GetFolderId()
		}
		s.replace(key, &next)
	})
	return res, nil
}

// CheckFolders reports only deletions, because no key moves to another disk.
func (s memberService) CheckFolders(_ context.Context, request *limpetv1.CheckFoldersRequest) (res *limpetv1.CheckFoldersResponse, _ error) {
	s.update(func() {
		for _, id := range request.GetRemoved() {
			delete(s.deletedFolders, id)
		}
		res = &limpetv1.CheckFoldersResponse{Home: folderHome, Deleted: slices.Sorted(maps.Keys(s.deletedFolders))}
	})
	return res, nil
}
