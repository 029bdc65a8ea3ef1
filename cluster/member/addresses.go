package member

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
)

const (
	// addressCheckInterval is how often a node looks for servers with new addresses, by comparing Raft's configuration
	// with gossip.
	addressCheckInterval = 200 * time.Millisecond
	// askTimeout limits how long a node waits for the status of another node at one address.
	askTimeout = time.Second
	// addressRetryPause is the pause before a server's new address is checked again, if this node has rejected it.
	addressRetryPause = 10 * time.Second
	// announceInterval is how often a node repeats its address in gossip. It does so for announceDuration after its
	// start, and as long as it has no leader. Other nodes keep the old address of a node until they notice that it no
	// longer answers there.
	announceInterval = time.Second
	announceDuration = 15 * time.Second
	// ClusterIDKey is the key of the cluster's id in Raft's stable store. A starting node needs the id before its
	// replicated state is loaded.
	ClusterIDKey = "limpet-cluster-id"
)

// Addresses stores the current addresses of servers that moved, because Raft's configuration may have the old ones. The
// configuration can't be corrected without a leader, and a leader must not correct it either: Raft reads the address
// without a lock while it replicates to the server, which would be a data race. The zero value is an empty table.
type Addresses struct{ moved sync.Map } // raft.ServerID -> raft.ServerAddress of each server that moved

// Of returns the current address of a server. configured is its address in Raft's configuration.
func (a *Addresses) Of(id raft.ServerID, configured raft.ServerAddress) raft.ServerAddress {
	if at, ok := a.moved.Load(id); ok {
		if addr, ok := at.(raft.ServerAddress); ok {
			return addr
		}
	}
	return configured
}

// PeerAddrOf returns the address of a server's peer port, as host:port.
func (n *Nodes) PeerAddrOf(s raft.Server) string { return string(n.cfg.Addresses.Of(s.ID, s.Address)) }

// ClusterID returns the id of this node's cluster, or "" if it isn't in a cluster yet.
func (n *Nodes) ClusterID() string {
	if id := n.cfg.View().ClusterID(); id != "" {
		return id
	}
	return n.storedClusterID
}

// StoredClusterID returns the cluster's id that a node has saved on its disk, or "" if there is none.
func StoredClusterID(stable raft.StableStore) string {
	id, err := stable.Get([]byte(ClusterIDKey))
	if err != nil { // any error counts as a missing id, because each store has its own error for a missing key
		return ""
	}
	return string(id)
}

// saveClusterID saves the cluster's id on disk unless it is already saved. It returns the id that the disk has
// afterwards.
func (n *Nodes) saveClusterID(saved, id string) string {
	if id == "" || id == saved {
		return saved
	}
	if err := n.cfg.Stable.Set([]byte(ClusterIDKey), []byte(id)); err != nil {
		n.log.Warn("failed to save the cluster ID, retrying", "error", err)
		return saved
	}
	return id
}

// trackAddresses finds servers that restarted at other addresses, until ctx ends. Without it, a cluster would never
// elect a leader after all its nodes have moved.
func (n *Nodes) trackAddresses(ctx context.Context) {
	var retryAfter sync.Map // raft.ServerID -> when a rejected address may be checked again
	for range awake.Ticks(ctx, addressCheckInterval) {
		var checks sync.WaitGroup
		for _, s := range n.Others() {
			m, ok := n.gossip.table.findMember(string(s.ID))
			addr := m.Meta.GetPeerAddr()
			at, _ := retryAfter.Load(s.ID)
			until, _ := at.(time.Time)
			switch {
			case !ok || m.State != Alive || addr == "" || addr == n.PeerAddrOf(s):
			case addr == string(s.Address):
				n.cfg.Addresses.moved.Delete(s.ID)
			case time.Now().After(until):
				checks.Go(func() {
					if !n.tryNewAddress(ctx, s, addr) {
						retryAfter.Store(s.ID, time.Now().Add(addressRetryPause))
					}
				})
			}
		}
		checks.Wait()
	}
}

// announceAddress repeats this node's address in gossip while other nodes may not know it, until ctx ends.
func (n *Nodes) announceAddress(ctx context.Context) {
	for range awake.Ticks(ctx, announceInterval) {
		if now := n.cfg.Now(); now.Sub(n.cfg.Contact.StartedAt()) < announceDuration || now.Sub(n.cfg.Contact.lastContact()) >= announceInterval {
			n.gossip.announce()
		}
	}
}

