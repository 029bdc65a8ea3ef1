package member

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/raft"
	"go.uber.org/goleak"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const clusterID = "cluster-under-test"

// testCluster is a cluster of [Nodes] in virtual time. The nodes use real gossip. Raft is replaced by a shared list of
// servers whose first entry is the leader.
type testCluster struct {
	t *testing.T

	mu         sync.Mutex
	servers    []raft.Server
	machine    *fsm.Machine
	nodes      map[string]*testNode      // nodes by the address of their peer port
	transports map[string]*fakeTransport // transports by gossip address
	demoted    []string                  // names of the servers, in the order in which they lost their votes
}

// testNode is a node of a testCluster.
type testNode struct {
	*Nodes
	cluster        *testCluster
	name           string
	addr           string
	neverAnswers   atomic.Bool   // receives requests and never answers
	noLeader       atomic.Bool   // the node knows no leader
	missingEntries atomic.Uint64 // log entries that the other nodes lack, as this leader reports them
	lag            atomic.Int64  // how many log positions the node's status is behind, unless the request waits for a later position
	contact        *Contact
	transfers      atomic.Int32 // how often the node was asked to transfer the leadership
	hashesSlowly   atomic.Bool  // whether requests for the hash of the state time out
	abstains       atomic.Bool
	leftRaft       atomic.Bool
	fatal          atomic.Pointer[error]
	fixedStatus    atomic.Pointer[limpetv1.NodeStatusAnswer] // a fixed status answer; nil for the real one
	transport      *fakeTransport
	stop           func()
	running        sync.WaitGroup
}

func newTestCluster(t *testing.T) *testCluster {
	t.Helper()
	return &testCluster{t: t, nodes: map[string]*testNode{}, transports: map[string]*fakeTransport{}, machine: fsm.NewMachine()}
}

// startCluster starts size nodes that support the given level of the cluster's rules, and waits until they have formed
// a cluster.
func (b *testCluster) startCluster(size, level int) (nodes []*testNode) {
	b.t.Helper()
	for i := range size {
		nodes = append(nodes, b.startNode(fmt.Sprintf("node-%d", i+1), size, level))
	}
	time.Sleep(10 * time.Second)
	for _, p := range nodes {
		if s, ok := b.server(p.name); !ok || s.Suffrage != raft.Voter || p.FormationStatus() != "" {
			b.t.Fatalf("%s formed no cluster: %q", p.name, p.FormationStatus())
		}
	}
	return nodes
}

// startNode starts a node that expects a cluster of expect nodes, and joins the running nodes.
func (b *testCluster) startNode(name string, expect, level int) *testNode {
	b.t.Helper()
	return b.startNodeAt("peer-"+name, name, expect, level)
}

// startNodeAt is like startNode, with the given address of the peer port.
func (b *testCluster) startNodeAt(addr, name string, expect, level int) *testNode {
	b.t.Helper()
	b.mu.Lock()
	p := &testNode{cluster: b, name: name, addr: addr, contact: NewContact(time.Now())}
	var seeds []string
	for addr := range b.transports {
		seeds = append(seeds, addr)
	}
	p.transport = &fakeTransport{cluster: b, port: 1000 + len(b.transports), packets: make(chan *memberlist.Packet, 1024), streams: make(chan net.Conn), closed: make(chan struct{})}
	b.transports[p.transport.addr()], b.nodes[p.addr] = p.transport, p
	b.mu.Unlock()
	ctx, cancel := context.WithCancel(b.t.Context())
	log := hclog.NewNullLogger()
	var err error
	p.Nodes, err = Open(ctx, Config{
		Name: name, Expect: expect, Level: level, Now: time.Now, View: p.state, Closed: ctx.Done(), Stable: raft.NewInmemStore(),
		Gossip: GossipConfig{
			Listen: "127.0.0.1:0", Join: seeds, Transport: func() (memberlist.Transport, error) { return p.transport, nil },
			Keys: NewKeys(testKey, nil), Meta: &limpetv1.GossipMeta{PeerAddr: p.addr, Version: "test"}, Wall: time.Now, Log: log,
		},
		Raft: b, Abstentions: p, Leadership: p, Peers: p, Contact: p.contact, Addresses: &Addresses{}, Log: log,
		LeaveRaft: func() { p.leftRaft.Store(true) }, Fatal: func(err error) { p.fatal.Store(&err) },
	})
	if err != nil {
		b.t.Fatal(err)
	}
	for _, run := range p.Loops() {
		p.running.Go(func() { run(ctx) })
	}
	p.running.Go(func() {
		for ctx.Err() == nil {
			if p.Leads() {
				_ = p.ManageServers(ctx)
			}
			time.Sleep(100 * time.Millisecond)
		}
	})
	p.running.Go(func() {
		p.contact.Watch(ctx, 2*time.Second, func() (now, led time.Time) { return time.Now(), time.Now() }, func(bool) {})
	})
	p.stop = cancel
	return p
}

