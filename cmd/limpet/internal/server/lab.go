package server

import (
	"time"

	"github.com/spf13/pflag"
)

// LabFlags contains the hidden flags with which the fault lab and `limpet dev` start a node.
type LabFlags struct {
	clockOffsetFile, diskFaultsFile, journalDir string
	snapshotEntries                             uint64
	keyRetryTime                                time.Duration
	// devClusterDir is the directory of the development cluster that the node is part of. It is empty for other nodes.
	devClusterDir string
}

// Bind defines the flags.
func (l *LabFlags) Bind(f *pflag.FlagSet) {
	f.StringVar(&l.clockOffsetFile, "lab-clock-offset", "", "file with a duration that is added to this node's wall clock")
	f.StringVar(&l.diskFaultsFile, "lab-disk-faults", "", "file with the faults for writes to the log")
	f.StringVar(&l.journalDir, "lab-journal", "", "directory for a journal of the applied log entries")
	f.Uint64Var(&l.snapshotEntries, "lab-snapshot-entries", 0, "number of log entries between two snapshots, and to keep after one")
	f.DurationVar(&l.keyRetryTime, "lab-key-patience", 2*time.Minute, "time for which a new node retries hosts that refuse its cluster key")
	f.StringVar(&l.devClusterDir, "lab-cluster", "", "directory of the node's development cluster; admins can stop its processes from the dashboard")
	for _, name := range []string{"lab-clock-offset", "lab-disk-faults", "lab-journal", "lab-snapshot-entries", "lab-key-patience", "lab-cluster"} {
		if err := f.MarkHidden(name); err != nil {
			panic(err)
		}
	}
}
