package transporttest

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/netlimit"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/memvalues"
	"github.com/limpet-dev/limpet/transport/auth"
	"github.com/limpet-dev/limpet/transport/class"
	"github.com/limpet-dev/limpet/transport/grpcserver"
	"github.com/limpet-dev/limpet/transport/metrics"
	"github.com/limpet-dev/limpet/transport/port"
	"github.com/limpet-dev/limpet/transport/rpc"
	"github.com/limpet-dev/limpet/transport/session"
)

// Timeout is how long a test waits for an expected event, in virtual time.
const Timeout = 20 * time.Second

// Node is a node of the cluster that listens in memory. It implements [clusterapi.Backend].
type Node struct {
	Hub      *session.Hub
	Metrics  *metrics.Metrics
	Verifier *auth.Verifier
	// Gateway forwards requests to the ports of instances. It relays through the other nodes.
	Gateway *port.Gateway
	// Connections contains the connections to the node's gRPC port.
	Connections *netlimit.Pool
	// CatchUpWaits counts the calls that a real node would delay after its start, until its state has caught up.
	CatchUpWaits atomic.Int64
	// IsUnreachable makes the status of the cluster show that this node doesn't answer.
	IsUnreachable atomic.Bool

	cluster     *Cluster
	name        state.NodeID
	incarnation string
	server      *grpcserver.Server
	listener    *bufconn.Listener

	mu           sync.Mutex
	heartbeats   map[state.WorkerID]int
	readsLeft    int // number of reads of the state until betweenReads is called
	betweenReads func()
	backlog      *backlog // nil unless the node lags
}

func newNode(tb testing.TB, c *Cluster, name string) *Node {
	tb.Helper()
	n := &Node{
		Metrics: metrics.New("v1.2.3"), cluster: c, name: state.NodeID(name), incarnation: uuid.NewString(),
		heartbeats: map[state.WorkerID]int{}, Connections: netlimit.New(netlimit.Config{Calls: c.cfg.MaxCalls}),
	}
	n.Metrics.AddNodeMetrics(n, n.Connections)
	n.Verifier = auth.NewVerifier(c.View, c.Wall) // c.View and not n.View, so that CallBetweenReads doesn't count the verifier's reads of the state
	logger := c.cfg.Logger.Named(name)
	n.Hub = session.NewHub(session.Config{
		Backend: n, Metrics: n.Metrics, Logger: logger, MaxMessage: c.cfg.MaxMessage, RedeliverAfter: c.cfg.RedeliverAfter, Wall: c.Wall,
	})
	n.Gateway = port.New(port.Config{Backend: n, Hub: n.Hub, Metrics: n.Metrics, Logger: logger, Peers: n})
	handlers, buffer := 4, 32<<10 // tests start thousands of nodes, so these are small
	if _, isBenchmark := tb.(*testing.B); isBenchmark {
		handlers, buffer = 0, 1<<20
	}
	n.server = grpcserver.NewServer(grpcserver.ServerConfig{
		Verifier: n.Verifier, Metrics: n.Metrics, Logger: logger, MaxMessage: c.cfg.MaxMessage, EndStreams: n.Hub.Shutdown, Budget: c.cfg.Budget, MaxWaitingBytes: c.cfg.MaxWaitingBytes,
		WaitCaughtUp: func(context.Context) { n.CatchUpWaits.Add(1) }, HandlerGoroutines: handlers,
	})
	rpc.New(rpc.Config{
		Backend: n, Hub: n.Hub, Metrics: n.Metrics, Logger: logger, MaxMessage: c.cfg.MaxMessage,
		RegisterTimeout: c.cfg.RegisterTimeout, MaxAwaitedRuns: c.cfg.MaxAwaitedRuns,
		Tickets: c.Tickets(), Ports: n.Gateway,
		Leading: func() bool { return n == c.Nodes[0] },
	}).Register(n.server)
	if c.cfg.Services != nil {
		c.cfg.Services(n, n.server)
	}
	n.listener = bufconn.Listen(buffer)
	served := make(chan error, 1)
	go func() { served <- n.server.Serve(n.Connections.Listener(n.listener)) }()
	tb.Cleanup(func() {
		c.SetLeader(true)
		n.Stop()
		if err := <-served; err != nil {
			tb.Error(err)
		}
		ctx, cancel := context.WithTimeout(context.Background(), Timeout)
		defer cancel()
		if err := n.Hub.Close(ctx); err != nil {
			tb.Error(err)
		}
	})
	return n
}

// Stop stops the node's server, as a node does when it shuts down.
func (n *Node) Stop() {
	ctx, cancel := context.WithTimeout(context.Background(), Timeout)
	defer cancel()
	n.Gateway.Stop()
	n.server.Stop(ctx)
}

