package cluster

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/testtools/nettest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// Nodes repeat lost messages, and Raft sends the commit index every 25 ms anyway. So a forgotten notification causes no
// wrong result, only a late one. The limits below are too short for any of these timers.
const (
	// callTime limits a command or a barrier at a follower. The request goes to the leader, the leader asks a majority,
	// and tells the follower. That takes 4 delays. The leader's messages may wait for earlier ones.
	callTime = 12 * delay
	// connectTime is the time for a new connection with its TLS handshake.
	connectTime = 6 * delay
	// resumeTime limits how long waiting calls need after a new leader has started its duties. A node pauses for 50 ms
	// when it finds no leader, and again if its commands arrive just before the duties start.
	resumeTime = 100*time.Millisecond + connectTime + callTime
	// electionTime is enough to notice a dead leader and to elect a new one, even after several split votes.
	electionTime = 5 * time.Second
)

// openConnections makes a call at each running node, and waits until the leader has opened all its connections. A new
// leader needs several for each follower, and doesn't know yet which entries the followers have.
func (b *testCluster) openConnections() {
	b.t.Helper()
	for _, n := range b.nodes {
		testkit.TakesBetween(b.t, 0, resumeTime, func() { mustCatchUp(b.t, n) })
	}
	time.Sleep(resumeTime)
}

// checkCallsArePrompt makes calls at all running nodes, with pauses that meet the timers of the nodes at different
// points.
func (b *testCluster) checkCallsArePrompt(nextWorker *int) {
	b.t.Helper()
	b.openConnections()
	for _, n := range b.nodes {
		for pause := range 6 {
			*nextWorker++
			testkit.TakesBetween(b.t, 2*delay, callTime, func() { mustApply(b.t, n, clustertest.RegisterWorker(*nextWorker)) })
			for _, other := range b.nodes { // a follower must learn of the commit at once, although it didn't send the command
				testkit.TakesBetween(b.t, 2*delay, callTime, func() { mustCatchUp(b.t, other) })
				if _, ok := other.View().Worker(clustertest.WorkerID(*nextWorker)); !ok {
					b.t.Errorf("%s lacks a command after a barrier", other.Name())
				}
			}
			time.Sleep(time.Duration(pause) * 7 * delay)
		}
	}
}

// Followers learn of commits in one way with three nodes, and in another way with five.
func TestCallsNeedOnlyTheDelayOfTheNetwork(t *testing.T) {
	for _, size := range []int{3, 5} {
		t.Run(fmt.Sprint(size, " nodes"), func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b, worker := startTestCluster(t, size, withLongLeases), 0
				b.checkCallsArePrompt(&worker)
				for range 2 {
					old := b.leader().cfg.Name
					b.kill(old)
					b.awaitNewLeader()
					b.checkCallsArePrompt(&worker)
					b.start(old)
					b.awaitReady()
					b.awaitEqualStates(size)
					b.checkCallsArePrompt(&worker)
				}
			})
		})
	}
}

// awaitNewLeader returns within one delay after a running node has started the leader's duties.
func (b *testCluster) awaitNewLeader() {
	b.t.Helper()
	for end := time.Now().Add(electionTime); time.Now().Before(end); time.Sleep(delay) {
		for _, n := range b.nodes {
			if n.Leading() {
				return
			}
		}
	}
	b.t.Fatalf("no leader after %v", electionTime)
}

func TestWaitingCommandsGoToTheNewLeaderAtOnce(t *testing.T) {
	for name, isCutOff := range map[string]bool{"process ends": false, "machine disappears": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b, worker := startTestCluster(t, 3, func(c *Config) { c.ResendAfter = time.Hour }), 0
				for range 3 {
					b.checkCallsArePrompt(&worker)
					old := b.leader()
					delete(b.nodes, old.cfg.Name)
					var links []nettest.Link
					if isCutOff { // the other nodes don't learn that their connections are dead
						links = nettest.LinksBetween([]string{hostOf(old.cfg.Name)}, []string{"n1", "n2", "n3"})
					} else {
						b.stop(old)
					}
					b.network.Cut(links)
					var calls sync.WaitGroup
					for _, n := range b.nodes {
						for range 2 {
							worker++
							cmd := clustertest.RegisterWorker(worker)
							calls.Go(func() { mustApply(t, n, cmd) })
						}
					}
					b.awaitNewLeader()
					testkit.TakesBetween(t, 0, resumeTime, calls.Wait)
					b.stop(old)
					b.network.Restore(links)
					b.start(old.cfg.Name)
					b.awaitReady()
					b.awaitEqualStates(3)
				}
			})
		})
	}
}

// A leader that stops in an orderly way must not leave the others waiting for an election timeout.
func TestLeaderHandsOverWhenItCloses(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for i := range 3 {
			b.awaitEqualStates(3)
			old, other := b.leader(), b.follower()
			delete(b.nodes, old.cfg.Name)
			closed := make(chan error)
			go func() { closed <- old.Close(t.Context()) }() // Close may also wait for gossip, which delays no caller
			time.Sleep(callTime)
			testkit.TakesBetween(t, 0, old.cfg.Raft.Heartbeat-2*callTime, func() {
				b.awaitNewLeader()
				mustApply(t, other, clustertest.RegisterWorker(i))
			})
			if err := <-closed; err != nil {
				t.Error(err)
			}
			b.start(old.cfg.Name)
			b.awaitReady()
		}
	})
}

// While the leader's duties are paused, for example to raise the level, the route to the leader stays the same. So the
// leader must ask for the commands that it has dropped.
func TestCommandsContinueAfterAPauseOfTheLeader(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, func(c *Config) { c.ResendAfter = time.Hour })
		leader, follower := b.leader(), b.follower()
		mustApply(t, follower, clustertest.RegisterWorker(0))
		for round := range 2 {
			var calls sync.WaitGroup
			for i := range 20 { // the pause meets some commands in the leader's queue, and others on their way
				calls.Go(func() { mustApply(t, follower, clustertest.RegisterWorker(1+20*round+i)) })
				time.Sleep(delay / 10)
			}
			resume, err := leader.group.PauseProposals(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			resume()
			testkit.TakesBetween(t, 0, resumeTime, calls.Wait)
		}
	})
}

func TestIsolationIsReportedInTimeAgainAndAgain(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		reports := map[string]chan bool{}
		b := startTestCluster(t, 3, func(c *Config) {
			own := make(chan bool, 16)
			reports[c.Name], c.OnIsolated = own, func(isolated bool) { own <- isolated }
		})
		n := b.follower()
		own, after := reports[n.cfg.Name], n.cfg.IsolatedAfter
		for len(own) > 0 { // the first election may have taken long
			<-own
		}
		links := nettest.LinksBetween([]string{hostOf(n.cfg.Name)}, []string{"n1", "n2", "n3"})
		for range 2 {
			b.network.Cut(links)
			testkit.TakesBetween(t, after-n.cfg.Raft.Heartbeat, after+n.cfg.Raft.Heartbeat, func() {
				if !<-own {
					t.Error("got contact, want isolation")
				}
			})
			b.network.Restore(links)
			testkit.TakesBetween(t, 0, n.cfg.Raft.Heartbeat, func() {
				if <-own {
					t.Error("got isolation, want contact")
				}
			})
		}
	})
}
