package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/goleak"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/seam"
)

// maxWait limits how long tests wait for an expected state. It is long because the machine may be busy.
const maxWait = 2 * time.Minute

// TestMain checks that no test leaves a goroutine behind, except for two known cases: memberlist doesn't wait for its
// own probes at Shutdown, and Await leaves a goroutine behind if Raft never completes a future because of its shutdown.
func TestMain(m *testing.M) {
	goleak.VerifyTestMain(m,
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).triggerFunc"),
		goleak.IgnoreAnyFunction("github.com/limpet-dev/limpet/cluster/group.Await.func1"))
}

var testKey = []byte("0123456789abcdef0123456789abcdef")

// testCluster is a cluster of real nodes in this process.
type testCluster struct {
	t            testing.TB
	names        []string
	dirs         map[string]string
	peerAddrs    map[string]string // fixed, so that a node can restart at the same address
	gossipAddrs  map[string]string
	nodes        map[string]*Node
	changeConfig func(*Config)
}

func newTestCluster(tb testing.TB, size int, tweak func(*Config)) *testCluster {
	tb.Helper()
	b := &testCluster{
		t: tb, dirs: map[string]string{}, peerAddrs: map[string]string{}, gossipAddrs: map[string]string{},
		nodes: map[string]*Node{}, changeConfig: tweak,
	}
	for i := range size {
		name := fmt.Sprintf("node-%d", i+1)
		b.names = append(b.names, name)
		b.dirs[name], b.peerAddrs[name], b.gossipAddrs[name] = tb.TempDir(), freeAddr(tb), freeAddr(tb)
	}
	tb.Cleanup(func() {
		for _, n := range b.nodes {
			if err := n.shutdown(); err != nil {
				tb.Errorf("stop %s: %v", n.Name(), err)
			}
		}
	})
	return b
}

var (
	portAttempts    atomic.Uint32           // number of ports that freeAddr has tried
	firstPortOffset = rand.Uint32N(1 << 20) // random, so that parallel test processes use different ports
)

// freeAddr returns an address with a port that is free for TCP and UDP. It never returns the same port twice, because
// nodes may open their ports later. It avoids the ports that the system uses for outgoing connections.
func freeAddr(tb testing.TB) string {
	tb.Helper()
	const first, end, tries = 10000, 32000, 50
	for range tries {
		addr := net.JoinHostPort("127.0.0.1", strconv.Itoa(first+int((firstPortOffset+portAttempts.Add(1))%(end-first))))
		ln, err := net.Listen("tcp", addr)
		if err != nil {
			continue
		}
		pc, err := net.ListenPacket("udp", addr)
		_ = ln.Close()
		if err == nil {
			_ = pc.Close()
			return addr
		}
	}
	tb.Fatal("no free port")
	return ""
}

func (b *testCluster) config(name string) Config {
	cfg := DefaultConfig()
	cfg.Name, cfg.DataDir = name, b.dirs[name]
	cfg.PeerListen, cfg.GossipListen = b.peerAddrs[name], b.gossipAddrs[name]
	cfg.BootstrapExpect, cfg.ClusterKey, cfg.Version = len(b.names), testKey, "test"
	for _, other := range b.names {
		if other != name {
			cfg.Join = append(cfg.Join, b.gossipAddrs[other])
		}
	}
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
	if err := n.shutdown(); err != nil {
		b.t.Fatalf("kill %s: %v", name, err)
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
	end := time.Now().Add(limit)
	for {
		err := check()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			b.t.Fatalf("after %v: %v", limit, err)
		}
		time.Sleep(20 * time.Millisecond)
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

func (b *testCluster) status() seam.ClusterStatus {
	b.t.Helper()
	for _, n := range b.nodes {
		s, err := n.ClusterStatus(b.t.Context(), seam.WithHashes)
		if err != nil {
			b.t.Fatal(err)
		}
		return s
	}
	b.t.Fatal("no node")
	return seam.ClusterStatus{}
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
	ctx, cancel := context.WithTimeout(tb.Context(), maxWait)
	defer cancel()
	r, err := n.Propose(ctx, cmd)
	if err != nil {
		tb.Fatalf("propose at %s: %v", n.Name(), err)
	}
	return r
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
