package sim

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// settleTime is long enough for several elections, and for nodes to store the progress of others.
const settleTime = 8 * time.Second

// diskTest is a cluster without workers whose nodes lose data.
type diskTest struct {
	*world

	t         *testing.T
	confirmed []string // keys of the rate limits whose creation the cluster has confirmed
}

func runDiskTest(t *testing.T, nodes int, adjust func(*cluster.Config), test func(*diskTest)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		d := &diskTest{world: newWorld(&Plan{Nodes: nodes}, nil), t: t}
		defer d.shutDown()
		d.adjustConfig = adjust
		d.start(d.initialNodes...)
		d.awaitReady()
		test(d)
		for _, text := range d.fatalErrors {
			t.Error(text)
		}
	})
}

func (d *diskTest) start(names ...string) {
	for _, name := range names {
		d.startNode(name)
	}
}

func (d *diskTest) crash(names ...string) {
	for _, name := range names {
		d.crashNode(name, false)
	}
}

func (d *diskTest) node(name string) *cluster.Node { return d.runningProcess(name).node }

// setDisk replaces the disk of a stopped node.
func (d *diskTest) setDisk(name string, to *disk) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.disks[name] = to
}

// copyDisk returns a copy of a node's disk. The node may be running.
func (d *diskTest) copyDisk(name string) *disk {
	d.mu.Lock()
	from, to := d.disks[name], newDisk()
	d.mu.Unlock()
	from.mu.Lock()
	defer from.mu.Unlock()
	first, _ := from.logs.FirstIndex()
	last, _ := from.logs.LastIndex()
	for i := first; i <= last; i++ {
		if entry := new(raft.Log); from.logs.GetLog(i, entry) == nil {
			_ = to.logs.StoreLog(entry)
		}
	}
	for _, key := range []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand", "limpet-voter", "limpet-cluster-id"} {
		number, _ := from.stable.GetUint64([]byte(key))
		_ = to.stable.SetUint64([]byte(key), number)
		if value, err := from.stable.Get([]byte(key)); err == nil {
			_ = to.stable.Set([]byte(key), value)
		}
	}
	for i, content := range from.journals {
		to.journals[i] = slices.Clone(content)
	}
	to.snapshots, to.values = slices.Clone(from.snapshots), from.values.afterCrash(0, 0)
	return to
}

// tryWrite proposes a command at a node, and reports whether the cluster has confirmed it.
func (d *diskTest) tryWrite(at string) bool {
	ctx, cancel := context.WithTimeout(d.ctx, settleTime)
	defer cancel()
	key := fmt.Sprintf("%s-%d-%d", at, len(d.confirmed), time.Now().UnixNano())
	res, err := d.node(at).Propose(ctx, putRateLimit(key))
	if err != nil || res.Refusal != nil {
		return false
	}
	d.confirmed = append(d.confirmed, key)
	return true
}

func (d *diskTest) write(at string, count int) {
	d.t.Helper()
	for range count {
		if !d.tryWrite(at) {
			d.t.Fatalf("a command at %s was not confirmed", at)
		}
	}
}

