package valuestore

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/clustertest"
)

// countingFS counts the bytes that compactions write.
type countingFS struct {
	vfs.FS

	written *atomic.Int64
}

func (f countingFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := f.FS.Create(name, category)
	if err != nil || category != compactionCategory {
		return file, err
	}
	return countingFile{file, f.written}, nil
}

type countingFile struct {
	vfs.File

	written *atomic.Int64
}

func (f countingFile) Write(p []byte) (int, error) {
	f.written.Add(int64(len(p)))
	return f.File.Write(p)
}

const manyKeys = 512

func numberedKey(i int) string { return fmt.Sprintf("%04d", i) }

// newNodeWithManyTables returns a node with 32 MiB of values in tables of 1 MiB, and the counter of its compactions.
func newNodeWithManyTables(t *testing.T) (n *testNode, written *atomic.Int64) {
	t.Helper()
	written = new(atomic.Int64)
	n = openNode(t, countingFS{vfs.NewMem(), written}, &memorySnapshots{})
	n.diskSpace = func() (free, size uint64) { return smallDiskBytes, smallDiskBytes }
	text := clustertest.RandomText(1, 64<<10)
	for i := range manyKeys {
		n.set(numberedKey(i), "f", text)
		synctest.Wait()
	}
	must(t, n.compactWithSnapshots())
	return n, written
}

func TestSmallWritesCostASmallRewrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, written := newNodeWithManyTables(t)
		for _, keys := range [][]int{{}, {manyKeys - 1}, {manyKeys / 2}, {0, manyKeys - 1}, {20, 250, 490}} {
			for _, hasSnapshots := range []bool{false, true} {
				for _, i := range keys {
					if n.set(numberedKey(i), "g", "ten bytes."); hasSnapshots {
						n.snapshot()
					}
				}
				written.Store(0)
				must(t, n.compactWithSnapshots())
				if limit := int64(len(keys))*(3<<20)/2 + 64<<10; written.Load() > limit {
					t.Errorf("after writes to the keys %v, the compaction has written %d kB, want at most %d", keys, written.Load()>>10, limit>>10)
				}
			}
		}
		n.checkValues()
	})
}

// The secrets lie anywhere in the tree, and at the ends of tables and slices. Further writes arrive during the compaction.
func TestCompactionOfChangedSlicesErasesEverything(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := newNodeWithManyTables(t)
		r, serial := rand.New(rand.NewPCG(1, 2)), uint64(100)
		newSecret := func() string { serial++; return clustertest.RandomText(serial, 12) }
		for round := range 2 {
			var secrets []string
			var erase []func()
			for range 2 + 22*round {
				key, field, value := numberedKey(r.IntN(manyKeys)), newSecret(), newSecret()
				switch n.set(key, field, value); r.IntN(3) {
				case 0:
					secrets, erase = append(secrets, value), append(erase, func() { n.set(key, field, "new") })
				case 1:
					for range maxSingleDeletions + 1 {
						n.appendItem(key, field, value)
					}
					fallthrough
				default:
					secrets, erase = append(secrets, field, value), append(erase, func() { n.remove(key, field) })
				}
				if r.IntN(8) == 0 {
					must(t, n.compactWithSnapshots())
				}
			}
			for _, f := range erase {
				if f(); r.IntN(2) == 0 {
					n.snapshot()
				}
			}
			isErased, err := n.Compact(t.Context(), func(_, _ int64) error {
				n.set(numberedKey(r.IntN(manyKeys)), "g", "during")
				return n.trySnapshot()
			})
			must(t, err)
			n.snapshot()
			n.snapshot()
			if synctest.Wait(); !isErased() {
				t.Error("old files remain")
			}
			for path, content := range readFiles(t, n.fs) {
				isLink := strings.Contains(path, "checkpoint-") && strings.HasSuffix(path, tableSuffix)
				if _, err := n.fs.Stat(n.fs.PathJoin(n.live.Load().dir, n.fs.PathBase(path))); isLink && err == nil {
					continue
				}
				for _, secret := range secrets {
					if clustertest.ContainsPiece(content, secret) {
						t.Errorf("round %d: %s has deleted text", round, path)
					}
				}
			}
		}
		n.checkValues()
	})
}

