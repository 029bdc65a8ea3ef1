package raftnet

import (
	"time"

	"github.com/hashicorp/raft"
)

const (
	// maxCallDelay limits how long a failed call to another node is delayed, before Raft learns of the failure. If the node
	// is removed from the cluster in the meantime, the call is still delayed for this time.
	maxCallDelay = 20 * time.Second
	// leaderCheckInterval is how often a delayed call checks whether this node is still the leader.
	leaderCheckInterval = 100 * time.Millisecond
)

// waitUntilReachable waits until a node to which a call has failed answers a message that was sent after since. It
// returns false after maxCallDelay, or if this node stops or is no longer the leader of the term.
//
// Raft waits longer after each failed call, up to ten seconds. So a node that is reachable again would get nothing
// until the next call. Delaying the failed call makes failures rare. Heartbeats continue during that time.
func (t *Transport) waitUntilReachable(id raft.ServerID, term uint64, since time.Time) bool {
	limit, tick := time.NewTimer(maxCallDelay), time.NewTicker(leaderCheckInterval)
	defer limit.Stop()
	defer tick.Stop()
	for t.leadsIn(term) {
		back, changed := t.cfg.Acks.HasAnsweredSince(id, since)
		if back {
			return true
		}
		select {
		case <-changed:
		case <-tick.C:
		case <-limit.C:
			return false
		case <-t.cfg.Dead:
			return false
		case <-t.closed:
			return false
		}
	}
	return false
}

// isHeartbeat reports whether a request is a heartbeat, by the same rule as Raft's receiver.
func isHeartbeat(args *raft.AppendEntriesRequest) bool {
	return args.PrevLogEntry == 0 && args.PrevLogTerm == 0 && len(args.Entries) == 0 && args.LeaderCommitIndex == 0
}
