package cluster

import (
	"bytes"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/member"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// operation is something that happens to a running cluster of three nodes: a fault and its repair, or a task of an
// operator. Every operation must keep all data. It ends when it has started all nodes again.
type operation struct {
	name string
	do   func(*operatedCluster)
}

// operations lists all operations. The tests below combine each of them with itself and with the others.
var operations = []operation{
	{"restore", (*operatedCluster).restoreBackup},
	{"recovery", (*operatedCluster).recoverFromOneNode},
	{"new key", (*operatedCluster).replaceKey},
	{"snapshot install", (*operatedCluster).installSnapshot},
	{"leader crash", (*operatedCluster).crashLeader},
	{"transfer", (*operatedCluster).transferLeadership},
	{"restart of all", (*operatedCluster).restartAll},
	{"removal and new join", (*operatedCluster).removeAndJoin},
	{"lost disk", (*operatedCluster).loseDisk},
	{"new addresses", (*operatedCluster).moveAll},
}

// An operation may leave something behind that only the next one stumbles over: a flag that isn't reset, a lock that
// isn't released, or an id, term or index that the next operation takes for granted.
//
// Here each operation follows itself, and a restore and a recovery follow each other. The test for releases has the rest.
func TestOperationsFollowEachOther_Long(t *testing.T) {
	runPairsOfOperations(t, func(i, j int) bool { return i == j || max(i, j) <= 1 })
}

func TestOperationsFollowEachOther_Release(t *testing.T) {
	runPairsOfOperations(t, func(i, j int) bool { return i != j && max(i, j) > 1 })
}

// runPairsOfOperations tests the selected pairs. The arguments of isSelected are indexes of operations.
func runPairsOfOperations(t *testing.T, isSelected func(i, j int) bool) {
	t.Helper()
	for i, first := range operations {
		for j, second := range operations {
			if !isSelected(i, j) {
				continue
			}
			t.Run(first.name+" then "+second.name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := startOperatedCluster(t)
					for _, o := range []operation{first, second} {
						t.Log(o.name)
						o.do(c)
						c.checkHealth()
					}
					c.restartAll() // the disks must have the result too
					c.checkHealth()
				})
			})
		}
	}
}

// operatedCluster is a cluster, with the data and the settings that it must have.
type operatedCluster struct {
	*testCluster

	workers   int // the cluster has the workers from 0 to workers-1
	id        string
	formerIDs []string
	key       []byte
	texts     map[string]string // the stored keys
	sinks     map[string]*fakeSink
}

// minTrailingLogs is the smallest number of entries that a node can keep in its log after a snapshot.
const minTrailingLogs = 64

func startOperatedCluster(t *testing.T) *operatedCluster {
	t.Helper()
	c := &operatedCluster{id: "cluster-under-test", key: testKey, texts: map[string]string{}, sinks: map[string]*fakeSink{}}
	c.testCluster = startTestCluster(t, 3, func(cfg *Config) {
		withLongLeases(cfg)
		c.sinks[cfg.Name] = &fakeSink{}
		cfg.ClusterKey, cfg.Sink = c.key, c.sinks[cfg.Name]
		cfg.Raft.TrailingLogs, cfg.Raft.KeepsLogForMembers = minTrailingLogs, false
	})
	c.checkHealth()
	return c
}

// addWorker registers the next worker through a node.
func (c *operatedCluster) addWorker(n *Node) {
	c.t.Helper()
	mustApply(c.t, n, clustertest.RegisterWorker(c.workers))
	c.workers++
}

// storeText adds a stored key through a node.
func (c *operatedCluster) storeText(n *Node) {
	c.t.Helper()
	key := strconv.Itoa(len(c.texts))
	c.texts[key] = "text " + key
	mustApply(c.t, n, clustertest.ImportKey(key, c.texts[key]))
}

// checkHealth waits until all nodes vote. Then each node must have the expected data, and serve calls without a delay.
func (c *operatedCluster) checkHealth() {
	c.t.Helper()
	c.awaitReady()
	c.awaitVoters(3)
	c.await(maxWait, func() error {
		for name, n := range c.nodes {
			if n.Abstains() || member.StoredClusterID(n.storage.Stable) != c.id {
				return fmt.Errorf("%s abstains (%t), or has not saved the id %q", name, n.Abstains(), c.id)
			}
		}
		return nil
	})
	c.awaitEqualStates(3)
	c.openConnections()
	c.storeText(c.leader())
	for _, name := range c.names {
		n := c.nodes[name]
		testkit.TakesBetween(c.t, 0, callTime, func() { c.addWorker(n) })
		testkit.TakesBetween(c.t, 0, callTime, func() { mustCatchUp(c.t, n) })
		if v := n.View(); countWorkers(n) != c.workers || v.ClusterID() != c.id || !slices.Equal(v.FormerIDs(), c.formerIDs) {
			c.t.Fatalf("%s: got %d workers in cluster %q, formerly %q; want %d in %q, formerly %q",
				name, countWorkers(n), v.ClusterID(), v.FormerIDs(), c.workers, c.id, c.formerIDs)
		}
		c.checkTexts(n, c.texts)
		if wrong := n.View().Check(); len(wrong) > 0 {
			c.t.Fatalf("%s: the state is inconsistent: %q", name, wrong)
		}
	}
}

