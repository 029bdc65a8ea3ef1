package member

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/configcheck"
)

const (
	// formationRetryPause is how often a node without a cluster tries to form one.
	formationRetryPause = 200 * time.Millisecond
	// promiseDuration is how long a promise to form a cluster is valid. A node that collects promises uses them within
	// promiseTimeout, or starts again.
	promiseDuration = 10 * time.Second
	promiseTimeout  = time.Second
)

// formation forms a new cluster. When the expected number of empty nodes is alive, the first one by name asks the
// others to promise that they will form a cluster of exactly these nodes. After all promises, it writes the first Raft
// configuration, and the others get it by replication. A node gives only one promise at a time, so nodes that see
// different members can't form two clusters.
type formation struct {
	name          string
	expectedNodes int
	table         *memberTable
	log           hclog.Logger
	// hasState reports whether this node already has Raft state.
	hasState func() bool
	// obstacle returns why this node must not form a cluster although enough empty nodes are alive, or "".
	obstacle func() string

	mu            sync.Mutex
	promisedNodes []string // sorted names of the nodes with which this node has promised to form a cluster
	promisedUntil time.Time
	status        string // why this node has no cluster yet
}

// candidates returns the sorted names of the nodes that will form the cluster. If the cluster can't be formed now, it
// returns the reason.
func (f *formation) candidates() (names []string, why string) {
	if f.expectedNodes == 0 {
		return nil, "waiting for the leader of a cluster to add this node"
	}
	for _, m := range f.table.aliveMembers() {
		switch {
		case m.Meta.GetLeaving():
			continue
		case m.Meta.GetHasState() && m.Name != f.name:
			return nil, fmt.Sprintf("node %q already belongs to a cluster: waiting for its leader to add this node", m.Name)
		case m.Meta.GetBootstrapExpect() == 0:
			continue // the other node forms no cluster, and joins after the cluster has formed
		case int(m.Meta.GetBootstrapExpect()) != f.expectedNodes:
			return nil, fmt.Sprintf("bootstrap_expect is %d on this node, but %d on node %q; set the same value on all nodes and restart them", f.expectedNodes, m.Meta.GetBootstrapExpect(), m.Name)
		}
		names = append(names, m.Name)
	}
	if len(names) < f.expectedNodes {
		return nil, fmt.Sprintf("found %d of %d nodes: %s", len(names), f.expectedNodes, strings.Join(names, ", "))
	}
	if why := f.obstacle(); why != "" {
		return nil, why
	}
	slices.Sort(names)
	return names[:f.expectedNodes], ""
}

// answerFormRequest decides whether this node promises to form a cluster of the nodes that another node has chosen.
// Only the first of these nodes by name may ask.
func (f *formation) answerFormRequest(from string, r *limpetv1.BootstrapRequest) *limpetv1.BootstrapAnswer {
	no := func(reason string) *limpetv1.BootstrapAnswer { return &limpetv1.BootstrapAnswer{Reason: reason} }
	if f.hasState() {
		return no(fmt.Sprintf("node %q already has data of a cluster", f.name))
	}
	mine, why := f.candidates()
	if why != "" {
		return no(fmt.Sprintf("node %q: %s", f.name, why))
	}
	if !slices.Equal(mine, r.GetNames()) {
		return no(fmt.Sprintf("node %q sees other nodes: %s", f.name, strings.Join(mine, ", ")))
	}
	if mine[0] != from {
		return no(fmt.Sprintf("node %q must form the cluster, not %q", mine[0], from))
	}
	if !f.setPromise(mine) {
		return no(fmt.Sprintf("node %q is about to join another cluster", f.name))
	}
	return &limpetv1.BootstrapAnswer{Promised: true}
}

// setPromise records a promise to form a cluster of these nodes. It returns false if an unexpired promise names other
// nodes.
func (f *formation) setPromise(names []string) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	now := time.Now()
	if f.promisedNodes != nil && now.Before(f.promisedUntil) && !slices.Equal(f.promisedNodes, names) {
		return false
	}
	f.promisedNodes, f.promisedUntil = names, now.Add(promiseDuration)
	return true
}

