package member

import (
	"fmt"
	"slices"

	"github.com/limpet-dev/limpet/cluster/workergossip"
)

// A node works only with nodes of its own and of the previous release. This file finds older nodes, so that the operator
// learns to upgrade all nodes together.
//
// Gossip tells the level of each node, so the peer port may accept an older node for a moment before gossip has named it.
// That is safe for the log, because the cluster's level can't rise while a server lacks it.

const upgradeTogether = "stop all nodes, then start all of them with the new version; their data is kept"

// checkRelease returns an error if a node is too old to work with this one.
func (g *gossip) checkRelease(m Member) error {
	if SupportedLevel(m.Meta) >= g.oldestPeerLevel {
		return nil
	}
	return fmt.Errorf("node %q runs version %s, which supports level %d, but a rolling upgrade needs level %d: %s",
		m.Name, m.Meta.GetVersion(), SupportedLevel(m.Meta), g.oldestPeerLevel, upgradeTogether)
}

// refuseIfOlder passes the result of checkRelease to refuse. An older node stays refused while it seems dead, because only
// its gossip may be interrupted.
func (g *gossip) refuseIfOlder(m Member, refuse func(name string, reason error)) {
	reason := g.checkRelease(m)
	if reason != nil && m.State == Alive {
		g.log.Error(reason.Error())
	}
	if refuse != nil {
		refuse(m.Name, reason)
	}
}

// findOlderReleases looks for a node of release 0.0.1 among hosts that this node could not join. That release answers only
// in the ring of workers. A host that answers there has the same cluster key.
//
// A node of this release may start or stop during the search. So the host must answer in the ring of workers both before
// and after it has been silent in the ring of the nodes.
func (g *gossip) findOlderReleases(hosts []string) {
	for _, addr := range hosts {
		if addr != g.addr && g.workerRing.HasMemberAt(addr) && !workergossip.AnswersAt(g.memberList, addr) && g.workerRing.HasMemberAt(addr) {
			g.olderNodeAddr.Store(&addr)
			return
		}
	}
	g.olderNodeAddr.Store(nil)
}

// olderRelease returns a message for the operator if a running node with the same cluster key is too old to work with this
// one. Otherwise it returns "".
func (g *gossip) olderRelease() string {
	for _, m := range g.table.aliveMembers() {
		if err := g.checkRelease(m); err != nil {
			return err.Error()
		}
	}
	at := g.olderNodeAddr.Load()
	if at == nil || !slices.Contains(append(g.missingSeeds(), g.missingServerAddrs()...), *at) { // the node may have been upgraded and joined since
		return ""
	}
	return fmt.Sprintf("the node at %s runs an older version that cannot connect to this node: %s", *at, upgradeTogether)
}
