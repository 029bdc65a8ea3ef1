package member

import (
	"context"
	"errors"
	"fmt"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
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
		failedWhileLeaving := leavesItself && errors.Is(err, clusterapi.ErrUnavailable)
		again := !sent || errors.Is(err, clusterapi.ErrNotLeader) || failedWhileLeaving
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

// reachableTimeout limits how long reachableNodes waits for answers.
const reachableTimeout = 500 * time.Millisecond

// Transfer transfers the leadership to another node that answers and has a recent log.
func (n *Nodes) Transfer(ctx context.Context) error {
	return n.askLeader(ctx, &limpetv1.MembershipRequest{Action: limpetv1.MembershipRequest_TRANSFER})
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
