package clusterapi

import (
	"time"

	"github.com/limpet-dev/limpet/fsm/state"
)

// Snapshot describes a backup of the state.
type Snapshot struct {
	// Level is the version of the rules that the cluster applied. ClusterID identifies the cluster.
	Level     int
	ClusterID string
	// Seq is the position of the state in the log. Taken is when the backup was made, by the
	// leader's clock.
	Seq   state.Seq
	Taken time.Time
	// Bytes is the length of the compressed content, and Sum is its SHA-256 hash.
	Bytes int64
	Sum   [32]byte
}

// Restore describes a request to replace the state with a backup.
type Restore struct {
	// Sum is the SHA-256 hash of the content; see [Snapshot].
	Sum [32]byte
	// Replace allows the restore although the cluster has data. Foreign also allows a backup of
	// another cluster.
	Replace, Foreign bool
	// Actor is the name of the caller, for the audit.
	Actor string
}
