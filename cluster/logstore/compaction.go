package logstore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/limpet-dev/limpet/cluster/boltfile"
	"github.com/limpet-dev/limpet/internal/node/clusterapi"
)

const (
	// maxCopyBytes limits how much a compaction reads and writes at a time, because the log uses the same disk.
	maxCopyBytes = 8 << 20
	// entryOverhead is roughly how many bytes an entry needs in the file, in addition to its data.
	entryOverhead = 100
	// compactSuffix is added to the name of the file that a compaction writes.
	compactSuffix = ".compact"
	// replacedSuffix is added to the second name that the old file has while a compaction replaces it.
	replacedSuffix = ".replaced"
)

// errTruncated is returned by a compaction whose copy is outdated.
var errTruncated = errors.New("the log was truncated while its file was compacted")

// A compaction returns unused space to the file system, because a file of bbolt never shrinks. It has three steps:
//
//  1. It copies the entries into a second store, a chunk at a time. Other writes continue.
//  2. While writes wait, it copies the last entries and all values of the stable store.
//  3. While reads wait too, it closes both stores, renames the copy to the name of the log, and opens it. Windows can't
//     rename open files.
//
// The file with the name of the log is complete at every moment: the old file until the rename, and the synced copy
// after it. So a start after a crash only removes the other files.
type compaction struct {
	from       *boltStore
	to         *raftboltdb.BoltStore
	lastCopied uint64 // last index that the compaction has read
}

// fileUsage returns the length of the file and the number of bytes in its free pages.
func (s *boltStore) fileUsage() (size, unused int64, err error) {
	err = s.use(func(db *raftboltdb.BoltStore) error {
		info, err := os.Stat(s.path)
		if err == nil {
			size, unused = info.Size(), int64(db.Stats().FreeAlloc)
		}
		return err
	})
	return size, unused, err
}

// compact performs a [compaction]. If it fails before it has replaced the old file, the old file stays in use.
func (s *boltStore) compact(ctx context.Context) (err error) {
	if err := s.removeCompactionFiles(); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, s.removeCompactionFiles()) }()
	// With a stored free list, step 3 opens the copy without reading all of its pages. The copy is synced once for each
	// chunk, and not twice for each write.
	options := *s.options
	options.NoFreelistSync = false
	to, err := raftboltdb.New(raftboltdb.Options{Path: s.path + compactSuffix, BoltOptions: &options, NoSync: true})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, to.Close()) }() // does nothing after step 3
	c := &compaction{from: s, to: to}
	for done := false; !done; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if done, err = c.advance(); err != nil {
			return err
		}
	}
	return nil
}

// removeCompactionFiles removes the files that a compaction creates beside the log.
func (s *boltStore) removeCompactionFiles() error {
	for _, suffix := range []string{compactSuffix, replacedSuffix} {
		if err := os.Remove(s.path + suffix); err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
	}
	return nil
}

// advance copies a chunk while writes continue. If that has reached the end of the log, it tries to finish the
// compaction, and reports whether it has.
func (c *compaction) advance() (done bool, err error) {
	stored, err := c.beginReadBetweenWrites()
	if err != nil {
		return false, err
	}
	if err := c.copyChunk(stored); err != nil {
		return false, err
	}
	if err := c.to.Sync(); err != nil || c.lastCopied < stored.last {
		return false, err
	}
	return c.finish()
}

func (c *compaction) beginReadBetweenWrites() (indexRange, error) {
	c.from.writeLock.Lock()
	defer c.from.writeLock.Unlock()
	return c.beginRead()
}

// beginRead returns the indexes of the log, or errTruncated if copied entries have changed. It resets lowestChanged, so
// that it covers all later writes. The caller must hold writeLock.
func (c *compaction) beginRead() (indexRange, error) {
	if c.lastCopied > 0 && c.from.lowestChanged <= c.lastCopied {
		return indexRange{}, errTruncated
	}
	c.from.lowestChanged = math.MaxUint64
	return c.from.indexes()
}

