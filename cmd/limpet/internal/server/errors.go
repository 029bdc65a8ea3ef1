package server

import (
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/internal/clusterapi"
)

// The errors with which a node stops, besides those of the package cluster. The command chooses its exit code by them.
const (
	ErrSettings        = clusterapi.SentinelError("the settings are not valid")
	ErrKeyMismatch     = clusterapi.SentinelError("the cluster key differs from that of the other nodes")
	ErrClockNotSet     = clusterapi.SentinelError("the clock of this machine is wrong")
	ErrPortUnavailable = clusterapi.SentinelError("a port is not available")
)

// checkClock returns an error if the clock of this machine was never set, for example because its battery is empty.
// Tokens that such a node creates would have expired before anybody could use them.
func checkClock(now time.Time) error {
	if written := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC); now.Before(written) {
		return clusterapi.Mark(fmt.Errorf("the clock of this machine shows %s, which is before the release of this program; set the clock, for example with NTP, then start this node again",
			now.UTC().Format(time.DateTime)), ErrClockNotSet)
	}
	return nil
}
