//nolint:thelper // the functions that get t are the bodies of tests
package workerdisk

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/limpet-dev/limpet/internal/text/naming"
)

// run cleans up in the background, until the test ends.
func (w *worker) run() {
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() { defer close(done); w.Run(ctx) }()
	w.tb.Cleanup(func() { cancel(); <-done })
	synctest.Wait()
}

func pass(duration time.Duration) {
	time.Sleep(duration)
	synctest.Wait()
}

func TestFolderOfADeletedKeyIsRemovedWhenItsInstanceHasClosed(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		w.run()
		w.use(space, "idle", "", "idle")
		w.use(space, "busy", "", "busy")
		busy := w.open(space, "busy")
		c.deleteKey(space, "idle")
		c.deleteKey(space, "busy")
		pass(pollInterval)
		wantTexts(t, w.path, "busy")
		busy.Close()
		pass(pollInterval)
		wantNoKeys(t, w.path)
		if len(c.deleted) > 0 || w.log.count("\n") > 0 {
			t.Errorf("got unconfirmed folders %v, and the log %s", c.deleted, &w.log.text)
		}
	})
}

func TestDeletedFolderIsRemovedWhileTheKeyHasANewOne(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		w.use(space, "k", "", "old")
		c.deleteKey(space, "k")
		f := w.open(space, "k")
		wantText(t, f, "")
		writeText(t, f.Path, "new")
		w.sweep()
		wantTexts(t, w.path, "new")
		if len(c.deleted) > 0 || w.log.count("level=WARN") > 0 {
			t.Errorf("got unconfirmed folders %v, and the log %s", c.deleted, &w.log.text)
		}
	})
}

func TestHardFolderThatIsSetAsideIsNamedWhileTheKeyIsInUse(t *testing.T) {
	w := newCluster().start(t, t.TempDir())
	path := w.use(hard, "k", "", "old")
	w.cluster.forget(hard, "k")
	w.open(hard, "k")
	w.sweep()
	w.sweep()
	if w.log.count("level=WARN") != 1 || w.log.count(path) != 2 {
		t.Errorf("got the log %s", &w.log.text)
	}
}

func TestUnknownDeletedIDsAreOnlyConfirmed(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	path := w.use(hard, "k", "", "1")
	hash := naming.HashKey(hard, "k")
	ids := []string{"", "..", hash, hash + "-", hash + "-..", hash + "-lock", hash + "-0123456789abcdef", "-" + filepath.Base(path)}
	for i := range 1100 {
		ids = append(ids, naming.HashKey(soft, strconv.Itoa(i))+"-"+filepath.Base(path))
	}
	for _, id := range ids {
		c.deleted = append(c.deleted, storedFolder{id: id, disk: w.ID()})
	}
	w.sweep()
	w.use(hard, "k", "1", "2")
	if len(c.deleted) > 0 {
		t.Errorf("got %d unconfirmed folders", len(c.deleted))
	}
}

func TestKillBetweenAnyTwoStepsOfADeletion(t *testing.T) {
	killAtEachStep(t, func(doom func(*worker)) {
		c, root := newCluster(), t.TempDir()
		w := c.start(t, root)
		w.use(hard, "k", "", "1")
		backup := maps.Clone(c.folders)
		c.deleteKey(hard, "k")
		doom(w)
		_ = w.Sweep(t.Context())

		restored := newCluster()
		restored.folders, restored.lastFence = backup, c.lastFence
		if f, err := restored.start(t, clone(t, root)).tryOpen(hard, "k"); err == nil {
			wantText(t, f, "1")
		} else {
			wantError(t, err, ErrHardFolderLost)
		}
		c.start(t, root).sweep()
		wantNoKeys(t, root)
	})
}

func TestHardFolderStaysWithoutAReportOfItsDeletion(t *testing.T) {
	for name, c := range map[string]struct {
		change  func(*cluster)
		isNamed bool
	}{
		"current":         {change: func(*cluster) {}},
		"cut off":         {change: func(c *cluster) { c.before = failing("CHECK") }},
		"another cluster": {change: func(c *cluster) { c.home, c.folders = secondHome, nil }},
		"an older backup": {change: func(c *cluster) { c.folders = nil }, isNamed: true},
		"deleted in another cluster": {change: func(c *cluster) {
			c.home = secondHome
			c.deleteKey(hard, "k")
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes := newCluster()
				w := nodes.start(t, t.TempDir())
				path := w.use(hard, "k", "", "1")
				backup := maps.Clone(nodes.folders)
				c.change(nodes)
				w.freeBytes.Store(1)
				for range 3 {
					_ = w.Sweep(t.Context())
					time.Sleep(2 * setAsideLifetime)
				}
				if got := w.log.count(path); got > 1 || (got == 1) != c.isNamed {
					t.Errorf("the log names the folder %d times", got)
				}
				nodes.home, nodes.folders, nodes.before = firstHome, backup, nil
				w.use(hard, "k", "1", "2")
			})
		})
	}
}

