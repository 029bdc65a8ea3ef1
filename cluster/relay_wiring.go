package cluster

import (
	"context"
	"fmt"
	"net"

	"github.com/limpet-dev/limpet/cluster/member"
)

// Nodes relay requests for the ports of instances to each other. This package provides only the connections, which carry
// nothing else, so that bulk traffic can't delay Raft.

// RelayNodes returns the names of the other nodes. Nodes that gossip doesn't see alive come last.
func (n *Node) RelayNodes() []string {
	var alive, others []string
	for _, s := range n.nodes.Others() {
		if m, ok := n.nodes.Member(string(s.ID)); ok && m.State == member.Alive {
			alive = append(alive, string(s.ID))
		} else {
			others = append(others, string(s.ID))
		}
	}
	return append(alive, others...)
}

// DialRelay opens a connection that the other node passes to its [Config.ServeRelay].
func (n *Node) DialRelay(ctx context.Context, name string) (net.Conn, error) {
	for _, s := range n.nodes.Others() {
		if string(s.ID) == name {
			return n.peerPort.DialRelay(ctx, n.raftTarget(s.ID, s.Address))
		}
	}
	return nil, fmt.Errorf("node %q is not in the cluster", name)
}

func (n *Node) serveRelay(conn net.Conn, _ string) {
	defer func() { _ = conn.Close() }()
	if n.cfg.ServeRelay != nil {
		n.cfg.ServeRelay(conn)
	}
}
