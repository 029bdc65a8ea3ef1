package raftnet

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/quorum"
)

var commitSeeds = flag.Uint64("commit-seeds", 32, "number of scenarios of TestEarlyCommitsAreNeverReplaced")

// TestEarlyCommitsAreNeverReplaced runs five nodes of Raft over this transport, while voters come and go, links are blocked,
// writes fail, and nodes restart. No two nodes may apply different commands. A seed determines the faults, but not the order
// of goroutines or Raft's timeouts.
//
// The test fails with the deliberate bugs of early_commit.go. After `make bugs`, run:
//
//	LIMPET_BUG=commit-with-two-of-five go test -overlay .cache/bugs/overlay.json -run EarlyCommits ./cluster/raftnet
func TestEarlyCommitsAreNeverReplaced(t *testing.T) {
	early := 0
	for seed := range *commitSeeds {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := rand.New(rand.NewPCG(seed, 0))
				c := newCommitCluster(t, 2+int(seed%4), 1+r.IntN(6), time.Millisecond, func() time.Duration { return time.Duration(r.IntN(4)) * slowWriteTime })
				for range 20 {
					c.changeVoters(r)
					c.propose()
					c.causeFault(r)
					for range 1 + r.IntN(12) {
						c.propose()
						time.Sleep(100 * time.Millisecond)
					}
				}
				c.stop()
				early += c.appliedEarly
			})
		})
	}
	if early == 0 {
		t.Error("no follower applied a command before its leader, so early commits were not tested")
	}
}

// commitCluster is a cluster of Raft nodes in memory, which compares the commands that they apply.
type commitCluster struct {
	t          *testing.T
	maxEntries int // entries in a message; small messages end before and after changes of the voters and the term
	nodes      []*commitNode
	proposed   int
	linkDelay  time.Duration

	mu           sync.Mutex
	blocked      map[link]chan struct{} // the channel is closed when the link is released
	commands     []string               // the longest sequence of commands that a node has applied
	appliedEarly int                    // number of commands that a follower applied first
}

// link is one direction of the network between two nodes.
type link struct{ from, to *commitNode }

// commitNode is a node of a commitCluster. It is also the node's state machine.
type commitNode struct {
	raft.FSM // nil, because the nodes take no snapshots

	cluster *commitCluster
	server  raft.Server
	store   *raft.InmemStore
	log     *slowLog

	// These fields change only while commitCluster.mu is locked.
	raft        *raft.Raft
	port        *commitPort
	applied     int // number of commands that were applied since the start
	hasDiverged bool
	losesWrite  bool // whether its next write of commands fails, if it still leads
}

func newCommitCluster(t *testing.T, voters, maxEntries int, linkDelay time.Duration, writeTime func() time.Duration) *commitCluster {
	t.Helper()
	c := &commitCluster{t: t, maxEntries: maxEntries, linkDelay: linkDelay, blocked: map[link]chan struct{}{}}
	var first raft.Configuration
	for i, name := range []string{"a", "b", "c", "d", "e"} {
		n := &commitNode{cluster: c, server: raft.Server{ID: raft.ServerID(name), Address: raft.ServerAddress(name)}, store: raft.NewInmemStore()}
		n.log = &slowLog{LogStore: n.store, writeTime: writeTime(), fault: n.takeWriteFault}
		c.nodes = append(c.nodes, n)
		if i < voters {
			first.Servers = append(first.Servers, n.server)
		}
	}
	for _, n := range c.nodes {
		n.start()
	}
	if err := c.nodes[0].raft.BootstrapCluster(first).Error(); err != nil {
		t.Fatal(err)
	}
	time.Sleep(time.Second)
	return c
}

func (n *commitNode) start() {
	c := n.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	n.port, n.applied = &commitPort{memoryNetwork: newNetwork(), node: n}, 0
	transport := New(raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		Stream: n.port, MaxPool: 3, MaxRPCsInFlight: MessagesInFlight, Timeout: 10 * time.Second, Logger: hclog.NewNullLogger(),
	}), Config{
		Acks: &quorum.Acks{}, Handover: 300 * time.Millisecond,
		Target: func(_ raft.ServerID, at raft.ServerAddress) raft.ServerAddress { return at },
	})
	cfg := raft.DefaultConfig()
	cfg.LocalID, cfg.Logger, cfg.ShutdownOnRemove, cfg.MaxAppendEntries = n.server.ID, hclog.NewNullLogger(), false, c.maxEntries
	cfg.HeartbeatTimeout, cfg.ElectionTimeout, cfg.LeaderLeaseTimeout = 300*time.Millisecond, 300*time.Millisecond, 300*time.Millisecond
	var err error
	if n.raft, err = raft.NewRaft(cfg, n, transport.WatchLog(n.log), n.store, raft.NewInmemSnapshotStore(), transport); err != nil {
		c.t.Fatal(err)
	}
	transport.SetNode(n.raft)
}

func (n *commitNode) takeWriteFault(entries []*raft.Log) error {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	if !n.losesWrite || n.raft.State() != raft.Leader || entries[0].Type != raft.LogCommand {
		return nil
	}
	n.losesWrite = false
	return errors.New("the write was lost")
}

// stop stops Raft, which also closes the transport.
func (n *commitNode) stop() {
	if err := n.raft.Shutdown().Error(); err != nil {
		n.cluster.t.Error(err)
	}
}

func (c *commitCluster) stop() {
	c.releaseLinks()
	for _, n := range c.nodes {
		n.stop()
	}
	for _, n := range c.nodes {
		n.port.closeConnections()
	}
	time.Sleep(time.Minute) // unanswered calls end with their timeouts
}

