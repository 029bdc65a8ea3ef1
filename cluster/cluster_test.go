package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/cluster/peer"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestThreeNodesFormCluster(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		sinks := map[string]*fakeSink{}
		b := startTestCluster(t, 3, func(c *Config) {
			sinks[c.Name] = &fakeSink{}
			c.Sink = sinks[c.Name]
		})
		for i, name := range b.names {
			r := mustPropose(t, b.nodes[name], clustertest.RegisterWorker(i))
			if r.Refusal != nil {
				t.Fatalf("refused at %s: %v", name, r.Refusal)
			}
			if got, ok := b.nodes[name].View().Worker(clustertest.WorkerID(i)); !ok || got.ID != clustertest.WorkerID(i) {
				t.Errorf("%s answered before it applied the command", name)
			}
		}
		for _, name := range b.names {
			if err := b.nodes[name].Barrier(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := countWorkers(b.nodes[name]); got != 3 {
				t.Errorf("%s: got %d workers after a barrier, want 3", name, got)
			}
		}
		b.awaitEqualStates(3)
		leader := b.leader()
		for _, s := range leader.nodes.Others() { // wait until each follower has confirmed that it has all entries
			b.await(5*time.Second, func() error {
				last := leader.group.Raft().LastIndex()
				if missing, known := leader.transport.Behind(s.ID, last+1); !known || missing != 1 {
					return fmt.Errorf("the leader doesn't know that %s has all entries up to %d", s.ID, last)
				}
				return nil
			})
		}
		s := b.status()
		if s.ClusterID != "cluster-under-test" || string(s.Leader) != string(b.leader().Name()) {
			t.Errorf("got cluster %q and leader %q, want cluster-under-test and the current leader", s.ClusterID, s.Leader)
		}
		for _, n := range s.Nodes {
			if !n.Voter || n.Gossip != "alive" || n.Version != "test" || n.StateHash == "" || n.PeerAddr != b.peerAddr(string(n.Name)) {
				t.Errorf("status of %s: %+v", n.Name, n)
			}
		}
		b.await(5*time.Second, func() error {
			for name, sink := range sinks {
				if woken, _ := sink.counts(); woken == 0 {
					return fmt.Errorf("the sink of %s got no notification", name)
				}
			}
			return nil
		})
	})
}

func TestProposalsSurviveLeaderFailure(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, follower := b.leader(), b.follower()
		before := follower.View().Seq()
		const callers, each = 8, 25
		var all sync.WaitGroup
		errs := make(chan error, callers*each)
		for c := range callers {
			all.Go(func() {
				for i := range each {
					ctx, cancel := context.WithTimeout(t.Context(), maxWait)
					r, err := follower.Propose(ctx, clustertest.RegisterWorker(c*each+i))
					cancel()
					if err == nil && r.Refusal != nil {
						err = r.Refusal
					}
					errs <- err
				}
			})
		}
		time.Sleep(10 * delay) // some commands are done, some are on their way, and most are not sent yet
		b.kill(string(leader.Name()))
		all.Wait()
		close(errs)
		for err := range errs {
			if err != nil {
				t.Fatal(err)
			}
		}
		if got := countWorkers(follower); got != callers*each {
			t.Errorf("got %d workers, want %d", got, callers*each)
		}
		if err := follower.Barrier(t.Context()); err != nil {
			t.Fatal(err)
		}
		if seq := follower.View().Seq(); seq < before+callers*each {
			t.Errorf("seq rose from %d to %d with %d commands", before, seq, callers*each)
		}
		b.awaitEqualStates(2)
		b.start(string(leader.Name()))
		b.awaitReady()
		b.awaitEqualStates(3)
	})
}

func TestStateSurvivesRestartOfAllNodes(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for i := range 20 {
			mustPropose(t, b.nodes[b.names[i%3]], clustertest.RegisterWorker(i))
		}
		incarnation := b.nodes["node-1"].Incarnation()
		for _, name := range b.names {
			n := b.nodes[name]
			delete(b.nodes, name)
			if err := n.Close(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		b.start(b.names...)
		b.awaitReady()
		for _, n := range b.nodes {
			if err := n.Barrier(t.Context()); err != nil {
				t.Fatal(err)
			}
			if got := countWorkers(n); got != 20 {
				t.Errorf("%s: got %d workers, want 20", n.Name(), got)
			}
		}
		if got := b.nodes["node-1"].Incarnation(); got == incarnation || len(got) != 8 {
			t.Errorf("got incarnation %q after %q, want 8 other digits", got, incarnation)
		}
		b.awaitEqualStates(3)
	})
}

