package logstore

import (
	"errors"
	"fmt"

	"github.com/limpet-dev/limpet/cluster/logstore/journal"
	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/files"
)

const (
	// ErrDamaged means that this node has lost entries of its log. It must not start again with the remaining ones.
	ErrDamaged = journal.ErrDamaged
	// ErrNewer means that a newer version of Limpet wrote the log.
	ErrNewer = journal.ErrNewer
	// ErrDirectory means that the data directory belongs to another node, or that another process uses it.
	ErrDirectory = clusterapi.SentinelError("the data directory is in use")
	// ErrNoDataDirectory means that a directory has never been the data directory of a node.
	ErrNoDataDirectory = clusterapi.SentinelError("not the data directory of a node")
)

// MarkDamaged wraps an error that was caused by damaged data. It marks the error as [ErrDamaged] and tells the operator
// what to do.
func MarkDamaged(err error) error {
	return clusterapi.Mark(fmt.Errorf("%w: the stored data is damaged; %s", err, journal.ReplaceNode), ErrDamaged)
}

// explainLockError explains why the data directory could not be locked.
func explainLockError(dir string, err error) error {
	if errors.Is(err, files.ErrLocked) {
		return clusterapi.Mark(fmt.Errorf("data directory %q is in use by another process: stop that process, or give this node its own directory", dir), ErrDirectory)
	}
	return fmt.Errorf("lock data directory %q: %w", dir, err)
}