// Apply implements raft.FSM. It fails the test if another node applied a different command at this position.
func (n *commitNode) Apply(l *raft.Log) any {
	c := n.cluster
	c.mu.Lock()
	defer c.mu.Unlock()
	command := fmt.Sprintf("%s (index %d, term %d)", l.Data, l.Index, l.Term)
	if n.applied == len(c.commands) {
		c.commands = append(c.commands, command)
		if n.raft.State() == raft.Follower {
			c.appliedEarly++
		}
	}
	if want := c.commands[n.applied]; command != want && !n.hasDiverged {
		n.hasDiverged = true
		c.t.Errorf("node %s applied %s, where another node applied %s", n.server.ID, command, want)
	}
	n.applied++
	return nil
}

// leaders returns the nodes that believe that they lead.
func (c *commitCluster) leaders() []*commitNode {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *commitNode) bool { return n.raft.State() != raft.Leader })
}

// propose sends a new command to each leader. It doesn't wait for the result.
func (c *commitCluster) propose() {
	for _, n := range c.leaders() {
		c.proposed++
		n.raft.Apply(fmt.Append(nil, "command ", c.proposed), time.Millisecond)
	}
}

// changeVoters may ask the leaders to add, demote or remove a node. It doesn't wait for the result.
func (c *commitCluster) changeVoters(r *rand.Rand) {
	change, s := r.IntN(10), c.nodes[r.IntN(len(c.nodes))].server
	for _, n := range c.leaders() {
		switch change {
		case 0, 1, 2:
			n.raft.AddVoter(s.ID, s.Address, 0, time.Millisecond)
		case 3:
			n.raft.AddNonvoter(s.ID, s.Address, 0, time.Millisecond)
		case 4:
			n.raft.DemoteVoter(s.ID, 0, time.Millisecond)
		case 5:
			n.raft.RemoveServer(s.ID, 0, time.Millisecond)
		}
	}
}

// causeFault ends the previous fault, and may cause another one for the leader.
func (c *commitCluster) causeFault(r *rand.Rand) {
	c.releaseLinks()
	fault, victim, friend := r.IntN(8), c.nodes[r.IntN(len(c.nodes))], c.nodes[r.IntN(len(c.nodes))]
	if leaders := c.leaders(); len(leaders) > 0 {
		victim = leaders[0]
	}
	switch fault {
	case 0, 1, 2: // the leader and one node are cut from the others
		isInside := func(n *commitNode) bool { return n == victim || n == friend }
		c.blockLinks(func(l link) bool { return isInside(l.from) != isInside(l.to) })
	case 3: // the leader reaches one node, and gets no answers
		c.blockLinks(func(l link) bool { return l.to == victim || (l.from == victim && l.to != friend) })
	case 4: // all messages of the leader arrive late
		c.blockLinks(func(l link) bool { return l.from == victim })
	case 5:
		victim.stop()
		victim.port.closeConnections()
		victim.start()
	case 6: // the leader loses an entry that it may have sent ahead, while one node can't answer
		c.blockLinks(func(l link) bool { return l.from == friend })
		c.mu.Lock()
		victim.losesWrite = true
		c.mu.Unlock()
	}
}

// blockLinks delays all data on the selected links until releaseLinks is called.
func (c *commitCluster) blockLinks(selects func(link) bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, from := range c.nodes {
		for _, to := range c.nodes {
			if l := (link{from, to}); selects(l) {
				c.blocked[l] = make(chan struct{})
			}
		}
	}
}

func (c *commitCluster) releaseLinks() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, released := range c.blocked {
		close(released)
	}
	clear(c.blocked)
}

// carry copies the data of a link from one connection to the next, with a delay. Blocked data arrives later, even if its
// sender has given up.
func (c *commitCluster) carry(l link, from io.Reader, to io.WriteCloser) {
	defer func() { _ = to.Close() }()
	type packet struct {
		data    []byte
		arrival time.Time
	}
	packets, ended := make(chan packet, 16), make(chan struct{})
	defer close(ended)
	go func() {
		defer close(packets)
		for data := make([]byte, 4096); ; {
			size, err := from.Read(data)
			if err != nil {
				return
			}
			select {
			case packets <- packet{slices.Clone(data[:size]), time.Now().Add(c.linkDelay)}:
			case <-ended:
				return
			}
		}
	}()
	for p := range packets {
		time.Sleep(time.Until(p.arrival))
		c.mu.Lock()
		released, isBlocked := c.blocked[l]
		c.mu.Unlock()
		if isBlocked {
			<-released
		}
		if _, err := to.Write(p.data); err != nil {
			return
		}
	}
}

// commitPort is the raft.StreamLayer of a commitNode, from one start until its stop.
type commitPort struct {
	*memoryNetwork

	node        *commitNode
	connections []net.Conn // protected by commitCluster.mu
}

func (p *commitPort) Addr() net.Addr { return &net.UnixAddr{Name: string(p.node.server.Address)} }

func (p *commitPort) Dial(address raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	c := p.node.cluster
	mine, myLink := net.Pipe()
	theirs, theirLink := net.Pipe()
	c.mu.Lock()
	other := c.nodes[slices.IndexFunc(c.nodes, func(n *commitNode) bool { return n.server.Address == address })].port
	p.connections, other.connections = append(p.connections, mine), append(other.connections, theirs)
	c.mu.Unlock()
	select {
	case other.incoming <- theirs:
	case <-other.closed:
		return nil, errors.New("connection refused")
	}
	go c.carry(link{p.node, other.node}, myLink, theirLink)
	go c.carry(link{other.node, p.node}, theirLink, myLink)
	return mine, nil
}

// closeConnections closes all connections, as the end of a process does.
func (p *commitPort) closeConnections() {
	p.node.cluster.mu.Lock()
	defer p.node.cluster.mu.Unlock()
	for _, conn := range p.connections {
		_ = conn.Close()
	}
}
