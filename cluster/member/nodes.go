package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/awake"
	"github.com/limpet-dev/limpet/cluster/workergossip"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// Config configures [Nodes].
type Config struct {
	// Name is the name of this node.
	Name string
	// Expect is the number of nodes that form a new cluster, or 0 if this node only joins one.
	Expect int
	// Level is the newest level of the state machine's rules that this build supports.
	Level int
	// Now returns the time of a clock that excludes pauses of the process.
	Now func() time.Time
	// View returns the current state of this node.
	View func() state.View
	// Raise starts to raise the level of the cluster's rules and returns immediately. If it is nil, the leader proposes
	// the command itself.
	Raise func(level int)
	// Closed is closed when the node stops.
	Closed <-chan struct{}
	// Stable stores the cluster's id, and whether the cluster was recovered without this node.
	Stable raft.StableStore
	// OnClusterID is called every second with the cluster's id, once the state has it. It may be nil.
	OnClusterID func(id string)
	// LeaveRaft is called once if the cluster was recovered without this node. It must stop the node's part in Raft.
	// Fatal is called a few seconds later, with an error that wraps [ErrLeftBehind]. Both may be nil.
	LeaveRaft func()
	Fatal     func(error)

	Gossip      GossipConfig
	Raft        Raft
	Abstentions Abstentions
	Leadership  Leadership
	Peers       Peers
	Contact     *Contact
	Addresses   *Addresses
	Log         hclog.Logger
}

// Raft reads and changes Raft's configuration. The methods that change it return when the change is committed. If ctx
// ends before that, the outcome is unknown.
type Raft interface {
	// Servers returns the servers in Raft's newest configuration.
	Servers() []raft.Server
	// HasState reports whether this node has a configuration or a log.
	HasState() bool
	// Bootstrap writes the first configuration of a new cluster.
	Bootstrap(ctx context.Context, first []raft.Server) error
	// AddNonvoter adds a server without a vote. If the server is in the configuration already, AddNonvoter only changes
	// its address.
	AddNonvoter(ctx context.Context, id raft.ServerID, addr raft.ServerAddress) error
	// AddVoter makes a server a voter.
	AddVoter(ctx context.Context, id raft.ServerID, addr raft.ServerAddress) error
	// Demote removes a server's vote. The server still receives the log.
	Demote(ctx context.Context, id raft.ServerID) error
	// Remove removes a server from the configuration.
	Remove(ctx context.Context, id raft.ServerID) error
	// Barrier waits until all earlier changes are committed.
	Barrier(ctx context.Context) error
}

// Abstentions provides the knowledge about nodes that may have lost data, and therefore take no part in elections.
type Abstentions interface {
	// OtherAbstains reports whether another node has recently reported that it abstains.
	OtherAbstains(name string) bool
	// FormationObstacle returns why this node must not take part in forming a new cluster now, or "".
	FormationObstacle() string
}

// Leadership provides access to the leader, and to the leader's view of the other servers.
type Leadership interface {
	// Leads reports whether this node is the leader and has started its duties.
	Leads() bool
	// Leader returns the leader's name and the address of its peer port, or empty strings if no leader is known.
	Leader() (name, addr string)
	// HandOver transfers the leadership to another server.
	HandOver(ctx context.Context) error
	// Propose proposes a command by the leader itself. If this node isn't the leader, the command is lost.
	Propose(cmd fsm.Command)
	// Answered reports whether a server has answered this leader since the given time.
	Answered(id raft.ServerID, since time.Time) bool
	// Behind returns how many of the newest entries a server may lack. If the server hasn't confirmed any entry from
	// this node yet, known is false.
	Behind(id raft.ServerID) (missing uint64, known bool)
}

// Peers sends requests to other nodes.
type Peers interface {
	// Ask sends a request to the node name at addr, and returns its answer after the node has proven its name. If sent
	// is false, the node didn't get the request.
	Ask(ctx context.Context, name, addr string, question *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error)
}

// Nodes manages the membership of a cluster from the view of one node. Its methods are safe for concurrent use.
type Nodes struct {
	cfg             Config
	log             hclog.Logger
	gossip          *gossip
	formation       *formation
	storedClusterID string // the cluster's id on disk when the node started

	removedAt              sync.Map       // node name -> when this leader removed the node while it was running
	membershipLock         chan struct{}  // a lock for membership changes
	pendingRemoval         pendingRemoval // set while this node is being removed
	cachedNotInCluster     atomic.Pointer[notInClusterCache]
	healthySince           atomic.Pointer[map[string]time.Time] // since when each server has been healthy, in the view of this leader
	recoveredClusterSearch recoveredClusterSearch
}

