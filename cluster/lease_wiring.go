package cluster

import (
	"context"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// newLeaseWatch creates the object with which a new leader checks the leases of all workers.
func (n *Node) newLeaseWatch(p *propose.Proposer) *lease.Watch {
	return lease.NewWatch(lease.Leader{
		Config: n.cfg.Lease, Name: n.Name(), Now: n.awakeClock.Now, View: n.View, Gossip: n.nodeRequests, Nodes: n.nodeRequests,
		Began: p.StartTime(), Propose: p.Propose, Go: n.wg.Go, Probes: &n.nodeRequests.Probes,
	})
}

// reportHeartbeats reports the heartbeats of this node's workers to the leader, until ctx ends.
func (n *Node) reportHeartbeats(ctx context.Context) {
	n.heartbeats.Run(ctx, n.cfg.VouchInterval, func(ctx context.Context, batch lease.Batch) bool {
		if r := n.leader.Load(); r != nil {
			r.leaseWatch.RecordBatch(n.Name(), batch)
			return true
		}
		conn, frame := n.leaderConn(ctx), batch.EncodeFrame()
		frame.Group = groupID
		frame.GetVouchers().DiskFree, frame.GetVouchers().DiskSize = n.DiskSpace()
		if m := n.memoryUse(); m.Limit > 0 {
			frame.GetVouchers().Memory = &limpetv1.PeerMemory{Limit: m.Limit, Used: m.Used}
		}
		return conn != nil && conn.Write(frame) == nil
	})
}

// suspectOldSessions records in the state that workers have lost the connections that they had before this node's
// restart. It returns when ctx ends.
func (n *Node) suspectOldSessions(ctx context.Context) {
	lease.SuspectOldSessions(ctx, n, n.log)
}

// WorkerGossip returns counts of the worker processes in this node's gossip.
func (n *Node) WorkerGossip() clusterapi.WorkerGossip { return n.nodeRequests.WorkerGossip() }

// IsInWorkerGossip reports whether this node's gossip has had a worker's process of this name.
func (n *Node) IsInWorkerGossip(process string) bool { return n.nodes.Workers().HasSeen(process) }

// Settles returns how long silent workers will still keep their leases because this leader is new. It returns 0 if this
// node isn't the leader.
func (n *Node) Settles() time.Duration {
	if l := n.leader.Load(); l != nil {
		return l.leaseWatch.SettlingTime()
	}
	return 0
}
