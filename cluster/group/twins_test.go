package group

import (
	"context"
	"crypto/rand"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/propose"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// memoryStreamLayer connects the Raft library of one server with the other server, by a network in memory.
type memoryStreamLayer struct {
	name     string
	peers    map[raft.ServerAddress]*memoryStreamLayer
	incoming chan net.Conn
	closed   chan struct{}

	mu    sync.Mutex
	conns []net.Conn
	// transfersToLose is the number of future requests to take over the leadership that will get lost.
	transfersToLose int
}

// outgoingConn is a connection that a server has opened. It can lose requests, see transfersToLose.
type outgoingConn struct {
	net.Conn

	openedBy *memoryStreamLayer
}

// Write implements net.Conn. Raft writes each request at once, and its first byte is its type. Type 3 asks the receiver
// to take over the leadership.
func (o outgoingConn) Write(request []byte) (int, error) {
	o.openedBy.mu.Lock()
	lost := request[0] == 3 && o.openedBy.transfersToLose > 0
	if lost {
		o.openedBy.transfersToLose--
	}
	o.openedBy.mu.Unlock()
	if lost {
		return 0, net.ErrClosed
	}
	return o.Conn.Write(request)
}

// Network and String implement net.Addr.
func (*memoryStreamLayer) Network() string  { return "memory" }
func (w *memoryStreamLayer) String() string { return w.name }

// Addr implements net.Listener.
func (w *memoryStreamLayer) Addr() net.Addr { return w }

func (w *memoryStreamLayer) trackConn(c net.Conn) net.Conn {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.conns = append(w.conns, c)
	return c
}

// Accept implements net.Listener.
func (w *memoryStreamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-w.incoming:
		return w.trackConn(c), nil
	case <-w.closed:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. All connections end with it.
func (w *memoryStreamLayer) Close() error {
	close(w.closed)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		_ = c.Close()
	}
	return nil
}

// Dial implements raft.StreamLayer.
func (w *memoryStreamLayer) Dial(to raft.ServerAddress, _ time.Duration) (net.Conn, error) {
	here, there := net.Pipe()
	other := w.peers[to]
	select {
	case other.incoming <- there:
		return outgoingConn{w.trackConn(here), w}, nil
	case <-other.closed:
		return nil, net.ErrClosed
	}
}

// pairedServer is one of the two servers of a Raft group, with its connection to the other one.
type pairedServer struct {
	*Group

	streamLayer *memoryStreamLayer
	mu          sync.Mutex
	hostCalls   []string // callbacks about leadership that the group has called
}

func (w *pairedServer) recordHostCall(what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.hostCalls = append(w.hostCalls, what)
}

// newServerPair opens the two servers of a Raft group, in virtual time. The first one is the leader.
func newServerPair(t *testing.T, change func(*Config)) (first, second *pairedServer) {
	t.Helper()
	ends, both := map[raft.ServerAddress]*memoryStreamLayer{}, []*pairedServer{{}, {}}
	names := []string{"a", "b"}
	for i, name := range names {
		both[i].streamLayer = &memoryStreamLayer{name: name, peers: ends, incoming: make(chan net.Conn), closed: make(chan struct{})}
		ends[raft.ServerAddress(name)] = both[i].streamLayer
	}
	for i, name := range names {
		own, other := both[i], both[1-i]
		inner := raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{Stream: ends[raft.ServerAddress(name)], MaxPool: 1, Timeout: time.Second, Logger: hclog.NewNullLogger()})
		own.Group = openGroup(t, name, inner, func(cfg *Config) {
			cfg.Lead = func(*propose.Proposer) []func(context.Context) error {
				own.recordHostCall("leads")
				return nil
			}
			cfg.LeadershipEnded = func() { own.recordHostCall("deposed") }
			cfg.AskReadIndex = func(ctx context.Context) (state.Instant, error) {
				return AskReadIndex(ctx, 0, func(ctx context.Context, _ *limpetv1.PeerFrame) (*limpetv1.PeerFrame, error) {
					return other.AnswerReadIndex(ctx), nil
				})
			}
			if change != nil {
				change(cfg)
			}
		})
		if own.Configuration().HasState() {
			t.Error("a new server has a state")
		}
	}
	first, second = both[0], both[1]
	if err := first.Configuration().Bootstrap(t.Context(), []raft.Server{{ID: "a", Address: "a"}}); err != nil {
		t.Fatal(err)
	}
	await(t, first.Leads)
	if err := first.Configuration().AddVoter(t.Context(), "b", "b"); err != nil {
		t.Fatal(err)
	}
	apply(t, first.Group, clustertest.Bootstrap())
	return first, second
}

func hasWorker(g *pairedServer, worker int) bool {
	_, ok := g.View().Worker(clustertest.WorkerID(worker))
	return ok
}

func TestFollowerReadSeesCommittedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newServerPair(t, nil)
		for i := range 10 {
			apply(t, leader.Group, clustertest.RegisterWorker(i))
			if err := follower.Barrier(t.Context()); err != nil || !hasWorker(follower, i) {
				t.Errorf("read after the commit of worker %d: got %v, worker found: %v", i, err, hasWorker(follower, i))
			}
		}
		if _, err := follower.ReadIndex(t.Context()); !errors.Is(err, clusterapi.ErrNotLeader) || !follower.Configuration().HasState() {
			t.Errorf("read index of a follower: got %v, want ErrNotLeader", err)
		}
	})
}

