package cluster

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/logstore/disktest"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// newClusterWithDisks starts a cluster whose disks can simulate faults. It also returns the disks by node name, and a
// channel with the fatal errors of the nodes.
func newClusterWithDisks(t *testing.T, cfg logstore.DiskConfig) (*testCluster, map[string]*disktest.Disk, chan error) {
	t.Helper()
	disks, died := map[string]*disktest.Disk{}, make(chan error, 3)
	b := startTestCluster(t, 3, func(c *Config) {
		if disks[c.Name] == nil {
			disks[c.Name] = &disktest.Disk{}
		}
		c.Disk, c.Disk.Fault = cfg, disks[c.Name].Fault
		c.Fatal = func(err error) { died <- fmt.Errorf("%s: %w", c.Name, err) }
	})
	return b, disks, died
}

// Raft writes its term when it starts. If the disk fails then, Open must return an error instead of blocking.
func TestOpenFailsIfDiskIsFull(t *testing.T) {
	testkit.Within(t, 5*time.Second, func(t *testing.T) {
		disk := &disktest.Disk{}
		b := startTestCluster(t, 1, func(c *Config) {
			c.Disk = logstore.DiskConfig{WriteDeadline: 50 * time.Millisecond, Failures: 3, Fault: disk.Fault}
			c.Fatal = func(error) {}
		})
		b.kill(b.names[0])
		disk.Fail(syscall.ENOSPC)
		if n, err := Open(t.Context(), b.config(b.names[0])); !errors.Is(err, ErrDisk) {
			t.Errorf("got a node: %v, error %v, want ErrDisk", n != nil, err)
		}
	})
}

// A leader whose disk is blocked still sends heartbeats, so the other nodes don't elect a new leader. It must step down
// by itself.
func TestLeaderWithBlockedDiskStepsDown(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b, disks, _ := newClusterWithDisks(t, logstore.DiskConfig{WriteDeadline: 300 * time.Millisecond, Failures: 1000})
		leader, other := b.leader(), b.follower()
		mend := disks[leader.cfg.Name].Stall()
		mustPropose(t, other, clustertest.RegisterWorker(1))
		if now := b.leader(); now == leader {
			t.Errorf("%s is still the leader", leader.Name())
		}
		if h := leader.DiskHealth(); h.Stalls == 0 {
			t.Errorf("got no stalls: %+v", h)
		}
		mend()
		b.awaitEqualStates(3)
	})
}

func TestNodeWithFullDiskStopsAndCanRestart(t *testing.T) {
	testkit.Within(t, 10*time.Second, func(t *testing.T) {
		b, disks, died := newClusterWithDisks(t, logstore.DiskConfig{WriteDeadline: 300 * time.Millisecond, Failures: 5})
		name, other := b.leader().cfg.Name, b.follower()
		disks[name].Fail(fmt.Errorf("write raft.db: %w", syscall.ENOSPC))
		var why error
		for i := 1; why == nil && i < 300; i++ {
			mustPropose(t, other, clustertest.RegisterWorker(i))
			select {
			case why = <-died:
			case <-time.After(20 * time.Millisecond):
			}
		}
		if !errors.Is(why, ErrDisk) || !errors.Is(why, syscall.ENOSPC) {
			t.Fatalf("got fatal error %v, want ErrDisk", why)
		}
		disks[name].Fail(nil)
		_ = b.nodes[name].storage.Close() // releases the files, as the end of the process would
		b.kill(name)
		b.start(name)
		b.awaitReady()
		b.awaitEqualStates(3)
	})
}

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
