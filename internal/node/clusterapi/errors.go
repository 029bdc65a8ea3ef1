package clusterapi

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/feature"
)

// SentinelError is an error for comparisons with [errors.Is]. It is usually wrapped in an error
// with more details.
type SentinelError string

// Error implements error.
func (s SentinelError) Error() string { return string(s) }

const (
	// ErrUnavailable means that there was no leader, no quorum or no answer in time. It is unknown
	// whether the command took effect. The caller can send the same command again.
	ErrUnavailable = SentinelError("the cluster did not answer in time; the outcome is unknown")
	// ErrNoRoom means that a disk has too little free space for a large file. No write has failed.
	ErrNoRoom = SentinelError("the disk has no room")
	// ErrOverloaded means that too many commands are already waiting. The command had no effect.
	ErrOverloaded = SentinelError("too many changes are waiting for the cluster")
	// ErrNoNode means that the cluster has no node with the given name. The call had no effect.
	ErrNoNode = SentinelError("no such node")
	// ErrOnlyOnSilentNodes means that a majority of the nodes doesn't have a finished run, and that the others don't
	// answer. Errors that match it also match [ErrUnavailable].
	ErrOnlyOnSilentNodes = SentinelError("only nodes that do not answer can have the run")
	// ErrClosed means that the node is stopping. The call had no effect.
	ErrClosed = SentinelError("the node is stopping")
	// ErrNotLeader means that only the leader can do this, and that this node is not the leader.
	// The call had no effect.
	ErrNotLeader = SentinelError("this node is not the leader")
)

// Mark returns an error with the text of err. [errors.Is] matches it with err and with the sentinel
// error.
func Mark(err error, sentinel SentinelError) error { return withSentinelError{err, sentinel} }

type withSentinelError struct {
	error
	sentinel SentinelError
}

// Unwrap returns the error and the sentinel error.
func (m withSentinelError) Unwrap() []error { return []error{m.error, m.sentinel} }

// SaturatedError means that the leader rejects new runs because clients start more runs than the
// cluster can finish. The call had no effect. The error wraps [ErrOverloaded].
type SaturatedError struct {
	// After is the time that the client should wait before its next try.
	After time.Duration
}

// Error returns the reason and the time to wait.
func (e *SaturatedError) Error() string {
	return fmt.Sprintf("%v: clients start more runs than the cluster can finish; try again in %v", ErrOverloaded, e.After)
}

// Unwrap returns [ErrOverloaded].
func (e *SaturatedError) Unwrap() error { return ErrOverloaded }

// MemoryError means that a node has too little memory for more work. The call had no effect. The
// error wraps [ErrOverloaded].
type MemoryError struct {
	Memory

	// After is the time that the client should wait before its next try.
	After time.Duration
	// Payloads is the size of the inputs and outputs of all runs in memory, and MaxPayloads is its
	// limit. Both are 0 if the error has another reason.
	Payloads, MaxPayloads uint64
}

// Error returns the text of [ErrOverloaded], followed by the reason.
func (e *MemoryError) Error() string {
	return fmt.Sprintf("%v: %s", ErrOverloaded, e.Reason())
}

// Reason returns which limit was reached, without the text of [ErrOverloaded].
func (e *MemoryError) Reason() string {
	if e.MaxPayloads > 0 {
		return fmt.Sprintf("the inputs and outputs of all runs use %s of the %s that max-live-bytes allows; the smallest node, %s, can use %s of memory",
			Size(e.Payloads), Size(e.MaxPayloads), e.Node, Size(e.Limit))
	}
	return fmt.Sprintf("node %s is low on memory: it uses %s of %s, and reserves the rest for runs that have started", e.Node, Size(e.Used), Size(e.Limit))
}

// Unwrap returns [ErrOverloaded].
func (*MemoryError) Unwrap() error { return ErrOverloaded }

// OldNode is a node that keeps the cluster from using a feature, because it runs an older build or is down.
type OldNode struct {
	Name, Version string
	IsDown        bool
}

// RefuseFeature returns the refusal for a request that needs a feature which the cluster doesn't have yet. level is the
// current level of the cluster. If old is empty, the refusal says that the level is about to rise.
//
// Every such refusal comes from this function, so users get the same status and advice for all features. Its type is
// [fsm.CodeConflict]: SDKs don't repeat such a call for the rest of the upgrade, and a stream turns the code into
// Unavailable, so that no worker stops for good.
func RefuseFeature(f feature.Feature, level int, old []OldNode) *fsm.Refusal {
	var names []string
	for _, n := range old {
		if n.IsDown {
			names = append(names, n.Name+" (down)")
		} else {
			names = append(names, n.Name+" (version "+n.Version+")")
		}
	}
	needed := strconv.Itoa(f.Level())
	why := cause.Because(cause.LevelRisesSoon, needed, f.String())
	if len(old) > 0 {
		why = cause.Because(cause.NodesTooOld, needed, f.String(), strings.Join(names, ", "))
	}
	return &fsm.Refusal{Code: fsm.CodeConflict, Field: "cluster level", Got: strconv.Itoa(level), Why: why}
}
