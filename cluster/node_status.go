package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// statusApplyWait is how long a node waits until it has applied the log entry that a status request names. Then it
// answers in any case.
const statusApplyWait = 150 * time.Millisecond

// ClusterStatus requests the status of every node. With [clusterapi.WithHashes], it retries for a short time to get the hashes
// of all nodes at the same log position.
func (n *Node) ClusterStatus(ctx context.Context, detail clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	if n.ctx.Err() != nil {
		return clusterapi.ClusterStatus{}, fmt.Errorf("get the status: %w", clusterapi.ErrClosed)
	}
	ask := n.nodes.QuickStatus
	if detail == clusterapi.WithHashes {
		ask = n.nodes.Status
	}
	nodes := ask(ctx, n.NodeStatus) // this takes a while, so it comes before the values that should be current
	view := n.group.View()
	status := clusterapi.ClusterStatus{ClusterID: view.ClusterID(), Saturated: n.Load().Saturated, Level: view.Level(), Nodes: nodes}
	_, id := n.group.Raft().LeaderWithID()
	status.Leader = state.NodeID(id)
	return status, nil
}

// QuickStatus requests the status of every node without the state hashes.
func (n *Node) QuickStatus(ctx context.Context) []clusterapi.NodeStatus {
	return n.nodes.QuickStatus(ctx, n.NodeStatus)
}

// CountWatchers adds up the watchers of a key at all nodes. isIncomplete is true if a node has not reported its number.
func (n *Node) CountWatchers(ctx context.Context, key state.KeyID) (watchers int64, isIncomplete bool) {
	return n.nodes.CountWatchers(ctx, key, n.NodeStatus)
}

// NodeStatus returns the status of this node.
func (n *Node) NodeStatus(ctx context.Context, asked *limpetv1.NodeStatusRequest) *limpetv1.NodeStatusAnswer {
	soon, cancel := context.WithTimeout(ctx, statusApplyWait)
	_ = n.group.AwaitApplied(soon, state.Instant(asked.GetWaitInstant())) // if the wait fails, the answer still contains the log position that this node has reached
	cancel()
	at := n.group.Applied()
	view := at.View()
	meta := n.nodes.Published()
	raftNode := n.group.Raft()
	_, leader := raftNode.LeaderWithID()
	a := &limpetv1.NodeStatusAnswer{
		State: strings.ToLower(raftNode.State().String()), Leader: string(leader),
		Term: raftNode.CurrentTerm(), Commit: raftNode.CommitIndex(), Applied: raftNode.AppliedIndex(),
		Seq: uint64(view.Seq()), Instant: int64(view.Now()),
		Version: meta.GetVersion(), PeerAddr: meta.GetPeerAddr(), GrpcAddr: meta.GetGrpcAddr(), HttpAddr: meta.GetHttpAddr(),
		ClusterId: n.nodes.ClusterID(), UptimeNanos: int64(n.awakeClock.Now().Sub(n.leaderContact.StartedAt())),
		FormerIds: view.FormerIDs(), Health: n.nodes.Health(), Servers: map[string]string{}, Level: meta.GetLevel(), DiskFails: n.storage.Health().Fails,
	}
	a.Abstains, a.DataWarning = n.voter.Abstains(), n.voter.Warning()
	if next := n.nodes.RecoveredClusterID(); next != "" { // a recovered cluster continues without this node and the other old nodes
		a.ClusterId, a.FormerIds = next, append(slices.Clone(a.GetFormerIds()), a.GetClusterId())
	}
	a.DiskFree, a.DiskSize = n.DiskSpace()
	a.Storage = n.Storage()
	for _, l := range n.Limits() {
		a.Limits = append(a.Limits, &limpetv1.NodeLimit{Name: l.Name, Used: int64(l.Used), Max: int64(l.Max)})
	}
	if n.cfg.LatestBackup != nil {
		a.LatestBackup = n.cfg.LatestBackup()
	}
	if key := asked.GetWatchedKey(); key != "" && n.cfg.Watchers != nil {
		a.Watchers = new(int64(n.cfg.Watchers(state.KeyID(key))))
	}
	ports := n.Ports()
	if a.Insecure = ports.Insecure; !ports.CertificateEnds.IsZero() {
		a.CertificateEnds = ports.CertificateEnds.Unix()
	}
	for _, s := range n.nodes.Servers() {
		a.Servers[string(s.ID)] = string(s.Address)
	}
	if asked.GetWithHash() {
		a.StateHash = n.hashState(ctx, at)
	}
	for w := range view.Workers() {
		if w.Lease.State == state.LeaseLive && w.Lease.Node == n.Name() {
			a.Workers++
		}
	}
	return a
}

// Ports returns how the ports for clients are secured.
func (n *Node) Ports() clusterapi.Ports {
	if n.cfg.Ports == nil {
		return clusterapi.Ports{}
	}
	return n.cfg.Ports()
}

