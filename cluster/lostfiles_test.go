package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestNodeWithDeletedFileRepairsItself(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for i, file := range []string{"raft.db", "raft.journal.0"} {
			mustPropose(t, b.leader(), clustertest.RegisterWorker(i))
			name := b.names[i]
			b.kill(name)
			if err := os.Remove(filepath.Join(b.dirs[name], file)); err != nil {
				t.Fatal(err)
			}
			b.start(name)
			b.awaitReady()
			b.awaitEqualStates(3)
			b.await(maxWait, func() error {
				if left, _ := filepath.Glob(filepath.Join(b.dirs[name], "incomplete-*", "reason.txt")); len(left) > 0 {
					return fmt.Errorf("%v still exists", left)
				}
				return nil
			})
			if got := countWorkers(b.nodes[name]); got != i+1 {
				t.Errorf("after the loss of %s, the node has %d workers, want %d", file, got, i+1)
			}
		}
	})
}

// Unlike empty nodes, these nodes know that they had a cluster.
func TestNodesWithDeletedFilesFormNoNewCluster(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b := startTestCluster(t, 3, nil)
		for _, name := range b.names {
			b.kill(name)
			if err := os.Remove(filepath.Join(b.dirs[name], "raft.db")); err != nil {
				t.Fatal(err)
			}
		}
		b.start(b.names...)
		for name, n := range b.nodes {
			b.await(maxWait, func() error {
				if !n.nodes.Published().GetHasState() {
					return fmt.Errorf("%s offers to form a cluster", name)
				}
				return nil
			})
			if why, _ := n.voter.Explain(false); !n.Abstains() || why == "" || len(n.nodes.Servers()) > 0 {
				t.Errorf("%s has the servers %v and the reason %q, want a node that waits and says why", name, n.nodes.Servers(), why)
			}
		}
	})
}