// The ends of slices are derived from the last rows of tables, and cutAt writes them.
func TestCompactionErasesTheNamesAtTheEndsOfTables(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newNode(t)
		n.diskSpace = func() (free, size uint64) { return smallDiskBytes, smallDiskBytes }
		text := clustertest.RandomText(1, 64<<10)
		for i := range manyKeys / 2 {
			n.set(numberedKey(i), clustertest.RandomText(uint64(100+i), 12), text)
			synctest.Wait()
		}
		must(t, n.compactWithSnapshots())
		for round := range 4 {
			levels, err := n.live.Load().SSTables()
			must(t, err)
			var secrets []string
			for _, table := range levels[bottomLevel] {
				if key, field, index := parseRowKey(table.Largest.UserKey); index >= 0 && field != "g" {
					secrets = append(secrets, field)
					n.remove(key.Key(), field)
				}
			}
			_, err = n.Compact(t.Context(), func(_, _ int64) error {
				n.set("0", "g", "during")
				n.set("zzzzz", "g", "during")
				return n.trySnapshot()
			})
			must(t, err)
			n.snapshot()
			n.snapshot()
			synctest.Wait()
			for path, content := range readFiles(t, n.fs) {
				for _, secret := range secrets {
					if strings.Contains(string(content), secret) {
						t.Errorf("round %d: %s has a deleted name", round, path)
					}
				}
			}
		}
	})
}

// pebble compacts a range only down to the lowest level that had a table in it at the beginning. Its own compactions can move an old
// value below that level meanwhile, so each slice must include a table at the bottom.
func TestCompactionMovesRowsAfterTheLastTableToTheBottom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := newNodeWithManyTables(t)
		n.set(numberedKey(manyKeys), "f", "1")
		must(t, n.compactWithSnapshots())
		levels, err := n.live.Load().SSTables(pebble.WithKeyRangeFilter([]byte(valueRows), []byte(afterValues)))
		must(t, err)
		if upper := slices.Concat(levels[:bottomLevel]...); len(upper) > 0 {
			t.Errorf("got %d tables above the bottom, want none", len(upper))
		}
	})
}

// The writes alone need more than the rate for their compactions, because each byte passes through several levels.
func TestLimitedCompactionEndsDuringSteadyWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const rate, writesPerSecond = 1 << 20, 8
		n, _ := newNodeWithManyTables(t)
		text, random := clustertest.RandomText(2, 64<<10), rand.New(rand.NewPCG(1, 2))
		write := func() {
			n.set(numberedKey(random.IntN(manyKeys)), "f", text)
			time.Sleep(time.Second / writesPerSecond)
		}
		for range 20 * writesPerSecond {
			write()
		}
		n.snapshot()
		n.LimitCompactions(rate)
		ended, began := make(chan error, 1), time.Now()
		go func() {
			_, err := n.Compact(t.Context(), func(_, _ int64) error { return nil })
			ended <- err
		}()
		for len(ended) == 0 && time.Since(began) < 2*time.Minute {
			write()
		}
		if took := time.Since(began); took < 20*time.Second || took > time.Minute {
			t.Errorf("rewriting 32 MiB has taken %s or more", took)
		}
		must(t, <-ended)
		n.checkValues()
	})
}

func TestCompactionKeepsNoReplacedTables(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n, _ := newNodeWithManyTables(t)
		n.set(numberedKey(0), "f", "new")
		must(t, n.useLive(t.Context(), func(db *database) error {
			err := db.Compact(t.Context(), []byte(idRow), []byte(afterValues), false)
			if synctest.Wait(); db.Metrics().Table.ZombieCount > 0 {
				t.Error("replaced tables are still in use")
			}
			return err
		}))
	})
}
