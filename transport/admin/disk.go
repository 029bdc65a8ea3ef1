package admin

import (
	"cmp"
	"context"
	"slices"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/cpubudget"
	"github.com/limpet-dev/limpet/internal/text/input"
	"github.com/limpet-dev/limpet/transport/call"
	"github.com/limpet-dev/limpet/transport/class"
)

// This file shows the disks on which workers keep the folders of keys, and gives them up.

// maxWorkersOfDisk limits the workers that the description of a disk names.
const maxWorkersOfDisk = 20

// ListDisks returns the disks of the caller's tenant that have workers, folders, or deleted folders to remove.
func (s *Service) ListDisks(ctx context.Context, r *limpetv1.ListDisksRequest) (*limpetv1.ListDisksResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, input.OptionalName("prefix", r.GetPrefix())); err != nil {
		return nil, err
	}
	if r.GetPrefix() != "" { // the caller is about to forget the disk, so a prefix must not seem unique at a node that is behind
		if err := s.calls.WaitUpToDate(ctx); err != nil {
			return nil, err
		}
	}
	limit, v, out := rowLimit(r.GetLimit(), defaultLimit), s.view(), &limpetv1.ListDisksResponse{}
	for d := range v.Disks(tenant, r.GetPrefix()) {
		if !strings.HasPrefix(d.ID, r.GetPrefix()) {
			break
		}
		if err := cpubudget.Yield(ctx); err != nil {
			return nil, err
		}
		if d.HardKeys+d.SoftKeys+d.DeletedFolders == 0 && !v.DiskHasWorker(tenant, d.ID) {
			continue
		}
		if out.More = len(out.GetDisks()) == limit; out.GetMore() {
			break
		}
		out.Disks = append(out.Disks, diskInfo(v, tenant, d.ID))
	}
	return out, nil
}

// diskInfo returns nil if the cluster doesn't know the disk.
func diskInfo(v state.View, tenant state.TenantID, id string) *limpetv1.DiskInfo {
	d, ok := v.Disk(tenant, id)
	if !ok {
		return nil
	}
	out := &limpetv1.DiskInfo{Id: id, Status: "live", HardKeys: int64(d.HardKeys), SoftKeys: int64(d.SoftKeys), DeletedFolders: int64(d.DeletedFolders)}
	for w := range v.WorkersOfDisk(tenant, id) {
		if w.Lease.State == state.LeaseLost {
			continue
		}
		if out.WorkerCount++; out.GetWorkerCount() <= maxWorkersOfDisk {
			out.Workers = append(out.Workers, w.Name)
		}
	}
	slices.Sort(out.GetWorkers())
	if out.GetWorkerCount() == 0 {
		out.Status, out.LastWorker, out.LostMs = "lost", d.LastWorker, nanosToMillis(d.LostWall)
	}
	if x := v.SpaceOfDisk(tenant, id); x != nil {
		if out.Space = (&limpetv1.DiskSpace{FreeBytes: x.FreeBytes, TotalBytes: x.TotalBytes, Shortage: x.Shortage}); x.IsFull() {
			out.Status = "full"
		}
	}
	return out
}

// addFullDisks adds the full disks of all tenants.
func addFullDisks(v state.View, out *limpetv1.GetClusterStatusResponse) {
	for _, t := range v.Tenants() {
		for d := range v.Disks(t.ID, "") {
			if !v.SpaceOfDisk(t.ID, d.ID).IsFull() {
				continue
			}
			if out.FullDiskCount++; out.GetFullDiskCount() <= maxProblems {
				out.FullDisks = append(out.FullDisks, &limpetv1.FullDisk{Tenant: t.Name, Disk: diskInfo(v, t.ID, d.ID)})
			}
		}
	}
}

// keyFolderInfo returns nil if the key has no folder. The key must be resident in v.
func keyFolderInfo(v state.View, id state.KeyID) *limpetv1.KeyFolderInfo {
	f := v.ResidentFolder(id)
	if f == nil {
		return nil
	}
	return &limpetv1.KeyFolderInfo{Id: f.ID, Hard: f.IsHard, WaitMs: f.Wait.Milliseconds(), Disk: diskInfo(v, id.Tenant(), f.Disk)}
}

// ForgetDisk gives up all folders of a disk without workers, or the folder of one key. It deletes no files.
func (s *Service) ForgetDisk(ctx context.Context, r *limpetv1.ForgetDiskRequest) (*limpetv1.ForgetDiskResponse, error) {
	tenant, err := call.Tenant(ctx)
	if err := cmp.Or(err, class.CheckDiskID("disk", r.GetDisk())); err != nil {
		return nil, err
	}
	cmd := &limpetv1.ForgetDisk{TenantId: string(tenant), Disk: r.GetDisk(), Actor: call.CallerActor(ctx)}
	if r.GetKey() != "" {
		id, err := call.ParseKeyName("key", tenant, r.GetKey())
		if err != nil {
			return nil, err
		}
		cmd.Space, cmd.Key = class.StoredClassName(s.view(), tenant, id.Space()), id.Key()
	}
	_, err = s.calls.Propose(ctx, "forget the disk", &limpetv1.Command{Kind: &limpetv1.Command_ForgetDisk{ForgetDisk: cmd}})
	return &limpetv1.ForgetDiskResponse{}, err
}
