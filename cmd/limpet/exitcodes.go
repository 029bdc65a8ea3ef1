package main

import (
	"errors"
	"fmt"
	"syscall"

	"google.golang.org/genproto/googleapis/rpc/errdetails"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/cmd/limpet/internal/server"
	"github.com/limpet-dev/limpet/fsm/state"
)

// The exit codes of all commands.
const (
	exitOK           = 0
	exitFailure      = 1
	exitUsage        = 2
	exitNotFound     = 3
	exitDenied       = 4
	exitConflict     = 5
	exitUnavailable  = 6 // no leader, unreachable, or no answer in time
	exitRunFailed    = 7
	exitRunCancelled = 8
	// Exit codes of a node that can't run until an operator solves a problem; see [faults].
	exitDisk      = 9 // can't write its log
	exitReadOnly  = 10
	exitDamaged   = 11 // can't read its stored data
	exitDirectory = 12 // the data directory is in use, or belongs to another node
	exitPort      = 13
	exitKey       = 14 // other nodes refuse its cluster key
	exitClock     = 15
	exitTooOld    = 16 // a newer version has written its log
	exitBehind    = 17 // the cluster was recovered without this node
	exitAccess    = 18 // may not access a file in its data directory
)

// exitError is an error with its own exit code.
type exitError struct {
	code int
	err  error
	// refusal contains the reason and field of an error that a node returned. It is nil for other errors.
	refusal *errdetails.ErrorInfo
}

func (e *exitError) Error() string { return e.err.Error() }

func (e *exitError) Unwrap() error { return e.err }

func exitCodeOf(err error) int {
	if e, ok := errors.AsType[*exitError](err); ok {
		return e.code
	}
	return exitFailure
}

// fault is a reason for which a node stops until an operator solves the problem. The table in docs/cluster/troubleshooting.md has
// the same rows.
type fault struct {
	name     string
	exitCode int
	causes   []error
	nextStep string // next step for the operator; empty if the error already contains it
}

func faults() []fault {
	return []fault{
		{"setting", exitUsage, []error{server.ErrSettings}, ""}, // first, because the error can also wrap one of the causes below
		{"disk-failing", exitDisk, []error{cluster.ErrDisk, syscall.EIO}, ""},
		{"disk-full", exitDisk, []error{syscall.ENOSPC, syscall.EDQUOT}, "free space on the disk of --data-dir, then start this node again"},
		{"disk-read-only", exitReadOnly, []error{syscall.EROFS}, "mount the disk of --data-dir with write access, or repair it, then start this node again"},
		{"log-damaged", exitDamaged, []error{cluster.ErrDamaged}, ""},
		{"directory-taken", exitDirectory, []error{cluster.ErrDirectory}, ""},
		{"port-taken", exitPort, []error{server.ErrPortUnavailable, server.ErrAddressInUse, syscall.EADDRNOTAVAIL}, ""},
		{"access-denied", exitAccess, []error{syscall.EACCES, syscall.EPERM}, "make the user of this node the owner of --data-dir with chown -R, then start this node again"},
		{"key-refused", exitKey, []error{server.ErrKeyMismatch}, ""},
		{"clock-wrong", exitClock, []error{server.ErrClockNotSet}, ""},
		{"left-behind", exitBehind, []error{cluster.ErrLeftBehind}, ""},
		{"too-old", exitTooOld, []error{state.ErrNewer, cluster.ErrNewer}, ""},
	}
}

// addFaultExitCode adds an exit code and the next step to err if it is one of the faults. It returns other errors
// unchanged.
func addFaultExitCode(err error) error {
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
