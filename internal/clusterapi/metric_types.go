package clusterapi

import "time"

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