// setStatus records why there is no cluster yet, and logs the reason if it has changed.
func (f *formation) setStatus(status string) {
	f.mu.Lock()
	changed := f.status != status
	f.status = status
	f.mu.Unlock()
	switch {
	case !changed || status == "":
	case f.hasSizeConflict():
		f.log.Error("no cluster: " + status)
	default:
		f.log.Info("no cluster yet: " + status)
	}
}

// hasSizeConflict reports whether another node expects a different number of nodes. Only an operator can correct this.
func (f *formation) hasSizeConflict() bool {
	return f.expectedNodes > 0 && slices.ContainsFunc(f.table.aliveMembers(), func(m Member) bool {
		n := int(m.Meta.GetBootstrapExpect())
		return !m.Meta.GetLeaving() && n > 0 && n != f.expectedNodes
	})
}

// waitReason returns why this node has no cluster yet. It returns "" if the node has one, or if its first attempt to
// form one has not ended.
func (f *formation) waitReason() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.status
}

// formCluster tries to form a cluster until this node has Raft state, either its own or from a leader, or until ctx
// ends.
func (n *Nodes) formCluster(ctx context.Context) {
	tick := time.NewTicker(formationRetryPause)
	defer tick.Stop()
	for !n.cfg.Raft.HasState() {
		n.formation.setStatus(n.tryFormCluster(ctx))
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
	n.formation.setStatus("")
	n.gossip.publish(func(m *limpetv1.GossipMeta) { m.HasState = true })
}

// tryFormCluster tries once to form a cluster. It returns the reason if that isn't possible now.
func (n *Nodes) tryFormCluster(ctx context.Context) string {
	names, why := n.formation.candidates()
	if why != "" {
		return why
	}
	if !slices.Contains(names, n.cfg.Name) {
		return "waiting to be added by the leader of " + strings.Join(names, ", ")
	}
	if names[0] != n.cfg.Name {
		return fmt.Sprintf("node %q is about to form the cluster", names[0])
	}
	if !n.formation.setPromise(names) {
		return "waiting for an earlier attempt with other nodes to expire"
	}
	ctx, cancel := context.WithTimeout(ctx, promiseTimeout)
	defer cancel()
	var first []raft.Server
	for _, name := range names {
		m, ok := n.gossip.table.findMember(name)
		if !ok {
			return fmt.Sprintf("node %q has left", name)
		}
		if name != n.cfg.Name {
			if why := n.askPromise(ctx, m, names); why != "" {
				return why
			}
		}
		first = append(first, raft.Server{
			Suffrage: raft.Voter, ID: raft.ServerID(name), Address: raft.ServerAddress(m.Meta.GetPeerAddr()),
		})
	}
	if ctx.Err() != nil {
		return "the other nodes did not agree in time"
	}
	if err := n.cfg.Raft.Bootstrap(ctx, first); err != nil {
		return fmt.Sprintf("write the first configuration: %v", err)
	}
	n.log.Info("formed a new cluster", "nodes", names)
	return ""
}

func (n *Nodes) askPromise(ctx context.Context, m Member, names []string) string {
	f, sent, err := n.cfg.Peers.Ask(ctx, m.Name, m.Meta.GetPeerAddr(), &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_BootstrapRequest{
		BootstrapRequest: &limpetv1.BootstrapRequest{Names: names, Expect: int32(n.cfg.Expect)},
	}})
	switch {
	case err != nil && !sent:
		return err.Error()
	case err != nil:
		return fmt.Sprintf("ask node %q to form the cluster: %v", m.Name, err)
	case !f.GetBootstrapAnswer().GetPromised():
		return f.GetBootstrapAnswer().GetReason()
	}
	return ""
}

// CheckFormation checks the settings BootstrapExpect and Join. Join may be empty only if the node forms a cluster
// alone, or if it is a development node.
func CheckFormation(expect int, join []string, dev bool) error {
	for _, j := range join {
		if _, _, err := net.SplitHostPort(j); err != nil {
			return configcheck.Invalid("Join", j, "must be host:port, the gossip address of a node")
		}
	}
	switch {
	case expect < 0 || expect > 9:
		return configcheck.Invalid("BootstrapExpect", expect, "must be 0 to 9; use 1, 3 or 5")
	case expect != 1 && len(join) == 0 && !dev:
		return configcheck.Invalid("Join", "", "must name at least one other node unless BootstrapExpect is 1")
	}
	return nil
}
