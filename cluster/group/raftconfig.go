package group

import (
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/cluster/configcheck"
)

// RaftConfig configures the timing of Raft, its snapshots and its log.
type RaftConfig struct {
	Heartbeat, Election, Lease time.Duration
	// CommitTimeout limits how late a follower learns about a commit while there are no new entries. It also paces a
	// follower that is catching up: without new entries, Raft sends it 64 old ones in each CommitTimeout.
	CommitTimeout time.Duration
	// A snapshot is due when SnapshotBytes of uncompressed entries were added to the log since the latest snapshot. It
	// is also due after SnapshotThreshold entries, but not before one to two SnapshotIntervals have passed. Both
	// thresholds grow with the size of the latest snapshot, and by a random factor of up to 1.5.
	SnapshotInterval  time.Duration
	SnapshotThreshold uint64
	SnapshotBytes     uint64
	// ReplayBytes limits the size of the log since the latest snapshot, regardless of that snapshot's size. It is 0 for
	// no limit. When a node starts, Raft may load this part of the log into memory, in addition to the state.
	ReplayBytes uint64
	// SnapshotRetain is the number of snapshots that stay on disk.
	SnapshotRetain int
	// TrailingLogs is the number of entries that stay in the log after a snapshot, for slow followers.
	TrailingLogs uint64
	// TrailingBytes limits the size of these entries. If the latest snapshot is larger than SnapshotBytes, the limit
	// grows in proportion, so that a follower gets a snapshot only if the snapshot is smaller than the entries that it
	// lacks.
	TrailingBytes uint64
}

// DefaultRaftConfig returns a configuration for nodes on a LAN.
func DefaultRaftConfig() RaftConfig {
	return RaftConfig{
		Heartbeat: 300 * time.Millisecond, Election: 300 * time.Millisecond, Lease: 150 * time.Millisecond,
		CommitTimeout:    25 * time.Millisecond,
		SnapshotInterval: 10 * time.Second, SnapshotThreshold: 8192, SnapshotBytes: 64 << 20, SnapshotRetain: 2,
		TrailingLogs: 4096, TrailingBytes: 128 << 20,
	}
}

// Validate returns an error for the first invalid setting.
func (r *RaftConfig) Validate() error {
	switch {
	case r.Heartbeat < 10*time.Millisecond:
		return configcheck.Invalid("Raft.Heartbeat", r.Heartbeat, "must be 10ms or more")
	case r.Election < r.Heartbeat:
		return configcheck.Invalid("Raft.Election", r.Election, fmt.Sprintf("must not be less than Raft.Heartbeat, %v", r.Heartbeat))
	case r.Lease < 5*time.Millisecond || r.Lease > r.Heartbeat:
		return configcheck.Invalid("Raft.Lease", r.Lease, fmt.Sprintf("must be 5ms to Raft.Heartbeat, %v", r.Heartbeat))
	case r.CommitTimeout < time.Millisecond || r.CommitTimeout >= r.Heartbeat:
		return configcheck.Invalid("Raft.CommitTimeout", r.CommitTimeout, fmt.Sprintf("must be 1ms to less than Raft.Heartbeat, %v", r.Heartbeat))
	case r.TrailingLogs < 64:
		return configcheck.Invalid("Raft.TrailingLogs", r.TrailingLogs, "must be 64 or more")
	case r.TrailingBytes < 1<<20:
		return configcheck.Invalid("Raft.TrailingBytes", r.TrailingBytes, "must be 1 MiB or more")
	case r.SnapshotThreshold < 16:
		return configcheck.Invalid("Raft.SnapshotThreshold", r.SnapshotThreshold, "must be 16 or more")
	case r.SnapshotBytes < 1<<20:
		return configcheck.Invalid("Raft.SnapshotBytes", r.SnapshotBytes, "must be 1 MiB or more")
	case r.SnapshotRetain < 1:
		return configcheck.Invalid("Raft.SnapshotRetain", r.SnapshotRetain, "must be 1 or more")
	}
	return configcheck.CheckDuration("Raft.SnapshotInterval", r.SnapshotInterval)
}