// copyChunk deletes entries from the copy that the log no longer contains, and copies the next of the stored entries:
// at least one, and up to chunkBytes in total.
func (c *compaction) copyChunk(stored indexRange) error {
	if stored.last == 0 {
		return c.to.DeleteRange(0, math.MaxUint64)
	}
	if err := c.to.DeleteRange(0, stored.first-1); err != nil {
		return err
	}
	c.lastCopied = max(c.lastCopied, stored.first-1)
	var chunk []*raft.Log
	for size := 0; size < c.from.chunkBytes && c.lastCopied < stored.last; size += entryOverhead {
		c.lastCopied++
		l := new(raft.Log)
		switch err := c.from.GetLog(c.lastCopied, l); {
		case errors.Is(err, raft.ErrLogNotFound): // the entry was just deleted, or the log has a gap, see [RemoveGap]
			continue
		case err != nil:
			return fmt.Errorf("read entry %d: %w", c.lastCopied, err)
		case l.Index != c.lastCopied: // the copy would store the entry under the wrong index
			return MarkDamaged(fmt.Errorf("entry %d of the log has the index %d", c.lastCopied, l.Index))
		}
		chunk = append(chunk, l)
		size += len(l.Data)
	}
	return c.to.StoreLogs(chunk)
}

// finish performs steps 2 and 3. It returns false if more than a chunk is left, so that writes never wait for long.
func (c *compaction) finish() (done bool, err error) {
	c.from.writeLock.Lock()
	defer c.from.writeLock.Unlock()
	stored, err := c.beginRead()
	if err != nil {
		return false, err
	}
	if err := c.copyChunk(stored); err != nil || c.lastCopied < stored.last {
		return false, err
	}
	if err := c.copyValues(); err != nil {
		return false, err
	}
	if err := errors.Join(c.to.Sync(), c.to.Close()); err != nil {
		return false, err
	}
	return true, c.from.replaceFile()
}

// copyValues copies all values of the stable store. The caller must hold writeLock.
func (c *compaction) copyValues() error {
	for key := range c.from.keys {
		value, err := c.from.Get([]byte(key))
		if errors.Is(err, raftboltdb.ErrKeyNotFound) {
			continue // the only write of this key has failed
		}
		if err == nil {
			err = c.to.Set([]byte(key), value)
		}
		if err != nil {
			return fmt.Errorf("copy the value of %q: %w", key, err)
		}
	}
	return nil
}

// replaceFile replaces the file by its complete and closed copy. The caller must hold writeLock.
func (s *boltStore) replaceFile() error {
	s.fileLock.Lock()
	defer s.fileLock.Unlock()
	if s.finalErr != nil {
		return s.finalErr
	}
	err := s.closeFile()
	if err == nil {
		// Freeing the blocks of a large file can take seconds. With a second name, that happens when the name is removed,
		// and writes don't wait for it. File systems without hard links free the blocks during the rename.
		_ = os.Link(s.path, s.path+replacedSuffix)
		err = s.recordDiskError(s.move(s.path+compactSuffix, s.path))
	}
	if openErr := s.openFile(); err == nil {
		err = openErr
	}
	return err
}

// compact shrinks the file if more than half of it, and more than slack bytes, are unused. It returns the length of the
// file before and after, in bytes. Both are 0 if the file was not compacted.
func (s checkedStore) compact(ctx context.Context, slack int64) (before, after int64, err error) {
	err = s.explainError(boltfile.Guard(func() error {
		size, unused, err := s.store.fileUsage()
		if err != nil || unused <= max(slack, size/2) {
			return err
		}
		if !s.hasRoomForCopy(size, unused) {
			return nil
		}
		if err := s.store.compact(ctx); err != nil {
			return err
		}
		before = size
		after, _, err = s.store.fileUsage()
		return err
	}))
	return before, after, err
}

// hasRoomForCopy reports whether a copy of the file leaves the disk space that the log needs to grow. The log first grows into
// its unused bytes, so a mostly empty file can shrink even on a disk that has almost no space left.
func (s checkedStore) hasRoomForCopy(size, unused int64) bool {
	free, diskSize := DiskSpace(filepath.Dir(s.store.path))
	return diskSize == 0 || int64(free) >= 2*(size-unused)+max(0, int64(LogReserve(diskSize))-unused)
}