// awaitReady waits until all running nodes are ready.
func (d *diskTest) awaitReady() {
	d.t.Helper()
	end := time.Now().Add(time.Minute)
	for _, name := range d.otherNodes() {
		for d.runningProcess(name) != nil {
			ok, why := d.node(name).Ready()
			if ok {
				break
			}
			if time.Now().After(end) {
				d.t.Fatalf("%s is not ready: %s", name, why)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
}

// checkRepaired checks that all running nodes become ready, vote, and have all confirmed commands.
func (d *diskTest) checkRepaired() {
	d.t.Helper()
	d.awaitReady()
	time.Sleep(2 * time.Second)
	for _, name := range d.otherNodes() {
		if d.runningProcess(name) == nil {
			continue
		}
		if d.node(name).Abstains() {
			d.t.Errorf("%s still abstains", name)
		}
		for _, key := range d.confirmed {
			if _, ok := d.node(name).View().RateLimit(tenant, key); !ok {
				d.t.Fatalf("%s lacks the confirmed command %s", name, key)
			}
		}
	}
}

// checkWaits checks that there is no leader, and that a failed check of the node names each of the texts.
func (d *diskTest) checkWaits(name, check string, texts ...string) {
	d.t.Helper()
	if leader := d.leader(); leader != "" {
		d.t.Fatalf("%s is the leader", leader)
	}
	checks := d.node(name).Checks()
	found := checks[slices.IndexFunc(checks, func(c clusterapi.Check) bool { return c.Wrong != "" })]
	for _, text := range texts {
		if found.Name != check || !strings.Contains(found.Wrong+found.Next, text) {
			d.t.Errorf("%s: the first failed check is %+v, want %q with %q", name, found, check, text)
		}
	}
}

// permutations returns all orders of the list.
func permutations(list []string) (out [][]string) {
	if len(list) == 0 {
		return [][]string{nil}
	}
	for i, first := range list {
		for _, rest := range permutations(slices.Delete(slices.Clone(list), i, i+1)) {
			out = append(out, append([]string{first}, rest...))
		}
	}
	return out
}

// A node is behind (b), has lost its disk (e), or has all confirmed commands (c). The nodes return one by one, and clients
// try to write at each step. This test plays all orders of three nodes, and a tenth of the orders of five nodes.
func TestNoConfirmedCommandIsLostInAnyOrderOfRestarts_Long(t *testing.T) {
	playOrdersOfRestarts(t, func(nodes, order int) bool { return nodes == 3 || order%10 == 1 })
}

func TestNoConfirmedCommandIsLostInAnyOrderOfRestarts_Release(t *testing.T) {
	playOrdersOfRestarts(t, func(nodes, order int) bool { return nodes == 5 && order%10 != 1 })
}

func playOrdersOfRestarts(t *testing.T, isSelected func(nodes, order int) bool) {
	t.Helper()
	for _, roles := range []string{"ceb", "ecb", "ccebb", "eecbb"} {
		var names []string
		byRole := map[byte][]string{}
		for i := range len(roles) {
			names = append(names, fmt.Sprintf("n%d", i+1))
			byRole[roles[i]] = append(byRole[roles[i]], names[i])
		}
		seen := map[string]bool{}
		for _, order := range permutations(names) {
			var letters []byte
			for _, name := range order {
				letters = append(letters, roles[slices.Index(names, name)])
			}
			kind := string(letters)
			if seen[kind] { // nodes with the same role are equal
				continue
			}
			seen[kind] = true
			if !isSelected(len(roles), len(seen)) {
				continue
			}
			t.Run(roles+"/"+kind, func(t *testing.T) {
				runDiskTest(t, len(roles), nil, func(d *diskTest) {
					d.crash(byRole['b']...)
					d.write(byRole['c'][0], 10)
					d.crash(names...)
					for _, name := range byRole['e'] {
						d.setDisk(name, newDisk())
					}
					for _, name := range order {
						d.start(name)
						d.tryWrite(name)
					}
					d.checkRepaired()
				})
			})
		}
	}
}

func TestEmptyNodeSaysForWhichNodeItWaits(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		d.crash("n3")
		d.write("n1", 3)
		d.crash("n1", "n2")
		d.setDisk("n2", newDisk())
		d.start("n2", "n3")
		time.Sleep(settleTime)
		d.checkWaits("n2", "data", "waiting for n1")
		d.checkWaits("n3", "leader", "n1", "can't vote: n2")
		status, _ := d.node("n3").ClusterStatus(d.ctx, clusterapi.WithHashes)
		if n2 := status.Nodes[1]; n2.State != clusterapi.StateAbstaining || n2.Healthy {
			t.Errorf("the status of n2 is %+v, want an unhealthy node that abstains", n2)
		}
	})
}

// Each node in turn loses its disk, also the leader, and also with a new address. The log no longer has the first entries.
func TestRunningClusterRepairsLostDisks(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		d.write("n1", 200)
		time.Sleep(settleTime)
		for i, name := range d.initialNodes {
			d.crash(name)
			d.setDisk(name, newDisk())
			if i == 1 {
				d.net.Move([]string{name}, false)
			}
			d.start(name)
			d.checkRepaired()
			d.write(name, 1)
		}
	})
}