// RelayNodes implements [port.Peers].
func (n *Node) RelayNodes() (names []string) {
	for _, other := range n.cluster.Nodes {
		if other != n {
			names = append(names, string(other.name))
		}
	}
	return names
}

// DialRelay implements [port.Peers].
func (n *Node) DialRelay(_ context.Context, name string) (net.Conn, error) {
	for _, other := range n.cluster.Nodes {
		if string(other.name) == name && !other.IsUnreachable.Load() {
			ours, its := net.Pipe()
			go other.Gateway.ServeRelay(its) //nolint:contextcheck // the connection outlasts its dial
			return ours, nil
		}
	}
	return nil, fmt.Errorf("node %q is unreachable", name)
}

// HeartbeatCount returns how often the node was told that a worker is alive.
func (n *Node) HeartbeatCount(w state.WorkerID) int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.heartbeats[w]
}

// Token issues a token for the cluster's tenant. It is valid for an hour.
func (n *Node) Token(tb testing.TB, role auth.Role) string {
	tb.Helper()
	return n.TokenOf(tb, n.cluster.Tenant, role)
}

// TokenOf issues a token for the given tenant. It is valid for an hour.
func (n *Node) TokenOf(tb testing.TB, tenant state.TenantID, role auth.Role) string {
	tb.Helper()
	token, err := auth.Issue(n.View(), nil, auth.Grant{
		Tenant: tenant, Role: role, ServerURL: "http://limpet.test:8888", GRPCAddress: "limpet.test:7077",
		Issued: n.cluster.Wall(), TTL: time.Hour,
	})
	if err != nil {
		tb.Fatal(err)
	}
	return token
}

// Connect opens a connection in memory to the node's gRPC port.
func (n *Node) Connect(ctx context.Context) (net.Conn, error) { return n.listener.DialContext(ctx) }

// Dial connects to the node. If token is "", calls have no token.
func (n *Node) Dial(tb testing.TB, token string, opts ...grpc.DialOption) *grpc.ClientConn {
	tb.Helper()
	opts = append([]grpc.DialOption{
		grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return n.Connect(ctx) }),
	}, opts...)
	if token != "" {
		opts = append(opts, grpc.WithPerRPCCredentials(bearerToken(token)))
	}
	conn, err := grpc.NewClient("passthrough:///"+string(n.name), opts...)
	if err != nil {
		tb.Fatal(err)
	}
	tb.Cleanup(func() { _ = conn.Close() })
	return conn
}

// bearerToken sends a token with every call, as the SDKs do.
type bearerToken string

// GetRequestMetadata implements the interface PerRPCCredentials of gRPC.
func (b bearerToken) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(b)}, nil
}

// RequireTransportSecurity allows connections without TLS, because they do not leave the memory of the test.
func (b bearerToken) RequireTransportSecurity() bool { return false }

// Name implements [clusterapi.Backend].
func (n *Node) Name() state.NodeID { return n.name }

// Incarnation implements [clusterapi.Backend].
func (n *Node) Incarnation() string { return n.incarnation }

// View implements [clusterapi.Backend].
func (n *Node) View() state.View {
	view := n.cluster.View()
	n.mu.Lock()
	if n.backlog != nil {
		view = n.backlog.view
	}
	n.readsLeft--
	between := n.betweenReads
	if n.readsLeft != 0 {
		between = nil
	}
	n.mu.Unlock()
	if between != nil {
		between()
	}
	return view
}

// CallBetweenReads calls between once, after the node has read the state for the number-th time from now on, and before
// it uses the result. So a test can change the state between two reads of a call.
func (n *Node) CallBetweenReads(number int, between func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.readsLeft, n.betweenReads = number, between
}

// WaitReady waits until the node's server is running. A server must not be stopped before it has started.
func (n *Node) WaitReady(tb testing.TB) {
	tb.Helper()
	conn, ctx := n.Dial(tb, ""), Context(tb)
	conn.Connect()
	for state := conn.GetState(); state != connectivity.Ready; state = conn.GetState() {
		if !conn.WaitForStateChange(ctx, state) {
			tb.Fatalf("the server of node %s does not start: the connection is %s", n.name, state)
		}
	}
}

// Server returns the node's server, for code that makes calls within the process.
func (n *Node) Server() *grpcserver.Server { return n.server }

// Wall implements [metrics.Node].
func (n *Node) Wall() time.Time { return n.cluster.Wall() }

// Standing implements the interfaces Node of the dashboard and of the metrics. The first node is always the leader.
func (n *Node) Standing() clusterapi.Standing {
	all := max(1, len(n.cluster.Nodes))
	return clusterapi.Standing{Leader: "n1", Term: 1, Voters: all, Alive: all, Quorum: true}
}

// Ready implements [metrics.Node].
func (n *Node) Ready() (ok bool, reason string) { return true, "" }

// Load implements [metrics.Node]. It returns no load.
func (n *Node) Load() clusterapi.Load { return clusterapi.Load{} }

