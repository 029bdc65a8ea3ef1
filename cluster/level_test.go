package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/levels"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/cause"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func newRevokeTokenCommand() fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_RevokeToken{RevokeToken: &limpetv1.RevokeToken{
		TenantId: "707d0855-80ab-4e1f-a156-f1c4546cbf52", TokenId: "00000000-0000-7000-8000-000000000001",
	}}}
}

// A node with an older build would stop at a command that it doesn't know. So every node refuses such commands, and
// names the nodes that must be upgraded.
func TestCommandThatOldNodeDoesNotSupportIsRefused(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(cfg *Config) {
			if cfg.Name == "node-3" {
				cfg.Level, cfg.Version = state.FirstLevel, "old"
			}
		})
		for _, n := range b.nodes {
			no := mustPropose(t, n, newRevokeTokenCommand()).Refusal
			if no == nil || no.Code != fsm.CodeConflict || no.Why.Code != cause.NodesTooOld || !slices.Contains(no.Why.Args, "node-3 (version old)") {
				t.Errorf("%s: got %v", n.Name(), no)
			}
		}
		// Only the evaluation of this command shows that it needs a feature.
		keyed := &limpetv1.Command{Kind: &limpetv1.Command_TriggerRuns{TriggerRuns: &limpetv1.TriggerRuns{
			Runs: []*limpetv1.RunSpec{{Workflow: "w", Metadata: []byte(`{"limpet.key":"chat/17"}`)}},
		}}}
		if no := mustPropose(t, b.leader(), keyed).Refusal; no == nil || no.Why.Code != cause.NodesTooOld {
			t.Errorf("a trigger with a sticky key: got %v", no)
		}
		s := b.status()
		var nodeLevels []int
		for _, n := range s.Nodes {
			nodeLevels = append(nodeLevels, n.Level)
		}
		if s.Level != state.FirstLevel || !slices.Equal(nodeLevels, []int{state.NewestLevel, state.NewestLevel, state.FirstLevel}) {
			t.Errorf("got cluster level %d and node levels %v", s.Level, nodeLevels)
		}
		b.kill("node-3")
		b.await(maxWait, func() error {
			if no := mustPropose(t, b.leader(), newRevokeTokenCommand()).Refusal; no == nil || !slices.Contains(no.Why.Args, "node-3 (down)") {
				return fmt.Errorf("got refusal %w, want one that names node-3 as down", no)
			}
			return nil
		})
	})
}

// A new cluster starts with the newest level that all its nodes support.
func TestNewClusterStartsAtCommonLevel(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		if no := mustPropose(t, b.follower(), newRevokeTokenCommand()).Refusal; no != nil {
			t.Errorf("command of the newest level: got refusal %v", no)
		}
	})
}

// An operator who upgrades one node of an old cluster must learn that all nodes have to stop, and the old nodes go on meanwhile.
func TestNodeRefusesPeersBeforeThePreviousRelease(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		upgraded := map[string]bool{}
		b := startTestCluster(t, 3, func(cfg *Config) {
			cfg.Level, cfg.Version = levels.OldestPeer-1, "old"
			if upgraded[cfg.Name] {
				cfg.Level, cfg.Version, cfg.OldestPeerLevel = state.NewestLevel, "new", levels.OldestPeer
			}
		})
		upgrade := func(names ...string) {
			for _, name := range names {
				b.kill(name)
				upgraded[name] = true
			}
			b.start(names...)
		}
		upgrade("node-1")
		time.Sleep(20 * time.Second)
		if isReady, why := b.nodes["node-1"].Ready(); isReady || !strings.Contains(why, "version old") || !strings.Contains(why, "stop all nodes") {
			t.Errorf("the new node is ready: %v, %q; want the version of the others, and the advice to stop all nodes", isReady, why)
		}
		mustPropose(t, b.nodes["node-2"], newRevokeTokenCommand())
		time.Sleep(time.Second)
		if old, cutOff := b.nodes["node-2"].View().Seq(), b.nodes["node-1"].View().Seq(); cutOff >= old {
			t.Errorf("the new node has %d commands, and an old one %d; it must get none from the old nodes", cutOff, old)
		}

		upgrade("node-2", "node-3") // node-1 keeps running, so it must accept them again
		b.awaitReady()
		b.await(time.Minute, func() error {
			if level := b.nodes["node-1"].View().Level(); level != state.NewestLevel {
				return fmt.Errorf("got level %d, want %d", level, state.NewestLevel)
			}
			return nil
		})
		b.awaitEqualStates(3)
	})
}

func TestNodeWorksWithPeersOfThePreviousRelease(t *testing.T) {
	testkit.Within(t, 20*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, func(cfg *Config) {
			if cfg.Name == "node-1" {
				cfg.OldestPeerLevel = levels.OldestPeer
			} else {
				cfg.Level = state.NewestLevel - 1
			}
		})
		mustPropose(t, b.nodes["node-1"], newRevokeTokenCommand())
		b.awaitEqualStates(3)
	})
}