func TestClusterWaitsWhenMajorityHasLostItsDisks(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		d.write("n1", 3)
		d.crash("n1", "n2")
		unmounted := d.copyDisk("n1")
		d.setDisk("n1", newDisk())
		d.setDisk("n2", newDisk())
		d.start("n1", "n2")
		time.Sleep(settleTime)
		d.checkWaits("n1", "data", "n1, n2", "limpet recover")
		d.checkWaits("n3", "leader", "n1, n2", "limpet recover")
		d.crash("n1")
		d.setDisk("n1", unmounted)
		d.start("n1")
		d.checkRepaired()
	})
}

// A node that has copied a part of the log looks like any node that is behind, unless it remembers that it is catching up.
func TestNodeAbstainsAcrossRestartsUntilItHasCaughtUp(t *testing.T) {
	noSnapshots := func(cfg *cluster.Config) { cfg.Raft.SnapshotThreshold = 1 << 20 }
	runDiskTest(t, 3, noSnapshots, func(d *diskTest) {
		d.write("n1", 300)
		d.crash("n2")
		slow := newDisk()
		slow.setFault(diskFault{delay: 300 * time.Millisecond})
		d.setDisk("n2", slow)
		d.start("n2")
		for d.node("n2").View().ClusterID() == "" {
			time.Sleep(time.Millisecond)
		}
		d.crash(d.initialNodes...)
		slow.setFault(diskFault{})
		d.start("n2", "n3")
		time.Sleep(settleTime)
		d.checkWaits("n2", "data", "waiting for n1")
		d.start("n1")
		d.checkRepaired()
	})
}

// The first node of a cluster that has grown is set up to form a cluster alone, and the first entries of the log name it
// as the only voter. It must neither form a second cluster nor elect itself while it copies these entries.
func TestFirstNodeOfGrownClusterLosesItsDisk(t *testing.T) {
	noSnapshots := func(cfg *cluster.Config) { cfg.Raft.SnapshotThreshold = 1 << 20 }
	runDiskTest(t, 1, noSnapshots, func(d *diskTest) {
		d.write("n1", 300)
		d.start("n2", "n3")
		time.Sleep(30 * time.Second)
		d.crash("n1")
		slow := newDisk()
		slow.setFault(diskFault{delay: 300 * time.Millisecond})
		d.setDisk("n1", slow)
		d.start("n1")
		for d.node("n1").View().ClusterID() == "" {
			time.Sleep(time.Millisecond)
		}
		d.crash("n2", "n3")
		slow.setFault(diskFault{})
		time.Sleep(settleTime)
		d.checkWaits("n1", "data", "only a part")
		d.start("n2", "n3")
		d.checkRepaired()
	})
}

// A leader whose only follower is the empty node must not count it, because a forgotten vote may have elected another one.
func TestEmptyNodeDoesNotCountForMajority(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		leader := d.leader()
		followers := d.otherNodes(leader)
		d.crash(followers...)
		d.setDisk(followers[0], newDisk())
		d.start(followers[0])
		if d.tryWrite(leader) {
			t.Error("the leader confirmed a command with a node that had lost its disk")
		}
		d.start(followers[1])
		d.checkRepaired()
	})
}

// n2 returns with an old copy of its disk. n3 is behind, but it remembers a later start or later entries of n2.
func TestOldCopyOfDiskIsNoticed(t *testing.T) {
	for name, afterCopy := range map[string]func(*diskTest){
		"later start":   func(d *diskTest) { d.crash("n2"); d.start("n2"); d.awaitReady(); time.Sleep(time.Second) },
		"later entries": func(d *diskTest) { d.write("n1", 3); time.Sleep(settleTime) },
	} {
		t.Run(name, func(t *testing.T) {
			runDiskTest(t, 3, nil, func(d *diskTest) {
				for d.leader() == "n2" { // otherwise, the restart of n2 would cause an election, and with it later entries
					_ = d.node("n2").TransferLeadership(d.ctx)
				}
				time.Sleep(settleTime)
				old := d.copyDisk("n2")
				afterCopy(d)
				d.crash("n3")
				d.write("n1", 10)
				d.crash("n1", "n2")
				d.setDisk("n2", old)
				d.start("n2", "n3")
				time.Sleep(settleTime)
				d.checkWaits("n2", "data", "old copy", "waiting for n1")
				d.start("n1")
				d.checkRepaired()
				d.crash(d.initialNodes...)
				d.start("n2", "n3") // n2 is a normal voter again
				d.checkRepaired()
			})
		})
	}
}

