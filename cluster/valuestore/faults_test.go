package valuestore

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/limpet-dev/limpet/cluster/compress"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/cluster/logstore/syncsink"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/host/files"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// operations change the files of a node that has two snapshots and newer writes. other has other values in a snapshot.
var operations = map[string]func(n, other *testNode) error{
	"snapshot": func(n, _ *testNode) error { return n.trySnapshot() },
	"transfer": func(n, other *testNode) error { return n.install(other, other.snapshots.kept[0]) },
	"restore of a backup": func(n, other *testNode) error {
		saved := other.state.ValuesID()
		restored := other.state.Clone()
		restored.DeleteStoredKey(keyID("k0"))
		want := maps.Clone(other.want)
		maps.DeleteFunc(want, func(name, _ string) bool { return strings.HasPrefix(name, "k0.") })
		err := other.CopyTo(n.t.Context(), n.Store, saved, func(int64) {})
		if err == nil {
			err = n.Derive(saved, restored.ValueWrites(), restored.ValuesID())
		}
		if err == nil {
			err = n.storeSnapshot(restored.View, want)
		}
		if err == nil {
			err = n.restore(n.snapshots.copy().kept[0])
		}
		return errors.Join(err, n.Prune())
	},
	"erasure": func(n, _ *testNode) error {
		_, err := n.Compact(n.t.Context(), func(_, _ int64) error { return n.trySnapshot() })
		return errors.Join(err, n.trySnapshot())
	},
	"repair": func(n, _ *testNode) error { // the node is its own source, because no other one has the same values
		err := n.fetchFrom(n, doNothing, func() { n.fill("during") })
		return errors.Join(err, n.trySnapshot())
	},
	"start": func(n, _ *testNode) error {
		n.Close()
		_, err := tryOpen(n.t, n.fs, n.snapshots)
		return err
	},
}

// prepareOperation returns the arguments of an operation. inject is called before each file operation of n once it is ready.
func prepareOperation(t *testing.T, disk vfs.FS, inject func(*testNode, errorfs.Op) error) (n, other *testNode) {
	t.Helper()
	var ready atomic.Pointer[testNode]
	n, other = openNode(t, errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if n := ready.Load(); n != nil {
			return inject(n, op)
		}
		return nil
	})), &memorySnapshots{}), newNode(t)
	for _, version := range []string{"older", "old"} {
		n.fill(version)
		n.snapshot()
	}
	n.fill("new")
	n.deleteKey("k1")
	other.fill("other")
	other.snapshot()
	ready.Store(n)
	return n, other
}

func TestCrashAtEachFileOperationLosesNothing(t *testing.T) {
	for name, operation := range operations {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				type crash struct {
					at        string
					disk      *vfs.MemFS
					snapshots *memorySnapshots
				}
				var mu sync.Mutex
				var crashes []crash
				disk, random := vfs.NewCrashableMem(), rand.New(rand.NewPCG(1, 1))
				record := func(n *testNode, at string) {
					mu.Lock()
					defer mu.Unlock()
					n.snapshots.mu.Lock()
					defer n.snapshots.mu.Unlock()
					for _, percent := range []int{0, 50, 100} { // with 100, only the process is killed
						clone := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: random})
						crashes = append(crashes, crash{fmt.Sprintf("%s, with %d%% of the unsynced data", at, percent), clone, &memorySnapshots{kept: n.snapshots.kept}})
					}
				}
				n, other := prepareOperation(t, disk, func(n *testNode, op errorfs.Op) error {
					if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && op.Kind != errorfs.OpFileClose {
						record(n, fmt.Sprint("operation ", op.Kind, " of ", op.Path))
					}
					return nil
				})
				must(t, operation(n, other))
				record(n, "the end")
				synctest.Wait()
				for _, c := range slices.Clone(crashes) {
					restarted, err := tryOpen(t, c.disk, c.snapshots)
					if err != nil {
						t.Fatalf("crash before %s: %v", c.at, err)
					}
					if got, err := restarted.read(); err != nil || !maps.Equal(got, restarted.want) {
						t.Fatalf("crash before %s: got %v, %v; want %v", c.at, got, err, restarted.want)
					}
					if got := restarted.directories(); len(got) > 3 || slices.Contains(got, "draft") {
						t.Fatalf("crash before %s: the start has left %v", c.at, got)
					}
					restarted.Close()
				}
				t.Log(len(crashes), "crashes")
			})
		})
	}
}

