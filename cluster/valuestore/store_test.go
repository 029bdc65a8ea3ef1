package valuestore

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/fsm/state"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

func TestValuesFollowTheState(t *testing.T) {
	for seed := range uint64(4) {
		synctest.Test(t, func(t *testing.T) {
			r, fs, snapshots := rand.New(rand.NewPCG(1, seed)), vfs.NewCrashableMem(), &memorySnapshots{}
			n := openNode(t, fs, snapshots)
			// The names are prefixes of each other, and contain the bytes that an index has.
			names := []string{"a", "ab", "a\x00", "a\x00\x00\x00\x01", "b"}
			for step := range 150 {
				key, field, value := names[r.IntN(len(names))], names[r.IntN(len(names))], fmt.Sprint(step)
				switch r.IntN(12) {
				case 0, 1:
					n.set(key, field, value)
				case 2, 3, 4:
					n.appendItem(key, field, value)
				case 5:
					for range maxSingleDeletions {
						n.appendItem(key, field, value)
					}
				case 6:
					n.remove(key, field)
				case 7:
					n.deleteKey(key)
				case 8:
					n.snapshot()
				case 9:
					_, err := n.Compact(t.Context(), func(_, _ int64) error { return nil })
					must(t, err)
				case 10:
					fs = fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: r})
					n.Close()
					n = openNode(t, fs, snapshots)
				default:
					continue // several changes share a batch
				}
				n.checkValues()
			}
		})
	}
}

func TestReaderKeepsItsValues(t *testing.T) {
	for name, meanwhile := range map[string]func(*testNode){
		"new values": func(n *testNode) { n.fill("new") },
		"deletion":   func(n *testNode) { n.deleteKey("k1") },
		"restore":    func(n *testNode) { must(n.t, n.restore(n.snapshots.kept[0])) },
		"compaction": func(n *testNode) {
			n.fill("new")
			_, err := n.Compact(n.t.Context(), func(_, _ int64) error { return nil })
			must(n.t, err)
		},
		"shutdown": func(n *testNode) { n.Close() },
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				n := newNode(t)
				n.fill("first")
				n.snapshot()
				n.fill("second")
				want := maps.Clone(n.want)
				r, err := n.Read(t.Context())
				must(t, err)
				meanwhile(n)
				if got, err := loadAll(r); err != nil || !maps.Equal(got, want) {
					t.Errorf("got %v, %v; want %v", got, err, want)
				}
				r.Close()
				n.Close()
				if got := n.directories(); !slices.Equal(got, []string{"checkpoint"}) {
					t.Errorf("got the directories %v after the last reader, want only the checkpoint", got)
				}
			})
		})
	}
}

func TestStoreWithoutValuesHasNoFiles(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newNode(t)
		n.writeEntry()
		n.snapshot()
		n.checkValues()
		if names, _ := n.fs.List(""); len(names) > 0 {
			t.Errorf("got the files %v", names)
		}
	})
}

func TestOnlyCheckpointsInUseStay(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newNode(t)
		want := func(checkpoints int) {
			t.Helper()
			must(t, n.Prune())
			if got, want := n.directories(), append(slices.Repeat([]string{"checkpoint"}, checkpoints), "live"); !slices.Equal(got, want) {
				t.Errorf("got %v, want %v", got, want)
			}
		}
		n.fill("held")
		n.snapshot()
		n.snapshot()
		want(1) // both snapshots have the same values
		release, _ := n.Hold(n.state.ValuesID())
		for i := range 3 {
			n.fill(fmt.Sprint(i))
			n.snapshot()
		}
		want(3)
		release()
		want(2)
		must(t, n.restore(n.snapshots.kept[1]))
		n.checkValues()
	})
}

func TestSnapshotIsRefusedWithoutItsCheckpoint(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n, other := newNode(t), newNode(t)
		n.fill("own")
		other.fill("foreign")
		if err := n.storeSnapshot(other.state.View, nil); !errors.Is(err, ErrNoCheckpoint) || len(n.snapshots.kept) > 0 {
			t.Errorf("got %v and %d snapshots", err, len(n.snapshots.kept))
		}
		if err := n.Restore(other.state.View); !errors.Is(err, ErrNoCheckpoint) {
			t.Errorf("restore: got %v", err)
		}
		n.checkValues()
	})
}

