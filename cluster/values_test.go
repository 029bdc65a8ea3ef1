package cluster

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm"
	"github.com/limpet-dev/limpet/fsm/feature"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// readTexts returns the texts from clustertest.ImportKey that a node has, by their keys.
func (b *testCluster) readTexts(n *Node) (map[string]string, error) {
	r, err := n.values.Read(b.t.Context())
	if err != nil {
		return nil, err
	}
	defer r.Close()
	texts := map[string]string{}
	for k, err := range (state.KeyReader{View: r.View(), Rows: r}).List("", "") {
		if err == nil {
			k, err = r.Load(k)
		}
		if err != nil {
			return nil, err
		}
		texts[k.ID.Key()] = strings.Trim(k.Values[0].JSON(), `"`)
	}
	return texts, r.WriteValues(io.Discard)
}

func (b *testCluster) checkTexts(n *Node, want map[string]string) {
	b.t.Helper()
	mustCatchUp(b.t, n)
	if got, err := b.readTexts(n); err != nil || !maps.Equal(got, want) {
		b.t.Fatalf("%s: got the texts %.200s, %v; want %.200s", n.Name(), fmt.Sprint(got), err, fmt.Sprint(want))
	}
}

func (b *testCluster) checkTextsOfAll(want map[string]string) {
	b.t.Helper()
	b.awaitReady()
	b.awaitEqualStates(len(b.nodes))
	for _, n := range b.nodes {
		b.checkTexts(n, want)
	}
}

// storeTexts imports some keys with random texts of the given length.
func (b *testCluster) storeTexts(seed uint64, keys, length int) map[string]string {
	b.t.Helper()
	texts := map[string]string{}
	for i := range keys {
		key := strconv.Itoa(i)
		texts[key] = clustertest.RandomText(seed<<32+uint64(i), length)
		mustApply(b.t, b.leader(), clustertest.ImportKey(key, texts[key]))
	}
	return texts
}

func (b *testCluster) takeSnapshots() {
	b.t.Helper()
	for _, n := range b.nodes {
		mustCatchUp(b.t, n)
		if _, err := n.group.TakeSnapshot(b.t.Context()); err != nil {
			b.t.Fatal(err)
		}
	}
}

func (b *testCluster) restartNodes() {
	b.t.Helper()
	for _, name := range b.names {
		b.kill(name)
	}
	b.start(b.names...)
}

// faultyDisks lets a test delay or fail the file operations for the values of a node.
type faultyDisks struct{ faults sync.Map }

func (d *faultyDisks) set(node state.NodeID, fault func(errorfs.Op) error) {
	d.faults.Store(string(node), fault)
}

func (d *faultyDisks) configure(c *Config) {
	name := c.Name
	c.ValuesFS = errorfs.Wrap(vfs.Default, errorfs.InjectorFunc(func(op errorfs.Op) error {
		stored, _ := d.faults.Load(name)
		if fault, ok := stored.(func(errorfs.Op) error); ok {
			return fault(op)
		}
		return nil
	}))
}

func noFault(errorfs.Op) error { return nil }

func isReceivedTable(op errorfs.Op) bool {
	return op.Kind == errorfs.OpCreate && strings.HasPrefix(filepath.Base(op.Path), "received-")
}