// The test uses real time, because pebble's goroutines never end after some errors.
func TestFullDiskAtEachWriteLosesNothing(t *testing.T) {
	for name, operation := range operations {
		t.Run(name, func(t *testing.T) {
			for room, isFull := int32(0), true; isFull; room += 1 + room/16 {
				var writes atomic.Int32
				disk := vfs.NewCrashableMem()
				n, other := prepareOperation(t, disk, func(_ *testNode, op errorfs.Op) error {
					needsRoom := slices.Contains([]errorfs.OpKind{errorfs.OpCreate, errorfs.OpFileWrite, errorfs.OpMkdirAll, errorfs.OpLink}, op.Kind)
					if needsRoom && writes.Add(1) > room {
						return syscall.ENOSPC
					}
					return nil
				})
				err := operation(n, other)
				isFull = writes.Load() > room
				if stopped := n.Err(); errors.Is(errors.Join(err, stopped), logstore.ErrDamaged) || (!isFull && err != nil) {
					t.Fatalf("with room for %d writes: got %v, and the store reports %v", room, err, stopped)
				}
				if got, err := n.read(); err == nil && !maps.Equal(got, n.want) {
					t.Fatalf("with room for %d writes: got %v, want %v", room, got, n.want)
				}
				restarted := openNode(t, disk.CrashClone(vfs.CrashCloneCfg{}), n.snapshots.copy())
				restarted.checkValues()
				for _, x := range []*testNode{n, other, restarted} {
					x.Close()
				}
			}
		})
	}
}

func TestDamageIsNeverServed(t *testing.T) { synctest.Test(t, checkDamageIsNeverServed) }

func checkDamageIsNeverServed(t *testing.T) {
	source := newNode(t)
	for _, version := range []string{"old", "new"} {
		source.fill(version)
		source.snapshot()
	}
	source.snapshot()
	source.Close()
	files, noticed := readFiles(t, source.fs), 0
	for path, content := range files {
		damages := map[string][]byte{"missing": nil, "half": content[:len(content)/2]}
		for i := 0; i < len(content); i += 1 + len(content)/25 {
			changed := slices.Clone(content)
			changed[i] ^= 0x10
			damages[fmt.Sprint("byte ", i)] = changed
		}
		for how, damaged := range damages {
			disk := vfs.NewMem()
			for name, content := range files {
				if name == path {
					content = damaged
				}
				if content != nil {
					must(t, disk.MkdirAll(disk.PathDir(name), 0o700))
					f, err := disk.Create(name, vfs.WriteCategoryUnspecified)
					must(t, err)
					_, err = f.Write(slices.Clone(content))
					must(t, errors.Join(err, f.Close()))
				}
			}
			n, err := tryOpen(t, disk, source.snapshots)
			if err == nil {
				var got contents
				if got, err = n.read(); err == nil && !maps.Equal(got, source.want) {
					t.Errorf("%s, %s: got %v, want %v", path, how, got, source.want)
				} else if err != nil {
					if n.severity() != BrokenFile || n.Err() != nil {
						t.Errorf("%s, %s: after a failed read, got the severity %d, and the store reports %v", path, how, n.severity(), n.Err())
					}
					n.Close()
					if again, err := tryOpen(t, disk, source.snapshots); err == nil && again.severity() == Intact {
						t.Errorf("%s, %s: after a restart, the node has forgotten the damage", path, how)
					}
				}
				n.Close()
			}
			if err != nil {
				if noticed++; !errors.Is(err, logstore.ErrDamaged) || errors.Is(err, state.ErrWrongValues) {
					t.Errorf("%s, %s: got %v, want ErrDamaged", path, how, err)
				}
			}
		}
	}
	if noticed < 50 {
		t.Errorf("only %d kinds of damage had an effect", noticed)
	}
}

// Raft's own store leaves a snapshot out of its list if it fails to read one file.
func TestUnlistedSnapshotKeepsItsCheckpoint(t *testing.T) {
	for _, when := range []string{"while the node runs", "at a start"} {
		t.Run(when, func(t *testing.T) {
			cfg := Config{Dir: t.TempDir(), Disk: logstore.DefaultDisk(), Log: hclog.NewNullLogger(), Fatal: func(err error) { t.Error(err) }}
			snapshots, err := syncsink.Open(cfg.Dir, 2, cfg.Log)
			must(t, err)
			n := &testNode{t: t, state: state.New(), want: contents{}}
			n.state.SetLevel(state.NewestLevel)
			restart := func() {
				if n.Store != nil {
					n.Close()
				}
				n.Store, err = Open(cfg, snapshots)
				must(t, err)
			}
			restart()
			defer func() { n.Close() }()
			n.fill("a")
			wait, release := n.Checkpoint(n.state.ValuesID())
			must(t, wait(t.Context()))
			_, transport := raft.NewInmemTransport("a")
			sink, err := n.Snapshots().Create(1, 10, 1, raft.Configuration{}, 0, transport)
			must(t, err)
			out := compress.Snapshot(sink)
			must(t, errors.Join(n.state.WriteSnapshot(out), out.Close(), sink.Close()))
			release()

			meta := filepath.Join(cfg.Dir, logstore.SnapshotFolder, sink.ID(), "meta.json")
			must(t, os.Rename(meta, meta+".away"))
			if when == "at a start" {
				restart()
			}
			must(t, n.Prune())
			must(t, os.Rename(meta+".away", meta))
			restart()
			must(t, n.Restore(n.state.View))
			n.checkValues()
			if open, err := files.RestrictContents(cfg.Dir, logstore.ValuesFolder); len(open) > 0 || err != nil {
				t.Errorf("other users can read %q (%v)", open, err)
			}
		})
	}
}

