package forward

import (
	"fmt"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	// MaxCommandBytes is the maximum encoded size of a command.
	MaxCommandBytes = 16 << 20
	// maxWaitingBytes limits the total encoded size of the commands without a result at a node.
	maxWaitingBytes = 256 << 20
)

// LimitFor returns the part of limit that a command can use, where limit is the maximum number or size of waiting
// commands. Commands that start new work can use only three quarters of it. The rest is kept for reports and other
// commands that finish existing work.
func LimitFor(cmd fsm.Command, limit int) int {
	if fsm.TraitsOf(cmd).NewWork() {
		return max(1, limit/4*3)
	}
	return limit
}

// checkLimits returns an error if this node has no space for another command of size bytes. The caller must hold mu.
func (f *Forwarder) checkLimits(cmd fsm.Command, size int) error {
	count, bytes := len(f.pending.byID), f.pending.totalBytes
	if count < LimitFor(cmd, f.cfg.MaxWaiting) && bytes+size <= LimitFor(cmd, maxWaitingBytes) {
		return nil
	}
	return fmt.Errorf("%w: this node has %d with %d bytes; try again in a second, or use another node",
		clusterapi.ErrOverloaded, count, bytes)
}

// startsRootRuns reports whether the command starts only runs without a parent. A node may refuse such commands on
// behalf of a saturated leader. Only the leader can decide about events and child runs.
func startsRootRuns(cmd fsm.Command) bool {
	d := fsm.DemandOf(cmd)
	return d.Roots > 0 && d.Children == 0
}
