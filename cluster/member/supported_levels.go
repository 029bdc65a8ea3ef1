package member

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
)

// Levels returns all servers, each with the newest level of the cluster's rules that its build supports.
func (n *Nodes) Levels() []levels.Server {
	var out []levels.Server
	for _, s := range n.Servers() {
		x := levels.Server{Name: string(s.ID)}
		if m, ok := n.gossip.table.findMember(x.Name); ok {
			x.Version, x.IsAlive, x.Level = m.Meta.GetVersion(), m.State == Alive, SupportedLevel(m.Meta)
			x.Start = n.gossip.table.startNumberOf(x.Name)
		}
		out = append(out, x)
	}
	return out
}

// SupportedLevel returns the newest level of the cluster's rules that a node supports, according to its gossip
// metadata.
func SupportedLevel(meta *limpetv1.GossipMeta) int { return levelOrFirst(meta.GetLevel()) }

// levelOrFirst converts the level in a node's report to the newest level that the node supports. Builds that report no
// level support only the first one.
func levelOrFirst(level uint32) int { return max(int(level), state.FirstLevel) }

// raiseLevel raises the level of the cluster's rules if all servers have supported a newer level for long enough.
func (c *serverManager) raiseLevel(ctx context.Context) {
	n := c.nodes
	level := n.cfg.View().Level()
	if level >= n.cfg.Level { // this build supports no newer level
		return
	}
	servers := n.Levels()
	for i, s := range servers {
		// Gossip needs a second or two to notice a dead server, and doesn't notice a quick restart. So the server must
		// have answered the leader too.
		servers[i].IsAlive = s.IsAlive && n.isResponsive(raft.ServerID(s.Name))
	}
	to := c.levelWatch.Next(n.cfg.Now(), level, servers)
	if to != 0 && n.cfg.Leadership.Leads() && n.allServersSupport(ctx, to) {
		c.proposedLevel = to
		n.log.Info("all nodes support the next level, starting to use it", "level", to)
		if n.cfg.Raise != nil {
			n.cfg.Raise(to)
			return
		}
		n.cfg.Leadership.Propose(&limpetv1.Command{Kind: &limpetv1.Command_RaiseLevel{RaiseLevel: &limpetv1.RaiseLevel{Level: int32(to)}}})
	}
}

// allServersSupport asks each server directly whether it supports a level. Gossip can be a few seconds old, and a
// server that went back to an older build would stop when the level rises.
func (n *Nodes) allServersSupport(ctx context.Context, level int) bool {
	ctx, cancel := context.WithTimeout(ctx, verifyTimeout)
	defer cancel()
	var all sync.WaitGroup
	var lack atomic.Int32
	for _, s := range n.Servers() {
		if string(s.ID) == n.cfg.Name {
			continue
		}
		all.Go(func() {
			if status, err := n.askStatus(ctx, string(s.ID), n.PeerAddrOf(s), &limpetv1.NodeStatusRequest{}); err != nil || levelOrFirst(status.GetLevel()) < level {
				lack.Add(1)
			}
		})
	}
	all.Wait()
	return lack.Load() == 0
}

// checkMemberLevel returns an error if a node doesn't support the current level of the cluster's rules, because the
// node would stop at the first log entry. raised is the level that this leader has proposed, which may not be applied
// yet.
func (n *Nodes) checkMemberLevel(m Member, raised int) error {
	if level := max(raised, n.cfg.View().Level()); SupportedLevel(m.Meta) < level {
		return fmt.Errorf("the node has version %s, which supports level %d, but the cluster uses level %d: upgrade the node", m.Meta.GetVersion(), SupportedLevel(m.Meta), level)
	}
	return nil
}

// CheckLevel returns a refusal if a command needs a feature that the cluster doesn't have yet, because servers with
// older builds would stop when they apply it. Otherwise it returns nil. Once the cluster has the newest level that this
// build supports, the check costs nothing.
func (n *Nodes) CheckLevel(cmd fsm.Command) *fsm.Refusal {
	if n.cfg.View().Level() >= state.NewestLevel {
		return nil
	}
	return n.CheckFeature(fsm.FeatureOf(cmd))
}

// CheckFeature returns nil if the cluster has a feature. Otherwise it returns a refusal that names the old servers.
func (n *Nodes) CheckFeature(f feature.Feature) *fsm.Refusal {
	view := n.cfg.View()
	if view.Has(f) {
		return nil
	}
	return levels.Refuse(f, view.Level(), n.Levels())
}
