package main

import (
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	errKeyMismatch     = clusterapi.SentinelError("the cluster key differs from that of the other nodes")
	errClockNotSet     = clusterapi.SentinelError("the clock of this machine is wrong")
	errPortUnavailable = clusterapi.SentinelError("a port is not available")
)

// fault is a reason for which a node stops until an operator solves the problem. The table in docs/operations.md has
// the same rows.
type fault struct {
	name     string
	exitCode int
	causes   []error
	nextStep string // next step for the operator; empty if the error already contains it
}

func faults() []fault {
	return []fault{
		{"disk-failing", exitDisk, []error{cluster.ErrDisk, syscall.EIO}, ""},
		{"disk-full", exitDisk, []error{syscall.ENOSPC, syscall.EDQUOT}, "free space on the disk of --data-dir, then start this node again"},
		{"disk-read-only", exitReadOnly, []error{syscall.EROFS}, "mount the disk of --data-dir with write access, or repair it, then start this node again"},
		{"log-damaged", exitDamaged, []error{cluster.ErrDamaged}, ""},
		{"directory-taken", exitDirectory, []error{cluster.ErrDirectory}, ""},
		{"port-taken", exitPort, []error{errPortUnavailable, errAddressInUse, syscall.EADDRNOTAVAIL}, ""},
		{"access-denied", exitAccess, []error{syscall.EACCES, syscall.EPERM}, "make the user of this node the owner of --data-dir with chown -R, then start this node again"},
		{"key-refused", exitKey, []error{errKeyMismatch}, ""},
		{"clock-wrong", exitClock, []error{errClockNotSet}, ""},
		{"left-behind", exitBehind, []error{cluster.ErrLeftBehind}, ""},
		{"too-old", exitTooOld, []error{state.ErrNewer, cluster.ErrNewer}, ""},
	}
}

// addFaultExitCode adds an exit code and the next step to err if it is one of the faults. It returns other errors
// unchanged.
func addFaultExitCode(err error) error {
	if _, ok := errors.AsType[*exitError](err); ok || err == nil {
		return err
	}
	for _, f := range faults() {
		for _, is := range f.causes {
			if !errors.Is(err, is) {
				continue
			}
			if f.nextStep != "" {
				err = fmt.Errorf("%w; %s", err, f.nextStep)
			}
			return &exitError{code: f.exitCode, err: err}
		}
	}
	return err
}

// checkClock returns an error if the clock of this machine was never set, for example because its battery is empty.
// Tokens that such a node creates would have expired before anybody could use them.
func checkClock(now time.Time) error {
	if written := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC); now.Before(written) {
		return clusterapi.Mark(fmt.Errorf("the clock of this machine shows %s, which is before the release of this program; set the clock, for example with NTP, then start this node again",
			now.UTC().Format(time.DateTime)), errClockNotSet)
	}
	return nil
}