// tryNewAddress starts to use a server's new address if the server answers there as a node of this cluster. It refuses
// the address while another process answers under the same name at the old one, because two processes with one vote
// could elect two leaders. It returns false if only an operator can solve the problem.
func (n *Nodes) tryNewAddress(ctx context.Context, s raft.Server, addr string) bool {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	status, err := n.askStatus(ctx, string(s.ID), addr, &limpetv1.NodeStatusRequest{})
	if err != nil {
		n.log.Debug("node does not answer at its gossip address", "node", s.ID, "addr", addr, "error", err)
		return true
	}
	empty := len(status.GetServers()) == 0
	switch before := n.askCurrentAddress(ctx, s); {
	case empty && s.Suffrage == raft.Voter && !status.GetAbstains(): // it would vote without its data
		n.log.Warn("node has lost its data and has a new address: remove it with `limpet cluster remove`, then it can join as a new node",
			"node", s.ID, "addr", addr, "configured", s.Address)
	case !empty && !n.isSameCluster(status):
		n.log.Warn("node of another cluster has the same name as a node of this cluster", "node", s.ID, "addr", addr, "cluster", status.GetClusterId())
	case before != "" && before != addr:
		n.log.Warn("two processes run as the same node: stop one of them, or give it another name and an empty data directory",
			"node", s.ID, "addr", before, "other", addr)
	default:
		n.log.Info("node has a new address, updating the configuration", "node", s.ID, "addr", addr, "configured", s.Address)
		n.cfg.Addresses.moved.Store(s.ID, raft.ServerAddress(addr))
		return true
	}
	return false
}

// askCurrentAddress asks a server at its known address until it answers or ctx ends. It retries because one failed call
// doesn't mean that the server has moved. It returns the address that the server reports, or "" if there was no answer.
func (n *Nodes) askCurrentAddress(ctx context.Context, s raft.Server) string {
	for {
		if status, err := n.askStatus(ctx, string(s.ID), n.PeerAddrOf(s), &limpetv1.NodeStatusRequest{}); err == nil {
			return status.GetPeerAddr()
		}
		select {
		case <-ctx.Done():
			return ""
		case <-time.After(addressCheckInterval):
		}
	}
}

// isSameCluster reports whether another node belongs to this node's cluster. A node that stopped before it saved the
// cluster's id is recognized by its Raft configuration, because two clusters never have a server with the same name and
// address.
func (n *Nodes) isSameCluster(other *limpetv1.NodeStatusAnswer) bool {
	if ours, its := n.ClusterID(), other.GetClusterId(); ours != "" && its != "" {
		return ours == its
	}
	return slices.ContainsFunc(n.Servers(), func(s raft.Server) bool {
		return other.GetServers()[string(s.ID)] == string(s.Address)
	})
}

// releaseAddress frees an address for the node name. If another server has this address in Raft's configuration, that
// server gets a placeholder address instead, because Raft refuses duplicate addresses. Other nodes learn the server's
// current address from gossip.
func (n *Nodes) releaseAddress(ctx context.Context, name, addr string) error {
	for i, s := range n.Servers() {
		if string(s.ID) == name || string(s.Address) != addr {
			continue
		}
		nowhere := raft.ServerAddress(fmt.Sprintf("127.0.0.%d:0", i+1)) // connections to port 0 fail immediately
		n.log.Info("address of a node now belongs to another node", "node", s.ID, "addr", addr, "other", name)
		return n.cfg.Raft.AddNonvoter(ctx, s.ID, nowhere)
	}
	return nil
}

// MissingMajority returns a text for the operator if so few voters are alive in gossip that they can't elect a leader.
// It names the missing servers and says what to do. Otherwise, and before there is a cluster, it returns "".
func (n *Nodes) MissingMajority() string {
	var missing []string
	voters, abstaining := 0, 0
	for _, s := range n.Servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		if m, ok := n.gossip.table.findMember(string(s.ID)); string(s.ID) != n.cfg.Name && (!ok || m.State != Alive) {
			missing = append(missing, fmt.Sprintf("%s (was at %s)", s.ID, n.PeerAddrOf(s)))
		} else if n.cfg.Abstentions.OtherAbstains(string(s.ID)) {
			abstaining++
		}
	}
	if len(missing) == 0 || voters-len(missing)-abstaining > voters/2 {
		return ""
	}
	return fmt.Sprintf("; %d of %d nodes do not answer: %s; start them, and if their addresses have changed, add one to the setting `join`",
		len(missing), voters, strings.Join(missing, ", "))
}