// Standing returns this node's view of the cluster. It doesn't contact other nodes, so it returns immediately even if
// they are down.
func (n *Node) Standing() clusterapi.Standing {
	node := n.group.Raft()
	_, leader := node.LeaderWithID()
	out := clusterapi.Standing{Leader: state.NodeID(leader), Term: node.CurrentTerm(), Saturated: n.Load().Saturated}
	for _, s := range n.nodes.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		out.Voters++
		m, known := n.nodes.Member(string(s.ID))
		isSelf, isAlive := string(s.ID) == string(n.Name()), known && m.State == member.Alive
		if isSelf || isAlive {
			out.Alive++
		}
	}
	for _, m := range n.nodes.Members() {
		out.Members = append(out.Members, clusterapi.Member{Name: m.Name, State: m.State.String()})
	}
	out.Quorum = 2*out.Alive > out.Voters && !n.leaderContact.HasNoLeader()
	if node.State() != raft.Leader {
		out.Behind = n.leaderContact.SinceContact(n.awakeClock.Now())
	}
	return out
}

// Limits returns how close this node is to the limits on its memory and its connections. It leaves out limits that are
// unknown.
func (n *Node) Limits() (out []fsm.LimitUse) {
	if m := n.memoryUse(); m.Limit > 0 {
		out = append(out, fsm.LimitUse{Name: "memory-bytes", Node: n.cfg.Name, Used: int(m.Used), Max: int(propose.MaxMemoryForNewWork(m.Limit))})
	}
	if n.cfg.Connections != nil {
		used, limit := n.cfg.Connections()
		out = append(out, fsm.LimitUse{Name: "max-connections", Node: n.cfg.Name, Used: used, Max: limit})
	}
	return out
}

// DiskSpace returns the free bytes and the size of the data directory's file system. Both are 0 if they are unknown.
func (n *Node) DiskSpace() (free, size uint64) { return logstore.DiskSpace(n.cfg.DataDir) }

// memoryUse returns how much memory this node may use, and how much it uses.
func (n *Node) memoryUse() clusterapi.Memory {
	m := clusterapi.Memory{Node: n.cfg.Name}
	if n.cfg.Memory != nil {
		m.Limit, m.Used = n.cfg.Memory(propose.StateBytes(n.View()))
	}
	return m
}

// Checks returns all conditions for serving calls, in the order in which a starting node reaches them.
func (n *Node) Checks() []clusterapi.Check {
	lost := ""
	start := "start the missing nodes, and check that all nodes have the same `join` and cluster key"
	wait := "wait 2 s for an election; if there is still no leader, run `limpet cluster status` on the other nodes"
	older := n.nodes.OlderRelease()
	if older != "" {
		start = "stop all nodes, then start all of them with the new version"
		wait = start
	}
	switch {
	case !n.leaderContact.HasNoLeader():
	case older != "":
		lost = "no contact with a leader; " + older
	default:
		lost = "no contact with a leader" + n.nodes.MissingMajority()
		if why, next := n.voter.ExplainNoLeader(n.voterNames()); why != "" {
			lost, wait = lost+"; "+why, cmp.Or(next, wait)
		}
		if twice := n.nodes.NameConflict(); twice != "" {
			lost += "; " + twice
		}
		if by, _ := n.nodes.KeyMismatch(); by != "" {
			lost += fmt.Sprintf("; the host at %s, which is in `join`, does not accept the cluster key of this node", by)
		}
	}
	behind := ""
	if n.group.View().ClusterID() == "" && n.cfg.BootstrapCommand != nil {
		behind = "this node has not received the data of the cluster from the leader yet"
	}
	closing := ""
	if n.ctx.Err() != nil {
		closing = clusterapi.ErrClosed.Error()
	}
	disk := ""
	if n.storage.IsAbandoned() {
		disk = logstore.ErrDisk.Error()
	} else if err := n.values.Err(); err != nil && closing == "" {
		disk = "could not use the stored state"
	}
	damaged := ""
	if n.repair.isServedElsewhere.Load() {
		damaged = "the stored state of this node is damaged"
	}
	incomplete, repair := n.voter.Explain(lost == "")
	if incomplete != "" { // the other checks fail for the same reason
		start, wait = repair, repair
	}
	return []clusterapi.Check{
		{Name: "process", Wrong: closing, Next: "use another node until this node is started again"},
		{Name: "disk", Wrong: disk, Next: "free space on the disk or repair it, then start this node again"},
		{Name: "data", Wrong: incomplete, Next: repair},
		{Name: "values", Wrong: damaged, Next: cmp.Or(n.repair.latestProblem(), "wait until this node has copied the stored state from another node")},
		{Name: "formed", Wrong: n.nodes.FormationStatus(), Next: start},
		{Name: "member", Wrong: n.nodes.Outside(), Next: "stop this node, or start it again to join the cluster"},
		{Name: "leader", Wrong: lost, Next: wait},
		{Name: "state", Wrong: behind, Next: "wait until this node has caught up; `limpet cluster status` shows its progress"},
	}
}

// Ready reports whether the node can serve calls. If not, it returns the first reason.
func (n *Node) Ready() (bool, string) {
	for _, c := range n.Checks() {
		if c.Wrong != "" {
			return false, c.Wrong
		}
	}
	return true, ""
}