func TestRaiseMovesValuesToAllDisks(t *testing.T) {
	for name, disturb := range map[string]func(*testCluster){
		"equal states": func(*testCluster) {},
		"different states": func(b *testCluster) {
			worker, _ := b.follower().View().Worker(clustertest.WorkerID(1))
			worker.Name = "differs"
			mustApply(b.t, b.leader(), clustertest.RegisterWorker(2)) // the nodes remember the hash of the latest entry
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				level := feature.ValuesOnDisk.Level() - 1
				b := startTestCluster(t, 3, func(c *Config) { c.Level, c.CheckSpeculation = level, false })
				texts := b.storeTexts(1, 3, 100)
				mustApply(t, b.leader(), clustertest.RegisterWorker(1))
				oldBackup := b.createBackup(b.leader())
				if files, _ := filepath.Glob(filepath.Join(b.dirs["node-1"], logstore.ValuesFolder, "*")); len(files) > 0 {
					t.Errorf("at level %d, a node has %v", level, files)
				}
				level++
				b.restartNodes()
				b.checkTextsOfAll(texts)
				disturb(b)
				term := b.leader().Standing().Term
				b.await(maxWait, func() error {
					if b.leader().View().Level() < level {
						return errors.New("the level has not risen")
					}
					return nil
				})
				b.awaitVoters(3)
				b.checkTextsOfAll(texts)
				if v := b.leader().View(); v.ValuesID().Bytes != 3*102 || b.leader().Standing().Term != term {
					t.Errorf("got the values %+v in term %d, after term %d", v.ValuesID(), b.leader().Standing().Term, term)
				}
				b.restartNodes()
				b.checkTextsOfAll(texts)

				b.storeTexts(2, 5, 100)
				if err := b.restore(oldBackup, clusterapi.Restore{Replace: true}); err != nil {
					t.Fatal(err)
				}
				b.restartNodes()
				b.checkTextsOfAll(texts)
			})
		})
	}
}

func TestRestoreSendsValuesBeforeItPausesTheCluster(t *testing.T) {
	for name, c := range map[string]struct {
		fullDisks int
		want      error
	}{"no full disk": {0, nil}, "one full disk": {1, nil}, "two full disks": {2, ErrRefused}} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				disks := &faultyDisks{}
				b := startTestCluster(t, 3, disks.configure)
				saved := b.storeTexts(1, 3, 100)
				backup := b.createBackup(b.follower())
				texts, leader, full := b.storeTexts(2, 5, 100), b.leader(), 0
				for _, n := range b.nodes {
					isFull := n != leader && full < c.fullDisks
					if isFull {
						full++
					}
					disks.set(n.Name(), func(op errorfs.Op) error {
						switch {
						case !isReceivedTable(op):
						case isFull:
							return syscall.ENOSPC
						default:
							time.Sleep(5 * time.Second)
						}
						return nil
					})
				}
				restored := make(chan error, 1)
				go func() { restored <- b.restore(backup, clusterapi.Restore{Replace: true}) }()
				for i := 0; i < 9 && len(restored) == 0; i++ { // five seconds at the leader, and five at the followers
					time.Sleep(time.Second)
					testkit.TakesBetween(t, 0, callTime, func() { mustApply(t, leader, clustertest.RegisterWorker(i)) })
				}
				if err := <-restored; !errors.Is(err, c.want) {
					t.Fatalf("got %v, want %v", err, c.want)
				}
				for _, n := range b.nodes {
					disks.set(n.Name(), noFault)
				}
				if c.want == nil {
					texts = saved
				}
				b.awaitVoters(3)
				b.checkTextsOfAll(texts)
			})
		})
	}
}

func TestTransferSurvivesADisturbance(t *testing.T) {
	for name, disturb := range map[string]func(b *testCluster, sender *Node){
		"none": func(*testCluster, *Node) {},
		"newer snapshots": func(b *testCluster, sender *Node) {
			for i := range 3 * minTrailingLogs {
				mustApply(b.t, sender, clustertest.RegisterWorker(i))
			}
		},
		"crash of the sender": func(b *testCluster, sender *Node) {
			b.kill(sender.cfg.Name)
			b.start(sender.cfg.Name)
		},
		"crash of the receiver": func(b *testCluster, _ *Node) {
			b.kill("node-3")
			b.start("node-3")
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				disks := &faultyDisks{}
				b := startTestCluster(t, 3, func(c *Config) {
					withFrequentSnapshots(c)
					disks.configure(c)
				})
				texts := b.storeTexts(1, 3*minTrailingLogs, 100)
				time.Sleep(3 * time.Second)
				b.kill("node-3")
				b.deleteData("node-3")
				sender, transfers := b.leader(), atomic.Int32{}
				disks.set("node-3", func(op errorfs.Op) error {
					if isReceivedTable(op) && transfers.Add(1) == 1 {
						time.Sleep(10 * time.Second)
					}
					return nil
				})
				b.start("node-3")
				b.await(maxWait, func() error {
					nodes := b.status().Nodes // the new node itself may answer, and knows no others yet
					for _, n := range nodes {
						if n.Name == "node-3" && strings.Contains(n.Health, "receiving stored state") {
							return nil
						}
					}
					return fmt.Errorf("got the nodes %+v", nodes)
				})
				disturb(b, sender)
				b.checkTextsOfAll(texts)
				if !strings.HasPrefix(name, "crash") && transfers.Load() != 1 {
					t.Errorf("got %d transfers, want 1", transfers.Load())
				}
			})
		})
	}
}