// No running node remembers more than the old copy, so it votes. When such a node returns, operators must be told.
func TestOldCopyThatHasVotedIsReported(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		d.crash("n3")
		d.write("n1", 1)
		time.Sleep(settleTime)
		old := d.copyDisk("n2")
		d.write("n1", 3)
		time.Sleep(settleTime)
		d.crash("n1", "n2")
		d.setDisk("n2", old)
		d.start("n2", "n3")
		d.awaitReady()
		d.start("n1")
		time.Sleep(settleTime)
		d.awaitReady()
		status, _ := d.node("n3").ClusterStatus(d.ctx, clusterapi.WithHashes)
		if n2 := status.Nodes[1]; n2.Healthy || !strings.Contains(n2.Health, "old copy") {
			t.Errorf("the status of n2 is %+v, want a warning about the old copy", n2)
		}
	})
}

// The nodes that the first one has chosen have stored nothing yet, and look like nodes with lost disks.
func TestNewClusterFormsAfterCrashesDuringItsFirstElection(t *testing.T) {
	for after := 2 * time.Second; after < 5*time.Second; after += 230 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			d := &diskTest{world: newWorld(&Plan{Nodes: 3}, nil), t: t}
			defer d.shutDown()
			d.start(d.initialNodes...)
			time.Sleep(after)
			d.crash(d.initialNodes...)
			d.start(d.initialNodes...)
			d.checkRepaired()
		})
	}
}

// Without a running voter besides the empty node, the removal would leave a cluster that can never confirm that node.
func TestRemovalDoesNotCountNodeThatAbstains(t *testing.T) {
	runDiskTest(t, 3, nil, func(d *diskTest) {
		leader := d.leader()
		followers := d.otherNodes(leader)
		d.crash(followers[0])
		slow := newDisk()
		slow.setFault(diskFault{delay: 1500 * time.Millisecond})
		d.setDisk(followers[0], slow)
		d.start(followers[0])
		for why := ""; !strings.Contains(why, "copying"); _, why = d.node(followers[0]).Ready() {
			time.Sleep(10 * time.Millisecond)
		}
		if err := d.node(leader).RemoveNode(d.ctx, state.NodeID(followers[1]), true); !errors.Is(err, cluster.ErrRefused) {
			t.Errorf("got %v, want a refusal", err)
		}
	})
}

// As the second voter, a node without data could never be confirmed.
func TestJoiningNodeThatLosesItsDiskGetsNoVoteBeforeItHasCaughtUp(t *testing.T) {
	for after := 9 * time.Second; after < 13*time.Second; after += 500 * time.Millisecond {
		runDiskTest(t, 1, nil, func(d *diskTest) {
			d.write("n1", 3)
			d.start("n2")
			time.Sleep(after)
			if d.node("n1").Standing().Voters > 1 {
				return
			}
			d.crash("n2")
			d.setDisk("n2", newDisk())
			time.Sleep(1800 * time.Millisecond)
			d.start("n2")
			d.checkRepaired()
		})
	}
}

// In an idle cluster, a dead follower has the same log as the live one.
func TestLeadershipMovesToFollowerThatAnswers(t *testing.T) {
	for dead := range 2 {
		runDiskTest(t, 3, nil, func(d *diskTest) {
			time.Sleep(2 * time.Second)
			leader := d.leader()
			followers := d.otherNodes(leader)
			d.crash(followers[dead])
			time.Sleep(2 * time.Second)
			began := time.Now()
			if err := d.node(leader).TransferLeadership(d.ctx); err != nil || time.Since(began) > time.Second {
				t.Errorf("got %v after %v, want a transfer in the first attempt", err, time.Since(began))
			}
			time.Sleep(time.Second)
			if got, want := d.leader(), followers[1-dead]; got != want {
				t.Errorf("the leader is %q, want %q", got, want)
			}
		})
	}
}