func TestNodeWithOldLogGetsSnapshot(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		sink := &fakeSink{}
		b := startTestCluster(t, 3, func(c *Config) {
			c.Raft.SnapshotThreshold, c.Raft.SnapshotInterval, c.Raft.TrailingLogs = 64, 100*time.Millisecond, 64
			c.Raft.KeepsLogForMembers = false
			if c.Name == "node-3" {
				c.Sink = sink
			}
		})
		b.kill("node-3")
		leader := b.leader()
		for i := range 300 { // each command waits for the previous one, so each gets its own log entry
			mustPropose(t, leader, clustertest.RegisterWorker(i))
		}
		b.await(10*time.Second, func() error {
			if first, err := leader.storage.Logs.FirstIndex(); err != nil || first < 100 {
				return fmt.Errorf("the log still starts at entry %d: %w", first, err)
			}
			return nil
		})
		_, before := sink.counts()
		b.start("node-3")
		b.awaitReady()
		b.awaitEqualStates(3)
		if got := countWorkers(b.nodes["node-3"]); got != 300 {
			t.Errorf("node-3: got %d workers, want 300", got)
		}
		b.await(5*time.Second, func() error {
			if _, resets := sink.counts(); resets == before {
				return errors.New("the sink was not reset")
			}
			return nil
		})
		mustPropose(t, b.nodes["node-3"], clustertest.RegisterWorker(300))
	})
}

func TestCallsFailAsUnavailableWithoutQuorum(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		isolated := make(chan bool, 8)
		b := startTestCluster(t, 3, func(c *Config) {
			c.OnIsolated = func(on bool) {
				if c.Name == "node-1" {
					isolated <- on
				}
			}
		})
		b.kill("node-2")
		b.kill("node-3")
		n := b.nodes["node-1"]
		if !<-isolated {
			t.Fatal("OnIsolated reported contact before isolation")
		}
		if ok, why := n.Ready(); ok || why == "" {
			t.Errorf("ready %v, %q, want a node that isn't ready, with a reason", ok, why)
		}
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		cmd := clustertest.RegisterWorker(1)
		if _, err := n.Propose(ctx, cmd); !errors.Is(err, ErrUnavailable) {
			t.Fatalf("propose: %v", err)
		}
		if err := n.Barrier(ctx); !errors.Is(err, ErrUnavailable) {
			t.Fatalf("barrier: %v", err)
		}
		n.RecordHeartbeat(clustertest.WorkerID(1)) // recording a heartbeat needs no leader
		held := make(chan error, 1)
		go func() {
			_, err := n.Propose(t.Context(), cmd)
			held <- err
		}()
		b.start("node-2")
		if err := <-held; err != nil {
			t.Fatal(err)
		}
		if <-isolated {
			t.Error("got isolated twice, want contact after the start of node-2")
		}
		if got := countWorkers(n); got != 1 {
			t.Errorf("got %d workers, want 1", got)
		}
	})
}

func TestRemoveNodeKeepsLiveMajority(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader := b.leader()
		var others []string
		for _, name := range b.names {
			if name != string(leader.Name()) {
				others = append(others, name)
			}
		}
		for _, asked := range []*Node{leader, b.nodes[others[0]]} {
			if err := asked.RemoveNode(t.Context(), "stranger", false); !errors.Is(err, ErrNoNode) {
				t.Errorf("remove an unknown node through %s: got %v, want ErrNoNode", asked.Name(), err)
			}
		}
		b.kill(others[0])
		// Gossip hasn't noticed the dead node yet, so the leader must ask the nodes directly.
		if err := leader.RemoveNode(t.Context(), state.NodeID(others[1]), true); !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), others[0]) {
			t.Fatalf("remove a living node just after another one died: got %v, want ErrRefused", err)
		}
		b.await(10*time.Second, func() error {
			if m, _ := leader.nodes.Member(others[0]); m.State != member.Dead {
				return fmt.Errorf("%s is %s in gossip", others[0], m.State)
			}
			return nil
		})
		err := b.nodes[others[1]].RemoveNode(t.Context(), state.NodeID(others[1]), true)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), others[0]) {
			t.Errorf("remove a living node while another is dead: got %v, want ErrRefused", err)
		}
		if err := b.nodes[others[1]].RemoveNode(t.Context(), state.NodeID(others[0]), false); err != nil {
			t.Errorf("remove the dead node: %v", err)
		}
		if got := len(leader.nodes.Servers()); got != 2 {
			t.Errorf("got %d nodes in the configuration, want 2", got)
		}
		mustPropose(t, b.nodes[others[1]], clustertest.RegisterWorker(1))
	})
}

