package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// startDamagedCluster returns three nodes, of which the given ones have a flipped bit in the text "1", and don't know that yet.
// The first of them leads.
func startDamagedCluster(t *testing.T, tweak func(*Config), damaged ...string) (b *testCluster, texts map[string]string) {
	t.Helper()
	b = startTestCluster(t, 3, tweak)
	texts = b.storeTexts(1, 3, 10_000)
	b.takeSnapshots()
	for _, name := range damaged {
		b.kill(name)
		b.damageText(name, texts["1"])
		b.start(name)
	}
	b.awaitReady()
	b.awaitEqualStates(3)
	for b.leader().cfg.Name != damaged[0] {
		_ = b.leader().group.HandOverTo(t.Context(), func(id raft.ServerID) bool { return string(id) == damaged[0] })
		time.Sleep(100 * time.Millisecond)
	}
	return b, texts
}

// findDamage lets nodes read their damaged block.
func (b *testCluster) findDamage(names ...string) {
	b.t.Helper()
	for _, name := range names {
		if _, err := b.readTexts(b.nodes[name]); !errors.Is(err, ErrDamaged) {
			b.t.Fatalf("%s: got %v, want ErrDamaged", name, err)
		}
	}
}

// awaitRepair waits until no node reports damage, and checks the texts before and after a restart.
func (b *testCluster) awaitRepair(limit time.Duration, texts map[string]string) {
	b.t.Helper()
	isIntact := func() (err error) {
		for name, n := range b.nodes {
			if s := n.Storage(); s.GetHasWrongValues() || s.GetDamage()+s.GetRepairProblem() != "" || len(s.GetSetAside()) > 0 {
				err = fmt.Errorf("%s reports %v", name, s)
			}
		}
		return err
	}
	b.await(limit, isIntact)
	b.checkTextsOfAll(texts)
	b.restartNodes()
	b.await(0, isIntact)
	b.checkTextsOfAll(texts)
}

func (b *testCluster) awaitRepairProblem(name, want string) {
	b.t.Helper()
	b.await(5*time.Second, func() error {
		if got := b.nodes[name].Storage().GetRepairProblem(); !strings.Contains(got, want) {
			return fmt.Errorf("got the problem %q, want one with %q", got, want)
		}
		return nil
	})
}

func (b *testCluster) removeFiles(node string, pattern ...string) {
	b.t.Helper()
	paths, _ := filepath.Glob(filepath.Join(b.dirs[node], filepath.Join(pattern...)))
	if len(paths) == 0 {
		b.t.Fatalf("%s has no file %q", node, pattern)
	}
	for _, path := range paths {
		if err := os.RemoveAll(path); err != nil {
			b.t.Fatal(err)
		}
	}
}

func TestDamagedLeaderWithAReplacedFollowerNeedsNoOperator(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b, texts := startDamagedCluster(t, withFrequentSnapshots, "node-1")
		for i := range 3 * minTrailingLogs {
			mustApply(t, b.leader(), clustertest.RegisterWorker(i))
		}
		time.Sleep(3 * time.Second)
		b.kill("node-3")
		b.deleteData("node-3")
		b.start("node-3")
		b.awaitReady()
		if b.leader().cfg.Name == "node-1" {
			t.Error("the damaged node still leads")
		}
		b.awaitRepair(3*time.Second, texts)
	})
}

func TestDamagedNodesRepairThemselves_Long(t *testing.T) {
	for name, find := range map[string]func(b *testCluster){
		"read": func(b *testCluster) { b.findDamage("node-1", "node-2") },
		"check": func(b *testCluster) {
			_ = b.nodes["node-1"].values.Check(b.t.Context(), 64<<20)
			b.findDamage("node-2")
		},
		"backup": func(b *testCluster) {
			_, _ = b.leader().SaveSnapshot(b.t.Context(), io.Discard)
			b.findDamage("node-2")
		},
		"erasure": func(b *testCluster) { b.eraseNow("node-1"); b.findDamage("node-2") },
		"a restart": func(b *testCluster) {
			b.kill("node-3")
			b.findDamage("node-1", "node-2")
			b.start("node-3")
			b.restartNodes()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b, texts := startDamagedCluster(t, nil, "node-1", "node-2")
				texts["0"] = "new"
				mustApply(t, b.leader(), clustertest.ImportKey("0", "new"))
				find(b)
				b.awaitRepair(5*time.Second, texts)
			})
		})
	}
}

func (b *testCluster) eraseNow(name string) {
	if _, err := b.nodes[name].values.Compact(b.t.Context(), func(_, _ int64) error { return nil }); err == nil {
		b.t.Error("the compaction hasn't met the damage")
	}
}

