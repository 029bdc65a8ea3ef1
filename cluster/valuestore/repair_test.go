package valuestore

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func (n *testNode) severity() Severity {
	severity, _ := n.Damage()
	return severity
}

// fetchFrom repairs the node. beforeCopy runs before the other node reads its values, and afterCopy when they have arrived.
func (n *testNode) fetchFrom(other *testNode, beforeCopy, afterCopy func()) error {
	calling := func(f func()) AwaitFunc {
		return func(context.Context, state.Instant) error { f(); return nil }
	}
	ours, theirs := net.Pipe()
	var serving sync.WaitGroup
	defer serving.Wait()
	serving.Go(func() { other.ServeFetch(n.t.Context(), theirs, "damaged", calling(beforeCopy)) })
	return n.Fetch(n.t.Context(), ours, calling(afterCopy))
}

func doNothing() {}

// newTwins returns two nodes with the same values and a snapshot.
func newTwins(t *testing.T, fs vfs.FS) (n, twin *testNode) {
	t.Helper()
	n, twin = openNode(t, fs, &memorySnapshots{}), newNode(t)
	for _, x := range []*testNode{n, twin} {
		x.fill("old")
		x.snapshot()
	}
	return n, twin
}

// removeFiles deletes the files of the store whose paths contain both texts.
func (n *testNode) removeFiles(dir, name string) {
	for path := range readFiles(n.t, n.fs) {
		if strings.Contains(path, dir) && strings.Contains(path, name) {
			must(n.t, n.fs.Remove(path))
		}
	}
}

func TestRepairKeepsTheWritesThatArriveMeanwhile(t *testing.T) {
	// Each kind of write is repeated over a copy that already has it, and is followed by the opposite one.
	change := func(n *testNode, round int) {
		for i := range 2 * maxSingleDeletions {
			n.appendItem("long", fmt.Sprint("list", round%2), fmt.Sprint(i))
		}
		n.remove("long", fmt.Sprint("list", (round+1)%2))
		n.deleteKey(fmt.Sprint("k", round))
		n.set(fmt.Sprint("k", round-1), "name", fmt.Sprint(round))
		for i := range 6 { // more than maxSwapBytes
			n.set("large", "f", strings.Repeat(fmt.Sprint(round, i), 300_000))
		}
	}
	for name, isLost := range map[string]bool{"usable live database": false, "lost live database": true} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				n, twin := newTwins(t, vfs.NewMem())
				if n.removeFiles("", tableSuffix); isLost {
					n.Close()
					n = openNodeWithPeers(t, n.fs, n.snapshots)
				}
				n.FindMissingFiles(t.Context())
				if err := n.trySnapshot(); n.severity() != BrokenFile || !errors.Is(err, logstore.ErrDamaged) {
					t.Fatalf("got the severity %d, and %v for a snapshot", n.severity(), err)
				}
				change(n, 1)
				change(twin, 1)
				must(t, n.fetchFrom(twin, func() { change(n, 2); change(twin, 2); change(twin, 3) }, func() { change(n, 3); change(n, 4) }))
				n.checkValues()
				if n.snapshot(); !n.FinishRepair() || !slices.Equal(n.directories(), []string{"checkpoint", "live"}) {
					t.Errorf("got the severity %d and the files %q", n.severity(), n.directories())
				}
				n.Close()
				if n = openNode(t, n.fs, n.snapshots); n.severity() != Intact {
					t.Error("the next start reports damage")
				}
				n.checkValues()
			})
		})
	}
}

func TestFailedRepairKeepsTheOldValues(t *testing.T) {
	for name, c := range map[string]struct {
		disturb func(n, twin *testNode)
		takes   time.Duration
		want    error
	}{
		"the other node is silent": {func(_, _ *testNode) { time.Sleep(time.Minute) }, time.Minute, os.ErrDeadlineExceeded},
		"the other node has wrong values": {disturb: func(_, twin *testNode) {
			twin.Write(func() state.View { return twin.state.View }, []state.ValueWrite{{Key: keyID("gone"), Field: "f", Part: "1"}})
		}},
		"no room for the copy": {func(n, _ *testNode) { n.checkRoom = func(uint64) error { return clusterapi.ErrNoRoom } }, 0, clusterapi.ErrNoRoom},
		"a snapshot arrives":   {func(n, _ *testNode) { must(n.t, n.restore(n.snapshots.kept[0])) }, 0, errStateReplaced},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, c.takes, func(t *testing.T) {
				n, twin := newTwins(t, vfs.NewMem())
				n.noteDamage(WrongValues, state.ErrWrongValues)
				err := n.fetchFrom(twin, func() { c.disturb(n, twin) }, doNothing)
				if err == nil || c.want != nil && !errors.Is(err, c.want) || n.severity() != WrongValues {
					t.Errorf("got %v and the severity %d, want %v", err, n.severity(), c.want)
				}
				n.checkValues()
				must(t, n.Prune()) // the rows can have arrived before the repair noticed its end
				if want := []string{"checkpoint", damageFile, "live"}; !slices.Equal(n.directories(), want) {
					t.Errorf("got the files %q, want %q", n.directories(), want)
				}
			})
		})
	}
}

