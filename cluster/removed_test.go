package cluster

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestRunningNodeIsRemovedOnlyWithForce(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, victim := b.leader(), b.follower()
		mustPropose(t, victim, clustertest.RegisterWorker(1))
		err := leader.RemoveNode(t.Context(), victim.Name(), false)
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "--force") {
			t.Fatalf("remove a running node without force: got %v, want ErrRefused", err)
		}
		if why := victim.Outside(); why != "" || len(leader.nodes.Servers()) != 3 {
			t.Fatalf("after the refusal: got %q and %d nodes, want no reason and 3 nodes", why, len(leader.nodes.Servers()))
		}
		if err := leader.RemoveNode(t.Context(), victim.Name(), true); err != nil {
			t.Fatal(err)
		}
		b.await(10*time.Second, func() error {
			ok, why := victim.Ready()
			if ok || victim.Outside() == "" || why != victim.Outside() {
				return fmt.Errorf("removed node: got ready %v, %q, want a reason why it is not ready", ok, why)
			}
			return nil
		})
		if why := leader.Outside(); why != "" {
			t.Errorf("leader: got %q, want no reason", why)
		}
	})
}

// A removed node doesn't learn who the leader is. So it must send its request to leave to the other nodes.
func TestRemovedNodeCanLeave(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		leader, out := b.leader(), b.follower()
		if err := leader.RemoveNode(t.Context(), out.Name(), true); err != nil {
			t.Fatal(err)
		}
		b.await(10*time.Second, func() error {
			if out.Outside() == "" || out.leaderConn(t.Context()) != nil {
				return errors.New("the node is still in the cluster")
			}
			return nil
		})
		delete(b.nodes, string(out.Name()))
		if err := out.Leave(t.Context()); err != nil {
			t.Error(err)
		}
		b.await(10*time.Second, func() error {
			if m, ok := leader.nodes.Member(string(out.Name())); ok && m.State == member.Alive {
				return errors.New("the node is still alive in gossip")
			}
			return nil
		})
	})
}
