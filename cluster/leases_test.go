package cluster

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"
	"google.golang.org/protobuf/proto"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/lease"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/say"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/net/gossipnet"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// fakeWorker is a worker process that takes part in the gossip between workers and nodes.
type fakeWorker struct {
	id         gossipnet.Identity
	addr       string
	leaving    atomic.Bool
	memberList *memberlist.Memberlist
}

// NodeMeta implements memberlist.Delegate.
func (f *fakeWorker) NodeMeta(int) []byte {
	b, _ := proto.Marshal(&limpetv1.GossipMeta{Role: "worker", Format: 1, Version: "test", Leaving: f.leaving.Load()})
	return f.id.Sign(f.addr, b)
}

// NotifyMsg implements memberlist.Delegate.
func (*fakeWorker) NotifyMsg([]byte) {}

// GetBroadcasts implements memberlist.Delegate.
func (*fakeWorker) GetBroadcasts(int, int) [][]byte { return nil }

// LocalState implements memberlist.Delegate.
func (*fakeWorker) LocalState(bool) []byte { return nil }

// MergeRemoteState implements memberlist.Delegate.
func (*fakeWorker) MergeRemoteState([]byte, bool) {}

func startFakeWorker(tb testing.TB, network *nettest.Network, info clusterapi.Membership) *fakeWorker {
	tb.Helper()
	must := func(err error) {
		tb.Helper()
		if err != nil {
			tb.Fatal(err)
		}
	}
	f := &fakeWorker{}
	var err error
	f.id, err = gossipnet.NewIdentity()
	must(err)
	mc := memberlist.DefaultLANConfig()
	mc.Name, mc.Delegate, mc.LogOutput = f.id.Name(), f, io.Discard
	keys, err := gossipnet.NewKeys(info.Keys)
	must(err)
	inner, err := network.NewNodeEndpoint("n9").Gossip()
	must(err)
	port := gossipnet.Share(inner, nil)
	tb.Cleanup(func() { _ = port.Close() })
	f.addr, err = port.Ring(info.Label, keys, mc)
	must(err)
	f.memberList, err = memberlist.Create(mc)
	must(err)
	tb.Cleanup(func() { _ = f.memberList.Shutdown() })
	for _, n := range info.Nodes {
		_, err := f.memberList.Join([]string{n.Gossip})
		must(err)
	}
	return f
}

// startGossipingWorker starts a fake worker process, and registers it as worker 1, with a stream to the given node. It
// returns when all nodes have reached the process by gossip.
func startGossipingWorker(t *testing.T, b *testCluster, at *Node) *fakeWorker {
	t.Helper()
	f := startFakeWorker(t, b.network, at.Membership())
	cmd := clustertest.RegisterWorker(1)
	cmd.GetRegisterWorker().Member = f.id.Name()
	mustPropose(t, at, cmd)
	mustPropose(t, at, newAttachSessionCommand(at))
	b.await(maxWait, func() error {
		for name, n := range b.nodes {
			if !n.nodes.Workers().Reached(f.id.Name()) {
				return fmt.Errorf("%s has not reached the worker", name)
			}
		}
		return nil
	})
	return f
}

func newAttachSessionCommand(at *Node) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_AttachSession{AttachSession: &limpetv1.AttachSession{
		WorkerId: string(clustertest.WorkerID(1)), Node: string(at.Name()), Session: at.Incarnation() + "-1",
	}}}
}

func newDetachSessionCommand(at *Node) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_DetachSession{DetachSession: &limpetv1.DetachSession{
		WorkerId: string(clustertest.WorkerID(1)), Session: at.Incarnation() + "-1", Reason: "its stream broke", Why: fsm.ReasonToProto(cause.Quote("its stream broke")),
	}}}
}

// awaitLostLease waits until worker 1 loses its lease, and returns the reason.
func awaitLostLease(b *testCluster, at *Node) (reason *cause.Reason) {
	b.t.Helper()
	b.await(30*time.Second, func() error {
		w, _ := at.View().Worker(clustertest.WorkerID(1))
		if w.Lease.State != state.LeaseLost {
			return fmt.Errorf("got lease %s, want it lost", w.Lease.State)
		}
		reason = w.Lease.Because()
		return nil
	})
	return reason
}

func isReason(r *cause.Reason, code cause.Code, args ...string) bool {
	return r != nil && r.Code == code && slices.Equal(r.Args, args)
}

// withLongLeases sets lease times that never end during a test, so that workers lose their leases only for other
// reasons.
func withLongLeases(c *Config) { c.Lease = LeaseConfig{TTL: time.Hour, Grace: time.Hour} }

func TestWorkerThatNoNodeReachesIsLostImmediately(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, withLongLeases)
		at := b.follower()
		f := startGossipingWorker(t, b, at)
		if err := f.memberList.Shutdown(); err != nil { // like a killed process, without telling other members
			t.Fatal(err)
		}
		mustPropose(t, at, newDetachSessionCommand(at))
		if reason := awaitLostLease(b, at); !isReason(reason, cause.ProcessAnswersNobody, "3") {
			t.Errorf("got reason %+v, want that the process did not answer a ping from 3 nodes", reason)
		}
	})
}