func TestFolderIsHardByItsRecordOrByItsClass(t *testing.T) {
	for name, c := range map[string]struct {
		space   string
		classes map[string]bool
	}{
		"the class has become HARD": {soft, map[string]bool{soft: true}},
		"the class has become SOFT": {hard, map[string]bool{hard: false}},
		"another worker's class":    {hard, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				nodes, root := newCluster(), t.TempDir()
				old := nodes.start(t, root)
				for _, text := range []string{"set aside", "unknown"} {
					old.use(c.space, "k", "", text)
					nodes.forget(c.space, "k")
				}
				old.use(c.space, "current", "", "current")
				w := nodes.start(t, root, func(cfg *Config) { cfg.Classes = c.classes })
				w.freeBytes.Store(1)
				w.sweep()
				time.Sleep(setAsideLifetime)
				w.sweep()
				wantTexts(t, root, "current", "set aside", "unknown")
			})
		})
	}
}

func TestFolderStaysHardUntilTheClusterKnowsThatItIsSoft(t *testing.T) {
	c, root := newCluster(), t.TempDir()
	c.start(t, root).use(hard, "k", "", "1")
	w := c.start(t, root, func(cfg *Config) { cfg.Classes[hard] = false })
	w.freeBytes.Store(1)
	c.before = failing("KEEP")
	_, err := w.tryOpen(hard, "k")
	wantError(t, err, errDown)
	w.sweep()
	c.before = nil
	w.use(hard, "k", "1", "2")
	w.use(hard, "k", "2", "3")
	w.sweep()
	wantNoKeys(t, root)
}

func TestOutdatedSoftFolderStaysForThreeDays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		w.use(soft, "current", "", "current")
		path := w.use(soft, "k", "", "old")
		c.start(t, t.TempDir()).use(soft, "k", "", "elsewhere")
		time.Sleep(setAsideLifetime)
		w.sweep()
		time.Sleep(setAsideLifetime - time.Second)
		w.sweep()
		wantTexts(t, w.path, "current", "old")
		time.Sleep(time.Second)
		w.sweep()
		wantTexts(t, w.path, "current")
		if _, err := os.Stat(w.keyDirOf(soft, "k")); err == nil || w.log.count("key=k path="+path) != 1 {
			t.Errorf("got error %v for the key's directory, and the log %s", err, &w.log.text)
		}
	})
}

func TestBeingSetAsideIsFinal(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	w.use(soft, "k", "", "1")
	backup := maps.Clone(c.folders)
	c.forget(soft, "k")
	w.sweep()
	c.folders = backup
	w.use(soft, "k", "", "2")
}

func TestNothingChangesWithoutAnAnswerForTheHome(t *testing.T) {
	for answers := range 3 {
		for _, hasOtherHome := range []bool{false, true} {
			c := newCluster()
			w := c.start(t, t.TempDir())
			w.use(soft, "k", "", "1")
			backup, calls := c.folders, 0
			c.folders, c.before = nil, func(string) error {
				if calls++; calls <= answers {
					return nil
				}
				if hasOtherHome {
					c.home = secondHome
					return nil
				}
				return errDown
			}
			w.freeBytes.Store(1)
			_ = w.Sweep(t.Context())
			c.home, c.folders, c.before = firstHome, backup, nil
			w.use(soft, "k", "1", "2")
		}
	}
}

func TestOtherHomeIsNamedOnce(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	w.use(soft, "k", "", "1")
	c.home = secondHome
	w.sweep()
	w.sweep()
	if w.log.count(firstHome) != 1 {
		t.Errorf("got the log %s", &w.log.text)
	}
}

