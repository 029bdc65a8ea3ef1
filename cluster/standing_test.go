package cluster

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/internal/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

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