func TestNodeLeavesAndAnotherJoins(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 4, func(c *Config) {
			if c.BootstrapExpect = 3; c.Name == "node-4" {
				c.BootstrapExpect = 0
			}
		})
		b.start(b.names[:3]...)
		b.awaitReady()
		mustPropose(t, b.nodes["node-1"], clustertest.RegisterWorker(1))
		b.start("node-4")
		b.awaitReady()
		leaving := b.leader()
		if err := leaving.Leave(t.Context()); err != nil {
			t.Fatal(err)
		}
		delete(b.nodes, string(leaving.Name()))
		mustPropose(t, b.nodes["node-4"], clustertest.RegisterWorker(2))
		b.await(10*time.Second, func() error {
			if got := len(b.leader().nodes.Servers()); got != 3 {
				return fmt.Errorf("got %d nodes in the configuration, want 3", got)
			}
			return nil
		})
		if got := countWorkers(b.nodes["node-4"]); got != 2 {
			t.Errorf("got %d workers, want 2", got)
		}
		if _, err := leaving.Propose(t.Context(), clustertest.RegisterWorker(3)); !errors.Is(err, ErrClosed) {
			t.Errorf("propose on a node that has left: got %v, want ErrClosed", err)
		}
	})
}

func TestTransferLeadership(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		old := b.leader()
		if err := b.follower().TransferLeadership(t.Context()); err != nil {
			t.Fatal(err)
		}
		mustPropose(t, old, clustertest.RegisterWorker(1))
		if now := b.leader(); now == old {
			t.Errorf("%s is still the leader", old.Name())
		}
	})
}

// Raft blocks in a repeated transfer to a server that takes no entries. It then refuses all writes.
func TestLeaderGoesOnAfterHandingOverToADeadNode(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, dead := b.leader(), b.follower().cfg.Name
		b.kill(dead)
		for i := range 2 {
			mustPropose(t, leader, clustertest.RegisterWorker(2*i))
			if err := leader.group.HandOverTo(t.Context(), func(id raft.ServerID) bool { return string(id) == dead }); err == nil {
				t.Fatal("a dead node took over the leadership")
			}
			began := time.Now()
			mustPropose(t, leader, clustertest.RegisterWorker(2*i+1))
			if waited := time.Since(began); waited > time.Second {
				t.Errorf("a command waited for %v after the attempts had ended", waited)
			}
		}
	})
}

func TestSessionsOfDeadOrRestartedNodeBecomeSuspect(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		victim, other := b.follower(), b.leader()
		name := string(victim.Name())
		mustPropose(t, victim, clustertest.RegisterWorker(1))
		attach := func(n *Node, number int) {
			mustPropose(t, n, clustertest.RegisterWorker(number))
			mustPropose(t, n, &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
				WorkerId: string(clustertest.WorkerID(number)), Node: string(n.Name()), Session: n.Incarnation() + "-" + strconv.Itoa(number),
			}}})
		}
		lease := func(n *Node, number int) state.Lease {
			w, ok := n.View().Worker(clustertest.WorkerID(number))
			if !ok {
				t.Fatalf("no worker %d at %s", number, n.Name())
			}
			return w.Lease
		}
		suspect := func(n *Node, number int, how ...cause.Code) {
			t.Helper()
			b.await(15*time.Second, func() error {
				l := lease(n, number)
				if why := l.Because(); l.State != state.LeaseSuspect || why == nil || !slices.Contains(how, why.Code) || !slices.Equal(why.Args, []string{name}) {
					return fmt.Errorf("got lease %s because of %+v, want a suspect lease that names the node", l.State, why)
				}
				return nil
			})
		}
		attach(victim, 2)
		if l := lease(victim, 2); l.State != state.LeaseLive {
			t.Fatalf("got lease %s, want LIVE", l.State)
		}
		b.kill(name)
		suspect(other, 2, cause.NodeDead)

		b.start(name)
		b.awaitReady()
		attach(b.nodes[name], 3)
		b.kill(name)
		b.start(name) // at once, so the leader may learn of the restart before gossip reports the node as dead
		suspect(other, 3, cause.NodeDead, cause.NodeRestarted)
	})
}