// close stops all nodes, then waits for goroutines of memberlist that its Shutdown leaves behind.
func (b *testCluster) close() {
	for _, p := range b.nodes {
		p.kill()
	}
	time.Sleep(time.Minute)
}

// kill stops a node without telling the others.
func (p *testNode) kill() {
	if p.stop == nil {
		return
	}
	p.neverAnswers.Store(true)
	p.stop()
	p.stop = nil
	p.running.Wait()
	if err := p.Close(); err != nil {
		p.cluster.t.Error(err)
	}
}

// server returns the server with the given name from the shared list.
func (b *testCluster) server(name string) (s raft.Server, found bool) {
	for _, s := range b.Servers() {
		if string(s.ID) == name {
			return s, true
		}
	}
	return raft.Server{}, false
}

// Servers implements Raft.
func (b *testCluster) Servers() []raft.Server {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.servers)
}

// HasState implements Raft.
func (b *testCluster) HasState() bool { return len(b.Servers()) > 0 }

// Bootstrap implements Raft. It also applies the first command.
func (b *testCluster) Bootstrap(_ context.Context, first []raft.Server) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if len(b.servers) > 0 {
		b.t.Error("two clusters were formed")
		return errors.New("there is a cluster")
	}
	b.servers = first
	level := state.NewestLevel
	for _, p := range b.nodes {
		level = min(level, p.cfg.Level)
	}
	b.apply(&limpetv1.Command{Kind: &limpetv1.Command_Bootstrap{Bootstrap: &limpetv1.Bootstrap{
		TenantId: "707d0855-80ab-4e1f-a156-f1c4546cbf52", TenantName: "default", ClusterId: clusterID, KeyId: "key-1", Key: []byte("not a real key"),
		Level: int32(level),
	}}})
	return nil
}

// apply applies a command. The caller must hold mu.
func (b *testCluster) apply(cmd fsm.Command) {
	at := b.machine.Stamp().Instant + 1
	for _, r := range b.machine.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: at}, Commands: []fsm.Command{cmd}}).Results {
		if r.Refusal != nil {
			b.t.Errorf("%v: %v", cmd, r.Refusal)
		}
	}
}

func (b *testCluster) setServer(id raft.ServerID, addr raft.ServerAddress, votes bool) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	for i := range b.servers {
		if s := &b.servers[i]; s.ID == id {
			if s.Address = addr; votes {
				s.Suffrage = raft.Voter
			}
			return nil
		}
	}
	b.servers = append(b.servers, raft.Server{ID: id, Address: addr, Suffrage: raft.Nonvoter})
	return nil
}

// AddNonvoter implements Raft.
func (b *testCluster) AddNonvoter(_ context.Context, id raft.ServerID, addr raft.ServerAddress) error {
	return b.setServer(id, addr, false)
}

// AddVoter implements Raft.
func (b *testCluster) AddVoter(_ context.Context, id raft.ServerID, addr raft.ServerAddress) error {
	return b.setServer(id, addr, true)
}

// Demote implements Raft.
func (b *testCluster) Demote(_ context.Context, id raft.ServerID) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.demoted = append(b.demoted, string(id))
	for i := range b.servers {
		if b.servers[i].ID == id {
			b.servers[i].Suffrage = raft.Nonvoter
		}
	}
	return nil
}

// Remove implements Raft.
func (b *testCluster) Remove(_ context.Context, id raft.ServerID) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.servers = slices.DeleteFunc(b.servers, func(s raft.Server) bool { return s.ID == id })
	return nil
}

// Barrier implements Raft.
func (*testCluster) Barrier(context.Context) error { return nil }

func (p *testNode) state() state.View {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	return p.cluster.machine.View()
}

// OtherAbstains implements Abstentions.
func (p *testNode) OtherAbstains(name string) bool {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	other := p.cluster.nodes["peer-"+name]
	return other != nil && other.abstains.Load()
}

// FormationObstacle implements Abstentions.
func (*testNode) FormationObstacle() string { return "" }

// Leads implements Leadership.
func (p *testNode) Leads() bool {
	name, _ := p.Leader()
	return name == p.name
}

// Leader implements Leadership.
func (p *testNode) Leader() (name, addr string) {
	if servers := p.cluster.Servers(); len(servers) > 0 && !p.noLeader.Load() {
		return string(servers[0].ID), string(servers[0].Address)
	}
	return "", ""
}

// HandOver implements Leadership.
func (p *testNode) HandOver(context.Context) error {
	p.transfers.Add(1)
	return nil
}

// Propose implements Leadership.
func (p *testNode) Propose(cmd fsm.Command) {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	p.cluster.apply(cmd)
}

