package explain

import (
	"fmt"
	"strings"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
)

// This file has the parts of explanations and plans that concern the folders of keys, and the disks that have them.

// folderOfRun returns the folder of the key that a run uses, or nil.
func folderOfRun(v state.View, r *state.Run) *state.KeyFolder {
	if !r.UsesKey() {
		return nil
	}
	return v.ResidentFolder(r.Sticky.ID)
}

// folderFacts describes the folder of a key and its disk. It returns nil if the key has no folder.
func folderFacts(v state.View, id state.KeyID) []*limpetv1.ExplainedFact {
	f := v.ResidentFolder(id)
	if f == nil {
		return nil
	}
	rule := "HARD; calls run only on a worker of its disk"
	if !f.IsHard {
		rule = "SOFT; calls wait up to " + say.Duration(f.Wait) + " for a worker of its disk"
	}
	return append(facts("folder", rule), facts("disk", f.Disk+" "+diskUseText(v, id.Tenant(), f.Disk))...)
}

// diskUseText completes a sentence about a disk with its workers, or with the time since it has none.
func diskUseText(v state.View, tenant state.TenantID, disk string) string {
	workers := firstFacts(func(yield func(string) bool) {
		for w := range v.WorkersOfDisk(tenant, disk) {
			if w.Lease.State != state.LeaseLost && !yield(fmt.Sprintf("%s (%s)", w.Name, w.StatusText())) {
				return
			}
		}
	})
	if len(workers) > 0 {
		return "is used by " + strings.Join(workers, ", ")
	}
	if d, ok := v.Disk(tenant, disk); ok {
		return fmt.Sprintf("has had no worker for %s; the last was %s", ageText(v, d.LostWall), d.LastWorker)
	}
	return "has no worker"
}

// urgencyOfDiskWait returns the urgency of a call that waits for the disk of its folder. All such waits have one code, but only a
// HARD key on a disk without a worker needs an operator.
func urgencyOfDiskWait(v state.View, t *state.TaskRun) say.Urgency {
	if r := v.MustRun(t.Run); r.NeededDisk() != "" && r.Sticky.Disk.IsHard() && !v.DiskHasWorker(t.Tenant, r.NeededDisk()) {
		return say.Blocked
	}
	return say.Wait
}

// diskOfWorkerFacts describes the disk of a worker. It returns nil if the worker has none.
func diskOfWorkerFacts(v state.View, w *state.Worker) []*limpetv1.ExplainedFact {
	d, ok := v.Disk(w.Tenant, w.Disk)
	if !ok {
		return nil
	}
	return facts("disk", fmt.Sprintf("%s has the folders of %d HARD and %d SOFT key(s)", d.ID, d.HardKeys, d.SoftKeys))
}

// hasOtherWorkerOfDisk reports whether another connected and active worker of a class uses the disk of w.
func hasOtherWorkerOfDisk(v state.View, w *state.Worker, space string) bool {
	for other := range v.WorkersOfDisk(w.Tenant, w.Disk) {
		if other.ID != w.ID && other.IsServing() && other.Class(space).Folder != nil {
			return true
		}
	}
	return false
}

// foldersInDrainText returns the end of a sentence about the keys of a class that a drain takes from w. It returns "" if the
// class has no folder.
func foldersInDrainText(v state.View, w *state.Worker, space string) string {
	switch options := w.Class(space).Folder; {
	case options == nil:
		return ""
	case hasOtherWorkerOfDisk(v, w, space):
		return "; their folders stay on the disk " + w.Disk + ", which another worker uses too"
	case options.IsHard:
		return "; their HARD folders stay on the disk " + w.Disk + ", so their calls wait until another worker has this disk"
	default:
		return fmt.Sprintf("; their SOFT folders stay on the disk %s, so their calls wait up to %s for it, and then get new folders", w.Disk, say.Duration(options.Wait))
	}
}

// describeCallWithoutDisk corrects the plan for a call that can't follow its key, because no other worker has the key's disk.
func describeCallWithoutDisk(x *limpetv1.PlannedRun, f *state.KeyFolder) {
	switch outcome := x.GetOutcome(); {
	case outcome == drainOutcomes[outcomeTimesOut] && f.IsHard:
		x.Why = "no other live and active worker has the method and the disk " + f.Disk + ", so the call fails at its start_timeout"
	case outcome == drainOutcomes[outcomeWaits] && f.IsHard:
		x.Why = "the call waits until another worker of the disk " + f.Disk + " has room for its key"
	case outcome == drainOutcomes[outcomeWaits]:
		x.Why = fmt.Sprintf("the call waits up to %s for a worker of the disk %s, and then for any worker, with a new folder", say.Duration(f.Wait), f.Disk)
	}
}