func TestNodeWithWrongKeyCannotJoin(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 2, func(c *Config) {
			if c.BootstrapExpect = 1; c.Name == "node-2" {
				c.BootstrapExpect, c.ClusterKey = 0, []byte("fedcba9876543210fedcba9876543210")
			}
		})
		b.start(b.names...)
		insider, outsider := b.nodes["node-1"], b.nodes["node-2"]
		b.leader()
		_, err := outsider.peerCalls.Conn(t.Context(), "node-1", b.peerAddr("node-1"))
		if !errors.Is(err, peer.ErrWrongKey) {
			t.Errorf("connect with another key: got %v, want ErrWrongKey", err)
		}
		if got := len(insider.nodes.Members()); got != 1 {
			t.Errorf("got %d members, want 1", got)
		}
	})
}

func TestNodesWithDifferentSizesFormNoCluster(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 3, func(c *Config) {
			if c.Name == "node-3" {
				c.BootstrapExpect = 2
			}
		})
		b.start(b.names...)
		b.await(10*time.Second, func() error {
			for _, n := range b.nodes {
				if ok, why := n.Ready(); ok || !strings.Contains(why, "bootstrap_expect") {
					return fmt.Errorf("%s: ready %v, %q", n.Name(), ok, why)
				}
			}
			return nil
		})
		for _, n := range b.nodes {
			if len(n.nodes.Servers()) > 0 {
				t.Errorf("%s has a Raft configuration", n.Name())
			}
		}
	})
}

func TestDirectoryBelongsToOneProcessAndOneNode(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 1, nil)
		b.start("node-1")
		b.awaitReady()
		second := b.config("node-1")
		second.Network = b.network.NewNodeEndpoint("n2")
		if n, err := Open(t.Context(), second); !errors.Is(err, ErrDirectory) {
			t.Errorf("open the directory twice: got %v, %v", n, err)
		}
		b.kill("node-1")
		second.Name = "node-9"
		if n, err := Open(t.Context(), second); !errors.Is(err, ErrDirectory) || !strings.Contains(err.Error(), `"node-1"`) {
			t.Errorf("open the directory with another name: got %v, %v", n, err)
		}
	})
}

func TestLeadershipTransfersUnderLoad(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		var all sync.WaitGroup
		var next, failed atomic.Int64
		for _, name := range b.names {
			n := b.nodes[name]
			for range 4 {
				all.Go(func() {
					for ctx.Err() == nil {
						call, cancel := context.WithTimeout(context.WithoutCancel(ctx), maxWait)
						number := int(next.Add(1))
						r, err := n.Propose(call, clustertest.RegisterWorker(number))
						cancel()
						if _, ok := n.View().Worker(clustertest.WorkerID(number)); err != nil || r.Refusal != nil || !ok {
							failed.Add(1)
							t.Errorf("%s: got error %v, refusal %v, applied %v", n.Name(), err, r.Refusal, ok)
							return
						}
					}
				})
			}
		}
		for range 5 {
			leader := b.leader()
			if err := leader.TransferLeadership(t.Context()); err != nil && !errors.Is(err, ErrUnavailable) {
				t.Log(err)
			}
			b.await(10*time.Second, func() error {
				if leader.leader.Load() != nil {
					return errors.New("the leader hasn't changed")
				}
				return nil
			})
		}
		stop()
		all.Wait()
		b.awaitEqualStates(3)
		if got := countWorkers(b.nodes["node-1"]); failed.Load() == 0 && got != int(next.Load()) {
			t.Errorf("got %d workers, want %d", got, next.Load())
		}
	})
}
