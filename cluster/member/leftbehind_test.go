package member

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/fsm/state"
)

// A recovery can leave out nodes that still have a quorum. If they continued, they would serve clients from an outdated
// state.
func TestNodesStopAfterClusterWasRecoveredWithoutThem(t *testing.T) {
	for name, c := range map[string]struct {
		size     int
		discover func(b *testCluster, nodes []*testNode, next *testNode) // makes the first node find the recovered cluster, in which next is a node
	}{
		"a node of the recovered cluster in gossip": {2, func(b *testCluster, nodes []*testNode, next *testNode) {
			next.name = "node-9"
			b.mu.Lock()
			b.nodes["peer-node-9"] = next
			b.mu.Unlock()
			_ = nodes[0].gossip.table.NotifyAlive(gossipNode(next.name, &limpetv1.GossipMeta{ClusterId: "the next one", PeerAddr: "peer-node-9"}))
		}},
		"a server that joined the recovered cluster": {3, func(b *testCluster, nodes []*testNode, next *testNode) {
			nodes[2].kill()
			next.name = nodes[2].name
			b.mu.Lock()
			defer b.mu.Unlock()
			b.nodes[nodes[2].addr] = next
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestCluster(t)
				defer b.close()
				nodes := b.startCluster(c.size, state.NewestLevel)
				next := &testNode{cluster: b}
				next.fixedStatus.Store(&limpetv1.NodeStatusAnswer{ClusterId: "the next one", FormerIds: []string{"a third one"}})
				c.discover(b, nodes, next)
				time.Sleep(3 * recoveryAskPause)
				if id := nodes[0].RecoveredClusterID(); id != "" {
					t.Fatalf("got successor %q, although that cluster was recovered from another one", id)
				}
				next.fixedStatus.Store(&limpetv1.NodeStatusAnswer{ClusterId: "the next one", FormerIds: []string{"a third one", clusterID}})
				for range 2 * recoveryAskPause / recoveryCheckInterval {
					if nodes[0].leftRaft.Load() {
						break
					}
					time.Sleep(recoveryCheckInterval)
				}
				if why := nodes[0].Outside(); !strings.Contains(why, "the next one") || nodes[0].fatal.Load() != nil {
					t.Errorf("got %q and fatal error: %v, want the recovered cluster and no fatal error yet", why, nodes[0].fatal.Load() != nil)
				}
				time.Sleep(2*leftBehindNoticeTime + recoveryCheckInterval) // long enough for the node to tell the other one before it stops
				for _, p := range nodes[:2] {
					if err := p.fatal.Load(); err == nil || !errors.Is(*err, ErrLeftBehind) || !errors.Is(CheckLeftBehind(p.cfg.Stable), ErrLeftBehind) {
						t.Errorf("%s doesn't stop, or would start again: %v", p.name, CheckLeftBehind(p.cfg.Stable))
					}
				}
			})
		})
	}
}