func TestClusterWorksDuringASlowRepair_Long(t *testing.T) {
	for name, disturb := range map[string]func(b *testCluster, texts map[string]string, backup []byte){
		"none":                      func(*testCluster, map[string]string, []byte) {},
		"crash of the damaged node": func(b *testCluster, _ map[string]string, _ []byte) { b.kill("node-1"); b.start("node-1") },
		"crash of the source":       func(b *testCluster, _ map[string]string, _ []byte) { b.kill("node-2"); b.start("node-2") },
		"restore": func(b *testCluster, texts map[string]string, backup []byte) {
			if err := b.restore(backup, clusterapi.Restore{Replace: true}); err != nil {
				b.t.Fatal(err)
			}
			delete(texts, "during")
		},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, 2*time.Minute, func(t *testing.T) {
				disks, transfers, isRepairing := &faultyDisks{}, atomic.Int32{}, atomic.Bool{}
				b, texts := startDamagedCluster(t, func(c *Config) {
					if disks.configure(c); c.Name == "node-1" {
						c.OnRepairing = isRepairing.Store
					}
				}, "node-1")
				backup, damaged := b.createBackup(b.nodes["node-2"]), b.nodes["node-1"]
				disks.set("node-1", func(op errorfs.Op) error {
					if isReceivedTable(op) && transfers.Add(1) == 1 {
						time.Sleep(5 * time.Second)
					}
					return nil
				})
				b.findDamage("node-1")
				time.Sleep(100 * time.Millisecond)
				if failed := failedChecks(damaged); b.leader() == damaged || failed != "values" || !isRepairing.Load() {
					t.Errorf("%s leads, and the damaged node fails the checks %q", b.leader().Name(), failed)
				}
				b.kill("node-3") // the damaged node's vote is needed
				texts["during"] = "the repair"
				mustApply(t, b.leader(), clustertest.ImportKey("during", texts["during"]))
				b.start("node-3")
				b.awaitEqualStates(3) // a restore takes the damaged node's vote away, so the leader needs node-3
				if b.leader() == damaged || damaged.Storage().GetDamage() == "" {
					t.Fatal("the damaged node leads, or the repair has ended too early")
				}
				disturb(b, texts, backup)
				if b.awaitRepair(10*time.Second, texts); isRepairing.Load() {
					t.Error("the node still turns its callers away")
				}
			})
		})
	}
}

// The intact node lacks an entry, so only the damaged node can win the election.
func TestDamagedNodeWithTheLongestLogWinsAndHandsOver(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b, texts := startDamagedCluster(t, nil, "node-1")
		b.kill("node-2")
		texts["late"] = "entry"
		mustApply(t, b.leader(), clustertest.ImportKey("late", "entry"))
		b.kill("node-3")
		b.kill("node-1")
		b.removeFiles("node-1", logstore.ValuesFolder)
		b.start("node-1", "node-2")
		b.await(5*time.Second, func() error {
			_, err := b.readTexts(b.nodes["node-1"])
			return err
		})
		b.start("node-3")
		b.awaitRepair(time.Second, texts)
	})
}

func TestFileThatDisappearsIsReplaced(t *testing.T) {
	for _, c := range []struct {
		nodes   int
		pattern string
	}{{3, "state/live-*/*.sst"}, {3, "state/*/*.sst"}, {3, "state"}, {1, "state/checkpoint-*"}, {1, "snapshots/*"}} {
		t.Run(c.pattern, func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b := startTestCluster(t, c.nodes, nil)
				texts := b.storeTexts(1, 3, 100)
				b.takeSnapshots()
				name := b.leader().cfg.Name
				b.removeFiles(name, c.pattern)
				time.Sleep(fileCheckInterval + time.Second)
				if paths, _ := filepath.Glob(filepath.Join(b.dirs[name], c.pattern)); len(paths) == 0 {
					t.Error("the files are still missing")
				}
				b.awaitRepair(0, texts)
			})
		})
	}
}

func TestLeaderReplacesADamagedSnapshotForANewNode(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b := startTestCluster(t, 3, withFrequentSnapshots)
		texts := b.storeTexts(1, 3*minTrailingLogs, 100)
		time.Sleep(3 * time.Second)
		replaced := b.follower().cfg.Name
		paths, _ := filepath.Glob(filepath.Join(b.dirs[b.leader().cfg.Name], logstore.SnapshotFolder, "*", "state.bin"))
		for _, path := range paths {
			if err := os.WriteFile(path, []byte("damaged"), 0o600); err != nil {
				t.Fatal(err)
			}
		}
		b.kill(replaced)
		b.deleteData(replaced)
		b.start(replaced)
		b.checkTextsOfAll(texts)
	})
}