// Open starts the gossip of a node. ctx limits only the start. The caller must run the functions that [Nodes.Loops]
// returns.
func Open(ctx context.Context, cfg Config) (n *Nodes, err error) {
	n = &Nodes{cfg: cfg, log: cfg.Log, storedClusterID: StoredClusterID(cfg.Stable), membershipLock: make(chan struct{}, 1)}
	meta := cfg.Gossip.Meta
	meta.Role, meta.BootstrapExpect, meta.Level = roleNode, int32(cfg.Expect), uint32(cfg.Level)
	meta.ClusterId, meta.HasState = n.ClusterID(), cfg.Raft.HasState()
	if n.gossip, err = openGossip(ctx, cfg.Name, cfg.Gossip); err != nil {
		return nil, err
	}
	n.gossip.serverAddrs = n.serverPeerAddrs
	n.formation = &formation{name: cfg.Name, expectedNodes: cfg.Expect, table: n.gossip.table, log: cfg.Log, hasState: cfg.Raft.HasState, obstacle: cfg.Abstentions.FormationObstacle}
	return n, nil
}

// Loops returns the background loops of a node. The caller must run all of them at the same time. Each ends with its
// context.
func (n *Nodes) Loops() []func(context.Context) {
	return []func(context.Context){n.gossip.join, n.gossip.pingNewWorkers, n.gossip.joinWorkerRing, n.formCluster, n.maintainGossip, n.trackAddresses, n.announceAddress, n.watchForRecoveredCluster}
}

// Close stops gossip without telling the other nodes.
func (n *Nodes) Close() error { return n.gossip.close() }

// Member returns the latest state of a node in gossip. known is false if gossip has never named the node.
func (n *Nodes) Member(name string) (m Member, known bool) { return n.gossip.table.findMember(name) }

// Members returns all nodes that gossip has ever named, sorted by name.
func (n *Nodes) Members() []Member { return n.gossip.table.allMembers() }

// Published returns the metadata that this node publishes in gossip.
func (n *Nodes) Published() *limpetv1.GossipMeta { return n.gossip.ownMeta() }

// GossipAddr returns the address at which other nodes can reach this node's gossip.
func (n *Nodes) GossipAddr() string { return n.gossip.addr }

// Workers returns the gossip ring that nodes share with worker processes.
func (n *Nodes) Workers() *workergossip.Ring { return n.gossip.workerRing }

// Membership returns the nodes that haven't left the cluster, even if they are down, and the keys for the gossip with
// workers.
func (n *Nodes) Membership() clusterapi.Membership {
	info := clusterapi.Membership{ClusterID: n.cfg.View().ClusterID(), Label: workergossip.Label, Keys: n.cfg.Gossip.Keys.derivedKeys(purposeWorkerRing)}
	for _, m := range n.gossip.table.allMembers() {
		if m.Meta.GetLeaving() || m.State == Left {
			continue
		}
		info.Nodes = append(info.Nodes, clusterapi.MemberNode{
			Name: m.Name, GRPC: m.Meta.GetGrpcAddr(), HTTP: m.Meta.GetHttpAddr(), Gossip: m.Addr, Alive: m.State == Alive,
		})
	}
	return info
}

// Announce sends this node's metadata to the other members again, with a proof by the current primary key.
func (n *Nodes) Announce() { n.gossip.announce() }

// Servers returns the servers in Raft's newest configuration.
func (n *Nodes) Servers() []raft.Server { return n.cfg.Raft.Servers() }

// Others returns all servers except this node.
func (n *Nodes) Others() []raft.Server {
	return slices.DeleteFunc(slices.Clone(n.Servers()), func(s raft.Server) bool { return string(s.ID) == n.cfg.Name })
}

// serverPeerAddrs returns the peer addresses of the other servers. This includes the leader's own address, which may be
// missing in an outdated configuration.
func (n *Nodes) serverPeerAddrs() (out []string) {
	if name, addr := n.cfg.Leadership.Leader(); addr != "" && name != n.cfg.Name {
		out = append(out, addr)
	}
	for _, s := range n.Others() {
		out = append(out, n.PeerAddrOf(s))
	}
	return out
}

