//nolint:thelper // the functions that get t are the bodies of tests
package workerdisk

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"

	limpetv1 "github.com/limpet-dev/limpet/api/limpet/v1"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
	"github.com/limpet-dev/limpet/internal/text/naming"
)

func forBothClasses(t *testing.T, test func(t *testing.T, space string)) {
	t.Helper()
	for _, space := range []string{soft, hard} {
		t.Run(space, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, space) }) })
	}
}

func TestWorkersThatStartTogetherAgreeOnTheID(t *testing.T) {
	root, ids := filepath.Join(t.TempDir(), "new", "disk"), make([]string, 8)
	var starts sync.WaitGroup
	for i := range ids {
		starts.Go(func() {
			if d, err := Open(root, Config{}); err != nil {
				t.Error(err)
			} else {
				ids[i] = d.ID()
			}
		})
	}
	starts.Wait()
	entries, err := os.ReadDir(root)
	must(t, err)
	if other := newCluster().start(t, t.TempDir()); len(slices.Compact(ids)) != 1 || ids[0] == other.ID() || len(entries) != 1 {
		t.Errorf("got IDs %q, %q for another disk, and entries %v", ids, other.ID(), entries)
	}
}

func TestBadDiskIsRefused(t *testing.T) {
	root := t.TempDir()
	idFile := filepath.Join(root, idFileName)
	for _, id := range []string{"", "UPPER", "../x", strings.Repeat("a", 65)} {
		must(t, os.WriteFile(idFile, []byte(id), 0o600))
		if _, err := Open(root, Config{}); err == nil || !strings.Contains(err.Error(), idFile) {
			t.Errorf("ID %q: got error %v, want the name of the file", id, err)
		}
	}
	for _, path := range []string{"", idFile, filepath.Join(root, "~", "work")} {
		if _, err := Open(path, Config{}); err == nil {
			t.Errorf("path %q: got no error", path)
		}
	}
}

func TestBadHomeAndUnknownClassAreRefused(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	w := c.start(t, filepath.Join(root, "disk"))
	if _, err := w.tryOpen("Other", "k"); err == nil {
		t.Error("got a folder for a class without one")
	}
	for _, c.home = range []string{"", "..", "../" + firstHome, firstHome + "\n"} {
		if _, err := w.tryOpen(soft, "k"); err == nil || w.Sweep(t.Context()) == nil {
			t.Errorf("home %q: got no error", c.home)
		}
	}
	if entries, _ := filepath.Glob(filepath.Join(root, "*", "*")); len(entries) != 1 {
		t.Errorf("got entries %v, want only the ID", entries)
	}
}

func TestKeyReturnsToItsFiles(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c, root := newCluster(), t.TempDir()
		first := c.start(t, root, func(cfg *Config) { cfg.SkipsSync = false }).use(space, "k", "", "1")
		w := c.start(t, root)
		w.sweep()
		second := w.use(space, "k", "1", "2")
		w.open(space, "k").Close() // a later load fails
		w.use(space, "k", "2", "3")
		want := []limpetv1.FolderChange_Operation{limpetv1.FolderChange_CREATE, limpetv1.FolderChange_KEEP, limpetv1.FolderChange_KEEP, limpetv1.FolderChange_KEEP}
		if first != second || !slices.Equal(c.changes, want) {
			t.Errorf("got paths %s and %s, and changes %v", first, second, c.changes)
		}
	})
}

