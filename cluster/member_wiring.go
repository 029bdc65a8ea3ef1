package cluster

import (
	"context"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// openMembership starts the gossip with other nodes.
func (n *Node) openMembership(ctx context.Context) (err error) {
	n.nodes, err = member.Open(ctx, member.Config{
		Name: n.cfg.Name, Expect: n.cfg.BootstrapExpect, Level: n.cfg.Level, Now: n.awakeClock.Now, View: n.View, Raise: n.raiseLevel,
		Closed: n.ctx.Done(), Stable: n.storage.Stable, OnClusterID: n.peerPort.SetCluster, LeaveRaft: n.peerPort.EndRaft, Fatal: n.fatal,
		Gossip: member.GossipConfig{
			Listen: n.cfg.GossipListen, Advertise: n.cfg.GossipAdvertise, Join: n.cfg.Join, Transport: n.cfg.Network.Gossip, Keys: n.keys,
			Meta: &limpetv1.GossipMeta{
				PeerAddr: n.peerPort.Addr().String(), GrpcAddr: n.cfg.GRPCAddr, HttpAddr: n.cfg.HTTPAddr, Version: n.cfg.Version,
			},
			Wall: n.cfg.Wall, OldestPeerLevel: n.cfg.OldestPeerLevel, Refuse: n.peerPort.Refuse, Log: n.log.Named("gossip"),
		},
		Raft: memberRaft{n.group.Configuration(), n}, Abstentions: n.voter, Leadership: memberLeadership{n}, Peers: n.peerCalls, Contact: n.leaderContact, Addresses: &n.movedAddresses, Log: n.log,
	})
	return err
}

// memberLeadership implements member.Leadership.
type memberLeadership struct{ node *Node }

// Leads implements member.Leadership.
func (l memberLeadership) Leads() bool { return l.node.Leading() }

// Leader implements member.Leadership.
func (l memberLeadership) Leader() (name, addr string) {
	at, id := l.node.group.Raft().LeaderWithID()
	return string(id), string(at)
}

// HandOver implements member.Leadership.
func (l memberLeadership) HandOver(ctx context.Context) error { return l.node.group.HandOver(ctx) }

// Propose implements member.Leadership.
func (l memberLeadership) Propose(cmd fsm.Command) {
	if now := l.node.leader.Load(); now != nil {
		now.Propose(cmd)
	}
}

// Answered implements member.Leadership. It reports whether a server has answered this leader since the given time.
func (l memberLeadership) Answered(id raft.ServerID, since time.Time) bool {
	lately, _ := l.node.quorumAcks.HasAnsweredSince(id, since)
	return lately
}

// Behind implements member.Leadership. It returns how many of the newest entries a server may lack.
func (l memberLeadership) Behind(id raft.ServerID) (missing uint64, known bool) {
	return l.node.transport.Behind(id, l.node.group.Raft().LastIndex())
}

// watchLeaderContact calls Config.OnIsolated when the node loses contact with the leader, and when it has contact
// again, until ctx ends.
func (n *Node) watchLeaderContact(ctx context.Context) {
	n.leaderContact.Watch(ctx, n.cfg.IsolatedAfter, func() (now, led time.Time) {
		now = n.awakeClock.Now()
		if n.group.Raft().State() == raft.Leader { // a leader without a majority steps down
			return now, now
		}
		latest := n.group.Raft().LastContact()
		if heard := n.transport.LastHeartbeat(); heard.After(latest) {
			latest = heard
		}
		return now, n.awakeClock.At(latest)
	}, func(isolated bool) {
		if isolated {
			n.log.Warn("no contact with a leader", "for", n.cfg.IsolatedAfter)
		} else {
			n.log.Info("regained contact with a leader")
		}
		if n.cfg.OnIsolated != nil {
			n.cfg.OnIsolated(isolated)
		}
	})
}

// RemoveNode removes a node from the cluster permanently. It returns an error that wraps [ErrRefused] and says what to
// do if the remaining voters would have no live majority, or if the node is running and force is false. If there is no
// node with this name, the error wraps [ErrNoNode].
func (n *Node) RemoveNode(ctx context.Context, name state.NodeID, force bool) error {
	return n.nodes.Remove(ctx, string(name), force)
}

// TransferLeadership transfers the leadership to another node that answers and has a recent log.
func (n *Node) TransferLeadership(ctx context.Context) error { return n.nodes.Transfer(ctx) }

// Leave removes this node from the cluster permanently, and closes it.
func (n *Node) Leave(ctx context.Context) error {
	if err := n.nodes.Leave(ctx); err != nil {
		return err
	}
	return errors.Join(n.nodes.LeaveGossip(), n.Close(ctx))
}

// Outside returns why this node isn't part of its cluster, or "" if it is, or if there is no cluster yet. The state of
// a node outside the cluster becomes outdated and must not be read.
func (n *Node) Outside() string { return n.nodes.Outside() }

// KeyMismatch returns the address of a host that seems to refuse this node's cluster key, or "". The host may belong to
// another cluster, for example if a node has moved and its old address is in use again. So a node should stop for this
// reason only if isNew is true, which means that this node was never in a cluster.
func (n *Node) KeyMismatch() (by string, isNew bool) { return n.nodes.KeyMismatch() }

// Membership returns the nodes that haven't left the cluster, even if they are down, and the settings for the gossip
// with workers.
func (n *Node) Membership() clusterapi.Membership {
	info := n.nodes.Membership()
	info.LeaseTTL = n.cfg.Lease.TTL
	return info
}

// SetKeys changes the cluster keys of a running node. The node proves to other nodes that it has the key primary. It
// also accepts nodes that prove one of the keys in others. If a key is invalid, SetKeys returns an error and changes
// nothing.
//
// To replace the key of a cluster, complete each of these steps on all nodes before the next one: add the new key to
// others; make it the primary key and move the old one to others; remove the old key.
func (n *Node) SetKeys(primary []byte, others [][]byte) error {
	if err := member.CheckKeys(primary, others, false); err != nil {
		return err
	}
	if err := n.keys.Set(primary, others); err != nil {
		return err
	}
	if err := n.peerPort.SetKeys(n.keys.ClusterKeys()); err != nil {
		return err
	}
	n.nodes.Announce()
	n.log.Info("loaded changed cluster keys", "primary", member.Fingerprint(primary), "accepted", len(others)+1)
	return nil
}
