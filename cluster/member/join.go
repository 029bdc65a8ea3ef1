package member

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/levels"
)

const (
	membershipCheckInterval = time.Second
	// maxVerifications limits how many new members the leader calls at the same time, to verify their names. Each one
	// must answer within verifyTimeout.
	maxVerifications = 32
	verifyTimeout    = 2 * time.Second
	// verifyRetryMin is the pause before a member that failed the verification is called again. It doubles each time,
	// up to verifyRetryMax.
	verifyRetryMin = time.Second
	verifyRetryMax = time.Minute
)

// serverManager adds nodes to the cluster while this node is the leader; see [Nodes.ManageServers]. Gossip announces new
// nodes, but anyone with the gossip key can invent members. So the leader first calls each member at its address, where
// it must prove its name and the cluster key.
type serverManager struct {
	nodes          *Nodes
	joiners        map[string]*joiner // members that aren't in the cluster yet, by name
	verified       chan *joiner       // joiners whose verification has ended
	verifyingCount int
	running        sync.WaitGroup
	voterTracker   VoteTracker
	levelWatch     levels.Watch
	proposedLevel  int // newest level of the cluster's rules that this leader has proposed, committed or not
}

// joiner is a member of gossip that isn't in the cluster yet.
type joiner struct {
	member           Member
	isVerifying      bool
	err              error         // result of the latest verification
	nextVerification time.Time     // when the next verification may start
	retryPause       time.Duration // pause after the next failed verification
}

// ManageServers adds nodes that appear in gossip, gives them votes when they have the log, and raises the level of the
// cluster's rules. Only the leader may run it. It never removes a node: a dead node may return, and otherwise an
// operator removes it. It returns the cause when ctx ends.
func (n *Nodes) ManageServers(ctx context.Context) error {
	c := &serverManager{nodes: n, joiners: map[string]*joiner{}, verified: make(chan *joiner, maxVerifications)}
	defer c.running.Wait()
	tick := time.NewTicker(membershipCheckInterval)
	defer tick.Stop()
	for {
		c.verifyDueMembers(ctx)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case v := <-c.verified:
			c.handleVerified(ctx, v)
		case <-n.gossip.table.changed:
		case <-tick.C:
			c.promoteVoter(ctx)
			c.raiseLevel(ctx)
		}
	}
}

// verifyDueMembers starts to verify the members whose retry pause has ended, the longest-waiting first.
func (c *serverManager) verifyDueMembers(ctx context.Context) {
	missing := map[string]*joiner{}
	var due []*joiner
	now := time.Now()
	for _, m := range c.nodes.gossip.table.aliveMembers() {
		if !c.nodes.canJoin(m) {
			continue
		}
		v := c.joiners[m.Name]
		hasChanged := v != nil && (v.member.Meta.GetPeerAddr() != m.Meta.GetPeerAddr() || SupportedLevel(v.member.Meta) != SupportedLevel(m.Meta))
		if v == nil || (hasChanged && !v.isVerifying) {
			v = &joiner{member: m, retryPause: verifyRetryMin}
		}
		missing[m.Name] = v
		if !v.isVerifying && !now.Before(v.nextVerification) {
			due = append(due, v)
		}
	}
	c.joiners = missing // members that have left or joined the cluster are forgotten
	slices.SortStableFunc(due, func(a, b *joiner) int { return a.nextVerification.Compare(b.nextVerification) })
	for _, v := range due[:min(len(due), maxVerifications-c.verifyingCount)] {
		v.isVerifying = true
		c.verifyingCount++
		c.running.Go(func() {
			v.err = c.nodes.verifyMember(ctx, v.member)
			c.verified <- v // never blocks, because the channel has space for all running verifications
		})
	}
}

// canJoin reports whether a member should be added to the cluster.
func (n *Nodes) canJoin(m Member) bool {
	id := n.cfg.View().ClusterID()
	isOfOtherCluster := m.Meta.GetClusterId() != "" && m.Meta.GetClusterId() != id
	if m.Meta.GetLeaving() || m.Meta.GetPeerAddr() == "" || isOfOtherCluster {
		return false
	}
	return !IsServer(m.Name, n.Servers()) && !n.wasRemovedWhileRunning(m.Name)
}

// handleVerified adds a member to the cluster if its verification succeeded, and otherwise schedules a retry.
func (c *serverManager) handleVerified(ctx context.Context, v *joiner) {
	c.verifyingCount--
	v.isVerifying = false
	if v.err == nil {
		latest := v.member // since the verification began, the member may have restarted with another build
		if m, ok := c.nodes.gossip.table.findMember(latest.Name); ok {
			latest = m
		}
		v.err = c.nodes.checkMemberLevel(latest, c.proposedLevel)
	}
	if v.err == nil {
		v.err = c.nodes.addMember(ctx, v.member)
	}
	now := time.Now()
	v.nextVerification = now.Add(v.retryPause)
	if v.err != nil && ctx.Err() == nil {
		c.nodes.log.Info("cannot add node to the cluster, retrying", "node", v.member.Name, "from", v.member.Meta.GetPeerAddr(), "error", v.err, "again_in", v.retryPause)
	}
	v.retryPause = min(2*v.retryPause, verifyRetryMax)
}

// verifyMember checks that a member proves the name it has in gossip, and that it doesn't belong to another cluster.
func (n *Nodes) verifyMember(ctx context.Context, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	addr := m.Meta.GetPeerAddr()
	status, err := n.askStatus(ctx, m.Name, addr, &limpetv1.NodeStatusRequest{})
	if err != nil {
		return err
	}
	if id := n.cfg.View().ClusterID(); status.GetClusterId() != "" && status.GetClusterId() != id {
		return fmt.Errorf("the node belongs to cluster %q, but this is cluster %q: start it with an empty data directory", status.GetClusterId(), id)
	}
	return nil
}

// addMember adds a member to Raft's configuration without a vote.
func (n *Nodes) addMember(ctx context.Context, m Member) error {
	unlock, err := n.lockMembership(ctx)
	if err != nil {
		return err
	}
	defer unlock()
	if !n.canJoin(m) {
		return nil
	}
	addr := m.Meta.GetPeerAddr()
	if err := n.releaseAddress(ctx, m.Name, addr); err != nil {
		return err
	}
	n.log.Info("adding node to the cluster", "node", m.Name, "addr", addr)
	return n.cfg.Raft.AddNonvoter(ctx, raft.ServerID(m.Name), raft.ServerAddress(addr))
}