// A bug in the writes would hit all nodes, so wrong values stop none. They are never served either.
func TestWrongValuesAreReportedAndNotServed(t *testing.T) {
	for name, c := range map[string]struct {
		spoil     func([]state.ValueWrite) []state.ValueWrite
		isVisible bool
	}{
		"dropped write": {func([]state.ValueWrite) []state.ValueWrite { return nil }, true},
		"other text":    {func(w []state.ValueWrite) []state.ValueWrite { w[0].Part = "b"; return w }, true},
		"further row": {func(w []state.ValueWrite) []state.ValueWrite {
			return append(w, state.ValueWrite{Key: keyID("gone"), Field: "f", Part: "1"})
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			testkit.AtOnce(t, func(t *testing.T) {
				n := newNode(t)
				n.fill("right")
				k := &state.StoredKey{ID: keyID("spoiled"), Values: []state.StoredField{{Name: "f", Parts: []string{"a"}}}}
				n.state.SetStoredKey(k)
				n.Write(func() state.View { return n.state.View }, c.spoil(n.state.ValueWrites()))
				n.snapshot()
				if err := n.Check(t.Context(), maxBytesPerSecond); !errors.Is(err, state.ErrWrongValues) || n.severity() == Intact {
					t.Errorf("check: got %v and the severity %d", err, n.severity())
				}
				r, err := n.Read(t.Context())
				must(t, err)
				defer r.Close()
				if _, err := r.Load(k); errors.Is(err, state.ErrWrongValues) != c.isVisible {
					t.Errorf("load: got %v", err)
				}
				other, _ := r.View().StoredKey(keyID("k1"))
				_, err = r.Load(other)
				must(t, errors.Join(err, n.Err()))
				if err := n.sendTo(t.Context(), newNode(t), n.state.ValuesID()); !errors.Is(err, state.ErrWrongValues) {
					t.Errorf("send: got %v", err)
				}

				healthy := newNode(t)
				healthy.fill("right")
				healthy.set("spoiled", "f", "a")
				saved := healthy.snapshot()
				must(t, healthy.sendTo(t.Context(), n, healthy.state.ValuesID()))
				n.snapshot() // has the same ID as the received values
				must(t, errors.Join(n.storeSnapshot(healthy.state.View, saved.want), n.restore(saved)))
				if n.checkValues(); n.severity() != Intact {
					t.Error("the node still reports wrong values after it has received the right ones")
				}
			})
		})
	}
}

func TestFullQueueBlocksAndDropsNothing(t *testing.T) {
	for name, c := range map[string]struct {
		hang      time.Duration
		wantFatal bool
	}{"short stall": {9 * time.Second, false}, "hanging disk": {time.Minute, true}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.startTask(func(state.View) error { time.Sleep(c.hang); return nil })
				value, written := strings.Repeat("x", 1<<20), atomic.Int32{}
				go func() {
					for i := range 70 {
						n.set(fmt.Sprint(i), "f", value)
						written.Add(1)
					}
				}()
				if _, after := receivedAfter(n.stalls); after != 2*time.Second || written.Load() != 63 {
					t.Errorf("got a stall after %v and %d MiB, want 2s and 63", after, written.Load())
				}
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := n.Read(ctx); !errors.Is(err, context.DeadlineExceeded) {
					t.Errorf("read: got %v", err)
				}
				if c.wantFatal {
					if err, after := receivedAfter(n.fatal); !errors.Is(err, logstore.ErrDisk) || after != 7*time.Second {
						t.Errorf("got %v after %v more, want ErrDisk 10s after the start", err, after)
					}
				}
				time.Sleep(c.hang)
				if !c.wantFatal {
					n.checkValues()
				}
			})
		})
	}
}

func TestFileSystemWithoutHardLinks(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		fs := errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(refuseLinks))
		n, follower := openNode(t, fs, &memorySnapshots{}), openNode(t, errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(refuseLinks)), &memorySnapshots{})
		n.fill("copied")
		must(t, follower.install(n, n.snapshot()))
		follower.checkValues()
		n.Close()
		openNode(t, fs, n.snapshots).checkValues()
	})
}

func refuseLinks(op errorfs.Op) error {
	if op.Kind == errorfs.OpLink {
		return syscall.EPERM
	}
	return nil
}

func TestTransferHasALimitedRateAndSendsNothingTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, follower := newNode(t), newNode(t)
		follower.fill("old")
		const mebibytes = 40 // more than one received table
		for i := range mebibytes {
			n.set(fmt.Sprint(i), "f", strings.Repeat(fmt.Sprint(i%10), 1<<20))
		}
		s, id := n.snapshot(), n.state.ValuesID()

		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		time.AfterFunc(260*time.Millisecond, func() {
			if got := follower.Stats(); got.ExpectedBytes != id.Bytes || got.ReceivedBytes>>20 < 14 || got.ReceivedBytes>>20 > 16 {
				t.Errorf("got the progress %+v after a quarter of a second", got)
			}
		})
		if err := n.sendTo(ctx, follower, id); !errors.Is(err, context.DeadlineExceeded) || !slices.Equal(follower.directories(), []string{"draft"}) {
			t.Errorf("cancelled transfer: got %v and the directories %v", err, follower.directories())
		}
		if follower.DropReceived(); len(follower.directories()) > 0 {
			t.Errorf("got the directories %v after the drop", follower.directories())
		}
		follower.checkValues()

		const want = mebibytes * time.Second / 64
		testkit.TakesBetween(t, want, want+time.Millisecond, func() { must(t, n.sendTo(t.Context(), follower, id)) })
		testkit.Takes(t, 0, func() { must(t, follower.install(n, s)) })
		follower.checkValues()
	})
}

