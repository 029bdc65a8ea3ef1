package cluster

import (
	"cmp"
	"fmt"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/clusterapi"
)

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
	}
	incomplete, repair := n.voter.Explain(lost == "")
	if incomplete != "" { // the other checks fail for the same reason
		start, wait = repair, repair
	}
	return []clusterapi.Check{
		{Name: "process", Wrong: closing, Next: "use another node until this node is started again"},
		{Name: "disk", Wrong: disk, Next: "free space on the disk or repair it, then start this node again"},
		{Name: "data", Wrong: incomplete, Next: repair},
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