// Answered implements Leadership.
func (p *testNode) Answered(id raft.ServerID, _ time.Time) bool {
	p.cluster.mu.Lock()
	defer p.cluster.mu.Unlock()
	for _, to := range p.cluster.nodes {
		if to.name == string(id) && !to.neverAnswers.Load() {
			return true
		}
	}
	return false
}

// Behind implements Leadership.
func (p *testNode) Behind(raft.ServerID) (missing uint64, known bool) {
	return p.missingEntries.Load(), true
}

// Ask implements Peers. Like the real one, it checks the name of the node at addr first.
func (p *testNode) Ask(ctx context.Context, name, addr string, question *limpetv1.PeerFrame) (answer *limpetv1.PeerFrame, sent bool, err error) {
	p.cluster.mu.Lock()
	to := p.cluster.nodes[addr]
	p.cluster.mu.Unlock()
	switch {
	case to == nil:
		return nil, false, errors.New("connection refused")
	case to.neverAnswers.Load(), to.hashesSlowly.Load() && question.GetNodeStatusRequest().GetWithHash():
		<-ctx.Done()
		return nil, false, ctx.Err()
	case to.name != name:
		return nil, false, fmt.Errorf("it is %s", to.name)
	}
	switch body := question.GetBody().(type) {
	case *limpetv1.PeerFrame_BootstrapRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_BootstrapAnswer{BootstrapAnswer: to.AnswerFormRequest(p.name, body.BootstrapRequest)}}, true, nil
	case *limpetv1.PeerFrame_MembershipRequest:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_MembershipAnswer{MembershipAnswer: to.AnswerMembershipRequest(ctx, body.MembershipRequest)}}, true, nil
	default:
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_NodeStatusAnswer{NodeStatusAnswer: to.status(ctx, question.GetNodeStatusRequest())}}, true, nil
	}
}

// status returns the node's own status. It contains the log position in place of the state's hash.
func (p *testNode) status(_ context.Context, r *limpetv1.NodeStatusRequest) *limpetv1.NodeStatusAnswer {
	if a := p.fixedStatus.Load(); a != nil {
		return a
	}
	v := p.state()
	a := &limpetv1.NodeStatusAnswer{
		ClusterId: v.ClusterID(), PeerAddr: p.addr, Level: p.Published().GetLevel(), Servers: map[string]string{}, Health: p.Health(),
		Instant: max(int64(v.Now())-p.lag.Load(), r.GetWaitInstant()), Abstains: p.abstains.Load(),
	}
	if r.GetWithHash() {
		a.StateHash = strconv.FormatInt(a.GetInstant(), 10)
	}
	for _, s := range p.Servers() {
		a.Servers[string(s.ID)] = string(s.Address)
	}
	if next := p.RecoveredClusterID(); next != "" {
		a.ClusterId, a.FormerIds = next, []string{a.GetClusterId()}
	}
	return a
}

// fakeTransport is a memberlist transport over a network without losses.
type fakeTransport struct {
	cluster *testCluster
	port    int
	packets chan *memberlist.Packet
	streams chan net.Conn
	closed  chan struct{}
}

func (w *fakeTransport) addr() string { return fmt.Sprintf("127.0.0.1:%d", w.port) }

func (w *fakeTransport) transportAt(addr string) (*fakeTransport, error) {
	w.cluster.mu.Lock()
	defer w.cluster.mu.Unlock()
	if to := w.cluster.transports[addr]; to != nil {
		return to, nil
	}
	return nil, errors.New("nobody is there")
}

// FinalAdvertiseAddr implements memberlist.Transport.
func (w *fakeTransport) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return net.IPv4(127, 0, 0, 1), w.port, nil
}

// WriteTo implements memberlist.Transport.
func (w *fakeTransport) WriteTo(b []byte, addr string) (time.Time, error) {
	to, err := w.transportAt(addr)
	if err != nil {
		return time.Time{}, err
	}
	select {
	case to.packets <- &memberlist.Packet{Buf: slices.Clone(b), From: &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1), Port: w.port}, Timestamp: time.Now()}:
	default: // the receiver has stopped
	}
	return time.Now(), nil
}

// PacketCh implements memberlist.Transport.
func (w *fakeTransport) PacketCh() <-chan *memberlist.Packet { return w.packets }

// DialTimeout implements memberlist.Transport.
func (w *fakeTransport) DialTimeout(addr string, timeout time.Duration) (net.Conn, error) {
	to, err := w.transportAt(addr)
	if err != nil {
		return nil, err
	}
	here, there := net.Pipe()
	select {
	case to.streams <- there:
		return here, nil
	case <-to.closed:
	case <-time.After(timeout):
	}
	return nil, errors.New("connection refused")
}

// StreamCh implements memberlist.Transport.
func (w *fakeTransport) StreamCh() <-chan net.Conn { return w.streams }

// Shutdown implements memberlist.Transport.
func (w *fakeTransport) Shutdown() error {
	close(w.closed)
	return nil
}