// CountVoters returns how many of the servers have a vote.
func CountVoters(servers []raft.Server) (count int) {
	for _, s := range servers {
		if s.Suffrage == raft.Voter {
			count++
		}
	}
	return count
}

// IsServer reports whether a node is one of the servers.
func IsServer(name string, servers []raft.Server) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool { return string(s.ID) == name })
}

// AnswerFormRequest answers another node that wants to form a new cluster, and needs this node's promise to take part in it.
func (n *Nodes) AnswerFormRequest(from string, r *limpetv1.BootstrapRequest) *limpetv1.BootstrapAnswer {
	return n.formation.answerFormRequest(from, r)
}

// FormationStatus returns why this node has no cluster yet. It returns "" if the node has one, or if its first attempt
// to form one has not ended.
func (n *Nodes) FormationStatus() string {
	why := n.formation.waitReason()
	if older := n.OlderRelease(); why != "" && older != "" {
		return older
	}
	if conflict := n.NameConflict(); why != "" && conflict != "" {
		why = conflict + "; " + why
	}
	return why
}

// OlderRelease returns a message for the operator if another node runs an older release that can't connect to this one,
// or else "".
func (n *Nodes) OlderRelease() string { return n.gossip.olderRelease() }

// NameConflict returns a message about two running nodes with the same name, or "" if gossip has reported none.
func (n *Nodes) NameConflict() string { return n.gossip.table.nameConflict() }

// Leave removes this node from the cluster permanently.
func (n *Nodes) Leave(ctx context.Context) error {
	n.gossip.publish(func(m *limpetv1.GossipMeta) { m.Leaving = true })
	if err := n.Remove(ctx, n.cfg.Name, true); err != nil && !errors.Is(err, clusterapi.ErrNoNode) { // ErrNoNode means that the node was already removed
		n.gossip.publish(func(m *limpetv1.GossipMeta) { m.Leaving = false })
		return fmt.Errorf("leave the cluster: %w", err)
	}
	return nil
}

// LeaveGossip informs the other nodes that this node has left. It does nothing after [Nodes.Close].
func (n *Nodes) LeaveGossip() error {
	if err := n.gossip.leave(time.Second); err != nil {
		return fmt.Errorf("leave gossip: %w", err)
	}
	return nil
}

// maintainGossip keeps this node's gossip metadata and the saved id of its cluster up to date, until ctx ends.
func (n *Nodes) maintainGossip(ctx context.Context) {
	saved, hasWarned := n.storedClusterID, false
	for range awake.Ticks(ctx, time.Second) {
		id := n.cfg.View().ClusterID()
		saved = n.saveClusterID(saved, id)
		if id != "" && n.cfg.OnClusterID != nil {
			n.cfg.OnClusterID(id)
		}
		if id != "" && n.gossip.table.setCluster(id) {
			n.gossip.publish(func(m *limpetv1.GossipMeta) { m.ClusterId = id })
		}
		// While a node is replaced, the cluster has one voter more than expected, which is no reason for a warning.
		if voters := CountVoters(n.Servers()); !hasWarned && n.cfg.Expect > 0 && voters > n.cfg.Expect+1 {
			hasWarned = true
			n.log.Warn("with an empty data directory, this node could form a second cluster: set bootstrap-expect to 0, and list the other nodes in join",
				"bootstrap_expect", n.cfg.Expect, "voters", voters)
		}
		if n.pendingRemoval.expire(n.cfg.Contact, n.cfg.Name, n.Servers()) {
			n.log.Warn("this node was not removed and stays in the cluster")
			n.gossip.publish(func(m *limpetv1.GossipMeta) { m.Leaving = false })
		}
	}
}

// askStatus requests the status of the node name at addr. The node must prove its name first.
func (n *Nodes) askStatus(ctx context.Context, name, addr string, r *limpetv1.NodeStatusRequest) (*limpetv1.NodeStatusAnswer, error) {
	f, sent, err := n.cfg.Peers.Ask(ctx, name, addr, &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_NodeStatusRequest{NodeStatusRequest: r}})
	switch {
	case err != nil && sent:
		return nil, fmt.Errorf("ask node %q at %s: %w", name, addr, err)
	case err != nil:
		return nil, err
	}
	return f.GetNodeStatusAnswer(), nil
}