// The leader answers with the cluster time of an entry, or with an error. A leader with an older build doesn't support
// the request.
func TestAskReadIndex(t *testing.T) {
	answer := func(a *limpetv1.ReadIndexAnswer) *limpetv1.PeerFrame {
		return &limpetv1.PeerFrame{Body: &limpetv1.PeerFrame_ReadIndexAnswer{ReadIndexAnswer: a}}
	}
	for _, c := range []struct {
		frame *limpetv1.PeerFrame
		err   error
		want  state.Instant
		wrong error
	}{
		{answer(&limpetv1.ReadIndexAnswer{Instant: 7}), nil, 7, nil},
		{answer(&limpetv1.ReadIndexAnswer{Error: "this node does not lead"}), nil, 0, errors.New("this node does not lead")},
		{&limpetv1.PeerFrame{}, nil, 0, errOldLeader},
		{nil, io.ErrUnexpectedEOF, 0, io.ErrUnexpectedEOF},
	} {
		got, err := AskReadIndex(t.Context(), 3, func(_ context.Context, f *limpetv1.PeerFrame) (*limpetv1.PeerFrame, error) {
			if f.GetGroup() != 3 {
				t.Errorf("got a request for group %d, want 3", f.GetGroup())
			}
			return c.frame, c.err
		})
		fromLeader := err != nil && err.Error() == c.frame.GetReadIndexAnswer().GetError() // only the text crosses the network
		if got != c.want || (!errors.Is(err, c.wrong) && !fromLeader) {
			t.Errorf("%v, %v: got %d, %v; want %d, %v", c.frame, c.err, got, err, c.want, c.wrong)
		}
	}
}

func TestLeadershipGoesToTheOtherServerAndBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newServerPair(t, nil)
		for i := range 4 {
			if err := from.HandOver(t.Context()); err != nil {
				t.Fatal(err)
			}
			await(t, to.Leads)
			apply(t, to.Group, clustertest.RegisterWorker(i))
			await(t, func() bool { return hasWorker(from, i) && !from.Leads() })
			from, to = to, from
		}
		for _, w := range []*pairedServer{from, to} {
			w.mu.Lock()
			if want := []string{"leads", "deposed", "leads", "deposed", "leads"}; !slices.Equal(w.hostCalls, want[:len(w.hostCalls)]) || len(w.hostCalls) < 4 {
				t.Errorf("%s: got notifications %q", w.cfg.Name, w.hostCalls)
			}
			w.mu.Unlock()
		}
	})
}

// On a busy machine, a request to take over the leadership can get lost. The leader must send it again.
func TestLeadershipIsHandedOverAlthoughRequestsGetLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newServerPair(t, nil)
		from.streamLayer.mu.Lock()
		from.streamLayer.transfersToLose = 3
		from.streamLayer.mu.Unlock()
		if err := from.HandOver(t.Context()); err != nil {
			t.Fatal(err)
		}
		await(t, to.Leads)
	})
}

// A server that was removed must work without a restart when it is added again.
func TestALeaderThatRemovedItselfMayBeAddedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		out, stays := newServerPair(t, nil)
		if err := out.Configuration().Remove(t.Context(), "a"); err != nil {
			t.Fatal(err)
		}
		await(t, stays.Leads)
		apply(t, stays.Group, clustertest.RegisterWorker(1))
		if err := stays.Configuration().AddVoter(t.Context(), "a", "a"); err != nil {
			t.Fatal(err)
		}
		await(t, func() bool { return hasWorker(out, 1) })
	})
}

// If another server had a vote while the state is replaced, it could become leader with the old state.
func TestReplaceRequiresOnlyVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newServerPair(t, nil)
		next := func(now state.View) (state.View, error) {
			m := fsm.Fork(now)
			m.Apply(&fsm.Entry{Stamp: state.Stamp{Instant: now.Now() + 1}, Commands: []fsm.Command{clustertest.RegisterWorker(9)}})
			return m.View(), nil
		}
		replace := func() error {
			begin, err := leader.PauseProposals(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			err = leader.Replace(t.Context(), t.TempDir(), next)
			if time.Sleep(time.Second); leader.Leads() {
				t.Error("the leader's duties continue while proposals are paused")
			}
			begin()
			await(t, leader.Leads)
			return err
		}
		if err := replace(); err == nil || !strings.Contains(err.Error(), `"b"`) || hasWorker(leader, 9) {
			t.Errorf("with another voter: got %v, replaced state: %v", err, hasWorker(leader, 9))
		}
		if err := leader.Configuration().Demote(t.Context(), "b"); err != nil {
			t.Fatal(err)
		}
		if err := replace(); err != nil || !hasWorker(leader, 9) {
			t.Errorf("as the only voter: got %v, replaced state: %v", err, hasWorker(leader, 9))
		}
		apply(t, leader.Group, clustertest.RegisterWorker(10))
		await(t, func() bool { return hasWorker(follower, 9) && hasWorker(follower, 10) })
		if _, err := follower.PauseProposals(t.Context()); !errors.Is(err, clusterapi.ErrNotLeader) {
			t.Errorf("pause proposals on a follower: got %v, want ErrNotLeader", err)
		}
	})
}

