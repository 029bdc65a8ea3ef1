package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

const (
	// delay is how long each message takes from one node to another.
	delay = time.Millisecond
	// pollInterval is how often tests look for an expected state.
	pollInterval = 20 * time.Millisecond
	// maxWait limits how long tests wait for an expected state, in virtual time.
	maxWait = 30 * time.Second
	// maxRealWait replaces maxWait in real time. It is long because the machine may be busy.
	maxRealWait = 2 * time.Minute
	// memberlistStopTime is how long the goroutines of memberlist continue after a shutdown.
	memberlistStopTime = 15 * time.Second
)

// TestMain checks that no test leaves a goroutine behind, except for two known cases: memberlist doesn't wait for its
// own probes at Shutdown, and Await leaves a goroutine behind if Raft never completes a future because of its shutdown.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m,
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).triggerFunc"),
		goleak.IgnoreAnyFunction("github.com/limpet-dev/limpet/cluster/group.Await.func1"))
}

var testKey = []byte("0123456789abcdef0123456789abcdef")

// testCluster is a cluster of real nodes in this process, with their files on disk.
type testCluster struct {
	t            testing.TB
	names        []string
	dirs         map[string]string
	nodes        map[string]*Node
	changeConfig func(*Config)

	// The other fields are nil if the nodes use real sockets and real time.
	network   *nettest.Network
	endpoints map[string]*nettest.Endpoint
	peerPorts map[string]string
}

// newTestCluster returns a cluster on a network in memory. The test must run in virtual time. tweak changes the
// configuration at each start of a node, and may be nil.
func newTestCluster(tb testing.TB, size int, tweak func(*Config)) *testCluster {
	tb.Helper()
	testkit.RequireVirtualTime(tb)
	b := newLoopbackCluster(tb, size, tweak)
	b.network = nettest.New(rand.New(rand.NewPCG(1, 1)), nettest.Quality{Delay: delay})
	b.endpoints, b.peerPorts = map[string]*nettest.Endpoint{}, map[string]string{}
	for _, name := range b.names {
		b.endpoints[name], b.peerPorts[name] = b.network.NewNodeEndpoint(hostOf(name)), "7078"
	}
	return b
}

// startTestCluster is like newTestCluster, but also starts all nodes and waits until they are ready.
func startTestCluster(tb testing.TB, size int, tweak func(*Config)) *testCluster {
	tb.Helper()
	b := newTestCluster(tb, size, tweak)
	b.start(b.names...)
	b.awaitReady()
	return b
}

// newLoopbackCluster returns a cluster with real sockets, for tests in real time. The system chooses new ports at each
// start of a node.
func newLoopbackCluster(tb testing.TB, size int, tweak func(*Config)) *testCluster {
	tb.Helper()
	b := &testCluster{t: tb, dirs: map[string]string{}, nodes: map[string]*Node{}, changeConfig: tweak}
	for i := range size {
		name := fmt.Sprintf("node-%d", i+1)
		b.names = append(b.names, name)
		b.dirs[name] = tb.TempDir()
	}
	tb.Cleanup(func() {
		for name := range b.nodes {
			b.kill(name)
		}
		if b.network != nil {
			time.Sleep(memberlistStopTime)
		}
	})
	return b
}

// hostOf returns the name of a node's host in the network.
func hostOf(name string) string { return "n" + strings.TrimPrefix(name, "node-") }

func (b *testCluster) peerAddr(name string) string {
	return b.network.AddrOf(hostOf(name), b.peerPorts[name])
}

func (b *testCluster) gossipAddr(name string) string {
	return b.network.AddrOf(hostOf(name), nettest.GossipPort)
}

// settle waits until the nodes have done everything that needs no time. It does nothing in real time.
func (b *testCluster) settle() {
	if b.network != nil {
		synctest.Wait()
	}
}

// setAddresses sets the addresses on which a node listens, and the addresses of the nodes that it joins.
func (b *testCluster) setAddresses(cfg *Config) {
	if b.network == nil {
		cfg.PeerListen, cfg.GossipListen = "127.0.0.1:0", "127.0.0.1:0"
		cfg.Dev = true // the first node knows no other one
		for _, n := range b.nodes {
			cfg.Join = append(cfg.Join, n.GossipAddr())
		}
		return
	}
	cfg.Network, cfg.PeerListen, cfg.GossipListen = b.endpoints[cfg.Name], b.peerAddr(cfg.Name), b.gossipAddr(cfg.Name)
	for _, other := range b.names {
		if other != cfg.Name {
			cfg.Join = append(cfg.Join, b.gossipAddr(other))
		}
	}
}

func (b *testCluster) config(name string) Config {
	cfg := DefaultConfig()
	cfg.Name, cfg.DataDir = name, b.dirs[name]
	b.setAddresses(&cfg)
	cfg.BootstrapExpect, cfg.ClusterKey, cfg.Version = len(b.names), testKey, "test"
	cfg.BootstrapCommand = clustertest.Bootstrap
	cfg.Fatal = func(err error) { b.t.Errorf("%s: %v", name, err) }
	level := hclog.Off
	if text := os.Getenv("CLUSTER_TEST_LOG"); text != "" {
		level = hclog.LevelFromString(text)
	}
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Name: name, Level: level})
	checkStates(b.t, &cfg)
	if b.changeConfig != nil {
		b.changeConfig(&cfg)
	}
	return cfg
}

