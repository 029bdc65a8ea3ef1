package member

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

const (
	// ChangeTimeout is how long Raft may take to start a change of its configuration.
	ChangeTimeout = 5 * time.Second
	// leaderLookupInterval is how often a membership request looks for a new leader during an election.
	leaderLookupInterval = 100 * time.Millisecond

	// ErrRefused means that a membership change is unsafe. Nothing was changed.
	ErrRefused = clusterapi.SentinelError("refused")
	// errLastVoter and errNoMajority are reasons for ErrRefused. They don't reach other nodes.
	errLastVoter  = clusterapi.SentinelError("the node is the last voter")
	errNoMajority = clusterapi.SentinelError("the other voters have no live majority")
)

// lockMembership waits until no other membership change is in progress. The caller must call unlock when its change is
// done.
func (n *Nodes) lockMembership(ctx context.Context) (unlock func(), err error) {
	select {
	case n.membershipLock <- struct{}{}:
		return func() { <-n.membershipLock }, nil
	case <-ctx.Done():
		return nil, fmt.Errorf("%w: another change of the cluster's nodes is in progress: %w", clusterapi.ErrUnavailable, context.Cause(ctx))
	}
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

// Remove removes a node from the cluster permanently. It returns an error that wraps [ErrRefused] and says what to do
// if the remaining voters would have no live majority, or if the node is running and force is false. If there is no
// node with this name, the error wraps [clusterapi.ErrNoNode].
func (n *Nodes) Remove(ctx context.Context, name string, force bool) error {
	return n.askLeader(ctx, &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_REMOVE, Node: name, Force: force})
}

// Transfer transfers the leadership to another node that answers and has a recent log.
func (n *Nodes) Transfer(ctx context.Context) error {
	return n.askLeader(ctx, &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_TRANSFER})
}

// askLeader makes a membership change if this node is the leader, and otherwise sends the request to the leader. During
// an election it waits.
func (n *Nodes) askLeader(ctx context.Context, r *limpetv1.MembershipRequest) error {
	for {
		err := n.tryAskLeader(ctx, r)
		if !errors.Is(err, clusterapi.ErrNotLeader) {
			return err
		}
		select { // an election is in progress
		case <-ctx.Done():
			return fmt.Errorf("%w: no leader: %w", clusterapi.ErrUnavailable, context.Cause(ctx))
		case <-n.cfg.Closed:
			return clusterapi.ErrClosed
		case <-time.After(leaderLookupInterval):
		}
	}
}

func (n *Nodes) tryAskLeader(ctx context.Context, r *limpetv1.MembershipRequest) error {
	if n.cfg.Leadership.Leads() {
		return n.executeRequest(ctx, r)
	}
	if name, addr := n.cfg.Leadership.Leader(); addr != "" && name != n.cfg.Name {
		if sent, err := n.askNode(ctx, name, addr, r); sent {
			return err
		}
	}
	if n.Outside() == "" {
		return clusterapi.ErrNotLeader
	}
	return n.askAllNodes(ctx, r)
}

// askAllNodes sends a request to the other nodes, one after the other, until one of them executes or refuses it. A node
// outside the cluster needs this, because no leader contacts it.
func (n *Nodes) askAllNodes(ctx context.Context, r *limpetv1.MembershipRequest) error {
	leavesItself := r.GetAction() == limpetv1.MembershipRequest_REMOVE && r.GetNode() == n.cfg.Name // a node can repeat its own removal at another node without harm
	for _, m := range n.gossip.table.aliveMembers() {
		if m.Name == n.cfg.Name || m.Meta.GetPeerAddr() == "" {
			continue
		}
		ask, cancel := context.WithTimeout(ctx, ChangeTimeout)
		sent, err := n.askNode(ask, m.Name, m.Meta.GetPeerAddr(), r)
		cancel()
		again := !sent || errors.Is(err, clusterapi.ErrNotLeader) || leavesItself && errors.Is(err, clusterapi.ErrUnavailable)
		if !again {
			return err
		}
	}
	return clusterapi.ErrNotLeader
}

