package clusterapi

import (
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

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
	// Storage is nil if the node does not answer, or has an older release.
	Storage *limpetv1.NodeStorage
	// LatestBackup is the Unix time in seconds of the latest backup in the node's backup-dir, or 0.
	LatestBackup int64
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

// Standing is what a node knows about the cluster without asking other nodes.
type Standing struct {
	Leader state.NodeID // empty without a leader
	Term   uint64
	// Behind is the time since the last contact with a leader. It is 0 on the leader.
	Behind time.Duration
	// Voters is the number of nodes with a vote. Alive is the number of voters that are alive
	// according to gossip.
	Voters, Alive int
	// Quorum is true if enough voters are alive to elect a leader, and this node has contact with
	// one.
	Quorum bool
	// Saturated is true if the leader accepts new runs only as fast as others end.
	Saturated bool
	// Members contains the nodes that this node knows by gossip.
	Members []Member
}

// Member is the state of a node in gossip.
type Member struct {
	Name  string
	State string // alive, dead or left
}

// Check is the result of a check that a node needs to pass before it can serve calls.
type Check struct {
	// Name is a single word.
	Name string
	// Wrong describes the problem. It is empty if the check passed.
	Wrong string
	// Next describes how to solve the problem.
	Next string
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

// Memory is the memory limit of a node and the memory that the node needs, in bytes.
type Memory struct {
	Node string
	// Limit is the maximum, or 0 if it is unknown.
	Limit uint64
	Used  uint64
}

// Size returns a number of bytes with a unit, such as 1.5 GiB.
func Size(bytes uint64) string {
	value, unit := ScaleBytes(float64(bytes), "KiB", "MiB", "GiB", "TiB", "PiB", "EiB")
	if unit == "" {
		return fmt.Sprintf("%d bytes", bytes)
	}
	return fmt.Sprintf("%.1f %s", value, unit)
}

// ScaleBytes converts a number of bytes to the largest unit of which it has at least one. units are the names of the powers
// of 1024, in order. For less than 1024 bytes, unit is "".
func ScaleBytes(bytes float64, units ...string) (value float64, unit string) {
	value = bytes
	for _, larger := range units {
		if value >= 1024 {
			value, unit = value/1024, larger
		}
	}
	return value, unit
}

// Observer receives the duration of an operation. It is called for each log entry, so it must not
// block. A nil Observer ignores the duration.
type Observer func(took time.Duration)

// Observe calls the observer with the duration.
func (o Observer) Observe(took time.Duration) {
	if o != nil {
		o(took)
	}
}

// Load is the load of the leader, as far as this node knows it.
type Load struct {
	// Leads is true if this node is the leader.
	Leads bool
	// Saturated is true if the leader accepts new runs only as fast as others end.
	Saturated bool
	// Refused is the number of calls that this node rejected because of saturation. While the node
	// is the leader, it includes the rejected runs of all nodes.
	Refused int64
	// Repeats is how often this node sent a command again because its result was overdue.
	Repeats int64
	// EndsPerSecond is the number of runs that end in a second. Only the leader knows it.
	EndsPerSecond float64
}

// WorkerGossip counts the worker processes that the node knows by gossip, by their state.
type WorkerGossip struct {
	Alive, Dead, Left int64
	// Deaths is the number of times that a process was reported dead. Some of these reports can be
	// wrong.
	Deaths int64
	// These fields count the checks of silent workers that this node made as the leader, by result.
	ProbedAlive, ProbedGone, ProbedUnsure int64
}

// DiskHealth counts the writes of the node's log since the start of the node.
type DiskHealth struct {
	Writes   uint64
	Failures uint64 // errors and writes that took too long
	Stalls   uint64
	Slowest  time.Duration
	Spent    time.Duration // total duration of all writes
	Fails    bool          // the last write failed or took too long
}

// HistoryStats describes the history of finished runs on the disk of a node.
type HistoryStats struct {
	Files   int
	Bytes   int64
	Waiting int // runs that are not yet written
	Dropped int // runs that were lost because the disk did not accept writes for too long
	Failed  int // failed writes, which are repeated

	Copied         int  // records that were copied from other nodes
	FailedCopies   int  // copies that ended with an error although the other node was reachable, and are repeated
	IsIncomplete   bool // the node may still have to copy runs
	UnindexedFiles int  // files whose index is still being built
}
