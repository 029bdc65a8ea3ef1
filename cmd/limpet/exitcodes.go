package main

import (
	"errors"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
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