// renameFailsOnce refuses to give the next checkpoint another name while isBroken is true.
type renameFailsOnce struct {
	vfs.FS

	isBroken *atomic.Bool
}

func (f renameFailsOnce) Rename(from, to string) error {
	if strings.Contains(from, "checkpoint-") && f.isBroken.Swap(false) {
		return syscall.EIO
	}
	return f.FS.Rename(from, to)
}

func TestFailedDeletionIsRepeated(t *testing.T) {
	fs := renameFailsOnce{vfs.NewMem(), new(atomic.Bool)}
	n := openNode(t, fs, &memorySnapshots{})
	n.fill("a")
	n.snapshot()
	isErased, err := n.Compact(t.Context(), func(_, _ int64) error { return nil })
	must(t, err)
	fs.isBroken.Store(true)
	if err := n.trySnapshot(); !errors.Is(err, syscall.EIO) || isErased() {
		t.Errorf("got the error %v, and the old files are gone: %t", err, isErased())
	}
	if n.snapshot(); !isErased() || !slices.Equal(n.directories(), []string{"checkpoint", "live"}) {
		t.Errorf("after another try, there are the directories %q", n.directories())
	}
}

func TestTransferWithoutRoomIsNotRepeatedUntilThereIsMore(t *testing.T) {
	from, to := newNode(t), newNode(t)
	from.fill("a")
	saved := from.snapshot()
	var free uint64
	var checks []uint64
	to.checkRoom = func(more uint64) error {
		if checks = append(checks, more); more >= free {
			return clusterapi.ErrNoRoom
		}
		return nil
	}
	for _, free = range []uint64{0, 1} {
		if err := to.install(from, saved); err == nil || !strings.Contains(err.Error(), clusterapi.ErrNoRoom.Error()) || len(to.directories()) > 0 {
			t.Errorf("with %d free bytes: got the error %v and the directories %q", free, err, to.directories())
		}
	}
	if want := []uint64{0, receivedTableBytes}; !slices.Equal(checks, want) {
		t.Errorf("the receiver has asked for room for %d bytes, want %d", checks, want)
	}
	free = 1 << 30
	must(t, to.install(from, saved))
	to.checkValues()
}

func TestSecondTransferNeedsRoomForOnlyTwoCopies(t *testing.T) {
	from, to := newNode(t), newNode(t)
	to.fill("own")
	to.snapshot()
	from.fill("first")
	must(t, to.install(from, from.snapshot()))
	var during []string
	to.checkRoom = func(uint64) error { during = to.directories(); return nil }
	from.fill("second")
	must(t, to.install(from, from.snapshot()))
	to.checkValues()
	if want := []string{"checkpoint", "draft", "live"}; !slices.Equal(during, want) {
		t.Errorf("during the second transfer, there are the directories %q, want %q", during, want)
	}
}

// A recovery stores a snapshot in a directory, and doesn't restore it.
func TestStartWithReceivedValuesReportsNoOldDamage(t *testing.T) {
	healthy, n := newNode(t), newNode(t)
	for _, x := range []*testNode{healthy, n} {
		x.fill("a")
		x.snapshot()
	}
	restart := func() { n.Close(); n = openNode(t, n.fs, n.snapshots) }
	n.createDamageFile()
	restart()
	must(t, healthy.CopyTo(t.Context(), n.Store, healthy.state.ValuesID(), func(int64) {})) // no restore follows
	n.snapshot()
	must(t, n.Check(t.Context(), maxBytesPerSecond))
	n.fill("b")
	n.snapshot()
	if restart(); n.severity() == Intact {
		t.Error("the node's own snapshots or its check have hidden the damage")
	}
	must(t, healthy.CopyTo(t.Context(), n.Store, healthy.state.ValuesID(), func(int64) {}))
	must(t, n.storeSnapshot(healthy.state.View, healthy.want))
	if restart(); n.severity() != Intact {
		t.Error("the node reports damage of files that it no longer uses")
	}
	n.checkValues()
}