// askNode sends a membership request to another node. If sent is false, the node didn't get the request.
func (n *Nodes) askNode(ctx context.Context, name, addr string, r *limpetv1.MembershipRequest) (sent bool, err error) {
	f, sent, err := n.cfg.Peers.Ask(ctx, name, addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_MembershipRequest{MembershipRequest: r}})
	switch {
	case !sent:
		return false, err
	case err != nil:
		return true, fmt.Errorf("%w: ask the leader: %w", clusterapi.ErrUnavailable, err)
	case f.GetMembershipAnswer() == nil:
		return true, errors.New("the version of the leader does not support this request: upgrade the leader")
	}
	return true, decodeChangeResult(f.GetMembershipAnswer())
}

// remoteError is an error that another node returned. It has that node's text and wraps a local sentinel error.
type remoteError struct {
	error // nil if the error matches no sentinel
	text  string
}

// Error implements error.
func (e *remoteError) Error() string { return e.text }

// Unwrap returns the sentinel error.
func (e *remoteError) Unwrap() error { return e.error }

// membershipFaults maps the fault codes of the peer protocol to sentinel errors.
var membershipFaults = map[limpetv1.MembershipAnswer_Fault]error{ //nolint:gochecknoglobals // never changed
	limpetv1.MembershipAnswer_FAULT_NOT_LEADER: clusterapi.ErrNotLeader, limpetv1.MembershipAnswer_FAULT_REFUSED: ErrRefused,
	limpetv1.MembershipAnswer_FAULT_NO_NODE: clusterapi.ErrNoNode, limpetv1.MembershipAnswer_FAULT_UNAVAILABLE: clusterapi.ErrUnavailable,
}

// encodeChangeResult encodes the result of a membership change. decodeChangeResult decodes it.
func encodeChangeResult(err error) *limpetv1.MembershipAnswer {
	if err == nil {
		return &limpetv1.MembershipAnswer{}
	}
	a := &limpetv1.MembershipAnswer{Error: err.Error()}
	for fault, known := range membershipFaults {
		if errors.Is(err, known) && fault > a.GetFault() {
			a.Fault = fault // the order of the map is random, so always use the highest matching code
		}
	}
	return a
}

func decodeChangeResult(a *limpetv1.MembershipAnswer) error {
	if a.GetError() == "" {
		return nil
	}
	return &remoteError{membershipFaults[a.GetFault()], a.GetError()}
}

// AnswerMembershipRequest executes a membership request from another node, and returns the answer.
func (n *Nodes) AnswerMembershipRequest(ctx context.Context, r *limpetv1.MembershipRequest) *limpetv1.MembershipAnswer {
	return encodeChangeResult(n.executeRequest(ctx, r))
}

// executeRequest removes another node, transfers the leadership, or prepares the removal of this node, as requested.
func (n *Nodes) executeRequest(ctx context.Context, r *limpetv1.MembershipRequest) error {
	if r.GetAction() != limpetv1.MembershipRequest_RETIRE && !n.cfg.Leadership.Leads() {
		return clusterapi.ErrNotLeader
	}
	switch r.GetAction() {
	case limpetv1.MembershipRequest_RETIRE:
		n.log.Warn("this node is being removed from the cluster")
		n.pendingRemoval.begin(n.cfg.Contact, n.cfg.Now())
		n.gossip.publish(func(m *limpetv1.GossipMeta) { m.Leaving = true })
		return nil
	case limpetv1.MembershipRequest_TRANSFER:
		return n.transferLeadership(ctx)
	case limpetv1.MembershipRequest_REMOVE:
		return n.removeServer(ctx, r.GetNode(), r.GetForce())
	default:
		return fmt.Errorf("unknown membership request %v", r.GetAction())
	}
}

func (n *Nodes) transferLeadership(ctx context.Context) error {
	if CountVoters(n.Servers()) < 2 {
		return fmt.Errorf("%w: no other node can vote", ErrRefused)
	}
	if err := n.cfg.Leadership.HandOver(ctx); err != nil {
		return fmt.Errorf("transfer leadership: %w", err)
	}
	return nil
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

// reachableTimeout limits how long reachableNodes waits for answers.
const reachableTimeout = 500 * time.Millisecond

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