func TestWorkerThatLeavesIsLostImmediately(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, withLongLeases)
		at := b.follower()
		f := startGossipingWorker(t, b, at)
		f.leaving.Store(true)
		if err := f.memberList.UpdateNode(time.Second); err != nil {
			t.Fatal(err)
		}
		if err := f.memberList.Leave(time.Second); err != nil {
			t.Fatal(err)
		}
		b.await(maxWait, func() error {
			if _, isGone := b.leader().nodes.Workers().GoneFor(f.id.Name()); !isGone {
				return errors.New("the worker is still alive in the leader's gossip")
			}
			return nil
		})
		mustPropose(t, at, newDetachSessionCommand(at))
		if reason := awaitLostLease(b, at); !isReason(reason, cause.ProcessSaidGoodbye) {
			t.Errorf("got reason %+v, want that the process was stopping", reason)
		}
	})
}

func TestWorkerWhoseProcessAnswersKeepsLease(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, withLongLeases)
		at := b.follower()
		f := startGossipingWorker(t, b, at)
		mustPropose(t, at, newDetachSessionCommand(at))
		leader := b.leader()
		b.await(maxWait, func() error { // until a probe has found the process alive
			r := leader.leader.Load()
			if r == nil {
				return fmt.Errorf("%s is no longer the leader", leader.Name())
			}
			if found, _ := r.leaseWatch.Probe(t.Context(), f.id.Name()); found != lease.Alive {
				return fmt.Errorf("got finding %d, want that the process is alive", found)
			}
			return nil
		})
		if w, _ := at.View().Worker(clustertest.WorkerID(1)); w.Lease.State != state.LeaseSuspect {
			t.Errorf("got lease %s: %s, want SUSPECT", w.Lease.State, say.Lease(w.Lease.Because()))
		}
	})
}

func TestWorkerAndLeaderDieTogether(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, withLongLeases)
		at := b.leader()
		f := startGossipingWorker(t, b, at)
		if err := f.memberList.Shutdown(); err != nil {
			t.Fatal(err)
		}
		b.kill(string(at.Name()))
		if reason := awaitLostLease(b, b.follower()); !isReason(reason, cause.ProcessAnswersNobody, "2") {
			t.Errorf("got reason %+v, want that the process did not answer a ping from 2 nodes", reason)
		}
	})
}

func TestClusterKeyCanBeReplacedWhileRunning(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		old, next := testKey, []byte("fedcba9876543210fedcba9876543210")
		number := 10
		step := func(primary []byte, others ...[]byte) {
			t.Helper()
			for _, name := range b.names {
				if err := b.nodes[name].SetKeys(primary, others); err != nil {
					t.Fatal(err)
				}
				number++
				mustPropose(t, b.nodes[name], clustertest.RegisterWorker(number))
			}
		}
		step(old, next)
		step(next, old)
		// Before the old key is removed, a node that has only the new key must be able to join.
		last := b.names[2]
		b.kill(last)
		b.changeConfig = func(c *Config) { c.ClusterKey, c.OldKeys = next, nil }
		b.start(last)
		b.awaitReady()
		b.names = b.names[:2]
		step(next)
		b.names = append(b.names, last)
		number++
		mustPropose(t, b.nodes[last], clustertest.RegisterWorker(number))
		b.awaitEqualStates(3)
		if err := b.nodes[last].SetKeys([]byte("short"), nil); !isSettingError(err, "ClusterKey", "5 bytes") {
			t.Errorf("short key: got %v", err)
		}
		if got := b.nodes[last].Membership().Keys; len(got) != 1 || string(got[0]) == string(next) {
			t.Errorf("got worker keys %x, want one key that isn't the cluster key", got)
		}
	})
}

// No leader lasts for a TTL, and none has a reason to write an entry.
func TestDeadWorkerLosesItsLeaseWhileLeadersKeepChanging(t *testing.T) {
	t.Run("with the clocks of earlier leaders", func(t *testing.T) { testLeaseUnderShortLeaderships(t, state.NewestLevel, 15*time.Second) })
	t.Run("level 8", func(t *testing.T) { testLeaseUnderShortLeaderships(t, 8, 30*time.Second) })
}

func testLeaseUnderShortLeaderships(t *testing.T, level int, want time.Duration) {
	t.Helper()
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		const ttl, grace, leadership = 15 * time.Second, 5 * time.Second, 8 * time.Second
		b := startTestCluster(t, 3, func(c *Config) { c.Level, c.Lease = level, LeaseConfig{TTL: ttl, Grace: grace} })
		at := b.nodes["node-1"]
		mustApply(t, at, clustertest.RegisterWorker(1))
		mustApply(t, at, newAttachSessionCommand(at))
		mustApply(t, at, newDetachSessionCommand(at))
		died := time.Now()
		for changed := (time.Time{}); time.Since(died) < time.Minute; time.Sleep(100 * time.Millisecond) {
			if w, _ := at.View().Worker(clustertest.WorkerID(1)); w.Lease.State == state.LeaseLost {
				break
			}
			if time.Since(changed) >= leadership {
				b.changeLeader()
				changed = time.Now()
			}
		}
		if took := time.Since(died); took < want || took > want+grace+time.Second {
			t.Errorf("the lease has lasted %v, want %v and at most the grace time more", took, want)
		}
	})
}