// Each server takes its own snapshots. After a snapshot, it keeps the configured number of older log entries.
func TestSnapshotAfterThreshold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const threshold, trailingLogs = 100, 70
		leader, _ := newServerPair(t, func(cfg *Config) {
			cfg.Raft.SnapshotInterval, cfg.Raft.SnapshotThreshold, cfg.Raft.TrailingLogs = time.Second, threshold, trailingLogs
			cfg.Raft.TrailingBytes = 1 << 20
		})
		add := func(from, to int) {
			for i := from; i < to; i++ {
				apply(t, leader.Group, clustertest.RegisterWorker(i))
			}
			time.Sleep(5 * time.Second)
		}
		add(0, threshold-2) // one entry less than the threshold, because the log already contains the first command of the cluster
		if at := leader.latestSnapshot().Index; at != 0 {
			t.Errorf("got a snapshot at entry %d, want none yet", at)
		}
		add(threshold-2, 2*threshold)
		first, err := leader.cfg.Store.Logs.FirstIndex()
		if at := leader.latestSnapshot().Index; at < threshold || err != nil || first != at+1-trailingLogs {
			t.Errorf("got the latest snapshot at entry %d and the start of the log at %d, %v", at, first, err)
		}
		if c := leader.raft.ReloadableConfig(); c.HeartbeatTimeout != leader.cfg.Raft.Heartbeat || c.ElectionTimeout != leader.cfg.Raft.Election {
			t.Errorf("got Raft settings %+v, want the configured timeouts", c)
		}
	})
}

// Raft itself limits only the number of entries that stay in the log after a snapshot. With large entries, the log
// could need many gigabytes.
func TestLogSizeIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, count = 32 << 10, 200
		leader, follower := newServerPair(t, func(cfg *Config) {
			cfg.Raft.SnapshotInterval, cfg.Raft.SnapshotThreshold, cfg.Raft.TrailingLogs, cfg.Raft.TrailingBytes = time.Second, 1<<20, 4096, 2<<20
		})
		for range count {
			payload := make([]byte, size)
			_, _ = rand.Read(payload)
			// The tenant does not exist, so the entry adds nothing to the state.
			apply(t, leader.Group, &limpetv1.Command{Kind: &limpetv1.Command_PushEvents{PushEvents: &limpetv1.PushEvents{
				TenantId: "none", Events: []*limpetv1.Event{{Key: "k", Payload: payload}},
			}}})
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(5 * time.Second)
		for name, g := range map[string]*pairedServer{"leader": leader, "follower": follower} {
			logs := g.cfg.Store.Logs
			first, err := logs.FirstIndex()
			last, err2 := logs.LastIndex()
			if err := errors.Join(err, err2); err != nil {
				t.Fatal(err)
			}
			stored := 0
			for i := first; i <= last; i++ {
				var l raft.Log
				if err := logs.GetLog(i, &l); err != nil {
					t.Fatal(err)
				}
				stored += len(l.Data)
			}
			// The limit is TrailingBytes for the entries before the latest snapshot, and 1.5 MiB for the entries that
			// arrive before the next one.
			if limit := 2<<20 + 3<<19; stored > limit || last-first+1 < 64 {
				t.Errorf("the log of the %s has entries %d to %d with %d bytes, want at least 64 entries and at most %d bytes", name, first, last, stored, limit)
			}
		}
	})
}

// Times in the state come from the leader's wall clock. Group.Wall must return the same clock on all nodes, so that
// times can be compared.
func TestWallFollowsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := newServerPair(t, func(cfg *Config) {
			if cfg.Name == "a" {
				cfg.Wall = func() time.Time { return time.Now().Add(time.Hour) }
			}
		})
		time.Sleep(time.Minute)
		for _, w := range []*pairedServer{leader, follower} {
			if ahead := time.Until(w.Wall()); ahead > time.Hour || ahead < time.Hour-time.Second {
				t.Errorf("%s: got a wall clock that is %v ahead, want 1h", w.cfg.Name, ahead)
			}
		}
	})
}

// If there is no leader, a read must return an error that says so.
func TestReadFailsWithoutLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		closed := make(chan struct{})
		g := &Group{cfg: *testConfig(t)}
		g.cfg.Closed = closed
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := g.Barrier(ctx); !errors.Is(err, clusterapi.ErrUnavailable) || !errors.Is(err, clusterapi.ErrNotLeader) || ctx.Err() == nil {
			t.Errorf("without a leader: got %v, want ErrUnavailable and ErrNotLeader", err)
		}
		time.AfterFunc(time.Minute, func() { close(closed) })
		if err := g.Barrier(t.Context()); !errors.Is(err, clusterapi.ErrClosed) {
			t.Errorf("closed node: got %v, want ErrClosed", err)
		}
	})
}
