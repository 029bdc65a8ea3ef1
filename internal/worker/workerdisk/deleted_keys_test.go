//nolint:thelper // the functions that get t are the bodies of tests
package workerdisk

import (
	"maps"
	"strconv"
	"testing"
	"testing/synctest"
)

func TestDeletionRemovesTheEarlierFoldersOnAllDisks(t *testing.T) {
	forBothClasses(t, func(t *testing.T, space string) {
		c := newCluster()
		one, two := c.start(t, t.TempDir()), c.start(t, t.TempDir())
		one.run()
		for _, w := range []*worker{one, one, two} {
			c.forget(space, "k")
			w.use(space, "k", "", "old")
		}
		two.use(space, "other", "", "other")
		for i := range 1500 {
			c.recordDeletion(space, strconv.Itoa(i))
		}
		c.recordDeletion(space, "k")
		pass(pollInterval)
		wantNoKeys(t, one.path)

		two.use(space, "k", "", "new")
		for range 2 { // a new process reads the deletion again
			c.start(t, two.path).sweep()
			wantTexts(t, two.path, "new", "other")
		}
	})
}

func TestDeletionWaitsForAnInstanceUnlessARestoreUndoesIt(t *testing.T) {
	for isRestored, want := range map[bool][]string{false: nil, true: {"work"}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCluster()
			w := c.start(t, t.TempDir())
			w.use(hard, "k", "", "work")
			busy, backup := w.open(hard, "k"), maps.Clone(c.folders)
			c.recordDeletion(hard, "k")
			w.sweep()
			wantTexts(t, w.path, "work")
			if isRestored {
				c.folders, c.deletedKeys, c.era = backup, nil, c.era+1
			}
			busy.Close()
			w.sweep()
			wantTexts(t, w.path, want...)
		})
	}
}
