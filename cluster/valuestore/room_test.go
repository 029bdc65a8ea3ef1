package valuestore

import (
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/limpet-dev/limpet/cluster/clustertest"
	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
	"github.com/limpet-dev/limpet/internal/testtools/testkit"
)

// smallDisk is a disk of 1 GiB whose free space depends on the tables of a node.
type smallDisk struct {
	node  *testNode
	limit atomic.Int64 // space for tables, in bytes
}

const smallDiskBytes = 1 << 30

func newNodeOnSmallDisk(t *testing.T) (*testNode, *smallDisk) {
	t.Helper()
	d := &smallDisk{node: openNode(t, vfs.NewMem(), &memorySnapshots{})}
	d.limit.Store(math.MaxInt32)
	d.node.diskSpace = func() (free, size uint64) { return uint64(max(0, d.limit.Load()-d.used())), smallDiskBytes }
	return d.node, d
}

// used returns the size of all tables. Links to a table have its name.
func (d *smallDisk) used() (bytes int64) {
	fs, counted := d.node.fs, map[string]bool{}
	dirs, _ := fs.List(d.node.dir)
	for _, dir := range dirs {
		names, _ := fs.List(fs.PathJoin(d.node.dir, dir))
		for _, name := range names {
			if info, err := fs.Stat(fs.PathJoin(d.node.dir, dir, name)); err == nil && !counted[name] {
				counted[name], bytes = true, bytes+info.Size()
			}
		}
	}
	return bytes
}

func (d *smallDisk) leaveForCompactions(bytes int64) {
	synctest.Wait()
	d.limit.Store(d.used() + int64(logstore.LogReserve(smallDiskBytes)) + bytes)
}

// fillAndDeleteHalf stores 96 MiB in random order, leaves room bytes for compactions, and deletes every second key.
func (d *smallDisk) fillAndDeleteHalf(room int64) {
	const keys, valueBytes = 1536, 64 << 10
	n, text := d.node, clustertest.RandomText(1, valueBytes)
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(keys) {
		n.set(fmt.Sprintf("%04d", i), "f", text)
		synctest.Wait()
	}
	must(n.t, n.compactWithSnapshots())
	d.leaveForCompactions(room)
	for i := 0; i < keys; i += 2 {
		n.deleteKey(fmt.Sprintf("%04d", i))
	}
}

func (n *testNode) compactWithSnapshots() error {
	replace := func(_, _ int64) error { return errors.Join(n.trySnapshot(), n.trySnapshot()) }
	_, err := n.Compact(n.t.Context(), replace)
	return errors.Join(err, replace(0, 0))
}

func TestCompactionNeedsLessRoomThanTheRemainingValues(t *testing.T) {
	testkit.Within(t, time.Minute, func(t *testing.T) {
		n, disk := newNodeOnSmallDisk(t)
		disk.fillAndDeleteHalf(24 << 20)
		must(t, n.compactWithSnapshots())
		if synctest.Wait(); disk.used() > 50<<20 {
			t.Errorf("48 MiB of values take %d MiB", disk.used()>>20)
		}
		n.checkValues()
	})
}

func TestCompactionWithoutRoomStopsNoNode(t *testing.T) {
	testkit.Within(t, 3*time.Minute, func(t *testing.T) {
		n, disk := newNodeOnSmallDisk(t)
		disk.fillAndDeleteHalf(0)
		if err := n.compactWithSnapshots(); !errors.Is(err, clusterapi.ErrNoRoom) {
			t.Errorf("got %v", err)
		}
		time.Sleep(time.Minute) // pebble tries its own compactions
		if n.checkValues(); len(n.fatal) > 0 {
			t.Fatal(<-n.fatal)
		}
		disk.leaveForCompactions(24 << 20)
		must(t, n.compactWithSnapshots())
		n.checkValues()
	})
}
