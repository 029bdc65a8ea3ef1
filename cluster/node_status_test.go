package cluster

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// openLoneNode starts a node that expects a cluster of expect nodes.
func openLoneNode(t *testing.T, expect int) *Node {
	t.Helper()
	b := newTestCluster(t, expect, func(c *Config) { c.Ports = func() clusterapi.Ports { return clusterapi.Ports{Insecure: true} } })
	b.start("node-1")
	return b.nodes["node-1"]
}

// failedChecks returns the names of the failed checks, in their order.
func failedChecks(n *Node) string {
	var names []string
	for _, c := range n.Checks() {
		if c.Wrong != "" {
			names = append(names, c.Name)
		}
		if c.Next == "" {
			names = append(names, c.Name+" has no advice")
		}
	}
	return strings.Join(names, ", ")
}

// awaitFailedChecks waits until exactly the given checks fail.
func awaitFailedChecks(t *testing.T, n *Node, want string) {
	t.Helper()
	for end := time.Now().Add(5 * time.Second); failedChecks(n) != want; time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("after 5 s: got failed checks %q, want %q", failedChecks(n), want)
		}
	}
}

// A node that has no cluster yet must not report that "0 of 0 nodes do not answer".
func TestWaitingNodeReportsWhatItWaitsFor(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		n := openLoneNode(t, 3)
		if _, why := n.Ready(); strings.Contains(why, "0 of 0") {
			t.Errorf("got reason %q, which counts the nodes of a cluster that doesn't exist", why)
		}
		awaitFailedChecks(t, n, "formed, leader, state")
		if ready, why := n.Ready(); ready || !strings.Contains(why, "1 of 3") {
			t.Errorf("got ready %t, reason %q, want a reason that counts 1 of 3 nodes", ready, why)
		}
	})
}

func TestNodeIsReadyWhenAllChecksPass(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		n := openLoneNode(t, 1)
		awaitFailedChecks(t, n, "")
		if ready, why := n.Ready(); !ready || why != "" {
			t.Errorf("got ready %t, reason %q, want a ready node", ready, why)
		}
		status, err := n.ClusterStatus(t.Context(), clusterapi.WithHashes)
		if err != nil || status.Leader != "node-1" || status.ClusterID != "cluster-under-test" || len(status.Nodes) != 1 || len(status.Nodes[0].StateHash) != 16 || !status.Nodes[0].Ports.Insecure {
			t.Errorf("got cluster status %+v, %v", status, err)
		}
		if seen := n.QuickStatus(t.Context()); len(seen) != 1 || seen[0].StateHash != "" || seen[0].State != "leader" {
			t.Errorf("got quick status %+v, want only this leader, without a hash", seen)
		}
		if s := n.Standing(); !s.Quorum || s.Leader != "node-1" || s.Voters != 1 || s.Alive != 1 || s.Behind != 0 {
			t.Errorf("got standing %+v, want node-1 as the leader and only voter", s)
		}
		if err := n.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := failedChecks(n); !strings.HasPrefix(got, "process") {
			t.Errorf("closed node: got failed checks %q, want the check of the process first", got)
		}
		if _, err := n.ClusterStatus(t.Context(), clusterapi.WithHashes); !errors.Is(err, clusterapi.ErrClosed) {
			t.Errorf("status of a closed node: got %v, want ErrClosed", err)
		}
	})
}

// Operators need Node.Standing when no other node answers. So it must work without the other nodes.
func TestStandingNeedsNoOtherNode(t *testing.T) {
	testkit.Within(t, 30*time.Second, func(t *testing.T) {
		b := newTestCluster(t, 4, func(c *Config) {
			if c.BootstrapExpect = 3; c.Name == "node-4" {
				c.BootstrapExpect = 0 // joins later, and has no vote at first
			}
		})
		b.start(b.names[:3]...)
		b.awaitReady()
		says := func(n *Node, want clusterapi.Standing, states ...string) {
			t.Helper()
			for i, state := range states {
				want.Members = append(want.Members, clusterapi.Member{Name: b.names[i], State: state})
			}
			b.await(maxWait, func() error {
				got := n.Standing()
				if leads := got.Leader == n.Name(); leads != (got.Behind == 0) {
					return fmt.Errorf("%s: got leader %v with contact %v ago", n.Name(), leads, got.Behind)
				}
				got.Behind = 0
				if want.Leader != "" {
					want.Term = n.group.Raft().CurrentTerm()
				} else {
					got.Term = 0 // the node increases its term while it tries to become leader
				}
				if !reflect.DeepEqual(got, want) {
					return fmt.Errorf("%s: got %+v, want %+v", n.Name(), got, want)
				}
				return nil
			})
		}
		leader, other := b.leader(), b.follower()
		all := clusterapi.Standing{Leader: leader.Name(), Voters: 3, Alive: 3, Quorum: true}
		says(leader, all, "alive", "alive", "alive")
		says(other, all, "alive", "alive", "alive")
		b.start("node-4")
		says(leader, all, "alive", "alive", "alive", "alive")
		states := []string{"alive", "alive", "alive", "dead"}
		b.kill("node-4")
		for i, name := range b.names[:3] {
			if name != string(other.Name()) {
				states[i] = "dead"
				b.kill(name)
			}
		}
		says(other, clusterapi.Standing{Voters: 3, Alive: 1}, states...)
	})
}