func TestReceivedCheckpointWaitsAnHourForItsSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, follower := newNode(t), newNode(t)
		for _, version := range []string{"replaced by the next one", "never used"} {
			n.fill(version)
			n.snapshot()
			must(t, n.sendTo(t.Context(), follower, n.state.ValuesID()))
		}
		for _, want := range []int{1, 0} {
			time.Sleep(keepReceivedFor - time.Second)
			if must(t, follower.Prune()); len(follower.directories()) != want {
				t.Errorf("got %v, want %d checkpoints", follower.directories(), want)
			}
		}
	})
}

func TestDamagedStreamIsRefused(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newNode(t)
		n.set("k", "name", "ann")
		n.appendItem("k", "lines", "1")
		n.appendItem("k", "lines", "2")
		r, err := n.Read(t.Context())
		must(t, err)
		defer r.Close()
		var stream bytes.Buffer
		must(t, r.WriteValues(&stream))
		id := n.state.ValuesID()
		must(t, VerifyStream(id, bytes.NewReader(stream.Bytes())))
		for i := range stream.Len() {
			changed := bytes.Clone(stream.Bytes())
			changed[i] ^= 1
			if VerifyStream(id, bytes.NewReader(changed)) == nil || VerifyStream(id, bytes.NewReader(stream.Bytes()[:i])) == nil {
				t.Errorf("a stream that is changed or cut at byte %d was accepted", i)
			}
		}
		other := newNode(t)
		id.Sum++
		if err := other.Receive(id, &stream); !errors.Is(err, state.ErrWrongValues) || len(other.directories()) > 0 || other.Err() != nil {
			t.Errorf("got %v and the directories %v", err, other.directories())
		}
	})
}

func TestCompactionErasesTextsAndNames(t *testing.T) {
	text := func(seed uint64) string { return clustertest.RandomText(seed, 40) }
	// The keys sort first and last, so that they are the bounds of tables.
	first, last, field, value := "a"+text(1), "z"+text(2)+text(2), text(3), text(4)
	flush := func(n *testNode) { must(n.t, n.Flush(n.t.Context())) }
	compact := func(n *testNode) func() bool {
		isErased, err := n.Compact(n.t.Context(), func(_, _ int64) error { return nil })
		must(n.t, err)
		return isErased
	}
	for name, before := range map[string]func(n *testNode){
		"in memory":     func(*testNode) {},
		"in a table":    flush,
		"at the bottom": func(n *testNode) { compact(n) },
	} {
		for _, hasOthers := range []bool{true, false} {
			t.Run(fmt.Sprint(name, " with other keys ", hasOthers), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					n := newNode(t)
					if hasOthers {
						n.fill("stays")
						compact(n)
					}
					n.set(first, field, value)
					for range 2 * maxSingleDeletions {
						n.appendItem(last, field, value)
					}
					before(n)
					n.deleteKey(last)
					n.snapshot()
					for i := range 20 { // too few deletions for pebble's own cleanup
						n.set(last[:1]+text(5)+text(5), fmt.Sprint(i), "1")
					}
					n.deleteKey(first)
					if !hasOthers {
						n.deleteKey(last[:1] + text(5) + text(5))
					}
					find := func() (found []string) {
						synctest.Wait()
						for path, content := range readFiles(t, n.fs) {
							for _, secret := range []string{first, last, field, value} {
								if clustertest.ContainsPiece(content, secret) {
									found = append(found, path)
								}
							}
						}
						return found
					}
					if len(find()) == 0 {
						t.Fatal("the search finds nothing even before the compaction")
					}
					isErased := compact(n)
					if n.snapshot(); isErased() {
						t.Error("the older snapshot still has its checkpoint, but the values count as erased")
					}
					if n.snapshot(); !isErased() || len(find()) > 0 {
						t.Errorf("erased is %t, and deleted text is in %v", isErased(), find())
					}
					n.checkValues()
				})
			})
		}
	}
}

func TestCompactionHasALimitedRate(t *testing.T) {
	for name, c := range map[string]struct {
		rate     int64
		layers   int32
		duration time.Duration
	}{
		"no limit":          {0, 2, 0},
		"limit":             {1 << 20, 2, 2 * time.Second},
		"behind new writes": {1 << 20, easyLayers, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newNode(t)
				n.LimitCompactions(c.rate)
				for i := range uint64(4) { // overwrites two keys
					n.set(fmt.Sprint(i%2), "f", clustertest.RandomText(i, 1<<20))
					testkit.Takes(t, 0, func() { must(t, n.Flush(t.Context())) })
				}
				testkit.TakesBetween(t, c.duration, c.duration*101/100, func() {
					_, err := n.Compact(t.Context(), func(_, _ int64) error { n.live.Load().layers.Store(c.layers); return nil })
					must(t, err)
				})
				n.checkValues()
			})
		})
	}
}

func TestClosedStoreRefusesWork(t *testing.T) {
	testkit.AtOnce(t, func(t *testing.T) {
		n := newNode(t)
		n.fill("lost")
		n.Close()
		_, err := n.read()
		if !errors.Is(err, clusterapi.ErrClosed) || !errors.Is(n.trySnapshot(), clusterapi.ErrClosed) || len(n.fatal) > 0 {
			t.Errorf("got %v, and %d fatal errors", err, len(n.fatal))
		}
	})
}
