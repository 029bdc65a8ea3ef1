// Package clusterapi defines the errors and types that the packages cluster and transport exchange.
// Neither of these packages imports the other.
package clusterapi

import (
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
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

// StatusDetail determines what the status of the cluster contains.
type StatusDetail int

const (
	// WithoutHashes leaves out the hashes of the nodes' states.
	WithoutHashes StatusDetail = iota
	// WithHashes includes the hashes. It is expensive, because each node reads its whole state.
	WithHashes
)

// ClusterStatus is the status of the cluster and of each of its nodes.
type ClusterStatus struct {
	ClusterID string
	Leader    state.NodeID // empty without a leader
	// Saturated is true if the leader accepts new runs only as fast as others end. It is the latest
	// state that the queried node knows.
	Saturated bool
	// Level is the version of the rules that the cluster applies. All nodes support it.
	Level int
	Nodes []NodeStatus
}

// StateAbstaining is the state of a voter that may have lost data, and takes no part in elections until it has caught up.
const StateAbstaining = "abstaining"

// NodeStatus is the status of a node. If the node does not answer, it contains what other nodes
// know about it.
type NodeStatus struct {
	Name      state.NodeID
	State     string // leader, follower, candidate, joining (gets the log but has no vote yet), [StateAbstaining], or unreachable
	Voter     bool
	Gossip    string // alive, dead, left or unknown
	PeerAddr  string
	GRPCAddr  string
	HTTPAddr  string
	Version   string
	Level     int // newest version of the rules that the node's program supports; 0 if unknown
	Term      uint64
	Commit    uint64 // Raft index
	Applied   uint64 // Raft index
	Seq       state.Seq
	StateHash string        // hexadecimal hash of the state at Seq; nodes with the same Seq must have the same hash
	Workers   int           // number of workers that are connected to the node; -1 if unknown
	Since     time.Duration // time since the start of the process
	Ports     Ports
	DiskFree  uint64 // free bytes in the file system of the data directory; 0 if unknown
	DiskSize  uint64
	DiskFails bool // the last write of the log failed
	// Limits contains the use of the limits on the memory and the connections of the node.
	Limits []fsm.LimitUse
	// Healthy is true if the node follows a leader and its log is nearly complete. Health describes
	// the state of the node in words, for example the problem of an unhealthy node. It is empty if
	// the cluster has no leader.
	Healthy bool
	Health  string
	Error   string // reason why the node did not answer
}

// Ports describes the encryption of the node's ports for clients.
type Ports struct {
	// Insecure is true if other machines can connect without TLS, because an operator has allowed
	// it.
	Insecure bool
	// CertificateEnds is the time when the certificate expires. It is zero without TLS.
	CertificateEnds time.Time
}

// Membership contains what a worker process needs to join the gossip of the cluster.
type Membership struct {
	ClusterID string
	// Label and Keys are the label and the encryption keys of gossip. The first key encrypts
	// messages, and all keys decrypt them.
	Label string
	Keys  [][]byte
	Nodes []MemberNode
	// LeaseTTL is the time after which a silent worker loses its lease.
	LeaseTTL time.Duration
}

// MemberNode contains the addresses of a node, as host:port.
type MemberNode struct {
	Name, GRPC, HTTP, Gossip string
	Alive                    bool
}

// Mark returns an error with the text of err. [errors.Is] matches it with err and with the sentinel
// error.
func Mark(err error, sentinel SentinelError) error { return withSentinelError{err, sentinel} }

type withSentinelError struct {
	error
	sentinel SentinelError
}

// Unwrap returns the error and the sentinel error.
func (m withSentinelError) Unwrap() []error { return []error{m.error, m.sentinel} }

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
