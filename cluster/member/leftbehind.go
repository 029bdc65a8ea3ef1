package member

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// ErrLeftBehind means that the cluster was recovered from other nodes and continues without this one.
	ErrLeftBehind = clusterapi.SentinelError("the cluster was recovered without this node")
	// LeftBehindKey is a key in Raft's stable store. Its value is the id of the recovered cluster that continues
	// without this node. A node that has this key never takes part in an election again.
	LeftBehindKey = "limpet-left-behind"

	// recoveryCheckInterval is how often a node looks for nodes of a recovered cluster.
	recoveryCheckInterval = 200 * time.Millisecond
	// recoveryAskPause is the pause before a node is asked again about a recovered cluster.
	recoveryAskPause = 5 * time.Second
	// If the cluster was recovered without this node, the node announces this in gossip for the duration
	// leftBehindNoticeTime, and then stops.
	leftBehindNoticeTime = 3 * time.Second
)

// CheckLeftBehind returns an error that wraps [ErrLeftBehind] if the node knows that its cluster was recovered without it.
// Such a node must not start.
func CheckLeftBehind(stable raft.StableStore) error {
	id, err := stable.Get([]byte(LeftBehindKey))
	if err != nil || len(id) == 0 { // any error counts as a missing key, because each store has its own error for it
		return nil //nolint:nilerr // an error means that the key is missing
	}
	return newLeftBehindError(string(id))
}

func newLeftBehindError(successor string) error {
	return clusterapi.Mark(fmt.Errorf("the cluster of this node was recovered from other nodes and is now cluster %q; "+
		"to join it, start this node with another name and an empty data directory; keep the old directory until you are sure that you do not need it for another `limpet recover`", successor), ErrLeftBehind)
}

// recoveredClusterSearch stores the recovered cluster that has replaced the cluster of this node, if any.
type recoveredClusterSearch struct {
	recoveredClusterID atomic.Pointer[string]
	lastAsked          map[string]time.Time // when each node was last asked, by its name and address; used only by watchForRecoveredCluster
}

// RecoveredClusterID returns the id of the recovered cluster that has replaced this node's cluster, or "" if there is none.
func (n *Nodes) RecoveredClusterID() string {
	if id := n.recoveredClusterSearch.recoveredClusterID.Load(); id != nil {
		return *id
	}
	return ""
}

// watchForRecoveredCluster asks other nodes until ctx ends whether the cluster was recovered without this node. If the
// nodes that were left behind can still form a quorum, they would otherwise serve clients from an outdated state.
func (n *Nodes) watchForRecoveredCluster(ctx context.Context) {
	n.recoveredClusterSearch.lastAsked = map[string]time.Time{}
	for range awake.Ticks(ctx, recoveryCheckInterval) {
		mine := n.ClusterID()
		if mine == "" {
			continue
		}
		var requests sync.WaitGroup
		for _, m := range n.nodesToAskAboutRecovery() {
			requests.Go(func() { n.askAboutRecovery(ctx, m, mine) })
		}
		requests.Wait()
		if n.RecoveredClusterID() != "" {
			n.stopAfterRecoveryElsewhere(ctx)
			return
		}
	}
}

// nodesToAskAboutRecovery returns the nodes to ask now whether the cluster was recovered without this node. These are
// nodes of other clusters with the same key, nodes of this cluster that announce such a recovery, and servers that
// gossip doesn't know, because they may have joined the recovered cluster.
func (n *Nodes) nodesToAskAboutRecovery() (out []Member) {
	ask := func(m Member) {
		at := m.Name + "@" + m.Meta.GetPeerAddr()
		if m.Name != n.cfg.Name && m.Meta.GetPeerAddr() != "" && time.Since(n.recoveredClusterSearch.lastAsked[at]) >= recoveryAskPause {
			n.recoveredClusterSearch.lastAsked[at] = time.Now()
			out = append(out, m)
		}
	}
	for _, m := range n.gossip.table.foreignNodes() {
		ask(m)
	}
	for _, m := range n.gossip.table.aliveMembers() {
		if m.Meta.GetLeftBehind() {
			ask(m)
		}
	}
	for _, s := range n.Others() {
		if m, ok := n.gossip.table.findMember(string(s.ID)); !ok || m.State != Alive {
			ask(Member{Name: string(s.ID), Meta: &limpetv1.GossipMeta{PeerAddr: n.PeerAddrOf(s)}})
		}
	}
	return out
}

// askAboutRecovery asks node m whether its cluster was recovered from this node's cluster, which has the id mine. If
// so, it records that cluster as the successor. m must prove that it has the cluster key.
func (n *Nodes) askAboutRecovery(ctx context.Context, m Member, mine string) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	status, err := n.askStatus(ctx, m.Name, m.Meta.GetPeerAddr(), &limpetv1.NodeStatusRequest{})
	if id := status.GetClusterId(); err == nil && id != "" && id != mine && slices.Contains(status.GetFormerIds(), mine) && n.recoveredClusterSearch.recoveredClusterID.CompareAndSwap(nil, &id) {
		n.log.Error("the cluster was recovered without this node, stopping to serve requests", "says", m.Name, "at", m.Meta.GetPeerAddr(), "cluster", id)
	}
}

// stopAfterRecoveryElsewhere stops this node after its cluster was recovered without it. First it takes the node out of
// Raft and saves the reason on disk. Then it announces the reason in gossip, so that other nodes that the recovery left
// out learn it too, and reports a fatal error.
func (n *Nodes) stopAfterRecoveryElsewhere(ctx context.Context) {
	id := n.RecoveredClusterID()
	if n.cfg.LeaveRaft != nil {
		n.cfg.LeaveRaft()
	}
	if err := n.cfg.Stable.Set([]byte(LeftBehindKey), []byte(id)); err != nil {
		n.log.Warn("failed to save that the cluster was recovered without this node", "error", err)
	}
	n.gossip.publish(func(m *limpetv1.GossipMeta) { m.LeftBehind = true })
	select {
	case <-ctx.Done():
	case <-time.After(leftBehindNoticeTime):
		if n.cfg.Fatal != nil {
			n.cfg.Fatal(newLeftBehindError(id))
		}
	}
}
