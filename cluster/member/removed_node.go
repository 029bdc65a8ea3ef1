package member

import (
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"
)

// Outside returns why this node isn't part of its cluster, or "" if it is, or if there is no cluster yet. The state of
// a node outside the cluster becomes outdated and must not be read. Every request calls Outside, and reading Raft's
// configuration copies it, so the result is cached for a few milliseconds.
func (n *Nodes) Outside() string {
	if id := n.RecoveredClusterID(); id != "" {
		return "node " + n.cfg.Name + " is not part of its cluster any more, which was recovered from other nodes as cluster " + id + "; use one of those nodes"
	}
	now := time.Now()
	last := n.cachedNotInCluster.Load()
	if last == nil || now.Sub(last.at) >= notInClusterCacheTime {
		last = &notInClusterCache{now, notInClusterReason(n.cfg.Name, n.Servers(), n.pendingRemoval.announcedAt.Load() != nil && n.cfg.Contact.isolated.Load())}
		n.cachedNotInCluster.Store(last)
	}
	return last.reason
}

// notInClusterCache is a result of [Nodes.Outside] that is cached for a few milliseconds.
type notInClusterCache struct {
	at     time.Time
	reason string
}

// notInClusterCacheTime is how long Outside returns the cached result. The removal of a node takes much longer, so the
// result is never wrong for long.
const notInClusterCacheTime = 5 * time.Millisecond

// notInClusterReason returns why a node isn't in the cluster, or "". The leader sends a removed node the configuration
// without this node, but only once, and the node can miss it. notified is true if the leader has announced the node's
// removal, and the node has lost contact with the leader.
func notInClusterReason(name string, servers []raft.Server, notified bool) string {
	if isMember := IsServer(name, servers) && !notified; len(servers) == 0 || isMember {
		return ""
	}
	return "node " + name + " is not in the cluster: it was removed, or has not been added yet; use another node"
}

// removalTimeout is how long a node waits for its removal after the leader has announced it. Time without a leader
// doesn't count. A leader gives up a removal much earlier, so a node that is still a server after this time stays in
// the cluster.
const removalTimeout = 2 * ChangeTimeout

// pendingRemoval records that the leader has announced the removal of this node. The removal may still fail.
type pendingRemoval struct {
	// announcedAt is when the removal was announced, as a time from [Contact.LedTime]. It is nil if there was no
	// announcement.
	announcedAt atomic.Pointer[time.Time]
}

func (r *pendingRemoval) begin(c *Contact, now time.Time) {
	announced := c.LedTime(now)
	r.announcedAt.Store(&announced)
}

// expire cancels the pending removal if this node is still a server after removalTimeout. It reports whether it has
// cancelled the removal.
func (r *pendingRemoval) expire(c *Contact, name string, servers []raft.Server) bool {
	announced := r.announcedAt.Load()
	return announced != nil && IsServer(name, servers) && c.LedSince(*announced) >= removalTimeout && r.announcedAt.CompareAndSwap(announced, nil)
}