func (b *testCluster) start(names ...string) {
	b.t.Helper()
	for _, name := range names {
		n, err := Open(b.t.Context(), b.config(name))
		if err != nil {
			b.t.Fatal(err)
		}
		b.nodes[name] = n
	}
}

// kill stops a node without transferring the leadership or telling other nodes.
func (b *testCluster) kill(name string) {
	b.t.Helper()
	n := b.nodes[name]
	delete(b.nodes, name)
	b.stop(n)
}

// stop is like kill, for a node that is no longer in b.nodes. A second call does nothing.
func (b *testCluster) stop(n *Node) {
	b.t.Helper()
	b.settle() // if Raft shuts down while it has work, it leaves some futures unanswered, and their goroutines never end
	if err := n.Kill(); err != nil {
		b.t.Errorf("kill %s: %v", n.Name(), err)
	}
}

func (b *testCluster) awaitReady() {
	b.t.Helper()
	for name, n := range b.nodes {
		b.await(maxWait, func() error {
			if ok, why := n.Ready(); !ok {
				return fmt.Errorf("%s is not ready: %s", name, why)
			}
			return nil
		})
	}
}

// await repeats check until it returns no error. The test fails if that takes longer than limit.
func (b *testCluster) await(limit time.Duration, check func() error) {
	b.t.Helper()
	if b.network == nil {
		limit = maxRealWait
	}
	end := time.Now().Add(limit)
	for {
		b.settle()
		err := check()
		if err == nil {
			b.settle() // check may have taken time, and have returned at the very moment of the change
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("after %v: %v", limit, err)
		}
		time.Sleep(pollInterval)
	}
}

// leader waits until a node is the leader, and returns it.
func (b *testCluster) leader() *Node {
	b.t.Helper()
	var found *Node
	b.await(maxWait, func() error {
		for _, n := range b.nodes {
			if n.leader.Load() != nil {
				found = n
				return nil
			}
		}
		return errors.New("no leader")
	})
	return found
}

func (b *testCluster) follower() *Node {
	b.t.Helper()
	leader := b.leader()
	for _, name := range b.names {
		if n := b.nodes[name]; n != nil && n != leader {
			return n
		}
	}
	b.t.Fatal("no follower")
	return nil
}

func (b *testCluster) status() clusterapi.ClusterStatus {
	b.t.Helper()
	for _, n := range b.nodes {
		s, err := n.ClusterStatus(b.t.Context(), clusterapi.WithHashes)
		if err != nil {
			b.t.Fatal(err)
		}
		return s
	}
	b.t.Fatal("no node")
	return clusterapi.ClusterStatus{}
}

// awaitEqualStates waits until size nodes have the same state.
func (b *testCluster) awaitEqualStates(size int) {
	b.t.Helper()
	b.await(maxWait, func() error {
		s := b.status()
		same := map[string]int{}
		for _, n := range s.Nodes {
			if n.Error == "" {
				same[fmt.Sprintf("%d/%s", n.Seq, n.StateHash)]++
			}
		}
		if len(same) != 1 {
			return fmt.Errorf("states differ: %+v", s.Nodes)
		}
		for _, count := range same {
			if count != size {
				return fmt.Errorf("%d of %d nodes answered: %+v", count, size, s.Nodes)
			}
		}
		return nil
	})
}

func mustPropose(tb testing.TB, n *Node, cmd fsm.Command) fsm.Result {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), maxRealWait)
	defer cancel()
	r, err := n.Propose(ctx, cmd)
	if err != nil {
		tb.Fatalf("propose at %s: %v", n.Name(), err)
	}
	return r
}

// mustApply proposes a command, and fails the test unless it takes effect. Any goroutine may call it.
func mustApply(tb testing.TB, n *Node, cmd fsm.Command) {
	tb.Helper()
	if r, err := n.ProposeWithin(tb.Context(), maxWait, cmd); err != nil || r.Refusal != nil {
		tb.Errorf("propose at %s: got error %v, refusal %v", n.Name(), err, r.Refusal)
	}
}

// mustCatchUp waits until a node has applied all committed entries.
func mustCatchUp(tb testing.TB, n *Node) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(tb.Context(), maxWait)
	defer cancel()
	if err := n.Barrier(ctx); err != nil {
		tb.Fatalf("barrier at %s: %v", n.Name(), err)
	}
}

func countWorkers(n *Node) int {
	count := 0
	for range n.View().Workers() {
		count++
	}
	return count
}

// fakeSink records the notifications about changes of the state.
type fakeSink struct {
	mu              sync.Mutex
	receivedEffects map[fsm.Effect]bool
	resets          int
}

func (s *fakeSink) Wake(effects []fsm.Effect) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.receivedEffects == nil {
		s.receivedEffects = map[fsm.Effect]bool{}
	}
	for _, e := range effects {
		s.receivedEffects[e] = true
	}
}

func (s *fakeSink) Reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.resets++
}

func (s *fakeSink) counts() (effectCount, resets int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.receivedEffects), s.resets
}

// asDecideFunc converts a function that makes all decisions in one call to the type of Config.Decide.
func asDecideFunc(decide func(*fsm.Draft)) func(*fsm.Draft, state.Cursor) state.Cursor {
	return func(d *fsm.Draft, _ state.Cursor) state.Cursor {
		decide(d)
		return state.Cursor{}
	}
}
