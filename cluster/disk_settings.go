package cluster

import (
	"context"
	"math"
	"sync"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/settings"
)

// The rules can't look at a disk. So the leader writes into the settings how large the smallest disk is, and whether any disk
// is nearly full.

// maxDiskReportAge is how long the free space of a node counts. A node that has stopped doesn't limit the others.
const maxDiskReportAge = 5 * time.Second

// diskReport is the free space and the size of a node's disk, in bytes. Both are 0 if they are unknown.
type diskReport struct {
	free, size uint64
	at         time.Time
}

// diskReports contains the latest report of each other node. The zero value is ready to use.
type diskReports struct{ byNode sync.Map }

func (r *diskReports) record(node string, free, size uint64) {
	r.byNode.Store(node, diskReport{free, size, time.Now()})
}

func (r *diskReports) of(node string) diskReport {
	stored, _ := r.byNode.Load(node)
	report, _ := stored.(diskReport)
	return report
}

// adjustDiskSettings is one of the leader's duties. It returns when ctx ends.
func (n *Node) adjustDiskSettings(ctx context.Context, l *leader) error {
	for range awake.Ticks(ctx, time.Second) {
		view := n.View()
		if !view.Has(feature.ValuesOnDisk) {
			continue
		}
		free, size := n.DiskSpace()
		reports := []diskReport{{free, size, time.Now()}}
		for _, s := range n.nodes.Others() {
			reports = append(reports, l.disks.of(string(s.ID)))
		}
		have := view.Settings().Disk
		if want := chooseDiskSettings(have, reports); want != have {
			n.log.Info("updated the limits of stored state by the nodes' disks", "smallest_disk", want.SmallestDisk, "nearly_full", want.IsDiskNearlyFull)
			l.Propose(&limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
				Settings: &limpetv1.Settings{SmallestDisk: want.SmallestDisk, IsDiskNearlyFull: want.IsDiskNearlyFull},
				Changed:  []string{"smallest_disk", "is_disk_nearly_full"},
			}}})
		}
	}
	return context.Cause(ctx)
}

// chooseDiskSettings returns the settings for one report of each node. A node without a report may have the smallest disk, so
// a known size can only decrease then. Small changes are ignored, so that they cause no log entries.
func chooseDiskSettings(have settings.Disk, reports []diskReport) settings.Disk {
	want := have
	want.IsDiskNearlyFull = false
	smallest, allKnown := int64(0), true
	for _, r := range reports {
		if r.size == 0 {
			allKnown = false
			continue
		}
		if smallest == 0 || int64(r.size) < smallest {
			smallest = int64(r.size)
		}
		reserve := logstore.Reserve(r.size)
		if have.IsDiskNearlyFull {
			reserve = logstore.ReserveAfterRefusal(r.size)
		}
		if r.free < reserve && time.Since(r.at) <= maxDiskReportAge {
			want.IsDiskNearlyFull = true
		}
	}
	tolerance := have.SmallestDisk / 50
	hasShrunk := smallest > 0 && smallest < have.SmallestDisk-tolerance
	hasGrown := smallest > have.SmallestDisk+tolerance && (allKnown || have.SmallestDisk == 0)
	if hasShrunk || hasGrown {
		want.SmallestDisk = smallest
	}
	return want
}

// historyLimit returns how many bytes of finished runs a disk can spare. A nearly full disk refuses no runs, so without this
// limit, their history could fill it and stop the node. The history keeps a share, because other files may have filled the disk.
// Deleted runs never return, so the limit begins only below the free space that a restore or a transfer leaves.
func historyLimit(free, size uint64) int64 {
	const keptShare = 10
	if free >= logstore.Reserve(size)/3 {
		return math.MaxInt64
	}
	return int64(size / keptShare)
}

// currentHistoryLimit is like historyLimit, but there is no limit during a backup. A local backup that doesn't fit takes the free
// space only for a moment.
func (n *Node) currentHistoryLimit(free, size uint64) int64 {
	if n.runningBackups.Load() > 0 {
		return math.MaxInt64
	}
	return historyLimit(free, size)
}