func (c *operatedCluster) restoreBackup() {
	saved, era := c.createBackup(c.follower()), c.leader().View().Era()
	mustApply(c.t, c.follower(), clustertest.RegisterWorker(1000)) // the restore removes this worker
	mustApply(c.t, c.follower(), clustertest.ImportKey("0", "the restore replaces this text"))
	if err := c.restore(saved, clusterapi.Restore{Replace: true}); err != nil {
		c.t.Fatal(err)
	}
	if c.leader().View().Era() == era {
		c.t.Errorf("the era is still %d after the restore", era)
	}
}

func (c *operatedCluster) recoverFromOneNode() {
	c.awaitEqualStates(3)
	last := c.follower().cfg.Name
	c.formerIDs = append(c.formerIDs, c.id)
	c.id = "recovered-" + strconv.Itoa(len(c.formerIDs))
	c.recoverAs(c.id, last)
	c.start(last)
	c.awaitReady()
	for _, name := range c.names {
		if name != last {
			c.deleteData(name)
			c.start(name)
		}
	}
}

func (c *operatedCluster) replaceKey() {
	old, next := c.key, bytes.Repeat([]byte{c.key[0] + 1}, len(c.key))
	for _, keys := range [][][]byte{{old, next}, {next, old}, {next}} {
		for _, n := range c.nodes {
			if err := n.SetKeys(keys[0], keys[1:]); err != nil {
				c.t.Fatal(err)
			}
		}
		c.addWorker(c.follower())
		time.Sleep(time.Second) // gossip spreads the new proofs
	}
	c.key = next
}

// installSnapshot stops a follower until the leader's log no longer has the entries that the follower lacks.
func (c *operatedCluster) installSnapshot() {
	leader, behind := c.leader(), c.follower().cfg.Name
	c.kill(behind)
	c.storeText(leader)
	for range minTrailingLogs + 1 {
		if err := leader.group.Configuration().Barrier(c.t.Context()); err != nil {
			c.t.Fatal(err)
		}
	}
	c.addWorker(leader)
	if err := leader.group.Raft().Snapshot().Error(); err != nil {
		c.t.Fatal(err)
	}
	time.Sleep(time.Second) // a node trims its log once a second
	time.Sleep(connectTime) // the leader may be connecting, with entries that it read before the compaction
	c.start(behind)
	c.settle()
	_, before := c.sinks[behind].counts()
	c.awaitEqualStates(3)
	if _, after := c.sinks[behind].counts(); after == before {
		c.t.Errorf("the sink of %s was not reset", behind)
	}
}

func (c *operatedCluster) crashLeader() {
	name, other := c.leader().cfg.Name, c.follower()
	c.kill(name)
	c.addWorker(other)
	c.start(name)
}

func (c *operatedCluster) transferLeadership() {
	old := c.leader()
	if err := c.follower().TransferLeadership(c.t.Context()); err != nil {
		c.t.Fatal(err)
	}
	if c.leader() == old {
		c.t.Errorf("%s is still the leader", old.Name())
	}
}

func (c *operatedCluster) restartAll() {
	for _, name := range c.names {
		c.kill(name)
	}
	c.start(c.names...)
}

// removeAndJoin removes node-3, which may be the leader. It then joins again without its data.
func (c *operatedCluster) removeAndJoin() {
	c.destroy("node-3")
	c.addWorker(c.nodes["node-1"]) // node-1 now knows the next leader; it doesn't repeat a removal that it sent to node-3
	if err := c.nodes["node-1"].RemoveNode(c.t.Context(), "node-3", false); err != nil {
		c.t.Fatal(err)
	}
	if _, found := c.server("node-3"); found {
		c.t.Error("node-3 is still a server")
	}
	c.addWorker(c.follower())
	time.Sleep(time.Minute) // the leader doesn't add a node again that seemed to run when it was removed
	c.start("node-3")
}

func (c *operatedCluster) loseDisk() {
	c.destroy("node-2")
	c.addWorker(c.nodes["node-1"])
	c.start("node-2")
}

// moveAll ends when each node has learned the new addresses of all others. The cluster serves calls earlier, as soon as the
// leader knows them.
func (c *operatedCluster) moveAll() {
	for _, name := range c.names {
		c.kill(name)
		c.assignNewAddresses(name)
	}
	c.start(c.names...)
	c.await(maxWait, func() error {
		for name, n := range c.nodes {
			for _, s := range n.group.Raft().GetConfiguration().Configuration().Servers {
				if other := string(s.ID); other != name && n.nodes.PeerAddrOf(s) != c.peerAddr(other) {
					return fmt.Errorf("%s still expects %s at %s", name, other, n.nodes.PeerAddrOf(s))
				}
			}
		}
		return nil
	})
}