func TestSweepSparesAFolderThatBecomesCurrentAfterTheFirstAnswer(t *testing.T) {
	for _, isStillOpen := range []bool{false, true} {
		c, root := newCluster(), t.TempDir()
		w, sweeper := c.start(t, root), c.start(t, root)
		f := w.open(soft, "k")
		writeText(t, f.Path, "1")
		sweeper.sweep() // during the first load
		c.before = failing("CREATE")
		wantError(t, f.Loaded(t.Context()), errDown)
		checks := 0
		c.before, c.after = nil, func(string) error {
			if checks++; checks == 2 && !isStillOpen {
				must(t, f.Loaded(t.Context()))
				f.Close()
			}
			return nil
		}
		sweeper.sweep()
		if isStillOpen {
			must(t, f.Loaded(t.Context()))
			f.Close()
		}
		w.use(soft, "k", "1", "2")
	}
}

func TestSweepForgetsHardFoldersThatAPersonHasRemoved(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	var paths []string
	for range 2 {
		paths = append(paths, w.use(hard, "k", "", "1"))
		c.forget(hard, "k")
	}
	for _, path := range paths {
		must(t, os.RemoveAll(path))
	}
	w.sweep()
	wantNoKeys(t, w.path)
}

func TestLogOfUnknownFoldersIsBounded(t *testing.T) {
	c := newCluster()
	w := c.start(t, t.TempDir())
	for i := range checkBatch + 1 {
		w.use(hard, strconv.Itoa(i), "", "1")
	}
	last := w.use(soft, "k", "", "1")
	c.folders = nil
	w.sweep()
	w.sweep()
	if w.log.count("level=WARN") != maxReportedPaths+1 || w.log.count(last) != 1 {
		t.Errorf("got the log %s", &w.log.text)
	}
}

func TestFullDiskLosesSetAsideFoldersFirstAndThenTheLongestUnused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, root := newCluster(), t.TempDir()
		room := 100 // the number of folders, including the trash, that leave enough space
		w := c.start(t, root, func(cfg *Config) {
			cfg.Usage = func() Usage {
				used, _ := filepath.Glob(filepath.Join(root, "*", "*", "text"))
				trash, _ := filepath.Glob(filepath.Join(root, "*", trashName, "*", "text"))
				return Usage{FreeBytes: int64(maxMarginBytes + room - len(used) - len(trash)), TotalBytes: largeDisk}
			}
		})
		for _, key := range []string{"open", "closed last", "oldest", "newer", "set aside"} {
			w.use(soft, key, "", key)
			time.Sleep(time.Second)
			if key == "open" {
				w.use(hard, "hard", "", "hard")
				w.open(soft, key)
			}
		}
		w.open(soft, "closed last").Close()
		c.forget(soft, "set aside")
		remaining := []string{"set aside", "oldest", "newer", "closed last", "open", "hard"}
		for room = len(remaining); room >= 0; room-- {
			w.sweep()
			wantTexts(t, root, remaining[len(remaining)-max(room, 2):]...)
		}
		w.use(soft, "oldest", "", "again")
	})
}

func TestRunSweepsAtTheFirstAnswerAndThenRegularly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		first, second := w.use(soft, "first", "", "1"), w.use(soft, "second", "", "2")
		wantSetAside := func(want int) {
			t.Helper()
			if got := w.log.count(first) + w.log.count(second); got != want {
				t.Fatalf("got %d folders that are set aside, want %d", got, want)
			}
		}
		c.forget(soft, "first")
		outageEnd := time.Now().Add(pollInterval)
		c.before = func(string) error {
			if time.Now().Before(outageEnd) {
				return errDown
			}
			return nil
		}
		w.run()
		wantSetAside(0)
		pass(pollInterval)
		wantSetAside(1)
		c.forget(soft, "second")
		pass(sweepInterval - pollInterval)
		wantSetAside(1)
		pass(pollInterval)
		wantSetAside(2)
		w.freeBytes.Store(1)
		pass(pollInterval)
		wantNoKeys(t, w.path)
	})
}

func TestFailedSweepIsRepeatedAfterAMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster()
		w := c.start(t, t.TempDir())
		path := w.use(soft, "k", "", "1")
		c.forget(soft, "k")
		calls := 0
		c.before = func(string) error {
			if calls++; calls == 2 {
				return errDown
			}
			return nil
		}
		w.run()
		pass(failedSweepInterval - pollInterval)
		early := w.log.count(path)
		pass(pollInterval)
		if early != 0 || w.log.count(path) != 1 {
			t.Errorf("got %d early lines, and the log %s", early, &w.log.text)
		}
	})
}
