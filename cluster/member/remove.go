package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Remove removes a node from the cluster permanently. It returns an error that wraps [ErrRefused] and says what to do
// if the remaining voters would have no live majority, or if the node is running and force is false. If there is no
// node with this name, the error wraps [clusterapi.ErrNoNode].
func (n *Nodes) Remove(ctx context.Context, name string, force bool) error {
	return n.askLeader(ctx, &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_REMOVE, Node: name, Force: force})
}

// removeServer removes a node from Raft's configuration. Only the leader can do this.
func (n *Nodes) removeServer(ctx context.Context, name string, force bool) error {
	unlock, err := n.lockMembership(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	alive, abstaining := n.reachableNodes(ctx)
	canVote := maps.Clone(alive)
	maps.DeleteFunc(canVote, func(other string, _ bool) bool { return abstaining[other] })
	if err := checkRemoval(name, n.Servers(), canVote); err != nil {
		return n.confirmNoNodeError(ctx, err)
	}
	if alive[name] && !force {
		return fmt.Errorf("%w: node %q is running: stop it first, remove it with `limpet cluster leave --addr ADDRESS`, or use --force",
			ErrRefused, name)
	}
	if m, ok := n.gossip.table.findMember(name); ok && m.State == Alive && name != n.cfg.Name {
		n.removedAt.Store(name, time.Now())
		ask, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		if _, err := n.askNode(ask, name, m.Meta.GetPeerAddr(), &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_RETIRE}); err != nil {
			n.log.Debug("failed to notify the removed node", "node", name, "error", err)
		}
	}
	if err := n.cfg.Raft.Remove(ctx, raft.ServerID(name)); err != nil {
		return fmt.Errorf("%w: it is unknown whether node %q was removed; check with `limpet cluster status`: %w", clusterapi.ErrUnavailable, name, err)
	}
	n.log.Info("removed node from the cluster", "node", name)
	return nil
}

// confirmNoNodeError returns err, the error with which checkRemoval refused a removal. If err says that there is no
// such node, an earlier removal of the node may not be committed yet, and the next leader could undo it. So
// confirmNoNodeError first waits until all earlier changes are committed.
func (n *Nodes) confirmNoNodeError(ctx context.Context, err error) error {
	if !errors.Is(err, clusterapi.ErrNoNode) {
		return err
	}
	if b := n.cfg.Raft.Barrier(ctx); b != nil {
		return fmt.Errorf("%w: read the latest change of the cluster's nodes: %w", clusterapi.ErrUnavailable, b)
	}
	return err
}

// reachableNodes returns the names of the servers that answer now, and of the servers among them that abstain. Gossip
// isn't enough, because it needs seconds to notice a dead node, and a removal in that time could cost the quorum.
func (n *Nodes) reachableNodes(ctx context.Context) (alive, abstaining map[string]bool) {
	ctx, cancel := context.WithTimeout(ctx, reachableTimeout)
	defer cancel()
	var all sync.WaitGroup
	var mu sync.Mutex
	alive, abstaining = map[string]bool{n.cfg.Name: true}, map[string]bool{}
	for _, s := range n.Others() {
		all.Go(func() {
			status, err := n.askStatus(ctx, string(s.ID), n.PeerAddrOf(s), &limpetv1.NodeStatusRequest{})
			mu.Lock()
			defer mu.Unlock()
			alive[string(s.ID)], abstaining[string(s.ID)] = err == nil, status.GetAbstains()
		})
	}
	all.Wait()
	return alive, abstaining
}

// checkRemoval returns an error if the node doesn't belong to the cluster, or if the cluster would have no live
// majority without it.
func checkRemoval(name string, servers []raft.Server, alive map[string]bool) error {
	if !IsServer(name, servers) {
		names := make([]string, len(servers))
		for i, s := range servers {
			names[i] = string(s.ID)
		}
		return fmt.Errorf("%w; the nodes of this cluster are %s", clusterapi.ErrNoNode, strings.Join(names, ", "))
	}
	voters, live := 0, 0
	var dead []string
	for _, s := range servers {
		if string(s.ID) == name || s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if alive[string(s.ID)] {
			live++
		} else {
			dead = append(dead, string(s.ID))
		}
	}
	switch need := voters/2 + 1; {
	case voters == 0:
		return clusterapi.Mark(fmt.Errorf("%w: node %q is the last node that can vote; to delete the cluster, stop the node and delete its data directory", ErrRefused, name), errLastVoter)
	case live < need:
		return clusterapi.Mark(fmt.Errorf("%w: without node %q, %d of %d nodes would be alive, but %d are needed; first start or replace %s",
			ErrRefused, name, live, voters, need, strings.Join(dead, ", ")), errNoMajority)
	}
	return nil
}

// wasRemovedWhileRunning reports whether this leader removed a node less than a minute ago while the node was running.
// Such a node must not be added again while it shuts down.
func (n *Nodes) wasRemovedWhileRunning(name string) bool {
	at, ok := n.removedAt.Load(name)
	if !ok {
		return false
	}
	when, ok := at.(time.Time)
	return ok && time.Since(when) < time.Minute
}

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