func TestMissingFileIsNoticed(t *testing.T) {
	for _, c := range []struct {
		dir, name          string
		found, afterVerify Severity
	}{
		{"", "nothing", Intact, Intact},
		{livePrefix, tableSuffix, BrokenFile, BrokenFile},
		{livePrefix, manifestPrefix, BrokenFile, BrokenFile},
		{"checkpoint-", tableSuffix, Suspected, Mended},
		{"checkpoint-", manifestPrefix, Suspected, Mended},
		{"checkpoint-", "", Suspected, Mended},
	} {
		t.Run(c.dir+c.name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				n, _ := newTwins(t, vfs.NewMem())
				n.checkValues() // opens the tables
				n.removeFiles(c.dir, c.name)
				n.FindMissingFiles(t.Context())
				found := n.severity()
				if err := n.Verify(t.Context()); found != c.found || n.severity() != c.afterVerify || n.Err() != nil {
					t.Errorf("got the severities %d and %d (%v), want %d and %d", found, n.severity(), err, c.found, c.afterVerify)
				}
				n.checkValues()
			})
		})
	}
}

func TestStoreWithoutItsFolderIsRepaired(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		n, twin := newTwins(t, vfs.NewMem())
		n.fill("new")
		twin.fill("new")
		must(t, n.fs.RemoveAll(n.dir))
		if err := n.trySnapshot(); !errors.Is(err, logstore.ErrDamaged) {
			t.Errorf("snapshot: got %v", err)
		}
		if _, err := n.read(); !errors.Is(err, logstore.ErrDamaged) {
			t.Errorf("read: got %v", err)
		}
		must(t, n.fetchFrom(twin, doNothing, doNothing))
		n.checkValues()
		time.Sleep(2 * damagePause) // the lost database closes
	})
}

func TestBadSectorCountsAsDamage(t *testing.T) {
	for name, read := range map[string]func(*testNode) error{
		"read": func(n *testNode) error { _, err := n.read(); return err },
		"check": func(n *testNode) error {
			return errors.Join(n.Check(n.t.Context(), maxBytesPerSecond), n.Verify(n.t.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var isBad atomic.Bool
				n, _ := newTwins(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
					if isBad.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, tableSuffix) {
						return syscall.EIO
					}
					return nil
				})))
				synctest.Wait()
				isBad.Store(true)
				if err := read(n); !errors.Is(err, logstore.ErrDamaged) || n.severity() != BrokenFile || n.Err() != nil {
					t.Errorf("got %v and the severity %d, and the store reports %v", err, n.severity(), n.Err())
				}
			})
		})
	}
}

// pebble repeats the failed compaction without a pause, so virtual time would stand still.
func TestCompactionThatMeetsDamageStopsNoWrites(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		n, twin := newTwins(t, vfs.NewMem())
		n.Close()
		for path, content := range readFiles(t, n.fs) {
			if strings.HasSuffix(path, tableSuffix) {
				content[20] ^= 1
				f, err := n.fs.Create(path, vfs.WriteCategoryUnspecified)
				must(t, err)
				_, err = f.Write(content)
				must(t, errors.Join(err, f.Close()))
			}
		}
		n = openNodeWithPeers(t, n.fs, n.snapshots)
		for i := range 40 {
			for _, x := range []*testNode{n, twin} {
				x.fill(fmt.Sprint(i))
				if r, err := x.readLive(t.Context()); err == nil {
					must(t, r.db.flush(t.Context()))
					r.Close()
				}
			}
		}
		time.Sleep(10 * time.Second)
		if n.severity() != BrokenFile || n.Err() != nil {
			t.Fatalf("got the severity %d, and the store reports %v", n.severity(), n.Err())
		}
		must(t, n.fetchFrom(twin, doNothing, doNothing))
		if n.checkValues(); !maps.Equal(n.want, twin.want) {
			t.Error("the nodes differ")
		}
	})
}

