package erasure

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/fsm/settings"
	"github.com/limpet-dev/limpet/fsm/state"
)

// fakeCluster has the nodes a, b and c. It records who rewrites slices. A nil pointer stands for a single node whose slices take no time.
type fakeCluster struct {
	nodes map[string]*fakeNode

	mu      sync.Mutex
	leader  string
	silent  string   // the node that answers nobody, and reaches nobody
	working []string // sorted
	order   []string // each value that working has had for some time, such as "a" or "ab"
	since   time.Time
}

func startFakeCluster(t *testing.T, gigabytes int64) *fakeCluster {
	t.Helper()
	c := &fakeCluster{nodes: map[string]*fakeNode{}, leader: "a"}
	for _, name := range []string{"a", "b", "c"} {
		n := &fakeNode{t: t, began: time.Now(), stable: raft.NewInmemStore(), free: 900, slices: gigabytes, cluster: c, name: name, diskRate: 200e6}
		n.setDeadline(0)
		c.nodes[name] = n
		t.Cleanup(func() { n.stop() })
	}
	for _, name := range []string{"a", "c", "b"} {
		c.nodes[name].start()
	}
	return c
}

func (c *fakeCluster) change(f func()) {
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

func (c *fakeCluster) isLeader(n *fakeNode) bool {
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.leader == n.name
}

func (c *fakeCluster) askTurns(from *fakeNode) (turns []Turn) {
	if c == nil {
		return nil
	}
	time.Sleep(time.Millisecond)
	c.mu.Lock()
	silent := c.silent
	c.mu.Unlock()
	for name, n := range c.nodes {
		if n != from && name != silent && from.name != silent {
			turns = append(turns, n.eraser.Turn())
		}
	}
	return turns
}

func (c *fakeCluster) rewriteSlice(ctx context.Context, n *fakeNode) error {
	if c == nil {
		return nil
	}
	c.setWorking(n.name, true)
	defer c.setWorking(n.name, false)
	return sleep(ctx, time.Duration(1e9*float64(time.Second)/float64(min(cmp.Or(n.rate, n.diskRate), n.diskRate))))
}

func (c *fakeCluster) setWorking(name string, isWorking bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := strings.Join(c.working, "")
	if now != "" && time.Since(c.since) > time.Second {
		c.order = slices.Compact(append(c.order, now))
	}
	if c.since, c.working = time.Now(), slices.DeleteFunc(c.working, func(s string) bool { return s == name }); isWorking {
		c.working = append(c.working, name)
		slices.Sort(c.working)
	}
}

// setStore sets the size of the values in the node's state, and the deadline.
func (n *fakeNode) setStore(gigabytes int64, deadline time.Duration) {
	s := state.New()
	s.SetClusterID("c")
	s.SetLevel(state.NewestLevel)
	s.SetSettings(settings.Settings{Disk: settings.Disk{EraseWithin: deadline}})
	for i := range int(gigabytes) {
		s.SetStoredKey(&state.StoredKey{ID: state.NewKeyID("tenant", "chat", strings.Repeat("k", i+1)), Version: "v", Values: []state.StoredField{
			{Name: "f", Disk: state.DiskParts{Count: 1, Bytes: 1e9, Sum: 1}},
		}})
	}
	n.locked(func() { n.view = s.View })
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

func TestNodesTakeTurnsUnlessTheDeadlineIsInDanger(t *testing.T) {
	const deadline, interval = 6 * time.Hour, 2 * time.Hour
	during := func(d time.Duration, f func(*fakeCluster)) func(*fakeCluster) {
		return func(c *fakeCluster) { time.Sleep(interval + d); f(c) }
	}
	// Five gigabytes take five minutes at the gentle rate. disturb is called one interval before the observed round, which must be in time.
	for name, c := range map[string]struct {
		gigabytes int64
		disturb   func(*fakeCluster)
		order     string
	}{
		"calm":                        {5, func(*fakeCluster) {}, "b c a"},
		"the working node is elected": {5, during(2*time.Minute, func(c *fakeCluster) { c.change(func() { c.leader = "b" }) }), "b a c b"},
		"a node is cut off or old":    {5, func(c *fakeCluster) { c.change(func() { c.silent = "b" }) }, "bc a"},
		"the working node restarts": {5, during(2*time.Minute, func(c *fakeCluster) {
			c.change(func() { c.silent = "b" })
			c.nodes["b"].stop()
			time.Sleep(20 * time.Minute)
			c.nodes["b"].start()
			c.change(func() { c.silent = "" })
		}), "b c a b"},
		"the first node is slow": {5, func(c *fakeCluster) { c.change(func() { c.nodes["b"].diskRate = 1e6 }) }, "b abc b"},
		"a low disk": {5, during(time.Minute+time.Second/2, func(c *fakeCluster) { // not at the instant of a tick
			n := c.nodes["a"]
			n.locked(func() { n.free, n.deleted = 2, 900 })
		}), "b ab a b c a"}, // a frees its space at once, and its round then waits again
		"a large store": {1000, func(*fakeCluster) {}, "abc"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := startFakeCluster(t, 0)
				for _, n := range cluster.nodes {
					n.setDeadline(deadline)
				}
				time.Sleep(2*interval + time.Minute)
				for _, n := range cluster.nodes {
					n.setStore(c.gigabytes, deadline)
					n.locked(func() { n.slices = c.gigabytes })
				}
				c.disturb(cluster)
				time.Sleep(time.Until(cluster.nodes["a"].began.Add(4*interval - time.Second)))
				cluster.change(func() {
					if got := strings.Join(cluster.order, " "); got != c.order {
						t.Errorf("got the order %q, want %q", got, c.order)
					}
				})
				for name, n := range cluster.nodes {
					if until, _ := n.eraser.Status(); n.hours(until) != 4 {
						t.Errorf("%s has erased until hour %d, want 4", name, n.hours(until))
					}
				}
			})
		})
	}
}

func TestSlowLeaderDoesNotWaitForItsTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := startFakeCluster(t, 0)
		leader := c.nodes["a"]
		c.change(func() { leader.slices, leader.diskRate = 12, 1.8e6 }) // 111 of the 120 minutes between two rounds
		for _, n := range c.nodes {
			n.setDeadline(6 * time.Hour)
		}
		time.Sleep(3 * time.Hour) // its first round has no competition
		for _, n := range c.nodes {
			n.locked(func() { n.slices = 12 })
		}
		for range 12 * 60 {
			time.Sleep(time.Minute)
			if _, isOverdue := leader.eraser.Status(); isOverdue {
				t.Fatalf("the leader is overdue after %s", time.Since(leader.began))
			}
		}
	})
}

func TestShorterDeadlineLeavesTimeForTurns(t *testing.T) {
	for name, c := range map[string]struct {
		stopFor time.Duration
		order   string
	}{"in time until then": {0, "b c a"}, "late under both deadlines": {70 * time.Hour, "abc"}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := startFakeCluster(t, 5)
				time.Sleep(10 * time.Hour)
				for _, n := range cluster.nodes {
					n.stop()
				}
				time.Sleep(c.stopFor)
				for _, n := range cluster.nodes {
					n.setDeadline(6 * time.Hour)
					n.start()
				}
				time.Sleep(20 * time.Minute)
				cluster.change(func() {
					if got := strings.Join(cluster.order, " "); got != c.order {
						t.Errorf("got the order %q, want %q", got, c.order)
					}
				})
				for name, n := range cluster.nodes {
					if _, isOverdue := n.eraser.Status(); isOverdue {
						t.Errorf("%s is overdue", name)
					}
				}
			})
		})
	}
}

func TestCheckOfALargeStoreDelaysNoRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.setStore(1000, 3*time.Hour) // over four hours at the usual rate
		for range 30 * 6 {
			time.Sleep(10 * time.Minute)
			if _, isOverdue := n.eraser.Status(); isOverdue {
				t.Fatalf("the node is overdue after %s", time.Since(n.began))
			}
		}
		if n.stop(); len(n.checks) != 1 {
			t.Errorf("got the checks %q, want one", n.checks)
		}
	})
}

// The first try, after 24 hours, gives way to the next round. The second one takes over two hours.
func TestCheckEndsOnADiskThatIsTooSlowForTheTimeBetweenRounds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.readRate = 10e9 / 8000
		n.setStore(10, 3*time.Hour)
		n.sleepUntil(30)
		if n.stop(); !slices.Equal(n.checks, []string{"27"}) {
			t.Errorf("got the checks %q, want one after 27 hours", n.checks)
		}
		if _, isOverdue := n.eraser.Status(); isOverdue {
			t.Error("the rounds haven't caught up")
		}
	})
}

// The second try of b's check lasts from hour 25 until after hour 27, so b's round of hour 26 can't begin.
func TestNobodyWaitsForANodeThatChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cluster := startFakeCluster(t, 0)
		for _, n := range cluster.nodes {
			n.setDeadline(3 * time.Hour)
		}
		cluster.nodes["b"].readRate = 10e9 / 8000
		cluster.nodes["b"].setStore(10, 3*time.Hour)
		cluster.nodes["b"].sleepUntil(27)
		time.Sleep(5 * time.Minute)
		for name, want := range map[string]int{"a": 26, "b": 24, "c": 26} {
			n := cluster.nodes[name]
			if until, _ := n.eraser.Status(); n.hours(until) != want {
				t.Errorf("%s has erased until hour %d, want %d", name, n.hours(until), want)
			}
		}
	})
}

// The check begins after 24 hours, and would take 13 hours. Only a try that has run out of time may delay the round of hour 26.
func TestShorterDeadlineDoesNotRemoveTheTimeLimitOfACheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startFakeNode(t)
		n.readRate = 10e9 / 50000
		n.setStore(10, 72*time.Hour)
		n.sleepUntil(25)
		n.setStore(10, 6*time.Hour)
		n.sleepUntil(27)
		if until, _ := n.eraser.Status(); n.hours(until) != 26 {
			t.Errorf("the node has erased until hour %d, want 26", n.hours(until))
		}
	})
}