func TestEachKeyHasAFolderOfItsOwn(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	w := c.start(t, root, func(cfg *Config) { cfg.Classes[soft+"a"] = false })
	long := strings.Repeat("ü", 4000)
	names := []keyName{{hard, "a"}, {soft + "a", "/b"}}
	for _, key := range []string{"../x", "../../x", "a/b", "A", "a", ".", "..", "/", "CON", "a\x00", `"<\`, "trash", long, long + "x"} {
		names = append(names, keyName{soft, key})
	}
	paths := map[string]bool{}
	for i, name := range names {
		path := w.use(name.space, name.key, "", strconv.Itoa(i))
		paths[strings.ToLower(path)] = true
		if filepath.Dir(path) != filepath.Join(root, firstHome[:4]) || len(path) != len(root)+18 {
			t.Errorf("%q: got the path %s", name, path)
		}
	}
	w.sweep()
	for i, name := range names {
		w.use(name.space, name.key, strconv.Itoa(i), "again")
	}
	if len(paths) != len(names) {
		t.Errorf("got %d paths for %d keys", len(paths), len(names))
	}
}

func TestRecordChangesOnlyInItsFirstSector(t *testing.T) {
	name := identity{ID: "id", Class: soft, Key: "ada/<shop>"}
	latest := time.Date(9999, 12, 31, 23, 59, 59, 999999999, time.FixedZone("", 3600))
	short, err := record{identity: name}.encode()
	must(t, err)
	long, err := record{identity: name, status: status{IsUnconfirmed: true, Fence: math.MaxInt64, UsedAt: latest, SetAsideAt: latest}}.encode()
	must(t, err)
	if !bytes.Equal(short[statusBytes:], long[statusBytes:]) || !json.Valid(long) || !bytes.Contains(short, []byte(name.Key)) {
		t.Errorf("got records\n%s%s", short, long)
	}
}

func TestReformattedRecordStaysValid(t *testing.T) {
	w := newCluster().start(t, t.TempDir())
	file := w.recordOf(hard, w.use(hard, "k", "", "1"))
	data, err := os.ReadFile(file)
	must(t, err)
	must(t, os.WriteFile(file, bytes.ReplaceAll(data, []byte(","), []byte(",\n        ")), 0o600))
	w.use(hard, "k", "1", "2")
	w.use(hard, "k", "2", "3")
}

func TestHalfACloneIsNeverHandedOn(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c, root := newCluster(), t.TempDir()
		w := c.start(t, root)
		failed := w.open(space, "k")
		writeText(t, failed.Path, "failed")
		failed.Close()
		failed.Close()
		wantError(t, failed.Loaded(t.Context()), errClosed)
		killed := w.open(space, "k")
		wantText(t, killed, "")
		writeText(t, killed.Path, "killed")
		w.Kill()
		w = c.start(t, root)
		w.use(space, "k", "", "whole")
		w.sweep()
		wantTexts(t, root, "whole")
	})
}

func TestLoadMustNotRemoveTheFolder(t *testing.T) {
	c := newCluster()
	f := c.start(t, t.TempDir()).open(hard, "k")
	must(t, os.Remove(f.Path))
	if err := f.Loaded(t.Context()); err == nil || len(c.folders) > 0 {
		t.Errorf("got error %v and folders %v", err, c.folders)
	}
}

func TestSoftKeyThatReturnsToADiskGetsNoOlderFiles(t *testing.T) {
	c, rootA := newCluster(), t.TempDir()
	a, b := c.start(t, rootA), c.start(t, t.TempDir())
	old := a.use(soft, "k", "", "1")
	b.open(soft, "k").Close() // even a failed load gives the first folder up
	a.use(soft, "k", "", "2")
	b.use(soft, "k", "", "3")
	a.use(soft, "k", "", "4")
	wantTexts(t, rootA, "1", "2", "4")
	if a.log.count(old) != 1 {
		t.Errorf("the log doesn't name %s once", old)
	}
}

// wantLost checks that a key doesn't get the files on w's disk. An operator then accepts a new HARD folder.
func wantLost(t *testing.T, w *worker, space string) {
	t.Helper()
	if space == hard {
		before := w.cluster.folders[keyName{space, "k"}]
		for range 2 {
			_, err := w.tryOpen(space, "k")
			wantError(t, err, ErrHardFolderLost)
			if command := "limpet disk forget " + before.disk + " --key Work/k"; !strings.Contains(err.Error(), command) {
				t.Errorf("got error %q, want the command %q", err, command)
			}
		}
		if after := w.cluster.folders[keyName{space, "k"}]; after != before {
			t.Errorf("the cluster's record changed from %v to %v", before, after)
		}
		w.cluster.forget(space, "k")
	}
	w.use(space, "k", "", "new")
	w.use(space, "k", "new", "new")
}

func TestOlderOrMissingFolderIsNotUsed(t *testing.T) {
	for name, damage := range map[string]func(t *testing.T, w *worker, space, path string) (root string, remaining []string){
		"rolled back": func(t *testing.T, w *worker, space, _ string) (string, []string) {
			snapshot := clone(t, w.path)
			w.use(space, "k", "1", "2")
			return snapshot, []string{"1"}
		},
		"rolled back before a failed load": func(t *testing.T, w *worker, space, _ string) (string, []string) {
			snapshot := clone(t, w.path)
			w.open(space, "k").Close()
			return snapshot, []string{"1"}
		},
		"rolled back to another folder": func(t *testing.T, w *worker, space, _ string) (string, []string) {
			snapshot := clone(t, w.path)
			w.cluster.forget(space, "k")
			w.use(space, "k", "", "2")
			return snapshot, []string{"1"}
		},
		"rolled back into the first load": func(t *testing.T, w *worker, space, _ string) (string, []string) {
			w.cluster.forget(space, "k")
			f := w.open(space, "k")
			writeText(t, f.Path, "half")
			snapshot := clone(t, w.path)
			must(t, f.Loaded(t.Context()))
			return snapshot, []string{"1"}
		},
		"a clone died before its report": func(t *testing.T, w *worker, space, _ string) (string, []string) {
			snapshot := clone(t, w.path)
			w.cluster.before = failing("KEEP")
			_, err := w.cluster.start(t, snapshot).tryOpen(space, "k")
			wantError(t, err, errDown)
			w.cluster.before = nil
			w.use(space, "k", "1", "2")
			return snapshot, []string{"1"}
		},
		"a clone with its own ID": func(t *testing.T, w *worker, _, _ string) (string, []string) {
			snapshot := clone(t, w.path)
			must(t, os.Remove(filepath.Join(snapshot, idFileName)))
			return snapshot, []string{"1"}
		},
		"directory removed": func(t *testing.T, w *worker, _, path string) (string, []string) {
			must(t, os.RemoveAll(path))
			return w.path, nil
		},
		"home removed": func(t *testing.T, w *worker, _, _ string) (string, []string) {
			must(t, errors.Join(os.RemoveAll(filepath.Join(w.path, firstHome)), os.RemoveAll(shortPathsOf(w.path, firstHome))))
			return w.path, nil
		},
		"record removed": func(t *testing.T, w *worker, space, path string) (string, []string) {
			must(t, os.Remove(w.recordOf(space, path)))
			return w.path, []string{"1"}
		},
		"record emptied": func(t *testing.T, w *worker, space, path string) (string, []string) {
			must(t, os.Truncate(w.recordOf(space, path), 0))
			return w.path, []string{"1"}
		},
	} {
		t.Run(name, func(t *testing.T) {
			forBothClasses(t, func(t *testing.T, space string) {
				c := newCluster()
				original := c.start(t, t.TempDir())
				root, remaining := damage(t, original, space, original.use(space, "k", "", "1"))
				w := c.start(t, root)
				wantLost(t, w, space)
				w.sweep()
				wantTexts(t, root, append(remaining, "new")...)
			})
		})
	}
}

func TestOlderCopyOfAHardFolderStaysAsideAfterARestore(t *testing.T) {
	c := newCluster()
	original := c.start(t, t.TempDir())
	original.use(hard, "k", "", "1")
	backup, copied := maps.Clone(c.folders), c.start(t, clone(t, original.path))
	original.use(hard, "k", "1", "2")
	_, err := copied.tryOpen(hard, "k")
	wantError(t, err, ErrHardFolderLost)
	c.folders = backup
	_, err = copied.tryOpen(hard, "k")
	wantError(t, err, ErrHardFolderLost)
	original.use(hard, "k", "2", "3")
}

func TestHardFolderThatIsPutBackIsUsed(t *testing.T) {
	w, elsewhere := newCluster().start(t, t.TempDir()), filepath.Join(t.TempDir(), "moved")
	path := w.use(hard, "k", "", "1")
	must(t, os.Rename(path, elsewhere))
	_, err := w.tryOpen(hard, "k")
	wantError(t, err, ErrHardFolderLost)
	w.sweep()
	must(t, os.Rename(elsewhere, path))
	w.use(hard, "k", "1", "2")
}

func TestEmptiedDiskKeepsItsID(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	w := c.start(t, root)
	w.use(soft, "k", "", "1")
	must(t, os.RemoveAll(root))
	w.use(soft, "k", "", "2")
	c.start(t, root).use(soft, "k", "2", "3")
}

func TestFailedCallsLoseNoFiles(t *testing.T) {
	for _, isApplied := range []bool{false, true} {
		forBothClasses(t, func(t *testing.T, space string) {
			c := newCluster()
			w, hook := c.start(t, t.TempDir()), &c.before
			if isApplied {
				hook = &c.after
			}
			f := w.open(space, "k")
			writeText(t, f.Path, "1")
			*hook = failing("CREATE")
			wantError(t, f.Loaded(t.Context()), errDown)
			f.Close()
			*hook = nil
			f, err := w.OpenFolder(t.Context(), space, "k", c.lastFence)
			must(t, err)
			wantText(t, f, "1")
			f.Close()
			for _, call := range []string{"GET", "KEEP"} {
				*hook = failing(call)
				_, err := w.tryOpen(space, "k")
				wantError(t, err, errDown)
			}
			*hook = nil
			w.use(space, "k", "1", "2")
		})
	}
}

func TestFolderThatTheClusterNeverKnewIsNotUsedWithAnotherFence(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		w := newCluster().start(t, t.TempDir())
		f := w.open(space, "k")
		writeText(t, f.Path, "1")
		w.cluster.before = failing("CREATE")
		wantError(t, f.Loaded(t.Context()), errDown)
		w.cluster.before = nil
		w.cluster.bind(space, "k")
		wantError(t, f.Loaded(t.Context()), ErrStale)
		f.Close()
		w.use(space, "k", "", "2")
		wantTexts(t, w.path, "1", "2")
		w.sweep()
		wantTexts(t, w.path, map[string][]string{soft: {"1", "2"}, hard: {"2"}}[space]...)
	})
}

func TestHardFolderThatTheClusterHasRefusedIsDiscarded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		load := func(key string, hook *func(string) error, failure func(string) error) {
			f := w.open(hard, key)
			defer f.Close()
			writeText(t, f.Path, key)
			*hook = failure
			if f.Loaded(t.Context()) == nil {
				t.Fatalf("%s: got no error", key)
			}
			*hook = nil
		}
		load("over the quota", &c.before, func(string) error { return grpcstatus.Error(codes.ResourceExhausted, "no room") })
		load("refused", &c.before, failing("CREATE"))
		load("answer lost", &c.after, failing("CREATE"))
		load("adopted", &c.before, failing("CREATE"))
		f, err := w.OpenFolder(t.Context(), hard, "adopted", c.lastFence)
		must(t, err)
		f.Close()
		w.use(hard, "used", "", "used")
		c.forget(hard, "adopted")
		c.forget(hard, "used")
		time.Sleep(unconfirmedLifetime - time.Second)
		w.sweep()
		wantTexts(t, w.path, "refused", "answer lost", "adopted", "used")
		time.Sleep(time.Second)
		w.sweep()
		wantTexts(t, w.path, "answer lost", "adopted", "used")
		w.use(hard, "answer lost", "answer lost", "again")
	})
}

func TestFolderWithALongPathKeepsIt(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		c.needsLongPath = true
		first := w.use(space, "k", "", "1")
		c.needsLongPath = false
		f := w.open(space, "k")
		w.Kill()
		w = c.start(t, w.path)
		f, err := w.ReopenFolder(t.Context(), space, "k", c.lastFence, f.Path)
		must(t, err)
		wantText(t, f, "1")
		f.Close()
		if f.Path != first || filepath.Dir(first) != w.keyDirOf(space, "k") || len(first) != len(w.path)+95 {
			t.Errorf("got the paths %s and %s", first, f.Path)
		}
		c.deleteKey(space, "k")
		w.sweep()
		wantNoKeys(t, w.path)
	})
}

func TestNameOfAnotherFolderIsNotUsed(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	for i, home := range []string{firstHome, firstHome, secondHome} {
		c.home = home
		w := c.start(t, root, func(cfg *Config) { cfg.Random = rand.NewChaCha8([32]byte{}) })
		w.use(hard, strconv.Itoa(i), "", strconv.Itoa(i))
	}
	wantTexts(t, root, "0", "1", "2")
}

func TestEmptiedDiskKeepsItsIDWithoutALoad(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	w := c.start(t, root)
	must(t, os.Remove(filepath.Join(root, idFileName)))
	w.sweep()
	if got := c.start(t, root).ID(); got != w.ID() {
		t.Errorf("got the ID %s, want %s", got, w.ID())
	}
}

func TestReplacedDiskGetsNoFolders(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	w := c.start(t, root)
	w.use(hard, "first", "", "1")
	must(t, os.RemoveAll(root))
	c.start(t, root).use(hard, "second", "", "2")
	for _, w := range []*worker{w, c.start(t, root, func(cfg *Config) { cfg.ID = w.ID() })} {
		_, err := w.tryOpen(hard, "k")
		if wantError(t, err, errOtherID); c.shortage != limpetv1.DiskSpace_REPLACED {
			t.Errorf("got the shortage %v", c.shortage)
		}
	}
}

func TestReplacedDiskIsNotCleanedUp(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	old := c.start(t, root)
	must(t, os.RemoveAll(root))
	w := c.start(t, root)
	w.use(soft, "k", "", "1")
	err := old.Sweep(t.Context())
	shortage := c.shortage
	w.use(soft, "k", "1", "2")
	if wantError(t, err, errOtherID); shortage != limpetv1.DiskSpace_REPLACED {
		t.Errorf("got the shortage %v", shortage)
	}
}

func TestCopyInThePlaceOfALinkIsDeletedWithItsFolder(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	path := w.use(hard, "k", "", "1")
	link := strings.TrimSuffix(w.recordOf(hard, path), recordSuffix)
	must(t, errors.Join(removeIfExists(link), os.CopyFS(link, os.DirFS(path))))
	w.use(hard, "k", "1", "2")
	c.deleteKey(hard, "k")
	w.sweep()
	wantNoKeys(t, w.path)
}

func TestHardFolderIsDiscardedIfItsKeyLeavesDuringTheFirstLoad(t *testing.T) {
	w := newCluster().start(t, t.TempDir())
	f := w.open(hard, "k")
	w.cluster.bind(hard, "k")
	wantError(t, f.Loaded(t.Context()), ErrStale)
	f.Close()
	w.sweep()
	wantNoKeys(t, w.path)
}

func TestStaleCallerSetsNothingAside(t *testing.T) {
	for _, call := range []string{"GET", "KEEP", "DROP"} {
		c := newCluster()
		w := c.start(t, t.TempDir())
		w.use(soft, "k", "", "1")
		backup := maps.Clone(c.folders)
		if call == "DROP" {
			c.start(t, t.TempDir()).use(soft, "k", "", "2")
		}
		c.before = func(name string) error {
			if name == call {
				c.bind(soft, "k")
			}
			return nil
		}
		_, err := w.tryOpen(soft, "k")
		wantError(t, err, ErrStale)
		c.before, c.folders = nil, backup
		w.use(soft, "k", "1", "3")
	}
}

func TestOpenFollowsANewHome(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	w.use(hard, "k", "", "1")
	first := c.folders
	c.home, c.folders = secondHome, map[keyName]storedFolder{}
	path := w.use(hard, "k", "", "2")
	if dir, _, _ := w.findRecord(naming.HashKey(hard, "k"), path); dir.home != secondHome {
		t.Errorf("the folder %s has its record in the home %s", path, dir.home)
	}
	c.home, c.folders = firstHome, first
	w.use(hard, "k", "1", "3")
}

// killAtEachStep calls play again and again, with a function that makes a worker die before its first step, then before its
// second, and so on, until the worker survives.
func killAtEachStep(t *testing.T, play func(doom func(*worker))) {
	t.Helper()
	for limit := 1; ; limit++ {
		steps := 0
		play(func(w *worker) {
			w.beforeChange = func() {
				if steps++; steps == limit {
					w.Kill()
				}
			}
		})
		if steps < limit {
			return
		}
	}
}

func TestKillBetweenAnyTwoStepsOfALoad(t *testing.T) {
	for _, history := range []string{"first load", "kept", "moved and returned", "half a clone"} {
		t.Run(history, func(t *testing.T) {
			forBothClasses(t, func(t *testing.T, space string) {
				killAtEachStep(t, func(doom func(*worker)) {
					c, root, want := newCluster(), t.TempDir(), ""
					w := c.start(t, root)
					switch history {
					case "kept":
						w.use(space, "k", "", "old")
						want = "old"
					case "moved and returned":
						w.use(space, "k", "", "old")
						c.forget(space, "k")
						if space == soft {
							c.start(t, t.TempDir()).use(space, "k", "", "elsewhere")
						}
					case "half a clone":
						writeText(t, w.open(space, "k").Path, "half")
					}
					w.Kill()
					w = c.start(t, root)
					doom(w)
					if f, err := w.tryOpen(space, "k"); err == nil {
						wantText(t, f, want)
						writeText(t, f.Path, "loaded")
						if f.Loaded(t.Context()) == nil || c.folders[keyName{space, "k"}].id == f.record.ID {
							want = "loaded"
						}
						f.Close()
					} else {
						wantError(t, err, ErrKilled)
					}
					w = c.start(t, root)
					w.use(space, "k", want, "last")
					w.sweep()
					w.use(space, "k", "last", "last")
					if count := w.log.count("damaged"); count > 0 {
						t.Errorf("got %d warnings about damaged records", count)
					}
				})
			})
		})
	}
}

func TestSuccessorWaitsForTheLockAndNamesItsHolder(t *testing.T) {
	for name, c := range map[string]struct {
		end         func(holder *worker, f *Folder, cancel func())
		after       time.Duration
		want        error
		wantHolders []string
	}{
		"short wait": {func(_ *worker, f *Folder, _ func()) { f.Close() }, reportWaitAfter / 2, nil, nil},
		"closed":     {func(_ *worker, f *Folder, _ func()) { f.Close() }, time.Minute, nil, []string{"first", ""}},
		"killed":     {func(w *worker, _ *Folder, _ func()) { w.Kill() }, time.Minute, nil, []string{"first", ""}},
		"given up":   {func(_ *worker, _ *Folder, cancel func()) { cancel() }, time.Minute, context.Canceled, []string{"first", ""}},
		"stale":      {func(w *worker, _ *Folder, _ func()) { w.cluster.bind(hard, "k") }, reportWaitAfter - time.Millisecond, ErrStale, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes, root := newCluster(), t.TempDir()
				first, second := nodes.start(t, root, func(cfg *Config) { cfg.Holder = "first" }), nodes.start(t, root)
				first.use(hard, "k", "", "1")
				held := first.open(hard, "k")
				second.use(hard, "other key", "", "1")
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				time.AfterFunc(c.after, func() {
					writeText(t, held.Path, "2")
					c.end(first, held, cancel)
				})
				testkit.TakesBetween(t, c.after, c.after+maxLockPause, func() {
					f, err := second.OpenFolder(ctx, hard, "k", nodes.bind(hard, "k"))
					if wantError(t, err, c.want); err == nil {
						wantText(t, f, "2")
					}
				})
				if !slices.Equal(nodes.holders, c.wantHolders) {
					t.Errorf("got holders %q, want %q", nodes.holders, c.wantHolders)
				}
			})
		})
	}
}

func TestLockExcludesWhileItsFileIsRemovedAgainAndAgain(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	var holders atomic.Int32
	var workers sync.WaitGroup
	for range 8 {
		dir := keyDir{c.start(t, root).Disk, firstHome, naming.HashKey(soft, "k")}
		workers.Go(func() {
			for range 500 {
				lock, err := dir.tryLock(t.Context())
				if errors.Is(err, errLocked) {
					continue
				}
				if err != nil || holders.Add(1) != 1 {
					t.Errorf("got error %v, and %d holders", err, holders.Load())
					return
				}
				_, _ = dir.readAll()
				holders.Add(-1)
				dir.unlock(lock)
			}
		})
	}
	workers.Wait()
}

func TestReopenAfterTheLocksProcessHasDied(t *testing.T) {
	for name, c := range map[string]struct {
		isNew     bool
		meanwhile func(other *worker)
		isLost    bool
	}{
		"kept":                {meanwhile: (*worker).sweep},
		"during a first load": {isNew: true, meanwhile: func(*worker) {}},
		"discarded":           {isNew: true, meanwhile: (*worker).sweep, isLost: true},
		"locked":              {meanwhile: func(w *worker) { w.open(soft, "k") }, isLost: true},
		"used":                {meanwhile: func(w *worker) { w.use(soft, "k", "1", "2") }, isLost: true},
		"set aside":           {meanwhile: func(w *worker) { w.cluster.forget(soft, "k"); w.sweep() }, isLost: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes, root := newCluster(), t.TempDir()
				w := nodes.start(t, root)
				if !c.isNew {
					w.use(soft, "k", "", "1")
				}
				path, fence := w.open(soft, "k").Path, nodes.lastFence
				w.Kill()
				c.meanwhile(nodes.start(t, root))
				w = nodes.start(t, root)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := w.ReopenFolder(ctx, soft, "other key", fence, path); err == nil {
					t.Error("got the folder of another key")
				}
				f, err := w.ReopenFolder(ctx, soft, "k", fence, path)
				if (err != nil) != c.isLost {
					t.Fatalf("got error %v", err)
				}
				if err == nil {
					_, err = f.dir.tryLock(ctx)
					wantError(t, err, errLocked)
					must(t, f.Loaded(ctx))
					writeText(t, path, "again")
					f.Close()
					w.use(soft, "k", "again", "3")
				}
			})
		})
	}
}

// BenchmarkOpenFolder measures the work on the disk for one instance, with syncs.
func BenchmarkOpenFolder(b *testing.B) {
	for name, nextKey := range map[string]func(int) string{"new": strconv.Itoa, "kept": func(int) string { return "k" }} {
		b.Run(name, func(b *testing.B) {
			w := newCluster().start(b, b.TempDir(), func(cfg *Config) { cfg.SkipsSync = false })
			for i := 0; b.Loop(); i++ {
				f := w.open(hard, nextKey(i))
				must(b, f.Loaded(b.Context()))
				f.Close()
			}
		})
	}
}

func BenchmarkSweep(b *testing.B) {
	const folders = 50_000
	w := newCluster().start(b, b.TempDir())
	for i := range folders {
		w.use(hard, fmt.Sprint(i), "", "")
	}
	for b.Loop() {
		w.sweep()
	}
}
