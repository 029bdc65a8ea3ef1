//go:build unix

package server

import (
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/faults/lab"
)

// ErrAddressInUse is returned for a port that another process uses.
const ErrAddressInUse = syscall.EADDRINUSE

// apply adds the values of the hidden flags to the configuration of a node.
func (l *LabFlags) apply(cfg *cluster.Config) (err error) {
	if l.clockOffsetFile != "" {
		cfg.Wall = lab.Clock(l.clockOffsetFile)
	}
	if l.diskFaultsFile != "" {
		cfg.Disk.Fault = lab.Disk(l.diskFaultsFile)
	}
	cfg.ParkAfter = max(0, l.parkAfter)
	if l.snapshotEntries > 0 {
		cfg.Raft.SnapshotThreshold, cfg.Raft.TrailingLogs, cfg.Raft.SnapshotInterval = l.snapshotEntries, l.snapshotEntries, 2*time.Second
		cfg.Raft.KeepsLogForMembers = false
	}
	if l.journalDir != "" {
		cfg.OnApplied, err = lab.Journal(l.journalDir, cfg.Name)
	}
	return err
}
