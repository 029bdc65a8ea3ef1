package cluster

import (
	"context"
	"net"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/forward"
	"github.com/limpet-dev/limpet/cluster/peer"
)

// leaderConn returns a connection to the leader. It returns nil if there is no leader, if the leader doesn't answer, or
// if this node is the leader.
func (n *Node) leaderConn(ctx context.Context) *peer.Conn {
	addr, id := n.group.Raft().LeaderWithID()
	if addr == "" || string(id) == n.cfg.Name {
		return nil
	}
	conn, err := n.peerCalls.Conn(ctx, string(id), string(addr))
	if err != nil {
		n.log.Debug("failed to connect to the leader", "leader", id, "error", err)
		return nil
	}
	return conn
}

// findRoute returns the current route from this node to the leader, or nil if there is none.
func (n *Node) findRoute(ctx context.Context) forward.Route {
	if r := n.leader.Load(); r != nil {
		return r
	}
	if conn := n.leaderConn(ctx); conn != nil {
		return remoteLeader{conn}
	}
	return nil
}

// remoteLeader is the route to a leader on another node.
type remoteLeader struct{ *peer.Conn }

// Send implements forward.Route. The leader returns refused commands later, see handleRefusal.
func (c remoteLeader) Send(batch []forward.Offer) ([]forward.Refusal, error) {
	return nil, c.Write(&limpetv1.PeerFrame{Group: groupID, Body: &limpetv1.PeerFrame_Commands{Commands: forward.EncodeFrame(batch)}})
}

// servePeer handles a connection from another node until it closes.
func (n *Node) servePeer(conn net.Conn, from string) { n.peerServer.Serve(n.ctx, conn, from) }

// handleRefusal handles commands that another node has refused. If r lists no ids, that node has ended or paused its
// duties as the leader, and all unanswered commands are sent again.
func (n *Node) handleRefusal(group uint32, r *limpetv1.PeerRefused) {
	if group != groupID {
		return // this node sends no commands to other groups
	}
	if len(r.GetRequestIds()) == 0 {
		n.forwarder.ResendAll()
	}
	n.forwarder.HandleRefusal(forward.ReadRefusal(r))
}
