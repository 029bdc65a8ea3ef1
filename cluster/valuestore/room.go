package valuestore

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/limpet-dev/limpet/cluster/logstore"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

// This file keeps compactions within the free space of the disk.
//
// A compaction frees its old tables only after it has written all new ones, so deleting data first needs room. pebble can't split
// a compaction that is too large. So the tables are small enough for the usual compaction to fit into the disk's reserve.
//
// Only an attempt shows how much room a compaction needs, because deleted rows need none. So each compaction may start, and fails
// before it fills the disk. That loses nothing: pebble deletes the new tables, and keeps the old ones.

const (
	// tablesPerDisk relates the size of tables to the disk. pebble lets a table overlap ten times its size in the next level, so one
	// compaction rewrites about a dozen tables, or an eighth of the disk's reserve.
	tablesPerDisk = 1024
	// With smaller tables, a checkpoint needs more links, and reads need more descriptors.
	minTableBytes, maxTableBytes = 1 << 20, 64 << 20
	// pauseAfterLack is the time between a compaction that ran out of room and the next one. pebble would repeat it at once, and
	// keep the disk full. A call of Compact shortens the pause to cleanupTime, in which pebble deletes the unfinished tables.
	pauseAfterLack, cleanupTime = 30 * time.Second, time.Second
)

// errCompactionLacksRoom ends a compaction that would take the space that the log needs.
var errCompactionLacksRoom = fmt.Errorf("%w to rewrite the files of the stored state", clusterapi.ErrNoRoom)

// tableLimit returns the size of the largest tables on a disk, in bytes. diskSize is 0 if it is unknown.
func tableLimit(diskSize uint64) int64 {
	if diskSize == 0 {
		return maxTableBytes
	}
	return min(max(int64(diskSize/tablesPerDisk), minTableBytes), maxTableBytes)
}

// admitCompaction is called before a compaction creates a table. It waits for the end of pauseAfterLack, and checks the free space.
func (d *database) admitCompaction() error {
	const step = 50 * time.Millisecond // Close waits for the compaction
	for ; d.remainingPause() > 0; time.Sleep(step) {
		if d.isClosing.Load() {
			return clusterapi.ErrClosed
		}
	}
	return d.checkRoomForCompaction()
}

func (d *database) remainingPause() time.Duration {
	if end := d.pauseEnd.Load(); end != nil {
		return time.Until(*end)
	}
	return 0
}

// checkRoomForCompaction returns errCompactionLacksRoom if only the [logstore.LogReserve] is left.
func (d *database) checkRoomForCompaction() error {
	if free, size := d.store.diskSpace(); free >= logstore.LogReserve(size) {
		return nil
	}
	d.pauseEnd.Store(new(time.Now().Add(pauseAfterLack)))
	d.nextLack.Swap(newStopSignal()).set(errCompactionLacksRoom)
	return errCompactionLacksRoom
}

// failUnlessOutOfRoom handles the error of a flush or a compaction.
func (d *database) failUnlessOutOfRoom(err error) {
	if !errors.Is(err, errCompactionLacksRoom) {
		d.fail(err)
	}
}

// compactWhileRoom is pebble's Compact, but returns errCompactionLacksRoom as soon as any compaction runs out of room. pebble prefers its
// own compactions, so the call would wait for ever behind a compaction that keeps failing.
func (d *database) compactWhileRoom(ctx context.Context, from, to []byte) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	lack := d.nextLack.Load()
	if d.remainingPause() > cleanupTime {
		d.pauseEnd.Store(new(time.Now().Add(cleanupTime)))
	}
	go func() {
		select {
		case <-lack.done:
			cancel()
		case <-ctx.Done():
		}
	}()
	err := d.Compact(ctx, from, to, false)
	if errors.Is(err, context.Canceled) && lack.err() != nil {
		return lack.err()
	}
	return err
}