// The database can be lost between the last slice of Compact and its final step.
func TestLostDatabaseStaysLostAfterAnErasure(t *testing.T) {
	testkit.Within(t, time.Second, func(t *testing.T) {
		n, _ := newTwins(t, vfs.NewMem())
		must(t, n.startTask(func(view state.View) error {
			n.loseLive(errIncomplete)
			return n.reopenLive(view.ValuesID())
		})(t.Context()))
		n.set("new", "f", "1")
		r, err := n.Read(t.Context())
		if err == nil {
			r.Close()
		}
		if !errors.Is(err, errLiveLost) {
			t.Errorf("got %v, want no reader for a database that has only the latest write", err)
		}
	})
}

func TestLostDatabaseIsNotNeededWithoutValues(t *testing.T) {
	for name, mend := range map[string]func(n *testNode, empty *memorySnapshot){
		"restore": func(n *testNode, empty *memorySnapshot) { must(n.t, n.restore(empty)) },
		"verify":  func(n *testNode, _ *memorySnapshot) { n.deleteKey("k"); must(n.t, n.Verify(n.t.Context())) },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				n := newNode(t)
				empty := n.snapshot()
				n.set("k", "f", "1")
				must(t, n.startTask(func(state.View) error { n.loseLive(errIncomplete); return nil })(t.Context()))
				mend(n, empty)
				n.fill("new")
				n.checkValues()
			})
		})
	}
}

func TestFailedRepairKeepsTheOlderCheckpointIfThereIsRoom(t *testing.T) {
	for hasRoom, want := range map[bool]int{true: 2, false: 1} {
		t.Run(fmt.Sprint(hasRoom), func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				n, twin := newTwins(t, vfs.NewMem())
				n.fill("new")
				twin.fill("new")
				n.snapshot()
				n.checkRoom = func(more uint64) error {
					if more > 0 && !hasRoom {
						return clusterapi.ErrNoRoom
					}
					return nil
				}
				n.noteDamage(BrokenFile, errIncomplete)
				twin.Write(func() state.View { return twin.state.View }, []state.ValueWrite{{Key: keyID("gone"), Field: "f", Part: "1"}})
				if err := n.fetchFrom(twin, doNothing, doNothing); err == nil {
					t.Fatal("the node has accepted wrong values")
				}
				if got := strings.Count(fmt.Sprint(n.directories()), "checkpoint"); got != want {
					t.Errorf("got %d checkpoints, want %d", got, want)
				}
			})
		})
	}
}

func TestReplayOfTheSpoolEndsEarly(t *testing.T) {
	for _, want := range []error{clusterapi.ErrNoRoom, context.Canceled} {
		t.Run(want.Error(), func(t *testing.T) {
			testkit.Within(t, time.Second, func(t *testing.T) {
				n, twin := newTwins(t, vfs.NewMem())
				var isFull atomic.Bool
				n.checkRoom = func(uint64) error {
					if isFull.Load() {
						return clusterapi.ErrNoRoom
					}
					return nil
				}
				n.noteDamage(WrongValues, state.ErrWrongValues)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				ours, theirs := net.Pipe()
				go twin.ServeFetch(t.Context(), theirs, "damaged", func(context.Context, state.Instant) error { return nil })
				err := n.Fetch(ctx, ours, func(context.Context, state.Instant) error {
					n.fill("new")
					n.checkValues() //nolint:contextcheck // this read moves the writes to the spool, and must outlast ctx
					if isFull.Store(errors.Is(want, clusterapi.ErrNoRoom)); !isFull.Load() {
						cancel()
					}
					return nil
				})
				if !errors.Is(err, want) || n.severity() != WrongValues || n.Err() != nil {
					t.Errorf("got %v and the severity %d, and the store reports %v", err, n.severity(), n.Err())
				}
				n.checkValues()
			})
		})
	}
}

func TestCompactionThatMeetsABadSectorStopsNoNode(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		var isBad atomic.Bool
		n, twin := newTwins(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if isBad.Load() && op.Kind == errorfs.OpFileReadAt && strings.HasSuffix(op.Path, tableSuffix) {
				return syscall.EIO
			}
			return nil
		})))
		n.fill("new")
		twin.fill("new")
		n.snapshot()
		synctest.Wait()
		isBad.Store(true)
		if _, err := n.Compact(t.Context(), func(_, _ int64) error { return nil }); err == nil || n.severity() != BrokenFile || n.Err() != nil {
			t.Fatalf("got %v and the severity %d, and the store reports %v", err, n.severity(), n.Err())
		}
		for i := range 40 { // pebble now starts compactions by itself, and virtual time passes only if they pause
			for _, x := range []*testNode{n, twin} {
				x.fill(fmt.Sprint(i))
				r, err := x.readLive(t.Context())
				must(t, err)
				must(t, r.db.flush(t.Context()))
				r.Close()
			}
		}
		time.Sleep(5 * time.Second)
		isBad.Store(false)
		must(t, n.fetchFrom(twin, doNothing, doNothing))
		n.checkValues()
	})
}
