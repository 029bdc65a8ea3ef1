package cluster

import (
	"context"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/group"
	"github.com/limpet-dev/limpet/cluster/lostdata"
	"github.com/limpet-dev/limpet/cluster/member"
)

// openVoter finds out whether this node may have lost data, and must abstain from elections.
func (n *Node) openVoter() error {
	term, err := n.storage.Term()
	if err != nil {
		return err
	}
	n.voter, err = lostdata.Open(lostdata.Config{
		Name: n.cfg.Name, Incarnation: n.incarnation, Stable: n.storage.Stable, Term: term, LostFiles: n.storage.LostFiles(),
		Election: n.cfg.Raft.Election, Log: n.log,
	})
	return err
}

// Abstains reports whether this node takes no part in elections, because it is new or may have lost data.
func (n *Node) Abstains() bool { return n.voter.Abstains() }

// voterNames returns the names of the servers that have a vote in Raft's configuration.
func (n *Node) voterNames() (names []string) {
	for _, s := range n.nodes.Servers() {
		if s.Suffrage == raft.Voter {
			names = append(names, string(s.ID))
		}
	}
	return names
}

// memberRaft implements member.Raft.
type memberRaft struct {
	group.Configuration

	node *Node
}

// HasState implements member.Raft. A node that has lost some of its files has belonged to a cluster, so it forms no new one.
func (r memberRaft) HasState() bool {
	return r.Configuration.HasState() || r.node.storage.LostFiles() != ""
}

// Bootstrap implements member.Raft.
func (r memberRaft) Bootstrap(ctx context.Context, first []raft.Server) error {
	return r.node.voter.FormCluster(func() error { return r.Configuration.Bootstrap(ctx, first) })
}

// voterHost implements lostdata.Host.
type voterHost struct{ node *Node }

// Position implements lostdata.Host.
func (h voterHost) Position() lostdata.Position {
	r := h.node.group.Raft()
	return lostdata.Position{
		IsLeader: r.State() == raft.Leader, Term: r.CurrentTerm(), Last: r.LastIndex(), Commit: r.CommitIndex(), Applied: r.AppliedIndex(),
	}
}

// Servers implements lostdata.Host.
func (h voterHost) Servers() (servers []raft.Server) {
	for _, s := range h.node.nodes.Servers() {
		s.Address = raft.ServerAddress(h.node.nodes.PeerAddrOf(s))
		servers = append(servers, s)
	}
	return servers
}

// Members implements lostdata.Host.
func (h voterHost) Members() map[string]string {
	addrs := map[string]string{}
	for _, m := range h.node.nodes.Members() {
		if addr := m.Meta.GetPeerAddr(); m.State == member.Alive && addr != "" {
			addrs[m.Name] = addr
		}
	}
	return addrs
}

// ClusterID implements lostdata.Host.
func (h voterHost) ClusterID() string { return h.node.nodes.ClusterID() }

// PeerAddr implements lostdata.Host.
func (h voterHost) PeerAddr() string { return h.node.peerPort.Addr().String() }

// Ask implements lostdata.Host.
func (h voterHost) Ask(ctx context.Context, name, addr string, request *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error) {
	return h.node.peerCalls.Ask(ctx, name, addr, request)
}

// CommitBarrier implements lostdata.Host.
func (h voterHost) CommitBarrier(ctx context.Context) (term, index uint64, err error) {
	return h.node.group.CommitBarrier(ctx)
}

// AllowCandidacy implements lostdata.Host.
func (h voterHost) AllowCandidacy(allow bool) { h.node.group.AllowCandidacy(allow) }

// DataComplete implements lostdata.Host.
func (h voterHost) DataComplete() {
	if err := h.node.storage.MarkComplete(); err != nil {
		h.node.log.Warn("failed to record that the data directory is complete again", "error", err)
	}
}