func TestTransferContinuesAfterAnElection(t *testing.T) {
	for name, elect := range map[string]func(b *testCluster, leader *Node){
		"handover": func(b *testCluster, leader *Node) { leader.handOverLeadership(b.t.Context()) },
		"crash":    func(b *testCluster, leader *Node) { b.kill(leader.cfg.Name); b.start(leader.cfg.Name) },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				const keys, length = 64, 64 << 10
				disks := &faultyDisks{}
				b := startTestCluster(t, 3, func(c *Config) {
					withFrequentSnapshots(c)
					disks.configure(c)
				})
				texts := b.storeTexts(1, keys, length)
				for i := range 3 * minTrailingLogs {
					mustApply(t, b.leader(), clustertest.RegisterWorker(i))
				}
				time.Sleep(3 * time.Second)
				b.kill("node-3")
				b.deleteData("node-3")
				leader, reused, tables := b.leader(), atomic.Bool{}, atomic.Int32{}
				disks.set("node-3", func(op errorfs.Op) error {
					isReceived := strings.Contains(filepath.Base(op.Path), "received-")
					if isReceived && op.Kind == errorfs.OpFileWrite {
						time.Sleep(100 * time.Millisecond)
					}
					if isReceived && op.Kind == errorfs.OpCreate {
						tables.Add(1)
					}
					isPartialCopy := isReceived && strings.HasPrefix(filepath.Base(op.Path), "draft-")
					// If the crashed leader wins again, its first transfer goes on with the rows that the network has buffered, and
					// ends in a checkpoint. The second transfer, which creates the second table, must then read this checkpoint.
					isFirstCheckpoint := tables.Load() == 2 && strings.HasPrefix(filepath.Base(filepath.Dir(op.Path)), "checkpoint-")
					if op.Kind == errorfs.OpFileReadAt && (isPartialCopy || isFirstCheckpoint) {
						reused.Store(true)
					}
					return nil
				})
				b.start("node-3")
				received := func() int64 { return b.nodes["node-3"].Storage().GetReceivedBytes() }
				b.await(maxWait, func() error {
					if got := received(); got < keys*length/4 {
						return fmt.Errorf("received %d bytes", got)
					}
					return nil
				})
				texts["1"] = "new" // the next leader has other values
				mustApply(t, leader, clustertest.ImportKey("1", "new"))
				for _, name := range []string{"node-1", "node-2"} {
					mustCatchUp(t, b.nodes[name])
					if _, err := b.nodes[name].group.TakeSnapshot(t.Context()); err != nil {
						t.Fatal(err)
					}
				}
				elect(b, leader)
				if b.checkTextsOfAll(texts); !reused.Load() {
					t.Error("the transfer has begun anew")
				}
			})
		})
	}
}

func TestNodesEraseInTurnsWithTheLeaderLast(t *testing.T) {
	testkit.Within(t, 10*time.Minute, func(t *testing.T) {
		disks := &faultyDisks{}
		b := startTestCluster(t, 3, disks.configure)
		b.storeTexts(1, 3, 100)
		b.takeSnapshots()
		b.storeTexts(2, 3, 100)
		time.Sleep(3 * time.Minute)
		var mu sync.Mutex
		var order []string
		for name := range b.nodes {
			disks.set(state.NodeID(name), func(op errorfs.Op) error {
				if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") {
					mu.Lock()
					order = slices.Compact(append(order, name))
					mu.Unlock()
					time.Sleep(100 * time.Millisecond)
				}
				return nil
			})
		}
		leader := b.leader().cfg.Name
		mustApply(t, b.leader(), eraseWithin(9*time.Minute))
		time.Sleep(time.Minute)
		mu.Lock()
		defer mu.Unlock()
		if want := append(slices.DeleteFunc(slices.Clone(b.names), func(s string) bool { return s == leader }), leader); !slices.Equal(order, want) {
			t.Errorf("the nodes have written tables in the order %v, want %v", order, want)
		}
	})
}