// WorkerGossip implements [metrics.Node]. The test cluster has no gossip.
func (n *Node) WorkerGossip() clusterapi.WorkerGossip { return clusterapi.WorkerGossip{} }

// HistoryStats implements [metrics.Node]. The test cluster has no files.
func (n *Node) HistoryStats() clusterapi.HistoryStats { return clusterapi.HistoryStats{} }

// DiskHealth implements [metrics.Node]. The test cluster has no Raft log.
func (n *Node) DiskHealth() clusterapi.DiskHealth { return clusterapi.DiskHealth{} }

// Limits returns no limits.
func (n *Node) Limits() []fsm.LimitUse { return nil }

// DiskSpace returns 0, because the node has no disk.
func (n *Node) DiskSpace() (free, size uint64) { return 0, 0 }

// Ports implements [metrics.Node]. The test cluster has no network ports.
func (n *Node) Ports() clusterapi.Ports { return clusterapi.Ports{} }

// Storage returns nil, because the node has no files.
func (n *Node) Storage() *limpetv1.NodeStorage { return nil }

// ReadValues implements [clusterapi.Backend].
func (n *Node) ReadValues(context.Context) (clusterapi.ValueReader, error) {
	return memvalues.Reader{Store: &n.cluster.values, State: n.View()}, nil
}

// ProposeWithin implements [clusterapi.Backend].
func (n *Node) ProposeWithin(ctx context.Context, timeout time.Duration, cmd fsm.Command) (fsm.Result, error) {
	if n.cluster.View().Level() < state.NewestLevel { // the results of the expressions may need a feature
		if err := n.cluster.evaluator.FillWithin(ctx, n.cluster.View, cmd); err != nil {
			return fsm.Result{}, err
		}
	}
	if no := n.CheckFeature(fsm.FeatureOf(cmd)); no != nil {
		return fsm.Result{Refusal: no}, nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	res, err := n.cluster.propose(ctx, cmd)
	if err == nil {
		n.CatchUp()
	}
	return res, err
}

// OldNode is the name of the node that delays the upgrade of a cluster with an older [Config.Level].
const OldNode = "old-node"

// CheckFeature implements [clusterapi.Backend].
func (n *Node) CheckFeature(f feature.Feature) *fsm.Refusal {
	if f.Level() <= int(n.cluster.cfg.Level) { // the usual case needs no view, so tests don't count its allocations
		return nil
	}
	view := n.View()
	if view.Has(f) {
		return nil
	}
	return clusterapi.RefuseFeature(f, view.Level(), []clusterapi.OldNode{{Name: OldNode, Version: "v1.2.2"}})
}

// RecordHeartbeat implements [clusterapi.Backend].
func (n *Node) RecordHeartbeat(w state.WorkerID) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.heartbeats[w]++
}

// Barrier implements [clusterapi.Backend].
func (n *Node) Barrier(ctx context.Context) error {
	err := n.cluster.awaitLeader(ctx)
	if err == nil {
		n.CatchUp()
	}
	return err
}

// ClusterStatus implements [clusterapi.Backend].
func (n *Node) ClusterStatus(_ context.Context, detail clusterapi.StatusDetail) (clusterapi.ClusterStatus, error) {
	view := n.View()
	out := clusterapi.ClusterStatus{ClusterID: view.ClusterID(), Leader: n.cluster.Nodes[0].name}
	for i, node := range n.cluster.Nodes {
		state := "follower"
		if i == 0 {
			state = "leader"
		}
		out.Nodes = append(out.Nodes, clusterapi.NodeStatus{
			Name: node.name, State: state, Voter: true, Gossip: "alive", Version: "test", Term: 1, Seq: view.Seq(),
			Workers: len(node.Hub.Sessions()),
		})
		if node.IsUnreachable.Load() {
			out.Nodes[i].State, out.Nodes[i].Error = "unreachable", "connection refused"
		}
		if detail == clusterapi.WithHashes {
			out.Nodes[i].StateHash = fmt.Sprintf("%016x", view.Hash())
		}
	}
	return out, nil
}

// RemoveNode implements [clusterapi.Backend]. It always fails.
func (n *Node) RemoveNode(_ context.Context, name state.NodeID, _ bool) error {
	return fmt.Errorf("remove node %q: the test cluster has a fixed list of nodes", name)
}

// TransferLeadership implements [clusterapi.Backend]. It always fails.
func (n *Node) TransferLeadership(context.Context) error {
	return fmt.Errorf("transfer leadership from %q: the test cluster has no elections", n.name)
}

// Tickets returns the settings with which the nodes create tickets.
func (c *Cluster) Tickets() class.TicketConfig {
	return class.TicketConfig{URL: "http://limpet.test:8889", PortDomain: "ports.test", Now: c.Wall}
}