func TestRepairProblemAdvisesAnEmptyDirectoryOnlyWithAnIntactMajority(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		disks := &faultyDisks{}
		b, texts := startDamagedCluster(t, disks.configure, "node-1")
		disks.set("node-1", func(op errorfs.Op) error {
			if isReceivedTable(op) {
				return syscall.ENOSPC
			}
			return nil
		})
		b.kill("node-3")
		b.findDamage("node-1")
		b.awaitRepairProblem("node-1", "the cluster needs its vote")
		b.start("node-3")
		time.Sleep(5 * time.Second)
		b.awaitRepairProblem("node-1", "empty data directory")
		b.kill("node-1")
		b.deleteData("node-1")
		disks.set("node-1", noFault)
		b.start("node-1")
		b.awaitRepair(0, texts)
	})
}

// The backup has the same values as the damaged checkpoints.
func TestNodesWithoutAnIntactPeerServeUntilARestore(t *testing.T) {
	for _, damaged := range [][]string{{"node-1"}, {"node-1", "node-2", "node-3"}} {
		t.Run(fmt.Sprint(len(damaged)), func(t *testing.T) {
			testkit.Within(t, time.Minute, func(t *testing.T) {
				b := startTestCluster(t, len(damaged), nil)
				texts := b.storeTexts(1, 3, 10_000)
				b.takeSnapshots()
				backup := b.createBackup(b.leader())
				for _, name := range damaged {
					b.kill(name)
					b.damageText(name, texts["1"])
				}
				b.start(damaged...)
				b.awaitReady()
				b.findDamage(damaged...)
				b.restartNodes() // as the problem advises
				time.Sleep(3 * time.Second)
				for _, s := range b.status().Nodes {
					b.awaitRepairProblem(string(s.Name), "restore a backup")
					if ready, why := b.nodes[string(s.Name)].Ready(); !ready || s.Healthy {
						t.Errorf("%s: got the reason %q and the health %q", s.Name, why, s.Health)
					}
				}
				mustApply(t, b.leader(), clustertest.ImportKey("2", "new"))
				r, err := b.leader().values.Read(t.Context())
				if err == nil {
					for k := range r.View().ResidentKeys("", "") {
						if k.ID.Key() == "2" {
							_, err = r.Load(k)
						}
					}
					r.Close()
				}
				if _, saveErr := b.leader().SaveSnapshot(t.Context(), io.Discard); err != nil || !errors.Is(saveErr, ErrDamaged) {
					t.Errorf("got %v for an intact key, and %v for a backup", err, saveErr)
				}
				if err := b.restore(backup, clusterapi.Restore{Replace: true}); err != nil {
					t.Fatal(err)
				}
				b.awaitVoters(len(damaged))
				b.awaitRepair(time.Second, texts)
			})
		})
	}
}

func TestRepairProblemFollowsTheOtherNodesDuringACopy(t *testing.T) {
	testkit.Within(t, 2*time.Minute, func(t *testing.T) {
		disks, attempts := &faultyDisks{}, atomic.Int32{}
		b, texts := startDamagedCluster(t, disks.configure, "node-1")
		disks.set("node-1", func(op errorfs.Op) error {
			if !isReceivedTable(op) {
				return nil
			}
			if time.Sleep(20 * time.Second); attempts.Add(1) == 1 {
				return syscall.ENOSPC
			}
			return nil
		})
		b.kill("node-2")
		b.kill("node-3")
		b.findDamage("node-1")
		b.awaitRepairProblem("node-1", "restore a backup")
		b.start("node-2", "node-3")
		time.Sleep(10 * time.Second)
		if got := b.nodes["node-1"].Storage().GetRepairProblem(); got != "" {
			t.Errorf("during the first copy: got the problem %q", got)
		}
		time.Sleep(15 * time.Second)
		b.awaitRepairProblem("node-1", "empty data directory")
		b.kill("node-3")
		b.awaitRepairProblem("node-1", "the cluster needs its vote")
		b.start("node-3")
		b.awaitRepair(time.Minute, texts)
	})
}

// The check makes the damage suspected, and the repair's own verification then finds the broken file.
func TestRepairWithTwoFindingsCountsOnce(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		b, _ := startDamagedCluster(t, nil, "node-1")
		_ = b.nodes["node-1"].values.Check(t.Context(), 64<<20)
		time.Sleep(5 * time.Second)
		if s := b.nodes["node-1"].Storage(); s.GetRepairs() != 1 || !s.GetWasRepairedLately() || s.GetDamage() != "" {
			t.Errorf("got %v, want one finished repair", s)
		}
	})
}