// The log never has the last entry of a restored snapshot.
func TestLogContinuesARestoredSnapshotOnlyUntilTheNextOne(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 1, nil)
		b.storeTexts(1, 1, 100)
		if err := b.restore(b.createBackup(b.leader()), clusterapi.Restore{Replace: true}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		n := b.leader()
		restored := firstLogIndex(t, n) - 1
		if !n.canContinueAfter(restored) {
			t.Error("the transfer of the latest snapshot would end")
		}
		b.storeTexts(2, 1, 100)
		if b.takeSnapshots(); n.canContinueAfter(restored) || !n.canContinueAfter(restored+1) {
			t.Error("after a newer snapshot, only the transfer of the restored snapshot must end")
		}
	})
}

func TestNodeWithoutAFileOfItsValuesGetsThemFromTheOthers(t *testing.T) {
	for _, pattern := range []string{"", "checkpoint-*/*.sst", "checkpoint-*/marker.manifest*", "checkpoint-*/MANIFEST-*"} {
		t.Run(pattern, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b := startTestCluster(t, 3, nil)
				texts := b.storeTexts(1, 3, 100)
				b.takeSnapshots()
				b.kill("node-3")
				paths, _ := filepath.Glob(filepath.Join(b.dirs["node-3"], logstore.ValuesFolder, pattern))
				if len(paths) == 0 || os.RemoveAll(paths[0]) != nil {
					t.Fatalf("can't remove %q", pattern)
				}
				alone := b.config("node-3")
				alone.Join, alone.BootstrapExpect = nil, 1
				if _, err := Open(t.Context(), alone); !errors.Is(err, ErrDamaged) {
					t.Errorf("without other nodes: got %v, want ErrDamaged", err)
				}
				b.start("node-3")
				b.awaitRepair(3*time.Second, texts)
			})
		})
	}
}

// damageText changes one bit of a text in the values of a stopped node.
func (b *testCluster) damageText(node, text string) {
	b.t.Helper()
	for path, content := range filesWithText(b.t, filepath.Join(b.dirs[node], logstore.ValuesFolder), text) {
		content[bytes.Index(content, []byte(text[:10]))] ^= 1
		if err := os.WriteFile(path, content, 0o600); err != nil {
			b.t.Fatal(err)
		}
	}
}

func TestLeaderWithStalledValuesStepsDown(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		disks := &faultyDisks{}
		b := startTestCluster(t, 3, disks.configure)
		slow, stall := b.leader(), sync.OnceFunc(func() { time.Sleep(8 * time.Second) })
		disks.set(slow.Name(), func(op errorfs.Op) error {
			if op.Kind == errorfs.OpMkdirAll { // the writer creates the live database
				stall()
			}
			return nil
		})
		follower, text := b.follower(), strings.Repeat("x", 1<<20-100)
		testkit.TakesBetween(t, 2*time.Second, 4*time.Second, func() {
			for range 70 {
				mustApply(t, follower, clustertest.ImportKey("k", text))
			}
		})
		if b.leader() == slow {
			t.Error("the node with the stalled disk still leads")
		}
		b.checkTextsOfAll(map[string]string{"k": text})
	})
}

// filesWithText returns the files below dir that contain a piece of a random text.
func filesWithText(tb testing.TB, dir, text string) map[string][]byte {
	tb.Helper()
	found := map[string][]byte{}
	if err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		content, err := os.ReadFile(path)
		if clustertest.ContainsPiece(content, text[:min(len(text), 30)]) {
			found[path] = content
		}
		return err
	}); err != nil {
		tb.Fatal(err)
	}
	return found
}