// rewrite replaces the file with a copy, which has no free pages with deleted entries.
func (s checkedStore) rewrite(ctx context.Context) error {
	return s.explainError(boltfile.Guard(func() error {
		size, unused, err := s.store.fileUsage()
		if err != nil {
			return err
		}
		if !s.hasRoomForCopy(size, unused) {
			return fmt.Errorf("%w for a copy of the log", clusterapi.ErrNoRoom)
		}
		return s.store.compact(ctx)
	}))
}

const (
	// maxUnusedBytes is how many bytes of the log file may be unused before the file is compacted. The file of a busy
	// node has many unused bytes, and reuses them. On a disk that [IsLow], the limit is the [LogReserve].
	maxUnusedBytes = 256 << 20
	// compactRetryPause is the pause after a failed compaction.
	compactRetryPause = time.Minute
)

// Trim deletes the oldest entries that r doesn't keep. Then it returns unused space of the file to the file system if
// there is much of it, which can take some seconds. It does nothing while [Store.Erase] is running.
func (s *Store) Trim(ctx context.Context, r Retention) error {
	if s.IsAbandoned() {
		return nil // the node has stopped, so nothing may be deleted
	}
	select {
	case s.maintenance <- struct{}{}:
		defer func() { <-s.maintenance }()
	default:
		return nil
	}
	if err := s.cache.trim(ctx, r); err != nil {
		return err
	}
	if s.disk.store == nil || time.Now().Before(s.nextCompaction) {
		return nil
	}
	slack := int64(maxUnusedBytes)
	if free, size := DiskSpace(s.dir); IsLow(free, size) {
		slack = int64(LogReserve(size))
	}
	before, after, err := s.disk.compact(ctx, slack)
	switch {
	case err != nil && ctx.Err() == nil:
		s.nextCompaction = time.Now().Add(compactRetryPause)
		return fmt.Errorf("compact %q: %w", s.disk.store.path, err)
	case err == nil && before > 0:
		s.log.Info("compacted the log", "file", s.disk.store.path, "bytes_before", before, "bytes_now", after)
	}
	return nil
}

// Erase deletes the entries up to an index, and removes all deleted entries from the files. It returns an error if the
// entries must stay, because they are after the snapshot index or among the newest [TrailingEntries].
func (s *Store) Erase(ctx context.Context, snapshot, upTo uint64) error {
	select {
	case s.maintenance <- struct{}{}:
		defer func() { <-s.maintenance }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	if s.IsAbandoned() {
		return ErrDisk
	}
	if err := s.cache.trim(ctx, Retention{Snapshot: snapshot, Unneeded: upTo, MaxBytes: math.MaxUint64}); err != nil {
		return err
	}
	if first, err := s.Logs.FirstIndex(); err != nil || (first > 0 && first <= upTo) {
		return cmp.Or(err, fmt.Errorf("the log still needs its entries %d to %d", first, upTo))
	}
	if s.journal == nil {
		return nil
	}
	if err := s.journal.Erase(); err != nil {
		return fmt.Errorf("overwrite the journal: %w", err)
	}
	return s.disk.rewrite(ctx)
}

// RemoveGap removes the entries up to the index of the latest snapshot, unless the log has the snapshot's last entry, with
// the given term. Raft leaves entries that don't lead to the snapshot when another node sends it.
//
// The old entries may include some that were never committed, because their leader lost an election. If this node
// became the leader, it would send them to followers as committed ones. They aren't needed, because Raft reports a
// snapshot only after it is stored and applied.
func RemoveGap(logs raft.LogStore, snapshot, term uint64) error {
	first, err := logs.FirstIndex()
	if err != nil {
		return fmt.Errorf("read the first index of the log: %w", err)
	}
	if snapshot == 0 || first == 0 || first > snapshot {
		return nil
	}
	var l raft.Log
	switch err := logs.GetLog(snapshot, &l); {
	case err == nil && l.Term == term:
		return nil
	case err != nil && !errors.Is(err, raft.ErrLogNotFound):
		return err
	}
	if err := logs.DeleteRange(first, snapshot); err != nil {
		return fmt.Errorf("remove entries %d to %d, before a gap: %w", first, snapshot, err)
	}
	return nil
}