func eraseWithin(d time.Duration) fsm.Command {
	return &limpetv1.Command{Kind: &limpetv1.Command_PutSettings{PutSettings: &limpetv1.PutSettings{
		Settings: &limpetv1.Settings{EraseWithin: int64(d)}, Changed: []string{"erase_within"},
	}}}
}

func TestDeletedTextLeavesAllFilesInTime_Long(t *testing.T) {
	const deadline = time.Minute
	for name, c := range map[string]struct{ before, after func(*testCluster) }{
		"idle cluster":        {},
		"right after a round": {before: func(*testCluster) { time.Sleep(deadline/3 + 2*time.Second) }},
		"a node is away":      {before: func(*testCluster) { time.Sleep(2 * time.Second) }, after: func(b *testCluster) { b.kill("node-3") }},
		"frequent restarts": {after: func(b *testCluster) {
			for range 4 {
				time.Sleep(deadline / 5)
				b.restartNodes()
			}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := startTestCluster(t, 3, nil)
				mustApply(t, b.leader(), eraseWithin(deadline))
				if c.before != nil {
					c.before(b)
				}
				texts := b.storeTexts(1, 3, 5000)
				deleted, overwritten := texts["0"], texts["1"]
				b.takeSnapshots()
				for name, dir := range b.dirs {
					if found := filesWithText(t, dir, deleted); len(found) < 3 {
						t.Fatalf("%s has the text in %d files, want the journal, the live database and a checkpoint", name, len(found))
					}
				}
				delete(texts, "0")
				texts["1"] = "new"
				mustApply(t, b.leader(), clustertest.DeleteKey("0"))
				mustApply(t, b.leader(), clustertest.ImportKey("1", "new"))
				deletedAt := time.Now()
				if c.after != nil {
					c.after(b)
				}
				time.Sleep(time.Until(deletedAt.Add(deadline)))
				b.settle()
				for name, n := range b.nodes {
					for _, text := range []string{deleted, overwritten} {
						for path := range filesWithText(t, b.dirs[name], text) {
							t.Errorf("%s still has deleted text", path)
						}
					}
					if s := n.Storage(); s.GetIsErasureOverdue() || s.GetErasedUntilMs() < deletedAt.UnixMilli() {
						t.Errorf("%s reports %v", name, s)
					}
				}
				if b.nodes["node-3"] == nil {
					b.start("node-3")
					b.awaitReady()
					time.Sleep(deadline / 4)
					b.settle()
					for path := range filesWithText(t, b.dirs["node-3"], deleted) {
						t.Errorf("%s still has deleted text after the node's return", path)
					}
				}
				b.restartNodes()
				b.checkTextsOfAll(texts)
			})
		})
	}
}

// A former leader has uncommitted entries at the index of a restored snapshot. Raft could refuse the entries after the snapshot
// because of them, and the leader would send the snapshot again and again.
func TestFormerLeaderWithOtherEntriesGetsARestoredBackup(t *testing.T) {
	for _, uncommitted := range []int{1, 20, 200} {
		testkit.Within(t, 2*time.Minute, func(t *testing.T) {
			sinks := map[string]*fakeSink{}
			b := startTestCluster(t, 3, func(c *Config) { sinks[c.Name] = &fakeSink{}; c.Sink = sinks[c.Name] })
			texts := b.storeTexts(1, 3, 100)
			backup, former := b.createBackup(b.leader()), b.leader()
			var others []string
			for _, name := range b.names {
				if name != former.cfg.Name {
					others = append(others, name)
					b.kill(name)
				}
			}
			for range uncommitted {
				former.group.Raft().Barrier(0)
			}
			time.Sleep(10 * time.Millisecond) // the entries reach its log
			b.kill(former.cfg.Name)
			b.start(others...)
			b.awaitReady()
			b.storeTexts(2, 1, 100)
			if err := b.restore(backup, clusterapi.Restore{Replace: true}); err != nil {
				t.Fatal(err)
			}
			b.start(former.cfg.Name)
			b.awaitVoters(3)
			b.checkTextsOfAll(texts)
			if _, resets := sinks[former.cfg.Name].counts(); resets != 1 {
				t.Errorf("with %d uncommitted entries, the former leader has restored %d snapshots", uncommitted, resets)
			}
		})
	}
}
